"""A node's process on a simulated host: the production server, with checks of what it recovers.

`Host` creates a `Process` for each start. `run_links` runs the connectors of `statemachines.topics.links`.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any

from jepsen_like.sim.machines.library import FIRST_VERSION
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.images import content_of
from jepsen_like.sim.node.hosts.directory import apply_decisions, fixed_id_clock, join
from jepsen_like.sim.node.hosts.event_log import EventLog, OnPoison
from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.node.hosts.observed_node import ObservedNode, runs_in_a_later_library
from jepsen_like.sim.node.hosts.ports import HostPorts, options_of
from jepsen_like.sim.node.kafka_brokers import run_broker
from jepsen_like.sim.verdict import Violation
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.machine.state_machine import StateMachine
from raftlog.server.address import Address
from raftlog.server.front_end.own_node import OwnNode
from raftlog.storage import Wal, load_or_create
from raftlog.testing.disk_contents import DiskContents
from raftlog.testing.server import SimServer
from raftlog.util.failpoints import INERT
from statemachines.topics.links.runner import LinkRunner

ACCEPT_DELAY: Micros = 300_000
"""The time that the operator takes to accept a difference in a replay."""
MEMBERSHIP_POLL = 0.2
"""Seconds between a non-member's checks of whether the cluster has added it."""


