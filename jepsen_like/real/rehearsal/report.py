"""The options and the result of a rehearsal."""

import sys
from typing import Self

import msgspec

from jepsen_like.check import Verdict
from jepsen_like.real.rehearsal.growth import Trend
from jepsen_like.real.trial import Outcome
from jepsen_like.workloads.workload import CheckerVerdict


class Violation(Exception):
    """The deployment did something that fails the rehearsal. The message says what, and names the process."""


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """What to rehearse. The seed fixes the choices of clients and disturbances, but not their timing."""

    seconds: int
    seed: int
    disturbances: tuple[str, ...]
    python: str = sys.executable
    """The interpreter of the nodes and the archiver, which may have another release installed."""


class LoadResult(msgspec.Struct, frozen=True, kw_only=True):
    """What the clients of one load achieved, and what the checkers found."""

    operations: dict[str, dict[str, int]]
    """For each entrance, the number of operations that ended as `ok`, `fail` and `info`."""
    verdicts: tuple[CheckerVerdict, ...]


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a rehearsal."""

    options: Options
    outcome: Outcome
    failures: tuple[str, ...]
    omissions: tuple[str, ...]
    """The reasons why a run without failures proves too little."""
    exercised: dict[str, int]
    """For each disturbance, how many of its requests, connections, renewals or restarts reached the deployment."""
    loads: dict[str, LoadResult]
    trends: tuple[Trend, ...]

    @classmethod
    def of(
        cls,
        options: Options,
        *,
        violations: list[str],
        exercised: dict[str, int],
        loads: dict[str, LoadResult],
        trends: list[Trend],
    ) -> Self:
        """Decide the outcome: failed if anything went wrong, else invalid if anything was not exercised."""
        failures = [*violations, *(str(trend) for trend in trends if trend.is_leak)]
        omissions = [
            f"{name} was never exercised" for name in options.disturbances if not exercised.get(name)
        ]
        for name, load in loads.items():
            for result in load.verdicts:
                sentence = (
                    f"{name}: {result.checker} is {result.verdict.value}: {'; '.join(result.sentences[:5])}"
                )
                if result.verdict is Verdict.INVALID:
                    failures.append(sentence)
                elif result.verdict is Verdict.UNKNOWN:
                    omissions.append(sentence)
        return cls(
            options=options,
            outcome="failed" if failures else "invalid" if omissions else "passed",
            failures=tuple(failures),
            omissions=tuple(omissions),
            exercised=exercised,
            loads=loads,
            trends=tuple(trends),
        )
