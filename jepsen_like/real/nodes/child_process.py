"""A program that the test runner starts, signals and waits for."""

import signal
from abc import ABC, abstractmethod
from asyncio.subprocess import Process
from contextlib import suppress
from pathlib import Path


class ChildProcess(ABC):
    """A restartable program with a log file. A subclass starts the process, and stores it in `_process`.

    Invariant: the program has at most one process at a time.
    """

    def __init__(self) -> None:
        self._process: Process | None = None
        self.paused = False

    @property
    @abstractmethod
    def name(self) -> str: ...

    @property
    @abstractmethod
    def log(self) -> Path:
        """The file that collects the program's standard error across restarts."""

    @property
    def runs(self) -> bool:
        """Whether the program has a live process, paused or not."""
        return self._process is not None and self._process.returncode is None

    @property
    def pid(self) -> int:
        """The process id. The program must be running."""
        assert self._process is not None, f"{self.name} does not run"
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """The exit code of a process that exited by itself.

        The value is None while the process runs, and after `wait` has returned.
        """
        return None if self._process is None else self._process.returncode

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has ended."""
        self.send_signal(signal.SIGKILL)
        await self.wait()

    async def stop(self) -> None:
        """Send SIGTERM, and wait until the process has ended."""
        await self.resume()
        self.send_signal(signal.SIGTERM)
        await self.wait()

    async def pause(self) -> None:
        """Suspend the process with SIGSTOP."""
        self.paused = self.runs
        self.send_signal(signal.SIGSTOP)

    async def resume(self) -> None:
        """Resume the process with SIGCONT."""
        self.paused = False
        self.send_signal(signal.SIGCONT)

    async def wait(self) -> int | None:
        """Wait for the process to exit and return the exit code, or return None if there is no process."""
        if (process := self._process) is None:
            return None
        code = await process.wait()
        # Another task may have restarted the program during the await above.
        if process is self._process:
            self._process = None
            self.paused = False
        return code

    def last_words(self, characters: int = 2_000) -> str:
        """Return the end of the log file."""
        text = self.log.read_text(errors="replace") if self.log.exists() else "nothing"
        return text[text.rfind("\n", 0, -characters) + 1 :]

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, if there is a live process."""
        if self._process is not None and self.runs:
            with suppress(ProcessLookupError):
                self._process.send_signal(number)
