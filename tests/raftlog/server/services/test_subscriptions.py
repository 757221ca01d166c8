"""The reasons for which a node refuses or ends a subscription to events."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.directory import MachineDirectory, ServedMachine
from raftlog.node.applying import watch_memory
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.server.services import EventService
from raftlog.transport.client.frames import (
    EventsFrame,
    SubscribeFrame,
    decode_events,
    decode_events_frame,
    decode_shard_events,
    encode_rows,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import LinkBroken
from raftlog.transport.client.local_link import LocalLink
from raftlog.transport.struct_codec import BadFrame
from tests.raftlog.node.applying.support import StreamProcess, events_of_entry
from tests.raftlog.server.services.memory_link import MemoryConnection

pytestmark = pytest.mark.virtual_time


class EmittingNode:
    """A node whose events are in doubt, or that has lost its cluster, when the test says so."""

    cluster_id = ClusterId(77)

    def __init__(self, events: EventStream) -> None:
        self.emitted = events
        self.watch_memory = WatchMemory(lambda: round(asyncio.get_running_loop().time() * 1e6))
        self.doubts = False
        self.follows = True
        self.machines = self
        self.listed = NO_GROUPS

    def redirect(self, group: GroupId) -> None:
        return None

    async def catch_up(self) -> bool:
        return True

    def serves(self, group: GroupId) -> bool:
        return group == 0

    serving = True

    def no_group_reply(self, group: GroupId, *, expected: bool) -> Result:
        return refusal(Kind.FAILED, f"this node has no group {group}")

    def members(self, group: GroupId) -> tuple[str, ...]:
        return ("h1:1", "h2:1")

    def replica(self, group: GroupId) -> SimpleNamespace:
        return SimpleNamespace(
            applier=SimpleNamespace(
                machine=None,
                seal=None,
                gate=SimpleNamespace(deployment=None),
                class_versions=SimpleNamespace(emits=()),
            ),
            call_observer=Mock(),
        )

    def events(self, group: GroupId) -> EventStream | None:
        return self.emitted

    def stands_by(self, group: GroupId) -> bool:
        return False

    def serves_events(self, group: GroupId) -> bool:
        return not self.doubts

    def is_group_serving(self, group: GroupId) -> bool:
        return self.follows


class Subscribers:
    """Subscribers of one service."""

    def __init__(self, service: EventService) -> None:
        self._service = service
        self.served: list[asyncio.Task[None]] = []

    async def subscribe(self, frame: SubscribeFrame) -> MemoryConnection:
        connection = MemoryConnection()
        self.served.append(asyncio.get_running_loop().create_task(self._service.serve_link(connection.node)))
        await connection.client.send(encode_subscribe_frame(frame))
        return connection


async def receive_frame(connection: MemoryConnection) -> EventsFrame:
    frame = await connection.client.receive()
    assert frame is not None, "the stream has ended"
    return decode_events_frame(frame)


@asynccontextmanager
async def event_service() -> AsyncIterator[tuple[EmittingNode, StreamProcess, Subscribers]]:
    node = StreamProcess(1)
    node.events.reset_to(0)
    emitter = EmittingNode(node.events)
    clients = Subscribers(EventService(emitter, max_subscribers=2))
    yield emitter, node, clients
    for task in clients.served:
        task.cancel()
    await asyncio.wait(clients.served)
    await node.end()


async def test_a_subscriber_beyond_the_limit_is_redirected_until_another_leaves() -> None:
    async with event_service() as (_emitter, _node, clients):
        first, second = [await clients.subscribe(SubscribeFrame()) for _ in range(2)]
        assert [(await receive_frame(connection)).refusal for connection in (first, second)] == ["", ""]
        third = await receive_frame(await clients.subscribe(SubscribeFrame()))
        assert (third.refusal, third.elsewhere) == ("this node already has 2 subscribers", True)
        await first.client.close()
        await asyncio.sleep(0.1)
        assert (await receive_frame(await clients.subscribe(SubscribeFrame()))).refusal == ""


@pytest.mark.parametrize("of_shards", [False, True])
@pytest.mark.parametrize("is_local", [False, True])
async def test_a_subscriber_waits_for_the_memory_of_a_stalled_one_and_misses_nothing(
    is_local: bool, of_shards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def subscribe() -> tuple[asyncio.Task[None], Any]:
        connection = MemoryConnection(room=1)
        client, served = LocalLink.pair() if is_local else (connection.client, connection.node)
        shards = encode_rows([(GroupId(0), BEGINNING)]) if of_shards else b""
        await client.send(encode_subscribe_frame(SubscribeFrame(shards=shards)))
        clients.served.append(task := asyncio.create_task(service.serve_link(served)))
        return task, client

    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", 20_000)
    async with event_service() as (emitter, node, clients):
        service = EventService(emitter)
        stalled, _ = await subscribe()
        await asyncio.sleep(0.1)
        node.apply(1, 2, size=3000)
        await asyncio.sleep(0.1)
        assert emitter.watch_memory.unsent > 18_000
        healthy, link = await subscribe()
        frames: list[Sequence[Emitted]] = []
        while not any(frames):
            frame = decode_events_frame(await link.receive())
            parts = decode_shard_events(frame.shards) if of_shards else ()
            frames.append([*decode_events(frame.events), *(row for part in parts for row in part.events)])
        assert not frames[0], "a keepalive shows that the node is alive"
        assert frames[-1] == [row for index in (1, 2) for row in events_of_entry(index, 3000)]
        with pytest.raises(LinkBroken, match="stopped reading"):
            await stalled
        await link.close()
        await healthy
        assert emitter.watch_memory.unsent == 0


async def test_events_of_a_state_in_doubt_are_not_sent() -> None:
    """What it emitted since it differs from the others' may never have happened."""
    async with event_service() as (emitter, node, clients):
        connection = await clients.subscribe(SubscribeFrame())
        assert (await receive_frame(connection)).next == Position(1)
        emitter.doubts = True
        node.events.add_events(1, [Emitted(1, 0, 0, "Wrong", "", b"\x90")], 10)
        last = await receive_frame(connection)
        assert (decode_events(last.events), last.elsewhere) == ([], True)
        assert "cannot be trusted" in last.refusal
        assert await connection.client.receive() is None


