"""`ChangeRecorder` and its triggers, which record the changes of followed tables in `raftlog_changes`.

Because triggers write the records, a change that is rolled back leaves no record. The triggers are recreated on
every schema change that can affect them.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

from raftlog import Database
from raftlog.extend import AnswerLater, SqlStatement
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6
from statemachines.sql.links.latest_rows import LATEST_INDEX
from statemachines.sql.links.replaced_tables import note_removal
from statemachines.sql.links.sources import add_source_triggers, recorded_sources, request_snapshot
from statemachines.sql.links.trigger_bodies import STORED_ROW, trigger_bodies
from statemachines.sql.links.unique_indexes import FINGERPRINT_LEVEL, unique_indexes
from statemachines.sql.subscribers import (
    DELETE,
    GAP,
    INTERNAL_TABLES,
    LATEST_TABLE,
    followed_tables,
    has_table,
    layout_id,
    old_and_new_columns,
)
from statemachines.sql.transactions.transaction_steps import GUARDED_ROWS_LEVEL
from statemachines.sql.values import quoted
from statemachines.sql.write_graph import BlindSpots, WriteGraph, is_capture_exact

_MAX_COLUMNS = 990
"""The column limit of a followed table. A change stores each column twice, and SQLite allows 2,000 columns."""
_OWN_TRIGGERS = "from sqlite_schema where type = 'trigger' and name like 'raftlog~_changes~_%' escape '~'"
_KEPT_TRIGGERS_LEVEL = 12
"""The first feature level at which a schema change of unrelated tables leaves the triggers in place."""
_SPELLINGS_LEVEL = 12
"""The first feature level at which subscribers can follow a table with a capital letter beyond ASCII."""
WAIT_SECONDS = 5.0
"""How long a subscriber's long poll waits for a change before it returns an empty page."""


class ChangeRecorder:
    """Keeps the triggers of one database up to date, and tracks the subscribers that wait for changes.

    Implements `raftlog.sql.statements.Recorder`.
    """

    table = "raftlog_subscribers"
    costly_table = LATEST_TABLE

    def __init__(self) -> None:
        self._is_paused = False
        self._is_inspected = False
        self._may_replace_indirectly = False
        """False only if no trigger inherits `or replace`. Never reset, because a schema change can be rolled back."""
        self.current_triggers_level = 0
        """The feature level at which `has_outdated_triggers` is known to be false, or 0."""
        self._waiting: dict[str, tuple[Callable[[], object], int]] = {}
        """For each waiting subscriber: its wake-up callback, and the last position when it began to wait."""
        self._timed_out = set[str]()
        """The subscribers whose wait has timed out, and whose retried query must return at once."""

    def run(self, db: Database, sql: str, work: Callable[[], sqlite3.Cursor]) -> sqlite3.Cursor:
        """Run a command's statement through `work`, making sure that the triggers record all its changes."""
        if self._is_paused:
            return work()
        is_exact = is_capture_exact(db)
        statement = db.classify(sql, level=RELEASE_0_5 if is_exact else None)
        if is_exact and not self._is_inspected:
            self._inspect(db)
        elif not is_exact:
            self.forget_schema()
        # SQLite fires delete triggers for replaced rows only if recursive triggers are on. From level 12 on, the
        # database sees to that.
        replaces = False
        if db.agreed_level < GUARDED_ROWS_LEVEL:
            replaces = statement.replaces_rows and _may_write_recorded_table(db, statement.table.lower())
            if is_exact and self._may_replace_indirectly and statement.table:
                replaces |= self._replaces_indirectly(db, statement.table.lower())
        try:
            with db.recursive_triggers() if replaces else nullcontext():
                return self._change_schema(db, sql, work) if statement.changes_schema else work()
        except sqlite3.IntegrityError as error:
            if is_exact and statement.changes_rows:
                self._recover_from_failure(db, statement, getattr(error, "sqlite_errorcode", 0))
            raise

    def forget_schema(self) -> None:
        """Inspect the schema again before it is next needed, because it may have changed by other rules or means."""
        self._is_inspected, self.current_triggers_level = False, 0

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
                note_removal(db, sql)
                statement = db.classify(sql, level=RELEASE_0_5)
                if is_capture_exact(db) and statement.words[:2] == ("drop", "table"):
                    # The drop's foreign key actions change other tables, whose triggers must record that.
                    remove_triggers(db, statement.table)
                    work()
                    remove_triggers(db)
                    add_triggers(db)
                elif db.agreed_level >= _KEPT_TRIGGERS_LEVEL and not _may_affect_triggers(db, statement):
                    work()
                elif db.agreed_level >= RELEASE_0_6 and statement.words[:2] == (
                    "create",
                    "unique",
                ):
                    _create_unique_index(db, work)
                else:
                    remove_triggers(db)
                    work()
                    add_triggers(db)
            if is_capture_exact(db):
                self._inspect(db)
            # Leaving `part` has closed the statement's cursor. A no-op provides an open cursor for the caller.
            return db.execute("drop trigger if exists raftlog_changes_none")

    def _inspect(self, db: Database) -> None:
        self._may_replace_indirectly |= bool(WriteGraph(db).replaced_indirectly())
        self._is_inspected = True

    def _replaces_indirectly(self, db: Database, table: str) -> bool:
        """Return whether a write to `table` can, through triggers, replace a recorded row by a row with another key."""
        if not (replaced := WriteGraph(db).replaced_indirectly(table)):
            return False
        select = f"""
            select tbl_name {_OWN_TRIGGERS} and exists (
                select 1 from pragma_index_list(tbl_name) list, pragma_index_xinfo(list.name) part
                where list."unique" and part.key and (list.origin != 'pk' or lower(part.coll) != 'binary')
            )
        """
        with self.paused():
            return any(name.lower() in replaced for (name,) in db.execute(select).fetchall())

    def _recover_from_failure(self, db: Database, statement: SqlStatement, code: int) -> None:
        """Handle a failed statement that may have left an unrecorded change. `code` is SQLite's error code.

        Each affected source starts a new snapshot, and subscribers get a `GAP`.
        """
        marks_gaps = db.agreed_level >= RELEASE_0_6
        is_raised = code == sqlite3.SQLITE_CONSTRAINT_TRIGGER
        if not (is_raised or (marks_gaps and code == sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY)):
            return
        if not db.execute_internal("select 1").connection.in_transaction:  # everything is rolled back
            return
        graph = WriteGraph(db)
        if not (tables := graph.interruptible(statement.table.lower())):
            return
        has_gap = marks_gaps and _may_be_half_done(db, graph, statement, is_raised=is_raised)
        if not (is_raised or has_gap):
            return
        with self.paused(), db.kept_counters() if marks_gaps else nullcontext(), db.part():
            if has_gap:
                for _, layout, _ in _layouts(db, followed_tables(db) & tables):
                    db.execute("insert into raftlog_changes (layout, kind) values (?, ?)", (layout, GAP))
            sources = [source for source in recorded_sources(db) if source.name.lower() in tables]
            for source in sources:
                request_snapshot(db, source)
            if sources or (has_gap and has_table(db, LATEST_TABLE)):  # new triggers ignore earlier records
                remove_triggers(db)
                add_triggers(db)


