"""Serves event subscriptions: each subscriber gets the events that match its filter, at its own pace.

`EventService` admits a subscriber and resolves its state machine. `_Subscriber` then streams the events of one group,
and `_ShardSubscriber` those of many shards. Both read through an `_EventSource` for each group.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence, Set
from contextlib import aclosing, closing, suppress
from functools import partial
from typing import Any

import msgspec

from raftlog.core.group_list import MAX_SHARDS
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.topology import machine_name_in
from raftlog.machine.call_errors import CallError
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.machine.result import Refusal
from raftlog.machine.routing.directory import NoSuchMachine, ServedMachine
from raftlog.machine.routing.split_risks import EVENT_ORDER
from raftlog.machine.shard_key import has_shard_tag
from raftlog.node import Node
from raftlog.node.applying.event_stream import EventFilter, EventsGone, EventWait
from raftlog.node.applying.watch_memory import Outbox, Share
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.server.access import Permit
from raftlog.server.services.dispatcher import Forwarder
from raftlog.server.services.event_check import EventCheck
from raftlog.server.services.routing import end_of_parent, is_placed, name_of
from raftlog.server.services.withheld_events import visible_events
from raftlog.storage import DiskError
from raftlog.transport.client.frames import (
    PROTOCOL_VERSION,
    SHARDED,
    SPLIT,
    EventsFrame,
    ShardEvents,
    SubscribeFrame,
    decode_kinds,
    decode_outlines,
    decode_shard_starts,
    decode_subscribe_frame,
    encode_events_frame,
    encode_rows,
    encode_shard_events,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import Link, LinkBroken
from raftlog.transport.client.local_link import LocalLink
from raftlog.transport.client.pieces import node_end
from raftlog.transport.struct_codec import BadFrame

POSITION_SECONDS = 1.0
"""The interval at which a subscriber is sent the advancing position while no event matches its filter."""
KEEPALIVE_SECONDS = 2.0
"""The keepalive interval on an idle stream, for subscribers whose timeout is long enough."""
_ROUNDED_TO_SECONDS = 0.05
"""Position updates are aligned to this grid, so that one wakeup serves many subscribers."""
_TIMER_SLACK = 0.002
"""How early an event loop may run a timer, since it rounds to the resolution of its clock."""
ISOLATED_SECONDS = 3.0
"""Seconds without a leader after which subscribers are redirected, since this node may be missing events."""
MAX_SUBSCRIBERS = 1_024
"""Max subscribers per node. A stream counts once, however many shards it carries."""
_MAX_REQUEST_BYTES = 2 << 20
"""Enough for the longest key as a prefix."""
_FRAME_BYTES = 256 << 10
"""The bytes of events from which a frame takes no further shard."""
_SMALL_FRAME_BYTES = 4 << 10
"""The bytes of events up to which a frame needs no room in `WatchMemory`, so that it never waits for other streams."""
_FRAME_COPIES = 3
"""The rows, their encoding, and the frame or a local subscriber's decoded events."""
_CATCH_UP_SECONDS = 1.0
"""How long a new subscriber waits for group 0 to confirm the list of state machines."""
_CACHE_SECONDS = 0.5
"""How long all subscribers share what is known of a replica. Whether it is fenced is checked before every read."""
_PASSES_PER_STEP = 1
"""How many subscribers go through their shards in one step of the event loop, which must also send heartbeats."""
_MAX_UNQUEUED_SHARDS = 8
"""Up to this many idle shards are checked without waiting in the queue, which would cost more than the check."""
_BUSY_STEP_SECONDS = 0.005
"""The length of a step of the event loop from which the queue pauses. Each Raft message takes several steps."""
_MAX_PAUSE_SECONDS = 0.1
_WARNING_SECONDS = 60.0
"""How long the status reports a rejected subscriber."""
_STANDBY = "this node's code is not in force"
_UNKNOWN_MACHINE = "this node does not know that state machine, and has no leader to ask"


