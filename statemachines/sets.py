"""A grow-only set that keeps the order in which elements were added."""

from collections.abc import Iterable, Iterator
from typing import Annotated, Any, ClassVar

import msgspec

from raftlog import Machine, MachineError, command, query

MAX_ELEMENT = 1024
"""The max size of an element in UTF-8 bytes."""
READ_BYTES = 4 << 20
"""The max size of the result of `read`, in bytes. Use `since` to read a larger set in pages."""

Position = Annotated[int, msgspec.Meta(ge=0)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000)]


class ElementTooLong(MachineError):
    """The element is longer than `limit` bytes in UTF-8; nothing was changed."""

    size: int
    limit: int


class TooLarge(MachineError):
    """The set is too large for one response. Read it in pages with `since`."""

    elements: int


class GrowSet(Machine):
    """A grow-only set of strings, in which each element keeps its insertion position forever.

    Invariants:
    - `_order` holds each element once, in insertion order, and `_places` maps each element to its position.
    - `_size` is an upper bound on the encoded size of all elements.

    Example:
        is_new = await client.call(GrowSet.add, "ann")
        elements = await client.call(GrowSet.since, 0)
    """

    _helper_classes: ClassVar[tuple[type, ...]] = ()
    """Lets a subclass's failed command be rolled back. The state consists of plain containers alone."""

    def __init__(self) -> None:
        self._order: list[str] = []
        self._places: dict[str, int] = {}
        self._size = 0

    @command(errors=(ElementTooLong,))
    def add(self, element: str) -> bool:
        """Add an element and return whether it is new."""
        if (size := len(element.encode())) > MAX_ELEMENT:
            raise ElementTooLong(size, MAX_ELEMENT)
        if element in self._places:
            return False
        self._append(element)
        return True

    @query(errors=(TooLarge,))
    def read(self) -> tuple[str, ...]:
        """Return all elements in insertion order."""
        if self._size > READ_BYTES:
            raise TooLarge(len(self._order))
        return tuple(self._order)

    @query
    def since(self, position: Position, limit: Limit = 1000) -> tuple[str, ...]:
        """Return up to `limit` elements in insertion order, starting at the zero-based `position`.

        Fewer than `limit` are returned only at the end of the set. To get exactly the new elements, pass the number
        of elements that you have already seen.
        """
        return tuple(self._order[position : position + limit])

    @query
    def contains(self, element: str) -> bool:
        """Return whether the set contains `element`."""
        return element in self._places

    @query
    def count(self) -> int:
        """Return the number of elements in the set."""
        return len(self._order)

    def capture(self) -> object:
        """Return a shallow copy of the elements for a snapshot. This takes about 5 ms per million elements."""
        return self._order.copy()

    def write(self, view: Any) -> Iterator[bytes]:
        """Yield the snapshot: the elements in insertion order, 4096 per chunk."""
        for start in range(0, len(view), _CHUNK):
            yield msgspec.msgpack.encode(view[start : start + _CHUNK])

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in chunks:
            for element in msgspec.msgpack.decode(chunk, type=list[str]):
                self._append(element)

    def _append(self, element: str) -> None:
        self._places[element] = len(self._order)
        self._order.append(element)
        self._size += len(element.encode()) + 5  # and at most 5 bytes for its length


_CHUNK = 4096
