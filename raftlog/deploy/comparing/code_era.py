"""Finds the part of a group's log and snapshots that belongs to the class with which a changed class is compared.

Earlier snapshots and commands would give false differences: they may lack a field whose default has changed since.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from raftlog.core.deployment import RELEASE, Code, Deployment, Switch, record_in
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replay.file_readers import read_entries, read_stream
from raftlog.node.results.expected_results import describe_changes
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
    heads = (StreamReader(read_stream(directory, snapshot)).head() for snapshot in snapshots)
    entries = (entry for stretch in stretches for entry in read_entries(directory, group, stretch))
    return era_of((head.deployment for head in heads if head.deployment is not None), entries)


def era_of(deployments: Iterable[Deployment], entries: Iterable[Entry]) -> CodeEra:
    """Return the last era of some snapshots' deployments, and of the switches in some entries."""
    codes: dict[Index, Code] = {}
    has_predecessor: set[Index] = set()
    for deployment in deployments:
        codes[deployment.since] = deployment.code
        if deployment.number > 1:
            has_predecessor.add(deployment.since)
    for entry in entries:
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


def why_environment_differs(code: Code, machine: type[StateMachine]) -> str:
    """Return why the sources of a code would not do here, next to the class `machine`, what they did; or ""."""
    ignored = {RELEASE, *code.per_host, *code.details.difference(environment_of(machine))}
    before = {name: value for name, value in code.environment or () if name not in ignored}
    now = {name: value for name, value in environment_of(machine).items() if name in before}
    return (
        ""
        if before == now
        else f"that class would run in another environment. {describe_changes(before, now)}"
    )
