"""What a command uses of its author's code beside its own body: constants, functions and methods, by name.

`declared` takes it down for both versions of a class: a changed fee is the cause of another answer.
"""

import datetime as dt
import inspect
import linecache
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

import msgspec
import xxhash

_NOT_THE_USERS: Final = sys.stdlib_module_names | {"raftlog"}
_CONSTANTS: Final = (int, float, str, bytes, Decimal, dt.date, dt.timedelta, tuple, list, dict)
_LONGEST: Final = 80
"""Characters of a constant."""


class Used(msgspec.Struct, frozen=True):
    """A constant or a function."""

    text: str
    """The value of a constant, or the place of a function."""
    code: int = 0
    """The fingerprint of a function."""


def used_by(machine: type, function: Any) -> dict[str, Used]:
    """The constants and functions that a function names, and those that these functions name."""
    found: dict[str, Used] = {}
    rest = [function]
    while rest:
        function = rest.pop()
        for name, value in _named(machine, function):
            if name in found:
                continue
            if isinstance(value, FunctionType):
                found[name] = Used(place_of(value.__code__), code_fingerprint(value.__code__))
                rest.append(value)
            else:
                text = repr(value)
                found[name] = Used(text if len(text) <= _LONGEST else f"{text[:_LONGEST]}...")
    return found


def _named(machine: type, function: FunctionType) -> Iterator[tuple[str, Any]]:
    """The user's constants and functions that a function names: attributes of the class, and globals."""
    for name in _names(function.__code__):
        value = inspect.getattr_static(machine, name, function.__globals__.get(name))
        value = (
            getattr(value, "fget", None) or getattr(value, "func", None) or getattr(value, "__func__", value)
        )
        if isinstance(value, _CONSTANTS) or (
            isinstance(value, FunctionType) and str(value.__module__).partition(".")[0] not in _NOT_THE_USERS
        ):
            yield name, value


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)


def code_fingerprint(code: CodeType) -> int:
    """The same for equal code in another place of the file."""
    digest = xxhash.xxh3_64(code.co_code)
    for constant in code.co_consts:
        inner = code_fingerprint(constant) if isinstance(constant, CodeType) else constant
        digest.update(repr(inner).encode(errors="surrogatepass"))
    digest.update(repr(code.co_names).encode())
    return digest.intdigest()


def lines_of(code: CodeType) -> dict[int, int]:
    """By number, a fingerprint of each line of a function's body that has code; none without its source."""
    numbers = sorted({line for _, _, line in code.co_lines() if line and line > code.co_firstlineno})
    texts = ((number, linecache.getline(code.co_filename, number).strip()) for number in numbers)
    return {number: xxhash.xxh32_intdigest(text.encode(errors="replace")) for number, text in texts if text}


def place_of(code: CodeType) -> str:
    """`shop.py:21`."""
    return f"{Path(code.co_filename).name}:{code.co_firstlineno}"
