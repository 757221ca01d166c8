"""Converts statement parameters to message values, with the binding rules and adapters of `sqlite3`."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sized
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from sqlite3 import PrepareProtocol, adapters
from typing import Any

from raftlog.extend import SqlStatement
from statemachines.sql.values import Blob, Value

Parameters = list[Value] | dict[str, Value]

_PLAIN = frozenset((type(None), int, float, str, bytes))
_PROXIED: tuple[Any, ...] = (int, float, str, bytes)
_SMALLEST, _LARGEST = -(1 << 63), (1 << 63) - 1


def encode_parameters(sql: str, parameters: Any) -> Parameters:
    """Convert the parameters of one execution of a statement.

    Raises:
        sqlite3.ProgrammingError: a value has an unsupported type and no adapter.
        OverflowError: an integer has more than 64 bits.
        UnicodeEncodeError: a string contains a lone surrogate.
    """
    # Lists and tuples skip the checks against abstract classes, which cost more than converting a short row.
    if type(parameters) is not tuple and type(parameters) is not list:
        if isinstance(parameters, Mapping):
            named = _named_values(sql, parameters)
            return {name: _encode([value], number)[0] for number, name, value in named}
        if not hasattr(type(parameters), "__getitem__"):
            raise sqlite3.ProgrammingError("parameters are of unsupported type")
        parameters = islice(iter(parameters), len(parameters) if isinstance(parameters, Sized) else None)
    return _encode(parameters, 1)


def plain_text(text: str) -> str:
    """Return the characters of a string as an exact `str`. Raises `UnicodeEncodeError` for a lone surrogate."""
    # `str(text)` would call the subclass, and an enum would return its member's name.
    text = str.__str__(text)
    if not text.isascii():
        text.encode()
    return text


def _named_values(sql: str, parameters: Mapping[Any, Any]) -> Iterator[tuple[int, str, Any]]:
    """Look up only the names in the statement: other keys may hold anything, and `__missing__` may supply values."""
    for number, name in enumerate(_placeholder_names(sql), 1):
        try:
            yield number, name, parameters[name]
        except LookupError:
            # A key such as 1 matches `:1`. If no key matches, the node reports the missing value.
            yield from ((number, name, value) for key, value in parameters.items() if str(key) == name)


@lru_cache(2000)
def _placeholder_names(sql: str) -> tuple[str, ...]:
    placeholders = (token[0] for token in SqlStatement(sql).tokens() if token.lastgroup == "parameter")
    return tuple(placeholder[1:] for placeholder in dict.fromkeys(placeholders) if placeholder != "?")


def _encode(values: Iterable[Any], first: int) -> list[Value]:
    """Convert consecutive parameters, the first of which has the number `first`."""
    encoded: list[Value] = []
    for value in values:
        kind = type(value)
        if kind not in _PLAIN or (kind, PrepareProtocol) in adapters:
            value = _as_plain(value, first + len(encoded))
            kind = type(value)
        if kind is str:
            if not value.isascii():
                value.encode()  # raises for a lone surrogate
        elif kind is int and not _SMALLEST <= value <= _LARGEST:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
        encoded.append(Blob(value) if kind is bytes else value)
    return encoded


def _as_plain(value: Any, number: int) -> Any:
    """Adapt a value, and return the result as an instance of one of the `_PLAIN` types."""
    value = sqlite3.adapt(value, PrepareProtocol, value)
    kind = type(value)
    if kind in _PLAIN:
        return value
    # Subclasses are bound by their content, whatever their `__int__`, `__float__` or `__str__` returns.
    if issubclass(kind, str):
        return str.__str__(value)
    if issubclass(kind, int):
        return int.__int__(value)
    if issubclass(kind, float):
        return float.__float__(value)
    with suppress(TypeError):
        return memoryview(value).tobytes()
    for base in _PROXIED:
        if isinstance(value, base):  # a lazy proxy that reports the class of its target
            return _as_plain(base(value), number)
    raise sqlite3.ProgrammingError(
        f"Error binding parameter {number}: type {kind.__name__!r} is not supported"
    )
