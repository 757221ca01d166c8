"""Runs a check's own code on states, and recognizes the frames in which raftlog fetches or stores a value."""

from collections.abc import Callable, Sequence
from functools import partial
from traceback import walk_tb
from types import FrameType
from typing import Final

from raftlog.machine.optional.protocols import LogClock
from raftlog.machine.sandbox.calls import sandbox_of
from raftlog.machine.sandbox.queries import QueryScope
from raftlog.machine.state_kinds import access_to
from raftlog.machine.state_machine import Context, StateMachine

_ATOMIC: Final = "raftlog.machine.atomic."
_TRACKING: Final = "raftlog.machine.tracking."
_CODECS: Final = (
    f"{_ATOMIC}transaction",
    f"{_ATOMIC}value_codec",
    f"{_ATOMIC}indexes.upkeep",
    f"{_TRACKING}commit",
    f"{_TRACKING}trackers",
    f"{_TRACKING}record_trackers",
)
_STORING: Final = ("Store._store", "_reject_new_attributes", "Table.__setitem__", "TrackedState._check")


def read_states[T](machines: Sequence[StateMachine], read: Callable[[], T]) -> T:
    """Call `read` between two commands. State machines treat it as a query, and undo what it changes."""
    for machine in machines:
        read = partial(access_to(machine).read, read)
    return read()


def at_log_time[T](machine: StateMachine, clock: Context | LogClock, work: Callable[[], T]) -> T:
    """Call an invariant with the clocks of a query, so that it can compare them with the times in the state."""
    if (sandbox := sandbox_of(type(machine))) is None:
        return work()
    return QueryScope(sandbox.user_modules, partial(LogClock, clock.log_time, clock.monotonic)).run(work)


def is_unstorable(error: BaseException | None) -> bool:
    """Return whether a command has failed because a restore would not bring back what the command has stored."""
    return isinstance(error, TypeError) and any(
        _module(frame).startswith((_ATOMIC, _TRACKING)) and frame.f_code.co_qualname in _STORING
        for frame, _ in walk_tb(error.__traceback__)
    )


def is_in_codec(frame: FrameType | None) -> bool:
    """Return whether a frame, such as that of a `__post_init__`, runs because a value is being fetched or stored."""
    while frame is not None and _module(frame) not in _CODECS:
        frame = frame.f_back
    return frame is not None


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))
