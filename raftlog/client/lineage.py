"""`Lineage`, which keeps a subscriber's position valid when a group (the parent) is split into shards (its children).

Part i of a position with N parts stands for the keys of shard i of N, and its history names the group from which their
events are read. A parent that is not read to its seal yet fills the parts of all its children.
"""

from collections import Counter
from collections.abc import Sequence

from raftlog.core.ids import ClusterId, GroupId
from raftlog.core.split import replacing_split
from raftlog.core.topology import Group
from raftlog.machine.event import BEGINNING, Position, group_of_history, history_of
from raftlog.machine.routing.directory import MachineDirectory
from raftlog.machine.shard_key import shard_of_key


class Lineage:
    """The present and former groups of the state machine to which `group` belongs, according to a directory."""

    def __init__(self, cluster: ClusterId, directory: MachineDirectory, group: GroupId) -> None:
        self._cluster = cluster
        self.directory = directory
        own = directory.topology.find(group)
        family = [Group.of(group, "")] if own is None or own.is_attached else directory.topology.family(group)
        self._oldest = family[0]
        self.name, first, shards = family[0].machine_name, family[0].root, family[0].shards
        parts = [self._in_group(BEGINNING, first + shard) for shard in range(shards or 1)]
        self.beginning = Position.of_shards(parts) if shards else parts[0]
        """The position before the state machine's first event."""
        self.shards = {history_of(cluster, each.id): (each.shard, each.shards) for each in family}
        """By the history of each group that has started: its shard, and the number of shards in its layout or 0."""

    def locate(self, position: Position) -> Position | None:
        """Return a position that lacks a history with its history, or None if it could be in several shards."""
        if position == BEGINNING:
            return self.beginning
        if self.beginning.shards or (seal := self._oldest.seal) is None:
            return None
        # The children continue the parent's indexes, so an index up to the seal can only be the parent's.
        return position.in_history(self.beginning.history) if position <= Position(seal.index + 1) else None

    def contains(self, position: Position) -> bool:
        """Return whether all parts of a position are in groups of this state machine."""
        return all(part.history in self.shards for part in position.shards or [position])

    def is_whole(self, position: Position) -> bool:
        """Return whether a position has each of the state machine's keys in exactly one group."""
        if not self.contains(position):
            return False
        if not (parts := position.shards):
            return not self.shards[position.history][1]
        counts = Counter(part.history for part in parts)
        for number, part in enumerate(parts):
            shard, shards = self.shards[part.history]
            if (
                counts[part.history] * shards != len(parts)
                or number % shards != shard
                or part != parts[shard]
            ):
                return False
        return True

    def is_same_name(self, history: str, other: str) -> bool:
        """Return whether two groups have had the same name, such as `carts.1`, in different layouts."""
        own, theirs = self.shards.get(history), self.shards.get(other)
        return own is not None and theirs is not None and own[0] == theirs[0] and 0 not in (own[1], theirs[1])

    def combine(self, positions: Sequence[Position]) -> Position:
        """Return the position in all shards, given positions in groups that together have each key once."""
        size = max(self.shards[position.history][1] for position in positions)
        parts: dict[int, Position] = {}
        for position in positions:
            shard, shards = self.shards[position.history]
            parts |= dict.fromkeys(range(shard, size, shards or 1), position)
        if len(parts) < size:  # only the children of one named shard: no subscription starts there
            return Position.of_shards(positions)
        return Position.of_shards([parts[number] for number in range(size)]) if size else positions[0]

    def advance(self, position: Position, prefix: str) -> Position:
        """Replace each parent that is read up to its seal with the beginning of its children.

        A position in a single shard continues in the child that has the `{tag}` of `prefix`.
        """
        is_whole, advanced = self.is_whole(position), []
        for part in {part.history: part for part in position.shards or [position]}.values():
            group = group_of_history(part.history)
            split = replacing_split(self.directory.splits, group)
            if split is None or (seal := split.seal_of(group)) is None or part.index <= seal.index:
                advanced.append(part)
                continue
            # The parent's log goes on after the seal, and those indexes mean nothing in a child.
            birth, children = Position(seal.index + 1), split.children_of(group)
            if not is_whole:
                return self._in_group(birth, children[shard_of_key(prefix, split.shards)])
            advanced += [self._in_group(birth, child) for child in children.values()]
        return self.combine(advanced) if is_whole else position

    def _in_group(self, position: Position, group: int) -> Position:
        return position.in_history(history_of(self._cluster, GroupId(group)))


def knows_group(directory: MachineDirectory, group: GroupId) -> bool:
    """Return whether a directory lists a group, or has the split that replaced the group."""
    return directory.of_group(group) is not None or directory.topology.is_parent(group)
