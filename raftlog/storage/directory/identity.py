"""The identity file, which records the node, cluster and state machine that a data directory belongs to.

The module also checks that a directory for a new node holds no files of another program. A node runs that check
when it starts, and `raftlog restore` runs it before writing. Both warn about data directories inside each other.
"""

import contextlib
import os
import struct
from pathlib import Path

import msgspec
import xxhash

from raftlog.core.ids import ClusterId, NodeId
from raftlog.storage.atomic_write import TEMPORARY, write_file
from raftlog.storage.disk import SECTOR, Disk, DiskFull
from raftlog.storage.errors import DAMAGE_ADVICE, Damage, LogDamaged, StorageRefused
from raftlog.storage.failpoints import at_step, with_failpoints
from raftlog.storage.local_disk import IDENTITY, LOCK
from raftlog.storage.segments.format import FORMAT, segment_name, segment_sequence
from raftlog.storage.segments.segment import read_header, remove_unfinished, segment_sequences
from raftlog.util.clock import Clock
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.files.stray_files import list_folder

FILE = IDENTITY
RESTORING = "restoring"
"""The name of the marker file that exists while a restore is incomplete (see `restored`)."""
INTERRUPTED_RESTORE = (
    "a restore into this directory was cut short: empty the directory and run `raftlog restore` again"
)

_JOINING, _NEW = 1, 2
_MAGIC = b"RAFTLOID"
_LAYOUT = struct.Struct("<8sIIQQ")
_LENGTH = struct.Struct("<H")
_CHECKSUM = struct.Struct("<Q")

MAX_NAME_BYTES = SECTOR - _LAYOUT.size - _LENGTH.size - _CHECKSUM.size
"""The max length of a state machine's name: 470 bytes of UTF-8."""


class DirectoryIdentity(msgspec.Struct, frozen=True):
    """The node and the cluster of a data directory, and the state machine that applies its log.

    The file is one sector (sizes in bytes): magic "RAFTLOID" 8, format version 4, flags 4 (1: joining, 2: new), node id
    8, cluster id 8 (0 if uninitialised), length of the state machine's name 2, the name, zeros, xxh3-64 of the
    preceding 504 bytes 8.

    The state machine's name is stored here and not in the log because it concerns only this node: the class that
    the process starts with is checked against the class that applied the log before.

    `machine` and `joining` are optional within format 1. Releases that do not know them ignore them and write
    zeros, which read as "unknown" and False. The next start that knows its state machine records the name again.
    Releases that know only `joining` take any flag for it, and clear the flags once they see that the node is a member.
    """

    node: NodeId
    cluster: ClusterId | None
    """None in a fresh directory, whose node waits for `raftlog init` and neither votes nor acknowledges."""
    machine: str = ""
    """The name of the state machine that applies the log, at most `MAX_NAME_BYTES` long. Empty if unknown."""
    joining: bool = False
    """Whether the node is joining a running cluster and no committed membership in its log has named it yet.

    Without this flag, a joining node and a removed node would look alike once the log begins after a snapshot.
    """
    is_new: bool = False
    """Whether the node has joined a running cluster, or is joining, and has never been ready."""

    def encode(self) -> bytes:
        """Encode the identity as one sector."""
        body = _LAYOUT.pack(
            _MAGIC, FORMAT, _JOINING * self.joining | _NEW * self.is_new, self.node, self.cluster or 0
        )
        name = self.machine.encode()
        assert len(name) <= MAX_NAME_BYTES, f"a state machine's name of {len(name)} bytes"
        body += _LENGTH.pack(len(name)) + name
        body += bytes(SECTOR - _CHECKSUM.size - len(body))
        return body + _CHECKSUM.pack(xxhash.xxh3_64_intdigest(body))


