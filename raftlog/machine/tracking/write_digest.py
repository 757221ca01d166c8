"""`WriteDigest`: a hash of what the commands of an entry have changed, for the running digest.

The hash is stored, so **no release may change what follows**. It is the sum, modulo 2**64, of the XXH3 hashes of these
MessagePack arrays. Each begins with the command's ordinal and a *label* of the node that has changed:

| Array | For |
| --- | --- |
| `[ordinal, name, value]` | an attribute that has another value after the command |
| `[ordinal, label, step, value]` | a field, key or index that has another value |
| `[[ordinal, label, key]]` | a key that is gone |
| `[[ordinal, label], item]` | each item that a set or list has gained. The hash is subtracted for a lost item |
| `[[ordinal, label], length, items]` | a list whose items have shifted, with the items beyond its former length |
| `[table, sum of its row hashes]` | each table that has rows, once for the entry |

A renamed attribute, or a renamed field of an object, counts with its first name.

The label of an attribute's value is the attribute's name. Any other container has its length, and any other
object the array of its fields, with nil for those that are neither simple nor a UUID. So a write to one of two similar
nodes looks like a write to the other. Exact paths would need a parent for each node, and half as much memory again.

Values and keys are in the form of `canonical`; in a lost item, the nodes that the command has written are nil. A
container or object that is assigned counts with its whole content, and the writes to a removed node do not count. Only
net changes count, and their order does not: a loop over a set may write in another order on each node. For the same
reason the order of a dict is not covered, nor the index of an insertion.
"""

from collections import deque
from collections.abc import Container, Iterable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from enum import Enum
from itertools import islice, repeat
from typing import Any, Final
from uuid import UUID

import msgspec
from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from raftlog.machine.tracking.adoption import StoredNodes
from raftlog.machine.tracking.commit import Commit
from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.tracking.trackers import NO_ENCODING
from raftlog.machine.tracking.undo_log import ABSENT, Write
from raftlog.machine.tracking.value_tree import form_of, nodes_in

_SIMPLE: Final = frozenset((int, str, bytes, bool, type(None)))
"""The classes whose values are their own canonical form, and are equal only if their encodings are."""
_are_simple: Final = _SIMPLE.issuperset
_encode: Final = msgspec.msgpack.Encoder().encode
_get: Final = dict.get


