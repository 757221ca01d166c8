"""The summary that `python -m jepsen_like sim` prints: statistics, faults, oracles, coverage and failures.

An oracle is an invariant or another check that can fail a simulated run. `print_summary` writes the summary to the
terminal, and `as_json` returns the same results for scripts.
"""

from typing import Any, NamedTuple

from rich.console import Console, Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from jepsen_like.report import feature_pairs
from jepsen_like.report.replay_commands import replay_line, shrink_line
from jepsen_like.sim.campaign.campaign import Campaign, CampaignReport
from jepsen_like.sim.campaign.statistics import SECOND, Tally, by_count
from jepsen_like.sim.campaign.verdict import CampaignVerdict
from jepsen_like.sim.invariants.catalog import INVARIANTS, RULES, with_meaning

MAX_FAILURES_SHOWN = 10
"""The max failures that the summary lists. The ledger and `--json` contain all failures."""
OTHER_ORACLES: dict[str, str] = {
    "linearizable": "the history has a linear order",
    "client": "every answer to a client is correct",
    **RULES,
    "archive": "the archive restores every moment that it claims, and reports every gap",
    "link": "every linked table equals its source once the cluster is quiet",
    "liveness": "the cluster serves again once a quorum is healed",
    "assertion": "no assertion fails",
    "deadlock": "some task can always go on",
    "harness": "the simulator itself does not fail",
    "worker": "the process of the run does not die",
    "hang": "the run ends",
}
"""What each oracle that is not one of the `INVARIANTS` guarantees, by oracle name."""


class OracleResult(NamedTuple):
    """The result of one oracle in a campaign."""

    name: str
    sentence: str
    broken: int
    """The number of runs in which the oracle found a violation."""
    checks: int | None
    """The number of times that the oracle was evaluated, or None if runs do not count its evaluations."""

    @property
    def state(self) -> str:
        """`broken` if the oracle found a violation in any run, and `held` otherwise."""
        return "broken" if self.broken else "held"


def print_summary(
    console: Console,
    campaign: Campaign,
    report: CampaignReport,
    judgement: CampaignVerdict,
    gates: int,
    elapsed: float,
) -> None:
    """Print the results of a campaign.

    `gates` is the total number of coverage gates, and `elapsed` is the wall-clock time of this process in seconds.
    """
    console.print(Text(f"{campaign.tier} tier, seeds from {campaign.first_seed}", style="bold"))
    console.print(_figures(campaign, report, elapsed))
    console.print(_two_columns(_faults(report.tally), _oracles(report.tally)))
    if campaign.combines_features:
        console.print(feature_pairs.as_table(report.tally.coverage))
    console.print(_gates(judgement, gates))
    for text in (*_failures(campaign, report), *_verdict(judgement, report.tally)):
        console.print(text, soft_wrap=True)  # a command stays on one line, so that it can be copied


def as_json(
    campaign: Campaign, report: CampaignReport, judgement: CampaignVerdict, elapsed: float
) -> dict[str, Any]:
    """Return the results of a campaign, including all counters, as a JSON-compatible dict.

    The `absent` keys are always empty, and remain for existing scripts.
    """
    tally = report.tally
    return {
        "tier": campaign.tier,
        "build": campaign.header.build,
        "first_seed": campaign.first_seed,
        "verdict": judgement.exit.name.lower(),
        "runs": tally.runs,
        "resumed": report.resumed,
        "outcomes": tally.outcomes,
        "virtual_hours": round(tally.virtual_hours, 4),
        "wall_seconds": round(elapsed, 3),
        "run_seconds": round(tally.seconds, 3),
        "events": tally.events,
        "events_per_second": round(_events_per_second(tally)),
        "acknowledged": tally.acknowledged,
        "acknowledged_per_virtual_second": round(tally.acknowledged_per_second, 2),
        "failed": tally.failed,
        "unknown": tally.unknown,
        "leader_changes": tally.leader_changes,
        "leader_changes_per_virtual_hour": round(tally.leader_changes_per_hour, 1),
        "restarts": tally.restarts,
        "quiet_share": round(tally.quiet_share, 4),
        "faults": dict(sorted(tally.faults.items())),
        "skipped": dict(sorted(tally.skipped.items())),
        "oracles": {
            row.name: {"state": row.state, "broken": row.broken, "checks": row.checks, "absent": ""}
            for row in oracle_results(tally)
        },
        "gates": {
            "applied": judgement.gates_applied,
            "missed": list(judgement.missed),
            "absent": {},
        },
        "pairs": feature_pairs.as_json(tally.coverage) if campaign.combines_features else [],
        "problems": list(judgement.problems),
        "coverage": dict(sorted(tally.coverage.items())),
        "failures": [
            {
                "seed": run.seed,
                "oracle": run.oracle,
                "problem": run.problem,
                "replay": replay_line(run.seed, run.tier, campaign.span, campaign.simulator_name),
            }
            for run in sorted(report.failures, key=lambda run: run.seed)
        ],
        "invalid": tally.reasons,
    }


def oracle_results(tally: Tally) -> list[OracleResult]:
    """Return a result for every invariant, followed by the other oracles that found a violation."""
    fired = {name: OTHER_ORACLES.get(name, "a check of the test's own") for name in sorted(tally.oracles)}
    return [
        OracleResult(name, sentence, tally.oracles.get(name, 0), tally.coverage.get(f"oracle/{name}"))
        for name, sentence in (
            INVARIANTS | {name: fired[name] for name in fired if name not in INVARIANTS}
        ).items()
    ]


