"""The part of a `Takeover` that streams rows into tables. Only a class with tables imports this module."""

import io
import struct
import tempfile
import weakref
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO, Final, Protocol

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_digest

from raftlog.machine.atomic.conversion import batches_of_dict, convert_row, needs_conversion
from raftlog.machine.atomic.rows import Batch
from raftlog.machine.atomic.state import SavedRows, TableHead
from raftlog.machine.atomic.store import store_of
from raftlog.machine.state_machine import StateMachine
from raftlog.util.fsync import write_in_steps

_FRAME: Final = struct.Struct("<IQ")
_UNSYNCED_BYTES: Final = 4 << 20
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[bytes, dict[bytes, bytes]]).decode


class RowChecks(Protocol):
    """Records what a converted row has lost."""

    def check_row(
        self, table: str, key: object, old: bytes, new: bytes, again: Callable[[], bytes]
    ) -> None: ...

    def has_changed_meaning(self, table: str) -> bool: ...

    def check_key(self, table: str, old: bytes, new: bytes) -> None: ...


class TableTakeover:
    """Loads and checks the tables of one class from snapshots of one other code.

    Rows of unchanged types are copied as bytes. Other rows are converted in the rehearsal, and the crossing converts
    only those that have changed since.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._rehearsed: dict[str, _Conversions] = {}

    def load(
        self,
        machine: StateMachine,
        name: str,
        saved: msgspec.Raw | tuple[TableHead, SavedRows],
        checks: RowChecks,
        *,
        is_rehearsal: bool,
    ) -> None:
        """Fill a table from an encoded dict, or from the head and rows of a table."""
        store = store_of(machine)
        assert store is not None, f"{name} is a table"
        assert machine._state is not None, f"{name} is a table"
        store.store_standing()
        table, hint = store.tables[name], machine._state.saved_types[name]

        def convert(packed: bytes, old: bytes) -> bytes:
            key, _, new = convert_row(table.type, packed, old)
            checks.check_row(name, key, old, new, lambda: convert_row(table.type, packed, old)[2])
            return new

        batches: Iterable[Batch]
        if isinstance(saved, msgspec.Raw):
            batches = batches_of_dict(
                table.type, hint, saved, lambda old, new: checks.check_key(name, old, new)
            )
        else:
            head, rows = saved
            if not needs_conversion(table.type, head.signature) and not checks.has_changed_meaning(name):
                table.rows.load_packed(rows.packed, head.totals)
                return
            batches = rows
        table.rows.load(self._converted(name, batches, convert, is_rehearsal=is_rehearsal))

    def _converted(
        self,
        name: str,
        batches: Iterable[Batch],
        convert: Callable[[bytes, bytes], bytes],
        *,
        is_rehearsal: bool,
    ) -> Iterator[Batch]:
        earlier = self._rehearsed.pop(name, None)
        recorded = _Conversions(self._folder) if is_rehearsal else None
        for keys, values in batches:
            hashes = list(map(xxh3_128_digest, values, map(xxh3_64_intdigest, keys)))
            known = {} if earlier is None else earlier.find(keys[-1], hashes)
            rows = zip(keys, values, map(known.get, hashes), strict=True)
            converted = [convert(key, old) if new is None else new or old for key, old, new in rows]
            if recorded is not None:
                changes = (b"" if new is old else new for old, new in zip(values, converted, strict=True))
                recorded.append(keys[-1], dict(zip(hashes, changes, strict=True)))
            yield keys, converted
        if recorded is not None:
            recorded.rewind()
            self._rehearsed[name] = recorded


class _Conversions:
    """A nameless file with the new value of each checked row, by the hash of the old row. Empty means unchanged.

    The file is written once and read once, both in the order of the keys. A damaged file merely saves no work.
    """

    def __init__(self, folder: Path | None) -> None:
        self._file: IO[bytes] = io.BytesIO() if folder is None else tempfile.TemporaryFile(dir=folder)  # noqa: SIM115
        weakref.finalize(self, self._file.close)
        self._max_frame = 0
        self._last_key = b""
        self._rows: dict[bytes, bytes] = {}

    def append(self, last_key: bytes, rows: dict[bytes, bytes]) -> None:
        body = _encode((last_key, rows))
        self._max_frame = max(self._max_frame, len(body))
        frame = _FRAME.pack(len(body), xxh3_64_intdigest(body)) + body
        if isinstance(self._file, io.BytesIO):
            self._file.write(frame)
        else:
            write_in_steps(self._file, frame, _UNSYNCED_BYTES)

    def rewind(self) -> None:
        self._file.seek(0)

    def find(self, last_key: bytes, hashes: list[bytes]) -> dict[bytes, bytes]:
        """Return the recorded values of the next batch, which ends at `last_key`."""
        found: dict[bytes, bytes] = {}
        while True:
            rows = self._rows
            found |= {each: rows[each] for each in hashes if each in rows}
            if self._last_key >= last_key or not self._read_next():
                return found

    def _read_next(self) -> bool:
        if len(head := self._file.read(_FRAME.size)) < _FRAME.size:
            return False
        length, checksum = _FRAME.unpack(head)
        if xxh3_64_intdigest(body := self._file.read(min(length, self._max_frame))) != checksum:
            return False
        self._last_key, self._rows = _decode(body)
        return True
