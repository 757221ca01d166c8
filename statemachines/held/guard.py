"""The process between `raftlog lock` and its command: ends the command's process group before the lease is over.

It is a process of its own so that it acts also when `raftlog lock` is killed or stopped. It is run by its path, and
imports the standard library only. Arguments: the descriptor of a socket, seconds of grace, the first deadline, the
command. The socket carries lines:

    to the guard:    until SECONDS (the new deadline, by CLOCK_BOOTTIME), signal NUMBER; its end means "kill now"
    from the guard:  started PID, failed ERRNO, ended EXIT-CODE, overdue (it has begun to end the command)
"""

import ctypes
import glob
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress

FORWARDED = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH,
)  # fmt: skip
"""Signals to `raftlog lock` that are meant for the command."""

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_CHECK_SECONDS = 0.1
"""The longest sleep: timeouts stand still while the machine is suspended."""


class Guard:
    """Runs one command. Invariant: no process of its group is left when `run` returns."""

    def __init__(self, link: socket.socket, grace: float, deadline: float) -> None:
        self._link = link
        self._received = b""
        self._grace = grace
        self._deadline = deadline
        """When the group is killed. It gets SIGTERM `grace` seconds earlier."""
        self._terminating = self._overdue = False
        self._group = 0
        self._code: int | None = None
        self._parents_group = os.getpgid(os.getppid())
        self._wants_terminal = False

    def run(self, command: list[str]) -> None:
        """Start the command, and return when its group has ended."""
        wakeups = _wake_on_signals()
        _prctl(
            _PR_SET_CHILD_SUBREAPER, 1
        )  # orphans of the group are reaped here, so that it does become empty
        if _now() >= self._deadline - self._grace:
            self._report_overdue()
            return
        try:
            process = _start(command, self._before_exec)
        except OSError as error:
            self._send(f"failed {error.errno}")
            return
        self._group, process.returncode = process.pid, 0  # `_reap` waits for it
        while self._reap():
            self._enforce_deadline()
            self._lend_terminal()
            self._wait(wakeups)
        if not self._terminating and _now() >= self._deadline:  # this process was paused with the command
            self._report_overdue()
        if self._overdue:
            _kill_descendants()
        _move_terminal(self._group, self._parents_group)
        self._send(f"ended {self._code}")

    def _before_exec(self) -> None:
        """In the command's process. It reports itself: the guard may be killed before it could."""
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        self._send(f"started {os.getpid()}")

    def _reap(self) -> bool:
        """Collect the children that have ended or stopped. Returns whether the group has processes left."""
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                if os.WIFSTOPPED(child[1]):
                    self._handle_stop(os.WSTOPSIG(child[1]))
                elif child[0] == self._group:
                    code = os.waitstatus_to_exitcode(child[1])
                    self._code = code if code >= 0 else 128 - code
        return self._signal(0) or self._code is None

    def _handle_stop(self, number: int) -> None:
        if number in (signal.SIGTTIN, signal.SIGTTOU):
            self._wants_terminal = True
        elif number == signal.SIGTSTP:  # Ctrl-Z: the shell knows nothing of this group, and would hang
            self._signal(signal.SIGCONT)

    def _lend_terminal(self) -> None:
        """Only a command that uses the terminal gets it: another one in the pipeline may need it."""
        if self._wants_terminal and _move_terminal(self._parents_group, self._group):
            self._wants_terminal = False
            self._signal(signal.SIGCONT)

    def _enforce_deadline(self) -> None:
        now = _now()
        overdue = now >= self._deadline - self._grace
        if not self._terminating and (overdue or self._code is not None):  # or has left processes behind
            if self._code is None:
                self._report_overdue()
            self._terminating, self._deadline = True, min(self._deadline, now + self._grace)
            if now < self._deadline:
                self._signal(signal.SIGTERM)
                self._signal(signal.SIGCONT)
        if now >= self._deadline:
            self._signal(signal.SIGKILL)
            if self._overdue:
                _kill_descendants()

    def _wait(self, wakeups: socket.socket) -> None:
        left = self._deadline - (0 if self._terminating else self._grace) - _now()
        sockets = [wakeups] if self._link.fileno() < 0 else [wakeups, self._link]
        poll = select.poll()
        for each in sockets:
            poll.register(each, select.POLLIN)
        ready = dict(poll.poll(1000 * (min(left, _CHECK_SECONDS) if left > 0 else _CHECK_SECONDS / 10)))
        if wakeups.fileno() in ready:
            wakeups.recv(4096)
        if self._link.fileno() in ready:
            self._receive()

    def _receive(self) -> None:
        try:
            data = self._link.recv(4096)
        except ConnectionError:
            data = b""
        if not data:
            self._link.close()
            self._deadline = 0.0
        *lines, self._received = (self._received + data).split(b"\n")
        for word, number in map(bytes.split, lines):
            if word == b"signal":
                self._signal(int(number))
            elif not self._terminating or float(number) < self._deadline:
                self._deadline = float(number)

    def _signal(self, number: int) -> bool:
        """Signal the group; False: it is empty."""
        try:
            os.killpg(self._group, number)
        except ProcessLookupError:
            return False
        except PermissionError:  # what is left runs as another user
            pass
        return True

    def _report_overdue(self) -> None:
        self._overdue = True
        self._send("overdue")

    def _send(self, line: str) -> None:
        with suppress(OSError):
            self._link.sendall(f"{line}\n".encode())


