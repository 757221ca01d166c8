"""`KeyIndex`: finds the readers whose keys or ranges contain a changed key."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import compress, count, repeat
from operator import itemgetter, lt
from typing import Final, TypeAlias

Range: TypeAlias = tuple[bytes, bytes]
"""The keys with `start <= key < stop`."""
_Entry: TypeAlias = tuple[bytes, bytes, int]
"""A range with its reader."""

_MAX_BLOCK = 64
_stop: Final = itemgetter(1)


class KeyIndex:
    """The keys and ranges that numbered readers have read from one table.

    A changed key costs one hash lookup, and the scan of at most one block in which it finds nothing. A block that ends
    before the key is scanned only if it reaches beyond the key, and then the range that reaches furthest is a match.

    Invariants:

    - The blocks are not empty, and their concatenation is sorted.
    - `_firsts` has each block's first entry, and `_reaches` its greatest stop.
    """

    def __init__(self) -> None:
        self._keys: dict[bytes, int | dict[int, None]] = {}
        """Most keys have a single reader, for which a container would triple the memory."""
        self._blocks: list[list[_Entry]] = []
        self._firsts: list[_Entry] = []
        self._reaches: list[bytes] = []

    def add(self, reader: int, keys: Iterable[bytes], ranges: Iterable[Range]) -> None:
        """Add a new reader's distinct keys and ranges."""
        for key in keys:
            if isinstance(readers := self._keys.setdefault(key, reader), dict):
                readers[reader] = None
            elif readers != reader:
                self._keys[key] = {readers: None, reader: None}
        for start, stop in ranges:
            self._insert((start, stop, reader))

    def remove(self, reader: int, keys: Iterable[bytes], ranges: Iterable[Range]) -> None:
        """Remove what `add` was given."""
        for key in keys:
            if isinstance(readers := self._keys[key], int):
                del self._keys[key]
                continue
            del readers[reader]
            if len(readers) == 1:
                (self._keys[key],) = readers
        for start, stop in ranges:
            self._delete((start, stop, reader))

    def readers_of(self, keys: list[bytes]) -> Iterator[int]:
        """Yield each reader of any of the keys, possibly more than once."""
        for key in dict.fromkeys(filter(self._keys.__contains__, keys)):
            readers = self._keys[key]
            yield from (readers,) if isinstance(readers, int) else readers
        if not (keys and self._blocks):
            return
        keys = sorted(keys)
        last = keys[-1]
        for number in compress(count(), map(lt, repeat(keys[0]), self._reaches)):
            if (first := self._firsts[number][0]) > last:
                return
            if keys[low := bisect_left(keys, first)] < self._reaches[number]:
                for start, stop, reader in self._blocks[number]:
                    if start > last:
                        return
                    if keys[low := bisect_left(keys, start, low)] < stop:
                        yield reader

    def _insert(self, entry: _Entry) -> None:
        if not self._blocks:
            self._replace(0, [entry])
            return
        number = max(0, bisect_right(self._firsts, entry) - 1)
        insort(block := self._blocks[number], entry)
        if len(block) > _MAX_BLOCK:
            self._replace(number, block[: len(block) // 2], block[len(block) // 2 :])
        else:
            self._firsts[number], self._reaches[number] = block[0], max(self._reaches[number], entry[1])

    def _delete(self, entry: _Entry) -> None:
        block = self._blocks[number := bisect_right(self._firsts, entry) - 1]
        del block[bisect_left(block, entry)]
        if not block:
            self._replace(number)
            return
        self._firsts[number] = block[0]
        if entry[1] == self._reaches[number] != block[-1][1]:
            self._reaches[number] = max(map(_stop, block))

    def _replace(self, number: int, *blocks: list[_Entry]) -> None:
        place = slice(number, number + 1)
        self._blocks[place] = blocks
        self._firsts[place] = [block[0] for block in blocks]
        self._reaches[place] = [max(map(_stop, block)) for block in blocks]
