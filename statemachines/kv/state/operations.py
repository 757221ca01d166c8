"""Evaluates the conditions and operations of a transaction without changing the store."""

import heapq
import operator
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any

from sortedcontainers import SortedList

from statemachines.kv.state.index import end_of_prefix
from statemachines.kv.state.paging import first_page
from statemachines.kv.values import (
    MAX_KEYS,
    MAX_READ_BYTES,
    Condition,
    Delete,
    DeletePrefix,
    Get,
    IfVersion,
    Increment,
    NotANumber,
    Operation,
    Overflow,
    Put,
    Scan,
    TooLarge,
    Versioned,
)

ITEM_OVERHEAD = 64
"""An upper bound of the bytes that an event or a returned item takes in addition to its key and value."""
KEY_OVERHEAD = 200
"""The bytes that a key counts towards the quota in addition to its text and value."""
_COMPARE: Mapping[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
}
_NUMBER = re.compile(rb"(?:\xef\xbb\xbf)?\s{0,8}([+-]?[0-9]{1,40})\s{0,8}")
"""A decimal integer, also with the BOM and the line ending of a file."""


def holds(condition: Condition, stored: Versioned | None) -> bool:
    if isinstance(condition, IfVersion):
        return _COMPARE[condition.op](0 if stored is None else stored.version, condition.version)
    value = None if stored is None else stored.value
    if (value is None or condition.value is None) and condition.op in ("<", ">"):
        return False
    return _COMPARE[condition.op](value, condition.value)


def add_to_number(key: str, stored: Versioned | None, amount: int) -> int:
    """Return the sum of a stored number and `amount`. Raises `NotANumber` or `Overflow`."""
    match = _NUMBER.fullmatch(b"0" if stored is None else stored.value)
    if match is None or not -(2**63) <= (number := int(match[1])) < 2**63:
        raise NotANumber(key)
    if not -(2**63) <= number + amount < 2**63:
        raise Overflow(key, number)
    return number + amount


def stored_size(key: str, stored: Versioned | None) -> int:
    """Return the bytes that a key counts towards the quota."""
    return 0 if stored is None else KEY_OVERHEAD + len(key) + len(stored.value)


class DryRun:
    """Runs operations on an overlay of the store, to find the errors that depend on earlier operations."""

    def __init__(self, items: Mapping[str, Versioned], index: SortedList[str]) -> None:
        self._items = items
        self._index = index
        self._changed: dict[str, Versioned | None] = {}
        self._deleted_prefixes: tuple[str, ...] = ()

    def run(self, operations: Sequence[Operation]) -> None:
        """Raise `NotANumber`, `Overflow` or `TooLarge` if running the operations would."""
        size = 0
        for operation in operations:
            match operation:
                case Put(key, value):
                    self._changed[key] = Versioned(value, 0)
                case Increment(key, by):
                    self._changed[key] = Versioned(b"%d" % add_to_number(key, self._find(key), by), 0)
                case Delete(key):
                    self._changed[key] = None
                case DeletePrefix(prefix):
                    self._deleted_prefixes += (prefix,)
                    self._changed = {
                        key: new for key, new in self._changed.items() if not key.startswith(prefix)
                    }
                case Get(key):
                    stored = self._find(key)
                    size += len(key.encode()) + (0 if stored is None else len(stored.value)) + ITEM_OVERHEAD
                case Scan(prefix, after, limit):
                    page = first_page(self._keys_from(prefix, after), self._existing, prefix, limit)
                    size += sum(
                        len(item.key.encode()) + len(item.value) + ITEM_OVERHEAD for item in page.items
                    )
            if size > MAX_READ_BYTES:
                raise TooLarge("result", MAX_READ_BYTES)

    def growth(self) -> int:
        """Return the bytes by which the operations enlarge the store. Only the first deleted keys of a prefix count."""
        changed = dict(self._changed)
        for prefix in self._deleted_prefixes:
            for key in islice(
                self._index.irange(prefix, end_of_prefix(prefix), (True, False)),
                10 * MAX_KEYS // len(self._deleted_prefixes),
            ):
                changed.setdefault(key, None)
        return sum(
            stored_size(key, new) - stored_size(key, self._items.get(key)) for key, new in changed.items()
        )

    def _find(self, key: str) -> Versioned | None:
        if key in self._changed:
            return self._changed[key]
        return None if key.startswith(self._deleted_prefixes) else self._items.get(key)

    def _existing(self, key: str) -> Versioned:
        return self._changed.get(key) or self._items[key]

    def _keys_from(self, prefix: str, after: str | None) -> Iterator[str]:
        start = prefix if after is None else max(prefix, after + "\0")
        written = sorted(key for key, new in self._changed.items() if new is not None and key >= start)
        return heapq.merge(written, self._unchanged_keys(start, prefix))

    def _unchanged_keys(self, first: str, prefix: str) -> Iterator[str]:
        start: str | None = first
        while start is not None:
            keys, start = self._index.irange(start), None
            for key in takewhile(lambda key: key.startswith(prefix), keys):
                if key.startswith(self._deleted_prefixes):
                    start = end_of_prefix(min(filter(key.startswith, self._deleted_prefixes)))
                    break
                if key not in self._changed:
                    yield key
