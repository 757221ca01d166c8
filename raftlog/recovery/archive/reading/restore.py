"""Writes the states of a past moment as a backup, from which `raftlog restore` creates a cluster."""

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import xxhash

from raftlog.core.entry import EntryKind, create_entry
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, NOTHING, ClusterId, EntryId, GroupId, Micros
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.topology import machine_name_in
from raftlog.deploy import ForeignState
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.live_rows import without_table_files
from raftlog.machine.local_failure import LocalFailure, with_disk_remedy
from raftlog.machine.routing.division import NotDivisible
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.errors import NotArchived, ReplayFailed
from raftlog.recovery.archive.reading.consistent_cut import ConsistentCut
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.backup.format import Header
from raftlog.recovery.backup.splits import fit_to_list, has_lost_keys, required_entry, turn_into_child
from raftlog.recovery.backup.writer import BackupWriter, scratch_folder, write_state
from raftlog.server.machine_loader import BadMachine, load_listed_machine
from raftlog.storage.snapshots import SnapshotId
from raftlog.util.version import __version__


class _State(NamedTuple):
    state: Applier | ForeignState
    membership: MembershipAt


def write_cut(
    cut: ConsistentCut, file: Path, classes: Sequence[type[StateMachine]], *, replace: bool
) -> None:
    """Write the states of a consistent cut to a backup file.

    The same moment always gives the same snapshot ids, so that `raftlog init` accepts nodes that were restored
    separately.

    Raises:
        ReplayFailed: the class of a state machine that starts empty cannot be loaded, or a scratch file has failed.
        CannotWrite, DiskError: the file cannot be written.
    """
    for past in cut.pasts.values():
        past.cut_short()
    states = {group: _state_of(past, cut.listed) for group, past in cut.pasts.items()}
    states |= {listed.id: _initial_state(listed, classes) for listed in (*cut.empty, *cut.replaced)}
    times = [history.time_at(position) for history, position in cut.unopened.values()]
    time = max(times + [past.log_time for past in cut.pasts.values()])
    cluster = ClusterId(cut.pasts[META_GROUP].cluster)
    header = Header(
        cluster=cluster, taken_at=time, release=__version__, groups=tuple(sorted({*states, *cut.unopened}))
    )
    # Writing is async, and the caller's thread may already run an event loop, so use another thread.
    with BackupWriter(file, header, replace=replace) as writer, ThreadPoolExecutor(1) as executor:
        for group in header.groups:
            if group in states:
                executor.submit(asyncio.run, _write(writer, states[group], cut.listed, time)).result()
                continue
            with cut.open_at(*cut.unopened[group]) as past:
                past.cut_short()
                if past.history.group == group:
                    state = _state_of(past, cut.listed)
                else:
                    state = _State(ancestor := past.applier, past.membership)
                    _descend(ancestor, cut.listed, group)
                executor.submit(asyncio.run, _write(writer, state, cut.listed, time)).result()
        writer.commit()


def _state_of(past: Past[Any], listed: GroupList) -> _State:
    """Return a state as its own code has written it, unless the state must be or may have been changed here."""
    foreign = None if getattr(past.newest_class, "after_undo", "") else past.foreign_state()
    fits = foreign is not None and foreign.head.at.index >= required_entry(listed, foreign.head.group).index
    return _State(foreign if foreign is not None and fits else past.applier, past.membership)


def _descend(ancestor: Applier, listed: GroupList, group: GroupId) -> None:
    """Reduce an ancestor's state to the keys of a group."""
    line = [group, *listed.topology.ancestors(group)]
    try:
        for child in reversed(line[: line.index(ancestor.group)]):
            turn_into_child(ancestor, listed, child)
    except NotDivisible as error:
        raise ReplayFailed(str(error)) from error


def _initial_state(listed: ListedGroup, classes: Sequence[type[StateMachine]]) -> _State:
    named = [candidate for candidate in classes if candidate.name == listed.machine]
    try:
        machine_class = load_listed_machine(
            listed, dict(zip([machine_name_in(listed.name)], named, strict=False))
        )
    except BadMachine as error:
        raise ReplayFailed(f"{listed.name} begins empty, but its class cannot be loaded: {error}") from error
    return _State(
        Applier(machine_class, group=listed.id, versions=listed.membership.versions),
        MembershipAt(0, listed.membership),
    )


async def _write(writer: BackupWriter, state: _State, listed: GroupList, time: Micros) -> None:
    try:
        await _write_group(writer, state, listed, time)
    except LocalFailure as error:
        raise ReplayFailed(
            with_disk_remedy(error, ": check the disk and its free space, and try again")
        ) from error


async def _write_group(writer: BackupWriter, state: _State, listed: GroupList, time: Micros) -> None:
    if isinstance(applier := state.state, Applier):
        if applier.applied == NOTHING:  # nodes that join later need a snapshot, with the new members
            applier.apply(
                create_entry(group=applier.group, at=EntryId(1, 1), kind=EntryKind.NO_OP, log_time=time)
            )
        fit_to_list(applier, listed, time)
        view = applier.capture()
        head, pieces = view.head, without_table_files(applier.write_shared(view))
    else:
        head, pieces = applier.head, without_table_files(applier.pieces())
    if has_lost_keys(listed, head.group, head.seal):
        raise NotArchived(
            f"the archive has only a part of the split of {listed.name_of(head.group)}: run an archiver, or "
            "restore an earlier moment"
        )
    id = xxhash.xxh3_64_intdigest(msgspec.msgpack.encode((writer.header.cluster, head.group, head.digest)))
    with scratch_folder(writer.file) as folder:
        await write_state(
            writer,
            pieces,
            head.digest,
            folder=folder,
            id=SnapshotId(id or 1),
            group=head.group,
            meta=SnapshotMeta(head.at, state.membership, head.log_time),
        )
