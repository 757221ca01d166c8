"""A group's whole state as a value: captured for a snapshot (`StateView`) or rebuilt from one (`RestoredState`).

`Applier.capture` returns the former, and `Applier.install` accepts the latter.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

import xxhash

from raftlog.core.deployment import Deployment
from raftlog.core.digests import Origin
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import EntryId, GroupId, Index, Micros
from raftlog.core.versions import COMPOSES_STATE, Versions
from raftlog.machine.applying.atomic_access import removing_tables_on_error
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.builtin.sessions import SessionLimits
from raftlog.machine.builtin.tables import Tables, TablesView
from raftlog.machine.protocols import SharesFiles
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import ComposedState, detect_composed, part_for
from raftlog.machine.saving.stream_format import (
    WITH_FILES,
    Chunk,
    FailedMigration,
    SnapshotHead,
    SnapshotRefused,
    StreamReader,
)
from raftlog.machine.seal import Seal
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.util.text import describe_error

_CHANGE = struct.Struct("<QQQQ")


@dataclass(frozen=True, slots=True)
class StateView:
    """An immutable view of a group's state after one entry, which can be serialized while applying continues."""

    head: SnapshotHead
    tables: TablesView
    machine: object


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredState:
    """A state that was restored from a snapshot and is not in use yet."""

    tables: Tables
    machine: StateMachine
    at: EntryId
    log_time: Micros
    digest: int
    versions: Versions
    """The versions in force at the snapshot's last entry."""
    origin: Origin
    """The source hash of the code that runs now, and a hash of all earlier changes of the code."""
    clock_offset: Micros = 0
    """The sum of the gaps in log time between leaders."""
    failed_migration: FailedMigration | None = None
    missing: tuple[str, ...] = ()
    """Attributes and base classes that have their initial state, because an earlier release did not save them."""
    seal: Seal | None = None
    deployment: Deployment | None = None


def rebuild(
    chunks: Iterable[bytes | SharedFile],
    group: GroupId,
    class_versions: ClassVersions,
    limits: SessionLimits | None,
    check_head: Callable[[SnapshotHead], object] = lambda head: None,
) -> RestoredState:
    """Build a new state from a snapshot stream, without touching any existing state. `check_head` may raise.

    Raises:
        SnapshotRefused: the stream is damaged, belongs to another group or state machine, or has a newer version.
    """
    reader = StreamReader(chunks)
    head = reader.head()
    if head.group != group:
        raise SnapshotRefused(f"the snapshot is of group {head.group}, not of group {group}")
    check_head(head)
    tables = Tables(limits)
    sessions, name = tables.sessions, class_versions.name
    if tuple(name for name, _ in head.machines) != (sessions.name, name):
        stored_names = ", ".join(name for name, _ in head.machines)
        raise SnapshotRefused(f"the snapshot holds {stored_names}; this node runs {sessions.name}, {name}")
    # Restore into the class that wrote the snapshot. A migration happens at its own entry in the log, never here.
    class_version = head.machines[1][1]
    machine = class_versions.new_machine(class_version)
    if type(machine).version < class_version <= class_versions.version:
        raise SnapshotRefused(
            f"the snapshot holds version {class_version} of {name}, and the class has no predecessor of that version"
        )
    # The first section holds the built-in tables; the second holds the user's state machine.
    _restore_machine(sessions, head.machines[0][1], tables.restore(reader.parts()), sessions.restore)
    tables.groups.listed, tables.timers.left_out = head.groups or NO_GROUPS, head.left_out
    composed = False
    if head.format == WITH_FILES:
        if not isinstance(machine, SharesFiles):
            raise SnapshotRefused(f"{name} shares no files with snapshots, and this one has some")
        _restore_machine(machine, class_version, reader.parts_and_files(), machine.restore_shared)
    else:
        composed, parts = detect_composed(reader.parts())
        saves_itself = isinstance(machine, Machine) and machine._state is None
        _restore_machine(
            machine, class_version, part_for(machine.name, parts) if saves_itself else parts, machine.restore
        )
    # The checksum comes last, so nothing above may be used before this check passes.
    with removing_tables_on_error(machine):
        reader.end()
    versions = head.versions or Versions(command_version=class_version)
    missing: tuple[str, ...] = ()
    # For the sake of older releases, part of a composed state may be stored in the head. A snapshot written by such
    # a release lacks that part altogether.
    if isinstance(state := machine._state, ComposedState):
        if head.extension is not None:
            _restore_machine(machine, class_version, iter((head.extension,)), machine.restore)
        elif not composed and versions.level < COMPOSES_STATE:
            missing = state.extension_names
    origin = _origin_after(head.origin, class_versions.code, head.at.index)
    failed = head.failed_migration or class_versions.failed_migration(machine, versions.command_version)
    return RestoredState(
        tables=tables,
        machine=machine,
        at=head.at,
        log_time=head.log_time,
        digest=head.digest,
        versions=versions,
        origin=origin,
        clock_offset=head.left_out,
        failed_migration=failed,
        missing=missing,
        seal=head.seal,
        deployment=head.deployment,
    )


def _origin_after(previous: Origin, code: int, index: Index) -> Origin:
    """Return the record of which code produced a state, after `code` takes that state over at `index`."""
    if previous.code == code:
        return previous
    return Origin(code, xxhash.xxh3_64_intdigest(_CHANGE.pack(previous.lineage, previous.code, code, index)))


def _restore_machine(
    machine: StateMachine,
    version: int,
    parts: Iterator[Chunk],
    restore: Callable[[Iterator[Chunk], int], None],
) -> None:
    """Restore one state machine from its chunks. Raises SnapshotRefused if that fails or leaves chunks unread."""
    if version > (known_version := type(machine).version):
        raise SnapshotRefused(
            f"the snapshot holds version {version} of {machine.name}, this node runs {known_version}: upgrade it"
        )
    try:
        with removing_tables_on_error(machine):
            restore(parts, version)
    except (SnapshotRefused, MemoryError, OSError):
        raise
    except Exception as error:
        raise SnapshotRefused(
            f"{machine.name} could not restore its state: {describe_error(error)}"
        ) from error
    if unread := sum(1 for _ in parts):
        raise SnapshotRefused(f"{machine.name} left {unread} chunks of its state unread")
