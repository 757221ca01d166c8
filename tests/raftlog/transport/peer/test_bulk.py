"""Test scenarios for both adapters of the Bulk port: gRPC on loopback, and the simulated network."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from random import Random
from typing import TypeAlias

import grpc.aio
import pytest

from raftlog.core.ids import Boot, ClusterId, GroupId, NodeId
from raftlog.testing.loop import SimLoop
from raftlog.testing.network import NetworkConditions, SimNetwork
from raftlog.testing.transport import SimBulk
from raftlog.transport.grpc_options import server_options
from raftlog.transport.limits import TransportLimits
from raftlog.transport.peer.bulk import (
    Bulk,
    EventsWanted,
    ManifestWanted,
    PeerUnreachable,
    PieceWanted,
    SnapshotNotFound,
    SnapshotRequest,
    Throttle,
)
from raftlog.transport.peer.grpc_bulk import GrpcBulk
from raftlog.transport.peer.handshake import Admission, WireIdentity

CLUSTER = ClusterId(0xC)
A, B = NodeId(1), NodeId(2)
LIMITS = TransportLimits(stall_timeout=120.0)


class Shelf:
    """A source of two things."""

    def __init__(self) -> None:
        self.asked: list[SnapshotRequest] = []

    async def read_piece(self, wanted: SnapshotRequest) -> bytes | None:
        self.asked.append(wanted)
        match wanted:
            case ManifestWanted(group=0):
                return b"deed"
            case PieceWanted(snapshot=7, part=1, offset=offset, length=length):
                return bytes(range(200))[offset : offset + length]
            case _:
                return None


@dataclass
class Pair:
    """Two nodes: `ask` is A's end."""

    ask: Bulk
    shelf: Shelf
    doors: dict[NodeId, Admission]
    end: Callable[[], Awaitable[None]]
    """B goes."""


World: TypeAlias = Callable[[], AbstractAsyncContextManager[Pair]]


def _admission(node: NodeId, cluster: ClusterId = CLUSTER) -> Admission:
    admission = Admission(WireIdentity(node, cluster, Boot(9)))
    admission.allow([A, B])
    return admission


def _never(error: BaseException) -> None:
    raise AssertionError("a defect") from error


@asynccontextmanager
async def over_grpc() -> AsyncIterator[Pair]:
    doors, shelf = {A: _admission(A), B: _admission(B)}, Shelf()
    asking, giving = (GrpcBulk(doors[node], limits=LIMITS, fail=_never) for node in (A, B))
    giving.serve(shelf)
    server = grpc.aio.server(options=server_options(LIMITS))
    server.add_generic_rpc_handlers((giving.handlers(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    asking.connect({B: f"127.0.0.1:{port}"})

    async def end() -> None:
        await giving.close()
        await server.stop(0)

    try:
        yield Pair(asking, shelf, doors, end)
    finally:
        await asking.close()
        await end()


@asynccontextmanager
async def simulated() -> AsyncIterator[Pair]:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    network = SimNetwork(Random(1), loop, NetworkConditions(delay=(1, 50_000)))
    doors, shelf = {A: _admission(A), B: _admission(B)}, Shelf()
    asking = SimBulk(network, doors[A], "a:1", limits=LIMITS)
    giving = SimBulk(network, doors[B], "b:1", limits=LIMITS)
    giving.serve(shelf)
    asking.connect({B: "b:1"})

    async def end() -> None:
        network.crash("b")

    try:
        yield Pair(asking, shelf, doors, end)
    finally:
        await asking.close()
        await giving.close()


ways = pytest.mark.parametrize(
    "connected",
    [
        pytest.param(over_grpc, marks=pytest.mark.real),
        pytest.param(simulated, marks=pytest.mark.virtual_time),
    ],
)


@ways
async def test_a_request_for_events_arrives_unchanged(connected: World) -> None:
    async with connected() as pair:
        with pytest.raises(SnapshotNotFound):
            await pair.ask.fetch(B, wanted := EventsWanted(GroupId(3), 1 << 40, 2, 0))
        assert pair.shelf.asked == [wanted]


@ways
async def test_pieces_arrive_unchanged(connected: World) -> None:
    async with connected() as pair:
        assert await pair.ask.fetch(B, ManifestWanted(GroupId(0))) == b"deed"
        assert await pair.ask.fetch(B, PieceWanted(7, 1, 10, 4)) == bytes((10, 11, 12, 13))
        assert pair.shelf.asked == [ManifestWanted(GroupId(0)), PieceWanted(7, 1, 10, 4)]


@ways
async def test_a_missing_piece_is_reported(connected: World) -> None:
    async with connected() as pair:
        with pytest.raises(SnapshotNotFound):
            await pair.ask.fetch(B, PieceWanted(8, 1, 0, 4))


@ways
async def test_a_non_member_gets_no_piece_and_the_reason(connected: World) -> None:
    async with connected() as pair:
        pair.doors[B].allow([])
        with pytest.raises(PeerUnreachable, match="does not name it"):
            await pair.ask.fetch(B, ManifestWanted(GroupId(0)))
        assert pair.shelf.asked == []


@ways
async def test_a_stopped_or_unknown_peer_is_unreachable(connected: World) -> None:
    async with connected() as pair:
        with pytest.raises(PeerUnreachable, match="not a peer"):
            await pair.ask.fetch(NodeId(3), ManifestWanted(GroupId(0)))
        await pair.end()
        with pytest.raises(PeerUnreachable):
            await pair.ask.fetch(B, ManifestWanted(GroupId(0)))


@pytest.mark.real
async def test_a_request_beyond_the_limit_is_refused() -> None:
    async with over_grpc() as pair:
        with pytest.raises(PeerUnreachable, match="is out of range"):
            await pair.ask.fetch(B, PieceWanted(7, 1, 0, 1 << 30))
        assert pair.shelf.asked == []


@pytest.mark.virtual_time
async def test_serving_pieces_respects_the_rate_limit() -> None:
    loop, throttle = asyncio.get_running_loop(), Throttle(1_000)
    await asyncio.sleep(10)
    start = loop.time()
    for _ in range(50):
        await throttle.acquire(100)
    assert loop.time() - start == pytest.approx(4.0), "5,000 bytes at 1,000 a second, one second's worth free"
