"""The DB-API `Connection`, which behaves like `sqlite3.Connection` but runs statements on a cluster.

The connection classifies each statement before sending it. It handles `begin`, `commit`, local pragmas and
per-connection functions such as `last_insert_rowid()` itself. Other statements go to the open `ClientTransaction`,
or run in autocommit mode.
"""

import _thread
import os
import re
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import closing, contextmanager, suppress
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, NamedTuple, NoReturn, Self, cast
from urllib.parse import parse_qsl, unquote, urlsplit
from weakref import WeakSet

import msgspec

from raftlog import BlockingClient, CallError, CallForbidden, Database, Level, TlsFiles, parse_duration
from raftlog.extend import BlockingCalls, Duration, SqlScript, SqlStatement, to_seconds
from statemachines.sql.dbapi.case_sensitive_like import replace_like, restore_like
from statemachines.sql.dbapi.cursor import Convert, Cursor
from statemachines.sql.dbapi.errors import add_code, to_operational_error
from statemachines.sql.dbapi.functions import DEFINITIONS, RegisteredFunctions
from statemachines.sql.dbapi.parameters import Parameters
from statemachines.sql.dbapi.pragmas import FLAGS, LocalPragmas, is_local, parse_flag
from statemachines.sql.dbapi.shared_clients import CLIENTS
from statemachines.sql.dbapi.transaction import (
    ClientTransaction,
    new_transaction,
    run_autocommit,
)
from statemachines.sql.dump import dump
from statemachines.sql.errors import Locked
from statemachines.sql.machine import Sql
from statemachines.sql.transactions.transaction_steps import (
    CHANGE_VERBS,
    OFF,
    Step,
    StepAnswer,
    parse_foreign_keys,
)
from statemachines.sql.transactions.write_admission import LEVEL_PROBE
from statemachines.sql.values import Value

LEGACY_TRANSACTION_CONTROL = -1
"""The default of `Connection.autocommit`: `isolation_level` decides when a transaction begins."""

Location = str | bytes | os.PathLike[str] | Sequence[str]
Target = Location | BlockingCalls

_COLUMN_TYPE = re.compile(r"\[([^][]*)\]")
_ISOLATION_LEVELS = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE", "CONCURRENT")
_CONTROL_VERBS = ("begin", "commit", "end", "rollback", "savepoint", "release", "pragma")
_NON_DML_VERBS = ("", "select", "values", *_CONTROL_VERBS)
"""First words of the statements that `executemany` rejects."""
_DEFAULT_TIMEOUT = 30.0
_RESPONSE_SECONDS = 0.25
"""How much longer than the wait for the write lock a request may take, so that the node ends the wait."""
_FACTORY_POSITION = 4
"""The position of `factory` among the arguments of `connect` that follow `database`."""
_MAX_STATEMENT_BYTES = 1_000_000
"""A statement and its parameters must fit into one command."""
_MODES = ("immediate", "exclusive", "concurrent")
_CONNECTION_FUNCTIONS = ("changes", "total_changes", "last_insert_rowid", "sqlite_version")
_REPLACED_CALL = re.compile(r"\(/\*raftlog (.*?)\*/.*?/\*\*/\)", re.DOTALL)
_CLIENTS_WITH_FLAGS = WeakSet[BlockingCalls]()
"""The shared clients whose cluster is known to have the feature level for `FLAGS`."""

LIMITS = {
    sqlite3.SQLITE_LIMIT_LENGTH: _MAX_STATEMENT_BYTES,
    sqlite3.SQLITE_LIMIT_SQL_LENGTH: _MAX_STATEMENT_BYTES,
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_VDBE_OP: 250_000_000,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_ATTACHED: 0,
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50_000,
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32_766,
    sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_WORKER_THREADS: 0,
}
"""The limits that `Connection.getlimit` reports. Every node accepts a statement that stays within them."""


def connect(database: Target, *args: Any, **kwargs: Any) -> Connection:
    """Open a connection to a cluster, like `sqlite3.connect`. `Connection` describes the arguments.

    Example:
        connection = connect("10.0.0.1:7001,10.0.0.2:7001", timeout=10, isolation_level="IMMEDIATE")
    """
    factory = args[_FACTORY_POSITION] if len(args) > _FACTORY_POSITION else kwargs.get("factory")
    if factory in (None, sqlite3.Connection):
        factory = Connection
    elif isinstance(factory, type) and issubclass(factory, sqlite3.Connection):
        raise TypeError(f"{factory.__name__} would open a local file: derive it from dbapi.Connection")
    return cast(Connection, factory(database, *args, **kwargs))


def _unsupported(name: str, advice: str) -> Callable[..., NoReturn]:
    """Return a method of `sqlite3.Connection` that cannot work on a cluster, and says what to do instead."""

    def method(self: Connection, *_: Any, **__: Any) -> NoReturn:
        raise sqlite3.NotSupportedError(f"{name}() is not supported on a cluster: {advice}")

    return method


