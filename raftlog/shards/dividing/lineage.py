"""Replays a shard that a split has created from index 1 on, so that all checks of a log work across splits.

A *lineage* is a parent's entries up to its seal, followed by the entries of one child.
"""

from collections.abc import Sequence

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind
from raftlog.core.split import Split
from raftlog.machine.applying.applier import Applier
from raftlog.shards.dividing.children import Division


def join_lineage(parent: Sequence[Entry], split: Split, child: Sequence[Entry]) -> list[Entry]:
    """Return a child's lineage, given its parent's lineage up to the seal.

    The child's first entry gets the split as its payload, so that every prefix of the list can be replayed on its own,
    also in another process. The entry keeps its checksum, from which the digests are computed.
    """
    if not child:
        return list(parent)
    assert child[0].kind is EntryKind.NO_OP, f"a child's first leader has begun with {child[0]}"
    return [*parent, msgspec.structs.replace(child[0], payload=msgspec.msgpack.encode(split)), *child[1:]]


class LineageApplier(Applier):
    """An applier that divides its state, and becomes the child, when it reaches the first entry of a child."""

    def begin(self, entry: Entry, commands: Sequence[Command] | None = None) -> None:
        if entry.group != self.group:
            split = msgspec.msgpack.decode(entry.payload, type=Split)
            division = Division(split.children_of(self.group), split.shards)
            children = division.of_snapshot(self, list(self.write(self.capture())))
            pieces = next(child.pieces for child in children if child.group == entry.group)
            super().__init__(self.class_versions.make, group=entry.group, checks_code=False)
            self.restore(pieces)
        super().begin(entry, commands)
