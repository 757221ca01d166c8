"""`Split`, the record in the group list of how a state machine gets more shards.

Multiplying N shards sends the keys of shard i, the *parent*, only to the shards i, i + N and so on, its *children*.
An unsharded state machine is one parent. Group 0's leader takes one parent at a time through these steps:

1. Group 0 commits an `Attempt`. The parent's leader sees it and commits a *seal*, which freezes the parent's state.
2. The attempt's nodes divide that state, write the children's first snapshots, and report their digests.
3. If a majority agrees, group 0 *starts* the children by listing them. Otherwise it withdraws the attempt, and the
   parent's leader lifts the seal. Both are a compare-and-swap on the list, so only one of them happens.

The children's logs continue after the seal's entry. Until the last parent is done, the children have a *layout name*
such as `carts~12.3`. Then they take over the state machine's name, and the parents become `carts~4.3`. `Topology`
derives each group's role from these records.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from raftlog.core.ids import ClusterId, EntryId, GroupId, Index, Micros
from raftlog.core.membership import Membership
from raftlog.core.versions import Versions

KEEP_PARENTS: Micros = 24 * 3_600_000_000
"""How long parents stay after a split by default, so that absent subscribers can still read their events."""


class Attempt(msgspec.Struct, frozen=True):
    """A request to seal the next parent of a split, and to build its children."""

    number: int
    """The `GroupList.changes` that began the attempt."""
    membership: Membership
    """The nodes that build the children, and become their first members."""

    def first_membership(self, versions: Versions, restored_at: Index) -> Membership:
        """Return the children's first membership, with the values that they inherit from their parent."""
        return msgspec.structs.replace(self.membership, versions=versions, restored_at=restored_at)


class Birth(msgspec.Struct, frozen=True):
    """The first snapshot of a child. The child's log has no entries up to `seal`."""

    parent: GroupId
    seal: EntryId
    digest: int


class ExampleRoute(msgspec.Struct, frozen=True, array_like=True):
    """An encoded example call, and the hashes of the keys that a `shard_by` function has returned for it."""

    call: bytes
    keys: tuple[int, ...]


class Split(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A running or finished split. The record outlives the parents, so that their clients can find the children."""

    name: str
    """The name by which users know the state machine."""
    first_parent: GroupId
    old_shards: int
    """The number of shards before the split; 0 if the state machine was not sharded."""
    first_child: GroupId
    shards: int
    replicas: int
    spec: str
    shard_rules: tuple[tuple[str, str], ...] = ()
    example_routes: tuple[ExampleRoute, ...] = ()
    """What `shard_rules` cannot say about functions. Each node compares its own class with these routes."""
    cluster: ClusterId
    """The cluster that drives the split. A restored cluster must not continue an attempt of its backup."""
    keep_parents: Micros = KEEP_PARENTS
    seals: tuple[EntryId, ...] = ()
    """For each parent whose children have started, in the order of the shards: the last entry that they inherit."""
    attempt: Attempt | None = None
    problem: str = ""
    """Why the last attempt was withdrawn, or why the next cannot begin."""
    finished_at: Micros = 0
    """The log time at which the children took over the name; 0 while the split runs."""

    @property
    def parents(self) -> list[GroupId]:
        return [GroupId(self.first_parent + shard) for shard in range(self.old_shards or 1)]

    @property
    def next_parent(self) -> GroupId | None:
        """The first parent whose children have not started, if there is one."""
        done = len(self.seals)
        return GroupId(self.first_parent + done) if done < (self.old_shards or 1) else None

    def children_of(self, parent: GroupId) -> dict[int, GroupId]:
        """Return a parent's children by the numbers of their shards."""
        shards = range(parent - self.first_parent, self.shards, self.old_shards or 1)
        return {shard: GroupId(self.first_child + shard) for shard in shards}

    def parent_of(self, child: GroupId) -> GroupId | None:
        """Return the parent of a started or future child, or None if the group is no child of this split."""
        shard = child - self.first_child
        return (
            GroupId(self.first_parent + shard % (self.old_shards or 1)) if 0 <= shard < self.shards else None
        )

    def seal_of(self, parent: GroupId) -> EntryId | None:
        """Return the last entry that a group's children inherit, or None unless this split has started them."""
        shard = parent - self.first_parent
        return self.seals[shard] if 0 <= shard < len(self.seals) else None

    def group_of_shard(self, shard: int) -> GroupId:
        """Return the group that has the keys of a new shard: the child if it has started, or else its parent."""
        old = shard % (self.old_shards or 1)
        return GroupId(self.first_child + shard if old < len(self.seals) else self.first_parent + old)


class BuiltChildren(msgspec.Struct, frozen=True):
    """The durable first snapshots that one node has built of a parent's children."""

    seal: EntryId
    versions: Versions
    restored_at: Index
    digests: tuple[int, ...]


class ParentReport(msgspec.Struct, frozen=True):
    """The state of one replica of a parent."""

    group: GroupId
    size: int = 0
    obstacle: str = ""
    """Why this replica cannot build children now."""
    attempt: int = 0
    """The `Attempt.number` that `built` and `failure` belong to."""
    built: BuiltChildren | None = None
    failure: str = ""
    """Why the sealed state cannot be divided."""
    archived: Index | None = None
    """The index after which the node keeps the log for archives, if it does."""
    has_other_class: bool = False
    """Whether the `obstacle` is the node's class. A node reports that even without a replica, because it routes."""
    preparing: str = ""
    """How far the replica has divided its tables ahead of time, while an attempt should wait for that."""


PREPARING: Final = "nodes divide the tables ahead of the pause"
"""How `Split.problem` begins if it only reports progress."""


def replacing_split(splits: Iterable[Split], group: GroupId) -> Split | None:
    """Return the split that has started a group's children, or None if the group still has its keys."""
    return next((split for split in splits if split.seal_of(group) is not None), None)


def running_split(splits: Iterable[Split], name: str) -> Split | None:
    """Return the unfinished split of a state machine, if it has one."""
    return next((split for split in splits if split.name == name and not split.finished_at), None)
