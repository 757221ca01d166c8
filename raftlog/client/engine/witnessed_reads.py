"""`WitnessedReads`: the client's side of linearizable reads in one round trip (`raftlog.core.witnesses`).

An engine begins with ordinary reads, whose responses carry the leader's offer. After a few of them, the engine chooses
witnesses that respond faster than those reads did. Each later frame with linearizable queries starts a `ProbeRound`,
which withholds the frame's query results until all witnesses have confirmed. If a witness is late or gone, the
leader confirms the results instead, with an empty ordinary read. Only the results of a deposed leader are discarded.

While results wait for a witness, a few reads are ordinary again, and so keep the time to beat up to date. Witnesses
that are often slower are dropped, and the engine chooses again after a backoff.

Reads stay ordinary inside the leader's process, just after an election, while members change, and on nodes that use
half of their connection limit. A leader that is cut off from its followers can answer witnessed reads until it steps
down, because the client has reached a majority.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import NamedTuple, Protocol

from raftlog.client.engine.connection import Connection
from raftlog.client.engine.pending_calls import CallState, PendingCall
from raftlog.client.probes import IDLE_SECONDS, BlockingProbes, ProbeStream, ProbeStreams
from raftlog.core.ids import ClusterId, GroupId, NodeId
from raftlog.core.quorum import Majority
from raftlog.core.witnesses import Confirmation, Witnesses
from raftlog.machine.result import Kind, Result
from raftlog.transport.backoff import Backoff
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import (
    LeaderReport,
    NodeFrame,
    ReplyRun,
    decode_witnesses,
    encode_witnesses,
    result_in,
)
from raftlog.util.event_loop import Wakeup, call_soon_if_open, future_of_callback

READS_BEFORE_WITNESSES = 8
"""How many ordinary reads precede a choice. They measure the time to beat."""
_MIN_READING_SECONDS = 0.2
"""How long a client reads before its first choice. A shorter program would not earn back the cost of connecting."""
_TRIAL_PROBES = 8
"""The max probes that test a candidate. The first few may precede the move to a direct connection."""
_MIN_GRACE_SECONDS = 0.005
_NEGLIGIBLE_WAIT = 0.1
"""The share of a read's time for which its result may wait for a witness. No ordinary read could be much faster."""
_LATE_FACTOR, _JITTER_SECONDS = 1.15, 0.0005
"""A round is late if it exceeds the time of an ordinary read by this factor, and also by this time."""
_LATE_PENALTY = 16
"""The penalty for a late round. A fast round subtracts 1, so fewer than 6 % of the rounds may be late."""
_MAX_PENALTY = 3 * _LATE_PENALTY
_SAMPLE_ROUNDS, _SAMPLE_SECONDS = 4, 0.5
"""After this many rounds whose results have waited, and at most this often, the next read is an ordinary read."""
_RECENT_SAMPLES = 3
BUSY_PAUSE = 0.1
"""The seconds after which a leader is asked again if a long call has kept it from confirming."""
_MAX_BUSY_SECONDS = 30.0
_PROVEN_ROUNDS = 100
"""The number of fast rounds that outweigh the cost of one fallback, and so reset the backoff."""
_SPARE_CANDIDATES = 2
"""How many more addresses than voters are tried. Members may be learners, and a shard's list names all nodes."""


class Reader(Protocol):
    """The engine whose reads are witnessed."""

    @property
    def group(self) -> GroupId: ...

    @property
    def cluster_id(self) -> ClusterId: ...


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
    """The median time of the last ordinary reads."""
    grace_seconds: float
    """How long a result waits for a witness, before the leader is asked as well."""
    sampled_at: float
    fast_rounds: int = 0
    waited_rounds: int = 0
    """The rounds since `sampled_at` whose results have waited for a witness."""
    penalty: int = 0

    def is_confirmed_by(
        self, response: NodeFrame, result: Result | None, asked_seconds: float
    ) -> bool | None:
        """Return whether the result of an empty read, on the link of a witnessed read, confirms that earlier read.

        Return None if the leader should be asked again, because a long call has made it reject all reads.
        """
        if result is None or response.term != self.witnesses[0].confirmation.term:
            return False
        is_busy = response.held_up_by and not response.leader and asked_seconds < _MAX_BUSY_SECONDS
        return result.kind is Kind.OK or (None if is_busy else False)


