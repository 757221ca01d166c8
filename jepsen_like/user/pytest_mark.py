"""Runs a test marked `@pytest.mark.simulate` once per seed, on behalf of the pytest plugin."""

from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any

import msgspec
import pytest

from jepsen_like.faults.spelling import missing_faults
from jepsen_like.injection.missed_faults import Miss, report_misses
from jepsen_like.injection.unseen_exceptions import warn_unseen
from jepsen_like.sim import notation
from jepsen_like.sim.verdict import Run
from jepsen_like.user.checked_run import CheckedRun, run_and_check
from jepsen_like.user.cluster import SimulatedCluster, TestRun
from jepsen_like.user.outcome import Failure, SimulationFailed, replay_line, seeds_are_restricted
from jepsen_like.user.plans import missed_scheduled_faults, plan_for, plan_options
from jepsen_like.user.probe import PROBE_BODIES
from jepsen_like.user.progress import progress_display
from jepsen_like.user.seeds import chosen_seeds
from jepsen_like.user.user_code import UserCode
from jepsen_like.user.user_workload import UserWorkload
from jepsen_like.util.suggestions import check_option_names
from raftlog.checks.debugging import debug_session, show_output
from raftlog.checks.detectors.timeout import warn_stopped_early
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.values.serialization import MachineRefused
from raftlog.testing.determinism_guard import outside
from raftlog.util.units import Duration

Test = Callable[..., Coroutine[Any, Any, object]]

OTHER_PROCESSES = pytest.StashKey[dict[object, ReplayProcess]]()
"""The stash key of the replay subprocess of each state machine.

The subprocesses live for the whole pytest session, because starting a process takes longer than a run.
"""


