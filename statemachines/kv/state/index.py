"""Bulk removal from the sorted index of `KeyValue`, and the backlog of deleted keys that are not reclaimed yet.

A bulk deletion removes its keys only from the index, which is quick. The values, timers and `Changed` events of those
keys are left to later commands.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, MutableMapping
from itertools import chain, filterfalse
from typing import Any, TypeVar

from sortedcontainers import SortedList

V = TypeVar("V")


class LiveItems(MutableMapping[str, V]):
    """A view of a dict without the keys that the index lacks. It stands in for the dict while there is a backlog.

    So a store without a backlog pays nothing for bulk deletions, and a subclass never sees a deleted key.

    Invariant: every key that is in `stored` and not in the index is in `backlog`. The backlog may also have keys that
    were written again or reclaimed early, and may have a key twice.
    """

    def __init__(self, stored: dict[str, V], index: SortedList[str]) -> None:
        self.stored = stored
        self.backlog: deque[list[str]] = deque()
        """Non-empty runs of keys, oldest first. No run is changed in place, so snapshots can share the runs."""
        self._index = index

    def is_deleted(self, key: str) -> bool:
        """Return whether a key is deleted and not reclaimed yet."""
        return key in self.stored and key not in self._index

    def pop_backlog(self, count: int) -> list[str]:
        """Remove and return up to `count` of the oldest keys. The result does not depend on the lengths of the runs."""
        keys: list[str] = []
        while self.backlog and (missing := count - len(keys)):
            run = self.backlog.popleft()
            keys += run[:missing]
            if len(run) > missing:
                self.backlog.appendleft(run[missing:])
        return keys

    def copy(self) -> dict[str, V]:
        """Return the live items as a dict."""
        return {key: self.stored[key] for key in self._index}

    def __contains__(self, key: object) -> bool:
        # The index comes first, because in a shard it rejects the miss of another shard's key.
        return isinstance(key, str) and key in self._index and key in self.stored

    def __getitem__(self, key: str) -> V:
        if key not in self._index:
            raise KeyError(key)
        return self.stored[key]

    def __setitem__(self, key: str, value: V) -> None:
        self.stored[key] = value

    def __delitem__(self, key: str) -> None:
        del self.stored[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._index)

    def __len__(self) -> int:
        return len(self._index)


def end_of_prefix(prefix: str) -> str | None:
    """Return the smallest string greater than every string that starts with `prefix`, or None if none exists."""
    prefix = prefix.rstrip("\U0010ffff")
    return prefix[:-1] + chr(ord(prefix[-1]) + 1) if prefix else None


# `SortedList` deletes a slice item by item or sorts the rest again, which takes seconds for a million keys. These
# functions work on its sublists instead. A sublist may end up short, which `SortedList` tolerates, but never empty.


def cut_prefix(index: SortedList[str], prefix: str) -> list[list[str]]:
    """Remove the keys that start with `prefix`, and return them as sorted runs. Takes under 1 ms per million keys."""
    inner: Any = index
    end = end_of_prefix(prefix)
    runs = []
    for at in range(bisect_left(inner._maxes, prefix), len(inner._lists)):
        keys = inner._lists[at]
        start, stop = bisect_left(keys, prefix), len(keys) if end is None else bisect_left(keys, end)
        if start == stop:
            break
        is_whole = stop - start == len(keys)
        runs.append(keys if is_whole else keys[start:stop])
        inner._lists[at] = keys[:start] + keys[stop:]
    _repair(inner, runs)
    return runs


def cut_keys(index: SortedList[str], keys: list[str]) -> list[list[str]]:
    """Remove those of the sorted `keys` that the index has, and return them as sorted runs.

    This takes about 0.1 s per million keys.
    """
    inner: Any = index
    runs = []
    start = 0
    while start < len(keys) and (at := bisect_left(inner._maxes, keys[start])) < len(inner._lists):
        stop = bisect_right(keys, inner._maxes[at], start)
        wanted, present, start = keys[start:stop], inner._lists[at], stop
        if wanted == present:
            run, inner._lists[at] = wanted, []
        elif len(wanted) * 16 < len(present):
            run = [
                present.pop(place)
                for key in wanted
                if (place := bisect_left(present, key)) < len(present) and present[place] == key
            ]
        else:
            is_wanted = set(wanted).__contains__
            inner._lists[at] = kept = list(filterfalse(is_wanted, present))
            run = wanted if len(kept) + len(wanted) == len(present) else list(filter(is_wanted, present))
        if run:
            runs.append(run)
    _repair(inner, runs)
    return runs


def _repair(index: Any, removed: list[list[str]]) -> None:
    """Recompute what a `SortedList` derives from its sublists, and tell the index of a subclass what to roll back."""
    if hasattr(index, "note_removal"):
        index.note_removal(list(chain.from_iterable(removed)))
    index._lists[:] = filter(None, index._lists)
    index._maxes[:] = [keys[-1] for keys in index._lists]
    index._len = sum(map(len, index._lists))
    index._index.clear()
