"""The command `python -m jepsen_like sim`: runs a campaign of many seeds and reports whether the campaign passed.

A campaign simulates one cluster under faults for each seed. A campaign without failures is still invalid if its
runs exercised too little, for example if they miss a coverage requirement (a gate). An optional file, the ledger,
records every run, so that an interrupted campaign can be resumed.
"""

import itertools
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import get_args

import click
from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TaskProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from jepsen_like.cli.sim_options import (
    json_option,
    reject_reserved_seed,
    reserved_option,
    simulator_option,
    span_option,
    tier_option,
    workers_option,
)
from jepsen_like.report import summary
from jepsen_like.report.replay_commands import failure_lines
from jepsen_like.sim.campaign import campaign as campaigns
from jepsen_like.sim.campaign.campaign import Campaign, CampaignReport, Observer
from jepsen_like.sim.campaign.coverage_gates import ONLY_MAINTENANCE_GATES
from jepsen_like.sim.campaign.ledger import BadLedger
from jepsen_like.sim.campaign.statistics import Tally
from jepsen_like.sim.campaign.verdict import evaluate
from jepsen_like.sim.campaign.worker import Finished
from jepsen_like.sim.campaign.worker_pool import NoWorker
from jepsen_like.sim.plan import MachineName, Tier
from jepsen_like.sim.swarm import (
    FIRST_COMBINED_SEED,
    FIRST_MAINTENANCE_SEED,
    FIRST_PLACEMENT_SEED,
    has_maintenance,
    has_placement,
    seeds_with,
)
from jepsen_like.sim.swarm.features import FEATURES, choose_features, feature_gates
from jepsen_like.sim.tiers import NoSuchSimulator, gates, simulator
from jepsen_like.util.console import print_json, stderr_console, stdout_console
from jepsen_like.util.exit_codes import Exit
from raftlog.core.ids import Micros


@click.command()
@click.option("--first-seed", type=click.IntRange(0), default=1, show_default=True, help="The first seed.")
@click.option("--seeds", type=click.IntRange(1), default=200, show_default=True, help="Number of seeds.")
@tier_option
@click.option(
    "--machine",
    type=click.Choice(get_args(MachineName)),
    help="Only seeds whose nodes run this state machine (node tier); the coverage gates do not apply.",
)
@click.option(
    "--placement", is_flag=True, help="Only seeds that place state machines and move replicas (node tier)."
)
@click.option(
    "--maintenance", is_flag=True, help="Only seeds whose operator restarts and wipes nodes (node tier)."
)
@click.option(
    "--feature",
    type=click.Choice([feature.name for feature in FEATURES]),
    help="Only combined seeds with this feature (node tier).",
)
@span_option
@workers_option
@json_option
@click.option(
    "--ledger", type=click.Path(dir_okay=False, path_type=Path), help="Record every run in this file."
)
@click.option("--resume", is_flag=True, help="Continue the ledger's campaign without repeating its runs.")
@click.option(
    "--no-gates", is_flag=True, help="Do not require the coverage gates: passing means little then."
)
@click.option("--fail-fast", is_flag=True, help="Stop at the first failed run.")
@reserved_option
@simulator_option
def sim(
    first_seed: int,
    seeds: int,
    tier: Tier,
    machine: MachineName | None,
    placement: bool,
    maintenance: bool,
    feature: str | None,
    span: Micros,
    workers: int,
    as_json: bool,
    ledger: Path | None,
    resume: bool,
    no_gates: bool,
    fail_fast: bool,
    allow_reserved: bool,
    simulator_name: str,
) -> int:
    """Simulate one cluster under faults for each seed, and check invariants, client histories and recovery.

    Exit codes: 0 every run passed and the campaign is valid; 1 a run failed; 2 no run failed, but the campaign is
    invalid because it exercised too little (a missed coverage gate, too few acknowledged operations or leader
    changes, or too much idle time).
    """
    if machine is not None and tier != "node":
        raise click.UsageError("only whole nodes run a state machine: --machine needs --tier node")
    if machine is not None or placement or maintenance:
        reject_reserved_seed(first_seed, allow_reserved)
        first_seed %= FIRST_COMBINED_SEED  # these options select among the lower seeds
    selected_seeds = (
        range(first_seed, first_seed + seeds)
        if machine is None
        else list(itertools.islice(seeds_with(machine, first_seed), seeds))
    )
    if placement:
        if tier != "node" or machine is not None:
            raise click.UsageError("--placement needs --tier node, and cannot be combined with --machine")
        first = first_seed + (FIRST_PLACEMENT_SEED if first_seed < FIRST_PLACEMENT_SEED else 0)
        selected_seeds = list(itertools.islice(filter(has_placement, itertools.count(first)), seeds))
    if maintenance:
        if tier != "node" or machine is not None or placement:
            raise click.UsageError(
                "--maintenance needs --tier node, and cannot be combined with --machine or --placement"
            )
        first = first_seed + (FIRST_MAINTENANCE_SEED if first_seed < FIRST_MAINTENANCE_SEED else 0)
        selected_seeds = list(itertools.islice(filter(has_maintenance, itertools.count(first)), seeds))
    if feature is not None:
        if tier != "node" or machine is not None or placement or maintenance:
            raise click.UsageError(
                "--feature needs --tier node, and cannot be combined with other selections"
            )
        combined = itertools.count(
            first_seed + (FIRST_COMBINED_SEED if first_seed < FIRST_COMBINED_SEED else 0)
        )
        having = (seed for seed in combined if any(each.name == feature for each in choose_features(seed)))
        selected_seeds = list(itertools.islice(having, seeds))
    reject_reserved_seed(selected_seeds[-1], allow_reserved)
    if resume and ledger is None:
        raise click.UsageError("--resume needs the --ledger FILE to continue")
    campaign = Campaign(
        tier=tier,
        seeds=selected_seeds,
        first_seed=selected_seeds[0],
        span=span,
        workers=min(workers, seeds),
        simulator_name=simulator_name,
        ledger=ledger,
        resume=resume,
        fail_fast=fail_fast,
    )
    required = ONLY_MAINTENANCE_GATES if maintenance else ()
    if campaign.combines_features and not simulator_name:
        required = tuple(feature_gates(campaign.first_seed, feature))
    return run_campaign(
        campaign,
        total=seeds,
        with_gates=not no_gates and machine is None,
        as_json_wanted=as_json,
        required=required,
    )


