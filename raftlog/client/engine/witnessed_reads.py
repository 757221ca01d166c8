"""`WitnessedReads`: the client's side of linearizable reads in one round trip (`raftlog.core.witnesses`).

An engine begins with ordinary reads, whose responses carry the leader's offer. After a few of them, the engine chooses
witnesses that respond faster than those reads did. Each later frame with linearizable queries starts a `ProbeRound`,
which withholds the frame's query results until all witnesses have confirmed. After any doubt, the queries are sent
again as ordinary reads, and the engine chooses again after a backoff.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import NamedTuple, Protocol

from raftlog.client.probes import IDLE_SECONDS, BlockingProbes, ProbeStream, ProbeStreams
from raftlog.core.ids import ClusterId, GroupId, NodeId
from raftlog.core.quorum import Majority
from raftlog.core.witnesses import Confirmation, Witnesses
from raftlog.transport.backoff import Backoff
from raftlog.transport.client.frames import LeaderReport, decode_witnesses, encode_witnesses
from raftlog.util.event_loop import Wakeup, call_soon_if_open, future_of_callback

READS_BEFORE_WITNESSES = 8
"""How many ordinary reads precede a choice. They measure the time to beat."""
_MIN_READING_SECONDS = 0.2
"""How long a client reads before its first choice. A shorter program would not earn back the cost of connecting."""
_TRIAL_PROBES = 8
"""The max probes that test a candidate. The first few may precede the move to a direct connection."""
_MIN_GRACE_SECONDS = 0.02
_MAX_SLOW_ROUNDS = 32
"""Witnesses are dropped once they were slower than an ordinary read this many times more often than faster."""
_PROVEN_ROUNDS = 100
"""The number of fast rounds that outweigh the cost of one fallback, and so reset the backoff."""
_SPARE_CANDIDATES = 2
"""How many more addresses than voters are tried. Members may be learners, and a shard's list names all nodes."""


class Reader(Protocol):
    """The engine's methods that `WitnessedReads` uses to find witnesses, and to report a later term."""

    @property
    def group(self) -> GroupId: ...

    @property
    def cluster_id(self) -> ClusterId: ...

    def other_addresses(self) -> Sequence[str]: ...

    def suspect_leader(self) -> None: ...


class _Witness(NamedTuple):
    stream: ProbeStream
    confirmation: Confirmation
    """The only response that counts."""
    seconds: float
    """The round trip when the witness was chosen."""


@dataclass(eq=False, slots=True)
class Choice:
    """The witnesses that an engine uses. Callers' threads may race on the counters, which only affect speed."""

    encoded: bytes
    """The value of `ClientFrame.witnesses`."""
    witnesses: Sequence[_Witness]
    ordinary_seconds: float
    """The median time of the ordinary reads before the choice."""
    grace_seconds: float
    """How long a result waits for a witness."""
    fast_rounds: int = 0
    slow_surplus: int = 0


