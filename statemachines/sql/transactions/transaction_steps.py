"""The messages of interactive transactions, and `StepRunner`, which runs their statements.

A step is one statement. A node runs each step as a dry run when it arrives, and every node runs all steps again at
the commit. A digest of each result shows whether the two runs agree. The client and the node both track the
transaction's open savepoints with `Savepoints`.
"""

import re
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from itertools import islice
from typing import Final, Literal, NamedTuple, Self

import msgspec
import xxhash

from raftlog import Database, NotReplicable
from raftlog.extend import SqlStatement
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_4
from statemachines.sql.values import MOST_BYTES, Value, from_sqlite, quoted, row_bytes

GUARDED_ROWS_LEVEL: Final = 12
"""The feature level from which `replace` and drops run no foreign key actions that the program has not asked for."""
CHANGE_VERBS: Final = ("insert", "update", "delete", "replace")
OFF: Final = frozenset(("off", "0", "no", "false"))
"""The values that turn a pragma off."""
_ERRORS = (
    sqlite3.IntegrityError,
    sqlite3.ProgrammingError,
    sqlite3.NotSupportedError,
    sqlite3.DataError,
    sqlite3.InternalError,
    sqlite3.OperationalError,
    sqlite3.DatabaseError,
    sqlite3.InterfaceError,
    sqlite3.Warning,
)
_SCHEMA_ERROR: Final = re.compile(
    r'no such [a-z ]+: "?[^\s"]*|duplicate column name|already exists|there is already another|has no column named \S*'
    r"|ambiguous column name|values were supplied|values for \d+ columns"
)
"""The phrases that tell apart the errors which depend on the schema. All of them have the code `SQLITE_ERROR`."""


class Transaction(msgspec.Struct, array_like=True, frozen=True):
    """The settings that all statements of a transaction share. Stored in the log: add new fields at the end."""

    id: int
    """A random number that the client generates. It also seeds SQL's `random()`."""
    time: int
    """The value of `current_timestamp` and similar functions, in microseconds since 1970, without `Step.time`."""
    foreign_keys: bool = True
    """False acts like `pragma foreign_keys = off`, except that references are still checked at the commit."""
    mode: Literal["deferred", "immediate", "concurrent"] = "deferred"
    """When the transaction acquires the write lock: at its first write, at its first statement, or never."""
    pragmas: tuple[str, ...] = ()
    """The `Database.TRANSACTION_PRAGMAS` that are on at the first statement. Ignored below feature level 7."""
    limit_factor: int = 1
    """The number by which the limits on steps and growth are multiplied. Ignored below feature level 7."""
    purpose: Literal["commit", "repeat", "lock", "share", "release", "fail"] = "commit"
    """Why `Sql.transact` is called. `repeat` marks a commit that may have been applied (feature level 9).

    `fail` replaces a write that the leader has rejected, and has the reason in place of a statement.
    The other values belong to calls without statements, which use the leader's write lock through a follower.
    """
    max_wait: float | None = None
    """The seconds for which `Sql.transact` may wait for the write lock."""
    key_mode: str = ""
    """What the program has said about foreign keys, as for `Database.declare_key_mode`.

    `foreign_keys` cannot express this, because a node that recognizes a rebuild turns that field off too.
    """

    def key_mode_in(self, db: Database) -> str:
        """Return the transaction's mode, or else that of the database."""
        mode = self.key_mode or db.default_key_mode
        # A logged transaction may have turned foreign keys off without changing the mode.
        return "" if mode == "on" and not self.foreign_keys else mode


class Step(msgspec.Struct, array_like=True, frozen=True):
    """One statement of a transaction. Stored in the log: add new fields at the end."""

    sql: str
    parameters: list[Value] | dict[str, Value] = []
    rows: list[list[Value] | dict[str, Value]] | None = None
    """If set, the statement runs once for each of these parameter rows, as in `executemany`."""
    digest: int | None = None
    """The digest of the result that the client has seen. None accepts any result."""
    typed: bool = False
    """Whether the result should include the declared column types."""
    skip: int = 0
    """The number of rows to skip, because earlier responses contained them."""
    time: int = 0
    """The statement's own `Transaction.time`, or 0. Ignored below feature level 12."""


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """The error of one statement. The statement has changed nothing, and the transaction can continue."""

    kind: str
    """The name of the error's class in `sqlite3`."""
    reason: str
    code: int = 0
    """The value of `sqlite3.Error.sqlite_errorcode`, or 0."""
    name: str = ""


