"""`simulate`, which tests a user's state machine on simulated clusters under many seeds.

`Runner` runs the seeds one by one. With several workers, `run_in_forks` runs a copy of the runner in each fork of
this process. Forks need not import the state machine, so the class may be defined anywhere.
"""

import asyncio
import inspect
import sys
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from jepsen_like.check import Model
from jepsen_like.injection.missed_faults import report_misses
from jepsen_like.injection.unseen_exceptions import describe_unseen, warn_unseen
from jepsen_like.report.timeline import as_html
from jepsen_like.sim import notation
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from jepsen_like.user.checked_run import CheckedRun, run_and_check
from jepsen_like.user.generated_workload import GeneratedWorkload
from jepsen_like.user.local_replay import Actions, run_script
from jepsen_like.user.outcome import (
    Failure,
    Report,
    SimulationFailed,
    SimulationInvalid,
    replay_line,
    seeds_are_restricted,
)
from jepsen_like.user.plans import Faults, PlanOptions, missed_scheduled_faults, plan_for, plan_options
from jepsen_like.user.probe import PROBE_BODIES
from jepsen_like.user.seeds import GENERATED_LOG_EVENTS, SeedBudget
from jepsen_like.user.simulation import UserSimulation
from jepsen_like.user.user_code import Afterwards, Check, Invariant, UserCode, Workload
from jepsen_like.user.user_workload import UserWorkload
from jepsen_like.util.coverage_support import current_coverage
from jepsen_like.util.process_pool import ProcessPool, TaskLost
from raftlog.checks.debugging import DebugSession, debug_session, observed, observed_run, show_output
from raftlog.checks.detectors.timeout import warn_stopped_early
from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.generate.logs import Coverage
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.determinism_guard import outside
from raftlog.util.annotations import signature_of
from raftlog.util.worker.fork import Fork


