"""The files of tables: sizes under which a few rows fill several files, and damage to the stored records."""

import os
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal
from unittest.mock import patch

from raftlog.machine.atomic import transaction
from raftlog.machine.atomic.indexes import stored_index, upkeep
from raftlog.machine.atomic.records import index_base, record_index, rows
from raftlog.machine.atomic.records.record_file import RecordFile, TableFiles
from raftlog.machine.atomic.store import Store, store_of
from raftlog.node.applying import table_watch
from raftlog.shards.splitting import preparer
from raftlog.storage.snapshots.manifest import shared_name

FILE_READS = "effect/record-read-from-file"


@contextmanager
def small_buffers(counts: Counter[str], *, buffer_bytes: int = 300) -> Iterator[None]:
    """Make small tables behave like large tables, and count their reads from real files as `FILE_READS`."""
    read = RecordFile.read

    def count_and_read(file: RecordFile, offset: int, length: int) -> bytes:
        if file.path:
            counts[FILE_READS] += 1
        return read(file, offset, length)

    with (
        patch.multiple(
            rows, RECORD_BYTES=200, BUFFER_BYTES=buffer_bytes, _BATCH_BYTES=2_000, _SAVED_RECORD_BYTES=180
        ),
        patch.multiple(record_index, MIN_FILE_BYTES=1_000, MAX_FILE_BYTES=8_000),
        patch.multiple(index_base, MIN_RECORDS=8, FILE_BYTES=2_000, MAX_CHANGES=10),
        patch.multiple(table_watch, CHECK_SECONDS=5.0, MIN_CHECK_PAUSE=1.0),
        patch.object(preparer, "MIN_PREPARED_BYTES", buffer_bytes),
        patch.object(transaction, "SWEEP_BYTES", 2_000),
        patch.object(stored_index, "RUN_BYTES", 2_000),
        patch.object(upkeep, "MIN_EXPOSED", 1),
        patch.object(RecordFile, "read", count_and_read),
    ):
        yield


def damage_files(
    machines: Iterable[object], how: Literal["flip", "lose"], on_disk: Container[str]
) -> list[TableFiles]:
    """Damage the tables of these state machines, and return the files of those that had records.

    A file is spared between its checksum and its link `on_disk`: that would be damage to a snapshot, another fault.
    """

    def is_spared(file: RecordFile) -> bool:
        return file._checksum is not None and shared_name(file._checksum) not in on_disk

    stores = filter(None, map(store_of, machines))
    return [store.files for store in stores if damage_records(store, how, is_spared)]


def damage_records(
    store: Store, how: Literal["flip", "lose"], is_spared: Callable[[RecordFile], bool] = lambda file: False
) -> int:
    """Flip a bit in every hundredth byte of each file, or cut off its second half. Return the number of files."""
    tables = () if store.files.failure else store.all_rows.values()
    files = [file for each in tables for file in each.view().index.files.values() if not is_spared(file)]
    for file in files:
        content = bytearray(Path(file.path).read_bytes() if file.path else file._memory)
        if how == "lose":
            del content[len(content) // 2 :]
        else:
            content[::100] = bytes(byte ^ 1 for byte in content[::100])
        if file.path:
            with open(file.path, "r+b") as stream:
                stream.write(content)
                os.truncate(stream.fileno(), len(content))
        else:
            file._memory = content
    return len(files)
