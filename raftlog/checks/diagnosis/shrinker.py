"""Shrinks a failing log to the fewest and simplest commands that still fail.

Commands are removed by delta debugging (Zeller and Hildebrandt, Simplifying and Isolating Failure-Inducing Input,
2002).
"""

import time
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from raftlog.checks.command_log import CommandLog
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import split_call

_SECONDS: Final = 10.0
"""The default time limit for shrinking, after which the best log so far is returned."""
_MAX_SEQUENTIAL_ID: Final = 100
"""Integers below this may be sequential ids that earlier commands assigned."""


def shrink_commands(
    machine: type[Machine], log: CommandLog, fails: Callable[[CommandLog], bool], seconds: float | None = None
) -> CommandLog:
    """Return the smallest log found within `seconds` for which `fails` is true. `log` itself must fail."""
    search = _Shrinker(log, fails, time.monotonic() + (_SECONDS if seconds is None else seconds))
    search.drop_times()
    search.remove_commands()
    search.drop_times()
    search.simplify_arguments(machine())
    search.remove_commands()
    search.renumber(machine())
    return msgspec.structs.replace(search.best, is_partly_shrunk=search.timed_out)


def ranges_to_remove(length: Callable[[], int]) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) ranges that delta debugging tries to remove from a failing sequence.

    The ranges are halves, then quarters, and so on down to single items, which are retried until a pass removes
    nothing. `length` returns the current length of the sequence. Each pass goes from back to front, so that a removal
    does not shift the ranges still to come.
    """
    size = max(1, length() // 2)
    while True:
        length_before_pass = length()
        for end in range(length_before_pass, 0, -size):
            yield max(0, end - size), end
        if size == 1 and length() == length_before_pass:
            return
        size = max(1, size // 2)


class _Shrinker:
    """The state of one shrinking run. Invariant: `best` fails, and no larger log is tried."""

    def __init__(self, log: CommandLog, fails: Callable[[CommandLog], bool], until: float) -> None:
        self.best = log
        self.timed_out = False
        self._fails = fails
        self._until = until
        self._tried: set[tuple[object, ...]] = set()

    def _try(self, log: CommandLog) -> bool:
        """Make a candidate the new `best` if it fails, and return whether it did."""
        key = (*log.commands, *log.times)
        if key in self._tried:
            return False
        if time.monotonic() > self._until:
            self.timed_out = True
            return False
        self._tried.add(key)
        if not self._fails(log):
            return False
        self.best = log
        return True

    def drop_times(self) -> None:
        """Drop the explicit log times if the failure does not need them."""
        if self.best.times:
            self._try(CommandLog(self.best.commands))

    def remove_commands(self) -> None:
        """Remove as many commands as possible by delta debugging."""
        for start, end in ranges_to_remove(lambda: len(self.best.commands)):
            if (smaller := _without(self.best, start, end)).commands:
                self._try(smaller)

    def renumber(self, machine: Machine) -> None:
        """Remove a command that assigned a sequential id, and decrement an id that later commands use."""
        position = len(self.best.commands)
        while position > 0:
            position = min(position, len(self.best.commands)) - 1
            rest = _without(self.best, position, position + 1)
            for number in sorted(
                value for value in _values(rest) if type(value) is int and 1 < value < _MAX_SEQUENTIAL_ID
            ):
                commands = [_replaced(body, number, number - 1) for body in rest.commands]
                if _are_valid(machine, commands) and self._try(CommandLog(commands, rest.times)):
                    break

    def simplify_arguments(self, machine: Machine) -> None:
        """Replace each argument value with a simpler value in all commands at once, so related calls stay related."""
        for value in _values(self.best):
            for simpler in _simpler(value):
                commands = [_replaced(body, value, simpler) for body in self.best.commands]
                if _are_valid(machine, commands) and self._try(CommandLog(commands, self.best.times)):
                    break


def _are_valid(machine: Machine, commands: list[bytes]) -> bool:
    return all(machine.check(body) is None for body in commands)


def _without(log: CommandLog, start: int, end: int) -> CommandLog:
    def cut(values: Any) -> list[Any]:
        return [*values[:start], *values[end:]]

    return CommandLog(cut(log.commands), cut(log.times))


def _values(log: CommandLog) -> list[Any]:
    """Return the distinct values in a log's arguments, each list before its items."""
    distinct: list[Any] = []
    for body in log.commands:
        for value in _parts(split_call(body)[1:]):
            if not any(type(known) is type(value) and known == value for known in distinct):
                distinct.append(value)
    return distinct


def _parts(value: Any) -> Iterator[Any]:
    if isinstance(value, list):
        for item in value:
            yield item
            yield from _parts(item)
    elif isinstance(value, dict):
        yield from _parts(list(value.values()))


def _simpler(value: Any) -> Iterator[Any]:
    """Yield simpler replacements for a value, the simplest first."""
    match value:
        case bool() | None:
            return
        case int() | float():
            yield from (number for number in (0, 1, 2, 10, 100) if abs(number) < abs(value))
        case str() if len(value) > 1 or not value.isascii():
            yield from ("a", "b", "c", value[: len(value) // 2])
        case list() if value:
            yield []
            yield from (value[:position] + value[position + 1 :] for position in range(min(len(value), 8)))
        case _:
            return


def _replaced(body: bytes, value: Any, simpler: Any) -> bytes:
    """Return a call with each occurrence of `value` in its arguments replaced by `simpler`."""

    def replace(part: Any) -> Any:
        if type(part) is type(value) and part == value:
            return simpler
        if isinstance(part, list):
            return [replace(item) for item in part]
        return {key: replace(item) for key, item in part.items()} if isinstance(part, dict) else part

    name, *arguments = split_call(body)
    return msgspec.msgpack.encode([name, *map(replace, arguments)])
