"""`MergedShards`, which receives the events of all shards of a state machine over as few streams as possible.

One stream carries all the shards that its node serves, so a subscription costs one stream per node at most. Shards
fail over one by one.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Coroutine, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

import msgspec

from raftlog.client.dial_queue import no_dial, wait_to_dial
from raftlog.client.subscription_errors import Compacted, FailedNodes, NodeFailure, SubscriptionRefused
from raftlog.core.ids import GroupId
from raftlog.machine.event import Position, group_of_history
from raftlog.machine.routing.directory import MachineDirectory
from raftlog.transport.backoff import Backoff
from raftlog.transport.client.frames import (
    SPLIT,
    EventsFrame,
    ShardEvents,
    SubscribeFrame,
    decode_events_frame,
    decode_shard_events,
    encode_rows,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.client.pieces import ClientEnd
from raftlog.transport.struct_codec import BadFrame

SILENCE_TIMEOUT = 4.0
"""Seconds of silence after which a subscription tries another node. A live node sends two frames in this time."""
UNAVAILABLE_SECONDS = 10.0
"""Seconds without a serving node after which a placed group counts as unavailable. This leaves time to fail over."""
_NOTICED_AFTER = 3.0
"""Seconds that an outage may have lasted before a shard's node gives the shard up, or is found to be silent."""


class ParentEnded(Exception):
    """All events of a shard that was split have been delivered. Its children continue at `end`."""

    def __init__(self, end: Position) -> None:
        super().__init__(end)
        self.end = end


@dataclass(slots=True, eq=False)
class _Shard:
    number: int
    """The first part of the position that this group fills."""
    group: GroupId
    history: str
    holders: Sequence[str]
    """The nodes that had the shard when the subscription began. Only a hint."""
    next: Position
    """The position up to which events were received, which is ahead of the delivered position."""
    failed: FailedNodes = field(default_factory=FailedNodes)
    has_failed_everywhere: bool = False
    """Whether a round over all nodes has failed since a node last served the shard."""


@dataclass(slots=True, eq=False)
class _Stream:
    address: str
    shards: dict[GroupId, _Shard]
    link: ClientEnd | None = None
    reader: asyncio.Task[None] | None = None
    takes_shards: bool | None = None
    """Whether shards can be added to the stream. None until the node's first frame."""
    unsent: list[_Shard] = field(default_factory=list)
    """The added shards that were not requested yet."""
    paused_at: float | None = None
    """Since when the stream waits for the subscriber to consume its last frame."""
    resumed: asyncio.Event = field(default_factory=asyncio.Event)


