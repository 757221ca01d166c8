"""The tables behind change data capture, and the garbage collection of recorded changes.

- `raftlog_subscribers`: the followed tables and the confirmed position of each subscriber.
- `raftlog_layouts`: an id for each layout, which is a table name with one version of its columns.
- `raftlog_changes`: one row per change, with the old and the new values in the columns `c0`, `c1`, and so on.
- `raftlog_changes_latest`: the latest change of each row, only for the tables that need it (see `links.latest_rows`).
"""

from typing import NamedTuple

import msgspec

from raftlog import Database
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6

LATEST_TABLE = "raftlog_changes_latest"
INTERNAL_TABLES = (
    *("raftlog_subscribers", "raftlog_layouts", "raftlog_changes", LATEST_TABLE),
    *(f"raftlog_link_{name}" for name in ("sources", "copied", "touched", "commits", "sinks", "refused")),
)
INSERT, UPDATE, DELETE = 1, 2, 3
"""The values of the column `kind` in `raftlog_changes`."""
GAP = 7
"""The kind of a marker without values: a change of its table may be missing here. Sources use the kinds 4 to 6."""
_CREATE = (
    "create table raftlog_subscribers (name text primary key, tables text, position integer, lost integer)",
    "create table raftlog_layouts (id integer primary key, name text, columns text)",
    "create table raftlog_changes (position integer primary key, layout integer, kind integer)",
)
MAX_CHANGES = 50_000_000
"""The maximum number of retained changes. Beyond it, the slowest subscriber is marked as lost."""
MAX_SCAN = 100_000
"""The maximum number of changes that one request scans or deletes."""


class Subscriber(NamedTuple):
    """A named consumer of table changes: one row of `raftlog_subscribers`."""

    name: str
    tables: list[str]
    """The names of the followed tables, in lower case."""
    position: int
    """The position up to which the subscriber has confirmed all changes."""
    lost: bool
    """Whether the subscriber fell too far behind, so that its unconfirmed changes are no longer kept."""


def has_table(db: Database, name: str) -> bool:
    """Return whether the schema has an object with exactly this name."""
    return db.execute("select 1 from sqlite_schema where name = ?", (name,)).fetchone() is not None


def subscribers(db: Database) -> list[Subscriber]:
    """Return all subscribers, sorted by name."""
    if not has_table(db, "raftlog_subscribers"):
        return []
    rows = db.execute("select name, tables, position, lost from raftlog_subscribers order by name").fetchall()
    return [
        Subscriber(name, msgspec.json.decode(tables), position, bool(lost))
        for name, tables, position, lost in rows
    ]


def followed_tables(db: Database) -> set[str]:
    """Return the lower-case names of the tables that have a subscriber that is not lost."""
    return {table for subscriber in subscribers(db) if not subscriber.lost for table in subscriber.tables}


def create_tables(db: Database) -> None:
    """Create the tables for change data capture."""
    for statement in _CREATE:
        db.execute(statement)
    _continue_after(db, 0)


def retained_range(db: Database) -> tuple[int, int]:
    """Return the positions of the first and the last retained change."""
    (first,) = db.execute("select min(position) from raftlog_changes").fetchone()
    (last,) = db.execute("select max(position) from raftlog_changes").fetchone()
    return first, last


def layouts_of(db: Database, subscriber: Subscriber) -> dict[int, tuple[str, list[str]]]:
    """Return the table name and columns of each layout of a subscriber's tables, by layout id."""
    rows = db.execute("select id, name, columns from raftlog_layouts order by id").fetchall()
    return {
        at: (name, msgspec.json.decode(columns))
        for at, name, columns in rows
        if name.lower() in subscriber.tables
    }


