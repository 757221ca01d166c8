"""Event subscriptions, which fail over to another node without gaps or duplicates.

`Client.subscribe` creates a `Subscription`, which has its own link to one node. The subscription tracks its
position in the event stream, and resumes from there whenever it reconnects. `Until` ends a subscription when the
awaitable passed as `until=` completes. For a sharded state machine, `MergedShards` takes over the connections.
At the end of a group that was split, the subscription reconnects from the position that `Lineage` gives it.
"""

import asyncio
import inspect
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from random import Random
from types import TracebackType
from typing import Any, Protocol, Self

import msgspec

from raftlog.client.address_picker import AddressPicker
from raftlog.client.dial_queue import no_dial, wait_to_dial
from raftlog.client.lineage import Lineage, knows_group
from raftlog.client.merged_shards import SILENCE_TIMEOUT, MergedShards, ParentEnded
from raftlog.client.subscription_errors import Compacted as Compacted
from raftlog.client.subscription_errors import FailedNodes, NodeFailure
from raftlog.client.subscription_errors import HistoryChanged as HistoryChanged
from raftlog.client.subscription_errors import SubscriptionRefused as SubscriptionRefused
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.core.topology import GroupName
from raftlog.machine.call_errors import CallError
from raftlog.machine.call_layout import outline_of
from raftlog.machine.event import (
    BEGINNING,
    NOW,
    AnyEvent,
    Emitted,
    Now,
    Position,
    group_of_history,
    history_of,
)
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.routing.directory import MachineDirectory, ServedMachine, event_name
from raftlog.machine.shard_key import has_shard_tag, shard_of_key
from raftlog.machine.values.type_tree import type_tree
from raftlog.transport.client.frames import (
    SHARDED,
    SPLIT,
    EventsFrame,
    SubscribeFrame,
    decode_events,
    decode_events_frame,
    encode_rows,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.client.pieces import ClientEnd
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import USE_BLOCKING_CLIENT, require_asyncio
from raftlog.util.process.fork_safety import check_same_process, fork_count

_POLL_SECONDS = 0.1
_LOOKUP_RETRY_SECONDS = 0.5
_NO_RESPONSE = NodeFailure()


class Batch[E: AnyEvent](msgspec.Struct, frozen=True):
    """Events that arrived together. The events of one command are always in the same batch."""

    events: tuple[E, ...]
    """The events in log order. Empty if no matching event occurred up to `position`."""
    places: tuple[Position, ...]
    """The position of each event. In a sharded state machine, all events are of one shard, and so are these."""
    position: Position
    """The position from which to resume after this batch."""


class Subscription[E: AnyEvent]:
    """An async iterator over committed events, each delivered once and in log order.

    Events are read only while the subscriber waits for one, so a slow subscriber delays no command. Waiting has no
    deadline, and cancelling a wait loses no events.

    A command's events are delivered once its whole entry is applied, and a retried command emits nothing new. A node
    that is behind the start position makes the subscriber wait. A node whose state has diverged may have delivered
    wrong events before it was fenced.

    When `until` completes, buffered events are dropped, and `position` stays before them. A task or future passed as
    `until` is never cancelled, so subscriptions can share it. If the node hangs, ending can take up to 4 s.

    Invariants: `position` has reached all its earlier values, and every event before `position` has been delivered.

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
        first_address: str = "",
        abandon: Callable[[Link], None] = lambda link: None,
        find_end: Callable[[Sequence[str]], Awaitable[tuple[ClusterId, GroupId, Position]]] | None = None,
        until: Awaitable[object] | None = None,
        tasks: asyncio.TaskGroup | None = None,
        find_shards: Callable[[GroupId], Awaitable[Sequence[ServedMachine]]] | None = None,
        find_directory: Callable[[Callable[[MachineDirectory], bool]], Awaitable[MachineDirectory | None]]
        | None = None,
    ) -> None:
        """Create a subscription. Applications call `Client.subscribe` instead.

        Args:
            group: a group id, the name of a state machine, or "" for the state machine that emits `kinds`.
            first_address: the node to try first, or "" for a random node.
            abandon: schedules closing a link, from any thread.
            find_end: returns the current end of the event stream. Required for `start=NOW`.
            tasks: the task group in which `until` is awaited, and in which shards are read.
            find_shards: returns the shards of the state machine, given the group that a node named as the first.
                Required if the state machine is sharded.
            find_directory: returns a directory that passes a test, or else the current directory, or None during an
                outage. Required with `find_shards`.
        """
        if not kinds:
            raise TypeError("name the kinds of events to subscribe to, such as client.subscribe(Sold)")
        if (start is NOW and find_end is None) or (until is not None and tasks is None):
            raise TypeError("start=NOW needs find_end, and until needs tasks: use client.subscribe()")
        self._forks_at_open = fork_count()
        self._dialer = dialer
        self._nodes = frozenset(addresses)
        self._addresses = AddressPicker(addresses, random)
        if first_address:
            self._addresses.set_leader_hint(first_address)
        # Which events to deliver.
        self._decoders: Mapping[str, Callable[[bytes], E]] = {
            kind.__name__: lenient_decoder(kind) for kind in kinds
        }
        self._outlines = encode_rows([outline_of(type_tree(kind), kind.__name__) for kind in kinds])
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
        self._link: ClientEnd | None = None
        self._on_response: Callable[[], None] = no_dial
        self._abandon = abandon
        self._address = ""
        self._failed = FailedNodes()
        self.closed = False
        self._until = None if until is None or tasks is None else Until(until, tasks, self._end)
        # A node says whether the state machine is sharded. From then on, `_shards` has the connections, and the
        # fields of the progress describe only the shard whose events are being delivered.
        self._random, self._tasks, self._find_shards = random, tasks, find_shards
        self._shards: MergedShards | None = None
        self._find_directory = find_directory
        self._follows_splits = isinstance(group, str) and GroupName.parse(group).is_whole
        self._lineage: Lineage | None = None

    @property
    def position(self) -> Position:
        """The position just after the last delivered event. Save it to resume the subscription later.

        The position also advances while no matching events occur.
        """
        position = self._resolved_position(self._position)
        return self._shards.position_with(position) if self._shards else position

    @property
    def at(self) -> Position:
        """The position of the last delivered event; in a sharded state machine, within the event's shard."""
        return self._at if self._at.history else self._resolved_position(self._at)

    @property
    def unavailable_shards(self) -> tuple[int, ...]:
        """The merged shards that have had no reachable replica with a leader for 10 s.

        The other shards' events keep arriving. The events of these shards follow, without a gap, when they recover.

        Meanwhile `Compacted.first` covers only the other shards, and a live copy's `staleness` grows. An HTTP
        stream ends instead; when resumed, it delivers the other shards' events, and ends again. A key-value store's
        events from before a split wait while any of their new shards is down, because only that shard knows of
        erased values.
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
            SubscriptionRefused: no node will serve the subscription, or the next event is of a release whose fields the
                client's class would misread.
            TooManySubscribers: every node that could serve the subscription is full.
            ValueError: an event does not match the client's version of its class.
            CallFailed: the subscription was not entered, and `start=NOW` could not be resolved.
            Exception: any error that `until` raised.
        """
        while not self._received:
            await self._receive()
        row = self._received.popleft()
        event = self._decode(row)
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
        events = tuple(map(self._decode, self._received))
        positions = tuple(row.position.in_history(self._history) for row in self._received)
        self._received.clear()
        self._position = self._next
        return Batch(events, positions, self.position)

    async def _wait_for_event(self) -> None:
        """Wait until an event is buffered, without delivering it. Raises like `__anext__`."""
        while not self._received:
            await self._receive()

    def _decode(self, row: Emitted) -> E:
        try:
            return self._decoders[row.kind](row.body)
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(
                f"the event {row.kind} at {row.position} does not match the subscriber's class: {error}. Subscribe "
                "from that position with the version of the class that has emitted the event"
            ) from None

    async def close(self) -> None:
        """End the subscription. A task that is waiting for an event stops iterating."""
        self.closed = True
        try:
            if self._until is not None:
                await self._until.cancel()
        finally:
            if self._shards:
                await self._shards.close()
            await self._disconnect()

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
        try:
            while not self.closed:
                if self._shards:
                    if await self._receive_from(self._shards):
                        return
                    continue
                frame = await self._next_frame()
                if frame is not None and await self._accept(frame):
                    return
        except Compacted as gone:
            # If all of a parent's events are gone, then some of its children's events may be gone too.
            lineage = self._lineage
            if lineage is None or isinstance(gone, HistoryChanged) or not self._follows_splits:
                raise
            if lineage.advance(gone.first, self._prefix).history == gone.first.history:
                raise
            first = await self._first_retained(self._cluster_id, lineage, gone.first)
            raise Compacted(self.position, first) from None
        if self._until is not None and self._until.error is not None:
            raise self._until.error
        raise StopAsyncIteration

    async def _receive_from(self, shards: MergedShards) -> bool:
        """Buffer the next events of any shard, or advance the position. Return False after `close` or a split."""
        shards.record_delivery(self._position.in_history(self._history))
        part = parent = None
        try:
            part = await shards.receive()
        except ParentEnded as ended:
            parent = group_of_history(ended.end.history)
        finally:
            self._at = self._at if self._at.history else self._at.in_history(self._history)
            self._position, self._history = shards.current_position, shards.current_position.history
        if parent is not None:
            await self._continue_in_children(parent)
        if part is None:
            return False
        self._next = part.next
        self._received.extend(part.events)
        return True

    async def _next_frame(self) -> EventsFrame | None:
        """Return the next frame, dialing if necessary. Return None if the link failed or could not be opened."""
        link = self._link or await self._dial()
        if link is None:
            return None
        try:
            frame = await link.receive_within(SILENCE_TIMEOUT)
            self._on_response()
            if frame is not None:
                return decode_events_frame(frame)
        except LinkBroken, BadFrame, TimeoutError:
            pass
        except asyncio.CancelledError:
            await (
                self._disconnect()
            )  # a cancelled `receive` breaks the link: the next wait reconnects and resumes
            raise
        await self._fail_over()
        return None

    async def _accept(self, frame: EventsFrame) -> bool:
        """Buffer a frame's events. Return False if the frame does not continue the stream, or after `close`.

        Raises:
            Compacted, SubscriptionRefused: no other node can serve the subscription either.
        """
        if self.closed:
            return False
        if self._find_directory is not None and await self._change_groups(frame):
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
            await self._fail_over()  # accepting the frame's position would skip its events
            return False
        first = rows[0].position if rows else frame.next
        # Fail over if this node rejects the subscription, or if its frame would repeat events.
        if frame.refusal or not self._next <= first <= frame.next:
            await self._fail_over(NodeFailure.of_refusal(frame, history_of(frame.cluster_id, frame.group)))
            return False
        self._cluster_id, self._group = frame.cluster_id, frame.group  # positions are valid only there
        self._failed.clear()
        self._addresses.record_success()
        self._next = frame.next
        self._received.extend(rows)
        if not rows:
            self._position = frame.next
        return True

    async def _change_groups(self, frame: EventsFrame) -> bool:
        """Handle a frame after which other groups must be read. Return False for any other frame.

        Raises:
            HistoryChanged, SubscriptionRefused: the subscription cannot continue from its position.
        """
        cluster, group = frame.cluster_id, frame.group
        is_foreign = self._history not in ("", history := history_of(cluster, group))
        # The node has resolved a name, but the position may be in that group's parent or children.
        may_be_related = (
            is_foreign
            and isinstance(self._group, str)
            and (frame.gone or not frame.refusal)
            and _cluster_of(self._history) == _cluster_of(history)
        )
        if not (may_be_related or frame.refusal in (SHARDED, SPLIT)):
            return False
        if self._follows_hints and self._address in frame.members:
            self._addresses.set_members(frame.members, self._address)
            self._nodes = frozenset(frame.members)
        await self._disconnect()
        if frame.refusal == SPLIT and not is_foreign:
            self._cluster_id, self._group, self._history = cluster, group, history
            self._position = self._next = frame.next
            await self._continue_in_children(group)
        elif (lineage := await self._find_lineage(frame)) is None or self.closed:
            await self._fail_over()
        elif frame.refusal == SHARDED or (self._follows_splits and lineage.contains(self.position)):
            await self._start_in(cluster, lineage)
        elif not self._follows_splits and lineage.is_same_name(self._history, history):
            self._cluster_id, self._group = cluster, group_of_history(self._history)
        else:
            await self._check_history(frame)
        return True

    async def _find_lineage(self, frame: EventsFrame) -> Lineage | None:
        """Return the lineage of a frame's group, recent enough for the position. Return None during an outage."""
        assert self._find_directory is not None, "only a client's subscription changes groups"
        group, start = frame.group, self.position
        if frame.refusal == SHARDED and self._find_shards is not None:
            if not (shards := await self._find_shards(group)):
                return None
            group = shards[0].group
        # A directory that knows a group also knows the group's ancestors, which have lower ids.
        groups = [group]
        if _cluster_of(start.history) == _cluster_of(history_of(frame.cluster_id, group)):
            groups += [max(group, group_of_history(part.history)) for part in start.shards or [start]]
        directory = await self._find_directory(lambda known: all(knows_group(known, each) for each in groups))
        return None if directory is None else Lineage(frame.cluster_id, directory, group)

    async def _start_in(self, cluster: ClusterId, lineage: Lineage) -> None:
        """Begin to read a state machine that has shards.

        Raises:
            HistoryChanged, SubscriptionRefused: the start is no position in all its present or former shards.
        """
        start = self.position
        if not start.history:
            if (located := lineage.locate(start)) is None:
                raise SubscriptionRefused(
                    f"{lineage.name} is sharded, and {start} is no position in all its shards: "
                    "save positions as text, or subscribe to one shard"
                )
            start = located
        shard, shards = lineage.shards.get(start.history, (0, 0))
        if shards and not (has_shard_tag(self._prefix) and shard_of_key(self._prefix, shards) == shard):
            raise SubscriptionRefused(
                f"position {start} is in one shard, and says nothing about the others: "
                f"subscribe with client.machine('{lineage.name}.{shard}')"
            )
        if shards or lineage.is_whole(start):
            self._cluster_id = cluster
            await self._read_from(lineage, start)
            return
        first = await self._first_retained(cluster, lineage, lineage.beginning)
        if not self.closed:
            raise HistoryChanged(start, first)

    async def _continue_in_children(self, parent: GroupId) -> None:
        """Replace a parent whose events are all delivered. If that fails, a node will report the parent's end again.

        Raises:
            SubscriptionRefused: the subscription is for this group only.
        """
        if not self._follows_splits or self._find_directory is None:
            raise SubscriptionRefused(SPLIT)
        directory = await self._find_directory(lambda known: known.topology.is_parent(parent))
        if directory is None or not directory.topology.is_parent(parent):
            await asyncio.sleep(_LOOKUP_RETRY_SECONDS)
        elif not self.closed:
            await self._read_from(Lineage(self._cluster_id, directory, parent), self.position)

    async def _read_from(self, lineage: Lineage, position: Position) -> None:
        """Continue with the groups that have the events after a position."""
        position, former = lineage.advance(position, self._prefix), self._shards
        first = (position.shards or [position])[0]
        self._at = self.at if self._history and not self._at.shards else first
        self._lineage, self._group = lineage, group_of_history(first.history)
        self._nodes = former.nodes if former else self._nodes
        self._shards = self._merge(self._cluster_id, lineage, position) if position.shards else None
        self._position, self._next, self._history = first, first, first.history
        self._failed.clear()
        if former is not None:
            await former.close()

    async def _first_retained(self, cluster: ClusterId, lineage: Lineage, start: Position) -> Position:
        """Return the position from `start` on that skips only deleted events, in parents and in their children."""
        while True:
            merged = self._merge(cluster, lineage, lineage.advance(start, self._prefix))
            try:
                start = await merged.first_retained()
            finally:
                await merged.close()
            if lineage.advance(start, self._prefix).history == start.history:
                return start

    def _merge(self, cluster: ClusterId, lineage: Lineage, start: Position) -> MergedShards:
        assert self._tasks is not None, "a client that finds shards has tasks"
        return MergedShards(
            self._dialer,
            self._nodes,
            self._random,
            self._tasks,
            msgspec.structs.replace(self._request(), machine="", emitter_of=(), cluster_id=cluster),
            start,
            lineage.directory,
            first_node=self._address,
            follow=self._follows_hints,
        )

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
        await self._disconnect()
        if frame.gone or requested == BEGINNING:
            first = frame.next if frame.gone else BEGINNING
            raise HistoryChanged(self.position, first.in_history(history))
        return False

    async def _dial(self) -> ClientEnd | None:
        """Connect to the next node and subscribe from `_next`. Return None if the attempt fails."""
        self._address, pause = self._addresses.next()
        if pause:
            await asyncio.sleep(pause)
        self._on_response = await wait_to_dial(self._address)
        try:
            async with asyncio.timeout(SILENCE_TIMEOUT):
                self._link = ClientEnd(await self._dialer.dial(self._address, Purpose.EVENTS), Purpose.EVENTS)
                await self._link.send(encode_subscribe_frame(self._request()))
        except (LinkBroken, TimeoutError) as error:
            await self._fail_over(NodeFailure.of_error(error))
        if self.closed:
            await self.close()
        return self._link

    def _request(self) -> SubscribeFrame:
        return SubscribeFrame(
            group=META_GROUP if isinstance(self._group, str) else self._group,
            machine=self._group if isinstance(self._group, str) else "",
            emitter_of=self._kinds if self._group == "" else (),
            cluster_id=self._cluster_id,
            start=self._next,
            prefix=self._prefix,
            kinds=encode_rows(tuple(self._decoders)),
            outlines=self._outlines,
            silence_ms=round(SILENCE_TIMEOUT * 1_000),
        )

    async def _fail_over(self, failure: NodeFailure = _NO_RESPONSE) -> None:
        """Drop the current node after a failure. The errors are those of `FailedNodes.add`."""
        self._addresses.record_failure(full=bool(failure.limit))
        await self._disconnect()
        at, now = self._next.in_history(self._history), asyncio.get_running_loop().time()
        self._failed.add(self._address, failure, nodes=self._nodes, at=at, now=now)

    async def _disconnect(self) -> None:
        self._on_response()
        link, self._link = self._link, None
        if link is not None:
            await link.close()


def _cluster_of(history: str) -> str:
    return history.partition("-")[0]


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
