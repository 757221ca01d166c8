"""`Tracker`: what a commit does with the values of one annotated type. Also the trackers that hold no nodes themselves.

A tracker *adopts* a value: it returns what a restore would put in the value's place, with each node tracked. A new node
is copied, because the original may be a constant of a module, which a restored replica would not share.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from functools import cached_property
from itertools import compress, repeat
from operator import is_
from typing import Any, Final, Self
from uuid import UUID
from zoneinfo import ZoneInfo

from msgspec import inspect as shapes

from raftlog.machine.tracking.adoption import Adoption
from raftlog.machine.tracking.containers import plain_class
from raftlog.machine.tracking.undo_log import ABSENT
from raftlog.machine.values.codec import STATE, Codec, codec_of
from raftlog.machine.values.nodes import classes_of
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.ordered_sets import OrderedFrozenSet, in_order

NO_ENCODING: Final = (TypeError, ValueError, OverflowError)
_FLAT: Final = SCALAR_TYPES | {type(ABSENT)}
_ALWAYS_RESTORED: Final = frozenset((type(None), bool, float, bytes, Decimal, UUID, date, timedelta))
"""The classes of which every value survives a snapshot."""


class Unstorable(TypeError):
    """A value would not survive a snapshot. Each enclosing value adds its step to the path."""

    def __init__(self, problem: str, path: str = "") -> None:
        """`problem` continues a sentence that begins with the value's place."""
        super().__init__(problem)
        self.problem = problem
        self.path = path

    @classmethod
    def of(cls, value: object, reason: object) -> Self:
        return cls(f"cannot hold {value!r:.200}: {reason}")

    def at(self, step: str) -> Self:
        """Return this error, as seen from the value that holds the wrong value under `step`."""
        self.path = step + self.path
        return self


class Tracker:
    """Adopts the values of one type."""

    has_nodes = False
    """Whether a value of the type may be, or contain, something that changes in place."""
    parts: Sequence[Tracker] = ()
    """The trackers of the values directly within a value."""

    def __init__(self, node: shapes.Type) -> None:
        self.node = node

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        """Return the value to store, and change nothing that the state refers to. Raises Unstorable."""
        raise NotImplementedError

    def adopt_key(self, key: Any, adoption: Adoption) -> Any:
        """Return the key or member to store, which a lookup of `key` must still find. Raises Unstorable."""
        try:
            adopted = self.adopt(key, adoption)
        except Unstorable as error:
            raise Unstorable(error.problem.replace("cannot hold", "cannot have the key", 1)) from None
        if adopted is not key and (adopted != key or hash(adopted) != hash(key)):
            raise Unstorable(
                f"cannot have the key {key!r:.200}, which would come back as {adopted!r:.200}: convert it"
            )
        return adopted

    def is_plain_change(self, old: Any, new: Any, adoption: Adoption) -> bool:
        """Return whether `new` can replace `old` as it is, and no node comes or goes. Either may be `ABSENT`."""
        if self.has_nodes and not (type(old) in _FLAT and type(new) in _FLAT):
            return False
        try:
            return new is ABSENT or self.adopt(new, adoption) is new
        except Unstorable:
            return False

    def takes_all(self, values: Collection[Any]) -> bool:
        """Return True if these values need no adoption, as far as that shows without a Python call for each."""
        return False

    def _adopt_if_possible(self, value: Any, adoption: Adoption) -> Any:
        """Adopt a value that is in the state already. A value that no snapshot can hold stays as it is."""
        try:
            return self.adopt(value, adoption)
        except Unstorable:
            return value

    def track_restored(self, values: list[Any], adoption: Adoption) -> list[Any]:
        """Track values that a restore has built, without checking or copying their objects. Unknown values stay as is.

        Returns `values` itself if none is replaced. All values of one class are handled together, for speed.
        """
        if not self.has_nodes or not values:
            return values
        classes = list(map(type, values))
        if len(distinct := dict.fromkeys(classes)) == 1:
            return self.track_class(classes[0], values, adoption)
        result = values
        for cls in distinct:
            positions = list(compress(range(len(values)), map(is_, classes, repeat(cls))))
            group = list(map(values.__getitem__, positions))
            if (tracked := self.track_class(cls, group, adoption)) is not group:
                result = values.copy() if result is values else result
                exhaust(map(result.__setitem__, positions, tracked))
        return result

    def track_class(self, cls: type, values: list[Any], adoption: Adoption) -> list[Any]:
        """Do the work of `track_restored` for values of one class."""
        return [self._adopt_if_possible(value, adoption) for value in values] if self.has_nodes else values

    @cached_property
    def codec(self) -> Codec:
        return codec_of(self.node, STATE._replace(takes_fields=True))

    def convert(self, value: Any, adoption: Adoption) -> Any:
        """Return what restoring a value would give, such as a model for a dict. Raises Unstorable."""
        try:
            converted = self.codec.decode(self.codec.encode(value))
        except OverflowError:
            raise Unstorable.of(
                value, "an integer has at most 64 bits: limit it, or make it a Decimal or str"
            ) from None
        except NO_ENCODING as error:
            reason, classes = str(error), classes_of(self.node)
            # The decoder names the encoded forms of these classes, such as `str` for a `Decimal`.
            if (
                isinstance(value, date | time | timedelta | Decimal | UUID)
                and classes
                and type(value) not in classes
            ):
                reason = (
                    f"Expected `{' | '.join(cls.__name__ for cls in classes)}`, got `{type(value).__name__}`"
                )
            raise Unstorable.of(value, f"{reason}. Convert the value, or change the annotation") from None
        adoption.retire_all(value)
        return converted