class StepAnswer(msgspec.Struct, array_like=True):
    """The result of one statement of a transaction."""

    columns: list[str] | None
    """The column names, or None for a statement without a result set."""
    rows: list[list[Value]]
    changes: int
    """The number of rows inserted, updated or deleted, or -1 for other kinds of statements."""
    last_id: int
    """The rowid of the last inserted row, after a statement that inserts."""
    failure: Failure | None = None
    more: bool = False
    """Whether rows were left out. Fetch them by repeating the statement with `Step.skip`."""
    digest: int = 0
    """The digest of this result, from `ordered_digest_of` if it is negative, and otherwise from `digest_of`."""
    changed: bool = False
    """Whether the transaction may have written, and so needs a commit."""
    ended: bool = False
    """Whether the statement has rolled back the whole transaction, as `or rollback` does."""
    without_keys: bool = False
    """Whether the transaction continues with foreign keys off, which keeps the rows that refer to a rebuilt table."""
    types: list[str] = []
    """The declared column types, if `Step.typed` requested them, followed by the `warnings`."""

    @property
    def warnings(self) -> list[str]:
        """The warnings of a commit. A field of their own would change the recorded results of old logs."""
        return self.types[len(self.columns or ()) :]


class StepOptions(msgspec.Struct, array_like=True, frozen=True):
    """How a node may run a statement of an open transaction."""

    speculative: bool = False
    """The statement writes, and may run on top of commits that are not applied yet."""
    needs_leader: bool = False
    """A follower raises `NotLeading` instead of using its own write lock."""
    had_lock: bool = False
    """The transaction has held the write lock before, so a new leader serves it ahead of new writers."""
    previous_digest: int | None = None
    """The digest of the previous statement's result, as the client has received it."""
    epoch: int = 0
    """How many requests the client has given up. A request of an earlier epoch must have no effect."""
    max_wait: float | None = None
    """The seconds after which a statement that waits for the write lock raises `Locked`."""
    has_leader_lock: bool = False
    """The client has acquired the leader's lock through a follower (`Transaction.purpose`)."""
    keeps_lock: bool = False
    """If the statement rolls back the transaction, the client releases the lock, after a possible repetition."""


def ordered_digest_of(answer: StepAnswer) -> int:
    """Hash everything in a result that a transaction may depend on, except words that SQLite's releases change.

    The digest must never change between releases: commits in the log contain it, and a replay that computed another
    digest would reject them. Its negative sign marks the format, so clients of all releases can pass it on.
    """
    failure = answer.failure and (answer.failure.kind, answer.failure.code, _cause_of(answer.failure))
    # SQLite makes the names in a subquery unique with a suffix such as `:1`, which may be random.
    names = [name.partition(":")[0] for name in answer.columns or ()]
    seen = names, answer.rows, answer.more, answer.changes, answer.last_id, failure
    return ~(xxhash.xxh3_64_intdigest(msgspec.msgpack.encode(seen)) >> 1)


def _cause_of(failure: Failure) -> str:
    """Return the part of an error message by which programs decide, such as whether a column exists already."""
    if failure.code & 0xFF == sqlite3.SQLITE_CONSTRAINT:
        return failure.reason  # names the constraint, or is a trigger's own text
    match = _SCHEMA_ERROR.search(failure.reason)
    return "" if match is None else match[0].replace('"', "")


def digest_of(answer: StepAnswer) -> int:
    """Hash a result as below `RELEASE_0_4`, without the order of its rows. Old logs contain this digest."""
    failure = answer.failure and (answer.failure.kind, answer.failure.code)
    rows = sum(xxhash.xxh3_64_intdigest(msgspec.msgpack.encode(row)) for row in answer.rows) % (1 << 64)
    seen = len(answer.rows), rows, answer.changes, answer.last_id, failure
    return xxhash.xxh3_64_intdigest(msgspec.msgpack.encode(seen))


