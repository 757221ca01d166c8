"""Finds given objects in a state, and changes their fields, also if they are immutable or are the keys of a dict."""

import copy
from collections.abc import Collection, Iterable, Mapping, MutableSequence, MutableSet
from functools import cache
from typing import Any

from raftlog.machine.guards.state_classes import MISSING, state_classes
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import classes_of, walk_type
from raftlog.machine.values.object_fields import SCALAR_TYPES, field_names, set_field


class StateSearch:
    """One search, which runs through all fields whose annotations allow one of the wanted objects."""

    def __init__(self, machine: object, wanted: set[int], classes: Iterable[type]) -> None:
        """Search a state for the objects with the `wanted` ids, which are instances of `classes`."""
        cls: type = type(machine)
        self._fields = _fields_that_hold(cls, frozenset(classes))
        self._wanted = wanted
        self._search(machine)

    def again(self, value: object) -> StateSearch:
        """Return a search for the same objects in a value that is not part of the state yet."""
        (search := copy.copy(self))._search(value)
        return search

    def _search(self, root: object) -> None:
        self._root, ids = root, self._wanted
        self.found: set[int] = set()
        """The ids of the wanted objects that were found, and of all values that contain them."""
        leaves = SCALAR_TYPES | {cls for cls, names in self._fields.items() if not names}
        # No recursion: only some replicas may have to search, so a search must not fail.
        parents: dict[int, list[int]] = {id(root): []}
        waiting = [root]
        while waiting:
            for part in self._parts_of(value := waiting.pop()):
                if type(part) not in leaves or id(part) in ids:
                    if id(part) not in parents:
                        waiting.append(part)
                    parents.setdefault(id(part), []).append(id(value))
        reached = ids.intersection(parents)
        while reached:
            self.found |= reached
            reached = {parent for each in reached for parent in parents[each]} - self.found

    def change(self, changes: Mapping[int, Mapping[str, Any]]) -> Any:
        """Set fields of the found objects, by their ids, and return the root or its changed copy."""
        done: dict[int, tuple[object, object]] = {}  # keeps each original, so that its id is not reused

        def visit(value: Any) -> Any:
            if id(value) not in self.found:
                return value
            if id(value) not in done:
                done[id(value)] = value, value
                done[id(value)] = value, rebuild(value)
            return done[id(value)][1]

        def rebuild(value: Any) -> Any:
            if (names := self._names_in(value)) is not None:
                old = {name: getattr(value, name, None) for name in names}
                new = {name: visit(item) for name, item in old.items() if visit(item) is not item}
                return with_fields(value, {**new, **changes.get(id(value), {})})
            parts = list(self._parts_of(value))
            if all(visit(part) is part for part in parts if id(part) in self.found):
                return value
            return with_parts(value, list(map(visit, parts)))

        return visit(self._root)

    def _names_in(self, value: object) -> Collection[str] | None:
        """Return the attributes to search in an object, or None for a container or a scalar."""
        names = self._fields.get(kind := type(value))
        return (field_names(kind) or getattr(kind, "_fields", None)) if names is None else names

    def _parts_of(self, value: Any) -> Iterable[Any]:
        if type(value) is list:
            return value
        if (names := self._names_in(value)) is not None:
            return [getattr(value, name, None) for name in names]
        if isinstance(value, Mapping):
            return [*value, *value.values()]
        if isinstance(value, set | frozenset):  # an ordered set would sort, which a mistyped field can break
            return set(value)
        is_container = isinstance(value, tuple | MutableSequence | MutableSet)
        return value if is_container else ()


def with_fields(value: Any, changes: Mapping[str, Any]) -> Any:
    """Set attributes, or remove them with `MISSING`. An object whose hash could change is copied instead."""
    if not changes:
        return value
    kind: Any = type(value)
    if isinstance(value, tuple):
        return kind._make(map(changes.get, kind._fields, value))
    if kind.__hash__ not in (None, object.__hash__) and not isinstance(value, Machine):
        value = copy.copy(value)
    for name, item in changes.items():
        if item is MISSING:
            getattr(value, "__dict__", {}).pop(name, None)
        else:
            set_field(value, name, item)
    return value


def with_parts(container: Any, parts: list[Any]) -> Any:
    """Refill a container, or copy an immutable container. The parts of a dict are its keys and then its values."""
    if isinstance(container, tuple | frozenset):
        return type(container)(parts)
    size = len(parts) // 2
    container.clear()
    if hasattr(container, "keys"):
        for key, item in zip(parts[:size], parts[size:], strict=True):
            container[key] = item
    else:
        (container.update if hasattr(container, "update") else container.extend)(parts)
    return container


@cache
def _fields_that_hold(machine: type, wanted: frozenset[type]) -> dict[type, list[str]]:
    """Return for each class of a state the attributes that may contain an instance of a wanted class."""
    names: dict[type, list[str]] = {}
    for each in state_classes(machine):
        holding = names.setdefault(each.cls, _further_attributes(each.cls))
        for field in each.fields:
            declared = tuple(cls for node in walk_type(field.type) for cls in classes_of(node))
            may_hold = any(issubclass(cls, declared) for cls in wanted) or any(
                map(_further_attributes, declared)
            )
            if may_hold and field.name not in holding:
                holding.append(field.name)
    return names


def _further_attributes(cls: Any) -> list[str]:
    """Return the attributes in which a model keeps saved values other than its fields."""
    has_more = is_model(cls) and (cls.__private_attributes__ or cls.model_config.get("extra") == "allow")
    return ["__pydantic_private__", "__pydantic_extra__"] if has_more else []
