"""`Replicas`: runs one log through all of `check_machine`'s checks, and shrinks a log that fails.

The checks are an `Audit`, the search for unordered SQL, `check_session_ends`, and replays in subprocesses.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

from raftlog.add_ons import offered
from raftlog.checks.audit import Audit, Defect
from raftlog.checks.call_source import call_source
from raftlog.checks.command_log import CommandLog, TimedLog, entry_of
from raftlog.checks.debugging import observed, observed_run
from raftlog.checks.detectors.global_mutation import OutsideData
from raftlog.checks.detectors.host_reads import run_watched
from raftlog.checks.detectors.timeout import TIMEOUT_SECONDS, CommandTimeout, run_limited
from raftlog.checks.detectors.tracing import describe
from raftlog.checks.diagnosis.failure_trace import last_calls, trace_statements
from raftlog.checks.float_rounding import find_rounding
from raftlog.checks.replay import PROBE_RESULT, apply_with_hook, outcome_of
from raftlog.checks.reproduction import FindDefect, as_source, differs_between, shrink
from raftlog.checks.state_access import at_log_time, read_states
from raftlog.checks.subprocess_replay import CannotImport, ReplayProcess
from raftlog.core.entry import Entry
from raftlog.core.ids import Micros
from raftlog.machine.result import Result
from raftlog.machine.sandbox.calls import OutsideEffect, in_sandbox
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import ApplyStopped, Context, StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.util.worker.fork import run_in_fork

_CALLER_SESSION: Final = 1 << 40
"""The session that all commands of the test are attributed to."""
_END_MARKERS: Final = {
    b"\xc1 idle": (_CALLER_SESSION + 1, "a client that made none of these calls"),
    b"\xc1 caller": (_CALLER_SESSION, "the client that made these calls"),
}
"""Marker commands that end a session, each with the session's id and a description of its client."""

Invariant = Callable[[list[Any]], object]
"""A user's check of state machines between two commands. It raises or returns False to report a violation."""
_SINGLE_REPLICA_KINDS: Final = frozenset(("fault", "invariant", "query", "result", "rollback"))
"""The kinds of defects that can be reproduced with a single replica."""
_TRACE_SECONDS: Final = 60.0


