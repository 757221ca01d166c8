"""Detects that a sink's table was dropped or renamed, and that a table with fewer rows has taken its name.

A rebuild by a migration has the same statements as a replacement, so only the number of rows tells the two apart.
Each sink has up to two values in `raftlog_link_copied`, under its own id.
"""

from raftlog import Database
from raftlog.past.levels import RELEASE_0_5
from statemachines.sql.links.columns import TableColumns
from statemachines.sql.links.tables import has_links
from statemachines.sql.values import quoted

_TABLE, _FORMER_ROWS = -1, -2
"""The values of `part` for the table's name, and for its row count when it was removed. Sources use parts from 0."""


def watch_table(db: Database, sink: str, table: str) -> None:
    """Accept the present table of this name as the one that the sink has filled."""
    db.execute("insert or ignore into raftlog_link_copied values (?, ?, ?)", (sink, _TABLE, table))
    db.execute("delete from raftlog_link_copied where source = ? and part = ?", (sink, _FORMER_ROWS))


def note_removal(db: Database, sql: str) -> None:
    """Store the row count of a watched table that the schema change `sql` is about to drop or rename."""
    if db.agreed_level < RELEASE_0_5:
        return
    statement = db.classify(sql, level=RELEASE_0_5)
    if not (statement.words[:2] == ("drop", "table") or statement.contains("rename to")) or not has_links(db):
        return
    select = "select source from raftlog_link_copied where part = ? and value = ? collate nocase order by 1"
    for (sink,) in db.execute(select, (_TABLE, statement.table)).fetchall():
        if count := _count_rows(db, statement.table):
            row = sink, _FORMER_ROWS, count
            db.execute("insert or ignore into raftlog_link_copied values (?, ?, ?)", row)


def lost_rows(db: Database, sink: str, table: str) -> int:
    """Return how many rows fewer the table has than the table that it has replaced. 0 if the table is missing."""
    select = "select value from raftlog_link_copied where source = ? and part = ?"
    former = db.execute(select, (sink, _FORMER_ROWS)).fetchone()
    if former is None or (count := _count_rows(db, table)) is None:
        return 0
    return max(0, int(former[0]) - count)


def _count_rows(db: Database, table: str) -> int | None:
    if TableColumns.of(db, table) is None:
        return None
    return int(db.execute(f"select count(*) from {quoted(table)}").fetchall()[0][0])
