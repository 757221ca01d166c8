"""`Transactions`: runs commands atomically and queries read-only on an `SqlMachine`'s database.

`SqlMachine` calls `command` and `query`; the subclass `Database` adds the file.

A trial is a dry run of statements that is always rolled back. With trials, a node returns results for the
statements of a transaction that its client has not committed yet.

A command that runs with foreign keys off must not add broken references; `broken_references` finds them.
"""

import sqlite3
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Final, NamedTuple, TypeVar

from raftlog.core.ids import Micros
from raftlog.core.versions import FINDS_TABLE_COPIES, RELOADS_VIEWS, SQL_TRANSACTION_OPTIONS
from raftlog.machine.state_machine import Context
from raftlog.sqlite.authorizer import STEPS_PER_CHECK
from raftlog.sqlite.command_limits import MAX_FACTOR, UNLIMITED_PAGES
from raftlog.sqlite.deferred_keys import DeferredKeyProbe
from raftlog.sqlite.errors import NeedsOwnTransaction, NotReplicable, WholeUndone
from raftlog.sqlite.query_watch import QueryWatch
from raftlog.sqlite.scripts import foreign_key_pragmas, words
from raftlog.sqlite.sql_text import quoted
from raftlog.sqlite.statements import UNCOUNTED_STEPS, Cursor, Statements, Value
from raftlog.sqlite.table_copies import TableCopy, advice_for, find_copy

Run = Callable[[str], sqlite3.Cursor]

_SHOWN_CHARACTERS = 100

T = TypeVar("T")

_MAX_SHARED_COMMANDS = 256
"""Max number of commands in one SQLite transaction."""
_MAX_SHARED_BYTES = 1 << 20
"""Max total size of the commands in one SQLite transaction, which stay in memory until the commit."""
_MAX_INLINE_TIME = 0.01
"""Seconds after which a query restarts in a background thread."""
_CLOCK_STEPS = 1000
"""VM steps between two deadline checks of a query."""
_SEED_BITS = 128


class Trial:
    """A handle for a dry run: statements whose changes will be rolled back."""

    __slots__ = ("foreign_keys", "id_columns")

    def __init__(self, *, foreign_keys: bool, id_columns: set[str]) -> None:
        self.foreign_keys = foreign_keys
        """Whether foreign keys are enforced during the dry run."""
        self.id_columns = id_columns
        """`StatementRules.id_columns` before the dry run, to restore after a schema change."""


class _UncommittedCommand(NamedTuple):
    """A command of the open SQLite transaction, with the context needed to redo it."""

    work: Callable[[Context], object]
    context: Context


