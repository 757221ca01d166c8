"""Collects the status of a server's node, and encodes it as protobuf for `raftlog status` and `GET /status`."""

import os
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain

import msgspec

from raftlog.admin.codec import snapshot_message, versions_message
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.reports.record_groups import RECORD_GROUPS, RecordGroupStatus
from raftlog.admin.values import ArchiveStatus, SplitStatus, StartProgress, TableStatus, TakenSnapshot
from raftlog.core.deployment import CodeStatus
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import Boot, ClusterId, GroupId, NodeId
from raftlog.core.status import Status
from raftlog.core.versions import Versions
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.routing.directory import ServedMachine
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.node.reporting.conditions import Condition, Notice, impairments
from raftlog.node.reporting.histogram import BUCKET_BOUNDS
from raftlog.node.reporting.metrics import NodeMeasures
from raftlog.node.snapshots.retention import Retention
from raftlog.pb import admin_pb2 as pb
from raftlog.server.context import ServerContext
from raftlog.server.monitoring.conditions import process_conditions, service_conditions
from raftlog.server.runtime.build_info import runtime_versions
from raftlog.storage.directory.restored import Restored
from raftlog.storage.snapshots import Manifest
from raftlog.transport.peer.handshake import NO_CLUSTER
from raftlog.transport.struct_codec import StructCodec
from raftlog.util.version import __version__


class DirectLinks(msgspec.Struct, frozen=True):
    """A node's use of direct connections. All other links use gRPC."""

    port: int
    """The node's direct port; 0 if it has none."""
    peers: tuple[NodeId, ...]
    """The peers to which the node sends directly."""
    clients: int
    """The number of clients that are connected directly."""


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a node and its groups."""

    node_id: NodeId
    boot: Boot
    cluster_id: ClusterId
    """The cluster's id; 0 while the node is waiting to be initialised."""
    name: str
    version: str
    build: str
    """The digest of the raftlog sources that the node runs."""
    protocol_version: int
    pid: int
    peer_address: str
    client_address: str
    http_url: str
    """The URL of the node's HTTP port; empty without HTTP."""
    machine: str
    """The class name of group 0's state machine."""
    machines: tuple[ServedMachine, ...] = ()
    """All of the cluster's state machines, as far as this node knows."""
    groups: tuple[Status, ...]
    impairments: tuple[str, ...]
    """Problems that keep the node from working fully, one sentence each."""
    conditions: tuple[Condition, ...] = ()
    """The conditions of the server, the node and its replicas, from which `impairments` is derived."""
    serving: bool
    """Whether the node has replayed what was committed when it started, knows a leader, and has checked its class."""
    why_not_ready: str = ""
    """Why the node does not serve, or does not carry its share of the replicas; empty if the node is ready."""
    uncounted: Mapping[GroupId, str] = {}
    """The result of `Node.uncounted_replicas`."""
    codes: Mapping[GroupId, CodeStatus] = {}
    start: StartProgress | None
    """The startup's progress; None once the node has started, or while it waits to be initialised."""
    retention: Retention
    restored: Restored | None
    """The state restored from a backup, while the node waits to start a cluster with it."""
    can: Versions
    """The versions that this node supports; the versions in force are in the membership."""
    runtime: Mapping[str, str]
    """The versions of Python and libraries that can affect a state machine's results, by name."""
    same_releases: Sequence[str]
    """The keys of `runtime` whose versions must be equal on all nodes."""
    calls: bytes
    """The encoded list of commands that group 0's state machine knows."""
    measures: NodeMeasures | None
    """The node's metrics; None until the node runs."""
    free_bytes: int | None
    """Free disk space; None until it has been measured."""
    archives: tuple[ArchiveStatus, ...] = ()
    direct: DirectLinks | None = None
    forming: ClusterId = NO_CLUSTER
    sought_by: ClusterId = NO_CLUSTER
    waits_for: str = ""
    """Why a waiting node has not formed or joined a cluster by itself; empty if it has not tried."""
    disconnected: tuple[NodeId, ...] = ()
    """The members of this node's groups to which the node has no connection."""
    listed: GroupList = NO_GROUPS
    placement: PlacementStatus | None = None
    handlers: tuple[HandlerStatus, ...] = ()
    tables: tuple[TableStatus, ...] = ()
    splits: tuple[SplitStatus, ...] = ()
    record_groups: tuple[RecordGroupStatus, ...] = ()


