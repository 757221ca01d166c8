"""Formats calls as Python source, so that users can paste them into a test."""

import dataclasses
import datetime as dt
from decimal import Decimal
from enum import Enum
from itertools import groupby
from typing import Any
from uuid import UUID

import msgspec

from raftlog.checks.command_log import CommandLog
from raftlog.checks.generate.calls import decode_call
from raftlog.machine.method import Call
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.models import is_model, is_pydantic_dataclass
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.serialization import USER_ERRORS, map_deep


def check_source(machine: type[Machine], log: CommandLog, options: str = "") -> str:
    """Return the source of a `check_machine` call with these commands. `options` is appended to the arguments."""
    times = f", times={list(log.times)}" if log.times else ""
    return f"check_machine({machine.__name__}, {list_source(machine, log)}{times}{options})"


def list_source(machine: type[Machine], log: CommandLog) -> str:
    """Return the source of a list of the log's commands, one per line, with long repeats collapsed."""
    groups = ((call_source(machine, body), len(list(repeats))) for body, repeats in groupby(log.commands))
    calls = "".join(
        f"    {call},\n" * count if count < 3 else f"    *[{call}] * {count},\n" for call, count in groups
    )
    return f"[\n{calls}]"


def call_source(machine: type[Machine], body: bytes) -> str:
    """Return the source of an encoded call, such as `encode_call(Shop.order, "tea")`."""
    if machine.method_in(body) is None:
        return repr(body)
    method, values = decode_call(machine, body)
    if method.call.has_rules and _would_be_converted(method.call, body):
        return repr(body)
    return f"encode_call({', '.join([f'{machine.__name__}.{method.name}', *map(value_source, values)])})"


def _would_be_converted(call: Call, body: bytes) -> bool:
    """Return whether the source of a call's arguments would be converted again, and so make another call."""

    def rebuilt(value: Any) -> Any:
        return dataclasses.replace(value) if is_pydantic_dataclass(type(value)) else value

    values = msgspec.structs.astuple(call.decode_any_name(body))
    try:
        return call.encode_decoded(*values) != call.encode_validated(*map_deep(values, rebuilt))
    except USER_ERRORS:
        return True


def value_source(value: Any) -> str:
    """Return the source of a value. Classes are named without their module."""
    match value:
        case Enum():
            return f"{type(value).__name__}.{value.name}"
        case str():
            text = repr(value)
            return f'"{text[1:-1]}"' if text[0] == "'" and '"' not in text else text
        case list():
            return f"[{', '.join(map(value_source, value))}]"
        case tuple() if not hasattr(value, "_fields"):
            return f"({', '.join(map(value_source, value))}{',' if len(value) == 1 else ''})"
        case tuple():
            return f"{type(value).__name__}({', '.join(map(value_source, value))})"
        case dict():
            pairs = (f"{value_source(key)}: {value_source(item)}" for key, item in value.items())
            return f"{{{', '.join(pairs)}}}"
        case set() | frozenset():
            members = f"{{{', '.join(map(value_source, in_order(value)))}}}" if value else ""
            return f"frozenset({members})" if isinstance(value, frozenset) else members or "set()"
        case _ if is_model(type(value)):  # its validators have already run
            return _object_source(value, sorted(value.model_fields_set)).replace("(", ".model_construct(", 1)
        case msgspec.Struct():
            return _object_source(value, value.__struct_fields__)
        case dt.date() | dt.time() | dt.timedelta() | Decimal() | UUID():
            return repr(value)
        case _ if dataclasses.is_dataclass(value):
            return _object_source(value, [field.name for field in dataclasses.fields(value) if field.init])
        case _:
            return repr(value)


def _object_source(value: Any, fields: Any) -> str:
    arguments = (f"{name}={value_source(getattr(value, name))}" for name in fields)
    return f"{type(value).__name__}({', '.join(arguments)})"
