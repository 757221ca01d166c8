"""Marks the one run of a command, query or handler that a developer should see.

A command runs on every node, and again in every replay. Its *first run* is the one on the leader that has appended
its entry. Queries and handlers run on one node, so each of their runs is a first run.
`raftlog.server.runtime.terminal` shows what first runs print, and opens their breakpoints. In a process without an
`Observer`, the marks do nothing.
"""

import os
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from types import FrameType

OUTPUT_FILE = "output.log"
"""The file in a cluster's directory with the prints and tracebacks of the user's code, each once."""
OUTPUT_VARIABLE = "RAFTLOG_NODE_OUTPUT"
"""Names the file to which a node of a local or test cluster appends what the developer should see."""
DEBUGGER_VARIABLE = "RAFTLOG_NODE_DEBUGGER"
"""Names the Unix socket that leads to the developer's terminal. Its server sends a newline to grant the terminal."""


@dataclass(slots=True)
class Observer:
    """The developer who watches this process."""

    show: Callable[[str], object] | None = None
    """Passes text to the developer's terminal; None while nobody watches."""
    stopped_at: str = ""
    """The breakpoint at which a debugger is open. Nothing that waits for the stopped code should time out."""


class _ThreadMark(threading.local):
    def __init__(self) -> None:
        self.run: ExitStack | None = None
        self.unfinished_line: list[str] = []


observer = Observer()
# A state machine runs in a context of its own, so its thread is marked instead.
_of_thread = _ThreadMark()
_of_task: ContextVar[ExitStack | None] = ContextVar("first run", default=None)
_UNMARKED = nullcontext()


def first_run(is_first: bool = True) -> AbstractContextManager[object]:
    """Return a context manager that marks its block as a first run. The block must not await."""
    if observer.show is None or not is_first:
        return _UNMARKED
    run = _of_thread.run = ExitStack()
    run.callback(setattr, _of_thread, "run", None)
    run.callback(show_unfinished_line)
    return run


def first_run_of_task() -> AbstractContextManager[object]:
    """Return a context manager that marks a coroutine's block as a first run, with the tasks that start in it."""
    if observer.show is None:
        return _UNMARKED
    run = ExitStack()
    run.callback(_of_task.reset, _of_task.set(run))
    run.callback(show_unfinished_line)
    return run


def current_first_run() -> ExitStack | None:
    """Return the stack that is closed at the end of the current first run, or None outside a first run."""
    return _of_thread.run or _of_task.get()


def show(text: str) -> None:
    """Pass text to the developer, if this is a first run.

    `print` writes a line in several pieces. They wait for the line's end, so that no other thread or node gets between.
    """
    if observer.show is None or current_first_run() is None:
        return
    lines, newline, rest = text.rpartition("\n")
    if newline:
        _of_thread.unfinished_line.append(lines + newline)
        show_unfinished_line()
    if rest:
        _of_thread.unfinished_line.append(rest)


def show_unfinished_line() -> None:
    """Pass on the text that `show` has held back in this thread."""
    pieces, _of_thread.unfinished_line = _of_thread.unfinished_line, []
    if pieces and observer.show is not None:
        observer.show("".join(pieces))


def is_foreground_terminal() -> bool:
    """Return whether standard input is a terminal that this process may read."""
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


def redirect_breakpoints(on_breakpoint: Callable[[FrameType], object] = lambda frame: None) -> None:
    """Pass the calling frame of `breakpoint()` and `pdb.set_trace()` to a function, which by default skips them.

    A debugger that finds no input would end the command with an exception, and change its result in this process only.
    """
    import pdb

    def hook(*arguments: object, **options: object) -> None:
        if os.environ.get("PYTHONBREAKPOINT") != "0":
            on_breakpoint(sys._getframe(1))

    sys.breakpointhook = pdb.set_trace = hook
