"""`ReplayCheck`: stops a restarted replica from serving if its replay differs from the results that it has recorded.

A new release, Python, library, environment variable or data file can change what old commands do, on all nodes at
once. Comparing replicas cannot notice that, so each replica also compares itself with its own past.

Many commands return nothing, so a small state is digested too, in 1 % of the time. A query that changes a state that
raftlog cannot roll back would cause a false alarm: the digest ignores the default values of a `defaultdict`, and a node
that catches another such change stops recording states.

A halted node does not fetch a peer's snapshot to heal, because that would let a rolling upgrade go on until no node
behaves as before. It reports its record to the leader instead, which may have applied the entry only after the same
change.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from raftlog.core.deployment import Code, Deployment, Evidence
from raftlog.core.digests import Unreproduced
from raftlog.core.ids import EntryId, GroupId, Index, Term
from raftlog.core.persistent_state import Recovered
from raftlog.machine.applying.faults import ReplayDiffers
from raftlog.machine.applying.state_parts import AttributeDigest
from raftlog.machine.result import Kind
from raftlog.node.context import GroupContext
from raftlog.node.reporting.conditions import Condition, Notice, Problem
from raftlog.node.results import OLD_FAULT_TEXT, REPLAY_DIFFERS_TEXT
from raftlog.node.results.expected_results import (
    ExpectedResults,
    Mismatch,
    OtherHistory,
    deliberate_part,
    describe_changes,
    describe_fault,
    expected_of,
    record_of,
)
from raftlog.node.state.apply_queue import Applied, ApplyQueue
from raftlog.past.levels import RELEASE_0_4
from raftlog.storage.result_log import GroupRecords, Header, ResultRecord, StateRecord
from raftlog.transport.peer.connection_log import ERROR, OnEvent
from raftlog.util.log_events import LogEvent

_MAX_UNWITNESSED: Final = 64
"""The max number of entries whose digests are kept for `dispute`. Followers lag a leader's results by a few entries."""
_MAX_NOTICES: Final = 5
"""The max number of notices, which is also the number of files with dropped values that a node keeps."""
_MANUAL = "`raftlog docs troubleshooting#if-replay-differs`"


