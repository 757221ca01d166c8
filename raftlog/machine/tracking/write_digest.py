"""`WriteDigest`: a hash of what the commands of an entry have changed, for the running digest.

The hash is stored, so **no release may change what follows**. It is the sum, modulo 2**64, of the XXH3 hashes of these
MessagePack arrays. Each begins with the command's ordinal and a path of an attribute, keys, indexes and fields:

| Array | For |
| --- | --- |
| `[ordinal, *path, value]` | an attribute, field, key or index that has another value after the command |
| `[[ordinal, *path]]` | a key that is gone |
| `[[ordinal, *path], item]` | each item that a set or list has gained. The hash is subtracted for a lost item |
| `[[ordinal, *path], length, items]` | a list whose items have shifted, with the items beyond its former length |
| `[table, sum of its row hashes]` | each table that has rows, once for the entry |

Values and keys are in the form of `canonical`; in a lost item, the nodes that the command has written are nil. A
container or object that is assigned counts with its whole content, and the writes within it do not count. Only net
changes count, and their order does not: a loop over a set may write in another order on each node. For the same reason
the order of a dict is not covered, nor the index of an insertion.
"""

from collections import deque
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum
from itertools import islice, repeat
from typing import Any, Final

import msgspec
from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from raftlog.machine.tracking.adoption import StoredNodes
from raftlog.machine.tracking.containers import stored_member
from raftlog.machine.tracking.places import Places
from raftlog.machine.tracking.trackers import NO_ENCODING
from raftlog.machine.tracking.undo_log import ABSENT, Write
from raftlog.machine.tracking.value_tree import form_of

_SIMPLE: Final = frozenset((int, str, bytes, bool, type(None)))
"""The classes whose values are their own canonical form, and are equal only if their encodings are."""
_are_simple: Final = _SIMPLE.issuperset
_encode: Final = msgspec.msgpack.Encoder().encode
_get: Final = dict.get

Assignment = tuple[Any, Any, Any, Any]
"""A node, or None for the instance; a step within the node; the old value; the new value. Values may be `ABSENT`."""


