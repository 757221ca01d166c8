"""The scratch files of tables: sizes under which a few rows reach SQLite, and damage to the stored records."""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Literal
from unittest.mock import patch

from raftlog.machine.atomic import rows, transaction
from raftlog.machine.atomic.row_file import RowFile
from raftlog.machine.atomic.store import store_of

FILE_READS = "effect/record-read-from-file"


@contextmanager
def small_buffers(counts: Counter[str], *, buffer_bytes: int = 300) -> Iterator[None]:
    """Make small tables behave like large tables, and count their reads from real files as `FILE_READS`."""
    find = RowFile.find

    def count_and_find(file: RowFile, *args: Any, **kwargs: Any) -> object:
        if file.path is not None:
            counts[FILE_READS] += 1
        return find(file, *args, **kwargs)

    with (
        patch.multiple(
            rows, RECORD_BYTES=200, BUFFER_BYTES=buffer_bytes, _BATCH_BYTES=2_000, _SAVED_RECORD_BYTES=180
        ),
        patch.object(transaction, "SWEEP_BYTES", 2_000),
        patch.object(RowFile, "find", count_and_find),
    ):
        yield


def damage_files(machines: Iterable[object], how: Literal["flip", "lose"]) -> list[RowFile]:
    """Damage the tables of these state machines, and return the files that had records."""
    return [store.file for store in map(store_of, machines) if store and damage_records(store.file, how)]


def damage_records(file: RowFile, how: Literal["flip", "lose"]) -> int:
    """Flip a bit in every second record, or remove those records, and return their number.

    The change goes through the file's own connection, so that no page cache hides it.
    """
    if (connection := file._connection) is None or file.failure:
        return 0
    records = connection.execute("select rowid, body from records order by owner, start").fetchall()[::2]
    for id, body in records:
        if how == "lose":
            connection.execute("delete from records where rowid = ?", (id,))
        else:
            flipped = bytearray(body)
            flipped[-2] ^= 1  # usually in the last value
            connection.execute("update records set body = ? where rowid = ?", (flipped, id))
    return len(records)
