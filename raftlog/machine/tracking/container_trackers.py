"""The trackers of dicts, lists and sets, which also check the writes that a command has made to such a container."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, compress, islice, repeat
from typing import Any, Final

import msgspec
from msgspec import inspect as shapes
from sortedcontainers import SortedDict, SortedList

from raftlog.machine.tracking.adoption import Adoption, Guard
from raftlog.machine.tracking.containers import (
    TRACKED,
    Tracked,
    TrackedDict,
    TrackedList,
    TrackedSet,
    plain_class,
)
from raftlog.machine.tracking.heaps import track_heaps
from raftlog.machine.tracking.trackers import (
    NO_ENCODING,
    Tracker,
    UncheckedTracker,
    Unstorable,
    adopt_items,
    exhaust,
    has_length_limit,
)
from raftlog.machine.tracking.undo_log import ABSENT, Write
from raftlog.machine.values.codec import STATE, codec_of
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.ordered_sets import OrderedSet, in_order

_SMALL_DICT: Final = 32
"""The size below which listing a dict's keys again is cheaper than keeping the list."""
_get: Final = dict.get


class Change(msgspec.Struct):
    """The net effect of a command on one node."""

    removed: Sequence[Any]
    added: Sequence[Any]
    detail: Any
    """What the node's tracker needs to find the added values."""


class NodeTracker(Tracker):
    """The tracker of a type whose values log their writes."""

    has_nodes = True
    is_exclusive = True
    """Whether each node within such a value must be in no other place."""

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        """Return whether a write leaves nothing to check or adopt. Most do, and a commit of only those is quick."""
        return False

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        """Sum up a command's writes to a node."""
        raise NotImplementedError

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        """Adopt what a command has put into a node, through logged writes. Raises Unstorable."""
        raise NotImplementedError

    def verify(self, value: Any, adoption: Adoption) -> None:
        """Check a rule for a whole value, after a change at any depth. Only for a tracker that sets a `Guard`."""


class ContainerTracker(NodeTracker):
    """Copies containers into tracked ones of the class that a restore would create."""

    accepted: tuple[type, ...]
    """The classes that can become the container without a change of their behavior."""
    keeps_order = False

    def __init__(
        self, node: shapes.Type, item: Tracker, prototype: Any, union: shapes.Type | None = None
    ) -> None:
        """`prototype` is an empty container like the restored ones. `union` has alternatives that `node` merges."""
        super().__init__(node)
        self.item = item
        self.parts: Sequence[Tracker] = (item,)
        self.holds_nodes = item.has_nodes
        self.is_exclusive = not isinstance(item, UncheckedTracker)
        self._prototype = prototype
        self._class = TRACKED[type(prototype)]
        self._is_limited = has_length_limit(node)
        self._union = None if union is None else codec_of(union, STATE)

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        if isinstance(value, Tracked) and value._log is adoption.log:
            if value._tracker is self and adoption.has_same_guard(value):
                return value
            adoption.gone[id(value)] = value
        if type(value) is not self._class._plain:
            value = self._accept(value, adoption)
        outer = adoption.guard
        if self._union is not None:
            adoption.guard = Guard(self, outer)
        try:
            container = self.build(self._adopt_content(value, adoption), adoption)
            if self._is_limited:
                self._check_length(container)
            if self._union is not None:
                container._guard.value = container
                self.verify(container, adoption)
        finally:
            adoption.guard = outer
        return container

    def _accept(self, value: Any, adoption: Adoption) -> Any:
        """Return a value of another class as something with the same content. Raises Unstorable."""
        cls, own = plain_class(value), self._class._plain
        if cls is own or cls in self.accepted:
            return value
        if issubclass(cls, dict | list | deque | SortedList) and issubclass(cls, Mapping) == issubclass(
            own, dict
        ):
            raise Unstorable(
                f"would come back as a {self._class.__name__}, and not as this {cls.__name__}: store a "
                f"{self._class.__name__}. Only an attribute keeps a special container, which __init__ must create"
            )
        return self.convert(value, adoption)

    def _adopt_content(self, value: Any, adoption: Adoption) -> Iterable[Any]:
        raise NotImplementedError

    def build(self, content: Iterable[Any], adoption: Adoption) -> Any:
        """Return a tracked container with these items, or pairs of key and value."""
        container = self._create(content)
        container._tracker, container._log, container._guard = self, adoption.log, adoption.guard
        return container

    def _create(self, content: Iterable[Any]) -> Any:
        raise NotImplementedError

    def _check_length(self, container: Any) -> None:
        node: Any = self.node
        if node.min_length and len(container) < node.min_length:
            raise Unstorable(f"must have at least {node.min_length} items, and has {len(container)}")
        if node.max_length is not None and len(container) > node.max_length:
            raise Unstorable(f"must have at most {node.max_length} items, and has {len(container)}")

    def verify(self, value: Any, adoption: Adoption) -> None:
        """Check that the whole container fits one alternative of its union."""
        assert self._union is not None, "only a union sets a guard on a container"
        try:
            restored = self._union.decode(data := self._union.encode(value))
        except NO_ENCODING as error:
            raise Unstorable.of(value, error) from None
        if restored != value and (self._union.encode(restored) != data or repr(restored) != repr(value)):
            raise Unstorable.of(value, f"it would come back as {restored!r:.200}. Convert the value")

    def track_class(self, cls: type, values: list[Any], adoption: Adoption) -> list[Any]:
        if self._union is not None:
            return super().track_class(cls, values, adoption)
        if cls is not self._class._plain and cls not in self.accepted:
            return values
        return self._track_all(values, adoption)

    def _track_all(self, values: list[Any], adoption: Adoption) -> list[Any]:
        return [self.build(value, adoption) for value in values]

    def _tracked_items(self, contents: list[Any], adoption: Adoption) -> list[list[Any]] | None:
        """Track the items of several restored containers together. Return their new items, or None for the old ones."""
        if not self.holds_nodes:
            return None
        items = list(chain.from_iterable(contents))
        if (tracked := self.item.track_restored(items, adoption)) is items:
            return None
        return list(map(list, map(islice, repeat(iter(tracked)), map(len, contents))))