class Replicas:
    """A state machine class, the options of `check_machine`, and the subprocesses that replay logs.

    Use it as a context manager: the subprocesses run until the block ends.
    """

    def __init__(
        self,
        machine: type[StateMachine],
        queries: Sequence[bytes],
        hash_seeds: Sequence[int] | None,
        *,
        faults: bool = False,
        invariant: Invariant | None = None,
        slow: Micros | None = None,
        longest: float = TIMEOUT_SECONDS,
        is_observed: bool = False,
    ) -> None:
        """Store the options of `check_machine`.

        A command is a defect above `slow` microseconds, and is interrupted after `longest` seconds. If
        `is_observed`, the first replica of each `check` may print, log and stop at breakpoints.
        """
        self.machine = machine
        self.queries = list(queries)
        if issubclass(machine, Machine):
            calls = (method.call for method in machine_methods(machine).values())
            self.queries += [call.encode() for call in calls if call.is_query and not call.required]
        self.slowest: tuple[Micros, str] = 0, ""
        """The processor time and name of the slowest command."""
        self.stopped_early: list[str] = []
        """A description of each time limit that cut a check short."""
        self.output = ""
        """What the state machine printed in the most recent `check`."""
        self._is_observed = is_observed
        self._more_queries: list[bytes] = []
        self._hash_seeds = hash_seeds
        self._faults = faults
        self._invariant = invariant
        self._slow = slow
        self._timeout = longest
        self._outside = OutsideData(machine)
        self._processes: list[ReplayProcess] = []
        self._has_entered = False
        self._cannot_import: CannotImport | None = None
        self._stack = ExitStack()
        self._reproduce: FindDefect = self._audit
        """The check that reproduces the most recent defect, for shrinking."""

    def __enter__(self) -> Self:
        """Start the subprocesses, which import the state machine while the audit runs in this process."""
        try:
            for seed in [None] if self._hash_seeds is None else self._hash_seeds:
                process = ReplayProcess(self.machine, hash_seed=seed, left_out_by="hash_seeds=()")
                self._stack.callback(process.start().close)
                self._processes.append(process)
        except CannotImport as reason:  # defects found in this process are reported first
            self._cannot_import = reason
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, trace)

    def check(self, log: CommandLog, queries: Sequence[bytes] = ()) -> Defect | None:
        """Audit a log, then replay it in each subprocess. Return the first defect, or None.

        Each subprocess replays from the start and from a snapshot. `queries` run in addition to `self.queries`.

        Raises:
            CannotImport: a subprocess cannot import the state machine.
        """
        self._more_queries = list(queries)
        self._reproduce = self._audit
        with observed_run() if self._is_observed else nullcontext() as run:
            defect, audit, timed = self._run(log)
        self.output = "" if run is None else run.output
        self.slowest = max(self.slowest, audit.slowest)
        for process in self._ready_processes() if defect is None else ():
            if (defect := self._compare(process, timed, audit)) is not None:
                compare_subprocesses = differs_between(self._processes, self.machine.version)
                self._reproduce = (
                    compare_subprocesses if compare_subprocesses(log) else partial(self._audit, other=process)
                )
                break
        return defect

    def check_rounding(self, log: CommandLog) -> Defect | None:
        """Check a log for integer arguments that lose digits through a float.

        Unsuitable for logs that reuse results as arguments, because a huge token may become an amount.
        """
        self._reproduce = partial(find_rounding, self.machine, on_stop=self.stopped_early.append)
        return self._reproduce(log)

    def shrink(self, log: CommandLog, defect: Defect) -> CommandLog:
        """Shrink the most recently checked log to the fewest commands that show its defect."""
        if not issubclass(self.machine, Machine):
            return log
        needs_one_replica = defect.kind in _SINGLE_REPLICA_KINDS or isinstance(defect.cause, CommandTimeout)
        find = self._audit_alone if needs_one_replica else self._reproduce
        original_limits = self._slow, self._timeout
        if self._slow is not None:
            self._slow += self._slow // 2  # a margin, so that the shrunk log is reliably too slow
        self._timeout = min(0.3, self._timeout)  # each attempt that fails takes that long
        try:
            return shrink(self.machine, log, defect, find)
        finally:
            self._slow, self._timeout = original_limits

    def last_calls(self, log: CommandLog, defect: Defect) -> str:
        """Return a statement trace of the commands that led to a defect, to append to its message."""
        if defect.after is None:
            return ""

        def describe() -> str:
            timed = TimedLog(log, self.machine.version)
            replayed = self._new_audit(timed, skip_restored=True).run(timed.entries, timed.add_due_timer)
            return (
                last_calls(self.machine, timed.entries, [replayed.after])
                if replayed and replayed.after
                else ""
            )

        return run_in_fork(describe, str, _TRACE_SECONDS) or ""

    def source(self, log: CommandLog, defect: Defect) -> str:
        """Return a statement trace and a test that reproduces a defect, to append to its message."""
        if not issubclass(self.machine, Machine):
            return ""
        name = getattr(self._invariant, "__name__", "")
        options = (
            f", invariant={name if name.isidentifier() else '...'}" if defect.kind == "invariant" else ""
        )
        if defect.kind == "slow" and self._slow is not None and not isinstance(defect.cause, CommandTimeout):
            options += f", slow={self._slow / 1e6:g}"
        if defect.kind == "determinism" and self._hash_seeds:
            options += f", hash_seeds={tuple(self._hash_seeds)}"
        if defect.kind in ("query", "restore") and self._more_queries:
            calls = ", ".join(call_source(self.machine, query) for query in self._more_queries)
            options += f", queries=[{calls}]"
        return self.last_calls(log, defect) + as_source(self.machine, log, options)

    def _audit(self, log: CommandLog, other: ReplayProcess | None = None) -> Defect | None:
        defect, audit, timed = self._run(log)
        return defect if defect or other is None else self._compare(other, timed, audit)

    def _compare(self, process: ReplayProcess, log: TimedLog, audit: Audit) -> Defect | None:
        """Compare an audit with replays of the whole log, and of its second half from a snapshot."""
        process.place, entries = log.place, log.entries
        return process.compare(entries, audit, slow=self._slow) or process.compare(
            entries, audit, begins_with=audit.midpoint_snapshot
        )

    def _audit_alone(self, log: CommandLog) -> Defect | None:
        timed = TimedLog(log, self.machine.version)
        defect = self._new_audit(timed, skip_restored=True).run(timed.entries, timed.add_due_timer)
        return defect or self._end_sessions(timed.entries)

    def _run(self, log: CommandLog) -> tuple[Defect | None, Audit, TimedLog]:
        """Run the in-process checks on a log.

        Return the first defect or None, the finished `Audit`, and the log including the timers that fired.
        """
        timed = TimedLog(log, self.machine.version)
        audit = self._new_audit(timed)
        defect = audit.run(timed.entries, timed.add_due_timer)
        defect = defect or self._check_in_add_ons(timed.entries) or self._end_sessions(timed.entries)
        return defect, audit, timed

    def _end_sessions(self, entries: Sequence[Entry]) -> Defect | None:
        invariant = self._broken_invariant if self._invariant is not None else None
        return check_session_ends(self.machine, entries, invariant, allow_faults=self._faults)

    def _check_in_add_ons(self, entries: Sequence[Entry]) -> Defect | None:
        queries = [*self.queries, *self._more_queries]
        problems = (find(self.machine, entries, queries=queries) for find in offered("find_defect"))
        problem = next(filter(None, problems), "")
        return Defect("determinism", problem) if problem else None

    def _new_audit(self, log: TimedLog, *, skip_restored: bool = False) -> Audit:
        return Audit(
            self.machine,
            allow_faults=self._faults,
            queries=[*self.queries, *self._more_queries],
            place=log.place,
            clock=_thread_time,
            outside=self._outside,
            skip_restored=skip_restored,
            longest=self._timeout,
            invariant=self._broken_invariant if self._invariant is not None else None,
        )

    def _broken_invariant(self, machine: StateMachine) -> str | None:
        assert self._invariant is not None, "the user gave no invariant"
        try:
            verdict = read_states([machine], partial(self._invariant, [machine]))
            return "the invariant returned False" if verdict is False else None
        except Exception as error:  # noqa: BLE001 - any exception of the user's invariant is a violation
            return describe(error)

    def _ready_processes(self) -> Sequence[ReplayProcess]:
        """Return the subprocesses, waiting until they have imported the state machine."""
        if self._cannot_import is not None:
            raise self._cannot_import
        if not self._has_entered:
            self._has_entered = True
            for process in self._processes:
                process.__enter__()
        return self._processes


