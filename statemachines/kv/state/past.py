"""`PastReader`: answers the queries about earlier versions, from a store's keys and its `History`."""

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import groupby, islice
from operator import attrgetter

from sortedcontainers import SortedList

from statemachines.kv.state.history import BulkDeletion, History, Write, version_of
from statemachines.kv.state.index import end_of_prefix
from statemachines.kv.values import (
    MAX_KEYS,
    PAGE_BYTES,
    Change,
    ChangePage,
    Diff,
    Difference,
    Entry,
    KeyHistory,
    Listing,
    NotKept,
    NotKeptCause,
    TooManyChanges,
    Versioned,
)
from statemachines.kv.version_ranges import VersionRange

MAX_STEPS = 20_000
"""The number of keys or changes after which a page ends even if it is empty, so that other calls do not wait.

The command `roll_back_page` ends with a page of `diff`, so changing where those pages end needs a feature level.
"""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class PastReader:
    """A view of a store for one call. `KeyValue` documents the results."""

    history: History
    items: Mapping[str, Versioned]
    index: SortedList[str]
    version: int
    is_temporary: Callable[[str], bool]
    own_range: VersionRange | None = None

    def resolve(self, at: int | datetime | None) -> int:
        """Return the version for a version, a time, or None for the present. Raises NotKept."""
        history, bounds = self.history, self.history.bounds
        if at is None:
            return self.version
        if isinstance(at, int):
            if not bounds.oldest <= at <= self.version:
                raise self._not_kept("old" if at < bounds.oldest else "future")
            if any(low < at < high for low, high in bounds.gaps) or (
                self.own_range and self.own_range.has_skipped(at)
            ):
                raise self._not_kept("lost")
            return at
        if (time := (at - _EPOCH) // timedelta(microseconds=1)) < bounds.oldest_time:
            raise self._not_kept("old")
        end = bisect_right(history.log, time, history.start, key=attrgetter("time"))
        last = history.log[end - 1] if end > history.start else None
        version, since = (bounds.oldest, bounds.oldest_time) if last is None else (last.version, last.time)
        # Changes between a backup's last change and its restore are unknown. A gap ends at the restore's log time.
        following = history.log[end].version if end < len(history.log) else self.version + 1
        if any(version <= low < following and since < time < high for low, high in bounds.gaps):
            raise self._not_kept("lost")
        return version

    def get(self, key: str, version: int) -> Versioned | None:
        stored, _ = self._find(key, version)
        if _is_erased(stored):
            raise self._not_kept("erased")
        return stored

    def is_unchanged(self, key: str, since: int) -> bool:
        return self._find(key, since)[0] == self.items.get(key)

    def key_history(self, key: str, before: int | None, limit: int) -> KeyHistory:
        before = self.version + 1 if before is None else before
        if self.own_range and self.own_range.is_foreign_bound(before, self.version):
            raise self._not_kept("future" if before > self.version else "lost")
        chain = self.history.chains.get(key, ())
        stop = bisect_left(chain, before, key=version_of)
        deletions = (bulk.find(key) for bulk in reversed(self.history.bulks) if bulk.version < before)
        writes = islice(reversed(chain), len(chain) - stop, None)
        page = _Changes(limit)
        for write in heapq.merge(writes, filter(None, deletions), key=version_of, reverse=True):
            if not page.add(write):
                return KeyHistory(tuple(page.changes), page.changes[-1].version)
        return KeyHistory(tuple(page.changes), None)

    def changes(self, prefix: str, version: int, after: str | None, limit: int) -> ChangePage:
        history, page = self.history, _Changes(limit)
        reached = self.resolve(version if after is None else version - 1)
        first = bisect_right(history.log, reached, history.start, key=version_of)
        steps = 0
        for _, group in groupby(map(history.log.__getitem__, range(first, len(history.log))), version_of):
            if steps >= MAX_STEPS:
                return ChangePage(tuple(page.changes), reached, None, True)
            items = list(group)
            reached, steps = items[0].version, steps + len(items)
            start = prefix if after is None or reached > version else max(prefix, after + "\0")
            # Pages continue by key, but the changes that an undo has added to a version are in the order of time.
            runs = [_writes(item, prefix, start) for item in items]
            for write in runs[0] if len(runs) == 1 else heapq.merge(*runs, key=attrgetter("key")):
                if not page.add(write):
                    last = page.changes[-1]
                    return ChangePage(
                        tuple(page.changes), last.version, last.key if last.version == reached else None, True
                    )
        return ChangePage(tuple(page.changes), self.version, None, False)

    def listing(
        self,
        prefix: str,
        version: int,
        separator: str,
        after: str | None,
        limit: int,
        *,
        reverse: bool,
        keys_only: bool,
    ) -> Listing:
        entries, folders, size = list[Entry](), list[str](), 0
        for step, (name, found) in enumerate(self._walk(prefix, version, separator, after, reverse=reverse)):
            if len(entries) + len(folders) == limit or size > PAGE_BYTES or step >= self._max_keys:
                return Listing(tuple(entries), tuple(folders), after, version)
            after = name
            if isinstance(found, Versioned):
                entries.append(
                    Entry(name, None if keys_only else found.value, found.version, len(found.value))
                )
                size += len(name) + (0 if keys_only else len(found.value))
            elif found:
                folders.append(name)
                size += len(name)
        return Listing(tuple(entries), tuple(folders), None, version)

    def diff(self, prefix: str, since: int, until: int, after: str | None, limit: int) -> Diff:
        differences, size = list[Difference](), 0
        start = prefix if after is None else max(prefix, after + "\0")
        for step, key in enumerate(self._keys(start, end_of_prefix(prefix), reverse=False)):
            if len(differences) == limit or size > PAGE_BYTES or step >= self._max_keys:
                return Diff(tuple(differences), after, since, until)
            after = key
            if (found := self.difference(key, since, until)) is not None:
                differences.append(found)
                size += len(key) + sum(len(side.value) for side in (found.old, found.new) if side is not None)
        return Diff(tuple(differences), None, since, until)

    def difference(self, key: str, since: int, until: int) -> Difference | None:
        """Return how a key differs between two versions, or None if its values are equal."""
        (old, was_temporary), (new, is_temporary) = self._find(key, since), self._find(key, until)
        if old != new and (_is_erased(old) or _is_erased(new)):
            return Difference(key, _unless_erased(old), _unless_erased(new), "erased")
        if (old and old.value) == (new and new.value):
            return None
        return Difference(key, old, new, "temporary" if was_temporary or is_temporary else None)

    def all_differences(self, prefix: str, since: int) -> list[Difference]:
        """Return the differences from a version to the present. Raises TooManyChanges."""
        log, keys = self.history.log, set[str]()
        for item in log[bisect_right(log, since, self.history.start, key=version_of) :]:
            if isinstance(item, BulkDeletion):
                keys.update(
                    item.keys[at] for at in _span(item, prefix, end_of_prefix(prefix))[: MAX_KEYS + 1]
                )
            elif item.key.startswith(prefix):
                keys.add(item.key)
            if len(keys) > MAX_KEYS:
                raise TooManyChanges
        return list(filter(None, (self.difference(key, since, self.version) for key in sorted(keys))))

    @property
    def _max_keys(self) -> int:
        return max(2, MAX_STEPS // (2 + len(self.history.bulks)))

    def _not_kept(self, cause: NotKeptCause) -> NotKept:
        return NotKept(cause, self.history.bounds.oldest, self.history.bounds.oldest_time, self.version)

    def _find(self, key: str, version: int) -> tuple[Versioned | None, bool]:
        """Return a key's value at a version and whether it was temporary."""
        chain = self.history.chains.get(key)
        change = (
            chain[bisect_right(chain, version, key=version_of)]
            if chain and chain[-1].version > version
            else None
        )
        for bulk in self.history.bulks:
            if bulk.version > version and (change is None or bulk.version <= change.version):
                change = bulk.find(key) or change
        if change is None:
            return (stored := self.items.get(key)), stored is not None and self.is_temporary(key)
        return change.previous, change.was_temporary

    def _keys(self, start: str, stop: str | None, *, reverse: bool) -> Iterator[str]:
        """Yield the keys in a range that exist, or have existed at a kept version."""
        runs = [
            keys.irange(start, stop, inclusive=(True, False), reverse=reverse)
            for keys in (self.index, self.history.removed)
        ]
        runs += (
            map(bulk.keys.__getitem__, _span(bulk, start, stop)[:: -1 if reverse else 1])
            for bulk in self.history.bulks
        )
        return (key for key, _ in groupby(heapq.merge(*runs, reverse=reverse)))

    def _walk(
        self, prefix: str, version: int, separator: str, after: str | None, *, reverse: bool
    ) -> Iterator[tuple[str, Versioned | bool]]:
        """Yield the names at which a page may end, with a key's value, True for a folder, or False for neither."""

        def folder_of(key: str) -> str | None:
            at = key.find(separator, len(prefix)) if separator else -1
            return None if at < 0 else key[: at + len(separator)]

        while True:
            start, stop = prefix, end_of_prefix(prefix)
            if after is not None and reverse:
                stop = after if stop is None else min(stop, after)
            elif after is not None:
                if (following := end_of_prefix(after) if folder_of(after) == after else after + "\0") is None:
                    return
                start = max(start, following)
            for key in self._keys(start, stop, reverse=reverse):
                (stored, _), folder = self._find(key, version), folder_of(key)
                if stored is None or _is_erased(stored):
                    if key != folder or reverse:  # as `after`, this name would skip the folder
                        yield key, False
                elif folder is None:
                    yield key, stored
                else:
                    yield (after := folder), True
                    break
            else:
                return


class _Changes:
    """Collects one page of changes."""

    def __init__(self, limit: int) -> None:
        self.changes: list[Change] = []
        self._limit, self._size = limit, 0

    def add(self, write: Write) -> bool:
        """Add a change, or return False if the page is full."""
        if write.is_erased:
            return True
        if len(self.changes) >= self._limit or self._size > PAGE_BYTES:
            # After an undo, a key can change twice at one version. No page can begin between those changes.
            last = self.changes[-1]
            if (last.version, last.key) != (write.version, write.key):
                return False
        previous = _unless_erased(write.previous)
        self.changes.append(Change(write.key, write.value, write.version, write.time, previous))
        self._size += len(write.key) + len(write.value or b"") + len(previous.value if previous else b"")
        return True


def _is_erased(stored: Versioned | None) -> bool:
    return stored is not None and stored.version < 0


def _unless_erased(stored: Versioned | None) -> Versioned | None:
    return None if _is_erased(stored) else stored


def _span(bulk: BulkDeletion, start: str, stop: str | None) -> range:
    return range(
        bisect_left(bulk.keys, start), len(bulk.keys) if stop is None else bisect_left(bulk.keys, stop)
    )


def _writes(item: Write | BulkDeletion, prefix: str, start: str) -> Iterator[Write]:
    if isinstance(item, BulkDeletion):
        yield from map(item.write_at, _span(item, start, end_of_prefix(prefix)))
    elif item.key >= start and item.key.startswith(prefix):
        yield item
