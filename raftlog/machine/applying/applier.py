"""`Applier`, which applies a group's committed entries in order, and `CommandChecks`, which validates new commands.

A node has one `Applier` for each group. Tests of state machines and the simulator create their own to replay logs.
The applier tracks the applied index and a running digest, answers queries, and writes and restores snapshots.
`CommandRunner` runs the individual commands.
"""

import struct
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TypeVar, cast

import msgspec
import xxhash

from raftlog.core.deployment import (
    MARK,
    Code,
    Deployment,
    Marked,
    Record,
    Switch,
    deployment_after,
    record_in,
)
from raftlog.core.digests import Origin
from raftlog.core.entry import Command, CommandId, Entry, EntryKind, decode_commands
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, NOTHING, ClusterId, EntryId, GroupId, Index, Micros
from raftlog.core.membership import decode_membership
from raftlog.core.versions import (
    BEGINS_HISTORY,
    COMPARES_MIGRATIONS,
    COMPOSES_STATE,
    DROPS_EXPIRED_DATA,
    FILLS_DEFAULTS,
    KEEPS_EFFECTS,
    KEEPS_TIME,
    LEVEL,
    SHARES_FILES,
    Versions,
)
from raftlog.machine.applying.atomic_access import for_other_threads
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.command_runner import FAULT, NO_MACHINE, TAKES_EFFECT, CommandRunner
from raftlog.machine.applying.default_dicts import remove_added_keys
from raftlog.machine.applying.faults import (
    CallInterrupted,
    FaultReport,
    OtherCode,
    QueryCancelled,
    ReplayDiffers,
    Running,
    SlowCommand,
    may_be_local,
)
from raftlog.machine.applying.group_state import RestoredState, StateView, rebuild
from raftlog.machine.applying.isolation import Isolation
from raftlog.machine.applying.state_parts import digest_for_mark, digest_of_state, snapshot_version
from raftlog.machine.builtin.outbox import Outbox
from raftlog.machine.builtin.sessions import SessionLimits, Sessions
from raftlog.machine.builtin.tables import Tables
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.code.sources import code_of, serializer_of
from raftlog.machine.command_catalog import known_parameters, unknown_part
from raftlog.machine.event import Emitted, Position
from raftlog.machine.leader_view import LeaderView
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.protocols import CheckpointAt, KeepsFiles, KeepsTimes, LogClock, SharesFiles
from raftlog.machine.result import Kind, Result, refusal, unknown_call_refusal
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import ComposedState, unsaved_attributes
from raftlog.machine.saving.stream_format import (
    FORMAT,
    MAGIC,
    WITH_FILES,
    FailedMigration,
    SnapshotHead,
    write_stream,
)
from raftlog.machine.seal import Seal, SealAction, SealChange
from raftlog.machine.serialization import USER_ERRORS
from raftlog.machine.state_machine import (
    GROUPS,
    MACHINE,
    SESSIONS,
    AnswerBeside,
    AnswerLater,
    ApplyStopped,
    StateMachine,
)
from raftlog.machine.timer_requests import TimerChange
from raftlog.machine.typed_machine import Machine
from raftlog.machine.undo import Undo
from raftlog.machine.values.cache_costs import CacheCosts
from raftlog.util.text import describe_error

_UPGRADE_RETRY_AFTER: Micros = 100_000
"""How long a client should wait before it retries a command that needs an upgraded node."""


R = TypeVar("R")

_BAD_COMMAND = Kind.BAD_COMMAND
_NEW_HISTORY_WINDOW = 1_000
"""Entries after a restore within which a rise of the feature level still calls `StateMachine.begin_history`. A later
rise is the upgrade of a cluster that an earlier release restored, and must not fence its clients."""
_DIGEST_AND_CHECKSUM = struct.Struct("<QQ")
_kind = attrgetter("kind")
_encode_results = msgspec.msgpack.Encoder().encode


