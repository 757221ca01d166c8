"""The DB-API `Cursor`, which runs statements and converts their rows as `sqlite3.Cursor` does."""

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import lru_cache
from itertools import islice, zip_longest
from operator import index
from typing import Any, Protocol, Self

import msgspec

from statemachines.sql.dbapi.parameters import Parameters, encode_parameters, plain_text
from statemachines.sql.transactions.transaction_steps import Step, StepAnswer
from statemachines.sql.values import Blob, Value

Convert = Callable[[Any], Any]

_MAX_BATCH_BYTES = 1 << 19
"""The approximate size limit of the `executemany` parameters that are sent in one request."""
_TYPE_IN_NAME = re.compile(r" ?\[.*", re.DOTALL)


class CursorConnection(Protocol):
    """The interface that a cursor needs from its connection."""

    row_factory: Callable[[Any, Any], Any] | None
    text_factory: Any
    detect_types: int
    last_id: int

    def check(self) -> None:
        """Raise `sqlite3.ProgrammingError` if the connection cannot be used."""

    def begin_implicitly(self, sql: str) -> bool:
        """Begin a transaction if `sqlite3` would before this statement."""
        ...

    def run(self, step: Step) -> StepAnswer:
        """Run one statement and return its result."""
        ...

    def run_script(self, script: str) -> None:
        """Run all statements of a script."""

    def converters(self, answer: StepAnswer) -> Sequence[Convert | None]:
        """Return the converter for each column of a result."""
        ...


