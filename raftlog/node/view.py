"""`NodeView`: the part of `Node` that only reads, for the server's services, operators and metrics."""

import asyncio
from collections.abc import Iterator, Sequence
from operator import attrgetter

from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.status import Status
from raftlog.machine.event import BEGINNING, Position
from raftlog.node.applying.events import EventStream
from raftlog.node.counts import NodeCounts
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.machines import NodeMachines
from raftlog.node.measures import NodeMeasures
from raftlog.node.membership.removal import MembershipWatch
from raftlog.node.peers import Peers
from raftlog.node.replica_view import ReplicaView
from raftlog.node.replicas import Replicas
from raftlog.node.writer import LogWriter
from raftlog.storage import Wal
from raftlog.storage.snapshots import Manifest
from raftlog.transport.clients.client_frames import NodeFrame

_client_address = attrgetter("client_address")


class NodeView:
    """The part of `Node` that only reads, for services, operators and metrics. `Node` sets the fields."""

    wal: Wal
    writer: LogWriter
    counts: NodeCounts
    disk: DiskMonitor
    membership_watch: MembershipWatch
    peers: Peers
    _cluster_id: ClusterId
    machines: NodeMachines
    _replicas: Replicas
    _serving: bool

    @property
    def cluster_id(self) -> ClusterId:
        """The cluster this node belongs to."""
        return self._cluster_id

    def serves(self, group: GroupId) -> bool:
        """Whether this node has the group."""
        return group in self._replicas

    def leader(self, group: GroupId) -> str:
        """The client address of the group's leader; empty if that is this node or unknown."""
        return self._replicas[group].leader_address or ""

    def leader_id(self, group: GroupId) -> NodeId | None:
        """The node that leads the group, this one included; None: none is known."""
        return self._replicas[group].raft.leader

    def term(self, group: GroupId) -> Term:
        """The group's present term, as far as this node knows."""
        return self._replicas[group].raft.state.term

    def member_ids(self, group: GroupId) -> tuple[NodeId, ...]:
        """The group's members."""
        return tuple(member.id for member in self._replicas[group].membership.members)

    def members(self, group: GroupId) -> tuple[str, ...]:
        """Client addresses of the group's members."""
        return tuple(map(_client_address, self._replicas[group].membership.members))

    def applied(self, group: GroupId) -> Index:
        """The index up to which local state reflects the group's log."""
        return self._replicas[group].applied

    async def wait_for_change(self, group: GroupId) -> None:
        """Wait until the group applies an entry, gets or loses a leader, or is closed."""
        replica, changed = self._replicas[group], asyncio.get_running_loop().create_future()
        replica.watchers[changed] = replica.applied, replica.raft.leader
        try:
            await changed
        finally:
            del replica.watchers[changed]

    def position(self, group: GroupId) -> Position:
        """Where in the group's event stream the state stands that queries see now."""
        replica = self._replicas.get(group)
        return BEGINNING if replica is None else replica.apply_queue.position

    def restored_at(self, group: GroupId) -> Index:
        """The last entry of the backup that the group began with; 0 if the group was not restored."""
        return max(self._replicas[group].membership.restored_at, 0)

    def replays_to(self, group: GroupId) -> Index | None:
        """Up to where it applies its log before it serves; None once it has."""
        return self._replicas[group].replays_to

    def status_frame(self, group: GroupId) -> NodeFrame:
        """A frame for clients without answers: the group's members and leader, and how far its state here is."""
        replica = self._replicas[group]
        position = replica.apply_queue.position
        return NodeFrame(
            group=group,
            members=self.members(group),
            applied=position.index - 1,
            begun=position.ordinal,
            reflected=replica.reflected_at(position),
            leader=replica.leader_address or "",
            cluster_id=self._cluster_id,
            held_up_by=replica.apply_queue.trouble or "",
        )

    def log_time(self, group: GroupId) -> Micros | None:
        """The log time of a command that is proposed now; None unless this node leads the group."""
        return self._replicas[group].raft.role.log_time

    # -- for subscribers (see raftlog.server.services.subscriptions)

    def events(self, group: GroupId) -> EventStream | None:
        """The event stream of the group's machine; None if its class emits no events."""
        return self._replicas[group].apply_queue.events

    def doubtful(self, group: GroupId) -> bool:
        """Whether the group's state here may be wrong, or is gone."""
        return group not in self._replicas or self._replicas[group].raft.state.fence.active

    def in_touch(self, group: GroupId) -> bool:
        """Whether the group has caught up here and follows a leader."""
        return self._replicas[group].serving

    @property
    def knows_all_machines(self) -> bool:
        """Whether it is up to date, and runs every machine: else another node may find one that this does not."""
        return self._serving and all(each.id in self._replicas for each in self.machines.listed.groups)

    # -- for operators

    @property
    def serving(self) -> bool:
        """Whether group 0 has applied what was committed at the start and knows a leader, and each other group has
        come that far once. An election in one of many groups is no reason to send clients elsewhere."""
        return self._serving

    def groups(self) -> tuple[GroupId, ...]:
        """Every group, sorted."""
        return tuple(sorted(self._replicas))

    def status(self, group: GroupId = META_GROUP) -> Status:
        """Everything an outside checker needs about one group."""
        return self._replicas[group].status()

    @property
    def impairments(self) -> tuple[str, ...]:
        """The problems that keep this node from writing, applying or reading its log, one sentence each."""
        holes = tuple(f"the log has a hole: {hole}" for hole in self.wal.holes)
        outside = filter(None, [self.membership_watch.sentence])
        of_groups = (
            self._with_machine(group, each) for group in self.groups() for each in self._problems(group)
        )
        return (
            *outside,
            *self.peers.copies,
            *holes,
            *self.disk.sentences,
            *self.machines.problems,
            *of_groups,
        )

    def _problems(self, group: GroupId) -> Iterator[str]:
        replica = self._replicas[group]
        return filter(None, (replica.apply_queue.trouble, replica.snapshot_schedule.trouble, *replica.doubts))

    def _with_machine(self, group: GroupId, sentence: str) -> str:
        """A sentence about a group, with the name of its machine where there are several."""
        machine = self.machines.directory.of_group(group) if len(self._replicas) > 1 else None
        return sentence if machine is None else f"{sentence} (machine {machine.name})"

    def measures(self) -> NodeMeasures:
        """See `NodeMeasures`."""
        problems = self.disk.problems | {
            "log_damaged": bool(self.wal.holes),
            "machine_missing": any(self.machines.problems),
            "copied_directory": bool(self.peers.copies),
        }
        for replica in self._replicas.values():
            for name, holds in replica.problems.items():
                problems[name] = problems.get(name, False) or holds
        return NodeMeasures(
            counts=self.counts,
            groups=[self._replicas[group].measures() for group in self.groups()],
            machines=self.machines.directory.machines,
            syncs=self.writer.syncs,
            unwritten=self.writer.unwritten_bytes,
            log_bytes=self.wal.size,
            problems=problems,
        )

    def newest_entries(self, group: GroupId, most: int) -> Sequence[Entry]:
        """See `Replica.newest_entries`."""
        return self._replicas[group].newest_entries(most)

    def replica(self, group: GroupId) -> ReplicaView:
        """That of a group which this node has."""
        return self._replicas[group]

    def newest_snapshot(self, group: GroupId) -> Manifest | None:
        """The newest durable snapshot of a group; None if its state cannot be trusted."""
        replica = self._replicas.get(group)
        trusted = replica is not None and not replica.raft.state.fence.reason
        return self.wal.snapshots.newest(group) if trusted else None