def simulate(
    machine: Callable[[], StateMachine],
    workload: Workload | None = None,
    *,
    seeds: int | Iterable[int] | None = None,
    minutes: float | None = None,
    nodes: int = 3,
    shards: int = 0,
    split_to: int = 0,
    clients: int = 3,
    rate: float = 10.0,
    span: str = "30s",
    deadline: float = 5.0,
    faults: Faults = None,
    model: Callable[[], Model] | Model | None = None,
    check: Check | None = None,
    record: Sequence[Method[..., ..., Any]] | None = None,
    invariant: Invariant | None = None,
    afterwards: Afterwards | None = None,
    machine_faults: bool = False,
    slow: str | None = "20ms",
    another_process: bool = True,
    workers: int = 1,
    keep_going: bool = False,
    timeline: str | Path | None = None,
    progress: bool | None = None,
    actions: Actions | None = None,
) -> Report:
    """Test a state machine on simulated clusters under faults, with one run per seed.

    The same seed gives the same run. Set `JEPSEN_LIKE_SEED=n` in the environment to run only seed n. Passing does
    not prove that the state machine is correct, and a seed may give a different run in another release. Ctrl-C
    stops after the current run, and reports the results so far.

    Without a workload, calls are generated. Some arrive at the exact microsecond at which a command changes its
    behavior, such as the end of a lease, or just before. A generated call that raises an undeclared exception is
    dropped if its arguments may be the cause. These cases always fail the run:

    - an undeclared `MachineError`, a `NameError`, or an `AttributeError` or `TypeError` in code that parses no text;
    - a `LookupError` or an exception from your own `raise`, if the command has already changed the state;
    - an exception from your own `raise` for a call that succeeded earlier;
    - an SQL statement that breaks on an apostrophe in an argument;
    - a division by zero, or `max()` or `pop()` of an empty collection, if other arguments fail too;
    - a command that does not end although its arguments are only nonempty strings and numbers from 1 to 10;
    - any exception or endless loop in a command without arguments.

    Budgets count work, so a slow host explores the same calls. A generated call may execute 10 million lines of your
    code, or 20,000 if an argument is a large number that another call returned. Line counts can differ between
    Python versions. Time matters only for `minutes`, `slow` and these limits:

    - A command that does not end, such as a loop in C, is stopped after 0.15 to 10 s of CPU time and fails the run.
      If generated arguments may be the cause, the call is skipped with an `IncompleteCheckWarning` instead. Run
      `pytest -W error::raftlog.IncompleteCheckWarning` to make that warning a failure.
    - Shrinking a failure stops after 10 s, and the message then says so.

    `print`, `logging` and `breakpoint()` act once for each command, not on every node. Only the output of the first
    failed run, or else of the first run that prints, is shown. A handler's exception causes an
    `UnseenExceptionWarning`.

    Args:
        machine: the state machine class, or a function that creates an instance.
        workload: an `async def workload(client, random)` that performs one user action. Every client repeats the
            action until `span` ends. The workload may let `CallFailed`, `CallUnknown` and declared errors
            propagate; any other exception fails the run. By default, calls are generated from the annotations of
            the state machine's methods, and the report's `remarks` list what the calls never reached.
        seeds: the seeds to run, or their number, counting from 0. Without `seeds` and `minutes`, up to 200 seeds
            run within a budget of 200,000 simulator events, so the same seeds run on every computer.
        minutes: the time after which no further seed starts. Without `seeds`, only this time limits the seeds.
        nodes: the number of nodes.
        shards: the number of shards, each with up to 3 replicas. With more than 3 nodes, replicas move during the
            faults (the fault `drain`). `invariant` sees the replicas of one shard at a time, and `model` and `check`
            see the calls to all shards. `span` and the times of faults count from when the shards have leaders.
        split_to: a multiple of `shards`, which is then 1 by default. A split into this many shards begins in the
            first half of `span`, and must finish.
        clients: the number of clients.
        rate: the average number of actions per client and virtual second.
        span: the virtual time during which the workload runs and faults are injected.
        deadline: the timeout of a call, in virtual seconds.
        faults: None for all kinds of faults, names such as `("crash", "partition")`, or values from
            `jepsen_like.faults` with start times. The network has random delay and loss in any case.
        model: a sequential model of the calls, from `jepsen_like.check`, against which the history must be
            linearizable. The history holds the calls that the model knows, or the calls listed in `record`.
            Calls that end in a declared error are left out. A model's states must be immutable, and lists reach
            the model as tuples.
        check: a function `check(history)` that returns a `Finding`, such as `check_set_full` from
            `jepsen_like.check`, as an alternative to `model`. The history holds all calls, or the calls listed in
            `record`.
        record: the methods whose calls are recorded for `model` or `check`.
        invariant: a function `invariant(machines)`, called between commands with state machines of the cluster. The
            function raises or returns False if the invariant is violated.
        afterwards: an `async def afterwards(client)`, called after the faults and the recovery, once through each
            healed node.
        machine_faults: whether commands may raise undeclared exceptions.
        slow: the CPU time above which a command is too slow, or None for no limit. This time is measured, not
            simulated, and is scaled down on a very slow computer. The limit is ten times higher for generated
            calls, whose arguments may be larger than those of real clients. A command close to the limit can pass
            on one host and fail on another.
        another_process: whether to replay every log in a process with a different hash seed.
        workers: the number of worker processes, which are forks of this process. Under coverage.py, this process
            runs all seeds.
        keep_going: whether to run all seeds and report the failures, instead of raising the first failure.
        timeline: a directory for HTML timelines of failed runs.
        progress: whether to show progress on standard error. By default, only if standard error is a terminal.
        actions: a script copied from a failure message. Only these actions of the workload run, on a single state
            machine without a cluster.

    Raises:
        SimulationFailed: a check failed. The message names the check and the seed.
        SimulationInvalid: no check failed, but the runs are inconclusive.
        MachineRefused: raftlog cannot run, shard or split the state machine class.
        ValueError: an argument is invalid.

    Example:
        async def workload(client, random):
            await client.call(Counter.add, random.randint(1, 9))

        report = simulate(Counter, workload, seeds=20, faults=("crash", "partition"))
    """
    __tracebackhide__ = True  # pytest ends its traceback at the user's own line
    # Validate all arguments before the first run. Without a workload, calls are generated from annotations.
    shards = shards or (1 if split_to else 0)
    options = plan_options(
        nodes=nodes, clients=clients, span=span, deadline=deadline, faults=faults, shards=shards
    )
    with debug_session(outside) as session:
        _check_arguments(machine, workload)
        generated = None
        if workload is None:
            generated = GeneratedWorkload(type(machine()), invariant, another_process=another_process)
        code = UserCode(
            machine,
            workload=workload if generated is None else generated.workload,
            generates_calls=workload is None,
            rate=rate,
            model=model,
            check=check,
            record=record,
            invariant=invariant,
            afterwards=afterwards,
            machine_faults=machine_faults,
            shards=shards,
            split_to=split_to,
        )
        if actions is not None:
            return _run_actions(code, actions)
        # Run the seeds lazily, so that `_gather` can stop at the first failure or when the budget is used up.
        slow_micros = None if slow is None else notation.span(slow) * (10 if generated else 1)
        folder = None if timeline is None else Path(timeline)
        budget = SeedBudget(seeds, minutes)
        replay_process = ReplayProcess(machine, probes=PROBE_BODIES) if another_process else None
        runner = Runner(code, options, slow_micros, folder, replay_process, generated)
        # What a fork executes would be missing from the measurement of coverage.py.
        is_sequential = workers == 1 or (workers > 1 and current_coverage() is not None)
        results = runner.run(budget) if is_sequential else run_in_forks(runner, budget, workers, session)
        with budget.stop_on_interrupt(), closing(results):
            report = _gather(results, options, budget, keep_going, _progress(progress, budget), generated)
    if budget.is_interrupted:
        raise KeyboardInterrupt(f"stopped after {report}")
    return report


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
    ) -> None:
        """Prepare the runs.

        Args:
            code: the user's state machine, workload and checks.
            options: the options for generating each seed's plan.
            slow: the CPU time in microseconds above which a command is too slow, or None for no limit.
            folder: the directory for timelines of failed runs, or None for no timelines.
            other_process: a subprocess that also replays each log, if any.
            generated: the generated workload whose logs are checked before each run, if any.
        """
        self._code = code
        self._options = options
        self._slow = slow
        self._folder = folder
        self._other_process = other_process
        self._generated = generated

    def run(self, seeds: Iterable[int]) -> Generator[CheckedRun, None, None]:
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
) -> Generator[SentRun, None, None]:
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


