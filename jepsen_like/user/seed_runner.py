"""Runs the seeds of `simulate`, and gathers their results into a report.

`Runner` runs the seeds one by one. With several workers, `run_in_forks` runs a copy of the runner in each fork of
this process. Forks need not import the state machine, so the class may be defined anywhere.
"""

import asyncio
import inspect
from collections import Counter, deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import msgspec

from jepsen_like.injection.missed_faults import report_misses
from jepsen_like.injection.unseen_exceptions import describe_unseen, warn_unseen
from jepsen_like.report.timeline import as_html
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from jepsen_like.user.checked_run import CheckedRun, run_and_check
from jepsen_like.user.generated_workload import GeneratedWorkload, run_without_cluster
from jepsen_like.user.local_replay import Actions, run_script
from jepsen_like.user.outcome import (
    Failure,
    Report,
    SimulationFailed,
    SimulationInvalid,
    replay_line,
    seeds_are_restricted,
)
from jepsen_like.user.plans import PlanOptions, missed_scheduled_faults, plan_for
from jepsen_like.user.seeds import GENERATED_LOG_EVENTS, SeedBudget
from jepsen_like.user.simulation import UserSimulation
from jepsen_like.user.user_code import UserCode, Workload
from jepsen_like.user.user_workload import UserWorkload
from jepsen_like.util.process_pool import ProcessPool, TaskLost
from raftlog.checks.debugging import DebugSession, observed, observed_run, show_output
from raftlog.checks.detectors.timeout import warn_stopped_early
from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.generate.logs import Coverage
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.state_machine import StateMachine
from raftlog.util.annotations import signature_of
from raftlog.util.worker.fork import Fork


class SentRun(msgspec.Struct, frozen=True):
    """The part of a `CheckedRun` that a forked worker sends to its parent.

    Exceptions are not sent; `run.problem` has their text.
    """

    run: Run
    is_conclusive: bool
    timeline: str = ""
    reached: Coverage = msgspec.field(default_factory=Coverage)
    output: str = ""
    unseen: list[str] = []
    skipped_breakpoints: list[str] = []
    cause: None = None


class ForkFailed(Exception):
    """A worker process died during a run."""


class Runner:
    """Runs and checks one simulation per seed, sequentially."""

    def __init__(
        self,
        code: UserCode,
        options: PlanOptions,
        slow: int | None,
        folder: Path | None,
        other_process: ReplayProcess | None,
        generated: GeneratedWorkload | None = None,
        without_cluster: Collection[int] = (),
    ) -> None:
        """Prepare the runs.

        Args:
            code: the user's state machine, workload and checks.
            options: the options for generating each seed's plan.
            slow: the CPU time in microseconds above which a command is too slow, or None for no limit.
            folder: the directory for timelines of failed runs, or None for no timelines.
            other_process: a subprocess that also replays each log, if any.
            generated: the generated workload whose logs are checked before each run, if any.
            without_cluster: the seeds that end after those logs.
        """
        self._code = code
        self._options = options
        self._slow = slow
        self._folder = folder
        self._other_process = other_process
        self._generated = generated
        self._without_cluster = without_cluster

    def run(self, seeds: Iterable[int]) -> Generator[CheckedRun]:
        """Yield the checked run of each seed."""
        with ExitStack() as stack:
            if self._other_process is not None:
                stack.enter_context(self._other_process)
            if self._generated is not None:
                stack.enter_context(self._generated)
            yield from map(self._run_one, seeds)

    def _run_one(self, seed: int) -> CheckedRun:
        plan, workload, reached = plan_for(seed, self._options), UserWorkload(self._code), Coverage()
        if self._generated is not None and (failure := self._generated.check(seed, reached)) is not None:
            failed_run, cause = failure
            workload.output = self._generated.output
            return CheckedRun(failed_run, workload, cause)
        if seed in self._without_cluster:
            checked = CheckedRun(run_without_cluster(seed), workload)
        else:
            checked = run_and_check(UserSimulation(plan, workload), workload, self._other_process, self._slow)
        checked.reached.add(reached)
        if checked.run.outcome == "failed" and self._folder is not None:
            checked.timeline = self._write_timeline(checked.run, self._folder)
        return checked

    def _write_timeline(self, run: Run, folder: Path) -> str:
        """Repeat a run with tracing, write its HTML timeline to `folder`, and return the file's path."""
        plan, workload = plan_for(run.seed, self._options), UserWorkload(self._code)
        events: list[TraceEvent] = []
        simulation = UserSimulation(plan, workload, events.append)
        simulation.run()
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / f"seed-{run.seed}.html"
        path.write_text(as_html(simulation.plan, run, events, replay=replay_line(run.seed)))
        return str(path)


