"""`ApplyQueue`: applies committed entries to the state machine in time slices of a few milliseconds.

`LogFeeder` adds entries, and `ReplicaState` calls `ApplyQueue.step`. If a command runs out of resources, the queue
discards the state and later rebuilds it from the log. `CommandReports` logs slow and failed commands.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.digests import UNKNOWN_ORIGIN, Origin
from raftlog.core.entry import Command, CommandId, Entry, EntryKind
from raftlog.core.ids import GroupId, Index, Micros, Term
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import (
    MIGRATION_MANUAL,
    DeclaredError,
    FaultReport,
    OtherCode,
    ReplayDiffers,
    SlowCommand,
)
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.applying.state_parts import AttributeDigest, digest_attributes
from raftlog.machine.event import Emitted, EmittedTooMuch, Position
from raftlog.machine.local_failure import LocalFailure, with_disk_remedy
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_kinds import access_to, traits_of
from raftlog.machine.state_machine import ApplyStopped, StateMachine
from raftlog.machine.tracking.rollback import NOTHING_CHANGED, ROLLED_BACK
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.applying.machine_thread import Runner
from raftlog.node.applying.queries import Queries
from raftlog.node.applying.table_watch import TableWatch
from raftlog.node.hash_seeds import AWAITS_RESTART
from raftlog.node.reporting.conditions import NOTICE_SPAN, Condition, Notice, Problem
from raftlog.transport.peer.connection_log import ERROR, WARNING, OnEvent
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, FailpointError, Failpoints
from raftlog.util.first_run import current_first_run, first_run, observer, show
from raftlog.util.log_events import LogEvent
from raftlog.util.tracebacks import describe_with_line, traceback_lines

APPLY_SLICE: Micros = 4_000
"""How long applying may block the event loop at a time."""
OVERRUN_TIMEOUT: Final[Micros] = 1_000_000
"""How long requests wait for a running command or query before they are rejected."""
_LONG_CALL_MEMORY: Final[Micros] = 10_000_000
"""How long the end of a long command makes the next one count as ordinary work (`ApplyQueue.seems_stuck`)."""
REBUILD_DELAY: Micros = 5_000_000
"""The delay between a failure to apply and rebuilding the state from the log."""
_DISK_REMEDY = "; free some space, or repair the disk: it is tried again"
RECENT_ENTRIES: Final = 30
"""How many of the last applied entries keep their results, for the console."""


class Applied(msgspec.Struct, frozen=True):
    """The outcome of applying one entry."""

    entry: Entry
    results: Sequence[Result]
    replies: Sequence[Result]
    """The results for the callers of the entry's commands, which may explain a fault. Replicas never compare these."""
    digest: int
    """The running digest after the entry."""
    has_fault: bool
    """Whether the entry raised an undeclared exception, which other replicas may not have raised."""
    emitted: Sequence[Emitted]
    emitted_size: int
    level: int
    """The feature level in force after the entry."""
    state: AttributeDigest | None
    """The digest of the state after the entry, if `ApplyQueue.digested` asks for it."""


class _Slice:
    """One time slice of applying that has started, and whose outcome the event loop has not collected yet."""

    __slots__ = ("applied_entries", "begun_at", "defect", "discarded", "ended", "start_position", "stop")

    def __init__(self, before: Position, begun_at: Micros) -> None:
        self.start_position = before
        """The state's position when the slice started."""
        self.begun_at = begun_at
        self.applied_entries: list[Applied] = []
        self.stop: ApplyStopped | None = None
        """The failure that forces the state to be discarded, if any."""
        self.defect: BaseException | None = None
        """An unexpected exception in raftlog itself, to be re-raised on the event loop."""
        self.ended = False
        self.discarded = False
        """The slice was interrupted because its state is being replaced, and its thread has yet to notice."""