def exhaust(calls: Iterable[object]) -> None:
    """Run the calls of a `map` for their effects."""
    any(map(is_, calls, repeat(exhaust)))


class LeafTracker(Tracker):
    """A type without parts. A value that is not known to survive a snapshot is encoded and decoded."""

    def __init__(self, node: shapes.Type) -> None:
        super().__init__(node)
        is_limited = any(getattr(node, name, None) is not None for name in _LIMITS)
        classes = (
            () if is_limited or isinstance(node, shapes.LiteralType | shapes.UnionType) else classes_of(node)
        )
        self._exact = {
            cls
            for cls in classes
            if cls in _ALWAYS_RESTORED or (issubclass(cls, Enum) and not issubclass(cls, Flag))
        }
        self._takes_int = int in classes or float in classes
        self._takes_str = str in classes
        self._takes_datetime = datetime in classes

    def is_plain_change(self, old: Any, new: Any, adoption: Adoption | None) -> bool:
        """Without `adoption`, accept only the values that need no encoding to tell."""
        if (cls := type(new)) is str:
            if self._takes_str and (new.isascii() or new.isprintable()):  # a lone surrogate is neither
                return True
        elif cls is int:
            if self._takes_int and -(2**63) <= new < 2**64:
                return True
        elif cls in self._exact:
            return True
        elif cls is datetime and self._takes_datetime and not new.fold:
            if new.tzinfo is UTC or new.tzinfo is None:
                return True
        return adoption is not None and super().is_plain_change(old, new, adoption)

    def takes_all(self, values: Collection[Any]) -> bool:
        classes = set(map(type, values))
        if classes == {int}:
            return all(self.is_plain_change(ABSENT, end, None) for end in (min(values), max(values)))
        if classes == {str}:
            return self._takes_str and all(map(str.isascii, values))
        return classes <= self._exact

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        if self.is_plain_change(ABSENT, value, None):
            return value
        cls, converted = type(value), self.convert(value, adoption)
        if isinstance(value, datetime | time):
            check_zone(value, converted)
        return value if cls is type(converted) and cls in (int, str, bool) else converted


_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")


def check_zone(value: datetime | time, converted: Any) -> None:
    zone = value.tzinfo
    if zone is None or not isinstance(converted, datetime | time):
        return
    is_named = isinstance(zone, ZoneInfo) and zone.key is not None
    if (not is_named and zone.utcoffset(None) is None) or converted.utcoffset() != value.utcoffset():
        raise Unstorable.of(value, "a snapshot cannot name its time zone: use zoneinfo.ZoneInfo, or UTC")


class FrozenSetTracker(Tracker):
    def __init__(self, node: shapes.Type, member: Tracker) -> None:
        super().__init__(node)
        self._member = member

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        if not isinstance(value, frozenset) or has_length_limit(self.node):
            return self.convert(value, adoption)
        members = in_order(frozenset.__iter__(value))
        adopted = [self._member.adopt_key(member, adoption) for member in members]
        is_kept = isinstance(value, OrderedFrozenSet) and all(map(is_, members, adopted))
        return value if is_kept else OrderedFrozenSet(adopted)


