"""A wrapper around the user's state machine on each simulated node, which detects bugs while calls execute."""

from collections.abc import Callable, Sequence
from typing import TypeVar, cast

from jepsen_like.sim.verdict import Violation
from jepsen_like.user.probe import PROBE_BODIES
from raftlog.checks.debugging import observed
from raftlog.checks.detectors.host_reads import run_watched
from raftlog.checks.detectors.timeout import SLOW_ADVICE, CommandTimeout, run_limited
from raftlog.checks.detectors.tracing import describe
from raftlog.checks.formatting import query_advice
from raftlog.checks.replay import PROBE_RESULT, MachineWrapper, encoded_state, subclass_for
from raftlog.core.entry import Command
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.faults import stops_applying
from raftlog.machine.guards.partial_updates import run_with_final_check
from raftlog.machine.optional.protocols import FollowsVersion
from raftlog.machine.result import Result
from raftlog.machine.sandbox.calls import OutsideEffect
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.testing.determinism_guard import Unsealed

T = TypeVar("T")
Report = Callable[[Violation], None]

MAX_CALL_SECONDS = 5.0
"""The CPU seconds after which a command or query is aborted, which also ends the run."""
SMALL_STATE = 1 << 16
"""The max state size in bytes for which the state is compared before and after each query."""


class MonitoredMachine(MachineWrapper):
    """A state machine wrapper that reports undeclared exceptions, side effects, endless calls and mutating queries.

    The wrapper answers the simulator's `Probe` calls itself, so the user's state machine never sees them.
    """

    def __init__(self, inner: StateMachine, report: Report, allow_faults: bool) -> None:
        super().__init__(inner)
        self._report = report
        self._allow_faults = allow_faults
        self._is_state_small = True

    def _run(self, work: Callable[[], T], context: Context, ended_session: int = 0) -> T:
        """Run user code under a CPU time limit, and look for reads of the host."""
        # The log time tells apart the entries of different shards.
        with observed(lambda: (context.index, context.ordinal, context.log_time, ended_session)):
            return run_limited(
                lambda: run_watched(lambda: run_with_final_check(self.inner, work)), MAX_CALL_SECONDS
            )

    def apply(self, command: bytes, context: Context) -> Result:
        if command in PROBE_BODIES:
            return PROBE_RESULT
        try:
            return self._run(lambda: self.inner.apply(command, context), context)
        except BaseException as error:
            self._report_exception(self._describe_command(command, context.index, context.ordinal), error)
            raise

    def apply_run(
        self, commands: Sequence[Command], context: Context, results: list[Result], end: int
    ) -> None:
        """Apply a batch with the user's own `apply_run`, or command by command if the batch contains a probe."""
        if any(command.body in PROBE_BODIES for command in commands[len(results) : end]):
            super().apply_run(commands, context, results, end)
            return
        try:
            self._run(lambda: self.inner.apply_run(commands, context, results, end), context)
        except BaseException as error:
            failed_ordinal = len(results)
            name = self._describe_command(commands[failed_ordinal].body, context.index, failed_ordinal)
            self._report_exception(name, error)
            raise

    def session_ended(self, session: int, context: Context) -> bool | None:
        try:
            return self._run(lambda: self.inner.session_ended(session, context), context, session)
        except BaseException as error:
            call_name = f"{self.inner.name}.session_ended (entry {context.index}, command {context.ordinal})"
            self._report_exception(call_name, error)
            raise

    def _describe_command(self, body: bytes, index: int, ordinal: int) -> str:
        """Describe a command for error messages: `Bank.transfer (entry 17, command 0)`."""
        return f"{self.inner.method_of(body)} (entry {index}, command {ordinal})"

    def _report_exception(self, call_name: str, error: BaseException) -> None:
        if isinstance(error, OutsideEffect):
            self._report(Violation("sealed", f"{call_name}: {error}"))
        elif isinstance(error, CommandTimeout):
            self._report(Violation("slow", f"{call_name} {error}: {SLOW_ADVICE}"))
        elif stops_applying(error, LEVEL):
            self._report(
                Violation(
                    "fault", f"{call_name} raised {describe(error)}: a node that meets it stops applying"
                )
            )
        elif not self._allow_faults:
            self._report(
                Violation(
                    "fault",
                    f"{call_name} raised {describe(error)}: fix it, declare it with errors=, or allow it with"
                    " machine_faults=True",
                )
            )

    def query(self, query: bytes) -> Result:
        if query in PROBE_BODIES:
            return PROBE_RESULT
        state_before = self._small_state()
        try:
            with observed():
                result = run_limited(lambda: self.inner.query(query), MAX_CALL_SECONDS)
        except Exception as error:
            name = self.inner.method_of(query)
            if isinstance(error, CommandTimeout):
                self._report(Violation("slow", f"the query {name} {error}: {SLOW_ADVICE}"))
            elif isinstance(error, Unsealed):
                self._report(Violation("sealed", f"{name}: {error}"))
            elif not self._allow_faults:
                self._report(Violation("fault", f"the query {name} raised {describe(error)}"))
            raise
        if state_before is not None and self._small_state() != state_before:
            self._report(
                Violation(
                    "query",
                    f"{self.inner.method_of(query)} is a query and changed the state of the one node that ran it:"
                    f" {query_advice(self.inner)}",
                )
            )
        return result

    def _small_state(self) -> bytes | None:
        """Return the serialized state, or None once the state has ever exceeded `SMALL_STATE`."""
        if not self._is_state_small:
            return None
        state = encoded_state(self.inner)
        self._is_state_small = len(state) <= SMALL_STATE
        return (
            state if self._is_state_small else None
        )  # else the None after the query would look like a change

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        return None if body in PROBE_BODIES else self.inner.check(body, query=query)

    def method_of(self, body: bytes) -> str:
        return "the simulator's probe" if body in PROBE_BODIES else self.inner.method_of(body)


def monitored_machines(
    make: Callable[[], StateMachine], report: Report, *, allow_faults: bool = False
) -> Callable[[], StateMachine]:
    """Wrap a state machine factory so that it creates monitored state machines.

    If `allow_faults` is true, undeclared exceptions are not reported as violations.
    """
    wrap = subclass_for(make(), MonitoredMachine)
    return lambda: wrap(make(), report, allow_faults)


def monitored_successor(
    machine: type[StateMachine], report: Report, *, allow_faults: bool
) -> type[StateMachine]:
    """Return a monitored class that takes over a running state, with the predecessors and migrations of `machine`."""

    class Successor(MonitoredMachine):
        def __init__(self) -> None:
            super().__init__(machine(), report, allow_faults)

        def _succeed(self, old: StateMachine) -> None:
            assert isinstance(old, MonitoredMachine), "every predecessor is monitored"
            try:
                with observed(lambda: machine):
                    run_with_final_check(self.inner, self.inner._succeed, old.inner)
            except Exception as error:
                self._report_exception(f"{self.inner.name}.migrate", error)
                raise

        def reach_version(self, version: int) -> None:
            if isinstance(self.inner, FollowsVersion):
                self.inner.reach_version(version)

    successor = cast(type[StateMachine], subclass_for(machine(), Successor))
    if machine._predecessor is not None:
        successor._predecessor = monitored_successor(machine._predecessor, report, allow_faults=allow_faults)
    return successor
