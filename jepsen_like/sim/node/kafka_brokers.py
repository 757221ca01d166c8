"""Runs the production Kafka front end on a simulated node, and disturbs the calls that connect its groups."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from jepsen_like.faults import SpreadStep
from raftlog.core.ids import GroupId
from raftlog.machine.call_errors import CallError
from raftlog.node import Node
from raftlog.server.address import Address
from raftlog.server.front_end.own_node import OwnNode
from raftlog.testing.network import SimNetwork
from raftlog.testing.server import SimServer
from statemachines.topics import Topics
from statemachines.topics.kafka import FrontEnd
from statemachines.topics.record_group import RecordGroup

_SERVICE, _PORT = "kafka", 9092
_STEPS: Mapping[object, SpreadStep] = {
    Topics.announce_leader: "announced",
    Topics.create: "created",
    Topics.delete: "deleted",
    Topics.add_to_transaction: "added",
    Topics.add_written_partitions: "added",
    Topics.end_transaction: "decided",
    RecordGroup.follow: "delivered",
    Topics.confirm_instructions: "confirmed",
}
_REPEATED: Mapping[SpreadStep, float] = {"announced": 1.0, "delivered": 0.05, "confirmed": 0.1}
"""The share of each step's commands that arrive again later, as they would from a node that was paused."""


@dataclass(slots=True)
class CallFaults:
    """The faults of the calls that all front ends of a cluster make."""

    random: Random
    on_step: Callable[[SpreadStep, str, int], None] | None = None
    """Receives each step with the caller's host and the called log. While this is None, no call is disturbed."""
    deliveries_resume_at: float = 0.0


class SimBroker:
    """A running front end, as clients find it on the network."""

    def __init__(self, front_end: FrontEnd, node: Node) -> None:
        self.front_end = front_end
        self.is_up = True
        self._node = node
        self._context = copy_context()

    @staticmethod
    def at(network: SimNetwork, host: str) -> SimBroker | None:
        broker = network.listener(_SERVICE, f"{host}:{_PORT}")
        return broker if isinstance(broker, SimBroker) and broker.is_up else None

    def start(self, work: Callable[[], Coroutine[object, object, None]]) -> None:
        """Run work in the broker's process, unless that has ended. An unexpected error ends the node and the run."""
        if self.is_up:
            self._context.copy().run(self._node.start_background, work())

    def crash(self) -> None:
        self.is_up = False


async def run_broker(network: SimNetwork, host: str, server: SimServer, faults: CallFaults) -> None:
    """Wait until the node runs `Topics`, and then run its front end until cancelled."""
    while (node := server.node) is None or (home := home_on(node)) is None:  # noqa: ASYNC110 - no event
        await asyncio.sleep(0.05)
    own_node = _DisturbedNode(server, node, Address(host, _PORT), home, faults)
    broker = SimBroker(FrontEnd(own_node), node)
    network.listen(_SERVICE, f"{host}:{_PORT}", broker)
    try:
        await broker.front_end.run()
    finally:
        broker.crash()
        network.stop_listening(_SERVICE, f"{host}:{_PORT}", broker)


def home_on(node: Node) -> GroupId | None:
    """Return the group in which a node runs `Topics`, if any."""
    return next(
        (id for id in node.groups() if issubclass(node.machines.class_of(id) or object, Topics)), None
    )


class _DisturbedNode(OwnNode):
    """Reports the protocol's steps, delays deliveries, and repeats the commands that may arrive at any time."""

    def __init__(
        self, server: SimServer, node: Node, address: Address, home: GroupId, faults: CallFaults
    ) -> None:
        super().__init__(server.context, lambda: server.node, address, home)
        self._start_background = node.start_background
        self._faults = faults
        self._last_deliveries: dict[int, Callable[[], Coroutine[object, object, Any]]] = {}

    def call(self, group: int, method: Any, /, *args: Any, **kwargs: Any) -> Coroutine[object, object, Any]:
        call = partial(super().call, group, method, *args, **kwargs)
        if self._faults.on_step is None or method not in _STEPS:
            return call()
        return self._take_step(_STEPS[method], group, call)

    async def _take_step(
        self, step: SpreadStep, log: int, call: Callable[[], Coroutine[object, object, Any]]
    ) -> Any:
        faults, random = self._faults, self._faults.random
        if step == "delivered":
            held = faults.deliveries_resume_at - asyncio.get_running_loop().time()
            await asyncio.sleep(max(held, random.uniform(0, 0.15) if random.random() < 0.15 else 0))
        if random.random() < _REPEATED.get(step, 0):
            self._start_background(self._repeat(call, random.uniform(0, 2.5 if step == "announced" else 0.6)))
        result = await call()
        if step == "delivered":
            # The previous delivery often has a marker, and this one has begun the producer's next transaction.
            if log in self._last_deliveries and random.random() < 0.4:
                self._start_background(self._repeat(self._last_deliveries[log], random.uniform(0, 0.02)))
            self._last_deliveries[log] = call
        elif (
            step == "deleted" and random.random() < 0.3
        ):  # long enough to create the topic again, and write to it
            resume_at = asyncio.get_running_loop().time() + 0.1
            faults.deliveries_resume_at = max(faults.deliveries_resume_at, resume_at)
        if faults.on_step is not None:
            faults.on_step(step, self.advertised.host, log)
        return result

    async def _repeat(self, call: Callable[[], Coroutine[object, object, Any]], delay: float) -> None:
        await asyncio.sleep(delay)
        if self._faults.on_step is not None:
            with suppress(CallError):
                await call()
