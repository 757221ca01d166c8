"""Runs the scenarios of `link_contract` over gRPC, directly, through a relay process and in a simulated network."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random
from typing import Any, cast

import grpc
import grpc.aio
import pytest
import uvloop

from raftlog.server.access import Access
from raftlog.server.grpc.log_service import LogService
from raftlog.server.services import EventService, Service
from raftlog.testing.client_link import SimDialer, SimLinkServer
from raftlog.testing.loop import SimLoop
from raftlog.testing.network import NetworkConditions, SimNetwork
from raftlog.transport.address import Address
from raftlog.transport.client.grpc_link import DialedLink, GrpcDialer, UnaryCallFailed
from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.client.relay import RelayDialer
from raftlog.transport.direct import LENGTH, DirectPort
from raftlog.transport.grpc_options import server_options
from tests.raftlog.transport.client.link_contract import SCENARIOS, LinkScenario, Serve, echo, within_timeout
from tests.raftlog.transport.peer.contract_environments import check_no_tasks_left
from tests.raftlog.transport.peer.transport_contract import LIMITS

for_each_scenario = pytest.mark.parametrize(
    "scenario", SCENARIOS, ids=[scenario.__name__ for scenario in SCENARIOS]
)


class _Serving:
    """Stands for the service of a node."""

    def __init__(self, serve: Serve) -> None:
        self._serve = serve

    async def serve_link(self, link: Link, *, permit: object = None, client: str = "") -> None:
        await self._serve(link)


class GrpcLinkEnvironment:
    """A node's stream service on loopback."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._server = grpc.aio.server(options=server_options(LIMITS))
        self.defects: list[BaseException] = []
        self.direct_port: DirectPort | None = None

    async def serve(self, serve: Serve) -> str:
        rpc = LogService(lambda: "waiting", self.defects.append, Access())
        rpc.open(cast("Service", _Serving(serve)), cast("EventService", _Serving(serve)))
        rpc.direct_port = self.direct_port
        self._server.add_generic_rpc_handlers((rpc.handlers(),))
        port = self._server.add_insecure_port("127.0.0.1:0")
        await self._server.start()
        self._stack.push_async_callback(self._server.stop, 0.2)
        self._stack.push_async_callback(rpc.close)
        return f"127.0.0.1:{port}"

    def dialer(self) -> Dialer:
        dialer = GrpcDialer(limits=LIMITS)
        self._stack.push_async_callback(dialer.close)
        return dialer

    def unused_address(self) -> str:
        return "127.0.0.1:1"

    async def kill(self) -> None:
        await self._server.stop(None)


class SimLinkEnvironment:
    """A node on the host "node", each client on a host of its own."""

    def __init__(self, stack: AsyncExitStack, network: SimNetwork) -> None:
        self.network = network
        self._stack = stack
        self._clients = 0

    async def serve(self, serve: Serve) -> str:
        await self._stack.enter_async_context(
            SimLinkServer(self.network, "node:1", lambda link, peer: serve(link))
        )
        return "node:1"

    def dialer(self) -> Dialer:
        self._clients += 1
        dialer = SimDialer(self.network, f"client{self._clients}")
        self._stack.push_async_callback(dialer.close)
        return dialer

    def unused_address(self) -> str:
        return "nowhere:1"

    async def kill(self) -> None:
        self.network.crash("node")


@pytest.mark.medium
@pytest.mark.real
@for_each_scenario
async def test_grpc(scenario: LinkScenario) -> None:
    async with AsyncExitStack() as stack:
        world = GrpcLinkEnvironment(stack)
        await scenario(world)
    assert world.defects == []
    await check_no_tasks_left()


class PatientDialer(GrpcDialer):
    """Returns a link only when its direct connection is open, so that no frame travels over gRPC."""

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        link = await super().dial(address, purpose)
        assert isinstance(link, DialedLink)
        await asyncio.wait([link._connecting])
        return link


class DirectLinkEnvironment(GrpcLinkEnvironment):
    """A node that offers a direct port."""

    def __init__(self, stack: AsyncExitStack, dialer: type[GrpcDialer]) -> None:
        super().__init__(stack)
        self._dialer = dialer
        self.direct_port = DirectPort(Address("127.0.0.1", 0), LIMITS)
        stack.push_async_callback(self.direct_port.close)

    def dialer(self) -> Dialer:
        dialer = self._dialer(limits=LIMITS)
        self._stack.push_async_callback(dialer.close)
        return dialer


@pytest.mark.medium
@pytest.mark.real
@for_each_scenario
@pytest.mark.parametrize("dialer", [PatientDialer, GrpcDialer], ids=["from the start", "switching midway"])
@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_direct(scenario: LinkScenario, dialer: type[GrpcDialer], loop: Any) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            world = DirectLinkEnvironment(stack, dialer)
            await scenario(world)
        assert world.defects == []
        await check_no_tasks_left()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(main())