class WitnessedReads:
    """Chooses one engine's witnesses, and evaluates their reports.

    Invariant: a round is confirmed only if each node that its frame has named to the leader confirms that leader and
    term, in this cluster and group, and in response to the round's own probe. All other rules only affect speed.
    """

    def __init__(self, reader: Reader, streams: ProbeStreams, random: Random) -> None:
        self._reader = reader
        self._streams = streams
        self._random = random
        self.loop = asyncio.get_running_loop()
        self.choice: Choice | None = None
        self._offer = b""
        self._ordinary_times: deque[float] = deque(maxlen=READS_BEFORE_WITNESSES)
        self._reading_since = self._read_at = self._choose_after = float("-inf")
        self._backoff = Backoff(2 * IDLE_SECONDS)
        self._is_due = Wakeup()

    # The following methods are thread-safe.

    def record_ordinary_read(self, offer: bytes, seconds: float) -> None:
        """Record a read that the leader has confirmed by itself, and the offer in its response."""
        now = self.loop.time()
        if now - self._read_at > IDLE_SECONDS:  # a stream would close between such rare reads
            self._ordinary_times.clear()
            self._reading_since = now
        self._read_at = now
        self.record_offer(offer)
        self._ordinary_times.append(seconds)
        has_enough = len(self._ordinary_times) == READS_BEFORE_WITNESSES
        due_at = max(self._choose_after, self._reading_since + _MIN_READING_SECONDS)
        if has_enough and self.choice is None and now >= due_at:
            self._choose_after = float("inf")
            call_soon_if_open(self.loop, self._is_due.set)

    def record_offer(self, offer: bytes) -> None:
        """Drop the choice if the leader, its term or its voters have changed."""
        if offer != self._offer:
            self._offer, self.choice, self._choose_after = offer, None, 0.0
            self._backoff.reset()

    def usable_choice(self, now: float) -> Choice | None:
        """Return the choice for a read that begins now, and keep its streams open."""
        if (choice := self.choice) is None:
            return None
        for witness in choice.witnesses:
            if not witness.stream.is_responsive:
                self.drop(choice)
                return None
            witness.stream.keep_until = now + IDLE_SECONDS
        return choice

    def confirms(self, choice: Choice, witness: _Witness, report: LeaderReport | None) -> bool:
        """Return whether a report confirms a read. If not, drop the choice."""
        if report is None:
            witness.stream.is_responsive = False
        elif report.cluster_id == self._reader.cluster_id:
            if report.confirmation == witness.confirmation:
                return True
            if report.term > witness.confirmation.term and choice is self.choice:
                call_soon_if_open(self.loop, self._reader.suspect_leader)
        self.drop(choice)
        return False

    def record_round(self, choice: Choice, *, is_slow: bool) -> None:
        """Count a confirmed round, and drop a choice that is mostly slower than ordinary reads."""
        choice.fast_rounds += not is_slow
        choice.slow_surplus = max(choice.slow_surplus + (1 if is_slow else -1), 0)
        if choice.slow_surplus >= _MAX_SLOW_ROUNDS:
            self.drop(choice)

    def drop(self, choice: Choice) -> None:
        if choice is self.choice:
            if choice.fast_rounds >= _PROVEN_ROUNDS:
                self._backoff.reset()
            self.choice, self._choose_after = None, self.loop.time() + self._backoff.next()
            self._ordinary_times.clear()

    def begin_blocking_round(self) -> "BlockingRound | None":
        """Probe the witnesses from a caller's thread. Return None if the read must be an ordinary read."""
        if (choice := self.usable_choice(now := self.loop.time())) is None:
            return None
        group = self._reader.group
        asked = [link for witness in choice.witnesses if (link := witness.stream.ask_blocking(group))]
        round_ = BlockingRound(self, choice, asked, now)
        if len(asked) == len(choice.witnesses):
            return round_
        round_.cancel()
        return None

    # The following methods run on the event loop.

    def begin_round(self) -> "ProbeRound | None":
        """Probe the witnesses for the frame that is being built. Return None if its reads must be ordinary reads."""
        if (choice := self.usable_choice(now := self.loop.time())) is None:
            return None
        round_ = ProbeRound(self, choice, now)
        for witness in choice.witnesses:
            witness.stream.ask(self._reader.group, partial(round_.on_report, witness))
        return round_

    async def run(self) -> None:
        """Choose witnesses whenever a choice is due."""
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            offer, times = self._offer, sorted(self._ordinary_times.copy())
            choice = await self._choose(offer, times[len(times) // 2]) if times else None
            if offer == self._offer:
                self.choice = choice
                self._choose_after = self.loop.time() + (0.0 if choice else self._backoff.next())

    async def _choose(self, encoded_offer: bytes, ordinary_seconds: float) -> Choice | None:
        """Test the other nodes one by one, until enough voters have responded within `ordinary_seconds`."""
        if (offer := decode_witnesses(encoded_offer)) is None:
            return None
        needed = Majority((offer.leader, *offer.nodes)).size - 1
        # Spread the clients over the followers, but prefer streams that are open already.
        addresses = list(self._reader.other_addresses())
        candidates = addresses[: len(offer.nodes)]
        self._random.shuffle(candidates)
        candidates.sort(key=self._streams.is_responsive, reverse=True)
        chosen: dict[NodeId, _Witness] = {}
        for address in candidates + addresses[len(offer.nodes) :][:_SPARE_CANDIDATES]:
            witness = await self._test(self._streams.stream_to(address), offer, ordinary_seconds)
            if encoded_offer != self._offer:
                return None
            if witness is None or witness.confirmation.node in chosen:
                continue
            chosen[witness.confirmation.node] = witness
            witness.stream.keep_until = self.loop.time() + IDLE_SECONDS
            if len(chosen) == needed:
                named = encode_witnesses(Witnesses(offer.term, offer.leader, tuple(chosen)))
                grace = _MIN_GRACE_SECONDS + 2 * max(each.seconds for each in chosen.values())
                return Choice(named, tuple(chosen.values()), ordinary_seconds, grace)
        return None

    async def _test(self, stream: ProbeStream, offer: Witnesses, max_seconds: float) -> _Witness | None:
        """Return a stream's node as a witness, if the node is an offered voter and confirms quickly enough."""
        reader = self._reader
        for attempt in range(_TRIAL_PROBES):
            began = self.loop.time()
            report: LeaderReport | None = await future_of_callback(partial(stream.ask, reader.group))
            if report is None or report.cluster_id != reader.cluster_id or report.confirmation is None:
                return None
            node = report.confirmation.node
            if node not in offer.nodes or report.confirmation != offer.confirmation_by(node, reader.group):
                return None
            # The first probe includes the dialing.
            if attempt and (seconds := self.loop.time() - began) <= max_seconds:
                return _Witness(stream, report.confirmation, seconds)
        return None


class ProbeRound:
    """The probes for the queries of one frame."""

    __slots__ = ("_began", "_missing", "_reads", "_timer", "_waiting", "choice", "is_confirmed")

    def __init__(self, reads: WitnessedReads, choice: Choice, began: float) -> None:
        self._reads = reads
        self.choice = choice
        self._began = began
        self._missing = list(choice.witnesses)
        self._waiting: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self.is_confirmed: bool | None = None
        """None until the round has ended."""

    def call_at_end(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the round ends, and end the round after its grace time at the latest."""
        self._waiting.append(callback)
        if self._timer is None:
            self._timer = self._reads.loop.call_later(self.choice.grace_seconds, self._on_timeout)

    def on_report(self, witness: _Witness, report: LeaderReport | None) -> None:
        if self.is_confirmed is not None:
            return
        self._missing.remove(witness)
        if not self._reads.confirms(self.choice, witness, report):
            self._end(is_confirmed=False)
        elif not self._missing:
            seconds = self._reads.loop.time() - self._began if self._waiting else 0.0
            self._reads.record_round(self.choice, is_slow=seconds > self.choice.ordinary_seconds)
            self._end(is_confirmed=True)

    def _on_timeout(self) -> None:
        self.on_report(self._missing[0], None)

    def _end(self, *, is_confirmed: bool) -> None:
        self.is_confirmed = is_confirmed
        if self._timer is not None:
            self._timer.cancel()
        waiting, self._waiting, self._timer = self._waiting, [], None
        for callback in waiting:
            callback()


class BlockingRound(NamedTuple):
    """The probes for the query of a caller's thread. The thread must call either `wait` or `cancel`."""

    reads: WitnessedReads
    choice: Choice
    links: Sequence[BlockingProbes]
    began: float

    def wait(self) -> bool:
        """Wait for the reports, and return whether they confirm the read."""
        reads, choice = self.reads, self.choice
        reports = [link.receive(choice.grace_seconds) for link in self.links]
        if not all(map(partial(reads.confirms, choice), choice.witnesses, reports)):
            return False
        reads.record_round(choice, is_slow=reads.loop.time() - self.began > choice.ordinary_seconds)
        return True

    def cancel(self) -> None:
        for link in self.links:
            link.receive(0.0)