class EventService:
    """Serves event subscriptions, up to a max number at a time."""

    def __init__(
        self, node: Node, *, max_subscribers: int = MAX_SUBSCRIBERS, gateway: Forwarder | None = None
    ) -> None:
        self._gateway = gateway
        self._node = node
        self.max_subscribers = max_subscribers
        self.subscribers = 0
        """The number of open event streams."""
        self.rejections = 0
        """The number of streams that were rejected because of `max_subscribers`."""
        self._warn_until = 0.0
        self._replicas = _Replicas(node)
        self._passes = asyncio.Semaphore(_PASSES_PER_STEP)

    def conditions(self) -> Iterator[Condition]:
        """Yield a notice while the limit is reached, and for a minute after a rejection."""
        if self.subscribers >= self.max_subscribers or self._now() < self._warn_until:
            yield Condition(
                Notice.SUBSCRIBER_LIMIT,
                f"it serves {self.subscribers} of at most {self.max_subscribers} subscribers, and has rejected "
                f"{self.rejections} attempts to subscribe: close subscriptions, or spread them over more nodes",
            )

    async def serve_link(self, link: Link, permit: Permit | None = None, client: str = "") -> None:
        """Serve one subscriber until it disconnects or is redirected, then close the link.

        `permit` is checked at the start and before each batch of events. `client` describes the subscriber.

        Raises:
            BadFrame: the client violates the protocol.
            LinkBroken: the subscriber has stalled while its memory was needed. It resumes when it reads again.
        """
        lifetime = asyncio.timeout(None)
        try:
            async with lifetime:
                with closing(Outbox(self._node.watch_memory, partial(lifetime.reschedule, 0))) as outbox:
                    await self._serve(node_end(link, outbox.record_progress), outbox, permit, client)
        except TimeoutError:
            if not lifetime.expired():
                raise
            raise LinkBroken("the subscriber has stopped reading its events") from None

    async def _serve(self, link: Link, outbox: Outbox, permit: Permit | None, client: str) -> None:
        frame = await link.receive()
        if frame is None:
            return
        request = _decode_request(frame)
        has_room = self.subscribers < self.max_subscribers
        self.subscribers += has_room
        try:
            stream = _Stream(self._node, self._replicas, request, link, outbox, permit, self._gateway)
            if request.shards:
                check = partial(self._check_shards, request, has_room)
                await _ShardSubscriber(stream, check, self._passes).serve()
                return
            start = await self._check_group(request, has_room)
            if not start.refusal and self._node.serves(start.group) and not has_shard_tag(request.prefix):
                if (observer := self._node.replica(start.group).call_observer) is not None:
                    observer.on_feature(EVENT_ORDER, client)
            if start.refusal == _STANDBY and has_room and self._gateway and self._node.leader(start.group):
                await _relay(stream, self._gateway, start.group)
            else:
                await _Subscriber(stream, start).serve()
        finally:
            self.subscribers -= has_room

    async def _check_group(self, request: SubscribeFrame, has_room: bool) -> ShardEvents:
        """Return the group that a request is for, with the refusal if this node does not serve the request."""
        is_current = self._knows_machine(request) or await self._catch_up()
        group = request.group
        if request.machine or request.emitter_of:
            try:
                machines = self._find_groups(request)
            except NoSuchMachine as error:
                if not is_current:
                    return _refused(group, _UNKNOWN_MACHINE, elsewhere=True)
                return _refused(group, str(error), elsewhere=not self._node.knows_all_machines)
            group = machines[0].group
            # A node that is joining knows only group 0, which then stands in for any emitter.
            is_plausible = machines[0].emits(request.emitter_of)
            if not (
                is_current or (is_plausible and any(self._may_be_running(each.group) for each in machines))
            ):
                return _refused(group, _UNKNOWN_MACHINE, elsewhere=True)
            if machines[0].shards and machines[0].name != request.machine.strip().lower():
                return _refused(group, SHARDED)
        refusal = self._refusal(request, group, request.start, is_current=is_current, has_room=has_room)
        if refusal is not None and refusal.full:
            self._count_rejection()
        return refusal or ShardEvents(group, request.start)

    async def _check_shards(
        self, request: SubscribeFrame, has_room: bool, starts: Mapping[GroupId, Position]
    ) -> list[ShardEvents]:
        """Return a refusal for each of the groups that this node does not stream."""
        node = self._node
        is_current = (
            not all(node.serves(group) or self._is_listed(group) for group in starts)
            and await self._catch_up()
        )
        refusals = [
            refusal
            for group, start in starts.items()
            if (refusal := self._refusal(request, group, start, is_current=is_current, has_room=has_room))
        ]
        if any(refusal.full for refusal in refusals):
            self._count_rejection()
        return refusals

    async def _catch_up(self) -> bool:
        """Return whether group 0 has confirmed this node's list of state machines in time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_SECONDS):
                return await self._node.machines.catch_up()
        return False

    def _may_be_running(self, group: GroupId) -> bool:
        """Return whether a name may stand for this group although group 0 cannot confirm that.

        A node that is cut off may not know that the name now belongs to a new state machine. But the old group then
        has no leader. If the group is on other nodes, the subscriber is redirected, and those nodes decide.
        """
        node = self._node
        return node.redirect(group) is not None or (node.serves(group) and node.is_group_serving(group))

    def _is_listed(self, group: GroupId) -> bool:
        listed = self._node.machines.listed
        return listed.find(group) is not None or listed.was_removed(group)

    def _knows_machine(self, request: SubscribeFrame) -> bool:
        """Return whether the local, possibly stale list of state machines can resolve the request.

        Only group 0's name is certain: any other name may since have been given to a new state machine.
        """
        if not (request.machine or request.emitter_of):
            return self._node.serves(request.group)
        try:
            machine = self._find_groups(request)[0]
        except NoSuchMachine:
            return False
        return machine.group == META_GROUP and machine.emits(request.emitter_of)

    def _find_groups(self, request: SubscribeFrame) -> list[ServedMachine]:
        """Return the group or the shards of the state machine that a request names or implies.

        Raises:
            NoSuchMachine: no state machine matches, or the cluster is still adding some.
        """
        machines = self._node.machines
        if machines.awaited:
            raise NoSuchMachine("the cluster is still adding state machines")
        if request.machine:
            return machines.directory.groups_named(request.machine)
        return machines.directory.groups_emitting(request.emitter_of)

    def _refusal(
        self, request: SubscribeFrame, group: GroupId, start: Position, *, is_current: bool, has_room: bool
    ) -> ShardEvents | None:
        node = self._node
        if request.cluster_id not in (0, node.cluster_id):
            return _refused(
                group,
                f"this node belongs to cluster {node.cluster_id:016x}, not to {request.cluster_id:016x}:"
                " check the client's addresses",
            )
        if not (is_current or node.serves(group) or self._is_listed(group)):
            return _refused(group, _UNKNOWN_MACHINE, elsewhere=True)
        if (end := end_of_parent(node, group)) is not None:
            if start >= end:
                return ShardEvents(group, end, refusal=SPLIT)
            if node.machines.listed.was_removed(group):
                return _gone(group, end)
        if not node.serves(group) or (self._replicas.has_moved(group) and node.redirect(group)):
            rejection = msgspec.msgpack.decode(
                node.no_group_reply(group, expected=not node.serving).body, type=Refusal
            )
            return _refused(group, rejection.reason, elsewhere=bool(rejection.retry_after))
        if node.stands_by(group):
            return _refused(group, _STANDBY, elsewhere=True)
        if node.events(group) is None:
            return _refused(
                group,
                "the state machine of this group emits nothing: its class declares no events with emits=",
            )
        if not has_room:
            reason = f"this node already has {self.max_subscribers} subscribers"
            return ShardEvents(group, BEGINNING, refusal=reason, elsewhere=True, full=True)
        return None

    def _count_rejection(self) -> None:
        self.rejections += 1
        self._warn_until = self._now() + _WARNING_SECONDS

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()


class _Replicas:
    """Briefly caches the state of the node's replicas, which is too slow to ask for each shard of each subscriber."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._staying: set[GroupId] = set()
        self._ends: dict[GroupId, Position | None] = {}
        self._expires_at = 0.0

    def has_moved(self, group: GroupId) -> bool:
        """Return whether clients should use another node for a group. A move may be noticed a little late."""
        self._expire()
        if group not in self._staying and self._node.redirect(group) is None:
            self._staying.add(group)
        return group not in self._staying

    def ends(self, groups: Set[GroupId]) -> Mapping[GroupId, Position | None]:
        """Return where each group's events ended a moment ago, or None for a replica that did not serve."""
        self._expire()
        node = self._node
        for group in sorted(groups - self._ends.keys()):
            serves = (
                node.serves_events(group)
                and not (node.redirect(group) or node.stands_by(group))
                and node.is_group_serving(group)
            )
            events = node.events(group) if serves else None
            self._ends[group] = None if events is None else events.end
        return self._ends

    def _expire(self) -> None:
        if (now := asyncio.get_running_loop().time()) >= self._expires_at:
            self._staying, self._ends = set(), {}  # a caller may still use the former `_ends`
            self._expires_at = now + _CACHE_SECONDS


