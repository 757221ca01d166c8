"""`ApplicationProxies`: the ports through which one application reaches all nodes."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random
from typing import Self

from jepsen_like.faults import Delay
from jepsen_like.injection.traffic import ApplicationTraffic
from jepsen_like.real.application.grpc_relay import DirectRelay, GrpcRelay
from jepsen_like.real.application.http_relay import HttpConversation
from jepsen_like.real.application.kafka_relay import KafkaConversation
from jepsen_like.real.application.relay import Relay
from jepsen_like.real.network.path import LinkPath
from jepsen_like.real.network.proxy import Proxy
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.host import Host
from raftlog.client.cluster_file import reserve_ports
from raftlog.transport.address import Address
from statemachines.topics import Topics

_POLL_SECONDS = 0.05


class ApplicationProxies:
    """A proxy for each port of each node, as an async context manager.

    A proxy refuses connections while its node is down, because clients take a refusal for a certain failure.
    """

    def __init__(
        self, cluster: ProcessCluster, traffic: ApplicationTraffic, ports: Mapping[str, int]
    ) -> None:
        """`ports` has the proxy's port for some of the nodes' addresses. The others get free ports."""
        self.traffic = traffic
        self._cluster = cluster
        self._ports = ports
        self.routes: dict[str, str] = {}
        """The address of the proxy for each address of a node."""
        self._requests, self._responses = LinkPath(), LinkPath()
        self._random = Random(0)
        self._proxies: list[Proxy] = []
        self._targets: dict[Proxy, tuple[Host, Address]] = {}
        self._cuts = 0
        self._following = asyncio.Lock()
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        try:
            direct = await self._stack.enter_async_context(DirectRelay(self._cluster.credentials))
            direct.public_port = Address.parse((await self._open_proxy(direct.address, 0)).address).port
            for host in self._cluster.hosts.values():
                await self._open_ports(host, direct)
            await self.follow_nodes()
        except BaseException:
            await self._stack.aclose()
            raise
        self._poller = asyncio.create_task(self._poll(), name=f"ports of {self.traffic.name}")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._poller.cancel()
        async with self._stack:
            with suppress(asyncio.CancelledError):
                await self._poller

    @property
    def activity(self) -> int:
        """A number that starts at 0, and grows whenever the application connects or sends anything."""
        return self._requests.bytes_sent + sum(proxy.accepted for proxy in self._proxies)

    def cut_off(self) -> Callable[[], None]:
        """Cut both directions, and return the function that ends this cut."""
        self._cuts += 1
        self._requests.close()
        self._responses.close()

        def undo() -> None:
            self._cuts -= 1
            if not self._cuts:
                self._requests.open(drop=True)
                self._responses.open(drop=True)

        return undo

    def delay(self, fault: Delay, seed: int) -> Callable[[], None]:
        """Delay one direction, and return the function that ends this delay."""
        self._random.seed(seed)
        path = self._responses if fault.responses else self._requests
        return path.degrade(delay=fault.delay / 1e6, jitter=fault.jitter / 1e6)

    async def reset(self) -> None:
        await asyncio.gather(*(proxy.reset() for proxy in self._proxies))

    async def follow_nodes(self) -> None:
        """Make each proxy listen if and only if its node does."""
        async with self._following:
            for proxy, (host, target) in self._targets.items():
                if not host.runs:
                    proxy.refuse()
                elif not proxy.is_listening:
                    with suppress(OSError):
                        _, probe = await asyncio.open_connection(target.host, target.port)
                        probe.transport.abort()
                        await proxy.listen()

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            await self.follow_nodes()

    async def _open_ports(self, host: Host, direct: DirectRelay) -> None:
        enter, setting, traffic = self._stack.enter_async_context, host.setting, self.traffic
        credentials = self._cluster.credentials
        relays = {
            host.address: (
                await enter(GrpcRelay(traffic, host.name, host.address, self.routes, direct, credentials))
            ).address
        }
        if setting.http:
            relays[setting.http] = (
                await enter(
                    Relay(
                        setting.http, partial(HttpConversation, traffic, host.name, self.routes), credentials
                    )
                )
            ).address
        if setting.front_end and self._cluster.front_end == Topics.tcp_front_end:
            kafka = partial(KafkaConversation, traffic, host.name, self.routes)
            relays[setting.front_end] = (await enter(Relay(setting.front_end, kafka, credentials))).address
        elif setting.front_end:
            relays[setting.front_end] = setting.front_end
        for target, relay in relays.items():
            proxy = await self._open_proxy(relay, self._ports.get(target) or reserve_ports(1)[0])
            self.routes[target], self._targets[proxy] = proxy.address, (host, Address.parse(target))

    async def _open_proxy(self, target: str, port: int) -> Proxy:
        proxy = Proxy(target, self._requests, self._responses, self._random, port=port)
        self._proxies.append(await self._stack.enter_async_context(proxy))
        return proxy