def initial_environment() -> dict[bytes, bytes]:
    """The environment that this process got. Python adds LC_CTYPE to it, and raftlog settings of gRPC."""
    try:
        with open("/proc/self/environ", "rb") as file:
            entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    except OSError:  # only Linux keeps it
        return dict(os.environb)
    return {name: value for name, equals, value in entries if name and equals}


def _start(command: list[str], before_exec: Callable[[], None]) -> "subprocess.Popen[bytes]":
    return subprocess.Popen(
        command,
        env=initial_environment(),
        close_fds=False,
        process_group=0,
        preexec_fn=before_exec,  # noqa: PLW1509 - there is one thread
    )


def _kill_descendants() -> None:
    """Kill also what has left the group, as `timeout` does in a script. Orphans are children of this process."""
    killed = {os.getpid()}
    while found := [pid for pid, parent in _parents() if parent in killed and pid not in killed]:
        for pid in found:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
        killed.update(found)


def _parents() -> list[tuple[int, int]]:
    """Each process of this machine, with its parent. Only Linux lists them; elsewhere the group alone is killed."""
    pairs = []
    for path in glob.glob("/proc/[0-9]*/stat"):
        with suppress(OSError, IndexError), open(path, "rb") as file:  # it may have ended
            pairs.append((int(path.split("/")[2]), int(file.read().rpartition(b")")[2].split()[1])))
    return pairs


def _now() -> float:
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))  # Linux's; macOS's


def _wake_on_signals() -> socket.socket:
    """Outlive signals to all processes of a service. The command would inherit SIG_IGN, and does not a handler."""
    wakeups, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, *FORWARDED):
        if number == signal.SIGCHLD or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda number, frame: None)
    return wakeups


def _prctl(option: int, value: int) -> None:
    """Linux only. Elsewhere `init` adopts orphans, so those that have left the command's group are out of reach."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0)


def _move_terminal(owner: int, to: int) -> bool:
    """Make another process group the foreground of the terminal, if `owner` is. Returns whether it was."""
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) != owner:
                return False
            os.tcsetpgrp(terminal.fileno(), to)
            return True
    except OSError:
        return False
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


def main(descriptor: str, grace: str, deadline: str, *command: str) -> None:
    """See the module."""
    with socket.socket(fileno=int(descriptor)) as link:
        link.set_inheritable(False)
        Guard(link, float(grace), float(deadline)).run(list(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
