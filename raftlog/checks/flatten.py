"""Flattens values, states and timers into leaves: pairs of a path and a text.

Leaves name each field and enum member, which the encoding does not. So a comparison notices when the same bytes
have changed their meaning, as after an enum was reordered. A field with `RenamedFrom` has its first name.
"""

import dataclasses
import hashlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from itertools import islice
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.inspect import TypedDictType

from raftlog.add_ons import offered
from raftlog.machine.applying.applier import Applier
from raftlog.machine.call_errors import is_invalid_argument
from raftlog.machine.errors import sent_fields
from raftlog.machine.routing.key_routes import last_of
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods, method_name_in
from raftlog.machine.values.nodes import walk_type
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.type_tree import first_names, type_tree

Leaves: TypeAlias = dict[str, str]
"""Maps paths such as `bills[1].state` to the text of the value there. A container's length is a leaf of its own."""
TypedDicts: TypeAlias = Sequence[Mapping[str, str]]
"""For each `TypedDict`, the encoded names of its fields."""


LENGTH = "#"
"""The path suffix of a container's length."""
QUERY = "query "
"""The path prefix of a query's result, which is recorded with the state."""
MAX_ITEMS = 200
"""The number of items that are compared at each end of a long container."""
MEMBER = re.compile(r"<(\w+): (.*)>")
"""Matches the text of an enum member, and captures its name and value."""
SECRET_HASH = re.compile(r" secret:[0-9a-f]{16}")
"""Matches the part of a leaf that tells secrets apart. No message may show it."""
_EXACT = 1 << 53
_PLAIN = (int, str, bytes, bool, type(None))


def typed_dicts_of(machine: type[StateMachine]) -> TypedDicts:
    """Return the `TypedDict` classes in a class's attributes, events and methods."""
    if not issubclass(machine, Machine):
        return ()
    hints = [*traits_of(machine).attribute_types.values(), *machine.emits]
    for method in machine_methods(machine).values():
        hints += method.call.shapes[0], method.call.result_type
        hints += (kind for error in method.errors for _, kind, _ in sent_fields(error))
    nodes = (node for hint in hints for node in walk_type(type_tree(hint)))
    found = {node.cls: node for node in nodes if isinstance(node, TypedDictType)}
    return [{field.name: field.encode_name for field in node.fields} for node in found.values()]


def leaves(value: object, place: str = "", typed_dicts: TypedDicts = ()) -> Iterator[tuple[str, str]]:
    """Yield the path and text of each scalar in a value. A dict that fits one of `typed_dicts` counts as an object."""
    if type(value) in _PLAIN:
        yield place, repr(value)
        return
    match value:
        case Enum():
            yield place, f"<{value.name}: {value.value!r}>"
        case float():
            yield place, repr(int(value) if value.is_integer() and abs(value) < _EXACT else value)
        case Mapping():
            yield from _leaves_of_dict(value, place, typed_dicts)
        case set() | frozenset():
            yield from leaves(in_order(value), place, typed_dicts)
        case tuple() if hasattr(value, "_fields"):
            renamed = first_names(type(value))
            for name in value._fields:
                yield from leaves(getattr(value, name), f"{place}.{renamed.get(name, name)}", typed_dicts)
        case Sequence() if not isinstance(value, str | bytes | bytearray):
            yield f"{place}{LENGTH}", str(len(value))
            for at, item in _sample(value):
                yield from leaves(item, f"{place}[{at}]", typed_dicts)
        case _:
            yield from _leaves_of_object(value, place, typed_dicts)


def _sample[T](items: Collection[T]) -> Iterator[tuple[int, T]]:
    """Yield the items to compare with their positions: all items, or those at both ends of a long container."""
    numbered = enumerate(items)
    if len(items) <= 2 * MAX_ITEMS:
        yield from numbered
    else:
        yield from islice(numbered, MAX_ITEMS)
        yield from enumerate(last_of(items, MAX_ITEMS), len(items) - MAX_ITEMS)


