"""Tells exceptions that drawn arguments may excuse from those that are a mistake of the class."""

from collections.abc import Sequence
from traceback import walk_tb
from typing import Final

import msgspec

from raftlog.machine.checking.drawn.known import leaves_of
from raftlog.machine.checking.effects import OutsideEffect, package_of
from raftlog.machine.errors import MachineError
from raftlog.machine.wire import rewritten, split_call

_PARSERS: Final = frozenset(("loads", "match", "search", "fullmatch", "literal_eval", "split", "find"))
"""Names in code that takes text apart: what comes of drawn text may be anything."""
_MOST_TIMES: Final = 10
"""Any command can do something that often."""


def is_mistake(error: Exception) -> bool:
    """Whether no argument of the annotated type excuses an exception."""
    match error:
        case OutsideEffect() | NameError() | MachineError():  # of an error that is not declared
            return True
        case OverflowError():
            return str(error).startswith("can't serialize")  # a result of more than 64 bits
        case RuntimeError():
            return "during iteration" in str(error)
        case AttributeError() | TypeError():
            frames = (frame for frame, _ in walk_tb(error.__traceback__))
            return all(
                _PARSERS.isdisjoint(frame.f_code.co_names)
                for frame in frames
                if package_of(frame) != "raftlog"
            )
        case _:
            return False


def finds_nothing(error: Exception) -> bool:
    """Whether something in the state may be empty: `max([])`, `[].pop()`, `0 / 0`."""
    text = str(error)
    return (
        isinstance(error, ZeroDivisionError | StopIteration)
        or "empty" in text
        or text == "index out of range"
    )


def without_quotes(body: bytes) -> bytes:
    """The call with no apostrophe in its texts."""
    parts = rewritten(split_call(body), lambda part: part.replace("'", "") if isinstance(part, str) else part)
    return msgspec.msgpack.encode(parts)


def may_loop(arguments: Sequence[object]) -> bool:
    """Whether a correct command may take long for these, or for ever: an unusual number, or something empty."""
    return not all(arguments) or not all(
        isinstance(each, str) or (isinstance(each, int | float) and 1 <= each <= _MOST_TIMES)
        for each in leaves_of(arguments)
    )
