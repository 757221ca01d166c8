"""Reports of mutation campaigns: text for a terminal, Markdown, and JSON.

A mutation campaign plants bugs (mutants) one at a time, and records which check finds, or kills, each bug. `text`,
`markdown` and `json` each report the result per mutant, the overall figures and the verdict. The reports also list
the traps (known bugs of other Raft implementations) that require a mutant but have none.
"""

from collections.abc import Sequence
from typing import Any, get_args

import msgspec

from jepsen_like.mutants.campaign import MutationReport
from jepsen_like.mutants.evaluation import MutantResult
from jepsen_like.mutants.mutant import Kind, Mutant

HEAD = ("mutant", "trap", "class", "killed by", "tier", "seed", "seeds")


def row(result: MutantResult) -> tuple[str, ...]:
    """Return the table cells for one mutant's result, in the order of `HEAD`."""
    mutant = result.mutant
    seed = "-" if result.seed is None else str(result.seed)
    seeds = str(result.seeds) if result.seeds else "-"
    return (mutant.name, mutant.trap, mutant.kind, _fate(result), result.tier or "-", seed, seeds)


def _fate(result: MutantResult) -> str:
    match result.fate:
        case "killed":
            return result.oracle
        case "survived":
            others = ", ".join(f"{oracle} {times}x" for oracle, times in result.others.items())
            return f"SURVIVED ({others})" if others else "SURVIVED"
        case "absent":
            by = " (killed by its own test)" if result.oracle else ""
            return f"absent: {result.mutant.absent}{by}"
        case "elsewhere":
            return "tier not selected"


def summary(report: MutationReport) -> list[str]:
    """Return the totals of a campaign, one line each."""
    lines = []
    for kind in get_args(Kind):
        counted = report.counted(kind)
        if kind == "checker" and not counted:
            continue  # these have a table of their own
        killed = sum(result.fate == "killed" for result in counted)
        lines.append(f"{kind}: {killed} of {len(counted)} killed")
    absent = [result.mutant.name for result in report.results if result.fate == "absent"]
    later = [id for id, trap in report.without_mutant.items() if trap.later]
    impossible = [id for id, trap in report.without_mutant.items() if trap.reason]
    lines += [
        f"seeds to a kill, safety and durability: {report.median:g} in the median",
        f"runs of the same seeds without a bug: {report.clean_runs}, failed: {len(report.clean_failures)}",
        f"not counted, as their feature does not exist yet: {len(absent)} mutants, {len(later)} traps",
        f"impossible by design: {len(impossible)} traps",
    ]
    return lines


def text(report: MutationReport) -> str:
    """Format the report of a campaign for a terminal."""
    rows = [HEAD, *(row(result) for result in report.results)]
    widths = [max(len(line[column]) for line in rows) for column in range(len(HEAD))]
    table = [
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in rows
    ]
    parts = ["\n".join(table), _rows_text(report), "\n".join(summary(report)), verdict(report)]
    return "\n\n".join(part for part in parts if part)


def _rows_text(report: MutationReport) -> str:
    return "\n".join(
        f"{id:<4} {_trap_status(trap.later, trap.reason)}" for id, trap in report.without_mutant.items()
    )


def _trap_status(later: str, reason: str) -> str:
    if reason:
        return f"impossible: {reason}"
    return f"absent: {later}" if later else "OWED: no mutant"


def verdict(report: MutationReport) -> str:
    """Return a sentence saying that the campaign meets all requirements, or one line for each shortcoming."""
    if not report.shortcomings:
        return "Every safety and durability mutant is killed, and enough of the others."
    return "\n".join(f"NOT GOOD ENOUGH: {shortcoming}" for shortcoming in report.shortcomings)


def markdown(report: MutationReport) -> str:
    """Format the report of a campaign as Markdown tables."""
    parts = []
    for kind in get_args(Kind):
        results = [result for result in report.results if result.mutant.kind == kind]
        if results:
            parts += [f"### {kind.capitalize()}", _markdown_table(results)]
    if tested_only := [result.mutant for result in report.results if result.mutant.why]:
        parts += ["### Killed by their own tests alone", _markdown_tested_only(tested_only)]
    parts += ["### Traps without a mutant", _markdown_rows(report)]
    parts += ["### Figures", "\n".join(f"- {line}" for line in summary(report)), verdict(report)]
    return "\n\n".join(parts) + "\n"


def _markdown_table(chosen: Sequence[MutantResult]) -> str:
    lines = [
        "| Mutant | Trap | The bug | Killed by | Tier | Seeds |",
        "| --- | --- | --- | --- | --- | --- |",
    ]
    for result in chosen:
        name, trap, _, fate, tier, _, seeds = row(result)
        description = result.mutant.what.replace("|", "\\|")
        lines.append(f"| `{name}` | {trap} | {description} | {fate} | {tier} | {seeds} |")
    return "\n".join(lines)


def _markdown_tested_only(mutants: Sequence[Mutant]) -> str:
    lines = ["| Mutant | Why no simulation shows it | Killed by |", "| --- | --- | --- |"]
    for mutant in mutants:
        tests = [test.partition(":")[2] for test in mutant.tests]
        lines.append(
            f"| `{mutant.name}` | {mutant.why} | {', '.join(f'`{by}`' for by in (*mutant.scripts, *tests))} |"
        )
    return "\n".join(lines)


def _markdown_rows(report: MutationReport) -> str:
    lines = ["| Trap | The bug | Why |", "| --- | --- | --- |"]
    for id, trap in report.without_mutant.items():
        lines.append(f"| {id} | {trap.title} | {_trap_status(trap.later, trap.reason)} |")
    return "\n".join(lines)


def json(report: MutationReport) -> bytes:
    """Format the report of a campaign as JSON, including the oracles' messages."""
    return msgspec.json.format(msgspec.json.encode(_json_report(report)), indent=2) + b"\n"


def _json_report(report: MutationReport) -> dict[str, Any]:
    return {
        "good": not report.shortcomings,
        "shortcomings": report.shortcomings,
        "median_seeds": report.median,
        "clean_runs": report.clean_runs,
        "clean_failures": [msgspec.to_builtins(run) for run in report.clean_failures],
        "mutants": [_json_mutant(result) for result in report.results],
        "rows_without_mutant": {
            id: {"title": trap.title, "later": trap.later, "reason": trap.reason}
            for id, trap in report.without_mutant.items()
        },
    }


def _json_mutant(result: MutantResult) -> dict[str, Any]:
    mutant = result.mutant
    return {
        "name": mutant.name,
        "row": mutant.trap,
        "class": mutant.kind,
        "what": mutant.what,
        "fate": result.fate,
        "tier": result.tier,
        "seed": result.seed,
        "seeds": result.seeds,
        "oracle": result.oracle,
        "problem": result.problem,
        "others": dict(result.others),
        "absent": mutant.absent,
    }