class ReplayCheck:
    """Records the outcome of each applied entry before anyone sees it, and compares every later replay with that.

    At a difference the replica *halts*: it serves and applies nothing until an operator accepts the
    difference. It still votes and stores entries.

    An earlier release has left no records. A fault in the replay of its entries may be original or new, so the
    replica stays behind its `LevelGate`, and takes no snapshot until an operator accepts the fault: the earlier release
    would start from that snapshot after a rollback. Backups and archives get exports meanwhile.

    Invariants: the records of an epoch describe one line of states; a state that a quorum has yet to confirm is not
    recorded; nothing is served until the replay has reached the last record in the log.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        queue: ApplyQueue,
        recovered: Recovered,
        on_event: OnEvent,
    ) -> None:
        self._log = context.wal.results
        self._group = group
        self._queue = queue
        self._applier = applier = queue.applier
        self._on_event = on_event
        self.is_enabled = self._log.is_enabled and context.level >= RELEASE_0_4
        self._surroundings = context.surroundings(applier.class_versions.newest)
        self.mismatch: Mismatch | None = None
        """The difference at which the replica has halted, if it has."""
        self._last_at_start = recovered.last
        self._term_at_start = recovered.runs[-1].term if recovered.runs else 0
        self._unwitnessed: dict[Index, tuple[Term, int, AttributeDigest | None]] = {}
        """The term and digests of the entries that were in the log at startup, but had no record."""
        self._unwitnessed_range = range(0)
        records = self._log.records_of(group)
        start = (recovered.snapshot or recovered.base.last).index
        is_new = not recovered.last  # although a replica of the group may have been here before
        if is_new or recovered.last + 1 == recovered.base.membership.membership.new_history_at:
            records.header = msgspec.structs.replace(
                records.header,
                first_code=None,
                first_environment=None,
                accepted_to=0,
                has_stopped=True,
                notices=(),
            )
        self._is_complete = records.header.has_stopped
        """Whether the replica is known to have shown no outcome after its snapshot and its records."""
        self._unexplained_to = None if self._is_complete else EntryId(self._term_at_start, recovered.last)
        """The end of the log after a run that may have shown outcomes whose records are lost."""
        self._header = header = records.header = msgspec.structs.replace(records.header, has_stopped=False)
        applier.gate.checks_digests_after = max(applier.gate.checks_digests_after, header.accepted_to)
        applier.gate.first_environment = header.first_environment
        self._records_at_start = msgspec.structs.replace(records, frames=[*records.frames])
        """A copy of the records for a standby's helper, until the node's own class has passed them."""
        self._differs_from_log: ReplayDiffers | None = None
        self._is_fetch_wanted = False
        self._expected = ExpectedResults(applier, GroupRecords(header), start)
        self._last: ResultRecord | None = None
        """The newest record. A rebuild in this process is compared with it."""
        self.last_state: tuple[Index, int] | None = None
        """The index and digest of the newest state that was recorded or has proved right."""
        self._recorded_states: Sequence[Index] = ()
        """The indexes of the digests of the state that were recorded before the start."""
        self._recorded_to = self.verify_to = 0
        """The end of the replay that the records cover. Those entries were applied, so they are committed."""
        self._unrecorded_after = max(start, header.trusted, 0 if header.fault else records.last.index)
        self._has_old_entries = self.is_enabled and self._unrecorded_after < recovered.last
        """Whether entries that an earlier release may have acknowledged are still to come."""
        self._checks_until = recovered.last
        if not self.is_enabled:
            return
        queue.verify = self._verify
        last = records.last
        term = next((run.term for run in reversed(recovered.runs) if run.first <= last.index), None)
        is_in_log = start < last.index <= recovered.last
        expected = expected_of(applier, records, start)
        if expected is None or is_new or recovered.fenced or (is_in_log and term != last.term):
            self._begin_epoch(start, fault="")
        else:
            self._expected = expected
            self._recorded_to, self._recorded_states = last.index, [*expected.states]
            self._checks_until = max(recovered.last, last.index, *self._expected.states)
            # A leader may have applied entries that its own disk has lost. Its log is then a prefix of those.
            self.verify_to = (
                min(last.index, recovered.last) if term == last.term and start < last.index else 0
            )
            self._header = deliberate_part(header, applier)
            self._write_header()
        queue.max_applied = self.verify_to
        first = max(start, self._recorded_to) + 1
        self._unwitnessed_range = range(first, min(first + _MAX_UNWITNESSED, recovered.last + 1))
        queue.digested = {*self._expected.states}
        self._on_progress(start)

    # -- what the replica may do

    @property
    def holds_level(self) -> bool:
        """Whether the feature level must not rise, because the operator may have to go back to an earlier release."""
        is_replaying = self._queue.applied < self.verify_to or self._has_old_entries
        return is_replaying or self.mismatch is not None or self.has_fault

    @property
    def holds_gate(self) -> bool:
        """Whether a majority must respect `holds_level` too. A standby's replay ends only with a deployment."""
        return self.holds_level and not self._queue.is_standby

    @property
    def has_fault(self) -> bool:
        """Whether a fault in an earlier release's entries waits to be accepted. Only exports are taken meanwhile."""
        return self.is_enabled and bool(self._header.fault)

    @property
    def warning(self) -> str:
        """The warning for operators while `has_fault`."""
        return (
            f"{self._header.fault}, and {OLD_FAULT_TEXT}. The node keeps "
            "its log and the feature level, and does not serve. If the command used to work, go back to that "
            f"release; if not, run `raftlog accept` ({_MANUAL})"
        )

    def conditions(self) -> Iterator[Condition]:
        if self.mismatch is not None:
            yield Condition(Problem.REPLAY_DIFFERS, self._queue.problem or self.mismatch.text)
        if self.has_fault:
            yield Condition(Problem.REPLAY_UNCONFIRMED, self.warning)
        for name, sentence in self._header.notices:
            yield Condition(Notice(name), f"{sentence}. `raftlog dismiss` ends this notice")

    @property
    def records_states(self) -> bool:
        """Whether digests of the state are worth recording."""
        return self.is_enabled and bool(self._header.sources) and not self._header.queries_write

    @property
    def queries_write(self) -> bool:
        """Whether a query of this class has changed the state."""
        return self.is_enabled and self._header.queries_write

    @property
    def epoch(self) -> int:
        """A number that changes when the records become void."""
        return self._header.epoch

    @property
    def first_code(self) -> Code | None:
        """The first code that the log has named, as far as this node remembers."""
        return self._header.first_code

    def expected_after(self, start: Index) -> ExpectedResults | None:
        """Return what a helper's replay after the index `start` must reproduce, if the records say anything."""
        records = self._records_at_start
        if not self.is_enabled or records.header.epoch != self._header.epoch:
            return None
        return expected_of(self._applier, msgspec.structs.replace(records, frames=[*records.frames]), start)

    def evidence(self, snapshot: Index) -> Evidence:
        """Return what the node knows of the acknowledged state, given the index of its newest snapshot."""
        states = () if self._header.queries_write else self._recorded_states
        return Evidence(
            max(snapshot, self._recorded_to),
            max(snapshot, *states, self.last_state[0] if self.last_state else 0),
            is_complete=self._is_complete,
        )

    def snapshot_that_helps(self, in_force: Deployment | None, *, has_diverged: bool) -> Index:
        """Return the min index of a peer's snapshot that ends a halt at the log's digests, or 0 if none does.

        A node with other surroundings would only differ again, unless the cluster has moved on since. But a
        replica that `has_diverged` after a correct replay is repaired like any other.
        """
        if (error := self._differs_from_log) is None:
            return 0
        if in_force is not None and in_force.since > error.marked.index:
            index = in_force.since
        else:
            index = error.index if has_diverged or error.surroundings == self._surroundings else 0
        self._is_fetch_wanted = index > 0
        return index

    # -- recording

    def on_code_named(self, code: Code) -> None:
        """Note that the log has named its code."""
        if self._header.first_code is None:
            self._keep(first_code=code)
        if self._header.first_environment is None and code.environment is not None:
            self._keep(first_environment=code)

    def on_stop_snapshot(self, index: Index) -> None:
        """Note that a snapshot at `index` is due only to the stop."""
        self._keep(stop_snapshot=index)

    def on_clean_stop(self) -> None:
        """Note that the replica has a snapshot of all that it has applied, and applies no more.

        That says nothing about an earlier run that ended abruptly, unless this run has got further.
        """
        self._is_complete = self._unexplained_to is None or self._applier.applied > self._unexplained_to

    def close(self) -> None:
        """Tell the next start whether anything may be missing. The node stops without an error."""
        if self._is_complete and self._applier.gate.code.id:
            self._keep(has_stopped=True)

    def add_notice(self, name: Notice, sentence: str) -> None:
        """Show a notice, also after restarts, until an operator dismisses it."""
        self._keep(notices=(*self._header.notices, (name.value, sentence))[-_MAX_NOTICES:])

    def dismiss_notices(self) -> list[str]:
        """End all notices, and return their sentences."""
        if notices := self._header.notices:
            self._keep(notices=())
        return [sentence for _, sentence in notices]

    def _keep(self, **changes: object) -> None:
        self._header = msgspec.structs.replace(self._header, **changes)
        if self.is_enabled:
            self._write_header()

    def record(self, entries: Sequence[Applied]) -> None:
        """Record applied entries. Call this before their results are sent, but only once the state is confirmed."""
        self._is_complete = False
        if self.is_enabled and entries[-1].entry.index > self._recorded_to:
            records = [
                record_of(
                    applied.entry, applied.results, applied.digest, is_ready_made=not self._header.sources
                )
                for applied in entries
                if applied.entry.index > self._recorded_to
            ]
            self._log.write_entries(self._group, records)
            self._last = records[-1]
            self._recorded_to = self._last.index

    def record_state(self, index: Index, digest: AttributeDigest) -> None:
        """Record the digest of the state machine's attributes after the entry at `index`."""
        code, self.last_state = self._applier.gate.origin.code, (index, digest.digest)
        self._log.write_state(StateRecord(self._group, index, code, digest.digest, digest.size))

    def stop_recording_states(self) -> None:
        """Void the digests of the state, because a query has changed the state."""
        self.last_state = None
        self._write_header(queries_write=True)

    def may_fetch(self) -> bool:
        """Return whether a peer's snapshot may replace the state. That must neither end a halt nor skip the check."""
        if self.mismatch is not None:
            return self._differs_from_log is not None and self._is_fetch_wanted
        return self._queue.applied >= self.verify_to or self._queue.stopped or self._queue.is_standby

    def before_fetch(self, index: Index) -> None:
        """Note that the snapshot at `index` is about to be fetched.

        A start that finds this snapshot must not compare its replay with the records of the state that it replaces.
        """
        if index < self._recorded_to:
            self._write_header(is_fetching=True)

    def after_fetch(self) -> None:
        """Note that no snapshot is being fetched."""
        if self.is_enabled and self._header.is_fetching:
            self._write_header(is_fetching=False)

    def on_install(self, index: Index) -> None:
        """Begin new records, because a peer's snapshot at `index` replaces the state."""
        if self.is_enabled:
            self._begin_epoch(index, fault="")
            self._on_progress(index)
            self.mismatch = self._differs_from_log = None
            self._queue.resume(rebuild=False)

    def _begin_epoch(self, since: Index, **changes: object) -> None:
        self._expect_nothing()
        self._unwitnessed, self._unwitnessed_range = {}, range(0)
        self._last, self.last_state, self._recorded_states = None, None, ()
        self._recorded_to = self.verify_to = 0
        self._header = deliberate_part(self._header, self._applier)
        self._write_header(
            **{
                "epoch": self._log.new_epoch(),
                "since": since,
                "surroundings": self._surroundings,
                "trusted": self._unrecorded_after,
                "queries_write": False,
                "is_fetching": False,
                **changes,
            }
        )

    def _expect_nothing(self) -> None:
        self._expected = ExpectedResults(self._applier, GroupRecords(self._header), 0)
        self._queue.digested = set()

    def _write_header(self, **changes: object) -> None:
        self._header = msgspec.structs.replace(self._header, **changes)
        self._log.write_header(self._header)

    # -- checking

    def _verify(self, entries: Sequence[Applied]) -> int:
        """Return how many of the entries of a time slice are as recorded. Halt if that is not all of them."""
        if entries[0].entry.index > max(self._checks_until, self._recorded_to):
            self._has_old_entries = False  # a helper may have applied those
            return len(entries)
        if entries[0].entry.index <= self._header.since:  # the newest snapshot was damaged
            self._begin_epoch(entries[0].entry.index - 1)
        for count, applied in enumerate(entries):
            mismatch = self._compare(applied)
            if (
                mismatch is not None
                and self._header.fault
                and applied.entry.index == self._header.fault_index
            ):
                # The operator has fixed the cause. It was the recorded replay that differed.
                self._begin_epoch(self._header.since, fault="")
            elif mismatch is not None:
                self._halt(mismatch)
                return count
            if applied.state is not None:
                self.last_state = applied.entry.index, applied.state.digest
            if self._has_old_entries:
                self._check_old_entry(applied)
            if applied.entry.index in self._unwitnessed_range:
                self._unwitnessed[applied.entry.index] = applied.entry.term, applied.digest, applied.state
        self._on_progress(entries[-1].entry.index)
        return len(entries)

    def _compare(self, applied: Applied) -> Mismatch | None:
        entry, faults = applied.entry, self._queue.reports.faults
        if self._last is not None and self._last.index == entry.index and self._last.digest != applied.digest:
            text = f"one of the entries up to {entry.index} now has another outcome"
            return Mismatch(Unreproduced(entry.index, self._last.digest), text)
        try:
            return self._expected.compare(entry, applied.results, applied.digest, applied.state, faults)
        except OtherHistory:
            self._begin_epoch(entry.index - 1)
            return None

    def _check_old_entry(self, applied: Applied) -> None:
        entry = applied.entry
        if entry.term > self._term_at_start or applied.level >= RELEASE_0_4:
            self._has_old_entries = False
        elif self._unrecorded_after < entry.index <= self._last_at_start and not self._header.fault:
            kinds = [result.kind for result in applied.results]
            if Kind.FAULT in kinds:
                faults = self._queue.reports.faults
                fault = describe_fault(self._applier, entry, kinds.index(Kind.FAULT), faults)
                self._write_header(fault=fault, fault_index=entry.index)
                self._on_event(self.warning, {"kind": LogEvent.OLD_FAULT, **ERROR})

    def _on_progress(self, index: Index) -> None:
        if index >= self._last_at_start:
            self._has_old_entries = False
        if index >= self.verify_to and self._header.surroundings != self._surroundings:
            self._write_header(surroundings=self._surroundings)
        if index >= self._checks_until:
            self._expect_nothing()
            if index > self._records_at_start.last.index:
                self._records_at_start = GroupRecords(Header(self._group))

    def digest_unwitnessed_states(self) -> None:
        """Also keep the digests of the state for `dispute`. Only for a small state."""
        self._queue.digested.update(self._unwitnessed_range)

    def dispute(self, recorded: Unreproduced) -> None:
        """Halt if another replica's record contradicts an entry that this replica first applied after its restart.

        When all nodes are killed at once, only the leader may have applied the last entries.
        """
        index = recorded.index
        if index not in self._unwitnessed:
            return
        term, digest, state = self._unwitnessed[index]
        own = (state and state.digest) if recorded.is_state else digest
        if own is None or own == recorded.digest:
            return
        # Adopt the other replica's record, so that a restart halts too, unless the change was undone.
        self._begin_epoch(self._header.since, surroundings={})
        if recorded.is_state:
            self.record_state(index, AttributeDigest(recorded.digest, 0))
        digest = digest if recorded.is_state else recorded.digest
        self._log.write_entries(self._group, [ResultRecord(index, term, digest, b"")])
        self._halt(
            Mismatch(recorded, f"entry {index} has another outcome than on the node that applied it first")
        )

    def on_log_differs(self, error: ReplayDiffers) -> None:
        """Halt, because the state does not have the digests that the log holds."""
        self._differs_from_log, self._is_fetch_wanted = error, False
        marked = error.marked
        self._halt(Mismatch(Unreproduced(marked.index, marked.results or 0), str(error)), error.surroundings)

    def describe_changes(self, before: Mapping[str, str] | None = None) -> str:
        """Say how the surroundings differ from `before`, by default those of the records. Return "" if unknown."""
        before = before or self._header.surroundings
        return describe_changes(before, self._surroundings) if before else ""

    def _halt(self, mismatch: Mismatch, before: Mapping[str, str] | None = None) -> None:
        self.mismatch = mismatch
        changes = f"{text}. " if (text := self.describe_changes(before)) else ""
        reason = (
            f"{REPLAY_DIFFERS_TEXT}, so this node does not serve: {mismatch.text}. {changes}"
            f"Undo the change and restart the node, or accept the new outcome with `raftlog accept` ({_MANUAL})"
        )
        self._queue.halt(reason)
        self._on_event(reason, {"kind": LogEvent.REPLAY_DIFFERS, **ERROR})

    def accept(self, start: Index, last: Index = 0) -> list[str]:
        """Accept the difference and the fault, if any, and return their descriptions.

        After a halt, the state is rebuilt from the snapshot at the index `start`, and may differ from the digests
        that the log holds up to the index `last`.
        """
        accepted = [text for text in (self.mismatch and self.mismatch.text, self._header.fault) if text]
        # Other replicas may be halted for a moment longer.
        self._unwitnessed, self._unwitnessed_range = {}, range(0)
        if accepted:
            self._has_old_entries, self._unrecorded_after = False, self._last_at_start
            self._write_header(fault="", trusted=self._last_at_start)
        if self.mismatch is not None:
            self.mismatch = self._differs_from_log = None
            self._applier.gate.checks_digests_after = max(self._applier.gate.checks_digests_after, last)
            self._begin_epoch(start, accepted_to=last)
            self._queue.resume(rebuild=True)
        return accepted