def layout_id(db: Database, table: str, columns: list[str]) -> int:
    """Return the layout id for a table with these columns.

    A new layout is registered, and may widen `raftlog_changes`.
    """
    row = table, msgspec.json.encode(columns).decode()
    known = db.execute("select id from raftlog_layouts where name = ? and columns = ?", row).fetchone()
    if known is not None:
        return int(known[0])
    for at in range(_value_columns(db), 2 * len(columns)):
        db.execute(f"alter table raftlog_changes add column c{at}")
    return int(db.execute("insert into raftlog_layouts (name, columns) values (?, ?)", row).lastrowid or 0)


def old_and_new_columns(columns: list[str]) -> tuple[str, str]:
    """Return the column lists of `raftlog_changes` that hold the old row and the new row, as SQL."""
    count = len(columns)
    return tuple(", ".join(f"c{at + first}" for at in range(count)) for first in (0, count))  # type: ignore[return-value]


def remove_unneeded(db: Database) -> None:
    """Delete a batch of the oldest changes that no subscriber still needs."""
    first, last = retained_range(db)
    floor, layouts = last, dict[str, list[int]]()
    for at, name in db.execute("select id, name from raftlog_layouts order by id").fetchall():
        layouts.setdefault(name.lower(), []).append(at)
    # Advance each subscriber past changes of other tables, so that an idle subscriber does not block deletion.
    for subscriber in subscribers(db):
        if not subscriber.lost:
            position = _next_needed(db, subscriber, layouts, last) - 1
            if position > subscriber.position:
                db.execute(
                    "update raftlog_subscribers set position = ? where name = ?", (position, subscriber.name)
                )
            floor = min(floor, position)
    has_latest = db.level >= RELEASE_0_6 and has_table(db, LATEST_TABLE)
    if not followed_tables(db):
        # No subscriber is left. Recreating the table deletes all changes at once.
        db.execute("drop table raftlog_changes")
        db.execute(_CREATE[2])
        db.execute("delete from raftlog_layouts")
        _continue_after(db, last)
        if has_latest:
            db.execute(f"drop table {LATEST_TABLE}")
    else:  # keep the last change, or SQLite would reuse its position
        db.execute(
            "delete from raftlog_changes where position <= ?", (min(floor, last - 1, first + MAX_SCAN),)
        )
        if has_latest:
            db.execute(f"delete from {LATEST_TABLE} where position <= ?", (min(floor, first + MAX_SCAN),))
        if floor == last and db.level >= RELEASE_0_5:
            # That change may be the deletion of a row that must leave no trace in snapshots.
            values = "".join(f", c{at} = null" for at in range(_value_columns(db)))
            db.execute(f"update raftlog_changes set layout = 0, kind = 0{values} where position = ?", (last,))


def mark_slowest_lost(db: Database) -> None:
    """Mark the subscriber with the lowest position as lost, so that its changes can be deleted."""
    db.execute(
        "update raftlog_subscribers set lost = 1 where name = "
        "(select name from raftlog_subscribers where not lost order by position, name limit 1)"
    )


def _next_needed(db: Database, subscriber: Subscriber, by_table: dict[str, list[int]], last: int) -> int:
    """Return the position of the next change that a subscriber needs, or the position after the scanned range."""
    end = min(last, subscriber.position + MAX_SCAN)
    layouts = ", ".join(str(at) for table in subscriber.tables for at in by_table.get(table, ()))
    row = db.execute(
        f"select position from raftlog_changes where position > ? and position <= ? and layout in ({layouts}) "
        "order by position limit 1",
        (subscriber.position, end),
    ).fetchone()
    return end + 1 if row is None else int(row[0])


def _value_columns(db: Database) -> int:
    """Return the number of columns that `raftlog_changes` has for values."""
    return int(db.execute("select count(*) - 3 from pragma_table_info('raftlog_changes')").fetchone()[0])


def _continue_after(db: Database, position: int) -> None:
    """Insert a placeholder change, so that the next change gets `position + 1`."""
    db.execute("insert into raftlog_changes values (?, 0, 0)", (position,))
