"""Connects a node's process to a developer: what first runs print or log is shown, and their breakpoints open pdb.

The nodes of a local cluster have no terminal of their own. They append to one file, which the cluster's command
copies to its terminal, and their debuggers talk to a socket of that command: see `raftlog.cli.node_output`.
"""

import io
import logging
import os
import pdb
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache, partial
from pathlib import Path
from types import FrameType
from typing import IO, NamedTuple

from raftlog.machine.code.sources import BUNDLED, INSTALLED
from raftlog.machine.sandbox.scope import package_of
from raftlog.util.files.private_files import private_opener
from raftlog.util.first_run import (
    DEBUGGER_VARIABLE,
    OUTPUT_VARIABLE,
    current_first_run,
    is_foreground_terminal,
    observer,
    redirect_breakpoints,
    show,
    show_unfinished_line,
)


class _Terminal(NamedTuple):
    input: IO[str]
    output: IO[str]


@cache
def connect_terminal(warn: Callable[[str], object]) -> bool:
    """Set up the standard streams and breakpoints of a node's process. Call this before importing the user's code.

    Args:
        warn: writes a warning to the node's log.

    Returns:
        Whether the node belongs to a local or test cluster.
    """
    # Programs that the user's code starts are not nodes of that cluster.
    output, debugger = os.environ.pop(OUTPUT_VARIABLE, ""), os.environ.pop(DEBUGGER_VARIABLE, "")
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    open_terminal: Callable[[ExitStack], _Terminal | None] = _own_terminal
    if output:
        observer.show = partial(_append, output)
        sys.stdout, sys.stderr = _ShownStream(1), _ShownStream(2)
        sys.stdin = io.StringIO()  # `input()` would wait for ever on the pipe from the parent
        open_terminal = partial(_borrow_terminal, debugger)
    elif is_foreground_terminal():
        observer.show = lambda text: None  # the terminal shows the streams themselves
    redirect_breakpoints(_Breakpoints(open_terminal, warn).stop)
    return bool(output)


def log_stream() -> IO[str]:
    """Return standard error for the node's own log, which the developer does not need to see."""
    return sys.stderr.unshown if isinstance(sys.stderr, _ShownStream) else sys.stderr


class ShownRecords(logging.Handler):
    """Shows what the user's code logs in a first run."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        if current_first_run() is None or record.name == "raftlog":
            return
        try:
            show(f"{self.format(record)}\n")
        except Exception:  # noqa: BLE001 - as in every handler
            self.handleError(record)


class _ShownStream(io.TextIOWrapper):
    """A standard stream that also shows what first runs write."""

    def __init__(self, descriptor: int) -> None:
        buffer = io.BufferedWriter(io.FileIO(descriptor, "w", closefd=False))
        super().__init__(buffer, "utf-8", "backslashreplace", line_buffering=True)
        self.unshown = open(descriptor, "w", 1, "utf-8", "backslashreplace", closefd=False)  # noqa: SIM115

    def write(self, text: str) -> int:
        with suppress(OSError):  # as in `_append`
            super().write(text)
        show(text)
        return len(text)

    def flush(self) -> None:
        show_unfinished_line()
        super().flush()


def _append(path: str, text: str) -> None:
    # An error would change the command's result on this node only.
    with suppress(OSError), open(path, "ab", opener=private_opener) as file:
        file.write(text.encode(errors="backslashreplace"))


def _own_terminal(session: ExitStack) -> _Terminal | None:
    return _Terminal(sys.stdin, sys.stdout) if is_foreground_terminal() else None


def _borrow_terminal(path: str, session: ExitStack) -> _Terminal | None:
    """Wait until no other node's debugger uses the developer's terminal. Return None if there is no terminal."""
    with suppress(OSError):
        connection = session.enter_context(socket.socket(socket.AF_UNIX))
        connection.connect(path)
        if connection.recv(1):
            lines = session.enter_context(connection.makefile(encoding="utf-8", errors="replace"))
            return _Terminal(lines, _SocketOutput(connection))
    return None


class _SocketOutput(io.StringIO):
    """Never raises, since the debugger runs inside the user's command."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__()
        self._connection = connection

    def write(self, text: str) -> int:
        with suppress(OSError):
            self._connection.sendall(text.encode(errors="backslashreplace"))
        return len(text)


