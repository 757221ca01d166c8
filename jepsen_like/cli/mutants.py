"""The command `python -m jepsen_like mutants`: plants known bugs, and reports which oracle finds each.

Each planted bug is a mutant. An oracle is a named check of a run, such as an invariant or `liveness`. A mutant is
killed when one of its listed oracles fires on a seed that passes without the bug.

This module selects the mutants and prints the results. `jepsen_like.mutants.campaign` evaluates the mutants.
"""

from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import get_args

import click

from jepsen_like.cli.sim_options import (
    json_option,
    reject_reserved_seed,
    simulator_option,
    span_option,
    workers_option,
)
from jepsen_like.mutants import report as reports
from jepsen_like.mutants.campaign import MutationReport, campaign
from jepsen_like.mutants.evaluation import MutantResult, Options
from jepsen_like.mutants.guarding_tests import TestProcessDied
from jepsen_like.mutants.mutant import Kind, Mutant
from jepsen_like.mutants.record import BadRecord, Record, header_of
from jepsen_like.mutants.table import Table, TableMissing, find_table, read_table
from jepsen_like.sim.campaign import build_info
from jepsen_like.sim.plan import Tier
from jepsen_like.sim.tiers import SIMULATORS, NoSuchSimulator
from jepsen_like.util.console import stderr_console
from jepsen_like.util.exit_codes import Exit
from jepsen_like.util.process_pool import NoWorker
from raftlog.cli.parameters import WholeDuration
from raftlog.core.ids import Micros

TIERS: tuple[Tier, ...] = get_args(Tier)


@click.command()
@click.option("--tier", type=click.Choice([*SIMULATORS, "all"]), default="all", show_default=True)
@click.option(
    "--only",
    metavar="NAME",
    multiple=True,
    help="A mutant, or the id of a trap for all its mutants; may be repeated.",
)
@click.option("--class", "kinds", type=click.Choice(get_args(Kind)), multiple=True, help="Only this class.")
@click.option(
    "--seeds", type=click.IntRange(1), default=200, show_default=True, help="Limit per mutant and tier."
)
@click.option("--first-seed", type=click.IntRange(0), default=0, show_default=True)
@click.option(
    "--harness-seeds",
    type=click.IntRange(1),
    default=48,
    show_default=True,
    help="Number for each harness mutant.",
)
@click.option(
    "--cpu",
    type=WholeDuration("seconds", 1),
    default=120,
    show_default=True,
    help="Processor seconds that one run may take.",
)
@click.option(
    "--table", type=click.Path(path_type=Path), help="The table of mutants; by default that of the checkout."
)
@click.option(
    "--markdown",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Also write the results to this file, as Markdown tables.",
)
@click.option(
    "--record",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Save results in this file as they come; the same command continues after an interruption.",
)
@click.option("--list", "listed", is_flag=True, help="Print the mutants and run nothing.")
@span_option
@workers_option
@json_option
@simulator_option
def mutants(
    tier: str,
    only: tuple[str, ...],
    kinds: tuple[Kind, ...],
    seeds: int,
    first_seed: int,
    harness_seeds: int,
    cpu: int,
    table: Path | None,
    markdown: Path | None,
    record: Path | None,
    listed: bool,
    span: Micros,
    workers: int,
    as_json: bool,
    simulator_name: str,
) -> int:
    """Plant known bugs one at a time, and check that the simulator's oracles find them.

    A mutant is killed when one of its listed oracles fires on a seed that passes without the bug.

    Exit code 0 requires that all safety, durability, harness and checker mutants are killed, that the first two
    classes take a median of at most 50 seeds, and that nine in ten liveness mutants are killed. Every starred trap
    needs a mutant, unless its feature does not exist or it cannot happen. Exit code 1: a requirement is missed, or a
    seed fails without a bug. Exit code 3: there is no table, or a mutant does not match the code.
    """
    reject_reserved_seed(first_seed + max(seeds, harness_seeds) - 1, False)
    try:
        file = find_table(table).resolve()
        content = read_table(file)
    except (TableMissing, ValueError) as error:
        raise click.ClickException(str(error)) from error
    chosen = _select_mutants(content, only, kinds)
    if listed:
        for mutant in chosen:
            click.echo(f"{mutant.name:<44} {mutant.trap:<5} {mutant.kind:<11} {mutant.what}")
        return Exit.CLEAN
    options = Options(
        seeds=seeds,
        first_seed=first_seed,
        span=span,
        seconds=cpu,
        harness_seeds=harness_seeds,
        tiers=tuple(name for name in TIERS if tier in (name, "all")),
        test_runner=content.stories,
        root=file.parents[2],
        simulators={name: simulator_name or SIMULATORS[name] for name in TIERS},
    )
    report = _run(content, chosen, options, workers, record)
    _print(report, as_json=as_json, markdown=markdown)
    return Exit.FAILED if report.shortcomings else Exit.CLEAN


def _select_mutants(table: Table, only: Sequence[str], kinds: Sequence[Kind]) -> list[Mutant]:
    unknown = [name for name in only if all(name not in (m.name, m.row, m.near) for m in table.mutants)]
    if unknown:
        raise click.UsageError(f"no mutant and no trap is called {', '.join(unknown)}: --list names them")
    return [
        mutant
        for mutant in table.mutants
        if (not only or {mutant.name, mutant.row, mutant.near} & set(only))
        and (not kinds or mutant.kind in kinds)
    ]


def _run(
    table: Table, chosen: Sequence[Mutant], options: Options, workers: int, record: Path | None
) -> MutationReport:
    console, left = stderr_console(), len(chosen)

    def print_progress(result: MutantResult) -> None:
        nonlocal left
        left -= 1
        name, trap, kind, fate, tier, _, seeds = reports.row(result)
        line = f"{name} ({trap}, {kind}): {fate}, {tier}, {seeds} seeds; {left} to go"
        console.print(line, style="red" if result.fate == "survived" else "", markup=False, soft_wrap=True)

    try:
        with (
            Record(record, header_of(options, build_info.this_build()))
            if record
            else nullcontext() as saved_results
        ):
            if saved_results is not None:
                left -= sum(saved_results.result_for(mutant) is not None for mutant in chosen)
            return campaign(
                table, chosen, options, workers=workers, observer=print_progress, record=saved_results
            )
    except (NoWorker, TestProcessDied, NoSuchSimulator, BadRecord) as error:
        raise click.ClickException(str(error)) from error


def _print(report: MutationReport, *, as_json: bool, markdown: Path | None) -> None:
    if markdown is not None:
        markdown.write_text(reports.markdown(report), encoding="utf-8")
    click.echo(reports.json(report) if as_json else reports.text(report), nl=not as_json)
