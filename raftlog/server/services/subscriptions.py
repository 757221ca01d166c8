"""Serves event subscriptions: each subscriber gets the events that match its filter, at its own pace.

`EventService` validates a request and resolves its state machine. `_Subscriber` then streams the events.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from raftlog.core.ids import META_GROUP
from raftlog.machine.directory import NoSuchMachine, ShardedMachine
from raftlog.machine.event import Emitted, Position
from raftlog.machine.result import Refusal
from raftlog.node import Node
from raftlog.node.applying.event_stream import EventFilter, EventsGone, EventStream
from raftlog.server.access import Permit
from raftlog.server.services.routing import is_placed, name_of
from raftlog.storage import DiskError
from raftlog.storage.events import EventPortion
from raftlog.transport.client.frames import (
    PROTOCOL_VERSION,
    SHARDED,
    EventsFrame,
    SubscribeFrame,
    decode_kinds,
    decode_subscribe_frame,
    encode_events_frame,
    encode_rows,
)
from raftlog.transport.client.link import Link, LinkBroken
from raftlog.transport.struct_codec import BadFrame

POSITION_SECONDS = 1.0
"""The interval at which a subscriber is sent the advancing position while no event matches its filter."""
KEEPALIVE_SECONDS = 2.0
"""The keepalive interval on an idle stream, for subscribers whose timeout is long enough."""
_ROUNDED_TO_SECONDS = 0.05
"""Position updates are aligned to this grid, so that one wakeup serves many subscribers."""
ISOLATED_SECONDS = 3.0
"""Seconds without a leader after which subscribers are redirected, since this node may be missing events."""
MAX_SUBSCRIBERS = 1_024
"""Max subscribers per node."""
_MAX_REQUEST_BYTES = 2 << 20
"""Enough for the longest key as a prefix."""
_UNKNOWN_MACHINE = EventsFrame(
    refusal="this node does not know that state machine, and has no leader to ask", elsewhere=True
)


class EventService:
    """Serves event subscriptions, up to a max number at a time."""

    def __init__(self, node: Node, *, max_subscribers: int = MAX_SUBSCRIBERS) -> None:
        self._node = node
        self._max_subscribers = max_subscribers
        self.subscribers = 0
        """The number of open subscriptions."""

    async def serve_link(self, link: Link, permit: Permit | None = None) -> None:
        """Serve one subscriber until it disconnects or is redirected, then close the link.

        `permit` is checked at the start and before each batch of events.

        Raises:
            BadFrame: the client violates the protocol.
        """
        frame = await link.receive()
        if frame is None:
            return
        if len(frame) > _MAX_REQUEST_BYTES:
            raise BadFrame(
                f"{len(frame)} bytes are over the limit of {_MAX_REQUEST_BYTES} for a subscription"
            )
        request = decode_subscribe_frame(frame)
        if request.protocol_version != PROTOCOL_VERSION:
            raise BadFrame(
                f"the client speaks protocol version {request.protocol_version}, this node {PROTOCOL_VERSION}:"
                " use a client of the node's release"
            )
        self.subscribers += 1
        try:
            try:
                if not (self._knows_machine(request) or await self._node.machines.catch_up()):
                    refused: EventsFrame | None = _UNKNOWN_MACHINE
                else:
                    request = self._with_group(request)
                    refused = self._refusal(request)
            except ShardedMachine:
                refused = EventsFrame(refusal=SHARDED)
            except NoSuchMachine as error:
                refused = EventsFrame(refusal=str(error), elsewhere=not self._node.knows_all_machines)
            await _Subscriber(self._node, request, link, refused, permit).serve()
        finally:
            self.subscribers -= 1

    def _knows_machine(self, request: SubscribeFrame) -> bool:
        """Return whether the local, possibly stale list of state machines can resolve the request.

        Only group 0's name is certain: any other name may since have been given to a new state machine.
        """
        if not (request.machine or request.emitter_of):
            return self._node.serves(request.group)
        try:
            machine = self._node.machines.directory.of_group(self._with_group(request).group)
        except NoSuchMachine:
            return False
        return machine is not None and machine.group == META_GROUP and machine.emits(request.emitter_of)

    def _with_group(self, request: SubscribeFrame) -> SubscribeFrame:
        """Return the request with `group` set to that of the state machine that it names or implies.

        Raises:
            NoSuchMachine: no state machine matches, or the cluster is still adding some.
        """
        if not (request.machine or request.emitter_of):
            return request
        machines = self._node.machines
        if machines.awaited:
            raise NoSuchMachine("the cluster is still adding state machines")
        directory = machines.directory
        machine = (
            directory.named(request.machine) if request.machine else directory.emitting(request.emitter_of)
        )
        return msgspec.structs.replace(request, group=machine.group)

    def _refusal(self, request: SubscribeFrame) -> EventsFrame | None:
        node = self._node
        if request.cluster_id not in (0, node.cluster_id):
            return EventsFrame(
                refusal=f"this node belongs to cluster {node.cluster_id:016x}, not to {request.cluster_id:016x}:"
                " check the client's addresses"
            )
        if not node.serves(request.group) or node.redirect(request.group):
            rejection = msgspec.msgpack.decode(
                node.no_group_reply(request.group, expected=not node.serving).body, type=Refusal
            )
            return EventsFrame(refusal=rejection.reason, elsewhere=bool(rejection.retry_after))
        if node.events(request.group) is None:
            return EventsFrame(
                refusal="the state machine of this group emits nothing: its class declares no events with "
                "emits="
            )
        if self.subscribers > self._max_subscribers:
            return EventsFrame(
                refusal=f"this node already has {self._max_subscribers} subscribers", elsewhere=True
            )
        return None


class _Subscriber:
    """Streams events to one subscriber.

    Invariants: all events of one command go into one frame; a frame's `next` is never ahead of the events sent.
    """

    def __init__(
        self,
        node: Node,
        request: SubscribeFrame,
        link: Link,
        refusal: EventsFrame | None,
        permit: Permit | None,
    ) -> None:
        self._node = node
        self._request = request
        emits = () if refusal else node.replica(request.group).applier.class_versions.emits
        prefix_kinds = tuple(kind.__name__ for kind in emits if getattr(kind, "key_is_prefix", None) is True)
        self._filter = EventFilter(request.prefix, tuple(decode_kinds(request.kinds)), prefix_kinds)
        self._keepalive_seconds = (
            KEEPALIVE_SECONDS if request.silence_ms >= 2_000 * KEEPALIVE_SECONDS else POSITION_SECONDS
        )
        self._link = link
        self._refusal = refusal
        self._permit = permit
        self._machine_name = "" if permit is None else name_of(node, request.group)
        self._loop = asyncio.get_running_loop()
        self._sent_at = self._last_serving_at = self._loop.time()
        self._sent_position = request.start
        self._caught_up = False
        self._members: tuple[str, ...] = ()
        """The member addresses last sent to the subscriber."""

    async def serve(self) -> None:
        """Send events until either side ends the stream."""
        async with asyncio.TaskGroup() as tasks:
            subtasks = tasks.create_task(self._serve_events()), tasks.create_task(self._wait_for_close())
            await asyncio.wait(subtasks, return_when=asyncio.FIRST_COMPLETED)
            for task in subtasks:
                task.cancel()
        await self._link.close()

    async def _wait_for_close(self) -> None:
        """Wait until the subscriber closes the link, or sends a second frame, which ends the stream too."""
        try:
            await self._link.receive()
        except LinkBroken:
            return

    async def _serve_events(self) -> None:
        try:
            final_frame = self._refusal or await self._send_events()
            await self._send(final_frame)
        except LinkBroken:
            return

    async def _send_events(self) -> EventsFrame:
        """Stream events from the start position on. Return the final frame, which says why the stream ends."""
        if not self._node.serves(self._request.group):
            return EventsFrame(refusal="its state machine was just removed", elsewhere=True)
        events = self._node.events(self._request.group)
        assert events is not None, "a machine that emits nothing has no subscribers"
        position = self._request.start
        while (refusal := self._reason_to_leave(events)) is None:
            try:
                batch = await events.read(position)
            except DiskError as problem:
                return EventsFrame(
                    next=position, refusal=f"events cannot be read here: {problem}", elsewhere=True
                )
            if (denial := self._why_forbidden()) is not None:
                return EventsFrame(next=position, refusal=denial)
            match batch:
                case EventsGone(first=first):
                    return EventsFrame(next=first, gone=True, refusal=f"events before {first} are gone here")
                case EventPortion():
                    position = batch.end
                    await self._send_rows(self._filter.select(batch.rows), position)
                case None:
                    # Nothing new. Tell the subscriber at once when it has first caught up, and after that
                    # periodically.
                    if (self._position_due(position) or not self._caught_up) and self._may_keep_alive():
                        self._caught_up = True
                        await self._send(EventsFrame(next=position))
                    position = await events.wait_for_events(
                        position, self._filter, POSITION_SECONDS - self._loop.time() % _ROUNDED_TO_SECONDS
                    )
        return EventsFrame(next=position, refusal=refusal, elsewhere=True)

    def _may_keep_alive(self) -> bool:
        """Return False for a placed group without a leader: silence is how a forwarding node notices the outage."""
        node, group = self._node, self._request.group
        return not is_placed(node, group) or (node.serves(group) and node.is_group_serving(group))

    def _why_forbidden(self) -> str | None:
        if self._permit is None:
            return None
        return self._permit.why_events_denied(self._machine_name, self._request.prefix)

    def _reason_to_leave(self, events: EventStream) -> str | None:
        """Return why the subscriber should switch to another node, or None."""
        node, group, now = self._node, self._request.group, self._loop.time()
        if node.is_fenced_or_gone(group):
            return "this node's copy of the state machine cannot be trusted, or was removed"
        if node.events(group) is not events or node.redirect(group):
            return "this node's replica has moved to another node"
        if node.is_group_serving(group):
            self._last_serving_at = now
        elif now - self._last_serving_at > ISOLATED_SECONDS:
            return "this node has lost contact with the leader"
        return None

    async def _send_rows(self, rows: Sequence[Emitted], position: Position) -> None:
        if rows or self._position_due(position):
            await self._send(EventsFrame(events=encode_rows(rows), next=position))
        await asyncio.sleep(0)  # many events that are filtered out must not hold up the node

    def _position_due(self, position: Position) -> bool:
        """Return whether a position update, or a keepalive for an unchanged position, is due."""
        interval = self._keepalive_seconds if position == self._sent_position else POSITION_SECONDS
        return self._loop.time() - self._sent_at >= interval * 0.9

    async def _send(self, frame: EventsFrame) -> None:
        self._sent_at, self._sent_position = self._loop.time(), frame.next
        node, group = self._node, self._request.group
        if is_placed(node, group):  # the group may move to any node
            members = node.members(META_GROUP)
        else:
            members = node.members(group) if node.serves(group) else ()
        changed, self._members = members if members != self._members else (), members
        with_header = msgspec.structs.replace(frame, cluster_id=node.cluster_id, members=changed, group=group)
        await self._link.send(encode_events_frame(with_header))
