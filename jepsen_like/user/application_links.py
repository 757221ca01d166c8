"""`ApplicationLinks`: the simulated connections between one application's clients and the nodes."""

from collections.abc import Callable
from itertools import product
from typing import Any

from jepsen_like.faults import Delay
from jepsen_like.injection.call_stream import CallStreamFilter
from jepsen_like.injection.traffic import ApplicationTraffic
from jepsen_like.sim.node.clients.callers import addresses
from jepsen_like.sim.node.world import World
from raftlog.client import Client
from raftlog.core.ids import GroupId
from raftlog.testing.client_link import SimDialer
from raftlog.testing.network import host_of
from raftlog.transport.client.link import Link, Purpose


class ApplicationLinks:
    """Creates an application's clients, each on its own simulated host, and applies the faults of their links."""

    def __init__(self, world: World, traffic: ApplicationTraffic, machine: str) -> None:
        """`machine` is the name of a sharded state machine, or ""."""
        self.traffic = traffic
        self._world = world
        self._machine = machine
        self._dialers: dict[str, SimDialer] = {}
        self._cuts = 0
        self._delays: list[Delay] = []
        self._random = world.random_for(f"jitter/{traffic.name}")

    def client(self, **options: Any) -> Client:
        host = self._new_host()
        dialer = self._dialers[host] = _FilteringDialer(self._world, host, self.traffic, self._apply_jitter)
        self._apply()
        defaults = {"machine": self._machine, "deadline": self._world.plan.workload.deadline / 1e6}
        return self._client(host, dialer, defaults | options)

    @property
    def was_used(self) -> bool:
        """Whether the application has created a client."""
        return bool(self._dialers)

    def unaffected_client(self, group: GroupId) -> Client:
        host = self._new_host()
        return self._client(host, SimDialer(self._world.network, host), {"group": group})

    def cut_off(self) -> Callable[[], None]:
        """Cut both directions, and return the function that ends this cut."""
        self._cuts += 1
        self._apply()

        def undo() -> None:
            self._cuts -= 1
            if not self._cuts:
                self.reset(only_blocked=True)
            self._apply()

        return undo

    def delay(self, fault: Delay) -> Callable[[], None]:
        """Delay one direction, and return the function that ends this delay."""
        self._delays.append(fault)
        self._apply()

        def undo() -> None:
            self._delays.remove(fault)
            self._apply()

        return undo

    def reset(self, *, only_blocked: bool = False) -> None:
        for dialer in self._dialers.values():
            for link in dialer.links:
                if link.has_frames_in_flight or not only_blocked:
                    link.sever("the connection was reset")

    def _new_host(self) -> str:
        return f"client-{self._world.loop.next_serial()}"

    def _client(self, host: str, dialer: SimDialer, options: dict[str, Any]) -> Client:
        return Client(
            addresses(self._world.hosts), dialer=dialer, random=self._world.random_for(host), **options
        )

    def _apply(self) -> None:
        network = self._world.network
        for client, node in product(self._dialers, self._world.hosts):
            for link, is_response in (((client, node.name), False), ((node.name, client), True)):
                (network.cut if self._cuts else network.restore)(*link)
                delays = [each for each in self._delays if each.responses == is_response]
                network.slow(*link, sum(each.delay + self._random.randint(0, each.jitter) for each in delays))

    def _apply_jitter(self) -> None:
        """Generate new delays for the next frames."""
        if any(each.jitter for each in self._delays):
            self._apply()


class _FilteringDialer(SimDialer):
    def __init__(
        self, world: World, host: str, traffic: ApplicationTraffic, on_send: Callable[[], None]
    ) -> None:
        super().__init__(world.network, host)
        self._traffic = traffic
        self._on_send = on_send

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        link = await super().dial(address, purpose)
        if purpose is Purpose.EVENTS:
            return link
        return _FilteredLink(link, CallStreamFilter(self._traffic, host_of(address), {}), self._on_send)


class _FilteredLink:
    def __init__(self, link: Link, filter: CallStreamFilter, on_send: Callable[[], None]) -> None:
        self._link = link
        self._filter = filter
        self._on_send = on_send

    async def send(self, frame: bytes) -> None:
        self._on_send()
        for part in self._filter.to_node(frame):
            await self._link.send(part)

    async def receive(self) -> bytes | None:
        frame = await self._link.receive()
        return None if frame is None else self._filter.to_client(frame)

    async def close(self) -> None:
        await self._link.close()