class _Stream:
    """A subscriber's request and link.

    Invariant: `outbox` is charged for each frame that is not small, until the subscriber has accepted that frame.
    """

    def __init__(
        self,
        node: Node,
        replicas: _Replicas,
        request: SubscribeFrame,
        link: Link,
        outbox: Outbox,
        permit: Permit | None,
        gateway: Forwarder | None,
    ) -> None:
        self.gateway = gateway
        self.node = node
        self.replicas = replicas
        self.request = request
        self.link = link
        self.outbox = outbox
        self._frame_bytes = 0
        """The bytes of the events that were admitted for the next frame."""
        self.lacking_bytes = 0
        """The room for which the stream must wait before it reads again, or 0."""
        self.permit = permit
        self.kinds = tuple(decode_kinds(request.kinds))
        self.outlines = decode_outlines(request.outlines)
        self.time = asyncio.get_running_loop().time
        self._keepalive_seconds = (
            KEEPALIVE_SECONDS if request.silence_ms >= 2_000 * KEEPALIVE_SECONDS else POSITION_SECONDS
        )
        self._sent_at = self.time()
        self._members: tuple[str, ...] = ()
        """The member addresses last sent to the subscriber."""

    async def run(self, *directions: Coroutine[Any, Any, None]) -> None:
        """Run the sending and the receiving side until either ends, then close the link. Raises BadFrame."""
        violation: Exception | None = None
        try:
            async with asyncio.TaskGroup() as tasks:
                subtasks = [tasks.create_task(direction) for direction in directions]
                await asyncio.wait(subtasks, return_when=asyncio.FIRST_COMPLETED)
                for task in subtasks:
                    task.cancel()
        except* BadFrame as errors:
            violation = errors.exceptions[0]
        if violation is not None:
            try:
                raise violation
            finally:
                violation = None  # its traceback refers to this frame
        await self.link.close()

    async def wait_for_close(self) -> None:
        """Wait until the subscriber closes the link, or sends a second frame, which ends the stream too."""
        with suppress(LinkBroken):
            await self.link.receive()

    def is_frame_due(self, *, has_advanced: bool) -> bool:
        """Return whether a position update, or a keepalive for an unchanged position, is due."""
        interval = POSITION_SECONDS if has_advanced else self._keepalive_seconds
        return self.time() - self._sent_at >= interval * 0.9

    def seconds_to_next_check(self) -> float:
        return POSITION_SECONDS - self.time() % _ROUNDED_TO_SECONDS

    def admit(self, size: int) -> bool:
        """Return whether the next frame may take this many more bytes of events. If not, call `wait_for_room`."""
        if (total := self._frame_bytes + size) > _SMALL_FRAME_BYTES:
            if self.outbox.is_empty and not self.outbox.try_reserve(_FRAME_COPIES * total, Share.EVENTS):
                self.lacking_bytes = _FRAME_COPIES * size
                return False
            self.outbox.charge(_FRAME_COPIES * total)
        self._frame_bytes = total
        return True

    async def wait_for_room(self, keep_alive: Callable[[], Awaitable[None]]) -> None:
        """Reserve the room that `admit` has lacked."""
        size, self.lacking_bytes = self.lacking_bytes, 0
        await self.wait_alive(self.outbox.reserve(size, Share.EVENTS), keep_alive)

    async def wait_alive(
        self, wait: Coroutine[Any, Any, None], keep_alive: Callable[[], Awaitable[None]]
    ) -> None:
        """Wait in one of the node's queues.

        Keepalives continue meanwhile, or the subscribers of a busy node would add to its load by reconnecting.
        """
        waiting = asyncio.create_task(wait, name="queued subscriber")
        try:
            while not waiting.done():
                await asyncio.wait([waiting], timeout=POSITION_SECONDS / 2)
                if not waiting.done() and self.is_frame_due(has_advanced=False):
                    await keep_alive()
        finally:
            waiting.cancel()

    async def send(self, frame: EventsFrame) -> None:
        """Send a frame with the cluster's id, and with the members if those have changed."""
        self._sent_at = self.time()
        node, group = self.node, frame.group
        if is_placed(node, group):  # the group may move to any node
            members = node.members(META_GROUP)
        else:
            members = node.members(group) if node.serves(group) else ()
        changed, self._members = members if members != self._members else (), members
        with_header = msgspec.structs.replace(frame, cluster_id=node.cluster_id, members=changed)
        await self.send_encoded(encode_events_frame(with_header))

    async def send_encoded(self, frame: bytes) -> None:
        """Send a frame, and return its memory once the subscriber has accepted it."""
        # A reservation may arrive while a keepalive is being sent, and is for the frame after that.
        is_charged = not self.outbox.is_empty
        self._frame_bytes = 0
        await self.link.send(frame)
        if is_charged:
            if isinstance(self.link, LocalLink):  # the subscriber's copy is in this node's memory too
                await self.link.drain()
            self.outbox.clear()


