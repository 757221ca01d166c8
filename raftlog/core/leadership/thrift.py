"""Thrifty replication: while requests follow each other closely, only the fastest quorum gets each of them at once.

A message costs its sender and its receiver far more than one more entry in it. So the other followers are spared for a
fifth of a heartbeat interval, and then get all that they lack in one message. To them it is a network that delays,
which no guarantee of Raft depends on. If a follower of the quorum stalls, requests wait that long for a spared one,
which then takes its place.
"""

from collections.abc import Mapping

from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.state import State


class Thrift:
    """Which followers a leader spares, and until when.

    Invariants: a pause begins right after a message to all followers; those that are not spared are a quorum with the
    leader, by the membership in force when they were chosen.
    """

    def __init__(self, state: State, progress: Mapping[NodeId, Progress]) -> None:
        self._state = state
        self._progress = progress
        self.spared: frozenset[NodeId] = frozenset()
        self.until: Micros | None = None
        """When the pause of the spared followers ends; None: there is none."""
        self.sent_to_all: Index = state.log.last.index
        """The end of the log when the last pause began. A follower that lacks any of that is catching up."""
        self.missed_round = False
        """Spared followers were left out of a round for reads."""

    def spares(self, peer: NodeId) -> bool:
        """Whether this follower is sent nothing new now."""
        if self.until is None or peer not in self.spared:
            return False
        return self._state.now < self.until and self._progress[peer].next_index > self.sent_to_all

    def begin_pause(self) -> None:
        """All followers have been sent what there is."""
        self.sent_to_all, self.missed_round = self._state.log.last.index, False
        if self._state.settings.thrifty:
            self.choose()
        if self.spared:
            self.until = self._state.now + self._state.settings.pause

    def hurry(self) -> None:
        """Have the pause end now: somebody waits for a spared follower."""
        if self.until is not None:
            self.until = min(self.until, self._state.now)

    def end_pause(self) -> bool:
        """End the pause if that is due; returns whether it was."""
        if self.until is None or self._state.now < self.until:
            return False
        self.until = None
        return True

    def choose(self) -> None:
        """Spare all but the quorum that has acknowledged most; of equal followers, those that are spared stay so."""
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
