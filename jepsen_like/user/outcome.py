"""The report and the exceptions of `simulate`, and the environment variables that select seeds for a replay."""

from collections import Counter
from dataclasses import dataclass, field

import msgspec

from jepsen_like.faults.spelling import FaultCounts, missing_faults
from jepsen_like.sim.invariants.catalog import with_meaning
from jepsen_like.sim.verdict import Run
from jepsen_like.util.seed_options import number_from_environment, rerun_command
from raftlog.util.picklable_error import Portable

SEED_VARIABLE = "JEPSEN_LIKE_SEED"
"""The environment variable that makes every `simulate` call run only the given seed."""
MAX_SEEDS_VARIABLE = "JEPSEN_LIKE_SEEDS"
"""The environment variable that limits the number of seeds of every `simulate` call."""


class Failure(msgspec.Struct, frozen=True):
    """A failed run of one seed, with the command that replays the run.

    Example:
        for failure in simulate(Counter, keep_going=True).failures:
            print(failure.seed, failure.oracle, failure.replay)
    """

    run: Run
    """The run, with `seed`, `oracle` and `problem`."""
    replay: str
    """The shell command that replays this seed."""
    timeline: str = ""
    """The path of the run's HTML timeline, or an empty string if none was written."""

    @property
    def seed(self) -> int:
        return self.run.seed

    @property
    def oracle(self) -> str:
        """The check that failed: `determinism`, `linearizable`, `invariant`, ... `SimulationFailed` lists them."""
        return self.run.oracle

    @property
    def problem(self) -> str:
        """The message of the failed check."""
        return self.run.problem

    def __str__(self) -> str:
        timeline_line = f"\n  timeline: {self.timeline}" if self.timeline else ""
        return (
            f"seed {self.seed} failed: {with_meaning(self.oracle, self.problem)}\n  again:"
            f" {self.replay}{timeline_line}"
        )


@dataclass(frozen=True)
class Report:
    """The results of `simulate` for all seeds.

    Example:
        report = simulate(Counter, seeds=10)
        print(len(report.runs), report.acknowledged, report.faults)
    """

    runs: tuple[Run, ...] = ()
    failures: tuple[Failure, ...] = ()
    remarks: tuple[str, ...] = ()
    """Warnings about what could not be checked."""
    wanted: tuple[str, ...] = ()
    """The fault kinds that the caller requested by name."""
    faults: Counter[str] = field(default_factory=Counter)
    """The number of injected faults of each kind."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "faults", FaultCounts(self.faults))

    @property
    def acknowledged(self) -> int:
        """The total number of acknowledged calls in all runs."""
        return sum(run.acknowledged for run in self.runs)

    @property
    def shortcomings(self) -> list[str]:
        """The reasons why the runs are inconclusive even if none failed. Empty if the runs are conclusive."""
        reasons = [
            f"no {kind} was carried out in {len(self.runs)} runs"
            for kind in missing_faults(self.wanted, self.faults)
        ]
        idle_seeds = [run.seed for run in self.runs if run.outcome == "invalid"]
        if len(idle_seeds) * 2 > len(self.runs):
            reasons.append(
                f"the workload had no call acknowledged in {len(idle_seeds)} of {len(self.runs)} runs"
            )
        return reasons if self.runs else ["no run was made"]

    def __str__(self) -> str:
        virtual_seconds = sum(run.span for run in self.runs) / 1e6
        summary = (
            f"{len(self.runs)} runs, {len(self.failures)} failed; {virtual_seconds:,.0f} virtual seconds, "
            f"{self.acknowledged:,} calls acknowledged, {sum(run.leader_changes for run in self.runs)} leader changes, "
            f"{sum(run.restarts for run in self.runs)} restarts, {self.faults.total()} faults"
        )
        return "\n".join([summary, *self.remarks, *map(str, self.failures)])


class SimulationFailed(Portable, AssertionError):
    """A check failed in the run of one seed. The message explains the failure and how to replay it.

    The message names one of these checks:

    - `determinism`: the same log gave other results or another state in another process.
    - `sealed`: a command tried to use the network, start a process or thread, or change a file. Or it depends on its
      host, such as the environment, or on a value that its module read at import time.
    - `rollback`: a command raised an error, and its changes were not undone: the class saves its own state, or a
      write such as `list.append(items, item)` bypassed raftlog.
    - `split`: the state could not be divided, or its division lost, duplicated or misplaced data.
    - `fault`: a command or query raised an undeclared exception.
    - `result`: a result or event does not match its annotation.
    - `rounding`: an integer argument above 2**53 was converted to a float and back.
    - `restore`: a replica restored from a snapshot behaves differently, or a captured view of the state changed.
    - `query`: a query changed the state, and for the same reasons the change was not undone.
    - `state`: nodes that applied the same log have different states.
    - `slow`: a command took too much CPU time, or did not end.
    - `invariant`, `workload`, `afterwards`, `test`: your own code failed.
    - `handler`: a handler of events kept failing, or did not catch up, after the faults had ended.
    - `linearizable`: no order of the operations explains their results.
    - `check`: your check of the history found an anomaly.
    - `client`, `liveness`, `recovery`, `assertion`, or a letter with a number: a bug in raftlog. Please report the
      seed. Your class is checked for nondeterminism, and the run is repeated, before raftlog takes the blame.

    The seed does not include Python's hash seed, so a failure that depends on hashes may need another seed to recur.

    Example:
        with pytest.raises(SimulationFailed) as caught:
            simulate(BuggyCounter)
        assert caught.value.failure.oracle == "determinism"
    """

    def __init__(self, failure: Failure) -> None:
        super().__init__(str(failure))
        self.failure = failure


class SimulationInvalid(Portable, AssertionError):
    """No run failed, but the runs are inconclusive.

    A requested fault never happened, or most runs had no successful call. `report.shortcomings` lists the reasons.
    """

    def __init__(self, report: Report) -> None:
        super().__init__(
            f"no check failed, but the runs are inconclusive: {'; '.join([*report.shortcomings, *report.remarks])}"
        )
        self.report = report


def replay_line(seed: int) -> str:
    """Return a shell command that reruns the current test or program with only this seed."""
    return rerun_command("--simulate-seed", SEED_VARIABLE, seed)


def only_seed() -> int | None:
    """Return the single seed selected by the environment or by `--simulate-seed`, or None."""
    return number_from_environment(SEED_VARIABLE)


def max_seeds() -> int | None:
    """Return the limit on the number of seeds set by the environment or by `--simulate-seeds`, or None."""
    return number_from_environment(MAX_SEEDS_VARIABLE)


def seeds_are_restricted() -> bool:
    """Return whether the user restricted the seeds, which excuses a requested fault that never happens."""
    return only_seed() is not None or max_seeds() is not None
