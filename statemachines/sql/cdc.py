"""Change data capture: the commands and queries with which subscribers read the changes of tables.

`change_recorder` records the changes, `subscribers` stores and trims them, and `changes.Changes` is the client.
"""

import sqlite3
from collections.abc import Iterable
from contextlib import suppress
from typing import cast

import msgspec

from raftlog import Context, Database, MachineError, Result, SqlMachine, command, query
from raftlog.past.levels import RELEASE_0_5
from statemachines.sql.change_recorder import (
    ChangeRecorder,
    add_triggers,
    has_outdated_triggers,
    record_removal,
    remove_triggers,
    spellings,
)
from statemachines.sql.errors import SqlError
from statemachines.sql.subscribers import (
    GAP,
    INTERNAL_TABLES,
    MAX_CHANGES,
    MAX_SCAN,
    Subscriber,
    create_tables,
    layouts_of,
    mark_slowest_lost,
    remove_unneeded,
    retained_range,
    subscribers,
)
from statemachines.sql.values import MOST_BYTES, Value, from_sqlite, row_bytes

_FIND_TABLE = """
    select 1 from sqlite_schema where lower(name) = ? and type = 'table' and sql not like 'create virtual%'
    and name not like 'sqlite~_%' escape '~'
"""
_MAX_PAGE_ROWS = 1000
"""The maximum number of changes in one page."""


class ChangesLost(MachineError):
    """The subscriber fell too far behind. Remove it with `Sql.unfollow`, reread the tables, and subscribe again."""

    name: str


class ChangedTable(msgspec.Struct, array_like=True):
    """The name and columns that a table had at the time of a change."""

    name: str
    columns: list[str]


class ChangesPage(msgspec.Struct, array_like=True):
    """A batch of consecutive changes."""

    position: int
    """The position up to which the page is complete. The next request continues after it."""
    tables: dict[int, ChangedTable]
    rows: list[list[Value]]
    """One list per change: the position, the key in `tables`, the kind, the old row's values, the new row's values."""
    is_long: bool = False
    """Whether the page has a single change whose texts and blobs were omitted, being too long or not UTF-8."""


class FollowedTables(SqlMachine):
    """The part of `Sql` that implements change data capture."""

    @command(errors=[SqlError, ChangesLost])
    def follow(self, name: str, tables: list[str]) -> int:
        """Subscribe to tables: record their changes from now on, and keep each change until it is confirmed.

        Return the subscriber's confirmed position. An existing subscriber resumes there.
        """
        db, wanted = self.db, sorted({table.lower() for table in tables})
        existing = next((subscriber for subscriber in subscribers(db) if subscriber.name == name), None)
        if existing is not None and existing.lost:
            raise ChangesLost(name)
        if existing is not None and existing.tables == wanted:
            return existing.position
        for table in spellings(db, set(wanted)):
            if table in INTERNAL_TABLES or not db.execute(_FIND_TABLE, (table,)).fetchone():
                raise SqlError(f"there is no table {table} whose changes can be followed", 0)
        with self._recorder.paused():
            if not db.execute("select 1 from sqlite_schema where name = 'raftlog_subscribers'").fetchone():
                create_tables(db)
            position = existing.position if existing else retained_range(db)[1]
            row = name, msgspec.json.encode(wanted).decode(), position
            db.execute("insert or replace into raftlog_subscribers values (?, ?, ?, 0)", row)
            self._renew_triggers()
        return position

    @command(errors=[SqlError, ChangesLost])
    def confirm(self, name: str, position: int) -> None:
        """Confirm that a subscriber has processed all changes up to a position, so that they can be deleted."""
        with self._recorder.paused():
            self._subscriber(name)
            last = retained_range(self.db)[1]
            self.db.execute(
                "update raftlog_subscribers set position = max(position, ?) where name = ?",
                (min(position, last), name),
            )
            remove_unneeded(self.db)

    @command
    def unfollow(self, name: str) -> None:
        """Remove a subscriber, and stop recording the tables that no other subscriber follows."""
        if subscribers(self.db):
            with self._recorder.paused():
                self.db.execute("delete from raftlog_subscribers where name = ?", (name,))
                self._renew_triggers()
                remove_unneeded(self.db)

    @query(errors=[SqlError, ChangesLost])
    def changes(self, name: str, after: int) -> ChangesPage:
        """Return a subscriber's next changes after a position. If there are none, wait up to 5 seconds for one."""
        subscriber = self._subscriber(name)
        page = read_page(self.db, subscriber, max(after, subscriber.position))
        _stop_at_gap(page, name)
        if not page.rows and page.position - after < _MAX_PAGE_ROWS and self.db.recorder is not None:
            self._recorder.wait(name, retained_range(self.db)[1])
        return page

    def apply(self, command: bytes, context: Context) -> Result:
        """Apply a command, then enforce the limit on retained changes and wake the waiting subscribers."""
        if context.level >= RELEASE_0_5 and context.level != self._recorder.current_triggers_level:
            self._upgrade_triggers(context)
        result = super().apply(command, context)
        if self.db.is_recorded:
            first, last = self.db.query(lambda: retained_range(self.db), limits_files=False)
            if last - first > MAX_CHANGES:
                self.db.command(lambda _: self._evict_slowest_subscriber(), context)
            self._recorder.wake(last)
        return result

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        super().restore(chunks, version)
        if self.db.recorder is not None:
            self._recorder.forget_schema()

    def _open_database(self) -> Database:
        db = super()._open_database()
        db.recorder = ChangeRecorder()
        return db

    @property
    def _recorder(self) -> ChangeRecorder:
        if self.db.recorder is None:  # the database was inherited from a state machine of another class
            self.db.recorder = ChangeRecorder()
        return cast(ChangeRecorder, self.db.recorder)

    def _subscriber(self, name: str) -> Subscriber:
        subscriber = next((candidate for candidate in subscribers(self.db) if candidate.name == name), None)
        if subscriber is None:
            raise SqlError(f"no subscriber has the name {name}: `Sql.follow` adds one", 0)
        if subscriber.lost:
            raise ChangesLost(name)
        return subscriber

    def _renew_triggers(self) -> None:
        remove_triggers(self.db)
        try:
            add_triggers(self.db)
        except sqlite3.OperationalError as error:
            raise SqlError(str(error), 0) from error

    def _upgrade_triggers(self, context: Context) -> None:
        """Replace the triggers of earlier feature levels. The state alone decides, so all replicas do so together."""

        def renew(_: Context) -> None:
            with self._recorder.paused():
                self._renew_triggers()

        db = self.db
        db.end_trial()
        with suppress(SqlError):  # the next command tries again, as it would on a restarted node
            if db.is_recorded and db.query(
                lambda: has_outdated_triggers(db, context.level), limits_files=False
            ):
                db.command(renew, context)
            self._recorder.current_triggers_level = context.level

    def _record_removal(self) -> None:
        """Record a delete for every row of the followed tables, before `load` replaces all tables."""
        if self.db.is_recorded:
            with self._recorder.paused():
                record_removal(self.db)

    def _evict_slowest_subscriber(self) -> None:
        """Mark the slowest subscriber as lost, and delete the changes that only it needed."""
        with self._recorder.paused():
            mark_slowest_lost(self.db)
            self._renew_triggers()
            remove_unneeded(self.db)


