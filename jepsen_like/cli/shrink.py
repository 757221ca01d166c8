"""The command `python -m jepsen_like shrink`: minimizes a failing run, and saves its plan, trace and timeline.

A plan holds all inputs of one simulated run, such as its seed, settings and faults. The command tries smaller plans
in a worker process, and accepts a plan only if the same check fails. The smallest plan is saved as JSON, and its
events as text (the trace) and as an HTML page (the timeline).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from jepsen_like.cli.sim_options import PlanChoice, json_option, takes_plan
from jepsen_like.faults.text import fault_text
from jepsen_like.report import timeline
from jepsen_like.report.replay_commands import replay_plan_line
from jepsen_like.report.trace import as_text
from jepsen_like.sim import notation
from jepsen_like.sim.campaign.worker_pool import NoWorker, WorkerPool
from jepsen_like.sim.plan import Plan, encode
from jepsen_like.sim.shrinker import MAX_TRIES, NothingToShrink, Shrinker, ShrinkResult
from jepsen_like.sim.tiers import SIMULATORS, NoSuchSimulator, simulator
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit

RUN_TIMEOUT = 60.0
"""The wall-clock timeout in seconds for running one candidate plan."""


@click.command()
@takes_plan
@click.option("--tries", type=click.IntRange(1), default=MAX_TRIES, show_default=True, help="Limit of runs.")
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("shrunk"),
    show_default=True,
    help="The directory for the files.",
)
@json_option
def shrink(choice: PlanChoice, tries: int, out: Path, as_json: bool) -> int:
    """Minimize a failing run: fewer faults, nodes and clients, milder background conditions, and less time.

    A smaller plan is accepted only if the same oracle fires. Ctrl-C stops and keeps the smallest plan so far. Exit
    codes: 0 the smallest plan was saved; 1 the run does not fail.
    """
    plan = choice.plan()
    simulator_name = choice.simulator_name or SIMULATORS[plan.tier]
    try:
        simulator(simulator_name)
        with WorkerPool(1, simulator_name, timeout=RUN_TIMEOUT) as pool:
            best = _search(plan, lambda smaller: next(pool.run([smaller])).run, tries)
    except (NoSuchSimulator, NoWorker) as error:
        raise click.ClickException(str(error)) from error
    except NothingToShrink as error:
        stdout_console().print(str(error), style="yellow")
        return Exit.FAILED
    files = _save(best, out, choice.file.stem if choice.file else f"{plan.tier}-{plan.seed}", simulator_name)
    if as_json:
        named = {kind: str(path) for kind, path in files.items()}
        print_json({"plan": best.plan, "run": best.run, "tries": best.tries, "files": named})
    else:
        _print(plan, best, files, simulator_name)
    return Exit.CLEAN


def _search(plan: Plan, simulate: Callable[[Plan], Run], tries: int) -> ShrinkResult:
    shrinker = Shrinker(plan, simulate, limit=tries)
    with _progress(stderr_console(), tries) as report:
        try:
            shrinker.shrink(report)
        except KeyboardInterrupt:
            stderr_console().print("interrupted; this is the smallest so far", style="yellow")
    return shrinker.best


@contextmanager
def _progress(console: Console, tries: int) -> Iterator[Callable[[ShrinkResult], None]]:
    bar = (TextColumn("shrink"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    columns = (*bar, TextColumn("{task.description}"))
    with Progress(*columns, console=console, disable=not console.is_terminal, transient=True) as progress:
        task = progress.add_task("", total=tries)
        yield lambda best: progress.update(task, completed=best.tries, description=_size(best.plan, best.run))


def _size(plan: Plan, run: Run) -> str:
    clients = plan.workload.clients
    return (
        f"{len(plan.faults)} faults, {len(plan.names)} nodes, {clients} client{'s' * (clients != 1)}, "
        f"{notation.span_text(run.span)}, {run.events:,} events"
    )


def _save(best: ShrinkResult, out: Path, name: str, simulator_name: str) -> dict[str, Path]:
    """Save the shrunk plan, and rerun the plan to save its trace and timeline. Return the paths by kind."""
    files = {"plan": out / f"{name}.json", "trace": out / f"{name}.txt", "timeline": out / f"{name}.html"}
    out.mkdir(parents=True, exist_ok=True)
    files["plan"].write_bytes(encode(best.plan) + b"\n")
    events: list[TraceEvent] = []
    run = simulator(simulator_name)(best.plan, watch=events.append)
    assert run.trace == best.run.trace, (
        f"tracing changed the run: its hash is {run.trace} with tracing, and {best.run.trace} without"
    )
    line = replay_plan_line(files["plan"], best.plan.tier, simulator_name)
    files["trace"].write_text(as_text(best.plan, run, events, replay=line))
    files["timeline"].write_text(timeline.as_html(best.plan, run, events, replay=line))
    return files


def _print(before: Plan, best: ShrinkResult, files: dict[str, Path], simulator_name: str) -> None:
    console = stdout_console()
    console.print(f"{best.run.oracle}: {best.run.problem}", style="bold red", markup=False, soft_wrap=True)
    console.print(
        f"{len(before.faults)} faults on {len(before.names)} nodes before; now {_size(best.plan, best.run)}, "
        f"found in {best.tries} runs",
        soft_wrap=True,
    )
    for fault in best.plan.faults:
        at = notation.span_text(fault.at)
        console.print(f"    at {at}: {fault_text(fault)}", markup=False, soft_wrap=True)
    for kind, path in files.items():
        console.print(f"{kind:9} {path}", soft_wrap=True)
    console.print(
        f"{replay_plan_line(files['plan'], best.plan.tier, simulator_name)} --trace", soft_wrap=True
    )