class WitnessedReads:
    """Chooses one engine's witnesses, and evaluates their reports.

    Invariant: a round is confirmed only if each node that its frame has named to the leader confirms that leader and
    term, in this cluster and group, and in response to the round's own probe; or if a later ordinary read on the same
    link succeeds in that term. All other rules only affect speed.
    """

    def __init__(self, reader: Reader, connection: Connection, streams: ProbeStreams, random: Random) -> None:
        self._reader = reader
        self._connection = connection
        self._streams = streams
        self._random = random
        self.loop = asyncio.get_running_loop()
        self.choice: Choice | None = None
        self._offer = b""
        self._ordinary_times: deque[float] = deque(maxlen=READS_BEFORE_WITNESSES)
        self._reading_since = self._read_at = self._choose_after = float("-inf")
        self._backoff = Backoff(2 * IDLE_SECONDS)
        self._is_due = Wakeup()
        self._dropped: Collection[str] = ()
        """The addresses of the last choice, which are tried last."""
        self._timed_read: tuple[PendingCall, float] | None = None
        """An ordinary read in flight, and when it was sent."""
        self.unconfirmed: list[ProbeRound] = []
        """The rounds for which the engine must ask the leader."""
        self._asked: dict[int, list[ProbeRound]] = {}
        """The rounds that wait for the leader, by the number of the empty read."""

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
        if (choice := self.choice) is not None:
            choice.ordinary_seconds = _median(
                list(self._ordinary_times.copy())[-_RECENT_SAMPLES:] or [seconds]
            )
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
        self._read_at = now
        if choice.waited_rounds >= _SAMPLE_ROUNDS and now >= choice.sampled_at + _SAMPLE_SECONDS:
            choice.waited_rounds, choice.sampled_at = 0, now
            return None
        return choice

    def confirms(self, choice: Choice, witness: _Witness, report: LeaderReport | None) -> bool:
        """Return whether a report confirms a read. If not, drop the choice."""
        if report is None:
            witness.stream.is_responsive = False
        elif report.cluster_id == self._reader.cluster_id:
            if report.confirmation == witness.confirmation:
                return True
            if _has_later_term(report, witness) and choice is self.choice:
                call_soon_if_open(self.loop, self._connection.suspect_leader)
        self.drop(choice)
        return False

    def record_round(self, choice: Choice, seconds: float, waited: float) -> None:
        """Count a round whose result has `waited` for its witnesses, and drop a choice that is often too slow."""
        ordinary, penalty = choice.ordinary_seconds, -1
        if waited > _NEGLIGIBLE_WAIT * seconds:
            choice.waited_rounds += 1
            if seconds > max(_LATE_FACTOR * ordinary, ordinary + _JITTER_SECONDS):
                penalty = _LATE_PENALTY
            elif seconds > ordinary:
                penalty = 1
        choice.fast_rounds += penalty < 0
        self._penalize(choice, penalty)

    def record_missed_round(self, choice: Choice) -> None:
        """Count a round that the leader had to confirm."""
        self._penalize(choice, 2 * _LATE_PENALTY)

    def _penalize(self, choice: Choice, penalty: int) -> None:
        choice.penalty = max(choice.penalty + penalty, 0)
        if choice.penalty >= _MAX_PENALTY:
            self.drop(choice)

    def drop(self, choice: Choice) -> None:
        if choice is self.choice:
            if choice.fast_rounds >= _PROVEN_ROUNDS:
                self._backoff.reset()
            self.choice, self._choose_after = None, self.loop.time() + self._backoff.next()
            self._ordinary_times.clear()
            self._dropped = [witness.stream.address for witness in choice.witnesses]

    def begin_blocking_round(self) -> BlockingRound | None:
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

    def name_witnesses(self, queries: Sequence[PendingCall]) -> bytes:
        """Start the probes for the queries of a new frame, and return the value of `ClientFrame.witnesses`."""
        kind = LevelKind.LINEARIZABLE
        # A poll gains nothing from witnesses, because it waits anyway.
        reads = [call for call in queries if call.level and call.level.promise == kind and call.seen is None]
        if not reads:
            return b""
        round_ = self.begin_round()
        for call in reads:
            call.round = round_
        if round_ is not None:
            return round_.choice.encoded
        # A long poll must not keep other reads from being timed.
        if self._timed_read is None or self.loop.time() - self._timed_read[1] > _SAMPLE_SECONDS * 2:
            self._timed_read = reads[0], self.loop.time()
        return b""

    def ask_leader(self, round_: ProbeRound) -> None:
        self.unconfirmed.append(round_)
        self._connection.wake()

    def on_leader_asked(self, call_number: int) -> None:
        """Note the number of the empty read that is being sent for the `unconfirmed` rounds."""
        self._asked[call_number], self.unconfirmed = self.unconfirmed, []

    def on_response(self, response: NodeFrame, runs: Sequence[ReplyRun]) -> None:
        """Take the offer and the confirmations from a frame whose results the engine has handled."""
        if response.offer:
            self.record_offer(response.offer)
        if self._timed_read is not None and self._timed_read[0].state is not CallState.SENT:
            (call, sent_at), self._timed_read = self._timed_read, None
            if response.offer and call.state is CallState.DONE:
                self.record_ordinary_read(response.offer, self.loop.time() - sent_at)
        for number in list(self._asked) if self._asked else ():
            if (result := result_in(runs, number)) is not None:
                for round_ in self._asked.pop(number):
                    round_.on_leader_response(response, result)

    def on_link_lost(self) -> None:
        self._timed_read, self.unconfirmed, self._asked = None, [], {}
        self.record_offer(b"")

    def begin_round(self) -> ProbeRound | None:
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
            offer, times = self._offer, self._ordinary_times.copy()
            choice = await self._choose(offer, _median(times)) if times else None
            if offer == self._offer:
                self.choice = choice
                self._choose_after = self.loop.time() + (0.0 if choice else self._backoff.next())

    async def _choose(self, encoded_offer: bytes, ordinary_seconds: float) -> Choice | None:
        """Test the other nodes one by one, until enough voters have responded within `ordinary_seconds`."""
        if (offer := decode_witnesses(encoded_offer)) is None:
            return None
        needed = Majority((offer.leader, *offer.nodes)).size - 1
        # Spread the clients over the followers, but prefer streams that are open already.
        addresses = list(self._connection.other_addresses())
        candidates = addresses[: len(offer.nodes)]
        self._random.shuffle(candidates)
        candidates.sort(
            key=lambda address: (address in self._dropped, not self._streams.is_responsive(address))
        )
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
                grace = _MIN_GRACE_SECONDS + max(each.seconds for each in chosen.values())
                return Choice(named, tuple(chosen.values()), ordinary_seconds, grace, self.loop.time())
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

    __slots__ = (
        "_began", "_has_asked", "_missing", "_needs_leader", "_reads", "_result_at", "_timer", "_waiting", "choice",
        "is_confirmed",
    )  # fmt: skip

    def __init__(self, reads: WitnessedReads, choice: Choice, began: float) -> None:
        self._reads = reads
        self.choice = choice
        self._began = self._result_at = began
        self._missing = list(choice.witnesses)
        """The witnesses that have not confirmed."""
        self._needs_leader = self._has_asked = False
        self._waiting: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self.is_confirmed: bool | None = None
        """None until the round has ended."""

    def call_at_end(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the round ends. If that takes longer than the grace time, ask the leader too."""
        self._waiting.append(callback)
        if self._timer is None:
            self._result_at = self._reads.loop.time()
            grace = 0.0 if self._needs_leader else self.choice.grace_seconds
            self._timer = self._reads.loop.call_later(grace, self._ask_leader)

    def on_report(self, witness: _Witness, report: LeaderReport | None) -> None:
        if self.is_confirmed is not None:
            return
        if self._reads.confirms(self.choice, witness, report):
            self._missing.remove(witness)
            if not self._missing:
                now = self._reads.loop.time()
                self._reads.record_round(
                    self.choice, now - self._began, now - self._result_at if self._waiting else 0
                )
                self._end(is_confirmed=True)
        elif _has_later_term(report, witness):
            self._end(is_confirmed=False)
        else:
            self._needs_leader = True
            if self._waiting:
                self._ask_leader()

    def on_leader_response(self, response: NodeFrame, result: Result) -> None:
        if self.is_confirmed is not None:
            return
        loop = self._reads.loop
        if (
            is_confirmed := self.choice.is_confirmed_by(response, result, loop.time() - self._result_at)
        ) is None:
            self._has_asked, self._timer = False, loop.call_later(BUSY_PAUSE, self._ask_leader)
        else:
            self._reads.record_missed_round(self.choice)
            self._end(is_confirmed=is_confirmed)

    def _ask_leader(self) -> None:
        if not self._has_asked and self.is_confirmed is None:
            self._has_asked = True
            self._reads.ask_leader(self)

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

    def wait(self) -> bool | None:
        """Wait for the reports. Return whether they confirm the read, or None if the leader must be asked."""
        reads, choice = self.reads, self.choice
        until = self.began + choice.grace_seconds + max(witness.seconds for witness in choice.witnesses)
        reports = [link.receive(max(until - reads.loop.time(), 0.0)) for link in self.links]
        pairs = [
            (witness, report) for witness, report in zip(choice.witnesses, reports, strict=True) if report
        ]
        if not all([reads.confirms(choice, *pair) for pair in pairs]):  # noqa: C419 - each report counts
            return False if any(_has_later_term(report, witness) for witness, report in pairs) else None
        if len(pairs) < len(reports):
            reads.record_missed_round(choice)
            return None
        return True

    def record(self, confirmed_at: float) -> None:
        """Count a confirmed round once its response is read. A response that was there at once has been waiting."""
        seconds = confirmed_at - self.began
        has_waited = self.reads.loop.time() - confirmed_at < _NEGLIGIBLE_WAIT * seconds
        self.reads.record_round(self.choice, seconds, seconds if has_waited else 0.0)

    def cancel(self) -> None:
        for link in self.links:
            link.receive(0.0)


def _has_later_term(report: LeaderReport | None, witness: _Witness) -> bool:
    return report is not None and report.term > witness.confirmation.term


def _median(times: Collection[float]) -> float:
    return sorted(times)[len(times) // 2]
