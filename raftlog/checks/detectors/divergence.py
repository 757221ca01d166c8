"""Records user code line by line, to find where two replicas diverge or where the state changes.

`apply_in_steps` records one command in each replica, and `first_divergence` compares the recordings.
"""

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import pairwise
from types import FrameType
from typing import Any, Final

import msgspec
import xxhash

from raftlog.checks.detectors.tracing import is_user_code, traced
from raftlog.checks.state_access import is_in_codec
from raftlog.machine.state_kinds import access_to
from raftlog.machine.state_machine import StateMachine

_MAX_LINES: Final = 2_000
"""Max number of recorded lines per command."""
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")


class Place(msgspec.Struct, frozen=True, array_like=True):
    """A line of the user's code."""

    function: str
    file: str
    line: int

    def __str__(self) -> str:
        return f"{self.function} ({os.path.basename(self.file)}, line {self.line})"


class RecordedLine(msgspec.Struct, frozen=True, array_like=True):
    """The state of a function when it reached a line or returned."""

    at: Place
    after: Place
    """The line that ran before this one."""
    values: int
    """A hash of the function's variables and the state machine's attributes."""
    state: int
    """The value of the `state` callback, by default a hash of the attributes; 0 if no variable is the state machine."""


def first_divergence(first: Sequence[RecordedLine], second: Sequence[RecordedLine]) -> Place | None:
    """Return the line after which two recordings first differ, or None."""
    pairs = zip(first, second, strict=False)
    return next(
        (
            line.after
            for line, other_line in pairs
            if (line.at, line.values) != (other_line.at, other_line.values)
        ),
        None,
    )


def first_change(lines: Sequence[RecordedLine]) -> Place | None:
    """Return the first line that changes the state machine, or None."""
    with_state = [line for line in lines if line.state]
    return next(
        (current.after for previous, current in pairwise(with_state) if previous.state != current.state), None
    )


@contextmanager
def recording(
    lines: list[RecordedLine], state: Callable[[StateMachine], int] | None = None
) -> Iterator[None]:
    """Append the lines of user code that the block executes to `lines`. `state` computes `RecordedLine.state`."""
    current_lines: dict[FrameType, Place] = {}
    """The current line of each frame."""

    def trace(frame: FrameType, event: str, arg: Any) -> Any:
        if not is_user_code(frame) or len(lines) >= _MAX_LINES or (event == "call" and is_in_codec(frame)):
            return None
        place = Place(frame.f_code.co_qualname, frame.f_code.co_filename, frame.f_lineno)
        if event == "line":
            outer = frame.f_back
            while outer is not None and outer not in current_lines:
                outer = outer.f_back
            caller = place if outer is None else current_lines[outer]
            lines.append(
                RecordedLine(place, current_lines.get(frame, caller), *_hashes(dict(frame.f_locals), state))
            )
            current_lines[frame] = place
        elif event == "return":
            lines.append(RecordedLine(place, place, *_hashes({**frame.f_locals, "return": arg}, state)))
            current_lines.pop(frame, None)
        return trace

    with traced(trace):
        yield


def _hashes(values: dict[str, Any], state_of: Callable[[StateMachine], int] | None) -> tuple[int, int]:
    """Return a hash of all variables, and the state value of the state machine among them."""
    hashed, state = xxhash.xxh3_64(), 0
    for name, value in sorted(values.items()):
        if isinstance(value, StateMachine):  # keep memory addresses here: they are part of the state
            text = repr([(attribute, _text(item)) for attribute, item in access_to(value).values().items()])
            with suppress(Exception):  # in the midst of a change
                state = (
                    state_of(value) if state_of else xxhash.xxh3_64_intdigest(text.encode(errors="replace"))
                )
        else:
            text = _ADDRESS.sub("", _text(value))
        hashed.update(f"{name}={text};".encode(errors="replace"))
    return hashed.intdigest(), state


def _text(value: object) -> str:
    try:
        return repr(sorted(map(repr, value)) if isinstance(value, set | frozenset) else value)
    except Exception as error:  # noqa: BLE001 - a __repr__ of the user's, in the midst of a change
        return type(error).__name__
