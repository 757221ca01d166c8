"""Runs a command while a lock is held, under a `guard` that gets each new end of the lease."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from statemachines.held import guard
from statemachines.held.tenure import HeldLock

_CHECK_SECONDS = 0.05


@dataclass(slots=True)
class CommandEnd:
    """What the guard has reported of a command."""

    group: int = 0
    """Its process group; 0: it was not started."""
    start_error: int = 0
    """The errno with which it could not be started."""
    code: int | None = None
    """Its exit code, 128 and the number for a signal. None: the guard has not seen its end."""
    overdue: bool = False
    """It was ended, or not started, because the lease was about to end."""


def run_command(command: Sequence[str], lock: HeldLock, *, grace: float) -> CommandEnd:
    """Run a command with the token in its environment, until no process of its group is left. For the main thread.

    The group gets SIGTERM `grace` seconds before `lock.valid_until`, and SIGKILL at that time or when the lock is lost.
    """
    environment = guard.initial_environment()
    environment |= {b"RAFTLOG_LOCK_NAME": lock.name.encode(), b"RAFTLOG_LOCK_TOKEN": b"%d" % lock.token}
    ours, theirs = socket.socketpair()
    theirs.set_inheritable(True)
    arguments = [str(theirs.fileno()), repr(grace), repr(lock.valid_until), *command]
    end = CommandEnd()
    with ours, handling(guard.FORWARDED, lambda number: _send(ours, f"signal {number}")):
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", guard.__file__, *arguments],
                env=environment,
                close_fds=False,
                process_group=0,  # what kills or stops our group must spare it
            )
        try:
            _feed_guard(ours, lock, end)
        finally:
            ours.shutdown(socket.SHUT_RDWR)  # the guard kills what is left
            process.send_signal(signal.SIGCONT)
            if process.wait() != 0 and end.group:  # it has died itself
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(end.group, signal.SIGKILL)
    return end


@contextmanager
def handling(numbers: Sequence[signal.Signals], handle: Callable[[int], None]) -> Iterator[None]:
    """Handle these signals for a block, but for those that are ignored, as SIGHUP is under `nohup`."""
    before = {
        number: signal.signal(number, lambda number, frame: handle(number))
        for number in numbers
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _feed_guard(link: socket.socket, lock: HeldLock, end: CommandEnd) -> None:
    """Send deadlines and receive reports, until the guard has ended or the lock is lost."""
    link.settimeout(_CHECK_SECONDS)
    deadline, received = 0.0, b""
    while True:
        try:
            data = link.recv(4096)
        except TimeoutError:
            if lock.lost:
                end.overdue = True
                return
        except ConnectionError:
            return
        else:
            if not data:
                return
            *lines, received = (received + data).split(b"\n")
            for line in lines:
                _record(line.decode(), end)
        if lock.valid_until != deadline:
            deadline = lock.valid_until
            _send(link, f"until {deadline!r}")


def _record(line: str, end: CommandEnd) -> None:
    match line.split():
        case ["started", pid]:
            end.group = int(pid)
        case ["failed", number]:
            end.group, end.start_error = 0, int(number)
        case ["ended", code]:
            end.code = int(code)
        case _:
            end.overdue = True


def _send(link: socket.socket, line: str) -> None:
    with suppress(OSError):  # the guard has ended
        link.sendall(f"{line}\n".encode())
