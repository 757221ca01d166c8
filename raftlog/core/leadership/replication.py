"""The leader's log replication: which entries each follower is sent, and when it is offered a snapshot instead.

`Replication` builds the messages, within the flow control of each follower's `Progress`. `ThriftyReplication`
batches the messages to followers that the quorum does not need. The commit rule is in `Leader._advance_commit`.
"""

from collections.abc import Callable, Mapping

from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, Micros, NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.message import AppendRequest, SnapshotOffer
from raftlog.core.ready import LoadEntries, Missing, PeerImpaired
from raftlog.core.state import State


class ThriftyReplication:
    """Thrifty replication: under load, only the fastest quorum receives each entry at once.

    A message costs far more than an extra entry in a message. So the other followers are *spared* for a *pause* of
    a fifth of a heartbeat interval, and then receive everything in one batch. To them this looks like network
    delay, which is always safe in Raft. If a follower in the quorum stalls, requests wait for at most one pause,
    and a spared follower takes its place.

    A spared follower may lack the last writes. It then cannot win an election, and has less to offer as the only
    survivor of a lost quorum. Its subscribers and local reads lag too: followers apply entries once per pause unless a
    read is waiting, and apply the end of a burst with the next heartbeat.

    Invariants: a pause begins right after a message to all followers; the leader and the unspared followers form a
    quorum of the membership in force when they were chosen.
    """

    def __init__(self, state: State, progress: Mapping[NodeId, Progress]) -> None:
        self._state = state
        self._progress = progress
        self.spared: frozenset[NodeId] = frozenset()
        self.until: Micros | None = None
        """The end of the current pause, or None if there is no pause."""
        self.sent_to_all: Index = state.log.last.index
        """The last index when the latest pause began. A follower that is further behind gets entries without delay."""
        self.missed_round = False
        """Whether a heartbeat round for reads skipped the followers outside the fastest quorum."""

    def spares(self, peer: NodeId) -> bool:
        """Return whether new entries are currently withheld from this follower."""
        if self.until is None or peer not in self.spared:
            return False
        return self._state.now < self.until and self._progress[peer].next_index > self.sent_to_all

    def begin_pause(self) -> None:
        """Start a pause in which only the fastest quorum gets new entries. Called after sending to all followers."""
        self.sent_to_all, self.missed_round = self._state.log.last.index, False
        if self._state.settings.thrifty:
            self.choose_spared()
        if self.spared:
            self.until = self._state.now + self._state.settings.pause

    def expire_pause(self) -> None:
        """End the batching delay now, because a read or a transfer waits for a follower outside the fastest quorum."""
        if self.until is not None:
            self.until = min(self.until, self._state.now)

    def end_pause(self) -> bool:
        """End the pause if it has expired, and return whether it ended."""
        if self.until is None or self._state.now < self.until:
            return False
        self.until = None
        return True

    def choose_spared(self) -> None:
        """Spare all followers outside the quorum with the highest match indexes. On a tie, keep the current choice."""
        quorum, progress = self._state.membership.quorum, self._progress
        needed = {self._state.node}
        for peer in sorted(progress.keys() & quorum.voters, key=self._speed, reverse=True):
            if quorum.agrees(needed.__contains__):
                break
            needed.add(peer)
        self.spared = frozenset(progress.keys() - needed)

    def _speed(self, peer: NodeId) -> tuple[Index, int, bool, NodeId]:
        progress = self._progress[peer]
        return progress.match_index, progress.acked_round, peer not in self.spared, peer


