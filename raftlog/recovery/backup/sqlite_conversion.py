"""Converts between backups of an `SqlMachine` and SQLite files (`raftlog backup export` and `import`)."""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import msgspec

from raftlog.core.entry import EntryKind, create_entry
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import META_GROUP, ClusterId, EntryId, GroupId, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.topology import Topology
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.routing.naming import stored_topology
from raftlog.machine.saving.stream_format import SnapshotRefused, StreamReader
from raftlog.recovery.backup.format import BackupRefused, Header
from raftlog.recovery.backup.reader import BackupReader
from raftlog.recovery.backup.writer import (
    PROVISIONAL_SUFFIX,
    BackupWriter,
    CannotWrite,
    scratch_folder,
    write_state,
)
from raftlog.sql import SqlMachine
from raftlog.storage.local_disk import sync_directory
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.util.clock import Clock
from raftlog.util.files.fsync import sync_file
from raftlog.util.files.private_files import private_opener
from raftlog.util.version import __version__

_FIRST = EntryId(1, 1)
_MAGIC = b"SQLite format 3\0"
_PIECE = 1 << 20


class NoDatabase(Exception):
    """The file to import is not an SQLite database, or the state machine cannot start from it. The message says why."""


def export_database(backup: Path, file: Path, machine: str = "") -> int:
    """Atomically write the database in a backup to a new SQLite file, and return the file's size.

    `machine` names the state machine to export. If it is empty, exactly one state machine must have a database.

    Raises:
        BackupRefused: the input is not a backup, or has no matching `SqlMachine`, or several.
        BackupDamaged: the backup is corrupt.
        CannotWrite: the SQLite file exists, or cannot be written.
    """
    topology, chosen = Topology(), dict[GroupId, str]()
    databases: list[str] = []
    with backup.open("rb") as source, _new_file(file) as target:
        for manifest, parts in BackupReader(source, str(backup)).groups():
            try:
                stream = StreamReader(parts)
                head = stream.head()
                if not topology.groups:  # group 0 comes first
                    topology = stored_topology(head.groups or NO_GROUPS, head.machines[-1][0])
                    groups = (
                        topology.logs(machine)
                        if machine
                        else [each for each in topology.groups if each.serves]
                    )
                    chosen = {group.id: group.name for group in groups}
                if manifest.group in chosen and (database := _database(stream)) is not None:
                    databases.append(chosen[manifest.group])
                    if len(databases) == 1:
                        target.writelines(database)
                        stream.end()
            except SnapshotRefused as error:
                raise BackupRefused(f"the state in {backup} cannot be read: {error}") from error
            for _ in parts:
                pass
        if len(databases) != 1:
            raise BackupRefused(_why_not_exported(backup, machine, topology, databases))
        return target.tell()


def _database(stream: StreamReader) -> Iterator[bytes] | None:
    """Return the SQLite file in a snapshot stream whose head was read, or None if the state has no database."""
    for _ in stream.parts():  # the sessions
        pass
    chunks = stream.parts()
    try:
        next(chunks, None)  # the state machine's own metadata, which precedes the database
        first = next(chunks, b"")
    except SnapshotRefused:  # the state consists of shared files, so it is not an SQLite database
        return None
    return _prepend(first, chunks) if first.startswith(_MAGIC) else None


def _why_not_exported(backup: Path, machine: str, topology: Topology, databases: Sequence[str]) -> str:
    """Explain why a backup does not have exactly one database to export."""
    if databases:
        return f"{backup} has several databases: name one of {', '.join(databases)} with --machine"
    names = [group.name for group in topology.groups if group.serves]
    if machine and not topology.named(machine):
        return f"{backup} has no state machine {machine!r}; it has: {', '.join(names)}"
    if len(names) == 1:
        kind = topology.groups[0].class_name
        return f"{backup} is a backup of the state machine {kind}, which keeps no SQLite database"
    return f"{backup} has no SQLite database in {machine or ', '.join(names)}"


async def import_database(file: Path, machine: type[SqlMachine], backup: Path, *, clock: Clock) -> Manifest:
    """Write a backup in which an SQLite file is the state machine's initial state. The SQLite file is only read.

    The state machine's migrations run from the file's `user_version` on. The import temporarily needs three times
    the database's size next to the backup.

    Raises:
        NoDatabase: the state machine cannot start from the file.
        CannotWrite: the backup exists, or cannot be written.
    """
    cluster = ClusterId(clock.entropy())
    header = Header(cluster=cluster, taken_at=clock.wall(), release=__version__, groups=(META_GROUP,))
    with BackupWriter(backup, header) as writer, scratch_folder(backup) as folder:
        versions = Versions(LEVEL, machine.version)
        applier = Applier(machine, folder=folder, versions=versions)
        applier.apply(
            create_entry(group=META_GROUP, at=_FIRST, kind=EntryKind.NO_OP, log_time=header.taken_at)
        )
        assert isinstance(applier.machine, SqlMachine), f"{machine} did not create an SqlMachine"
        try:
            _load_database(applier.machine, file, folder, header.taken_at)
        except sqlite3.Error as error:
            raise NoDatabase(f"{machine.name} cannot begin with {file}: {error}") from error
        node = Member(NodeId(1), file.name, "sqlite:1", "sqlite:1")
        membership = Membership(voters=(node.id,), members=(node,), versions=versions)
        manifest = await write_state(
            writer,
            applier.write(applier.capture()),
            applier.digest,
            folder=folder / "parts",
            id=SnapshotId(clock.entropy()),
            group=META_GROUP,
            meta=SnapshotMeta(applier.applied, MembershipAt(0, membership), applier.log_time),
        )
        writer.commit()
    return manifest


def _load_database(machine: SqlMachine, file: Path, folder: Path, now: int) -> None:
    """Copy and check an SQLite file, load the copy into the state machine, and run the migrations."""
    copy = folder / "copy.db"
    with (
        closing(sqlite3.Connection(f"{file.absolute().as_uri()}?mode=ro", uri=True)) as source,
        closing(sqlite3.Connection(copy)) as target,
    ):
        source.backup(target)
        (verdict,) = target.execute("pragma quick_check(1)").fetchone()
        with file.open("rb") as original:
            verdict = machine.db.why_truncated(original.read(100), file.stat().st_size) or verdict
        if verdict != "ok":
            raise NoDatabase(f"{file} is damaged: {verdict}")
        target.execute("pragma journal_mode = delete")
    with copy.open("rb") as content:
        pieces = iter(lambda: content.read(_PIECE), b"")
        machine.restore(_prepend(msgspec.msgpack.encode([1, now]), pieces), machine.version)
    copy.unlink()
    machine.reach_version(machine.version)


@contextmanager
def _new_file(file: Path) -> Iterator[BinaryIO]:
    """Open a temporary file, and give it the name `file` once the block has succeeded and the data is durable."""
    temporary = file.with_name(file.name + PROVISIONAL_SUFFIX)
    try:
        if file.exists():
            raise CannotWrite(f"{file} exists: give another name")
        temporary.unlink(missing_ok=True)  # a leftover would keep its permissions
        with open(temporary, "xb", opener=private_opener) as target:
            yield target
            target.flush()
            sync_file(target.fileno())
        os.link(temporary, file)  # unlike a rename, it replaces nothing
        temporary.unlink()
        sync_directory(file.parent)
    except OSError as error:
        raise CannotWrite(f"{file} cannot be written: {error.strerror}") from error
    finally:
        with suppress(OSError):
            temporary.unlink()


def _prepend(first: bytes, rest: Iterator[bytes]) -> Iterator[bytes]:
    yield first
    yield from rest
