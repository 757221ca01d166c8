"""Writes a node's status as a pb.StatusReply: for `raftlog status`, and for `GET /status`."""

from raftlog.admin.messages import snapshot_message, versions_message
from raftlog.core.status import Status
from raftlog.machine.directory import ServedMachine
from raftlog.node.counts import BOUNDS
from raftlog.node.measures import NodeMeasures
from raftlog.pb import admin_pb2 as pb
from raftlog.server.status import NodeStatus, taken_snapshot
from raftlog.storage.directory.restored import Restored
from raftlog.transport.protobuf import StructCodec

_statuses = StructCodec(
    NodeStatus, pb.StatusReply, by_hand=("groups", "machines", "restored", "can", "runtime")
)
_groups = StructCodec(Status, pb.GroupStatus)


def status_reply(status: NodeStatus) -> pb.StatusReply:
    """The reply to a pb.StatusRequest."""
    reply: pb.StatusReply = _statuses.message(status)
    machines = {each.group: each for each in status.machines}
    reply.groups.extend(_group(group, machines.get(group.group), status.machine) for group in status.groups)
    reply.machines.extend(
        pb.ListedMachine(group=each.group, name=each.name, machine=each.classes[0], spec=each.spec)
        for each in status.machines
    )
    reply.can.MergeFrom(versions_message(status.can, status.calls))
    reply.runtime.update(status.runtime)
    if status.restored is not None:
        reply.restored.MergeFrom(_restored(status.restored))
    if status.measures is not None:
        reply.load.MergeFrom(_load(status.measures, status.free_bytes))
    return reply


def _group(status: Status, served: ServedMachine | None, first: str) -> pb.GroupStatus:
    group: pb.GroupStatus = _groups.message(status)
    group.machine, group.name = (first, "") if served is None else (served.classes[0], served.name)
    group.decided_index = status.committed_membership_index
    group.outsider = not status.is_member
    group.does.MergeFrom(versions_message(status.membership.versions, status.membership.calls))
    group.can.MergeFrom(versions_message(status.versions, b""))
    return group


def _load(measures: NodeMeasures, free: int | None) -> pb.Load:
    counts = [each.counts for each in measures.groups]
    return pb.Load(
        bounds=BOUNDS,
        commits=map(sum, zip(*(each.commit.counts for each in counts), strict=True)),
        syncs=measures.syncs.counts,
        applied=sum(sum(each.apply.counts) for each in counts),
        log_bytes=measures.log_bytes,
        free_bytes=free,
    )


def _restored(restored: Restored) -> pb.RestoredState:
    return pb.RestoredState(
        cluster_id=restored.source,
        taken_at=restored.taken_at,
        groups=[
            pb.RestoredGroup(group=manifest.group, snapshot=snapshot_message(taken_snapshot(manifest)))
            for manifest in restored.manifests
        ],
    )
