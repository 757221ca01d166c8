"""`ResultLog`: digests of what applying each entry has produced, so that a restarted node can check its replay.

The log is a `Journal` in the folder `results`, shared by all groups. A file is

    8  magic "RAFTLRES"     4  format version     8  cluster id     8  node id     8  xxh3-64 of those
    frames:  4  length     8  xxh3-64 of the body     body, in MessagePack: a `Header`, `_Entries` or `StateRecord`

Each file begins with the current `Header` of every group, so that old files can be removed. A file may have a torn
end. Missing records make a check less exact, but never wrong. Damage may hide a header, and so voids all before it.

Records go to the page cache before the response, and to the disk later, so a killed process loses nothing. A second
sync would double a write's latency, and a result is known only after its entry's sync. The event loop writes the
records, since a thread switch costs more than the write. The running digest covers all earlier entries, so any later
record still reveals a difference.
"""

import asyncio
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from raftlog.core.deployment import Code
from raftlog.core.entry import CommandId
from raftlog.core.ids import NOTHING, EntryId, GroupId, Index, Term
from raftlog.storage.directory.identity import DirectoryIdentity
from raftlog.storage.disk import DiskError
from raftlog.storage.errors import StorageRefused
from raftlog.storage.journal import Journal

FORMAT: Final = 1
FILE_SIZE: Final = 4 << 20
"""The size from which the next file is begun."""
SYNC_SECONDS: Final = 0.5
"""How long a header, or the last append before a pause, may wait for its sync."""
_BUSY_SYNC_INTERVALS = 10
"""How many sync intervals pass between syncs under load. Syncing a grown file commits the file system's journal."""

_MAX_SEARCH = 16 << 10
"""How far after a bad frame to look for an intact frame, which tells damage from a torn end."""
_MAGIC = b"RAFTLRES"
_FILE_HEAD = struct.Struct("<8sIQQ")
_FRAME_HEAD = struct.Struct("<IQ")


