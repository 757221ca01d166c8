"""Linearizable reads without a log entry: the leader's ReadIndex protocol (thesis 6.4), its lease, and witnesses.

**Why the lease is safe** (thesis 6.4.1). Suppose that another leader were elected during the lease. Its quorum
shares a voter with the quorum that acknowledged our heartbeats. This holds across membership changes too:
consecutive memberships have overlapping quorums, and a new leader has every committed membership. That voter
acknowledged a heartbeat in our term, so it voted afterwards. But it refuses votes for a whole vote span after the
heartbeat arrives, and the lease lasts four fifths of that span from when the heartbeat was sent. So the vote came
after the lease ended.

The argument depends on the following:

- Clocks. No clock runs more than a quarter faster than another (see `DRIFT_SHARE`). The clock counts suspended time
  and is never set. A virtual machine that is paused without its clock noticing breaks the argument, as `raftlog
  docs guarantees#read-consistency` explains.
- The time is read after the read arrives. The time from the start of a node's time slice is too early, because
  reads may arrive during the slice.
- Transfers. Voters ignore their promise for a transfer target, so the first `TimeoutNow` ends the lease for the
  rest of the term. In the next term, only a message from that term's leader can release the voters.
- A node's promise covers its vote for itself. A node that is told to campaign without a transfer asks for
  pre-votes, and does not become a candidate before its promise expires.
- Lost connections. A follower that loses its connections to the leader keeps its promise, unless the heartbeat was
  *revocable*. A leader sends such heartbeats while no read asks for the lease, and bases no lease on them.
- Restarts. A restarted voter refuses votes for `MAX_VOTE_SPAN` (2 s). The exceptions are a sole voter, and a node
  in term 0, which has promised nothing.
- Settings may differ between nodes. The heartbeat carries the span, and both leader and receiver cap it at 2 s.
- New voters have promised as learners, or count as not having responded. A joint membership needs both majorities.

**Why a witnessed read is safe** (`raftlog.core.witnesses`). After the call has begun, and in any order, the leader of
term T takes its commit index, and each witness reports term T. An entry of term T is committed, so that index covers
everything that was committed in T or earlier when the call began. Suppose that later leaders had been elected by then,
and take the lowest of their terms. That leader's log was a prefix of ours that includes all that we ever commit, so its
membership was our newest, which is committed. Its majority therefore shares a voter with ours, and that voter had made
a later term durable before the call began. But terms never decrease, so the voter cannot have reported T afterwards.

The argument needs no clock, and depends on the following:

- Each probe is sent after its reads have begun. An earlier probe proves nothing, however late its response arrives.
- The leader counts distinct voters of its own membership, and accepts no witnesses while that membership is joint or
  uncommitted. A client's outdated choice can therefore cost a heartbeat round, but is never unsafe.
- A witness confirms only a leader whose heartbeat it has accepted since its start. So the rules that keep a wiped
  node, an older copy of a data directory or a new replica from counting for its predecessor apply here too.
- A node that has lost entries, is removed, or is a new replica below its floor confirms nothing.
- Transfers and lost connections only shorten promises, on which nothing here depends.
- A split's children start after the parent has committed its seal. The index then covers the seal, which rejects reads.

An ordinary read that begins later, and that the same node answers in term T, can replace the witnesses: its heartbeat
round shows just as well that a quorum was still in term T after the call began.
"""

from collections import deque
from collections.abc import Callable

import msgspec

from raftlog.core.ids import Index, Micros, NodeId, RequestId
from raftlog.core.leadership.progress import LONG_AGO, Progress
from raftlog.core.message import ReadIndexResponse
from raftlog.core.ready import ReadRefused, ReadReleased
from raftlog.core.state import State
from raftlog.core.witnesses import Witnesses

LEASE_USE_TIMEOUTS = 10
"""The election timeouts after a lease read during which the leader keeps asking for promises."""


class ReadRequest(msgspec.Struct, frozen=True):
    """A read that waits for confirmation of leadership. `origin` is the node that received the read."""

    origin: NodeId
    id: RequestId