def node_status(
    context: ServerContext,
    node: Node | None,
    advertised: str,
    not_joined: str,
    http_url: str = "",
    direct: DirectLinks | None = None,
    *,
    connected: frozenset[NodeId] = frozenset(),
    forming: ClusterId = NO_CLUSTER,
    sought_by: ClusterId = NO_CLUSTER,
) -> NodeStatus:
    """Collect the current status of a server's node.

    Args:
        context: the server's shared state.
        node: the running node; None while the server is starting or waiting to be initialised.
        advertised: the address at which clients and peers reach the node.
        not_joined: why a waiting node has not joined a cluster yet; empty if no attempt has failed.
        http_url: the URL of the HTTP port, if any.
        direct: the node's direct connections, if any.
        connected: the peers to which the node can send.
        forming, sought_by: see `Enrollment`.
    """
    options, directory, space = context.options, context.directory, context.space.recent()
    start = None if directory.waiting else context.start.progress(node)
    groups = () if node is None else tuple(map(node.status, node.groups()))
    members = {member for group in groups for member in group.membership.ids}
    measures = None if node is None else node.measures()
    conditions: list[Condition] = []
    if start is not None and context.start.is_long:
        conditions.append(Condition(Notice.STARTING, f"it is starting, and {start}"))
    conditions += process_conditions(context)
    if node is not None and measures is not None:
        conditions += *measures.conditions, *service_conditions(context, node, advertised)
    elif not_joined:
        conditions.append(Condition(Notice.JOINING, not_joined))
    return NodeStatus(
        node_id=directory.node,
        boot=context.boot,
        cluster_id=directory.identity.cluster or NO_CLUSTER,
        name=options.display_name,
        version=__version__,
        build=context.build,
        protocol_version=options.speaks.latest,
        pid=os.getpid(),
        peer_address=advertised,
        client_address=advertised,
        http_url=http_url,
        machine=options.machine.name,
        machines=() if node is None else node.machines.all_groups,
        groups=groups,
        impairments=impairments(conditions),
        conditions=tuple(conditions),
        serving=node is not None and node.serving,
        why_not_ready=_why_not_ready(node, start),
        uncounted={} if node is None else node.uncounted_replicas(),
        start=start,
        retention=options.retention,
        restored=directory.restored if directory.waiting else None,
        can=options.can,
        runtime=runtime_versions(),
        same_releases=_same_releases(options.machine, node),
        calls=context.catalog,
        measures=measures,
        free_bytes=None if space is None else space.free,
        direct=direct,
        forming=forming,
        sought_by=sought_by,
        waits_for=not_joined if directory.waiting else "",
        disconnected=tuple(sorted(members - connected - {directory.node})),
        listed=NO_GROUPS if node is None else node.machines.listed,
        handlers=() if measures is None else tuple(_handlers(measures)),
        tables=() if measures is None else tuple(_tables(measures)),
        splits=() if node is None else SplitStatus.all_of(node.machines.listed),
        record_groups=tuple(chain(*context.front_end_figures.get(RECORD_GROUPS.key, {}).values())),
        **{name: value for each in context.extensions for name, value in each.status_fields(node).items()},
    )


def _handlers(measures: NodeMeasures) -> Iterator[HandlerStatus]:
    names = {machine.group: machine.name for machine in measures.machines}
    for group in measures.groups:
        if (name := names.get(group.status.group)) is not None:
            yield from (msgspec.structs.replace(status, machine=name) for status in group.handlers)


def _tables(measures: NodeMeasures) -> Iterator[TableStatus]:
    names = {machine.group: machine.name for machine in measures.machines}
    for group in measures.groups:
        if (machine := names.get(id := group.status.group)) is not None:
            for name, (rows, size) in group.tables.items():
                yield TableStatus(
                    group=id,
                    machine=machine,
                    name=name,
                    rows=rows,
                    bytes=size,
                    is_index=name in group.indexes,
                )


