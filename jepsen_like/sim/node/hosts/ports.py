"""The ports and options with which the production server runs on a simulated host under faults."""

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

from jepsen_like.faults import NEXT_RELEASE
from jepsen_like.sim.node.context import NodeTierContext, client_address
from jepsen_like.sim.node.hosts.codes import HostCodes
from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.node.hosts.slow_work import ObservedBulk, SlowOffload
from jepsen_like.sim.plan import Snapshotting
from raftlog.admin.bootstrap import InitialCluster
from raftlog.core.versions import LEVEL, OLDEST_LEVEL
from raftlog.node import Node
from raftlog.node.snapshots.retention import Retention
from raftlog.server.access import Caller
from raftlog.server.address import Address
from raftlog.testing.server import SimOptions, SimPorts
from raftlog.testing.transport import SimTransport
from raftlog.transport.limits import TransportLimits
from raftlog.transport.peer.handshake import PROTOCOL_VERSION, Admission, ProtocolRange, WireIdentity
from raftlog.util.failpoints import FailpointCrash, Failpoints

CLUSTER_NAME = "nodes"
"""The DNS name of all nodes."""
PIECE_TIMEOUT = 3.0
"""Seconds after which a piece of a snapshot that has not arrived is requested again."""
_ACCESS_LIST = Path(__file__).with_name("access.toml")
_PROTOCOLS = {-1: ProtocolRange(), 0: ProtocolRange(), 1: ProtocolRange(latest=PROTOCOL_VERSION + 1)}
"""The protocol versions of the previous (-1), current (0) and next (1) release."""


class HostPorts(SimPorts):
    """The ports of one process on a host, which take the host's time and report to the run."""

    def __init__(self, host: Hardware, create_node: Callable[..., Node] = Node) -> None:
        plan = host.context.plan
        super().__init__(host.context.network, host.name, host.drive.disk)
        self._hardware = host
        self._create_node = create_node
        self.is_dead = False
        """Whether the process was killed or lost power, so that its tasks are only unwinding."""
        self.segment_size, self.part_size = plan.segment, plan.snapshot.part
        self.former_addresses = (client_address(host.name),)
        self.free_bytes = host.free_bytes
        self.declared_codes = HostCodes(host, self.offload())
        self.access_list = _ACCESS_LIST if plan.access_list else None

    def scratch(self, folder: Path | None) -> Path | None:
        return new_scratch_folder(self._hardware.context, self.host)

    def caller(self, host: str) -> Caller:
        if host in self._hardware.context.plan.names:
            return Caller(frozenset({host, "node"}))
        return Caller(frozenset({host if host in ("operator", "reader") else "application"}))

    def transport(self, identity: WireIdentity, address: str) -> SimTransport:
        return SimTransport(self.network, identity, address, on_failure=self._on_transport_failure)

    def bulk(self, admission: Admission, address: str) -> ObservedBulk:
        context = self._hardware.context
        limits = TransportLimits(stall_timeout=PIECE_TIMEOUT, bulk_rate=context.plan.snapshot.rate)
        return ObservedBulk(self.network, admission, address, limits=limits, count=context.trace.count)

    def offload(self) -> SlowOffload:
        host = self._hardware
        return SlowOffload(host.random, host.context.plan.snapshot.takes, host.commands)

    def create_node(self, **arguments: Any) -> Node:
        return self._create_node(**arguments)

    def _on_transport_failure(self, error: BaseException) -> None:
        """Fail the run if handling an incoming message raised an error that no fault explains."""
        if not isinstance(error, FailpointCrash) and not self.is_dead:
            self._hardware.context.fail_run(error)


def options_of(host: Hardware, failpoints: Failpoints, **more: Any) -> SimOptions:
    """Return the options of `raftlog serve` for the host's next process."""
    context = host.context
    return SimOptions(
        name=host.node_name,
        cluster=_cluster_option(context) if host.finds_cluster else None,
        listen=Address.parse(host.client_address),
        zone=context.plan.zone_of(host.number),
        machine=context.machines.class_at(host.class_index),
        settings=context.plan.settings,
        retention=retention(context.plan.snapshot),
        failpoints=failpoints,
        level=host.old_level or {-1: OLDEST_LEVEL, 0: LEVEL, 1: NEXT_RELEASE.level}[host.release],
        speaks=_PROTOCOLS[host.release],
        **more,
    )


def _cluster_option(context: NodeTierContext) -> InitialCluster:
    names = (CLUSTER_NAME,) if context.plan.cluster == "dns" else context.plan.names[: context.founders]
    return InitialCluster(tuple(map(client_address, names)), context.founders)


def new_scratch_folder(context: NodeTierContext, name: str) -> Path | None:
    """Create an empty folder for one process's state machine files. Return None if the run has no folder."""
    if context.files is None:
        return None
    folder = context.files / f"{name}-{context.loop.next_serial()}"
    folder.mkdir()
    return folder


def retention(policy: Snapshotting) -> Retention:
    """Convert a plan's snapshot policy to a node's `Retention`, counting each entry as one kilobyte."""
    if not policy.entries:
        return Retention(event_bytes=policy.events)
    return Retention(
        entries=policy.entries,
        keep_entries=policy.keep,
        age=timedelta(microseconds=policy.age),
        most_bytes=policy.most << 10,
        event_bytes=policy.events,
    )
