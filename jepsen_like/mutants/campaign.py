"""A mutation campaign: evaluates the mutants in parallel, and decides whether the oracles find enough of them.

A mutant is a deliberately planted bug. An oracle is a named check of a run, such as an invariant or `liveness`.

`campaign` evaluates the mutants and returns a `MutationReport`. The report's `shortcomings` lists the missed
requirements, such as a safety bug that no oracle found, or a seed that fails without a planted bug.
"""

import statistics
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass

from jepsen_like.mutants.evaluation import OWN_TESTS, CleanRuns, Fate, MutantResult, Options, evaluate
from jepsen_like.mutants.mutant import Kind, Mutant
from jepsen_like.mutants.record import MutantLine, Record
from jepsen_like.mutants.table import Table, Trap
from jepsen_like.sim.verdict import Run

MAX_MEDIAN_SEEDS = 50
"""The limit on the median number of seeds needed to kill a safety or durability mutant."""
MIN_LIVENESS_SHARE = 0.9
"""The share of the liveness mutants that must be killed."""


@dataclass(frozen=True, slots=True)
class MutationReport:
    """The results of a mutation campaign, in the order of the table of mutants."""

    results: tuple[MutantResult, ...]
    clean_failures: tuple[Run, ...]
    """The runs that failed without a planted bug. Any such failure invalidates the campaign."""
    clean_runs: int
    without_mutant: dict[str, Trap]
    """The known bugs of other Raft implementations ("traps") that require a mutant but have none, by id.

    Such a bug is not applicable yet, impossible by design, or still uncovered.
    """

    def counted(self, *kinds: Kind) -> list[MutantResult]:
        """Return the results for mutants of these kinds that were killed or survived, omitting skipped mutants."""
        counting: tuple[Fate, ...] = ("killed", "survived")
        return [result for result in self.results if result.mutant.kind in kinds and result.fate in counting]

    @property
    def median(self) -> float:
        """The median number of seeds needed to kill a safety or durability mutant, or 0 if none was killed."""
        seed_counts = [
            result.seeds
            for result in self.counted("safety", "durability")
            if result.fate == "killed" and result.tier != OWN_TESTS
        ]
        return statistics.median(seed_counts) if seed_counts else 0.0

    @property
    def shortcomings(self) -> list[str]:
        """One sentence for each requirement that the campaign misses."""
        missed = [
            f"the clean build fails on seed {run.seed} ({run.tier}): {run.oracle}"
            for run in self.clean_failures
        ]
        survivors = [
            result
            for result in self.counted("safety", "durability", "harness", "checker")
            if result.fate == "survived"
        ]
        missed += [
            f"{result.mutant.name} ({result.mutant.kind}, {result.mutant.trap}) survived {result.seeds} seeds"
            for result in survivors
        ]
        if self.median > MAX_MEDIAN_SEEDS:
            missed.append(
                f"safety and durability mutants took {self.median:g} seeds in the median, over {MAX_MEDIAN_SEEDS}"
            )
        liveness = self.counted("liveness")
        killed = sum(result.fate == "killed" for result in liveness)
        if killed < MIN_LIVENESS_SHARE * len(liveness):
            missed.append(
                f"{killed} of {len(liveness)} liveness mutants were killed, under {MIN_LIVENESS_SHARE:.0%}"
            )
        missed += [
            f"{id} has a star and no mutant: {row.title}"
            for id, row in self.without_mutant.items()
            if not (row.later or row.reason)
        ]
        return missed


def campaign(
    table: Table,
    mutants: Sequence[Mutant],
    options: Options,
    *,
    workers: int = 1,
    observer: Callable[[MutantResult], None] = lambda _: None,
    record: Record | None = None,
) -> MutationReport:
    """Evaluate the given mutants concurrently, and return the report.

    `observer` is called in the calling thread with each new result. Results already in `record` are reused, and new
    results are appended to `record`.

    Raises:
        NoWorker: a mutant does not match the code, or a simulator cannot be imported.
    """
    earlier = record.lines if record else []
    results = {
        mutant.name: recorded for mutant in mutants if record and (recorded := record.result_for(mutant))
    }
    with CleanRuns(options) as clean, ThreadPoolExecutor(workers) as pool:
        pending = [
            pool.submit(
                evaluate, mutant, options, clean, table.named(mutant.beside) if mutant.beside else None
            )
            for mutant in mutants
            if mutant.name not in results
        ]
        try:
            for done in as_completed(pending):
                result = done.result()
                results[result.mutant.name] = result
                if record and result.fate != "elsewhere":
                    runs = sum(clean.run_counts.values())
                    record.append(MutantLine(result=result, clean_runs=runs, red=tuple(clean.failures)))
                observer(result)
        except BaseException:
            # Threads cannot be cancelled, so make the running evaluations raise at their next seed.
            clean.stop()
            pool.shutdown(wait=False, cancel_futures=True)
            raise
        return MutationReport(
            results=tuple(results[mutant.name] for mutant in mutants),
            clean_failures=_deduplicate([*clean.failures, *(run for line in earlier for run in line.red)]),
            clean_runs=max([sum(clean.run_counts.values()), *(line.clean_runs for line in earlier)]),
            without_mutant=table.without_mutant(),
        )


def _deduplicate(runs: Sequence[Run]) -> tuple[Run, ...]:
    return tuple({(run.tier, run.seed): run for run in runs}.values())
