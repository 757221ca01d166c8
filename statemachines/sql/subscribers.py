"""Who follows which tables of an `Sql`, how far each has come, and which recorded changes are still needed."""

from typing import NamedTuple

import msgspec

from raftlog import Database

OWN_TABLES = (
    *("raftlog_subscribers", "raftlog_layouts", "raftlog_changes"),
    *(f"raftlog_link_{name}" for name in ("sources", "copied", "touched", "commits", "sinks", "refused")),
)
INSERT, UPDATE, DELETE = 1, 2, 3
"""Kinds of changes."""
_CREATE = (
    "create table raftlog_subscribers (name text primary key, tables text, position integer, lost integer)",
    "create table raftlog_layouts (id integer primary key, name text, columns text)",
    "create table raftlog_changes (position integer primary key, layout integer, kind integer)",
)
MOST_CHANGES = 50_000_000
"""Recorded changes that are kept; beyond them the subscriber that is furthest behind is given up."""
AT_ONCE = 100_000
"""Changes that one call removes or passes over at most."""


class Subscriber(NamedTuple):
    """One of them."""

    name: str
    tables: list[str]
    """In lower case."""
    position: int
    """It has confirmed everything up to here."""
    lost: bool
    """Changes that it had not confirmed were removed."""


def has_table(db: Database, name: str) -> bool:
    """Whether one of `OWN_TABLES` was made."""
    return db.execute("select 1 from sqlite_schema where name = ?", (name,)).fetchone() is not None


def subscribers(db: Database) -> list[Subscriber]:
    """All of them."""
    if not has_table(db, "raftlog_subscribers"):
        return []
    rows = db.execute("select name, tables, position, lost from raftlog_subscribers order by name").fetchall()
    return [
        Subscriber(name, msgspec.json.decode(tables), position, bool(lost))
        for name, tables, position, lost in rows
    ]


def followed_tables(db: Database) -> set[str]:
    """The tables whose changes someone needs, in lower case."""
    return {table for each in subscribers(db) if not each.lost for table in each.tables}


def create_tables(db: Database) -> None:
    """Make what is needed for the first subscriber."""
    for statement in _CREATE:
        db.execute(statement)
    _continue_after(db, 0)


def kept_changes(db: Database) -> tuple[int, int]:
    """The positions of the first and the last change that is kept."""
    (first,) = db.execute("select min(position) from raftlog_changes").fetchone()
    (last,) = db.execute("select max(position) from raftlog_changes").fetchone()
    return first, last


def layouts_of(db: Database, subscriber: Subscriber) -> dict[int, tuple[str, list[str]]]:
    """The numbers under which changes of its tables are recorded, each with the table's name and columns."""
    rows = db.execute("select id, name, columns from raftlog_layouts order by id").fetchall()
    return {
        at: (name, msgspec.json.decode(columns))
        for at, name, columns in rows
        if name.lower() in subscriber.tables
    }


def number_of(db: Database, table: str, columns: list[str]) -> int:
    """The number under which changes of a table with these columns are recorded."""
    row = table, msgspec.json.encode(columns).decode()
    known = db.execute("select id from raftlog_layouts where name = ? and columns = ?", row).fetchone()
    if known is not None:
        return int(known[0])
    (width,) = db.execute("select count(*) - 3 from pragma_table_info('raftlog_changes')").fetchone()
    for at in range(width, 2 * len(columns)):
        db.execute(f"alter table raftlog_changes add column c{at}")
    return int(db.execute("insert into raftlog_layouts (name, columns) values (?, ?)", row).lastrowid or 0)


def halves(columns: list[str]) -> tuple[str, str]:
    """Where a change has the row before it, and after it."""
    count = len(columns)
    return tuple(", ".join(f"c{at + first}" for at in range(count)) for first in (0, count))  # type: ignore[return-value]


def remove_unneeded(db: Database) -> None:
    """Remove changes that all subscribers have confirmed, or that are of tables that they do not follow."""
    first, last = kept_changes(db)
    floor, layouts = last, dict[str, list[int]]()
    for at, name in db.execute("select id, name from raftlog_layouts order by id").fetchall():
        layouts.setdefault(name.lower(), []).append(at)
    for each in subscribers(db):
        if not each.lost:
            position = _next_needed(db, each, layouts, last) - 1
            if position > each.position:
                db.execute(
                    "update raftlog_subscribers set position = ? where name = ?", (position, each.name)
                )
            floor = min(floor, position)
    if not followed_tables(db):
        db.execute("drop table raftlog_changes")
        db.execute(_CREATE[2])
        db.execute("delete from raftlog_layouts")
        _continue_after(db, last)
    else:  # the last one stays, so that no position is given twice
        db.execute(
            "delete from raftlog_changes where position <= ?", (min(floor, last - 1, first + AT_ONCE),)
        )


def give_up_furthest_behind(db: Database) -> None:
    """Have no more regard for the one that holds up the removal of changes."""
    db.execute(
        "update raftlog_subscribers set lost = 1 where name = "
        "(select name from raftlog_subscribers where not lost order by position, name limit 1)"
    )


def _next_needed(db: Database, subscriber: Subscriber, by_table: dict[str, list[int]], last: int) -> int:
    """The position of the next change that it has to get, or one before that."""
    end = min(last, subscriber.position + AT_ONCE)
    layouts = ", ".join(str(at) for table in subscriber.tables for at in by_table.get(table, ()))
    found = db.execute(
        f"select position from raftlog_changes where position > ? and position <= ? and layout in ({layouts}) "
        "order by position limit 1",
        (subscriber.position, end),
    ).fetchone()
    return end + 1 if found is None else int(found[0])


def _continue_after(db: Database, position: int) -> None:
    """Have the next change get the next position."""
    db.execute("insert into raftlog_changes values (?, 0, 0)", (position,))
