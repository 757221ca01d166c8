"""`History`: the recent changes of a store, each with the value that it replaced. `past` reads from it."""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Mapping, MutableSequence
from itertools import compress
from operator import attrgetter
from typing import TypeAlias

import msgspec
from msgspec.structs import replace
from sortedcontainers import SortedList

from statemachines.kv.values import HistoryLimits, Versioned

VERSION_OVERHEAD = 300
"""The bytes that a kept version counts in addition to its key and value."""
_LONG_CHAIN = 256
"""The length from which a chain becomes a deque, which needs more memory than a list but drops its head at once."""
_MAX_EARLY_DROPS = 100
"""At a limit, up to a thousandth more changes go than necessary, because dropping them together is faster."""
_EXTENSION_MICROS = 3600 * 1_000_000
_KEYS_IN_RECORD = 8
"""Few enough that a snapshot's chunk stays small with values of 1 MiB."""
version_of = attrgetter("version")


class Write(msgspec.Struct, array_like=True, tag="write", gc=False):
    """A change of one key. An erased `previous` is empty, and has a negated version."""

    version: int
    time: int
    left_out: int
    """`time` minus the monotonic time. Unlike that time, this number is one object for all changes of a term."""
    key: str
    value: bytes | None
    previous: Versioned | None
    was_temporary: bool
    """Whether the previous value had a TTL, a lease or a session when it was replaced."""
    is_erased: bool = False
    """Whether `value` was erased, and is empty."""


class BulkDeletion(msgspec.Struct, frozen=True, array_like=True, tag="bulk", gc=False):
    """The deletion of many keys at one version, as parallel lists in key order. A `Write` each would stall the node."""

    version: int
    time: int
    left_out: int
    keys: list[str]
    previous: list[Versioned]
    was_temporary: list[bool]

    @property
    def size(self) -> int:
        values = map(attrgetter("value"), self.previous)
        return sum(map(len, self.keys)) + sum(map(len, values)) + VERSION_OVERHEAD * len(self.keys)

    def write_at(self, at: int) -> Write:
        return Write(
            self.version,
            self.time,
            self.left_out,
            self.keys[at],
            None,
            self.previous[at],
            self.was_temporary[at],
        )

    def find(self, key: str) -> Write | None:
        at = bisect_left(self.keys, key)
        return self.write_at(at) if at < len(self.keys) and self.keys[at] == key else None

    def part(self, start: int, stop: int | None) -> BulkDeletion:
        """Return a copy with a slice of the keys."""
        cut = slice(start, stop)
        return replace(
            self, keys=self.keys[cut], previous=self.previous[cut], was_temporary=self.was_temporary[cut]
        )

    def extend(self, other: BulkDeletion) -> None:
        self.keys.extend(other.keys)
        self.previous.extend(other.previous)
        self.was_temporary.extend(other.was_temporary)


class Extension(msgspec.Struct, frozen=True, array_like=True):
    """Wider limits until a monotonic time, so that the steps of a rollback do not push out its target."""

    versions: int
    bytes: int
    until: int


class Bounds(msgspec.Struct, array_like=True, tag="history"):
    """The limits of a history, and the versions at which it can be read."""

    limits: HistoryLimits
    oldest: int
    oldest_time: int
    gaps: tuple[tuple[int, int], ...] = ()
    """The versions before and after each restore. Those in between belong to a lost history."""
    extension: Extension | None = None


HistoryRecord: TypeAlias = Bounds | Write | BulkDeletion
HistoryView: TypeAlias = tuple[Bounds, list[Write | BulkDeletion]]
_DROPPED = Write(0, 0, 0, "", None, None, False)


