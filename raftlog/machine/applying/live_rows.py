"""Rewrites a snapshot with only the live rows of the user's tables, whose files also hold changed and removed rows."""

from collections.abc import Iterable, Iterator
from itertools import chain

import msgspec

from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import detect_tables
from raftlog.machine.saving.stream_format import (
    FORMAT,
    WITH_FILES,
    SnapshotRefused,
    StreamReader,
    write_stream,
)


def without_table_files(pieces: Iterable[bytes | SharedFile]) -> Iterator[bytes | SharedFile]:
    """Yield the stream that `Applier.write` gives for a state with tables, and any other stream as it is.

    This needs no class. Raises SnapshotRefused, or LocalFailure if a file is damaged.
    """
    reader = StreamReader(pieces)
    head, built_in = reader.head(), list(reader.parts())
    has_tables, chunks = detect_tables(reader.parts_and_files())

    def verified() -> Iterator[bytes | SharedFile]:
        if next(chunks, None) is not None:
            raise SnapshotRefused("the snapshot is damaged: chunks follow its tables")
        reader.end()
        yield from ()

    converted = chunks
    if has_tables and head.format == WITH_FILES:
        from raftlog.machine.atomic.table_stream import with_only_live_rows

        head, converted = msgspec.structs.replace(head, format=FORMAT), with_only_live_rows(chunks)
    yield from write_stream(head, (built_in, chain(converted, verified())))
