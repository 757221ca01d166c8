"""`Till`, a state machine whose commands fail in many ways."""

import inspect
import signal

from raftlog import Machine
from raftlog.machine.calls import encode_call
from raftlog.machine.errors import MachineError
from raftlog.machine.method import command, query
from raftlog.machine.state_machine import Context


class Broke(MachineError):
    missing: int


class Undeclared(MachineError):
    pass


def raise_interrupt(number, frame):
    raise KeyboardInterrupt


class Till(Machine):
    """Counts, and fails in every way on request."""

    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @command(errors=[Broke])
    def take(self, amount: int) -> int:
        if amount > self.total:
            raise Broke(amount - self.total)
        self.total -= amount
        return self.total

    @command
    def fail(self, how: str) -> int:
        self.total += 1000
        if how == "handler":
            raise_interrupt(signal.SIGINT, inspect.currentframe())
        if how == "interrupt":
            signal.default_int_handler(signal.SIGINT, None)
        raise {
            "bug": ValueError("text that must not be replicated"),
            "assert": AssertionError("a bug as well"),
            "undeclared": Undeclared(),
            "memory": MemoryError(),
            "stack": RecursionError(),
            "disk": OSError(28, "No space left on device"),
            "exit": SystemExit(3),
            "abort": KeyboardInterrupt(),
        }[how]

    @command
    def dive(self) -> int:
        self.total += 1
        return self.dive()

    @command
    def huge(self) -> int:
        self.total += 1
        return 1 << 64

    @command
    def where(self, context: Context) -> tuple[int, int, int]:
        return context.index, context.ordinal, context.log_time

    @command
    def roll(self, context: Context) -> tuple[float, float]:
        return context.random.random(), context.random.random()

    @command
    def spoken(self, context: Context) -> int:
        return context.version

    @query
    def read(self) -> int:
        return self.total


ADD = encode_call(Till.add, 1)
