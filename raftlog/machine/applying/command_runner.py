"""`CommandRunner`, which runs the commands of one entry for `Applier`, and its helpers for timing them.

The runner filters duplicates through the session table, dispatches each command to its state machine, and turns
exceptions into results. `ClockPacing` decides when to read the clock, and `MaxDurations` keeps durations for the
node's metrics.
"""

import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from raftlog.core.deployment import Deployment
from raftlog.core.entry import OWN_NODE, Command
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.core.versions import (
    COMMANDS_ARE_ATOMIC,
    COMPARES_LAYOUTS,
    HOLDS_FAILED_TIMERS,
    HOLDS_RESTORED_TIMERS,
    TIMERS_WAIT_FOR_SPACE,
)
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.faults import (
    DeclaredError,
    FaultReport,
    NewerCommandVersion,
    SlowCommand,
    error_in,
    lacks_space,
    needs_state_digest,
    stops_applying,
)
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID
from raftlog.machine.builtin.sessions import GONE, NOT_RUN, Session, Sessions
from raftlog.machine.builtin.tables import TABLES, Tables, runs_under_seal
from raftlog.machine.builtin.timer_table import Timer
from raftlog.machine.event import EventBuffer
from raftlog.machine.guards.timer_names import TimerNames, has_unrelated_bases
from raftlog.machine.optional.leader_view import LeaderView, WatchesLeader
from raftlog.machine.optional.protocols import (
    BindsToSessions,
    ExplainsCommands,
    FollowsFeatureLevel,
    HasCheckpoints,
    LogClock,
    ReadsLogClock,
    RepairsTimers,
    SharesFiles,
)
from raftlog.machine.optional.undo import Undo
from raftlog.machine.releases.remembered_results import RememberedResults
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.sandbox.calls import in_sandbox, sandbox_of
from raftlog.machine.sandbox.queries import PresentClock
from raftlog.machine.seal import SEAL, SEALED, Seal, SealChange, decode_seal_change
from raftlog.machine.state_kinds import manage, prepare_calls, run_hook, unwrapped_class, unwrapped_machine
from raftlog.machine.state_machine import (
    MACHINE,
    MALFORMED_VERSION,
    SESSIONS,
    TIMERS,
    ApplyStopped,
    Context,
    StateMachine,
)
from raftlog.machine.timer_requests import KeptTimerChange, TimerChange, stored_name
from raftlog.machine.tracking.rollback import ROLLED_BACK, is_rolled_back
from raftlog.machine.typed_machine import NO_MATCHING_METHOD, Machine
from raftlog.machine.values.value_encoders import max_result_level
from raftlog.past.default_dicts import DefaultDicts
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_4, RELEASE_0_6
lazy from raftlog.past.mistyped_fields import MistypedFields

R = TypeVar("R")

FAULT = Result(Kind.FAULT)
SKIPPED = Result(Kind.SKIPPED)
NO_MACHINE = refusal(Kind.BAD_COMMAND, "no such machine in this group")
"""The result of a command for an unknown state machine. The text is replicated and hashed, so it must never change."""
TAKES_EFFECT = frozenset((Kind.OK, Kind.FAULT))
"""The result kinds of commands whose changes, events and timers remain in effect."""

_MAX_BATCH = 512
"""The max size of a batch of commands. Commands that do not fit into the time slice are admitted again in the next."""

_INTERVAL: Micros = 60_000_000
_MAX_NAMES = 256
"""The max number of command names tracked. A byte-level state machine could invent any number of names."""


_MAX_STRIDE = 32
"""The max number of commands between two clock readings. A reading costs a quarter of a fast command."""
_READING_INTERVAL: Micros = 1_000
"""The target time between two clock readings."""
_TIMED_INDIVIDUALLY = 64
"""The number of commands that are timed individually after a slow command."""
SHORTEST_REPORTED: Micros = 2 * _READING_INTERVAL
"""The shortest duration that is reported. Looking up the name of every command would slow applying by a tenth."""


