"""The state machine `Sql`: the commands and queries of a replicated SQLite database.

`execute` and `select` run a batch of statements in one request. Interactive transactions, which the DB-API driver
uses, are optimistic: the query `run_step` runs each statement as a dry run on one node, and the command `transact`
replays all of them and commits if their results are unchanged.

A command is limited to 1 MiB, so a large transaction uploads its statements in parts (`send`) before the commit.
The parts are stored in the table `raftlog_parts`, which exists only while it has rows, because applications list
the tables.
"""

import re
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from functools import partial
from typing import Any, ClassVar, cast

import msgspec
import xxhash

from raftlog import Context, Database, Kind, Machine, NotReplicable, Result, command, query
from raftlog.extend import AnswerBeside, LeaderView
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5
from statemachines.sql.cdc import FollowedTables
from statemachines.sql.errors import Locked, NotLeading, Outdated, SqlError, StepsNeeded, Writes
from statemachines.sql.link_commands import LinkedTables
from statemachines.sql.subscribers import INTERNAL_TABLES
from statemachines.sql.transactions.open_transactions import OpenTransactions
from statemachines.sql.transactions.transaction_steps import (
    GUARDED_ROWS_LEVEL,
    Step,
    StepAnswer,
    StepOptions,
    StepRunner,
    Transaction,
)
from statemachines.sql.transactions.write_admission import Commit, decode_call, may_conflict
from statemachines.sql.values import MOST_BYTES, Value, from_sqlite, quoted, row_bytes
from statemachines.sql.write_check import is_costly, may_be_costly

_PART_LIFETIME_MICROSECONDS = 3_600_000_000
_PARTS_TABLE = """
    create table if not exists raftlog_parts
    (id integer, part integer, sent_at integer, statements blob, primary key (id, part)) without rowid
"""
_ALREADY_APPLIED = Result(Kind.OK, msgspec.msgpack.encode([]))
_STEPS_DECODER = msgspec.msgpack.Decoder(list[Step])
_USER_OBJECTS = f"""
    select type, name from sqlite_schema where type in ('view', 'table') and name not like 'sqlite~_%' escape '~'
    and name not in {INTERNAL_TABLES} order by type = 'table', sql not like 'create virtual%'
"""
_ABOUT_FOREIGN_KEYS = re.compile(r"foreign_keys|\bdrop\b", re.IGNORECASE)
"""Matches every statement that may need special handling of foreign keys."""
_LEGACY_USER_OBJECTS = """
    select type, name from sqlite_schema where type in ('view', 'table') and name not like 'sqlite~_%' escape '~'
    order by type = 'table'
"""
_CREATE_TABLE = re.compile(r"create\s+table\b", re.IGNORECASE)
_CONTROL_STATEMENT = re.compile(r"(?:begin|commit|end|pragma)\b", re.IGNORECASE)
"""Matches the transaction control statements and pragmas that `Sql._load_tables_first` skips."""
_MAX_EXPLAINED = 5
"""The maximum number of statements of a slow command whose query plans are reported."""


class _CallName(msgspec.Struct, array_like=True):
    """The start of an encoded call. The arguments are skipped."""

    name: str


_decode_call_name = msgspec.msgpack.Decoder(_CallName).decode


class Statement(msgspec.Struct, array_like=True):
    """One SQL statement with its parameters.

    Without parameters, `sql` may hold several statements. The result is then that of the last statement.

    Example:
        Statement("select name from people where age > ?", [30])
    """

    sql: str
    parameters: list[Value] | dict[str, Value] = []
    """A list for `?` placeholders, or a dict for `:name` placeholders."""


class Rows(msgspec.Struct, array_like=True):
    """The result of one SQL statement."""

    columns: list[str]
    """The column names. Empty for a statement that returns no result set."""
    rows: list[list[Value]]
    changes: int
    """The number of rows that the statement inserted, updated or deleted."""
    last_id: int
    """The rowid of the last insert by this statement or an earlier one in the same request, or 0."""
    types: list[str] = []
    """The declared column types, which only `select_each` fills in, followed by the `warnings`."""

    @property
    def warnings(self) -> list[str]:
        """The references that a rename has failed to repair, after an earlier request has dropped their table."""
        return self.types[len(self.columns) :]  # a new field would change the recorded results of old logs