class DictTracker(ContainerTracker):
    accepted: tuple[type, ...] = (dict, OrderedDict)

    def __init__(
        self, node: shapes.Type, key: Tracker, item: Tracker, prototype: Any, union: shapes.Type | None = None
    ) -> None:
        super().__init__(node, item, prototype, union)
        self._key = key
        self.keeps_order = True

    def item_for(self, key: Any) -> Tracker:
        """Return the tracker of the value under a key. Raises Unstorable."""
        return self.item

    def _adopt_content(self, value: Any, adoption: Adoption) -> Iterable[Any]:
        if isinstance(value, defaultdict) and not adoption.takes_restorable:
            self._check_factory(value.default_factory)
        if isinstance(item := self.item, UncheckedTracker) and item.adopters.keys().isdisjoint(
            map(type, value.values())
        ):
            return value  # type: ignore[no-any-return]
        return {
            self._key.adopt_key(key, adoption): self._adopt_item(key, each, adoption)
            for key, each in value.items()
        }

    def _check_factory(self, factory: Callable[[], Any] | None) -> None:
        own = getattr(self._prototype, "default_factory", None)
        if None not in (own, factory) and own is not factory and (default := own()) != factory():  # type: ignore[misc]
            raise Unstorable(
                f"would come back with the default {default!r:.100}, as __init__ has created it: keep that factory"
            )

    def _adopt_item(self, key: Any, value: Any, adoption: Adoption) -> Any:
        tracker = self.item_for(key)
        try:
            return tracker.adopt(value, adoption)
        except Unstorable as error:
            raise error.at(f"[{key!r:.60}]") from None

    def _create(self, content: Any) -> Any:
        cls, prototype = self._class, self._prototype
        if cls is TrackedDict:
            dict.update(container := dict.__new__(cls), content)
        else:
            container = cls._plain.__new__(cls)
            if isinstance(prototype, defaultdict):
                container.default_factory = prototype.default_factory
            elif isinstance(prototype, SortedDict):
                vars(container).update(vars(cls._plain(prototype.key)))
            container._refill(content.items() if isinstance(content, dict) else content)
        container._order = None
        return container

    def _track_all(self, values: list[Any], adoption: Adoption) -> list[Any]:
        items = self._tracked_items([value.values() for value in values], adoption)
        contents = values if items is None else map(zip, values, items)
        return [self.build(content, adoption) for content in contents]

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        node, key, old = write[1], write[2], write[3]
        if self._is_limited or not self.item.is_plain_change(old, _get(node, key, ABSENT), adoption):
            return False
        if node._order is not None:
            _check_order(node, adoption)
        return old is not ABSENT or not self.is_exclusive or self._key.is_plain_change(ABSENT, key, adoption)

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        # The first write of a key has its old value. A key that was removed in between counts as new.
        old = {write[2]: write[3] for write in reversed(writes)}
        inserted = {write[2]: write[2] for write in writes if write[3] is ABSENT}
        return Change([*old.values()], [*map(_get, repeat(node), old)], (old, inserted))

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        old, inserted = change.detail
        replaced = {}
        for key in reversed(old):
            if (value := _get(node, key, ABSENT)) is ABSENT:
                continue
            if inserted and (stored := inserted.get(key, ABSENT)) is not ABSENT:
                if (adopted := self._key.adopt_key(stored, adoption)) is not stored:
                    replaced[key] = adopted
            if value is not old[key] and (adopted := self._adopt_item(key, value, adoption)) is not value:
                node[key] = adopted
        if replaced:
            _replace_keys(node, replaced)
        if self._is_limited:
            self._check_length(node)
        if node._order is not None:
            _check_order(node, adoption)


