"""The guard process of `raftlog lock`: a watchdog that runs the command, and kills it before the lease expires.

The command stays in the caller's process group and session, as under `flock`, so that terminals and job control need
no help. The guard moves to a session of its own, and so still acts when that group is killed or stopped.

This file is run by its path, and imports the standard library only. Its arguments are a socket's descriptor, `Options`
as JSON, and the command. The guard starts with the `FORWARDED` signals blocked. The socket carries lines:

    to the guard:    start, until SECONDS (a new deadline), signal NUMBER (sent to `raftlog lock` alone),
                     group-signal NUMBER (sent to its whole process group); end of file means "kill now"
    from the guard:  forked PID, failed ERRNO, overdue (the lease is about to end), leftovers TEXT (the processes that
                     keep the lock after the command's exit), ended EXIT-CODE (no process is left)
"""

import ctypes
import errno
import fcntl
import json
import math
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import NamedTuple, NoReturn

FORWARDED = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH,
    signal.SIGALRM,
    *((signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)) if sys.platform == "linux" else ()),
)  # fmt: skip
"""The signals that `raftlog lock` forwards to the command."""
STOP_LINGER = 5.0
"""The default of `Options.linger` after a stop signal. With the default grace, it fits `docker stop`'s 10 s."""
LEFTOVERS_ADVICE = "Pass -o to release the lock when the command exits, or --linger to end such processes"