def _may_write_recorded_table(db: Database, table: str) -> bool:
    """Return False if a write to `table` reaches no recorded table, directly or through triggers."""
    if db.agreed_level < RELEASE_0_6 or not table:
        return True

    def tables(triggers: str) -> set[str]:
        rows = db.execute_internal(f"select distinct cast(tbl_name as blob) {triggers}").fetchall()
        return {name.decode(errors="replace").lower() for (name,) in rows}

    if table in (recorded := tables(_OWN_TRIGGERS)):
        return True
    # Building the graph takes much longer than a statement, so first rule out the usual cases.
    if not recorded or table not in tables("from sqlite_schema where type = 'trigger'"):
        return False
    return bool(recorded & WriteGraph(db).reached_by_triggers(table))


def _may_affect_triggers(db: Database, statement: SqlStatement) -> bool:
    """Return False if a schema change neither names a recorded table nor adds a path by which writes can reach one."""
    words = {statement.unquoted(token).lower() for token in statement.tokens()}
    recorded = followed_tables(db) | {source.name.lower() for source in recorded_sources(db)}
    # A virtual table creates tables that the statement does not name.
    return not words.isdisjoint({"references", "rename", "trigger", "virtual", LATEST_INDEX, *recorded})


def _create_unique_index(db: Database, work: Callable[[], sqlite3.Cursor]) -> None:
    """Run `create unique index`, and start a new snapshot of each source that gains a unique key.

    A link labels its records with the unique keys at the time of delivery, and a copy evicts the rows that conflict
    with such a record. An undelivered change from before the index can evict a valid row, which the snapshot restores.
    """

    def unique_keys(table: str) -> list[object]:
        indexes = unique_indexes(db, table)
        if db.agreed_level >= FINGERPRINT_LEVEL:
            return [index.columns or index.fingerprint for index in indexes]
        # Earlier levels treat a column with an empty name as an expression.
        return [index.columns for index in indexes if index.columns and "" not in index.columns]

    before = [(source, unique_keys(source.name)) for source in recorded_sources(db)]
    remove_triggers(db)
    work()
    with db.kept_counters():
        for source, keys in before:
            if any(key not in keys for key in unique_keys(source.name)):
                request_snapshot(db, source)
        add_triggers(db)