class Connection:
    """A connection to a cluster that serves `statemachines.sql:Sql`.

    One transaction at a time holds the write lock. Autocommit writes, `raftlog sql`, the console, rqlite's API,
    connectors, `Sql.execute` and the commit of `begin concurrent` wait for the lock too, but not for each other. If
    their timeout expires first, all except the driver report an unknown outcome. `pragma busy_timeout` also limits
    the wait. Closing the connection or ending its process frees the lock at once, unless a forked child keeps the
    socket open. A client that reaches only a follower needs one more write per transaction to get the lock. A client
    without the role `write` never holds the lock.

    A read-only transaction reads one of the 100 most recently used states, which may have up to 1 GiB of changes. If
    its state was dropped, the transaction continues only if its earlier results are unchanged.

    The connection differs from `sqlite3.Connection` in these ways:

    - `database` names a cluster. A malformed address raises `ValueError`, and an unreachable cluster raises
      `OperationalError`.
    - With `uri=True`, `file:DIRECTORY` works, but `mode=ro` is rejected.
    - `timeout` defaults to 30 seconds and limits every request. With 0, only the wait for the write lock is 0.
    - `check_same_thread` defaults to False. Threads that share a connection share its transaction.
    - Factories must derive from `dbapi.Connection` and `dbapi.Cursor`, which do not subclass the `sqlite3` classes.
    - `autocommit=False` also begins a new transaction after the statements `commit` and `rollback`.
    - `in_transaction` is False on a closed connection, instead of raising an error.
    - `iterdump`, `serialize` and `backup` copy the database into memory and renumber implicit rowids.
    - The target of `backup` must be an `sqlite3` connection.
    - `set_trace_callback` reports placeholders instead of values, and omits implicit `BEGIN` and `COMMIT`.
    - Registered functions and collations never run: a statement that needs one fails.
    - `set_authorizer`, `set_progress_handler`, `interrupt`, `setlimit`, `blobopen` and `deserialize` raise
      `NotSupportedError`.
    - `load_extension`, `enable_load_extension`, `getconfig` and `setconfig` do not exist.

    Example:
        with connect("10.0.0.1:7001") as connection:  # commits at the end of the block
            connection.execute("update accounts set balance = balance - ? where id = ?", (10, 1))
    """

    Warning = sqlite3.Warning
    Error = sqlite3.Error
    InterfaceError = sqlite3.InterfaceError
    DatabaseError = sqlite3.DatabaseError
    DataError = sqlite3.DataError
    OperationalError = sqlite3.OperationalError
    IntegrityError = sqlite3.IntegrityError
    InternalError = sqlite3.InternalError
    ProgrammingError = sqlite3.ProgrammingError
    NotSupportedError = sqlite3.NotSupportedError

    def __init__(
        self,
        database: Target,
        timeout: Duration = _DEFAULT_TIMEOUT,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = False,
        factory: object = None,
        cached_statements: int = 128,
        uri: bool = False,
        *,
        autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
        tls: TlsFiles | None = None,
        machine: str = "",
        limit_factor: int | str = 1,
        reads: str = "linearizable",
        foreign_keys: bool | str | None = None,
    ) -> None:
        """Connect to a cluster. Arguments that are not listed here mean the same as in `sqlite3`.

        Args:
            database: `10.0.0.1:7001,10.0.0.2:7001`, the directory of a cluster on this host, or a client.
            timeout: a `timedelta`, seconds, or text such as `2min`, for each call, including the wait for another
                transaction. With 0, statements do not wait for the write lock, and calls have the default timeout.
            factory: used by `connect` only.
            cached_statements: ignored, because the nodes cache the statements.
            machine: the name of the database, if the cluster has several.
            limit_factor: multiplies the limits on the steps and the growth of a transaction, by up to 1,000.
            reads: `lease` lets the leader answer reads without asking its followers (`raftlog docs guarantees`).
            foreign_keys: `on` or `off`, for a program that sends no `pragma foreign_keys`. With `off`, commits check
                no references, as in `sqlite3`.
        """
        if isinstance(limit_factor, str) and limit_factor.strip().isdecimal():
            limit_factor = int(limit_factor)
        if limit_factor not in range(1, Database.MAX_LIMIT_FACTOR + 1):
            raise ValueError(f"limit_factor must be a whole number from 1 to {Database.MAX_LIMIT_FACTOR:,}")
        if (reads := str(reads).strip().lower()) not in ("linearizable", "lease"):
            raise ValueError(f"reads must be 'linearizable' or 'lease', not {reads!r}")
        self._limit_factor = int(limit_factor)
        timeout = parse_duration(timeout) if isinstance(timeout, str) else to_seconds(timeout)
        self._isolation_level = _checked_isolation_level(isolation_level)
        self._autocommit = _checked_autocommit(autocommit)
        self._owner_thread = threading.get_ident() if check_same_thread else None
        self._lock = threading.RLock()
        """Serializes statements and commits: the statements of a transaction are numbered."""
        self._pragmas = LocalPragmas(timeout or 0)
        self._trace: Callable[[str], object] | None = None
        self.detect_types = detect_types
        self.row_factory: Callable[[Any, Any], Any] | None = None
        self.text_factory: Any = str
        self.total_changes = 0
        self.level = "SERIALIZABLE"
        """The name of the isolation level, for libraries that ask."""
        self._key_mode = ""
        """What the program has said about foreign keys: see `Transaction.key_mode`."""
        if foreign_keys is not None:
            self._key_mode = "on" if parse_foreign_keys(foreign_keys) else "unchecked"
        self._off_mode = "unchecked" if self._key_mode == "unchecked" else "off"
        self._has_read_default = False
        """Whether the program has read `pragma foreign_keys` while it had said nothing, and has not said `on` since."""
        self._has_dropped = False
        """Whether the open transaction has dropped a table."""
        self._expects_keys_off = False
        """Whether a transaction has ignored `pragma foreign_keys = off`, and the keys would be off in `sqlite3`."""
        self._flags = set[str]()
        """The `FLAGS` that are on."""
        self._functions = RegisteredFunctions()
        self._ends_with_savepoint = False
        """Whether a `savepoint` statement began the transaction, so that releasing that savepoint commits."""
        self._begun_by_method = False
        """Whether the method `begin`, and not a statement, began the transaction."""
        self.last_id = 0
        """The rowid of the last row that this connection inserted."""
        self._changes = 0
        """The number of rows that the last write changed, which `changes()` returns."""
        self._node_has_changes = False
        """Whether a statement of the open transaction has set `changes()` on the node."""
        self._last_transaction: ClientTransaction | None = None
        self._ended_in_doubt = False
        """Whether a `with` block has ended with an unknown outcome, and nothing has run since."""
        self._release_client: Callable[[], object] = lambda: None
        if isinstance(database, str | bytes | os.PathLike | Sequence):
            key, database = CLIENTS.acquire(_location(database, uri=uri), tls, machine)
            self._release_client = partial(CLIENTS.release, key)
        elif machine:
            database = database.machine(machine)
        self._timeout = _DEFAULT_TIMEOUT if timeout == 0 else timeout  # every request needs time
        self._shared_client = database
        self._base_client = database.options(level=Level.LEASE) if reads == "lease" else database
        """The client without a deadline. Each view calls its parent, so new deadlines must start from here."""
        self._client = self._base_client
        self._set_max_wait(timeout)
        self._closed = False

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._transaction is not None or self._autocommit is False

    @property
    def isolation_level(self) -> str | None:
        """The kind of transaction that a write begins, or None for autocommit. Setting it to None commits."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self._isolation_level = _checked_isolation_level(level)
        if level is None and self._transaction is not None:
            self.commit()

    @property
    def autocommit(self) -> bool | int:
        """The transaction control mode, as in `sqlite3` of Python 3.12. Setting it to True commits."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        if _checked_autocommit(value) is True:
            self.commit()
        self._autocommit = value

    def cursor(self, factory: type[Cursor] = Cursor) -> Cursor:
        """Return a new cursor."""
        self.check()
        return factory(self)

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Run a statement with a new cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        """Run a statement for each row of parameters with a new cursor."""
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Run a script with a new cursor."""
        return self.cursor().executescript(script)

    def begin(self) -> None:
        """Begin a transaction that also covers reads, unless a transaction is open.

        A `begin` statement may still follow, because SQLAlchemy programs for SQLite often send their own.
        """
        self.check()
        if self._transaction is None:
            self._begin((self.isolation_level or "deferred").lower())
            self._begun_by_method = True

    def commit(self) -> None:
        """Commit the open transaction, if there is one.

        If `timeout` expires or an exception such as `KeyboardInterrupt` interrupts the commit, its outcome is
        unknown. Call `commit` again: the nodes recognize their last 10,000 transactions, so a success means that
        yours was applied exactly once. After a failure, the outcome stays unknown. Statements fail until a commit
        succeeds or you call `rollback`. Cancelling an async task does not stop a commit that was sent.

        The write lock passes on as soon as the leader has the commit, so many commits share one sync. A transaction
        that changes the schema, turns off foreign keys, runs hundreds of statements or has a `limit_factor` keeps the
        lock until it is applied.

        Raises:
            Conflict: another transaction changed data that this transaction had read. Nothing was committed;
                `run_transaction` retries in this case.
            sqlite3.IntegrityError: a deferred constraint is violated. The transaction stays open.
        """
        with self._exclusive():
            if self._ended_in_doubt:
                raise sqlite3.OperationalError(
                    "it is unknown whether the transaction was committed: its `with` block has ended it"
                )
            if self._autocommit is not True:
                self._commit()

    def rollback(self) -> None:
        """Roll back the open transaction, if there is one.

        Raises:
            Conflict: a row count or a new id of the transaction came from a commit that was lost with its leader.
                The transaction is rolled back all the same. This error never replaces an exception that is being
                handled.
        """
        if sys.exception() is not None:
            self._rollback_quietly()
            return
        with self._exclusive():
            if self._autocommit is not True:
                self._rollback()

    def _rollback_quietly(self) -> None:
        """Roll back without confirming the results so far."""
        with self._exclusive():
            if self._autocommit is not True and (transaction := self._transaction) is not None:
                transaction.abandon()

    def close(self) -> None:
        """Roll back the open transaction and close the connection."""
        if not self._closed:
            self.check()
            self._autocommit = LEGACY_TRANSACTION_CONTROL  # or the rollback might do nothing
            self._rollback_quietly()
            self._closed = True
            self._release_client()

    def create_function(
        self, name: str, narg: int = -1, func: object = None, *, deterministic: bool = False
    ) -> None:
        """Accept a function, which is never called. A statement that may use it fails, unless the nodes have it too.

        `raftlog.SqlFunction` installs a function on the nodes, but cannot replace a built-in function such as `lower`
        or `regexp`. The nodes already have the functions that Django, SQLAlchemy, peewee, MLflow and Airflow register.
        sqlite-utils' `convert` and FTS4 ranking need their functions on the nodes.
        """
        self.check()
        self._functions.register("function", name, func)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: object) -> None:
        """Accept an aggregate, like `create_function`."""
        self.check()
        self._functions.register("function", name, aggregate_class)

    def create_window_function(self, name: str, num_params: int, aggregate_class: object, /) -> None:
        """Accept a window function, like `create_function`."""
        self.check()
        self._functions.register("function", name, aggregate_class)

    def create_collation(self, name: str, compare: object, /) -> None:
        """Accept a collation, which is never called: a statement that may use it fails."""
        self.check()
        self._functions.register("collation", name, compare)

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        """Call a function with the text of each statement that a cursor runs. Placeholders are not expanded."""
        self.check()
        self._trace = trace_callback

    def iterdump(self, **options: Any) -> Iterator[str]:
        """Return the SQL statements that recreate the database. The whole database is copied into memory first."""
        with closing(self._copy()) as copy:
            return iter(list(copy.iterdump(**options)))

    def serialize(self, *, name: str = "main") -> bytes:
        """Return the content of an SQLite file with the schema and rows of the database."""
        with closing(self._copy()) as copy:
            return copy.serialize(name=name)

    def backup(self, target: sqlite3.Connection, **options: Any) -> None:
        """Copy the database into a connection of `sqlite3`. The whole database is copied into memory first."""
        with closing(self._copy()) as copy:
            copy.backup(target, **options)

    def getlimit(self, category: int, /) -> int:
        """Return the limit of a category such as `sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER`."""
        self.check()
        if category not in LIMITS:
            raise sqlite3.ProgrammingError("'category' is out of bounds")
        return LIMITS[category]

    def __enter__(self) -> Self:
        self.check()
        self._ended_in_doubt = False
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> Literal[False]:
        if kind is not None:
            self.rollback()
            return False
        try:
            self.commit()
        except BaseException:
            self._ended_in_doubt = self._transaction is not None and self._transaction.is_in_doubt
            self.rollback()
            raise
        return False

    def __del__(self) -> None:
        if (
            getattr(self, "_closed", True)
            or sys.is_finalizing()
            or not isinstance(self._shared_client, BlockingClient)
        ):
            return
        # The garbage collector may run on the client's thread, or while any lock is held, also one of `threading`.
        with suppress(RuntimeError):
            _thread.start_new_thread(_clean_up, (self._transaction, self._release_client))

    def check(self) -> None:
        """Raise if the connection is closed, or if `check_same_thread` forbids this thread to use it."""
        if self._owner_thread is not None and self._owner_thread != threading.get_ident():
            raise sqlite3.ProgrammingError(
                "SQLite objects created in a thread can only be used in that same thread. The object was created in "
                f"thread id {self._owner_thread} and this is thread id {threading.get_ident()}."
            )
        if self._closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")

    def begin_implicitly(self, sql: str) -> bool:
        """Begin a transaction if `sqlite3` would before this statement. Return whether one began."""
        with self._lock:
            if self._transaction is not None or self._autocommit is True:
                return False
            if self._autocommit is False:
                self._begin("deferred")
            elif self.isolation_level is not None and classify(sql).changes_rows:
                self._begin((self.isolation_level or "deferred").lower())
            return self._transaction is not None

    def run(self, step: Step) -> StepAnswer:
        """Run a statement for a cursor."""
        kind = classify(step.sql)
        if kind.has_several_statements:
            raise sqlite3.ProgrammingError("You can only execute one statement at a time.")
        if step.rows is not None and kind.verb in _NON_DML_VERBS:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        with self._exclusive():
            began = self.begin_implicitly(step.sql)
            try:
                if step.rows and kind.changes_rows and self._transaction is not None:
                    return self._run_many(step.sql, step.rows, kind)
                return self._run_and_count(step, kind)
            except sqlite3.Error as error:
                # `sqlite3` begins no transaction if it cannot prepare the statement, or if `begin immediate` fails.
                is_invalid = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_ERROR
                is_busy = isinstance(error.__cause__, Locked) and self.isolation_level in (
                    "IMMEDIATE",
                    "EXCLUSIVE",
                )
                if began and (is_invalid or is_busy):
                    self._rollback()
                raise

    def run_script(self, script: str) -> None:
        """Run all statements of a script. A pending transaction is committed first, unless `autocommit` is set."""
        with self._exclusive():
            if self._autocommit == LEGACY_TRANSACTION_CONTROL:
                self._commit()
            for statements in _with_rebuilds_together(
                list(SqlScript.statements(script.removeprefix("\ufeff")))
            ):
                if self._autocommit is False:
                    self.begin_implicitly(statements[0])
                if len(statements) > 1 and self._transaction is None:
                    self._run_together(statements)
                    continue
                for statement in statements:
                    self._run_and_count(Step(statement), classify(statement))

    def _run_together(self, statements: Sequence[str]) -> None:
        self._begin("immediate")
        try:
            for statement in statements:
                self._run_and_count(Step(statement), classify(statement))
            self._commit()
        except BaseException:
            if (transaction := self._transaction) is not None:
                transaction.abandon()
            raise

    def converters(self, answer: StepAnswer) -> list[Convert | None]:
        """Return the converter for each column of a result, according to `detect_types`."""
        if not self.detect_types or answer.columns is None:
            return []
        by_column = list[Convert | None]()
        for at, name in enumerate(answer.columns):
            convert = None
            if self.detect_types & sqlite3.PARSE_COLNAMES and (named := _COLUMN_TYPE.search(name)):
                convert = sqlite3.converters.get(named[1].upper())
            if convert is None and at < len(answer.types) and self.detect_types & sqlite3.PARSE_DECLTYPES:
                convert = sqlite3.converters.get(re.split(r"[ (]", answer.types[at])[0].upper())
            by_column.append(convert)
        return by_column

    @contextmanager
    def _exclusive(self) -> Iterator[None]:
        """Hold the connection's lock, and add an SQLite result code to errors that lack one."""
        with self._lock:
            self.check()
            try:
                yield
            except sqlite3.Error as error:
                add_code(error)
                self._functions.add_advice(error)
                raise

    @property
    def _transaction(self) -> ClientTransaction | None:
        """The open transaction. Only the transaction records its end, so an interrupt cannot make the two disagree."""
        transaction = self._last_transaction
        return None if transaction is None or transaction.ended else transaction

    def _set_max_wait(self, seconds: float | None) -> None:
        """Set how long statements wait for the write lock. None leaves that to the deadline of the client."""
        self._max_wait = seconds
        if seconds is not None:
            deadline = max(self._timeout or self._shared_client.deadline, seconds + _RESPONSE_SECONDS)
            self._client = self._base_client.options(deadline=deadline)
        if (transaction := self._transaction) is not None:
            transaction.set_timeouts(self._client, seconds)

    def _commit(self) -> None:
        if (transaction := self._transaction) is not None:
            transaction.commit()

    def _rollback(self) -> None:
        transaction, self._last_transaction = self._transaction, None
        if transaction is not None:
            transaction.roll_back()

    def _copy(self) -> sqlite3.Connection:
        """Copy one state of the database into memory, including the uncommitted changes of this connection."""
        with self._exclusive():
            reader = Connection(self._client, timeout=self._timeout)
            reader._last_transaction = self._transaction
            reader.begin()
            try:
                statements = list(dump(cast(sqlite3.Connection, reader)))
            finally:
                if self._transaction is None:
                    reader.close()
        copy = sqlite3.Connection(":memory:", isolation_level=None)
        script = SqlScript(whole=True, pragmas=Database.HEADER_PRAGMAS)
        for statement in statements:
            script.add(statement)
        for _, statement in script.rest():
            copy.execute(statement)
        return copy

    def _run_many(self, sql: str, rows: list[Parameters], kind: StatementInfo) -> StepAnswer:
        """Run the last row separately, because `changes()` and `last_insert_rowid()` report on that row alone."""
        earlier_changes = self._run_and_count(Step(sql, rows=rows[:-1]), kind).changes if len(rows) > 1 else 0
        answer = self._run_and_count(Step(sql, rows[-1]), kind)
        # The last row may have inserted nothing.
        if earlier_changes > 0 and kind.verb in ("insert", "replace"):
            self.last_id = answer.last_id or self.last_id
        answer.changes += earlier_changes
        return answer

    def _run_and_count(self, step: Step, kind: StatementInfo) -> StepAnswer:
        """Run a statement, and update what `changes()`, `total_changes` and `lastrowid` report."""
        self._ended_in_doubt = False
        if self._trace is not None:
            with suppress(Exception):  # `sqlite3` ignores the errors of this callback too
                self._trace(step.sql)
        replaces_calls = kind.calls_connection_function and kind.function is None
        if replaces_calls:
            step = msgspec.structs.replace(step, sql=replace_calls(step.sql, self._expressions(step)))
        replaces_like = kind.is_query_or_dml and "case_sensitive_like" in self._flags
        if replaces_like:
            step = msgspec.structs.replace(step, sql=replace_like(step.sql))
        try:
            answer = self._run(step, kind)
        except sqlite3.IntegrityError:
            if kind.changes_rows or kind.changes_rows_after_with:
                self._changes = 0
            raise
        if replaces_like and answer.columns:
            answer.columns = [restore_like(column) for column in answer.columns]
        if replaces_calls and answer.columns:
            answer.columns = [restore_calls(column) for column in answer.columns]
        if step.rows != [] and (kind.changes_rows or kind.changes_rows_after_with):
            self._count(step, kind, answer)
        return answer

    def _expressions(self, step: Step) -> dict[str, str]:
        """Return SQL for the functions that report on this connection. A node knows only the open transaction."""
        # `+ 0`, or `order by` would take the value for the number of a column.
        expressions = {
            "last_insert_rowid": f"coalesce(nullif(last_insert_rowid(), 0), {self.last_id})",
            "total_changes": f"{self.total_changes} + 0",
            "sqlite_version": f"'{sqlite3.sqlite_version}'",
        }
        if step.rows is None and (self._transaction is None or not self._node_has_changes):
            expressions["changes"] = f"{self._changes} + 0"
        return expressions

    def _count(self, step: Step, kind: StatementInfo, answer: StepAnswer) -> None:
        """Update the counters after a statement that changes rows."""
        if kind.changes_rows_after_with and (transaction := self._transaction) is not None:
            self._set_counters(transaction.fetch_counters())
        self._node_has_changes = True
        if kind.changes_rows_after_with:
            self.total_changes += self._changes
            return
        self.total_changes += max(answer.changes, 0)
        # For `executemany` outside a transaction, `run_autocommit` has already set the counters.
        if step.rows is None or self._transaction is not None:
            self._changes = max(answer.changes, 0)
            only_updated = not answer.last_id and SqlStatement.of(step.sql).contains("do update")
            inserted = answer.changes > 0 and kind.verb in ("insert", "replace") and not only_updated
            if inserted and step.rows is None:
                self.last_id = answer.last_id

    def _set_counters(self, counters: StepAnswer) -> None:
        changes, last_id = cast(list[int], counters.rows[0])
        self._changes, self.last_id = changes, last_id or self.last_id

    def _run(self, step: Step, kind: StatementInfo) -> StepAnswer:
        """Handle one statement locally, in autocommit mode, or in the open transaction."""
        empty_result = StepAnswer(None, [], -1, 0)
        # Statements that need no node.
        if kind.function is not None:
            name, column = kind.function
            values: dict[str, Value] = {
                "changes": self._changes,
                "total_changes": self.total_changes,
                "last_insert_rowid": self.last_id,
                "sqlite_version": sqlite3.sqlite_version,
            }
            return StepAnswer([column], [[values[name]]], -1, 0)
        if kind.is_local_pragma:
            answer = self._pragmas.run(step.sql)
            if (setting := SqlScript.pragma(step.sql))[0] == "busy_timeout" and setting[1]:
                self._set_max_wait(self._pragmas.busy_seconds)
            return answer
        if kind.verb == "vacuum" and "into" in SqlScript.words(step.sql):
            raise sqlite3.NotSupportedError("VACUUM INTO cannot write a file from a cluster: use backup()")
        if kind.verb in ("", "vacuum"):
            return empty_result
        if kind.flag:
            return self._run_flag_pragma(kind.flag, step.sql)
        if kind.sets_header and self._transaction is not None:
            self._refresh_feature_level()
        # Transaction control. The nodes never see these statements.
        if kind.verb == "begin":
            if self._transaction is not None:
                if not self._begun_by_method or self._transaction.has_writes:
                    raise sqlite3.OperationalError("cannot start a transaction within a transaction")
                self._transaction.abandon()  # in `sqlite3`, the reads so far were outside any transaction
            self._begin(kind.mode)
            if kind.mode in ("immediate", "exclusive") and (transaction := self._transaction) is not None:
                try:
                    transaction.acquire_lock()
                except BaseException:
                    if transaction.is_empty:  # a signal handler may have used the transaction
                        transaction.abandon()
                    raise
            return empty_result
        if kind.ends_transaction:
            if self._transaction is None:
                raise sqlite3.OperationalError(
                    f"cannot {'rollback' if kind.verb == 'rollback' else 'commit'} - no transaction is active"
                )
            self._rollback() if kind.verb == "rollback" else self._commit()
            return empty_result
        if kind.foreign_keys is not None:
            if not kind.foreign_keys:
                return StepAnswer(["foreign_keys"], [[int(self._read_foreign_keys())]], -1, 0)
            self._set_foreign_keys(on=kind.foreign_keys not in OFF)
            return empty_result
        self._functions.check(step.sql, self._read_definitions)
        self._has_dropped |= kind.verb == "drop" and SqlScript.words(step.sql)[1:2] == ["table"]
        keeps_children = self._expects_keys_off and kind.verb == "drop" and self._may_cascade(step.sql)
        if kind.verb == "savepoint" and self._transaction is None:
            self._begin("deferred")
            self._ends_with_savepoint = True
        # Autocommit: the statement is a transaction of its own.
        if (transaction := self._transaction) is None:
            needs_counters = kind.changes_rows_after_with or (kind.changes_rows and bool(step.rows))
            answer = run_autocommit(
                self._client,
                step,
                kind.verb,
                foreign_keys=self._foreign_keys and not keeps_children,
                key_mode="off" if keeps_children else self._key_mode,
                pragmas=self._transaction_pragmas,
                limit_factor=self._limit_factor,
                max_wait=self._max_wait,
                lessee=self._shared_client,
                on_counters=self._set_counters if needs_counters else None,
            )
            return self._run_paged(step) if answer.more else answer
        # As in SQLite, releasing the savepoint that began the transaction commits it.
        if self._ends_with_savepoint and transaction.savepoints.releases_all(step.sql):
            self._commit()
            return empty_result
        if keeps_children:
            transaction.set_key_mode("off")
        return transaction.run_paged(step)

    @property
    def _foreign_keys(self) -> bool:
        return self._key_mode in ("", "on")

    def _read_definitions(self) -> list[Any]:
        """Return the committed schema. What the open transaction adds has passed the same check as a statement."""
        return self._run_paged(Step(DEFINITIONS)).rows

    def _read_foreign_keys(self) -> bool:
        """Return the value of `pragma foreign_keys`. Migration tools restore the value that they have read."""
        if self._key_mode:
            return self._foreign_keys
        try:
            answer = self._client.call(
                Sql.ask, new_transaction(foreign_keys=True), Step("pragma default_foreign_keys")
            )
        except CallError as error:
            raise to_operational_error(error) from error
        self._has_read_default = answer.rows != [["off"]]
        return self._has_read_default

    def _set_foreign_keys(self, *, on: bool) -> None:
        """Run `pragma foreign_keys`, which has no effect wherever `sqlite3` would be within a transaction."""
        mode, transaction = "on" if on else self._off_mode, self._transaction
        # A tool that restores the value it has read, as sqlite-utils does, would have read and left `off` in `sqlite3`.
        if on and self._has_read_default:
            mode, self._has_read_default = "" if self._key_mode == "off" else mode, False
        if transaction is None:
            self._key_mode = mode
        elif (
            mode != self._key_mode
            and self._begun_by_method
            and not (self._node_has_changes or transaction.savepoints.names or transaction.is_in_doubt)
        ):
            if self._has_dropped:  # the drop must keep its mode, and `sqlite3` has committed it too
                self._commit()
                self._key_mode = mode
                self.begin()
            else:
                transaction.set_key_mode(mode)
                self._key_mode = mode
        self._expects_keys_off = not on and not self._key_mode

    def _may_cascade(self, drop: str) -> bool:
        """Return whether another table has a foreign key action on the table that a statement drops."""
        step = Step(
            "select 1 from sqlite_schema t, pragma_foreign_key_list(t.name) k where t.type = 'table' "
            'and lower(k."table") = :parent and lower(t.name) != :parent '
            "and k.on_delete not in ('NO ACTION', 'RESTRICT') limit 1",
            {"parent": SqlStatement.of(drop).table},
        )
        if (transaction := self._transaction) is None:
            return bool(self._run_paged(step).rows)
        return bool(transaction.run(step).rows)

    @property
    def _transaction_pragmas(self) -> tuple[str, ...]:
        return tuple(name for name in Database.TRANSACTION_PRAGMAS if name in self._flags)

    def _run_flag_pragma(self, name: str, sql: str) -> StepAnswer:
        """Read or set one of the `FLAGS`."""
        if self._transaction is None:
            self._flags.discard("defer_foreign_keys")  # the other flags outlast a transaction
        value = parse_flag(name, sql)
        if value is None and name != "case_sensitive_like":  # which SQLite cannot read either
            return StepAnswer([name], [[int(name in self._flags)]], -1, 0)
        if value is not None and value != (name in self._flags):
            self._switch_flag(name, on=value)
        return StepAnswer(None, [], -1, 0)

    def _switch_flag(self, name: str, *, on: bool) -> None:
        # A node never stops deferring foreign keys, because SQLite would forget the violations so far.
        defers_keys = on and name == "defer_foreign_keys"
        if on and not defers_keys:
            self._require_flags(name)
        transaction = self._transaction
        if transaction is None or not (defers_keys or name in Database.TRANSACTION_PRAGMAS):
            self._flags ^= {name}
        elif self._begun_by_method and transaction.is_empty and not defers_keys:
            # Keep the transaction empty, so that `pragma foreign_keys` can still follow.
            self._rollback()
            self._flags ^= {name}
            self.begin()
        else:
            transaction.run(Step(f"pragma {name} = {on:d}"))
            self._flags ^= {name}

    def _require_flags(self, name: str) -> None:
        """Raise unless the cluster has feature level 7. Below that, nodes silently ignore a transaction's pragmas."""
        if self._shared_client in _CLIENTS_WITH_FLAGS:
            return
        # Only a command sees the level in force. This command changes nothing, so it needs no write lock.
        try:
            [answer] = self._client.call(Sql.transact, new_transaction(foreign_keys=True), [LEVEL_PROBE])
        except CallForbidden:
            return  # the client can only read, and no node silently ignores a flag in a query
        except CallError as error:
            raise to_operational_error(error) from error
        if answer.failure is not None:
            raise sqlite3.OperationalError(
                f"PRAGMA {name} needs feature level 7: upgrade every node, see `raftlog status`"
            )
        _CLIENTS_WITH_FLAGS.add(self._shared_client)

    def _refresh_feature_level(self) -> None:
        """Commit an empty command, because a node's dry runs use the feature level of its last command."""
        try:
            self._client.call(Sql.execute, [])
        except CallError as error:
            raise to_operational_error(error) from error

    def _run_paged(self, step: Step) -> StepAnswer:
        """Run a query whose rows exceed one response in a transaction, so that all pages come from one state."""
        reading = ClientTransaction(self._client, new_transaction(foreign_keys=self._foreign_keys))
        try:
            return reading.run_paged(step)
        finally:
            reading.abandon()

    def _begin(self, mode: str) -> None:
        self._ends_with_savepoint = self._begun_by_method = self._node_has_changes = self._has_dropped = False
        self._flags.discard("defer_foreign_keys")
        previous = self._last_transaction
        transaction = ClientTransaction(
            self._client,
            new_transaction(
                foreign_keys=self._foreign_keys,
                key_mode=self._key_mode,
                mode=mode,
                pragmas=self._transaction_pragmas,
                limit_factor=self._limit_factor,
                max_wait=self._max_wait,
            ),
        )
        # A signal handler may have begun a transaction meanwhile, whose statements must not be lost.
        if (previous is None or previous.ended) and self._last_transaction is previous:
            self._last_transaction = transaction
        elif self._transaction is None:
            self._begin(mode)

    set_authorizer = _unsupported("set_authorizer", "restrict access with tokens")
    set_progress_handler = _unsupported("set_progress_handler", "pass a timeout to connect()")
    interrupt = _unsupported("interrupt", "pass a timeout to connect()")
    setlimit = _unsupported("setlimit", "all nodes have the same fixed limits")
    blobopen = _unsupported("blobopen", "select and update the whole value")
    deserialize = _unsupported("deserialize", "use `raftlog backup import`")


