"""Finds the moment from which a command does something else, such as the end of a lease, however that is stored."""

from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from raftlog.core.ids import Micros
from raftlog.machine.checking.effects import is_users
from raftlog.machine.checking.endless import StepLimitReached
from raftlog.machine.checking.tracing import traced

_MAX_INSTRUCTIONS: Final = 30_000
"""The limit for one replay. A command that catches up with each second of a year is not worth a binary search."""


def find_expiry(behaviour_at: Callable[[Micros], object], now: Micros, latest: Micros) -> Micros | None:
    """A microsecond at which the behaviour ceases to be that of now, by bisection; None: it is the same at `latest`."""
    present = behaviour_at(now)
    if behaviour_at(latest) == present:
        return None
    while latest - now > 1:
        middle = (now + latest) // 2
        now, latest = (middle, latest) if behaviour_at(middle) == present else (now, middle)
    return latest


def behaviour_of(run: Callable[[], object]) -> object:
    """The branches that the user's code takes, and the outline of what `run` returns.

    `run` must call the user's code through `run_limited`, which handles the step limit.
    """
    path: list[int] = []

    def trace(frame: FrameType, event: str, about: Any) -> Any:
        if not is_users(frame):
            return None
        frame.f_trace_opcodes = True  # one line may have several branches
        path.append(frame.f_lasti)
        if len(path) > _MAX_INSTRUCTIONS:
            raise StepLimitReached
        return trace

    with traced(trace):
        answer = run()
    return path, _outline(answer)


def _outline(value: object) -> object:
    """Which parts of a value are empty or zero. The values themselves may hold the time, and differ at each moment."""
    if isinstance(value, dict):
        return _outline(list(value.values()))
    return [_outline(each) for each in value] if isinstance(value, list) else bool(value)
