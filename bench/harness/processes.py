"""Runs a benchmark's child processes, exchanges lines of text with them, and reads their resource use."""

import asyncio
import gc
import os
import pathlib
import select
import subprocess
import sys
import time
from collections.abc import Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

import psutil
import uvloop

START_SECONDS = 60.0
STOP_SECONDS = 30.0
SWITCH_SECONDS = 0.0005
"""The GIL switch interval. With Python's default of 5 ms, a thread that has synced waits too long for the GIL."""


class ChildFailed(Exception):
    """A child process exited or did not respond in time. The message quotes the end of its standard error."""


class Child:
    """A child process that prints lines, and ends when its standard input is closed."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        errors: pathlib.Path,
        source: pathlib.Path | None = None,
        working_directory: pathlib.Path | None = None,
        *,
        environment: Mapping[str, str] = {},
    ) -> None:
        """Start the process with its standard error in `errors`. If `source` is set, import modules from that
        checkout.
        """
        self.name = name
        self._errors = errors
        with errors.open("wb") as stderr:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                bufsize=0,
                cwd=working_directory or source,  # a node looks for its state machine there first
                # gRPC writes a line about every connection that its peer closes.
                env={
                    **os.environ,
                    "GRPC_VERBOSITY": "ERROR",
                    **({} if source is None else _import_environment(source)),
                    **environment,
                },
            )
        self.pid = self._process.pid

    def read_line(self, seconds: float = START_SECONDS) -> str:
        """Return the next line of the process's output, without the newline.

        Raises:
            ChildFailed: the process exited, or printed no line within `seconds`.
        """
        assert self._process.stdout is not None
        until = time.monotonic() + seconds
        text = b""
        while not text.endswith(b"\n"):
            ready, _, _ = select.select([self._process.stdout], [], [], max(0.0, until - time.monotonic()))
            if not ready:
                raise ChildFailed(f"{self.name} was silent for {seconds:.0f} s{self.stderr_tail()}")
            byte = os.read(self._process.stdout.fileno(), 1)
            if not byte:
                raise ChildFailed(f"{self.name} exited unexpectedly{self.stderr_tail()}")
            text += byte
        return text.decode().rstrip("\n")

    def expect(self, first: str, seconds: float = START_SECONDS) -> str:
        """Read a line that starts with the word `first`, and return the rest of the line.

        Raises:
            ChildFailed: the process exited or timed out, or the line starts with a different word.
        """
        line = self.read_line(seconds)
        word, _, rest = line.partition(" ")
        if word != first:
            raise ChildFailed(f"{self.name} wrote '{line}' instead of '{first} ...'")
        return rest

    def write_line(self, line: str) -> None:
        """Write a line to the process's standard input.

        Raises:
            ChildFailed: the process has exited.
        """
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(f"{line}\n".encode())
        except BrokenPipeError:  # click would take this for a closed standard output, and exit silently
            raise ChildFailed(f"{self.name} exited unexpectedly{self.stderr_tail()}") from None

    def close_stdin(self) -> None:
        """Close the process's standard input, which asks it to finish its work and exit."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def wait(self) -> int:
        """Ask the process to exit, kill it after `STOP_SECONDS`, and return its exit code."""
        self.close_stdin()
        try:
            return self._process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            return self._process.wait()
        finally:
            assert self._process.stdout is not None
            self._process.stdout.close()

    def terminate(self) -> None:
        """Send SIGTERM to the process."""
        self._process.terminate()

    def kill(self) -> None:
        """Send SIGKILL to the process, and wait for it to exit."""
        self._process.kill()
        self.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self.wait()

    def stderr_tail(self) -> str:
        """Return the end of the process's standard error as a suffix for an error message, or "" if there is none."""
        words = self._errors.read_text(errors="replace").strip()
        return f"; the end of {self._errors}:\n{words[-2000:]}" if words else ""


def _import_environment(source: pathlib.Path) -> dict[str, str]:
    """Return environment variables that make Python import from the checkout `source` first."""
    return {"PYTHONSAFEPATH": "1", "PYTHONPATH": str(source.resolve())}


def python(module: str, *arguments: str, profile: pathlib.Path | None = None) -> list[str]:
    """Return the command line that runs a module with this interpreter, under cProfile if `profile` names a file."""
    watched = ["-m", "bench.harness.profiled", str(profile)] if profile else ["-m"]
    return [sys.executable, *watched, module, *arguments]


@dataclass(frozen=True, slots=True)
class Cpu:
    """Processor time in seconds, user and system (resolution 10 ms)."""

    whole: float
    """Processor time of all threads."""
    loop: float
    """Processor time of the main thread, which runs the event loop."""
    wakings: int
    """Number of context switches to any thread of the process."""
    loop_wakings: int


def cpu_used(pid: int) -> Cpu:
    """Return the CPU time that a process has used so far."""
    process = psutil.Process(pid)
    times, loop = process.cpu_times(), next(thread for thread in process.threads() if thread.id == pid)
    wakings = {thread.name: _wakings(thread) for thread in pathlib.Path(f"/proc/{pid}").glob("task/*")}
    return Cpu(
        times.user + times.system, loop.user_time + loop.system_time, sum(wakings.values()), wakings[str(pid)]
    )


def _wakings(thread: pathlib.Path) -> int:
    try:
        return int((thread / "schedstat").read_text().split()[2])
    except OSError:  # it has ended
        return 0


def processor_micros(processes: Collection[int]) -> float:
    """Return the total CPU microseconds of the processes, at nanosecond resolution (`cpu_used` only resolves 10 ms)."""
    # These are the ids from clock_getcpuclockid(3). Unlike /proc's files per thread, they include ended threads.
    return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in processes) / 1e3


def children_cpu_seconds(pid: int) -> float:
    """Return the CPU seconds used by a process's terminated children."""
    times = psutil.Process(pid).cpu_times()
    return times.children_user + times.children_system


def peak_memory(pid: int) -> int:
    """Return the peak resident memory of a process, in bytes."""
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM"))


def family_use(pid: int) -> tuple[float, int]:
    """Return the CPU seconds and the resident bytes of a process and its descendants. Ended ones count their time."""
    seconds, resident = 0.0, 0
    for process in _family(pid):
        with suppress(psutil.NoSuchProcess, OSError):
            seconds += processor_micros([process.pid]) / 1e6 + children_cpu_seconds(process.pid)
            resident += process.memory_info().rss
    return seconds, resident


def family_memory(pid: int) -> int:
    """Return the bytes of memory of a process and its descendants. Pages that processes share count in proportion."""
    size = 0
    for process in _family(pid):
        with suppress(psutil.Error):
            size += process.memory_full_info().pss
    return size


def host_cpu_seconds() -> tuple[float, float]:
    """Return the host's busy and total CPU seconds since boot. Time stolen by the hypervisor counts as busy."""
    times = psutil.cpu_times()
    total = sum(times) - times.guest - times.guest_nice  # guests count as user time too
    return total - times.idle - times.iowait, total


def _family(pid: int) -> list[psutil.Process]:
    try:
        process = psutil.Process(pid)
        return [process, *process.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []


async def wait_for_stdin_eof() -> None:
    """Wait for EOF on standard input, which means that the parent closed the pipe or died."""
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def on_input() -> None:
        if not os.read(0, 4096):
            loop.remove_reader(0)
            ended.set()

    loop.add_reader(0, on_input)
    await ended.wait()


def run_tuned(main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine with the tuning of a real node: uvloop, `gc.freeze` and a 0.5 ms GIL switch interval."""
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.freeze()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main)