def read_page(db: Database, subscriber: Subscriber, after: int, kinds: tuple[int, ...] = ()) -> ChangesPage:
    """Read one page of a subscriber's changes after a position. `kinds` is empty, or two or more kinds to include."""
    last = retained_range(db)[1]
    end = min(last, after + MAX_SCAN)
    tables = {layout_id: ChangedTable(*layout) for layout_id, layout in layouts_of(db, subscriber).items()}
    page = ChangesPage(end, tables, [])
    sql = (
        f"select {{}} from raftlog_changes where position > {after} and position <= {end} "
        f"{f'and kind in {kinds} ' if kinds else ''}"
        f"and layout in ({', '.join(map(str, tables))}) order by position limit {_MAX_PAGE_ROWS}"
    )
    bytes_left = MOST_BYTES
    try:
        for row in db.execute(sql.format("*")):
            bytes_left -= row_bytes(row)
            if bytes_left < 0:
                break
            page.rows.append(from_sqlite(row[: 3 + 2 * len(tables[row[1]].columns)]))
        else:
            if len(page.rows) < _MAX_PAGE_ROWS:
                return page
    except sqlite3.OperationalError as error:
        if "decode" not in str(error):
            raise
    # The first change alone is too large, or has text that is not UTF-8. The client fetches its values separately.
    if not page.rows:
        page.rows, page.is_long = [_without_texts(db, sql, tables)], True
    page.position = cast(int, page.rows[-1][0])
    return page


def _stop_at_gap(page: ChangesPage, name: str) -> None:
    """End a page before its first `GAP`, so that the subscriber `name` receives all earlier changes.

    Raises:
        SqlError: the page begins with a gap.
    """
    at = next((at for at, row in enumerate(page.rows) if row[2] == GAP), None)
    if at is None:
        return
    position, layout = cast(list[int], page.rows[at][:2])
    if at == 0:
        raise SqlError(
            f"a change of {page.tables[layout].name} may be missing, because raise(fail) may have interrupted a "
            f"cascade: read the table again, and call `Sql.confirm` with {name!r} and {position} to continue",
            0,
        )
    page.rows, page.position = page.rows[:at], position - 1


def _without_texts(db: Database, sql: str, tables: dict[int, ChangedTable]) -> list[Value]:
    """Return the first change that `sql` selects, with each text and blob replaced by the name of its type."""
    _, layout = db.execute(sql.format("position, layout")).fetchone()
    values = (
        f"case typeof(c{at}) when 'text' then 'text' when 'blob' then 'blob' else c{at} end"
        for at in range(2 * len(tables[layout].columns))
    )
    return list(db.execute(sql.format(f"position, layout, kind, {', '.join(values)}")).fetchone())
