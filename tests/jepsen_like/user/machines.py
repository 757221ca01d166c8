"""State machines for the tests of `simulate`: correct ones, and some with one bug each."""

from collections.abc import Iterable, Iterator

from raftlog import Context, Kind, Machine, MachineError, Result, StateMachine, command, query
from tests.support.own_state import OWN_SNAPSHOTS


class Full(MachineError):
    most: int


class Counter(Machine):
    """A right one."""

    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @command(errors=[Full])
    def add_up_to(self, most: int) -> int:
        if self.value >= most:
            raise Full(most)
        self.value += 1
        return self.value

    @query
    def read(self) -> int:
        return self.value


class HastyError(Counter):
    """Changes the state and then raises the declared error. It saves its own state, so nothing is undone."""

    capture, write, restore = OWN_SNAPSHOTS

    @command(errors=[Full])
    def add_up_to(self, most: int) -> int:
        self.value += 1
        if self.value > most:
            raise Full(most)
        return self.value


class Undeclared(Counter):
    @command
    def add(self, amount: int) -> int:
        return {1: 2}[amount]


class Bytes(StateMachine):
    """A right one that takes bytes."""

    name = "bytes"

    def __init__(self) -> None:
        self.held = b""

    def apply(self, command: bytes, context: Context) -> Result:
        self.held = command
        return Result(Kind.OK, command)

    def query(self, query: bytes) -> Result:
        return Result(Kind.OK, self.held)

    def capture(self) -> bytes:
        return self.held

    def write(self, view: bytes) -> Iterator[bytes]:
        yield view

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.held = b"".join(chunks)


class WritesWhenAsked(Counter):
    asked: int = 0
    capture, write, restore = OWN_SNAPSHOTS

    @query
    def read(self) -> int:
        self.asked += 1
        return self.asked
