"""The evaluation of one mutant, which runs seed after seed with and without the bug until an oracle finds the bug.

Most mutants are killed by an oracle (`_simulate`). A bug in the simulator itself must make a run or the campaign
invalid (`_harness`), or hide another mutant (`_self_check`). A mutant that no simulation can reveal must fail its
own tests (`_by_own_tests`).
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec

from jepsen_like.mutants.guarding_tests import run_own_tests
from jepsen_like.mutants.mutant import Focus, Mutant
from jepsen_like.mutants.worker import worker_with
from jepsen_like.sim.campaign.statistics import Tally
from jepsen_like.sim.campaign.verdict import evaluate as judge
from jepsen_like.sim.campaign.worker_pool import WorkerPool
from jepsen_like.sim.plan import Plan, Tier
from jepsen_like.sim.swarm import SPAN, draw
from jepsen_like.sim.tiers import SIMULATORS, gates
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros

MIN_CLEAN_OCCURRENCES = 5
"""How often a coverage event must occur in the clean runs for its absence to count as evidence of a harness bug."""

Fate: TypeAlias = Literal["killed", "survived", "absent", "elsewhere"]
"""The outcome for a mutant.

"absent" means that the bug needs a feature that does not exist yet. "elsewhere" means that none of the mutant's
simulation tiers (core or node) was selected.
"""
OWN_TESTS = "stories"
"""The value of `MutantResult.tier` for a mutant that was evaluated by its own scripts and tests."""


class MutantResult(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a mutant was killed, and by which oracle on which seed."""

    mutant: Mutant
    fate: Fate
    tier: str = ""
    """The tier that killed the mutant, or else the last tier tried, or `OWN_TESTS`."""
    seed: int | None = None
    """The seed that killed the mutant, or None if the mutant survived or no single run killed it."""
    seeds: int = 0
    """The number of seeds tried on all tiers, skipped ones included."""
    oracle: str = ""
    problem: str = ""
    others: Mapping[str, int] = {}
    """The number of seeds on which each unlisted oracle fired. These failures do not count as kills."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of a mutation campaign."""

    seeds: int = 200
    """The max number of seeds per mutant and tier."""
    first_seed: int = 0
    span: Micros = SPAN
    seconds: int = 120
    """The CPU time limit of one run, in seconds."""
    harness_seeds: int = 48
    """The number of seeds to run for a harness mutant before checking whether the campaign is still valid."""
    tiers: tuple[Tier, ...] = ("core", "node")
    simulators: Mapping[Tier, str] = field(default_factory=lambda: SIMULATORS)
    """The simulator of each tier, as `package.module:run`."""
    test_runner: str = ""
    """The function that runs a mutant's own scripts and tests (see `Table.stories`), or "" to skip those tests."""
    root: Path = Path()
    """The directory from which `test_runner` is imported."""

    def plans(self, tier: Tier, count: int, *, start: int = 0) -> Iterator[Plan]:
        """Generate the plans of `count` consecutive seeds.

        The seeds begin at `first_seed`, plus `start` if `first_seed` is below `start`.
        """
        first = self.first_seed + (start if self.first_seed < start else 0)
        for seed in range(first, first + count):
            yield draw(seed, tier, span=self.span)


class CampaignStopped(Exception):
    """The campaign was stopped."""


