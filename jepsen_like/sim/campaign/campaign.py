"""Runs a campaign: simulates many seeds in worker processes, and records the results in a ledger."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

from jepsen_like.sim.campaign import build_info
from jepsen_like.sim.campaign.ledger import Ledger, LedgerHeader, LedgerLine, digest
from jepsen_like.sim.campaign.statistics import Tally
from jepsen_like.sim.campaign.worker import Finished
from jepsen_like.sim.campaign.worker_pool import RUN_TIMEOUT, WorkerPool
from jepsen_like.sim.plan import Plan, Tier
from jepsen_like.sim.swarm import FIRST_COMBINED_SEED, SPAN, draw
from jepsen_like.sim.tiers import SIMULATORS
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros

Observer = Callable[[Finished], None]
"""A callback that receives each finished run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Campaign:
    """The seeds and options of a campaign."""

    tier: Tier
    seeds: Iterable[int]
    first_seed: int = 1
    span: Micros = SPAN
    workers: int = 1
    simulator_name: str = ""
    """The function that simulates the plans, as `module:name`, or "" for the tier's default."""
    ledger: Path | None = None
    resume: bool = False
    fail_fast: bool = False
    run_timeout: float = RUN_TIMEOUT

    @property
    def header(self) -> LedgerHeader:
        """The header line of this campaign's ledger."""
        return LedgerHeader(
            build=build_info.this_build(),
            tier=self.tier,
            span=self.span,
            simulator_name=self.simulator_name or SIMULATORS[self.tier],
            first_seed=self.first_seed,
        )

    @property
    def combines_features(self) -> bool:
        return self.tier == "node" and self.first_seed >= FIRST_COMBINED_SEED

    def plans(self, finished_seeds: frozenset[int]) -> Iterator[Plan]:
        """Yield the plan of each seed that is not in `finished_seeds`."""
        return (draw(seed, self.tier, span=self.span) for seed in self.seeds if seed not in finished_seeds)


@dataclass(slots=True)
class CampaignReport:
    """The results of a campaign so far."""

    tally: Tally
    failures: list[Run]
    resumed: int = 0
    """The number of runs that were already in the ledger when the campaign resumed."""


def run(campaign: Campaign, report: CampaignReport, *, observer: Observer = lambda _: None) -> None:
    """Simulate a campaign's seeds, adding each run to `report` and the ledger as soon as it finishes.

    After an interruption, the report and the ledger both contain all finished runs.

    Raises:
        BadLedger: the ledger exists and `resume` is not set, or the ledger belongs to another campaign.
    """
    simulator_name = campaign.simulator_name or SIMULATORS[campaign.tier]
    with (
        _ledger(campaign) as ledger,
        WorkerPool(campaign.workers, simulator_name, timeout=campaign.run_timeout) as pool,
    ):
        earlier = [] if ledger is None else ledger.lines
        for line in earlier:
            _count(report, line.run, line.seconds)
        report.resumed = len(earlier)
        finished_seeds = frozenset(line.run.seed for line in earlier)
        for done in pool.run(campaign.plans(finished_seeds)):
            if ledger is not None:
                ledger.add(as_line(done))
            _count(report, done.run, done.seconds)
            observer(done)
            if campaign.fail_fast and done.run.outcome == "failed":
                return


def as_line(done: Finished) -> LedgerLine:
    """Convert a finished run to a ledger line for the current build."""
    return LedgerLine(
        commit=build_info.this_build().commit,
        plan=digest(done.plan),
        seconds=round(done.seconds, 3),
        run=done.run,
    )


def _ledger(campaign: Campaign) -> Ledger | nullcontext[None]:
    if campaign.ledger is None:
        return nullcontext()
    return Ledger(campaign.ledger, campaign.header, resume=campaign.resume)


def _count(report: CampaignReport, run: Run, seconds: float) -> None:
    report.tally.add(run, seconds)
    if run.outcome == "failed":
        report.failures.append(run)
