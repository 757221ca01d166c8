"""The stream format of a snapshot's state: frames that may be cut into pieces of any size, and a checksum at the end.

    frame     kind (u8), length (u32 little-endian), payload
    HEAD      MessagePack [magic, format, group, term, index, log_time, digest, [[name, version], ...],
              [level, command version], [code, lineage], left_out, failed migration, list of groups, extension, seal,
              deployment]; the last is left out until the log has named its code
    PART      a chunk of the first machine, in the order of the head's list
    NEXT      empty: the parts of the next machine follow
    END       xxh3-64 (u64 little-endian) of every byte before this frame
    FILE      a chunk that is a file beside the stream: its length (u64 little-endian) and its SHA-256. Format 2 only

The first state machine is the session table. Its chunks are followed by those of any pending timers, and of
the outbox.

A stream without END is incomplete. `restore` receives the chunks exactly as `write` produced them. State machines that
share files with their snapshots use format 2, once all members can read it.

In memory, a stream is an iterable of bytes and `SharedFile` objects. Each file precedes the frame that refers to it.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

import msgspec
import xxhash

from raftlog.core.deployment import Deployment
from raftlog.core.digests import UNKNOWN_ORIGIN, Origin
from raftlog.core.group_list import GroupList
from raftlog.core.ids import EntryId, GroupId, Index, Micros
from raftlog.core.versions import Versions
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.seal import Seal

MAGIC = "raftlog state"
FORMAT = 1
WITH_FILES = 2
"""The format number of a stream that may refer to shared files."""
MAX_PART = 1 << 30
"""The max bytes of one chunk. A greater length in a frame indicates corruption."""

_FRAME = struct.Struct("<BI")
_END = struct.Struct("<Q")
_FILE = struct.Struct("<Q32s")
HEAD, PART, NEXT, END, FILE = 1, 2, 3, 4, 5


class SnapshotRefused(ValueError):
    """A snapshot stream cannot be restored. The existing state is unchanged."""


class FailedMigration(msgspec.Struct, frozen=True, array_like=True):
    """A migration to a newer class that failed, so that the previous class keeps running. Equal on all replicas."""

    version: int
    """The version of the class that failed to take over."""
    index: Index = 0
    """The index of the entry at which the migration failed; 0 if unknown."""
    error: str = ""

    def __str__(self) -> str:
        where = f" at entry {self.index}" if self.index else ""
        why = self.error or "the nodes' logs of that time say why"
        return f"the migration to version {self.version} of the machine has failed{where}: {why}"


class SnapshotHead(msgspec.Struct, frozen=True, array_like=True):
    """The position and the versions of the state in a snapshot."""

    magic: str
    format: int
    group: GroupId
    at: EntryId
    """The last entry that the snapshot includes."""
    log_time: Micros
    digest: int
    machines: tuple[tuple[str, int], ...]
    """The name and version of each state machine, in the order of their sections."""
    versions: Versions | None = None
    """The versions in force at the last entry. Snapshots of level 1 may lack this field and the following ones."""
    origin: Origin = UNKNOWN_ORIGIN
    """The source hash of the code that produced the state, and a hash of all earlier changes of that code."""
    left_out: Micros = 0
    """The sum of the gaps in log time between leaders."""
    failed_migration: FailedMigration | None = None
    """The failed migration that explains why an older class than `versions` requires wrote the snapshot."""
    groups: GroupList | None = None
    """The cluster's other groups, in a snapshot of group 0; None if there have never been any."""
    extension: bytes | None = None
    """State that releases below `RELEASE_0_2` cannot read (`ComposedState.split`). They skip this field."""
    seal: Seal | None = None
    deployment: Deployment | None = None


def write_stream[Chunk: (bytes, bytes | SharedFile)](
    head: SnapshotHead, machines: Iterable[Iterable[Chunk]]
) -> Iterator[bytes | Chunk]:
    """Yield a whole snapshot stream frame by frame. Each shared file precedes the frame that refers to it."""
    digest = xxhash.xxh3_64()
    for frame in _frames(head, machines):
        if isinstance(frame, bytes):
            digest.update(frame)
        yield frame
    yield _frame(END, _END.pack(digest.intdigest()))


def with_head(pieces: Iterable[bytes], change: Callable[[SnapshotHead], SnapshotHead]) -> Iterator[bytes]:
    """Yield a stream with a changed head, which needs neither its classes nor its files. Raises SnapshotRefused."""
    reader, digest = StreamReader(pieces), xxhash.xxh3_64()
    head = change(reader.head())
    for frame in chain([_head_frame(head)], reader.frames(len(head.machines))):
        digest.update(frame)
        yield frame
    reader.end()
    yield _frame(END, _END.pack(digest.intdigest()))


def _frames[Chunk: (bytes, bytes | SharedFile)](
    head: SnapshotHead, machines: Iterable[Iterable[Chunk]]
) -> Iterator[bytes | Chunk]:
    yield _head_frame(head)
    for parts in machines:
        for part in parts:
            if isinstance(part, SharedFile):
                frame = _frame(FILE, _FILE.pack(len(part), part.checksum))  # the checksum is computed here
                yield part
                yield frame
                continue
            if len(part) > MAX_PART:
                raise ValueError(
                    f"a machine wrote a chunk of {len(part)} bytes; write smaller ones (1 MiB is good)"
                )
            yield _frame(PART, part)
        yield _frame(NEXT, b"")


