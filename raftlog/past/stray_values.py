"""Finds and removes stray values: mistyped values that a command has spread by statements that nothing checks.

After `order.cents *= 0.85` has passed, `self.total += order.cents` leaves a float under `int`. So the first mistyped
update of a command records a sample of the state, whose size does not grow with the state. The command's end checks
that sample. Only a command that fails has the whole state searched.
"""

import copy
from collections import deque
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.applying.faults import stops_applying
from raftlog.machine.guards.state_classes import state_classes
from raftlog.machine.values.field_values import FieldType
from raftlog.machine.values.nodes import OBJECT_TYPES, SET_TYPES, ModelType, classes_of, unwrapped
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.past.levels import RELEASE_0_6
from raftlog.past.state_search import with_fields, with_parts

MAX_ITEMS: Final = 16
"""The max length of a container that is sampled whole. Nested containers share it. Results of commands depend on it."""
_SETS: Final = (set, frozenset)
_SEQUENCES: Final = (list, tuple, deque)


class _Place:
    """A declared type. A value whose parts have no certain types, such as JSON, is checked as a whole."""

    def __init__(self, field: shapes.Field, *, is_in_model: bool = False, takes_none: bool = False) -> None:
        self._type = FieldType(field, is_in_model=is_in_model, takes_none=takes_none or is_in_model)
        self.scalars = self._type.plain_classes & SCALAR_TYPES
        self.fields: dict[type, dict[Any, _Place]] = {}
        self.containers: tuple[type, ...] = ()
        node = unwrapped(field.type)
        parts = list(map(unwrapped, node.types)) if isinstance(node, shapes.UnionType) else [node]
        parts = [part for part in parts if not isinstance(part, shapes.NoneType)]

        def place_of(part: shapes.Type) -> _Place:
            return _Place(shapes.Field("", "", part), is_in_model=is_in_model)

        match parts:
            case [shapes.DictType(key_type=key, value_type=item)]:
                self.containers, self.key, self.item = (dict,), place_of(key), place_of(item)
            case [shapes.CollectionType(item_type=item) as only]:
                self.containers, self.item = (
                    _SETS if isinstance(only, SET_TYPES) else _SEQUENCES,
                    place_of(item),
                )
            case _:
                pass
        objects = [part for part in parts if isinstance(part, OBJECT_TYPES)]
        classes = [classes_of(part)[0] for part in objects]
        for cls, part in zip(classes, objects, strict=True):
            if classes.count(cls) == 1 and not isinstance(part, shapes.TypedDictType):
                inside = is_in_model or isinstance(part, ModelType)
                self.fields[cls] = {each.name: _Place(each, is_in_model=inside) for each in part.fields}

    def has_parts(self, value: object) -> bool:
        return type(value) in self.fields or isinstance(value, self.containers)

    def holds(self, value: object) -> bool:
        try:
            self._type.convert(value)
        except Exception as error:  # converting runs the hooks of the user's classes
            if stops_applying(error, RELEASE_0_6):
                raise
            return value is msgspec.UNSET
        return True


class _Sample(msgspec.Struct):
    """A value as it was at the first mistyped update."""

    value: Any
    parts: dict[Any, _Sample] = {}
    """The sampled parts: fields by name, the values of a dict by key, and other items by id."""
    length: int = 0
    content: Any = None
    """A shallow copy of a small container."""


