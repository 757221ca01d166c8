"""Event subscriptions, which fail over to another node without gaps or duplicates.

`Client.subscribe` creates a `Subscription`, which has its own link to one node. The subscription tracks its
position in the event stream, and resumes from there whenever it reconnects. `Until` ends a subscription when the
awaitable passed as `until=` completes. For a sharded state machine, `_MergedShards` runs one subscription per shard.
"""

import asyncio
import inspect
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from random import Random
from types import TracebackType
from typing import Any, Generic, Protocol, Self, TypeVar

import msgspec

from raftlog.client.address_picker import AddressPicker
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.machine.calls import CallError
from raftlog.machine.directory import ServedMachine, event_name
from raftlog.machine.event import BEGINNING, NOW, Emitted, Event, Now, Position, history_of
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.shard_key import has_shard_tag, shard_of_key
from raftlog.transport.client.frames import (
    SHARDED,
    EventsFrame,
    SubscribeFrame,
    decode_events,
    decode_events_frame,
    encode_rows,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import Dialer, Link, LinkBroken, LinkDenied, Purpose
from raftlog.transport.fork_safety import check_same_process, fork_count
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import USE_BLOCKING_CLIENT, require_asyncio
from raftlog.util.picklable_error import Portable

_POLL_SECONDS = 0.1
E = TypeVar("E", bound=Event, covariant=True)
SILENCE_TIMEOUT = 4.0
"""Seconds of silence after which a subscription tries another node. A live node sends two frames in this time."""
UNAVAILABLE_SECONDS = 10.0
"""Seconds without a frame after which a placed group counts as unavailable. This leaves time to fail over."""


class Compacted(Portable, Exception):
    """The subscription's next events have been deleted on every reachable node.

    Read the state again and subscribe from its position (`raftlog docs events`), or resume at `first` and miss the
    deleted events.

    Example:
        try:
            async for sold in client.subscribe(Sold, start=saved):
                ...
        except Compacted:
            stock, saved = await client.call_with_position(Shop.stock)
    """

    def __init__(self, asked: Position, first: Position) -> None:
        super().__init__(
            f"events from {asked} on are not kept any more; the first ones are those at {first}:"
            " read the state anew, and subscribe from there"
        )
        self.first = first


class HistoryChanged(Compacted):
    """The start position predates a restore or belongs to a removed state machine, so its events may be undone.

    Discard everything derived from those events, read the state again and subscribe from its position (`raftlog
    docs events`). `first` is the oldest retained position of the current history.
    """

    def __init__(self, asked: Position, first: Position) -> None:
        super().__init__(asked, first)
        if asked.history.partition("-")[0] == first.history.partition("-")[0]:
            origin = "another state machine, such as a removed one of the same name"
        else:
            origin = "another cluster, such as the one before a restore"
        advice = "read the state anew, and subscribe from there"
        self.args = (f"position {asked} is from {origin}; the events here begin at {first}: {advice}",)


class SubscriptionRefused(Exception):
    """The subscription was rejected permanently, and no other node would serve it. The message says why."""


class Batch(msgspec.Struct, Generic[E], frozen=True):
    """Events that arrived together. The events of one command are always in the same batch."""

    events: tuple[E, ...]
    """The events in log order. Empty if no matching event occurred up to `position`."""
    places: tuple[Position, ...]
    """The position of each event. In a sharded state machine, all events are of one shard, and so are these."""
    position: Position
    """The position from which to resume after this batch."""


class Subscription(Generic[E]):
    """An async iterator over committed events, each delivered once and in log order.

    Events are read only while the subscriber waits for one, so a slow subscriber delays nobody else. Waiting has no
    deadline, and cancelling a wait loses no events.

    A command's events are delivered once its whole entry is applied, and a retried command emits nothing new. A node
    that is behind the start position makes the subscriber wait. A node whose state has diverged may have delivered
    wrong events before it was fenced.

    When `until` completes, buffered events are dropped, and `position` stays before them. A task or future passed as
    `until` is never cancelled, so subscriptions can share it. If the node hangs, ending can take up to 4 s.

    Invariants: `position` never decreases, and every event before `position` has been delivered.

    Example:
        async with client.subscribe(Sold, start=NOW) as subscription:
            async for sold in subscription:
                print(sold, subscription.position)
    """

    def __init__(
        self,
        dialer: Dialer,
        addresses: Sequence[str],
        random: Random,
        kinds: Sequence[type[E]],
        *,
        start: Position | Now,
        prefix: str,
        group: GroupId | str,
        cluster_id: ClusterId,
        follow: bool = False,
        abandon: Callable[[Link], None] = lambda link: None,
        find_end: Callable[[Sequence[str]], Awaitable[tuple[ClusterId, GroupId, Position]]] | None = None,
        until: Awaitable[object] | None = None,
        tasks: asyncio.TaskGroup | None = None,
        find_shards: Callable[[Sequence[str]], Awaitable[Sequence[ServedMachine]]] | None = None,
    ) -> None:
        """Create a subscription. Applications call `Client.subscribe` instead.

        Args:
            group: a group id, the name of a state machine, or "" for the state machine that emits `kinds`.
            abandon: schedules closing a link, from any thread.
            find_end: returns the current end of the event stream. Required for `start=NOW`.
            tasks: the task group in which `until` is awaited, and in which shards are read.
            find_shards: returns the shards of the state machine. Required if that is sharded.
        """
        if not kinds:
            raise TypeError("name the kinds of events to subscribe to, such as client.subscribe(Sold)")
        if (start is NOW and find_end is None) or (until is not None and tasks is None):
            raise TypeError("start=NOW needs find_end, and until needs tasks: use client.subscribe()")
        self._forks_at_open = fork_count()
        self._dialer = dialer
        self._nodes = frozenset(addresses)
        self._addresses = AddressPicker(addresses, random)
        # Which events to deliver.
        self._decoders: Mapping[str, Callable[[bytes], E]] = {
            kind.__name__: lenient_decoder(kind) for kind in kinds
        }
        self._prefix = prefix
        self._group = group
        self._kinds = tuple(map(event_name, kinds))
        self._cluster_id = cluster_id
        self._follows_hints = follow
        # The progress through the event stream.
        self._find_end = find_end if start is NOW else None
        """The function that resolves `start=NOW`, or None once the start position is known."""
        self._position = self._at = self._next = BEGINNING if start is NOW else start
        """`_next` is where the next frame must continue. `_position` lags behind it while events are buffered."""
        self._history = self._position.history
        """The id of the history that all positions belong to. Taken from the start position or the first frame."""
        self._received: deque[Emitted] = deque()
        # The current connection.
        self._link: Link | None = None
        self._abandon = abandon
        self._address = ""
        self._failed: dict[str, Position | None] = {}
        """The nodes that failed since the last accepted frame.

        The value is the node's oldest retained position if it had deleted the events, and otherwise None.
        """
        self.closed = False
        self._until = None if until is None or tasks is None else Until(until, tasks, self._end)
        # A node says whether the state machine is sharded. From then on, `_shards` has all positions and connections.
        self._random, self._tasks, self._find_shards = random, tasks, find_shards
        self._subscribe = partial(
            Subscription, dialer, kinds=kinds, prefix=prefix, follow=follow, abandon=abandon
        )
        self._shards: _MergedShards[E] | None = None

    @property
    def position(self) -> Position:
        """The position just after the last delivered event. Save it to resume the subscription later.

        The position also advances while no matching events occur.
        """
        return self._shards.position if self._shards else self._resolved_position(self._position)

    @property
    def at(self) -> Position:
        """The position of the last delivered event; in a sharded state machine, within the event's shard."""
        return self._shards.current.at if self._shards else self._resolved_position(self._at)

    @property
    def unavailable_shards(self) -> tuple[int, ...]:
        """The merged shards that have had no reachable replica with a leader for 10 s.

        The other shards' events keep arriving. The events of these shards follow, without a gap, when they recover.
        """
        return self._shards.unavailable if self._shards and not self.closed else ()

    def _resolved_position(self, position: Position) -> Position:
        if self._find_end is not None:
            raise RuntimeError(
                "a subscription from NOW has a position once it is entered: write `async with`"
            )
        return position.in_history(self._history)

    def __del__(self) -> None:
        """Close the connection of a subscription that was dropped without `close`, as after a `break`."""
        if (link := getattr(self, "_link", None)) is not None:
            self._abandon(link)
        if (until := getattr(self, "_until", None)) is not None:
            until.abandon()
        if (shards := getattr(self, "_shards", None)) is not None:
            shards.abandon()

    async def __aenter__(self) -> Self:
        """Resolve `start=NOW`, so that the events of every command called afterwards are delivered.

        Raises:
            CallFailed: no majority confirmed the end of the event stream within the client's deadline.
        """
        require_asyncio("A subscription of Client", USE_BLOCKING_CLIENT)
        try:
            await self._resolve_start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        """Return the next event. Iteration ends when the subscription or client closes, or `until` completes.

        Raises:
            Compacted: the next events have been deleted.
            HistoryChanged: the start position belongs to another history.
            SubscriptionRefused: no node will serve the subscription.
            ValueError: an event does not match the client's version of its class.
            CallFailed: the subscription was not entered, and `start=NOW` could not be resolved.
            Exception: any error that `until` raised.
        """
        while not self._received:
            if self._shards and self._shards.current._received and not self.closed:
                return await anext(self._shards.current)
            await self._receive()
        row = self._received.popleft()
        event = self._decoders[row.kind](row.body)
        self._at, self._position = row.position, row.next if self._received else self._next
        return event

    async def batch(self) -> Batch[E]:
        """Wait for events and return all that have arrived, or an empty batch with the current position.

        Raises:
            StopAsyncIteration: the subscription is closed.
            Compacted, SubscriptionRefused, ValueError: as when iterating.

        Example:
            batch = await subscription.batch()
            store(batch.events, batch.position)
        """
        if not self._received:
            await self._receive()
        if self._shards:
            return msgspec.structs.replace(self._shards.current._pop_batch(), position=self.position)
        return self._pop_batch()

    def _pop_batch(self) -> Batch[E]:
        events = tuple(self._decoders[row.kind](row.body) for row in self._received)
        positions = tuple(row.position.in_history(self._history) for row in self._received)
        self._received.clear()
        self._position = self._next
        return Batch(events, positions, self.position)

    async def close(self) -> None:
        """End the subscription. A task that is waiting for an event stops iterating."""
        self.closed = True
        try:
            if self._until is not None:
                await self._until.cancel()
        finally:
            if self._shards:
                await self._shards.close()
            link, self._link = self._link, None
            if link is not None:
                await link.close()

    async def _end(self) -> None:
        """Close the subscription and discard its buffered events, because `until` has completed."""
        self._received.clear()
        with suppress(LinkBroken):
            await self.close()

    async def _resolve_start(self) -> None:
        """Resolve `NOW` to a position, and bind the subscription to that position's cluster and group."""
        if self._find_end is None or self.closed:
            return
        try:
            self._cluster_id, group, start = await self._find_end(self._kinds)
        except CallError:
            if self.closed:
                return  # type: ignore[unreachable] # it was closed meanwhile
            raise
        self._position = self._at = self._next = start
        self._group = self._group if start.shards else group
        self._history = start.history
        self._find_end = None

    async def _receive(self) -> None:
        """Wait until a frame continues the stream, failing over between nodes as needed."""
        check_same_process(self._forks_at_open)
        require_asyncio("A subscription of Client", USE_BLOCKING_CLIENT)
        if self._until is not None and not self.closed:
            self._until.begin()
        await self._resolve_start()
        while not self.closed:
            if self._shards:
                if await self._shards.receive():
                    return
                continue
            frame = await self._next_frame()
            if frame is not None and await self._accept(frame):
                return
        if self._until is not None and self._until.error is not None:
            raise self._until.error
        raise StopAsyncIteration

    async def _next_frame(self) -> EventsFrame | None:
        """Return the next frame, dialing if necessary. Return None if the link failed or could not be opened."""
        link = self._link or await self._dial()
        if link is None:
            return None
        try:
            async with asyncio.timeout(SILENCE_TIMEOUT):
                frame = await link.receive()
            if frame is not None:
                return decode_events_frame(frame)
        except (LinkBroken, BadFrame, TimeoutError):
            pass
        except asyncio.CancelledError:
            self._link = None  # a cancelled `receive` breaks the link: the next wait reconnects and resumes
            await link.close()
            raise
        await self._fail_over(None)
        return None

    async def _accept(self, frame: EventsFrame) -> bool:
        """Buffer a frame's events. Return False if the frame does not continue the stream, or after `close`.

        Raises:
            Compacted, SubscriptionRefused: no other node can serve the subscription either.
        """
        if self.closed:
            return False
        if frame.refusal == SHARDED and self._find_shards is not None:
            if self._follows_hints and self._address in frame.members:
                self._nodes = frozenset(frame.members)
            await self._fail_over(None)
            if (shards := await self._find_shards(self._kinds)) and not self.closed:
                await self._split(frame.cluster_id, shards)
            return False
        # A rejection is final, unless this node has deleted the events (`gone`) or another node may serve them
        # (`elsewhere`).
        if frame.refusal and not (frame.gone or frame.elsewhere):
            raise SubscriptionRefused(frame.refusal)
        if (frame.gone or not frame.refusal) and not await self._check_history(frame):
            return False
        if self._follows_hints and self._address in frame.members:
            self._addresses.set_members(frame.members, self._address)
            self._nodes = frozenset(frame.members)
        try:
            rows = decode_events(frame.events)
        except BadFrame:
            await self._fail_over(None)  # accepting the frame's position would skip its events
            return False
        first = rows[0].position if rows else frame.next
        # Fail over if this node rejects the subscription, or if its frame would repeat events.
        if frame.refusal or not self._next <= first <= frame.next:
            await self._fail_over(
                frame.next.in_history(history_of(frame.cluster_id, frame.group)) if frame.gone else None
            )
            return False
        self._cluster_id, self._group = frame.cluster_id, frame.group  # positions are valid only there
        self._failed.clear()
        self._addresses.record_success()
        self._next = frame.next
        self._received.extend(rows)
        if not rows:
            self._position = frame.next
        return True

    async def _split(self, cluster: ClusterId, shards: Sequence[ServedMachine]) -> None:
        """Continue with one subscription for each shard.

        Raises:
            HistoryChanged, SubscriptionRefused: the start is no position in all of these shards.
        """
        assert self._tasks is not None, "a client that finds shards has tasks"
        start, histories = self.position, [history_of(cluster, shard.group) for shard in shards]
        beginning = Position.of_shards([BEGINNING.in_history(history) for history in histories])
        if start.history in histories:
            shard = shards[histories.index(start.history)]
            if has_shard_tag(self._prefix) and shard_of_key(self._prefix, len(shards)) == shard.shard:
                self._group = shard.group
                return
            raise SubscriptionRefused(
                f"position {start} is in one shard, and says nothing about the others: "
                f"subscribe with client.machine({shard.name!r})"
            )
        if not start.history and start != BEGINNING:
            raise SubscriptionRefused(
                f"{shards[0].machine_name} is sharded, and {start} is no position in all its shards: "
                "save positions as text, or subscribe to one shard"
            )
        positions = start.shards if start.history == beginning.history else beginning.shards
        nodes, parts = sorted(self._nodes), list[Subscription[E]]()
        for shard, position in zip(shards, positions, strict=True):
            parts.append(
                self._subscribe(nodes, self._random, start=position, group=shard.group, cluster_id=cluster)
            )
            if shard.addresses and shard.addresses[0] in self._nodes:
                parts[-1]._addresses.set_leader_hint(shard.addresses[0])
        merged = _MergedShards(parts, self._tasks)
        if start.history in ("", beginning.history):
            self._shards = merged
            return
        try:
            first = await merged.first_retained()
        finally:
            await merged.close()
        if not self.closed:
            raise HistoryChanged(start, first)

    async def _check_history(self, frame: EventsFrame) -> bool:
        """Return whether a frame belongs to the subscription's history.

        On a mismatch, reconnect from the beginning to learn the new history's oldest position, which the error
        reports.

        Raises:
            HistoryChanged: the frame belongs to another history whose oldest position is now known.
        """
        history = history_of(frame.cluster_id, frame.group)
        if self._history == history or not self._history:
            # A node that lacks the events does not bind the subscription: the next node may be of another cluster.
            self._history = self._history if frame.gone else history
            return True
        # Bind to the frame's cluster. `_next` is rewound, so a node of the original history would redeliver every
        # event.
        self._cluster_id, self._group = frame.cluster_id, frame.group
        requested, self._next = self._next, BEGINNING
        link, self._link = self._link, None
        if link is not None:
            await link.close()
        if frame.gone or requested == BEGINNING:
            first = frame.next if frame.gone else BEGINNING
            raise HistoryChanged(self.position, first.in_history(history))
        return False

    async def _dial(self) -> Link | None:
        """Connect to the next node and subscribe from `_next`. Return None if the attempt fails."""
        self._address, pause = self._addresses.next()
        if pause:
            await asyncio.sleep(pause)
        request = SubscribeFrame(
            group=META_GROUP if isinstance(self._group, str) else self._group,
            machine=self._group if isinstance(self._group, str) else "",
            emitter_of=self._kinds if self._group == "" else (),
            cluster_id=self._cluster_id,
            start=self._next,
            prefix=self._prefix,
            kinds=encode_rows(tuple(self._decoders)),
            silence_ms=round(SILENCE_TIMEOUT * 1_000),
        )
        try:
            async with asyncio.timeout(SILENCE_TIMEOUT):
                self._link = await self._dialer.dial(self._address, Purpose.EVENTS)
                await self._link.send(encode_subscribe_frame(request))
        except (LinkBroken, TimeoutError) as error:
            await self._fail_over(None)
            if isinstance(error, LinkDenied) and self._addresses.all_failed:
                raise SubscriptionRefused(str(error)) from None
        if self.closed:
            await self.close()
        return self._link

    async def _fail_over(self, first: Position | None) -> None:
        """Drop the current node after a failure. `first` is its oldest retained position, if it deleted the events.

        Raises:
            Compacted: every node has failed since the last accepted frame, and at least one has deleted the next
                events.
        """
        self._addresses.record_failure()
        link, self._link = self._link, None
        if link is not None:
            await link.close()
        self._failed[self._address] = first
        if self._failed.keys() >= self._nodes:
            oldest_positions = [position for position in self._failed.values() if position is not None]
            self._failed.clear()
            if oldest_positions:
                raise Compacted(self._next.in_history(self._history), min(oldest_positions))


class _MergedShards(Generic[E]):
    """The subscriptions to all shards of a state machine, which take turns in the order in which their frames arrive.

    Invariants: a shard is either being read by a task, in `_arrived`, or in `_idle`, so each shard buffers at most one
    frame; only `current` delivers events; no task keeps the merged subscription alive.
    """

    def __init__(self, parts: Sequence[Subscription[E]], tasks: asyncio.TaskGroup) -> None:
        self._parts = parts
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._positions = [part.position for part in parts]
        self._idle = list(range(len(parts)))
        self._readers: dict[int, asyncio.Task[None]] = {}
        self._overdue_at: dict[int, float] = {}
        """For each shard that is being read, the time from which it counts as unavailable, in ascending order."""
        self._arrived: deque[tuple[int, Exception | None]] = deque()
        self._changed = asyncio.Event()
        self._shard = 0
        self._closed = False

    @property
    def current(self) -> Subscription[E]:
        return self._parts[self._shard]

    @property
    def position(self) -> Position:
        self._positions[self._shard] = self.current.position
        return Position.of_shards(self._positions)

    @property
    def unavailable(self) -> tuple[int, ...]:
        # Copy first, because a blocking client asks from another thread.
        now, overdue_at = self._loop.time(), self._overdue_at.copy()
        return tuple(sorted(takewhile(lambda shard: overdue_at[shard] <= now, overdue_at)))

    async def receive(self) -> bool:
        """Wait for a frame of any shard, and make that shard `current`. Return False after `close`."""
        if self.current._received:
            return True
        self._positions[self._shard] = self.current.position
        self._start_readers()
        while not (self._arrived or self._closed):
            self._changed.clear()
            await self._changed.wait()
        is_compacted = not self._closed and isinstance(self._arrived[0][1], Compacted)
        first = await self.first_retained() if is_compacted else BEGINNING
        if self._closed:
            return False
        self._positions[self._shard] = self.current.position
        self._shard, error = self._arrived.popleft()
        self._idle.append(self._shard)
        if isinstance(error, Compacted):
            raise type(error)(self.position, first)
        if error is not None:
            raise error
        return True

    async def first_retained(self) -> Position:
        """Wait for every available shard's next frame, and return the position that skips only deleted events."""
        self._start_readers()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(max(self._overdue_at.values(), default=None)):
                while self._overdue_at and not self._closed:
                    self._changed.clear()
                    await self._changed.wait()
        gone = {shard: error.first for shard, error in self._arrived if isinstance(error, Compacted)}
        return Position.of_shards([gone.get(shard, own) for shard, own in enumerate(self._positions)])

    def _start_readers(self) -> None:
        while self._idle:
            shard = self._idle.pop()
            self._overdue_at[shard] = self._loop.time() + UNAVAILABLE_SECONDS
            self._readers[shard] = self._tasks.create_task(self._read(shard), name="events of a shard")

    async def _read(self, shard: int) -> None:
        try:
            await self._parts[shard]._receive()
        except Exception as error:  # noqa: BLE001 - the subscriber raises it
            self._arrived.append((shard, error))
        else:
            self._arrived.append((shard, None))
        del self._overdue_at[shard]
        self._changed.set()

    async def close(self) -> None:
        self._closed = True
        self._changed.set()
        try:
            # Closing ends a reader. Cancelling the reader first would leave gRPC with an unfinished read.
            await asyncio.gather(*(part.close() for part in self._parts), return_exceptions=True)
        finally:
            self._cancel_readers()

    def abandon(self) -> None:
        """Schedule the end of the readers, after which the shards' links are collected. Thread-safe."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._cancel_readers)

    def _cancel_readers(self) -> None:
        while self._readers:
            self._readers.popitem()[1].cancel()


class Until:
    """Waits for a subscription's `until` awaitable in a background task, and then ends the subscription.

    Invariants: an `Until` does not keep a dropped subscription alive; an error of the awaitable never reaches the
    client's task group.
    """

    def __init__(
        self, awaited: Awaitable[object], tasks: asyncio.TaskGroup, end: Callable[[], Awaitable[None]]
    ) -> None:
        """Store the awaitable, and a weak reference to the method `end` that ends the subscription.

        If the subscription ends first, a coroutine is cancelled. A task or future is not, because other code may
        share it.
        """
        self._awaited = awaited
        self._tasks = tasks
        self._end = weakref.WeakMethod(end)
        self._task: asyncio.Task[None] | None = None
        self._completed = False
        self.error: Exception | None = None
        """The exception that the awaitable raised, if any."""

    def begin(self) -> None:
        """Start the background task when the subscriber first waits for an event.

        Starting earlier would compete with the subscriber's own reads from its socket, such as `accept`.
        """
        if self._task is None:
            self._task = self._tasks.create_task(self._run(), name="end of a subscription")
            self._task.add_done_callback(lambda _: self._discard())

    async def _run(self) -> None:
        try:
            # `asyncio.wait` does not pass a cancellation on to the future, which other code may share.
            if asyncio.isfuture(self._awaited):
                await asyncio.wait([self._awaited])
            await self._awaited
        except asyncio.CancelledError:
            if self._task is not None and self._task.cancelling():
                raise
        except Exception as error:  # noqa: BLE001 - the subscriber raises it
            self.error = error
        self._completed = True
        if (end := self._end()) is not None:
            await end()

    async def cancel(self) -> None:
        """Cancel the background task and wait for it, so that the subscriber can read from its socket again."""
        if self._task is None:
            self._discard()
        elif not self._completed and self._task is not asyncio.current_task():
            self._task.cancel()
            await asyncio.wait([self._task])

    def abandon(self) -> None:
        """Schedule the cancellation of the background task. Safe to call from any thread."""
        if self._task is None:
            self._discard()
        elif not self._completed:
            with suppress(RuntimeError):  # the loop has ended
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def _discard(self) -> None:
        """Close the coroutine, to avoid Python's "never awaited" warning."""
        if inspect.iscoroutine(self._awaited):
            self._awaited.close()


class AsgiConnection(Protocol):
    """A WebSocket or request object of FastAPI, Starlette or another ASGI framework."""

    def receive(self) -> Awaitable[Mapping[str, Any]]:
        """Wait for the next ASGI message."""
        ...


async def disconnected(connection: AsgiConnection) -> None:
    """Wait until a WebSocket is closed by its peer or by a server shutdown.

    Messages from the peer are discarded meanwhile. A handler that needs them should pass its own reading coroutine
    as `until`.

    Example:
        async for sold in client.subscribe(Sold, until=disconnected(socket)):
            await socket.send_text(str(sold))
    """
    while not (await connection.receive())["type"].endswith(".disconnect"):
        pass


async def poll_until(condition: Callable[[], object]) -> None:
    """Poll `condition` until it returns true. Meant for threaded programs, which cannot wake the event loop."""
    while not condition():  # noqa: ASYNC110 - must poll
        await asyncio.sleep(_POLL_SECONDS)
