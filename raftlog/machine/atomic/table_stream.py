"""The chunks of a snapshot of a class with tables.

    head         `MAGIC`, then MessagePack [format, [[name, signature, [rows, bytes, digest]], ...]]
    attributes   the MessagePack map of the other attributes
    rows         for each table in turn

Indexes follow the tables, in the same form. An index's signature also covers the totals of its table.

A record is [start, stop, size, [key, ...], [value, ...]]. In format 1, a table's rows are any number of chunks
[rows, [start, ...], [record, ...]], and equal states give equal chunks. In format 2, they are one chunk `_SavedIndex`,
followed by the files of the index's base and of the rows. Those differ between replicas, and also hold rows that were
changed or removed.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeAlias, cast

import msgspec

from raftlog.machine.atomic.conversion import encode_as_dict
from raftlog.machine.atomic.indexes.index_type import NAME_PREFIX
from raftlog.machine.atomic.records import index_base
from raftlog.machine.atomic.records.index_base import IndexBase, Run, Slots
from raftlog.machine.atomic.records.record_file import RecordFile, TableFiles
from raftlog.machine.atomic.records.record_index import Index
from raftlog.machine.atomic.records.rows import Batch, Packed, Record, Rows, RowsView, Totals, pack
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import TABLES_MAGIC
from raftlog.machine.values.codec import map_head

MAGIC: Final = TABLES_MAGIC
FORMAT: Final = 1
WITH_FILES: Final = 2

Chunks: TypeAlias = Iterable[bytes | SharedFile]


class TableHead(NamedTuple):
    name: str
    signature: int
    totals: Totals

    @property
    def is_index(self) -> bool:
        return self.name.startswith(NAME_PREFIX)


class _SavedIndex(msgspec.Struct, array_like=True):
    live: list[tuple[int, int]]
    """The id and the live bytes of each file that follows."""
    starts: list[bytes]
    slots: bytes
    """With `starts`, the records that the base lacks."""
    changed: list[Record]
    """The records that replace the stored records in their ranges."""
    removed: list[bytes]
    base: tuple[bytes, int, list[Run]] | None = None
    """The checksum of an `IndexBase`, the number of its files, and how to join it with the other records."""


_encode = msgspec.msgpack.Encoder().encode
_decode_batch = msgspec.msgpack.Decoder(Packed).decode
_decode_index = msgspec.msgpack.Decoder(_SavedIndex).decode
_decode_attributes = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


class SavedRows(Iterator[Batch]):
    """The batches of one table in a snapshot. Iterate over this object, or call `load_into`. Raises LocalFailure."""

    def __init__(self, totals: Totals, rows: Iterator[Packed] | RowsView) -> None:
        self._totals = totals
        self._rows = rows
        self._batches = rows.batches() if isinstance(rows, RowsView) else map(Packed.unpack, rows)

    def __next__(self) -> Batch:
        return next(self._batches)

    @property
    def is_in_files(self) -> bool:
        return isinstance(self._rows, RowsView)

    @property
    def index_content(self) -> object:
        """An object that, for as long as it is kept, saves later snapshots from decoding the same base again."""
        return [base.content for base in self._rows.index.bases] if isinstance(self._rows, RowsView) else None

    def load_into(self, rows: Rows) -> None:
        """Replace `rows` with these rows, without decoding any."""
        if isinstance(self._rows, RowsView):
            rows.adopt(self._rows)
        else:
            rows.load_packed(self._rows, self._totals)


class Saved(NamedTuple):
    """The content of a snapshot. Each table's batches can be read only until the next table is taken."""

    attributes: Mapping[str, msgspec.Raw]
    heads: Sequence[TableHead]
    tables: Iterator[tuple[TableHead, SavedRows]]


def write_rows(
    heads: Sequence[TableHead], attributes: bytes, tables: Iterable[Iterable[Batch]]
) -> Iterator[bytes]:
    """Yield the chunks of format 1."""
    yield MAGIC + _encode((FORMAT, heads))
    yield attributes
    for batches in tables:
        yield from map(_encode, pack(batches))


def write_files(
    heads: Sequence[TableHead], attributes: bytes, tables: Iterable[RowsView]
) -> Iterator[bytes | SharedFile]:
    """Yield the chunks of format 2. Raises LocalFailure."""
    yield MAGIC + _encode((WITH_FILES, heads))
    yield attributes
    for rows in tables:
        index = rows.index
        files: Sequence[RecordFile] = ()
        if (found := _base_of(rows)) is None:
            own, reference = Slots(index.starts, bytes(index.slots)), None
        else:
            base, own, runs = found
            files, reference = base.files, (base.checksum, len(base.files), runs)
        live = list(index.live.items())
        yield _encode(_SavedIndex(live, own.starts, own.slots, rows.changed, rows.removed, reference))
        yield from _share(rows, files)
        yield from share_files(rows)