class Applier:
    """The replicated state of one group: the built-in tables, the user's state machine and the applied index.

    Entries must arrive in order and without gaps. Apply an entry at once with `apply`, or in time slices: call
    `begin`, then `advance` until it returns the results. Between two slices you may run queries, but not `capture`.

    Invariants:

    - `applied.index`, `applied.term` and `log_time` never decrease, except through `restore` or `reset`.
    - Equal logs give an equal `digest` on every replica.
    - Once the log has named its code, an entry begins only under that code, and only if the state has the digests
      that the log holds. Every way of building a state passes `begin`, so this is the only place that decides it.
    - After `ApplyStopped` the state may be half changed, so only `restore` and `reset` are allowed. `OtherCode` and
      `ReplayDiffers` leave the state as it was.
    """

    applied: EntryId
    """The last entry that is completely applied."""
    log_time: Micros
    """The log time of the last applied entry."""
    digest: int
    """A running 64-bit hash of all entries, results and events so far. A mismatch means that a replica diverged."""
    versions: Versions
    """The feature level and command version in force after the last applied entry."""
    origin: Origin
    """The source hash of the code that produced this state, and a hash of all earlier changes of that code."""
    deployment: Deployment | None
    """The code in force after the last applied entry; None until the log has named one."""
    marked: Marked | None
    """The digests at the last mark that this state has passed."""
    _clock_offset: Micros
    """The sum of the gaps in log time between leaders, which `Context.monotonic` excludes."""
    _entry: Entry | None
    """The entry that is partly applied, if any."""
    failed_migration: FailedMigration | None
    """The failed migration that keeps an older class of the state machine running, if any."""
    unsaved: Sequence[str]
    """The attributes of the state machine that the last capture omitted; see `unsaved_attributes`."""
    may_have_diverged: bool
    """Whether the last entry hit a failure that may be local to this replica, such as a stack overflow.

    If so, `digest` covers the whole state, and the entry's results may only be sent once a quorum has the same
    digest.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        *,
        group: GroupId = META_GROUP,
        clock: Callable[[], Micros] = lambda: 0,
        slow_after: Micros = 20_000,
        on_slow: Callable[[SlowCommand], None] = lambda slow: None,
        on_fault: Callable[[FaultReport], None] = lambda faulted: None,
        limits: SessionLimits | None = None,
        versions: Versions | None = None,
        skipped: Iterable[CommandId] = (),
        folder: Path | None = None,
        code: Code | None = None,
        checks_code: bool = True,
    ) -> None:
        """Create the state before the first entry.

        Args:
            make: returns a state machine in its initial state; usually the class itself.
            group: the group whose log is applied.
            clock: a monotonic clock in microseconds. The clock only affects time slices and reports. It is read
                about once per millisecond, every 1 to 32 commands, so a slice may overrun its deadline by that
                much.
            slow_after: the duration from which a command is reported to `on_slow`.
            on_slow: receives a report of each slow command.
            on_fault: receives a report of each undeclared exception.
            limits: session limits, for tests. All replicas must use the same.
            versions: the versions in force before the first entry; by default the newest that this code supports.
            skipped: the commands that operators have voted to skip. All replicas must use the same.
            folder: where a state machine may keep its files. With None, the state stays in memory.
            code: the identity of the class; by default derived from its sources.
            checks_code: False for a replay that is meant to run other code, and may differ from the log's digests.

        Raises:
            MachineRefused: the state machine has state that a snapshot would lose.
        """
        self.class_versions = ClassVersions(make, folder)
        self.checks = CommandChecks(self._machine_of, self.class_versions)
        self.cache_costs = CacheCosts(clock)
        isolation = self._isolation = Isolation(
            self.class_versions.newest, lambda: self.versions.level, self.cache_costs
        )
        self.first_versions = self.versions = versions or Versions(LEVEL, self.class_versions.version)
        """The versions in force before the first entry."""
        self.skipped = tuple(skipped)
        """The commands that operators have voted to skip."""
        self._code = code
        self.checks_code = checks_code
        """Whether entries of other code are refused."""
        self.checks_digests_after: Index = 0 if checks_code else sys.maxsize
        """The index up to which the state may differ from the log's digests."""
        self.digests_mark: Callable[[Index], bool] = lambda index: index > self.checks_digests_after
        """Returns whether to digest the whole state at a mark. If not, only the running digest is checked there."""
        self._limits = limits
        self._group = group
        self._runner = CommandRunner(
            self.class_versions,
            group,
            clock=clock,
            slow_after=slow_after,
            on_slow=on_slow,
            on_fault=on_fault,
            isolated=isolation.run_alone if isolation.isolates_calls else None,
            mistyped=isolation.mistyped,
        )
        self.max_durations = self._runner.max_durations
        """The longest recent duration of each command, by method name."""
        self._on_fault = on_fault
        self.explains_faults = False
        """Whether the result of a query names its undeclared exception."""
        self._is_applying = False
        self.query_count = 0
        """The number of queries that have begun."""
        self._running_query: bytes | None = None
        self._migrating = False
        self.reset()
        isolation.run(self._capture_machine)  # refuse a state that no snapshot can hold now, not after hours

    def reset(self) -> None:
        """Return to the state before the first entry.

        Raises:
            LocalFailure: this node has no space for the state machine's files. The reset may be retried.
        """
        if self.stopped is not None and isinstance(self.machine, KeepsFiles):
            self.machine.remove_scratch_files()
        machine = self._isolation.run(self.class_versions.new_machine, self.first_versions.command_version)
        origin = Origin(self.class_versions.code)
        self.install(
            RestoredState(
                tables=Tables(self._limits),
                machine=machine,
                at=NOTHING,
                log_time=0,
                digest=0,
                versions=self.first_versions,
                origin=origin,
            )
        )

    @property
    def group(self) -> GroupId:
        """The group whose log is applied."""
        return self._group

    @property
    def code(self) -> Code:
        """The identity of this applier's class."""
        return self._code or code_of(self.class_versions.newest)

    def may_run(self, code: Code | None) -> bool:
        """Return whether this applier may run the entries of a code. None stands for a log that names no code."""
        return code is None or not self.checks_code or self.code.may_run(code)

    @property
    def has_own_state(self) -> bool:
        """False for a state that was restored from other code, until the switch to this applier's code is applied."""
        return self._has_own_state

    @property
    def rolled_back(self) -> Sequence[int]:
        """The ordinals of the last entry's commands whose result is a FAULT that has changed nothing."""
        return self._runner.rolled_back

    @property
    def emitted(self) -> Sequence[Emitted]:
        """The events of the last entry, in order: equal on all replicas."""
        outlet = self._runner.event_buffer
        return outlet.rows or []  # the next entry may go on with an empty list

    @property
    def emitted_size(self) -> int:
        """The approximate size of the last entry's events in bytes, rounded up."""
        return self._runner.event_buffer.size

    @property
    def position(self) -> Position:
        """The position in the event stream up to which the state is current, even in the middle of an entry."""
        return Position(self.applied.index + 1, len(self._runner.results) if self._entry is not None else 0)

    @property
    def machine(self) -> StateMachine:
        """The user's state machine. Callers must not change it."""
        return self._runner.machine

    @property
    def leader_view(self) -> LeaderView:
        """The hints that the node and the state machine exchange. The object outlives a replaced state."""
        return self._runner.leader_view

    @property
    def dropped_bytes(self) -> int:
        """The size of the shared files that the state machine has dropped and that snapshots may still hold."""
        shared = self._runner.shared
        return 0 if shared is None else shared.dropped_bytes

    @property
    def last_checkpoint(self) -> CheckpointAt | None:
        """The last checkpoint of a state machine that `HasCheckpoints`. Safe to read while a command runs."""
        machine = self._runner.checkpoints
        return None if machine is None else for_other_threads(machine).last_attached_checkpoint()

    @property
    def is_at_checkpoint(self) -> bool:
        """Whether a backup needs the state after the last applied entry."""
        machine = self._runner.checkpoints
        return machine is not None and machine.last_attached_checkpoint().entry == self.applied.index

    @property
    def tables(self) -> Tables:
        """The built-in tables. Callers must not change them."""
        return self._runner.tables

    @property
    def sessions(self) -> Sessions:
        """The session table. Callers must not change it."""
        return self._runner.sessions

    @property
    def timers(self) -> Timers:
        """The timer table. Callers must not change it."""
        return self._runner.tables.timers

    @property
    def outbox(self) -> Outbox:
        """The events that handlers have yet to handle. Callers must not change it."""
        return self._runner.tables.outbox

    @property
    def seal(self) -> Seal | None:
        """The seal that freezes the state for a split, if there is one. Safe to read while a command runs."""
        return self._runner.seal

    @property
    def timer_changes(self) -> Sequence[TimerChange]:
        """The timers that the last entry has set and cancelled, in order: equal on all replicas."""
        return self._runner.timer_changes

    @property
    def group_list(self) -> GroupList:
        """The cluster's other groups; empty except in group 0. Safe to read while a command runs."""
        return self._runner.tables.groups.listed

    def skip_to(self, at: EntryId, log_time: Micros, *, sealed_by: ClusterId | None) -> None:
        """Skip the entries up to a split's seal, which are lost. Only for the initial state of a new cluster."""
        self.applied = at
        self._set_log_time(log_time)
        if sealed_by is not None:
            self._runner.seal = Seal(sealed_by, 0, at, log_time, self.versions, self.versions.command_version)

    def intercept_calls(self, run: Callable[..., object]) -> None:
        """Let `run(method, *arguments)` make each call of a command or hook. Only for a disposable copy of a state.

        The copy may then run concurrently with a node's real commands, without changing their recursion limit.
        """
        self._runner.isolated = partial(self._isolation.run_alone, run)
        self._isolation.has_exact_depth = False

    @property
    def log_clock(self) -> LogClock:
        """The time of the last applied entry, for state machines that are a `ReadsLogClock`."""
        return self._runner.log_clock

    def begin_undo(self, undo: Undo) -> None:
        """Let `undo` record or supply the ids of all further commands. Only for point-in-time recovery."""
        self._runner.undo = undo

    def adopt_group_list(self, listed: GroupList) -> None:
        """Replace the group list if `listed` is newer. Only for the initial state of a new cluster."""
        if listed.changes > self.group_list.changes:
            self._runner.tables.groups.listed = listed

    @property
    def stopped(self) -> ApplyStopped | None:
        """The error that stopped applying, or None if the state is usable."""
        return self._runner.stopped

    @property
    def running(self) -> Running | None:
        """The command or query that is running now, if any. Safe to read from another thread."""
        if self._running_query is not None:
            return Running(0, self.query_count)
        return Running(self.applied.index + 1, len(self._runner.results)) if self._is_applying else None

    @property
    def running_text(self) -> str:
        """A description of the running command, query or migration; empty if nothing is running."""
        query, commands, ordinal = self._running_query, self._runner.commands, len(self._runner.results)
        if query is not None:
            return f"query {self._runner.machine.method_of(query)}"
        if self._migrating:
            return f"the migration of {self.class_versions.name}"
        if ordinal >= len(commands):
            return ""
        return f"command {self.applied.index + 1}.{ordinal} ({self._runner.method_of(commands[ordinal])})"

    def method_of(self, command: Command) -> str:
        """Return the name of a command for messages."""
        return self._runner.method_of(command)

    def apply(self, entry: Entry, commands: Sequence[Command] | None = None) -> list[Result]:
        """Apply a whole entry, and return one result per command. Other kinds of entries have no results.

        Pass the decoded payload as `commands` to avoid decoding it again.

        Raises:
            ApplyStopped: a local failure, such as a lack of memory, prevents this node from applying the entry.
        """
        self.begin(entry, commands)
        results = self.advance()
        assert results is not None, "without a deadline an entry is applied to its end"
        return results

    def begin(self, entry: Entry, commands: Sequence[Command] | None = None) -> None:
        """Prepare to apply an entry with `advance`. No command runs yet.

        Raises:
            OtherCode: the entry must run under other code.
            ReplayDiffers: the entry holds digests that this state does not have.
            ApplyStopped: the entry's payload is malformed.
        """
        runner = self._runner
        assert runner.stopped is None, f"group {self._group} has stopped applying: {runner.stopped}"
        assert self._entry is None, f"entry {entry.id} begins while {self._entry} is half applied"
        assert entry.group == self._group, (
            f"entry {entry.id} of group {entry.group} came to group {self._group}"
        )
        assert entry.index == self.applied.index + 1, f"entry {entry.id} came after {self.applied}"
        assert entry.term >= self.applied.term, f"the term falls from {self.applied} to {entry.id}"
        assert entry.log_time >= self.log_time, f"log time falls from {self.log_time} to {entry.log_time}"
        if entry.kind is EntryKind.NO_OP or not self._has_own_state:
            self._admit(entry)
        context = runner.context
        # Log time only measures a duration within one term. Across terms the difference comes from two hosts'
        # clocks, so the gap must not expire sessions, leases or timers.
        if runner.seal is not None:
            pass  # lifting the seal skips its whole duration
        elif entry.term == self.applied.term:
            runner.sessions.time += entry.log_time - self.log_time
            if self.versions.level >= DROPS_EXPIRED_DATA:  # results may contain data that was deleted since
                runner.sessions.keys.remove_expired(runner.sessions.time)
        elif self.applied.index:
            self._skip_time(entry.log_time - self.log_time)
        context.left_out = self._clock_offset
        context.index = entry.index
        context.log_time = runner.log_clock.log_time = entry.log_time
        runner.log_clock.monotonic = entry.log_time - self._clock_offset
        if entry.kind is not EntryKind.COMMANDS:
            commands = ()
        elif commands is None:
            commands = self._decode(entry)
        self._entry = entry
        # Reset what the runner collects per entry.
        runner.may_have_diverged = False
        runner.commands = commands
        runner.skips = (
            [skip.ordinal for skip in self.skipped if skip.entry == entry.id] if self.skipped else ()
        )
        runner.results, runner.rolled_back = [], ()
        if runner.timer_changes:
            runner.timer_changes = []
        if runner.event_buffer.size:
            runner.event_buffer.clear()

    def _admit(self, entry: Entry) -> None:
        """Check an entry against the code and the digests that the log names, and adopt what the entry changes."""
        try:
            record = record_in(entry)
        except ValueError as error:
            self._runner.stopped = ApplyStopped(entry.index, 0, "payload", error)
            raise self._runner.stopped from error
        if record is not None:
            self._check_digests(entry.index, record)
        deployment = self.deployment
        if isinstance(record, Switch):
            deployment = deployment_after(deployment, entry, record)
        elif record is not None and deployment is not None:
            deployment = msgspec.structs.replace(deployment, surroundings=record.surroundings)
        if deployment is self.deployment and self._has_own_state:
            return
        if deployment is not None and not self.may_run(deployment.code):
            raise OtherCode(entry.index, deployment.code, self.code)
        self._set_deployment(deployment)

    def _check_digests(self, index: Index, record: Record) -> None:
        if (logged := record.marked) is None or logged.index <= self.checks_digests_after:
            return
        # A state that was restored at the mark has no digest of the code that wrote it.
        own = Marked(self.applied.index, self.digest) if self.marked is None else self.marked
        if own.difference(logged):
            raise ReplayDiffers(index, record, own)

    def _set_deployment(self, deployment: Deployment | None) -> None:
        self.deployment = deployment
        self._has_own_state = deployment is None or self.may_run(deployment.code)
        # Each entry now runs under one code on all replicas, so their states are comparable whatever came before.
        if deployment is not None and deployment.code.id and self.origin != self.deployed_origin:
            self.origin = self.deployed_origin

    @property
    def deployed_origin(self) -> Origin:
        """The origin of the states of a user's class, once the log has named its code."""
        return Origin(serializer_of(self.class_versions.newest) + 1)

    def _mark(self) -> None:
        index, deployment = self.applied.index, self.deployment
        is_users = deployment is not None and bool(deployment.code.id)
        state = digest_for_mark(self.machine)() if is_users and self.digests_mark(index) else None
        self.marked = Marked(index, self.digest, state, serializer_of(self.class_versions.newest))

    def _skip_time(self, gap: Micros) -> None:
        """Exclude a span of log time from all durations."""
        runner = self._runner
        if isinstance(runner.machine, KeepsTimes):
            runner.machine.shift_times(gap)
        if self.versions.level >= KEEPS_TIME:
            self._clock_offset += gap
            runner.tables.timers.left_out = self._clock_offset

    def _set_log_time(self, log_time: Micros) -> None:
        self.log_time = self._runner.log_clock.log_time = log_time
        self._runner.log_clock.monotonic = log_time - self._clock_offset

    def advance(self, deadline: Micros | None = None) -> list[Result] | None:
        """Run commands of the current entry until the entry ends or the deadline passes; at least one command runs.

        Returns:
            The results of all its commands once the entry is complete, otherwise None.

        Raises:
            ApplyStopped: a local failure, such as a lack of memory, prevents this node from applying the entry.
        """
        return self._isolation.run_commands(self._run_slice, deadline)

    def advance_to(self, ordinal: int) -> list[Result]:
        """Run the current entry's commands before `ordinal`, and return the results so far. The entry stays open.

        Raises:
            ApplyStopped: a local failure, such as a lack of memory, prevents this node from applying the entry.
        """
        runner = self._runner
        all_commands, runner.commands = runner.commands, runner.commands[:ordinal]
        try:
            self._isolation.run_commands(runner.run, self.applied.index + 1, None)
        finally:
            runner.commands = all_commands
        return list(runner.results)

    def truncate_entry(self) -> list[Result]:
        """Finish the current entry without running its remaining commands, and return the results.

        No replica ever has the resulting state, so this is only for point-in-time recovery.
        """
        self._runner.commands = self._runner.commands[: len(self._runner.results)]
        results = self.advance()
        assert results is not None, "without a deadline an entry is applied to its end"
        return results

    def _run_slice(self, deadline: Micros | None) -> list[Result] | None:
        entry = self._entry
        assert entry is not None, f"no entry is begun after {self.applied}"
        runner = self._runner
        results, commands = runner.results, runner.commands
        if len(results) < len(commands):
            self._is_applying = True
            try:
                if not runner.run(entry.index, deadline):
                    return None
            except CallInterrupted as error:  # raised just before or after the command itself ran
                ordinal = min(len(results), len(commands) - 1)
                raise runner.stop(commands[ordinal], ordinal, error) from error
            finally:
                self._is_applying = False
        elif entry.kind is not EntryKind.COMMANDS and self._begins_history(entry):
            runner.context.version = self.versions.command_version
            runner.begin_history()
        self._finish(entry, results)
        return results

    def _begins_history(self, entry: Entry) -> bool:
        """Return whether `StateMachine.begin_history` is due at this entry.

        The call is due at the first entry of a new history or, if the feature level was too low then, at the entry
        that raises the level.
        """
        if self.versions.level >= BEGINS_HISTORY:
            return entry.begins_history
        if entry.kind is not EntryKind.MEMBERSHIP:
            return False
        membership = decode_membership(entry.payload)
        history_start = membership.new_history_at
        return (
            0 < history_start <= entry.index < history_start + _NEW_HISTORY_WINDOW
            and membership.versions.level >= BEGINS_HISTORY
        )

    def _finish(self, entry: Entry, results: list[Result]) -> None:
        """Fold the entry and its effects into the digest, and mark the entry as applied."""
        seed = xxhash.xxh3_64_intdigest(_DIGEST_AND_CHECKSUM.pack(self.digest, entry.checksum))
        self.digest = xxhash.xxh3_64_intdigest(_encode_results(results), seed)
        runner = self._runner
        if rows := runner.event_buffer.rows:
            if not TAKES_EFFECT.issuperset(map(_kind, results)):
                runner.event_buffer.drop_rejected(
                    {ordinal for ordinal, result in enumerate(results) if result.kind not in TAKES_EFFECT}
                )
                rows = runner.event_buffer.rows
            self.digest = xxhash.xxh3_64_intdigest(_encode_results(rows), self.digest)
            if runner.tables.outbox.queues:
                runner.tables.outbox.add_events(rows, entry.log_time)
        if runner.timer_changes:
            self.digest = xxhash.xxh3_64_intdigest(_encode_results(runner.timer_changes), self.digest)
        # Replicas may have failed at different points and still agree on the result FAULT. Only a hash of the whole
        # state can reveal that.
        self.may_have_diverged = runner.may_have_diverged
        if self.may_have_diverged:
            self.digest = digest_of_state(runner.machine, self.digest)
        self.applied = entry.id
        self.log_time = entry.log_time
        self._entry = None
        runner.commands = ()
        if entry.kind is EntryKind.MEMBERSHIP:
            level = self.versions.level
            self._change_versions(decode_membership(entry.payload).versions)
            self._repair_timers(level)
        elif (change := runner.seal_change) is not None:
            runner.seal_change = None
            self._change_seal(change)
        elif entry.kind is EntryKind.NO_OP and entry.payload == MARK:
            self._mark()
        elif self.failed_migration is not None and self.seal is None:
            if self.deployment is not None and self.deployment.since == entry.index:
                self._migrate(self.versions)  # the new code may have corrected the migration

    def _repair_timers(self, previous_level: int) -> None:
        """Repair the timers once declared errors no longer drop them. A sealed state waits until the seal is lifted."""
        if previous_level < KEEPS_EFFECTS <= self.versions.level and self.seal is None:
            context = self._runner.context  # a migration may just have replaced the context
            context.index, context.log_time = self.applied.index, self.log_time
            context.left_out, context.version = self._clock_offset, self.versions.command_version
            self._runner.repair_timers()

    def _change_seal(self, change: SealChange) -> None:
        runner, seal, versions = self._runner, self.seal, self.versions
        if seal is None:
            if change.action is SealAction.SEAL and not runner.tables.why_not_sealable():
                runner.seal = Seal(
                    change.cluster,
                    change.attempt,
                    self.applied,
                    self.log_time,
                    versions,
                    versions.command_version,
                )
        elif (seal.cluster, seal.attempt) != (change.cluster, change.attempt) or seal.is_released:
            return
        elif change.action is SealAction.LIFT:
            runner.seal = None
            self._skip_time(self.log_time - seal.log_time)
            self._set_log_time(self.log_time)
            self._change_versions(Versions(versions.level, seal.command_version))
            self._repair_timers(seal.versions.level)
        elif change.action is SealAction.RELEASE:
            runner.seal = msgspec.structs.replace(seal, is_released=True)
            runner.replace_tables(runner.tables.after_split(of_child=False))
            runner.replace_machine(self.class_versions.new_machine(versions.command_version), versions.level)
            self._change_versions(Versions(versions.level, seal.command_version))

    def rewind_as_child(self, group: GroupId) -> None:
        """Turn a copy of a parent's state into the undivided first state of a child, at the entry of the seal."""
        if (seal := self.seal) is not None:
            assert not seal.is_released, f"group {self._group} has released its state"
            self.applied, self.versions = seal.at, seal.versions
            self._set_log_time(seal.log_time)
        if self.deployment is not None:  # the switch may have followed the seal
            since = min(self.deployment.since, self.applied.index)
            self.deployment = msgspec.structs.replace(self.deployment, since=since)
        self._group = group
        self._runner.seal = None
        self._runner.replace_tables(self.tables.after_split(of_child=True))

    def _change_versions(self, versions: Versions) -> None:
        """Adopt the versions of a new membership, and migrate to a newer class of the state machine if one is due."""
        if (seal := self.seal) is not None and not seal.is_released:
            self._runner.seal = msgspec.structs.replace(seal, command_version=versions.command_version)
            versions = Versions(versions.level, self.versions.command_version)
        previous, self.versions = self.versions, versions
        self._runner.set_level(versions.level)
        if versions.command_version != previous.command_version:
            self._migrate(versions)

    def _migrate(self, versions: Versions) -> None:
        self._migrating = True
        migrate: Callable[..., StateMachine] = self.class_versions.migrate
        if self._runner.mistyped is not None:
            migrate = partial(
                self._runner.mistyped.run, self.class_versions.class_at(versions.command_version), migrate
            )
        try:
            machine = migrate(self.machine, versions.command_version, versions.level)
        except (MemoryError, LocalFailure, CallInterrupted) as error:
            self._runner.stopped = ApplyStopped(
                self.applied.index, 0, f"{self.class_versions.name}.migrate", error
            )
            raise self._runner.stopped from error
        except (Exception, SystemExit) as error:  # noqa: BLE001 - all replicas fail, and keep the old class
            self._record_failed_migration(versions, error)
            return
        finally:
            self._migrating = False
        self.failed_migration = None
        if machine is not self._runner.machine:
            self._runner.replace_machine(machine, versions.level)

    def _record_failed_migration(self, versions: Versions, error: BaseException) -> None:
        index = self.applied.index
        self.failed_migration = FailedMigration(versions.command_version, index, describe_error(error))
        if versions.level >= COMPARES_MIGRATIONS:  # the migration may have failed on this replica only
            self.digest = xxhash.xxh3_64_intdigest(b"migrate", self.digest)
            self.may_have_diverged |= may_be_local(error)
        self._on_fault(
            FaultReport(index, None, f"{self.class_versions.name}.migrate", error, has_caller=False)
        )

    def _decode(self, entry: Entry) -> tuple[Command, ...]:
        try:
            return decode_commands(entry.payload)
        except ValueError as error:
            self._runner.stopped = ApplyStopped(entry.index, 0, "payload", error)
            raise self._runner.stopped from error

    def _run_background_query(self, work: Callable[[], Result], method: str) -> Result:
        try:
            return self._isolation.run_alone(work)
        except QueryCancelled:
            return refusal(Kind.FAILED, "the query was cancelled, because its caller no longer waits")
        except BaseException as error:  # noqa: BLE001 - as in `query`
            return self._report_query_fault(method, error)

    def _report_query_fault(self, method: str, error: BaseException) -> Result:
        self._on_fault(report := FaultReport(self.applied.index, None, method, error))
        return report.as_reply() if self.explains_faults else FAULT

    def _machine_of(self, number: int) -> StateMachine | None:
        if number == MACHINE:
            return self._runner.machine
        # Only nodes call the group list. They check the level of the membership, which may not be applied yet.
        return self.tables.find(number, self._group, LEVEL if number == GROUPS else self.versions.level)

    def query(self, body: bytes, *, machine: int = MACHINE) -> Result:
        """Answer a query from the current state. Call this only between two commands.

        Raises:
            AnswerBeside: the query is slow and should finish in the background. The exception's `work` never raises.
            AnswerLater: the query has to wait, and must be retried.
        """
        return self.with_queries(lambda ask: ask(machine, body))

    def with_queries(self, work: Callable[[Callable[[int, bytes], Result]], R]) -> R:
        """Call `work` with a function that answers queries, given a state machine's number and a body.

        Use this for batches: setting up the isolation costs as much as a query.
        """
        return self._isolation.run_queries(work, self._run_query)

    def abandon_query(self) -> str:
        """Stop reporting the running query, whose thread is abandoned, and return the name of its method."""
        body, self._running_query = self._running_query, None
        return self.machine.name if body is None else self.machine.method_of(body)

    def _run_query(self, machine: int, body: bytes) -> Result:
        target, isolation = self._machine_of(machine), self._isolation
        if target is None:
            return NO_MACHINE
        self.query_count += 1
        self._running_query = body
        sizes = self._runner.default_dicts.sizes() if self._runner.default_dicts else ()
        try:
            result = (
                isolation.run_alone(target.query, body, is_query=True)
                if isolation.isolates_calls
                else target.query(body)
            )
            if result.kind is _BAD_COMMAND:  # a query is not replicated, so the reason can be detailed
                unversioned = Command(0, 0, 0, machine, target.version, body)
                return self.checks.explain_rejection(unversioned, is_query=True) or result
            return result
        except AnswerBeside as slow_query:
            raise AnswerBeside(
                partial(self._run_background_query, slow_query.work, target.method_of(body))
            ) from None
        except AnswerLater:
            raise
        except BaseException as error:  # noqa: BLE001 - a failing query must not take the node down
            return self._report_query_fault(target.method_of(body), error)
        finally:
            if self._running_query is body:  # otherwise this query was abandoned, and another may be running
                self._running_query = None
                if sizes:
                    remove_added_keys(sizes)

    def run_isolated(self, work: Callable[..., R], *args: object) -> R:
        """Run work that calls the state machine's code under its interpreter settings, on any thread."""
        return self._isolation.run_alone(work, *args)

    def capture(self) -> StateView:
        """Return an immutable view of the whole state, for `write`.

        The state machine's own `capture` dominates the cost.
        """
        assert self._runner.stopped is None, (
            f"group {self._group} has stopped applying, its state is half changed"
        )
        assert self._entry is None, f"half applied: {self._entry}"
        class_version = snapshot_version(self.machine, self.versions.command_version)
        head = SnapshotHead(
            magic=MAGIC,
            format=FORMAT,
            group=self._group,
            at=self.applied,
            log_time=self.log_time,
            digest=self.digest,
            machines=(
                (self._runner.sessions.name, self._runner.sessions.version),
                (self.class_versions.name, class_version),
            ),
            versions=self.versions,
            origin=self.origin,
            left_out=self._clock_offset,
            failed_migration=self.failed_migration,
            groups=self.group_list if self.group_list.changes else None,
            seal=self.seal,
            deployment=self.deployment,
        )
        return StateView(head, self.tables.capture(), self._isolation.run(self._capture_machine))

    def _capture_machine(self) -> object:
        machine = self._runner.machine
        view = machine.capture()
        self.unsaved = unsaved_attributes(
            machine, self.class_versions.initial_attributes.get(type(machine), {})
        )
        return view

    def write(self, view: StateView) -> Iterator[bytes]:
        """Serialize a captured view as a snapshot stream. May run in another thread, concurrently with `apply`."""
        state, versions = self.machine._state, view.head.versions
        if isinstance(state, ComposedState) and versions is not None and versions.level < COMPOSES_STATE:
            return self._isolation.iterate(self._write_split(state, view))
        machine = self._isolation.iterate(self._runner.machine.write(view.machine))
        return write_stream(view.head, (self.tables.write(view.tables), machine))

    def _write_split(self, state: ComposedState, view: StateView) -> Iterator[bytes]:
        """Write a stream that members of earlier releases can read too."""
        chunks, extension = state.split(cast("dict[str, object]", view.machine))
        head = msgspec.structs.replace(view.head, extension=extension)
        yield from write_stream(head, (self.tables.write(view.tables), chunks))

    def write_shared(self, view: StateView) -> Iterator[bytes | SharedFile]:
        """Serialize a captured view like `write`, but refer to immutable files instead of copying them.

        Falls back to `write` if the state machine shares no files, or if some members cannot read that format yet.
        """
        machine, versions = self.machine, view.head.versions
        if versions is None or versions.level < SHARES_FILES or not isinstance(machine, SharesFiles):
            return self.write(view)
        head = msgspec.structs.replace(view.head, format=WITH_FILES)
        pieces = self._isolation.iterate(machine.write_shared(view.machine))
        return write_stream(head, (self.tables.write(view.tables), pieces))

    def restore(self, chunks: Iterable[bytes | SharedFile]) -> None:
        """Replace the state with the one in a snapshot stream. On failure the state is unchanged.

        Raises:
            SnapshotRefused: the stream is damaged, belongs to another group or state machine, or has a newer
                version.
        """
        self.install(self.rebuild(chunks))

    def rebuild(
        self,
        chunks: Iterable[bytes | SharedFile],
        check_head: Callable[[SnapshotHead], object] = lambda head: None,
    ) -> RestoredState:
        """Build the state in a snapshot stream without touching the current state. May run in another thread.

        `check_head` sees the stream's head first, and may raise to end the work.
        """
        return self._isolation.run_alone(
            rebuild, chunks, self._group, self.class_versions, self._limits, check_head
        )

    def install(self, rebuilt: RestoredState) -> None:
        """Replace the whole current state with a state that `rebuild` returned."""
        self.versions = rebuilt.versions
        self.origin = rebuilt.origin
        self._set_deployment(rebuilt.deployment)
        self.marked = None
        self.applied = rebuilt.at
        self._clock_offset = rebuilt.clock_offset
        self._set_log_time(rebuilt.log_time)
        self._runner.seal = rebuilt.seal
        self.digest = rebuilt.digest
        self._entry = None
        self.may_have_diverged = False
        self.failed_migration = rebuilt.failed_migration
        self._runner.replace_state(rebuilt.tables, rebuilt.machine, rebuilt.versions.level)


