"""Finds the values that the running code can no longer reach, and so can no longer change.

A loop over a large table must forget the rows that it has passed, but a forgotten row would miss a later change in
place. Lists and dicts have no weak references, so this module compares reference counts, as the garbage collector does.
A count that is too high only keeps a row in memory.
"""

import gc
import sys
from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from functools import cache
from typing import Any, Literal

import msgspec

from raftlog.machine.values.object_fields import SCALAR_TYPES, field_names


def find_unreachable(
    holders: Sequence[Any], *, may_share: bool, is_transitive: bool = False, ignored_ids: Iterable[int] = ()
) -> list[bool]:
    """Return for each holder whether nothing else refers to a mutable part of its `value`.

    With `may_share`, references from the other holders' values do not count. With `is_transitive`, they count
    if the referring part is itself reachable. `ignored_ids` has an object's id for each further reference to ignore.
    """
    objects: dict[int, object] = {0: []}  # the first object measures the references of this function itself
    known = {0: 0}

    def visit(value: Any, parts: list[int]) -> bool:
        """Count a reference to a value, and return whether anything can be changed through that value."""
        if (kind := kind_of(type(value))) == "leaf":  # type: ignore[arg-type]
            return False
        if (key := id(value)) in known:
            known[key] += may_share
            parts += (key, *below.get(key, ()))
            return True
        known[key], first = 1, len(parts)
        items = msgspec.structs.astuple(value) if kind == "struct" else gc.get_referents(value)
        has_mutable_parts = [item for item in items if type(item) not in SCALAR_TYPES and visit(item, parts)]
        if kind == "frozen" and not has_mutable_parts:
            del known[key]
            return False
        objects[key], below[key] = value, parts[first:]
        parts.append(key)
        return True

    below: dict[int, list[int]] = {}
    parts_by_holder: list[list[int]] = [[] for _ in holders]
    for holder, parts in zip(holders, parts_by_holder, strict=True):
        visit(holder.value, parts)
    for key in filter(known.__contains__, ignored_ids):
        known[key] += 1
    counts = dict(zip(objects, map(sys.getrefcount, objects.values()), strict=True))
    held = {key for key, count in counts.items() if count - counts[0] != known[key]}
    if is_transitive:
        held.update(*[below[key] for key in held])
    objects.clear()  # `visit` refers to itself, so its variables outlive this call
    return list(map(held.isdisjoint, parts_by_holder))


@cache
def kind_of(cls: type) -> Literal["leaf", "frozen", "struct", "mutable"]:
    if issubclass(cls, str | bytes | type | Enum):
        return "leaf"
    if issubclass(cls, tuple | frozenset):
        return "frozen"
    if issubclass(cls, msgspec.Struct):
        return "struct"
    return (
        "mutable"
        if issubclass(cls, Collection) or field_names(cls) or hasattr(cls, "model_fields")
        else "leaf"
    )
