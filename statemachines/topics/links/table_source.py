"""`TableSource`, the worker that appends a table's snapshot and then its changes to a topic (change data capture).

The topic can differ from the table in ways that the database has not captured. Two functions compute corrections:
`missing_rows` when a new snapshot replaces lost changes, and `undone_changes` after a restore. Both read the topic
including earlier corrections, so a worker can safely stop between any two corrections.
"""

import math
import sqlite3
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Sequence
from contextlib import closing
from itertools import takewhile
from typing import Any, Literal, NamedTuple, cast

import msgspec

from statemachines.sql import Sql, Value
from statemachines.sql.cdc import ChangesPage
from statemachines.sql.link_commands import SourcePage
from statemachines.sql.links.commits import Commit
from statemachines.sql.links.sources import BEGIN, END, READ, Source
from statemachines.sql.subscribers import DELETE, INSERT, MAX_SCAN
from statemachines.topics.link_state import LinkStatus, TableLink
from statemachines.topics.links.connect_schemas import TableSchemas
from statemachines.topics.links.debezium import (
    CONNECTOR,
    EPOCH,
    Envelope,
    Layout,
    Origin,
    Row,
    decode_envelope,
    encode_change,
    key_names,
)
from statemachines.topics.links.messages import Message, StoredRecord, partition_of
from statemachines.topics.links.worker import UNSTORED_POSITIONS, RecordBuffer, Worker
from statemachines.topics.machine import Topics

_MAX_UNDONE_BYTES = 64 << 20
"""The maximum bytes of records to revert in memory after a restore. Beyond that, a new snapshot is taken."""
_CONFIRM_SECONDS = 30.0
_FORGET = "delete from live where key = ? and part = ?"
_NULL_KEY = "a row has a null in its primary key: such rows can share a key, so copies refuse their changes"


class Correction(NamedTuple):
    """A record key, its row according to the topic, and its row according to the table. None means no row."""

    key: bytes
    before: Row | None
    after: Row | None
    former_partition: int | None = None
    """The partition that has the row, if the key now belongs to another partition."""


class Cursor(msgspec.Struct, frozen=True):
    """The stored position of a table link: how far the table's snapshot and changes have reached the topic."""

    cluster: int = 0
    opened: int = 0
    """The `Source.opened` of the capture that the positions refer to."""
    epoch: int = 0
    """Incremented whenever the database starts to reuse positions, as after a restore."""
    position: int = -1
    """The position up to which all changes are delivered, or -1 if a snapshot is needed."""
    began: int = 0
    """The position of the latest snapshot."""
    copied: int = 0
    """The position up to which the snapshot's rows are delivered."""
    is_copying: bool = False
    """Whether a snapshot is being delivered. Changes are held back until the snapshot is complete."""
    ends: list[int] = []
    """The end offset of each partition when the snapshot began."""
    delivered: int = 0
    shortened: int = 0
    warning: str = ""
    deletions: Literal["first", "done", "last"] = "last"
    """When the rows that the snapshot lacks are deleted. Without this field they are deleted last."""
    is_undone: bool = False
    """Whether a restore removed commands from the database, so that the topic needs a new snapshot."""


