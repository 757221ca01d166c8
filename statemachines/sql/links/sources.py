"""Sources: tables whose rows and changes are recorded for a link, among the changes for subscribers.

A source is a subscriber with layouts of its own. Its records are a `BEGIN`, a `READ` for each row that the table had at
that moment, and an `END`; and from the `BEGIN` on every change. Rows are copied some at a time while others write:
triggers copy a row before its first change, and note its key so that it is not copied again. So the snapshot is that of
one moment, and no command takes long. A table that gets other columns, is dropped or is made again begins anew.
"""

import sqlite3
from collections.abc import Iterator
from itertools import accumulate
from typing import NamedTuple

import msgspec

from raftlog import Database
from statemachines.sql.links.columns import ROW_IDS, TableColumns
from statemachines.sql.links.tables import LinkError, has_links
from statemachines.sql.subscribers import DELETE, INSERT, UPDATE, halves, kept_changes, number_of
from statemachines.sql.values import MOST_BYTES, quoted

READ, BEGIN, END = 4, 5, 6
"""Further kinds of records."""
KEY, VALUE, ROW_ID = "key:", "value:", "id:"
"""Before each name in a layout: a column of the primary key, another column, the key of a table without one."""
_ROWS_AT_ONCE = 5000


class Source(msgspec.Struct, frozen=True, array_like=True):
    """One of them."""

    id: str
    owner: str
    """The machine of topics that has the link."""
    name: str
    """Of the table."""
    opened: int
    """The log time at which it was made: positions of another source of this id mean nothing."""
    layout: int
    began: int
    """The position of the last `BEGIN`."""
    is_copying: int
    """1 until its `END`."""
    confirmed: int
    """Its records up to this position may be gone."""


class _Table(NamedTuple):
    """The table of a source, in parts of statements."""

    source: Source
    layout: list[str]
    columns: list[str]
    """Quoted, as in the layout."""
    order: list[tuple[str, str]]
    """What tells rows apart and orders them for copying: quoted columns with their collations."""

    def values(self, row: str) -> str:
        return ", ".join(f"{row}.{name}" for name in self.columns)

    def ordered(self, row: str) -> str:
        return ", ".join(f"{row}.{name} collate {collation}" for name, collation in self.order)

    def key(self, row: str) -> str:
        if len(self.order) == 1:
            return f"+{row}.{self.order[0][0]}"  # without its column's affinity
        return " || ',' || ".join(f"quote({row}.{name})" for name, _ in self.order)

    @property
    def id(self) -> str:
        return quoted(self.source.id, "'")

    @property
    def copied(self) -> str:
        """The last row that was copied in order; nulls before the first."""
        part = f"(select value from raftlog_link_copied where source = {self.id} and part = "
        return ", ".join(f"{part}{at})" for at in range(len(self.order)))

    def is_untouched(self, row: str) -> str:
        return f"not exists (select 1 from raftlog_link_touched where source = {self.id} and key = {self.key(row)})"

    def is_due(self, row: str) -> str:
        """Whether the row has yet to be copied."""
        return f"coalesce(({self.ordered(row)}) > ({self.copied}), 1) and {self.is_untouched(row)}"

    @staticmethod
    def insert(names: str) -> str:
        return f"insert into raftlog_changes (layout, kind, {names})"


def find_source(db: Database, id: str) -> Source | None:
    """The one of this id."""
    row = has_links(db) and db.execute("select * from raftlog_link_sources where id = ?", (id,)).fetchone()
    return Source(*row) if row else None


def recorded_sources(db: Database) -> list[Source]:
    """Those that were not given up."""
    select = """
        select source.* from raftlog_link_sources source join raftlog_subscribers subscriber
        on subscriber.name = source.id where not lost order by source.id
    """
    return [Source(*row) for row in db.execute(select).fetchall()] if has_links(db) else []


def begin_anew(db: Database, source: Source) -> None:
    """Store a source without any records. The next `add_source_triggers` begins a snapshot."""
    last = kept_changes(db)[1]
    _store(db, msgspec.structs.replace(source, layout=0, confirmed=last))
    tables = msgspec.json.encode([source.id]).decode()
    db.execute("insert or replace into raftlog_subscribers values (?, ?, ?, 0)", (source.id, tables, last))


def add_source_triggers(db: Database, source: Source) -> None:
    """Record the changes of its table; and a `BEGIN`, if that is not as it was."""
    table = _describe(db, source)
    if (layout := number_of(db, source.id, table.layout)) != source.layout:
        table = table._replace(source=_begin(db, source, layout))
    if not table.columns:
        return
    before, after = halves(table.layout)
    for kind, verb, names, rows in (
        (INSERT, "insert", after, ["new"]),
        (UPDATE, "update", f"{before}, {after}", ["old", "new"]),
        (DELETE, "delete", before, ["old"]),
    ):
        change = f"{table.insert(names)} values ({layout}, {kind}, {', '.join(map(table.values, rows))})"
        for number, (event, condition, body) in enumerate(
            [(verb, "1", change), *_copy_on_write(table, verb)]
        ):
            db.execute(
                f"create trigger raftlog_changes_{verb}_{layout}_{number} after {event} on {quoted(source.name)} "
                f"when {condition} begin {body}; end"
            )


