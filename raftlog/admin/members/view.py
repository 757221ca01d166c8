"""`MembersView`: a group's membership as its leader sees it. Every membership change starts from such a view."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.codec import SPLIT_STATUS, read_member, read_placement, read_versions
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.values import SplitStatus
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index, NodeId, Term
from raftlog.core.membership import Member, Membership
from raftlog.core.topology import Topology
from raftlog.util.picklable_error import Portable


class NoSuchMember(Portable, Exception):
    """A name, id or address matches no member, or several. The message lists the members."""

    def __init__(self, sentence: str, *, several: bool = False) -> None:
        super().__init__(sentence)
        self.several = several
        """Whether more than one member matched."""


class Unled(Exception):
    """No responding member is the leader, so the membership is unknown. Nothing was changed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FurtherMachine:
    """A state machine other than the one in group 0. A new member must be able to run it."""

    group: GroupId
    name: str
    machine: str
    """The name of the state machine's class."""
    spec: str
    version: int
    """The version of the class that is in force, or 0 if unknown."""
    is_first: bool = False
    """Whether this is a shard of the first state machine, whose class each node is started with."""
    is_attached: bool = False
    """Whether this is an attached group, which has its home's `name` and its own class."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MembersView:
    """The members of one group (by default group 0), with their replication progress.

    Invariant: the view comes from a node that was the leader when it responded.
    """

    address: str
    """Address of the leader."""
    cluster: ClusterId
    leader: NodeId
    term: Term
    last: Index
    machine: str
    releases: Mapping[str, str]
    """The releases that a new member must have, such as SQLite's, by name."""
    membership: Membership
    index: Index
    """Index of the entry that set the membership."""
    committed: Index
    """Index of the entry that set the newest committed membership."""
    followers: Mapping[NodeId, Index]
    """The match index of each follower."""
    preferred: NodeId | None = None
    """The voter to which leadership returns. None if the cluster has only one state machine."""
    further: Sequence[FurtherMachine] = ()
    silent: frozenset[NodeId] = frozenset()
    """The members that have stopped answering the leader."""
    has_placed_groups: bool = False
    placement: PlacementStatus | None = None
    """None if the cluster uses no placement, or while a new leader polls the nodes."""
    splits: tuple[SplitStatus, ...] = ()
    list_changes: int = 0

    @classmethod
    def of(cls, address: str, status: StatusReply, of_group: GroupId = META_GROUP) -> MembersView | None:
        """Build the view of a group from a node's status. Return None unless the node leads the group."""
        versions = {replica.group: replica.does.vocabulary for replica in status.groups}
        group = next((replica for replica in status.groups if replica.group == of_group), None)
        if group is None or group.role != "leader":
            return None
        topology = Topology.of_status(status.machines)
        return cls(
            address=address,
            cluster=ClusterId(status.cluster_id),
            leader=NodeId(status.node_id),
            term=group.term,
            last=group.last,
            machine=group.machine,
            releases={name: status.runtime[name] for name in status.same_releases},
            membership=membership_of(group),
            index=group.membership_index,
            committed=group.decided_index,
            followers={NodeId(peer.id): peer.match for peer in group.peers},
            silent=frozenset(NodeId(peer.id) for peer in group.peers if peer.silent),
            preferred=NodeId(group.preferred) or None,
            has_placed_groups=any(machine.replicas for machine in status.machines),
            placement=read_placement(status),
            splits=tuple(map(SPLIT_STATUS.read, status.splits)),
            list_changes=status.list_changes,
            further=tuple(
                FurtherMachine(
                    group=GroupId(machine.group),
                    name=topology[machine.group].machine_name,
                    machine=machine.machine,
                    spec=machine.spec,
                    version=versions.get(machine.group, 0),
                    is_first=machine.is_first,
                    is_attached=topology[machine.group].is_attached,
                )
                for machine in status.machines[1:]
            ),
        )

    @property
    def settled(self) -> bool:
        """Whether the membership is committed and not in joint consensus."""
        return self.committed == self.index and not self.membership.joint

    def member(self, key: str) -> Member:
        """Return the member with this name, id, id prefix or address. Raises NoSuchMember."""
        return find_member(self.membership, key)


def find_member(membership: Membership, key: str) -> Member:
    """Return the member with this name, id or address. The first four or more digits of an id are enough.

    Raises:
        NoSuchMember: no member matches, or several do.
    """
    members = membership.members
    matches = [member for member in members if key in (member.name, f"{member.id:016x}")]
    matches = matches or [member for member in members if key in (member.client_address, member.peer_address)]
    matches = matches or [member for member in members if _has_prefix(f"{member.id:016x}", key)]
    if len(matches) == 1:
        return matches[0]
    listed = ", ".join(
        sorted(f"{member.name} ({member.id:016x}, {member.client_address})" for member in members)
    )
    problem = "no member is called" if not matches else "more than one member is called"
    raise NoSuchMember(f"{problem} {key!r}; name one of {listed}", several=bool(matches))


def _has_prefix(id: str, key: str) -> bool:
    return len(key) >= 4 and id.startswith(key.lower())


def membership_of(group: GroupStatus) -> Membership:
    """Return the membership in a group's status. A status does not say which voters are about to be demoted."""
    return Membership(
        voters=tuple(NodeId(node) for node in group.voters),
        outgoing=tuple(NodeId(node) for node in group.outgoing),
        learners=tuple(NodeId(node) for node in group.learners),
        members=tuple(map(read_member, group.members)),
        versions=read_versions(group.does),
        calls=group.does.calls,
    )
