"""The leader's replication: which entries each follower is sent, and when it is offered a snapshot instead."""

from collections.abc import Callable, Mapping

from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.leadership.thrift import Thrift
from raftlog.core.message import AppendRequest, SnapshotOffer
from raftlog.core.ready import LoadEntries, Missing, PeerImpaired
from raftlog.core.state import State


class Replication:
    """Sends followers the entries that they lack, as far as their windows allow.

    Invariant: entries are sent with the id of the entry before them, which is still in the log.
    """

    def __init__(
        self,
        state: State,
        progress: Mapping[NodeId, Progress],
        thrift: Thrift,
        last_round: Callable[[], int],
        first_of_term: Callable[[], Index],
    ) -> None:
        """`last_round` gives the number of the last heartbeat round, `first_of_term` the leader's first entry."""
        self._state = state
        self._progress = progress
        self._thrift = thrift
        self._last_round = last_round
        self._first_of_term = first_of_term

    @property
    def can_send(self) -> bool:
        """Whether a follower can be sent entries."""
        last = self._state.log.last.index  # a write asks ten times, and mostly all have been sent everything
        for peer, progress in self._progress.items():
            if progress.next_index <= last and not self._thrift.spares(peer) and self._can_send(progress):
                return True
        return False

    def send(self) -> None:
        """Send every follower what it lacks and its window allows."""
        last = self._state.log.last.index
        for peer, progress in self._progress.items():
            while progress.next_index <= last and not self._thrift.spares(peer) and self._can_send(progress):
                self._send_entries(peer, progress)

    def _can_send(self, progress: Progress) -> bool:
        behind = progress.next_index <= self._send_limit(progress)
        return behind and progress.may_send(self._state.settings.max_inflight)

    def _send_limit(self, progress: Progress) -> Index:
        """The last index to send to a follower. With a full disk it gets only what this term needs."""
        if progress.full:
            return max(self._first_of_term(), self._state.memberships[-1].index)
        return self._state.log.last.index

    def _send_entries(self, peer: NodeId, progress: Progress) -> None:
        state, first = self._state, progress.next_index
        if state.log.term_at(first - 1) is None:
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

    def send_loaded(
        self, peer: NodeId, progress: Progress, first: Index, entries: tuple[Entry, ...] | Missing
    ) -> None:
        """Send entries that storage has read, if the follower still needs them."""
        if progress.next_index != first or not progress.may_send(self._state.settings.max_inflight):
            return
        if isinstance(entries, Missing):
            self._snapshot_needed(peer, progress)
        elif self._still_follow(entries):
            self._replicate(peer, progress, entries)

    def _still_follow(self, entries: tuple[Entry, ...]) -> bool:
        """Whether the entries are still in the log, and so is the one before them: a slow read may be out of date."""
        log = self._state.log
        return log.term_at(entries[0].index - 1) is not None and all(
            log.matches(entry.id) for entry in entries
        )

    def probe(self, peer: NodeId, progress: Progress) -> None:
        """Find out whether sent entries have arrived without sending them again: if not, they are rejected."""
        term = self._state.log.term_at(progress.next_index - 1)
        if term is not None:
            self._send_append(peer, EntryId(term, progress.next_index - 1), ())
        else:  # lost, and compacted since: it was out of contact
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
        progress.needs_snapshot()
        reason = f"needs entry {progress.next_index}, which a snapshot has replaced"
        self._state.outbox.events.append(PeerImpaired(peer, reason))
        self.offer_snapshot(peer, progress)

    def offer_snapshot(self, peer: NodeId, progress: Progress) -> None:
        """Offer the newest snapshot. The offer is repeated with answered heartbeats, because it may be lost.

        It is sent once for all answers that were under way: a follower whose disk was stalled answers many heartbeats
        at once.
        """
        last = self._state.snapshot
        progress.offered_round = self._last_round()
        if progress.offered is None:
            progress.offered = last.index
        versions = self._state.membership_at(last.index).membership.versions
        self._state.send(SnapshotOffer(**self._state.envelope(peer), last=last, versions=versions))

    def snapshot_progress(self, peer: NodeId, progress: Progress, news: bool) -> None:
        """The follower has come further. It may still need a newer snapshot, which it is offered once for each step."""
        if self._state.log.term_at(progress.match_index) is not None:
            progress.snapshot_done()
        elif news:
            progress.offered = None
            self.offer_snapshot(peer, progress)