class CleanRuns:
    """A thread-safe cache of simulation runs without a planted bug. Leaving the `with` block ends its workers."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._locks = {tier: threading.Lock() for tier in options.tiers}
        self._workers: dict[Tier, WorkerPool] = {}
        self._runs: dict[tuple[Tier, int], Run] = {}
        self._stopped = False

    def __enter__(self) -> CleanRuns:
        return self

    def __exit__(self, *_: object) -> None:
        for tier, worker in sorted(self._workers.items()):
            with self._locks[tier]:
                worker.__exit__(None, None, None)

    def stop(self) -> None:
        """Make every running evaluation raise `CampaignStopped` at its next seed."""
        self._stopped = True

    def run(self, plan: Plan) -> Run:
        """Return the run of a plan without a planted bug, simulating the plan on first use.

        Raises:
            Stopped: the campaign was stopped.
        """
        if self._stopped:
            raise CampaignStopped
        with self._locks[plan.tier]:
            key = (plan.tier, plan.seed)
            if key not in self._runs:
                if plan.tier not in self._workers:
                    simulator_name = self._options.simulators[plan.tier]
                    self._workers[plan.tier] = worker_with([], simulator_name, self._options.seconds)
                self._runs[key] = self._workers[plan.tier].run_one(plan)
            return self._runs[key]

    @property
    def failures(self) -> list[Run]:
        """The clean runs that failed, sorted by tier and seed."""
        runs = sorted(self._runs.items())
        return [run for _, run in runs if run.outcome == "failed"]

    @property
    def run_counts(self) -> Mapping[Tier, int]:
        """The number of clean runs on each tier."""
        return {tier: sum(run_tier == tier for run_tier, _ in self._runs) for tier in self._options.tiers}


def evaluate(
    mutant: Mutant, options: Options, clean: CleanRuns, hidden: Mutant | None = None
) -> MutantResult:
    """Run a mutant on each of its simulation tiers until an oracle detects the bug.

    If the mutant disables a checker, `hidden` is the second mutant that this checker would detect.

    Raises:
        NoWorker: the mutant does not match the code, or a simulator cannot be imported.
    """
    tiers = tuple(tier for tier in mutant.tiers if tier in options.tiers)
    if mutant.absent or not mutant.tiers:
        return _by_own_tests(mutant, options)
    if not tiers:
        return MutantResult(mutant=mutant, fate="elsewhere")
    combined = MutantResult(mutant=mutant, fate="survived")
    for tier in tiers:
        if mutant.kind != "harness":
            result = _simulate(mutant, options, clean, tier)
        elif hidden is None:
            result = _harness(mutant, options, clean, tier)
        else:
            result = _self_check(mutant, hidden, options, clean, tier)
        combined = _combined(combined, result)
        if result.fate == "killed":
            break
    return combined


def _by_own_tests(mutant: Mutant, options: Options) -> MutantResult:
    """Evaluate a mutant by its own scripts and tests, which must all pass without the bug and all fail with the bug."""
    fate: Fate = "absent" if mutant.absent else "killed"
    if not options.test_runner or not (mutant.scripts or mutant.tests):
        return MutantResult(mutant=mutant, fate="absent" if mutant.absent else "elsewhere")
    failed = run_own_tests(mutant, options.test_runner, options.root)
    if failed.clean or set(failed.planted) != {*mutant.scripts, *mutant.tests}:
        problem = f"failed without the bug: {failed.clean}; with the bug: {failed.planted}"
        return MutantResult(mutant=mutant, fate="survived", tier=OWN_TESTS, problem=problem)
    return MutantResult(
        mutant=mutant, fate=fate, tier=OWN_TESTS, oracle="its own test", problem=", ".join(failed.planted)
    )


def _combined(before: MutantResult, result: MutantResult) -> MutantResult:
    other_oracles = dict(before.others)
    for oracle, times in result.others.items():
        other_oracles[oracle] = other_oracles.get(oracle, 0) + times
    return msgspec.structs.replace(result, seeds=before.seeds + result.seeds, others=other_oracles)


def _runs(
    planted: Sequence[Mutant], focus: Focus, options: Options, clean: CleanRuns, tier: Tier, max_seeds: int
) -> Iterator[tuple[int, Run, Run]]:
    """Yield `(seeds tried so far, clean run, mutated run)` for each plan that fits the focus.

    A mutated run proves something only if its seed passes without the bug, so seeds that do not pass are skipped.
    """
    with worker_with(planted, options.simulators[tier], options.seconds) as worker:
        for tried, plan in enumerate(options.plans(tier, max_seeds, start=focus.first_seed), 1):
            if focus.admits(plan) and (clean_run := clean.run(plan)).outcome == "passed":
                yield tried, clean_run, worker.run_one(plan)


def _simulate(mutant: Mutant, options: Options, clean: CleanRuns, tier: Tier) -> MutantResult:
    """Run seeds on one tier until one of the mutant's listed oracles fires."""
    other_oracles: dict[str, int] = {}
    for tried, _, run in _runs([mutant], mutant.focus, options, clean, tier, options.seeds):
        if run.outcome == "failed" and mutant.is_killed_by(run.oracle, run.problem):
            return _killed(mutant, run, tried, other_oracles)
        if run.outcome == "failed":
            other_oracles[run.oracle] = other_oracles.get(run.oracle, 0) + 1
    return MutantResult(mutant=mutant, fate="survived", tier=tier, seeds=options.seeds, others=other_oracles)