class TableSource(Worker[TableLink, Cursor]):
    """The worker of a `TableLink`: appends a table's rows and changes to a topic.

    The database captures snapshot rows interleaved with concurrent changes. The worker reads that range twice:
    first for the snapshot rows, then for the changes.
    """

    cursor_type = Cursor
    _now = 0
    """The timestamp in milliseconds for the records that are being built."""
    _confirmed = (0, -math.inf)
    """The last position that this worker confirmed to the database, and the time of that confirmation."""
    _released = -1
    """The value of `Source.confirmed` before the last confirmation."""
    _schemas: TableSchemas | None = None
    _layout = -1
    """The `Source.layout` for which `_is_missing` is known."""
    _is_missing = False
    _has_null_key = False
    """Whether a row since the last `BEGIN` had a null in its primary key."""

    async def run(self) -> None:
        await self.load_size_limit()
        await self._load_schemas()
        source = await self.other_end.call(
            Sql.open_source, self.state.id, self.topics.node.machine_name, self.link.table
        )
        # A newly opened capture has unrelated positions, so start over with a snapshot.
        if source.opened != self.cursor.opened:
            epoch = self.cursor.epoch + bool(self.cursor.opened)
            await self.advance(
                self.cursor_with(
                    cluster=self.cluster, opened=source.opened, epoch=epoch, position=-1, began=0
                )
            )
        elif self.cursor.cluster != self.cluster:
            await self._resume_after_restore()
        skipped_to = 0
        while True:
            cursor = self.cursor
            stored = cursor.copied if cursor.is_copying else cursor.position
            after = max(skipped_to, stored)
            page = await self.other_end.call(
                Sql.source_page, self.state.id, after, snapshot=cursor.is_copying
            )
            skipped_to = 0
            # The database no longer has the next changes, so only a new snapshot can continue the topic.
            if page.changes is None or cursor.position < page.source.confirmed:
                await self._restart_snapshot(page.source, is_lost=page.changes is None)
                continue
            if page.source.layout != self._layout:
                self._layout = page.source.layout
                self._is_missing = await self.other_end.call(Sql.sink_columns, self.link.table) is None
            self._report(page.last - (cursor.position if cursor.is_copying else min(after, page.last)))
            if page.changes.rows:
                await self._deliver(page, page.changes)
            elif page.changes.position - stored >= UNSTORED_POSITIONS:
                await self.advance(self._cursor_at(page.changes.position))
            elif cursor.is_copying:
                await self.other_end.call(Sql.copy_source, self.state.id)
            else:
                # Only other tables have changed. Skip ahead in memory, which saves a command.
                skipped_to = page.changes.position
                self._report(0)
                await self._idle(page.source)
                continue
            await self._confirm(page.source)

    async def _load_schemas(self) -> None:
        if (link := self.link).schemas is True:
            table = await self.other_end.call(Sql.sink_columns, link.table)
            declared = {column.name: column.type for column in table.columns} if table else {}
            self._schemas = TableSchemas(f"{link.machine}.{link.table}", declared)

    def _change(
        self,
        key: bytes,
        before: Row | None,
        after: Row | None,
        origin: Origin,
        max_bytes: int,
        *,
        is_whole: bool = False,
    ) -> list[Message]:
        return encode_change(
            key, before, after, origin, self._now, max_bytes, self._schemas, is_whole=is_whole
        )

    async def _deliver(self, page: SourcePage, changes: ChangesPage) -> None:
        """Append a page's rows up to the first `BEGIN` or `END` marker, or handle a leading marker."""
        await self._load_schemas()
        self._now = self.log_time
        layouts = {at: Layout(table.columns, self._schemas) for at, table in changes.tables.items()}
        rows = list(takewhile(lambda row: row[2] not in (BEGIN, END), changes.rows))
        commits, buffer = iter(page.commits), RecordBuffer(self)
        commit, last_position, count, shortened = next(commits), 0, 0, 0
        if self.cursor.deletions == "first" and changes.rows[0][2] != BEGIN:
            await self._delete_missing_rows(layouts[cast(int, changes.rows[0][1])], commit)
            return
        for row in rows:
            position = cast(int, row[0])
            while commit.position < position:
                commit = next(commits)
            messages, is_whole = self._messages(
                row, layouts[cast(int, row[1])], commit, page, is_whole=not changes.is_long
            )
            if not buffer.has_room(messages):
                await buffer.send(self._cursor_at(last_position, count, shortened))
                count = shortened = 0
            buffer.add(messages)
            last_position, count, shortened = position, count + 1, shortened + (not is_whole)
        if rows:
            await buffer.send(self._cursor_at(last_position, count, shortened))
            return
        position = cast(int, changes.rows[0][0])
        if not self.cursor.is_copying:
            await self._begin_snapshot(position)
            return
        # A BEGIN here ends a snapshot that will never be complete.
        if changes.rows[0][2] == END and self.cursor.deletions == "last":
            origin = self._origin(self.cursor.began, commit, reason="missing")
            await self._correct(missing_rows(self, self.cursor.ends), origin)
        await self.advance(self.cursor_with(copied=position, is_copying=False))

    async def _delete_missing_rows(self, layout: Layout, commit: Commit) -> None:
        """Delete the rows that the topic has and the snapshot lacks, before any row of the snapshot is delivered.

        A later deletion could remove a row of the snapshot from a copy: `{"id": 1}` and `{"id": 1, "shop": 7}` are two
        keys in the topic, but one row in a table. If the table changed again before the snapshot was complete, delete
        only the keys with other fields or in other partitions, so that the topic never has live keys of two kinds.
        """
        is_complete = False

        async def snapshot_keys() -> AsyncIterator[list[bytes]]:
            nonlocal is_complete
            after = self.cursor.began
            while self.cursor.is_copying:
                page = await self.other_end.call(Sql.source_page, self.state.id, after, snapshot=True)
                if page.changes is None:
                    return
                self._report(page.last - self.cursor.position)
                rows = list(takewhile(lambda row: row[2] == READ, page.changes.rows))
                yield [layout.key_and_row(row[3 + layout.width :])[0] for row in rows]
                if markers := page.changes.rows[len(rows) :]:
                    is_complete = markers[0][2] == END
                    return
                if (after := page.changes.position) >= page.last:
                    if not page.source.is_copying:
                        return
                    await self.other_end.call(Sql.copy_source, self.state.id)

        missing = missing_rows(self, self.cursor.ends, snapshot_keys())
        deletions = (
            correction
            async for correction in missing
            if is_complete
            or correction.former_partition is not None
            or key_names(correction.key) != layout.key_names
        )
        await self._correct(
            deletions, self._origin(self.cursor.began, commit, reason="missing"), layout.key_names
        )
        await self.advance(self.cursor_with(deletions="done" if is_complete else "last"))

    def _messages(
        self,
        row: list[Value],
        layout: Layout,
        commit: Commit,
        page: SourcePage,
        *,
        is_whole: bool,
    ) -> tuple[list[Message], bool]:
        """Return the records for one captured row, and whether they contain all of its values."""
        position, kind, middle = cast(int, row[0]), row[2], 3 + layout.width
        old_key, before = (b"", None) if kind in (INSERT, READ) else layout.key_and_row(row[3:middle])
        key, after = (old_key, None) if kind == DELETE else layout.key_and_row(row[middle:])
        origin = self._origin(position, commit)
        if after is not None:
            origin.unique, origin.unique_fingerprints = page.unique, page.unique_fingerprints
            origin.is_keyless = layout.hides_row_id
            if b'"sha256"' in key and not key_names(key):
                origin.hashed_key = layout.key_names
            self._has_null_key |= layout.has_null_key(row[middle:])
        if kind == READ:
            origin.row = position - self.cursor.began
            origin.snapshot, origin.position = "true", origin.position - origin.row
            origin.tx_id = origin.position
        if before is None or key == old_key:
            messages = self._change(key, before, after, origin, self.max_record_bytes, is_whole=is_whole)
            return messages, not origin.unavailable
        # The primary key has changed. Like Debezium, emit a deletion and an insertion.
        deletion_origin = self._origin(position, commit)
        created = self._change(
            key,
            None,
            after,
            origin,
            self.max_record_bytes - min(self.max_record_bytes // 2, 50_000),
            is_whole=is_whole,
        )
        deleted = self._change(
            old_key, before, None, deletion_origin, self.max_record_bytes - created[0].size, is_whole=is_whole
        )
        return deleted + created, not (origin.unavailable or deletion_origin.unavailable)

    def _origin(self, position: int, commit: Commit, *, reason: str = "", later: int = 0) -> Origin:
        link, base = self.link, (self.cursor.epoch + later) * EPOCH
        last = base + (position if reason else commit.position)
        return Origin(
            CONNECTOR, link.machine, link.table, commit.time, "false", base + position, last, reason=reason
        )

    def _cursor_at(self, position: int, count: int = 0, shortened: int = 0) -> Cursor:
        """Return the cursor at `position`, after `count` more delivered and `shortened` more truncated changes."""
        cursor = self.cursor
        return self.cursor_with(
            **{"copied" if cursor.is_copying else "position": position},
            delivered=cursor.delivered + count,
            shortened=cursor.shortened + shortened,
            warning=_NULL_KEY if self._has_null_key else cursor.warning,
        )

    async def _begin_snapshot(self, position: int, **changes: object) -> None:
        """Start delivering the snapshot that begins at `position`."""
        self._has_null_key = False
        ends = [read.end for read in await self.bounds(self.link.topic)]
        changes |= {"is_copying": True, "ends": ends, "deletions": "first" if any(ends) else "done"}
        await self.advance(
            self.cursor_with(position=position, began=position, copied=position, is_undone=False, **changes)
        )

    async def _restart_snapshot(self, source: Source, *, is_lost: bool) -> None:
        """Start the initial snapshot, or request a new snapshot because the database lacks the next changes."""
        if not (self.cursor.began or is_lost) and source.began > source.confirmed:
            await self._begin_snapshot(source.began)
            return
        await self.advance(self.cursor)  # fails for a deposed worker, which only believes to be behind
        source = await self.other_end.call(Sql.restart_source, source.id, source.began)
        cause = (
            "the connector was too far behind" if is_lost else "the topic and the table were too far apart"
        )
        if self.cursor.is_undone:
            cause = "a restore took commands out of the database"
        await self._begin_snapshot(
            source.began, warning=f"{cause}: a new snapshot stands for the changes in between"
        )

    async def _resume_after_restore(self) -> None:
        """Resume after a restore from backup: revert the changes that the topic has and the database has lost."""
        cursor = self.cursor
        last_restored = await self.other_end.call(Sql.source_commit, self.other_end.node.restored_at(0))
        resumed = self.cursor_with(cluster=self.cluster, epoch=cursor.epoch + 1)
        if cursor.is_undone:
            await self.advance(msgspec.structs.replace(resumed, position=-1))
            return
        # The topic is not ahead of the database, so there is nothing to revert.
        if last_restored is not None and max(cursor.position, cursor.copied) <= last_restored.position:
            await self.advance(resumed)
            return
        # Revert the lost changes if the topic still has them all. Otherwise fall back to a new snapshot.
        undone = None
        if last_restored is not None and cursor.began <= last_restored.position:
            undone = await undone_changes(
                self, cursor.epoch * EPOCH + last_restored.position, last_restored.time
            )
        if last_restored is None or undone is None:
            await self.advance(msgspec.structs.replace(resumed, position=-1))
            return
        await self._correct(
            undone, self._origin(last_restored.position, last_restored, reason="restore", later=1)
        )
        resumed = msgspec.structs.replace(
            resumed,
            position=min(cursor.position, last_restored.position),
            copied=min(cursor.copied, last_restored.position),
            is_copying=cursor.is_copying or cursor.copied > last_restored.position,
        )
        await self.advance(resumed)

    async def _correct(
        self, corrections: AsyncIterable[Correction], origin: Origin, next_key: Sequence[str] = ()
    ) -> None:
        """Append corrections without moving the cursor. A later worker sees in the topic which corrections are done."""
        buffer, self._now = RecordBuffer(self), self.log_time
        async for key, before, after, partition in corrections:
            record_origin = msgspec.structs.replace(origin, unavailable=[])
            if next_key and key_names(key) not in ([], next_key):
                record_origin.next_key = list(next_key)
            messages = self._change(key, before, after, record_origin, self.max_record_bytes)
            if not buffer.has_room(messages):
                await buffer.send(self.cursor)
            buffer.add([message._replace(destination=partition) for message in messages])
        await buffer.send(self.cursor)

    async def _confirm(self, source: Source) -> None:
        """Periodically confirm the delivered position, so that the database can delete older changes."""
        position, (last_confirmed, confirmed_at) = self.cursor.position, self._confirmed
        is_due = position - last_confirmed >= MAX_SCAN // 2 or self.clock() - confirmed_at >= _CONFIRM_SECONDS
        if is_due and position > source.confirmed:
            await self.other_end.call(Sql.confirm_source, source.id, position, self.link.keep_ms)
            self._confirmed, self._released = (position, self.clock()), source.confirmed

    async def _idle(self, source: Source) -> None:
        """Sleep until the table changes, or until the database can delete more of the delivered changes."""
        # If the last confirmation released nothing, the changes are still too young to be removed.
        was_futile = (self._confirmed[0], self._released) == (self.cursor.position, source.confirmed)
        await self._confirm(source)
        if self.cursor.position <= source.confirmed:
            await self.sleep()
        else:
            await self.sleep(max(_CONFIRM_SECONDS, self.link.keep_ms / 1000 if was_futile else 0))

    def _report(self, lag: int) -> None:
        cursor = self.cursor
        state = "snapshot" if cursor.is_copying else "running"
        warning = cursor.warning
        if self._is_missing:
            warning = (
                f"{self.link.machine} has no table {self.link.table}: create it again, or remove the "
                "connector"
            )
        self.report(LinkStatus(state, lag, cursor.delivered, cursor.shortened, warning=warning))


async def missing_rows(
    worker: Worker[TableLink, Any], ends: Sequence[int], undelivered: AsyncIterable[list[bytes]] | None = None
) -> AsyncIterator[Correction]:
    """Yield a deletion for each row that the topic had before a snapshot, and that the snapshot lacks.

    The snapshot began at the offsets `ends`. `undelivered` yields its keys that are not in the topic yet. It is
    exhausted before the first deletion.

    Compaction works within a partition. So before a snapshot is delivered, the rows that an earlier link with fewer
    partitions has left in other partitions are deleted there too.
    """
    partitions = worker.state.partitions
    bounds = await worker.bounds(worker.link.topic)
    earlier = [
        (at, bounds[at].start, end) for at, end in enumerate(ends[:partitions]) if bounds[at].start < end
    ]
    if not earlier:
        return
    with closing(sqlite3.Connection("")) as keys:  # spills to a temporary file if there are many keys
        # Pass 1: find the last record of each key that was live before the snapshot.
        keys.execute(
            "create table live (key blob, part integer, at integer, primary key (key, part)) without rowid"
        )
        for span in earlier:
            async for records in worker.scan(*span):
                last = {record.message.key: record for record in records if record.message.key is not None}
                places = ((key, record.partition, record.offset) for key, record in last.items())
                keys.executemany("insert or replace into live values (?, ?, ?)", places)
                _forget(keys, (record for record in last.values() if record.message.value is None))
        # Pass 2: drop the keys that the snapshot has, or that were already corrected.
        for at, end in enumerate(ends):
            async for records in worker.scan(at, end, bounds[at].end):
                _forget(keys, records)
        if undelivered is not None:
            async for snapshot_keys in undelivered:
                keys.executemany(_FORGET, ((key, partition_of(key, partitions)) for key in snapshot_keys))
        # Pass 3: reread the remaining records, because a deletion carries the old row.
        find = "select 1 from live where key = ? and part = ? and at = ?"
        for span in earlier if keys.execute("select 1 from live").fetchone() else ():
            async for records in worker.scan(*span):
                for record in records:
                    is_last = keys.execute(
                        find, (record.message.key, record.partition, record.offset)
                    ).fetchone()
                    if (
                        is_last
                        and (envelope := _envelope(worker, record)) is not None
                        and envelope.after is not None
                    ):
                        key = record.message.key or b""
                        if record.partition == partition_of(key, partitions):
                            yield Correction(key, envelope.after, None)
                        elif undelivered is not None:
                            yield Correction(key, envelope.after, None, record.partition)


async def undone_changes(
    worker: Worker[TableLink, Any], cut: int, time: int
) -> AsyncIterator[Correction] | None:
    """Return the corrections that revert the topic's changes after position `cut`, none of which predates `time`.

    Return None if the changes cannot be reverted: the topic lacks some of their records or values, or they are too
    large.
    """
    wanted, present, size = dict[bytes, Row | None](), dict[bytes, Row | None](), 0
    for at, bounds in enumerate(await worker.bounds(worker.link.topic)):
        first = await worker.topics.call(Topics.offset_since, worker.link.topic, at, time)
        if first is None:
            continue
        expected_offset = max(first[0] - 1, 0)  # if the one before is gone, compaction may have removed any
        async for records in worker.scan(at, expected_offset, bounds.end):
            for record in records:
                if record.offset != expected_offset or size > _MAX_UNDONE_BYTES:
                    return None
                expected_offset += 1
                key, envelope = record.message.key, _envelope(worker, record)
                if key is None or envelope is None:
                    continue
                origin = envelope.source
                is_lost = origin.position + origin.row > cut and origin.position // EPOCH == cut // EPOCH
                # After a cascade within the table, the first `before` of a key need not be its committed row.
                is_continuous = key not in wanted or envelope.before == present[key]
                if is_lost and not (is_continuous and at == partition_of(key, worker.state.partitions)):
                    return None
                if is_lost and key not in wanted:
                    if any(name.startswith("before.") for name in origin.unavailable):
                        return None
                    wanted[key] = envelope.before
                if key in wanted:
                    present[key], size = envelope.after, size + record.message.size
    return _differences(present, wanted)


async def _differences(
    present: dict[bytes, Row | None], wanted: dict[bytes, Row | None]
) -> AsyncIterator[Correction]:
    """Yield corrections from the `present` to the `wanted` rows. Deletions come first, to free unique values."""
    latest_first = list(wanted.items())[::-1]
    for key, row in sorted(latest_first, key=lambda key_and_row: key_and_row[1] is not None):
        if repr(present[key]) != repr(row):  # 1 is not 1.0
            yield Correction(key, present[key], row)


def _envelope(worker: Worker[TableLink, Any], record: StoredRecord) -> Envelope | None:
    envelope, link = decode_envelope(record.message), worker.link
    is_own = envelope and (envelope.source.db, envelope.source.table.lower()) == (
        link.machine,
        link.table.lower(),
    )
    return envelope if is_own else None


def _forget(keys: sqlite3.Connection, records: Iterable[StoredRecord]) -> None:
    keys.executemany(_FORGET, ((record.message.key, record.partition) for record in records))
