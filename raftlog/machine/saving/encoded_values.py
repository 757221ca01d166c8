"""Reads MessagePack one value or a few rows at a time, so that a large container is never decoded as a whole."""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Raw

from raftlog.machine.values.codec import array_head, map_head

Data: TypeAlias = bytes | Raw
"""One encoded value."""

_BATCH_BYTES: Final = 1 << 17
_BATCH_VALUES: Final = 4096
_FIRST_BATCH: Final = 2, 256
"""The values and the estimated bytes of the first batch of a container."""
_END: Final = re.compile(r"trailing characters \(byte (\d+)\)")
"""msgspec cannot decode a prefix of its input, but this error says where the first value ends."""
_skip = msgspec.msgpack.Decoder(Raw).decode
_split = msgspec.msgpack.Decoder(list[Raw]).decode


class Container(NamedTuple):
    """The header of a map or an array."""

    is_map: bool
    rows: int
    header_size: int

    @property
    def width(self) -> int:
        """The number of values in a row."""
        return 1 + self.is_map

    def join(self, values: Sequence[Data]) -> bytes:
        """Encode a container of this kind with other values."""
        head = map_head(len(values) // 2) if self.is_map else array_head(len(values))
        return b"".join([head, *values])


def container_in(data: Data | memoryview) -> Container | None:
    """Return the header with which `data` begins, or None if the value is no map or array."""
    first = (content := memoryview(data))[0]
    if 0x80 <= first <= 0x9F:
        return Container(first < 0x90, first & 0xF, 1)
    if 0xDC <= first <= 0xDF:
        size = 5 if first & 1 else 3
        return Container(first >= 0xDE, int.from_bytes(content[1:size]), size)
    return None


def values_in(data: Data, container: Container) -> Iterable[Raw]:
    """Return the items of an array, or the keys and values of a map in turn."""
    if container.rows <= _BATCH_VALUES:
        if not container.is_map:
            return _split(data)
        return _split(array_head(2 * container.rows) + memoryview(data)[container.header_size :])
    return chain.from_iterable(ValueReader([data]).batches())


class ValueReader:
    """Reads values from chunks that may end anywhere. The methods raise ValueError if the data is malformed."""

    def __init__(self, chunks: Iterable[Data]) -> None:
        self._chunks = iter(chunks)
        self._buffer = memoryview(b"")
        self._batch = _FIRST_BATCH

    def peek_container(self) -> Container | None:
        """Return the header of the next value, or None if that is no map or array."""
        if not (start := self.peek(5)):
            raise ValueError("the data is truncated")
        return container_in(start)

    def enter(self) -> Container:
        """Read the header of a map or array. Its values come next."""
        if (container := self.peek_container()) is None:
            raise ValueError("expected a map or an array")
        self.skip(container.header_size)
        self._batch = _FIRST_BATCH
        return container

    def value(self) -> Raw:
        [value] = self._peek_values(1, 256)
        self.skip(len(value))
        return value

    def batches(self) -> Iterator[list[Raw]]:
        """Read a map or array, and yield its values in batches of whole rows."""
        container = self.enter()
        left = container.rows * container.width
        while left:
            batch = self.peek_batch(min(left, _BATCH_VALUES))
            self.skip(sum(map(len, batch)))
            left -= len(batch)
            yield batch

    def peek_batch(self, max_values: int) -> list[Raw]:
        """Return some of the next values in a container: an even number, or `max_values`, which must exist."""
        count, size = self._batch
        batch = self._peek_values(taken := min(count, max_values), size * taken // count + 256)
        pair_size = 2 * sum(map(len, batch)) // len(batch) + 1
        count = 2 * max(1, min(4 * len(batch), _BATCH_BYTES // pair_size))
        self._batch = count, count * pair_size
        return batch

    def skip(self, size: int) -> None:
        """Move past bytes that a peek has returned."""
        self._buffer = self._buffer[size:]

    @property
    def has_ended(self) -> bool:
        return not self.peek(1)

    def _peek_values(self, count: int, size: int) -> list[Raw]:
        """Return the next `count` values, which probably fit into `size` bytes."""
        head = array_head(count)
        while True:
            window = head + self.peek(size)
            try:
                end = len(_skip(window))
            except msgspec.DecodeError as error:
                if (found := _END.search(str(error))) is not None:
                    end = int(found[1])
                elif len(window) - len(head) < size:
                    raise
                else:
                    size *= 2
                    continue
            return _split(memoryview(window)[:end])

    def peek(self, size: int) -> memoryview:
        """Return the next `size` bytes, or fewer at the end of the data."""
        if (length := len(self._buffer)) < size:
            parts: list[Data | memoryview] = [self._buffer] if length else []
            while length < size and (chunk := next(self._chunks, None)) is not None:
                parts.append(chunk)
                length += len(chunk)
            self._buffer = memoryview(parts[0] if len(parts) == 1 else b"".join(parts))
        return self._buffer[:size]
