"""`GroupView`: the cluster-wide status of one Raft group, assembled from the status replies of the nodes."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.codec import ListedMachine, read_member
from raftlog.core.ids import META_GROUP, GroupId, Index
from raftlog.core.membership import Member
from raftlog.core.topology import Group, Topology, machine_name_in
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.machine.routing.naming import default_name

_MAX_NAMED_SHARDS = 5


class ReplicaStatus(NamedTuple):
    """The status of one node, and of its replica of one group."""

    node: StatusReply
    status: GroupStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupView:
    """One state machine of the cluster, with its replicas on the nodes that responded."""

    group: GroupId
    name: str
    machine: str
    """The name of the state machine's class."""
    replicas: Sequence[ReplicaStatus]
    absent: Sequence[StatusReply]
    """The nodes that run group 0 but not this group, although they should."""
    listed: ListedMachine = field(default_factory=ListedMachine)
    """The group's shard number and placement, if it has any."""
    topology: Topology = field(repr=False, compare=False)
    """The topology of all the cluster's groups."""

    @property
    def place(self) -> Group:
        """The group's role in its state machine."""
        return self.topology[self.group]

    @property
    def leader(self) -> ReplicaStatus | None:
        """The leader with the highest term, or None if no responding node leads."""
        leading = (replica for replica in self.replicas if replica.status.role == "leader")
        return max(leading, key=lambda replica: replica.status.term, default=None)

    @property
    def is_stopped_parent(self) -> bool:
        """Whether the group is an empty parent without a leader, which is no outage and is not worth waiting for."""
        return self.place.is_empty_parent and self.leader is None

    @property
    def newest(self) -> GroupStatus:
        """The most up-to-date replica's status, which is normally the leader's. Empty if no node runs the group."""
        statuses = [replica.status for replica in self.replicas]
        return max(
            statuses,
            key=lambda status: (status.term, status.role == "leader", status.membership_index),
            default=GroupStatus(),
        )

    @property
    def committed(self) -> Index:
        """The highest index that a node knows to be committed."""
        return max((replica.status.committed for replica in self.replicas), default=0)

    @property
    def has_quorum(self) -> bool:
        """Whether a majority of the voters follows one leader."""
        with_leader = [replica.status for replica in self.replicas if replica.status.leader]
        voters = max((len(status.voters) for status in with_leader), default=0)
        # A new replica of a placed group replays old memberships, which may be larger.
        if self.listed.replicas:
            voters = min(voters, len(self.newest.voters))
        highest_term = max((status.term for status in with_leader), default=0)
        return 0 < voters < 2 * sum(status.term == highest_term for status in with_leader)

    def lag(self, status: GroupStatus) -> int:
        """Return the number of committed entries that a replica has not applied. An old replica has no lag."""
        if self.listed.replicas and status.outsider and not status.leader:
            return 0
        return max(self.committed - status.applied, 0)

    def name_of(self, node: int) -> str | None:
        """Return a member's name, or its id in hexadecimal if the name is unknown. Return None for the id 0."""
        members = (member for replica in self.replicas for member in replica.status.members)
        known = (member.name for member in (*self.newest.members, *members) if member.id == node)
        return next(known, f"{node:016x}") if node else None

    def pending_change(self, cluster: GroupStatus) -> str:
        """Describe how this group's committed membership differs from the cluster's, or return "" if it does not.

        `cluster` is a status of group 0, whose members all other groups follow. A placed group only has to drop
        former members and adopt new addresses; its other moves are no membership change of the cluster.
        """
        own = self.newest
        if self.listed.replicas:
            ids = {member.id for member in own.members}
            shared = [member for member in cluster.members if member.id in ids]
            return ", ".join(_differences(own, GroupStatus(members=shared, voters=own.voters)))
        if differences := _differences(own, cluster):
            return ", ".join(differences)
        if own.outgoing or own.decided_index != own.membership_index:
            return "its last change of members is not committed yet"
        return ""


