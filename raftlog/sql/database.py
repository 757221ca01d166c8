"""`Database`: the object that the methods of an `SqlMachine` use as `self.db`.

`Database` manages the scratch file, readers and snapshots, and delegates the rest to its parts. Each part knows only
the parts before it: `RuledConnection`, `Schema`, `ForeignKeys`, `Statements`, `Trials`, `Transactions`.
"""

import os
import sqlite3
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing
from functools import cache, partial
from pathlib import Path
from random import Random
from typing import Final, TypeVar

import msgspec

from raftlog.core.ids import Micros
from raftlog.machine.state_machine import Context
from raftlog.sql.activity import Trial
from raftlog.sql.authorizer import HEADER_PRAGMAS
from raftlog.sql.command_limits import CACHE_BYTES, MAX_FACTOR, MAX_GROWTH
from raftlog.sql.connection import RuledConnection
from raftlog.sql.database_file import (
    DatabaseView,
    Descriptor,
    PinnedDatabase,
    fill_file,
    keep_temporary_files_in,
    remove_database,
    scratch_file,
)
from raftlog.sql.disk_space import DiskSpace
from raftlog.sql.functions.user_functions import SqlFunction
from raftlog.sql.query_watch import MAX_TEMPORARY_BYTES, QueryWatch
from raftlog.sql.recent_commits import RecentCommits
from raftlog.sql.references.foreign_keys import ForeignKeys
from raftlog.sql.requirements import require_sqlite
from raftlog.sql.schema import Schema
from raftlog.sql.slow_statements import SlowStatements
from raftlog.sql.statements import (
    DEFAULT_APPLICATION_ID,
    TRANSACTION_PRAGMAS,
    UNCOUNTED_STEPS,
    Cursor,
    Parameters,
    Recorder,
    Statements,
)
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.scripts import ScriptStep, SqlScript
from raftlog.sql.text.sql_text import normalise
from raftlog.sql.transactions import Transactions
from raftlog.sql.trials import Trials
from raftlog.util.process.process_limits import memory_limit

T = TypeVar("T")

_RECORDING_STEP_FACTOR = 5
"""The factor by which a command's step limit grows while its changes are recorded."""
_COSTLY_RECORDING_STEP_FACTOR = 40
"""The same factor while the recorder's `costly_table` exists."""
_PAGE_BYTES = 4096
_WAL_CHECKPOINT_PAGES = 1000
_MAX_IDLE_READERS = 64
"""The callers of a whole entry start reading together, and a new connection costs a millisecond."""
_MAX_SHOWN_CHARACTERS = 200
"""Max characters of a statement in a log message."""

_SETTINGS = (
    f"page_size = {_PAGE_BYTES}",
    "application_id = {application_id}",
    "auto_vacuum = none",
    "journal_mode = wal",
    "synchronous = off",
    "secure_delete = on",  # otherwise deleted data lingers, and the files of replicas differ
    f"cache_size = -{CACHE_BYTES >> 10}",
    f"journal_size_limit = {CACHE_BYTES}",
    "foreign_keys = on",
    "recursive_triggers = off",
    "trusted_schema = on",
    "legacy_alter_table = off",
    "automatic_index = on",
    "reverse_unordered_selects = off",
)
"""Pragmas set on every connection, since defaults vary by SQLite build. Nothing is synced: the Raft log is durable."""


class _SnapshotPrefix(msgspec.Struct, array_like=True):
    format: int
    time: int
    recent_commits: bytes = b""
    fills: list[tuple[str, str]] = []
    default_key_mode: str = ""


