"""Linearizable reads without a log entry: the leader's ReadIndex protocol and its lease (thesis 6.4).

Why the lease is safe (thesis 6.4.1). Suppose another leader had been elected while the lease holds. Its quorum
and the one that answered our heartbeats share a voter, also when the membership has changed in between:
memberships next to each other in the log have overlapping quorums, and a new leader has every committed one.
That voter answered us in our term, so it voted later. From the arrival of our heartbeat on it votes for no node
for a whole vote span, and a lease is four fifths of that, counted from when the heartbeat left. So its vote
lies after the end of the lease. What this rests on:

- Clocks. No clock runs more than a quarter faster than another. chrony adjusts a clock by running it up to a
  twelfth too fast or too slow, so two clocks differ by 13 to 11 at most. The clock counts suspended time and is
  never set. A virtual machine that is stopped and resumed without noticing breaks the argument; `raftlog docs reads`
  says so.
- The time is read after the read has arrived. A node's turn begins with a look at the clock and may take in
  reads later.
- Transfers. Voters set their promise aside for the target. So the lease ends with the first `TimeoutNow`, for
  the rest of the term. In the next term only a message of that term's leader could have this effect.
- A node's own vote is promised like any other. A node that is asked to campaign without a transfer asks for
  pre-votes, and does not vote for itself before its promise has ended.
- Restarts. A restarted voter refuses votes for the longest span that any leader may have named, 2 s. Only a
  voter that is a quorum by itself does not, nor does a node that has seen no term and so has promised nothing.
- Settings may differ between nodes. The heartbeat names the span, receivers cap it at 2 s, and leaders never
  name more.
- New voters have promised as learners, or count as not having answered. A joint membership needs both quorums.
"""

from collections import deque
from collections.abc import Callable

import msgspec

from raftlog.core.ids import Index, Micros, NodeId, RequestId
from raftlog.core.leadership.progress import LONG_AGO, Progress
from raftlog.core.message import ReadIndexResponse
from raftlog.core.ready import ReadRefused, ReadReleased
from raftlog.core.state import State


class ReadRequest(msgspec.Struct, frozen=True):
    """A read that waits for proof of leadership; `origin` is the node that asked."""

    origin: NodeId
    id: RequestId


class ReadRound(msgspec.Struct, frozen=True):
    """Reads that share one heartbeat round. They may be answered at `index` once a quorum has confirmed the round."""

    number: int
    index: Index
    requests: tuple[ReadRequest, ...]


class UnconfirmedReads:
    """The unanswered reads of one leader: each waits for the next heartbeat round, then for its confirmation.

    Invariants: round numbers and indexes increase; a round's index is the commit index when its heartbeat left, so it
    covers every write acknowledged before any of its reads arrived.
    """

    __slots__ = ("rounds", "waiting")

    def __init__(self) -> None:
        self.waiting: list[ReadRequest] = []
        """Reads that need a new round."""
        self.rounds: deque[ReadRound] = deque()

    def add(self, request: ReadRequest) -> None:
        """Add a read; it joins the next round."""
        self.waiting.append(request)

    def begin_round(self, number: int, index: Index) -> None:
        """Put all waiting reads into the round whose heartbeat leaves now."""
        assert not self.rounds or number > self.rounds[-1].number, f"round {number} after {self.rounds[-1]}"
        assert not self.rounds or index >= self.rounds[-1].index, (
            f"commit fell to {index} after {self.rounds[-1]}"
        )
        self.rounds.append(ReadRound(number, index, tuple(self.waiting)))
        self.waiting.clear()

    def take_confirmed(self, agrees: Callable[[int], bool]) -> list[ReadRound]:
        """Remove and return the confirmed rounds; `agrees(number)` says whether a quorum has confirmed that round."""
        done: list[ReadRound] = []
        while self.rounds and agrees(self.rounds[0].number):
            done.append(self.rounds.popleft())
        return done

    def clear(self) -> list[ReadRequest]:
        """Remove and return every read, in order of arrival."""
        pending = [request for round_ in self.rounds for request in round_.requests] + self.waiting
        self.rounds.clear()
        self.waiting = []
        return pending


