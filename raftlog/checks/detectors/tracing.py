"""Locates exceptions and return statements in the user's code, and describes them for failure messages."""

import dis
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Any

from raftlog.checks.state_access import is_in_codec
from raftlog.machine.errors import MachineError
from raftlog.machine.sandbox.scope import package_of

LIBRARIES = sys.stdlib_module_names | {"raftlog", "jepsen_like"}
"""Top-level packages that are not user code."""
_LIBRARY_PACKAGES = ("jepsen_like", "raftlog", "asyncio", "collections", "contextlib", "random", "msgspec")


@contextmanager
def traced(trace: Callable[[FrameType, str, Any], Any]) -> Iterator[None]:
    """Install a `sys.settrace` function for the block, and then restore the previous one, such as a debugger's."""
    previous_trace = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(previous_trace)


def location_of(error: BaseException) -> str:
    """Format where an exception was raised, as in `Tags.add (tags.py:17)`.

    Use the innermost frame in user code, or else the innermost frame of all.
    """
    user_location = innermost_location = ""
    traceback: TracebackType | None = error.__traceback__
    while traceback is not None:
        frame = traceback.tb_frame
        innermost_location = _location(frame, traceback.tb_lineno)
        if str(frame.f_globals.get("__name__", "")).partition(".")[0] not in _LIBRARY_PACKAGES:
            user_location = innermost_location
        traceback = traceback.tb_next
    return user_location or innermost_location


def describe(error: BaseException) -> str:
    """Format an exception as one line: its type, message and location in the user's code."""
    message = str(error).partition("\n")[0]
    location = location_of(error)
    return f"{type(error).__name__}{': ' if message else ''}{message}{f', in {location}' if location else ''}"


def describe_fault(error: BaseException, *, changed: bool) -> str:
    """Format a command's undeclared exception, with advice.

    `changed` says whether the command's changes have stayed, because its class saves its own state.
    """
    name, text = type(error).__name__, describe(error)
    if "during iteration" in text:
        return f"{text}: iterate over a copy, as in list(...)"
    if is_sql_syntax_error(error):
        return f"{text}: pass values as parameters, with ? in the statement"
    if isinstance(error, MachineError):
        return f"{text}: declare it, as in @command(errors=[{name}])"
    if changed:
        return (
            f"{text}: what was changed before stays so on every node, because the class saves its own state; check "
            "first, and raise a declared MachineError"
        )
    if was_raised(error):
        return (
            f"{text}: clients get that as a fault of the state machine; raise a MachineError that errors= "
            "declares"
        )
    return text


def is_sql_syntax_error(error: BaseException) -> bool:
    """Return whether an exception is an SQLite syntax error."""
    return isinstance(error, sqlite3.Error) and any(
        words in str(error) for words in ("syntax error", "unrecognized token")
    )


def was_raised(error: BaseException) -> bool:
    """Return whether an exception comes from a `raise` statement in user code. An `assert` does not count."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    if traceback is None or isinstance(error, AssertionError) or not is_user_code(traceback.tb_frame):
        return False
    return dis.opname[traceback.tb_frame.f_code.co_code[traceback.tb_lasti]] == "RAISE_VARARGS"


def location_of_return(run: Callable[[], object]) -> str:
    """Call `run`, and return the location of the last return from user code, or ""."""
    location = ""

    def trace(frame: FrameType, event: str, about: Any) -> Any:
        nonlocal location
        if event == "return" and is_user_code(frame) and not is_in_codec(frame):
            location = _location(frame, frame.f_lineno)
        return trace

    with traced(trace):
        run()
    return location


def location_of_declared(run: Callable[[], object]) -> str:
    """Call `run`, and return where it last raised a declared error, or "".

    Tracing is needed because a declared error becomes a result, and never propagates as an exception.
    """
    errors: list[MachineError] = []

    def trace(frame: FrameType, event: str, about: Any) -> Any:
        if event == "exception" and isinstance(about[1], MachineError):
            errors.append(about[1])
        return trace

    with traced(trace):
        run()
    return location_of(errors[-1]) if errors else ""


def _location(frame: FrameType, line: int) -> str:
    return f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{line})"


def is_user_code(frame: FrameType) -> bool:
    """Return whether a frame runs the user's code rather than a library's."""
    return (
        (package := package_of(frame)) not in LIBRARIES
        and not package.startswith("namedtuple_")  # the generated `__new__`, also of raftlog's own tuples
        and "site-packages" not in frame.f_code.co_filename
    )
