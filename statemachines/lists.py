"""`Lists`, a state machine whose transactions append to and read several lists of integers atomically."""

from collections.abc import Iterable, Iterator
from typing import Annotated, Any, ClassVar

import msgspec

from raftlog import Machine, MachineError, command, query

MAX_ACTIONS = 128
"""The max number of actions in one transaction."""
READ_ELEMENTS = 200_000
"""The max number of elements that one transaction or query may return."""


class Append(msgspec.Struct, frozen=True, array_like=True, tag="append"):
    """An action that appends `element` to the list `key`. Encoded as `["append", key, element]`."""

    key: str
    element: int


class Read(msgspec.Struct, frozen=True, array_like=True, tag="r"):
    """An action that reads the list `key`, including this transaction's earlier appends. Encoded as `["r", key]`."""

    key: str


class Expect(msgspec.Struct, frozen=True, array_like=True, tag="expect"):
    """An action that rejects the transaction unless the list `key` had `length` elements at its start.

    Encoded as `["expect", key, length]`.
    """

    key: str
    length: int


class Seen(msgspec.Struct, frozen=True, array_like=True, tag="r"):
    """The result of a `Read` action. Encoded as `["r", key, elements]`."""

    key: str
    elements: tuple[int, ...]


Actions = Annotated[tuple[Append | Read | Expect, ...], msgspec.Meta(min_length=1, max_length=MAX_ACTIONS)]
Keys = Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_ACTIONS)]


class Changed(MachineError):
    """A list does not have the length that the transaction expected; nothing was changed."""

    key: str
    length: int
    """The list's actual length."""


class AnswerTooLarge(MachineError):
    """The transaction would read more than `limit` elements; nothing was changed."""

    elements: int
    limit: int


class Lists(Machine):
    """Lists of integers by key, with atomic and isolated transactions. An unknown key reads as an empty list.

    Invariant: no list in `_lists` is empty.

    Example:
        await client.call(Lists.txn, (Expect("a", 0), Append("a", 1), Read("b")))
    """

    _helper_classes: ClassVar[tuple[type, ...]] = ()
    """Lets a subclass's failed command be rolled back. The state consists of plain containers alone."""

    def __init__(self) -> None:
        self._lists: dict[str, list[int]] = {}

    @command(errors=(Changed, AnswerTooLarge))
    def txn(self, actions: Actions) -> tuple[Append | Expect | Seen, ...]:
        """Run the actions in order as one transaction, and return them with each read replaced by its result."""
        self._check(actions)
        answers: list[Append | Expect | Seen] = []
        for action in actions:
            match action:
                case Append(key, element):
                    self._lists.setdefault(key, []).append(element)
                    answers.append(action)
                case Read(key):
                    answers.append(Seen(key, self._read(key)))
                case Expect():
                    answers.append(action)
        return tuple(answers)

    @query(errors=(AnswerTooLarge,))
    def read(self, keys: Keys) -> tuple[tuple[int, ...], ...]:
        """Return the lists with these keys, read atomically."""
        _check_size(sum(len(self._lists.get(key, ())) for key in keys))
        return tuple(self._read(key) for key in keys)

    @query
    def length(self, key: str) -> int:
        """Return the number of elements in a list."""
        return len(self._lists.get(key, ()))

    def capture(self) -> object:
        """Return copies of all lists in key order for a snapshot. This takes about 10 ms per million elements."""
        return [(key, tuple(self._lists[key])) for key in sorted(self._lists)]

    def write(self, view: Any) -> Iterator[bytes]:
        """Yield the snapshot: the lists in key order, in pieces of up to 4096 elements. Short lists share a chunk."""
        pieces: list[tuple[str, tuple[int, ...]]] = []
        size = 0
        for key, elements in view:
            for start in range(0, len(elements), _PIECE):
                piece = elements[start : start + _PIECE]
                pieces.append((key, piece))
                size += len(piece) + len(key) + 1
                if size >= _CHUNK:
                    yield msgspec.msgpack.encode(pieces)
                    pieces, size = [], 0
        yield msgspec.msgpack.encode(pieces)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in chunks:
            for key, elements in msgspec.msgpack.decode(chunk, type=list[tuple[str, list[int]]]):
                self._lists.setdefault(key, []).extend(elements)

    def _check(self, actions: tuple[Append | Read | Expect, ...]) -> None:
        """Validate a whole transaction before any action runs, so that a rejected transaction changes nothing."""
        appended = elements = 0
        for action in actions:
            match action:
                case Append():
                    appended += 1
                case Read(key):
                    # An upper bound of what it will read, which is enough for a limit.
                    elements += len(self._lists.get(key, ())) + appended
                case Expect(key, length):
                    if (actual_length := len(self._lists.get(key, ()))) != length:
                        raise Changed(key, actual_length)
        _check_size(elements)

    def _read(self, key: str) -> tuple[int, ...]:
        return tuple(self._lists.get(key, ()))


_PIECE = 4096
_CHUNK = 1 << 16


def _check_size(elements: int) -> None:
    if elements > READ_ELEMENTS:
        raise AnswerTooLarge(elements, READ_ELEMENTS)