def _thread_time() -> Micros:
    return time.thread_time_ns() // 1000


def check_session_ends(
    machine: type[StateMachine],
    log: Sequence[Entry],
    invariant: Callable[[StateMachine], str | None] | None,
    *,
    allow_faults: bool,
) -> Defect | None:
    """Replay an audited log, end two sessions, and check `session_ended`.

    Return a defect for the first side effect, exception or broken invariant, or None.
    """
    if machine.session_ended is StateMachine.session_ended or not log:
        return None
    ender = _SessionEnder(invariant, allow_faults)
    with suppress(ApplyStopped):
        replica = apply_with_hook(machine, log, ender.run_command)
        replica.apply(entry_of(list(_END_MARKERS), len(log) + 1, log[-1].log_time + 1, machine.version))
    return ender.defect


class _SessionEnder:
    """A command hook that attributes commands to one session, and calls `session_ended` at each marker command."""

    def __init__(self, invariant: Callable[[StateMachine], str | None] | None, allow_faults: bool) -> None:
        self.defect: Defect | None = None
        self._invariant = invariant or (lambda machine: None)
        self._allow_faults = allow_faults
        self._has_faulted = False
        """Whether a command raised, and so may have left a state that no client can produce."""

    def run_command(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        """Run a command, or end a session if the command is a marker."""
        if body in _END_MARKERS:
            if self.defect is None and not self._has_faulted and not self._broken_invariant(machine, context):
                self.defect = self._end(machine, context, *_END_MARKERS[body])
            return PROBE_RESULT
        context.session = _CALLER_SESSION
        result, error = outcome_of(lambda: run_limited(run))
        self._has_faulted |= error is not None and not traits_of(type(machine)).undoes_faults
        return result

    def _broken_invariant(self, machine: StateMachine, context: Context) -> str | None:
        return at_log_time(machine, context, partial(self._invariant, machine))

    def _end(self, machine: StateMachine, context: Context, session: int, client_text: str) -> Defect | None:
        call_text = f"{machine.name}.session_ended, for {client_text}"
        end = partial(run_watched, partial(machine.session_ended, session, context))
        try:
            with observed():
                statements = trace_statements(
                    machine, lambda: run_limited(lambda: in_sandbox(type(machine), context, end))
                )
        except OutsideEffect as error:
            return Defect("sealed", f"{call_text}: {error}")
        except Exception as error:  # noqa: BLE001 - a node only logs it, and the rest is never released
            self._has_faulted = True
            problem = f"{call_text}, raised {describe(error)}: it is called for every session that ends"
            return None if self._allow_faults else Defect("fault", problem, error)
        if broken := self._broken_invariant(machine, context):
            return Defect(
                "invariant", "\n      ".join([f"after {call_text}: {broken}", *map(str, statements)])
            )
        return None