def has_length_limit(node: shapes.Type) -> bool:
    return bool(getattr(node, "min_length", None)) or getattr(node, "max_length", None) is not None


class TupleTracker(Tracker):
    """A tuple of fixed length with a tracker for each item, or of any length with one tracker."""

    def __init__(self, node: shapes.Type, items: Sequence[Tracker]) -> None:
        super().__init__(node)
        self.parts = items
        self.has_nodes = any(item.has_nodes for item in items)
        self._is_fixed = isinstance(node, shapes.TupleType)

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        is_odd = type(value) is not tuple or (self._is_fixed and len(value) != len(self.parts))
        if is_odd or has_length_limit(self.node):
            value = tuple(self.convert(value, adoption))
        items = adopt_items(self.parts if self._is_fixed else repeat(self.parts[0]), value, adoption)
        return value if all(map(is_, items, value)) else tuple(items)


def adopt_items(trackers: Iterable[Tracker], values: Iterable[Any], adoption: Adoption) -> list[Any]:
    """Adopt the items of a sequence, and add the index to an error."""
    items: list[Any] = []
    try:
        for tracker, value in zip(trackers, values, strict=False):
            items.append(tracker.adopt(value, adoption))
    except Unstorable as error:
        raise error.at(f"[{len(items)}]") from None
    return items


class UnionTracker(Tracker):
    """A union, or a JSON value. The class of a value selects the alternative."""

    def __init__(self, node: shapes.Type, alternatives: Mapping[type, Tracker]) -> None:
        super().__init__(node)
        self._by_class = dict(alternatives)
        if float in alternatives:
            self._by_class.setdefault(int, alternatives[float])
        self.parts = list(alternatives.values())
        self.has_nodes = any(each.has_nodes for each in self.parts)

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        tracker = self._by_class.get(type(value)) or self._inherited(plain_class(value))
        if tracker is None:
            value = self.convert(value, adoption)
            if (tracker := self._inherited(type(value))) is None:
                return value
        return tracker.adopt(value, adoption)

    def _inherited(self, cls: type) -> Tracker | None:
        found = next(filter(None, map(self._by_class.get, cls.__mro__)), None)
        if found is None and issubclass(cls, Sequence) and not issubclass(cls, str | bytes | bytearray):
            return None if tuple in self._by_class else self._by_class.get(list)  # such as a deque
        return found

    def track_class(self, cls: type, values: list[Any], adoption: Adoption) -> list[Any]:
        tracker = self._inherited(cls)
        return (
            tracker.track_class(cls, values, adoption)
            if tracker is not None and tracker.has_nodes
            else values
        )


class ChoosingTracker(Tracker):
    """Alternatives of a union that share a class, such as two kinds of tuple. The content selects one of them."""

    def __init__(self, node: shapes.UnionType, alternatives: Sequence[Tracker]) -> None:
        super().__init__(node)
        self.parts = alternatives
        self.has_nodes = any(each.has_nodes for each in alternatives)

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        codec: Any = self.codec
        try:
            chosen = self.parts[codec.alternatives.index(codec.choose(value))]
        except NO_ENCODING as error:
            raise Unstorable.of(value, error) from None
        return chosen.adopt(value, adoption)


class UncheckedTracker(Tracker):
    """Tracks the containers and helper objects in a value that no snapshot saves by its type, and checks nothing.

    Such values are the state of a ready-made base, and what `__post_init__` derives. They may share nodes.
    """

    has_nodes = True

    def __init__(self) -> None:
        super().__init__(shapes.AnyType())
        self.adopters: dict[type, Callable[[Any, Adoption], Any]] = {}
        """For each class that is tracked, the function that adopts its values."""

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        if (adopt := self.adopters.get(type(value))) is None:
            return value
        if (known := adoption.aliases.get(id(value))) is None:
            known = adoption.aliases[id(value)] = value, adopt(value, adoption)
        return known[1]

    def adopt_key(self, key: Any, adoption: Adoption) -> Any:
        return key

    def is_plain_change(self, old: Any, new: Any, adoption: Adoption) -> bool:
        return type(new) not in self.adopters

    def takes_all(self, values: Collection[Any]) -> bool:
        return self.adopters.keys().isdisjoint(map(type, values))