class CommandChecks:
    """Validates a group's commands before they enter the log.

    Each body is decoded once: on arrival if it could stop a replica (`rejections`), otherwise when it is proposed
    (`find_malformed`). Only `explain_rejection` produces a detailed reason, also for a command that was applied
    with the result BAD_COMMAND.

    The checks run in the node's own tasks. Whatever the user's code raises there rejects only that command.
    """

    def __init__(self, machine: Callable[[int], StateMachine | None], class_versions: ClassVersions) -> None:
        """Create the checks. `machine` returns the group's current state machine with a given number."""
        self._machine = machine
        self._class_versions = class_versions

    def rejections(self, commands: Sequence[Command]) -> dict[int, Result]:
        """Return a rejection for each command that must not enter the log, keyed by its position in `commands`.

        A command is rejected if it could stop some replicas: they may be unable to decode its body, or may not know
        its command version yet. A command that is merely malformed passes, and gets BAD_COMMAND when it is applied.
        """
        machine, version = self._machine(MACHINE), self._class_versions.version
        assert machine is not None, "every group has the user's machine"
        size = machine.checked_from
        suspects = [
            position
            for position, command in enumerate(commands)
            if command.machine != MACHINE or command.machine_version > version or len(command.body) >= size
        ]
        return {
            position: rejection
            for position in suspects
            if (rejection := self.explain_rejection(commands[position])) is not None
        }

    def find_malformed(self, commands: Sequence[Command], level: int = LEVEL) -> list[int]:
        """Return the positions of the commands that match no method of the state machine's class.

        The commands must have passed `rejections`. `level` is the feature level at which they will be applied.
        """
        machine, malformed = self._machine(MACHINE), list[int]()
        if not isinstance(machine, Machine):
            return malformed  # it has no types to decode by
        table, decode = machine._commands, machine._commands.decode
        # `rejections` has already decoded the bodies of at least this size.
        decoded_from = machine.checked_from if type(machine).check is Machine.check else sys.maxsize
        if level < FILLS_DEFAULTS and table.has_forbidden_defaults:
            decoded_from = sys.maxsize  # `check` accepts calls that this level rejects
        for position, command in enumerate(commands):
            if command.machine == MACHINE and len(command.body) < decoded_from:
                try:
                    decode(command.body)
                except USER_ERRORS:
                    if level < FILLS_DEFAULTS or not _decodes_with_defaults(machine, command.body):
                        malformed.append(position)
        return malformed

    def explain_rejection(self, command: Command, *, is_query: bool = False) -> Result | None:
        """Return a result that explains why a command or query would be rejected, or None if it is valid."""
        number, version, body = command.machine, command.machine_version, command.body
        target = self._machine(number)
        if target is None:
            return refusal(
                Kind.BAD_COMMAND, f"this group has no machine {number}: 0 is the session table, 1 the machine"
            )
        is_user_machine, class_versions = number == MACHINE, self._class_versions
        try:
            problem = target.check(body, query=is_query)
        except USER_ERRORS as error:
            problem = f"{target.name}: checking the arguments raised {describe_error(error)}"
        known_version = class_versions.version if is_user_machine else target.version
        is_newer = version > known_version
        if is_newer and problem is None and is_user_machine and class_versions.catalog and not is_query:
            # Decoding ignores unknown fields, so `check` does not notice that a newer client sent some.
            problem = unknown_part(class_versions.catalog, body)
        # The leader lowers the version only for the user's state machine. The session table would stop every replica.
        keeps_version = number == SESSIONS or not class_versions.encoded_catalog
        if is_newer and (problem is not None or keeps_version):
            reason = f"the client speaks version {version} of {target.name}, this node runs version {known_version}"
            return unknown_call_refusal(
                Kind.BAD_COMMAND,
                f"{reason}: upgrade the node",
                known_parameters(target, body),
                retry_after=_UPGRADE_RETRY_AFTER,
            )
        return (
            None
            if problem is None
            else unknown_call_refusal(Kind.BAD_COMMAND, problem, known_parameters(target, body))
        )


def _decodes_with_defaults(machine: Machine, body: bytes) -> bool:
    try:
        return machine._commands.decode_with_defaults(body) is not None
    except USER_ERRORS:
        return False