class WriteDigest:
    """Collects the changes of one instance's commits, until `take` hashes them.

    Invariant: nothing depends on the identity of an immutable value, which differs after a restore.
    """

    __slots__ = ("_added", "_names", "_places", "_subtracted")

    def __init__(self, names: Sequence[str]) -> None:
        """Cover the attributes with these names."""
        self._names = names
        self._places = Places(canonical)
        self._added: list[tuple[Any, ...]] = []
        self._subtracted: list[tuple[Any, ...]] = []

    def follow(self, members: Mapping[str, Any]) -> None:
        """Find the nodes of a state that was adopted as a whole."""
        self._places = Places(canonical)
        for name in self._names:
            with suppress(RecursionError):  # no snapshot can hold such a value either
                self._places.add_all([members.get(name)], [None], [name])

    def add_state(self, members: Mapping[str, Any]) -> None:
        """Count each attribute as assigned, as after a migration."""
        self._added += [(0, name, canonical(members.get(name))) for name in self._names]

    def take(self, tables: Iterable[tuple[str, int]] = ()) -> int:
        """Return the hash of these tables and of the changes since the last call."""
        self._added += tables
        total = _sum_of(self._added) - _sum_of(self._subtracted)
        self._added, self._subtracted = [], []
        return total % (1 << 64)

    def add_commit(
        self, ordinal: int, members: Mapping[str, Any], before: Mapping[str, Any], nodes: StoredNodes
    ) -> None:
        """Add the commit of a command, whose values are adopted. Most store a few simple values, which is quick."""
        added, assignments, writes = self._added, [], nodes.log.writes
        for name in self._names:
            if (new := members.get(name)) is not (old := before.get(name)):
                if (cls := type(new)) is not type(old) or cls not in _SIMPLE:
                    assignments.append((None, name, old, new))
                elif new != old:
                    added.append((ordinal, name, new))
        if assignments or len(writes) > 1:
            return self._add_changes(ordinal, assignments, nodes)
        places = self._places
        if not writes or (key := id(node := (write := writes[0])[1])) not in places.steps:
            return None
        if isinstance(node, dict) and type(step := write[2]) in _SIMPLE:
            old, new = write[3], _get(node, step, ABSENT)
        elif key in nodes.objects and len(changes := _field_changes(node, write, nodes)) == 1:
            _, step, old, new = changes[0]
        else:
            return self._add_changes(ordinal, assignments, nodes)
        if (cls := type(new)) not in _SIMPLE or (cls is not type(old) and old is not ABSENT):
            return self._add_changes(ordinal, assignments, nodes)
        if old is ABSENT or new != old:
            if places.parents[key] is None:
                added.append((ordinal, places.steps[key], step, new))
            else:
                added.append((ordinal, *places.path_of(node), step, new))
        return None

    def skip_commit(self, members: Mapping[str, Any], before: Mapping[str, Any], nodes: StoredNodes) -> None:
        """Follow the nodes through a commit of changes that no command has made, and add nothing."""
        added, subtracted = len(self._added), len(self._subtracted)
        self.add_commit(0, members, before, nodes)
        del self._added[added:], self._subtracted[subtracted:]

    def _add_changes(self, ordinal: int, assignments: list[Assignment], nodes: StoredNodes) -> None:
        places, added = self._places, self._added
        written: dict[int, list[Write]] = {}
        for write in nodes.log.writes:
            if (key := id(write[1])) in places.steps:
                written.setdefault(key, []).append(write)
        # Sum up the writes to each node.
        collections: list[_ItemChanges] = []
        for key, writes in written.items():
            node = writes[0][1]
            if isinstance(node, dict):
                olds = {write[2]: write[3] for write in reversed(writes)}
                assignments += [(node, step, old, _get(node, step, ABSENT)) for step, old in olds.items()]
            elif key in nodes.objects:
                assignments += _field_changes(node, writes[0], nodes)
            elif isinstance(node, list | deque) and all(len(write[3]) == len(write[4]) for write in writes):
                assignments += _replaced_items(node, writes)
            elif isinstance(node, list | deque | set | SortedList):
                collections.append(_ItemChanges(node, writes))
        # A node that keeps its place now is one that the command has neither moved nor removed.
        had_nodes = [old is not new and places.remove(old) for _, _, old, new in assignments]
        for changes in collections:
            changes.leave(places)
        stayed = {*filter(places.steps.__contains__, written), id(None)}
        for (node, step, old, new), had_node in zip(assignments, had_nodes, strict=True):
            if id(node) not in stayed:
                continue
            if old is new:
                if id(new) in places.steps and isinstance(
                    node, dict
                ):  # an equal key may have replaced its key
                    places.steps[id(new)] = _stored_key(node, step)
                continue
            path = (ordinal, step) if node is None else (ordinal, *places.path_of(node), canonical(step))
            if new is ABSENT:
                added.append((path,))
                continue
            if has_node := places.add(new, node, step):
                places.steps[id(new)] = _stored_key(node, step) if isinstance(node, dict) else step
            value = canonical(new)
            if has_node or had_node or old is ABSENT or _differ(canonical(old), value):
                added.append((*path, value))
        for changes in collections:
            if id(changes.node) in stayed:
                changes.enter(places)
                self._add_items((ordinal, *places.path_of(changes.node)), changes, written)

    def _add_items(self, path: tuple[Any, ...], changes: "_ItemChanges", written: Container[int]) -> None:
        if changes.tail is not None:
            self._added.append((path, len(changes.node), list(map(canonical, changes.tail))))
        for item, count in changes.except_tail():
            if count > 0:
                self._added += repeat((path, canonical(item)), count)
            else:
                # The command may have put anything into a node that it has removed.
                self._subtracted += repeat((path, canonical(item, written)), -count)


class _ItemChanges:
    """The items that a command has added to a set, or to a list whose length has changed, and those it has removed."""

    __slots__ = ("_counts", "_indexes", "_items", "node", "tail")

    def __init__(self, node: Any, writes: Sequence[Write]) -> None:
        self.node = node
        self.tail: list[Any] | None = None
        """The items of a list or deque beyond its former length."""
        self._items: dict[int, Any] = {}
        self._indexes: dict[int, int] = {}
        """The index at which each item was added to a list, by id."""
        self._counts: dict[int, int] = {}
        """The net additions of each item, by id. Equal items may have several ids, whose hashes then cancel."""
        if isinstance(node, set):
            for undo, _, member in writes:
                self._count((member,), 1 if undo is set.discard else -1)
        elif isinstance(node, SortedList):
            for write in writes:
                self._count(write[2] if len(write) == 3 else (write[2],), 1 if len(write) == 4 else -1)
        else:
            for _, _, start, old, new, _ in writes:
                if old is not new:
                    self._count(old, -1)
                    self._count(new, 1)
                    self._indexes.update(zip(map(id, new), range(start, start + len(new)), strict=True))
            self.tail = list(islice(reversed(node), max(0, len(node) - writes[0][5])))[::-1]

    def _count(self, items: Iterable[Any], step: int) -> None:
        for item in items:
            self._items[key := id(item)] = item
            self._counts[key] = self._counts.get(key, 0) + step

    def leave(self, places: Places) -> None:
        for key, count in self._counts.items():
            if count < 0:
                places.remove(self._items[key])

    def enter(self, places: Places) -> None:
        for key, at in self._indexes.items():
            if self._counts[key] > 0:
                places.add(self._items[key], self.node, at)

    def except_tail(self) -> list[tuple[Any, int]]:
        """Return each item with its net additions to the part of the container before `tail`."""
        self._count(self.tail or (), -1)
        return [(self._items[key], count) for key, count in self._counts.items() if count]


