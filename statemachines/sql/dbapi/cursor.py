"""`Cursor`: runs statements and gives their rows, as that of Python's `sqlite3`."""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import lru_cache
from typing import Any, Protocol, Self

import msgspec

from statemachines.sql.dbapi.parameters import Parameters, encode_parameters
from statemachines.sql.steps import Step, StepAnswer
from statemachines.sql.values import Blob

Convert = Callable[[Any], Any]

_MANY_BYTES = 1 << 19
"""About how much of `executemany` goes into one step."""


class Owner(Protocol):
    """The connection, which runs the statements."""

    row_factory: Callable[[Any, Any], Any] | None
    text_factory: Any
    detect_types: int
    last_id: int

    def check(self) -> None:
        """Raise if it was closed."""

    def run(self, step: Step) -> StepAnswer:
        """Run a statement."""
        ...

    def run_script(self, script: str) -> None:
        """Run all statements of a script."""

    def converters(self, answer: StepAnswer) -> Sequence[Convert | None]:
        """What converts the values of each column."""
        ...


class Cursor:
    """The rows of one statement at a time; all of them are here once it has run."""

    arraysize = 1

    def __init__(self, connection: Owner) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory
        self.description: tuple[tuple[str, None, None, None, None, None, None], ...] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._rows: Iterator[Any] = iter(())
        self._closed = False

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        """See `sqlite3.Cursor.execute`."""
        self._check()
        step = Step(sql, encode_parameters(parameters), typed=bool(self.connection.detect_types))
        self._take(self.connection.run(step), sql)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        """See `sqlite3.Cursor.executemany`."""
        self._check()
        rows = [encode_parameters(each) for each in parameters]
        self.rowcount, self.description, self._rows = 0, None, iter(())
        for part in _divided(rows):
            self.rowcount += self.connection.run(Step(sql, rows=part)).changes
        return self

    def executescript(self, script: str, /) -> Self:
        """See `sqlite3.Cursor.executescript`: commits first, then runs the statements one by one."""
        self._check()
        self.connection.run_script(script)
        return self

    def fetchone(self) -> Any:
        """The next row; None: there is none."""
        self._check()
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """The next rows."""
        self._check()
        return [
            row for _, row in zip(range(self.arraysize if size is None else size), self._rows, strict=False)
        ]

    def fetchall(self) -> list[Any]:
        """All further rows."""
        self._check()
        return list(self._rows)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        self._check()
        return next(self._rows)

    def close(self) -> None:
        """It cannot be used any more."""
        self._closed = True
        self._rows = iter(())

    def setinputsizes(self, sizes: Any, /) -> None:
        """Does nothing, as the DB-API allows."""

    def setoutputsize(self, size: Any, column: Any = None, /) -> None:
        """Does nothing, as the DB-API allows."""

    def _check(self) -> None:
        if self._closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        self.connection.check()

    def _take(self, answer: StepAnswer, sql: str) -> None:
        self.rowcount = answer.changes
        if sql:
            self.lastrowid = self.connection.last_id
        columns = answer.columns
        self.description = (
            None if columns is None else tuple((name, None, None, None, None, None, None) for name in columns)
        )
        rows = _decoded(answer, self.connection.text_factory, self.connection.converters(answer))
        if columns and self.row_factory is not None:
            make = self.row_factory
            source = _described(tuple(columns)) if make is sqlite3.Row else self
            rows = [make(source, row) for row in rows]
        self._rows = iter(rows)


def _divided(rows: list[Parameters]) -> Iterator[list[Parameters]]:
    """Rows of parameters in parts that fit into a command."""
    part, size = list[Parameters](), 0
    for row in rows:
        row_size = len(msgspec.msgpack.encode(row))
        if part and size + row_size > _MANY_BYTES:
            yield part
            part, size = [], 0
        part.append(row)
        size += row_size
    yield part


def _decoded(answer: StepAnswer, text: Any, converters: Sequence[Convert | None]) -> list[Any]:
    rows = list[Any]()
    for row in answer.rows:
        values: list[Any] = [value.data if type(value) is Blob else value for value in row]
        for at, convert in enumerate(converters):
            if convert is not None and values[at] is not None:
                value = values[at]
                values[at] = convert(value if isinstance(value, bytes) else str(value).encode())
        if text is not str:
            values = [text(value.encode()) if isinstance(value, str) else value for value in values]
        rows.append(tuple(values))
    return rows


@lru_cache(200)
def _described(columns: tuple[str, ...]) -> sqlite3.Cursor:
    """`sqlite3.Row` takes the names of columns from a cursor of its own kind."""
    names = ", ".join('null as "' + name.replace('"', '""') + '"' for name in columns)
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as connection:
        return connection.execute(f"select {names}")
