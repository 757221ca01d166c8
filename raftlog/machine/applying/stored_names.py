"""Finds data whose bytes survive a change of code while their meaning does not.

Enum members are stored by value, and parameters and the fields of some objects by position. So a switch lists the name
behind each value and position, and the next code is compared with that list. The list also carries the record of
`stored_defaults`.
"""

import gc
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, Flag
from types import ModuleType
from typing import Any

from msgspec import inspect as shapes

from raftlog.core.deployment import StoredNames
from raftlog.machine.applying.stored_defaults import stored_defaults
from raftlog.machine.division import unwrapped_class
from raftlog.machine.handler import handlers_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.nodes import walk_type
from raftlog.machine.values.type_tree import type_tree


def stored_names(machine: type[StateMachine]) -> StoredNames:
    """Return the names behind the values and positions in a class's attributes, timers and unhandled events."""
    by_type = sorted((label, names) for label, (_, names) in _types_by_label(machine).items())
    return (*by_type, *stored_defaults(machine))


class MovedNames:
    """The names to which a class gives other values or positions than the code `before` did."""

    def __init__(self, before: StoredNames, machine: type[StateMachine]) -> None:
        self._moved: dict[type, dict[str, str]] = {}
        """What each such value or position would turn into, by type."""
        types = _types_by_label(machine)
        for label, old_names in before:
            if label in types:
                kind, now = types[label][0], dict(types[label][1])
                if moved := {
                    key: f"{label}.{name} would turn into {label}.{now.get(key, 'nothing')}"
                    for key, name in old_names
                    if name in now.values() and now.get(key) != name
                }:
                    self._moved[kind] = moved

    def find(self, values: Iterable[object]) -> str:
        """Describe the first affected object within some restored values, or return ""."""
        waiting, seen = list(values) if self._moved else [], set[int]()
        while waiting:
            value = waiting.pop()
            if (moved := self._moved.get(type(value))) is not None:
                if not isinstance(value, Enum) or (isinstance(value, Flag) and value.value):
                    return next(iter(moved.values()))
                if problem := moved.get(repr(value.value)):
                    return problem
            if id(value) not in seen and not (callable(value) or isinstance(value, Enum | ModuleType)):
                seen.add(id(value))
                waiting += gc.get_referents(value)
        return ""


def _qualified_label(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _types_by_label(machine: type[StateMachine]) -> Mapping[str, tuple[type, tuple[tuple[str, str], ...]]]:
    nodes = (
        node
        for annotation in _annotations(unwrapped_class(machine))
        for node in walk_type(type_tree(annotation))
    )
    found = dict(filter(None, map(_names_in, nodes)))
    counts = Counter(kind.__name__ for kind in found)
    # A class may move to another module, so only namesakes are told apart by theirs.
    return {
        kind.__name__ if counts[kind.__name__] == 1 else _qualified_label(kind): (kind, names)
        for kind, names in found.items()
    }


def _annotations(machine: type[StateMachine]) -> Iterator[Any]:
    for handler in handlers_of(machine).values():
        yield from handler.kinds.values()
    for method in machine_methods(machine).values() if issubclass(machine, Machine) else ():
        yield from () if method.call.is_query else method.call.shapes
    generation: type[StateMachine] | None = machine
    while generation is not None:
        yield from () if generation._state is None else generation._state.saved_types.values()
        generation = generation._predecessor


def _names_in(node: shapes.Type) -> tuple[type, tuple[tuple[str, str], ...]] | None:
    match node:
        case shapes.EnumType(cls=kind):
            return kind, tuple((repr(member.value), member.name) for member in kind)
        case shapes.NamedTupleType() | shapes.StructType(array_like=True) if node.fields:
            return node.cls, tuple((str(position), field.name) for position, field in enumerate(node.fields))
        case _:
            return None
