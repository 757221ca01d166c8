"""Execution of a command while a lock is held, for `raftlog lock`.

`run_command` starts two helper processes:

- The guard process (`guard.py`) is a watchdog and the command's parent. It receives each new lease deadline, and
  kills the command in time even if this process is paused or killed.
- The witness process (`_WITNESS`) tells whether a signal was sent to the whole process group.
"""

import fcntl
import json
import os
import selectors
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from statemachines.held import guard
from statemachines.held.lease_keeper import HeldLock

_CHECK_SECONDS = 0.05
_PYTHON = (sys.executable, "-I", "-S")
_WITNESS = """
import os, select, signal, time
while asked := os.read(0, 1):
    time.sleep(0.05)  # timeout(1) and an outer lock signal us first, and the rest of the group a moment later
    if select.select([0], [], [], 0)[0]:
        asked += os.read(0, 4096)
    for number in dict.fromkeys(asked):
        seen = number in signal.sigpending()
        while number in signal.sigpending():  # real-time signals queue up
            signal.sigwait([number])
        os.write(0, b"%s %d\\n" % (b"group-signal" if seen else b"signal", number))
"""
"""The source of a process that waits in our process group and reports whether it also received a signal.

The command shares that group, so it receives Ctrl-C and `kill %1` directly and must not get them forwarded again.
There is no other way to tell whether a signal was sent to a group or to a single process.
"""


@dataclass(slots=True)
class CommandOutcome:
    """The outcome of a command that ran under a lock."""

    pid: int = 0
    """The command's process id, or 0 if the command was not started."""
    start_error: int = 0
    """The errno if the command could not be started, otherwise 0."""
    code: int | None = None
    """The exit code (128 + N for signal N), or None if the supervising guard process never reported one."""
    overdue: bool = False
    """Whether the command was terminated, or never started, because the lease was about to expire."""
    interrupted: bool = False
    """Whether our process group received SIGINT, as from Ctrl-C."""
    killed: str = ""
    """A description of the processes that were killed because their supervisor, the guard process, had died."""


def run_command(
    command: Sequence[str],
    lock: HeldLock,
    *,
    grace: float,
    linger: float | None = None,
    close: bool = False,
    on_leftovers: Callable[[str], None] = lambda processes: None,
) -> CommandOutcome:
    """Run a command with the fencing token in its environment, and wait until all its processes have exited.

    The processes get SIGTERM `grace` seconds before `lock.valid_until`, and SIGKILL at that time or when the lock
    is lost. `guard.Options` describes `linger` and `close`. `on_leftovers` gets a description of the processes that
    outlive the command for long, and must not block. Call this from the main thread only.
    """
    environment = guard.initial_environment()
    environment |= {b"RAFTLOG_LOCK_NAME": lock.name.encode(), b"RAFTLOG_LOCK_TOKEN": b"%d" % lock.token}
    outcome = CommandOutcome()
    with ExitStack() as stack:
        link, guard_end = map(stack.enter_context, socket.socketpair())
        witness, witness_end = map(stack.enter_context, socket.socketpair())

        def on_signal(number: int) -> None:
            outcome.interrupted |= number == signal.SIGINT  # until the witness says otherwise
            try:
                witness.sendall(bytes([number]))
            except OSError:  # the witness was killed
                _send(link, b"signal %d\n" % number)

        def start() -> None:
            # Start the witness after the command's process is forked but before it executes, so that the command
            # receives every group signal that the witness sees.
            with witness_end, _signals_blocked():
                process = subprocess.Popen(
                    [*_PYTHON, "-c", _WITNESS], stdin=witness_end.fileno(), stderr=subprocess.DEVNULL
                )
            unrelated_pids.add(process.pid)
            stack.enter_context(process)
            stack.callback(process.kill)
            _send(link, b"start\n")

        stack.enter_context(signal_handlers(guard.FORWARDED, on_signal))
        # If the guard dies, this process adopts the command's processes. Remember any children inherited from
        # before `exec`, which must not be killed along with them.
        unrelated_pids = {
            descendant.pid for descendant in guard.descendants(guard.process_table(), {os.getpid()})
        }
        guard.set_subreaper(True)
        stack.callback(guard.set_subreaper, False)

        with guard_end, _signals_blocked() as blocked:
            # The copy is inheritable, and does not take the place of a closed standard stream.
            descriptor = fcntl.fcntl(guard_end, fcntl.F_DUPFD, 3)
            options = guard.Options(lock.valid_until, grace, linger, close, blocked)
            arguments = [*_PYTHON, guard.__file__, str(descriptor), json.dumps(options), *command]
            try:
                process = subprocess.Popen(arguments, env=environment, close_fds=False)
            finally:
                os.close(descriptor)
        try:
            _supervise_guard(link, witness, lock, outcome, start, on_leftovers)
        finally:
            link.close()  # the guard kills what is left
            process.send_signal(signal.SIGCONT)
            process.wait()
            # The guard died without cleaning up, so kill the command's processes before the lock is released.
            if outcome.code is None and outcome.pid and (process.returncode or not outcome.overdue):
                if sys.platform != "linux":  # nothing was adopted, and the command has outlived its parent
                    guard.send_signal(_tree_of(outcome.pid), signal.SIGKILL)
                outcome.killed = _kill_adopted(unrelated_pids)
    return outcome


