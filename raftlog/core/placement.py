"""`Placement`, which records the nodes that store a *placed* group, and the reports from which it is decided.

A group without a placement is on every node. A placed group moves in three steps:

1. Group 0 commits new `wanted` nodes. A new node creates an empty replica.
2. The group's leader changes the membership to those nodes, adding before it removes, and reports the result.
3. Group 0 commits that the move has finished. Only now do the other nodes delete their replicas.

A node may later get the same group again, and has then forgotten its votes and its log. Peers with an outdated
membership would still count that node, and could form a second majority with it. Two rules prevent this:

- `Placement.floor` is the tombstone of all deleted replicas. A new replica starts in the floor's term, so it rejects
  earlier leaders. No replica whose log ends before the floor gets its vote, not even the new replica itself.
- A node gets a group only after it has reported that its stored list has the group's latest placement. The old replica
  is gone by then, so it cannot acknowledge entries in place of the new replica.

Placements and the policy are part of the hashed group list, whose module explains how their fields get defaults.
"""

from collections.abc import Collection

import msgspec

from raftlog.core.ids import NOTHING, EntryId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import Membership
from raftlog.core.split import ParentReport

DEFAULT_REPLICAS = 3
_MAX_DEFAULT_REPLICAS = 7

_NO_NODE = NodeId(0)