def _base_of(rows: RowsView) -> tuple[IndexBase, Slots, list[Run]] | None:
    """Return a base that is close to a view's index, and the differences. None if the index is to be saved whole."""
    index = rows.index
    if len(index.starts) < index_base.MIN_RECORDS:
        index.bases.clear()
        return None
    for base in index.bases.copy():
        if (differences := base.differences(index.starts, index.slots)) is not None:
            return base, *differences
    try:
        base = IndexBase.write(index.starts, index.slots, rows.files.folder)
    except OSError:  # a full disk fails the snapshot, which is better than failing the tables
        return None
    index.bases[:] = [base]
    return base, Slots([], b""), [Run(0, 0, len(index.starts))]


def share_files(rows: RowsView) -> Iterator[SharedFile]:
    """Yield the files of a view. This costs time only for those that were never shared. Raises LocalFailure."""
    return _share(rows, map(rows.index.files.__getitem__, rows.index.live))


def _share(rows: RowsView, files: Iterable[RecordFile]) -> Iterator[SharedFile]:
    for file in files:
        try:
            shared = file.share()
        except OSError as error:
            raise rows.files.fail_read(error) from error
        yield shared


def read_saved(chunks: Chunks) -> Saved:
    """Parse the chunks of a class with annotated attributes, with or without tables. Raises ValueError."""
    files = iter(chunks)
    parts = cast("Iterator[bytes]", files)
    if not (first := next(parts, b"")).startswith(MAGIC):
        return Saved(_decode_attributes(b"".join(chain((first,), parts))), (), iter(()))
    format, encoded = msgspec.msgpack.decode(first[len(MAGIC) :], type=tuple[int, msgspec.Raw])
    if format not in (FORMAT, WITH_FILES):
        raise ValueError(
            f"the tables have format {format}, and this release reads up to {WITH_FILES}: upgrade raftlog"
        )
    heads = msgspec.msgpack.decode(encoded, type=list[TableHead])

    def batches(rows: int) -> Iterator[Packed]:
        while rows > 0:
            batch = _decode_batch(next(parts, b""))
            rows -= batch.rows
            yield batch

    def tables() -> Iterator[tuple[TableHead, SavedRows]]:
        for head in heads:
            if format == WITH_FILES:
                yield (
                    head,
                    SavedRows(head.totals, _read_view(head.totals, _decode_index(next(parts, b"")), files)),
                )
                continue
            yield head, SavedRows(head.totals, unread := batches(head.totals.rows))
            for _ in unread:
                pass

    return Saved(_decode_attributes(next(parts, b"")), heads, tables())


def _read_view(totals: Totals, saved: _SavedIndex, chunks: Iterator[bytes | SharedFile]) -> RowsView:
    def next_files(count: int) -> list[RecordFile]:
        return [RecordFile.of(each) for each in islice(chunks, count) if isinstance(each, SharedFile)]

    owner, index = TableFiles(), Index(saved.starts, bytearray(saved.slots), live=dict(saved.live))
    if saved.base is not None:
        checksum, count, runs = saved.base
        try:
            index.bases.append(base := IndexBase.read(checksum, next_files(count)))
        except OSError as error:
            raise owner.fail(error) from error
        index.starts, index.slots = base.join(Slots(saved.starts, saved.slots), runs)
    index.files = dict(zip(index.live, next_files(len(index.live)), strict=True))
    return RowsView(owner, index, totals, saved.changed, saved.removed)


def with_only_live_rows(chunks: Chunks) -> Iterator[bytes]:
    """Convert the chunks of a class with tables to format 1. Raises ValueError or LocalFailure."""
    saved = read_saved(chunks)
    return write_rows(saved.heads, _encode(saved.attributes), (rows for _, rows in saved.tables))


def with_tables_as_dicts(chunks: Chunks, types: Mapping[str, Any]) -> Iterator[bytes]:
    """Encode a snapshot with tables as one map: all attributes, and those tables that `types` has as dicts.

    A table's type may be None if it is unknown. Raises ValueError or LocalFailure.
    """
    saved = read_saved(chunks)
    yield map_head(len(saved.attributes) + sum(head.name in types for head in saved.heads))
    for name, data in saved.attributes.items():
        yield _encode(name) + bytes(data)
    for head, batches in saved.tables:
        if head.name in types:
            yield _encode(head.name)
            yield from encode_as_dict(head.totals.rows, batches, types[head.name])
