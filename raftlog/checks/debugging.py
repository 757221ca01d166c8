"""Makes `print`, `logging` and `breakpoint()` in a state machine act once, although a check repeats every command.

A command runs on each simulated node, and again in replays and while a failure is shrunk. Three nested scopes select
the one execution that people see:

- `debug_session` lasts for a whole check, and silences all code that raftlog runs as a state machine.
- `observed_run` is one log or one simulated run. Its output is shown at once, or kept for the check to show later.
- `observed` is one call within that run.
"""

import logging
import os
import signal
import sys
import threading
import warnings
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from types import FrameType
from typing import Any, Final, TextIO

TERMINAL_VARIABLE: Final = "RAFTLOG_TERMINAL_PID"
"""The id of a process that has a terminal although its standard input is redirected, as under pytest's capture."""
_MAX_LINES: Final = 200
_MAX_WRITES: Final = 10_000
_RUNS_STATE_MACHINES: Final = ("raftlog.machine.", "raftlog.checks.")
_NEVER_SILENCED: Final = ("bdb", "warnings", "_py_warnings")
_QUITS: Final = ("BdbQuit", "Exit")
"""The names of the exceptions with which pdb and pytest's pdb end a program."""


class ObservedRun:
    """The output of one log or one simulated run."""

    def __init__(self, *, is_live: bool) -> None:
        self.is_live = is_live
        self.writes = deque[str](maxlen=_MAX_WRITES)
        self.first_calls: dict[Hashable, _Call] = {}
        """For each command that has printed or logged, the execution that did so first."""

    @property
    def output(self) -> str:
        """The last lines that were printed and not shown."""
        lines = "".join(self.writes).splitlines()
        return "\n".join(["...", *lines[-_MAX_LINES:]] if len(lines) > _MAX_LINES else lines)


class _Call:
    """One execution of users' code, which may be a batch of commands."""

    def __init__(self, run: ObservedRun, command: Callable[[], Hashable] | None) -> None:
        self.run = run
        self._command = command
        self.debugger: ExitStack | None = None
        """What to undo after the call, once it has stopped at a breakpoint."""

    @property
    def is_first(self) -> bool:
        return self._command is None or self.run.first_calls.setdefault(self._command(), self) is self


