"""Logged commands that an operator has marked as skipped (`raftlog skip`) because no node could apply them.

A node reads the list when it starts, and its appliers skip those commands. The log itself is not changed.

The file `skipped` is a checksummed file (see `checksummed_file`) with the magic "RAFTLSKP", format 1. Its format is
2 if it lists commands of groups other than 0, so that a release that would ignore those rejects the file.
"""

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from raftlog.core.entry import CommandId
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.storage.checksummed_file import load_checksummed, save_checksummed
from raftlog.storage.disk import Disk
from raftlog.storage.errors import LogDamaged, StorageRefused

FORMAT: Final = 1
WITH_GROUPS: Final = 2
FILE: Final = "skipped"

_MAGIC = b"RAFTLSKP"


Skipped: TypeAlias = Mapping[GroupId, Sequence[CommandId]] | Sequence[CommandId]
"""Command ids by group, or a plain sequence of command ids for group 0."""


class _Skipped(msgspec.Struct, frozen=True, omit_defaults=True):
    commands: tuple[CommandId, ...]
    """The skipped commands of group 0."""
    further: dict[GroupId, tuple[CommandId, ...]] = {}


def by_group(skipped: Skipped) -> dict[GroupId, tuple[CommandId, ...]]:
    """Return the skipped commands by group, in log order and without duplicates or empty groups."""
    per_group = skipped if isinstance(skipped, Mapping) else {META_GROUP: skipped}
    return {
        group: tuple(sorted(set(commands), key=lambda command: (command.entry, command.ordinal)))
        for group, commands in sorted(per_group.items())
        if commands
    }


async def load_all_skipped(disk: Disk) -> dict[GroupId, tuple[CommandId, ...]]:
    """Read the skipped commands of all groups. Usually there are none.

    Raises:
        StorageRefused: the file is corrupt or has an unsupported format version.
    """
    try:
        stored = await load_checksummed(disk, FILE, _MAGIC, _Skipped, FORMAT, WITH_GROUPS)
    except LogDamaged as error:
        raise StorageRefused(
            f"{error.damage}: remove the file, and skip the same commands as on the other nodes (`raftlog skip`)"
        ) from error
    return {} if stored is None else by_group({META_GROUP: stored.commands, **stored.further})


async def save_skipped(disk: Disk, commands: Skipped) -> None:
    """Replace the skipped commands of all groups. Raises DiskError if the write fails."""
    further = by_group(commands)
    first = further.pop(META_GROUP, ())
    content = _Skipped(first, further) if first or further else None
    await save_checksummed(disk, FILE, _MAGIC, WITH_GROUPS if further else FORMAT, content)
