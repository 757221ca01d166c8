"""At level 11, a migration fails for a removed attribute only if an added attribute looks like its replacement."""

from collections.abc import Collection, Mapping
from typing import Annotated, get_args, get_origin

from raftlog.machine.saving.attributes import ClassState


def likely_renames(
    state: ClassState, before: ClassState, added: Collection[str], named: Collection[object] | None
) -> list[str]:
    """Return the removed attributes that one of the `added` may replace, which the migration has left untouched.

    `named` has all names and constants in `migrate`, and is None if the class has no such method.
    """
    removed = [name for name in before.names if name not in state.names] if added else []
    if named is None:
        return removed
    kinds = {_kind_of(state.saved_types[name]) for name in added}
    return [name for name in removed if name not in named and _kind_of(before.saved_types[name]) in kinds]


def _kind_of(annotation: object) -> object:
    """Return the type without its arguments. Tables and dicts are of one kind."""
    origin = get_origin(annotation) or annotation
    if origin is Annotated:
        return _kind_of(get_args(annotation)[0])
    return Mapping if isinstance(origin, type) and issubclass(origin, Mapping) else origin