def remove_source_triggers(db: Database, layout: int) -> None:
    """Drop the triggers that `add_source_triggers` has created for a layout."""
    select = "select name from sqlite_schema where type = 'trigger' and name glob ?"
    for (name,) in db.execute(select, (f"raftlog_changes_*_{layout}_*",)).fetchall():
        db.execute(f"drop trigger {quoted(name)}")


def copy_rows(db: Database, source: Source) -> bool:
    """Record the next rows of the snapshot, or its `END`; returns whether it has ended."""
    table = _describe(db, source)
    if table.columns and _copy_next(db, table):
        return False
    _mark(db, source.layout, END)
    _forget_progress(db, source)
    db.execute("update raftlog_link_sources set is_copying = 0 where id = ?", (source.id,))
    return True


def require_source(db: Database, id: str) -> Source:
    """The one of this id. Raises LinkError."""
    if (found := find_source(db, id)) is None:
        raise LinkError("the database does not know the link")
    return found


def _describe(db: Database, source: Source) -> _Table:
    """Without columns if there is no such table."""
    if (found := TableColumns.of(db, source.name)) is None:
        return _Table(source, [], [], [])
    layout = [(KEY if each.is_key else VALUE) + each.name for each in found.columns]
    own_index = f"""
        select part.name, part.coll from pragma_index_list({quoted(source.name, chr(39))}) list,
        pragma_index_xinfo(list.name) part where list.origin = 'pk' and part.key
        and not exists (select 1 from pragma_index_xinfo(list.name) where cid = -1) order by part.seqno
    """  # only a table without rowid has a primary key whose index does not end with one
    order = [(quoted(name), quoted(collation)) for name, collation in db.execute(own_index).fetchall()]
    if not order:
        if found.row_id is None:
            raise sqlite3.OperationalError(
                f"{source.name} has the columns rowid, _rowid_ and oid: rename one"
            )
        order = [(found.row_id, "binary")]
        layout += [] if found.keys else [ROW_ID + found.row_id]
    return _Table(source, layout, [quoted(name.partition(":")[2]) for name in layout], order)


def _begin(db: Database, source: Source, layout: int) -> Source:
    source = msgspec.structs.replace(source, layout=layout, began=_mark(db, layout, BEGIN), is_copying=1)
    _forget_progress(db, source)
    # No update: the position would stay the last inserted id, which later statements of a transaction answer.
    _store(db, source)
    return source


def _store(db: Database, source: Source) -> None:
    row = msgspec.structs.astuple(source)
    db.execute("insert or replace into raftlog_link_sources values (?, ?, ?, ?, ?, ?, ?, ?)", row)


def _mark(db: Database, layout: int, kind: int) -> int:
    return (
        db.execute("insert into raftlog_changes (layout, kind) values (?, ?)", (layout, kind)).lastrowid or 0
    )


def _forget_progress(db: Database, source: Source) -> None:
    for table in ("copied", "touched"):
        db.execute(f"delete from raftlog_link_{table} where source = ?", (source.id,))


def _copy_on_write(table: _Table, verb: str) -> Iterator[tuple[str, str, str]]:
    """Event, condition and body of the triggers that keep the snapshot as it was.

    SQLite runs the newest trigger first, so a row's `READ` comes before its change.
    """
    if not table.source.is_copying:
        return
    old, new = (
        f"insert into raftlog_link_touched values ({table.id}, {table.key(row)})" for row in ("old", "new")
    )
    if verb != "delete":
        keys = [*ROW_IDS, *(quoted(name[len(KEY) :]) for name in table.layout if name.startswith(KEY))]
        yield f"update of {', '.join(keys)}" if verb == "update" else verb, table.is_due("new"), new
    if verb != "insert":
        values = f"{table.source.layout}, {READ}, {table.values('old')}"
        yield verb, table.is_due("old"), f"{table.insert(halves(table.layout)[1])} values ({values}); {old}"


def _copy_next(db: Database, table: _Table) -> bool:
    """Returns whether there were rows."""
    has_begun = db.execute(f"select 1 from raftlog_link_copied where source = {table.id}").fetchone()
    later = f"({table.ordered('t')}) > ({table.copied})" if has_begun else "1"
    rows = f"from {quoted(table.source.name)} t where {later} order by {table.ordered('t')}"
    size = " + ".join(f"ifnull(length(cast(t.{name} as blob)), 0)" for name in table.columns)
    count = 0
    for total in accumulate(each for (each,) in db.execute(f"select {size} {rows} limit {_ROWS_AT_ONCE}")):
        count += 1
        if total > MOST_BYTES:
            break
    if not count:
        return False
    values = ", ".join(f"t.{name} as c{at}" for at, name in enumerate(table.columns))
    names = ", ".join(f"c{at}" for at in range(len(table.columns)))
    db.execute(
        f"{table.insert(halves(table.layout)[1])} select {table.source.layout}, {READ}, {names} "
        f"from (select {values}, {table.is_untouched('t')} as is_due {rows} limit {count}) where is_due"
    )
    parts = (
        f"select {table.id}, {at}, (select t.{name} {rows} limit 1 offset {count - 1})"
        for at, (name, _) in enumerate(table.order)
    )
    db.execute(f"insert or replace into raftlog_link_copied {' union all '.join(parts)}")
    return True