class Process:
    """One lifetime of a node, from start to exit."""

    def __init__(self, host: Hardware, on_poison: OnPoison) -> None:
        """Prepare a process on `host`."""
        self._host = host
        self._context = host.context
        self._events = EventLog(
            host.context, host.name, on_poison, self._accept_replay_soon, self._has_unknown_library
        )
        self._ports: HostPorts | None = None
        self._node: ObservedNode | None = None
        self._set_aside: set[str] = set()
        self.failpoints = INERT
        self.task: asyncio.Task[None] | None = None
        self.server: SimServer | None = None
        self.class_indexes: dict[GroupId, int] = {}
        """The index of the class that this process has loaded for each group."""
        self.stop = asyncio.Event()
        """Set to request a graceful shutdown."""
        self.dead = False
        """Whether the process was killed or lost power, so that its tasks are only unwinding."""
        self.expected_outage: Micros | None = None
        """The downtime if the process exits, set by a fault that may cause the exit."""

    @property
    def node(self) -> ObservedNode | None:
        """The node, from the moment it serves until it begins to exit."""
        is_up = self.server is not None and self.server.node is not None
        return self._node if is_up and self._node is not None and not self._node.is_exiting else None

    async def run(self, previous: asyncio.Task[None] | None) -> None:
        """Wait for the `previous` process to unwind, then run the server until `stop` is set."""
        if previous is not None:
            await asyncio.wait((previous,))
        host = self._host
        if host.non_member and not host.wiped:  # the checkers know nodes by small ids
            await load_or_create(host.drive.disk, fixed_id_clock(host), failpoints=self.failpoints)
        while True:
            await apply_decisions(host)
            async with self._create_server() as server:
                if not server.waiting or host.finds_cluster:
                    return await self._serve(server)
                self._check_non_member(server.node_id)
                if not await self._wait_until(lambda: self._context.is_member(server.node_id)):
                    return None
                await join(host, server.context.directory)
            host.drive.process_ended()

    def kill(self) -> None:
        """Stop all reports, and cancel the process's tasks."""
        self.dead = True
        if self._ports is not None:
            self._ports.is_dead = True
        if self._node is not None:
            self._node.stop_reporting()
        if self.task is not None:
            self.task.cancel()
        if self.server is not None:
            self.server.abort()

    def _create_server(self) -> SimServer:
        host = self._host
        host.class_index = self.class_indexes[META_GROUP] = self._context.machines.allowed(host.class_index)
        self._set_aside = _parts_set_aside(host.drive.disk.platter)
        self._ports = HostPorts(host, self._create_node)
        options = options_of(host, self.failpoints, load_class=self._load_machine)
        self.server = SimServer(options, self._ports, clock=host.clock, on_event=self._events)
        return self.server

    async def _serve(self, server: SimServer) -> None:
        if (node := self.node) is not None:
            if any(not node.replica(group).state.may.compact for group in node.groups()):
                self._accept_replay_soon()
            if self._context.plan.links is not None:
                node.start_background(run_links(self._context, server))
            if (context := self._context).plan.has_kafka:
                node.start_background(
                    run_broker(context.network, self._host.name, server, context.call_faults)
                )
        await self.stop.wait()

    # -- nodes that are no members

    def _check_non_member(self, node: NodeId) -> None:
        """Fail the run unless the empty directory belongs to a new host, or to a wiped host with a new id."""
        host, context = self._host, self._context
        if host.non_member and not host.wiped:
            return
        if not host.wiped:
            context.fail_run(Violation("D11", f"{host.name} waits to be initialised and was not wiped"))
        context.effects.count("stranger")
        if node == host.id:
            context.fail_run(Violation("D11", f"{host.name} came back from an empty disk under its old id"))

    async def _wait_until(self, holds: Callable[[], bool]) -> bool:
        """Poll a condition. Return False if the process is stopped first."""
        while not holds():
            with suppress(TimeoutError):
                async with asyncio.timeout(MEMBERSHIP_POLL):
                    await self.stop.wait()
                return False
        return True

    # -- the node

    def _create_node(self, *, wal: Wal, **arguments: Any) -> ObservedNode:
        """Check what the log has recovered, and create a node that reports to the checkers."""
        host, context = self._host, self._context
        context.node_started(host.name, arguments["identity"].cluster)
        # Recovery must not report damage on a healthy disk. Parts that the node itself set aside do not count: a
        # crash can interrupt setting aside a discarded snapshot, and the next start completes it.
        damage = [report for report in wal.damage if report.file not in self._set_aside]
        if damage and not host.integrity.damaged:
            context.fail_run(Violation("D10", f"{host.name} reports damage on an intact disk: {damage[0]}"))
        host.integrity.recovered(content_of(host.drive.disk.platter))
        # The workload may wrap the class in a factory.
        arguments["machines"] = {META_GROUP: context.machines.classes[self.class_indexes[META_GROUP]]}
        self._node = ObservedNode(
            context,
            host.name,
            host.integrity,
            lambda group: context.groups[group].machines.used.add(self.class_indexes[group]),
            wal=wal,
            **arguments,
        )
        return self._node

    def _has_unknown_library(self, group: GroupId) -> bool:
        """Return whether the library has changed, and a removed node or a new replica cannot know the earlier one."""
        if self._host.library == FIRST_VERSION:
            return False
        is_new = self._node is not None and runs_in_a_later_library(self._node.replica(group))
        return is_new or not self._context.is_member(self._host.id)

    def _accept_replay_soon(self) -> None:
        def accept() -> None:
            if (node := self.node) is not None and not self.dead:
                for group in node.groups():
                    node.replica(group).accept_replay()

        if not self._context.plan.has_feature("deployments"):  # that operator accepts no changed result
            self._context.call_later(ACCEPT_DELAY, accept)

    def _load_machine(self, listed: ListedGroup) -> Callable[[], StateMachine]:
        """Return the host's class for a group, or a newer class if the host's class has proved too old."""
        if self.server is not None and self.server.waiting:  # a joining node checks that it has the class
            make = self._context.classes[listed.spec][0]
            # A user's class is wrapped in a function, and has a new version after an upgrade.
            machines = None if isinstance(make, type) else self._context.groups[listed.id].machines
            return make if machines is None else machines.class_at(-1)
        machines, code = self._context.groups[listed.id].machines, self._host.class_index
        if listed.id in self.class_indexes:
            self._context.effects.count("machine-loaded-again")
        is_new = self.node is not None and listed.id not in self.class_indexes
        self.class_indexes[listed.id] = machines.clamp(code) if is_new else machines.allowed(code)
        return machines.classes[self.class_indexes[listed.id]]


async def run_links(context: NodeTierContext, server: SimServer) -> None:
    """Run the real link workers for the topics in group 0 until cancelled, as the topics front end does."""

    class CountingNode(OwnNode):
        """An `OwnNode` that counts the links' calls, so that a check can detect polling."""

        def __init__(self, group: GroupId) -> None:
            super().__init__(server.context, lambda: server.node, Address("links", 0), group)

        def machines(self) -> dict[str, OwnNode]:
            by_name: Mapping[str, OwnNode] = super().machines()
            return {
                name: CountingNode(machine.machine_id).with_local_reads() for name, machine in by_name.items()
            }

        def call(self, *args: Any, **kwargs: Any) -> Coroutine[object, object, Any]:
            if self.leader(0) is not None:  # a node that is cut off may retry as often as it likes
                context.trace.count("event/link-call")
            return super().call(*args, **kwargs)

    await LinkRunner(CountingNode(META_GROUP).with_local_reads()).run()


def _parts_set_aside(platter: DiskContents) -> set[str]:
    """Return the original names of the snapshot files that the node has quarantined as `.bad`."""
    return {name.removesuffix(".bad") for name in platter.names if name.endswith(".part.bad")}
