"""`Applier`, which applies a group's committed entries in order.

A node has one `Applier` for each group. Tests of state machines and the simulator create their own to replay logs.
The applier owns the applied index and the running digest, and passes each entry to the parts that it concerns.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TypeVar

import msgspec
import xxhash

# Calls import this on first use, which spares clients. A node's files may have been replaced by then.
import raftlog.machine.guards.plain_calls  # noqa: F401
from raftlog.core.deployment import MARK, Code, Switch, record_in
from raftlog.core.digests import RESULT_BITS
from raftlog.core.entry import Command, CommandId, Entry, EntryKind, decode_commands
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, ClusterId, EntryId, GroupId, Micros
from raftlog.core.membership import decode_membership
from raftlog.core.versions import DIGESTS_WRITES, LEVEL, SANDBOXES_COMMANDS, Versions
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.code_gate import CodeGate
from raftlog.machine.applying.command_checks import CommandChecks
from raftlog.machine.applying.command_runner import TAKES_EFFECT, CommandRunner
from raftlog.machine.applying.entry_clock import EntryClock
from raftlog.machine.applying.faults import (
    CallInterrupted,
    FaultReport,
    OtherHashSeed,
    Running,
    SlowCommand,
    needs_state_digest,
)
from raftlog.machine.applying.group_state import (
    RestoredState,
    StateView,
    initial_state,
    rebuild,
    write_state,
    write_with_files,
)
from raftlog.machine.applying.migrations import Migrations
from raftlog.machine.applying.query_runner import QueryRunner
from raftlog.machine.applying.sealing import Sealing
from raftlog.machine.applying.state_parts import digest_of_state, snapshot_version
from raftlog.machine.builtin.outbox import Outbox
from raftlog.machine.builtin.sessions import SessionLimits, Sessions
from raftlog.machine.builtin.tables import Tables
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.event import Emitted, Position
from raftlog.machine.guards.isolation import Isolation
from raftlog.machine.optional.protocols import CheckpointAt, KeepsFiles
from raftlog.machine.optional.undo import Undo
from raftlog.machine.result import Result
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import FORMAT, MAGIC, SnapshotHead
from raftlog.machine.seal import Seal
from raftlog.machine.state_kinds import ReadTracker, access_to, digest_writes, for_other_threads
from raftlog.machine.state_machine import GROUPS, MACHINE, ApplyStopped, StateMachine
from raftlog.machine.timer_requests import TimerChange
from raftlog.machine.values.cache_costs import CacheCosts
from raftlog.past.levels import RELEASE_0_3

R = TypeVar("R")
T = TypeVar("T")

_NEW_HISTORY_WINDOW = 1_000
"""Entries after a restore within which a rise of the feature level still calls `StateMachine.begin_history`. A later
rise is the upgrade of a cluster that an earlier release restored, and must not fence its clients."""
_DIGEST_AND_CHECKSUM = struct.Struct("<QQ")
_DIGESTS_AND_WRITES = struct.Struct("<QQQ")
_kind = attrgetter("kind")
_encode_results = msgspec.msgpack.Encoder().encode


class Applier:
    """The replicated state of one group: the built-in tables, the user's state machine and the applied index.

    Entries must arrive in order and without gaps. Apply an entry at once with `apply`, or in time slices: call
    `begin`, then `advance` until it returns the results. Between two slices you may run queries, but not `capture`.

    Invariants:

    - `applied.index`, `applied.term` and `log_time` never decrease, except through `restore` or `reset`.
    - Equal logs give an equal `digest` on every replica.
    - An entry begins only if `gate` admits it.
    - After `ApplyStopped` the state may be half changed, so only `restore` and `reset` are allowed. `OtherCode`,
      `OtherHashSeed` and `ReplayDiffers` leave the state as it was.
    """

    applied: EntryId
    """The last entry that is completely applied."""
    log_time: Micros
    """The log time of the last applied entry."""
    digest: int
    """A running 64-bit hash of all entries, results and events so far. A mismatch means that a replica diverged.

    From the feature level `DIGESTS_WRITES` on, the bits other than `RESULT_BITS` also cover what was written.
    """
    hash_seed: int | None = None
    """The hash seed of this process, or 0 if it is unknown. With None, entries are applied under any seed."""
    _entry: Entry | None
    """The entry that is partly applied, if any."""
    has_fault: bool
    """Whether the last entry raised an undeclared exception.

    No type of exception proves that other replicas raise it too, so the entry's results may only be sent once a
    quorum has the same digest.
    """
    may_have_diverged: bool
    """Whether that exception may strike each replica at another point. If so, `digest` covers the whole state."""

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
            self.class_versions.newest, lambda: self.migrations.versions.level, self.cache_costs
        )
        self.first_versions = versions or Versions(LEVEL, self.class_versions.version)
        """The versions in force before the first entry."""
        self.skipped = tuple(skipped)
        """The commands that operators have voted to skip."""
        self.gate = CodeGate(self.class_versions.newest, code, checks_code=checks_code)
        self._limits = limits
        self.group = group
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
        self.leader_view = self._runner.leader_view
        """The hints that the node and the state machine exchange. The object outlives a replaced state."""
        self.log_clock = self._runner.log_clock
        """The time of the last applied entry, for state machines that are a `ReadsLogClock`."""
        self.queries = QueryRunner(self._runner, isolation, self.checks, lambda: self.applied.index)
        self._clock = EntryClock(self._runner)
        self.migrations = Migrations(
            self.class_versions, self._runner, self._clock, self.first_versions, self._digest_migration
        )
        self._sealing = Sealing(self.class_versions, self._runner, self._clock, self.migrations)
        self._is_applying = False
        self.reset()
        isolation.run(self.machine.capture)  # refuse a state that no snapshot can hold now, not after hours

    def reset(self) -> None:
        """Return to the state before the first entry.

        Raises:
            LocalFailure: this node has no space for the state machine's files. The reset may be retried.
        """
        if self.stopped is not None and isinstance(self.machine, KeepsFiles):
            self.machine.remove_scratch_files()
        self.install(
            self._isolation.run(initial_state, self.class_versions, self.first_versions, self._limits)
        )

    @property
    def versions(self) -> Versions:
        """The feature level and command version in force after the last applied entry."""
        return self.migrations.versions

    @property
    def lacks_hash_seed(self) -> bool:
        """Whether the next entry must run under another hash seed. Safe to read while a command runs."""
        if self.hash_seed is None:
            return False
        return self._runner.tables.secrets.hash_seed not in (0, self.hash_seed) and bool(self.gate.code.id)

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
        self.applied, self.log_time = at, log_time
        self._clock.set(log_time)
        if sealed_by is not None:
            self._runner.seal = Seal(sealed_by, 0, at, log_time, self.versions, self.versions.command_version)

    def intercept_calls(self, run: Callable[..., object]) -> None:
        """Let `run(method, *arguments)` make each call of a command or hook. Only for a disposable copy of a state.

        The copy may then run concurrently with a node's real commands, without changing their recursion limit.
        """
        self._runner.isolated = partial(self._isolation.run_alone, run)
        self._isolation.has_exact_depth = False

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
        if self.queries.running is not None:
            return Running(0, self.queries.count)
        return Running(self.applied.index + 1, len(self._runner.results)) if self._is_applying else None

    @property
    def running_text(self) -> str:
        """A description of the running command, query or migration; empty if nothing is running."""
        query, commands, ordinal = self.queries.running, self._runner.commands, len(self._runner.results)
        if query is not None:
            return f"query {self._runner.machine.method_of(query)}"
        if self.migrations.is_running:
            return f"the migration of {self.class_versions.name}"
        if ordinal >= len(commands):
            return ""
        return f"command {self.applied.index + 1}.{ordinal} ({self._runner.method_of(commands[ordinal])})"

    def track_reads(self) -> ReadTracker:
        """Return a tracker for the queries of the present state machine. A cache would hide what a query reads."""
        return ReadTracker() if self._isolation.has_caches else access_to(self.machine).track_reads()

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
            OtherHashSeed: the entry must run in a process with another hash seed.
            ReplayDiffers: the entry holds digests that this state does not have.
            ApplyStopped: the entry's payload is malformed.
        """
        runner = self._runner
        assert runner.stopped is None, f"group {self.group} has stopped applying: {runner.stopped}"
        assert self._entry is None, f"entry {entry.id} begins while {self._entry} is half applied"
        assert entry.group == self.group, (
            f"entry {entry.id} of group {entry.group} came to group {self.group}"
        )
        assert entry.index == self.applied.index + 1, f"entry {entry.id} came after {self.applied}"
        assert entry.term >= self.applied.term, f"the term falls from {self.applied} to {entry.id}"
        assert entry.log_time >= self.log_time, f"log time falls from {self.log_time} to {entry.log_time}"
        if self.lacks_hash_seed:
            raise OtherHashSeed(entry.index, self.tables.secrets.hash_seed)
        if entry.kind is EntryKind.NO_OP or not self.gate.has_own_state:
            self.gate.admit(entry, record := self._decode(record_in, entry), self.digest, runner.machine)
            # New code has stood in for the old code, from another snapshot on each node. The gate has compared states.
            if isinstance(record, Switch) and record.replayed is not None:
                self.digest = self._digest_of_results
        runner.context.table_limit = self.gate.table_limit
        deployment = runner.deployment = self.gate.deployment
        runner.context._requires_secret = deployment is not None and bool(deployment.code.id)
        self._clock.advance(
            entry, self.applied, entry.log_time - self.log_time, self.migrations.versions.level
        )
        if entry.kind is not EntryKind.COMMANDS:
            commands = ()
        elif commands is None:
            commands = self._decode(decode_commands, entry.payload)
        self._entry = entry
        # Reset what the runner collects per entry.
        runner.has_fault = runner.may_have_diverged = False
        runner.commands = commands
        runner.skips = (
            [skip.ordinal for skip in self.skipped if skip.entry == entry.id] if self.skipped else ()
        )
        runner.results, runner.rolled_back = [], ()
        if runner.timer_changes:
            runner.timer_changes = []
        if runner.event_buffer.size:
            runner.event_buffer.clear()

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
            self._isolation.run_commands(runner.in_sandbox, runner.run, self.applied.index + 1, None)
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
                # No frame is added below level 12, where a command must recurse as deep as in earlier releases.
                if runner.sandbox is None or runner.context.level < SANDBOXES_COMMANDS:
                    is_complete = runner.run(entry.index, deadline)
                else:
                    is_complete = runner.sandbox.run_commands(
                        runner.context, runner.run, entry.index, deadline
                    )
                if not is_complete:
                    return None
            except CallInterrupted as error:  # raised just before or after the command itself ran
                ordinal = min(len(results), len(commands) - 1)
                raise runner.stop(commands[ordinal], ordinal, error) from error
            finally:
                self._is_applying = False
        elif entry.kind is not EntryKind.COMMANDS and _begins_history(entry, self.versions.level):
            runner.context.version = self.versions.command_version
            runner.begin_history()
        self._finish(entry, results)
        return results

    def _finish(self, entry: Entry, results: list[Result]) -> None:
        """Fold the entry and its effects into the digest, and mark the entry as applied."""
        previous = self.digest
        seed = xxhash.xxh3_64_intdigest(_DIGEST_AND_CHECKSUM.pack(self._digest_of_results, entry.checksum))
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
        self.has_fault, self.may_have_diverged = runner.has_fault, runner.may_have_diverged
        if self.may_have_diverged:
            self.digest = digest_of_state(runner.machine, self.digest)
        self._digest_writes(previous)
        self.applied = entry.id
        self.log_time = entry.log_time
        self._entry = None
        runner.commands = ()
        if entry.kind is EntryKind.MEMBERSHIP:
            level, membership = self.versions.level, decode_membership(entry.payload)
            self.migrations.adopt(membership.versions, entry.index)
            if runner.seal is None and runner.tables.timers.is_unsorted_backup(membership.restored_at):
                runner.hold_timers()  # the backup is of an earlier release
            self.migrations.repair_timers(level, entry)
        elif (change := runner.seal_change) is not None:
            runner.seal_change = None
            self._sealing.change(change, entry)
        elif entry.kind is EntryKind.NO_OP and entry.payload == MARK:
            self.gate.mark(entry.index, self.digest, runner.machine)
        elif self.migrations.failed is not None and self.seal is None:
            if self.gate.deployment is not None and self.gate.deployment.since == entry.index:
                self.migrations.migrate(entry.index)  # the new code may have corrected the migration

    def rewind_as_child(self, group: GroupId) -> None:
        """Turn a copy of a parent's state into the undivided first state of a child, at the entry of the seal."""
        if (seal := self.seal) is not None:
            assert not seal.is_released, f"group {self.group} has released its state"
            self.applied, self.log_time, self.migrations.versions = seal.at, seal.log_time, seal.versions
            self._clock.set(seal.log_time)
            self._runner.set_level(seal.versions.level)
        self.gate.rewind(self.applied.index)
        self.group = group
        self._runner.seal = None
        self._runner.replace_tables(self.tables.after_split(of_child=True))

    @property
    def _digest_of_results(self) -> int:
        return self.digest & RESULT_BITS if self.versions.level >= DIGESTS_WRITES else self.digest

    def _digest_writes(self, previous: int, *, of_all: bool = False) -> None:
        """Complete a digest that covers the latest results. `previous` is the digest before those results."""
        if self.versions.level >= DIGESTS_WRITES:
            writes = digest_writes(self._runner.machine, of_all=of_all)
            mixed = xxhash.xxh3_64_intdigest(_DIGESTS_AND_WRITES.pack(previous, self.digest, writes))
            self.digest = mixed & ~RESULT_BITS | self.digest & RESULT_BITS

    def _digest_migration(self, error: BaseException | None) -> None:
        previous = self.digest
        if error is not None:
            self.digest = xxhash.xxh3_64_intdigest(b"migrate", self._digest_of_results)
            self.has_fault = True
            self.may_have_diverged |= needs_state_digest(error)
        self._digest_writes(previous, of_all=error is None)

    def _decode(self, decode: Callable[[T], R], encoded: T) -> R:
        try:
            return decode(encoded)
        except ValueError as error:
            self._runner.stopped = ApplyStopped(self.applied.index + 1, 0, "payload", error)
            raise self._runner.stopped from error

    def _machine_of(self, number: int) -> StateMachine | None:
        if number == MACHINE:
            return self._runner.machine
        # Only nodes call the group list. They check the level of the membership, which may not be applied yet.
        return self.tables.find(
            number, self.group, LEVEL if number == GROUPS else self.migrations.versions.level
        )

    def query(self, body: bytes, *, machine: int = MACHINE) -> Result:
        """Answer a query from the current state. Call this only between two commands.

        Raises:
            AnswerBeside: the query is slow and should finish in the background. The exception's `work` never raises.
            AnswerLater: the query has to wait, and must be retried.
        """
        return self.queries.run_batch(lambda ask: ask(machine, body))

    def run_isolated(self, work: Callable[..., R], *args: object) -> R:
        """Run work that calls the state machine's code under its interpreter settings, on any thread."""
        return self._isolation.run_alone(work, *args)

    def capture(self) -> StateView:
        """Return an immutable view of the whole state, for `write`.

        The state machine's own `capture` dominates the cost.
        """
        assert self.stopped is None, f"group {self.group} has stopped applying, its state is half changed"
        assert self._entry is None, f"half applied: {self._entry}"
        class_version = snapshot_version(self.machine, self.versions.command_version)
        head = SnapshotHead(
            magic=MAGIC,
            format=FORMAT,
            group=self.group,
            at=self.applied,
            log_time=self.log_time,
            digest=self.digest,
            machines=((self.sessions.name, self.sessions.version), (self.class_versions.name, class_version)),
            versions=self.versions,
            origin=self.gate.origin,
            left_out=self._clock.offset,
            failed_migration=self.migrations.failed,
            groups=self.group_list if self.group_list.changes else None,
            seal=self.seal,
            deployment=self.gate.deployment,
        )
        return StateView(head, self.tables.capture(), self._isolation.run(self.machine.capture))

    def write(self, view: StateView) -> Iterator[bytes]:
        """Serialize a captured view as a snapshot stream. May run in another thread, concurrently with `apply`."""
        return write_state(view, self.tables, self.machine, self._isolation)

    def write_shared(self, view: StateView) -> Iterator[bytes | SharedFile]:
        """Serialize a captured view like `write`, but refer to immutable files where that is possible."""
        return write_with_files(view, self.tables, self.machine, self._isolation)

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
            rebuild,
            chunks,
            self.group,
            self.class_versions,
            self._limits,
            check_head,
            self.gate.may_run,
            self.gate.is_own,
        )

    def install(self, rebuilt: RestoredState) -> None:
        """Replace the whole current state with a state that `rebuild` returned."""
        self.migrations.versions, self.migrations.failed = rebuilt.versions, rebuilt.failed_migration
        self.gate.install(rebuilt)
        self.applied, self.log_time, self.digest = rebuilt.at, rebuilt.log_time, rebuilt.digest
        self._clock.offset = rebuilt.clock_offset
        self._clock.set(rebuilt.log_time)
        self._runner.seal = rebuilt.seal
        self._entry = None
        self.has_fault = self.may_have_diverged = False
        self._runner.replace_state(rebuilt.tables, rebuilt.machine, rebuilt.versions.level)


def _begins_history(entry: Entry, level: int) -> bool:
    """Return whether `StateMachine.begin_history` is due at this entry.

    The call is due at the first entry of a new history or, if the feature level was too low then, at the entry
    that raises the level.
    """
    if level >= RELEASE_0_3:
        return entry.begins_history
    if entry.kind is not EntryKind.MEMBERSHIP:
        return False
    membership = decode_membership(entry.payload)
    history_start = membership.new_history_at
    return (
        0 < history_start <= entry.index < history_start + _NEW_HISTORY_WINDOW
        and membership.versions.level >= RELEASE_0_3
    )