class Transactions(Statements):
    """Runs the commands, queries and dry runs (trials) of one connection.

    For speed, consecutive commands share an SQLite transaction, each in a savepoint. An interrupted statement, or
    one with `or rollback`, rolls back the whole transaction. The earlier commands are then redone, and the current
    command restarts in its own transaction.

    Invariant: `_uncommitted` holds the commands whose effects are not committed, in order.
    """

    max_query_temp_bytes: int
    _key_probe: DeferredKeyProbe
    _trial: Trial | None = None
    """The open dry run. It is rolled back before anything else uses the database, so its changes stay invisible."""

    def __init__(self, max_steps: int, random: Random) -> None:
        """Start without a transaction. `random` seeds the random numbers of queries."""
        super().__init__(max_steps)
        self._random: Final = random
        self.time: Micros = 0
        """The log time of the last command that was not rolled back."""
        self._uncommitted: list[_UncommittedCommand] = []
        self._uncommitted_bytes = 0
        self._without_foreign_keys = False
        """Whether the current command runs with foreign keys off."""
        self._may_cascade = self._cascades = False
        """Whether the present command may fall back to foreign key actions, and whether it has (`allow_cascade`)."""
        self._copies: dict[str, TableCopy] | None = None
        """The copies of the tables that the current command has dropped; None without `watch_for_copies`."""
        self.rebuild_advice = ""
        """The error message for the current command, should it fail after `undo_cascades` has restarted it."""
        self._recounting = False
        """Whether the current command is running again so that its steps are counted exactly."""
        self._broken_before: BrokenReferences | None = None
        """The references that were broken before the current command; None until they are needed."""
        self.revision = 0
        """A counter that increases whenever the state may have changed."""
        self.before_change: Callable[[], object] = lambda: None
        """A callback before each command: the last chance to open a `reader` on the current state."""

    @property
    def level(self) -> int:
        """The feature level in force for the current command."""
        return self._rules.context.level

    @contextmanager
    def part(self) -> Iterator[None]:
        """Run a block in a savepoint: if it raises, only its changes are rolled back, and the command may go on.

        All cursors are closed when the block ends.

        Example:
            with suppress(sqlite3.IntegrityError), self.db.part():
                self.db.executemany("insert into tags values (?)", rows)

        Raises:
            WholeUndone: the block rolled back the whole command, as `or rollback` does, or exceeded the step limit.
        """
        self._stay_in_transaction()
        self._execute_own("savepoint part")
        must_fail = self._rules.fatal_error
        try:
            yield
        except Exception as error:
            self._close_cursors()
            if self._rules.exceeded_limit or not self._connection.in_transaction:
                raise (
                    WholeUndone(str(error)) if self._in_own_transaction else NeedsOwnTransaction()
                ) from error
            self._execute_own("rollback to part")
            self._execute_own("release part")
            self._reload_schema()
            self._rules.fatal_error = must_fail
            raise
        self._close_cursors()
        self._execute_own("release part")

    def defer_foreign_keys(self) -> None:
        """Check the foreign keys of this command at its end only."""
        self._require_own_transaction(self._in_own_transaction)
        self._is_light_trial = False
        self._execute_own("pragma defer_foreign_keys = on")

    def raise_limits(self, factor: int) -> None:
        """Multiply the step limit and the growth limit of this command by `factor`, from feature level 7 on."""
        self._require_own_transaction(self._in_own_transaction)
        self._is_light_trial = False
        self._raise_limits(factor=min(factor, MAX_FACTOR))

    def suspend_foreign_keys(self) -> None:
        """Turn off foreign key checks and cascades for this command, as rebuilding a table requires.

        If the command leaves a new broken reference, it is rolled back with `sqlite3.IntegrityError`. References
        that were already broken may stay so.
        """
        if self._cascades:
            return
        ready, self._without_foreign_keys = self._without_foreign_keys, self._in_command
        self._require_own_transaction(ready)

    def follow_foreign_key_pragmas(self, statements: Iterable[str], *, keep_rows: bool = False) -> None:
        """Suspend or defer foreign keys for this command if the statements that it is about to run require that.

        With `keep_rows`, also suspend them if the statements drop a referenced table, which would cascade to other
        tables.

        Raises:
            NotReplicable: the only statement is `pragma foreign_keys = off`, which cannot affect later commands.
        """
        all_statements = list(statements)
        pragmas = foreign_key_pragmas(all_statements)
        if pragmas.off and len(all_statements) == 1:
            raise NotReplicable(
                "foreign_keys = off holds for one command: send it with the statements that need it"
            )
        suspends = pragmas.off or (
            keep_rows and pragmas.dropped and pragmas.dropped & self._referenced_tables()
        )
        if suspends and not self._cascades:
            self.suspend_foreign_keys()
        elif pragmas.deferred:
            self.defer_foreign_keys()
        self._rules.allows_foreign_key_pragmas = True

    def drops_parent(self, statement: str) -> bool:
        """Return whether a statement drops a table that other tables reference by foreign key."""
        dropped = foreign_key_pragmas([statement]).dropped
        return bool(dropped) and not dropped.isdisjoint(self._referenced_tables())

    def allow_cascade(self, statements: Iterable[str]) -> bool:
        """Let this command fall back to foreign key actions if its statements drop a referenced table.

        The command first runs with foreign keys suspended, because it may refill the table or drop the referring tables
        too. If that leaves a broken reference, the command runs again with foreign keys on, as in SQLite. There is no
        fallback after `pragma foreign_keys = off`, or for a rebuild by renaming: a row lost in the copy is an error.

        Returns whether this is the second run.
        """
        pragmas = foreign_key_pragmas(
            statement for statement in statements if words(statement)[:2] != ["create", "table"]
        )
        self._may_cascade = (
            bool(pragmas.dropped) and not pragmas.off and bool(pragmas.dropped & self._referenced_tables())
        )
        self.watch_for_copies()
        return self._cascades

    def watch_for_copies(self) -> None:
        """Treat this command's drop of a table that has a copy as one step of a rebuild, from feature level 9 on.

        If the copy can take the table's place, the references to the table stay broken until a later command renames
        the copy. Otherwise the command fails with advice. A command with foreign keys on must end with `undo_cascades`.
        """
        if self.level >= FINDS_TABLE_COPIES:
            self._copies = {}

    def undo_cascades(self) -> None:
        """Restart this command with foreign keys suspended if it has dropped a table whose copy remains."""
        if self._copies and (copies := self._remaining_copies()):
            self.rebuild_advice = advice_for(copies)
            self.suspend_foreign_keys()

    def _remaining_copies(self) -> dict[str, TableCopy]:
        """Return the copies that still exist, of the dropped tables that were not created again."""
        if not self._copies:
            return {}
        tables = self._table_names()
        return {
            table: copy
            for table, copy in self._copies.items()
            if table not in tables and copy.name.lower() in tables
        }

    def _execute(self, sql: str, parameters: Sequence[Value] | dict[str, Value]) -> Cursor:
        if self._copies is not None and self._trial is None and self.verb(sql) == "drop":
            for table in foreign_key_pragmas([sql]).dropped:
                self._require_own_transaction(self._in_own_transaction)
                self._raise_limits(migration=True)
                self._rules.begin_statement(sql)
                try:
                    if copy := find_copy(self._execute_anew, table, self._rules.shadow_tables):
                        self._copies[table] = copy
                except sqlite3.Error as error:
                    raise self.explained(error) from error
        return super()._execute(sql, parameters)

    def rebuilds_parent(self, before: Sequence[str], statement: str) -> bool:
        """Return whether `statement` completes a referenced table's rebuild that the statements `before` it began."""
        pragmas = foreign_key_pragmas([*before, statement])
        return pragmas.off and (
            not pragmas.dropped.isdisjoint(self._referenced_tables()) or self.drops_parent(statement)
        )

    def _require_own_transaction(self, has_one: bool) -> None:
        if not self._in_command:
            raise sqlite3.ProgrammingError("only a command has foreign keys to check")
        if not has_one:
            raise NeedsOwnTransaction

    def command(
        self,
        work: Callable[[Context], T],
        context: Context,
        fails: Callable[[T], bool] = lambda value: False,
        *,
        size: int = 0,
    ) -> T:
        """Run `work` as an atomic command, and return its result.

        The changes are rolled back if `work` raises or `fails(result)` is true. `work` may be called more than
        once. `size` is the size of the encoded command in bytes.
        """
        if self._in_command:  # a command that calls another
            return work(context)
        # Start from exactly the state that the earlier commands left, under the rules of this command's feature
        # level.
        self.end_trial()
        self.before_change()
        self.revision += 1
        self._redo_after_disk_error()
        if context.level != self._level:
            self.commit()
            self._set_level(context.level)
            if context.level >= RELOADS_VIEWS:  # earlier commands may have changed views
                self._execute_anew("pragma writable_schema = reset")
            self._prepare_for_commands()
        self._in_command = True
        self._without_foreign_keys, self._broken_before = False, None
        self._may_cascade = False
        # Try the shared transaction first, with a low step limit. `NeedsOwnTransaction` restarts the command alone.
        alone = False
        self._recounting = False
        self._rules.begin(context, min(self.max_steps // 2, UNCOUNTED_STEPS))
        try:
            while True:
                try:
                    return (
                        self._run_in_own_transaction(work, fails)
                        if alone
                        else self._run_shared(work, fails, size)
                    )
                except NeedsOwnTransaction:
                    context.begin_again()
                    alone = True
        except BaseException:
            context.begin_again()  # its events go with its changes
            raise
        finally:
            self._in_command = self._cascades = False
            self._copies, self.rebuild_advice = None, ""

    def _prepare_for_commands(self) -> None:
        """Set up the temporary objects and the limits of a new connection, or of another feature level."""
        self._create_date_triggers()
        self._key_probe.set_installed(
            self._connection, self._execute_own, installed=self._level >= SQL_TRANSACTION_OPTIONS
        )
        self._reset_limits()

    def _run_shared(self, work: Callable[[Context], T], fails: Callable[[T], bool], size: int) -> T:
        """Run a command in a savepoint of the shared transaction."""
        self._begin_command()
        try:
            value = self._run_work(work)
            if not fails(value):
                self._raise_fatal_error()
            if self._rules.changes_schema or not self._connection.in_transaction:
                raise NeedsOwnTransaction
            if self._execute_own("pragma page_count").fetchone()[0] > self._limits.max_shared_pages:
                raise NeedsOwnTransaction
        except BaseException as error:
            if self._connection.in_transaction:
                self._undo_command()
                raise
            # SQLite rolled back the whole transaction, including the earlier commands in it.
            self._redo_uncommitted()
            if isinstance(error, Exception):
                raise NeedsOwnTransaction from error
            raise
        if fails(value):
            self._undo_command()
            return value
        self._execute_own("release command")
        if "sqlite_master" in self._rules.touched_names:  # a view may have changed
            self._types.clear()
        if self._has_deferred_keys:
            self._commit_with_deferred_keys()
            return value
        self.time = self._rules.context.log_time
        self._uncommitted.append(_UncommittedCommand(work, _copy_context(self._rules.context)))
        self._uncommitted_bytes += size
        if len(self._uncommitted) >= _MAX_SHARED_COMMANDS or self._uncommitted_bytes >= _MAX_SHARED_BYTES:
            self.commit()
        return value

    def _commit_with_deferred_keys(self) -> None:
        """Commit a single command, because only a commit checks deferred keys. A failed command restarts alone."""
        try:
            self.commit()
        except sqlite3.Error as error:
            if self._connection.in_transaction:
                self._execute_own("rollback")
            raise NeedsOwnTransaction from error
        self.time = self._rules.context.log_time

    def _run_in_own_transaction(self, work: Callable[[Context], T], fails: Callable[[T], bool]) -> T:
        """Run a command in its own transaction, with exact step counts and deferred constraints checked at commit."""
        self.commit()
        if self._without_foreign_keys:
            self._execute_anew("pragma foreign_keys = off")  # which a transaction would ignore
        if self._recounting:
            # Make virtual tables prepare their statements anew.
            self._execute_anew("pragma writable_schema = reset")
        self._execute_own("begin")
        self._reset_last_rowid()
        tables = self._table_names() if self._without_foreign_keys else set()
        self._in_own_transaction = True
        self._rules.begin(self._rules.context, self.max_steps)
        try:
            self._reset_limits()
            if self._without_foreign_keys:
                self._raise_limits(migration=True)
            try:
                value = self._run_work(work)
            except Exception:
                self._restart_if_count_inexact()
                raise
            self._restart_if_count_inexact()
            if fails(value):
                return value
            self._raise_fatal_error()
            if self._connection.in_transaction:
                if self._without_foreign_keys:
                    self._check_references(tables - self._rules.touched_names)
                self._commit_own_transaction()
            self.time = self._rules.context.log_time
            return value
        finally:
            if self._connection.in_transaction:
                self._execute_own("rollback")
            self._in_own_transaction = False
            if self._without_foreign_keys:
                self._execute_anew("pragma foreign_keys = on")
                self._without_foreign_keys = not self._cascades
            self._reload_schema()
            self._refresh_schema_info()
            self._reset_limits()

    def _run_work(self, work: Callable[[Context], T], *, is_redo: bool = False) -> T:
        """Call `work`, and then close the cursors that it left open."""
        self._is_growth_limited, self._copies = not is_redo, None
        try:
            return work(self._rules.context)
        finally:
            self._is_growth_limited = False
            self._close_cursors()

    def _restart_if_count_inexact(self) -> None:
        """Restart the command once if it came near the step limit and its step count may differ between nodes.

        Virtual tables keep prepared statements, whose step counters carry over from earlier commands.
        """
        if self._rules.shadow_tables and self._rules.steps > self.max_steps // 2 and not self._recounting:
            self._recounting = True
            raise NeedsOwnTransaction

    def _raise_fatal_error(self) -> None:
        """Raise `NotReplicable` if the command caught an error that must roll it back."""
        if self._rules.fatal_error and self._same_on_all_builds:
            raise NotReplicable(self._rules.fatal_error)

    def _begin_command(self) -> None:
        if not self._connection.in_transaction:
            self._execute_own("begin")
        self._execute_own("savepoint command")
        self._reset_last_rowid()

    def _undo_command(self) -> None:
        if self._rules.changes_schema:  # a created and rolled-back virtual table would fail the commit
            self._execute_own("rollback")
            self._redo_uncommitted()
        else:
            self._execute_own("rollback to command")
            self._execute_own("release command")

    def _check_references(self, unchanged: set[str]) -> None:
        """Check that the command broke no reference, ignoring references between `unchanged` tables.

        Raises:
            sqlite3.IntegrityError: the command broke a reference.
            NeedsOwnTransaction: the command must run again, because it was rolled back to find the references that
                were already broken, or to retry with foreign keys on (`allow_cascade`).
        """
        copies = self._remaining_copies()
        succeeded = {table for table, copy in copies.items() if copy.is_successor}
        try:
            after = {
                reference: rows
                for reference, rows in broken_references(self._execute_anew, unchanged).items()
                if reference.parent.lower() not in succeeded
            }
            if self._broken_before is None and after:
                self._execute_own("rollback")
                self._broken_before = broken_references(self._execute_anew, unchanged)
                if not newly_broken(self._broken_before, after):
                    raise NeedsOwnTransaction
        except sqlite3.Error as error:
            raise self.explained(error) from error
        if reason := newly_broken(self._broken_before or {}, after):
            if copies:
                reason += f"; {advice_for(copies)}"
            elif self._may_cascade:
                self._cascades = True
                raise NeedsOwnTransaction
            raise sqlite3.IntegrityError(f"FOREIGN KEY constraint failed: {reason}")

    def _commit_own_transaction(self) -> None:
        self._rules.rejection = ""  # may be left over from an error that the command caught
        self._set_max_pages(UNLIMITED_PAGES)  # virtual tables write at the commit
        try:
            self._execute_own("commit")
        except sqlite3.Error as error:
            raise self.explained(error) from error

    def _redo_uncommitted(self) -> None:
        """Redo and commit the commands of a rolled-back transaction. Being deterministic, they repeat their effects."""
        self._reload_schema()
        context = self._rules.context
        try:
            for command in self._uncommitted:
                command.context.begin_again()  # an earlier redo may have advanced its random generator
                self._rules.begin(command.context, sys.maxsize)  # they took few enough the first time
                self._begin_command()
                self._run_work(command.work, is_redo=True)
                self._execute_own("release command")
        except BaseException:
            if self._connection.in_transaction:
                self._execute_own("rollback")
            raise
        self._rules.context, self._copies = context, None
        self.commit()

    def _redo_after_disk_error(self) -> None:
        """Redo the uncommitted commands if SQLite rolled them back after a disk error, which even a query can cause.

        Raises:
            LocalFailure: the disk still fails.
        """
        if self._uncommitted and not self._connection.in_transaction:
            self._in_command = True
            try:
                self._redo_uncommitted()
            finally:
                self._in_command = False

    def commit(self) -> None:
        """Commit the shared transaction, which makes all commands so far visible to other connections.

        Raises:
            LocalFailure: the disk failed. The next command or query redoes the lost commands.
        """
        self.end_trial()
        if self._connection.in_transaction:
            self._execute_own("commit")
        self._uncommitted.clear()
        self._uncommitted_bytes = 0

    @contextmanager
    def drawing(self, time: Micros, seed: int, number: int, pragmas: Sequence[str] = ()) -> Iterator[None]:
        """Run the block's statements at log time `time`, with random numbers seeded by `seed` and `number`.

        `pragmas` are the `TRANSACTION_PRAGMAS` that are on in the block.
        """
        context = self._rules.context
        try:
            self._rules.context = Context(log_time=time, index=seed, ordinal=number, level=context.level)
            self._pragmas = pragmas if context.level >= SQL_TRANSACTION_OPTIONS else ()
            yield
        finally:
            self._rules.context, self._pragmas = context, ()

    def begin_trial(self, context: Context, *, foreign_keys: bool = True) -> Trial:
        """Commit all earlier commands, and begin a dry run."""
        self._redo_after_disk_error()
        self.commit()
        if not foreign_keys:
            self._execute_anew("pragma foreign_keys = off")
        self._execute_own("begin")
        self._reset_last_rowid()
        self._rules.begin(context, self.max_steps)
        self._trial = Trial(foreign_keys=foreign_keys, id_columns=set(self._rules.id_columns))
        self._is_light_trial = foreign_keys
        if not foreign_keys:
            self._raise_limits(migration=True)
        return self._trial

    def next_trial(self) -> Trial | None:
        """Begin a dry run on top of the open dry run, as if that had been committed. Both are rolled back together.

        Return None unless the open dry run is light (`is_light_trial`) and its commit would succeed.
        """
        if self._trial is None or not self._is_light_trial:
            return None
        self._trial = Trial(foreign_keys=True, id_columns=self._trial.id_columns)
        if self._rules.fatal_error or self._rules.changes_schema:
            return None
        if self._has_deferred_keys and self._key_probe.may_be_broken(self._execute_own):
            return None
        self._reset_last_rowid()
        self._rules.begin(self._rules.context, self.max_steps)
        return self._trial

    @property
    def has_trial(self) -> bool:
        """Whether a dry run is open."""
        return self._trial is not None

    @property
    def is_light_trial(self) -> bool:
        """Whether the open dry run has only read and changed rows, with few steps and with foreign keys on."""
        return self._is_light_trial and self._rules.steps < UNCOUNTED_STEPS

    @property
    def is_running_long_trial(self) -> bool:
        """Whether a statement of a dry run with raised limits is running. Thread-safe."""
        return self._trial is not None and self._in_command and self._limits.step_factor > 1

    def run_trial(self, trial: Trial, work: Callable[[], T]) -> T:
        """Run `work` as part of an open dry run, and return its result."""
        assert self.is_on_trial(trial), "the dry run has already ended"
        self._in_command = self._in_own_transaction = self._is_growth_limited = True
        try:
            return work()
        finally:
            self._close_cursors()
            self._in_command = self._in_own_transaction = self._is_growth_limited = False
            if not self._connection.in_transaction:  # a statement has undone all
                self.end_trial()

    def is_on_trial(self, trial: Trial | None) -> bool:
        """Return whether a dry run is still open, with all of its changes in place."""
        return trial is not None and trial is self._trial

    def end_trial(self) -> None:
        """Roll back the open dry run, if there is one."""
        if (trial := self._trial) is None:
            return
        self._is_light_trial = False
        if self._connection.in_transaction:
            self._execute_own("rollback")
        self._trial = None
        if self._limits.step_factor > 1:
            self._reset_limits()
        if not trial.foreign_keys:
            self._execute_anew("pragma foreign_keys = on")
        if self._rules.changes_schema:
            self._reload_schema()
            self._refresh_schema_info()
            self._rules.id_columns = trial.id_columns

    def query(
        self,
        work: Callable[[], T],
        *,
        may_continue_in_thread: bool = False,
        is_wanted: Callable[[], bool] | None = None,
    ) -> T:
        """Run `work` as a read-only query, and return its result.

        Another thread polls `is_wanted`, which is meant for the work of an `AnswerBeside`.

        Raises:
            QueryCancelled: `is_wanted` returned False. Let this exception reach the node.
            NeedsThread: `may_continue_in_thread` is set and the query is slow. Restart it in another thread, on
                `Database.reader_for_thread`.
        """
        if self._in_command or self._rules.is_query:  # a command or query that calls it
            return work()
        self.end_trial()
        self._redo_after_disk_error()
        self._may_continue_in_thread = may_continue_in_thread and self._file is not None
        self._rules.begin(
            Context(log_time=self.time, index=self._random.getrandbits(_SEED_BITS)), self.max_steps
        )
        self._rules.is_query = True
        if self._may_continue_in_thread:
            self._rules.deadline = time.monotonic() + _MAX_INLINE_TIME
            self._connection.set_progress_handler(self._rules.check_time, _CLOCK_STEPS)
        try:
            if self._file is not None or is_wanted is not None:
                self._watch = QueryWatch(self._connection, self._file, self.max_query_temp_bytes, is_wanted)
                self._watch.begin()
            return work()
        finally:
            if self._watch is not None:
                self._watch.end()
                self._watch = None
            self._close_cursors()
            self._rules.is_query = False
            if self._may_continue_in_thread:
                self._connection.set_progress_handler(self._rules.count_steps, STEPS_PER_CHECK)


def _copy_context(context: Context) -> Context:
    """Copy a context, because the original object is reused for the next command."""
    return Context(
        group=context.group,
        index=context.index,
        ordinal=context.ordinal,
        log_time=context.log_time,
        version=context.version,
        session=context._session,
        level=context.level,
        left_out=context.left_out,
        bind=context._bind,
    )


class Reference(NamedTuple):
    """A foreign key value whose parent row does not exist."""

    table: str
    parent: str = ""
    key: tuple[str | None, ...] = ()
    """The key's values as text, since a rebuild may change column types. Empty for a table WITHOUT ROWID."""
    error: str = ""
    """SQLite's error message if the parent table has no matching unique columns."""


BrokenReferences = Mapping[Reference, list[int | None]]
"""The rowids of the rows with each broken reference. Rowids may change when a table is rebuilt."""


def broken_references(run: Run, unchanged: Collection[str] = ()) -> BrokenReferences:
    """Return all broken references, except those between two `unchanged` tables (named in lower case)."""
    broken = dict[Reference, list[int | None]]()
    pairs = run(
        """select distinct t.name, k."table" from sqlite_schema t, pragma_foreign_key_list(t.name) k
        where t.type = 'table' order by 1"""
    ).fetchall()
    for table in dict.fromkeys(
        table for table, parent in pairs if not {table.lower(), parent.lower()} <= set(unchanged)
    ):
        for reference, row in _broken_in_table(run, table):
            broken.setdefault(reference, []).append(row)
    return broken


def newly_broken(before: BrokenReferences, after: BrokenReferences) -> str:
    """Describe a reference that is broken in `after` but was not in `before`. Return "" if there is none."""
    for reference, rows in after.items():
        already_broken = before.get(reference, [])
        if len(rows) > len(already_broken):
            row = next((row for row in rows if row not in already_broken), None)
            row_text = "a row" if row is None else f"row {row}"
            key = (
                f"({', '.join(map(str, reference.key))[:_SHOWN_CHARACTERS]}) of "
                if reference.key
                else "a row of "
            )
            return (
                reference.error
                or f"{row_text} of {reference.table} refers to {key}{reference.parent}, which is missing"
            )
    return ""


def _broken_in_table(run: Run, table: str) -> Iterator[tuple[Reference, int | None]]:
    """Yield each broken reference of a table with the rowid of its row."""
    try:
        violations = run(f"pragma foreign_key_check({quoted(table)})").fetchall()
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        yield Reference(table, error=str(error)), None
        return
    yield from ((Reference(table, parent), None) for _, row, parent, _ in violations if row is None)
    name = quoted(table, "'")
    for number, parent in sorted(
        {(number, parent) for _, row, parent, number in violations if row is not None}
    ):
        columns = run(f'select "from" from pragma_foreign_key_list({name}) where id = {number} order by seq')
        key = ", ".join(f"cast(r.{quoted(column)} as text)" for (column,) in columns)
        for row, *values in run(
            f"select c.rowid, {key} from pragma_foreign_key_check({name}) c"
            f" join {quoted(table)} r on r._rowid_ = c.rowid where c.fkid = {number}"
        ):
            yield Reference(table, parent, tuple(values)), row
