"""The command `python -m jepsen_like explore`: model-checks small clusters and prints any violation."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from rich.console import Console
from rich.table import Table

from jepsen_like.cli.sim_options import json_option, workers_option
from jepsen_like.sim.explore.golden_script import golden_script
from jepsen_like.sim.explore.scope import SCOPES, Scope
from jepsen_like.sim.explore.search import (
    Counterexample,
    NoSuchAction,
    Progress,
    Search,
    SearchReport,
    replay,
)
from jepsen_like.sim.invariants.catalog import with_meaning
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit
from raftlog.cli.parameters import Seconds
from raftlog.extend import NotText, decode_text

_PROGRESS_INTERVAL: Final = 2.0
"""Seconds between two lines of progress."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of exploring one scope."""

    report: SearchReport
    seconds: float
    script: str
    """The violation as a golden script, or "" if there is no violation."""

    @property
    def rate(self) -> int:
        """The number of states explored per second."""
        return round(self.report.states / max(self.seconds, 0.001))


@click.command()
@click.option(
    "--scope",
    "names",
    multiple=True,
    metavar="NAME",
    help="The scope to explore; may be repeated. Default: all.",
)
@click.option(
    "--max-states",
    type=click.IntRange(1, 50_000_000),
    default=1_000_000,
    show_default=True,
    help="Max states per scope; a million states take about 200 MB.",
)
@click.option(
    "--seconds",
    type=Seconds(0.1, allow_inf=True),
    default=60.0,
    show_default=True,
    help="Time limit per scope.",
)
@workers_option
@json_option
@click.option("--list", "listing", is_flag=True, help="Name the scopes and explore nothing.")
@click.option(
    "--replay",
    "path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Replay the actions in this file, one per line, in the given --scope.",
)
def explore(
    names: tuple[str, ...],
    max_states: int,
    seconds: float,
    workers: int,
    as_json: bool,
    listing: bool,
    path: Path | None,
) -> int:
    """Try every order of messages, timeouts, crashes and client requests in a small cluster.

    The search is breadth-first, so a violation comes with a shortest path. The path is printed as a golden script
    and as a list of actions. Exit codes: 0 no violation in the explored states; 1 a violation.
    """
    scopes = _scopes_named(names)
    if listing:
        stdout_console().print(_listing(scopes))
        return Exit.CLEAN
    if path is not None:
        return _replay_file(scopes, path, as_json=as_json)
    outcomes = list(_explore_all(scopes, max_states, seconds, workers))
    outcomes.sort(key=lambda outcome: list(SCOPES).index(outcome.report.scope))
    if as_json:
        print_json([_document(outcome) for outcome in outcomes])
    else:
        _show(outcomes)
    return Exit.FAILED if any(outcome.report.finding for outcome in outcomes) else Exit.CLEAN


def _scopes_named(names: Sequence[str]) -> list[Scope]:
    if unknown := [name for name in names if name not in SCOPES]:
        raise click.UsageError(
            f"there is no scope {', '.join(unknown)}; there are {', '.join(SCOPES)} (--list describes them)"
        )
    return [SCOPES[name] for name in dict.fromkeys(names)] or list(SCOPES.values())


# -- exploring


def explore_scope(
    name: str, max_states: int, seconds: float, report_progress: Callable[[Progress], None] | None = None
) -> Outcome:
    """Explore one scope within the state and time limits. Runs in the main process or in a worker."""
    began = time.monotonic()

    def go_on(progress: Progress) -> bool:
        if report_progress is not None:
            report_progress(progress)
        return time.monotonic() - began < seconds

    report = Search(SCOPES[name]).run(max_states=max_states, go_on=go_on)
    spent = time.monotonic() - began
    violation = report.finding
    text = "" if violation is None else golden_script(SCOPES[name], violation.path, _title(violation))
    return Outcome(report, spent, text)