async def test_a_subscriber_with_another_protocol_version_is_refused() -> None:
    async with event_service() as (_emitter, _node, clients):
        await clients.subscribe(SubscribeFrame(protocol_version=9))
        with pytest.raises(BadFrame, match="speaks protocol version 9"):
            await clients.served[0]
        other = await receive_frame(await clients.subscribe(SubscribeFrame(group=GroupId(3))))
        assert (other.refusal, other.elsewhere) == ("this node has no group 3", False)


async def test_a_subscriber_ahead_of_its_node_gets_nothing_earlier() -> None:
    async with event_service() as (_emitter, node, clients):
        connection = await clients.subscribe(SubscribeFrame(start=Position(3)))
        for index in (1, 2, 3):
            assert (frame := await receive_frame(connection)).next == Position(3)
            assert not frame.events
            node.events.add_events(index, [Emitted(index, 0, 0, "Added", "", b"\x90")], 10)
        assert [row.index for row in decode_events((await receive_frame(connection)).events)] == [3]


@pytest.mark.parametrize("events", [(), ("shop.Sold",)])
async def test_a_joining_node_redirects_a_subscriber_whose_emitter_it_cannot_know(events) -> None:
    """The node knows only group 0, and must neither reject the subscriber for good nor send group 0's events."""
    async with event_service() as (emitter, _node, clients):
        first = ServedMachine(group=GroupId(0), name="shop", classes=("Shop",), events=events)
        emitter.directory, emitter.awaited = MachineDirectory((first,)), ()
        emitter.emitted = emitter.emitted if events else None
        emitter.catch_up = AsyncMock(return_value=False)
        frame = await receive_frame(await clients.subscribe(SubscribeFrame(emitter_of=("bank.Paid",))))
    assert frame.elsewhere
    assert "does not know that state machine" in frame.refusal