class CommandRunner:
    """Runs the commands of the current entry on a group's state machines.

    Invariants:

    - `results` has one result for each command that has run, in order.
    - A command with a session reaches a state machine only if the session table admits the command.
    - Nothing runs after `stop`, because the state may be half changed.
    """

    tables: Tables
    sessions: Sessions
    """The session table of `tables`, which nearly every command needs."""
    machine: StateMachine
    event_buffer: EventBuffer
    mistyped: MistypedFields | None
    """Judges what each call leaves in the state, if the class and the feature level need that."""

    def __init__(
        self,
        class_versions: ClassVersions,
        group: GroupId,
        *,
        clock: Callable[[], Micros],
        slow_after: Micros,
        on_slow: Callable[[SlowCommand], None],
        on_fault: Callable[[FaultReport], None],
        isolated: Callable[..., Any] | None = None,
        mistyped: MistypedFields | None = None,
    ) -> None:
        """Create a runner without state; call `replace_state` next.

        `isolated` wraps each call into the state machine if a call could change interpreter settings for the next
        one. `Applier` documents the other arguments.
        """
        self.isolated = isolated
        self._mistyped = mistyped
        self._class_versions = class_versions
        self.sandbox = sandbox_of(unwrapped_class(class_versions.newest))
        """None for a ready-made class."""
        self._group = group
        self._pace = ClockPacing(clock, slow_after, self._record_times)
        self._slow_after = slow_after
        self._on_slow = on_slow
        self.on_fault = on_fault
        self.context = Context()
        self.log_clock = LogClock()
        self.leader_view = LeaderView()
        self.max_durations = MaxDurations()
        """The longest recent duration of each command, by method name."""
        self.commands: Sequence[Command] = ()
        self.skips: Sequence[int] = ()
        """The ordinals of the current entry's commands that operators have voted to skip."""
        self.undo: Undo | None = None
        self.results: list[Result] = []
        self.rolled_back: tuple[int, ...] = ()
        """The ordinals of the current entry's commands whose FAULT has changed nothing, retries included."""
        self.timer_changes: list[TimerChange] = []
        """The current entry's timer changes that have been applied to the timer table."""
        self.has_fault = False
        """Whether a command, timer or hook of the current entry has raised an undeclared exception."""
        self.may_have_diverged = False
        """Whether such an exception `needs_state_digest`."""
        self.stopped: ApplyStopped | None = None
        """The error that stopped applying, or None if the state is usable."""
        self._remembered = RememberedResults(None)
        self.deployment: Deployment | None = None
        """The code in force at the current entry."""
        self.seal: Seal | None = None
        self.seal_change: SealChange | None = None
        """The current entry's change of the seal."""

    def replace_state(self, tables: Tables, machine: StateMachine, level: int) -> None:
        """Switch to a new state at this feature level, and discard the current entry."""
        self.tables, self.sessions = tables, tables.sessions
        self.commands = ()
        self.results = []
        self.has_fault = self.may_have_diverged = False
        self.stopped = self.seal_change = None
        self.replace_machine(machine, level)

    def replace_tables(self, tables: Tables) -> None:
        """Switch to other built-in tables. If the session table is new, call `replace_machine` next."""
        self.tables, self.sessions = tables, tables.sessions
        tables.shard_identity.attach(self.machine, self.context)
        self.context._secret = tables.secrets.secret

    def replace_machine(self, machine: StateMachine, level: int) -> None:
        """Switch to another instance of the user's state machine, keeping the built-in tables."""
        self.machine = machine
        self.shared = machine if isinstance(machine, SharesFiles) else None
        self.checkpoints = machine if isinstance(machine, HasCheckpoints) else None
        self._binder = machine if isinstance(machine, BindsToSessions) else None
        if isinstance(machine, ReadsLogClock):
            machine.attach_log_clock(PresentClock(self.log_clock))
        self.leader_view.on_change, self.leader_view.expects_commands = None, lambda: False
        self.leader_view.admission_of = None
        if isinstance(machine, WatchesLeader):
            machine.attach_leader_view(self.leader_view)
        self.event_buffer = EventBuffer(machine.name, machine.emits, max_result_level(type(machine)))
        old = self.context
        new = self.context = Context(
            group=self._group, outlet=self.event_buffer, level=level, bind=self.sessions.bind
        )
        # A migration may follow within the same entry.
        new.index, new.log_time, new.left_out = old.index, old.log_time, old.left_out
        new._requires_secret = old._requires_secret
        # A database keeps its last context until the state machine is garbage, so the context must not own the runner.
        runner = weakref.proxy(self)
        new._is_timer_held = partial(CommandRunner._is_timer_held, runner)
        if issubclass(cls := unwrapped_class(type(machine)), Machine) and has_unrelated_bases(cls):
            stored_call = partial(CommandRunner._stored_timer_call, runner)
            new._check_timer_name = TimerNames(
                cls, stored_call, partial(CommandRunner._takes_effect, runner)
            ).check
        self.tables.shard_identity.attach(machine, self.context)
        self.context._secret = self.tables.secrets.secret
        self.set_level(level)

    def set_level(self, level: int) -> None:
        """Run the following commands at this feature level."""
        self.context.level = level
        self.mistyped = self._mistyped if RELEASE_0_6 <= level < COMMANDS_ARE_ATOMIC else None
        manage(self.machine, level)
        prepare_calls(
            self.machine
        )  # now, because a query must not decide when a replica converts its initial values
        self.default_dicts = DefaultDicts.of(self.machine) if level < COMMANDS_ARE_ATOMIC else None
        if isinstance(self.machine, FollowsFeatureLevel):
            self.machine.reach_feature_level(level)

    def in_sandbox(self, work: Callable[..., R], *args: object) -> R:
        """Run work that all replicas run at this place in the log."""
        return in_sandbox(unwrapped_class(self._class_versions.newest), self.context, work, *args)

    def run(self, index: Index, deadline: Micros | None) -> bool:
        """Run commands until the entry ends or the deadline passes, and return whether the entry is complete."""
        commands, results = self.commands, self.results
        pace, count, is_over = self._pace, len(commands), False
        pace.begin(len(results), count)
        while not is_over and (start := len(results)) < count:
            first = commands[start]
            end, session = start, None
            # Consecutive commands of one client can share one session lookup and one call into the state machine.
            if start + 1 < count and commands[start + 1].client_id == first.client_id:
                end, session = self._admit_batch(commands, start, index)
            # Without a batch, take the general path, which also handles retries and built-in state machines.
            if end - start < 2:
                if self.undo is None:
                    self._run_one(first, start, index, results)
                else:
                    self._run_in_undo(self.undo, start, index)
                is_over = start + 1 == pace.due and pace.check_deadline(start + 1, deadline)
                continue
            while not is_over and len(results) < end:
                self._run_batch(commands, results, min(end, pace.due))
                is_over = len(results) == pace.due and pace.check_deadline(len(results), deadline)
            # Store only the results of the commands that ran: the deadline may have cut the batch short.
            if session is not None:
                self.sessions.store_new_answers(session, commands, results, start)
        # Only sessions and callers see the mark: a class that becomes atomic must still reproduce its old digests.
        for ordinal in self.rolled_back:
            results[ordinal] = FAULT
        if self.context.timer_changes:
            self._apply_timer_changes()
        return len(results) == count

    def _admit_batch(
        self, commands: Sequence[Command], start: int, index: Index
    ) -> tuple[int, Session | None]:
        """Find a batch of commands from `start` on that are certain to be applied to the user's state machine.

        Returns:
            The end of the batch, and the session in which to store its results, if the commands have one.
        """
        first = commands[start]
        client, version = first.client_id, first.machine_version
        if (
            first.machine != MACHINE
            or version > self._class_versions.version
            or version == MALFORMED_VERSION
            or self.skips
            or self.undo is not None
            or self.isolated
            or self.seal is not None
        ):
            return start, None
        if client:
            return self.sessions.admit_new(commands, start, start + _MAX_BATCH, index)
        end = start
        for command in commands[start : start + _MAX_BATCH]:
            if command.client_id or command.machine_version != version or command.machine != MACHINE:
                break
            end += 1
        return end, None

    def _run_batch(self, commands: Sequence[Command], results: list[Result], end: int) -> None:
        """Run an admitted batch up to `end`. After a command raises, continue with the next command."""
        self.context.version = commands[len(results)].machine_version
        self.context.session = commands[len(results)].client_id
        self.context.by_own_node = commands[len(results)].caller == OWN_NODE
        run = (
            self.machine.apply_run
            if self.mistyped is None
            else partial(self.mistyped.run_batch, self.machine)
        )
        while (ordinal := len(results)) < end:
            try:
                run(commands, self.context, results, end)
            except BaseException as error:  # noqa: BLE001 - a machine's bug must not end its replica
                ordinal = len(results)
                results.append(self._handle_fault(commands[ordinal], ordinal, error))

    def _remembered_for(self, command: Command) -> RememberedResults | None:
        """Return the check for the result of a command's idempotency key, if the command needs that check."""
        if command.machine != MACHINE or self.context.level < COMPARES_LAYOUTS:
            return None
        if self._remembered.deployment is not self.deployment:
            self._remembered = RememberedResults(self.deployment)
        return self._remembered

    def _run_one(self, command: Command, ordinal: int, index: Index, results: list[Result]) -> None:
        """Filter one command through the session table, dispatch it to its state machine, and append its result."""
        # Not even the session table may change: the children have copies of it, and take the retry.
        if self.seal is not None and (command.client_id or not runs_under_seal(command, self.seal)):
            results.append(SEALED)
            return
        self.context.ordinal = ordinal
        self.context.by_own_node = command.caller == OWN_NODE
        admitted: Session | Result | None
        has_key = command.client_id >= FIRST_KEY_ID and self.context.level >= RELEASE_0_3
        target = unwrapped_machine(self.machine) if has_key else None
        if has_key:
            self.context.session = 0
            admitted = self.sessions.keys.admit(command, self.sessions.time, self.context.level, target)
            if admitted is not None:
                check = self._remembered_for(command)
                is_gone = check is not None and check.would_misread(target, command.body, admitted)
                admitted = GONE if is_gone else Result(admitted.kind, admitted.body)  # without its mark
        else:
            self.context.session = command.client_id
            admitted = self.sessions.admit(command, index) if command.client_id else None
        # The command is a retry or its session is gone, so the session table supplies the result.
        if type(admitted) is Result:
            if admitted == ROLLED_BACK:
                self.rolled_back += (ordinal,)
            results.append(admitted)
            return
        try:
            if command.machine == TIMERS:
                result = self._run_on_timers(command, ordinal)
            elif ordinal in self.skips:
                result = SKIPPED
            elif command.machine == MACHINE and command.machine_version == MALFORMED_VERSION:
                result = NO_MATCHING_METHOD
            elif command.machine == MACHINE and command.machine_version <= self._class_versions.version:
                self.context.version = command.machine_version
                result = self._call(self.machine.apply, command.body, self.context)
            elif command.machine in (SESSIONS, MACHINE):
                result = self._run_on_sessions(command)
            elif command.machine == SEAL and self.context.level >= RELEASE_0_4:
                self.seal_change, result = decode_seal_change(command.body), Result(Kind.OK)
            else:
                table = self.tables.find(command.machine, self._group, self.context.level)
                result = NO_MACHINE if table is None else table.apply(command.body, self.context)
        except BaseException as error:  # noqa: BLE001 - a machine's bug must not end its replica
            result = self._handle_fault(command, ordinal, error)
        if type(admitted) is Session:
            self.sessions.store_answer(admitted, command.sequence, result)
        elif has_key and result is not NOT_RUN:  # a probe leaves the key unused
            check = self._remembered_for(command)
            stored = result if check is None else check.marked(target, command.body, result)
            self.sessions.keys.store(command, stored, self.sessions.time, self.context.level, target)
        results.append(result)

    def _run_in_undo(self, undo: Undo, ordinal: int, index: Index) -> None:
        """Run one command while `undo` records or supplies its ids, then align the counters (`KeepsIds`)."""
        self.context.undo = undo
        self._run_one(self.commands[ordinal], ordinal, index, self.results)
        self._apply_timer_changes()
        self.context.undo = None
        for base in type(self.machine).__mro__:
            if (keep_ids := vars(base).get("keep_original_ids")) is not None:
                run_hook(self.machine, self.context, keep_ids, self.machine, undo, self.context)
        undo.end_command()

    def _call(self, method: Callable[..., R], *args: object) -> R:
        if self.mistyped is not None:
            call: Callable[..., R] = method if self.isolated is None else partial(self.isolated, method)
            return self.mistyped.run(self.machine, call, *args)
        return method(*args) if self.isolated is None else self.isolated(method, *args)

    def _call_hook(self, hook: Callable[..., R], *args: object) -> R:
        if self.context.level < COMMANDS_ARE_ATOMIC:
            return self._call(hook, *args)
        discard_effects = self.context._savepoint()
        try:
            return run_hook(self.machine, self.context, lambda: self._call(hook, *args))
        except BaseException:
            discard_effects()  # also in a class that answers for its state itself
            raise

    def _discard_effects(self, ordinal: int) -> None:
        """Drop the events and timer changes of a command that has raised, whatever its class does about its state."""
        if self.context.level >= COMMANDS_ARE_ATOMIC:
            self.context.ordinal = ordinal
            self.context.begin_again()

    def _apply_timer_changes(self, *, by_old_timer: bool = False) -> None:
        """Apply the pending timer changes to the timer table, except those that a declared error drops."""
        context = self.context
        ends_on_fault = context.level >= HOLDS_FAILED_TIMERS and not by_old_timer
        for change in context.timer_changes:
            if self._takes_effect(change):
                self.tables.timers.change(change, context.index, ends_on_fault=ends_on_fault)
                self.timer_changes.append(change)
                if context.undo is not None and change.name is None:
                    context.undo.add_timer(self.tables.timers.last_number)
        context.timer_changes.clear()

    def _takes_effect(self, change: TimerChange) -> bool:
        results = self.results
        return (
            change.ordinal >= len(results)
            or results[change.ordinal].kind in TAKES_EFFECT
            or type(change) is KeptTimerChange
        )

    def _run_on_timers(self, command: Command, ordinal: int) -> Result:
        """Run a command of the timer table. If it fires a timer, run the timer's call and return that call's result."""
        self._apply_timer_changes()
        result = self.tables.timers.apply(command.body, self.context)
        if (timer := self.tables.timers.pop_fired()) is None:
            return result
        if ordinal in self.skips:  # the timer is removed all the same, or it would be proposed again
            return SKIPPED
        self.context.version, self.context._is_local_timer = timer.version, timer.is_local
        limit = self.context.table_limit
        if self.context.level < TIMERS_WAIT_FOR_SPACE:
            self.context.table_limit = 0
        try:
            result = self._call(self.machine.apply, timer.call, self.context)
        except BaseException as error:
            if stops_applying(error, self.context.level):
                raise
            self._note_fault(error)
            self._discard_effects(ordinal)
            self._fail_timer(timer, error)
            return FAULT
        finally:
            self.context.table_limit, self.context._is_local_timer = limit, False
        if result.kind is Kind.BAD_COMMAND:
            self._fail_timer(timer, TypeError(self.machine.check(timer.call) or "it is no command"))
        elif limit and self.context.level >= TIMERS_WAIT_FOR_SPACE and lacks_space(result):
            self.tables.timers.wait_for_space(timer)
        elif result.kind is not Kind.OK:
            self._fail_timer(timer, error_in(result))
        elif self._is_old(timer):
            # A repeating timer may break a new rule only in a later run, so its successors count as old too.
            self._apply_timer_changes(by_old_timer=True)
        return result

    def _is_old(self, timer: Timer) -> bool:
        """Return whether a timer, or the first of its series, was set under the rules of a lower feature level."""
        return self.context.level >= HOLDS_FAILED_TIMERS and not timer.ends_on_fault

    def _fail_timer(self, timer: Timer, error: BaseException) -> None:
        """Report a timer whose call has failed. Hold an old timer, unless its class has planned for the error."""
        if is_held := self._is_old(timer) and not isinstance(error, DeclaredError):
            self.tables.timers.hold_failed(timer)
        context, method = self.context, self.machine.method_of(timer.call)
        description = f"the timer {timer.key!r}" if isinstance(timer.key, str) else "a timer"
        self.on_fault(
            FaultReport(
                context.index,
                context.ordinal,
                method,
                error,
                has_caller=False,
                timer=description,
                is_timer_held=is_held,
            )
        )

    def _run_on_sessions(self, command: Command) -> Result:
        """Run a command of the session table, or raise for a command of an unknown version."""
        machine = self.sessions if command.machine == SESSIONS else self.machine
        known_version = machine.version if machine is self.sessions else self._class_versions.version
        if command.machine_version > known_version:
            raise NewerCommandVersion(
                f"the command speaks version {command.machine_version} of {machine.name}, this node runs "
                f"version {known_version}: upgrade it"
            )
        self.context.version = command.machine_version
        result = self.sessions.apply_command(command, self.context)
        for session in self.sessions.pop_ended():
            self._notify_session_ended(session)
            self._apply_timer_changes()  # the next call has the same ordinal, and may be undone
        return result

    def _notify_session_ended(self, session: int) -> None:
        """Call the state machine's `session_ended`. An exception is only logged."""
        context = self.context
        try:
            binder = self._binder
            released = binder is not None and self._call_hook(
                binder.release_session_bindings, session, context
            )
            if self._call_hook(self.machine.session_ended, session, context) is False and not released:
                self.sessions.forget_lost(session)
        except BaseException as error:
            if stops_applying(error, self.context.level):
                raise  # this node cannot go on, as in a command
            self._note_fault(error)
            method = f"{self.machine.name}.session_ended"
            self.on_fault(FaultReport(context.index, context.ordinal, method, error, has_caller=False))

    def begin_history(self) -> None:
        """Hold the timers and call `StateMachine.begin_history`, in an entry without commands. Raises ApplyStopped."""
        self.hold_timers()  # first, because the hook may set new timers
        self._run_hook("begin_history")

    def hold_timers(self) -> None:
        """Let the pending timers wait for an operator, except those that a ready-made class shares with new work."""
        if self.context.level >= HOLDS_RESTORED_TIMERS:
            shared = getattr(unwrapped_class(type(self.machine)), "_raftlog_shared_timers", ())
            self.tables.timers.hold(self.context.index, shared)

    def _stored_timer_call(self, name: str) -> bytes | None:
        return self.tables.timers.call_of(name)

    def _is_timer_held(self, name: str) -> bool:
        """Return whether a timer waits for an operator at the running command's place in the log."""
        if not self.tables.timers.is_held(name):
            return False
        # Changes reach the table at the end of a time slice, and each replica slices an entry differently.
        stored = stored_name(name)
        return not any(
            each.name == stored and self._takes_effect(each) for each in self.context.timer_changes
        )

    def repair_timers(self) -> None:
        """Let a state machine that `RepairsTimers` do so, after the commands of an entry. Raises ApplyStopped."""
        if isinstance(self.machine, RepairsTimers):
            self._run_hook("repair_dropped_timers", self.tables.timers.due_of)

    def _run_hook(self, name: str, *args: object) -> None:
        """Call a method of the state machine with the context. An exception is handled as in a command.

        Raises:
            ApplyStopped: a local failure, such as a lack of memory, prevents this node from continuing.
        """
        context, method = self.context, f"{self.machine.name}.{name}"
        context.ordinal = context.session = 0
        try:
            self.in_sandbox(self._call_hook, getattr(self.machine, name), *args, context)
        except BaseException as error:
            if stops_applying(error, context.level):
                self.stopped = ApplyStopped(context.index, 0, method, error)
                raise self.stopped from error
            self._note_fault(error)
            self.on_fault(FaultReport(context.index, None, method, error, has_caller=False))
        self._apply_timer_changes()

    def _handle_fault(self, command: Command, ordinal: int, error: BaseException) -> Result:
        """Report a command's undeclared exception and return FAULT. Raises `ApplyStopped` if it is fatal."""
        if stops_applying(error, self.context.level):
            raise self.stop(command, ordinal, error) from error
        self._note_fault(error)
        if command.machine == MACHINE:
            self._discard_effects(ordinal)
        rolled_back = command.machine == MACHINE and is_rolled_back(
            unwrapped_class(type(self.machine)), error
        )
        self.on_fault(
            FaultReport(
                self.context.index, ordinal, self.method_of(command), error, is_rolled_back=rolled_back
            )
        )
        if not rolled_back:
            return FAULT
        self.rolled_back += (ordinal,)
        return ROLLED_BACK if self.context.level >= RELEASE_0_6 else FAULT

    def _note_fault(self, error: BaseException) -> None:
        self.has_fault = True
        self.may_have_diverged |= needs_state_digest(error)

    def stop(self, command: Command, ordinal: int, error: BaseException) -> ApplyStopped:
        """Mark the state as unusable because of `error`, and return the exception to raise."""
        self.stopped = ApplyStopped(self.context.index, ordinal, self.method_of(command), error)
        return self.stopped

    def _record_times(self, start: int, end: int, took: Micros, now: Micros) -> None:
        """Record the duration of a range of commands. Each is charged the whole time, as any may be the cause."""
        for command, result in zip(self.commands[start:end], self.results[start:end], strict=True):
            if result.kind is not Kind.BAD_COMMAND:  # a malformed command may have any name
                self.max_durations.record(self.method_of(command), took, now)
        if took >= self._slow_after:
            names = " or ".join(dict.fromkeys(map(self.method_of, self.commands[start:end])))
            if end == start + 1 and (explanation := self._explain(start)):
                names = f"{names} ({explanation})"
            self._on_slow(SlowCommand(self.context.index, start, names, took, end - start))

    def _explain(self, ordinal: int) -> str:
        command = self.commands[ordinal]
        if self.results[ordinal].kind is not Kind.OK or command.machine != MACHINE:
            return ""
        return (
            self.machine.explain_slow_command(command.body)
            if isinstance(self.machine, ExplainsCommands)
            else ""
        )

    def method_of(self, command: Command) -> str:
        """Return the name of a command for logs and metrics."""
        if command.machine == SEAL:
            return "raftlog.seal"
        if (table := TABLES.get(command.machine)) is None:
            return self.machine.method_of(command.body)
        if table.describe is not None:
            return table.describe(self.machine.name, command.body)
        return self.tables[command.machine].method_of(command.body)