def _why_not_ready(node: Node | None, start: StartProgress | None) -> str:
    if node is not None and not node.serving and node.has_halted_replica:
        return "the node's replay differs from what was acknowledged: see `raftlog status`"
    if start is not None:
        return f"the node is starting, and {start}"
    if node is None:
        return "the node waits to be initialised, or to join a cluster: see `raftlog status`"
    return node.why_not_ready()


def _same_releases(first: type[StateMachine], node: Node | None) -> tuple[str, ...]:
    further = (
        ()
        if node is None
        else filter(None, (node.machines.class_of(group.id) for group in node.machines.listed.groups))
    )
    return tuple(dict.fromkeys(name for machine in (first, *further) for name in machine.same_releases))


def taken_snapshot(manifest: Manifest) -> TakenSnapshot:
    """Summarize a snapshot's manifest for operators."""
    last = manifest.meta.last
    return TakenSnapshot(manifest.id.value, last.index, last.term, manifest.size)


_statuses = StructCodec(
    NodeStatus,
    pb.StatusReply,
    skip=("groups", "machines", "restored", "can", "runtime", "listed", "why_not_ready"),
)
_codes = StructCodec(CodeStatus, pb.CodeStatus)
_groups = StructCodec(Status, pb.GroupStatus)


def status_reply(status: NodeStatus) -> pb.StatusReply:
    """Encode a node's status as a pb.StatusReply."""
    reply: pb.StatusReply = _statuses.message(status)
    machines = {machine.group: machine for machine in status.machines}
    reply.groups.extend(_group(group, machines.get(group.group), status.machine) for group in status.groups)
    for group in reply.groups:
        group.why_not_counted = status.uncounted.get(GroupId(group.group), "")
        if (code := status.codes.get(GroupId(group.group))) is not None:
            _codes.fill(group.deployment, code)
    reply.why_not_ready = status.why_not_ready  # present even if empty
    reply.machines.extend(machine_message(machine, status.listed) for machine in status.machines)
    reply.list_changes = status.listed.changes
    reply.can.MergeFrom(versions_message(status.can, status.calls))
    reply.runtime.update(status.runtime)
    if status.restored is not None:
        reply.restored.MergeFrom(_restored(status.restored))
    if status.measures is not None:
        reply.load.MergeFrom(_load(status.measures, status.free_bytes))
    return reply


def machine_message(machine: ServedMachine, listed: GroupList) -> pb.ListedMachine:
    """Encode a state machine or shard with its placement."""
    message = pb.ListedMachine(
        group=machine.group,
        name=machine.name,
        machine=machine.classes[0],
        spec=machine.spec,
        shard=machine.shard,
        shards=machine.shards,
        retired=listed.topology.is_parent(machine.group),
        is_first=machine.is_first,
    )
    if (placement := listed.placement_of(machine.group)) is not None:
        message.replicas = placement.replicas
        message.nodes.extend(placement.nodes)
        message.wanted.extend(placement.wanted)
    return message


def _group(status: Status, served: ServedMachine | None, first: str) -> pb.GroupStatus:
    group: pb.GroupStatus = _groups.message(status)
    group.machine, group.name = (first, "") if served is None else (served.classes[0], served.name)
    group.decided_index = status.committed_membership_index
    group.outsider = not status.is_member
    group.does.MergeFrom(versions_message(status.membership.versions, status.membership.calls))
    group.can.MergeFrom(versions_message(status.versions, b""))
    return group


def _load(measures: NodeMeasures, free: int | None) -> pb.Load:
    counts = [group.counts for group in measures.groups]
    return pb.Load(
        bounds=BUCKET_BOUNDS,
        commits=map(sum, zip(*(group_counts.commit.counts for group_counts in counts), strict=True)),
        syncs=measures.syncs.counts,
        applied=sum(sum(group_counts.apply.counts) for group_counts in counts),
        log_bytes=measures.log_bytes,
        free_bytes=free,
    )


def _restored(restored: Restored) -> pb.RestoredState:
    return pb.RestoredState(
        cluster_id=restored.source,
        taken_at=restored.taken_at,
        shares=restored.shares,
        groups=[
            pb.RestoredGroup(group=manifest.group, snapshot=snapshot_message(taken_snapshot(manifest)))
            for manifest in restored.manifests
        ],
    )