class _EventSource:
    """One group's events for one subscriber. The node must run the group, and the group must emit events."""

    def __init__(self, stream: _Stream, group: GroupId, start: Position) -> None:
        node = self._node = stream.node
        self._stream = stream
        self.group = group
        self.position = start
        """The position up to which all matching events were read."""
        events = node.events(group)
        assert events is not None, "a machine that emits nothing has no subscribers"
        self.events = events
        self._applier = node.replica(group).applier
        emits = self._applier.class_versions.emits
        prefix_kinds = tuple(kind.__name__ for kind in emits if getattr(kind, "key_is_prefix", None) is True)
        self.filter = EventFilter(stream.request.prefix, stream.kinds, prefix_kinds)
        self._check = EventCheck(stream.outlines)
        self.machine_name = "" if stream.permit is None else machine_name_in(name_of(node, group))
        self.last_serving_at = stream.time()

    async def read(self) -> ShardEvents | None:
        """Return the next matching events and advance, or return a refusal. Return None if there is nothing new.

        If the stream has no room for the events, the result has none, and the position stays.
        """
        if (refusal := self.ending() or self.redirection()) is not None:
            return refusal
        try:
            batch = await self.events.read(self.position)
        except DiskError as problem:
            return self._refuse(f"events cannot be read here: {problem}", elsewhere=True)
        if (refusal := self.denial()) is not None:
            return refusal
        if batch is None:
            return None
        end = end_of_parent(self._node, self.group)
        if end is None and (seal := self._applier.seal) is not None and seal.is_released:
            return self._refuse("this node does not know the new shards yet", elsewhere=True)
        if isinstance(batch, EventsGone):
            return _gone(self.group, min(batch.first, end or batch.first))
        if end is not None and self.position < end < batch.end:
            batch = msgspec.structs.replace(batch, end=end)
        if rows := self.filter.select(batch.rows):
            try:
                rows = await visible_events(
                    self._node, self._stream.gateway, self.group, self._applier.machine, rows
                )
            except CallError as error:
                return self._refuse(f"a new shard cannot be asked for erased values: {error}", elsewhere=True)
        if not self._stream.admit(_size_of(rows)):
            return ShardEvents(self.group, self.position)
        if misread := self._check.first_misread(self._applier.gate.deployment, rows):
            return self._stop_before(*misread, rows)
        self.position = batch.end
        return ShardEvents(self.group, batch.end, rows)

    def _stop_before(self, event: Emitted, reason: str, rows: Sequence[Emitted]) -> ShardEvents:
        """Return the events of the commands before a misread event's command, or the refusal if there are none."""
        command = Position(event.index, event.ordinal)
        if earlier := [row for row in rows if row.position < command]:
            self.position = command
            return ShardEvents(self.group, command, earlier)
        return self._refuse(
            f"the subscriber would misread the event {event.kind} at {event.position}, where {reason}: subscribe "
            "from there with the class of the release that has emitted the event",
            elsewhere=False,
        )

    def ending(self) -> ShardEvents | None:
        """Return the last refusal if children have replaced the group and all its events were read, or None."""
        if (seal := self._applier.seal) is None or self.position.index <= seal.at.index:
            return None
        if (end := end_of_parent(self._node, self.group)) is None:
            # Group 0 outlives its children, and the record of its split.
            if self.group == META_GROUP and not self._node.machines.directory.topology[META_GROUP].is_public:
                return self._refuse("the state machine was removed from the cluster", elsewhere=False)
            return None
        # A replica that lags may be at a seal that was lifted. A restored parent's last seal may precede `end`.
        has_ended = self.position >= end or seal.is_released
        return ShardEvents(self.group, end, refusal=SPLIT) if has_ended else None

    def may_keep_alive(self) -> bool:
        """Return False for a placed group without a leader: silence is how a forwarding node notices the outage."""
        node, group = self._node, self.group
        return (node.serves(group) and node.is_group_serving(group)) or not is_placed(node, group)

    def denial(self) -> ShardEvents | None:
        """Return a refusal if the subscriber may not read these events, or None."""
        if (permit := self._stream.permit) is None:
            return None
        reason = permit.why_events_denied(self.machine_name, self.filter.prefix)
        return None if reason is None else self._refuse(reason, elsewhere=False)

    def redirection(self) -> ShardEvents | None:
        """Return a refusal if the subscriber should switch to another node, or None."""
        node, group, now = self._node, self.group, self._stream.time()
        if not node.serves_events(group):
            reason = "this node's copy of the state machine cannot be trusted, or was removed"
            return self._refuse(reason, elsewhere=True)
        if node.stands_by(group):
            return self._refuse(_STANDBY, elsewhere=True)
        if node.events(group) is not self.events or self._stream.replicas.has_moved(group):
            return self._refuse("this node's replica has moved to another node", elsewhere=True)
        if node.is_group_serving(group):
            self.last_serving_at = now
        elif now - self.last_serving_at > ISOLATED_SECONDS:
            return self._refuse("this node has lost contact with the leader", elsewhere=True)
        return None

    def _refuse(self, reason: str, *, elsewhere: bool) -> ShardEvents:
        return ShardEvents(self.group, self.position, refusal=reason, elsewhere=elsewhere)