def _explore_all(scopes: Sequence[Scope], max_states: int, seconds: float, workers: int) -> Iterator[Outcome]:
    console = stderr_console()
    if workers == 1 or len(scopes) == 1:
        for scope in scopes:
            outcome = explore_scope(scope.name, max_states, seconds, _progress_printer(console, scope.name))
            console.print(_summary(outcome))
            yield outcome
        return
    with ProcessPoolExecutor(min(workers, len(scopes)), mp_context=get_context("spawn")) as pool:
        jobs = [pool.submit(explore_scope, scope.name, max_states, seconds) for scope in scopes]
        for job in as_completed(jobs):
            console.print(_summary(job.result()))
            yield job.result()


def _progress_printer(console: Console, name: str) -> Callable[[Progress], None]:
    began = printed_at = time.monotonic()

    def report_progress(progress: Progress) -> None:
        nonlocal printed_at
        now = time.monotonic()
        if now - printed_at >= _PROGRESS_INTERVAL:
            printed_at = now
            console.print(
                f"{name}: {progress.states:,} states, depth {progress.depth}, frontier {progress.frontier:,}, "
                f"{progress.states / (now - began):,.0f} states/s"
            )

    return report_progress


# -- replaying


def _replay_file(scopes: Sequence[Scope], path: Path, *, as_json: bool) -> int:
    if len(scopes) != 1:
        raise click.UsageError("--replay needs the one --scope NAME in which the actions were found")
    try:
        lines = (line.strip() for line in decode_text(path.read_bytes()).splitlines())
        violation = replay(scopes[0], [line for line in lines if line and not line.startswith("#")])
    except (NoSuchAction, NotText) as error:
        raise click.ClickException(f"{path}: {error}") from error
    if as_json:
        print_json(
            {"scope": scopes[0].name, "finding": None if violation is None else _finding_document(violation)}
        )
    elif violation is None:
        stdout_console().print(f"{path}: every action was carried out, and no invariant is broken")
    else:
        stdout_console().print(_title(violation))
    return Exit.CLEAN if violation is None else Exit.FAILED


# -- output


def _summary(outcome: Outcome) -> str:
    report = outcome.report
    return f"{report.scope}: {_result(report)}, {report.states:,} states in {outcome.seconds:.1f} s"


def _result(report: SearchReport) -> str:
    if report.finding is not None:
        return f"{report.finding.oracle} broken after {len(report.finding.path)} actions"
    return f"exhausted at depth {report.depth}" if report.exhausted else f"exhaustive to depth {report.depth}"


def _title(violation: Counterexample) -> str:
    return with_meaning(violation.oracle, violation.problem)


def _show(outcomes: Sequence[Outcome]) -> None:
    console = stdout_console()
    table = Table("scope", "result", "states", "states/s", "steps run", "recoveries", "beyond the bounds")
    for outcome in outcomes:
        report = outcome.report
        out_of_bounds = ", ".join(f"{bound} {count:,}" for bound, count in report.beyond.items() if count)
        table.add_row(
            report.scope,
            _result(report),
            f"{report.states:,}",
            f"{outcome.rate:,}",
            f"{report.steps:,}",
            f"{report.recoveries:,}",
            out_of_bounds or "nothing",
        )
    console.print(table)
    for outcome in outcomes:
        if (violation := outcome.report.finding) is not None:
            console.print(f"\n{outcome.report.scope}: {_title(violation)}\n\nActions, for --replay:")
            click.echo("\n".join(map(str, violation.path)))
            console.print("\nAs a golden script:")
            click.echo(outcome.script)


def _listing(scopes: Sequence[Scope]) -> Table:
    table = Table("scope", "about", "terms", "log", "under way")
    for scope in scopes:
        table.add_row(scope.name, scope.about, str(scope.max_term), str(scope.max_log), str(scope.flights))
    return table


def _document(outcome: Outcome) -> dict[str, Any]:
    report = outcome.report
    document: dict[str, Any] = {
        field: getattr(report, field) for field in report.__struct_fields__ if field != "finding"
    }
    violation = report.finding
    return document | {
        "seconds": round(outcome.seconds, 3),
        "states_per_second": outcome.rate,
        "finding": None if violation is None else _finding_document(violation) | {"story": outcome.script},
    }


def _finding_document(violation: Counterexample) -> dict[str, Any]:
    return {
        "oracle": violation.oracle,
        "problem": violation.problem,
        "actions": [str(action) for action in violation.path],
    }