def group_views(answers: Iterable[object]) -> list[GroupView]:
    """Return a view of each group that the most advanced node lists, group 0 first.

    Responses that are not status replies are ignored, and so are removed groups. The list is empty if no node runs
    a group.
    """
    replies = [answer for answer in answers if isinstance(answer, StatusReply) and answer.groups]
    # A node may have been asked at two addresses.
    nodes = list({(reply.node_id, reply.boot, reply.name): reply for reply in replies}.values())
    if not nodes:
        return []
    most_advanced = max(nodes, key=lambda node: (bool(node.machines), node.groups[0].applied))
    first = most_advanced.groups[0].machine
    listed = most_advanced.machines or [
        ListedMachine(group=META_GROUP, name=default_name(first), machine=first)
    ]
    topology = Topology.of_status(listed)
    running = [(node, {status.group: status for status in node.groups}) for node in nodes]
    return [
        GroupView(
            group=GroupId(entry.group),
            name=entry.name,
            machine=entry.machine,
            replicas=[
                ReplicaStatus(node, statuses[entry.group])
                for node, statuses in running
                if entry.group in statuses
            ],
            absent=[
                node for node, statuses in running if entry.group not in statuses and _should_run(node, entry)
            ],
            listed=entry,
            topology=topology,
        )
        for entry in listed
    ]


def _should_run(node: StatusReply, entry: ListedMachine) -> bool:
    return not entry.replicas or (node.node_id in entry.nodes and node.node_id in entry.wanted)


def select_groups(
    views: Sequence[GroupView],
    name: str | None,
    select: Callable[[Topology, str], list[Group]] = Topology.logs,
) -> list[GroupView]:
    """Return the views of the groups that a name selects, or all views if `name` is None. Raises NoSuchMachine."""
    if name is None:
        return list(views)
    topology = views[0].topology if views else Topology()
    if not (groups := {group.id for group in select(topology, name)}):
        raise NoSuchMachine(topology.why_unknown(name))
    return [view for view in views if view.group in groups]


def machines_suffix(names: Sequence[str], total: int) -> str:
    """Return a message suffix such as " (machines a, b)".

    `total` is the number of the cluster's state machines. If it is 1, the suffix is empty.
    """
    if total == 1:
        return ""
    if len(names) < total:
        names = _with_counted_shards(names)
    return (
        " (all state machines)"
        if len(names) == total
        else f" (state machine{'s' * (len(names) > 1)} {', '.join(names)})"
    )


def _with_counted_shards(names: Sequence[str]) -> list[str]:
    """Replace many shards of one state machine by their number."""
    counts = Counter(map(machine_name_in, names))
    labels = (
        name
        if (count := counts[machine_name_in(name)]) <= _MAX_NAMED_SHARDS
        else f"{machine_name_in(name)}, in {count} shards"
        for name in names
    )
    return list(dict.fromkeys(labels))


def merge_messages(sentences: Mapping[str, Iterable[str]], total: int) -> list[str]:
    """Deduplicate messages that are keyed by state machine, and append the affected state machines to each message."""
    machines: dict[str, list[str]] = {}
    for name, messages in sentences.items():
        for sentence in messages:
            machines.setdefault(sentence, []).append(name)
    return [f"{sentence}{machines_suffix(names, total)}" for sentence, names in machines.items()]


def _differences(own: GroupStatus, cluster: GroupStatus) -> list[str]:
    """Describe each difference between a group's members and the cluster's members.

    A learner that is waiting for promotion in group 0 is ignored, because other groups add it only after the
    promotion.
    """
    members = {member.id: member for member in map(read_member, own.members)}
    cluster_ids = {member.id for member in cluster.members}
    names = {member.name for member in cluster.members}
    differences = []
    for each in map(read_member, cluster.members):
        if each.promote_when_ready:
            continue
        if each.id not in members:
            differences.append(f"{each.name} is not a member yet")
        elif (each.id in cluster.voters) != (each.id in own.voters):
            differences.append(
                f"{each.name} {'still votes' if each.id in own.voters else 'has not caught up yet'}"
            )
        elif description_of(each) != description_of(members[each.id]):
            differences.append(f"{each.name} still has its earlier name, address or priority")
    leaving = (member.name for member in own.members if member.id not in cluster_ids)
    return [*differences, *(f"{'the former ' * (name in names)}{name} is still a member" for name in leaving)]


def description_of(member: Member) -> tuple[str, str, str, int]:
    """Return the fields of a member that `raftlog member update` can change."""
    return member.name, member.peer_address, member.client_address, member.priority