class StrayValues:
    """The sample of one command's state."""

    def __init__(self, machine: object, keys: Sequence[object] = (), *, is_sampled: bool = True) -> None:
        """Sample a state. Of a large dict, the sample has the last entry and the entries with these `keys`."""
        cls: type = type(machine)
        self._machine, self._root, self._keys = machine, _root_of(cls), keys
        self._sample = self._record(self._root, machine, MAX_ITEMS) if is_sampled else None
        self._repairs: list[str] = []

    def are_in_sample(self) -> bool:
        """Return whether the sample, or an item that was appended to one of its containers, has a stray value."""
        return self._has_stray(self._root, self._machine, self._sample, MAX_ITEMS)

    def remove(self) -> list[str]:
        """Search the whole state, and describe what has become of each stray value."""
        self._repair(self._root, self._machine, self._sample, type(self._machine).__name__)
        return self._repairs

    def _parts(
        self, place: _Place, value: Any, old: _Sample | None, limit: int | None
    ) -> Iterator[tuple[Any, _Place, Any, int | None]]:
        """Yield the key, place, value and limit of each sampled part, or of all parts without a `limit`."""
        if (fields := place.fields.get(type(value))) is not None:
            for name, field in fields.items():
                yield name, field, getattr(value, name, msgspec.UNSET), limit
            return
        is_dict = isinstance(value, dict)
        if limit is None or len(value) <= limit:
            chosen = _members(value)
        elif isinstance(value, _SETS):
            return
        else:
            chosen = list(islice(reversed(value), max(1, len(value) - old.length) if old else 1))
            if is_dict:
                named = filter(value.__contains__, [*self._keys, *(old.parts if old else ())])
                chosen = list(dict.fromkeys([*chosen, *named]))
        inner = limit and limit // max(1, len(chosen))
        for each in chosen:
            yield (each, place.item, value[each], inner) if is_dict else (id(each), place.item, each, inner)

    def _record(self, place: _Place, value: Any, limit: int | None) -> _Sample:
        sample = _Sample(value)
        if type(value) in place.scalars:
            return sample
        if place.has_parts(value):
            for key, inner, part, rest in self._parts(place, value, None, limit):
                sample.parts[key] = self._record(inner, part, rest)
        if isinstance(value, (dict, *_SEQUENCES, *_SETS)):
            sample.length = len(value)
            if len(value) <= (limit or 0):
                sample.content = dict(value) if isinstance(value, dict) else _members(value)
        return sample

    def _has_stray(self, place: _Place, value: Any, old: _Sample | None, limit: int | None = None) -> bool:
        if not place.has_parts(value):
            if old and old.value is value and (limit is not None or not isinstance(value, dict | list)):
                return _has_new_entries(value, old) and not place.holds(value)
            return not place.holds(value)
        is_dict = isinstance(value, dict)
        for key, inner, part, rest in self._parts(place, value, old, limit):
            before = old.parts.get(key) if old else None
            if is_dict and not before and self._has_stray(place.key, key, None):
                return True
            if type(part) not in inner.scalars and self._has_stray(inner, part, before, rest):
                return True
        return False

    def _repair(self, place: _Place, value: Any, old: _Sample | None, path: str) -> Any:
        """Return the value without its stray values, or the value that takes its place."""
        if not self._has_stray(place, value, old):
            return value
        if old and old.value is not value:
            self._repairs.append(f"{path} has its earlier value again")
            # By now the earlier value may be stored in another place too.
            return copy.deepcopy(self._repair(place, old.value, old, path))
        if not place.has_parts(value):
            return self._repair_whole(place, value, old, path)
        known = old.parts if old else {}
        parts = list(self._parts(place, value, old, None))
        if type(value) in place.fields:
            changes = {
                name: new
                for name, inner, part, _ in parts
                if (new := self._repair(inner, part, known.get(name), f"{path}.{name}")) is not part
            }
            return with_fields(value, changes)
        is_dict, is_set = isinstance(value, dict), isinstance(value, _SETS)
        # An item of a list may have been inserted or overwritten, so only the whole list can be restored.
        if old and old.content is not None and not is_dict:
            added = (part for key, _, part, _ in parts if key not in known)
            if any(self._has_stray(place.item, part, None) for part in added):
                self._repairs.append(f"{path} has its earlier items again")
                present = {key for key, *_ in parts}
                items = [
                    self._repair(place.item, item, known[id(item)], f"{path}[...]") for item in old.content
                ]
                return with_parts(
                    value, [item if id(item) in present else copy.deepcopy(item) for item in items]
                )
        keys, items = [], []
        for position, (key, inner, part, _) in enumerate(parts):
            before = known.get(key)
            where = f"a member of {path}" if is_set else f"{path}[{key if is_dict else position!r}]"
            # Any other stray value may come from an acknowledged command, and is only reported.
            is_new = (
                old is not None
                and not before
                and (old.content is not None or (not is_set and position >= old.length))
            )
            has_stray_key = is_dict and self._has_stray(place.key, key, None)
            if is_new and (has_stray_key or self._has_stray(inner, part, None)):
                self._repairs.append(f"{where} is removed")
            else:
                if has_stray_key:
                    self._repair_whole(place.key, key, None, f"the key of {where}")
                keys.append(key)
                items.append(self._repair(inner, part, before, where))
        return with_parts(value, keys + items if is_dict else items)

    def _repair_whole(self, place: _Place, value: Any, old: _Sample | None, path: str) -> Any:
        if old and old.content is not None and place.holds(old.content):
            self._repairs.append(f"{path} has its earlier items again")
            return copy.deepcopy(old.content)
        self._repairs.append(
            f"{path} has no known earlier value, so snapshots fail until a command corrects it"
        )
        return value


def _members(container: Any) -> list[Any]:
    # An ordered set would sort, which a stray value can break.
    return list(set(container) if isinstance(container, _SETS) else container)


def _has_new_entries(value: object, old: _Sample) -> bool:
    """Return whether a small dict, such as a `TypedDict`, has changed in place."""
    return (
        isinstance(value, dict)
        and old.content is not None
        and any(old.content.get(key) is not item for key, item in value.items())
    )


@cache
def _root_of(machine: type) -> _Place:
    root = _Place(shapes.Field("", "", shapes.NoneType()))
    fields = next((each.fields for each in state_classes(machine) if each.cls is machine), ())
    root.fields[machine] = {field.name: _Place(field, takes_none=True) for field in fields}
    return root
