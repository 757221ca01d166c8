"""`UndoLog`: the writes of a call, each with the function that undoes it."""

import threading
from collections import deque
from typing import Any, Final, TypeAlias


class _Absent:
    pass


ABSENT: Final[Any] = _Absent()
"""Stands for the value of a key or an attribute that does not exist."""

Write: TypeAlias = tuple[Any, ...]
"""A function that undoes a write, and its arguments. The first argument is the container or object that changed."""


class UndoLog:
    """The writes to one state since its last commit.

    A query may be interrupted on any line. So a write is logged before it happens, and undoing it is idempotent.
    """

    __slots__ = ("disordered", "writes")

    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.disordered: dict[int, list[Any]] = {}
        """For each dict that an undo has left out of order, by id: the dict, and then its keys and values in order."""

    def undo(self, mark: int = 0) -> None:
        """Undo all writes except the first `mark`, newest first."""
        writes = self.writes
        while len(writes) > mark:
            write = writes[-1]
            write[0](*write[1:])
            writes.pop()
        for key, repair in list(self.disordered.items()):
            if len(repair) == 1:
                repair.append(repair[0]._in_order())
            repair[0]._refill(zip(*repair[1], strict=True))
            del self.disordered[key]

    @property
    def is_open(self) -> bool:
        return type(self.writes) is list

    def close(self) -> None:
        """Ignore all further writes. The containers that refer to this log then behave like plain containers."""
        self.writes = deque(maxlen=0)  # type: ignore[assignment]


CLOSED: Final = UndoLog()
"""The log of every container that has left its state."""
CLOSED.close()


class _Running(threading.local):
    state: Any = None
    """The `TrackedState` whose call runs on this thread."""


running: Final = _Running()