def _may_be_half_done(db: Database, graph: WriteGraph, statement: SqlStatement, *, is_raised: bool) -> bool:
    """Return False if the statement that has just failed, in a trigger or on a foreign key, has left no change."""
    table = statement.table.lower()
    writes_early = statement.replaces_rows or graph.writes_early(table)
    if is_raised:
        # `raise(abort)` has the same error code as `raise(fail)`, but resets `changes()`.
        return writes_early or bool(db.execute_internal("select changes()").fetchall()[0][0])
    only_inserts = statement.main_verb == "insert" and not statement.contains("do update")
    if only_inserts and not (writes_early or graph.has_writing_triggers(table)):
        return False
    # If `raise(fail)` leaves rows without their parent, SQLite reports the foreign key instead and resets `changes()`,
    # but may not undo the statement. Only those rows distinguish that case from an ordinary violation.
    for name in spellings(db, graph.reached(table)):
        orphans = f"select 1 from pragma_foreign_key_check({quoted(name, chr(39))}) limit 1"
        try:
            if db.execute_internal(orphans).fetchall():
                return True
        except sqlite3.OperationalError as error:
            # The graph can name a table that does not exist, or whose foreign key is malformed.
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
    return False


def spellings(db: Database, tables: set[str]) -> list[str]:
    """Return names under which SQLite finds these lower-case tables. SQLite ignores the case of ASCII letters only."""
    if db.agreed_level < _SPELLINGS_LEVEL:
        return sorted(tables)
    rows = db.execute_internal("select cast(name as blob) from sqlite_schema where type = 'table'").fetchall()
    stored = [name.lower().decode(errors="replace") for (name,) in rows]
    found = {name for name in stored if name.lower() in tables}
    return sorted(found | (tables - {name.lower() for name in found}))


def blind_spots(db: Database, tables: set[str]) -> dict[str, BlindSpots]:
    """Return the blind spots that the triggers of each lower-case table must cover (see `trigger_bodies`)."""
    if not is_capture_exact(db):
        return dict.fromkeys(tables, BlindSpots())
    graph = WriteGraph(db)
    return {table: graph.blind_spots(table, db.agreed_level) for table in tables}


def has_outdated_triggers(db: Database, level: int) -> bool:
    """Return whether a table's triggers leave a blind spot that a feature level covers."""
    select = f"""
        select tbl_name, max(instr(sql, ' {STORED_ROW} where ')), max(instr(sql, ' {LATEST_TABLE} '))
        {_OWN_TRIGGERS} group by 1
    """
    graph = WriteGraph(db)
    for table, reads_stored, reads_latest in db.execute_internal(select).fetchall():
        spots = graph.blind_spots(table.lower(), level)
        if (spots.is_reentrant and not reads_stored) or (spots.has_stale_old and not reads_latest):
            return True
    return False


def remove_triggers(db: Database, table: str | None = None) -> None:
    """Drop the triggers that record changes: those of one table, or all."""
    condition = "" if table is None else f" and tbl_name = {quoted(table, chr(39))} collate nocase"
    for (name,) in db.execute(f"select name {_OWN_TRIGGERS}{condition}").fetchall():
        db.execute(f"drop trigger {name}")


def add_triggers(db: Database) -> None:
    """Create the triggers that record changes, for all link sources and all followed tables that exist.

    SQLite runs the newest trigger first, so a change is recorded before the changes that it causes through the
    user's triggers.
    """
    followed = followed_tables(db)
    sources = recorded_sources(db)
    recorded = followed | {source.name.lower() for source in sources}
    reject_hidden_replacements(db, recorded)
    spots = blind_spots(db, recorded)
    for source in sources:
        add_source_triggers(db, source, spots[source.name.lower()])
    for table, layout, columns in _layouts(db, followed):
        bodies = trigger_bodies(db, table, layout, list(map(quoted, columns)), spots[table.lower()])
        for verb, body in bodies.items():
            db.execute(
                f"create trigger raftlog_changes_{verb}_{layout} after {verb} on {quoted(table)} begin {body}; end"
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


def reject_hidden_replacements(db: Database, followed: set[str]) -> None:
    """Reject a schema that could replace rows of followed tables without recording their deletion.

    Below feature level 12, replaced rows fire triggers only if `replace` is in the statement itself.

    Raises:
        sqlite3.OperationalError: a followed table has `on conflict replace`, or a trigger replaces its rows.
    """
    if db.agreed_level >= GUARDED_ROWS_LEVEL:
        return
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