def _figures(campaign: Campaign, report: CampaignReport, elapsed: float) -> RenderableType:
    tally, new_runs = report.tally, report.tally.runs - report.resumed
    table = Table(box=None, show_header=False, padding=(0, 2, 0, 0))
    for _ in range(4):
        table.add_column()
    outcomes = ", ".join(f"{number} {outcome}" for outcome, number in tally.outcomes.items())
    rows = [
        ("runs", f"{tally.runs}: {outcomes}", "virtual time", f"{tally.virtual_hours:.2f} h"),
        (
            "wall time",
            f"{elapsed:.1f} s for {new_runs} runs, {campaign.workers} workers",
            "events",
            f"{tally.events:,}; {_events_per_second(tally):,.0f}/s per core, {_speed(tally):.0f}x real time",
        ),
        (
            "acknowledged",
            f"{tally.acknowledged:,}; {tally.acknowledged_per_second:.1f} per virtual second",
            "failed, unknown",
            f"{tally.failed:,}, {tally.unknown:,}",
        ),
        (
            "leader changes",
            f"{tally.leader_changes:,}; {tally.leader_changes_per_hour:,.0f} per virtual hour",
            "restarts, quiet",
            f"{tally.restarts:,}, {tally.quiet_share:.1%}",
        ),
    ]
    moved, returned, active, idle = (
        tally.coverage.get(f"event/{name}", 0)
        for name in ("replica-moved", "replica-returned", "run-with-moves", "run-without-moves")
    )
    if active or idle:
        rows.append(
            (
                "replicas moved",
                f"{moved:,}; {returned:,} to a former node",
                "runs without a move",
                f"{idle} of {active + idle} with placement",
            )
        )
    for row in rows:
        table.add_row(*row)
    return Padding(table, (1, 0, 1, 0))


def _events_per_second(tally: Tally) -> float:
    """Return the simulated events per second of one worker's time."""
    return tally.events / max(tally.seconds, 0.001)


def _speed(tally: Tally) -> float:
    """Return how many times faster than real time the runs were simulated."""
    return tally.span / SECOND / max(tally.seconds, 0.001)


def _two_columns(left: RenderableType, right: RenderableType) -> RenderableType:
    grid = Table.grid(padding=(0, 4))
    grid.add_row(left, right)
    return grid


def _faults(tally: Tally) -> Table:
    table = Table(box=None, padding=(0, 2, 0, 0))
    table.add_column("fault")
    table.add_column("injected", justify="right")
    table.add_column("skipped", justify="right")
    for name in sorted({*tally.faults, *tally.skipped}):
        table.add_row(name, f"{tally.faults.get(name, 0):,}", f"{tally.skipped.get(name, 0):,}")
    return table


def _oracles(tally: Tally) -> Table:
    table = Table(box=None, padding=(0, 2, 0, 0))
    for name in ("oracle", "", "verdict"):
        table.add_column(name)
    counted = any(row.checks is not None for row in oracle_results(tally))
    if counted:
        table.add_column("checks", justify="right")
    styles = {"held": "green", "broken": "bold red"}
    for row in oracle_results(tally):
        verdict = {"held": "held", "broken": f"broken in {row.broken}"}
        cells: list[RenderableType] = [
            row.name,
            row.sentence,
            Text(verdict[row.state], style=styles[row.state]),
        ]
        if counted:
            cells.append("" if row.checks is None else f"{row.checks:,}")
        table.add_row(*cells)
    return table


def _gates(judgement: CampaignVerdict, gates: int) -> RenderableType:
    line = f"coverage gates: {gates - len(judgement.missed)} of {gates} passed"
    lines: list[RenderableType] = [Text(line, style="" if not judgement.missed else "yellow")]
    lines += [Text(f"    missed: {gate}") for gate in judgement.missed[: 3 * MAX_FAILURES_SHOWN]]
    if (more := len(judgement.missed) - 3 * MAX_FAILURES_SHOWN) > 0:
        lines.append(Text(f"    and {more} more"))
    return Padding(Group(*lines), (1, 0, 0, 0))


def _failures(campaign: Campaign, report: CampaignReport) -> list[Text]:
    lines: list[Text] = []
    for run in sorted(report.failures, key=lambda run: run.seed)[:MAX_FAILURES_SHOWN]:
        lines.append(Text(f"seed {run.seed} failed: {with_meaning(run.oracle, run.problem)}", style="red"))
        lines.extend(
            Text(f"    {command(run.seed, run.tier, campaign.span, campaign.simulator_name)}")
            for command in (replay_line, shrink_line)
        )
    if (more := len(report.failures) - MAX_FAILURES_SHOWN) > 0:
        lines.append(Text(f"and {more} more failed", style="red"))
    for reason, number in by_count(report.tally.reasons)[:MAX_FAILURES_SHOWN]:
        lines.append(Text(f"{number} invalid: {reason}", style="yellow"))
    return lines


def _verdict(judgement: CampaignVerdict, tally: Tally) -> list[Text]:
    lines = [Text(f"invalid: {problem}", style="bold yellow") for problem in judgement.problems]
    if judgement.missed and judgement.gates_applied:
        lines.append(
            Text(
                f"invalid: {len(judgement.missed)} coverage gates were missed, so the runs show little; run more seeds "
                "(or switch the gates off with --no-gates)",
                style="bold yellow",
            )
        )
    if not judgement.gates_applied:
        lines.append(
            Text(
                f"THE COVERAGE GATES WERE SWITCHED OFF: {len(judgement.missed)} of them were missed",
                style="bold yellow",
            )
        )
    if judgement.failures:
        lines.append(Text(f"FAILED: {judgement.failures} of {tally.runs} runs", style="bold red"))
    elif judgement.valid:
        lines.append(Text(f"clean: {tally.runs} runs, nothing broke", style="bold green"))
    else:
        lines.append(
            Text(
                f"INVALID: nothing broke in {tally.runs} runs, but they are inconclusive", style="bold yellow"
            )
        )
    return lines