def _clean_up(transaction: ClientTransaction | None, release_client: Callable[[], object]) -> None:
    """Release the write lock and the client of a connection that was never closed."""
    if transaction is not None:
        with suppress(RuntimeError, CancelledError):  # the client was closed first
            transaction.abandon()
    release_client()


def _checked_isolation_level(level: object) -> str | None:
    if level is None:
        return None
    if not isinstance(level, str):
        raise TypeError("isolation_level must be str or None")
    if (upper := str.upper(level)) not in _ISOLATION_LEVELS:
        raise ValueError(
            "isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', 'EXCLUSIVE', or 'CONCURRENT'"
        )
    return upper


def _checked_autocommit(value: bool | int) -> bool | int:
    if not isinstance(value, bool) and value != LEGACY_TRANSACTION_CONTROL:
        raise ValueError("autocommit must be True, False, or LEGACY_TRANSACTION_CONTROL")
    return value


def _location(database: Location, *, uri: bool) -> str | Path | Sequence[str]:
    """Return the addresses or the directory that the first argument of `connect` names."""
    if isinstance(database, os.PathLike):
        return Path(database)
    location = os.fsdecode(database) if isinstance(database, bytes) else database
    if not (uri and isinstance(location, str) and location.startswith("file:")):
        return location
    parts = urlsplit(location)
    for name, value in parse_qsl(parts.query):
        if name != "cache" and (name, value) not in (("mode", "rw"), ("mode", "rwc")):
            raise sqlite3.NotSupportedError(
                f"a cluster does not support {name}={value}: remove it from the URI"
            )
    return Path(unquote(parts.path))