@contextmanager
def signal_handlers(numbers: Sequence[int], handle: Callable[[int], None]) -> Iterator[None]:
    """Install `handle` for these signals during a block, except for ignored signals such as SIGHUP under `nohup`."""
    previous_handlers = {
        number: signal.signal(number, lambda number, frame: handle(number))
        for number in numbers
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


@contextmanager
def _signals_blocked() -> Iterator[list[int]]:
    """Block the forwarded signals here and in processes started in the block, and yield the previous mask."""
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, guard.FORWARDED)
    try:
        yield sorted(previous_mask)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


def _supervise_guard(
    link: socket.socket,
    witness: socket.socket,
    lock: HeldLock,
    outcome: CommandOutcome,
    start: Callable[[], None],
    on_leftovers: Callable[[str], None],
) -> None:
    """Talk to the guard process, which supervises the command, until it finishes or the lock is lost.

    Send the guard process each new lease deadline and each signal, and record its reports in `outcome`.
    """
    link.settimeout(_CHECK_SECONDS)
    deadline = 0.0
    with selectors.PollSelector() as selector:
        received = {
            selector.register(connection, selectors.EVENT_READ).fd: b"" for connection in (link, witness)
        }
        while True:
            ready = selector.select(_CHECK_SECONDS)
            if not ready and lock.lost:
                outcome.overdue = True
                return
            for key, _ in ready:
                try:
                    data = os.read(key.fd, 4096)
                except ConnectionError:
                    data = b""
                if not data:
                    if key.fileobj is link:
                        return
                    selector.unregister(witness)
                *lines, received[key.fd] = (received[key.fd] + data).split(b"\n")
                for line in lines:
                    match line.decode().split():
                        case ["forked", pid]:
                            outcome.pid = int(pid)
                            start()
                        case ["failed", number]:
                            outcome.pid, outcome.start_error = 0, int(number)
                        case ["ended", code]:
                            outcome.code = int(code)
                            return
                        case ["overdue"]:
                            outcome.overdue = True
                        case ["leftovers", *words]:
                            on_leftovers(" ".join(words))
                        case [kind, number]:  # from the witness
                            if int(number) == signal.SIGINT:
                                outcome.interrupted = kind == "group-signal"
                            _send(link, line + b"\n")
                        case _:
                            raise AssertionError(f"unknown report {line!r}")
            if lock.valid_until != deadline:
                deadline = lock.valid_until
                _send(link, b"until %r\n" % deadline)


def _tree_of(pid: int) -> list[guard.Process]:
    """Return the command's process and its descendants. The process group is checked in case the pid was reused."""
    table = guard.process_table()
    root = [process for process in table if (process.pid, process.group) == (pid, os.getpgrp())]
    return root + guard.descendants(table, {process.pid for process in root})


def _kill_adopted(unrelated_pids: set[int]) -> str:
    """Kill the command's orphans after their supervisor, the guard process, has died.

    Wait until these processes are gone, and return their description.
    """
    killed: dict[int, guard.Process] = {}
    while True:
        table = [process for process in guard.process_table() if process.pid not in unrelated_pids]
        adopted = guard.descendants(table, {os.getpid()})
        if not adopted:
            return guard.describe(list(killed.values())) if killed else ""
        guard.send_signal(adopted, signal.SIGKILL)
        killed |= {process.pid: process for process in adopted}
        time.sleep(_CHECK_SECONDS)
        for orphan in adopted:
            with suppress(ChildProcessError):
                os.waitpid(orphan.pid, os.WNOHANG)


def _send(link: socket.socket, data: bytes) -> None:
    with suppress(OSError):  # the other process has exited
        link.sendall(data)
