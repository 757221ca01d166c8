"""`QueryRunner`, which answers queries from a group's current state."""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from raftlog.core.entry import Command
from raftlog.core.ids import Index, Micros
from raftlog.core.versions import SANDBOXES_COMMANDS
from raftlog.machine.applying.command_checks import CommandChecks
from raftlog.machine.applying.command_runner import FAULT, NO_MACHINE, CommandRunner
from raftlog.machine.applying.faults import FaultReport, QueryCancelled
from raftlog.machine.guards.isolation import Isolation
from raftlog.machine.optional.protocols import LogClock
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.sandbox.queries import QueryScope, in_query_scope
from raftlog.machine.state_kinds import unwrapped_machine
from raftlog.machine.state_machine import AnswerBeside, AnswerLater
from raftlog.machine.tracking.state import tracked_state
from raftlog.past.default_dicts import remove_added_keys

R = TypeVar("R")
_BAD_COMMAND = Kind.BAD_COMMAND
_NO_MODULES = frozenset[str]()


class QueryRunner:
    """Runs queries between two commands, and turns their undeclared exceptions into results."""

    def __init__(
        self, runner: CommandRunner, isolation: Isolation, checks: CommandChecks, applied: Callable[[], Index]
    ) -> None:
        self._runner = runner
        self._isolation = isolation
        self._checks = checks
        self._applied = applied
        self.explains_faults = False
        """Whether the result of a query names its undeclared exception."""
        self.wall_clock: Callable[[], Micros] = lambda: 0
        """The node's best estimate of the present log time. By default, queries see the time of the last entry."""
        self.count = 0
        """The number of queries that have begun."""
        self.running: bytes | None = None
        """The body of the query that is running now."""

    def run_batch(self, work: Callable[[Callable[[int, bytes], Result]], R]) -> R:
        """Call `work` with a function that answers queries, given a state machine's number and a body.

        Use this for batches: setting up the isolation costs as much as a query.
        """
        run: Callable[..., R] = self._isolation.run_queries
        sandbox, user_modules = self._runner.sandbox, _NO_MODULES
        if sandbox is not None and self._runner.context.level >= SANDBOXES_COMMANDS:
            user_modules = sandbox.user_modules
        return QueryScope(user_modules, self._present).run(run, work, self._run_query)

    def _present(self) -> LogClock:
        """Return the present time, as `Context.log_time` and `Context.monotonic` would give it."""
        clock = self._runner.log_clock
        ahead = max(0, self.wall_clock() - clock.log_time)
        return LogClock(clock.log_time + ahead, clock.monotonic + ahead)

    def abandon(self) -> str:
        """Stop reporting the running query, whose thread is abandoned, and return the name of its method."""
        body, self.running = self.running, None
        self._end_query()
        return self._runner.machine.name if body is None else self._runner.machine.method_of(body)

    def _run_query(self, machine: int, body: bytes) -> Result:
        target, isolation = self._checks.machine_of(machine), self._isolation
        if target is None:
            return NO_MACHINE
        self.count += 1
        self.running = body
        sizes = self._runner.default_dicts.sizes() if self._runner.default_dicts else ()
        try:
            result = (
                isolation.run_alone(target.query, body, is_query=True)
                if isolation.isolates_calls
                else target.query(body)
            )
            if result.kind is _BAD_COMMAND:  # a query is not replicated, so the reason can be detailed
                unversioned = Command(0, 0, 0, machine, target.version, body)
                return self._checks.explain_rejection(unversioned, is_query=True) or result
            return result
        except AnswerBeside as slow_query:
            raise AnswerBeside(
                partial(self._run_background_query, in_query_scope(slow_query.work), target.method_of(body))
            ) from None
        except AnswerLater:
            raise
        except BaseException as error:  # noqa: BLE001 - a failing query must not take the node down
            if self.running is body:
                self._end_query()
            return self._report_query_fault(target.method_of(body), error)
        finally:
            if self.running is body:  # otherwise this query was abandoned, and another may be running
                self.running = None
                if sizes:
                    remove_added_keys(sizes)

    def _end_query(self) -> None:
        """Undo the changes of a query that could not do so itself."""
        if (state := tracked_state(machine := unwrapped_machine(self._runner.machine))) is not None:
            state.end_query(machine)

    def _run_background_query(self, work: Callable[[], Result], method: str) -> Result:
        try:
            return self._isolation.run_alone(work)
        except QueryCancelled:
            return refusal(Kind.FAILED, "the query was cancelled, because its caller no longer waits")
        except BaseException as error:  # noqa: BLE001 - as in `_run_query`
            return self._report_query_fault(method, error)

    def _report_query_fault(self, method: str, error: BaseException) -> Result:
        self._runner.on_fault(report := FaultReport(self._applied(), None, method, error))
        return report.as_reply() if self.explains_faults else FAULT
