"""`TableSink`, the worker that writes a topic's records to a table, and rejected records to a dead letter topic.

The database stores the consumed offsets (`Offsets`) in the same command as the rows. `Topics` stores only the
progress of the dead letter topic (`Cursor`).

`in_source_order` merges the partitions into the order in which a link wrote a table's changes. Otherwise a unique
value that moves between rows in different partitions could reach the new row first. Records of other producers have
no order across partitions.

The worker stops where the topic has lost records or tombstones that the table needs (`_check_gap`).
"""

import asyncio
import heapq
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, NoReturn, TypeAlias

import msgspec

from statemachines.sql import Sql, SqlError, Statement, quoted
from statemachines.sql.links.sinks import MAX_WRITES, Delivery, Refusal, Rule
from statemachines.sql.links.tables import LinkMoved
from statemachines.topics.link_state import FillLink, LinkStatus
from statemachines.topics.links.changes import Change, RecordRejected, parse_record
from statemachines.topics.links.debezium import decode_envelope
from statemachines.topics.links.json_schema import compile_row_check
from statemachines.topics.links.messages import Message, StoredRecord
from statemachines.topics.links.row_writer import NeedsAlteration, RowStatement, RowWriter
from statemachines.topics.links.worker import COMMAND_BYTES, LinkBlocked, RecordBuffer, Worker, decode_cursor
from statemachines.topics.machine import Topics
from statemachines.topics.messages import CleanupProgress

Order: TypeAlias = tuple[int, ...]
Reader: TypeAlias = Callable[[int, int], Awaitable[tuple[list[StoredRecord], int]]]
"""A function that takes a partition and an offset, and returns some records and the offset after them."""
_ERROR_HEADER_PREFIX = b"__connect.errors."
"""The prefix of Kafka Connect's headers on dead letter records."""
_YIELD_EVERY = 200
"""The number of records after which the worker yields to the event loop."""
_MAX_REASON_LENGTH = 1000
_REBUILD_SECONDS = 2.0
"""How long a migration without a transaction gets to copy the rows into a table that it has recreated."""
_NO_SCHEMAS = (
    "Debezium's records have no schemas, so decimals, dates, times and bytes can stay encoded in columns of other "
    "types: set schemas.enable=true in Kafka Connect"
)
_UNDONE = (
    "a restore took commands out of the topics, so the connector's offsets may name other records: remove the "
    "connector, empty its table, and create the connector again"
)


class Cursor(msgspec.Struct, frozen=True):
    """A sink's progress in copying rejected records to the dead letter topic. `Topics` stores this cursor."""

    cluster: int = 0
    reported: int = 0
    """The number of the last rejection that was copied to the dead letter topic."""
    count: int = 0
    unsure: list[int] = []
    """For each partition, the offset before which rejections may already be reported under other numbers."""
    is_undone: bool = False
    """Whether a restore removed commands from the topics, so the table's offsets may point at other records."""


class Offsets(msgspec.Struct, frozen=True):
    """A sink's position in its source topic. The database stores the position atomically with the rows."""

    cluster: int = 0
    next: dict[int, int] = {}
    """The next offset to read, by partition. Empty until the link has begun. A missing partition is read from 0."""
    delivered: int = 0
    warning: str = ""
    key: list[str] = []
    """The primary key of the source table, if a link writes the topic."""
    tables: list[str] = []
    """The first two source tables that records of Debezium have named."""
    awaits_table: bool = False
    """Whether the table is missing, and the records from `next` on suffice to create and fill it."""
    compacted: dict[int, int] = {}
    """By partition, the lowest `CleanupProgress.compacted` of any read since the link began. The default is 0.

    The link needs no tombstone before that offset, because it has read no record that such a tombstone deletes.
    """
    key_use: int = 0
    """The `KeyUse` of the records so far."""


class _KeyChange(Exception):
    """The source table has a new primary key, which must be handled before this change."""

    def __init__(self, change: Change) -> None:
        super().__init__()
        self.change = change


