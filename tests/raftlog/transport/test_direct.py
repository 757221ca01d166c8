"""Direct connections: the parser, tickets, strangers, TLS, and the fallback to gRPC."""

import asyncio
import struct
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from random import Random
from unittest.mock import Mock

import pytest

from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.admin.certificates import Authority
from raftlog.admin.reports.status import node_values
from raftlog.client import Client
from raftlog.core.ids import Boot, NodeId
from raftlog.machine.call_errors import CallFailed
from raftlog.server import Address, CannotServe, Server
from raftlog.transport import direct
from raftlog.transport.direct import DirectConnection, DirectPort
from raftlog.transport.limits import Lane
from raftlog.transport.peer.handshake import WireIdentity
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import DialerTls
from statemachines.counter import Counter
from tests.raftlog.transport.peer import transport_contract
from tests.raftlog.transport.peer.contract_environments import GrpcEnvironment
from tests.raftlog.transport.peer.transport_contract import CLUSTER
from tests.support.polling import until
from tests.support.servers import member, options

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("both_event_loops")]

LIMITS = replace(transport_contract.LIMITS, handshake_timeout=120)
HERE = Address("127.0.0.1", 0)
END = b"\xff" * 4


def framed(frame):
    return struct.pack("<I", len(frame)) + frame


def parse_slowly(data, limit):
    """Return the frames in `data`, and whether a length over the limit follows them."""
    frames = []
    while len(data) >= 4 and data[:4] != END:
        length = int.from_bytes(data[:4], "little")
        if length > limit:
            return frames, True
        if len(data) < 4 + length:
            break
        frames.append(data[4 : 4 + length])
        data = data[4 + length :]
    return frames, False


async def test_the_parser_agrees_with_a_slow_one_on_damaged_input_in_any_pieces():
    outcomes = set()
    for seed in range(1000):
        random = Random(seed)
        parts = [framed(random.randbytes(random.randrange(60))) for _ in range(8)]
        parts.insert(random.randrange(9), random.choice([b"", END, random.randbytes(3), bytes(5)]))
        data = b"".join(parts)
        connection, frames = DirectConnection(LIMITS, 64), []
        connection.connection_made(Mock(spec=["abort", "get_extra_info"], get_extra_info=lambda name: None))
        connection.deliver_to(frames.append)
        cuts = sorted(random.sample(range(len(data)), random.randrange(20)))
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            connection.data_received(data[start:end])
        aborted = connection.close_reason is not None
        assert (frames, aborted) == parse_slowly(data, 64), f"seed {seed}"
        outcomes.add(aborted)
    assert outcomes == {True, False}


@asynccontextmanager
async def open_port(**settings):
    port = DirectPort(HERE, settings.pop("limits", LIMITS), **settings)
    try:
        yield port
    finally:
        await port.close()


def accept(offer, tls=None, limits=LIMITS):
    return direct.connect("127.0.0.1:1", direct.offer_in(offer.metadata), tls and DialerTls(tls), limits)


async def test_a_ticket_admits_one_connection_while_its_offer_is_open():
    async with open_port() as port:
        assert port.offer([("authorization", "x")]) is None
        offer, closed = port.offer(direct.REQUEST_OFFER), port.offer(direct.REQUEST_OFFER)
        closed.close()
        connection = await accept(offer)
        for refused in (offer, closed):
            with pytest.raises(ConnectionError, match="no direct connection"):
                await accept(refused)
        await connection.send(b"still here")
        assert await offer.connection.receive() == b"still here"
        offer.close()
        assert await connection.receive() is None
        assert port.offers == 0
        await connection.wait_closed()


@pytest.mark.parametrize("offer", ["", "x y", "99999 00", "-1 00"])
async def test_a_malformed_offer_is_a_connection_error(offer):
    with pytest.raises(ConnectionError, match="not a valid address"):
        await direct.connect("127.0.0.1:1", offer, None, LIMITS)


async def test_strangers_are_disconnected_and_do_not_occupy_the_port():
    async with open_port(limits=replace(LIMITS, handshake_timeout=3600)) as port:
        silent = [await asyncio.open_connection("127.0.0.1", port.port) for _ in range(40)]
        assert await silent[0][0].read() == b""
        for data in (b"GET / HTTP/1.1\r\n\r\n", framed(bytes(32)), framed(b""), END):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            writer.write(data)
            assert await reader.read() == b""
            writer.close()
        offer = port.offer(direct.REQUEST_OFFER)
        connection = await accept(offer)
        offer.close()
        await connection.wait_closed()
        for _, writer in silent:
            writer.close()


async def test_keepalive_closes_a_silent_connection():
    limits = replace(LIMITS, direct_timeout=0.06)
    async with open_port() as port:
        offer = port.offer(direct.REQUEST_OFFER)
        connection = await accept(offer, limits=limits)
        connection.keep_alive()
        with pytest.raises(ConnectionError, match="nothing arrived"):
            await connection.receive()
        await offer.connection.wait_closed()


async def connect_two_peers(stack, limits=LIMITS):
    world = GrpcEnvironment(stack, direct=True)
    world.limits = limits
    sender, receiver = [await world.start(WireIdentity(NodeId(n), CLUSTER, Boot(n))) for n in (1, 2)]
    receiver.connect_to(sender)
    sender.connect_to(receiver)
    return sender, receiver