def _leaves_of_dict(
    value: Mapping[Any, Any], place: str, typed_dicts: TypedDicts
) -> Iterator[tuple[str, str]]:
    if value and (keys := next((each for each in typed_dicts if each.keys() >= value.keys()), None)):
        for name, item in value.items():
            yield from leaves(item, f"{place}.{keys[name]}", typed_dicts)
        return
    yield f"{place}{LENGTH}", str(len(value))
    for at, (key, item) in _sample(value.items()):
        inner = list(leaves(key, "", typed_dicts))
        if [name for name, _ in inner] == [""]:
            yield from leaves(item, f"{place}[{inner[0][1]}]", typed_dicts)
        else:  # use the position: a key object may gain fields and still be the same key
            yield from ((f"{place}[{at}].key{name}", text) for name, text in inner)
            yield from leaves(item, f"{place}[{at}]", typed_dicts)


def _leaves_of_object(value: object, place: str, typed_dicts: TypedDicts) -> Iterator[tuple[str, str]]:
    kind = type(value)
    if isinstance(value, msgspec.Struct):
        if (tag := value.__struct_config__.tag) is not None:
            yield f"{place}.{value.__struct_config__.tag_field or 'tag'}", repr(tag)
        names = tuple(zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True))
    elif dataclasses.is_dataclass(value) or hasattr(kind, "__attrs_attrs__") or field_names(kind):
        names = tuple((name, name) for name in field_names(kind))
    elif hasattr(value, "get_secret_value"):
        digest = hashlib.sha256(ascii(value.get_secret_value()).encode()).hexdigest()
        yield place, f"{value!r} secret:{digest[:16]}"
        return
    else:
        yield place, repr(value)
        return
    if not names:
        yield place, "an object without fields"
    renamed = first_names(kind)
    for name, written in names:
        yield from leaves(getattr(value, name, None), f"{place}.{renamed.get(name, written)}", typed_dicts)


PENDING: Final = "pending timers of "
"""The path prefix of the leaf that says whether the class can run a command's pending timers."""
_MAX_PENDING: Final = 50_000
"""The max number of pending timers that are examined, earliest first."""


def changed_timers(applier: Applier) -> Iterator[tuple[str, str]]:
    """Yield a leaf for each timer that the last entry's first command set or cancelled.

    The leaf has the delay but not the call, because the called method may get a new name or new parameters.
    """
    changes = (change for change in applier.timer_changes if change.ordinal == 0)
    for n, change in enumerate(changes):
        now = applier.log_time - (0 if change.trusts_clock else applier.timers.left_out)
        text = "cancelled" if change.call is None else f"due in {(change.due - now) / 1e6} s"
        yield f"timer[{n if change.name is None else change.name!r}]", text


def pending_timers(applier: Applier) -> Iterator[tuple[str, str]]:
    """Yield a leaf for each command that pending timers call, saying whether this class still accepts the call."""
    calls = {
        method_name_in(timer.call): timer.call for timer in islice(applier.timers.in_order(), _MAX_PENDING)
    }
    for name, call in calls.items():
        problem = applier.machine.check(call)  # a timer runs without validation
        yield f"{PENDING}{name}", "fit" if not problem or is_invalid_argument(problem) else problem


COLUMNS = " (columns)"
"""The path suffix of a table's column names, which must not change within one version of a class."""
COLUMN = " (column)"
"""The path suffix of a column's type and default, which must not change within one version of a class."""


def state_leaves(
    machine: StateMachine, typed_dicts: TypedDicts = (), tables: Collection[str] = ()
) -> Iterator[tuple[str, str]]:
    """Yield the leaves of a state: its attributes, or its SQL tables.

    A class that serializes its state itself yields nothing, and is compared through its queries only. The dicts named
    in `tables` are sorted, because they are compared with a `Table`.
    """
    for leaves_of in offered("state_leaves"):
        if (found := leaves_of(machine)) is not None:
            yield from found
            return
    if isinstance(machine, Machine):
        for name in (traits := traits_of(type(machine))).attribute_types:
            value = getattr(machine, traits.stored_keys.name_of(name), None)
            if name in tables and isinstance(value, dict):
                with suppress(TypeError):  # no table can hold these keys
                    value = {key: value[key] for key in sorted(value, key=_table_order)}
            yield from leaves(value, name, typed_dicts)


def _table_order(key: Any) -> Any:
    if isinstance(key, Enum):
        return key.value
    return tuple(map(_table_order, key)) if isinstance(key, tuple) else key