def _check_order(node: Any, adoption: Adoption) -> None:
    """Have a dict's list of keys dropped if it is short, or consists mostly of removed keys."""
    if len(node) < _SMALL_DICT or len(node._order) > 2 * len(node):
        adoption.stale_orders.append(node)


def _replace_keys(node: Any, replaced: dict[Any, Any]) -> None:
    """Put equal keys in the places of new keys, such as a `str` for a member of a `StrEnum`."""
    if isinstance(node, SortedDict):
        for key in replaced.values():
            node[key] = node.pop(key)
        return
    items = []
    while replaced:  # new keys are near the end
        key, value = node.popitem()
        items.append((replaced.pop(key, key), value))
    for key, value in reversed(items):
        node[key] = value


class TypedDictTracker(DictTracker):
    """A `TypedDict`, or the private attributes of a model."""

    def __init__(self, node: shapes.TypedDictType, key: Tracker, fields: Mapping[str, Tracker]) -> None:
        super().__init__(node, key, key, {})
        self._fields = fields
        self._required = [field.name for field in node.fields if field.required]
        self.parts = list(fields.values())
        self.holds_nodes = any(each.has_nodes for each in self.parts)
        self._is_limited = True

    def item_for(self, key: Any) -> Tracker:
        if (tracker := self._fields.get(key)) is None:
            raise Unstorable(
                f"cannot have the key {key!r:.60}, which is not declared: use {', '.join(self._fields)}"
            )
        return tracker

    def _check_length(self, container: Any) -> None:
        for key in self._required:
            if not dict.__contains__(container, key):
                raise Unstorable(f"lacks the required key {key!r}: set it, or declare it as NotRequired")

    def _track_all(self, values: list[Any], adoption: Adoption) -> list[Any]:
        for key, tracker in self._fields.items():
            holders = [value for value in values if key in value] if tracker.has_nodes else []
            column = [value[key] for value in holders]
            exhaust(map(dict.__setitem__, holders, repeat(key), tracker.track_restored(column, adoption)))
        return [self.build(value, adoption) for value in values]


