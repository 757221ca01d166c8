"""Finds SQL statements of an `SqlMachine` that depend on an unspecified row order, and two other common SQL bugs.

`find_defect` compares two replicas, one of them with `reverse_unordered_selects`. While they run,
`observe_statements` also detects integer divisions that lose a fraction, and `lastrowid` after an insert that added
no row.
"""

import re
import sqlite3
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from types import FrameType
from typing import Any, Final, NamedTuple, get_args

import msgspec

from raftlog.checks.detectors.tracing import is_user_code
from raftlog.checks.formatting import call_text, short_repr
from raftlog.checks.replay import outcome_of, stepped_factory, users_machine
from raftlog.core.entry import Entry
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.sql.machine import SqlMachine

_SELECT: Final = re.compile(r"\s*(select|with)\b", re.IGNORECASE)
_LIMITED: Final = re.compile(r"\bselect\b.*\blimit\b", re.IGNORECASE | re.DOTALL)
_ORDERED: Final = re.compile(r"\border\s+by\b", re.IGNORECASE)
_INSERT: Final = re.compile(r"(insert|replace)\b(?!.*\breturning\b)", re.IGNORECASE)
_FROM: Final = re.compile(r"\bfrom\b", re.IGNORECASE)


class Statement(NamedTuple):
    """An SQL statement that a user's method has executed."""

    place: str
    sql: str
    is_unordered: bool = False
    """Whether the statement selects rows without `order by`."""
    mistake: str = ""
    """A description of the statement's bug, to end a message with; "" if it has none."""


class _CallEffects(NamedTuple):
    """The result, resulting rows and statements of one command or query."""

    text: str
    answer: object
    """The result, with its lists sorted."""
    rows: Counter[tuple[str, Any]]
    statements: list[Statement]


def find_defect(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    *,
    queries: Sequence[bytes] = (),
    probes: Collection[bytes] = (),
) -> str:
    """Describe the first command or query that depends on row order or has another SQL bug, or return "".

    One of two replicas scans rows in reverse wherever a statement has no `order by`, as another SQLite version
    might.
    """
    if not isinstance(make(), SqlMachine):
        return ""
    replays = (_effects(make, log, queries, probes, is_reversed=is_reversed) for is_reversed in (False, True))
    for forward, backward in zip(*replays, strict=False):
        for statement in forward.statements:
            if statement.mistake:
                return f"{forward.text}: {statement.place} {statement.mistake}: {statement.sql!r}"
        if (forward.answer, forward.rows) != (backward.answer, backward.rows):
            unordered = [statement for statement in forward.statements if statement.is_unordered]
            if not unordered:
                return ""
            select = min(unordered, key=lambda statement: "limit" not in statement.sql.lower())
            return (
                f"{forward.text} depends on the order in which SQLite finds rows: {select.place} selects without"
                f" `order by`: {select.sql!r}. Another index or SQLite version may change it: add an order that is"
                " unique, such as `order by id`"
            )
    return ""


def _effects(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    queries: Sequence[bytes],
    probes: Collection[bytes],
    *,
    is_reversed: bool,
) -> Iterator[_CallEffects]:
    """Yield the effects of each command in the log, and then of each query."""
    pending_effects: list[_CallEffects] = []
    statements: list[Statement] = []

    def make_observed() -> StateMachine:
        machine = make()
        assert isinstance(machine, SqlMachine)
        machine.db.execute_internal(f"pragma reverse_unordered_selects = {int(is_reversed)}")
        observe_statements(machine, statements)
        return machine

    def around(machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]) -> Result:
        statements.clear()
        record_result_type(machine, body)
        result, error = outcome_of(run)
        pending_effects.append(
            _CallEffects(
                call_text(machine, body),
                _comparable_result(machine, body, result),
                rows_of(machine),
                [*statements],
            )
        )
        if error is not None:
            raise error
        return result

    replica = Applier(stepped_factory(make_observed, around, probes), checks_code=False)
    for entry in log:
        replica.apply(entry)
        yield from pending_effects
        pending_effects.clear()
    machine = users_machine(replica)
    for query in queries:
        statements.clear()
        record_result_type(machine, query)
        answer = _comparable_result(machine, query, replica.query(query))
        yield _CallEffects(call_text(machine, query), answer, Counter(), [*statements])


def _comparable_result(machine: Any, body: bytes, result: Result) -> object:
    method = machine.method_in(body)
    if method is None or result.kind is not Kind.OK:
        return result.kind
    with suppress(ValueError):  # the audit reports a result that does not match its annotation
        return _without_order(method.call.decode_result(result.body))
    return None


def _without_order(value: object) -> object:
    """Return a result with its lists sorted. Returning rows unordered is harmless: all nodes use the same order."""
    return _sorted_lists(msgspec.to_builtins(value, enc_hook=short_repr))


def _sorted_lists(value: object) -> object:
    if isinstance(value, list | tuple):
        return sorted((_sorted_lists(item) for item in value), key=repr)
    if isinstance(value, dict):
        return {key: _sorted_lists(item) for key, item in value.items()}
    return value


