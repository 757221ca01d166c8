"""`GroupList`, the immutable list of a cluster's Raft groups other than group 0.

The list is replicated in group 0, where the `Groups` state machine changes it. Each node keeps a copy in its data
directory.

The encoded list is hashed, so a list without placement must have the same bytes in every release. Later fields are
omitted at their defaults. The earlier fields get their defaults from factories, which msgspec never omits.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from operator import attrgetter

import msgspec

from raftlog.core.ids import META_GROUP, ClusterId, GroupId, NodeId
from raftlog.core.membership import Membership
from raftlog.core.placement import Placement, PlacementPolicy
from raftlog.core.split import Birth, Split
from raftlog.core.topology import Group, GroupName, GroupRole, Topology

MAX_GROUPS = 256
"""The max number of state machines in a cluster, and of placed replicas per node."""
MAX_SHARDS = 1024
"""The max number of shards, or of attached groups, of one state machine."""
MAX_PLACED_GROUPS = 4096

_DEFAULT_POLICY = PlacementPolicy()


class ListedGroup(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The description of one group. Only its placement changes later, and its name at the end of a split."""

    id: GroupId
    name: str
    """The name by which clients and operators address the group, such as `locks`, or `carts.3` for a shard."""
    spec: str
    """The `module:Class` from which nodes load the state machine."""
    machine: str
    """The `StateMachine.name` of the state machine class."""
    membership: Membership
    """The membership that the group's log begins with."""
    slot: int
    """The number that selects the group's preferred leader (`Raft.set_slot`). Group 0 has slot 0."""
    by_name_only: bool = msgspec.field(default_factory=lambda: False)
    """Whether requests must name this group, because its class was already in use when the group was created."""
    shard: int = 0
    shards: int = 0
    """The number of shards of the state machine, whose groups have consecutive ids; 0 if it is not sharded."""
    placement: Placement | None = None
    """The nodes that store the group; None if all nodes do."""
    shard_rules: tuple[tuple[str, str], ...] = ()
    """For shard 0: where each method had its key when the state machine was added. No upgrade may change that."""
    birth: Birth | None = None
    """The first state of a shard that a split has created."""
    is_first: bool = False
    """Whether this shard descends from group 0's state machine, whose class and unnamed requests it takes over."""
    first_attached: GroupId | None = None
    """For an attached group: the id of its home's attached group 1."""

    @property
    def is_attached(self) -> bool:
        """Whether this is an attached group such as `topics.1`. The ids of a home's groups need not be consecutive."""
        return GroupRole.of_numbers(self.shard, self.shards) is GroupRole.ATTACHED

    @property
    def first_group(self) -> GroupId:
        """The first of the groups that share this group's class: shard 0, attached group 1, or the group itself."""
        return (self.first_attached or self.id) if self.is_attached else GroupId(self.id - self.shard)

    @property
    def machine_name(self) -> str:
        """The name of the group's layout, which is the state machine's name only for a `Group.is_public` group."""
        return GroupName.parse(self.name).layout