class Sql(LinkedTables):
    """An SQLite database that is replicated on all nodes.

    Foreign keys are on unless a client turns them off. `pragma default_foreign_keys` chooses for all clients that
    choose nothing, and for a subclass's commands that drop a referenced table, but not for migrations. Set it to
    `on`, `off` or `unset`, outside a transaction. Snapshots and backups keep the setting, but dumps and exported
    files do not. Writes with foreign keys off are slower, because each has its own SQLite transaction.

    A request cannot switch foreign keys halfway. If it needs both values, it runs no actions, and fails if that
    breaks a reference or if `default_foreign_keys` is `off`.

    The leader first tries a costly write, which doubles its time there, and fails the request if the write exceeds
    `max_query_temp_bytes`. A write is costly if it has `select` or `update ... from`, builds an index, or may fire a
    trigger that has a `from` clause. This dry run misses a table or trigger that a concurrent request creates. The
    temporary files of other writes outside a driver's transaction, and of connectors, are not limited.

    Example:
        await client.call(Sql.execute, [Statement("create table people (name text)")])
        await client.call(Sql.execute, [Statement("insert into people values (?)", ["Ada"])])
        [result] = await client.call(Sql.select, [Statement("select name from people")])
    """

    http_front_end = "statemachines.sql.rqlite:routes"
    console_view = "statemachines.sql.console:view"

    @command(errors=[SqlError])
    def execute(self, statements: list[Statement]) -> list[Rows]:
        """Run statements in one transaction, and return the result of each.

        Unless you have turned foreign keys on yourself, `drop table` and the conflict policy `replace` run no actions
        such as `on delete cascade`. The referring rows stay, and the request fails if they lack their parent at its
        end. After `pragma foreign_keys = off`, a drop may leave such rows. After `pragma foreign_keys = on`, the
        actions run as in SQLite, except that a table which a rename replaces never loses its referring rows.

        If the statements rebuild a table, foreign keys are checked only at the end. The request fails if the new table
        lacks a referenced key, or if you rename the original before you drop it. With foreign keys explicitly on, a
        driver's transaction also fails if you read the referring rows between the drop and the rename, or if a key has
        `restrict` or no action.
        """
        self._apply_foreign_key_pragmas(statements)
        return self._run(statements)

    @command(errors=[SqlError])
    def execute_each(self, statements: list[Statement]) -> list[Rows | str]:
        """Run statements independently. A statement that fails changes nothing, and its result is the error message.

        The whole command fails only if a statement also rolls back the earlier ones, through `or rollback` or by
        running too long.
        """
        self._apply_foreign_key_pragmas(statements)
        return self._run_each(statements, self.db.part)

    @command(errors=[SqlError])
    def execute_many(self, sql: str, rows: list[list[Value]]) -> int:
        """Run one statement for each row of parameters, atomically. Return the number of changed rows."""
        self.db.declare_key_mode(self.db.default_key_mode)
        try:
            return self.db.executemany(sql, rows).rowcount
        except (sqlite3.Error, sqlite3.Warning, ValueError, OverflowError) as error:
            raise SqlError(str(error), 0) from error

    @command(errors=[SqlError])
    def load(self, script: str, *, replace: bool = False) -> Rows:
        """Run a script such as a dump, atomically. With `replace`, drop all tables and views first.

        Return the number of rows that the last write changed, and the last inserted id.

        Foreign keys are checked at the end. With `replace`, no foreign key actions run.
        """
        if self.db.level < RELEASE_0_2:
            return self._load_tables_first(script, replace=replace)
        number = 1
        try:
            if self.db.level < GUARDED_ROWS_LEVEL and not replace:
                self._prepare_cascading_load(script)
            if replace:
                self.db.suspend_foreign_keys()
                self._record_removal()
                self.db.reset_header()
            while replace and (user_object := self.db.execute(_USER_OBJECTS).fetchone()):
                self.db.execute(f"drop {user_object[0]} {quoted(user_object[1])}")
            for number, statement in self.db.script(script, sets_header=True, checks_at_end=True):  # noqa: B007 - used by the handler
                self.db.execute(statement).close()
            changes, last_id = self.db.execute("select changes(), last_insert_rowid()").fetchone()
            return Rows([], [], changes, last_id, self.db.pop_drop_warnings())
        except (sqlite3.Error, sqlite3.Warning) as error:
            raise SqlError(str(error), number - 1) from error

    @command(errors=[SqlError, Outdated])
    def transact(self, transaction: Transaction, steps: list[Step], parts: int = 0) -> list[StepAnswer]:
        """Commit an interactive transaction by replaying its statements atomically.

        `parts` is the number of parts uploaded with `send`. The commit fails with `Outdated` if a statement's
        result differs from the one that the query `step` returned. Return the results of the statements that have
        not run before, and one more result if there are warnings. A transaction that was applied recently succeeds
        again, without any effect.
        """
        self.db.watch_for_copies()
        # SQLite cannot switch foreign keys inside a transaction, so decide before the first statement.
        self.db.declare_key_mode(transaction.key_mode_in(self.db))
        if not transaction.foreign_keys:
            self.db.suspend_foreign_keys()
        elif (
            self.db.level < GUARDED_ROWS_LEVEL
            and not self.db.key_mode
            and any(
                self.db.drops_parent(step.sql)
                for step in steps
                if step.digest is None and self.db.classify(step.sql).contains("drop")
            )
        ):
            self._allow_cascade(step.sql for step in steps)
            self.db.suspend_foreign_keys()
        runner, new_answers = StepRunner(self.db, transaction, level=self.db.level), list[StepAnswer]()
        if parts:
            steps = [*read_parts(self.db, transaction.id, parts), *steps]
            remove_parts(self.db, transaction.id)
        # Validate: the client has acted on each result, so any difference rolls back the whole command.
        for number, step in enumerate(steps):
            answer = runner.run(number, step)
            if step.digest is None:
                new_answers.append(answer)
            elif answer.digest != step.digest:
                raise SqlError(self.db.rebuild_advice, -1) if self.db.rebuild_advice else Outdated(number)
        self.db.undo_cascades()
        if warnings := self.db.pop_drop_warnings(after_rollback=runner.has_rolled_back):
            new_answers.append(StepAnswer(None, [], -1, 0, types=warnings))
        return new_answers

    @command(errors=[SqlError])
    def send(self, context: Context, transaction: int, part: int, steps: list[Step]) -> None:
        """Upload one part of a large transaction before its commit. Parts expire after an hour."""
        add_part(self.db, transaction, part, steps, context.log_time)
        self._open_transactions.write_lock.keep_alive(transaction)

    @query(errors=[Writes])
    def ask(self, transaction: Transaction, step: Step) -> StepAnswer:
        """Run one read-only statement outside a transaction. A statement that writes fails with `Writes`."""
        try:
            return StepRunner(self.db, transaction, reads=True).run(0, step)
        except NotReplicable as error:
            raise Writes(str(error)) from None

    @query(errors=[Outdated, StepsNeeded])
    def step(
        self,
        transaction: Transaction,
        number: int,
        step: Step,
        before: list[Step] | None = None,
        parts: int = 0,
    ) -> StepAnswer:
        """Run the next statement of an interactive transaction as a dry run, and return its result.

        Nothing is committed until `transact`. A node that does not know the earlier statements raises
        `StepsNeeded`: repeat the query with them in `before`, and with the number of uploaded `parts`.
        """
        return self._run_step(transaction, number, step, StepOptions(), before, parts)[0]

    @query(errors=[Outdated, StepsNeeded, NotLeading, Locked])
    def run_step(
        self,
        transaction: Transaction,
        number: int,
        step: Step,
        options: StepOptions,
        before: list[Step] | None = None,
        parts: int = 0,
    ) -> tuple[StepAnswer, bool]:
        """Run a statement like `step`. Also return whether its result depends on commits that are not applied yet."""
        try:
            return self._run_step(transaction, number, step, options, before, parts)
        except AnswerBeside as slow_read:
            raise AnswerBeside(partial(_as_confirmed, slow_read.work)) from None

    @query(errors=[Outdated, NotLeading, Locked])
    def acquire_write_lock(
        self, transaction: int, options: StepOptions, shared: bool = False, wants_lease: bool = False
    ) -> bool:
        """Acquire the write lock until `transact` or `leave`. Autocommit writes hold the lock `shared`.

        Return whether the client has a lease, which lets it skip this query for the next `LEASE_SECONDS`.
        """
        self._open_transactions.admission.acquire(transaction, options, shared=shared)
        return wants_lease and self._open_transactions.write_lock.grant_lease()

    @query(errors=[Outdated, NotLeading])
    def admit(self, transaction: int, wants_lease: bool = False, needs_leader: bool = False) -> bool:
        """Acquire a share of the write lock, without a limit on the wait."""
        self._open_transactions.admission.acquire(
            transaction, StepOptions(needs_leader=needs_leader), shared=True
        )
        return wants_lease and self._open_transactions.write_lock.grant_lease()

    @query
    def leave(self, transaction: int) -> None:
        """Roll back an open transaction, and release its write lock."""
        self._open_transactions.abandon(transaction)

    @query(errors=[SqlError])
    def file(self) -> bytes:
        """Return the whole database as an SQLite file. Fails if the file is larger than 4 MiB."""
        pages, size = (
            self.db.execute(f"pragma page_{quantity}").fetchone()[0] for quantity in ("count", "size")
        )
        if pages * size > MOST_BYTES:
            raise SqlError(
                f"the database has {pages * size:,} bytes, and an answer {MOST_BYTES:,} at most: take a backup, and "
                "export that",
                0,
            )
        _, *pieces = self.db.view().chunks()
        return b"".join(pieces)

    @query(errors=[SqlError])
    def select(self, statements: list[Statement]) -> list[Rows]:
        """Run read-only statements on one consistent state, and return the result of each."""
        return [msgspec.structs.replace(rows, last_id=0) for rows in self._run(statements)]

    @query
    def select_each(self, statements: list[Statement]) -> list[Rows | str]:
        """Run read-only statements on one consistent state, and include the declared column types.

        The result of a statement that fails is its error message.
        """
        answers = self._run_each(statements, nullcontext)
        for at, (statement, answer) in enumerate(zip(statements, answers, strict=True)):
            if not isinstance(answer, str):
                types = self.db.column_types(statement.sql)
                answers[at] = msgspec.structs.replace(answer, last_id=0, types=types)
        return answers

    _GATED_COMMANDS: ClassVar = (
        transact,
        send,
        FollowedTables.follow,
        FollowedTables.confirm,
        FollowedTables.unfollow,
    )
    """The commands that exist only from `RELEASE_0_2` on."""

    @property
    def _open_transactions(self) -> OpenTransactions:
        """The open transactions on this node. They are local, and not part of the replicated state."""
        db = self.db
        if db.kept is None:
            db.kept = OpenTransactions(db, self._leader_view)
        return cast(OpenTransactions, db.kept)

    def attach_leader_view(self, view: LeaderView) -> None:
        super().attach_leader_view(view)
        # The first transaction must know of the commands that are queued before it.
        if self._database is not None:
            self._database.kept = OpenTransactions(self._database, view)

    def _run_step(
        self,
        transaction: Transaction,
        number: int,
        step: Step,
        options: StepOptions,
        before: list[Step] | None,
        parts: int,
    ) -> tuple[StepAnswer, bool]:
        if before is not None and parts:
            before = [*self.db.query(lambda: read_parts(self.db, transaction.id, parts)), *before]
        return self._open_transactions.run(transaction, number, step, before, options)

    def apply(self, command: bytes, context: Context) -> Result:
        """Apply a command, or reject it as unknown if the cluster's feature level does not have it yet."""
        if context.level < RELEASE_0_2 and self.method_in(command) in self._GATED_COMMANDS:
            return super().apply(b"", context)  # fail exactly as a node of an older release does
        # Below level 12, a commit's checksum covers its rows as msgspec encodes them, and not as the client did.
        commit = decode_call(command, with_rows=context.level < GUARDED_ROWS_LEVEL)
        if not isinstance(commit, Commit):
            return super().apply(command, context)
        if commit.transaction.purpose == "fail" and context.level >= RELEASE_0_4:
            return _commit_error("".join(step.sql for step in commit.steps), statement=0)
        # This is not part of `transact`, which runs again whenever SQLite has rolled back earlier commands.
        is_remembered = context.level >= RELEASE_0_4 and commit.is_interactive
        result = (
            self._apply_once(commit, command, context) if is_remembered else super().apply(command, context)
        )
        if commit.is_lock_request:
            self._open_transactions.write_lock.keep_alive(commit.transaction.id)
        elif commit.transaction.purpose == "release":
            self._open_transactions.abandon(commit.transaction.id)
        elif result.kind is Kind.OK:
            self._open_transactions.on_applied(commit.transaction.id)
        return result

    def _apply_once(self, commit: Commit, command: bytes, context: Context) -> Result:
        """Apply the commit of an interactive transaction, unless the transaction may have been applied before."""
        recent, transaction = self.db.recent_commits, commit.transaction
        statements = [(step.sql, step.parameters, step.rows, step.digest) for step in commit.steps]
        checksum = xxhash.xxh32_intdigest(msgspec.msgpack.encode((commit.parts, statements)))
        if (earlier := recent.checksum_of(transaction.id, transaction.time)) == checksum:
            return _ALREADY_APPLIED
        if earlier is not None:
            return _commit_error("the transaction was already committed, without its latest statements")
        if transaction.purpose == "repeat" and recent.may_have_forgotten(transaction.time):
            return _commit_error("the transaction is too old to tell whether it was committed")
        if (result := super().apply(command, context)).kind is Kind.OK:
            recent.add(transaction.id, transaction.time, checksum)
        return result

    def query(self, query: bytes) -> Result:
        """Run a query. Transaction queries skip the read-only wrapper, because their dry runs may write."""
        try:
            name = _decode_call_name(query).name
        except ValueError, RecursionError:
            name = ""
        if name in ("run_step", "step", "acquire_write_lock", "admit", "leave"):
            return Machine.query(self, query)
        if name == "file":  # only the main connection can capture the database
            self.db.end_trial()
        return super().query(query)

    def _needs_dry_run(self, command: bytes) -> bool:
        call = decode_call(command, with_rows=False)
        # The statements of an interactive transaction have had their dry run.
        if isinstance(call, Commit) and (call.is_interactive or not may_conflict(call)):
            return False
        tables = self._database.tables_with_reading_triggers() if self._database else frozenset[str]()
        return super()._needs_dry_run(command) or may_be_costly(command, tables)

    def _why_too_large(self, command: bytes, *, limits_files: bool = False) -> str:
        limits_files |= is_costly(self._scripts_in(command), self.db.tables_with_reading_triggers())
        if limits_files or super()._needs_dry_run(command):
            return super()._why_too_large(command, limits_files=limits_files)
        return ""

    def _rejection_of(self, command: bytes, reason: str) -> Result:
        """Fail a client's statements at once, as SQLite does. Other commands, such as a connector's, are retried."""
        if not self._scripts_in(command):
            return super()._rejection_of(command, reason)
        step = Step(f"{reason}. None of the request's statements was applied")
        return Result(Kind.OK, msgspec.msgpack.encode(Commit(Transaction(0, 0, purpose="fail"), [step])))

    def _scripts_in(self, command: bytes) -> list[str]:
        """Return the SQL that a client has sent in a command."""
        method = self.method_in(command)
        if method not in (Sql.execute, Sql.execute_each, Sql.execute_many, Sql.load, Sql.transact):
            return []
        try:
            call: Any = self._commands.decode(command)
        except ValueError, RecursionError:  # the command fails in the same way
            return []
        if method is Sql.execute_many:
            return [call.sql]
        if method is Sql.load:
            return [call.script]
        return [statement.sql for statement in (call.steps if method is Sql.transact else call.statements)]

    def explain_slow_command(self, command: bytes) -> str:
        """Return the query plans of a command's first statements, preferring plans with a full scan."""
        commit = decode_call(command, with_rows=False)
        call = commit if isinstance(commit, Commit) else self._commands.decode(command)
        statements = getattr(call, "statements", None) or getattr(call, "steps", None) or [call]
        texts = dict.fromkeys(
            statement.sql for statement in statements if isinstance(getattr(statement, "sql", None), str)
        )
        plans = [plan for sql in list(texts)[:_MAX_EXPLAINED] if (plan := self.db.explain(sql))]
        return "; ".join([plan for plan in plans if "SCAN" in plan] or plans)

    def constraint_failed(self, error: sqlite3.IntegrityError) -> SqlError:
        """Return the error for a deferred constraint that fails at the commit."""
        return SqlError(str(error), -1)

    def _allow_cascade(self, statements: Iterable[str]) -> bool:
        """Call `Database.allow_cascade` if the feature level permits it, and otherwise return False."""
        return self.db.level >= RELEASE_0_3 and self.db.allow_cascade(statements)

    def _prepare_cascading_load(self, script: str) -> None:
        """Handle foreign keys for `load` as below `GUARDED_ROWS_LEVEL`, where only a drop has run actions."""
        drops = self.db.classify(script).contains("drop")
        if not (drops and self._drops_with_keys_on(script)):
            if drops and self._allow_cascade(self.db.statements(script)):
                self.db.defer_foreign_keys()
            self.db.suspend_foreign_keys()

    def _drops_with_keys_on(self, script: str) -> bool:
        """Apply a script's pragmas, and return whether it may drop a referenced table with foreign keys on."""
        if self.db.level < RELEASE_0_5:
            return False
        steps, named = self.db.script(script, sets_header=True), set[str]()
        for _, sql in steps if self.db.key_mode == "on" else ():
            statement = self.db.classify(sql)
            if statement.verb == "drop" and (statement.table in named or self.db.drops_parent(sql)):
                return True
            if statement.verb in ("create", "alter") and statement.table:
                named.add(statement.new_table_name or statement.table)
        return False

    def _load_tables_first(self, script: str, *, replace: bool) -> Rows:
        """Run `load` as it worked below `RELEASE_0_2`, with a dump's `create table` statements first.

        Old logs may contain such commands, and must replay identically.
        """
        number = 0
        try:
            self.db.defer_foreign_keys()
            if replace:
                for kind, name in self.db.execute(_LEGACY_USER_OBJECTS).fetchall():
                    self.db.execute(f"drop {kind} {quoted(name)}")
            statements = list(enumerate(self.db.statements(script)))
            if statements and _CONTROL_STATEMENT.match(statements[0][1]):
                statements.sort(key=lambda numbered: _CREATE_TABLE.match(numbered[1]) is None)
            for number, statement in statements:  # noqa: B007 - used by the handler
                if not _CONTROL_STATEMENT.match(statement):
                    self.db.execute(statement).close()
            return Rows([], [], *self.db.execute("select changes(), last_insert_rowid()").fetchone())
        except (sqlite3.Error, sqlite3.Warning) as error:
            raise SqlError(str(error), number) from error

    def _apply_foreign_key_pragmas(self, statements: Sequence[Statement]) -> None:
        """Apply the statements' foreign key pragmas up front, because SQLite ignores them in a transaction."""
        if (
            any(_ABOUT_FOREIGN_KEYS.search(statement.sql) for statement in statements)
            and self.db.level >= RELEASE_0_2
        ):
            try:
                texts = [text for statement in statements for text in self.db.statements(statement.sql)]
                if self.db.level < GUARDED_ROWS_LEVEL:
                    self._allow_cascade(texts)
                self.db.follow_foreign_key_pragmas(texts, keep_rows=True)
            except sqlite3.Error as error:
                raise SqlError(str(error), 0) from error
        elif self.db.default_key_mode:
            self.db.declare_key_mode(self.db.default_key_mode)

    def _run(self, statements: Sequence[Statement]) -> list[Rows]:
        answers, bytes_left = list[Rows](), MOST_BYTES
        for number, statement in enumerate(statements):
            answer, bytes_left = self._run_one(statement, number, bytes_left)
            answers.append(answer)
        return answers

    def _run_each(
        self, statements: Sequence[Statement], part: Callable[[], AbstractContextManager[object]]
    ) -> list[Rows | str]:
        """Run each statement in its own `part()` context, such as a savepoint.

        A failed statement's result is its error message.
        """
        answers, bytes_left = list[Rows | str](), MOST_BYTES
        for number, statement in enumerate(statements):
            try:
                with part():
                    answer, bytes_left = self._run_one(statement, number, bytes_left)
            except SqlError as error:
                self.db.pop_drop_warnings()  # the drops were rolled back
                answers.append(error.reason)
            except sqlite3.Error as error:
                raise SqlError(getattr(error.__cause__, "reason", str(error)), number) from error
            else:
                answers.append(answer)
        return answers

    def _run_one(self, statement: Statement, number: int, left: int) -> tuple[Rows, int]:
        """Run one statement. Return its result, and the bytes that remain of the response budget `left`."""
        try:
            sql = statement.sql
            if ";" in sql and not statement.parameters:
                *leading_statements, sql = list(self.db.statements(sql)) or [""]
                for leading_sql in leading_statements:
                    self.db.execute(leading_sql).close()
            with closing(self.db.execute(sql, statement.parameters)) as cursor:
                columns = [name for name, *_ in cursor.description or ()]
                rows = list[list[Value]]()
                for row in cursor:
                    left -= row_bytes(row)
                    if left < 0:
                        raise SqlError(f"the answer has more than {MOST_BYTES:,} bytes: add a limit", number)
                    rows.append(from_sqlite(row))
                warnings = self.db.pop_drop_warnings()
                types = [""] * len(columns) + warnings if warnings else []
                return Rows(columns, rows, max(cursor.rowcount, 0), cursor.lastrowid or 0, types), left
        except (sqlite3.Error, sqlite3.Warning, ValueError, OverflowError) as error:
            raise SqlError(str(error), number) from error