class WriteDigest:
    """Collects the changes of one instance's commits, until `take` hashes them.

    Invariant: nothing depends on the identity of an immutable value, which differs after a restore.
    """

    __slots__ = ("_added", "_foreign", "_keys", "_names", "_subtracted")

    def __init__(self, keys: Mapping[str, str], foreign: Container[Any]) -> None:
        """Cover these attributes, given with their stored keys. `foreign` has the trackers in all other attributes."""
        self._names = tuple(keys)
        self._keys = keys
        self._foreign = foreign
        self._added: list[tuple[Any, ...]] = []
        self._subtracted: list[tuple[Any, ...]] = []

    def add_state(self, members: Mapping[str, Any]) -> None:
        """Count each attribute as assigned, as after a migration."""
        self._added += [(0, key, canonical(members.get(name))) for name, key in self._keys.items()]

    def take(self, tables: Iterable[tuple[str, int]] = ()) -> int:
        """Return the hash of these tables and of the changes since the last call."""
        self._added += tables
        total = _sum_of(self._added) - _sum_of(self._subtracted)
        self._added, self._subtracted = [], []
        return total % (1 << 64)

    def add_commit(
        self,
        ordinal: int,
        members: Mapping[str, Any],
        before: Mapping[str, Any],
        nodes: StoredNodes,
        commit: Commit | None,
    ) -> None:
        """Add a command whose values are adopted. Most store a few simple values, and have no `commit` of their own."""
        added, writes = self._added, nodes.log.writes
        first = writes[0][1] if writes else ABSENT
        label = None
        for name in self._names:
            if (new := members.get(name)) is not (old := before.get(name)):
                if (cls := type(new)) is not type(old) or cls not in _SIMPLE:
                    self._add_assignment((ordinal, self._keys[name]), old, new)
                elif new != old:
                    added.append((ordinal, self._keys[name], new))
            elif new is first:
                label = self._keys[name]
        if not writes:
            return
        if label and commit is None and len(writes) == 1 and isinstance(first, dict):
            key, old = writes[0][2:4]
            new = _get(first, key, ABSENT)
            if type(key) in _SIMPLE and type(new) in _SIMPLE and (old is ABSENT or type(old) is type(new)):
                if old is ABSENT or new != old:
                    added.append((ordinal, label, key, new))
                return
        # The log also has what the commit has done to adopt new nodes.
        written: dict[int, list[Write]] = {}
        for write in writes:
            if commit is None or id(write[1]) in commit.changes:
                written.setdefault(id(write[1]), []).append(write)
        for key, own in written.items():
            if commit is None or key not in commit.gone:
                self._add_node(ordinal, own, members, nodes, written)

    def _add_node(
        self,
        ordinal: int,
        writes: Sequence[Write],
        members: Mapping[str, Any],
        nodes: StoredNodes,
        written: Container[int],
    ) -> None:
        """Add the net change of one node, given its writes."""
        node = writes[0][1]
        if isinstance(node, Tracked):
            tracker = node._tracker
        elif id(node) in nodes.objects:
            tracker = nodes.tracker_of(node)
        else:
            return
        label: Any = None
        for name in self._names:
            if members.get(name) is node:
                label = self._keys[name]
        if label is None and (not tracker.is_exclusive or tracker in self._foreign):
            return
        steps: Iterable[tuple[Any, Any, Any]]
        if not isinstance(node, Tracked):
            fields = tracker.read(node)
            label = label or (fields if _are_simple(map(type, fields)) else [*map(_in_label, fields)])
            steps = zip(tracker.first_names, writes[0][2], fields)  # noqa: B905 - a keyword is slow
        elif isinstance(node, dict):
            olds = {write[2]: write[3] for write in reversed(writes)}
            steps = [(canonical(key), old, _get(node, key, ABSENT)) for key, old in olds.items()]
        elif isinstance(node, list | deque) and all(len(write[3]) == len(write[4]) for write in writes):
            steps = _replaced_items(node, writes)
        else:
            self._add_items((ordinal, label or len(node)), _ItemChanges(node, writes), written)  # type: ignore[arg-type]
            return
        label = len(node) if label is None else label
        for step, old, new in steps:
            if old is not new:
                self._add_assignment((ordinal, label, step), old, new)

    def _add_assignment(self, place: tuple[Any, ...], old: Any, new: Any) -> None:
        if (cls := type(new)) in _SIMPLE and cls is type(old):
            if new != old:
                self._added.append((*place, new))
        elif new is ABSENT:
            self._added.append((place,))
        else:
            value = canonical(new)
            if old is ABSENT or _has_node(old) or _has_node(new) or _differ(canonical(old), value):
                self._added.append((*place, value))

    def _add_items(self, path: tuple[Any, ...], changes: _ItemChanges, written: Container[int]) -> None:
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

    __slots__ = ("_counts", "_items", "node", "tail")

    def __init__(self, node: Any, writes: Sequence[Write]) -> None:
        self.node = node
        self.tail: list[Any] | None = None
        """The items of a list or deque beyond its former length."""
        self._items: dict[int, Any] = {}
        self._counts: dict[int, int] = {}
        """The net additions of each item, by id. Equal items may have several ids, whose hashes then cancel."""
        if isinstance(node, set):
            for undo, _, member in writes:
                self._count((member,), 1 if undo is set.discard else -1)
        elif isinstance(node, SortedList):
            for write in writes:
                self._count(write[2] if len(write) == 3 else (write[2],), 1 if len(write) == 4 else -1)
        else:
            for _, _, _, old, new, _ in writes:
                if old is not new:
                    self._count(old, -1)
                    self._count(new, 1)
            self.tail = list(islice(reversed(node), max(0, len(node) - writes[0][5])))[::-1]

    def _count(self, items: Iterable[Any], step: int) -> None:
        for item in items:
            self._items[key := id(item)] = item
            self._counts[key] = self._counts.get(key, 0) + step

    def except_tail(self) -> list[tuple[Any, int]]:
        """Return each item with its net additions to the part of the container before `tail`."""
        self._count(self.tail or (), -1)
        return [(self._items[key], count) for key, count in self._counts.items() if count]


def _replaced_items(items: Any, writes: Sequence[Write]) -> list[tuple[int, Any, Any]]:
    """Return each index that was assigned, with its old and its new item."""
    olds: dict[int, Any] = {}
    for write in reversed(writes):
        olds.update(enumerate(write[3], write[2]))
    if len(olds) == len(items):  # indexing a deque takes linear time
        return [(at, olds[at], new) for at, new in enumerate(items)]
    return [(at, old, items[at]) for at, old in olds.items()]


def _in_label(field: Any) -> Any:
    return field if type(field) in _SIMPLE or type(field) is UUID else None


def _has_node(value: Any) -> bool:
    return next(nodes_in(value), None) is not None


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
    return (cls.__name__, dict(zip(form.first_names, parts, strict=True))) if form.names else parts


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