class StepRunner:
    """Runs the statements of one transaction in order, inside a command, a dry run or a query."""

    def __init__(
        self, db: Database, transaction: Transaction, *, reads: bool = False, level: int = RELEASE_0_4
    ) -> None:
        """Create a runner for a feature `level`. With `reads`, it runs inside queries and rejects writes."""
        self._level: Final = level
        self._db: Final = db
        self._transaction: Final = transaction
        self._reads: Final = reads
        self._savepoints = Savepoints()
        self.has_rolled_back = False
        self._pragmas = transaction.pragmas
        self._first_pages: dict[str, int] = {}
        """For each statement with a paged result, the index of the step that returned the first page."""

    def on_snapshot(self, reader: Database) -> StepRunner:
        """Return a runner that continues this read-only transaction on a snapshot connection."""
        runner = StepRunner(reader, self._transaction, reads=True, level=self._level)
        runner._savepoints, runner._first_pages = self._savepoints, self._first_pages
        return runner

    def run(self, number: int, step: Step) -> StepAnswer:
        """Run the statement with index `number`. An SQL error is returned as the result's `failure`.

        Raises:
            NotReplicable: the runner is read-only, and the statement is not allowed in a query.
        """
        if not number and self._transaction.limit_factor > 1 and not self._reads:
            self._db.raise_limits(self._transaction.limit_factor)
        # A step that first ran at a lower level keeps that level's rules.
        is_ordered = self._level >= RELEASE_0_4 and (step.digest is None or step.digest < 0)
        # Each page runs the whole statement again, so all pages need the same random values.
        ordinal = self._first_pages.get(step.sql, number) if step.skip and is_ordered else number
        # Time and random values come from the client, so that the commit reproduces the dry run.
        transaction, db = self._transaction, self._db
        time = step.time if step.time and self._level >= GUARDED_ROWS_LEVEL else transaction.time
        with db.drawing(time, transaction.id, ordinal, self._pragmas, transaction.key_mode_in(db)):
            try:
                answer = self._run(step, is_ordered)
            except (sqlite3.Error, sqlite3.Warning, ValueError, OverflowError) as error:
                if self._reads and isinstance(error, NotReplicable):
                    raise
                answer = StepAnswer(None, [], -1, 0, _failure_of(error))
        answer.digest = ordered_digest_of(answer) if is_ordered else digest_of(answer)
        if answer.more and not step.skip:
            self._first_pages[step.sql] = number
        if step.typed and answer.columns:
            answer.types = self._db.column_types(step.sql)
        return answer

    def first_changed(self, steps: Sequence[Step]) -> int | None:
        """Run statements again, and return the index of the first whose result has changed, or None."""
        for number, step in enumerate(steps):
            if self.run(number, step).digest != step.digest:
                return number
        return None

    def _run(self, step: Step, is_ordered: bool) -> StepAnswer:
        statement = self._db.classify(step.sql, level=self._level if is_ordered else RELEASE_0_4 - 1)
        if statement.savepoint is not None:
            savepoint = Savepoint(*statement.savepoint)
            self._savepoints.apply(savepoint)
            self.has_rolled_back |= savepoint.verb == "rollback"
            if not self._reads:
                self._db.savepoint(savepoint.statement)
            return StepAnswer(None, [], -1, 0)
        if statement.defers_foreign_keys:
            if not self._reads:
                self._db.defer_foreign_keys()
            return StepAnswer(None, [], -1, 0)
        if statement.verb == "pragma" and self._db.level >= RELEASE_0_3:
            name, value = statement.pragma
            if value and name in Database.TRANSACTION_PRAGMAS:
                self._pragmas = with_pragma(self._pragmas, name, value)
                return StepAnswer(None, [], -1, 0)
        if self._reads or not statement.has_returning:
            return self._execute(step, statement, pages_any_query=is_ordered)
        # With `returning`, SQLite changes all rows before it returns the first. A savepoint undoes those changes if
        # the result turns out to be too large.
        self._db.savepoint("savepoint unanswered")
        try:
            answer = self._execute(step, statement, pages_any_query=is_ordered)
        except _TooLarge:
            self._db.savepoint("rollback to unanswered")
            self._db.savepoint("release unanswered")
            raise
        self._db.savepoint("release unanswered")
        return answer

    def _execute(self, step: Step, statement: SqlStatement, *, pages_any_query: bool) -> StepAnswer:
        if step.rows is not None:
            cursor = self._db.executemany(step.sql, step.rows)
        else:
            cursor = self._db.execute(step.sql, step.parameters)
        with closing(cursor):
            columns = [name for name, *_ in cursor.description] if cursor.description else None
            rows, bytes_left = list[list[Value]](), MOST_BYTES
            for row in islice(cursor, step.skip, None):
                bytes_left -= row_bytes(row)
                if bytes_left < 0 and rows:
                    if statement.changes_rows if pages_any_query else not statement.is_select:
                        raise _TooLarge(
                            f"the answer has more than {MOST_BYTES:,} bytes: return fewer columns, or change fewer rows"
                        )
                    return StepAnswer(columns, rows, -1, 0, more=True)
                rows.append(from_sqlite(row))
            if cursor.rowcount < 0:  # not a write: `lastrowid` would come from another transaction
                return StepAnswer(columns, rows, -1, 0)
            return StepAnswer(columns, rows, cursor.rowcount, cursor.lastrowid or 0)