@pytest.mark.medium
async def test_a_peer_loses_and_reorders_no_frame_while_it_switches():
    async with AsyncExitStack() as stack:
        sender, receiver = await connect_two_peers(stack)
        sent, sent_directly = [], 0
        while sent_directly < 20:
            if sender.transport.send(receiver.id, Lane.BULK, frame := b"frame %d" % len(sent)):
                sent.append(frame)
            sent_directly += bool(sender.transport.direct_peers)
            await asyncio.sleep(0.001)
        await receiver.inbox.until_received(len(sent))
        assert receiver.inbox.frames_of() == sent


@pytest.mark.medium
@pytest.mark.parametrize("blocked", ["towards the receiver", "towards the sender"])
async def test_a_peer_returns_to_grpc_when_one_direction_is_blocked(blocked):
    async with AsyncExitStack() as stack:
        sender, receiver = await connect_two_peers(stack, replace(LIMITS, direct_timeout=1.0))
        await until(lambda: sender.transport.direct_peers)
        port = receiver.transport._receiver.direct_port
        await port.close()
        for offer in port._offers.values():
            if blocked == "towards the receiver":
                offer.connection._transport.pause_reading()
            else:
                offer.connection._transport = Mock(wraps=offer.connection._transport, write=Mock())
        await sender.events.until_reported("staying on gRPC", "[bulk]")
        assert sender.transport.send(receiver.id, Lane.BULK, b"over gRPC")
        await receiver.inbox.until_received(1)
        assert receiver.inbox.frames_of() == [b"over gRPC"]


@pytest.fixture
def certificates(tmp_path):
    for directory in (tmp_path, tmp_path / "other"):
        directory.mkdir(exist_ok=True)
        authority = Authority(directory)
        authority.certify_node("n1", (), days=1)
        authority.certify_client("shop", days=1)
    return lambda name, folder="": TlsFiles(
        tmp_path / "ca.pem", tmp_path / folder / f"{name}.pem", tmp_path / folder / f"{name}.key", mutual=True
    )


async def test_mutual_tls_needs_a_certificate_as_well_as_the_ticket(tmp_path, certificates):
    async with open_port(tls=certificates("n1").http_context(), mutual=True) as port:
        offer = port.offer(direct.REQUEST_OFFER)
        distrustful = replace(certificates("shop"), ca=tmp_path / "other" / "ca.pem")
        wrong_name = replace(certificates("shop"), name_override="elsewhere")
        for tls in (
            None,
            TlsFiles(tmp_path / "ca.pem"),
            certificates("shop", "other"),
            distrustful,
            wrong_name,
        ):
            with pytest.raises(ConnectionError):
                await accept(offer, tls)
        connection = await accept(offer, certificates("shop"))
        offer.close()
        await connection.wait_closed()


async def add_until_direct(client, server):
    async def is_direct():
        await client.call(Counter.add, 0)
        return server.status().direct.clients

    await until(is_direct)


@pytest.mark.medium
async def test_a_role_is_revoked_on_a_direct_connection(tmp_path, certificates):
    access = tmp_path / "access.toml"
    access.write_text('[write]\nnames = ["shop"]')
    async with (
        member(tmp_path / "data", tls=certificates("n1"), access=access, direct_port=0) as server,
        Client([server.advertised], tls=certificates("shop"), deadline=3600) as client,
    ):
        await add_until_direct(client, server)
        access.write_text('[admin]\nnames = ["ops"]')
        await until(lambda: not server.status().direct.clients)
        with pytest.raises(CallFailed, match="no role to shop"):
            await client.call(Counter.read)


@pytest.mark.medium
async def test_a_port_in_use_is_reported(tmp_path):
    async with open_port() as port:
        with pytest.raises(CannotServe, match=r"already in use.*another --direct-port"):
            await Server(options(tmp_path, direct_port=port.port)).__aenter__()


@pytest.mark.medium
async def test_a_cluster_uses_the_direct_ports_that_it_reaches_and_survives_their_loss(tmp_path):
    async with AsyncExitStack() as stack:
        n1, n2, n3 = servers = [
            await stack.enter_async_context(Server(options(tmp_path / name, direct_port=port)))
            for name, port in (("n1", 0), ("n2", 0), ("n3", None))
        ]
        await n2._port.direct.close()  # still offered, as if a firewall blocked it
        operator = await stack.enter_async_context(Operator())
        addresses = [server.advertised for server in servers]
        await initialise(operator, addresses)
        await until(lambda: all((links := server.status().direct) and links.peers for server in (n2, n3)))
        client = await stack.enter_async_context(Client(addresses[:1], follow=False, deadline=60))
        await add_until_direct(client, n1)
        assert [row["direct"]["peers"] for row in node_values(await operator.statuses(addresses))] == [
            {"n2": "gRPC", "n3": "gRPC"},
            {"n1": "direct", "n3": "gRPC"},
            {"n1": "direct", "n2": "gRPC"},
        ]

        # Cut all direct connections in the middle of 200 commands.
        adding = asyncio.gather(*(client.call(Counter.add, 1) for _ in range(200)))
        port = n1._port.direct
        await port.close()
        for offer in list(port._offers.values()):
            offer.connection.abort()
        assert sorted(await adding) == list(range(1, 201))
        await until(lambda: all(len(server._port.transport.connected) == 2 for server in servers))
        await until(lambda: not n2.status().direct.peers and not n1.status().direct.clients)