def _head_frame(head: SnapshotHead) -> bytes:
    fields = msgspec.structs.astuple(head)
    return _frame(HEAD, msgspec.msgpack.encode(fields[:-1] if head.deployment is None else fields))


def _frame(kind: int, payload: bytes) -> bytes:
    return _FRAME.pack(kind, len(payload)) + payload


class StreamReader:
    """Parses a snapshot stream that arrives in pieces of any size.

    Call `head`, then `parts` or `parts_and_files` once per state machine, then `end`.
    """

    def __init__(self, pieces: Iterable[bytes | SharedFile]) -> None:
        self._pieces = iter(pieces)
        self._files: dict[bytes, SharedFile] = {}
        """The shared files that have arrived so far, by checksum."""
        self._buffer = memoryview(b"")
        """The unread rest of the last piece."""
        self._digest = xxhash.xxh3_64()

    def head(self) -> SnapshotHead:
        """Read the head, which holds the position and the versions of the state.

        Raises:
            SnapshotRefused: the stream is not a snapshot, is damaged, or has a newer format.
        """
        kind, payload = self._read_frame()
        start: Any = None
        try:
            start = msgspec.msgpack.decode(payload) if kind == HEAD else None
            if not (isinstance(start, list) and start[:1] == [MAGIC]):
                raise SnapshotRefused("the stream is not a snapshot of a state machine")
            if start[1:2] not in ([FORMAT], [WITH_FILES]):
                raise SnapshotRefused(
                    f"the snapshot has format {start[1:2]}, this version reads {FORMAT} and {WITH_FILES}: upgrade"
                )
            return msgspec.msgpack.decode(payload, type=SnapshotHead)
        except SnapshotRefused:
            raise
        except ValueError as error:
            raise SnapshotRefused(f"the snapshot's head is damaged: {error}") from None

    def parts(self) -> Iterator[bytes]:
        """Yield the chunks of the next state machine, which must have no files. Read them all before continuing.

        Raises:
            SnapshotRefused: the stream is truncated or damaged.
        """
        for part in self.parts_and_files():
            if isinstance(part, SharedFile):
                raise SnapshotRefused(
                    f"the file {part.checksum.hex()} is in a section that cannot have files"
                )
            yield part

    def parts_and_files(self) -> Iterator[bytes | SharedFile]:
        """Yield the chunks and shared files of the next state machine.

        Raises:
            SnapshotRefused: the stream is truncated or damaged, or a file is missing.
        """
        while True:
            kind, payload = self._read_frame()
            if kind == NEXT:
                return
            if kind == FILE:
                yield self._file(payload)
                continue
            if kind != PART:
                raise SnapshotRefused(
                    f"the snapshot is damaged: a frame of kind {kind} inside a machine's state"
                )
            yield payload

    def frames(self, machines: int) -> Iterator[bytes]:
        """Yield the encoded frames of the next state machines. Raises SnapshotRefused."""
        while machines:
            kind, payload = self._read_frame()
            machines -= kind == NEXT
            yield _frame(kind, payload)

    def end(self) -> None:
        """Verify the checksum and the end of the stream.

        Raises:
            SnapshotRefused: the checksum does not match, or data follows the END frame.
        """
        expected = self._digest.intdigest()
        kind, payload = self._read_frame()
        if kind != END or payload != _END.pack(expected):
            raise SnapshotRefused("the snapshot is damaged: its checksum does not match")
        if self._buffer or any(isinstance(piece, bytes) and piece for piece in self._pieces):
            raise SnapshotRefused("the snapshot is damaged: bytes follow its end")

    def _file(self, payload: bytes) -> SharedFile:
        length, checksum = _FILE.unpack(payload) if len(payload) == _FILE.size else (0, b"")
        file = self._files.get(checksum)
        if file is None or len(file) != length:
            raise SnapshotRefused(f"the snapshot is incomplete: the file {checksum.hex()} is missing")
        return file

    def _read_frame(self) -> tuple[int, bytes]:
        head = self._read_exactly(_FRAME.size)
        kind, length = _FRAME.unpack(head)
        if not HEAD <= kind <= FILE or length > MAX_PART:
            raise SnapshotRefused(
                f"the stream is damaged or not a snapshot: a frame of kind {kind} and {length} bytes"
            )
        payload = self._read_exactly(length)
        self._digest.update(head)
        self._digest.update(payload)
        return kind, payload

    def _read_exactly(self, count: int) -> bytes:
        taken = []
        while len(self._buffer) < count:
            piece = next(self._pieces, None)
            if piece is None:
                raise SnapshotRefused("the snapshot is cut off before its end")
            if isinstance(piece, SharedFile):
                self._files[piece.checksum] = piece
            else:
                taken.append(self._buffer)
                count -= len(self._buffer)
                self._buffer = memoryview(piece)
        taken.append(self._buffer[:count])
        self._buffer = self._buffer[count:]
        return b"".join(taken)