def run_campaign(
    campaign: Campaign,
    *,
    total: int | None,
    with_gates: bool,
    as_json_wanted: bool,
    required: Sequence[str] = (),
) -> int:
    """Run a campaign, print its summary, and return the exit code. `required` replaces the gates of its seeds.

    Raises:
        click.ClickException: the simulator cannot be started, or the ledger belongs to a different campaign.
    """
    report = CampaignReport(Tally(campaign.span), [])
    began = time.perf_counter()
    try:
        required = required or gates(campaign.header.simulator_name, campaign.first_seed)[campaign.tier]
        simulator(campaign.header.simulator_name)
        interrupted = _run(campaign, report, total)
    except (BadLedger, NoSuchSimulator, NoWorker) as error:
        raise click.ClickException(str(error)) from error
    verdict = evaluate(report.tally, required, gates_apply=with_gates)
    elapsed = time.perf_counter() - began
    if as_json_wanted:
        print_json(summary.as_json(campaign, report, verdict, elapsed))
    else:
        summary.print_summary(stdout_console(), campaign, report, verdict, len(required), elapsed)
    return Exit.INTERRUPTED if interrupted else verdict.exit


def _run(campaign: Campaign, report: CampaignReport, total: int | None) -> bool:
    """Run the campaign with a progress bar, and return whether the user interrupted it."""
    console = stderr_console()
    try:
        with _progress(console, campaign, report, total) as observer:
            campaigns.run(campaign, report, observer=observer)
    except KeyboardInterrupt:
        resume_hint = (
            "" if campaign.ledger is None else f"; {campaign.ledger} is complete, --resume continues it"
        )
        console.print(f"interrupted{resume_hint}", style="yellow")
        return True
    return False


@contextmanager
def _progress(
    console: Console, campaign: Campaign, report: CampaignReport, total: int | None
) -> Iterator[Observer]:
    """Yield an observer that updates a progress bar on a terminal, and prints each failure as it happens."""
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TaskProgressColumn(),
        TimeElapsedColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[figures]}"),
    )
    with Progress(*columns, console=console, disable=not console.is_terminal, transient=True) as progress:
        task = progress.add_task(campaign.tier, total=total, figures="")
        began, finished_count = time.perf_counter(), itertools.count()

        def observe(done: Finished) -> None:
            if next(finished_count) == 0:
                progress.advance(task, report.resumed)
            progress.update(task, advance=1, figures=_figures(report, time.perf_counter() - began))
            if done.run.outcome == "failed":
                text = failure_lines(done.run, campaign.span, campaign.simulator_name)
                console.print(text, style="red", markup=False, soft_wrap=True)

        yield observe


def _figures(report: CampaignReport, elapsed: float) -> str:
    tally = report.tally
    failures_text = f"[red]{tally.outcomes['failed']} failed[/] " if tally.outcomes["failed"] else ""
    return f"{failures_text}{tally.virtual_hours:.2f} virtual h, {tally.events / max(elapsed, 0.001):,.0f} events/s"