class ClockPacing:
    """Decides when to read the clock: often enough to end a time slice punctually, rarely enough to be cheap.

    Between two readings run as many commands as recently took 1 ms, from 1 to 32. After a slow interval, the next
    64 commands are timed individually. Nothing else bounds the length of a slice, however many commands are
    admitted as a batch.

    Invariant: `due` is greater than the ordinal of the last reading, unless that reading ended the entry.
    """

    __slots__ = (
        "_clock", "_end", "_first", "_on_timed", "_previous", "_slow_after", "_stride", "_timed_individually", "due",
    )  # fmt: skip

    def __init__(
        self,
        clock: Callable[[], Micros],
        slow_after: Micros,
        on_timed: Callable[[int, int, Micros, Micros], None],
    ) -> None:
        """Create the pacing for a monotonic `clock`.

        `on_timed(start, end, took, now)` reports the duration of the commands from ordinal `start` up to `end`. It
        is not called for durations below both `SHORTEST_REPORTED` and `slow_after`.
        """
        self._clock = clock
        self._slow_after = slow_after
        self._on_timed = on_timed
        self._stride = _MAX_STRIDE
        """The number of commands between the last reading and the next."""
        self._timed_individually = 0
        """The number of commands that remain to be timed individually."""
        self._previous: Micros = 0
        self._first = self._end = 0
        self.due = 0
        """The ordinal of the command before which the clock must be read next."""

    def begin(self, ordinal: int, end: int) -> None:
        """Start timing the commands from `ordinal` up to `end`."""
        self._previous = self._clock()
        self._first, self._end = ordinal, end
        self.due = min(ordinal + self._stride, end)

    def check_deadline(self, ordinal: int, deadline: Micros | None) -> bool:
        """Read the clock after all commands before `ordinal` have run, and return whether the deadline has passed."""
        now = self._clock()
        took, ran = now - self._previous, ordinal - self._first
        if took >= SHORTEST_REPORTED or took >= self._slow_after:
            self._on_timed(self._first, ordinal, took, now)
        if took >= self._slow_after:
            self._timed_individually = _TIMED_INDIVIDUALLY
        if self._timed_individually:
            self._timed_individually -= 1
            self._stride = 1
        else:
            # Aim at one reading per interval, but at most double the stride each time.
            self._stride = max(1, min(_MAX_STRIDE, 2 * self._stride, _READING_INTERVAL * ran // max(took, 1)))
        self._previous, self._first = now, ordinal
        self.due = min(ordinal + self._stride, self._end)
        return deadline is not None and now >= deadline


class MaxDurations:
    """The longest duration of each command name during the current and the previous minute.

    Metrics that are scraped once a minute therefore miss nothing, and one slow command is not reported forever.
    """

    __slots__ = ("_current", "_previous", "_until")

    def __init__(self) -> None:
        self._current: dict[str, Micros] = {}
        self._previous: dict[str, Micros] = {}
        self._until: Micros = 0

    def record(self, name: str, took: Micros, now: Micros) -> None:
        """Record that a command with this name ran for `took` microseconds."""
        if now >= self._until:
            self._begin_minute(now)
        longest = self._current.get(name)
        if took > longest if longest is not None else len(self._current) < _MAX_NAMES:
            self._current[name] = took

    def values(self, now: Micros) -> Mapping[str, Micros]:
        """Return the longest recent duration for each command name."""
        if now >= self._until:
            self._begin_minute(now)
        previous, current = self._previous, dict(self._current)
        return {
            name: max(previous.get(name, 0), current.get(name, 0)) for name in sorted({*previous, *current})
        }

    def _begin_minute(self, now: Micros) -> None:
        self._previous = self._current if now < self._until + _INTERVAL else {}
        self._current = {}
        self._until = now + _INTERVAL
