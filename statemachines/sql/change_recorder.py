"""`ChangeRecorder` and its triggers, which record the changes of followed tables in `raftlog_changes`.

Because triggers write the records, a change that is rolled back leaves no record. The triggers are recreated on
every schema change.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftlog import AnswerLater, Database
from statemachines.sql.links.sources import add_source_triggers, recorded_sources
from statemachines.sql.subscribers import (
    DELETE,
    INSERT,
    INTERNAL_TABLES,
    UPDATE,
    followed_tables,
    layout_id,
    old_and_new_columns,
)
from statemachines.sql.values import quoted

_MAX_COLUMNS = 990
"""The column limit of a followed table. A change stores each column twice, and SQLite allows 2,000 columns."""
WAIT_SECONDS = 5.0
"""How long a subscriber's long poll waits for a change before it returns an empty page."""


class ChangeRecorder:
    """Keeps the triggers of one database up to date, and tracks the subscribers that wait for changes.

    Implements `raftlog.sqlite.statements.Recorder`.
    """

    table = "raftlog_subscribers"

    def __init__(self) -> None:
        self._is_paused = False
        self._waiting: dict[str, tuple[Callable[[], object], int]] = {}
        """For each waiting subscriber: its wake-up callback, and the last position when it began to wait."""
        self._timed_out = set[str]()
        """The subscribers whose wait has timed out, and whose retried query must return at once."""

    def run(self, db: Database, sql: str, work: Callable[[], sqlite3.Cursor]) -> sqlite3.Cursor:
        """Run a command's statement through `work`, making sure that the triggers record all its changes."""
        if self._is_paused:
            return work()
        statement = db.classify(sql)
        if statement.changes_schema:
            return self._change_schema(db, sql, work)
        if statement.replaces_rows:
            # SQLite fires delete triggers for replaced rows only if recursive triggers are on.
            with db.recursive_triggers():
                return work()
        return work()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop intercepting statements, so that internal statements can maintain the recorder's own tables."""
        was_paused, self._is_paused = self._is_paused, True
        try:
            yield
        finally:
            self._is_paused = was_paused

    def wait(self, name: str, last: int) -> None:
        """Make a subscriber's query wait for a change after position `last`, unless its wait has just timed out.

        Raises:
            AnswerLater: the query must wait.
        """
        if name in self._timed_out:
            self._timed_out.remove(name)
            return

        def end_wait() -> None:
            self._waiting.pop(name, None)
            self._timed_out.add(name)

        raise AnswerLater(lambda ready: self._waiting.update({name: (ready, last)}), WAIT_SECONDS, end_wait)

    def wake(self, last: int) -> None:
        """Wake the waiting subscribers that have not seen position `last`."""
        for name, (ready, seen) in list(self._waiting.items()):
            if seen != last:
                del self._waiting[name]
                ready()

    def _change_schema(self, db: Database, sql: str, work: Callable[[], sqlite3.Cursor]) -> sqlite3.Cursor:
        """Run a schema change with the triggers removed, because SQLite cannot drop a column that a trigger uses."""
        if db.classify(sql).mentions(*INTERNAL_TABLES):
            raise sqlite3.OperationalError(
                "this table has the changes for subscribers: `Sql.unfollow` ends a subscriber"
            )
        with self.paused():
            with db.part():
                remove_triggers(db)
                work()
                add_triggers(db)
            # Leaving `part` has closed the statement's cursor. A no-op provides an open cursor for the caller.
            return db.execute("drop trigger if exists raftlog_changes_none")


def remove_triggers(db: Database) -> None:
    """Drop all triggers that record changes."""
    select_triggers = (
        "select name from sqlite_schema where type = 'trigger' and name like 'raftlog~_changes~_%' escape '~'"
    )
    for (name,) in db.execute(select_triggers).fetchall():
        db.execute(f"drop trigger {name}")


def add_triggers(db: Database) -> None:
    """Create the triggers that record changes, for all link sources and all followed tables that exist.

    SQLite runs the newest trigger first, so a change is recorded before the changes that it causes through the
    user's triggers.
    """
    followed = followed_tables(db)
    sources = recorded_sources(db)
    reject_hidden_replacements(db, followed | {source.name.lower() for source in sources})
    for source in sources:
        add_source_triggers(db, source)
    for table, layout, columns in _layouts(db, followed):
        old_columns, new_columns = old_and_new_columns(columns)
        for kind, verb, names, values in (
            (INSERT, "insert", new_columns, _values("new", columns)),
            (
                UPDATE,
                "update",
                f"{old_columns}, {new_columns}",
                f"{_values('old', columns)}, {_values('new', columns)}",
            ),
            (DELETE, "delete", old_columns, _values("old", columns)),
        ):
            db.execute(
                f"create trigger raftlog_changes_{verb}_{layout} after {verb} on {quoted(table)} begin "
                f"insert into raftlog_changes (layout, kind, {names}) values ({layout}, {kind}, {values}); end"
            )


def record_removal(db: Database) -> None:
    """Record a delete for every row of the followed tables. Dropping a table fires no triggers."""
    for table, layout, columns in _layouts(db, followed_tables(db)):
        db.execute(
            f"insert into raftlog_changes (layout, kind, {old_and_new_columns(columns)[0]}) "
            f"select {layout}, {DELETE}, {', '.join(map(quoted, columns))} from {quoted(table)}"
        )


def _layouts(db: Database, followed: set[str]) -> Iterator[tuple[str, int, list[str]]]:
    """Yield the name, the current layout id and the columns of each followed table."""
    tables = db.execute("select name from sqlite_schema where type = 'table' order by name").fetchall()
    for (table,) in tables:
        if table.lower() in followed:
            cursor = db.execute(
                f"select name from pragma_table_xinfo({quoted(table, chr(39))}) where hidden != 1"
            )
            columns = [name for (name,) in cursor.fetchall()]
            if len(columns) > _MAX_COLUMNS:
                raise sqlite3.OperationalError(
                    f"{table} has more than {_MAX_COLUMNS} columns: it cannot be followed"
                )
            yield table, layout_id(db, table, columns), columns


def _values(row: str, columns: list[str]) -> str:
    return ", ".join(f"{row}.{quoted(name)}" for name in columns)


def reject_hidden_replacements(db: Database, followed: set[str]) -> None:
    """Reject a schema that could replace rows of followed tables without recording their deletion.

    Replaced rows fire triggers only if `ChangeRecorder.run` sees `replace` in the statement itself.

    Raises:
        sqlite3.OperationalError: a followed table has `on conflict replace`, or a trigger replaces its rows.
    """
    for kind, name, sql in db.execute(
        "select type, name, sql from sqlite_schema where sql is not null"
    ).fetchall():
        if kind == "table" and name.lower() in followed and db.classify(sql).contains("on conflict replace"):
            raise sqlite3.OperationalError(
                f"{name} is followed, and subscribers would not learn of rows that `on conflict replace` removes: "
                "write `or replace` in the statements instead"
            )
        for spelling, table in db.classify(sql).replaced_tables() if kind == "trigger" else ():
            if table.lower() in followed:
                raise sqlite3.OperationalError(
                    f"the trigger {name} replaces rows of {spelling}, which is followed, "
                    "and subscribers would not learn of those: write `on conflict do update` there"
                )
