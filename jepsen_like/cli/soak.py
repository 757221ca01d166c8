"""The command `python -m jepsen_like soak`: simulates both tiers until stopped, and records every run in ledgers."""

from itertools import product
from pathlib import Path

import click

from jepsen_like.cli.sim import run_campaign
from jepsen_like.cli.sim_options import span_option, workers_option
from jepsen_like.sim.campaign import build_info
from jepsen_like.sim.campaign.campaign import Campaign
from jepsen_like.sim.campaign.ledger import BadLedger, read
from jepsen_like.sim.plan import FIRST_RESERVED_SEED, Tier
from jepsen_like.sim.swarm import (
    FIRST_ARCHIVE_SEED,
    FIRST_COMBINED_SEED,
    FIRST_GROUPS_SEED,
    FIRST_RESET_SEED,
    SPLIT_SEEDS,
    SPREAD_SEEDS,
)
from jepsen_like.util.console import stderr_console
from jepsen_like.util.exit_codes import Exit
from raftlog.core.ids import Micros

FIRST_SEED = FIRST_GROUPS_SEED
"""The lowest seed of a soak. Plans from here on have many groups, and do not repeat campaigns that start at seed 1."""
COMBINED_SEEDS = range(FIRST_COMBINED_SEED + 1_000_000, FIRST_RESERVED_SEED)
"""The combined seeds of a soak, which do not repeat those of `make sim`."""
SEED_RANGES = (
    COMBINED_SEEDS,
    range(FIRST_SEED, FIRST_ARCHIVE_SEED),
    range(FIRST_RESET_SEED, SPLIT_SEEDS.start),
    SPLIT_SEEDS,
    SPREAD_SEEDS,
)
"""Each round runs all ranges. The lower ranges have SQL, heavier loads and more kinds of fault."""
ROUND: dict[Tier, int] = {"core": 300, "node": 60}
"""The number of seeds per round and range on each tier, chosen so that both tiers take about the same time."""


@click.command()
@workers_option
@span_option
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(".soak"),
    show_default=True,
    help="The directory of the ledgers.",
)
@click.option("--rounds", type=click.IntRange(1), help="Number of rounds.  [default: no limit]")
@click.option("--keep-going", is_flag=True, help="Continue after a round in which a run failed.")
def soak(workers: int, span: Micros, directory: Path, rounds: int | None, keep_going: bool) -> int:
    """Simulate both tiers in rounds of a few hundred seeds, until Ctrl-C or a failure.

    Each round runs seeds that combine features (from 1,001,000,000), and seeds with a heavy load (from 20,000,000),
    with many operator actions (from 80,000,000), with splits (from 90,000,000) and with spread topics (from
    100,000,000).

    A round continues after the last recorded seeds, even after a restart. Each build and range has
    its own ledgers, and the coverage gates apply to all runs of a ledger. The exit codes are the same as for `sim`.
    """
    worst, rounds_done = Exit.CLEAN, 0
    while rounds is None or rounds_done < rounds:
        for seeds, tier in product(SEED_RANGES, ROUND):
            if seeds in (COMBINED_SEEDS, SPLIT_SEEDS, SPREAD_SEEDS) and tier == "core":
                continue
            if build_info.sources_changed():
                raise click.ClickException("the sources have changed: start the soak again, with new ledgers")
            code = Exit(_one_round(tier, seeds, workers, span, directory))
            if code == Exit.INTERRUPTED:
                return worst if worst == Exit.FAILED else code
            worst = Exit.FAILED if Exit.FAILED in (worst, code) else max(worst, code)
            if worst == Exit.FAILED and not keep_going:
                return worst
        rounds_done += 1
    return worst


def _one_round(tier: Tier, seeds: range, workers: int, span: Micros, directory: Path) -> int:
    path = directory / f"{tier}-{seeds.start}-{build_info.this_build().source}.jsonl"
    first = _next_seed(directory, tier, seeds)
    stderr_console().print(
        f"{path}: seeds {first:,} to {first + ROUND[tier] - 1:,}", style="dim", soft_wrap=True
    )
    campaign = Campaign(
        tier=tier,
        seeds=range(first, first + ROUND[tier]),
        first_seed=first,
        span=span,
        workers=workers,
        ledger=path,
        resume=True,
    )
    return run_campaign(campaign, total=ROUND[tier], with_gates=True, as_json_wanted=False)


def _next_seed(directory: Path, tier: Tier, seeds: range) -> int:
    """Return the seed after the highest of `seeds` in the directory's ledgers for this tier, from any build."""
    highest = seeds.start - 1
    for path in sorted(directory.glob(f"{tier}-*.jsonl")):
        try:
            _, lines = read(path)
        except BadLedger as error:
            raise click.ClickException(f"{error}; move it away") from error
        highest = max([highest, *(line.run.seed for line in lines if line.run.seed in seeds)])
    if highest + ROUND[tier] >= seeds.stop:
        raise click.ClickException(
            f"the seeds below {seeds.stop:,} are used up: move the ledgers in {directory} away"
        )
    return highest + 1