def parse_foreign_keys(option: bool | str) -> bool:
    """Return whether the option `foreign_keys` of a URL or a request is on. Raise `ValueError` for a wrong value."""
    value = str(option).strip().lower()
    if value not in (*OFF, "on", "1", "yes", "true"):
        raise ValueError(f"foreign_keys must be 'on' or 'off', not {option!r}")
    return value not in OFF


def with_pragma(pragmas: Sequence[str], name: str, value: str) -> tuple[str, ...]:
    """Return the pragmas that are on after `pragma name = value`."""
    return tuple(sorted({*pragmas} - {name} if value in OFF else {*pragmas, name}))


class Savepoint(NamedTuple):
    """A parsed `savepoint`, `release` or `rollback to` statement."""

    verb: str
    """`savepoint`, `release` or `rollback`."""
    name: str
    """The savepoint's name with its ASCII letters in lower case, as SQLite compares it."""

    @classmethod
    def parse(cls, sql: str) -> Self | None:
        """Parse a savepoint statement. Return None for any other statement."""
        parts = SqlStatement.of(sql).savepoint
        return None if parts is None else cls(*parts)

    @property
    def statement(self) -> str:
        """The SQL to run, with a prefix on the name so that it cannot collide with internal savepoints."""
        return f"{self.verb}{' to' * (self.verb == 'rollback')} {quoted('user ' + self.name)}"


class Savepoints:
    """The stack of a transaction's open savepoints."""

    def __init__(self) -> None:
        self.names: list[str] = []

    def releases_all(self, sql: str) -> bool:
        """Return whether a statement releases the outermost savepoint, and with it all others."""
        savepoint = Savepoint.parse(sql)
        return (
            savepoint is not None
            and savepoint.verb == "release"
            and savepoint.name in self.names[:1]
            and savepoint.name not in self.names[1:]
        )

    def apply(self, savepoint: Savepoint) -> None:
        """Update the stack for a savepoint statement.

        Raises:
            sqlite3.OperationalError: the statement names a savepoint that is not open.
        """
        verb, name = savepoint
        if verb == "savepoint":
            self.names.append(name)
        elif name not in self.names:
            raise sqlite3.OperationalError(f"no such savepoint: {name}")
        else:
            last = len(self.names) - 1 - self.names[::-1].index(name)
            del self.names[last + (verb == "rollback") :]


class _TooLarge(sqlite3.OperationalError):
    """The result of a statement that cannot be paged exceeds the size limit of a response."""


def _failure_of(error: Exception) -> Failure:
    kind = next((kind for kind in _ERRORS if isinstance(error, kind)), sqlite3.ProgrammingError)
    code, name = getattr(error, "sqlite_errorcode", None), getattr(error, "sqlite_errorname", None)
    return Failure(kind.__name__, str(error), code or 0, name or "")