def run_in_forks(
    runner: Runner, seeds: Iterable[int], workers: int, session: DebugSession
) -> Generator[SentRun]:
    """Run the seeds in `workers` forks, and yield the results in seed order so that the outcome is deterministic.

    Raises:
        ForkFailed: a fork died before finishing its run.
    """
    if workers < 1:
        raise ValueError(f"workers={workers} is too few: give 1 or more")

    def answers(seeds: Iterator[int]) -> Iterator[SentRun]:
        return (
            SentRun(
                checked.run,
                checked.is_conclusive,
                checked.timeline,
                checked.reached,
                checked.output,
                checked.unseen,
                list(session.skipped),
            )
            for checked in runner.run(seeds)
        )

    with ProcessPool(workers, lambda _: Fork(answers, int), SentRun) as pool:
        started: deque[int] = deque()
        finished: dict[int, list[SentRun]] = {}

        def start() -> Iterator[int]:
            for seed in seeds:
                started.append(seed)
                yield seed

        # Workers finish in any order. Hold each result back until all seeds that started earlier have finished.
        for seed, result in pool.run(start()):
            if isinstance(result, TaskLost):
                raise ForkFailed(f"the process of seed {seed} {result.ended}")
            session.skipped.update(dict.fromkeys(result.skipped_breakpoints))
            finished.setdefault(seed, []).append(result)  # a list of seeds may repeat one
            while started and finished.get(started[0]):
                yield finished[started.popleft()].pop()


def run_actions(code: UserCode, actions: Actions) -> Report:
    """Run a script of actions without a cluster, and report the result as a single run of seed 0."""
    __tracebackhide__ = True
    with observed_run(is_live=True), observed():
        result = run_script(code, actions)
    violation = result.violation
    failure = (violation.oracle, violation.problem) if violation else ()
    run = msgspec.structs.replace(run_without_cluster(0, *failure), acknowledged=result.acknowledged)
    if violation is not None:
        raise SimulationFailed(Failure(run, replay_line(0))) from violation.__cause__
    return Report(runs=(run,))


def gather(
    results: Iterator[CheckedRun | SentRun],
    options: PlanOptions,
    budget: SeedBudget,
    keep_going: bool,
    show: Callable[[str], None],
    generated: GeneratedWorkload | None,
) -> Report:
    """Collect the results of runs into a report, until the seeds or the budget run out.

    Raises:
        SimulationFailed: a run failed and `keep_going` is false.
        SimulationInvalid: all seeds ran without a failure, but the runs are inconclusive.
    """
    __tracebackhide__ = True
    runs: list[Run] = []
    failures: list[Failure] = []
    inconclusive_count, reached = 0, Coverage()
    first_output: tuple[str, str] | None = None
    unseen: list[str] = []
    show(budget.progress(0))
    for done, checked in enumerate(results, 1):
        if checked.run.outcome == "failed" or checked.run.seed not in budget.without_cluster:
            runs.append(checked.run)
        output = checked.output, f"under seed {checked.run.seed}"
        if first_output is None and checked.output:
            first_output = output
        unseen = unseen or [f"under seed {checked.run.seed}, {text}" for text in checked.unseen]
        inconclusive_count += not checked.is_conclusive
        reached.add(checked.reached)
        budget.charge(checked.run.events + (GENERATED_LOG_EVENTS if generated else 0))
        show(budget.progress(done))
        if checked.run.outcome == "failed":
            if not failures:
                show_output(*output)
            failures.append(Failure(checked.run, replay_line(checked.run.seed), checked.timeline))
            if not keep_going:
                raise SimulationFailed(failures[0]) from checked.cause
        if budget.is_exhausted:
            break
    warnings = [*budget.warnings(len(runs)), *(generated.warnings(reached) if generated and runs else ())]
    warnings += [f"stopped early: {reason}" for reason in reached.stopped_early]
    if unseen:
        warnings.append(describe_unseen(unseen))
    if not failures:
        if first_output is not None:
            show_output(*first_output)
        warn_stopped_early(reached.stopped_early, stacklevel=4)
        if generated is None:  # generated arguments may be to blame
            warn_unseen(unseen, stacklevel=4)
        if not (seeds_are_restricted() or budget.is_over):
            report_misses(missed_scheduled_faults(options, runs))
    if inconclusive_count:
        warnings.append(
            f"{inconclusive_count} histories could not be judged: too long for the model, or the check cannot tell"
        )
    report = Report(
        runs=tuple(sorted(runs, key=lambda run: run.seed)),
        failures=tuple(sorted(failures, key=lambda failure: failure.seed)),
        remarks=tuple(warnings),
        wanted=options.kinds or (),
        faults=sum((Counter(run.faults) for run in runs), Counter()),
    )
    # If only some of the seeds ran, a requested fault may be missing by chance, which is not an error.
    is_partial = seeds_are_restricted() or budget.is_over or len(runs) < (budget.total or 0)
    if report.shortcomings and not failures and not is_partial:
        raise SimulationInvalid(report)
    return report


def check_arguments(machine: Callable[[], StateMachine], workload: Workload | None) -> None:
    """Reject an unusable state machine or workload before the first run.

    Raises:
        RuntimeError: an event loop is already running in this thread.
        ValueError: the workload is not an `async def` with two parameters.
        MachineRefused: raftlog cannot run the state machine class.
    """
    if asyncio._get_running_loop() is not None:
        raise RuntimeError(
            "simulate brings its own event loop: call it from a plain function, not from a coroutine"
        )
    if workload is None:
        check_restorable(machine)
        check_class(machine)
        CallGenerator(type(machine()), Random(0))
        return
    if not inspect.iscoroutinefunction(workload):
        raise ValueError(f"the workload {workload!r} is not `async def workload(client, random)`")
    if len(signature_of(workload).parameters) != 2:
        raise ValueError(f"the workload {workload.__qualname__} must take (client, random)")
    check_restorable(machine)
    check_class(machine)
