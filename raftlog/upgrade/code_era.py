"""Finds the part of a group's log and snapshots that belongs to the class with which a changed class is compared.

Earlier snapshots and commands would give false differences: they may lack a field whose default has changed since.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.ids import GroupId, Index
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.node.replay.file_readers import read_entries, read_stream
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.snapshots import Manifest


class CodeEra(NamedTuple):
    """The newest code that a node's files name, and since when its sources have run."""

    code: Code | None = None
    """None if the files name no code."""
    since: Index = 0
    """The index of the switch from other sources; 0 if there is none."""


def last_era(
    directory: Path, group: GroupId, snapshots: Sequence[Manifest], stretches: Iterable[Stretch]
) -> CodeEra:
    """Read the switches in the heads of some snapshots, and in some entries.

    Raises:
        UnusableFile, SnapshotRefused, OSError: a file cannot be read.
    """
    codes: dict[Index, Code] = {}
    has_predecessor: set[Index] = set()
    for snapshot in snapshots:
        if (deployment := StreamReader(read_stream(directory, snapshot)).head().deployment) is not None:
            codes[deployment.since] = deployment.code
            if deployment.number > 1:
                has_predecessor.add(deployment.since)
    for stretch in stretches:
        for entry in read_entries(directory, group, stretch):
            if isinstance(switch := record_in(entry), Switch):
                codes[entry.index] = switch.code
                if switch.marked is not None:
                    has_predecessor.add(entry.index)
    if not codes:
        return CodeEra()
    *earlier, since = sorted(codes)
    code = codes[since]
    # A switch that only changes a library or the release's name does not end an era.
    for index in reversed(earlier):
        if not has_sources_of(code, codes[index]):
            return CodeEra(code, since)
        since = index
    return CodeEra(code, since if since in has_predecessor else 0)


def has_sources_of(code: Code, in_force: Code) -> bool:
    """Return whether a code may run the entries of another, whatever libraries and files each has."""
    return msgspec.structs.replace(code, environment=None).may_run(in_force)