async def load_or_create(disk: Disk, clock: Clock, *, failpoints: Failpoints = INERT) -> DirectoryIdentity:
    """Load the directory's identity, or create that of a new, uninitialised node if the directory is empty.

    Also removes temporary files and completes an initialisation that a crash interrupted.

    Raises:
        StorageRefused: the directory has lost its identity file or its log, has an unsupported format version, or
            holds an interrupted restore.
        LogDamaged: the identity file is corrupt.
        DiskError: a disk operation failed.
    """
    disk = with_failpoints(disk, failpoints)
    if RESTORING in await disk.names():
        raise StorageRefused(INTERRUPTED_RESTORE)
    identity = await load_identity(disk)
    await remove_unfinished(disk)
    segments = await segment_sequences(disk)
    if identity is None:
        if segments:
            raise StorageRefused(
                f"the directory holds a log ({segment_name(segments[0])}) but no identity file: "
                f"put '{FILE}' back, or go on without this node"
            )
        identity = DirectoryIdentity(NodeId(clock.entropy()), None)
        await save_identity(disk, identity)
    elif identity.cluster is None and segments:
        header = await read_header(disk, segments[0])
        if header.node == identity.node:
            # The node crashed during initialisation, after the first segment was written. The segment is
            # authoritative, and the identity file only repeats its cluster id.
            identity = msgspec.structs.replace(identity, cluster=header.cluster)
            await _save_if_there_is_space(disk, identity)
    elif identity.cluster is not None and not segments:
        raise StorageRefused(
            f"node {identity.node:016x} is a member of cluster {identity.cluster:016x} but its log is gone: "
            f"votes it gave may be forgotten; {DAMAGE_ADVICE}"
        )
    return identity


async def load_identity(disk: Disk) -> DirectoryIdentity | None:
    """Read the identity file without changing anything. Return None if the file does not exist.

    Raises:
        LogDamaged: the file is corrupt.
        StorageRefused: the file has an unsupported format version.
    """
    if FILE not in await disk.names():
        return None
    sector = await disk.read(FILE, 0, SECTOR)
    if len(sector) < SECTOR:
        raise LogDamaged(Damage(FILE, len(sector), f"the file is cut off after {len(sector)} bytes"))
    (checksum,) = _CHECKSUM.unpack_from(sector, SECTOR - _CHECKSUM.size)
    if sector[:8] != _MAGIC or checksum != xxhash.xxh3_64_intdigest(sector[: SECTOR - _CHECKSUM.size]):
        raise LogDamaged(Damage(FILE, 0, "the identity is unreadable"))
    _, version, flags, node, cluster = _LAYOUT.unpack_from(sector)
    if version != FORMAT:
        raise StorageRefused(
            f"{FILE} has format version {version}, this program reads {FORMAT}: use the release that wrote it"
        )
    (length,) = _LENGTH.unpack_from(sector, _LAYOUT.size)
    start = _LAYOUT.size + _LENGTH.size
    if length > MAX_NAME_BYTES:
        raise LogDamaged(Damage(FILE, _LAYOUT.size, f"a state machine's name cannot have {length} bytes"))
    machine = sector[start : start + length].decode(errors="replace")
    return DirectoryIdentity(
        NodeId(node),
        ClusterId(cluster) if cluster else None,
        machine,
        bool(flags & _JOINING),
        bool(flags & _NEW),
    )


async def check_machine_name(disk: Disk, identity: DirectoryIdentity, machine: str) -> DirectoryIdentity:
    """Check that `machine` names the state machine that has applied this log so far, or record the name if unknown.

    A different class would misread the logged commands on this replica alone: unknown commands would fail, and
    commands of the same name would mean something else.

    Raises:
        StorageRefused: a different state machine has applied the log. Nothing was changed.
        DiskError: the name could not be saved. The directory is unchanged.
    """
    if identity.machine == machine:
        return identity
    if identity.machine:
        raise StorageRefused(
            f"the log in this directory was applied by the state machine {identity.machine!r}, and this "
            f"node was started with {machine!r}: start it with the original class, or name another "
            "directory (a class that was only renamed keeps its old name with `name = "
            f"{identity.machine!r}`)"
        )
    identity = msgspec.structs.replace(identity, machine=machine)
    await _save_if_there_is_space(disk, identity)
    return identity


