"""The database side of a sink: a connector ("link") that copies a topic's records into a table.

The link's worker (`statemachines.topics.links.table_sink`) turns records into SQL and sends each batch as a
`Delivery`. `deliver` writes the rows, stores the rejected records and advances the topic position in one command,
so each record takes effect exactly once.

`require_sink` returns the stored progress (`Sink`), and `refusals` lists the rejected records (`Refusal`).
"""

import sqlite3
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import groupby
from operator import attrgetter

import msgspec

from raftlog import Database
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_5
from statemachines.sql.errors import SqlError
from statemachines.sql.links.columns import TableColumns
from statemachines.sql.links.replaced_tables import lost_rows, watch_table
from statemachines.sql.links.tables import LinkError, LinkMoved, has_links
from statemachines.sql.links.unique_indexes import FINGERPRINT_LEVEL, evict_conflicts
from statemachines.sql.values import Value, quoted

MAX_WRITES = 1 << 12
"""The maximum number of writes in one `Delivery`."""
_ERRORS = (sqlite3.Error, sqlite3.Warning, ValueError, OverflowError)


class Sink(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a link that fills a table."""

    step: int
    """The number of deliveries applied. A delivery must carry this number, so a duplicate is rejected."""
    cursor: bytes
    """The position in the topic, as the link's worker encodes it."""


class Rule(msgspec.Struct, frozen=True, array_like=True):
    """Extra handling for the writes of one statement."""

    eviction: str = ""
    """If a write fails, run this statement with the same values, and try the write again."""
    if_missing: str = ""
    """If set, a write that changes no row is rejected with this reason."""
    fingerprints: tuple[str, ...] = ()
    """If a write fails, also evict the rows that conflict with `insert` in the unique indexes of these fingerprints."""
    insert: str = ""
    """The write's statement without its conflict clause."""

    @property
    def size(self) -> int:
        """The number of bytes that the rule adds to a delivery."""
        return len("".join((self.eviction, self.if_missing, *self.fingerprints, self.insert)).encode())


class Write(msgspec.Struct, array_like=True):
    """The SQL statement that applies one topic record to the table."""

    partition: int
    offset: int
    statement: str
    """The SQL. Empty if the worker has rejected the record, in which case `values` holds only the reason."""
    values: list[Value]
    rule: Rule


class Refusal(msgspec.Struct, frozen=True, array_like=True):
    """A topic record that could not be written to the table."""

    number: int
    """A sequence number that increases with each rejected record."""
    partition: int
    offset: int
    reason: str


class Delivery(msgspec.Struct, array_like=True):
    """A batch of writes for a sink, with the topic position after them."""

    step: int
    cursor: bytes
    table: str = ""
    definition: str = ""
    """The `create table` statement that the worker expects, or empty if it expects no table."""
    alteration: str = ""
    """A statement that creates or alters the table before the writes."""
    statements: list[str] = []
    writes: list[tuple[int, int, int, list[Value]]] = []
    """For each write: the partition, the offset, an index into `statements`, and the values."""
    reported: int = 0
    """The number up to which rejected records have been published to their topic."""
    keep_ms: int = 0
    """How long published rejections are retained, in case their topic is restored from a backup."""
    ends: list[int] = []
    """After a restore, the end offset of each partition. Rejections of later records are deleted."""
    rules: dict[int, Rule] = {}
    """The rules by index into `statements`."""
    replaces: bool = False
    """The alteration creates the table again, with another primary key. The table must be empty."""
    defers: bool = False
    """Check foreign keys after the last write, so that a row can refer to a later row."""
    accepts_loss: bool = False
    """The worker has dealt with the rows that a replacement of the table has lost."""


def require_sink(db: Database, id: str) -> Sink:
    """Return the sink with this id, or raise `LinkError` if there is none."""
    select = "select step, cursor from raftlog_link_sinks where id = ?"
    if not (row := has_links(db) and db.execute(select, (id,)).fetchone()):
        raise LinkError("the database does not know the link")
    return Sink(*row)


def deliver(db: Database, id: str, delivery: Delivery, now: int) -> int:
    """Apply a delivery, store the records that it rejects, and return their number. `now` is in milliseconds.

    Raises:
        LinkMoved: another delivery has already advanced the sink, or the table was altered or replaced.
        LinkError: the sink is unknown, or the table accepts no writes at all.
        SqlError: the alteration failed, or a write aborted the whole command.
    """
    if require_sink(db, id).step != delivery.step:
        raise LinkMoved("another node has gone on with the link")
    _check_table(db, delivery)
    if db.level >= RELEASE_0_5 and (delivery.writes or delivery.alteration or delivery.accepts_loss):
        if not delivery.accepts_loss and lost_rows(db, id, delivery.table):
            raise LinkMoved(f"the table {delivery.table} was just replaced")
        watch_table(db, id, delivery.table)
    if db.level < RELEASE_0_3:
        delivery = msgspec.structs.replace(delivery, rules={}, replaces=False, defers=False)
    elif db.level < FINGERPRINT_LEVEL:
        rules = {at: msgspec.structs.replace(rule, fingerprints=()) for at, rule in delivery.rules.items()}
        delivery = msgspec.structs.replace(delivery, rules=rules)
    writes = [
        Write(part, at, delivery.statements[sql], values, delivery.rules.get(sql, Rule()))
        for part, at, sql, values in delivery.writes
    ]
    try:
        if delivery.defers:
            db.defer_foreign_keys()
        if delivery.replaces:
            _replace_table(db, delivery.table, delivery.alteration)
        elif delivery.alteration:
            db.execute(delivery.alteration)
        rejected = list(_write(db, delivery.table, writes))
    except _ERRORS as error:
        raise SqlError(getattr(error.__cause__, "reason", str(error)), 0) from error
    step = delivery.step + 1
    for number, (write, reason) in enumerate(rejected, step * MAX_WRITES):
        row = id, number, write.partition, write.offset, reason, now
        db.execute("insert into raftlog_link_refused values (?, ?, ?, ?, ?, ?)", row)
    _remove_refusals(db, id, delivery, now)
    db.execute("update raftlog_link_sinks set step = ?, cursor = ? where id = ?", (step, delivery.cursor, id))
    return len(rejected)


def refusals(db: Database, id: str, after: int) -> list[Refusal]:
    """Return up to 500 of a sink's rejected records whose numbers are greater than `after`."""
    select = "select number, part, at, reason from raftlog_link_refused where sink = ? and number > ? order by number"
    return [Refusal(*row) for row in db.execute(f"{select} limit 500", (id, after))]


def _check_table(db: Database, delivery: Delivery) -> None:
    """Fail the delivery if the table itself is the problem, so that records wait for a fix and are not rejected."""
    if not (delivery.writes or delivery.alteration):
        return
    table = TableColumns.of(db, delivery.table)
    if (table.definition if table else "") != delivery.definition:
        raise LinkMoved(f"the table {delivery.table} was just changed")
    try:
        for statement in filter(None, delivery.statements):
            db.executemany(statement, [])
    except _ERRORS as error:
        raise LinkError(f"the table {delivery.table} cannot be written: {error}") from error


def _replace_table(db: Database, table: str, definition: str) -> None:
    """Create an empty table again from another definition, with its indexes and triggers."""
    problem = f"the source of {table} has a new primary key, but the link cannot recreate the table"
    remedy = f"drop {table}, and the link creates and fills it again"
    if db.execute(f"select 1 from {quoted(table)} limit 1").fetchone():
        raise LinkError(f"{problem}, because it has rows that the topic did not delete: {remedy}")
    dependents = """
        select sql from sqlite_schema where tbl_name = ? collate nocase and type in ('index', 'trigger')
        and sql is not null and name not like 'raftlog~_changes~_%' escape '~' order by rowid
    """
    statements = [sql for (sql,) in db.execute(dependents, (table,)).fetchall()]
    try:
        for statement in (f"drop table {quoted(table)}", definition, *statements):
            db.execute(statement)
    except _ERRORS as error:
        raise LinkError(f"{problem} ({error}): {remedy}") from error


def _write(db: Database, table: str, writes: Sequence[Write]) -> Iterator[tuple[Write, str]]:
    """Run the writes as one batch, or one by one if the batch fails. Yield each rejected write with the reason."""
    are_done = _try_writes(db, [write for write in writes if write.statement]) is None
    # A later record brings an evicted row back, but not the rows that were deleted with it.
    may_evict = cache(lambda: not _has_delete_actions(db, table))
    for write in writes:
        if not write.statement:
            yield write, str(write.values[0])
        elif not are_done and (reason := _try_writes(db, [write])) is not None:
            evicts = write.rule.eviction or write.rule.fingerprints
            if not (evicts and may_evict()) or _try_writes(db, [write], evict_from=table) is not None:
                yield write, reason


def _evict(db: Database, table: str, write: Write) -> None:
    """Delete the stale rows that conflict with a write."""
    if write.rule.eviction:
        db.executemany(write.rule.eviction, [write.values])
    if write.rule.fingerprints:
        evict_conflicts(db, table, write.rule.insert, write.values, write.rule.fingerprints)


def _has_delete_actions(db: Database, table: str) -> bool:
    """Return whether deleting a row of the table can change rows that refer to it."""
    select = """
        select 1 from sqlite_schema child, pragma_foreign_key_list(child.name) reference
        where child.type = 'table' and reference."table" = ? collate nocase
        and reference.on_delete not in ('NO ACTION', 'RESTRICT')
    """
    return bool(db.execute(select, (table,)).fetchall())


def _try_writes(db: Database, writes: Sequence[Write], *, evict_from: str = "") -> str | None:
    """Run writes atomically, after their evictions from a table. Return the error message, or None on success."""
    try:
        with db.part():
            try:
                for write in writes if evict_from else ():
                    _evict(db, evict_from, write)
                for (statement, rule), batch in groupby(writes, attrgetter("statement", "rule")):
                    rows = [write.values for write in batch]
                    if db.executemany(statement, rows).rowcount < len(rows) and rule.if_missing:
                        raise SqlError(rule.if_missing, 0)
            except _ERRORS as error:
                raise SqlError(str(error), 0) from error
    except SqlError as error:
        return error.reason
    return None


def _remove_refusals(db: Database, id: str, delivery: Delivery, now: int) -> None:
    db.execute(
        "delete from raftlog_link_refused where sink = ?1 and time <= ?3 and number in "
        "(select number from raftlog_link_refused where sink = ?1 and number <= ?2 order by number limit ?4)",
        (id, delivery.reported, now - delivery.keep_ms, MAX_WRITES),
    )
    for partition, end in enumerate(delivery.ends):
        db.execute(
            "delete from raftlog_link_refused where sink = ? and part = ? and at >= ?", (id, partition, end)
        )
    if delivery.ends:
        db.execute("delete from raftlog_link_refused where sink = ? and part >= ?", (id, len(delivery.ends)))