class Database:
    """The SQLite database of one `SqlMachine` instance, in a scratch file or, without a folder, in memory.

    Example:
        @query
        def count(self, item: str) -> int:
            row = self.db.execute("select count from stock where item = ?", (item,)).fetchone()
            return row[0] if row else 0
    """

    DEFAULT_APPLICATION_ID: Final = DEFAULT_APPLICATION_ID
    """The `application_id` in the file of a database that has not set its own."""
    HEADER_PRAGMAS: Final = HEADER_PRAGMAS
    """The pragmas whose values are replicated, from feature level 7 on."""
    TRANSACTION_PRAGMAS: Final = TRANSACTION_PRAGMAS
    """The pragmas that a transaction can turn on for its own statements, from feature level 7 on."""
    MAX_LIMIT_FACTOR: Final = MAX_FACTOR

    def __init__(
        self,
        folder: Path | None,
        max_steps: int,
        *,
        pinned: PinnedDatabase | None = None,
        max_growth: int = MAX_GROWTH,
        max_query_temp_bytes: int = MAX_TEMPORARY_BYTES,
    ) -> None:
        """Create an empty database in `folder`, or wrap the read view `pinned`."""
        require_sqlite()
        self._connection: Final = RuledConnection(max_steps, max_growth)
        self._rules: Final = self._connection.rules
        self._activity: Final = self._connection.activity
        self._schema: Final = Schema(self._connection)
        self._foreign_keys: Final = ForeignKeys(self._connection, self._schema)
        self._statements: Final = Statements(self._connection, self._schema, self._foreign_keys)
        self._space: Final = DiskSpace(self._connection)
        self._trials: Final = Trials(self._connection, self._schema, self._statements, self._space)
        self._checkpoints: Final = _AutoCheckpoints(self._connection)
        self._transactions: Final = Transactions(
            self._connection,
            self._schema,
            self._statements,
            self._foreign_keys,
            self._trials,
            self._space,
            # An in-memory database uses a fixed seed, so that simulations repeat.
            random=Random(os.urandom(16) if folder or pinned else 0),
            after_commit=self._checkpoints.resume_if_unpinned,
        )
        self.max_query_temp_bytes = max_query_temp_bytes
        # Commands call the static method through their database, and must replay by the rules of their level.
        self.statements = self._connection.split  # type: ignore[method-assign]
        self.recorder: Recorder | None = None
        self.revision = 0
        """A counter that increases whenever the state may have changed."""
        self.before_change: Callable[[], object] = lambda: None
        """A callback before each command: the last chance to open a `reader` on the current state."""
        self._folder: Final = folder
        self._idle_readers: list[Database] = []
        self.recent_commits = RecentCommits()
        self.kept: object = None
        """A slot for a state machine's unreplicated, per-connection data, which may be lost at any time."""
        self._descriptor: Descriptor | None
        if pinned is not None:
            self._descriptor = pinned.descriptor
            self._connection.attach(pinned.connection, pinned.file, pinned.close)
        elif folder is None:
            self._open(None)
        else:
            with scratch_file(folder) as file:
                self._open(file)

    # -- statements

    def execute(self, sql: str, parameters: Parameters = (), /) -> Cursor:
        """Execute one statement, as `sqlite3.Connection.execute` does.

        Example:
            self.db.execute("update stock set count = count - ? where item = ?", (count, item))

        Raises:
            NotReplicable: the statement could behave differently on another node.
            TooManySteps: the command or query exceeded its step limit.
            sqlite3.Error: the statement failed, as it does on every node.
        """
        if self.is_recorded:
            return self._record(sql, lambda: self._statements.execute(sql, parameters))
        return self._statements.execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Cursor:
        """Execute one statement for each row of parameters. Raises the same errors as `execute`."""
        if self.is_recorded:
            return self._record(sql, lambda: self._statements.execute_many(sql, parameters))
        return self._statements.execute_many(sql, parameters)

    def execute_internal(self, sql: str) -> sqlite3.Cursor:
        """Execute a statement of raftlog's own tools, without any rule or limit. Never call this in a state machine."""
        return self._connection.execute_own(sql)

    @property
    def is_recorded(self) -> bool:
        """Whether statements currently pass through the `recorder`."""
        return (
            self.recorder is not None
            and not self._rules.is_query
            and self._schema.has_table(self.recorder.table)
        )

    def _record(self, sql: str, work: Callable[[], Cursor]) -> Cursor:
        assert self.recorder is not None, "only called while a recorder is set"
        if self._activity.in_own_transaction:
            is_costly = self._schema.has_table_now(self.recorder.costly_table)
            factor = _COSTLY_RECORDING_STEP_FACTOR if is_costly else _RECORDING_STEP_FACTOR
            self._rules.max_steps = factor * self._connection.limits.step_factor * self.max_steps
        cursor: Cursor = self.recorder.run(self, sql, work)
        return cursor

    @staticmethod
    def statements(script: str) -> Iterator[str]:
        """Split a script into its statements. A call on an instance follows the current command's feature level."""
        return SqlStatement.split(script)

    @staticmethod
    def verb(statement: str) -> str:
        """Return the first word of a statement in lower case, or "" if there is none."""
        return SqlStatement.of(statement).verb

    @classmethod
    def main_verb(cls, statement: str) -> str:
        """Return the `verb` of a statement, skipping its `with` clause."""
        return SqlStatement.of(statement).main_verb

    def classify(self, statement: str, *, level: int | None = None) -> SqlStatement:
        """Classify a statement by the rules of a feature level, by default the current command's level."""
        return self._connection.classifier(level).of(statement)

    def part(self) -> AbstractContextManager[None]:
        """Run a block in a savepoint: if it raises, only its changes are rolled back, and the command may go on.

        All cursors are closed when the block ends.

        Example:
            with suppress(sqlite3.IntegrityError), self.db.part():
                self.db.executemany("insert into tags values (?)", rows)

        Raises:
            WholeUndone: the block rolled back the whole command, as `or rollback` does, or exceeded the step limit.
        """
        return self._transactions.part()

    def savepoint(self, statement: str) -> None:
        """Execute a `savepoint`, `release` or `rollback to` statement that a client sent within a command.

        State machine methods use `part` instead.
        """
        self._statements.savepoint(statement)

    def recursive_triggers(self) -> AbstractContextManager[None]:
        """Enable recursive triggers in the block, so that triggers also fire for rows that `or replace` deletes."""
        return self._statements.recursive_triggers()

    def kept_counters(self) -> AbstractContextManager[None]:
        """Hide the block's writes from `changes()` and `last_insert_rowid()`."""
        return self._connection.kept_counters()

    def drawing(
        self, time: Micros, seed: int, number: int, pragmas: Sequence[str] = (), key_mode: str = ""
    ) -> AbstractContextManager[None]:
        """Run the block's statements at log time `time`, with random numbers seeded by `seed` and `number`.

        `pragmas` are the `TRANSACTION_PRAGMAS` that are on in the block, and `key_mode` is as for `declare_key_mode`.
        """
        return self._statements.drawing(time, seed, number, pragmas, key_mode)

    def column_types(self, select: str) -> list[str]:
        """Return the declared types of the columns of a SELECT or of a RETURNING clause.

        The type of an expression is "". Any other statement has no types.
        """
        return self._schema.column_types(select)

    def tables_with_reading_triggers(self) -> frozenset[str]:
        """Return the lower-case names of the tables and views whose writes may fire a trigger with a `from` clause.

        Thread-safe. The result is a hint for the leader's dry runs, on which no command may depend.
        """
        return self._schema.tables_with_reading_triggers()

    def explained(self, error: sqlite3.Error) -> BaseException:
        """Translate an SQLite error into the exception to raise."""
        return self._connection.explained(error)

    def raise_limits(self, factor: int) -> None:
        """Multiply the step limit and the growth limit of this command by `factor`, from feature level 7 on."""
        self._activity.require_own_transaction()
        self._activity.is_light_trial = False
        self._connection.raise_limits(factor=min(factor, MAX_FACTOR))

    # -- foreign keys

    def defer_foreign_keys(self) -> None:
        """Check the foreign keys of this command at its end only."""
        self._foreign_keys.defer()

    def suspend_foreign_keys(self) -> None:
        """Turn off foreign key checks and cascades for this command, as rebuilding a table requires.

        If the command leaves a new broken reference, it is rolled back with `sqlite3.IntegrityError`. References
        that were already broken may stay so.
        """
        self._foreign_keys.suspend()

    def declare_key_mode(self, mode: str) -> None:
        """Run this command as its caller said: with foreign keys `on`, `off` or `unchecked`, or "" for nothing.

        With `off`, only a drop may break references. The mode is ignored below feature level 10.
        """
        self._foreign_keys.declare(mode)

    @property
    def key_mode(self) -> str:
        """The current command's mode, from `declare_key_mode` or from its pragmas."""
        return self._foreign_keys.mode

    @property
    def default_key_mode(self) -> str:
        """The mode for callers that say nothing, which `pragma default_foreign_keys` sets."""
        return self._foreign_keys.default_mode

    def pop_drop_warnings(self, *, after_rollback: bool = False) -> list[str]:
        """Return the warnings about rows that this command's drops have removed. Otherwise the node logs them.

        `after_rollback` omits the drops that a rollback to a savepoint has undone.
        """
        return [] if self._rules.is_query else self._foreign_keys.pop_warnings(after_rollback=after_rollback)

    def watch_drops(self, trial: Trial, replaced: set[tuple[str, int]], key_mode: str, level: int) -> None:
        """Make a new dry run keep the rows that refer to replaced tables, as commands do from feature level 11 on.

        `replaced` is empty at first. Whenever a statement adds to the set, repeat the dry run with the same set.
        """
        self._foreign_keys.watch_drops(trial, replaced, key_mode, level)

    def follow_foreign_key_pragmas(self, statements: Iterable[str], *, keep_rows: bool = False) -> None:
        """Suspend or defer foreign keys for this command if the statements that it is about to run require that.

        With `keep_rows`, also suspend them if the statements drop a referenced table, which would cascade to other
        tables.

        Raises:
            NotReplicable: the only statement is `pragma foreign_keys = off`, which cannot affect later commands.
        """
        self._foreign_keys.follow_pragmas(statements, keep_rows=keep_rows)

    def drops_parent(self, statement: str) -> bool:
        """Return whether a statement drops a table that other tables reference by foreign key."""
        return self._foreign_keys.drops_parent(statement)

    def rebuilds_parent(self, before: Sequence[str], statement: str) -> bool:
        """Return whether `statement` completes a referenced table's rebuild that the statements `before` it began."""
        return self._foreign_keys.rebuilds_parent(before, statement)

    def allow_cascade(self, statements: Iterable[str]) -> bool:
        """Let this command fall back to foreign key actions if its statements drop a referenced table.

        The command first runs with foreign keys suspended, because it may refill the table or drop the referring tables
        too. If that leaves a broken reference, the command runs again with foreign keys on, as in SQLite. There is no
        fallback after `pragma foreign_keys = off`, or for a rebuild by renaming: a row lost in the copy is an error.

        Returns whether this is the second run.
        """
        return self._foreign_keys.allow_cascade(statements)

    def watch_for_copies(self) -> None:
        """Treat this command's drop of a table that has a copy as one step of a rebuild, from feature level 9 on.

        If the copy can take the table's place, the references to the table stay broken until a later command renames
        the copy. Otherwise the command fails with advice. A command with foreign keys on must end with `undo_cascades`.
        """
        self._foreign_keys.copies.watch()

    def undo_cascades(self) -> None:
        """Restart this command with foreign keys suspended if it has dropped a table whose copy remains."""
        self._foreign_keys.undo_cascades()

    @property
    def rebuild_advice(self) -> str:
        """The error message for the current command, should it fail after `undo_cascades` has restarted it."""
        return self._foreign_keys.copies.rebuild_advice

    # -- commands, queries and dry runs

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
        if self._activity.in_command:  # a command that calls another
            return work(context)
        self._trials.end()
        self.before_change()
        self.revision += 1
        value = self._transactions.command(work, context, fails, size=size)
        if context.table_limit:
            self._space.count_free_pages()
            if not self._connection.raw.in_transaction:  # the command had its own
                self._space.after_commit()
        return value

    def _at_real_time(self, work: Callable[..., T]) -> Callable[..., T]:
        """Return `work` for a direct call, whose SQL must see the same clock as the queries do, also in a redo."""
        if self._activity.in_command:
            return work
        now, rules = time.time_ns() // 1000, self._rules

        def run(*args: object, **kwargs: object) -> T:
            rules.direct_call_time = now
            try:
                return work(*args, **kwargs)
            finally:
                rules.direct_call_time = 0

        return run

    def migrate(self, work: Callable[[Context], object], context: Context, *, level: int = 0) -> None:
        """Run a migration of the state machine's class as a `command`.

        Replicas may disagree on the feature level between two commands, so a migration always classifies statements
        by the rules of the first level. `level`, which must come from the log, is the migration's `agreed_level`.
        """

        def run(context: Context) -> None:
            was_migrating, activity.is_migrating = activity.is_migrating, True
            activity.migration_level = level
            try:
                work(context)
            finally:
                activity.is_migrating = was_migrating

        activity = self._activity
        self.command(run, context)

    @property
    def is_migrating(self) -> bool:
        """Whether a migration is running."""
        return self._activity.is_migrating

    def commit(self) -> None:
        """Commit the shared transaction, which makes all commands so far visible to other connections.

        Raises:
            LocalFailure: the disk failed. The next command or query redoes the lost commands.
        """
        self._transactions.commit()

    def query(
        self,
        work: Callable[[], T],
        *,
        may_continue_in_thread: bool = False,
        is_wanted: Callable[[], bool] | None = None,
        limits_files: bool = True,
    ) -> T:
        """Run `work` as a read-only query, and return its result.

        Another thread polls `is_wanted`, which is meant for the work of an `AnswerBeside`. A query that is part of
        applying a log entry must turn `limits_files` off, because the limit on temporary files depends on the node.

        Raises:
            QueryCancelled: `is_wanted` returned False. Let this exception reach the node.
            NeedsThread: `may_continue_in_thread` is set and the query is slow. Restart it in another thread, on
                `Database.reader_for_thread`.
        """
        if self._activity.in_command or self._rules.is_query:  # a command or query that calls it
            return work()
        connection, watch = self._connection, None
        file = connection.file if limits_files else None
        if file is not None or is_wanted is not None:
            watch = QueryWatch(connection.raw, file, lambda: self.max_query_temp_bytes, is_wanted)
        return self._transactions.query(work, watch, may_continue_in_thread=may_continue_in_thread)

    def begin_trial(self, context: Context, *, foreign_keys: bool = True) -> Trial:
        """Commit all earlier commands, and begin a dry run."""
        self._transactions.redo_after_disk_error()
        self._transactions.commit()
        return self._trials.begin(context, foreign_keys=foreign_keys)

    def next_trial(self) -> Trial | None:
        """Begin a dry run on top of the open dry run, as if that had been committed. Both are rolled back together.

        Return None unless the open dry run is light (`is_light_trial`) and its commit would succeed.
        """
        return self._trials.begin_next()

    def run_trial(self, trial: Trial, work: Callable[[], T], *, limits_files: bool = False) -> T:
        """Run `work` as part of an open dry run, and return its result.

        Raises:
            TooMuchTemporaryData: with `limits_files`, the temporary files grew too large, or the changes do not fit
                on the disk. The dry run has ended.
        """
        is_watched = limits_files and self._connection.file is not None
        return self._trials.run(
            trial, work, self._watch_write(self.max_query_temp_bytes) if is_watched else None
        )

    def _try_command(
        self, command: bytes, work: Callable[[Context], bool], context: Context, *, limits_files: bool
    ) -> None:
        """Commit all earlier commands, and call `Transactions.try_command`."""
        self.finish_commands()
        max_bytes = self.max_query_temp_bytes if limits_files else sys.maxsize
        self._transactions.try_command(command, work, context, partial(self._watch_write, max_bytes))

    def _watch_write(self, max_bytes: int) -> QueryWatch:
        connection = self._connection
        # A schema change raises the factor while its statement runs.
        return QueryWatch(
            connection.raw,
            connection.file,
            lambda: max_bytes * connection.limits.step_factor,
            None,
            is_write=True,
        )

    def is_on_trial(self, trial: Trial | None) -> bool:
        """Return whether a dry run is still open, with all of its changes in place."""
        return self._trials.is_open(trial)

    def end_trial(self) -> None:
        """Roll back the open dry run, if there is one."""
        self._trials.end()

    @property
    def has_trial(self) -> bool:
        """Whether a dry run is open."""
        return self._activity.trial is not None

    @property
    def is_light_trial(self) -> bool:
        """Whether the open dry run has only read and changed rows, with few steps and with foreign keys on."""
        return self._activity.is_light_trial and self._rules.steps < UNCOUNTED_STEPS

    @property
    def is_running_long_trial(self) -> bool:
        """Whether a command's dry run, or a statement of a dry run with raised limits, is running. Thread-safe."""
        return self._activity.is_trying_command or (
            (trial := self._activity.trial) is not None
            and self._activity.in_command
            and (trial.is_long or self._connection.limits.step_factor > 1)
        )

    # -- settings and scripts

    @property
    def level(self) -> int:
        """The feature level in force for the current command."""
        return self._rules.context.level

    @property
    def agreed_level(self) -> int:
        """The `level` of a command, or the level at a migration's log position, on which all replicas agree."""
        return self._connection.agreed_level

    @property
    def time(self) -> Micros:
        """The log time of the last command that was not rolled back."""
        return self._transactions.time

    @time.setter
    def time(self, value: Micros) -> None:
        self._transactions.time = value

    @property
    def max_steps(self) -> int:
        """Max SQLite VM steps per command or query."""
        return self._connection.max_steps

    @max_steps.setter
    def max_steps(self, value: int) -> None:
        self._connection.max_steps = value

    @property
    def max_growth(self) -> int:
        """Max bytes by which one command may grow the database."""
        return self._connection.max_growth

    @max_growth.setter
    def max_growth(self, value: int) -> None:
        self._connection.max_growth = value

    @property
    def slow(self) -> SlowStatements:
        """The statistics of slow statements, which a database shares with its readers."""
        return self._connection.slow

    @slow.setter
    def slow(self, value: SlowStatements) -> None:
        self._connection.slow = value

    @property
    def functions(self) -> Sequence[SqlFunction]:
        """The class's SQL functions that are enabled."""
        return self._statements.functions

    def set_functions(self, functions: Sequence[SqlFunction]) -> None:
        """Replace the class's SQL functions, for later statements and later readers. `SqlMachine` calls this."""
        if functions == self._statements.functions:
            return
        if not self._activity.in_command:
            self.finish_commands()
        self._statements.close_cursors()
        self._statements.use_functions(functions)

    def finish_commands(self) -> None:
        """Commit all commands so far, so that none is ever redone with other SQL functions."""
        self.end_trial()
        self._publish()

    @classmethod
    def builtin_functions(cls) -> set[str]:
        """Return the names of the SQL functions that SQLite and raftlog provide."""
        # Not a `Database`: a driver asks too, whose process must keep its settings.
        with closing(RuledConnection(sys.maxsize, 0)) as connection:
            raw = sqlite3.Connection(":memory:")
            connection.attach(raw, None, raw.close)
            return {name for name, *_ in connection.execute_own("pragma function_list").fetchall()}

    def script(
        self, script: str, *, sets_header: bool = False, checks_at_end: bool = False
    ) -> list[ScriptStep]:
        """Return the statements of a script to run, in order, within the current command.

        Transaction statements are resolved as in `SqlScript`, and foreign key pragmas take effect now.
        `sets_header` keeps the statements that set `user_version` or `application_id`, if this command may set
        them. `checks_at_end` postpones the checks of foreign keys, from feature level 12 on.

        Raises:
            sqlite3.OperationalError: the script leaves a transaction open, or rolls back all of its statements.
        """
        parsed = SqlScript(
            whole=True,
            pragmas=self._rules.settable_pragmas if sets_header else (),
            classifier=self._connection.classifier(),
        )
        for statement in self.statements(script):
            parsed.add(statement)
        if parsed.waiting:
            raise sqlite3.OperationalError("no commit follows the last begin")
        steps = parsed.rest()
        if parsed.undone and not steps:
            raise sqlite3.OperationalError("the script ends with a rollback of all that it does")
        self._foreign_keys.follow_pragmas(
            (step.text for step in steps),
            modes=(parsed.foreign_keys_at(step.number) for step in steps),
            checks_at_end=checks_at_end,
        )
        return steps

    def run_script(self, script: str) -> None:
        """Run a script, such as a migration, honoring its transactions and `pragma foreign_keys`."""
        for _, statement in self.script(script):
            self.execute(statement).fetchall()

    def set_limits(self, max_steps: int, max_growth: int) -> None:
        """Change the limits of later commands."""
        self.end_trial()
        self.max_steps, self.max_growth = max_steps, max_growth
        self._connection.reset_limits()

    def reset_header(self) -> None:
        """Set `user_version` and `application_id` to 0, if this command may set them."""
        for name in self._rules.settable_pragmas:
            self._connection.execute_anew(f"pragma {name} = 0")

    def reserve_user_version(self, reserved: bool) -> None:
        """Set whether `user_version` counts migrations, in which case statements may not set it."""
        self._rules.has_migrations = reserved

    def explain(self, statement: str) -> str:
        """Return one line with a statement, without its values, and its query plan; "" if there is no plan."""
        text = " ".join(normalise(statement).split())
        try:
            steps = self._connection.execute_own(f"explain query plan {text}").fetchall()
        except sqlite3.Error, sqlite3.Warning:
            return ""
        return f"{text[:_MAX_SHOWN_CHARACTERS]}: {', '.join(detail for *_, detail in steps)}" if steps else ""

    @property
    def context(self) -> Context:
        """A context for work between two commands, such as a migration."""
        return Context(log_time=self.time, level=self._connection.level)

    @property
    def schema_version(self) -> int:
        """The number of migrations that have run."""
        (version,) = self._connection.execute_own("pragma user_version").fetchone()
        return int(version)

    @schema_version.setter
    def schema_version(self, version: int) -> None:
        self._connection.execute_own(f"pragma user_version = {version}")

    # -- the file, its readers and its snapshots

    @staticmethod
    def why_truncated(header: bytes, size: int) -> str | None:
        """Return a message if an SQLite file of `size` bytes ends within a page, or None. `header` is its start.

        SQLite notices missing pages, but fills a partial page with zeros, which silently changes rows.
        """
        page_bytes, pages = int.from_bytes(header[16:18]), int.from_bytes(header[28:32])
        page_bytes = page_bytes if page_bytes > 1 else 1 << 16
        if size % page_bytes and size < pages * page_bytes:
            return f"the file has only {size:,} of its {pages * page_bytes:,} bytes: copy it again"
        return None

    def _open(self, file: Path | None, *, restored: bool = False) -> None:
        """Connect to `file` (None: memory), apply the settings and rules, and load the schema information."""
        self._descriptor = Descriptor(file) if file is not None else None
        raw = sqlite3.Connection(
            ":memory:" if file is None else file,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=256,
        )
        try:
            if file is not None:
                keep_temporary_files_in(file.parent, raw)
            raw.execute(f"pragma hard_heap_limit = {_heap_limit()}")
            # Page caches stop growing at the soft limit, which leaves the rest to statements.
            raw.execute(f"pragma soft_heap_limit = {_heap_limit() // 2}")
            _apply_settings(raw, restored=restored)
            raw.execute("create temp table raftlog_zero (id integer primary key)")
        except sqlite3.Error:  # such as a full disk
            raw.close()
            raise
        self._connection.attach(raw, file, partial(_remove, raw, self._descriptor, file))
        self._statements.on_connect()
        self._schema.load()
        self._space.count_free_pages()
        self._transactions.prepare_for_commands()

    def _publish(self) -> None:
        """Make all commands visible to other connections. An open dry run began with that, and stays open."""
        if self._activity.trial is None:
            self._transactions.redo_after_disk_error()
            self.commit()

    def _pin(self, file: Path, *, whole: bool = False) -> PinnedDatabase:
        """Return a read view of the current state, and suspend automatic checkpoints while the view is open.

        With `whole`, try a checkpoint first, so that a snapshot can read the database file directly.
        """
        if whole:
            self.end_trial()
        self._publish()
        if whole:  # the other kinds of checkpoint would wait for a long query, and hold up the node
            busy, logged, copied = self._connection.execute_own("pragma wal_checkpoint(passive)").fetchone()
            whole = not busy and copied == logged
        assert self._descriptor is not None, f"{file} is already closed"
        pinned = PinnedDatabase(file, self._descriptor, whole=whole)
        self._checkpoints.suspend_for(pinned)
        return pinned

    def reader_for_thread(self, max_steps: int) -> Database:
        """Return a read-only view of the current state for one slow query in another thread. Needs a scratch file."""
        assert self._connection.file is not None, "an in-memory database cannot have a second connection"
        reader = Database(None, max_steps, pinned=self._pin(self._connection.file))
        reader._inherit_settings(self)
        return reader

    def reader(self) -> Database | None:
        """Return a pooled read-only view of the current state, or None for an in-memory database.

        The view does not see later commands. The WAL grows until you pass the view to `return_reader`.
        """
        if self._connection.file is None:
            return None
        self._publish()
        if self._idle_readers:
            reader = self._idle_readers.pop()
        else:
            assert self._descriptor is not None, f"{self._connection.file} is already closed"
            reader = Database(
                None,
                self.max_steps,
                pinned=PinnedDatabase(self._connection.file, self._descriptor, pooled=True),
            )
            reader.execute_internal("commit")
        reader._begin_reading(self, self._schema.loads)
        return reader

    def return_reader(self, reader: Database) -> None:
        """End the read transaction of a view from `reader`, and put the view back into the pool."""
        reader.execute_internal("commit")
        if reader._reads_file(self._connection.file) and len(self._idle_readers) < _MAX_IDLE_READERS:
            self._idle_readers.append(reader)

    def _inherit_settings(self, main: Database) -> None:
        self._statements.use_functions(main.functions)
        self._foreign_keys.default_mode = main.default_key_mode
        self.time, self.slow, self.max_query_temp_bytes = main.time, main.slow, main.max_query_temp_bytes

    def _begin_reading(self, main: Database, schema_loads: int) -> None:
        """Make this pooled reader see the current state of `main`."""
        self._inherit_settings(main)
        self.recorder = main.recorder
        self._schema.begin_reading(schema_loads)

    def _reads_file(self, file: Path | None) -> bool:
        return self._connection.file == file

    @property
    def log_bytes(self) -> int:
        """The size of the WAL in bytes, after an attempted checkpoint. It grows while readers hold older states."""
        self.commit()
        _, logged, _ = self._connection.execute_own("pragma wal_checkpoint(passive)").fetchone()
        return max(0, int(logged)) * _PAGE_BYTES

    def view(self) -> DatabaseView:
        """Capture the current state for a snapshot, which another thread may then read."""
        # Both are empty below feature level 9, whose releases read only format 1.
        commits, fills = self.recent_commits, sorted(self._foreign_keys.copies.fills)
        fields = [2, self.time, commits.encode(), fills] if commits or fills else [1, self.time]
        if self.default_key_mode:
            fields = [3, self.time, commits.encode(), fills, self.default_key_mode]
        prefix = msgspec.msgpack.encode(fields)
        if self._connection.file is not None:
            return DatabaseView(prefix, self._pin(self._connection.file, whole=True))
        require_sqlite(serializes=True)
        self.commit()
        self._connection.raw.set_authorizer(None)  # it would deny SQLite's internal statements
        content = self._connection.raw.serialize()
        self._connection.raw.set_authorizer(self._rules.authorize)
        return DatabaseView(prefix, content)

    def replace(self, chunks: Iterable[bytes]) -> None:
        """Replace the database with a snapshot from `DatabaseView.chunks`.

        Raises:
            ValueError: the chunks are not a database snapshot, or have a newer format.
        """
        pieces = iter(chunks)
        prefix = msgspec.msgpack.decode(next(pieces), type=_SnapshotPrefix)
        if prefix.format not in (1, 2, 3):
            raise ValueError(f"the database has format {prefix.format}, and this release reads 1 to 3")
        commits = RecentCommits(prefix.recent_commits)
        require_sqlite(serializes=self._folder is None)
        self.close()
        if self._folder is None:
            self._open(None)
            self._connection.raw.set_authorizer(None)
            self._connection.raw.deserialize(b"".join(pieces))
            _apply_settings(self._connection.raw, restored=True)  # deserializing replaced some settings
            self._connection.raw.set_authorizer(self._rules.authorize)
            self._schema.load()
            self._transactions.prepare_for_commands()
        else:
            with scratch_file(self._folder) as file:
                fill_file(file, pieces)
                self._open(file, restored=True)
        self.time, self.recent_commits = prefix.time, commits
        self._foreign_keys.copies.fills = set(prefix.fills)
        self._foreign_keys.default_mode = prefix.default_key_mode

    def close(self) -> None:
        """Close the connection and remove the scratch file."""
        self._idle_readers.clear()
        self._trials.forget()
        self._transactions.forget()
        self.revision += 1
        self._connection.close()
        self._descriptor = None  # an open descriptor would keep the disk space in use