# -- classifying and rewriting statements


class StatementInfo(NamedTuple):
    """What a connection must know about an SQL text before sending it."""

    verb: str
    """The first word in lower case, or empty if the text has no statement."""
    has_several_statements: bool
    """Whether the text has more than one statement."""
    changes_rows: bool
    """Whether the statement inserts, updates or deletes, so that `sqlite3` begins a transaction before it."""
    ends_transaction: bool
    """Whether the statement commits or rolls back the transaction."""
    mode: str
    """The transaction mode of a `begin` statement."""
    foreign_keys: str | None
    """The value that `pragma foreign_keys` sets, empty if the pragma only reads, or None for other statements."""
    is_local_pragma: bool
    """Whether `LocalPragmas` handles the statement."""
    sets_header: bool
    """Whether the statement sets `user_version` or `application_id`."""
    function: tuple[str, str] | None
    """The function and the column name, if the statement selects only a value that the connection knows."""
    changes_rows_after_with: bool = False
    """The statement starts with `with`, and inserts, updates or deletes. Its `rowcount` is -1."""
    calls_connection_function: bool = False
    """The statement itself calls a function such as `last_insert_rowid()`. Triggers and views do not count."""
    is_query_or_dml: bool = False
    flag: str = ""
    """The name of the pragma, if the statement reads or sets one of the `FLAGS`."""