class ReadRound(msgspec.Struct, frozen=True):
    """Reads that share one heartbeat round. They may be answered at `index` once a quorum has confirmed the round."""

    number: int
    index: Index
    requests: tuple[ReadRequest, ...]


class ReadIndex:
    """Confirms a leader's leadership for linearizable reads, and responds with their read index.

    Invariants: a read is released only under the lease, or after a quorum has acknowledged a heartbeat sent after
    the read arrived; no read is released before an entry of the leader's term is committed.
    """

    def __init__(
        self, state: State, progress: dict[NodeId, Progress], term_committed: Callable[[], bool]
    ) -> None:
        self._state = state
        self._progress = progress
        self._term_committed = term_committed
        """Returns whether an entry of this term is committed. Until then the commit index may be stale (thesis 6.4)."""
        self._reads = UnconfirmedReads()
        self._heartbeats = HeartbeatTimes(state.settings.lease)
        self._lease_ended = False
        self._lease_wanted_until: Micros = state.now
        self._last_revocable = 0
        """The newest revocable round. Only the acknowledgement of a later round extends the lease."""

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
        """Whether the lease is valid, so that no other leader can have been elected or committed anything.

        Each follower that acknowledges a heartbeat promises not to vote for a while. The lease lasts as long as the
        promises of a quorum, which includes the leader. A leader that is not a voter has no lease: it might depend
        on a sole voter, and a sole voter does not keep its promise across a restart.
        """
        state = self._state
        if self._lease_ended or not self._term_committed() or not state.membership.may_vote(state.node):
            return False
        since = state.membership.quorum.committed(self._promised_at)
        return state.now < since + state.settings.lease

    def _promised_at(self, node: NodeId) -> Micros:
        return self._state.now if node == self._state.node else self._progress[node].promised_at

    def offer_witnesses(self) -> Witnesses | None:
        """Return the voters from which a client may choose its witnesses, or None if witnesses cannot help now."""
        state = self._state
        others = tuple(voter for voter in state.membership.voters if voter != state.node)
        return Witnesses(state.term, state.node, others) if others and self._accepts_witnesses else None

    def witnessed_index(self, witnesses: Witnesses) -> Index | None:
        """Return the read index that holds if all `witnesses` confirm, or None if they would prove nothing."""
        state = self._state
        if (witnesses.term, witnesses.leader) != (state.term, state.node) or not self._accepts_witnesses:
            return None
        confirming = {state.node, *witnesses.nodes}
        return state.committed if state.membership.quorum.agrees(confirming.__contains__) else None

    @property
    def _accepts_witnesses(self) -> bool:
        newest = self._state.memberships[-1]
        is_changing = newest.membership.joint or newest.index > self._state.committed
        return self._term_committed() and not is_changing

    def add(self, request: ReadRequest, *, lease: bool) -> None:
        """Release a new read at once if `lease` is set and the lease is valid, or else queue it for the next round."""
        if lease:
            self._lease_wanted_until = (
                self._state.now + LEASE_USE_TIMEOUTS * self._state.settings.election_timeout
            )
        if lease and self.has_lease:
            self._answer(request, self._state.committed)
        else:
            self._reads.add(request)

    def begin_round(self, number: int) -> None:
        """Record that a heartbeat round is being sent now, and assign the waiting reads to that round."""
        self._heartbeats.add(number, self._state.now)
        if self._state.now >= self._lease_wanted_until and not self._state.has_old_level:
            self._last_revocable = number
        if self.needs_round:
            self._reads.begin_round(number, self._state.committed)

    def is_revocable(self, round: int) -> bool:
        """Return whether the round that has just begun asks for no binding promise."""
        return round == self._last_revocable

    def record_round(self, round: int, progress: Progress) -> None:
        """Record a follower's acknowledgement of a round, extend the lease, and release confirmed reads."""
        progress.acked_round = max(progress.acked_round, round)
        if round > self._last_revocable:
            progress.promised_at = max(progress.promised_at, self._heartbeats.at(round))
        self.release_confirmed()

    def sent_at(self, round: int) -> Micros | None:
        """Return when a heartbeat round was sent; None if that is longer ago than a lease lasts."""
        sent = self._heartbeats.at(round)
        return None if sent == LONG_AGO else sent

    def end_lease(self) -> None:
        """Give up the lease for the rest of the term, because `TimeoutNow` releases voters from their promises.

        A failed transfer does not restore the lease, since the target may still campaign later.
        """
        self._lease_ended = True

    def release_confirmed(self) -> None:
        """Answer the reads whose round a quorum has confirmed."""
        agrees = self._state.membership.quorum.agrees
        for round_ in self._reads.take_confirmed(
            lambda number: agrees(lambda node: self._confirms(node, number))
        ):
            for request in round_.requests:
                self._answer(request, round_.index)

    def _confirms(self, node: NodeId, number: int) -> bool:
        return node == self._state.node or self._progress[node].acked_round >= number

    def reject_all(self) -> None:
        """Reject all pending reads. Called when the leader steps down."""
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