class ApplyQueue:
    """Applies the committed entries of one group.

    A `Runner` executes commands in time slices, and the event loop waits a few milliseconds for each slice. If a
    slice takes longer, the node continues concurrently: it votes, leads, and answers requests that need no state.

    Invariants:
    - `target_index` never decreases.
    - Entries are applied in order, each once per state.
    - A state with a half-applied command, or older than a state served before, is not served (`Standing`).
    - While a slice is `running`, nothing else touches the state. That includes a discarded slice, so installing a
      new state must `wait_until_idle`.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        group: GroupId,
        clock: Clock,
        on_event: OnEvent,
        runner: Runner,
        failpoints: Failpoints = INERT,
        *,
        versions: Versions | None = None,
        skipped: Sequence[CommandId] = (),
        folder: Path | None = None,
        code: Code | None = None,
        explains_faults: bool = False,
    ) -> None:
        """Without `code`, the identity of the class, entries of any code are applied."""
        self._clock = clock
        self._failpoints = failpoints
        self._on_event = on_event
        self._runner = runner
        self.target_index: Index = 0
        """The index up to which entries may be applied."""
        self._entries: list[Entry] = []
        """The entries that wait to be applied, in reverse order."""
        self._current_entry: Entry | None = None
        self._slice: _Slice | None = None
        self.on_late: Callable[[], object] = lambda: None
        """Called on the event loop when a slice or query ends after the event loop stopped waiting for it."""
        self._last_long_call: tuple[Micros, Micros] = 0, 0
        """When the last command that ran for `OVERRUN_TIMEOUT` or longer began and ended."""
        self._retry_at: Micros | None = None
        self._stop: ApplyStopped | None = None
        """The failure that stopped applying, until the state is rebuilt."""
        self._disk_stop: tuple[Index, str] = 0, ""
        """The entry at which the disk last failed, and the failure, which explains the rebuild up to that entry."""
        self.verify: Callable[[Sequence[Applied]], int] = len
        """Returns how many of a slice's entries may be published, and calls `halt` if that is not all of them."""
        self.digested: set[Index] = set()
        """The indexes after which to digest the state for `verify`."""
        self._halt_reason = ""
        self.is_frozen = False
        """Whether no further entry is begun, because the node stops and its last snapshot must cover all results."""
        self.unreadable_index: Index | None = None
        """The index of an unreadable entry. Nothing more is applied until the entry is readable."""
        self.max_applied: Index = 0
        """The highest index that any state in this process has reached."""
        self._awaited: Index | None = None
        """The index of the snapshot that is being restored. Nothing is applied until its state is installed."""
        self.refused: OtherCode | ReplayDiffers | None = None
        """Why the applier has refused the next entry, until the replica reacts."""
        self._followed: Index | None = None
        """On a standby, the index up to which a helper has applied the entries; otherwise None."""
        self._taken: Index = 0
        """On a standby, the last index that `take_entries` has returned."""
        self.restore_error = ""
        """The reason why this node cannot restore its snapshot; empty if there is no such problem."""
        self.restore_delay_reason = ""
        """The reason why restoring the awaited snapshot is delayed; empty if it is not."""
        self.recent_results: deque[tuple[Index, Sequence[Result]]] = deque(maxlen=RECENT_ENTRIES)
        """The results of the last applied entries, oldest first."""
        self.led_term: Term = 0
        """The last term in which this process has led. The entries of that term have their first run here."""
        self.reports = CommandReports(on_event, explains_faults=explains_faults, clock=clock.monotonic)
        self.applier = Applier(
            make,
            group=group,
            clock=clock.monotonic,
            on_slow=self.reports.report_slow,
            on_fault=self._report_fault,
            versions=versions,
            skipped=skipped,
            folder=folder,
            code=code,
            checks_code=code is not None,
        )
        self.applier.queries.explains_faults = explains_faults
        self.applier.cache_costs.on_warning = lambda text: on_event(text, WARNING)
        self.table_watch = TableWatch(self.applier, clock)
        self._work_ended = asyncio.Event()
        self.queries = Queries(self.applier, runner, clock, self._report_late_end, self._on_query_abandoned)
        self.events: EventStream | None = None
        """The stream for the state machine's events; None if the state machine emits none."""

    @property
    def origin(self) -> Origin:
        """The history of the code that produced the state; `UNKNOWN_ORIGIN` while a snapshot is being restored."""
        return UNKNOWN_ORIGIN if self._awaited is not None else self.applier.gate.origin

    @property
    def is_standby(self) -> bool:
        """Whether entries go to a standby's helper instead of the applier."""
        return self._followed is not None

    @property
    def awaits_state(self) -> bool:
        """Whether a snapshot's state is about to replace the current state."""
        return self._awaited is not None

    @property
    def applied(self) -> Index:
        """The index of the last entry whose results the event loop has collected."""
        if self._followed is not None:
            return self._followed
        return self.applier.applied.index if self._slice is None else self._slice.start_position.index - 1

    @property
    def position(self) -> Position:
        """The position of the state that queries see, or last saw if a slice is running."""
        if self._followed is not None:
            return Position(self._followed + 1)
        return self.applier.position if self._slice is None else self._slice.start_position

    @property
    def running(self) -> bool:
        """Whether a query is running, or a slice that `step` has not collected. If so, do not touch the state."""
        return self._slice is not None or self.queries.running is not None

    @property
    def next(self) -> Index:
        """The index of the next entry to pass to `add_entries`."""
        if self._followed is not None:
            return (self._entries[0].index if self._entries else self._taken) + 1
        last_index = (
            self._current_entry.index if self._current_entry is not None else self.applier.applied.index
        )
        return (self._entries[0].index if self._entries else last_index) + 1

    @property
    def needs_entries(self) -> bool:
        """Whether the queue is empty and ready for more committed entries."""
        if (
            self._slice is not None
            or self._entries
            or self._current_entry is not None
            or self._awaited is not None
        ):
            return False
        last = self.applier.applied.index if self._followed is None else self._taken
        return last < self.target_index and not self.stopped and self.refused is None

    @property
    def busy(self) -> bool:
        """Whether `step` has something to do now."""
        if self._slice is not None:
            return self._slice.ended
        if self.queries.running is not None or self._followed is not None:
            return False
        return self._has_work and not self.stopped

    @property
    def _has_work(self) -> bool:
        if self._current_entry is not None:
            return True
        return bool(self._entries) and not (self.is_frozen or self.applier.lacks_hash_seed)

    @property
    def lacks_hash_seed(self) -> bool:
        """Whether the node must restart with the cluster's hash seed before it applies another entry."""
        return self.applier.lacks_hash_seed and self._awaited is None and self._followed is None

    @property
    def stopped(self) -> bool:
        """Whether applying has failed, or waits for a restart."""
        return self.has_failed or self.lacks_hash_seed

    @property
    def has_failed(self) -> bool:
        """Whether applying has stopped at an unreadable entry, a failed command, an unusable snapshot or a halt."""
        if self._halt_reason:
            return True
        return self.unreadable_index is not None or self._retry_at is not None or bool(self.restore_error)

    @property
    def needs_rebuild(self) -> bool:
        """Whether `stop_if_tables_failed` or `retry` will have work, so that even an idle replica needs full runs."""
        return self._retry_at is not None or self._has_failed_tables

    @property
    def _has_failed_tables(self) -> bool:
        return bool(self.table_watch.state.failure) and not (
            self.stopped or self.awaits_state or self.is_standby
        )

    def overruns(self, now: Micros) -> bool:
        """Return whether a command or query has been running for `OVERRUN_TIMEOUT` or longer."""
        running = self._slice if self._slice is not None and not self._slice.ended else self.queries.running
        return running is not None and now >= running.begun_at + OVERRUN_TIMEOUT

    def seems_stuck(self, now: Micros) -> bool:
        """Return whether queries should be rejected, instead of waiting for the running command or query.

        In a series of long commands a retry never hits the gap between two commands, so queries wait for that gap.
        """
        began, ended = self._last_long_call
        if self._slice is not None and self._slice.begun_at < ended + _LONG_CALL_MEMORY:
            now -= 3 * (ended - began)
        return self.overruns(now)

    @property
    def problem(self) -> str | None:
        """A sentence that says why no entries can be applied now; None if applying works."""
        if self._halt_reason:
            return self._halt_reason
        if self.unreadable_index is not None:
            return f"applying has stopped: entry {self.unreadable_index} cannot be read"
        if self.restore_error:
            return f"the state cannot be restored: {self.restore_error}"
        if self.lacks_hash_seed:
            return AWAITS_RESTART
        if self.running and self.overruns(self._clock.monotonic()) and (running := self.applier.running_text):
            if observer.stopped_at:
                return f"{running} waits in the debugger, at the breakpoint in {observer.stopped_at}"
            text = f"{running} is still running, and everything waits for it"
            if self._slice is not None and self._slice.discarded:
                return f"{text}; it has ignored an interruption: if it never ends, restart this node"
            current_call = self.applier.running
            can_be_skipped = current_call is not None and current_call.is_command
            return f"{text}; if it never ends, see `raftlog skip --help`" if can_be_skipped else text
        if self._stop is not None and isinstance(self._stop.cause, LocalFailure):
            return with_disk_remedy(self._stop, _DISK_REMEDY)
        if self._stop is not None:
            return f"{self._stop}; it is tried again, and if no node gets past it, see `raftlog skip --help`"
        index, failure = self._disk_stop
        if max(self.applied, self.max_applied) < index and not self.restore_delay_reason:
            return with_disk_remedy(failure, _DISK_REMEDY)
        return self.restore_delay_reason or None

    def conditions(self) -> Iterator[Condition]:
        if (problem := self.problem) and problem != AWAITS_RESTART:  # the node reports its restart
            yield Condition(Problem.NOT_APPLYING, problem)
        if (failed := self.applier.migrations.failed) is not None:
            serves = f"version {type(self.applier.machine).version} of the class serves the unmigrated state"
            remedy = f"correct it, and start all nodes with version {failed.version + 1}"
            if self.applier.gate.deployment is not None and self.applier.gate.deployment.code.id:
                remedy = "correct it, and deploy again"
            if self.applier.migrations.awaits_timers:
                remedy = "the migration runs by itself once no such timer is pending"
            yield Condition(Problem.MIGRATION_FAILED, f"{failed}; {serves}: {remedy} ({MIGRATION_MANUAL})")
        if warning := self.reports.session_cleanup_warning:
            yield Condition(Problem.SESSIONS_UNRELEASED, warning)
        if (timer := self.reports.failed_timer) and self._clock.monotonic() < timer[0] + NOTICE_SPAN:
            yield Condition(
                Notice.TIMER_FAILED,
                f"a timer has failed, and is not run again: {timer[1]}. See the node's log, and set the timer again",
            )
        if stuck := self.queries.problem:
            yield Condition(Problem.QUERIES_ABANDONED, stuck)
        for warning in self.applier.cache_costs.warnings():
            yield Condition(Notice.COSTLY_CACHE, warning)

    @property
    def has_stopped_intact(self) -> bool:
        """Whether the disk has stopped applying, and the user's state is exactly that after the entry `applied`."""
        stop = self._stop
        if stop is None or stop is not self.applier.stopped or stop.ordinal:
            return False
        return isinstance(stop.cause, LocalFailure) and stop.cause.is_rolled_back

    @property
    def is_between_entries(self) -> bool:
        """Whether no entry is half applied, so that the state may be captured."""
        return not self.running and self._current_entry is None

    def close(self) -> None:
        """Interrupt the running command or query, and answer all pending queries with an error."""
        self._runner.close()
        self._interrupt()
        self.queries.fail_running()
        self.queries.reject_waiting()

    async def wait_until_idle(self, seconds: float | None = None) -> None:
        """Wait until an interrupted command or query has ended or was abandoned, but no longer than `seconds`."""
        if self.running:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    while self.running:
                        self._work_ended.clear()
                        await self._work_ended.wait()

    def release(self) -> None:
        """Free the state after `close`. A replica has reference cycles, which a node's frozen heap never collects."""
        self.events = None
        self.recent_results.clear()
        if self.running:
            self.on_late = self.release
        else:
            self._reset()

    def _interrupt(self) -> None:
        """Interrupt the work on a state that is about to be replaced, and drop the queued entries."""
        self.queries.cancel_running()
        if self._slice is not None and not self._slice.discarded:
            self._slice.discarded = True
            if self._slice.ended or self._runner.interrupt():
                self._slice = None
        self._entries.clear()
        self._current_entry = self.refused = None

    def stand_by(self, index: Index) -> None:
        """Give up the state, and keep the entries after `index` for `take_entries`, until a state is awaited."""
        self._interrupt()
        self._awaited, self.restore_error, self.restore_delay_reason = None, "", ""
        self._followed = self._taken = index
        if self.applier.applied.index and not self.running:
            self._reset()
        if self.events is not None:
            self.events.reset_to(index)

    def take_entries(self, up_to: Index | None = None) -> list[Entry]:
        """Remove and return the queued entries of a standby."""
        entries: list[Entry] = []
        while self._entries and not self.stopped and (up_to is None or self._entries[-1].index <= up_to):
            entries.append(self._entries.pop())
            self._taken = entries[-1].index
        return entries

    def on_followed(self, index: Index) -> None:
        """Note an entry that a standby's helper has applied."""
        self._followed = index

    def await_state(self, index: Index) -> None:
        """Drop the queued entries, and stop applying until the snapshot state at `index` is installed."""
        self._interrupt()
        self._awaited, self._followed = index, None
        self.restore_error = self.restore_delay_reason = ""
        if self.unreadable_index is not None and self.unreadable_index <= index:
            self.unreadable_index = None
        self.max_applied = max(self.max_applied, index)
        self.target_index = max(self.target_index, index)

    def discard_tables(self) -> None:
        """Make space on the disk for the awaited state. An initial state stays, because it may be used again."""
        if self.awaits_state and self.applier.applied.index and not self.running:
            access_to(self.applier.machine).release()

    def install_state(self, index: Index, rebuilt: RestoredState) -> bool:
        """Install a state restored from a snapshot. Return False if a different snapshot is awaited by now."""
        if index != self._awaited:
            return False
        assert not self.running, "cannot replace the state while a command or query runs"
        self._awaited = None
        self.restore_delay_reason = ""
        self.applier.install(rebuilt)
        self.table_watch.follow_state()
        if self.events is not None:
            self.events.reset_to(index)
        return True

    def restart_from_empty(self) -> None:
        """Reset to the state machine's initial state, in order to replay the log from its first entry."""
        self._interrupt()
        self._awaited = self._followed = None
        if self.running:
            self._retry_at = self._clock.monotonic()  # `retry` resets the state once nothing runs
            return
        if self.applier.applied.index:
            self._reset()
        if self.events is not None:
            self.events.reset_to(0)

    def on_restore_refused(self, reason: str) -> None:
        """Stop applying until another snapshot arrives, because the awaited snapshot cannot be restored."""
        self.restore_error = reason

    def halt(self, reason: str) -> None:
        """Stop applying and serving, because the state is not the one that was acknowledged."""
        self._interrupt()
        self._halt_reason = reason

    def resume(self, *, rebuild: bool) -> None:
        """End a halt. Either a snapshot's state is awaited, or the state must be rebuilt."""
        self._halt_reason = ""
        if rebuild:
            self.request_rebuild("an operator has accepted its difference")

    def on_entry_lost(self, index: Index) -> None:
        """Stop applying, because the entry at `index` is unreadable."""
        self.unreadable_index = index

    def on_entry_readable(self, index: Index) -> None:
        """Resume applying, if the entry at `index` was the unreadable entry."""
        if self.unreadable_index == index:
            self.unreadable_index = None

    def add_entries(self, entries: Sequence[Entry]) -> None:
        """Queue consecutive entries, which must start at the index `next`."""
        assert entries[0].index == self.next, f"fed {entries[0].id} where {self.next} is next"
        self._entries[:0] = reversed(entries)

    def step(
        self, deadline: Micros, commands_of: Callable[[Entry], Sequence[Command] | None]
    ) -> Sequence[Applied]:
        """Apply entries for one time slice, until `deadline`, and return the completed entries.

        If a command takes longer, the queue stays `running`, and a later call returns the slice's entries. After an
        `ApplyStopped` the queue is `stopped`, and `retry` rebuilds the state from the log.
        """
        if self._slice is None:
            self._slice = new_slice = _Slice(self.applier.position, self._clock.monotonic())
            work = partial(self._work, new_slice, deadline, commands_of)
            new_slice.ended = self._runner.run(work, partial(self._on_late_end, new_slice))
        if not self._slice.ended:
            return ()
        # The slice has ended, so the event loop owns the state again and can publish the outcome.
        ended_slice, self._slice = self._slice, None
        if ended_slice.defect is not None:
            raise ended_slice.defect
        self.table_watch.follow_state()
        if ended_slice.applied_entries:
            del ended_slice.applied_entries[self.verify(ended_slice.applied_entries) :]
        if self.reports.faults:
            self.reports.forget_faults(self.applier.applied.index)
        for applied in ended_slice.applied_entries:
            self.recent_results.append((applied.entry.index, applied.replies))
            if self.events is not None:
                self.events.add_events(applied.entry.index, applied.emitted, applied.emitted_size)
        if ended_slice.applied_entries:
            self.max_applied = max(self.max_applied, ended_slice.applied_entries[-1].entry.index)
        if isinstance(ended_slice.stop, OtherCode | ReplayDiffers) and not self._halt_reason:
            self._interrupt()
            self.refused = ended_slice.stop
        elif ended_slice.stop is not None and not self._halt_reason:
            self._stop_applying(ended_slice.stop)
        return ended_slice.applied_entries

    def _on_late_end(self, slice: _Slice) -> None:
        slice.ended = True
        if slice.discarded:
            self._slice = self._current_entry = None
        elif (now := self._clock.monotonic()) >= slice.begun_at + OVERRUN_TIMEOUT:
            self._last_long_call = slice.begun_at, now
        self._report_late_end()

    def _report_fault(self, fault: FaultReport) -> None:
        # C code can turn an interruption into an error of its own: SQLite's authorizer gives "not authorized".
        if (slice := self._slice) is None or not slice.discarded:
            self.reports.report_fault(fault)

    def _report_late_end(self) -> None:
        self._work_ended.set()
        self.on_late()

    def _on_query_abandoned(self, method: str) -> None:
        self._on_event(
            f"query {method} is stuck: its caller gets a fault, and its thread is abandoned", ERROR
        )
        if not traits_of(type(self.applier.machine)).fits_in_memory and self._awaited is None:
            # The query still holds the database connection or an open file, so commands must not use them.
            self._schedule_rebuild("an abandoned query still uses its files")

    def _work(
        self, slice: _Slice, deadline: Micros, commands_of: Callable[[Entry], Sequence[Command] | None]
    ) -> None:
        """Apply entries on the state machine's thread until the deadline.

        Stop early after an entry that may have diverged from other replicas, has no commands, or has a checkpoint.
        The event loop must see the exact state after such an entry.
        """
        applier = self.applier
        try:
            while self._has_work:
                entry = self._current_entry or self._entries[-1]
                is_first = entry.term == self.led_term and entry.index > self.max_applied
                with first_run(is_first):
                    if self._current_entry is None:
                        if self._failpoints.armed:
                            self._check_failpoint(entry)
                        self._current_entry = self._entries.pop()
                        applier.begin(entry, commands_of(entry))
                    results = applier.advance(deadline)
                if results is None or slice.discarded:
                    return
                self._current_entry = None
                slice.applied_entries.append(
                    Applied(
                        entry,
                        results,
                        self.reports.results_for_callers(entry.index, results, applier.rolled_back),
                        applier.digest,
                        applier.has_fault,
                        applier.emitted,
                        applier.emitted_size,
                        applier.versions.level,
                        applier.run_isolated(digest_attributes, applier.machine)
                        if entry.index in self.digested
                        else None,
                    )
                )
                if (
                    entry.kind is not EntryKind.COMMANDS
                    or applier.may_have_diverged
                    or applier.is_at_checkpoint
                    or self._clock.monotonic() >= deadline
                ):
                    return
        except ApplyStopped as stop:
            slice.stop = stop
        except LocalFailure as failure:  # in a hook or a digest, outside any command
            slice.stop = ApplyStopped(applier.applied.index + 1, 0, "none", failure)
        except BaseException as defect:  # noqa: BLE001 - re-raised on the event loop
            slice.defect = defect

    def stop_if_tables_failed(self) -> None:
        """Stop applying and schedule a rebuild if a query or another thread has found a table's file unusable."""
        if self._has_failed_tables and not self.running:
            failure, position = LocalFailure(self.table_watch.state.failure), self.position
            self._stop_applying(ApplyStopped(position.index, position.ordinal, "none", failure))
            self._disk_stop = 0, ""  # no entry waits to be tried again

    def _stop_applying(self, stop: ApplyStopped) -> None:
        """Stop applying to a broken state, and schedule a rebuild."""
        self._entries.clear()
        self._current_entry = None
        self._stop = stop
        self._disk_stop = (stop.index, str(stop)) if isinstance(stop.cause, LocalFailure) else (0, "")
        delay = REBUILD_DELAY
        if self.table_watch.state.failure:
            if not self.table_watch.has_just_failed:
                delay = 0  # a new file cures damage
            self.table_watch.record_failure()
        self._retry_at = self._clock.monotonic() + delay
        fields = {"index": stop.index, "ordinal": stop.ordinal, "error": type(stop.cause).__name__}
        self._on_event(
            str(stop),
            {"kind": LogEvent.APPLY_STOPPED, **fields, "retry_in_seconds": delay // 1_000_000},
        )

    def _check_failpoint(self, entry: Entry) -> None:
        if self._failpoints.fails("applying.before_entry"):
            cause = FailpointError("injected at the failpoint applying.before_entry")
            raise ApplyStopped(entry.index, 0, "none", cause)

    def request_rebuild(self, reason: str) -> None:
        """Schedule a rebuild of the state from the log, unless applying has stopped or a snapshot is being restored."""
        if not self.stopped and self._awaited is None:
            self._schedule_rebuild(reason)

    def _schedule_rebuild(self, reason: str) -> None:
        self._interrupt()
        self._stop = ApplyStopped(self.applier.applied.index, 0, "none", RuntimeError(reason))
        self._retry_at = self._clock.monotonic()
        self._on_event(f"rebuilding the state from the log: {reason}", {})

    def retry(self, now: Micros) -> bool:
        """Reset the state if a rebuild is due, and return whether applying restarts from the initial state."""
        if self._retry_at is None or now < self._retry_at or self.running:
            return False
        if self._failpoints.armed:
            self._failpoints.hit_now("applying.before_rebuild")
        if not self._reset():
            return False
        self._retry_at = self._stop = None
        return True

    def _reset(self) -> bool:
        """Reset to the initial state. If resources are short, schedule a retry and return False."""
        access_to(self.applier.machine).release()
        try:
            self.applier.reset()
        except LocalFailure as failure:
            self._stop = ApplyStopped(0, 0, "the initial state", failure)
            self._retry_at = self._clock.monotonic() + REBUILD_DELAY
            return False
        self.table_watch.follow_state()
        return True


class CommandReports:
    """The `Applier`'s callbacks for commands that were slow, raised an exception, or emitted too many events."""

    def __init__(
        self, on_event: OnEvent, *, explains_faults: bool = False, clock: Callable[[], Micros] = lambda: 0
    ) -> None:
        self._clock = clock
        self.failed_timer: tuple[Micros, str] | None = None
        """When and how a timer's command last failed, except with a declared error."""
        self._on_event = on_event
        self._explains_faults = explains_faults
        self.session_cleanup_warning = ""
        """A warning that the state machine failed to clean up after a session; empty if that never happened."""
        self.faults: dict[tuple[Index, int], str] = {}
        """The exceptions of the commands in the current time slice, by index and ordinal."""
        self._explained: list[tuple[Index, int, Result]] = []
        """The replies that explain a fault, with index and ordinal, since the last call of `results_for_callers`."""

    def report_slow(self, slow: SlowCommand) -> None:
        subject = (
            f"command {slow.method}"
            if slow.count == 1
            else f"one or more of {slow.count} commands {slow.method}"
        )
        self._on_event(
            f"{subject} took {slow.took / 1000:.1f} ms and delayed all later calls",
            {"index": slow.index, "ordinal": slow.ordinal},
        )

    def report_fault(self, fault: FaultReport) -> None:
        if isinstance(fault.cause, DeclaredError):  # it may be intended, so it fails no test
            text = f"{fault.timer} has failed, and is not run again: {fault.method} raised {fault.cause}"
            self._on_event(text, {"index": fault.index, "ordinal": fault.ordinal, **WARNING})
            return
        if current_first_run() is not None:
            heading = f"{fault.method} failed{f' in {fault.timer}' if fault.timer else ''}:"
            show("\n".join([heading, *traceback_lines(fault.cause), ""]))
        cause = describe_with_line(fault.cause)
        description = f"{fault.method} raised {cause}"
        if fault.ordinal is not None:
            self.faults[fault.index, fault.ordinal] = cause
        fields: dict[str, object] = {"index": fault.index, "ordinal": fault.ordinal}
        if not fault.has_caller:
            fields |= {"kind": LogEvent.UNSEEN_FAULT}
        if fault.is_timer_held:  # `TimerSchedule` reports the problem for as long as it lasts
            self._on_event(f"{fault.timer} has failed, and is held: {description}", {**fields, **ERROR})
            return
        if fault.timer:
            self.failed_timer = (
                self._clock(),
                f"{fault.method} raised {type(fault.cause).__name__} at entry {fault.index}",
            )
            self._on_event(
                f"{fault.timer} has failed, and is not run again: {description}", {**fields, **ERROR}
            )
            return
        if not fault.has_caller:
            if fault.ordinal is not None:
                self.session_cleanup_warning = (
                    f"{description} at entry {fault.index}: a session's resources may leak; fix the method"
                )
            self._on_event(f"{description}, and nobody waits for the result", {**fields, **ERROR})
            return
        condition = "" if fault.ordinal is None else " if a majority has the same outcome"
        self._on_event(f"{description}; the caller gets machine_fault{condition}", {**fields, **ERROR})
        if fault.ordinal is None:
            return
        if isinstance(error := fault.cause, EmittedTooMuch):
            effect = NOTHING_CHANGED if fault.is_rolled_back else "; what it had changed before stands"
            reason = f"it emitted {error.size:,} bytes of events, and {error}{effect}"
            self._explained.append((fault.index, fault.ordinal, refusal(Kind.FAULT, reason)))
        elif self._explains_faults:
            self._explained.append((fault.index, fault.ordinal, fault.as_reply()))

    def forget_faults(self, applied: Index) -> None:
        """Drop the exceptions of the entries up to the index `applied`."""
        self.faults = {place: cause for place, cause in self.faults.items() if place[0] > applied}

    def results_for_callers(
        self, index: Index, results: Sequence[Result], rolled_back: Sequence[int]
    ) -> Sequence[Result]:
        """Return an entry's results, with the explanations of faults that callers may get."""
        if not (self._explained or rolled_back):
            return results
        explained, self._explained = self._explained, []
        replies = list(results)
        for ordinal in rolled_back:
            replies[ordinal] = ROLLED_BACK
        for entry_index, ordinal, reply in explained:
            if entry_index == index:
                replies[ordinal] = reply
        return replies