class ListTracker(ContainerTracker):
    """A list or a deque."""

    accepted: tuple[type, ...] = (list, tuple)

    def _accept(self, value: Any, adoption: Adoption) -> Any:
        return self._fitting(super()._accept(value, adoption))

    def _fitting(self, value: Any) -> Any:
        limit, own = getattr(self._prototype, "maxlen", None), getattr(value, "maxlen", None)
        if self.is_exclusive and (
            (own is not None and own != limit) or (limit is not None and len(value) > limit)
        ):
            raise Unstorable(
                f"would come back as a deque with maxlen={limit}, as __init__ has created it: keep that length"
            )
        return value

    def _adopt_content(self, value: Any, adoption: Adoption) -> Iterable[Any]:
        if type(value) is deque:
            self._fitting(value)
        return value if self.item.takes_all(value) else adopt_items(repeat(self.item), value, adoption)

    def _create(self, content: Iterable[Any]) -> Any:
        if self._class is TrackedList:
            track_heaps()
            list.extend(container := list.__new__(TrackedList), content)
            return container
        maxlen = self._prototype.maxlen if self.is_exclusive else getattr(content, "maxlen", None)
        deque.__init__(queue := deque.__new__(self._class), content, maxlen)
        return queue

    def _track_all(self, values: list[Any], adoption: Adoption) -> list[Any]:
        contents = self._tracked_items(values, adoption) or values
        if self._class is not TrackedList:
            return super()._track_all(contents, adoption)
        track_heaps()
        lists = list(map(list.__new__, repeat(TrackedList, len(values))))
        exhaust(map(list.extend, lists, contents))
        log = adoption.log
        for each in lists:
            each._tracker, each._log, each._guard = self, log, None
        return lists

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        old, new, is_plain = write[3], write[4], self.item.is_plain_change
        if old is new:
            return True
        if self._is_limited or (
            self.holds_nodes and not all(is_plain(item, ABSENT, adoption) for item in old)
        ):
            return False
        return all(map(is_plain, repeat(ABSENT), new, repeat(adoption)))

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        splices = [write for write in writes if write[3] is not write[4]]
        removed, added = ([item for write in splices for item in write[side]] for side in (3, 4))
        return Change(removed, added, writes)

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        item = self.item
        for at in self._positions(node, change, adoption):
            try:
                if (adopted := item.adopt(value := node[at], adoption)) is not value:
                    node[at] = adopted
            except Unstorable as error:
                raise error.at(f"[{at}]") from None
        if self._is_limited:
            self._check_length(node)

    def _positions(self, node: Any, change: Change, adoption: Adoption) -> Iterable[int]:
        """Return the present positions of the items that a command has added."""
        writes: Sequence[Write] = change.detail
        if len(writes) == 1:
            return range(writes[0][2], writes[0][2] + len(change.added))
        counts = Counter(map(id, change.added))
        counts.subtract(map(id, change.removed))
        # An item is mostly still as far from one of the ends as when it was added.
        found: dict[int, set[int]] = {key: set() for key, count in counts.items() if count > 0}
        for _, _, start, old, new, length in writes:
            shift = len(node) - (length - len(old) + len(new))
            for at, value in enumerate(() if old is new else new, start):
                if id(value) not in found:
                    continue
                if type(value) in SCALAR_TYPES and self.item.is_plain_change(ABSENT, value, adoption):
                    del found[id(value)]
                    continue
                found[id(value)].update(
                    each for each in (at, at + shift) if 0 <= each < len(node) and node[each] is value
                )
        if any(len(places) < counts[key] for key, places in found.items()):
            return list(compress(range(len(node)), map(found.__contains__, map(id, node))))
        return sorted(chain.from_iterable(found.values()))


class SetTracker(ContainerTracker):
    accepted: tuple[type, ...] = (set, OrderedSet, frozenset)

    def _accept(self, value: Any, adoption: Adoption) -> Any:
        return value if isinstance(value, set | frozenset) else super()._accept(value, adoption)

    def _adopt_content(self, value: Any, adoption: Adoption) -> Iterable[Any]:
        try:
            return [self.item.adopt_key(member, adoption) for member in set(value)]
        except Unstorable:
            for member in in_order(set(value)):  # report the same member on every replica
                self.item.adopt_key(member, adoption)
            raise

    def _create(self, content: Iterable[Any]) -> Any:
        set.update(container := set.__new__(TrackedSet), content)
        return container

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        return not self._is_limited and self.item.is_plain_change(ABSENT, write[2], adoption)

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        return Change((), (), {write[2]: write[2] for write in writes if write[0] is set.discard})

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        for member in change.detail.values():
            if (
                set.__contains__(node, member)
                and (adopted := self.item.adopt_key(member, adoption)) is not member
            ):
                node.discard(member)
                node.add(adopted)
        if self._is_limited:
            self._check_length(node)


class SortedListTracker(ContainerTracker):
    """A `SortedList` of immutable items."""

    accepted: tuple[type, ...] = (list, tuple)

    def _adopt_content(self, value: Any, adoption: Adoption) -> Iterable[Any]:
        return adopt_items(repeat(self.item), value, adoption) if self.is_exclusive else value

    def _create(self, content: Iterable[Any]) -> Any:
        vars(container := object.__new__(self._class)).update(vars(SortedList(content)))
        return container

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        return not self.is_exclusive

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        return Change((), (), [write[2] for write in writes if len(write) == 4])

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        for value in change.detail if self.is_exclusive else ():
            start, stop = node.bisect_left(value), node.bisect_right(value)
            if start < stop and not self.item.is_plain_change(ABSENT, value, adoption):
                adopted = [self.item.adopt_key(each, adoption) for each in node[start:stop]]
                del node[start:stop]
                node.update(adopted)
        if self._is_limited:
            self._check_length(node)