class _Subscriber:
    """Streams the events of one group to one subscriber.

    Invariants: all events of one command go into one frame; a frame's `next` is never ahead of the events sent.
    """

    def __init__(self, stream: _Stream, start: ShardEvents) -> None:
        """`start` has the group, and either the start position or the refusal."""
        self._stream = stream
        self._start = start
        self._source = None if start.refusal else _EventSource(stream, start.group, start.next)
        self._sent_position = start.next

    async def serve(self) -> None:
        """Send events until either side ends the stream."""
        await self._stream.run(self._serve_events(), self._stream.wait_for_close())

    async def _serve_events(self) -> None:
        with suppress(LinkBroken):
            await self._send(self._start if self._source is None else await self._send_events(self._source))

    async def _send_events(self, source: _EventSource) -> ShardEvents:
        """Stream events from the start position on. Return the refusal that ends the stream."""
        is_caught_up = False
        while True:
            part = await source.read()
            if part is None:
                # Nothing new. Tell the subscriber at once when it has first caught up, and after that periodically.
                if (self._position_due(source.position) or not is_caught_up) and source.may_keep_alive():
                    is_caught_up = True
                    await self._send(ShardEvents(source.group, source.position))
                source.position = await source.events.wait_for_events(
                    source.position, source.filter, self._stream.seconds_to_next_check()
                )
            elif part.refusal:
                return part
            elif self._stream.lacking_bytes:
                await self._stream.wait_for_room(partial(self._send, part))
            else:
                if part.events or self._position_due(part.next):
                    await self._send(part)
                del part  # its memory is returned
                await asyncio.sleep(0)  # many events that are filtered out must not hold up the node

    def _position_due(self, position: Position) -> bool:
        return self._stream.is_frame_due(has_advanced=position != self._sent_position)

    async def _send(self, part: ShardEvents) -> None:
        self._sent_position = part.next
        await self._stream.send(
            EventsFrame(
                group=part.group,
                events=encode_rows(part.events),
                next=part.next,
                refusal=part.refusal,
                elsewhere=part.elsewhere,
                gone=part.gone,
                full=part.full,
            )
        )