def record_result_type(machine: Any, body: bytes) -> None:
    """Record whether the method that the call `body` invokes is annotated to return floats and no integers."""
    method = machine.method_in(body)
    leaves = set(_leaves(method.call.result_type)) if method else set()
    machine.db.promises_float = float in leaves and int not in leaves


def observe_statements(machine: SqlMachine, statements: list[Statement]) -> None:
    """Patch the database so that each statement of the user's methods is appended to `statements`."""
    database: Any = machine.db
    execute = database.execute

    def observed(sql: str, parameters: Any = (), /) -> Any:
        if not (place := _users_place(sys._getframe(1))):
            return execute(sql, parameters)
        selects, lost_fraction = _SELECT.match(sql), ""
        if "/" in sql and (database.promises_float or not selects):
            lost_fraction = (_lost_fraction if selects else _lost_in_table)(machine, execute, sql, parameters)
        text = " ".join(sql.split())
        is_unordered = not _ORDERED.search(sql) and bool(selects or _LIMITED.search(sql))
        statements.append(
            Statement(
                place,
                text,
                is_unordered,
                lost_fraction
                and f"divides integers, which SQL rounds down: {lost_fraction}; write 1.0 * a / b",
            )
        )
        cursor = execute(sql, parameters)
        return (
            _EmptyInsertCursor(cursor, text, statements)
            if _INSERT.match(text) and not cursor.rowcount
            else cursor
        )

    database.promises_float = False
    database.execute = observed


class _EmptyInsertCursor:
    """A proxy for the cursor of an insert that added no row. It reports any use of the stale `lastrowid`."""

    def __init__(self, cursor: sqlite3.Cursor, sql: str, statements: list[Statement]) -> None:
        self._cursor, self._sql, self._statements = cursor, sql, statements

    def __getattr__(self, name: str) -> Any:
        if name == "lastrowid" and (place := _users_place(sys._getframe(1))):
            text = "uses the lastrowid of an insert that added no row: it is from an earlier insert; select the id"
            self._statements.append(Statement(place, self._sql, mistake=text))
        return getattr(self._cursor, name)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._cursor)


def _users_place(frame: FrameType | None) -> str:
    """Format the innermost frame of user code, as in `Shop.order (shop.py, line 17)`. Return "" if there is none."""
    while frame is not None and not is_user_code(frame):
        frame = frame.f_back
    if frame is None:
        return ""
    return (
        f"{frame.f_code.co_qualname} ({frame.f_code.co_filename.rpartition('/')[2]}, line {frame.f_lineno})"
    )


def _lost_fraction(machine: SqlMachine, execute: Callable[..., Any], sql: str, parameters: Any) -> str:
    """Return a text such as `4, not 4.5` if a selected column loses a fraction by integer division, otherwise ""."""
    from_clause = _FROM.search(sql)
    split_at = from_clause.start() if from_clause else len(sql)
    columns, rest = sql[:split_at], sql[split_at:]
    if "/" not in columns:
        return ""
    with suppress(sqlite3.Error):
        exact = execute(columns.replace("/", "* 1.0 /") + rest, parameters).fetchone() or ()
        actual = execute(sql, parameters).fetchone() or ()
        for value, exact_value in zip(actual, exact, strict=True):
            if isinstance(value, int) and isinstance(exact_value, float) and value != exact_value:
                return f"{value}, not {exact_value:.4g}"
    return ""


def _lost_in_table(machine: SqlMachine, execute: Callable[..., Any], sql: str, parameters: Any) -> str:
    """Detect an integer division that truncates a value written to a REAL column.

    Return a text such as `4, not 4.5`, or "" if nothing is truncated.
    """
    # Run the statement as written and with floating-point division, rolling back each time, and compare the rows.
    rows_after: list[Counter[tuple[str, Any]]] = []
    for variant in (sql, sql.replace("/", "* 1.0 /")):
        machine.db.execute_internal("savepoint division")
        with suppress(sqlite3.Error):
            execute(variant, parameters).fetchall()
            rows_after.append(rows_of(machine))
        machine.db.execute_internal("rollback to division")
        machine.db.execute_internal("release division")
    if len(rows_after) < 2:
        return ""
    actual, exact = (sorted((rows_after[at] - rows_after[1 - at]).elements(), key=repr) for at in (0, 1))
    for (_, row), (_, exact_row) in zip(actual, exact, strict=False):
        for value, exact_value in zip(row, exact_row, strict=False):
            if (
                isinstance(value, float)
                and isinstance(exact_value, float)
                and value == int(exact_value) != exact_value
            ):
                return f"{value:g}, not {exact_value:.4g}"
    return ""


def rows_of(machine: Any) -> Counter[tuple[str, Any]]:
    """Return the rows of all tables, as a multiset of (table, row)."""
    names = machine.db.execute_internal(
        "select name from sqlite_schema where type = 'table' order by name"
    ).fetchall()
    return Counter(
        (name, row)
        for (name,) in names
        for row in machine.db.execute_internal(f'select * from "{name}"').fetchall()
    )


def _leaves(hint: Any) -> Iterator[Any]:
    """Yield the innermost types of an annotation."""
    arguments = get_args(hint)
    for argument in arguments:
        yield from _leaves(argument)
    if not arguments:
        yield hint
