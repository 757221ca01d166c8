"""Results and declared errors as plain Python values, which the archive's commands and the console's messages show."""

from collections.abc import Callable
from functools import cache
from typing import Any

from raftlog.machine.as_json.json_calls import result_form
from raftlog.machine.as_json.json_form import form_of
from raftlog.machine.errors import MachineError, sent_fields, sent_values
from raftlog.machine.method import Method
from raftlog.machine.values.durations import mapper_of, write_milliseconds
from raftlog.machine.values.serialization import with_private_fields
from raftlog.machine.values.type_tree import is_native, type_tree


def plain_value[**P, R](method: Method[..., P, R], value: R) -> object:
    """Prepare a method's return value for JSON encoding, so that private fields are included."""
    if not method.call.has_native_result:
        return result_form(method).write(value)
    if (with_units := _result_durations(method)) is not None:
        value = with_units(value, lambda count, _: write_milliseconds(count))
    return with_private_fields(value) if method.call.has_hidden_fields else value


@cache
def _result_durations(method: Method[..., ..., Any]) -> Callable[..., Any] | None:
    return mapper_of(type_tree(method.call.result_type), "result")


def fields_of(error: MachineError) -> dict[str, object]:
    """Return the fields of a declared error by name, prepared for JSON encoding."""
    fields = dict(zip(error._fields, sent_values(error), strict=True))
    return fields | {
        name: _plain_field(kind, fields[name]) for name, kind, _ in sent_fields(type(error)) if name in fields
    }


def _plain_field(annotation: Any, value: object) -> object:
    """Prepare a value for JSON encoding: in the form of `json_form`, unless msgspec encodes its type."""
    return value if value is None or is_native(annotation) else form_of(annotation).write(value)
