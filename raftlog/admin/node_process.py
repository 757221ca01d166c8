"""`NodeProcess`: the `raftlog serve` child process of one node of a `LocalCluster`, and what its log file says."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Protocol, TypeAlias

from raftlog.client.cluster_file import NodeEntry
from raftlog.util.files.private_files import private_opener

_ERROR_PREFIX = "raftlog: "
"""The prefix of every error message of the `raftlog` command."""
_LOG_EVENT = re.compile(r'\bevent(=|": )')
_LOG_END_BYTES = 64 << 10
"""How much of the end of a node's log file is read to find out why the node exited."""
_TLS_VARIABLES = ("RAFTLOG_TLS_", "RAFTLOG_TOKEN", "RAFTLOG_ACCESS")
"""Prefixes of environment variables that only nodes with TLS can use."""
_STEADY_SECONDS = 10.0
_BACKOFFS = (0.2, 0.5, 1.0, 2.0, 5.0, 10.0)


class Process(Protocol):
    """The part of `subprocess.Popen` that controls a node."""

    @property
    def pid(self) -> int: ...

    @property
    def stdin(self) -> IO[bytes] | None: ...

    def poll(self) -> int | None: ...

    def wait(self) -> object: ...

    def send_signal(self, number: int, /) -> None: ...


Launch: TypeAlias = Callable[[Sequence[str], Path], Process]
"""Starts `raftlog` with some arguments and a log file. The process must exit when its standard input is closed."""


class NodeProcess:
    """The `raftlog serve` child process of one node, and whether that process should be running."""

    def __init__(self, directory: Path, entry: NodeEntry) -> None:
        self.entry = entry
        self.log = directory / f"{entry.name}.log"
        """The file that receives the node's standard output and standard error."""
        self.should_run = False
        """Whether the node should be running. False after a kill or a removal, so that it is not restarted."""
        self.removed = False
        """Whether the node was removed from the cluster."""
        self._data = directory / entry.name
        self._process: Process | None = None
        self._started_at = 0.0
        self._log_start = 0
        self._failures = 0
        """The number of consecutive times that the process exited soon after starting."""

    @property
    def pid(self) -> int | None:
        """The process id, or None if the process has exited. A process stopped by SIGSTOP still has its id."""
        return self._process.pid if self._process is not None and self._process.poll() is None else None

    @property
    def exit_code(self) -> int | None:
        """The exit code of the last process, negative for a signal. None while the process runs."""
        assert self._process is not None, f"{self.entry.name} was never started"
        return self._process.poll()

    def start(self, flags: Sequence[str], launch_with: Launch | None = None) -> None:
        """Start `raftlog serve` with these flags. The process exits when its standard input is closed."""
        self.close_pipe()
        self.skip_earlier_output()
        arguments = ["serve", "--parent-fd", "0", "--name", self.entry.name, "--listen", self.entry.address]
        arguments += ["--data-dir", str(self._data), *flags]
        self._process = launch_with(arguments, self.log) if launch_with else launch(arguments, self.log, {})
        self.should_run = True
        self._started_at = time.monotonic()

    def is_listening(self) -> bool:
        """Return whether some process accepts connections at the node's address."""
        host, _, port = self.entry.address.rpartition(":")
        with suppress(OSError, ValueError), socket.create_connection((host, int(port)), timeout=0.1):
            return True
        return False

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, unless it has exited."""
        if self._process is not None:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL, and wait for it to exit."""
        self.send_signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()
        self.close_pipe()

    def close_pipe(self) -> None:
        """Close the pipe to the process's standard input."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()

    def restart_delay(self) -> float:
        """Record an unexpected exit, and return the backoff in seconds before the next start."""
        steady = time.monotonic() - self._started_at > _STEADY_SECONDS
        self._failures = 0 if steady else self._failures + 1
        return _BACKOFFS[min(max(self._failures - 1, 0), len(_BACKOFFS) - 1)]

    def describe_exit(self) -> str:
        """Say how the last process has ended."""
        code = self.exit_code
        assert code is not None, "the process must have exited"
        return (
            f"was ended by {signal.Signals(-code).name}"
            if code < 0
            else f"ended with {code}: {self.last_error()}"
        )

    def skip_earlier_output(self) -> None:
        """Let the errors ignore what the log file holds so far."""
        with suppress(OSError):
            self._log_start = self.log.stat().st_size

    def last_error(self) -> str:
        """Return the last error message in the node's log file, or else the last line."""
        lines = self._last_lines()
        errors = [line.removeprefix(_ERROR_PREFIX) for line in lines if line.startswith(_ERROR_PREFIX)]
        return (errors or lines or [f"it wrote nothing to {self.log}"])[-1]

    def final_error(self) -> str:
        """Return the error message with which the node has exited, or "" if the node has logged anything since."""
        for line in reversed(self._last_lines()):
            if line.startswith(_ERROR_PREFIX):
                return line.removeprefix(_ERROR_PREFIX)
            if _LOG_EVENT.search(line):
                break
        return ""

    def _last_lines(self) -> list[str]:
        with suppress(OSError), self.log.open("rb") as log:
            size = log.seek(0, os.SEEK_END)
            log.seek(max(self._log_start if self._log_start <= size else 0, size - _LOG_END_BYTES))
            return log.read().decode(errors="replace").splitlines()
        return []


def launch(arguments: Sequence[str], log: Path, variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start `raftlog` in a new interpreter. With `variables` bound, this is the usual `Launch`."""
    with open(log, "ab", opener=private_opener) as output:
        return start_module("raftlog", arguments, variables, output.fileno(), output.fileno())


def start_module(
    module: str, arguments: Sequence[str], variables: Mapping[str, str], stdout: int, stderr: int
) -> subprocess.Popen[bytes]:
    """Run a module in a new interpreter, with the environment of a node, and out of reach of Ctrl-C."""
    return subprocess.Popen(
        module_command(module, arguments),
        env=node_environment(variables),
        stdin=subprocess.PIPE,
        stdout=stdout,
        stderr=stderr,
        process_group=0,
    )


def module_command(module: str, arguments: Sequence[str]) -> list[str]:
    """Return the command line that runs a module. The working directory is importable only if it is in our path."""
    return [sys.executable, "-P", "-m", module, *arguments]


def node_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for a node, with this process's import path so that the node finds the user's modules.

    TLS and access variables are dropped: they are meant for another cluster, and these nodes use loopback without
    TLS.
    """
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(_TLS_VARIABLES)}
    return {**inherited, **variables, "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path)}