class _AutoCheckpoints:
    """Suspends automatic WAL checkpoints while a read view is pinned."""

    def __init__(self, connection: RuledConnection) -> None:
        self._connection = connection
        self._pins: list[weakref.ref[PinnedDatabase]] = []

    def suspend_for(self, pinned: PinnedDatabase) -> None:
        self._pins.append(weakref.ref(pinned))
        self._connection.execute_anew("pragma wal_autocheckpoint = 0")

    def resume_if_unpinned(self) -> None:
        if self._pins and all((pinned := pin()) is None or pinned.done for pin in self._pins):
            self._pins.clear()
            self._connection.execute_anew(f"pragma wal_autocheckpoint = {_WAL_CHECKPOINT_PAGES}")


def _apply_settings(connection: sqlite3.Connection, *, restored: bool) -> None:
    application_id = DEFAULT_APPLICATION_ID
    if restored:
        (application_id,) = connection.execute("pragma application_id").fetchone()
    for setting in _SETTINGS:
        connection.execute(f"pragma {setting.format(application_id=application_id)}")


def _remove(connection: sqlite3.Connection, _: Descriptor | None, file: Path | None) -> None:
    connection.close()
    if file is not None:
        remove_database(file)


@cache
def _heap_limit() -> int:
    """Return the max bytes that SQLite may allocate in this process. Python needs as much again to copy a row.

    Beyond the limit a statement raises MemoryError. Otherwise the kernel would kill the node.
    """
    return max(memory_limit() // 3, 8 * CACHE_BYTES)