@lru_cache(2000)
def classify(sql: str) -> StatementInfo:
    """Classify an SQL text by its first statement."""
    statements = list(SqlScript.statements(sql))
    first = statements[0] if statements else ""
    statement = SqlStatement.of(first)
    words, (pragma, value) = statement.words, statement.pragma
    # SQLite rejects a text that starts with anything but a word.
    verb = statement.verb or ("?" if words else "")
    is_query_or_dml = statement.is_select or statement.changes_rows
    calls_function = is_query_or_dml and statement.calls(*_CONNECTION_FUNCTIONS)
    return StatementInfo(
        verb=verb,
        has_several_statements=len(statements) > 1,
        changes_rows=verb in CHANGE_VERBS,
        ends_transaction=verb in ("commit", "end") or (verb == "rollback" and not statement.contains("to")),
        mode=next((word for word in words[1:2] if word in _MODES), "deferred"),
        foreign_keys=value if pragma == "foreign_keys" else None,
        is_local_pragma=is_local(first),
        sets_header=pragma in Database.HEADER_PRAGMAS and bool(value),
        function=_selected_function(statement) if calls_function else None,
        changes_rows_after_with=verb == "with" and statement.changes_rows,
        calls_connection_function=calls_function,
        is_query_or_dml=is_query_or_dml,
        flag=pragma if pragma in FLAGS else "",
    )