class History:
    """An undo log: a key's value at some version is what its next change replaced, or else its current value.

    Invariants:

    - From `start` on, `log` has every change after `bounds.oldest`, ordered by version.
    - `chains` has the writes of `log` by key, and `bulks` has its other items. Snapshots share the items, so
      no item is changed in place.
    - `removed` has exactly the keys whose chain ends with a deletion.
    """

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.log: list[Write | BulkDeletion] = []
        self.start = 0
        self.chains: dict[str, MutableSequence[Write]] = {}
        self.bulks: list[BulkDeletion] = []
        self.removed: SortedList[str] = SortedList()
        self.versions = self.bytes = 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, History) and self.capture() == other.capture()

    __hash__ = None  # type: ignore[assignment]

    def add(self, write: Write) -> bool:
        """Record a write, and return whether it is the only one, or exceeds a limit."""
        key, previous = write.key, write.previous
        if (chain := self.chains.get(key)) is None:
            self.chains[key] = [write]
        else:
            if chain[-1].value is None:
                self.removed.remove(key)
            chain.append(write)
        if write.value is None:
            self.removed.add(key)
        self.log.append(write)
        self.versions = versions = self.versions + 1
        self.bytes += VERSION_OVERHEAD + len(key) + (0 if previous is None else len(previous.value))
        limits = self.bounds.limits
        return versions > limits.versions or self.bytes > limits.bytes or versions == 1

    def add_bulk(self, bulk: BulkDeletion) -> None:
        """Record a bulk deletion, or a further part of it from a snapshot."""
        if self.bulks and self.bulks[-1].version == bulk.version:
            self.bulks[-1].extend(bulk)
        else:
            self.bulks.append(bulk)
            self.log.append(bulk)
        self.versions += len(bulk.keys)
        self.bytes += bulk.size

    @property
    def next_expiry(self) -> int | None:
        """The monotonic time at which the oldest change is too old or the extension ends, or None."""
        if self.bounds.extension is not None:
            return self.bounds.extension.until
        if (age := self.bounds.limits.age) is None or self.start == len(self.log):
            return None
        return self.log[self.start].time - self.log[self.start].left_out + age * 1000

    def trim(self, max_versions: int, now: int | None = None) -> bool:
        """Drop about `max_versions` at most, and return whether the limits hold. Age counts only with `now`."""
        bounds, log, floor = self.bounds, self.log, self.versions - max_versions
        if now is not None and bounds.extension is not None and bounds.extension.until <= now:
            bounds.extension = None
        limits = bounds.extension or bounds.limits
        while True:
            if self.versions > limits.versions or self.bytes > limits.bytes:
                count = 1 + min(self.versions // 1000, _MAX_EARLY_DROPS)
            elif now is not None and (expiry := self.next_expiry) is not None and expiry <= now:
                count = 1
            else:
                return True
            if self.versions <= floor:
                return False
            count = self._drop(log[self.start : self.start + count])
            last = log[self.start + count - 1]
            bounds.oldest, bounds.oldest_time = last.version, last.time
            log[self.start : self.start + count] = [_DROPPED] * count
            self.start += count
            if 2 * self.start > len(log):
                del log[: self.start]
                self.start = 0

    def _drop(self, oldest: list[Write | BulkDeletion]) -> int:
        """Forget the first item if it is a bulk deletion, or else the leading writes. Return the number of items."""
        if isinstance(oldest[0], BulkDeletion):
            self.versions -= len(oldest[0].keys)
            self.bytes -= self.bulks.pop(0).size
            return 1
        chains, count, size = self.chains, 0, 0
        for write in oldest:
            if type(write) is not Write:
                break
            key, previous = write.key, write.previous
            count += 1
            size += len(key) + (0 if previous is None else len(previous.value))
            chain = chains[key]
            del chain[0]
            if not chain:
                del chains[key]
                if write.value is None:
                    self.removed.remove(key)
            elif len(chain) > _LONG_CHAIN and isinstance(chain, list):
                chains[key] = deque(chain)
        self.versions -= count
        self.bytes -= size + VERSION_OVERHEAD * count
        return count

    def extend_limits(self, now: int, store_bytes: int) -> None:
        """Make room for undoing every kept change, for the next hour."""
        limits, earlier = self.bounds.limits, self.bounds.extension
        wider = (
            Extension(2 * limits.versions, min(2 * limits.bytes + store_bytes, 2**63), 0)
            if earlier is None
            else earlier
        )
        self.bounds.extension = replace(wider, until=now + _EXTENSION_MICROS)

    def erase(self, key: str, current: Versioned | None) -> int:
        """Blank all values of a key except the current one, and return their number."""
        count = 0
        newest_first = reversed(self.chains.get(key, ()))
        kept = current and next((write for write in newest_first if write.version == current.version), None)

        def blank(previous: Versioned) -> Versioned:
            nonlocal count
            count += previous.version > 0
            self.bytes -= len(previous.value)
            return Versioned(b"", -abs(previous.version))

        def erased(write: Write) -> Write:
            previous = write.previous and blank(write.previous)
            if write.value is None or write is kept:
                return replace(write, previous=previous)
            return replace(write, previous=previous, value=b"", is_erased=True)

        if key in self.chains:
            chain = self.chains[key] = list(map(erased, self.chains[key]))
            start = bisect_left(self.log, chain[0].version, self.start, key=version_of)
            stop = bisect_right(self.log, chain[-1].version, self.start, key=version_of)
            writes = iter(chain)
            self.log[start:stop] = [
                next(writes) if isinstance(item, Write) and item.key == key else item
                for item in self.log[start:stop]
            ]
        for number, bulk in enumerate(self.bulks):
            if bulk.find(key) is not None:
                copy, at = replace(bulk, previous=bulk.previous.copy()), bisect_left(bulk.keys, key)
                copy.previous[at] = blank(copy.previous[at])
                place = bisect_left(self.log, bulk.version, self.start, key=version_of)
                self.bulks[number] = self.log[place] = copy
        return count

    def of_keys(self, is_kept: Callable[[str], bool]) -> History:
        """Return a history with the same bounds, and the changes of only some keys."""
        history, written = History(replace(self.bounds)), set(filter(is_kept, self.chains))
        for item in self.log[self.start :]:
            if isinstance(item, Write):
                if item.key in written:
                    history.add(item)
            elif any(mask := list(map(is_kept, item.keys))):
                history.add_bulk(
                    replace(
                        item,
                        keys=list(compress(item.keys, mask)),
                        previous=list(compress(item.previous, mask)),
                        was_temporary=list(compress(item.was_temporary, mask)),
                    )
                )
        return history

    def capture(self) -> HistoryView:
        return replace(self.bounds), self.log[self.start :]

    def restore(self, record: Write | BulkDeletion, items: Mapping[str, Versioned]) -> None:
        """Add a record of `snapshot_records`, so that equal values share their memory again."""
        if isinstance(record, BulkDeletion):
            record.previous[:] = map(self._whole, record.keys, record.previous)
            self.add_bulk(record)
            return
        if (
            (current := items.get(record.key)) is not None
            and current.version == record.version
            and current.value == record.value
        ):
            record.value = current.value
        if record.previous is not None:
            record.previous = self._whole(record.key, record.previous)
        self.add(record)

    def _whole(self, key: str, previous: Versioned) -> Versioned:
        if previous.version != _AS_LAST_WRITTEN.version:
            return previous
        last = self.chains[key][-1]
        assert last.value is not None, "a snapshot refers only to values that it has"
        return Versioned(last.value, last.version)


_AS_LAST_WRITTEN = Versioned(b"", 0)
"""In a snapshot, the previous value that the key's preceding record has."""


def snapshot_records(view: HistoryView) -> Iterator[HistoryRecord]:
    """Yield the records of a captured history, which have each value once."""
    bounds, log = view
    last_writes: dict[str, Write] = {}

    def shortened(key: str, previous: Versioned) -> Versioned:
        last = last_writes.get(key)
        is_known = last is not None and last.version == previous.version and last.value == previous.value
        return _AS_LAST_WRITTEN if is_known else previous

    yield bounds
    for item in log:
        if isinstance(item, Write):
            yield replace(item, previous=item.previous and shortened(item.key, item.previous))
            last_writes[item.key] = item
            continue
        for start in range(0, len(item.keys), _KEYS_IN_RECORD):
            part = item.part(start, start + _KEYS_IN_RECORD)
            part.previous[:] = map(shortened, part.keys, part.previous)
            yield part