class HeartbeatTimes:
    """When the heartbeat rounds of one leader left, as far back as a lease reaches.

    A follower's answer names a round. Its promise not to vote began when that round arrived, so not before it left. The
    lease counts from there, because how long the answer was under way is unknown (thesis 6.4.1).

    Invariants: round numbers are consecutive from `_first` on; times never fall.
    """

    __slots__ = ("_first", "_left", "_span")

    def __init__(self, span: Micros) -> None:
        self._span = span
        self._first = 1
        self._left: deque[Micros] = deque()

    def add(self, number: int, now: Micros) -> None:
        """Record that the heartbeat of a round leaves now."""
        assert number == self.newest + 1, f"round {number} leaves after {self.newest}"
        while self._left and self._left[0] + self._span <= now:
            self._left.popleft()
            self._first += 1
        self._left.append(now)

    @property
    def newest(self) -> int:
        """The last round that has left; 0 before the first."""
        return self._first + len(self._left) - 1

    def at(self, number: int) -> Micros:
        """When the round left; `LONG_AGO` where that is too long ago to matter."""
        position = number - self._first
        return self._left[position] if 0 <= position < len(self._left) else LONG_AGO


class ReadIndex:
    """Answers the reads of one leader with the index from which on they are linearizable.

    Invariants: a read is answered after a quorum has acknowledged a heartbeat sent after the read arrived, or at once
    under the lease; none is answered before an entry of the leader's own term is committed.
    """

    def __init__(
        self, state: State, progress: dict[NodeId, Progress], term_committed: Callable[[], bool]
    ) -> None:
        self._state = state
        self._progress = progress
        self._term_committed = term_committed
        """Before an entry of its own term commits, a leader does not know what is committed (thesis 6.4)."""
        self._reads = UnconfirmedReads()
        self._heartbeats = HeartbeatTimes(state.settings.lease)
        self._lease_ended = False

    @property
    def needs_round(self) -> bool:
        """Whether a read waits for a heartbeat round that may begin now."""
        return bool(self._reads.waiting) and self._term_committed()

    @property
    def has_reads(self) -> bool:
        """Whether any read is unanswered."""
        return bool(self._reads.waiting or self._reads.rounds)

    @property
    def has_lease(self) -> bool:
        """Whether no other leader can have been elected yet, so that nothing is committed that is not known here.

        Each follower that answers a heartbeat promises to vote for no other node for a while. The lease lasts while the
        promises of a quorum do, counted from when those heartbeats left. This node is part of the quorum and votes for
        no other while it leads. Without a vote of its own it has no lease: the promise of a single voter might be all
        that holds, and a voter that is a quorum by itself keeps no promise over a restart.
        """
        state = self._state
        if self._lease_ended or not self._term_committed() or not state.membership.may_vote(state.node):
            return False
        since = state.membership.quorum.committed(self._promised_at)
        return state.now < since + state.settings.lease

    def _promised_at(self, node: NodeId) -> Micros:
        return self._state.now if node == self._state.node else self._progress[node].promised_at

    def add(self, request: ReadRequest, *, lease: bool) -> None:
        """Take a read that has just arrived. With `lease` it may be answered at once, otherwise the next round does."""
        if lease and self.has_lease:
            self._answer(request, self._state.committed)
        else:
            self._reads.add(request)

    def begin_round(self, number: int) -> None:
        """A heartbeat round leaves now: the waiting reads join it."""
        self._heartbeats.add(number, self._state.now)
        if self.needs_round:
            self._reads.begin_round(number, self._state.committed)

    def record_round(self, round: int, progress: Progress) -> None:
        """A follower has answered a heartbeat or a pulse, and so promised to vote for no other node."""
        progress.acked_round = max(progress.acked_round, round)
        progress.promised_at = max(progress.promised_at, self._heartbeats.at(round))
        self.release()

    def sent_at(self, round: int) -> Micros | None:
        """Return when a heartbeat round was sent; None if that is longer ago than a lease lasts."""
        sent = self._heartbeats.at(round)
        return None if sent == LONG_AGO else sent

    def end_lease(self) -> None:
        """End the lease for the rest of the term: `TimeoutNow` lets voters set their promises aside.

        A transfer that fails does not bring the lease back, for the target may still campaign later.
        """
        self._lease_ended = True

    def release(self) -> None:
        """Answer the reads whose round a quorum has confirmed."""
        agrees = self._state.membership.quorum.agrees
        for round_ in self._reads.take_confirmed(
            lambda number: agrees(lambda node: self._confirms(node, number))
        ):
            for request in round_.requests:
                self._answer(request, round_.index)

    def _confirms(self, node: NodeId, number: int) -> bool:
        return node == self._state.node or self._progress[node].acked_round >= number

    def refuse_all(self) -> None:
        """Refuse every unanswered read: this node leads no more."""
        for request in self._reads.clear():
            self._answer(request, None)

    def _answer(self, request: ReadRequest, index: Index | None) -> None:
        state = self._state
        if request.origin != state.node:
            state.send(ReadIndexResponse(**state.envelope(request.origin), id=request.id, index=index))
        elif index is None:
            state.outbox.reads.append(ReadRefused(request.id, None))
        else:
            state.outbox.reads.append(ReadReleased(request.id, index))