class MergedShards:
    """The events of all shards of a state machine, in the order in which they arrive.

    Invariants: a shard is on one stream, or in `_unassigned` or `_resting`, unless an error of that shard is in
    `_arrived`; `_arrived` has at most one frame of each stream; a shard's parts in `_arrived` lead without a gap from
    its delivered position to its `next`; no task keeps the `Subscription` alive.
    """

    def __init__(
        self,
        dialer: Dialer,
        nodes: Set[str],
        random: Random,
        tasks: asyncio.TaskGroup,
        request: SubscribeFrame,
        start: Position,
        directory: MachineDirectory,
        *,
        first_node: str,
        follow: bool,
    ) -> None:
        """Prepare the streams, which the first `receive` opens.

        Args:
            request: the cluster and the filter.
            start: the position whose histories name the groups to read.
            first_node: the preferred node, which has just responded.
            follow: whether to use the addresses that nodes report.
        """
        self._dialer = dialer
        self._nodes = nodes
        self._random = random
        self._task_group = tasks
        self._request = request
        self._first_node = first_node
        self._follows_hints = follow
        self._loop = asyncio.get_running_loop()
        self._is_sharded = bool(start.shards)
        self._shards: dict[GroupId, _Shard] = {}
        self._parts: list[_Shard] = []
        """The group of each part of the position. A parent appears once for each of its children."""
        for number, part in enumerate(start.shards or [start]):
            served = directory.of_group(group := group_of_history(part.history))
            shard = _Shard(number, group, part.history, served.addresses if served else (), part)
            self._parts.append(self._shards.setdefault(group, shard))
        # What the subscriber has consumed, and what waits for the subscriber.
        self._delivered = list(start.shards or [start])
        self._current = self._parts[0]
        self._arrived: deque[ShardEvents | tuple[_Shard, Exception]] = deque()
        self._has_news = False
        """Whether a node has served a shard since `receive` last returned, even if only with a keepalive."""
        self._changed = asyncio.Event()
        # Which node serves which shard.
        self._streams: list[_Stream] = []
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._unassigned: list[_Shard] = []
        self._resting: list[_Shard] = []
        """The shards that have failed on all nodes, and wait for `_retry`."""
        self._retry: asyncio.TimerHandle | None = None
        self._backoff = Backoff()
        self._overdue_at: dict[_Shard, float] = {}
        """For each shard that no node serves, the time from which the shard counts as unavailable."""
        self._is_running = self._is_probing = self._closed = False

    @property
    def nodes(self) -> frozenset[str]:
        """The addresses of the nodes, as last reported."""
        return frozenset(self._nodes)

    @property
    def current_position(self) -> Position:
        """The delivered position of the shard that `receive` has returned last, before the returned events."""
        return self._delivered[self._current.number]

    def position_with(self, current: Position) -> Position:
        """Return the position in all shards, given how far the events that `receive` returned last are delivered."""
        return self._position({self._current: current})

    def _position(self, changes: Mapping[_Shard, Position]) -> Position:
        """Return the delivered position, except in the shards of `changes`."""
        parts = [changes.get(shard, self._delivered[shard.number]) for shard in self._parts]
        return Position.of_shards(parts) if self._is_sharded else parts[0]

    def record_delivery(self, current: Position) -> None:
        """Record how far the events that `receive` returned last were delivered. Call this before each `receive`."""
        self._delivered[self._current.number] = current

    @property
    def unavailable(self) -> tuple[int, ...]:
        """The numbers of the shards that no node has served for `UNAVAILABLE_SECONDS`. Thread-safe."""
        if not self._overdue_at:
            return ()
        now = self._loop.time()
        paused = {
            group for stream in self._streams.copy() if stream.paused_at for group in stream.shards.copy()
        }
        return tuple(
            sorted(
                shard.number
                for shard, overdue_at in self._overdue_at.copy().items()
                if overdue_at <= now and (shard.has_failed_everywhere or shard.group not in paused)
            )
        )

    async def receive(self) -> ShardEvents | None:
        """Wait for the next events of any shard, or return a part without events if only positions have arrived.

        Return None after `close`. After an error, the next call starts again from the delivered positions.

        Raises:
            Compacted, SubscriptionRefused: no node serves one of the shards.
            ParentEnded: the position has reached the end of a shard that was split.
        """
        while not self._closed:
            while self._arrived:
                part = self._arrived.popleft()
                if not isinstance(part, ShardEvents):
                    await self._raise(*part)
                    return None
                shard = self._shards[part.group]
                if part.events:
                    self._current, self._has_news = shard, False
                    return part
                self._delivered[shard.number] = part.next.in_history(shard.history)
            if self._has_news:
                self._has_news = False
                return ShardEvents(self._current.group, self.current_position)
            self._start(self._shards.values())
            for stream in self._streams:
                stream.resumed.set()
            self._changed.clear()
            await self._changed.wait()
        return None

    async def _raise(self, shard: _Shard, error: Exception) -> None:
        """Stop all streams, and raise a shard's error as that of the whole subscription, unless that is closed."""
        self._stop()
        if isinstance(error, ParentEnded):
            self._delivered[shard.number] = error.end
        if not isinstance(error, Compacted):
            raise error
        first = await self.first_retained({shard: error.first})
        if not self._closed:
            raise Compacted(self._position({}), first)

    async def first_retained(self, known: dict[_Shard, Position] | None = None) -> Position:
        """Ask for every available shard's next events, and return the position that skips only deleted events.

        No stream may be running. `known` has the oldest positions of shards that need no asking.
        """
        gone = dict(known or {})
        self._is_probing = True
        try:
            self._start(shard for shard in self._shards.values() if shard not in gone)
            with suppress(TimeoutError):
                async with asyncio.timeout(UNAVAILABLE_SECONDS):
                    while self._overdue_at and not self._closed:
                        self._changed.clear()
                        await self._changed.wait()
            for failure in self._arrived:
                if not isinstance(failure, ShardEvents) and isinstance(failure[1], Compacted):
                    gone[failure[0]] = failure[1].first
        finally:
            self._is_probing = False
            self._stop()
        return self._position(gone)

    async def close(self) -> None:
        """End all streams. A waiting `receive` returns None."""
        self._closed = True
        self._changed.set()
        self._stop()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def abandon(self) -> None:
        """Schedule the end of all streams. Thread-safe."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._stop)

    # -- choosing nodes; these methods never block

    def _start(self, shards: Iterable[_Shard]) -> None:
        """Request shards from their delivered positions on, unless the streams are running."""
        if self._is_running or self._closed:
            return
        self._is_running = True
        for shard in shards:
            shard.next, shard.has_failed_everywhere = self._delivered[shard.number], False
            shard.failed.clear()
            self._overdue_at[shard] = self._loop.time() + UNAVAILABLE_SECONDS
            self._unassigned.append(shard)
        self._assign()

    def _stop(self) -> None:
        """End all streams, and drop what the subscriber has not consumed."""
        self._is_running = self._has_news = False
        if self._retry is not None:
            self._retry.cancel()
        self._retry, self._unassigned, self._resting, self._overdue_at = None, [], [], {}
        self._arrived.clear()
        streams, self._streams = self._streams, []
        for stream in streams:
            stream.shards.clear()
            stream.resumed.set()
            # Closing ends the reader. Cancelling the reader instead would leave gRPC with an unfinished read.
            self._spawn(self._end_stream(stream))

    def _assign(self) -> None:
        """Request each unassigned shard from a node that has not failed for that shard in this round."""
        unassigned, self._unassigned = self._unassigned, []
        candidates = {shard: self._candidates(shard) for shard in unassigned}
        counts = Counter(address for addresses in candidates.values() for address in addresses)
        connected = {stream.address for stream in self._streams}
        ranks = {
            address: (address in connected, address == self._first_node, count, self._random.random())
            for address, count in counts.items()
        }
        by_node: dict[str, list[_Shard]] = {}
        for shard, addresses in candidates.items():
            by_node.setdefault(max(addresses, key=ranks.__getitem__), []).append(shard)
        for address, shards in by_node.items():
            self._request_from(address, shards)

    def _candidates(self, shard: _Shard) -> list[str]:
        if shard.failed.round.keys() >= self._nodes:  # the members have changed during the round
            shard.failed.round.clear()
        untried = sorted(self._nodes - shard.failed.round.keys())
        return [address for address in untried if address in shard.holders] or untried

    def _request_from(self, address: str, shards: list[_Shard]) -> None:
        streams = (stream for stream in self._streams if stream.address == address)
        stream = next((stream for stream in streams if stream.takes_shards is not False), None)
        if stream is None:
            self._open_stream(address, shards)
        elif stream.takes_shards is None:
            self._unassigned += shards  # until the node's first frame
        else:
            stream.shards.update((shard.group, shard) for shard in shards)
            if not stream.unsent:
                self._spawn(self._send_added_shards(stream))
            stream.unsent += shards

    def _open_stream(self, address: str, shards: Sequence[_Shard]) -> None:
        stream = _Stream(address, {shard.group: shard for shard in shards})
        self._streams.append(stream)
        stream.reader = self._spawn(self._run_stream(stream, self._request_for(shards)))

    def _request_for(self, shards: Sequence[_Shard]) -> bytes:
        starts = encode_rows([(shard.group, shard.next) for shard in shards])
        return encode_subscribe_frame(msgspec.structs.replace(self._request, shards=starts))

    def _fail_over(self, stream: _Stream, shard: _Shard, failure: NodeFailure) -> None:
        """Take a shard off its stream, and queue the shard for the next node, the next round or an error."""
        del stream.shards[shard.group]
        now, at = self._loop.time(), shard.next.in_history(shard.history)
        self._overdue_at.setdefault(shard, now + UNAVAILABLE_SECONDS - _NOTICED_AFTER)
        try:
            shard.failed.add(stream.address, failure, nodes=self._nodes, at=at, now=now)
        except (Compacted, SubscriptionRefused) as error:
            self._give_up(shard, error)
            return
        if shard.failed.round:
            self._unassigned.append(shard)
            return
        shard.has_failed_everywhere = True
        self._resting.append(shard)
        if self._retry is None:
            pause = self._backoff.next() * (0.5 + self._random.random())
            self._retry = self._loop.call_later(pause, self._begin_round)

    def _begin_round(self) -> None:
        self._unassigned += self._resting
        self._retry, self._resting = None, []
        self._assign()

    def _give_up(self, shard: _Shard, error: Exception) -> None:
        self._overdue_at.pop(shard, None)
        self._arrived.append((shard, error))
        self._changed.set()

    # -- the streams

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        try:
            task = self._task_group.create_task(work, name="events of shards")
        except RuntimeError:  # the client is ending, and its dialer closes all links
            work.close()
            return None
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def _run_stream(self, stream: _Stream, request: bytes) -> None:
        """Read a stream while it has shards. If the stream fails, move its shards to other nodes."""
        on_response = no_dial
        try:
            on_response = await wait_to_dial(stream.address)
            async with asyncio.timeout(SILENCE_TIMEOUT):
                stream.link = ClientEnd(
                    await self._dialer.dial(stream.address, Purpose.EVENTS), Purpose.EVENTS
                )
                await stream.link.send(request)
            while stream.shards:
                frame = await stream.link.receive_within(SILENCE_TIMEOUT)
                on_response()
                if frame is None:
                    raise LinkBroken("the node ended the stream")
                if stream.shards and self._accept(stream, decode_events_frame(frame)) and stream.shards:
                    await self._wait_for_subscriber(stream)
        except (LinkBroken, BadFrame, TimeoutError) as error:
            for shard in list(stream.shards.values()):
                self._fail_over(stream, shard, NodeFailure.of_error(error))
            self._remove_if_empty(stream)
            self._assign()
        except Exception as error:  # noqa: BLE001 - the subscriber raises it
            if stream.shards:
                self._give_up(next(iter(stream.shards.values())), error)
        finally:
            on_response()
            stream.reader = None  # cancelling would now interrupt the closing
            await _close(stream.link)

    async def _end_stream(self, stream: _Stream) -> None:
        await _close(stream.link)
        if stream.reader is not None:
            stream.reader.cancel()

    async def _send_added_shards(self, stream: _Stream) -> None:
        assert stream.link is not None, "shards are added only after the node's first frame"
        with suppress(LinkBroken):  # the reader notices that too
            while shards := stream.unsent.copy():
                await stream.link.send(self._request_for(shards))
                del stream.unsent[: len(shards)]

    async def _wait_for_subscriber(self, stream: _Stream) -> None:
        """Pause a stream. Responses for new shards cannot arrive meanwhile, so the pause is no outage of theirs."""
        paused_at = stream.paused_at = self._loop.time()
        stream.resumed.clear()
        await stream.resumed.wait()
        for shard in self._overdue_at:
            if shard.group in stream.shards and not shard.has_failed_everywhere:
                self._overdue_at[shard] += self._loop.time() - paused_at
        stream.paused_at = None

    def _accept(self, stream: _Stream, frame: EventsFrame) -> bool:
        """Queue a frame's events, and move the shards that it refuses. Return whether the subscriber has news.

        Raises:
            BadFrame: the frame is malformed.
            SubscriptionRefused: the node has ignored the list of shards.
        """
        if not frame.shards:
            raise SubscriptionRefused(f"{stream.address} runs an unsupported release: upgrade the node")
        parts = decode_shard_events(frame.shards)
        if self._follows_hints and stream.address in frame.members:
            self._nodes = frozenset(frame.members)
        if stream.takes_shards is None:
            # Behind a load balancer, only a new stream can reach a node that has the shards which this node lacks.
            stream.takes_shards = stream.address in frame.members
        for part in parts:
            if (shard := stream.shards.get(part.group)) is None:
                raise BadFrame(f"the node sent events of group {part.group}, which were not requested")
            if part.refusal and not (part.gone or part.elsewhere):
                del stream.shards[shard.group]
                if part.refusal == SPLIT:
                    self._give_up(shard, ParentEnded(part.next.in_history(shard.history)))
                else:
                    self._give_up(shard, SubscriptionRefused(part.refusal))
            elif part.refusal:
                self._fail_over(stream, shard, NodeFailure.of_refusal(part, shard.history))
            else:
                self._accept_events(shard, part)
        self._remove_if_empty(stream)
        if self._unassigned:
            self._assign()
        if self._is_probing:
            self._changed.set()
            return False
        if not (self._arrived or any(shard not in self._overdue_at for shard in stream.shards.values())):
            return False  # the keepalive of a node that serves none of the shards yet
        self._has_news = True
        self._changed.set()
        return True

    def _accept_events(self, shard: _Shard, part: ShardEvents) -> None:
        first = part.events[0].position if part.events else part.next
        if not shard.next <= first <= part.next:
            raise BadFrame(f"the node would repeat events of group {part.group}")
        shard.next = part.next
        if self._overdue_at.pop(shard, None) is not None:
            shard.failed.clear()
            shard.has_failed_everywhere = False
            if not self._overdue_at:
                self._backoff.reset()
        if not self._is_probing:
            self._arrived.append(part)

    def _remove_if_empty(self, stream: _Stream) -> None:
        if not stream.shards and stream in self._streams:
            self._streams.remove(stream)


async def _close(link: Link | None) -> None:
    if link is not None:
        with suppress(LinkBroken):
            await link.close()