class RelayedLinkEnvironment(GrpcLinkEnvironment):
    """The same for a client that has its links in another process."""

    def dialer(self) -> Dialer:
        dialer = RelayDialer()
        self._stack.push_async_callback(dialer.close)
        return dialer


@pytest.mark.real
@pytest.mark.slow
@for_each_scenario
@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_relay(scenario: LinkScenario, loop: Any) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            await scenario(RelayedLinkEnvironment(stack))
        await check_no_tasks_left()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(main())


@for_each_scenario
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.virtual_time
async def test_simulated(scenario: LinkScenario, seed: int) -> None:
    async with simulated_links(seed, NetworkConditions(delay=(1, 50_000), loss=0.05)) as world:
        await scenario(world)


@asynccontextmanager
async def simulated_links(
    seed: int, weather: NetworkConditions | None = None
) -> AsyncIterator[SimLinkEnvironment]:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    async with AsyncExitStack() as stack:
        yield SimLinkEnvironment(stack, SimNetwork(Random(seed), loop, weather))


@pytest.mark.virtual_time
async def test_a_short_cut_delays_and_loses_nothing() -> None:
    async with simulated_links(1) as world:
        network, link = world.network, await world.dialer().dial(await world.serve(echo))
        await link.send(b"1")
        network.cut("client1", "node")
        await link.send(b"2")
        await asyncio.sleep(1)
        network.heal()
        await link.send(b"3")
        assert [await within_timeout(link.receive()) for _ in range(3)] == [b"re: 1", b"re: 2", b"re: 3"]


@pytest.mark.parametrize("way", [("client1", "node"), ("node", "client1")])
@pytest.mark.virtual_time
async def test_a_lasting_cut_breaks_the_link_at_both_ends(way: tuple[str, str]) -> None:
    async with simulated_links(1) as world:
        broken = asyncio.Event()

        async def serve(link: Link) -> None:
            try:
                await echo(link)
            except LinkBroken:
                broken.set()
                raise

        link = await world.dialer().dial(await world.serve(serve))
        await link.send(b"1")
        assert await link.receive() == b"re: 1"
        world.network.cut(*way)
        with pytest.raises(LinkBroken, match="nothing got from"):
            await within_timeout(link.receive())
        await within_timeout(broken.wait())
        assert asyncio.get_running_loop().time() < 4


@pytest.mark.virtual_time
async def test_a_hung_node_answers_when_it_goes_on() -> None:
    async with simulated_links(1) as world:
        link = await world.dialer().dial(await world.serve(echo))
        world.network.hang("node")
        await link.send(b"1")
        await asyncio.sleep(60)
        world.network.resume("node")
        assert await within_timeout(link.receive()) == b"re: 1"
        world.network.hang("node")
        with pytest.raises(LinkBroken, match="did not respond in"):
            await world.dialer().dial("node:1")
        world.network.resume("node")


@pytest.mark.virtual_time
async def test_keepalive_detects_a_crash_whose_notice_was_lost() -> None:
    async with simulated_links(1) as world:
        link = await world.dialer().dial(await world.serve(echo))
        world.network.cut("node", "client1")
        world.network.crash("node")
        await asyncio.sleep(1)
        world.network.heal()
        with pytest.raises(LinkBroken, match="node is gone"):
            await within_timeout(link.receive())


@pytest.mark.real
async def test_a_single_call_fails_with_a_code_and_a_sentence() -> None:
    async with AsyncExitStack() as stack:
        address = await GrpcLinkEnvironment(stack).serve(echo)
        dialer = GrpcDialer(limits=LIMITS)
        with pytest.raises(UnaryCallFailed) as address_of_a_stopped_node:
            await dialer.call("127.0.0.1:1", "/raftlog.pb.Admin/Status", b"", timeout=120)
        assert address_of_a_stopped_node.value.code is grpc.StatusCode.UNAVAILABLE
        assert "Connection refused" in address_of_a_stopped_node.value.details
        with pytest.raises(UnaryCallFailed) as nothing:
            await dialer.call(address, "/raftlog.pb.Admin/Status", b"", timeout=120)
        assert nothing.value.code is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.medium
@pytest.mark.real
async def test_an_oversized_direct_frame_ends_the_stream_with_its_reason() -> None:
    async def serve(link: Link) -> None:
        with suppress(LinkBroken):  # as the stream of calls does
            await echo(link)

    async with AsyncExitStack() as stack:
        world = DirectLinkEnvironment(stack, PatientDialer)
        link = await world.dialer().dial(await world.serve(serve))
        await link.send(b"switch")
        assert await link.receive() == b"re: switch"
        link._direct._transport.write(LENGTH.pack(LIMITS.message_bytes + 1))
        assert await within_timeout(link._call.code()) is grpc.StatusCode.INVALID_ARGUMENT
        assert "over the limit" in await link._call.details()
