"""Runs the scenarios of the transport contract: over gRPC on loopback, and in a simulated network."""

import asyncio
from contextlib import AsyncExitStack
from random import Random
from typing import Any

import grpc
import grpc.aio

from raftlog.core.ids import Boot, NodeId
from raftlog.testing.loop import SimLoop, run
from raftlog.testing.network import NetworkConditions, SimNetwork, host_of
from raftlog.testing.transport import SimTransport
from raftlog.transport.address import Address
from raftlog.transport.direct import DirectPort
from raftlog.transport.grpc_options import server_options
from raftlog.transport.peer.codec import encode_welcome
from raftlog.transport.peer.grpc_transport import GrpcTransport
from raftlog.transport.peer.handshake import PROTOCOL_VERSION, Welcome, WireIdentity
from raftlog.transport.tls import TlsFiles
from tests.raftlog.transport.peer.transport_contract import (
    CLUSTER,
    LIMITS,
    TIMEOUT,
    EventRecorder,
    HangingPeer,
    Mailbox,
    RunningNode,
    Scenario,
)


class GrpcEnvironment:
    """Nodes on loopback, each with a server of its own."""

    def __init__(self, stack: AsyncExitStack, tls: TlsFiles | None = None, *, direct: bool = False) -> None:
        self._stack = stack
        self._direct = direct
        self._tls = tls
        self.limits = LIMITS

    async def start(self, identity: WireIdentity, address: str | None = None) -> RunningNode:
        inbox, events = Mailbox(), EventRecorder()
        transport = GrpcTransport(identity, tls=self._tls, limits=self.limits, on_event=events.write)
        server = grpc.aio.server(options=server_options(LIMITS))
        server.add_generic_rpc_handlers((transport.handlers(),))
        port = self._bind(server, address or "127.0.0.1:0")
        transport.admission.address = f"127.0.0.1:{port}"
        await self._stack.enter_async_context(transport)
        transport.bind(inbox)
        if self._direct:
            direct_port = DirectPort(
                Address("127.0.0.1", 0), LIMITS, tls=self._tls and self._tls.http_context()
            )
            self._stack.push_async_callback(direct_port.close)
            transport.offer_direct(direct_port)
        await server.start()

        async def stop() -> None:
            await transport.close()
            await server.stop(0.2)

        self._stack.push_async_callback(stop)
        return RunningNode(identity.node, f"127.0.0.1:{port}", transport, inbox, events, stop)

    async def start_hanging_peer(self, node: NodeId, friend: RunningNode) -> HangingPeer:
        ended = asyncio.Event()

        async def welcome_and_read_nothing(_: object, context: Any) -> None:
            await context.read()
            await context.write(encode_welcome(Welcome(PROTOCOL_VERSION, node, Boot(3))))
            await ended.wait()

        server = grpc.aio.server(options=server_options(LIMITS))
        deliver: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(
            welcome_and_read_nothing
        )
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("raftlog.pb.Peer", {"Deliver": deliver}),)
        )
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()

        async def end() -> None:
            ended.set()
            await server.stop(None)

        self._stack.push_async_callback(end)
        return HangingPeer(f"127.0.0.1:{port}", lambda: None, end)

    def _bind(self, server: grpc.aio.Server, address: str) -> int:
        if self._tls is None:
            return server.add_insecure_port(address)
        return server.add_secure_port(address, self._tls.server_credentials())


class SimEnvironment:
    """Nodes on hosts of one simulated network, named by the order of their start."""

    def __init__(self, stack: AsyncExitStack, network: SimNetwork) -> None:
        self.network = network
        self._stack = stack
        self._hosts = 0

    async def start(self, identity: WireIdentity, address: str | None = None) -> RunningNode:
        self._hosts += 1
        address = address or f"host{self._hosts}:7000"
        inbox, events = Mailbox(), EventRecorder()
        transport = SimTransport(self.network, identity, address, limits=LIMITS, on_event=events.write)
        await self._stack.enter_async_context(transport)
        transport.bind(inbox)
        return RunningNode(identity.node, address, transport, inbox, events, transport.close)

    async def start_hanging_peer(self, node: NodeId, friend: RunningNode) -> HangingPeer:
        party = await self.start(WireIdentity(node, CLUSTER, Boot(3)))
        party.connect_to(friend)
        host = host_of(party.address)

        async def end() -> None:
            self.network.crash(host)

        return HangingPeer(party.address, lambda: self.network.hang(host), end)


async def run_over_grpc(scenario: Scenario, *, tls: TlsFiles | None = None, direct: bool = False) -> None:
    """Run a scenario with the gRPC transport."""
    async with AsyncExitStack() as stack:
        await scenario(GrpcEnvironment(stack, tls, direct=direct))
    await check_no_tasks_left()


async def check_no_tasks_left() -> None:
    """Every task has ended, gRPC's own included, which may take a few turns of the loop."""
    left = asyncio.all_tasks() - {asyncio.current_task()}
    if left:
        _, left = await asyncio.wait(left, timeout=TIMEOUT)
    assert not left, f"the scenario left tasks behind: {left}"


def run_in_simulation(scenario: Scenario, *, seed: int = 1, weather: NetworkConditions | None = None) -> None:
    """Run a scenario with the simulated transport."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        async with AsyncExitStack() as stack:
            await scenario(SimEnvironment(stack, SimNetwork(Random(seed), loop, weather)))

    run(main(), seed=seed)