class MarkOptions(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of `@pytest.mark.simulate`. The function `simulate` documents all except `limit`."""

    seeds: Any = 20
    machine: Any = None
    faults: Any = ()
    nodes: int = 3
    shards: int = 0
    span: timedelta | str = "30s"
    deadline: Duration = 10.0
    limit: timedelta | str = "10min"
    """The virtual time after which an unfinished test fails."""
    model: Any = None
    check: Any = None
    record: Any = None
    invariant: Any = None
    machine_faults: bool = False
    slow: timedelta | str | None = "20ms"
    another_process: bool = True


def run_marked(
    item: pytest.Function,
    test: Test,
    arguments: dict[str, Any],
    args: tuple[Any, ...],
    options: dict[str, Any],
) -> None:
    """Run a marked test once per seed, stopping at the first failure.

    `arguments` holds the test's fixtures. `args` and `options` are the positional and keyword arguments of the mark.
    """
    __tracebackhide__ = True
    mark = _mark_options(args, options)
    machine = mark.machine or _machine(item)
    cluster = arguments.get("cluster") or item.funcargs.get("cluster")
    if not isinstance(cluster, SimulatedCluster):
        pytest.fail(f"{item.name} is marked simulate and does not take the fixture `cluster`", pytrace=False)
    try:
        planned = plan_options(
            nodes=mark.nodes,
            clients=1,
            span=mark.span,
            deadline=mark.deadline,
            faults=mark.faults,
            shards=mark.shards,
        )
        code = UserCode(
            machine,
            model=mark.model,
            check=mark.check,
            record=mark.record,
            invariant=mark.invariant,
            machine_faults=mark.machine_faults,
            shards=mark.shards,
        )
        slow = None if mark.slow is None else notation.span(mark.slow)
        limit = notation.span(mark.limit)
        check_restorable(machine)
        check_class(machine)
        other_process = _other_process(item, machine) if mark.another_process else None
    except (ValueError, MachineRefused) as error:
        raise pytest.fail.Exception(f"{item.name}: {error}", pytrace=False) from None
    runs: list[Run] = []
    outcomes: dict[object, Miss | None] = {}
    unseen: list[str] = []
    seeds = chosen_seeds(mark.seeds)
    # With `pytest -s`, a line for each marked test would get between the test's own prints.
    with debug_session(outside), progress_display(None, uses_stderr=False) as show:
        for seed in seeds:
            show(f"{len(runs)} of {len(seeds)} seeds")
            workload = UserWorkload(code)
            run = TestRun(plan_for(seed, planned), workload, lambda: test(**arguments), limit)
            cluster.hand_over(run)
            try:
                checked = run_and_check(run, workload, other_process, slow, prints_at_once=not runs)
            except BaseException as error:  # for instance pytest's skip and fail
                error.add_note(_seed_note(seed))
                raise
            runs.append(checked.run)
            if checked.run.outcome != "passed":
                item.add_report_section("call", "faults and calls", str(run.injector.timeline))
                show_output(checked.output, f"under seed {seed}")
            _raise_failure(checked, replay_line(seed))
            warn_stopped_early(checked.reached.stopped_early)
            unseen = unseen or [f"under seed {seed}, {text}" for text in checked.unseen]
            # A fault has fired if it has under any seed.
            has_new_code = bool(workload.entries_of_first_class)
            for fault, miss in run.injector.watch.pop_outcomes(has_new_code=has_new_code).items():
                outcomes[fault] = miss and outcomes.get(fault, miss)
    warn_unseen(unseen)
    report_misses(
        [*outcomes.values(), *(() if seeds_are_restricted() else missed_scheduled_faults(planned, runs))]
    )
    # A test that never saw a requested fault must not pass.
    if not seeds_are_restricted() and (
        missing := missing_faults(planned.kinds or (), *(run.faults for run in runs))
    ):
        pytest.fail(
            f"no {missing[0]} was carried out under {len(seeds)} seeds, so the test is inconclusive",
            pytrace=False,
        )


def _raise_failure(checked: CheckedRun, replay: str) -> None:
    __tracebackhide__ = True
    run = checked.run
    if run.outcome == "passed":
        return
    if run.outcome == "invalid":
        pytest.fail(
            f"seed {run.seed}: {run.problem}, so the test is inconclusive\n  again: {replay}", pytrace=False
        )
    if checked.is_plain_exception:
        # Re-raise the test's own exception, so that pytest shows its usual traceback.
        assert checked.cause is not None, "a run that the test itself failed must have an exception"
        checked.cause.add_note(_seed_note(run.seed))
        raise checked.cause
    raise SimulationFailed(Failure(run, replay)) from checked.cause


def _seed_note(seed: int) -> str:
    return f"under seed {seed}; again: {replay_line(seed)}"


def _mark_options(args: tuple[Any, ...], options: dict[str, Any]) -> MarkOptions:
    if args:
        pytest.fail(f"@pytest.mark.simulate takes names and values, such as seeds={args[0]!r}", pytrace=False)
    try:
        check_option_names(options, MarkOptions.__struct_fields__, "the mark")
        return MarkOptions(**options)
    except TypeError as error:
        raise pytest.fail.Exception(f"@pytest.mark.simulate: {error}", pytrace=False) from None


def _machine(item: pytest.Function) -> Any:
    try:
        return item._request.getfixturevalue("machine")
    except pytest.FixtureLookupError:
        pytest.fail(
            f"{item.name} names no state machine: @pytest.mark.simulate(machine=...), or a fixture "
            "`machine` that gives the class",
            pytrace=False,
        )


def _other_process(item: pytest.Function, machine: Any) -> ReplayProcess:
    """Return the replay subprocess for a state machine, starting the subprocess on first use.

    Raises:
        ValueError: another process cannot import the state machine.
    """
    processes = item.config.stash.setdefault(OTHER_PROCESSES, {})
    if machine not in processes:
        process = processes[machine] = ReplayProcess(machine, probes=PROBE_BODIES).__enter__()
        item.config.add_cleanup(lambda: process.__exit__(None, None, None))
    return processes[machine]