class GroupList(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, dict=True):
    """The groups of a cluster other than group 0.

    Invariants: `groups` is sorted by id; ids are below `next_id` and never reused; names are unique, and so are
    the slots of groups without a placement.
    """

    changes: int = msgspec.field(default_factory=lambda: 0)
    """The number of changes so far. Of two lists of the same cluster, the newer list has the higher count."""
    groups: tuple[ListedGroup, ...] = msgspec.field(default_factory=lambda: ())
    next_id: int = msgspec.field(default_factory=lambda: 1)
    first_name: str = msgspec.field(default_factory=lambda: "")
    """The name of group 0's state machine. If empty, the name of its class is used."""
    removed_names: tuple[str, ...] = msgspec.field(default_factory=lambda: ())
    """The names of recently removed state machines. A node's flags do not create these again."""
    cluster: ClusterId | None = None
    """The cluster whose nodes the placements name; None if placement was never used."""
    custom_policy: PlacementPolicy | None = None
    splits: tuple[Split, ...] = ()
    """The running and finished splits, oldest first. Children that have not started have ids, but are not listed."""
    cancelled_splits: tuple[tuple[str, str], ...] = ()
    """The name of each state machine whose last split was cancelled, with the reason."""
    unused_ids: tuple[tuple[int, int], ...] = ()
    """The half-open ranges of ids that cancelled splits had reserved. Archives must not take them for lost groups."""

    @cached_property
    def topology(self) -> Topology:
        """The roles of all groups. Group 0 has no class there, and no name until the list has changed."""
        return self.topology_with("", "")

    def topology_with(self, first_name: str, first_class: str) -> Topology:
        """Return the topology with the class of group 0, and with its name unless the list has a name."""
        first = Group.of(META_GROUP, self.first_name or first_name, class_name=first_class)
        others = (Group.of(each.id, each.name, each.shard, each.shards, each.machine) for each in self.groups)
        return Topology((first, *others), self.splits)

    @property
    def empty_parents(self) -> frozenset[GroupId]:
        """The listed groups for which `Group.is_empty_parent` holds."""
        groups = self.topology.groups if self.splits else ()
        return frozenset(group.id for group in groups if group.is_empty_parent)

    def without(self, groups: Collection[GroupId]) -> GroupList:
        """Return a copy that lacks these groups. `changes` stays the same."""
        return msgspec.structs.replace(
            self, groups=tuple(each for each in self.groups if each.id not in groups)
        )

    @property
    def is_splitting(self) -> bool:
        return bool(self.splits) and not all(split.finished_at for split in self.splits)

    @property
    def has_derived_groups(self) -> bool:
        """Whether there are splits or attached groups, which need feature level 9."""
        return bool(self.splits) or any(group.is_attached for group in self.groups)

    @property
    def policy(self) -> PlacementPolicy:
        return self.custom_policy or _DEFAULT_POLICY

    @property
    def placements(self) -> dict[GroupId, Placement]:
        """The placements of all placed groups."""
        return {group.id: group.placement for group in self.groups if group.placement is not None}

    def find(self, group: GroupId) -> ListedGroup | None:
        """Return the group with this id, or None if it is not listed."""
        at = bisect_left(self.groups, group, key=attrgetter("id"))
        return self.groups[at] if at < len(self.groups) and self.groups[at].id == group else None

    def groups_of(self, machine_name: str) -> list[ListedGroup]:
        """Return the group or the shards of a state machine, without its attached groups."""
        return self.records(self.topology.layout(machine_name))

    def attached_to(self, machine_name: str) -> list[ListedGroup]:
        """Return the attached groups of a state machine, in the order of their numbers."""
        topology = self.topology
        attached = (
            id for home in topology.layout(machine_name) for id in topology.attached_to(home.id).values()
        )
        return self.records(topology[id] for id in attached)

    def records(self, groups: Iterable[Group]) -> list[ListedGroup]:
        """Return the records of groups that the topology has selected. Group 0 has no record."""
        return [record for group in groups if (record := self.find(group.id)) is not None]

    def placement_of(self, group: GroupId) -> Placement | None:
        listed = self.find(group)
        return None if listed is None else listed.placement

    def stored_since(self, group: GroupId, node: NodeId) -> int | None:
        """Return the `Holder.since` of a node's replica, 0 if the group is on all nodes, or None without a replica."""
        if (placement := self.placement_of(group)) is not None:
            return placement.since(node)
        return None if self.was_removed(group) else 0

    def is_on(self, group: GroupId, node: NodeId) -> bool:
        """Return whether a node should store a replica of the group."""
        return self.stored_since(group, node) is not None

    def name_of(self, group: GroupId) -> str:
        """Return the name of a group's state machine, or an empty string if the list has no name for it."""
        listed = self.find(group)
        return self.first_name if group == META_GROUP else listed.name if listed else ""

    def was_removed(self, group: GroupId) -> bool:
        """Return whether the group once existed and has been removed."""
        if not 0 < group < self.next_id or self.find(group) is not None:
            return False
        known = self.topology.find(group) if self.is_splitting else None
        return known is None or known.role is not GroupRole.FUTURE_CHILD

    def with_placements(self, placements: Mapping[GroupId, Placement], policy: PlacementPolicy) -> GroupList:
        """Return a copy with these placements and this policy. `changes` stays the same."""
        groups = (
            msgspec.structs.replace(group, placement=placements[group.id])
            if group.id in placements
            else group
            for group in self.groups
        )
        return msgspec.structs.replace(self, groups=tuple(groups), custom_policy=policy)

    def restored_on(self, cluster: ClusterId, nodes: Mapping[GroupId, Collection[NodeId]]) -> GroupList:
        """Return the first list of a cluster that was restored from a backup with this list.

        `nodes` has the nodes onto which each placed group was restored. The placer corrects their number later.
        """
        if self.cluster is None:
            return self
        changes = self.changes + 1
        placements = {
            group: Placement.on(
                nodes[group],
                replicas=old.replicas,
                leader=sorted(nodes[group])[group % len(nodes[group])],
                epoch=changes,
            )
            for group, old in self.placements.items()
        }
        policy = msgspec.structs.replace(self.policy, paused=False, draining=())
        return msgspec.structs.replace(
            self.with_placements(placements, policy), changes=changes, cluster=cluster
        )


def why_invalid_attached_count(count: int) -> str:
    """Return why no state machine can have this number of attached groups, or an empty string."""
    if 1 <= count <= MAX_SHARDS:
        return ""
    return f"a state machine can have 1 to {MAX_SHARDS:,} attached groups, not {count:,}"


NO_GROUPS = GroupList()
"""The list of a cluster that has only ever had group 0."""