_STOP_SIGNALS = (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
_IS_LINUX = sys.platform == "linux"
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_CHECK_SECONDS = 0.1
"""The max time between deadline checks, because timeouts do not advance while the host is suspended."""
_QUIET_SECONDS = 2.0
"""The time after the command's exit before leftover processes are reported to the user."""
_SCAN_SECONDS = 1.0
_MAX_NAMED = 10


class Options(NamedTuple):
    """The settings with which the guard process supervises one command. Times are in seconds."""

    deadline: float
    """The `CLOCK_BOOTTIME` at which the command's processes get SIGKILL, unless a later deadline arrives."""
    grace: float
    """The time from SIGTERM to SIGKILL."""
    linger: float | None = None
    """How long leftover processes may outlive the command. None: no limit, or `STOP_LINGER` after a stop signal."""
    close: bool = False
    """Whether to stop waiting when the command exits and leave its other processes, unless the lease is expiring."""
    blocked: Collection[int] = ()
    """The signal mask that the command starts with."""


class Process(NamedTuple):
    """A row of the host's process table."""

    pid: int
    parent: int
    group: int
    name: str


class Guard:
    """The supervisor of one command and all processes that the command starts.

    Invariants:
    - "ended" is sent only when all processes that the command started have exited, unless `Options.close` is set.
    - While any of those processes runs, the supervisor never blocks for longer than `_CHECK_SECONDS`, even if
      standard error is full.
    """

    def __init__(self, link: socket.socket, options: Options) -> None:
        self._link = link
        self._received = b""
        self._options = options
        self._deadline = options.deadline
        self._callers_group = os.getpgrp()
        self._pid = 0
        self._code: int | None = None
        self._exited_at = self._stop_signal_at = self._kill_at = math.inf
        self._killing = self._announced = False
        self._messages: list[threading.Thread] = []
        # Without a subreaper, `init` adopts orphans. Then a pipe that all processes inherit shows whether any is left,
        # and regular scans remember which processes to kill.
        self._lifeline: int | None = None
        self._known_pids: set[int] = set()
        self._next_scan = 0.0

    def run(self, command: list[str]) -> None:
        """Start the command, and return when all of its processes have exited."""
        set_subreaper(True)
        gate = self._fork(command)
        os.setsid()  # in the same session, this parent would keep the caller's group from being orphaned
        # Discard signals received while still in the caller's group: `_receive` treats a pending signal as one that
        # was sent from outside the group.
        for number in FORWARDED:
            consume_pending(number)
        wakeups = _wake_on_child_exit()
        self._send(f"forked {self._pid}")
        while self._reap():
            self._enforce_limits()
            self._wait(wakeups, gate)
        if self._kill_at == math.inf and _now() >= self._deadline:  # this process was paused with the command
            self._send("overdue")
        self._send(f"ended {self._code}")
        for message in self._messages:
            message.join(_QUIET_SECONDS)

    def _fork(self, command: list[str]) -> socket.socket:
        """Fork the command's process and return a socket. Sending a byte on the socket executes the command."""
        gate, childs_gate = socket.socketpair()
        inherited = None
        if not _IS_LINUX:
            self._lifeline, writer = os.pipe()
            inherited = fcntl.fcntl(writer, fcntl.F_DUPFD, 10)  # scripts use descriptors up to 9
            os.close(writer)
        self._pid = os.fork()
        if not self._pid:
            try:
                gate.close()
                _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
                if childs_gate.recv(1):
                    _execute(command, self._options.blocked)
            except OSError as error:
                self._send(f"failed {error.errno}")
            finally:
                os._exit(1)
        childs_gate.close()
        if inherited is not None:
            os.close(inherited)
        return gate

    def _reap(self) -> bool:
        """Reap the children that have exited, and return whether any process is left to wait for."""
        has_children = True
        try:
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if child[0] == self._pid and self._code is None:
                    code = os.waitstatus_to_exitcode(child[1])
                    self._code, self._exited_at = code if code >= 0 else 128 - code, _now()
        except ChildProcessError:
            has_children = False
        if self._code is None:
            return True
        if self._options.close and self._kill_at == math.inf:
            return False
        if self._lifeline is None:
            return has_children
        return not _readable([self._lifeline], 0) or bool(self._processes())

    def _enforce_limits(self) -> None:
        """Send SIGTERM when the lease is about to expire or the linger time is over, and later SIGKILL."""
        now = _now()
        if self._lifeline is not None and now >= self._next_scan:
            self._next_scan = now + _SCAN_SECONDS
            self._processes()
        # Unless termination has begun, begin it for the lease or the linger time, or report leftover processes.
        if self._kill_at == math.inf:
            if now >= self._deadline - self._options.grace:
                self._send("overdue")
                self._terminate("the lease of the lock is about to end")
            elif now >= self._linger_until():
                self._terminate("the command has left processes behind, and their time (--linger) is over")
            elif now >= self._exited_at + _QUIET_SECONDS and not self._announced:
                self._announced = True
                leftovers = describe(self._processes())
                self._send(f"leftovers {leftovers}")
                self._print_message(
                    f"the command has exited; keeping the lock for {leftovers}. {LEFTOVERS_ADVICE}"
                )
        # Repeat SIGKILL in every round, because a process may have forked since the last scan.
        if now >= min(self._kill_at, self._deadline):
            processes = self._processes()
            send_signal(processes, signal.SIGKILL)
            if processes and not self._killing:
                self._killing = True
                self._print_message(f"sent SIGKILL to {describe(processes)}")

    def _linger_until(self) -> float:
        if self._options.linger is not None:
            return self._exited_at + self._options.linger
        return max(self._exited_at, self._stop_signal_at) + STOP_LINGER

    def _terminate(self, reason: str) -> None:
        self._kill_at = min(self._deadline, _now() + self._options.grace)
        if _now() < self._deadline and (processes := self._processes()):
            send_signal(processes, signal.SIGTERM)
            send_signal(processes, signal.SIGCONT)
            self._print_message(f"{reason}; sent SIGTERM to {describe(processes)}")

    def _wait(self, wakeups: socket.socket, gate: socket.socket) -> None:
        if self._kill_at == math.inf:
            due = self._deadline - self._options.grace
        else:
            due = min(self._kill_at, self._deadline)
        seconds_left = due - _now()
        descriptors = [
            connection.fileno() for connection in (wakeups, self._link) if connection.fileno() >= 0
        ]
        ready = _readable(
            descriptors, min(seconds_left, _CHECK_SECONDS) if seconds_left > 0 else _CHECK_SECONDS / 10
        )
        if wakeups.fileno() in ready:
            wakeups.recv(4096)
        if self._link.fileno() in ready:
            self._receive(gate)

    def _receive(self, gate: socket.socket) -> None:
        try:
            data = self._link.recv(4096)
        except ConnectionError:
            data = b""
        if not data:
            self._link.close()
            self._deadline = self._kill_at = 0.0
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            match line.decode().split():
                case ["start"] if _now() < self._deadline - self._options.grace:
                    with suppress(OSError):  # the process was killed meanwhile
                        gate.send(b"!")
                case ["until", seconds]:
                    self._deadline = float(seconds)
                case ["signal", number]:
                    self._forward(int(number), was_sent_to_group=False)
                case ["group-signal", number]:
                    # The guard is outside the group. If it has the signal too, the sender chose processes in another
                    # way, as `pkill python` does, and may have left the command out.
                    self._forward(int(number), was_sent_to_group=not consume_pending(int(number)))
                case _:  # "start" has come too late
                    pass

    def _forward(self, number: int, *, was_sent_to_group: bool) -> None:
        """Forward a signal to the command's process group or, after its exit, to its leftover processes."""
        if number in _STOP_SIGNALS:
            self._stop_signal_at = min(self._stop_signal_at, _now())
        processes = self._processes()
        if self._code is None:
            processes = [
                process for process in processes if process.group in (self._callers_group, self._pid)
            ]
        if was_sent_to_group:  # many programs skip their cleanup on a second Ctrl-C
            processes = [process for process in processes if process.group != self._callers_group]
        send_signal(processes, number)
        if processes and self._code is not None and number != signal.SIGWINCH:
            self._print_message(f"passed {_signal_name(number)} on to {describe(processes)}")

    def _processes(self) -> list[Process]:
        """Return the command's process and all processes that it started, parents first."""
        table = process_table()
        processes = descendants(table, {os.getpid(), *self._known_pids})
        if self._lifeline is not None:
            processes = [process for process in table if process.pid in self._known_pids] + processes
            self._known_pids = {process.pid for process in processes}
        if not table and self._code is None:  # /proc is not mounted, or `ps` has failed
            return [Process(self._pid, os.getpid(), self._callers_group, "the command")]
        return processes

    def _send(self, line: str) -> None:
        with suppress(OSError):
            self._link.sendall(f"{line}\n".encode())

    def _print_message(self, sentence: str) -> None:
        """Write to standard error in a thread, because a full pipe or Ctrl-S must not delay SIGKILL."""

        def write() -> None:
            with suppress(OSError):
                os.write(2, f"raftlog: {sentence}\n".encode())

        if sys.stderr is not None:  # otherwise it was closed, and 2 is some other descriptor
            thread = threading.Thread(target=write, daemon=True)
            with suppress(RuntimeError):  # the command has used up the limit on processes
                thread.start()
                self._messages.append(thread)


def process_table() -> list[Process]:
    """List the processes of this host."""
    table = []
    if _IS_LINUX:
        with suppress(FileNotFoundError):
            for pid in filter(str.isdigit, os.listdir("/proc")):
                # The process may have exited.
                with suppress(OSError, ValueError), open(f"/proc/{pid}/stat", "rb") as file:
                    name, _, fields = file.read().partition(b"(")[2].rpartition(b")")
                    _, parent, group, *_ = fields.split()
                    table.append(Process(int(pid), int(parent), int(group), name.decode(errors="replace")))
        return table
    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=", "-o", "comm="]
    with suppress(OSError), subprocess.Popen(command, stdout=subprocess.PIPE, errors="replace") as ps:
        rows = [line.split(maxsplit=4) for line in ps.communicate()[0].splitlines()]
        table = [
            Process(int(row[0]), int(row[1]), int(row[2]), row[-1])
            for row in rows
            if int(row[0]) != ps.pid and not row[3].startswith("Z")
        ]
    return table


def descendants(table: list[Process], ancestors: set[int]) -> list[Process]:
    """Return the descendants of `ancestors`, parents first, so that a script is killed before it sees a step die."""
    result: list[Process] = []
    seen = set(ancestors)
    while children := [process for process in table if process.parent in seen and process.pid not in seen]:
        result += children
        seen.update(process.pid for process in children)
    return result


def send_signal(processes: Iterable[Process], number: int) -> None:
    """Signal processes, skipping those that have exited or belong to another user."""
    for process in processes:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(process.pid, number)


def describe(processes: list[Process]) -> str:
    """Format processes for a message, as in `'sort' (pid 17), 'gzip' (pid 18)`."""
    names = ", ".join(f"{process.name!r} (pid {process.pid})" for process in processes[:_MAX_NAMED])
    more = f" and {len(processes) - _MAX_NAMED} more" if len(processes) > _MAX_NAMED else ""
    return names + more or "processes that it started"


def consume_pending(number: int) -> bool:
    """Consume all pending instances of a blocked signal, and return whether there were any."""
    was_pending = number in signal.sigpending()
    while number in signal.sigpending():
        signal.sigwait([number])
    return was_pending


def set_subreaper(enabled: bool) -> None:
    """Choose whether this process adopts its orphaned descendants. Does nothing outside Linux."""
    _prctl(_PR_SET_CHILD_SUBREAPER, enabled)


def initial_environment() -> dict[bytes, bytes]:
    """Return this process's original environment, without the variables that Python and raftlog have added."""
    try:
        with open("/proc/self/environ", "rb") as file:
            entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    except OSError:  # only Linux has /proc/self/environ
        return dict(os.environb)
    return {name: value for name, equals, value in entries if name and equals}


def _execute(command: list[str], blocked: Collection[int]) -> NoReturn:
    """Replace this process with the command, as execvp(3) does: the shell runs a script that has no `#!` line."""
    path, environment = shutil.which(command[0]) or command[0], initial_environment()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these
        signal.signal(number, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    try:
        os.execve(path, command, environment)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    os.execve("/bin/sh", ["/bin/sh", path, *command[1:]], environment)


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # most real-time signals have no name
        return f"signal {number}"


def _readable(descriptors: list[int], timeout: float) -> set[int]:
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return {descriptor for descriptor, _ in poll.poll(1000 * timeout)}


def _now() -> float:
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))  # Linux's; macOS's


def _wake_on_child_exit() -> socket.socket:
    wakeups, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda number, frame: None)
    return wakeups


def _prctl(option: int, value: int) -> None:
    if _IS_LINUX:
        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0)


def main(descriptor: str, options: str, *command: str) -> None:
    """Run a command under supervision, and kill its processes before the lock's lease expires.

    `descriptor` is the socket to `raftlog lock`, and `options` is `Options` as JSON.
    """
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the caller ignores it, exit codes are discarded
    with socket.socket(fileno=int(descriptor)) as link:
        link.set_inheritable(False)
        Guard(link, Options(*json.loads(options))).run(list(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
