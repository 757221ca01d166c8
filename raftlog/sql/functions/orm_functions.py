"""The SQL functions that Django and SQLAlchemy expect on an SQLite connection, in deterministic versions.

`OrmFunctions` registers them from feature level 5 on, and those of Django 6 from level 7 on. This module implements the
text and math functions and the aggregates. The others are in `datetime_functions`, `program_functions` and `regexp`.
"""

import hashlib
import math
import operator
import sqlite3
import statistics
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any
from uuid import UUID

from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3
from raftlog.sql.authorizer import StatementRules
from raftlog.sql.errors import NoValue
from raftlog.sql.functions.datetime_functions import DATETIME_FUNCTIONS
from raftlog.sql.functions.program_functions import Percentile, date_part, date_trunc, like_to_glob
from raftlog.sql.functions.regexp import regular_expression


class OrmFunctions:
    """The ORM functions registered on one connection."""

    def __init__(self, connection: sqlite3.Connection, rules: StatementRules) -> None:
        """Register nothing yet. `rules` supplies the command's context and receives the reason for a failed call."""
        self._connection = connection
        self._rules = rules
        self._has_django_5 = self._has_django_6 = self._has_program_functions = False

    def set_level(self, level: int) -> None:
        """Register the SQL functions that a feature level has, and remove the functions of higher levels."""
        self._set_django_5(level >= RELEASE_0_2)
        self._set_django_6(level >= RELEASE_0_3)
        self._set_program_functions(level >= RELEASE_0_3)

    def _set_program_functions(self, present: bool) -> None:
        if present == self._has_program_functions:
            return
        self._has_program_functions = present
        functions: dict[tuple[str, int], Callable[..., Any]] = {
            ("date_part", 2): date_part,
            ("date_trunc", 2): date_trunc,
            ("raftlog_glob", 1): like_to_glob,
            ("raftlog_glob", 2): like_to_glob,
        }
        aggregates: dict[tuple[str, int], Callable[[], Any]] = (
            {} if "percentile" in _builtin_function_names() else {("percentile", 2): Percentile}
        )
        if not present:
            for name, arguments in [*functions, *aggregates, ("uuid4", 0)]:
                self._connection.create_window_function(name, arguments, None)  # it removes any kind
            return
        for key, function in functions.items():
            self._connection.create_function(*key, partial(self._call, key[0], function), deterministic=True)
        for key, aggregate in aggregates.items():
            self._connection.create_aggregate(*key, aggregate)
        self._connection.create_function("uuid4", 0, lambda: str(UUID(self._uuid4())))  # Airflow's

    def _set_django_6(self, present: bool) -> None:
        if present == self._has_django_6:
            return
        self._has_django_6 = present
        for name, function in ("uuidv4", self._uuid4), ("uuidv7", self._uuid7):
            if present:
                self._connection.create_function(name, 0, function)
            else:
                self._connection.create_window_function(name, 0, None)  # it removes any kind
        for name, aggregate in _DJANGO_6_AGGREGATES.items():
            if present:
                self._connection.create_aggregate(name, 1, aggregate)
            else:
                self._connection.create_window_function(name, 1, None)

    def _set_django_5(self, present: bool) -> None:
        if present == self._has_django_5:
            return
        self._has_django_5 = present
        functions: dict[tuple[str, int], Callable[..., Any]] = {
            **{key: _propagate_null(call) for key, call in _SCALAR_FUNCTIONS.items()},
            **{
                key: _null_for_errors(call)
                for key, call in _MATH_FUNCTIONS.items()
                if key[0] not in _builtin_function_names()
            },
            **DATETIME_FUNCTIONS,
            ("regexp", 2): _propagate_null(self._regexp),
        }
        if not present:
            for name, arguments in [*functions, ("rand", 0), *((name, 1) for name in _AGGREGATES)]:
                self._connection.create_window_function(name, arguments, None)  # it removes any kind
            return
        for (name, arguments), function in functions.items():
            call = partial(self._call, name, function)
            self._connection.create_function(name, arguments, call, deterministic=True)
        self._connection.create_function("rand", 0, self._rand)
        for name, kind in _AGGREGATES.items():
            self._connection.create_aggregate(name, 1, kind)

    def _call(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call an SQL function, and record a fixed error message: Python's own messages vary between versions."""
        try:
            return function(*arguments)
        except Exception as error:
            reason = str(error) if isinstance(error, NoValue) else "no value for these arguments"
            self._rules.rejection = f"{name}(): {reason}"
            raise

    def _regexp(self, pattern: str, text: Any) -> bool:
        expression, text = regular_expression(pattern), str(text)
        self._rules.charge_steps(len(text) * expression.cost)
        return expression.search(text)

    def _rand(self) -> float:
        return self._rules.context.random.random()

    def _uuid4(self) -> str:
        random = self._rules.context.random
        return self._uuid(4, random.getrandbits(48), random.getrandbits(12))

    def _uuid7(self) -> str:
        """Return a UUIDv7 from the log time, with the sub-millisecond fraction after the version (RFC 9562, 6.2)."""
        milliseconds, microseconds = divmod(self._rules.now(), 1000)
        return self._uuid(7, milliseconds % (1 << 48), microseconds * 4096 // 1000)

    def _uuid(self, version: int, first: int, second: int) -> str:
        """Return 32 hex digits: 48 bits, the version, 12 bits, the variant, and 62 random bits."""
        return (
            f"{first:012x}{version:x}{second:03x}{1 << 63 | self._rules.context.random.getrandbits(62):016x}"
        )


@cache
def _builtin_function_names() -> frozenset[str]:
    """Return the names of the functions built into this SQLite library."""
    connection = sqlite3.Connection(":memory:")
    names = frozenset(name for (name,) in connection.execute("select name from pragma_function_list"))
    connection.close()
    return names


def _propagate_null(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments: None if None in arguments else function(*arguments)


def _null_for_errors(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any) -> Any:
        try:
            return function(*arguments)
        except TypeError, ValueError, ArithmeticError:
            return None

    return call


# -- text and math functions

_MAX_TEXT_LENGTH = 1 << 24
"""Max length of a padded or repeated string, in characters."""
_HASHES = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")


def _hash(algorithm: str, text: str) -> str:
    return hashlib.new(algorithm, text.encode(), usedforsecurity=False).hexdigest()


def _fill(length: int, text: str) -> str:
    """Return `text` repeated and cut to `length` characters."""
    if length > _MAX_TEXT_LENGTH:
        raise NoValue(f"a text has {_MAX_TEXT_LENGTH} characters at most")
    return (text * (length // len(text) + 1))[: max(length, 0)] if text else ""


def _lpad(text: str, length: int, fill: str) -> str:
    return _fill(length - len(text), fill) + text[: max(length, 0)]


def _rpad(text: str, length: int, fill: str) -> str:
    return text[: max(length, 0)] + _fill(length - len(text), fill)


_SCALAR_FUNCTIONS: dict[tuple[str, int], Callable[..., Any]] = {
    **{(name, 1): partial(_hash, name) for name in _HASHES},
    ("bitxor", 2): lambda left, right: left ^ right,
    ("cot", 1): lambda x: 1 / math.tan(x),
    ("lpad", 3): _lpad,
    ("rpad", 3): _rpad,
    ("repeat", 2): lambda text, count: _fill(len(text) * count, text),
    ("reverse", 1): lambda text: text[::-1],
}
"""Scalar functions that return NULL if any argument is NULL."""
_MATH_FUNCTIONS: dict[tuple[str, int], Callable[..., Any]] = {
    **{
        (name, 1): getattr(math, name)
        for name in ("acos", "asin", "atan", "cos", "exp", "sin", "sqrt", "tan")
    },
    **{(name, 1): getattr(math, name) for name in ("degrees", "radians")},
    ("atan2", 2): math.atan2,
    ("ceiling", 1): lambda x: type(x)(math.ceil(x)),
    ("floor", 1): lambda x: type(x)(math.floor(x)),
    ("ln", 1): math.log,
    ("log", 2): lambda base, x: math.log(x, base),
    ("mod", 2): math.fmod,
    ("pi", 0): lambda: math.pi,
    ("power", 2): math.pow,
    ("sign", 1): lambda x: (x > 0) - (x < 0),
}
"""Fallbacks for SQLite builds without math functions. They return NULL wherever the built-in ones do."""


# -- aggregates


class _Statistic:
    """An aggregate for the variance or standard deviation of non-NULL values. Too few values give NULL."""

    function: Callable[[Sequence[Any]], Any]
    min_values = 1

    def __init__(self) -> None:
        self._values: list[Any] = []

    def step(self, value: Any) -> None:
        """Add a row."""
        if value is not None:
            self._values.append(value)

    def finalize(self) -> Any:
        """Return the result."""
        return type(self).function(self._values) if len(self._values) >= self.min_values else None


def _statistic(function: Callable[[Sequence[Any]], Any], min_values: int) -> type[_Statistic]:
    return type("Spread", (_Statistic,), {"function": staticmethod(function), "min_values": min_values})


_AGGREGATES = {
    "stddev_pop": _statistic(statistics.pstdev, 1),
    "stddev_samp": _statistic(statistics.stdev, 2),
    "var_pop": _statistic(statistics.pvariance, 1),
    "var_samp": _statistic(statistics.variance, 2),
}


class _AnyValue:
    """The `any_value` aggregate: the value of the first row even if it is NULL, as in Django."""

    def __init__(self) -> None:
        self._first: list[Any] = []

    def step(self, value: Any) -> None:
        """Add a row."""
        self._first = self._first or [value]

    def finalize(self) -> Any:
        """Return the result."""
        return self._first[0] if self._first else None


class _BitwiseAggregate:
    """A bitwise aggregate over non-NULL values. As in Django, a type error makes the result NULL."""

    def __init__(self, combine: Callable[[Any, Any], Any]) -> None:
        self._combine = combine
        self._result: Any = None
        self._has_failed = False

    def step(self, value: Any) -> None:
        """Add a row."""
        if value is None:
            return
        try:
            self._result = value if self._result is None else self._combine(self._result, value)
        except TypeError:
            self._has_failed = True

    def finalize(self) -> Any:
        """Return the result."""
        return None if self._has_failed else self._result


_DJANGO_6_AGGREGATES: dict[str, Callable[[], Any]] = {
    "any_value": _AnyValue,
    "bit_and": partial(_BitwiseAggregate, operator.and_),
    "bit_or": partial(_BitwiseAggregate, operator.or_),
    "bit_xor": partial(_BitwiseAggregate, operator.xor),
}
