"""`RowIds`: rejects the largest rowid, because SQLite picks later rowids at random."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from raftlog.past.levels import RELEASE_0_2
from raftlog.sql.authorizer import StatementRules
from raftlog.sql.database_file import DISK_FAILURES
from raftlog.sql.text.sql_text import quoted

MAX_ROWID = (1 << 63) - 1
_MAYBE_RANDOM_ROWID = 1 << 40
"""A rowid above this may be random. Only one in four million random rowids is smaller."""
_MAX_CACHED_STATEMENTS = 1000
"""Max number of statements in the cache of `RowIds`."""

Run = Callable[[str], sqlite3.Cursor]


class _RowidTables(NamedTuple):
    """The tables in which a statement assigns rowids."""

    reported: list[str]
    """Tables with direct inserts, for which SQLite reports the last rowid."""
    unreported: list[str]
    """Tables in which a trigger inserts rows, or an UPDATE changes the rowid."""


class RowIds:
    """Checks after each statement that no table holds the largest rowid, after which SQLite picks random ones."""

    def __init__(self, rules: StatementRules) -> None:
        """Use `rules` to learn which tables a statement writes. SQLite reports that only while preparing it."""
        self._rules = rules
        self._known: dict[str, _RowidTables] = {}

    def rejection(self, run: Run, run_anew: Run, sql: str, last: int, rows: int) -> str | None:
        """Return why the statement that just ran must be rolled back, or None.

        Args:
            run: executes an internal statement.
            run_anew: executes an internal statement, bypassing the cache of prepared statements.
            sql: the statement that ran.
            last: the last rowid that SQLite reports.
            rows: the number of rows that the statement changed.
        """
        if last <= _MAYBE_RANDOM_ROWID and self._rules.context.level < RELEASE_0_2:
            return None
        if self._rules.was_authorized or sql not in self._known:
            self._remember_tables(run_anew, sql)
        reported, unreported = self._known[sql]
        if last > _MAYBE_RANDOM_ROWID or (rows != 1 and reported):
            return _max_rowid_rejection(run, [*reported, *unreported])
        return _max_rowid_rejection(run, unreported) if unreported else None

    def _remember_tables(self, run_anew: Run, sql: str) -> None:
        if not self._rules.was_authorized:  # still in SQLite's cache, but evicted from ours
            self._rules.begin_statement(sql)
            with suppress(sqlite3.Error):  # it lacks its parameters
                run_anew(f"explain {sql}")
        if len(self._known) > _MAX_CACHED_STATEMENTS:
            self._known.clear()
        self._known[sql] = _RowidTables(
            sorted(self._rules.inserted_tables), sorted(self._rules.other_id_tables)
        )


def _max_rowid_rejection(run: Run, tables: list[str]) -> str | None:
    full = next((table for table in tables if has_max_rowid(run, table)), None)
    return full and f"{full} has a row with the id {MAX_ROWID}, after which SQLite picks ids by chance"


def has_max_rowid(run: Run, table: str) -> bool:
    """Return whether the table has a row with the largest rowid."""
    try:
        return run(f"select 1 from {quoted(table)} where _rowid_ = {MAX_ROWID}").fetchone() is not None
    except sqlite3.OperationalError as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF in DISK_FAILURES:
            raise
        return False  # the table is WITHOUT ROWID, or was dropped