class Header(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The conditions under which a group's records were made."""

    group: GroupId
    epoch: int = 0
    """A header with another epoch voids the group's earlier records."""
    since: Index = 0
    """The index of the state at which the epoch began. The records say nothing about a replay from an older state."""
    sources: str = ""
    """The fingerprint of the user's own modules; empty for a ready-made state machine."""
    variant: str = ""
    """The name and version of the class within those modules."""
    skipped: tuple[CommandId, ...] = ()
    surroundings: Mapping[str, str] = {}
    """The versions of Python, libraries and data files, which may explain a difference."""
    trusted: Index = 0
    """The index up to which faults are known to be original, or were accepted."""
    fault: str = ""
    """The first command that faulted in the replay of an earlier release's log, until an operator accepts it."""
    queries_write: bool = False
    """Whether a query has changed the state, which no replay repeats. The group's `StateRecord`s are then void."""
    fault_index: Index = 0
    """The index of the entry of `fault`."""
    is_fetching: bool = False
    """Whether a peer's snapshot may have replaced the recorded state, in which case the records are void."""
    first_code: Code | None = None
    """The first code that the log has named, as far as this node knows. Records then outlast a change of `sources`."""
    accepted_to: Index = 0
    """The index up to which an operator has accepted a replay that differs from the digests in the log."""
    has_stopped: bool = False
    """Whether the node has stopped cleanly, and has shown no outcome that its snapshot or its records lack."""
    notices: tuple[tuple[str, str], ...] = ()
    """The names and sentences of the notices about deployments that no operator has acknowledged yet."""
    first_environment: Code | None = None
    """The first code with an environment that the log has named, as far as this node knows."""
    stop_snapshot: Index = 0
    """The index of the last snapshot that was taken only because of a stop. `raftlog skip` may remove it."""


class ResultRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The digest and the result checksums that a node recorded when it applied one entry."""

    index: Index
    term: Term
    digest: int
    """The running digest after the entry."""
    checksums: bytes
    """The CRC-32 of each command's result, which names the first command that differs. May be left out."""


class StateRecord(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """The digest of a state machine's attributes after the entry at `index`."""

    group: GroupId
    index: Index
    code: int
    """The fingerprint of all code that serialized the state, including ready-made base classes."""
    digest: int
    size: int


class _Entries(msgspec.Struct, array_like=True, tag=2):
    group: GroupId
    records: Sequence[ResultRecord]


_encode = msgspec.msgpack.Encoder().encode
_decode: Callable[[bytes], Header | _Entries | StateRecord] = msgspec.msgpack.Decoder(
    Header | _Entries | StateRecord
).decode


class GroupRecords(msgspec.Struct):
    """The records of one group that were on disk at startup. Entry records stay encoded until they are needed."""

    header: Header
    last: EntryId = NOTHING
    """The last entry that has a record."""
    states: list[StateRecord] = []
    frames: list[bytes] = []

    def add_entries(self, last: ResultRecord, frame: bytes) -> None:
        """Add an encoded frame of entry records, of which `last` is the newest."""
        if last.index > self.last.index:
            self.last = EntryId(last.term, last.index)
            self.frames.append(frame)

    def pop_entries(self) -> Iterator[ResultRecord]:
        """Yield the entry records in order, and free them."""
        frames, self.frames = self.frames[::-1], []
        while frames:
            frame = _decode(frames.pop())
            assert isinstance(frame, _Entries), f"{frame} is among the entries"
            yield from frame.records


class ResultLog:
    """Appends the records of all groups. No method raises DiskError: a node serves on, and reports `warnings`.

    Invariant: after a failed append or sync nothing more goes into that file, whose end may be torn.
    """

    def __init__(self, journal: Journal | None, identity: DirectoryIdentity) -> None:
        """Without a `journal`, nothing is recorded."""
        self._journal = journal
        self._head = file_head(FORMAT, identity)
        self._loaded: dict[GroupId, GroupRecords] = {}
        self._headers: dict[GroupId, Header] = {}
        self._files: dict[int, dict[GroupId, Index]] = {}
        """For each file, the last index that it mentions of each group."""
        self._number = self._epoch = 0
        self._last_good = 0
        """The number of the newest file that is known to begin with all headers."""
        self._size = FILE_SIZE
        """The size of the current file; `FILE_SIZE` if the next append must begin a file."""
        self._has_unsynced = asyncio.Event()
        self._has_new_header = self._had_stopped = False
        self._is_failing = False
        """Whether appends are dropped until `run` tries again."""
        self._problem = ""
        """Why records are being lost; empty while writing works."""
        self._damage = ""
        """Why some records could not be read at startup; empty if all could."""

    @property
    def is_enabled(self) -> bool:
        return self._journal is not None

    @property
    def warnings(self) -> list[str]:
        """The problems with reading and writing records, for operators."""
        unread = (
            f"its replay was not fully checked, because the records of results are unreadable: {self._damage}"
        )
        unwritten = (
            f"a replay cannot be fully checked, because results are not being recorded: {self._problem}"
        )
        return [unread] * bool(self._damage) + [unwritten] * bool(self._problem)

    async def load(self) -> None:
        """Read all files.

        Raises:
            StorageRefused: a file has an unknown format version.
        """
        if self._journal is None:
            return
        try:
            for number in await self._journal.numbers():
                self._files[number], self._number, self._size = {}, number, FILE_SIZE
                try:
                    self._load_file(await self._journal.read(number))
                except DiskError as error:
                    self._damage = str(error)
        except DiskError as error:
            self._damage = str(error)

    def _load_file(self, content: bytes) -> None:
        at, mentioned = len(self._head), self._files[self._number]
        if not content.startswith(self._head):
            if len(content) >= at and _seal(head := content[: _FILE_HEAD.size]) == content[:at]:
                if (version := _FILE_HEAD.unpack(head)[1]) != FORMAT:
                    raise StorageRefused(
                        f"results/{self._number:08} has format version {version}, this program reads {FORMAT}: use "
                        "the release that wrote it"
                    )
                return  # another node has used this directory
            at = 0
        while at and (body := _body_at(content, at)):
            at, frame, self._last_good = at + _FRAME_HEAD.size + len(body), _decode(body), self._number
            records = self._loaded.get(frame.group)
            if isinstance(frame, Header):
                if records is None or records.header.epoch != frame.epoch:
                    records = self._loaded[frame.group] = GroupRecords(frame)
                records.header = self._headers[frame.group] = frame
                self._epoch = max(self._epoch, frame.epoch)
                self._had_stopped |= frame.has_stopped
            elif records is not None and isinstance(frame, StateRecord):
                records.states.append(frame)
                mentioned[frame.group] = max(frame.index, mentioned.get(frame.group, 0))
            elif records is not None and isinstance(frame, _Entries):
                records.add_entries(frame.records[-1], body)
                mentioned[frame.group] = frame.records[-1].index
        if at == len(content) and mentioned:  # records follow the headers, so none of those is missing
            self._size = at
        elif any(_body_at(content, later) for later in range(at + 1, min(len(content), at + _MAX_SEARCH))):
            self._damage = f"results/{self._number:08} is damaged at byte {at}"
            self._loaded.clear()
            self._headers.clear()

    def records_of(self, group: GroupId) -> GroupRecords:
        """Return a group's records from before this start, which are empty once the group has written a header."""
        return self._loaded.get(group) or GroupRecords(self._headers.get(group) or Header(group))

    async def begin_run(self) -> None:
        """Withdraw every `has_stopped` durably, before an entry is applied. `records_of` still returns the flags."""
        for header in [header for header in self._headers.values() if header.has_stopped]:
            self._headers[header.group] = header = msgspec.structs.replace(header, has_stopped=False)
            self._append(_frame(header))
        if self._had_stopped:
            await self.sync()

    def new_epoch(self) -> int:
        """Return a number that no header in any file has."""
        self._epoch += 1
        return self._epoch

    def write_header(self, header: Header) -> None:
        """Record the conditions of a group's further records. A group writes its header before anything else."""
        self._loaded.pop(header.group, None)
        if header != self._headers.get(header.group):
            self._headers[header.group], self._has_new_header = header, True
            self._append(_frame(header))

    def write_entries(self, group: GroupId, records: Sequence[ResultRecord]) -> None:
        """Record applied entries, which must follow all entries recorded in this epoch."""
        if self._append(_frame(_Entries(group, records))):
            self._files[self._number][group] = records[-1].index

    def write_state(self, record: StateRecord) -> None:
        """Record the digest of a state, which may be older than the last recorded entry."""
        if self._append(_frame(record)):
            mentioned = self._files[self._number]
            mentioned[record.group] = max(record.index, mentioned.get(record.group, 0))

    def _append(self, content: bytes) -> bool:
        """Append frames, in a new file if one is due. Return whether they were written."""
        if self._journal is None or self._is_failing:
            return False
        if self._size >= FILE_SIZE:
            content = b"".join((self._head, *map(_frame, self._headers.values()), content))
            self._number, self._size = self._number + 1, 0
            self._files[self._number] = {}
        self._size += len(content)
        self._has_unsynced.set()
        try:
            self._journal.append(self._number, content)
            self._last_good = self._number
        except DiskError as error:
            self._fail(error)
        return not self._is_failing

    def _fail(self, error: DiskError) -> None:
        self._is_failing, self._size, self._problem = True, FILE_SIZE, str(error)
        self._has_unsynced.set()

    async def run(self, needed_after: Callable[[GroupId], Index | None]) -> None:
        """Sync and remove files in the background, until cancelled.

        `needed_after` returns the index of the oldest state from which a group may replay, or None if the node has no
        such group.
        """
        while self._journal is not None:
            await self._has_unsynced.wait()
            for _ in range(_BUSY_SYNC_INTERVALS):
                size = self._size
                await asyncio.sleep(SYNC_SECONDS)
                if self._size == size or self._has_new_header:
                    break
            self._has_new_header = False
            if self._is_failing:
                self._is_failing = False
                self._append(b"")
            await self.sync()
            for group in [group for group in self._headers if needed_after(group) is None]:
                del self._headers[group]
                self._loaded.pop(group, None)
            with suppress(DiskError):
                await self._remove_unneeded(self._journal, needed_after)

    async def sync(self) -> None:
        """Make all records durable."""
        if self._journal is None or not self._has_unsynced.is_set():
            return
        if not self._is_failing:
            self._has_unsynced.clear()
        try:
            await self._journal.sync()
        except DiskError as error:
            self._fail(error)
        if not self._is_failing:
            self._problem = ""

    async def _remove_unneeded(
        self, journal: Journal, needed_after: Callable[[GroupId], Index | None]
    ) -> None:
        for number, mentioned in list(self._files.items()):
            if number == self._last_good:
                continue
            starts = {group: needed_after(group) for group in mentioned}
            if all(start is None or mentioned[group] <= start for group, start in starts.items()):
                await journal.remove(number)
                del self._files[number]


def file_head(version: int, identity: DirectoryIdentity) -> bytes:
    """Return the bytes with which each file begins."""
    return _seal(_FILE_HEAD.pack(_MAGIC, version, identity.cluster or 0, identity.node))


def _seal(head: bytes) -> bytes:
    return head + xxh3_64_intdigest(head).to_bytes(8, "little")


def _body_at(content: bytes, at: int) -> bytes:
    """Return the body of the frame at a position, or nothing if no intact frame is there."""
    if (start := at + _FRAME_HEAD.size) > len(content):
        return b""
    length, checksum = _FRAME_HEAD.unpack_from(content, at)
    body = content[start : start + length] if start + length <= len(content) else b""
    return body if xxh3_64_intdigest(body) == checksum else b""


def _frame(value: msgspec.Struct) -> bytes:
    body = _encode(value)
    return _FRAME_HEAD.pack(len(body), xxh3_64_intdigest(body)) + body
