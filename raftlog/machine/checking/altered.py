"""Gives a machine's module another value than it read from outside at its import, as another node might have read.

The process that replays a log for `OtherProcess` does so in a fork of itself.
"""

import copy
import datetime as dt
import inspect
import sys
from argparse import Namespace
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import FunctionType, SimpleNamespace
from typing import Any, Final

import msgspec

from raftlog.machine.checking.imported import ImportedValue

VARIANTS: Final = 2
"""Other values to try: smaller and larger ones."""
_DEPTH = 4


def alter(imported: ImportedValue, variant: int) -> str:
    """Replace the value wherever the user's modules have it; returns both as text, or "" if there is no other value."""
    owner: Any = sys.modules[imported.module]
    *classes, name = imported.path.split(".")
    for each in classes:
        owner = getattr(owner, each, None)
    if isinstance(function := getattr(owner, "function", owner), FunctionType):
        return _alter_default(function, name, variant)
    if (value := vars(owner).get(name, _MISSING) if owner is not None else _MISSING) is _MISSING:
        return ""
    other = other_value(value, variant)
    if other is _MISSING or other == value:
        return ""
    for module in () if classes else list(sys.modules.values()):  # `from settings import LIMIT`
        if vars(module).get(name, _MISSING) is value:
            setattr(module, name, other)
    setattr(owner, name, other)
    return f"{_short(other)} instead of {_short(value)}"


def _alter_default(function: FunctionType, name: str, variant: int) -> str:
    parameter = inspect.signature(function).parameters[name]
    other = other_value(parameter.default, variant)
    if other is _MISSING or other == parameter.default:
        return ""
    if parameter.kind is parameter.KEYWORD_ONLY:
        function.__kwdefaults__ = {**(function.__kwdefaults__ or {}), name: other}
    else:
        names = function.__code__.co_varnames[: function.__code__.co_argcount]
        defaults = list(function.__defaults__ or ())
        defaults[names.index(name) - len(names)] = other
        function.__defaults__ = tuple(defaults)
    return f"{_short(other)} instead of {_short(parameter.default)}"


_MISSING: Final = object()


def other_value(value: Any, variant: int, depth: int = _DEPTH) -> Any:
    """A value of the same type that another node could have; `_MISSING` if this one can't be altered."""
    match value:
        case bool():
            return not value
        case Enum():
            return next((each for each in type(value) if each is not value), _MISSING)
        case int() | float() | Decimal():
            return type(value)(value * 10 + 7 if variant else 0)
        case None:
            return "1"
        case str():
            if value.isdigit():
                return str(other_value(int(value), variant))
            return f"other {value}" if variant else ""
        case PurePath():
            return value.parent / "other" / value.name if variant else value / "other"
        case dt.datetime() | dt.date():
            return value + dt.timedelta(days=400 if variant else -400)
        case dt.tzinfo():
            return dt.timezone(dt.timedelta(hours=13 if variant else -11))
        case dict() if depth:
            return _each(value, {key: other_value(each, variant, depth - 1) for key, each in value.items()})
        case list() | tuple() if depth and type(value) in (list, tuple):
            return type(value)(
                each if other is _MISSING else other
                for each, other in ((each, other_value(each, variant, depth - 1)) for each in value)
            )
        case msgspec.Struct() | SimpleNamespace() | Namespace() if depth:
            return _altered_object(value, variant, depth)
        case _ if depth and hasattr(value, "__dataclass_fields__") and not isinstance(value, type):
            return _altered_object(value, variant, depth)
        case _:
            return _MISSING


def _each(before: dict[Any, Any], after: dict[Any, Any]) -> dict[Any, Any]:
    return {key: before[key] if each is _MISSING else each for key, each in after.items()}


def _altered_object(value: Any, variant: int, depth: int) -> Any:
    other = copy.copy(value)
    names = getattr(value, "__struct_fields__", None) or vars(value)
    for name in list(names):
        if (changed := other_value(getattr(value, name), variant, depth - 1)) is not _MISSING:
            if isinstance(value, msgspec.Struct):
                other = msgspec.structs.replace(other, **{name: changed})
            else:
                object.__setattr__(other, name, changed)
    return other


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}..."