class UnconfirmedReads:
    """The queue of a leader's pending reads. Each read waits for the next heartbeat round, then for a quorum.

    Invariants: round numbers increase and indexes never decrease. A round's index is the commit index when its
    heartbeat was sent, so it covers every write that was acknowledged before any of the round's reads arrived.
    """

    __slots__ = ("rounds", "waiting")

    def __init__(self) -> None:
        self.waiting: list[ReadRequest] = []
        """Reads that need a new round."""
        self.rounds: deque[ReadRound] = deque()

    def add(self, request: ReadRequest) -> None:
        """Queue a read for the next heartbeat round."""
        self.waiting.append(request)

    def begin_round(self, number: int, index: Index) -> None:
        """Assign all waiting reads to the round that is being sent now, with `index` as their read index."""
        assert not self.rounds or number > self.rounds[-1].number, f"round {number} after {self.rounds[-1]}"
        assert not self.rounds or index >= self.rounds[-1].index, (
            f"commit fell to {index} after {self.rounds[-1]}"
        )
        self.rounds.append(ReadRound(number, index, tuple(self.waiting)))
        self.waiting.clear()

    def take_confirmed(self, agrees: Callable[[int], bool]) -> list[ReadRound]:
        """Remove and return the confirmed rounds; `agrees(number)` says whether a quorum has confirmed that round."""
        confirmed: list[ReadRound] = []
        while self.rounds and agrees(self.rounds[0].number):
            confirmed.append(self.rounds.popleft())
        return confirmed

    def clear(self) -> list[ReadRequest]:
        """Remove and return every read, in order of arrival."""
        pending = [request for round_ in self.rounds for request in round_.requests] + self.waiting
        self.rounds.clear()
        self.waiting = []
        return pending


class HeartbeatTimes:
    """The send times of a leader's heartbeat rounds, kept for the duration of a lease.

    A follower's promise not to vote begins when a heartbeat arrives, which is no earlier than its send time. The
    lease counts from the send time, because network delays are unknown (thesis 6.4.1).

    Invariants: round numbers are consecutive from `_first` on; times never decrease.
    """

    __slots__ = ("_first", "_send_times", "_span")

    def __init__(self, span: Micros) -> None:
        self._span = span
        self._first = 1
        self._send_times: deque[Micros] = deque()
        """The send time of each round from `_first` on."""

    def add(self, number: int, now: Micros) -> None:
        """Record that round `number` is sent now, and drop rounds that are older than a lease."""
        assert number == self.newest + 1, f"round {number} leaves after {self.newest}"
        while self._send_times and self._send_times[0] + self._span <= now:
            self._send_times.popleft()
            self._first += 1
        self._send_times.append(now)

    @property
    def newest(self) -> int:
        """The number of the last round sent, or 0 before the first."""
        return self._first + len(self._send_times) - 1

    def at(self, number: int) -> Micros:
        """Return the send time of a round, or `LONG_AGO` if the round is too old or unknown."""
        position = number - self._first
        return self._send_times[position] if 0 <= position < len(self._send_times) else LONG_AGO
