"""`simulate`, which tests a user's state machine on simulated clusters under many seeds.

The function imports the simulator only when it is called. A class is often defined in its test file, and each process
that replays logs imports that file too.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from jepsen_like.check import Model
from jepsen_like.user.outcome import Report
from jepsen_like.user.probe import PROBE_BODIES
from jepsen_like.user.progress import progress_display
from jepsen_like.user.seeds import SeedBudget
from jepsen_like.util.coverage_support import current_coverage
from raftlog.checks.debugging import debug_session
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.machine.handler import handlers_of
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.determinism_guard import outside
from raftlog.util.units import Duration

if TYPE_CHECKING:
    from jepsen_like.user.local_replay import Actions
    from jepsen_like.user.plans import Faults
    from jepsen_like.user.user_code import Afterwards, Check, Invariant, Workload


def simulate(
    machine: Callable[[], StateMachine],
    workload: "Workload | None" = None,
    *,
    seeds: int | Iterable[int] | None = None,
    minutes: Duration | None = None,
    nodes: int = 3,
    shards: int = 0,
    split_to: int = 0,
    clients: int = 3,
    rate: float = 10.0,
    span: timedelta | str = "30s",
    deadline: Duration = 5.0,
    faults: "Faults" = None,
    model: Callable[[], Model] | Model | None = None,
    check: "Check | None" = None,
    record: Sequence[Method[..., ..., Any]] | None = None,
    invariant: "Invariant | None" = None,
    afterwards: "Afterwards | None" = None,
    machine_faults: bool = False,
    slow: timedelta | str | None = "20ms",
    another_process: bool = True,
    workers: int = 1,
    keep_going: bool = False,
    timeline: str | Path | None = None,
    progress: bool | None = None,
    actions: "Actions | None" = None,
) -> Report:
    """Test a state machine on simulated clusters under faults, with one run per seed.

    The same seed gives the same run. Set `JEPSEN_LIKE_SEED=n` in the environment to run only seed n. Passing does
    not prove that the state machine is correct, and a seed may give a different run in another release. Ctrl-C
    stops after the current run, and reports the results so far.

    Without a workload, calls are generated. Some arrive at the exact microsecond at which a command changes its
    behavior, such as the end of a lease, or just before. A generated call that raises an undeclared exception is
    dropped if its arguments may be the cause. These cases always fail the run:

    - an undeclared `MachineError`, a `NameError`, or an `AttributeError` or `TypeError` in code that parses no text;
    - a `LookupError` or an exception from your own `raise`, if the command leaves changes in a class that saves its
      own state;
    - an exception from your own `raise` for a call that succeeded earlier;
    - an SQL statement that breaks on an apostrophe in an argument;
    - a division by zero, or `max()` or `pop()` of an empty collection, if other arguments fail too;
    - a command that does not end although its arguments are only nonempty strings and numbers from 1 to 10;
    - any exception or endless loop in a command without arguments.

    Budgets count work, so a slow host explores the same calls. A generated call may execute 10 million lines of your
    code, or 20,000 if an argument is a large number that another call returned. Line counts can differ between
    Python versions. Time matters only for `minutes`, `slow` and these limits:

    - A command that does not end, such as a loop in C, is stopped after 1 to 10 s of CPU time and fails the run.
      If generated arguments may be the cause, the call is skipped with an `IncompleteCheckWarning` instead. Run
      `pytest -W error::raftlog.extend.IncompleteCheckWarning` to make that warning a failure.
    - Shrinking a failure stops after 10 s, and the message then says so.

    `print`, `logging` and `breakpoint()` act once for each command, not on every node. Only the output of the first
    failed run, or else of the first run that prints, is shown, cut to its last 200 lines. A breakpoint stops only
    in the first run that reaches it, so select a run with `pytest --simulate-seed`. Breakpoints are skipped without a
    terminal, and in workers. A handler's exception causes an `UnseenExceptionWarning`.

    Every duration is a `timedelta`, or a text such as `"10s"`.

    Args:
        machine: the state machine class, or a function that creates an instance.
        workload: an `async def workload(client, random)` that performs one user action. Every client repeats the
            action until `span` ends. The workload may let `CallFailed`, `CallUnknown` and declared errors
            propagate; any other exception fails the run. By default, calls are generated from the annotations of
            the state machine's methods, and the report's `remarks` list what the calls never reached.
        seeds: the seeds to run, or their number, counting from 0. Without `seeds` and `minutes`, up to 200 seeds
            run within a budget of 200,000 simulator events, so the same seeds run on every computer. Generated
            calls are checked under 5 seeds instead, of which one runs a cluster, unless you pass `faults`, `shards`,
            `model`, `check` or `afterwards`, or the class has handlers.
        minutes: the time after which no further seed starts; a number counts minutes. Without `seeds`, only this
            time limits the seeds.
        nodes: the number of nodes.
        shards: the number of shards, each with up to 3 replicas. With more than 3 nodes, replicas move during the
            faults (the fault `drain`). `invariant` sees the replicas of one shard at a time, and `model` and `check`
            see the calls to all shards. `span` and the times of faults count from when the shards have leaders.
        split_to: a multiple of `shards`, which is then 1 by default. A split into this many shards begins in the
            first half of `span`, and must finish.
        clients: the number of clients.
        rate: the average number of actions per client and virtual second.
        span: the virtual time during which the workload runs and faults are injected.
        deadline: the timeout of a call, in virtual time; a number counts seconds.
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
            healed node. A final read there lets `check` notice a loss near the end of the run.
        machine_faults: whether commands may raise undeclared exceptions.
        slow: the CPU time above which a command is too slow, or None for no limit. This time is measured, not
            simulated, and is scaled down on a very slow computer. The limit is ten times higher for generated
            calls, whose arguments may be larger than those of real clients. A command close to the limit can pass
            on one host and fail on another.
        another_process: whether to replay every log in a fresh process. That process must be able to import the
            class, so pass False for a class that is defined inside a function. Bugs that depend on directories or on
            values read at import time then go undetected.
        workers: the number of worker processes, which are forks of this process. Under coverage.py, this process
            runs all seeds.
        keep_going: whether to run all seeds and report the failures, instead of raising the first failure.
        timeline: a directory for HTML timelines of failed runs.
        progress: whether to show progress on standard error. By default, only in a terminal, also under pytest.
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
    from jepsen_like.sim import notation
    from jepsen_like.user.generated_workload import GeneratedWorkload
    from jepsen_like.user.plans import plan_options
    from jepsen_like.user.seed_runner import Runner, check_arguments, gather, run_actions, run_in_forks
    from jepsen_like.user.user_code import UserCode

    # Validate all arguments before the first run. Without a workload, calls are generated from annotations.
    shards = shards or (1 if split_to else 0)
    options = plan_options(
        nodes=nodes, clients=clients, span=span, deadline=deadline, faults=faults, shards=shards
    )
    with debug_session(outside) as session:
        check_arguments(machine, workload)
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
            return run_actions(code, actions)
        # Run the seeds lazily, so that `gather` can stop at the first failure or when the budget is used up.
        slow_micros = None if slow is None else notation.span(slow) * (10 if generated else 1)
        folder = None if timeline is None else Path(timeline)
        needs_clusters = shards or any(each is not None for each in (faults, model, check, afterwards))
        prefers_logs = generated is not None and not needs_clusters and not handlers_of(type(machine()))
        budget = SeedBudget(seeds, minutes, prefers_logs=prefers_logs)
        replay_process = ReplayProcess(machine, probes=PROBE_BODIES) if another_process else None
        runner = Runner(code, options, slow_micros, folder, replay_process, generated, budget.without_cluster)
        # What a fork executes would be missing from the measurement of coverage.py.
        is_sequential = workers == 1 or (workers > 1 and current_coverage() is not None)
        results = runner.run(budget) if is_sequential else run_in_forks(runner, budget, workers, session)
        with budget.stop_on_interrupt(), closing(results), progress_display(progress) as show:
            report = gather(results, options, budget, keep_going, show, generated)
    if budget.is_interrupted:
        raise KeyboardInterrupt(f"stopped after {report}")
    return report