async def record_joined(
    disk: Disk, identity: DirectoryIdentity, *, is_ready: bool = False
) -> DirectoryIdentity:
    """Clear the `joining` flag on disk, and `is_new` too if the node `is_ready`. Return the new identity.

    A full disk is ignored, because a later start finds out again that the node is a member.

    Raises:
        DiskError: the identity could not be saved. The directory is unchanged.
    """
    identity = msgspec.structs.replace(identity, joining=False, is_new=identity.is_new and not is_ready)
    await _save_if_there_is_space(disk, identity)
    return identity


async def _save_if_there_is_space(disk: Disk, identity: DirectoryIdentity) -> None:
    """Save the identity, ignoring a full disk. Only for changes that the next start can derive again."""
    with contextlib.suppress(DiskFull):
        await save_identity(disk, identity)


async def save_identity(disk: Disk, identity: DirectoryIdentity) -> None:
    """Atomically replace the identity file."""
    await write_file(at_step(disk, "identity"), FILE, [identity.encode()])


async def has_log(disk: Disk) -> bool:
    """Return whether the directory holds a log segment."""
    return any(segment_sequence(name) is not None for name in await disk.names())


_MAX_LISTED = 3
_MAX_SEARCHED = 200
"""The max subfolders of one folder that are searched for data directories, so that a start stays quick."""


def directory_contents(directory: Path) -> list[str]:
    """Return the sorted names of a directory's files and folders, except `lock` and stray files.

    The list is empty if the directory does not exist.
    """
    return [path.name for path in list_folder(directory) if path.name != LOCK] if directory.is_dir() else []


def reject_foreign_files(directory: Path) -> None:
    """Check that a directory is missing, empty or already a node's data directory.

    Raises:
        StorageRefused: the directory holds unrelated files. Nothing was written.
    """
    try:
        names = directory_contents(directory)
    except OSError:
        return  # opening the directory will report the error
    if any(name in (FILE, RESTORING) or segment_sequence(name) is not None for name in names):
        return
    if others := [name for name in names if name != FILE + TEMPORARY]:
        inner = _data_directories_in(directory)
        advice = f"name a node's own directory, such as {inner[0]}, or" if inner else "name"
        raise StorageRefused(
            f"{directory} holds other files ({_listed(others)}) and is not a node's data directory: "
            f"{advice} a directory that is empty or missing"
        )


def nesting_warning(directory: Path) -> str | None:
    """Return a warning if a directory, which may be missing, lies inside a node's data directory; otherwise None.

    That is usually a relative path repeated from within the directory. It works, so earlier setups must still start.
    """
    real = Path(os.path.realpath(directory))
    if (outer := next(filter(_is_data_directory, real.parents), None)) is None:
        return None
    return (
        f"{real} is inside {outer}, the data directory of another node, and is lost when that node is wiped or "
        "cleans up its own folders: if you meant that node, name its directory; otherwise move this one elsewhere"
    )


def nested_nodes_warning(directory: Path) -> str | None:
    """Return a warning if a node's data directory contains those of other nodes; otherwise None."""
    if not (inner := _data_directories_in(directory)):
        return None
    return (
        f"{directory} contains the data directories of other nodes ({_listed(list(map(str, inner)))}), which are "
        "lost when this node is wiped: stop those nodes, and move their directories elsewhere"
    )


def _data_directories_in(directory: Path, depth: int = 2) -> list[Path]:
    """Return the data directories among the real subfolders. Two levels reach the nodes of a local cluster."""
    try:
        with os.scandir(directory) as entries:
            folders = sorted(Path(entry) for entry in entries if entry.is_dir(follow_symlinks=False))
    except OSError:
        return []
    found = []
    for folder in folders[:_MAX_SEARCHED]:
        if _is_data_directory(folder):
            found.append(folder)
        elif depth > 1:
            found += _data_directories_in(folder, depth - 1)
    return found


def _is_data_directory(directory: Path) -> bool:
    """Return whether a directory has an identity file. Other programs use that name too, so check the content."""
    try:
        if not (directory / FILE).is_file():  # opening a pipe would block
            return False
        with (directory / FILE).open("rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError:
        return False


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_MAX_LISTED]) + (", ..." if len(names) > _MAX_LISTED else "")