async def _relay(stream: _Stream, gateway: Forwarder, group: GroupId) -> None:
    """Pass on the leader's events in place of a standby, whose subscriber may know no other node."""
    node, permit = stream.node, stream.permit
    name, leader = machine_name_in(name_of(node, group)), node.leader(group)
    request = msgspec.structs.replace(stream.request, group=group, machine="", emitter_of=())

    async def pass_frames() -> None:
        with suppress(LinkBroken):
            async with aclosing(_frames_from(await gateway.open_events(leader), request)) as frames:
                async for frame in frames:
                    if permit is not None and (denial := permit.why_events_denied(name, request.prefix)):
                        await stream.send(EventsFrame(group=group, next=request.start, refusal=denial))
                        return
                    if not stream.admit(len(frame)):
                        return  # the subscriber resumes, and the frame must not wait outside the account
                    await stream.send_encoded(frame)

    await stream.run(pass_frames(), stream.wait_for_close())


async def _frames_from(link: Link, request: SubscribeFrame) -> AsyncGenerator[bytes]:
    try:
        await link.send(encode_subscribe_frame(request))
        while (frame := await link.receive()) is not None:
            yield frame
    finally:
        await link.close()


class _ShardSubscriber:
    """Streams the events of many shards to one subscriber, with one timer and one keepalive for all of them.

    A shard's first part says that this node serves the shard, and a refusal is its last part. The stream ends when
    no shard is left.

    Invariants: those of `_Subscriber`, for each shard; each shard in `_sources` is being read, or is in exactly one
    of `_readable` and `_waits`.
    """

    def __init__(
        self,
        stream: _Stream,
        check: Callable[[Mapping[GroupId, Position]], Awaitable[list[ShardEvents]]],
        passes: asyncio.Semaphore,
    ) -> None:
        """`check` returns the refusals among newly requested shards. All subscribers of a node share `passes`."""
        self._passes = passes
        self._stream = stream
        self._check = check
        self._sources: dict[GroupId, _EventSource] = {}
        self._readable: deque[_EventSource] = deque()
        self._waits: dict[GroupId, EventWait] = {}
        self._sent_positions: dict[GroupId, Position] = {}
        """The last position of each shard that has had its first part."""
        self._requests: asyncio.Queue[bytes] = asyncio.Queue(1)
        self._parts: list[ShardEvents] = []
        """The parts of the next frame."""
        self._work = asyncio.Event()

    async def serve(self) -> None:
        """Send events until either side ends the stream. Raises BadFrame."""
        self._requests.put_nowait(self._stream.request.shards)
        try:
            await self._stream.run(self._send_events(), self._receive_requests())
        finally:
            for group, wait in self._waits.items():
                self._sources[group].events.end_wait(wait)
            self._waits.clear()  # their callbacks refer to this object, and a cycle that `GcTuner` froze is never freed

    async def _receive_requests(self) -> None:
        with suppress(LinkBroken):
            while (frame := await self._stream.link.receive()) is not None:
                await self._requests.put(_decode_request(frame).shards)
                self._work.set()

    async def _send_events(self) -> None:
        stream, loop = self._stream, asyncio.get_running_loop()
        check_at = stream.time() + stream.seconds_to_next_check()
        with suppress(LinkBroken):
            while self._sources or not self._requests.empty():
                if self._readable or not self._requests.empty() or len(self._sources) > _MAX_UNQUEUED_SHARDS:
                    await self._wait_for_pass()
                self._work.clear()
                if not self._requests.empty():
                    await self._add_shards(self._requests.get_nowait())
                await self._read_shards()
                if is_checked := stream.time() >= check_at - _TIMER_SLACK:
                    check_at = stream.time() + stream.seconds_to_next_check()
                    self._check_shards()
                if self._parts or (is_checked and stream.is_frame_due(has_advanced=False)):
                    await self._send_parts()
                if stream.lacking_bytes:
                    await stream.wait_for_room(self._keep_alive)
                if self._readable or not self._sources or not self._requests.empty():
                    continue
                timer = loop.call_at(check_at, self._work.set)
                try:
                    await self._work.wait()
                finally:
                    timer.cancel()

    async def _send_parts(self) -> None:
        parts, self._parts = self._parts, []
        await self._stream.send(EventsFrame(shards=encode_shard_events(parts)))

    async def _keep_alive(self) -> None:
        await self._stream.send(EventsFrame(shards=encode_shard_events(())))

    async def _wait_for_pass(self) -> None:
        """Wait in the node's queue. Hundreds of subscribers wake at once, and would delay Raft by seconds."""

        async def wait() -> None:
            async with self._passes:
                began = self._stream.time()
                await asyncio.sleep(0)
                if is_queued and (step := self._stream.time() - began) > _BUSY_STEP_SECONDS:
                    await asyncio.sleep(min(2 * step, _MAX_PAUSE_SECONDS))

        if is_queued := self._passes.locked():
            await self._stream.wait_alive(wait(), self._keep_alive)
        else:
            await wait()

    async def _add_shards(self, encoded: bytes) -> None:
        rows = decode_shard_starts(encoded)
        starts = dict(rows)
        if len(starts) < len(rows) or not self._sources.keys().isdisjoint(starts):
            raise BadFrame("a subscription names a shard twice")
        if not 0 < len(starts) <= MAX_SHARDS - len(self._sources):
            raise BadFrame(f"a subscription's stream carries 1 to {MAX_SHARDS} shards")
        if any(min(group, at.index, at.ordinal, at.n) < 0 for group, at in rows):
            raise BadFrame("a shard's group or position is negative")
        for refusal in await self._check(starts):
            self._parts.append(refusal)
            del starts[refusal.group]
        for group, start in starts.items():
            self._sources[group] = _EventSource(self._stream, group, start)
            self._readable.append(self._sources[group])

    async def _read_shards(self) -> None:
        """Read each shard that may have news once, in rotation, until the frame is full."""
        size = 0
        for _ in range(len(self._readable)):
            source = self._readable.popleft()
            part = await source.read()
            if part is None:
                self._wait_for(source)
                if source.group not in self._sent_positions and source.may_keep_alive():
                    self._add_part(ShardEvents(source.group, source.position))
            elif part.refusal:
                self._drop(part)
            elif self._stream.lacking_bytes:
                self._readable.appendleft(source)
                return
            else:
                self._readable.append(source)
                if part.events or source.group not in self._sent_positions:
                    self._add_part(part)
                if (size := size + _size_of(part.events)) >= _FRAME_BYTES:
                    return

    def _check_shards(self) -> None:
        """Drop the waiting shards that this node must not serve any more, and report the positions that advanced."""
        one_per_machine = {source.machine_name: source for source in self._sources.values()}
        is_denied = any(source.denial() for source in one_per_machine.values())
        ends, now = self._stream.replicas.ends(self._sources.keys()), self._stream.time()
        has_splits = bool(self._stream.node.machines.listed.splits)
        for group, source in list(self._sources.items()):
            if has_splits and (wait := self._waits.get(group)) is not None:
                source.position = source.events.position_after(wait)
                if (refusal := source.ending()) is not None:
                    self._drop(refusal)
                    continue
            # An idle shard must cost next to nothing. `is` also fails for a replaced replica's former `events`.
            if (end := ends[group]) is not None and end is source.events.end and not is_denied:
                source.last_serving_at = now
                if end == self._sent_positions.get(group):
                    continue
            if (wait := self._waits.get(group)) is not None:
                if (refusal := source.redirection() or (source.denial() if is_denied else None)) is not None:
                    self._drop(refusal)
                    continue
                source.position = source.events.position_after(wait)
                if wait.has_withheld_events:
                    self._make_readable(source)
            if source.position != self._sent_positions.get(group) and source.may_keep_alive():
                self._add_part(ShardEvents(group, source.position))

    def _wait_for(self, source: _EventSource) -> None:
        wait = self._waits[source.group] = source.events.begin_wait(source.position, source.filter)
        wait.woken.add_done_callback(partial(self._on_woken, source))

    def _on_woken(self, source: _EventSource, woken: object) -> None:
        if (wait := self._waits.get(source.group)) is not None and wait.woken is woken:
            source.position = source.events.position_after(wait)
            self._make_readable(source)

    def _make_readable(self, source: _EventSource) -> None:
        source.events.end_wait(self._waits.pop(source.group))
        self._readable.append(source)
        self._work.set()

    def _add_part(self, part: ShardEvents) -> None:
        self._sent_positions[part.group] = part.next
        self._parts.append(part)

    def _drop(self, refusal: ShardEvents) -> None:
        source = self._sources.pop(refusal.group)
        if (wait := self._waits.pop(refusal.group, None)) is not None:
            source.events.end_wait(wait)
        self._sent_positions.pop(refusal.group, None)
        self._parts.append(refusal)


def _decode_request(frame: bytes) -> SubscribeFrame:
    if len(frame) > _MAX_REQUEST_BYTES:
        raise BadFrame(f"{len(frame)} bytes are over the limit of {_MAX_REQUEST_BYTES} for a subscription")
    request = decode_subscribe_frame(frame)
    if request.protocol_version != PROTOCOL_VERSION:
        raise BadFrame(
            f"the client speaks protocol version {request.protocol_version}, this node {PROTOCOL_VERSION}:"
            " use a client of the node's release"
        )
    return request


def _refused(group: GroupId, reason: str, *, elsewhere: bool = False) -> ShardEvents:
    return ShardEvents(group, BEGINNING, refusal=reason, elsewhere=elsewhere)


def _gone(group: GroupId, first: Position) -> ShardEvents:
    return ShardEvents(group, first, refusal=f"events before {first} are gone here", gone=True)


def _size_of(rows: Sequence[Emitted]) -> int:
    return sum(len(row.body) + len(row.key) + len(row.kind) for row in rows)