class Cursor:
    """A DB-API cursor. `execute` transfers all rows of the result, so fetching sends no requests.

    Parameters and results differ from `sqlite3` in these ways:

    - Parameters may also be any `Mapping`, a sequence for named placeholders, or a non-contiguous buffer.
    - If both a parameter and the SQL are invalid, the error reports the parameter.
    - `execute` fetches all rows, so it also raises errors from later rows.
    - `fetchmany(0)` returns no rows.
    - Invalid UTF-8 text cannot be fetched with any `text_factory`. Select `cast(x as blob)` instead.
    - Outside a transaction, `executemany` batches rows, so `or rollback` also undoes the batch's earlier rows.
    - `executemany` with `returning` sets `rowcount`, but not `description`.
    - `executescript` rejects placeholders instead of binding null.
    - `total_changes` omits rows changed by triggers, foreign key actions or failed statements.
    - `total_changes` counts only the last parameter row if an `executemany` statement starts with `with`.
    - `lastrowid` may ignore the rows that a failed statement inserted.
    - `lastrowid` may become 0 after an insert into a `without rowid` table.

    Example:
        for name, age in connection.cursor().execute("select name, age from people"):
            print(name, age)
    """

    arraysize = 1

    def __init__(self, connection: CursorConnection) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory
        self.description: tuple[tuple[str, None, None, None, None, None, None], ...] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._rows: Iterator[list[Value]] = iter(())
        self._converters: Sequence[Convert | None] = ()
        self._columns: tuple[str, ...] = ()
        self._closed = False

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        """Run one statement with a sequence or a mapping of parameters."""
        sql = self._start(sql)
        connection = self.connection
        answer = connection.run(Step(sql, self._encode(sql, parameters), typed=bool(connection.detect_types)))
        self.rowcount, self.lastrowid = answer.changes, connection.last_id
        self._rows, self._converters = iter(answer.rows), connection.converters(answer)
        _floats_to_sqlite_text(answer.rows, self._converters)
        self._columns = tuple(answer.columns or ())
        if connection.detect_types & sqlite3.PARSE_COLNAMES:
            self._columns = tuple(_TYPE_IN_NAME.sub("", name) for name in self._columns)
        self.description = tuple((name, None, None, None, None, None, None) for name in self._columns) or None
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        """Run one statement for each item of `parameters`."""
        sql = self._start(sql)
        parts = _batches(self._encode(sql, row) for row in parameters)
        changes = [self.connection.run(Step(sql, rows=part)).changes for part in parts]
        self.rowcount = max(sum(changes), -1)
        return self

    def executescript(self, script: str, /) -> Self:
        """Run a script's statements one by one. As in `sqlite3`, a pending transaction is normally committed first."""
        script = _sql_text(script)
        if "\0" in script:
            raise ValueError("embedded null character")
        self._check()
        self.connection.run_script(script)
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None if there is none."""
        rows = self._fetch(1)
        return rows[0] if rows else None

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return up to `size` rows, by default `arraysize`. A negative size returns all remaining rows."""
        size = index(self.arraysize if size is None else size)
        return self._fetch(size if size >= 0 else None)

    def fetchall(self) -> list[Any]:
        """Return all remaining rows."""
        return self._fetch(None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        self._check()
        return self._make_row(next(self._rows))

    def close(self) -> None:
        """Close the cursor and discard its remaining rows."""
        self._closed = True
        self._rows = iter(())

    def setinputsizes(self, sizes: Any, /) -> None:
        """Do nothing, as the DB-API allows."""

    def setoutputsize(self, size: Any, column: Any = None, /) -> None:
        """Do nothing, as the DB-API allows."""

    def _check(self) -> None:
        if self._closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        self.connection.check()

    def _start(self, sql: str) -> str:
        """Forget the previous result, even if this statement fails. Return the statement as an exact `str`."""
        sql = _sql_text(sql)
        self._check()
        self.rowcount, self.description, self._rows = -1, None, iter(())
        if "\0" in sql:
            raise sqlite3.ProgrammingError("the query contains a null character")
        return sql

    def _encode(self, sql: str, parameters: Any) -> Parameters:
        try:
            return encode_parameters(sql, parameters)
        except Exception:
            self.connection.begin_implicitly(sql)  # `sqlite3` begins the transaction before it binds
            raise

    def _fetch(self, count: int | None) -> list[Any]:
        self._check()
        return [self._make_row(row) for row in islice(self._rows, count)]

    def _make_row(self, values: list[Value]) -> Any:
        """Apply converters and factories. `sqlite3` uses the factories that are set when the row is fetched."""
        text_factory = self.connection.text_factory
        if self._converters or text_factory is not str:
            row = tuple(
                _decode(value, convert, text_factory)
                for value, convert in zip_longest(values, self._converters)
            )
        else:
            row = tuple([value.data if type(value) is Blob else value for value in values])
        row_factory = self.row_factory
        if row_factory is None:
            return row
        is_row = isinstance(row_factory, type) and issubclass(row_factory, sqlite3.Row)
        return row_factory(_cursor_with_columns(self._columns) if is_row else self, row)


def _sql_text(sql: object) -> str:
    if not isinstance(sql, str):
        raise TypeError(f"SQL must be str, not {type(sql).__name__}")
    return plain_text(sql)


def _batches(rows: Iterable[Parameters]) -> Iterator[list[Parameters]]:
    """Split rows of parameters into parts that fit into a command. If `rows` raises, the rows before that still run."""
    part, size, encode = list[Parameters](), 0, msgspec.msgpack.Encoder().encode
    try:
        for row in rows:
            row_size = len(encode(row))
            if part and size + row_size > _MAX_BATCH_BYTES:
                yield part
                part, size = [], 0
            part.append(row)
            size += row_size
    except Exception:
        if part:
            yield part
        raise
    yield part


def _decode(value: Value, convert: Convert | None, text_factory: Any) -> Any:
    """Return a column value as `sqlite3` does. A converter takes precedence over the text factory."""
    match value:
        case None:
            return None
        case "" | Blob(b"") if convert is not None:
            return None
        case Blob(data) if convert is not None:
            return convert(data)
        case Blob(data):
            return data
        case _ if convert is not None:
            return convert(str(value).encode())
        case str() if text_factory is not str:
            return text_factory(value.encode())
        case _:
            return value


def _floats_to_sqlite_text(rows: list[list[Value]], converters: Sequence[Convert | None]) -> None:
    """Replace floats with their text, in place, in the columns that have a converter.

    `sqlite3` passes each value to a converter as text. SQLite formats floats differently from Python, and differently
    between its versions, so the local SQLite library does the formatting here too.
    """
    columns = [column for column, convert in enumerate(converters) if convert is not None]
    cells = [(row, column) for column in columns for row in rows if isinstance(row[column], float)]
    if not cells:
        return
    with closing(sqlite3.Connection(":memory:")) as database:
        for row, at in cells:
            (row[at],) = database.execute("select cast(? as text)", (row[at],)).fetchone()


@lru_cache(200)
def _cursor_with_columns(columns: tuple[str, ...]) -> sqlite3.Cursor:
    """Return a real `sqlite3` cursor with these column names, because `sqlite3.Row` accepts no other cursor."""
    names = ", ".join('null as "' + name.replace('"', '""') + '"' for name in columns)
    with closing(sqlite3.Connection(":memory:", check_same_thread=False)) as connection:
        return connection.execute(f"select {names}")
