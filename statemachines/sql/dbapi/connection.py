"""`Connection`: the transactions of one user, as that of Python's `sqlite3`."""

import re
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, NoReturn, Self

from raftlog import BlockingCalls, SqlScript, TlsFiles, parse_duration
from statemachines.sql.dbapi.clients import CLIENTS
from statemachines.sql.dbapi.cursor import Convert, Cursor
from statemachines.sql.dbapi.limits import LIMITS
from statemachines.sql.dbapi.statements import Kind, kind_of
from statemachines.sql.dbapi.transaction import ClientTransaction, new_transaction, run_alone
from statemachines.sql.steps import Step, StepAnswer

_OFF = frozenset(("off", "0", "no", "false"))
_COLUMN_TYPE = re.compile(r"\[(\w+)\]")


class Connection:
    """A connection to a cluster that serves `statemachines.sql:Sql`. One thread uses it at a time."""

    def __init__(
        self,
        database: str | Path | Sequence[str] | BlockingCalls,
        timeout: float | str = 30.0,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = False,
        *,
        tls: TlsFiles | None = None,
        machine: str = "",
    ) -> None:
        """`database`: `10.0.0.1:7001,10.0.0.2:7001`, the directory of a cluster on this machine, or a client.
        `timeout`: seconds, or text such as `2min`, for each call, the wait for another transaction included.
        `isolation_level` and `detect_types`: as in `sqlite3`. `machine`: the name of the database, where the cluster
        has several. `check_same_thread` is ignored: any thread may use the connection."""
        timeout = parse_duration(timeout) if isinstance(timeout, str) else timeout
        self.isolation_level = isolation_level
        self.detect_types = detect_types
        self.row_factory: Callable[[Any, Any], Any] | None = None
        self.text_factory: Any = str
        self.total_changes = 0
        self.level = "SERIALIZABLE"
        """The name of the isolation level, for libraries that ask."""
        self._foreign_keys = True
        self._ends_with_savepoint = False
        """The transaction began with one."""
        self._begun_for_caller = False
        """No statement has begun it."""
        self.last_id = 0
        """The id of the row that was inserted last."""
        self._changes = 0
        """Of the last statement that changed rows."""
        self._transaction: ClientTransaction | None = None
        self._give_back: Callable[[], object] = lambda: None
        if isinstance(database, str | Path | Sequence):
            key, database = CLIENTS.take(database, tls, machine)
            self._give_back = partial(CLIENTS.give_back, key)
        elif machine:
            database = database.machine(machine)
        self._client = database.options(deadline=timeout)
        self._closed = False

    @property
    def in_transaction(self) -> bool:
        """Whether changes wait for `commit`."""
        return self._transaction is not None

    def cursor(self, factory: type[Cursor] = Cursor) -> Cursor:
        """A new cursor."""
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
        """Begin a transaction with the next statement, be it a query, unless there is one.

        That statement may be `begin`: programs for SQLAlchemy and SQLite say so themselves.
        """
        self.check()
        if self._transaction is None:
            self._begin((self.isolation_level or "deferred").lower())
            self._begun_for_caller = True

    def commit(self) -> None:
        """Make the changes lasting.

        Raises:
            Conflict: others have changed what the transaction has read; nothing of it has happened. `run_transaction`
                repeats it.
            sqlite3.IntegrityError: a deferred constraint is broken; the transaction is still open.
        """
        self.check()
        if self._transaction is not None:
            self._transaction.commit()
            self._transaction = None

    def rollback(self) -> None:
        """Undo the changes since the last commit."""
        self.check()
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            transaction.leave()

    def close(self) -> None:
        """Undo what is not committed, and end the connection."""
        if not self._closed:
            self.rollback()
            self._closed = True
            self._give_back()

    def getlimit(self, category: int, /) -> int:
        """Return the limit of a category such as `sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER`."""
        self.check()
        if category not in LIMITS:
            raise sqlite3.ProgrammingError("'category' is out of bounds")
        return LIMITS[category]

    def __enter__(self) -> Self:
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
            self.rollback()
            raise
        return False

    def __del__(self) -> None:
        if not getattr(self, "_closed", True):
            self._give_back()

    def check(self) -> None:
        """Raise if it was closed."""
        if self._closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")

    def run(self, step: Step) -> StepAnswer:
        """Run a statement for a cursor."""
        kind = kind_of(step.sql)
        if kind.several:
            raise sqlite3.ProgrammingError("You can only execute one statement at a time.")
        if step.rows is not None and not kind.changes_rows:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        begins = self.isolation_level is not None and kind.changes_rows and self._transaction is None
        if begins:
            self._begin((self.isolation_level or "deferred").lower())
        try:
            answer = self._run(step, kind)
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorcode", 0) != sqlite3.SQLITE_ERROR:
                self._changes *= not kind.changes_rows
            elif begins:
                self.rollback()  # it is no statement for this database, and has begun nothing
            raise
        if kind.changes_rows:
            self._changes = max(answer.changes, 0)
            self.total_changes += self._changes
            if answer.changes > 0 and kind.verb in ("insert", "replace"):
                self.last_id = answer.last_id
        return answer

    def run_script(self, script: str) -> None:
        """Run all statements of a script, after a commit."""
        self.commit()
        for statement in SqlScript.statements(script):
            self._run(Step(statement), kind_of(statement))

    def converters(self, answer: StepAnswer) -> list[Convert | None]:
        """What converts the values of each column (`detect_types`)."""
        if not self.detect_types or answer.columns is None:
            return []
        found = list[Convert | None]()
        for at, name in enumerate(answer.columns):
            declared = (
                answer.types[at] if answer.types and self.detect_types & sqlite3.PARSE_DECLTYPES else ""
            )
            named = _COLUMN_TYPE.search(name) if self.detect_types & sqlite3.PARSE_COLNAMES else None
            kind = named[1] if named else re.split(r"[ (]", declared)[0]
            found.append(sqlite3.converters.get(kind.upper()) if kind else None)
        return found

    def _run(self, step: Step, kind: Kind) -> StepAnswer:
        nothing = StepAnswer(None, [], -1, 0)
        if kind.asks_last:
            return StepAnswer(
                [kind.asks_last], [[self._changes if "changes" in kind.asks_last else self.last_id]], -1, 0
            )
        if kind.local is not None or not kind.verb:
            return kind.local or nothing
        if kind.verb == "begin":
            if self._transaction is not None:
                if not self._begun_for_caller or self._transaction.changes:
                    raise sqlite3.OperationalError("cannot start a transaction within a transaction")
                self._transaction.leave()  # to Python's `sqlite3`, what it has read so far was in none
            self._begin(kind.mode)
            return nothing
        if kind.ends:
            if self._transaction is None:
                raise sqlite3.OperationalError(
                    f"cannot {'rollback' if kind.verb == 'rollback' else 'commit'} - no transaction is active"
                )
            self.rollback() if kind.verb == "rollback" else self.commit()
            return nothing
        if kind.foreign_keys is not None:
            if not kind.foreign_keys:
                return StepAnswer(["foreign_keys"], [[int(self._foreign_keys)]], -1, 0)
            if self._transaction is None or (self._begun_for_caller and self._transaction.is_empty):
                self._foreign_keys = kind.foreign_keys not in _OFF
                if self._transaction is not None:
                    self._transaction = None
                    self.begin()
            return nothing  # within a transaction, SQLite ignores it, too
        if kind.verb == "savepoint" and self._transaction is None:
            self._begin("deferred")
            self._ends_with_savepoint = True
        if self._transaction is None:
            answer = run_alone(self._client, step, kind.verb, foreign_keys=self._foreign_keys)
            return self._run_whole(step) if answer.more else answer
        if self._ends_with_savepoint and self._transaction.savepoints.ends_all(step.sql):
            self.commit()
            return nothing
        try:
            answer = self._transaction.run_whole(step)
        finally:
            if self._transaction.ended:
                self._transaction = None
        return answer

    def _run_whole(self, step: Step) -> StepAnswer:
        """All rows of one state, which do not fit into one answer."""
        reading = ClientTransaction(self._client, new_transaction(foreign_keys=self._foreign_keys))
        try:
            return reading.run_whole(step)
        finally:
            reading.leave()

    def _begin(self, mode: str) -> None:
        self._ends_with_savepoint = self._begun_for_caller = False
        self._transaction = ClientTransaction(
            self._client, new_transaction(foreign_keys=self._foreign_keys, mode=mode)
        )

    def create_function(self, name: str, *_: Any, **__: Any) -> NoReturn:
        """Refused: a function of this process is not there on the nodes."""
        raise sqlite3.NotSupportedError(
            f"{name} would have to run on every node: write a machine with it (SqlMachine)"
        )