def _commit_error(reason: str, statement: int = -1) -> Result:
    return Result(Kind.ERROR, msgspec.msgpack.encode((SqlError.__name__, reason, statement)))


def _as_confirmed(read: Callable[[], Result]) -> Result:
    """Run a slow read, and wrap its encoded `StepAnswer` in the pair `(answer, False)` that `Sql.run_step` returns."""
    result = read()
    return Result(result.kind, msgspec.msgpack.encode((msgspec.Raw(result.body), False)))


def add_part(db: Database, transaction: int, part: int, steps: Sequence[Step], now: int) -> None:
    """Store one uploaded batch of a large transaction's statements, and delete batches older than an hour."""
    if not _has_parts_table(db):
        db.execute(_PARTS_TABLE)
    db.execute("delete from raftlog_parts where sent_at < ?", (now - _PART_LIFETIME_MICROSECONDS,))
    # Lower feature levels store no `time`, and all replicas must store the same bytes.
    stored = (
        steps if db.level >= GUARDED_ROWS_LEVEL else [msgspec.structs.astuple(step)[:6] for step in steps]
    )
    row = transaction, part, now, msgspec.msgpack.encode(stored)
    db.execute("insert or replace into raftlog_parts values (?, ?, ?, ?)", row)


def read_parts(db: Database, transaction: int, count: int) -> list[Step]:
    """Return the statements of the `count` parts that a transaction has uploaded, in order.

    Raises:
        Outdated: some of the parts have expired.
    """
    select = "select statements from raftlog_parts where id = ? order by part"
    rows = db.execute(select, (transaction,)).fetchall() if _has_parts_table(db) else []
    if len(rows) != count:
        raise Outdated(0)
    return [step for (statements,) in rows for step in _STEPS_DECODER.decode(statements)]


def remove_parts(db: Database, transaction: int) -> None:
    """Delete a transaction's uploaded statements, so that its commit sees the same schema as its dry run."""
    db.execute("delete from raftlog_parts where id = ?", (transaction,))
    if db.execute("select 1 from raftlog_parts").fetchone() is None:
        db.execute("drop table raftlog_parts")


def _has_parts_table(db: Database) -> bool:
    return db.execute("select 1 from sqlite_schema where name = 'raftlog_parts'").fetchone() is not None