class DebugSession:
    """The state of `debug_session`, and its `sys.breakpointhook`."""

    def __init__(self, while_debugging: Callable[[], AbstractContextManager[object]]) -> None:
        self.skipped: dict[str, None] = {}
        """The places of the breakpoints that were skipped for lack of a terminal."""
        self.run: ObservedRun | None = None
        self.call: _Call | None = None
        self.quit: BaseException | None = None
        """The exception with which the user has left the debugger."""
        self._while_debugging = while_debugging
        self._process, self._thread = os.getpid(), threading.get_ident()
        self._hook = sys.breakpointhook
        self._first_runs: dict[str, ObservedRun] = {}
        """For each breakpoint, the only run in which it stops."""

    def is_in_state_machine(self) -> bool:
        """Return whether the code that has called this module runs on behalf of a state machine."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and threading.get_ident() == self._thread:
            module = str(frame.f_globals.get("__name__", ""))
            if module in _NEVER_SILENCED:
                return False
            if module != __name__ and module.startswith(_RUNS_STATE_MACHINES):
                return True
            frame = frame.f_back
        return False

    @property
    def first_call(self) -> _Call | None:
        """The running call, if it is observed and no other node has run it before."""
        return self.call if self.call is not None and self.call.is_first else None

    def wrap_streams(self) -> None:
        """Filter the standard streams. Pytest replaces them whenever it enters or leaves its debugger."""
        if sys.stdout is not None and not isinstance(sys.stdout, _Stream):
            sys.stdout = _Stream(sys.stdout)
        if sys.stderr is not None and not isinstance(sys.stderr, _Stream):
            sys.stderr = _Stream(sys.stderr)

    # A debugger stops in the frame that has called it. This property returns before `breakpoint()` calls the result,
    # so that frame is the user's. A method would be that frame itself.
    @property
    def __call__(self) -> Callable[..., object]:
        if not self.is_in_state_machine():
            return self._hook
        if (call := self.first_call) is None or self.quit or os.environ.get("PYTHONBREAKPOINT") == "0":
            return skip_breakpoint
        frame = sys._getframe(1)
        place = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        if not self._has_terminal():
            self.skipped[place] = None
            return skip_breakpoint
        if self._first_runs.setdefault(place, call.run) is not call.run:
            return skip_breakpoint
        # Lift the detector of host reads and the time limit. Both belong to this call, and end with it.
        sys.setprofile(None)
        signal.setitimer(signal.ITIMER_PROF, 0)
        if call.debugger is None:
            call.debugger = ExitStack()
            call.debugger.enter_context(self._while_debugging())
        call.run.is_live = True
        sys.stdout.write("".join(call.run.writes))
        call.run.writes.clear()
        return self._hook

    def _has_terminal(self) -> bool:
        if os.getpid() != self._process:  # forks would compete for the keyboard
            return False
        is_captured = os.environ.get(TERMINAL_VARIABLE) == str(self._process)
        return is_captured or (sys.stdin is not None and not sys.stdin.closed and sys.stdin.isatty())


class _Stream:
    """A standard stream that drops or keeps what state machines write, and passes on everything else."""

    def __init__(self, target: TextIO) -> None:
        self.target = target

    def write(self, text: str) -> int:
        if (session := _Current.session) is None or not session.is_in_state_machine():
            return self.target.write(text)
        if (call := session.first_call) is not None:
            (self.target.write if call.run.is_live else call.run.writes.append)(text)
        return len(text)

    def flush(self) -> None:
        self.target.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.target, name)


class _Current:
    session: DebugSession | None = None


def skip_breakpoint(*args: object, **options: object) -> None:
    """Do nothing, as a `sys.breakpointhook`."""


@contextmanager
def debug_session(
    while_debugging: Callable[[], AbstractContextManager[object]] = nullcontext,
) -> Iterator[DebugSession]:
    """Silence state machines in this thread, except in `observed` calls. Warn at the end if breakpoints were skipped.

    `while_debugging` is entered from a breakpoint to the end of its call.
    """
    if _Current.session is not None:
        yield _Current.session
        return
    session = _Current.session = DebugSession(while_debugging)
    hook, handle = sys.breakpointhook, logging.Logger.handle

    def handle_once(logger: logging.Logger, record: logging.LogRecord) -> None:
        if not session.is_in_state_machine() or session.first_call is not None:
            handle(logger, record)

    sys.breakpointhook, logging.Logger.handle = session, handle_once  # type: ignore[assignment, method-assign]
    session.wrap_streams()
    try:
        yield session
    finally:
        _Current.session = None
        sys.breakpointhook, logging.Logger.handle = hook, handle  # type: ignore[method-assign]
        for name in ("stdout", "stderr"):
            if isinstance(stream := getattr(sys, name), _Stream):
                setattr(sys, name, stream.target)
        if session.quit is not None:  # the check took the exception for a fault of the command
            raise session.quit from None
        if session.skipped:
            warnings.warn(
                f"skipped breakpoint() at {', '.join(session.skipped)}, because this process has no terminal: "
                "run the test in a terminal, and without parallel workers",
                RuntimeWarning,
                stacklevel=4,
            )


@contextmanager
def observed_run(*, is_live: bool = False) -> Iterator[ObservedRun]:
    """Let the `observed` calls in the block print, log and stop. Unless `is_live`, what they print is only kept."""
    run = ObservedRun(is_live=is_live)
    if (session := _Current.session) is None:
        yield run
        return
    outer, session.run = session.run, run
    try:
        yield run
    finally:
        session.run = outer


@contextmanager
def observed(command: Callable[[], Hashable] | None = None) -> Iterator[None]:
    """Mark a call of users' code as the one that people see, if a run is being observed.

    If several nodes make the call, `command` must identify the running command. Only its first execution is seen.
    """
    if (session := _Current.session) is None or session.run is None:
        yield
        return
    outer, call = session.call, _Call(session.run, command)
    session.call = call
    session.wrap_streams()
    try:
        yield
    except BaseException as error:
        if call.debugger is not None and type(error).__name__ in _QUITS:
            session.quit = error
        raise
    finally:
        session.call = outer
        if call.debugger is not None:
            call.debugger.close()
            session.wrap_streams()


def show_output(output: str, where: str) -> None:
    """Write the `ObservedRun.output` of a run under a heading, if there is any."""
    if output:
        stream = sys.stdout.target if isinstance(sys.stdout, _Stream) else sys.stdout
        stream.write(f"--- what the state machine printed {where}\n{output}\n")