def _run_actions(code: UserCode, actions: Actions) -> Report:
    """Run a script of actions without a cluster, and report the result as a single run of seed 0."""
    __tracebackhide__ = True
    with observed_run(is_live=True), observed():
        result = run_script(code, actions)
    violation = result.violation
    run = Run(
        seed=0,
        tier="node",
        outcome="passed" if violation is None else "failed",
        oracle=violation.oracle if violation else "",
        problem=violation.problem if violation else "",
        trace="",
        span=0,
        events=0,
        acknowledged=result.acknowledged,
    )
    if violation is not None:
        raise SimulationFailed(Failure(run, replay_line(0))) from violation.__cause__
    return Report(runs=(run,))


def _gather(
    results: Iterator[CheckedRun | SentRun],
    options: PlanOptions,
    budget: SeedBudget,
    keep_going: bool,
    show: Callable[[int], None],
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
    for checked in results:
        runs.append(checked.run)
        output = checked.output, f"under seed {checked.run.seed}"
        if first_output is None and checked.output:
            first_output = output
        unseen = unseen or [f"under seed {checked.run.seed}, {text}" for text in checked.unseen]
        inconclusive_count += not checked.is_conclusive
        reached.add(checked.reached)
        budget.charge(checked.run.events + (GENERATED_LOG_EVENTS if generated else 0))
        show(len(runs))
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


def _check_arguments(machine: Callable[[], StateMachine], workload: Workload | None) -> None:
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
        CallGenerator(type(machine()), Random(0))
        return
    if not inspect.iscoroutinefunction(workload):
        raise ValueError(f"the workload {workload!r} is not `async def workload(client, random)`")
    if len(signature_of(workload).parameters) != 2:
        raise ValueError(f"the workload {workload.__qualname__} must take (client, random)")
    check_restorable(machine)


def _progress(enabled: bool | None, budget: SeedBudget) -> Callable[[int], None]:
    """Return a callback that shows the number of finished seeds on standard error, if progress is enabled."""
    if not (sys.stderr.isatty() if enabled is None else enabled):
        return lambda done: None

    def show(done: int) -> None:
        total_text = f" of {budget.total}" if budget.total else ""
        time_left_text = f", {max(0, budget.seconds - budget.elapsed):.0f} s left" if budget.seconds else ""
        is_last = (
            done == budget.total
            or budget.is_exhausted
            or (budget.seconds is not None and budget.elapsed > budget.seconds)
        )
        end = "\n" if is_last else ""
        sys.stderr.write(f"\r{done}{total_text} seeds{time_left_text} {end}")
        sys.stderr.flush()

    return show