def _field_changes(record: Any, first_write: Write, nodes: StoredNodes) -> list[Assignment]:
    """Return the fields of an object that hold other objects than before a command. Its first write has saved all."""
    tracker = nodes.tracker_of(record)
    changes, olds, at = [], first_write[2], 0
    for new in tracker.read(record):  # twice as fast as a comprehension over `zip`
        if new is not olds[at]:
            changes.append((record, tracker.names[at], olds[at], new))
        at += 1  # noqa: SIM113
    return changes


def _replaced_items(items: Any, writes: Sequence[Write]) -> list[Assignment]:
    olds: dict[int, Any] = {}
    for write in reversed(writes):
        olds.update(enumerate(write[3], write[2]))
    if len(olds) == len(items):  # indexing a deque takes linear time
        return [(items, at, olds[at], new) for at, new in enumerate(items)]
    return [(items, at, old, items[at]) for at, old in olds.items()]


def _stored_key(mapping: Any, key: Any) -> Any:
    """Return a key as a restored dict has it. A command may have used an equal key, such as 1 for 1.0."""
    try:
        return stored_member(dict.keys(mapping), key)
    except Exception:  # noqa: BLE001 - the user's `__eq__` may expect its own class
        return key


def canonical(value: Any, skipped: Container[int] = ()) -> Any:
    """Return a value as immutable data that is equal in every process. Nodes whose ids are `skipped` become None.

    A sequence becomes an array. A set or dict becomes the sorted encodings of its members or pairs. An object becomes
    its class's name and its fields by name, and an enum member its value. Most other values become their text.
    """
    if (cls := type(value)) in _SIMPLE:
        return value
    if cls is float:
        return value if value == value else "nan"  # processors differ in its sign
    if id(value) in skipped:
        return None
    if isinstance(value, set | frozenset):
        members = set.__iter__(value) if isinstance(value, set) else frozenset.__iter__(value)
        return _sorted(_all_canonical(members, skipped))
    if isinstance(value, dict):
        keys, items = _all_canonical(dict.keys(value), skipped), _all_canonical(dict.values(value), skipped)
        return _sorted(list(zip(keys, items, strict=True)))
    if (form := form_of(cls)) is None:
        return _canonical_leaf(value)
    parts = _all_canonical(form.parts(value), skipped)
    return (cls.__name__, dict(zip(form.names, parts, strict=True))) if form.names else parts


def _all_canonical(values: Iterable[Any], skipped: Container[int]) -> list[Any]:
    items = list(values)
    return items if _are_simple(map(type, items)) else list(map(canonical, items, repeat(skipped)))


def _canonical_leaf(value: Any) -> Any:
    if isinstance(value, Enum):
        return canonical(value.value)
    if isinstance(value, datetime | time):
        return value.isoformat(), getattr(value.tzinfo, "key", None)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.days, value.seconds, value.microseconds
    if hasattr(value, "get_secret_value"):
        return canonical(value.get_secret_value())
    if type(value).__module__ == "ipaddress":  # the text of some IPv6 addresses depends on Python's version
        address, network = getattr(value, "network_address", value), getattr(value, "network", value)
        return address.packed, getattr(network, "prefixlen", None)
    cls: Any = type(value)
    return None if cls.__str__ is object.__str__ else str(value)  # the default shows an address in memory


def _sorted(items: list[Any]) -> list[bytes]:
    return sorted(_encodings(items))


def _differ(first: Any, second: Any) -> bool:
    """Compare two canonical values. Python's equality would not distinguish 1 from 1.0."""
    return bool(first != second) or len(set(_encodings([first, second]))) > 1


def _sum_of(changes: list[Any]) -> int:
    return sum(map(xxh3_64_intdigest, _encodings(changes))) if changes else 0


def _encodings(values: list[Any]) -> list[bytes]:
    """Encode each value. A value without an encoding, which only an earlier feature level can have stored, is empty."""
    try:
        return list(map(_encode, values))
    except NO_ENCODING:
        return [b""] if len(values) == 1 else [_encodings([value])[0] for value in values]