class TableSink(Worker[FillLink, Cursor]):
    """The worker of a `FillLink`: applies a topic's records to a table, exactly once.

    The database stores each rejection in the same command as the neighbouring rows. The worker then copies the
    rejected record to the dead letter topic.
    """

    cursor_type = Cursor
    _offsets = Offsets()
    _reported_before: set[tuple[int, int]] | None = None
    _announced_key: Sequence[str] = ()
    """The last `Origin.next_key` that was handled."""
    _deleted_key: bytes | None = None
    """The key of the previous record, if that was a deletion by a link. Its tombstone comes next."""

    async def run(self) -> None:
        await self.load_size_limit()
        self._check = compile_row_check(self.link.schema) if self.link.schema else None
        await self._load_table()
        await self._resume()
        if self.cursor.is_undone:
            raise LinkBlocked(_UNDONE)
        await self._handle_replacement()
        await self._check_position()
        while True:
            await self._report_refusals()
            bounds = await self.bounds(self.link.topic)
            spans = {at: range(self._offsets.next.get(at, 0), read.stable) for at, read in enumerate(bounds)}
            self._report(spans)
            if not (pending := {at: span for at, span in spans.items() if span}):
                await self._refill_if_dropped()
                await self.sleep()
                continue
            await self._load_table()
            async for records, ends in in_source_order(self._read_from, pending):
                await self._fill(records, ends)
                self._report(pending)

    async def _resume(self) -> None:
        """Load the position from the database. After a restore, rewind to where the restored topic ended."""
        sink = await self.other_end.call(Sql.open_sink, self.state.id, self.topics.node.machine_name)
        self._step, self._offsets = sink.step, decode_cursor(Offsets, sink.cursor)
        cursor, ends = self.cursor, [read.end for read in await self.bounds(self.link.topic)]
        if sink.step and self._offsets.cluster != self.cluster:
            await self._rewind(self._ends_at_restore(ends))
        # After a restore, or with a new sink, rejections are numbered anew and may already have been reported.
        if cursor.cluster not in (0, self.cluster) or (cursor.reported and not sink.step):
            cursor = self.cursor_with(reported=0, unsure=ends)
        # This fails if the link was removed meanwhile. The sink just opened would then be new, and replay
        # everything.
        await self.advance(msgspec.structs.replace(cursor, cluster=self.cluster), has_seen_marks=True)

    def _ends_at_restore(self, present: list[int]) -> list[int]:
        marks, entry = self.state.marks, self.topics.node.restored_at(0)
        until_then = [mark for mark in marks if mark.appended <= entry] or marks[:1]
        return until_then[-1].ends if until_then else present

    async def _rewind(self, ends: list[int]) -> None:
        old_offsets = self._offsets
        offsets = {at: min(offset, ends[at]) for at, offset in old_offsets.next.items() if at < len(ends)}
        warning = old_offsets.warning
        if lost := sum(old_offsets.next.values()) - sum(offsets.values()):
            warning = f"the table has the rows of up to {lost:,} records that the restored topic lacks"
        # New tombstones can take the offsets of the lost records.
        compacted = {at: min(low, ends[at]) for at, low in old_offsets.compacted.items() if at < len(ends)}
        rewound = msgspec.structs.replace(old_offsets, next=offsets, compacted=compacted, warning=warning)
        await self._send(rewound, ends=ends)

    async def _load_table(self) -> None:
        link = self.link
        await self.other_end.catch_up()
        self._table = await self.other_end.call(Sql.sink_columns, link.table)
        if self._table is None and not link.create:
            raise LinkBlocked(
                f"{link.machine} has no table {link.table}: create it, or have the connector do so (--create)"
            )
        self._writer = RowWriter(
            link.table, self._table, create=link.create, check=self._check, key_use=self._offsets.key_use
        )

    async def _refill_if_dropped(self) -> None:
        """Rewind to the start of the topic if the table was dropped together with rows already delivered.

        Raises:
            LinkMoved: the link was rewound, or the table exists after all. The runner starts a new worker.
        """
        offsets = self._offsets
        if self._table is not None or offsets.awaits_table:
            return
        self._offsets = msgspec.structs.replace(offsets, awaits_table=True)
        if not offsets.delivered:
            return
        if await self.other_end.call(Sql.sink_columns, self.link.table) is not None:
            raise LinkMoved(f"the table {self.link.table} was just created")  # as by a deposed worker
        await self._refill("missing")

    async def _handle_replacement(self) -> None:
        """Refill the table or warn, if it has replaced a table with more rows. Until then, deliveries fail."""
        if not await self._lost_rows():
            return
        key = self._offsets.key
        if key and await self._newest_key() not in ([], key):  # a whole snapshot follows
            await self._send(self._offsets, accepts_loss=True)
            return
        await asyncio.sleep(_REBUILD_SECONDS)
        await self._load_table()
        if not (lost := await self._lost_rows()):
            return
        # Otherwise a replay could double rows: those that the table has kept, or those that the user has archived.
        if (key or self.link.create) and await self._is_empty():
            await self._refill("replaced by an empty table")
        warning = (
            f"{self.link.table} was replaced by a table that lacks {lost:,} of its rows: to get them back, "
            "empty the table and create the connector again"
        )
        await self._send(msgspec.structs.replace(self._offsets, warning=warning), accepts_loss=True)

    async def _lost_rows(self) -> int:
        return await self.other_end.call(Sql.sink_lost_rows, self.state.id, self.link.table)

    async def _refill(self, cause: str) -> NoReturn:
        """Rewind to the start of the topic, and raise `LinkMoved` so that the runner starts a new worker."""
        # Records that are refused again must not be reported again.
        await self._report_refusals()
        ends = [read.end for read in await self.bounds(self.link.topic)]
        await self.advance(self.cursor_with(unsure=ends))
        warning = (
            f"{self.link.table} was {cause}, so the connector went back to the first record that the topic "
            "has"
        )
        await self._send(
            msgspec.structs.replace(self._offsets, next={}, key=[], warning=warning), accepts_loss=True
        )
        raise LinkMoved(warning)

    async def _check_position(self) -> None:
        """Store where a new link begins, so that later losses show. Then check every partition for a gap."""
        partitions = range(len(await self.bounds(self.link.topic)))
        if not self._offsets.next:
            progress = {at: await self._cleanup_progress(at) for at in partitions}
            starts = {at: progress[at].start for at in partitions}
            compacted = {at: progress[at].compacted for at in partitions if progress[at].compacted}
            await self._send(msgspec.structs.replace(self._offsets, next=starts, compacted=compacted))
        for at in partitions:
            await self._check_gap(at, self._offsets.next.get(at, 0))

    async def _read_from(self, partition: int, offset: int) -> tuple[list[StoredRecord], int]:
        # Cleanup runs concurrently. So note what the read may return before the read, and what it may lack after.
        if (lowest := self._offsets.compacted.get(partition, 0)) > offset:
            lowest = min(lowest, (await self._cleanup_progress(partition)).compacted)
            compacted = self._offsets.compacted | {partition: lowest}
            self._offsets = msgspec.structs.replace(self._offsets, compacted=compacted)
        records, end = await self.read(self.link.topic, partition, offset)
        await self._check_gap(partition, offset)
        return records, end

    async def _check_gap(self, partition: int, offset: int) -> None:
        """Raise `LinkBlocked` if a partition has lost records, or tombstones that the table needs, from `offset` on."""
        progress = await self._cleanup_progress(partition)
        if progress.start > offset:
            loss = f"the records at offsets {offset} to {progress.start - 1} were deleted"
        elif progress.purged > max(offset, self._offsets.compacted.get(partition, 0)):
            loss = f"tombstones before offset {progress.purged} expired (delete.retention.ms)"
        else:
            return
        await self._report_refusals()
        await self._refill_if_dropped()
        raise LinkBlocked(
            f"in partition {partition} of {self.link.topic}, {loss} before the connector read them: remove the "
            f"connector, empty {self.link.table}, and create the connector again to copy what the topic still has"
        )

    async def _cleanup_progress(self, partition: int) -> CleanupProgress:
        return await self.topics.call(Topics.cleanup_progress, self.link.topic, partition)

    async def _fill(self, records: list[StoredRecord], ends: dict[int, int]) -> None:
        """Write records, and advance to the offsets `ends` with the last record."""
        written, batch_size = 0, MAX_WRITES
        while written < len(records):
            batch = records[written : written + batch_size]
            try:
                written += await self._write(batch, ends if written + batch_size >= len(records) else {})
                batch_size = min(2 * batch_size, MAX_WRITES)
            except SqlError as error:  # such as a deferred constraint: halving finds the record
                batch_size = max(len(batch) // 2, 1)
                if len(batch) == 1:
                    if batch[0].damage:
                        raise
                    records[written] = batch[0]._replace(damage=error.reason)
        if not records:
            await self._send(self._offsets_at(ends, 0))

    async def _write(self, records: Sequence[StoredRecord], ends: dict[int, int]) -> int:
        """Write as many leading records as fit in one command, and return their number.

        The offsets `ends` apply only if all records are written.
        """
        statements, writes, size, count = dict[tuple[str, Rule], int](), list[Any](), 0, 0
        for record in records:
            try:
                write = await self._statement(record)
            except (NeedsAlteration, _KeyChange) as needed:
                # Write the earlier records first. A schema change needs a command of its own.
                if count:
                    break
                if isinstance(needed, _KeyChange):
                    await self._handle_key_change(needed.change)
                else:
                    await self._refill_if_dropped()
                    await self._send(self._offsets, alteration=needed.statement)
                await self._load_table()
                return 0
            if write is not None:
                (sql, values, rule), length = write
                size += length + (0 if (sql, rule) in statements else len(sql.encode()) + rule.size)
                if size > COMMAND_BYTES and count:
                    break
                number = statements.setdefault((sql, rule), len(statements))
                writes.append((record.partition, record.offset, number, values))
            count += 1
            if not count % _YIELD_EVERY:
                await asyncio.sleep(0)
        await self._refill_if_dropped()
        next_offsets = {record.partition: record.offset + 1 for record in records[:count]}
        offsets = self._offsets_at(next_offsets | ends if count == len(records) else next_offsets, count)
        if await self._send(
            offsets,
            statements=[sql for sql, _ in statements],
            writes=writes,
            rules={number: rule for (_, rule), number in statements.items() if rule != Rule()},
            defers=self._writer.refers_to_itself,
        ):
            await self._report_refusals()
        return count

    async def _statement(self, record: StoredRecord) -> tuple[RowStatement, int] | None:
        """Return a record's statement and the size of its values, or None if the record changes nothing.

        For a rejected record, the statement has no SQL, and its only value is the reason.
        """
        try:
            if record.damage:
                raise RecordRejected(record.damage)
            self._note_source(change := parse_record(record.message, self._writer.columns))
            if self._table is None and change.is_from_link and change.row and not change.key_names:
                change.unhash_key(await self._newest_key())  # a stored record may lack `hashedKey`
            if change.op == "t":
                await self._check_truncation()
            if (statement := self._row_statement(change)) is None:
                return None
            size = len(msgspec.msgpack.encode(statement.values)) + 24
            if size + len(statement.sql) + statement.rule.size > COMMAND_BYTES:
                raise RecordRejected(f"its row has {size:,} bytes, and a command {COMMAND_BYTES:,} at most")
        except RecordRejected as rejection:
            reason = str(rejection)[:_MAX_REASON_LENGTH]
            return RowStatement("", [reason]), len(reason.encode()) + 32
        except NeedsAlteration as needed:
            if len(needed.statement.encode()) > COMMAND_BYTES // 2:
                return await self._statement(record._replace(damage="the names of its fields are too long"))
            raise
        return statement, size

    def _note_source(self, change: Change) -> None:
        """Record the source table of a Debezium change, and warn if it has no schema. The next command stores both."""
        tables = self._offsets.tables
        if change.table and len(tables) < 2 and change.table[:_MAX_REASON_LENGTH] not in tables:
            self._offsets = msgspec.structs.replace(
                self._offsets, tables=[*tables, change.table[:_MAX_REASON_LENGTH]]
            )
        if change.is_untyped and not self._offsets.warning:
            self._offsets = msgspec.structs.replace(self._offsets, warning=_NO_SCHEMAS)

    async def _check_truncation(self) -> None:
        """Raise `RecordRejected` if emptying the table could remove rows that the source still has."""
        target = self.link.machine, self.link.table.lower()
        links = [state.link for state in await self.topics.call(Topics.links)]
        if (
            sum(isinstance(link, FillLink) and (link.machine, link.table.lower()) == target for link in links)
            > 1
        ):
            raise RecordRejected("it truncates the table, which another link fills too")
        if len(self._offsets.tables) > 1:
            raise RecordRejected("it truncates one of several source tables that share the topic")
        if len(await self.bounds(self.link.topic)) > 1:
            raise RecordRejected(
                "it truncates the table, but has no order relative to the topic's other partitions"
            )

    def _row_statement(self, change: Change) -> RowStatement | None:
        stored_key, names = self._offsets.key, change.key_names
        if change.hints.next_key and change.hints.next_key != self._announced_key:
            raise _KeyChange(change)
        if change.is_from_link and change.row is not None and names and names != stored_key:
            raise _KeyChange(change)
        if change.row is None and stored_key and names and names != stored_key:
            return None  # the table has no rows under an earlier key, and this deletion could hit a new row
        is_repeated = not change.op and change.row is None and self._deleted_key == (change.key or b"")
        self._deleted_key = change.key if change.is_from_link and change.op == "d" else None
        try:
            return self._writer.statement(change)
        except RecordRejected:
            if is_repeated:  # unlike the tombstone, the deletion had the whole row to find it by
                return None
            raise

    async def _handle_key_change(self, change: Change) -> None:
        """Handle a new primary key of the source, which a deletion announces or the first row of a snapshot has.

        A table that the link has created is recreated with the new key, once the old rows are deleted.

        Raises:
            LinkBlocked: the user's table has the old key, under which rows of the source could overwrite each other.
        """
        writer, table, announced = self._writer, self.link.table, change.hints.next_key
        old, new = (change.key_names, announced) if announced else (self._offsets.key, change.key_names)
        if self._table is None and old:  # a whole snapshot follows
            self._offsets = msgspec.structs.replace(self._offsets, awaits_table=True)
        elif self._table is None:
            await self._refill_if_dropped()
        # Stop the link if the table has another key than the source, and the link may not recreate it.
        is_outdated = self._table is not None and not writer.has_key(new)
        if is_outdated and not writer.owns_table and writer.has_key(old):
            if not writer.has_key(newest := await self._newest_key() or new):
                raise LinkBlocked(
                    f"the primary key of the source changed from ({', '.join(old)}) to "
                    f"({', '.join(newest)}): recreate {table} empty with the new key, and the connector "
                    "fills it again"
                )
        # Store the new key. A table that the link owns is recreated at the first row of the new snapshot.
        offsets = msgspec.structs.replace(self._offsets, key=new)
        if announced:
            if self._table is not None and not is_outdated and await self._is_empty():
                await self._send(offsets)  # skips the deletions, which may lack a column of the new key
            self._announced_key = announced
        elif is_outdated and writer.owns_table:
            await self._send(offsets, alteration=writer.definition(change), replaces=True)
        else:
            await self._send(offsets)

    async def _is_empty(self) -> bool:
        select = Statement(f"select 1 from {quoted(self.link.table)} limit 1")
        return not (await self.other_end.call(Sql.select, [select]))[0].rows

    async def _newest_key(self) -> list[str]:
        """Return the source's primary key according to the topic's last records, or [] if they do not show it."""
        last = list[StoredRecord]()
        for at, bounds in enumerate(await self.bounds(self.link.topic)):
            records, _ = await self.read(self.link.topic, at, max(bounds.start, bounds.stable - 2))
            last += filter(order_of, records)
        if not last:
            return []
        change = parse_record(max(last, key=order_of).message)
        return change.hints.next_key or change.key_names

    def _offsets_at(self, offsets: dict[int, int], count: int) -> Offsets:
        old_offsets = self._offsets
        return msgspec.structs.replace(
            old_offsets,
            next=old_offsets.next | offsets,
            delivered=old_offsets.delivered + count,
            key_use=int(self._writer.key_use),
        )

    async def _send(self, offsets: Offsets, **content: Any) -> int:
        """Send the database one delivery that advances to `offsets`. Return how many records the database rejected."""
        if self._table is not None or "alteration" in content:
            offsets = msgspec.structs.replace(offsets, awaits_table=False)
        delivery = Delivery(
            self._step,
            msgspec.msgpack.encode(msgspec.structs.replace(offsets, cluster=self.cluster)),
            self.link.table,
            "" if self._table is None else self._table.definition,
            reported=self.cursor.reported if self.cursor.cluster == self.cluster else 0,
            keep_ms=self.link.keep_ms,
            **content,
        )
        rejected_count = await self.other_end.call(Sql.fill_sink, self.state.id, delivery)
        self._step, self._offsets = self._step + 1, offsets
        return rejected_count

    async def _report_refusals(self) -> None:
        """Copy the database's unreported rejections to the dead letter topic."""
        while refusals := await self.other_end.call(Sql.sink_refusals, self.state.id, self.cursor.reported):
            buffer, read = RecordBuffer(self), dict[tuple[int, int], StoredRecord]()
            number, count = self.cursor.reported, self.cursor.count
            for refusal in refusals:
                if not await self._was_reported(refusal):
                    if (place := (refusal.partition, refusal.offset)) not in read:
                        records, _ = await self.read(self.link.topic, *place)
                        read = {(record.partition, record.offset): record for record in records}
                    message = self._dead_letter(refusal, read.get(place))
                    if not buffer.has_room([message]):
                        await buffer.send(self.cursor_with(reported=number, count=count))
                    buffer.add([message])
                    count += 1
                number = refusal.number
            await buffer.send(self.cursor_with(reported=number, count=count))

    async def _was_reported(self, refusal: Refusal) -> bool:
        unsure = self.cursor.unsure
        if refusal.partition >= len(unsure) or refusal.offset >= unsure[refusal.partition]:
            return False
        if self._reported_before is None:
            self._reported_before = set()
            for at, bounds in enumerate(await self.bounds(self.link.refused)):
                async for records in self.scan(at, bounds.start, bounds.end):
                    self._reported_before.update(filter(None, map(self._origin_of, records)))
        return (refusal.partition, refusal.offset) in self._reported_before

    def _origin_of(self, record: StoredRecord) -> tuple[int, int] | None:
        """Return the source partition and offset of a dead letter record, or None if another link wrote it."""
        headers = {
            name.removeprefix(_ERROR_HEADER_PREFIX): value or b"" for name, value in record.message.headers
        }
        partition, offset = headers.get(b"partition", b""), headers.get(b"offset", b"")
        is_own = (
            headers.get(b"task.id") == self.state.id.encode() and partition.isdigit() and offset.isdigit()
        )
        return (int(partition), int(offset)) if is_own else None

    def _dead_letter(self, refusal: Refusal, record: StoredRecord | None) -> Message:
        """Build a dead letter record: the rejected record, with headers for its source and the reason."""
        fields = {
            b"topic": self.link.topic,
            b"partition": refusal.partition,
            b"offset": refusal.offset,
            b"connector.name": self.link.name,
            b"task.id": self.state.id,
            b"exception.message": refusal.reason[:_MAX_REASON_LENGTH],
        }
        headers = [(_ERROR_HEADER_PREFIX + name, str(value).encode()) for name, value in fields.items()]
        now = self.log_time
        if record is not None:
            whole = record.message._replace(time=now, headers=[*record.message.headers, *headers])
            if whole.size <= self.max_record_bytes:
                return whole
        reason = b"the record is gone" if record is None else b"the record is too large"
        return Message(None, b"", now, [*headers, (b"unavailable", reason)])

    def _report(self, spans: dict[int, range]) -> None:
        offsets = self._offsets
        lag = sum(max(0, span.stop - offsets.next.get(at, 0)) for at, span in spans.items())
        self.report(LinkStatus("running", lag, offsets.delivered, self.cursor.count, warning=offsets.warning))


async def in_source_order(
    read: Reader, spans: Mapping[int, range]
) -> AsyncIterator[tuple[list[StoredRecord], dict[int, int]]]:
    """Yield the records in each partition's offset range, merged into source order, in chunks.

    Each chunk comes with the offsets up to which partitions are then fully consumed, past any trailing transaction
    markers. All ranges must end at the same moment, or a record could overtake an earlier record that lies beyond
    another range.
    """
    offsets = {at: span.start for at, span in spans.items()}
    buffers = {at: deque[StoredRecord]() for at in spans}
    # A k-way merge. A partition with an empty buffer gets the key (), so it is refilled before anything else.
    heads: list[tuple[Order, int]] = [((), at) for at in sorted(spans)]
    records, ends = list[StoredRecord](), dict[int, int]()
    while heads:
        at = heapq.heappop(heads)[1]
        if buffer := buffers[at]:
            records.append(buffer.popleft())
        else:
            if records or ends:
                yield records, ends
                records, ends = [], {}
            fetched, end = await read(at, offsets[at])
            if end <= offsets[at]:
                continue
            buffer.extend(record for record in fetched if record.offset < spans[at].stop)
            offsets[at] = min(end, spans[at].stop)
        if buffer:
            heapq.heappush(heads, (order_of(buffer[0]) if heads else (), at))
        else:
            ends[at] = offsets[at]
            if offsets[at] < spans[at].stop:
                heapq.heappush(heads, ((), at))
    if records or ends:
        yield records, ends


def order_of(record: StoredRecord) -> Order:
    """Return a sort key. A tombstone or a foreign record sorts first, so it directly follows its predecessor."""
    if (envelope := decode_envelope(record.message)) is None:
        return ()
    # Positions start again when a link or its database is replaced. The log time at which the link wrote does not.
    return envelope.ts_ms, envelope.source.position, envelope.source.row, envelope.op != "d"
