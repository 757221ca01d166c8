"""Describes where an exception of the user's code came from, without the frames of raftlog that called that code."""

import sysconfig
import traceback
from pathlib import Path
from types import TracebackType

from raftlog.util.text import describe_error, error_location, printable

_OWN_FOLDER = f"{Path(__file__).parents[1]}/"
_MAX_LINES = 200
_MAX_LINE_LENGTH = 500


def describe_with_line(error: BaseException) -> str:
    """Return `Type: message (package/file.py line 7)`, naming the user's line also if a library has raised."""
    # The message of a syntax error has the line.
    if error.__traceback__ is None or (isinstance(error, SyntaxError) and error.filename):
        return describe_error(error)
    foreign = _OWN_FOLDER, "<", sysconfig.get_path("stdlib"), sysconfig.get_path("purelib")
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        if not frame.f_code.co_filename.startswith(foreign):
            path = Path(frame.f_code.co_filename)
            return f"{describe_error(error)} ({path.parent.name}/{path.name} line {line})"
    return f"{describe_error(error)} ({error_location(error)})"


def traceback_lines(error: BaseException) -> list[str]:
    """Return the printable lines of a traceback, with the exception's causes and a group's members."""
    start = _first_frame_of_user(error.__traceback__)
    try:
        trace = traceback.TracebackException(type(error), error, start, compact=True)
        while len(trace.stack) > 1 and trace.stack[-1].filename.startswith(_OWN_FOLDER):
            trace.stack.pop()  # where raftlog has rejected the user's call
        parts = list(trace.format())
    except BaseException:  # noqa: BLE001 - formatting reads attributes, which run the user's code
        parts = traceback.format_tb(start)
    lines = "".join(parts).splitlines()
    if len(lines) > _MAX_LINES:
        lines[_MAX_LINES // 2 : -_MAX_LINES // 2] = ["..."]
    return [printable(line[:_MAX_LINE_LENGTH]) for line in lines]


def _first_frame_of_user(step: TracebackType | None) -> TracebackType | None:
    callers = _OWN_FOLDER, "<", f"{sysconfig.get_path('stdlib')}/importlib/"
    while step is not None and step.tb_frame.f_code.co_filename.startswith(callers):
        step = step.tb_next
    return step


def leaf_errors(error: BaseException) -> list[BaseException]:
    """Flatten nested exception groups. Any other exception is its own only leaf."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaf_errors(inner)]
    return [error]