class Holder(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A node that stores a replica of a placed group."""

    node: NodeId
    since: int
    """The `GroupList.changes` that created the replica. Earlier records in the log belong to a deleted replica.

    The value is 0 for a replica from the time when its group was on all nodes. Any other value would delete it.
    """


class Placement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The nodes of one group.

    Invariants: all tuples are sorted; `holders` includes `nodes` and `wanted`; `wanted` is not empty.
    """

    replicas: int
    """The number of replicas that the group should have."""
    nodes: tuple[NodeId, ...]
    """The voters that the group's leader has last confirmed."""
    wanted: tuple[NodeId, ...]
    holders: tuple[Holder, ...]
    leader: NodeId
    """The preferred leader."""
    epoch: int
    """The `GroupList.changes` that last changed `wanted` or `holders`."""
    floor: EntryId = msgspec.field(default_factory=lambda: NOTHING)
    """A committed entry that follows the removal of every deleted replica."""
    is_moving: bool = msgspec.field(default_factory=lambda: False)
    """Whether the last change of `wanted` has yet to finish.

    `wanted` may equal `nodes` meanwhile: a removal that was withdrawn can still commit, and must then be undone.
    """
    pinned: bool = False
    """Whether an operator has chosen the nodes, so that balancing leaves the group alone."""

    @classmethod
    def on(cls, nodes: Collection[NodeId], *, replicas: int, leader: NodeId, epoch: int) -> Placement:
        """Return the placement of a group that begins on these nodes."""
        ids = tuple(sorted(nodes))
        holders = tuple(Holder(node, epoch) for node in ids)
        return cls(replicas=replicas, nodes=ids, wanted=ids, holders=holders, leader=leader, epoch=epoch)

    @classmethod
    def of_existing(cls, membership: Membership, *, replicas: int, leader: NodeId, epoch: int) -> Placement:
        """Return the first placement of a group that is on all nodes. Its first move removes the learners."""
        voters, holders = membership.voters, tuple(Holder(node, 0) for node in membership.ids)
        return cls(
            replicas=replicas,
            nodes=voters,
            wanted=voters,
            holders=holders,
            leader=leader,
            epoch=epoch,
            is_moving=True,
        )

    @property
    def incoming(self) -> tuple[NodeId, ...]:
        """The nodes that are receiving a replica."""
        return tuple(node for node in self.wanted if node not in self.nodes)

    @property
    def outgoing(self) -> tuple[NodeId, ...]:
        """The nodes that delete their replica when the move has finished."""
        return tuple(holder.node for holder in self.holders if holder.node not in self.wanted)

    def since(self, node: NodeId) -> int | None:
        """Return the `Holder.since` of a node's replica, or None if the node has no replica."""
        return next((holder.since for holder in self.holders if holder.node == node), None)

    def moved_to(self, wanted: Collection[NodeId], epoch: int) -> Placement:
        """Return the placement with other wanted nodes. This also redirects or cancels a move in progress."""
        added = (Holder(node, epoch) for node in wanted if self.since(node) is None)
        holders = tuple(sorted((*self.holders, *added)))
        return msgspec.structs.replace(
            self, wanted=tuple(sorted(wanted)), holders=holders, epoch=epoch, is_moving=True
        )

    def finished(self, floor: EntryId, epoch: int) -> Placement:
        """Return the placement once the wanted nodes are the group's only members, as of the entry `floor`."""
        holders = tuple(holder for holder in self.holders if holder.node in self.wanted)
        return msgspec.structs.replace(
            self, nodes=self.wanted, holders=holders, floor=floor, epoch=epoch, is_moving=False
        )


class PlacementPolicy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The operators' settings for moving replicas."""

    paused: bool = msgspec.field(default_factory=lambda: False)
    """Whether no new move starts, not even a repair."""
    repair_after: Micros = msgspec.field(default_factory=lambda: 300_000_000)
    """How long a node must be silent, or a replica must not run, before the replica is rebuilt elsewhere."""
    draining: tuple[NodeId, ...] = msgspec.field(default_factory=lambda: ())
    """The members that should store no placed group."""
    moves_per_minute: int = 0
    bytes_per_second: int = 0
    """The max average rates of the cluster's moves other than repairs; 0 is no limit."""

    def interval_after(self, size: int) -> Micros:
        """Return the time that the limits require between the start of a move of `size` bytes and the next start."""
        by_count = 60_000_000 // self.moves_per_minute if self.moves_per_minute else 0
        return max(by_count, size * 1_000_000 // self.bytes_per_second if self.bytes_per_second else 0)


class PlacementChange(msgspec.Struct, frozen=True, kw_only=True):
    """An operator's change of placement. Fields with their default change nothing."""

    paused: bool | None = None
    repair_after: Micros = 0
    drain: tuple[NodeId, ...] = ()
    undrain: tuple[NodeId, ...] = ()
    machine: str = ""
    """The state machine whose number of replicas changes to `replicas`."""
    replicas: int = 0
    dry_run: bool = False
    moves_per_minute: int | None = None
    bytes_per_second: int | None = None
    move: str = ""
    """The state machine or shard whose replica moves from `source` to `target`. The group is then pinned."""
    source: NodeId = _NO_NODE
    target: NodeId = _NO_NODE
    cancel: str = ""
    """The state machine or shard whose move is cancelled."""
    unpin: str = ""
    """The state machine or shard that may be balanced again."""


class ReportRequest(msgspec.Struct, frozen=True):
    """A request for a peer's `NodeReport`."""

    has_archive: bool = False
    """Whether any member has reported `NodeReport.knows_archive`."""


class FinishedMove(msgspec.Struct, frozen=True):
    """A leader's confirmation that its group has exactly the nodes that were wanted at `epoch`."""

    epoch: int
    floor: EntryId


class ReplicaReport(msgspec.Struct, frozen=True):
    """The state of one replica of a placed group."""

    group: GroupId
    size: int
    """The bytes of the newest snapshot or of its received part, of the entries applied since, and of the events."""
    has_leader: bool
    finished: FinishedMove | None = None
    first: Index = 0
    """The first index of the replica's log. This field and `archived` are set only during a move."""
    applied: Index = 0
    archived: Index | None = None
    """The index after which the node keeps the log for archives, if it does."""
    leads_in: Term | None = None
    """The term in which this replica leads, or 0. The previous release needs an explicit 0."""
    why_not_running: str = ""
    why_not_counted: str = ""
    """The replica's fault, and why the group cannot rely on the replica; see `ReplicaHealth`."""


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """What the placer needs to know of a node. A late or repeated report is harmless."""

    zone: str
    """The node's failure domain. If empty, the host of its peer address is used."""
    list_changes: int
    """The `GroupList.changes` of the list that the node has stored."""
    can_receive: bool
    """False if the node's disk is full, or if it cannot run a state machine or apply group 0."""
    free_bytes: int | None = None
    replicas: tuple[ReplicaReport, ...] = ()
    knows_archive: bool = False
    unreachable: tuple[NodeId, ...] = ()
    """The members to which the node has no connection."""
    parents: tuple[ParentReport, ...] = ()


def tolerated_failures(voters: int) -> int:
    """Return how many of a group's voters may fail while a majority remains."""
    return max(voters - 1, 0) // 2


def replicas_in_place_of(voters: int) -> int:
    """Return the fewest replicas, from 3 to 7, that tolerate as many failures as a group with this many voters."""
    return min(max(2 * tolerated_failures(voters) + 1, DEFAULT_REPLICAS), _MAX_DEFAULT_REPLICAS)