def _killed(mutant: Mutant, run: Run, tried: int, others: Mapping[str, int]) -> MutantResult:
    return MutantResult(
        mutant=mutant,
        fate="killed",
        tier=run.tier,
        seed=run.seed,
        seeds=tried,
        oracle=run.oracle,
        problem=run.problem.splitlines()[0] if run.problem else "",
        others=dict(others),
    )


def _harness(mutant: Mutant, options: Options, clean: CleanRuns, tier: Tier) -> MutantResult:
    """Evaluate a bug in the simulator, which is killed if a run does not pass or the campaign becomes invalid."""
    tally, clean_tally = Tally(options.span), Tally(options.span)
    max_seeds = options.harness_seeds
    for tried, clean_run, run in _runs([mutant], Focus(), options, clean, tier, max_seeds):
        if run.outcome != "passed":
            flagged_run = msgspec.structs.replace(run, oracle=run.oracle or "invalid run")
            return _killed(mutant, flagged_run, tried, {})
        tally.add(run, 0.0)
        clean_tally.add(clean_run, 0.0)
    reason = _why_invalid(tally, clean_tally, tier, options)
    return MutantResult(
        mutant=mutant,
        fate="killed" if reason else "survived",
        tier=tier,
        seeds=max_seeds,
        oracle="invalid campaign" if reason else "",
        problem=reason,
    )


def _why_invalid(tally: Tally, clean_tally: Tally, tier: Tier, options: Options) -> str:
    """Return why the mutated campaign is less valid than the clean campaign, or "" if it is not."""
    required = gates(options.simulators[tier])[tier]
    judgement, clean_judgement = judge(tally, required), judge(clean_tally, required)
    if len(judgement.problems) > len(clean_judgement.problems):
        return "; ".join(judgement.problems)
    missed = [gate for gate in judgement.missed if clean_tally.coverage.get(gate, 0) >= MIN_CLEAN_OCCURRENCES]
    return f"never happened: {', '.join(missed)}" if missed else ""


def _self_check(
    mutant: Mutant, hidden: Mutant, options: Options, clean: CleanRuns, tier: Tier
) -> MutantResult:
    """Evaluate a bug that disables a checker.

    The bug counts as killed if it lets the mutant `hidden` survive, which the checker otherwise kills.
    """
    alone = _simulate(hidden, options, clean, tier)
    if alone.fate != "killed":
        problem = f"{hidden.name} should be hidden by this bug, but survives without it"
        return MutantResult(mutant=mutant, fate="survived", tier=tier, seeds=alone.seeds, problem=problem)
    for _, _, run in _runs([hidden, mutant], hidden.focus, options, clean, tier, alone.seeds):
        if run.outcome == "failed" and hidden.is_killed_by(run.oracle, run.problem):
            problem = f"{hidden.name} is still killed: {run.oracle}: {run.problem}"
            return MutantResult(mutant=mutant, fate="survived", tier=tier, seeds=alone.seeds, problem=problem)
    problem = f"{hidden.name} survives, which {alone.oracle} kills on seed {alone.seed}"
    return MutantResult(
        mutant=mutant, fate="killed", tier=tier, seeds=alone.seeds, oracle="self-check", problem=problem
    )
