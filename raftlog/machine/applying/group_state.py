"""A group's whole state as a value: captured for a snapshot (`StateView`) or rebuilt from one (`RestoredState`).

`Applier.capture` returns the former, and `Applier.install` accepts the latter. The functions convert between these
values and snapshot streams.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import cast

import msgspec
import xxhash

from raftlog.core.deployment import Code, Deployment
from raftlog.core.digests import Origin
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import NOTHING, EntryId, GroupId, Index, Micros
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, Versions
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.builtin.sessions import SessionLimits
from raftlog.machine.builtin.tables import Tables, TablesView
from raftlog.machine.guards.isolation import Isolation
from raftlog.machine.optional.protocols import SharesFiles
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import ComposedState, detect_composed, detect_tables, part_for
from raftlog.machine.saving.stream_format import (
    WITH_FILES,
    FailedMigration,
    SnapshotHead,
    SnapshotRefused,
    StreamReader,
    write_stream,
)
from raftlog.machine.seal import Seal
from raftlog.machine.state_kinds import access_to, prepare_calls, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking.value_tree import fill_defaults
from raftlog.machine.typed_machine import Machine
from raftlog.past.levels import RELEASE_0_1, RELEASE_0_2, RELEASE_0_6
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
    """Attributes and base classes that have their initial state, because the snapshot lacks them."""
    seal: Seal | None = None
    deployment: Deployment | None = None


def initial_state(
    class_versions: ClassVersions, versions: Versions, limits: SessionLimits | None
) -> RestoredState:
    """Return the state before the first entry."""
    return RestoredState(
        machine=class_versions.new_machine(versions.command_version, versions.level),
        tables=Tables(limits),
        at=NOTHING,
        log_time=0,
        digest=0,
        versions=versions,
        origin=Origin(class_versions.code),
    )


def write_state(
    view: StateView, tables: Tables, machine: StateMachine, isolation: Isolation
) -> Iterator[bytes]:
    """Serialize a view of these tables and this state machine as a snapshot stream."""
    state, versions = machine._state, view.head.versions
    if isinstance(state, ComposedState) and versions is not None and versions.level < RELEASE_0_2:
        return isolation.iterate(_write_split(view, tables, state))
    return write_stream(
        view.head, (tables.write(view.tables), isolation.iterate(machine.write(view.machine)))
    )


def _write_split(view: StateView, tables: Tables, state: ComposedState) -> Iterator[bytes]:
    """Write a stream that members of earlier releases can read too."""
    chunks, extension = state.split(cast("dict[str, object]", view.machine))
    head = msgspec.structs.replace(view.head, extension=extension)
    yield from write_stream(head, (tables.write(view.tables), chunks))


def write_with_files(
    view: StateView, tables: Tables, machine: StateMachine, isolation: Isolation
) -> Iterator[bytes | SharedFile]:
    """Serialize a view with references to the files that the state machine shares, if all members can read that."""
    level, pieces = 0 if view.head.versions is None else view.head.versions.level, None
    if level >= RELEASE_0_1 and isinstance(machine, SharesFiles):
        pieces = machine.write_shared(view.machine)
    elif level >= RELEASE_0_6:
        pieces = access_to(machine).pieces_with_files(view.machine)
    if pieces is None:
        return write_state(view, tables, machine, isolation)
    head = msgspec.structs.replace(view.head, format=WITH_FILES)
    return write_stream(head, (tables.write(view.tables), isolation.iterate(pieces)))


def rebuild(
    chunks: Iterable[bytes | SharedFile],
    group: GroupId,
    class_versions: ClassVersions,
    limits: SessionLimits | None,
    check_head: Callable[[SnapshotHead], object] = lambda head: None,
    may_run: Callable[[Code], bool] = lambda code: True,
    is_own: Callable[[Code], bool] = lambda code: False,
) -> RestoredState:
    """Build a new state from a snapshot stream, without touching any existing state. `check_head` may raise.

    `may_run` says whether the class may run a code's entries. A snapshot of other code gets the repairs of its
    takeover. `is_own` says whether a code is known to be that of the class, so that its rows need no conversion.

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
    versions = head.versions or Versions(command_version=class_version)
    machine = class_versions.new_machine(class_version, versions.level)
    if type(machine).version < class_version <= class_versions.version:
        raise SnapshotRefused(
            f"the snapshot holds version {class_version} of {name}, and the class has no predecessor of that version"
        )
    # The first section holds the built-in tables; the second holds the user's state machine.
    _restore_machine(sessions, head.machines[0][1], tables.restore(reader.parts()), sessions.restore)
    tables.groups.listed, tables.timers.left_out = head.groups or NO_GROUPS, head.left_out
    composed = False
    if head.format == WITH_FILES:
        has_tables, pieces = detect_tables(reader.parts_and_files())
        if has_tables and machine._state is not None and machine._state.by_name:
            if head.deployment is not None and is_own(head.deployment.code):
                access_to(machine).expect_own_snapshot()
            _restore_machine(machine, class_version, cast("Iterator[bytes]", pieces), machine.restore)
        elif has_tables:  # only a test's wrapper, or a class that saves itself, gets here
            from raftlog.machine.atomic.table_stream import with_only_live_rows

            _restore_machine(machine, class_version, with_only_live_rows(pieces), machine.restore)
        elif isinstance(machine, SharesFiles):
            _restore_machine(machine, class_version, pieces, machine.restore_shared)
        else:
            raise SnapshotRefused(f"{name} shares no files with snapshots, and this one has some")
    else:
        composed, parts = detect_composed(reader.parts())
        saves_itself = isinstance(machine, Machine) and machine._state is None
        restore: Callable[[Iterator[bytes], int], None] = machine.restore
        if head.deployment is not None and not may_run(head.deployment.code):
            has_tables, parts = detect_tables(parts)
            if machine._state is not None and (machine._state.by_name or composed) and not has_tables:
                from raftlog.machine.stored_values.mistyped_values import restore_repairing

                restore = partial(restore_repairing, machine, head.deployment.names, class_versions.newest)
        _restore_machine(
            machine, class_version, part_for(machine.name, parts) if saves_itself else parts, restore
        )
    # The checksum comes last, so nothing above may be used before this check passes.
    with access_to(machine).releasing_on_error():
        reader.end()
    missing: tuple[str, ...] = ()
    # For the sake of older releases, part of a composed state may be stored in the head. A snapshot written by such
    # a release lacks that part altogether.
    if isinstance(state := machine._state, ComposedState):
        if head.extension is not None:
            _restore_machine(machine, class_version, iter((head.extension,)), machine.restore)
        elif not composed and versions.level < RELEASE_0_2:
            missing = state.extension_names
    # As in a takeover, a field that other code lacked gets its present default for good.
    is_foreign = head.deployment is not None and not is_own(head.deployment.code)
    if is_foreign and versions.level >= COMMANDS_ARE_ATOMIC and state is not None:
        inner = unwrapped_machine(machine)
        fill_defaults([getattr(inner, name, None) for name in state.names if name not in state.table_names])
    prepare_calls(machine, only_restored=True)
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


def _restore_machine[Chunk: (bytes, bytes | SharedFile)](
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
        with access_to(machine).releasing_on_error():
            restore(parts, version)
    except SnapshotRefused, MemoryError, OSError:
        raise
    except Exception as error:
        raise SnapshotRefused(
            f"{machine.name} could not restore its state: {describe_error(error)}"
        ) from error
    if unread := sum(1 for _ in parts):
        raise SnapshotRefused(f"{machine.name} left {unread} chunks of its state unread")
