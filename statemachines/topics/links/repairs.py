"""Finds the changes that bring a topic in line with its table, where the database has recorded none.

Both ways read the topic, with the corrections that it has already. So a worker may end between any two of them.
"""

import sqlite3
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Sequence
from contextlib import closing
from typing import Any, TypeAlias

from statemachines.topics.link_state import TableLink
from statemachines.topics.links.envelope import EPOCH, Envelope, Row, decode_envelope
from statemachines.topics.links.messages import Stored
from statemachines.topics.links.worker import Worker
from statemachines.topics.machine import Topics

Correction: TypeAlias = tuple[bytes, Row | None, Row | None]
"""A key, its row by the topic, and its row by the table."""
_MOST_UNDONE_BYTES = 64 << 20
"""Of the records that are taken back: they are in memory. Beyond it a new snapshot is taken."""


async def missing_rows(
    worker: Worker[TableLink, Any], ends: Sequence[int], undelivered: AsyncIterable[list[bytes]] | None = None
) -> AsyncIterator[Correction]:
    """Yield a deletion for each row that the topic had before a snapshot, and that the snapshot lacks.

    The snapshot began at the offsets `ends`. `undelivered` yields its keys that are not in the topic yet. It is
    exhausted before the first deletion.
    """
    bounds = await worker.bounds(worker.link.topic)
    earlier = [(at, bounds[at].start, end) for at, end in enumerate(ends) if bounds[at].start < end]
    if not earlier:
        return
    with closing(sqlite3.connect("")) as keys:  # a temporary file, if they are many
        keys.execute("create table live (key blob primary key, part integer, at integer) without rowid")
        for span in earlier:
            async for records in worker.scan(*span):
                last = {each.message.key: each for each in records if each.message.key is not None}
                places = ((key, each.partition, each.offset) for key, each in last.items())
                keys.executemany("insert or replace into live values (?, ?, ?)", places)
                _forget(keys, (each for each in last.values() if each.message.value is None))
        for at, end in enumerate(ends):
            async for records in worker.scan(at, end, bounds[at].end):
                _forget(keys, records)
        if undelivered is not None:
            async for some in undelivered:
                keys.executemany("delete from live where key = ?", zip(some))
        find = "select 1 from live where key = ? and part = ? and at = ?"
        for span in earlier if keys.execute("select 1 from live").fetchone() else ():
            async for records in worker.scan(*span):
                for each in records:
                    is_last = keys.execute(find, (each.message.key, each.partition, each.offset)).fetchone()
                    if is_last and (found := _envelope(worker, each)) is not None and found.after is not None:
                        yield each.message.key or b"", found.after, None


async def undone_changes(
    worker: Worker[TableLink, Any], cut: int, time: int
) -> AsyncIterator[Correction] | None:
    """What takes back the records after a position, none of which is older than `time`.

    None: that cannot be told, since the topic lacks some of them or of their values, or they are too many.
    """
    wanted, present, size = dict[bytes, Row | None](), dict[bytes, Row | None](), 0
    for at, bounds in enumerate(await worker.bounds(worker.link.topic)):
        first = await worker.topics.call(Topics.offset_since, worker.link.topic, at, time)
        if first is None:
            continue
        due = max(first[0] - 1, 0)  # if the one before is gone, compaction may have removed any
        async for records in worker.scan(at, due, bounds.end):
            for each in records:
                if each.offset != due or size > _MOST_UNDONE_BYTES:
                    return None
                due += 1
                key, found = each.message.key, _envelope(worker, each)
                if key is None or found is None:
                    continue
                origin = found.source
                is_lost = origin.position + origin.row > cut and origin.position // EPOCH == cut // EPOCH
                if is_lost and key not in wanted:
                    if any(name.startswith("before.") for name in origin.unavailable):
                        return None
                    wanted[key] = found.before
                if key in wanted:
                    present[key], size = found.after, size + each.message.size
    return _differences(present, wanted)


async def _differences(
    present: dict[bytes, Row | None], wanted: dict[bytes, Row | None]
) -> AsyncIterator[Correction]:
    """Deletions first, so that a table with a unique column can take the rows that come back."""
    latest_first = list(wanted.items())[::-1]
    for key, row in sorted(latest_first, key=lambda each: each[1] is not None):
        if repr(present[key]) != repr(row):  # 1 is not 1.0
            yield key, present[key], row


def _envelope(worker: Worker[TableLink, Any], record: Stored) -> Envelope | None:
    found, link = decode_envelope(record.message), worker.link
    is_own = found and (found.source.db, found.source.table.lower()) == (link.machine, link.table.lower())
    return found if is_own else None


def _forget(keys: sqlite3.Connection, records: Iterable[Stored]) -> None:
    keys.executemany("delete from live where key = ?", ((each.message.key,) for each in records))
