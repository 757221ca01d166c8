"""State machines for tests of worker processes: a plain one, and others that are faulty or wait at a pipe."""

import warnings
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

from sortedcontainers import SortedList

from raftlog import Machine, command, query


class Names(Machine):
    """Names in the order they came."""

    names: dict[str, int]

    def __init__(self, first: int = 1) -> None:
        self.names = {}
        self._first = first

    @command
    def add(self, name: str) -> int:
        """Note a name: its number."""
        return self.names.setdefault(name, len(self.names) + 1)

    @query
    def count(self) -> int:
        """How many there are."""
        return len(self.names)

    def capture(self) -> object:
        return list(self.names)

    def write(self, view: Any) -> Iterator[bytes]:
        for name in view:
            yield name.encode()

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.names = {name.decode(): number for number, name in enumerate(chunks, self._first)}


class InterpreterSettings(Names):
    """Answers with what depends on settings of the interpreter."""

    @command
    def read_settings(self) -> tuple[str, bool]:
        """A third, and whether warnings are errors."""
        try:
            warnings.warn("may be an error", FutureWarning, stacklevel=1)
        except FutureWarning:
            return str(Decimal(1) / 3), True
        return str(Decimal(1) / 3), False


class DependsOnHashOrder(Names):
    """Answers with what Python's hashes happen to be in this process."""

    @command
    def bucket(self, name: str) -> int:
        """The hash of the name, which depends on PYTHONHASHSEED."""
        return hash(name) & 0xFFFF_FFFF


class WaitsAtPipe(Names):
    """Waits at a named pipe before its first command: whoever opens the other end knows that it is there."""

    capture = Names.capture  # the pipe is no state

    def __init__(self, pipe: str) -> None:
        super().__init__()
        self._pipe = pipe

    @command
    def add(self, name: str) -> int:
        """Note a name, once somebody has written to the pipe and closed it, or closed it at once."""
        if self._pipe:
            with open(self._pipe, "rb") as gate:
                gate.read()
            self._pipe = ""
        return self.names.setdefault(name, len(self.names) + 1)


class Unrestorable(Names):
    """Its author has not come to write `restore` yet."""

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        raise NotImplementedError


class LosesLastName(Names):
    """Forgets the last name while it restores."""

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        super().restore(list(chunks)[:-1], version)


class Unsorted(Names):
    """Writes the same names in another order after a restore, as a set may."""

    def capture(self) -> object:
        return list(reversed(self.names))


class OutgrowsEncoding(Machine):
    """Counts beyond what an encoding holds."""

    value: int = 1

    @command
    def square(self) -> None:
        self.value = (self.value + 1) ** 2


class OldToll(Machine):
    """Counts by one."""

    name = "Toll"
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total

    @command
    def stumble(self) -> None:
        """Fail as the first release did not allow."""
        raise OSError("by hand")

    @command
    def spoil(self) -> None:
        """A command that the test skips afterwards."""
        self.total += 1_000


class Toll(Machine, predecessor=OldToll):
    """Counts by ten."""

    version = 2
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 10
        return self.total


class UsesLibrary(Names):
    """Depends on an installed package."""

    @query
    def first(self) -> str:
        """The first name in the alphabet."""
        return SortedList(self.names)[0]
