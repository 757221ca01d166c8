"""A node's copy of the cluster's list of groups: which groups its log may hold, and which have ended.

The file `groups` is a checksummed file (see `checksummed_file`) with the magic "RAFTLGRP", format 1. It is written
before the log has any record of a new group, and is never replaced by an older list. As a result, a node knows its
groups before it has applied anything, a repair cannot overlook a group, and replaying group 0 does not revive a
group that has ended. A list with placements has format 2.
A list with splits or attached groups has format 3.
"""

from typing import Final

from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.storage.checksummed_file import load_checksummed, save_checksummed
from raftlog.storage.disk import Disk

FORMAT: Final = 1
_WITH_PLACEMENT: Final = 2
_WITH_SPLITS: Final = 3
FILE: Final = "groups"

_MAGIC = b"RAFTLGRP"


async def load_group_list(disk: Disk) -> GroupList:
    """Read the list of groups. The list is empty if the cluster has only ever had group 0.

    Raises:
        LogDamaged: the file is corrupt.
        StorageRefused: the file has an unsupported format version.
    """
    return (
        await load_checksummed(disk, FILE, _MAGIC, GroupList, FORMAT, _WITH_PLACEMENT, _WITH_SPLITS)
        or NO_GROUPS
    )


async def save_group_list(disk: Disk, listed: GroupList) -> None:
    """Atomically replace the stored list of groups. Raises DiskError if the write fails."""
    version = (
        _WITH_SPLITS if listed.has_derived_groups else FORMAT if listed.cluster is None else _WITH_PLACEMENT
    )
    await save_checksummed(disk, FILE, _MAGIC, version, listed)
