"""The steps of a split. Each is a pure function from the group list to the next list, with the same `changes`."""

from collections.abc import Sequence
from operator import attrgetter

from msgspec.structs import replace

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, Micros, NodeId
from raftlog.core.placement import Placement
from raftlog.core.split import Birth, BuiltChildren, Split
from raftlog.core.topology import layout_name, shard_name


def begin(listed: GroupList, split: Split) -> GroupList:
    """Record a new split, and reserve the ids of its children."""
    assert split.first_child == listed.next_id, f"{split} does not begin at the next id, {listed.next_id}"
    return replace(
        listed,
        splits=(*listed.splits, split),
        next_id=listed.next_id + split.shards,
        cluster=split.cluster,
        cancelled_splits=tuple(row for row in listed.cancelled_splits if row[0] != split.name),
    )


def update(listed: GroupList, split: Split, **fields: object) -> GroupList:
    """Change fields of a split."""
    splits = (replace(each, **fields) if each == split else each for each in listed.splits)
    return replace(listed, splits=tuple(splits))


def cancel(listed: GroupList, split: Split, reason: str) -> GroupList:
    """Forget a split, so that the ids of its children count as removed."""
    assert not split.seals, f"children of {split.name} have started"
    return replace(
        listed,
        splits=tuple(each for each in listed.splits if each != split),
        cancelled_splits=(*listed.cancelled_splits, (split.name, reason)),
        unused_ids=(*listed.unused_ids, (split.first_child, split.first_child + split.shards)),
    )


def start_children(
    listed: GroupList, split: Split, built: BuiltChildren, builders: Sequence[NodeId], first_class: str
) -> GroupList:
    """List the children of the next parent. `first_class` is the name of group 0's class."""
    assert split.attempt is not None, f"the split of {split.name} has no attempt"
    parent = split.parents[len(split.seals)]
    membership = split.attempt.first_membership(built.versions, built.restored_at)
    old, children = listed.find(parent), []
    is_pinned = bool(old and old.placement and old.placement.pinned)
    for number, (shard, child) in enumerate(split.children_of(parent).items()):
        placement = Placement.on(
            membership.voters,
            replicas=old.placement.replicas if old and old.placement else split.replicas,
            leader=builders[number % len(builders)],
            epoch=listed.changes + 1,
        )
        children.append(
            ListedGroup(
                id=child,
                name=shard_name(layout_name(split.name, split.shards), shard),
                spec=split.spec,
                machine=first_class if old is None else old.machine,
                membership=membership,
                slot=0,
                by_name_only=old is not None and old.by_name_only,
                shard=shard,
                shards=split.shards,
                # Without the floor, nodes that lack the first snapshot could elect a leader with an empty state.
                placement=replace(placement, floor=built.seal, pinned=is_pinned),
                shard_rules=() if shard else split.shard_rules,
                birth=Birth(parent, built.seal, built.digests[number]),
                is_first=old is None or old.is_first,
            )
        )
    listed = update(listed, split, seals=(*split.seals, built.seal), attempt=None, problem="")
    return replace(listed, groups=tuple(sorted((*listed.groups, *children), key=attrgetter("id"))))


def finish(listed: GroupList, split: Split, now: Micros) -> GroupList:
    """Pass the state machine's name from the parents to the children."""
    assert split.next_parent is None, f"the children of group {split.next_parent} have not started"
    former = layout_name(split.name, split.old_shards)
    names = {split.name: former, layout_name(split.name, split.shards): split.name}

    def renamed(group: ListedGroup) -> ListedGroup:
        if (name := names.get(group.machine_name)) is None:
            return group
        return replace(group, name=shard_name(name, group.shard) if group.shards else name)

    return replace(
        update(listed, split, finished_at=max(now, 1), problem=""),
        groups=tuple(map(renamed, listed.groups)),
        first_name=former if split.first_parent == META_GROUP else listed.first_name,
    )


def repair_names(listed: GroupList) -> GroupList:
    """Restore the numbers in the names of attached groups, which a stored list may lack after a split."""
    groups = (
        replace(group, name=shard_name(group.machine_name, group.shard)) if group.is_attached else group
        for group in listed.groups
    )
    return replace(listed, groups=tuple(groups))


def remove_parents(listed: GroupList, split: Split) -> GroupList:
    """Remove the parents of a finished split, with their events. Group 0 stays."""
    assert split.finished_at, f"the split of {split.name} is running"
    return listed.without(set(split.parents))
