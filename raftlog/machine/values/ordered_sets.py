"""Sets that iterate in sorted order. A plain set's order depends on the process and on the set's history.

The order is part of results and snapshots, so no release may change it.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from enum import Enum
from typing import Any, TypeVar

from raftlog.machine.values.object_fields import field_names

T = TypeVar("T")

_OPERATIONS = (
    "copy", "union", "intersection", "difference", "symmetric_difference",
    "__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__",
)  # fmt: skip


def in_order[T](values: Iterable[T]) -> list[T]:
    """Sort the members of a set or the keys of a dict, also if Python cannot compare them."""
    items: list[Any] = list(values)
    items.sort(key=None if set(map(type, items)) in ({str}, {int}) else _sort_key)
    return items


def _sort_key(value: Any) -> tuple[str, Any]:
    match value:
        case Enum():
            return f"{type(value).__name__} member", _sort_key(value.value)
        case int() | float() | Decimal() if value == value:
            return "a number", value
        case str():
            return "a string", value
        case tuple():
            return "a tuple", [*map(_sort_key, value)]
        case frozenset():
            return "a set", sorted(map(_sort_key, value))
        case _ if names := field_names(type(value)):
            return f"{type(value).__name__} object", [_sort_key(getattr(value, name)) for name in names]
        case _ if hasattr(value, "get_secret_value"):
            return "a secret", _sort_key(value.get_secret_value())
        case _:
            return type(value).__name__, value if isinstance(value, bytes) else str(value)


class OrderedSet(set[T]):
    """A `set` that sorts its members for each iteration. Operators return such sets too."""

    __slots__ = ()

    def __iter__(self) -> Iterator[T]:
        return iter(in_order(super().__iter__()))

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

    def pop(self) -> T:
        """Remove and return the first member."""
        for first in self:
            self.remove(first)
            return first
        return super().pop()


class OrderedFrozenSet(frozenset[T]):
    """A `frozenset` that sorts its members for each iteration. Operators return such sets too."""

    __slots__ = ()

    def __iter__(self) -> Iterator[T]:
        return iter(in_order(super().__iter__()))

    def __repr__(self) -> str:
        return f"frozenset({OrderedSet(self) or ''})"


ORDERED: dict[Any, Any] = {set: OrderedSet, frozenset: OrderedFrozenSet}
PLAIN: dict[Any, Any] = {ordered: plain for plain, ordered in ORDERED.items()}


def order_attributes(machine: object, names: Sequence[str]) -> None:
    """Replace the plain sets among these attributes by ordered sets, and let a `defaultdict` create ordered sets."""
    for name in names:
        value: Any = getattr(machine, name, None)
        if type(value) in ORDERED:
            ordered = _ordered(value)
            for other in names:  # attributes may share a set
                if getattr(machine, other, None) is value:
                    setattr(machine, other, ordered)
        elif type(value) is defaultdict and value.default_factory in ORDERED:
            value.default_factory = ORDERED[value.default_factory]
            value.update({key: _ordered(members) for key, members in value.items()})


def _ordered(value: Any) -> Any:
    return ORDERED[type(value)](value) if type(value) in ORDERED else value


def _keeping_order(operation: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *operands: _ordered(operation(*operands))


for _plain, _kind in ORDERED.items():
    for _name in _OPERATIONS:
        setattr(_kind, _name, _keeping_order(getattr(_plain, _name)))