class Replication:
    """Sends followers the entries that they lack, as far as flow control allows.

    Invariant: entries are sent with the id of the preceding entry, which must still be in the log or be its base.
    """

    def __init__(
        self,
        state: State,
        progress: Mapping[NodeId, Progress],
        thrift: ThriftyReplication,
        last_round: Callable[[], int],
        first_of_term: Callable[[], Index],
    ) -> None:
        """Set up replication. `last_round` returns the newest heartbeat round, `first_of_term` the no-op's index."""
        self._state = state
        self._progress = progress
        self._thrift = thrift
        self._last_round = last_round
        self._first_of_term = first_of_term

    @property
    def can_send(self) -> bool:
        """Whether a follower can be sent entries."""
        # Hot path: called about ten times per write, usually with nothing to send.
        last = self._state.log.last.index
        for peer, progress in self._progress.items():
            if progress.next_index <= last and not self._thrift.spares(peer) and self._can_send(progress):
                return True
        return False

    def send(self) -> None:
        """Send each follower the entries that it lacks, until its flow control window is full."""
        last = self._state.log.last.index
        for peer, progress in self._progress.items():
            while progress.next_index <= last and not self._thrift.spares(peer) and self._can_send(progress):
                self._send_entries(peer, progress)

    def _can_send(self, progress: Progress) -> bool:
        behind = progress.next_index <= self._send_limit(progress)
        return behind and progress.may_send(self._state.settings.max_inflight)

    def _send_limit(self, progress: Progress) -> Index:
        """Return the last index to send to a follower.

        A follower with a full disk gets entries only up to the term's no-op and the newest membership.
        """
        if progress.full:
            return max(self._first_of_term(), self._state.memberships[-1].index)
        return self._state.log.last.index

    def _send_entries(self, peer: NodeId, progress: Progress) -> None:
        """Send the next batch from memory, have it loaded from disk, or offer a snapshot if it is compacted."""
        state, first = self._state, progress.next_index
        if state.log.term_at(first - 1) is None or (
            state.constraints.skipped_entries and self._must_not_replay(peer, first)
        ):
            self._snapshot_needed(peer, progress)
            return
        last = self._send_limit(progress)
        entries = state.log.recent(first, last, state.settings.max_append)
        if entries is None:
            progress.loading = True
            last = min(last, state.log.durable)
            state.outbox.loads.append(LoadEntries(peer, first, last, state.settings.max_append))
            return
        self._replicate(peer, progress, entries)

    def _must_not_replay(self, peer: NodeId, first: Index) -> bool:
        """Return whether a learner would reach a skipped command from `first` on. A new replica would apply it."""
        state = self._state
        return peer in state.membership.learners and any(
            first <= entry.index and state.log.matches(entry) for entry in state.constraints.skipped_entries
        )

    def send_loaded(
        self, peer: NodeId, progress: Progress, first: Index, entries: tuple[Entry, ...] | Missing
    ) -> None:
        """Send entries that storage has read, if the follower still needs them."""
        if progress.next_index != first or not progress.may_send(self._state.settings.max_inflight):
            return
        if isinstance(entries, Missing):
            self._snapshot_needed(peer, progress)
        elif self._still_in_log(entries):
            self._replicate(peer, progress, entries)

    def _still_in_log(self, entries: tuple[Entry, ...]) -> bool:
        """Return whether loaded entries and their predecessor are still in the log, which may change during a read."""
        log = self._state.log
        return log.term_at(entries[0].index - 1) is not None and all(
            log.matches(entry.id) for entry in entries
        )

    def probe(self, peer: NodeId, progress: Progress) -> None:
        """Send an empty append to check whether earlier entries arrived. The follower rejects it if they were lost."""
        term = self._state.log.term_at(progress.next_index - 1)
        if term is not None:
            self._send_append(peer, EntryId(term, progress.next_index - 1), ())
        else:  # the entries were compacted while the follower was unreachable
            self._snapshot_needed(peer, progress)

    def _replicate(self, peer: NodeId, progress: Progress, entries: tuple[Entry, ...]) -> None:
        term = self._state.log.term_at(entries[0].index - 1)
        assert term is not None, f"entries from {entries[0].id} have no predecessor"
        self._send_append(peer, EntryId(term, entries[0].index - 1), entries)
        progress.record_sent(entries[-1].index, sum(entry.size for entry in entries), self._state.now)

    def _send_append(self, peer: NodeId, prev: EntryId, entries: tuple[Entry, ...]) -> None:
        state = self._state
        state.send(AppendRequest(**state.envelope(peer), prev=prev, entries=entries, commit=state.committed))

    def _snapshot_needed(self, peer: NodeId, progress: Progress) -> None:
        progress.enter_snapshot_mode()
        reason = f"needs entry {progress.next_index}, which a snapshot has replaced"
        self._state.outbox.events.append(PeerImpaired(peer, reason))
        self.offer_snapshot(peer, progress)

    def offer_snapshot(self, peer: NodeId, progress: Progress) -> None:
        """Offer the newest snapshot to a follower.

        An offer may be lost, so the leader repeats it when a later heartbeat round is acknowledged. Recording the
        round avoids a burst of offers when a stalled follower responds to many heartbeats at once.
        """
        last = self._state.snapshot
        progress.offered_round = self._last_round()
        if self._must_not_replay(peer, last.index + 1):
            self._state.outbox.snapshot_wanted = True
            return
        if progress.offered is None:
            progress.offered = last.index
        versions = self._state.membership_at(last.index).membership.versions
        self._state.send(SnapshotOffer(**self._state.envelope(peer), last=last, versions=versions))

    def snapshot_progress(self, peer: NodeId, progress: Progress, advanced: bool) -> None:
        """Handle an acknowledgement in `SNAPSHOT` mode: resume replication, or offer a newer snapshot."""
        if self._state.log.term_at(progress.match_index) is not None:
            progress.snapshot_done()
        elif advanced:
            progress.offered = None
            self.offer_snapshot(peer, progress)
