"""`Lineage`: the parents, children and names that splits have given the groups of an archive."""

from collections.abc import Iterable

from raftlog.core.group_list import shard_name
from raftlog.core.ids import GroupId, Index
from raftlog.core.split import Split, layout_name


class Lineage:
    """The groups of the splits that have started children. Other groups are in none of the mappings."""

    def __init__(self, splits: Iterable[Split] = ()) -> None:
        """Index splits. Of several records of one split, the most advanced counts."""
        ordered = sorted(splits, key=lambda split: (split.first_child, len(split.seals)))
        self.splits = tuple({split.first_child: split for split in ordered if split.seals}.values())
        self.parents: dict[GroupId, GroupId] = {}
        self.seals: dict[GroupId, Index] = {}
        """The last index at which each replaced parent had its keys."""
        self.names: dict[GroupId, str] = {}
        """The newest names. They change when a split has started its last children."""
        self.layout_names: dict[GroupId, str] = {}
        """The names that never change, such as `carts~12.3`."""
        self.shards: dict[GroupId, int] = {}
        """The number of shards in each group's layout."""
        self.roots: dict[GroupId, GroupId] = {}
        """The first group of each group's state machine, before any split."""
        for split in self.splits:
            is_complete = split.next_parent is None
            for number, parent in enumerate(split.parents):
                self._add(split, parent, number, split.old_shards, owns_name=not is_complete)
            for parent, seal in zip(split.parents, split.seals, strict=False):
                self.seals[parent] = seal.index
                for number, child in split.children_of(parent).items():
                    self.parents[child] = parent
                    self._add(split, child, number, split.shards, owns_name=is_complete)

    def birth(self, group: GroupId) -> Index:
        """Return the index of a child's first snapshot, or 0 for any other group."""
        return self.seals[self.parents[group]] if group in self.parents else 0

    def ancestors(self, group: GroupId) -> list[GroupId]:
        """Return the groups that had a group's keys before, nearest first."""
        parent = self.parents.get(group)
        return [] if parent is None else [parent, *self.ancestors(parent)]

    def _add(self, split: Split, group: GroupId, shard: int, shards: int, *, owns_name: bool) -> None:
        def named(machine: str) -> str:
            return shard_name(machine, shard) if shards else machine

        self.layout_names[group] = named(layout_name(split.name, shards))
        self.names[group] = named(split.name) if owns_name else self.layout_names[group]
        self.shards[group] = shards or 1
        self.roots[group] = self.roots.get(split.first_parent, split.first_parent)