def _with_rebuilds_together(statements: Sequence[str]) -> list[list[str]]:
    """Mark the drop of each table that a script replaces, and group the statements from there to the rename.

    Other statements stay single, and so do those of a rebuild that has transaction control or pragmas in its middle.
    """
    texts, joined = list(statements), set[int]()
    for replacement in SqlScript.replacements(statements):
        drop, rename = replacement.drop, replacement.rename
        texts[drop] = replacement.marked(texts[drop])
        if not any(Database.verb(sql) in _CONTROL_VERBS for sql in texts[drop:rename]):
            joined.update(range(drop, rename))
    groups = list[list[str]]()
    for at, sql in enumerate(texts):
        if at - 1 not in joined:
            groups.append([])
        groups[-1].append(sql)
    return groups


def _selected_function(statement: SqlStatement) -> tuple[str, str] | None:
    """Return the function and the column name of `select function() [as name]`, or None for any other statement."""
    tokens = [token for token in islice(statement.tokens(), 8) if token[0] != ";"]
    match [token[0].lower() for token in tokens]:
        case ["select", name, "(", ")"] if name in _CONNECTION_FUNCTIONS:
            return name, statement.sql[tokens[1].start() : tokens[3].end()]
        case ["select", name, "(", ")", alias] | ["select", name, "(", ")", "as", alias] if (
            name in _CONNECTION_FUNCTIONS
            and tokens[-1].lastgroup in ("word", "quoted")
            and alias not in ("isnull", "notnull")
        ):
            return name, statement.unquoted(tokens[-1])
        case _:
            return None


def replace_calls(sql: str, expressions: Mapping[str, str]) -> str:
    """Replace calls of connection functions with the expressions for their names. `restore_calls` undoes it."""
    tokens, pieces, end = list(SqlStatement.of(sql).tokens()), [], 0
    for name, opening, last in zip(tokens, tokens[1:], tokens[2:], strict=False):
        expression = expressions.get(SqlStatement.unquoted(name).lower())
        if expression is not None and (opening[0], last[0]) == ("(", ")"):
            call = sql[name.start() : last.end()]
            label = f"{name[0]}()" if "*/" in call else call
            pieces.append(f"{sql[end : name.start()]}(/*raftlog {label}*/{expression}/**/)")
            end = last.end()
    return "".join(pieces) + sql[end:]


def restore_calls(column: str) -> str:
    """Return the name that a result column would have had without `replace_calls`."""
    return _REPLACED_CALL.sub(r"\1", column)
