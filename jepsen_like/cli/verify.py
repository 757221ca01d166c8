"""The command `python -m jepsen_like verify`, which checks that recorded simulator runs are reproducible.

A ledger is a JSON Lines file with the seed, result and trace hash of each run of a simulation campaign. The command
runs the seeds again, and reports each run whose plan, result or trace hash differs.
"""

from collections.abc import Iterable
from pathlib import Path
from random import Random

import click
from rich.progress import track

from jepsen_like.cli.sim_options import json_option, workers_option
from jepsen_like.sim.campaign import build_info
from jepsen_like.sim.campaign.ledger import BadLedger, LedgerHeader, LedgerLine, digest, read
from jepsen_like.sim.campaign.worker import Finished
from jepsen_like.sim.campaign.worker_pool import NoWorker, WorkerPool
from jepsen_like.sim.swarm import draw
from jepsen_like.sim.tiers import NoSuchSimulator, simulator
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit

MAX_SHOWN = 20


@click.command()
@click.argument("ledger", type=click.Path(path_type=Path))
@click.option("--sample", type=click.IntRange(1), help="Number of runs, chosen at random.  [default: all]")
@click.option("--choice", type=int, default=1, show_default=True, help="The random seed of the sample.")
@workers_option
@json_option
def verify(ledger: Path, sample: int | None, choice: int, workers: int, as_json: bool) -> int:
    """Repeat the runs of a ledger on this build, and compare their trace hashes with the recorded hashes.

    Exit codes: 0 all hashes are equal; 1 a hash differs.
    """
    try:
        header, lines = read(ledger)
        simulator(header.simulator_name)
    except (BadLedger, NoSuchSimulator) as error:
        raise click.ClickException(str(error)) from error
    if sample is not None and sample < len(lines):
        lines = Random(choice).sample(lines, sample)
    if not lines:
        raise click.ClickException(f"{ledger} holds no runs")
    different = _differing(header, lines, workers)
    _warn_of_other_build(header)
    if as_json:
        print_json(
            {"compared": len(lines), "different": [{"line": was, "now": now} for was, now in different]}
        )
    else:
        _print(header, lines, different)
    return Exit.FAILED if different else Exit.CLEAN


def _differing(
    header: LedgerHeader, lines: list[LedgerLine], workers: int
) -> list[tuple[LedgerLine, Finished]]:
    """Repeat the recorded runs, and return those that now differ as `(ledger line, new run)`."""
    by_seed = {line.run.seed: line for line in lines}
    plans = (draw(line.run.seed, header.tier, span=header.span) for line in lines)
    console, different = stderr_console(), []
    try:
        with WorkerPool(min(workers, len(lines)), header.simulator_name, hash_seed=100) as pool:
            runs: Iterable[Finished] = pool.run(plans)
            for done in track(
                runs,
                total=len(lines),
                description="verify",
                console=console,
                disable=not console.is_terminal,
                transient=True,
            ):
                line = by_seed[done.plan.seed]
                if (line.run, line.plan) != (done.run, digest(done.plan)):
                    different.append((line, done))
    except NoWorker as error:
        raise click.ClickException(str(error)) from error
    return different


def _warn_of_other_build(header: LedgerHeader) -> None:
    this_build = build_info.this_build()
    if header.build.source != this_build.source:
        stderr_console().print(
            "this is another build: the ledger is of commit "
            f"{header.build.commit[:12]}, here is {this_build.commit[:12]}; "
            "check that one out for a fair comparison",
            style="yellow",
        )
    if header.build.python != this_build.python:
        stderr_console().print(
            f"the ledger was written by {header.build.python}, this is {this_build.python}", style="yellow"
        )


def _print(
    header: LedgerHeader, lines: list[LedgerLine], different: list[tuple[LedgerLine, Finished]]
) -> None:
    console = stdout_console()
    for line, done in sorted(different, key=lambda pair: pair[0].run.seed)[:MAX_SHOWN]:
        plan_note = "the plan differs" if line.plan != digest(done.plan) else "the plan is the same"
        console.print(
            f"DIFFERENT: seed {line.run.seed}: {line.run.trace} {line.run.outcome} in the ledger, "
            f"{done.run.trace} {done.run.outcome} now; {plan_note}",
            style="red",
        )
    if (omitted := len(different) - MAX_SHOWN) > 0:
        console.print(f"and {omitted} more", style="red")
    equal = len(lines) - len(different)
    console.print(
        f"{equal} of {len(lines)} runs of the {header.tier} tier are equal to the ledger's",
        style="red" if different else "green",
    )
