"""The marks that say how a split divides an attribute. Snapshots and class upgrades see annotations without them."""

from typing import Annotated, Any, get_args, get_origin


class ByKey:
    """Marks a dict, set or table whose keys are shard keys: a split moves each entry to the shard of its key.

    A table with tuples as keys is divided by their first part.

    Example:
        carts: Annotated[dict[str, list[str]], ByKey]
        orders: Annotated[Table[tuple[str, int], Order], ByKey]
    """


class Copied:
    """Marks an attribute that every new shard gets in full. A total needs `keep_keys`, or it would count repeatedly.

    Example:
        prices: Annotated[dict[str, int], Copied]
    """


def marks_of(hint: Any) -> set[type]:
    """Return the marks of an attribute's annotation."""
    metadata = get_args(hint)[1:] if get_origin(hint) is Annotated else ()
    return set(filter(None, map(_as_mark, metadata)))


def without_marks(hint: Any) -> Any:
    """Return an annotation as it was before its marks were added."""
    if not marks_of(hint):
        return hint
    base, *metadata = get_args(hint)
    others = [item for item in metadata if _as_mark(item) is None]
    return Annotated[(base, *others)] if others else base


def _as_mark(item: object) -> type | None:
    return next((mark for mark in (ByKey, Copied) if item is mark or type(item) is mark), None)