class _Breakpoints:
    """Opens a debugger at the breakpoints of first runs, for one thread at a time, and skips all others."""

    def __init__(
        self, open_terminal: Callable[[ExitStack], _Terminal | None], warn: Callable[[str], object]
    ) -> None:
        self._open_terminal = open_terminal
        self._warn = warn
        self._skipped: set[str] = set()
        self._in_use = threading.Lock()
        self._open: _Debugger | None = None

    def stop(self, frame: FrameType) -> None:
        place = f"{Path(frame.f_code.co_filename).name} line {frame.f_lineno}"
        if (debugger := self._open) is not None and debugger.thread is threading.current_thread():
            debugger.stop_at(frame)
            return
        if (run := current_first_run()) is None:
            if observer.show is None:
                self._report_skipped(place)
            return
        with ExitStack() as session:
            session.enter_context(self._in_use)
            observer.stopped_at = place
            session.callback(setattr, observer, "stopped_at", "")
            if (terminal := self._open_terminal(session)) is None:
                self._report_skipped(place)
                return
            session.callback(setattr, self, "_open", None)
            debugger = self._open = _Debugger(terminal, session.pop_all())
        run.callback(debugger.end)
        debugger.stop_at(frame)

    def _report_skipped(self, place: str) -> None:
        if place not in self._skipped:
            self._skipped.add(place)
            text = f"skipped the breakpoint in {place}: a debugger needs `raftlog cluster` in a terminal"
            self._warn(text)
            show(f"warning: {text}\n")


class _Debugger(pdb.Pdb):
    """A pdb that cannot abort the command, which the other nodes complete. It ends with the first run at the latest."""

    def __init__(self, terminal: _Terminal, session: ExitStack) -> None:
        super().__init__(
            stdin=terminal.input,
            stdout=terminal.output,
            skip=["asyncio.*", "contextlib"],
            nosigint=True,
        )
        self.thread = threading.current_thread()
        self._session = session
        self._has_ended = False
        self._packages: set[str] = set()
        """The top-level packages with a breakpoint. These are the user's code, even if they are installed."""

    def stop_at(self, frame: FrameType) -> None:
        self._packages.add(package_of(frame))
        self.set_trace(frame)

    def stop_here(self, frame: FrameType) -> bool:
        """Stop only in the user's code, and in the libraries that it calls.

        After the command's last line, a step would otherwise stop in whatever the node calls next, such as `end`.
        """
        if self._has_ended or not super().stop_here(frame):
            return False
        for caller, _ in traceback.walk_stack(frame):
            if (package := package_of(caller)) == "raftlog":
                break
            is_library = package in BUNDLED or caller.f_code.co_filename.startswith(("<", *INSTALLED))
            if package in self._packages or not is_library:
                return True
        return False

    def end(self) -> None:
        """Stop tracing, and release the terminal."""
        if not self._has_ended:
            self._has_ended = True
            self.clear_all_breaks()
            super().set_continue()
            self._session.close()

    def set_continue(self) -> None:
        if self.breaks:
            super().set_continue()
        else:
            self.end()

    def do_quit(self, arg: str) -> bool | None:
        """q(uit) | exit: Leave the debugger, and let the command go on."""
        self.end()
        return True

    do_q = do_exit = do_EOF = do_quit  # noqa: N815

    def do_run(self, arg: str) -> bool | None:
        """run | restart: Not available, because the other nodes complete the command."""
        self.error("a command cannot be restarted: continue, and call it again")
        return None

    do_restart = do_run

    def cmdloop(self, intro: object = None) -> None:
        try:
            super().cmdloop(intro)
        except OSError:  # the terminal is gone
            self.end()
