"""The command `python -m jepsen_like replay`: repeats one simulated run to compare its hash, print it or draw it.

The run's inputs (its plan) come from a seed or from a saved file. The same plan on the same build must give the
same trace hash. `--again` compares the hash with a run in a second process, and `--ledger` with the file of results
that `sim --ledger` wrote.
"""

from dataclasses import replace
from pathlib import Path

import click
from rich.console import Console

from jepsen_like.cli.sim_options import SPAN, PlanChoice, json_option, takes_plan
from jepsen_like.report import timeline
from jepsen_like.report.replay_commands import replay_line, replay_plan_line
from jepsen_like.report.trace import as_text
from jepsen_like.sim.campaign.ledger import BadLedger, LedgerHeader, LedgerLine, digest, read
from jepsen_like.sim.campaign.worker_pool import NoWorker, WorkerPool
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.tiers import SIMULATORS, NoSuchSimulator, simulator
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit
from raftlog.core.ids import Micros


@click.command()
@takes_plan
@click.option(
    "--ledger",
    type=click.Path(path_type=Path),
    help="Compare with the seed's run in this ledger, whose tier and span are used.",
)
@click.option(
    "--again", is_flag=True, help="Run it in another process as well, with another hash seed, and compare."
)
@click.option("--trace", is_flag=True, help="Print the trace.")
@click.option("--last", type=SPAN, help="Only the end of the trace or timeline, such as 2s.")
@click.option(
    "--html", type=click.Path(dir_okay=False, path_type=Path), help="Draw the timeline into this file."
)
@json_option
def replay(
    choice: PlanChoice,
    ledger: Path | None,
    again: bool,
    trace: bool,
    last: Micros | None,
    html: Path | None,
    as_json: bool,
) -> int:
    """Repeat the simulated run of a seed or of a saved plan.

    Exit codes: 0 the run passed and all compared hashes are equal; 1 the run failed or a hash differs; 2 the run is
    invalid.
    """
    expected: LedgerLine | None = None
    if ledger is not None:
        header, expected = _line_of(ledger, choice.seed)
        choice = replace(
            choice,
            tier=header.tier,
            span=header.span,
            simulator_name=choice.simulator_name or header.simulator_name,
        )
    plan, simulator_name = choice.plan(), choice.simulator_name
    events: list[TraceEvent] = []
    watched = trace or html is not None
    try:
        simulate = simulator(simulator_name or SIMULATORS[plan.tier])
    except NoSuchSimulator as error:
        raise click.ClickException(str(error)) from error
    run = simulate(plan, watch=events.append if watched else None)
    if choice.file:
        line = replay_plan_line(choice.file, plan.tier, simulator_name)
    else:
        line = replay_line(plan.seed, plan.tier, plan.span, simulator_name)
    if trace:
        click.echo(as_text(plan, run, events, replay=line, last=last))
    if html is not None:
        html.write_text(timeline.as_html(plan, run, events, replay=line, last=last))
        stderr_console().print(f"timeline: {html}", style="dim")
    references = _reference_hashes(expected, plan, again, simulator_name)
    if as_json:
        print_json({"plan": digest(plan), "run": run, "compared": dict(references)})
    else:
        _print(stdout_console(), plan, run, references)
    if run.outcome == "failed" or any(hash_ != run.trace for _, hash_ in references):
        return Exit.FAILED
    return Exit.INVALID if run.outcome == "invalid" else Exit.CLEAN


def _line_of(ledger: Path, seed: int | None) -> tuple[LedgerHeader, LedgerLine]:
    """Return a ledger's header and its line for `seed`."""
    if seed is None:
        raise click.UsageError("--ledger needs the seed of the run to compare with")
    try:
        header, lines = read(ledger)
    except BadLedger as error:
        raise click.ClickException(str(error)) from error
    for line in lines:
        if line.run.seed == seed:
            return header, line
    raise click.ClickException(f"{ledger} has no run of seed {seed}")


def _reference_hashes(
    expected: LedgerLine | None, plan: Plan, again: bool, simulator_name: str
) -> list[tuple[str, str]]:
    """Return the trace hashes to compare with, from the ledger and from a second process, as `(source, hash)`."""
    references = []
    if expected is not None:
        if expected.plan != digest(plan):
            stderr_console().print(
                f"seed {plan.seed} had a different plan when the ledger was written, by commit {expected.commit}",
                style="yellow",
            )
        references.append((f"the ledger, commit {expected.commit[:12]}", expected.run.trace))
    if again:
        try:
            with WorkerPool(1, simulator_name or SIMULATORS[plan.tier], hash_seed=4_711) as pool:
                references += [("another process", done.run.trace) for done in pool.run([plan])]
        except NoWorker as error:
            raise click.ClickException(str(error)) from error
    return references


def _print(console: Console, plan: Plan, run: Run, references: list[tuple[str, str]]) -> None:
    styles = {"passed": "green", "failed": "bold red", "invalid": "yellow"}
    oracle = f"{run.oracle}: " if run.oracle else ""
    console.print(
        f"seed {plan.seed}, {plan.tier} tier: {run.outcome}{': ' if run.problem else ''}{oracle}{run.problem}",
        style=styles[run.outcome],
        markup=False,
        soft_wrap=True,
    )
    console.print(
        f"{run.events:,} events in {run.span / 1e6:.3f} virtual seconds; {run.acknowledged:,} operations acknowledged, "
        f"{run.failed} failed, {run.unknown} unknown; {run.leader_changes} leader changes, {run.restarts} restarts",
        soft_wrap=True,
    )
    console.print(f"trace {run.trace}")
    for name, hash_ in references:
        same = hash_ == run.trace
        console.print(
            f"{'equal' if same else 'DIFFERENT'}: {name} says {hash_}", style="green" if same else "bold red"
        )
