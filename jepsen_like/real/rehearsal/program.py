"""The programs of a deployment: long-running ones (a node, the proxy, the archiver), and single commands."""

import asyncio
import shutil
import signal
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from jepsen_like.real.nodes.child_process import ChildProcess
from jepsen_like.real.rehearsal.report import Violation

TIME_LIMIT = 90.0
"""The seconds within which a healthy deployment does anything that it is asked, even on an overloaded host."""


class Program(ChildProcess):
    """A command that runs in the rehearsal's directory, and appends its output to `NAME.log` there."""

    def __init__(
        self, name: str, command: Sequence[str], directory: Path, environment: Mapping[str, str]
    ) -> None:
        super().__init__()
        self._name = name
        self._command = command
        self._directory = directory
        self._environment = environment
        self.is_stopping = False
        """Whether the current process was asked to exit."""

    @property
    def name(self) -> str:
        return self._name

    @property
    def log(self) -> Path:
        return self._directory / f"{self._name}.log"

    async def start(self) -> None:
        assert not self.runs, f"{self.name} runs already"
        # With setpriv from util-linux, the process ends even if the rehearsal is killed.
        prefix = ("setpriv", "--pdeathsig", "TERM") if shutil.which("setpriv") else ()
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *prefix,
                *self._command,
                stdin=DEVNULL,
                stdout=log,
                stderr=STDOUT,
                cwd=self._directory,
                env=self._environment,
                process_group=0,
            )
        self.is_stopping = False

    async def stop(self) -> None:
        """Send SIGTERM, as systemd does. Raises Violation unless the process exits with code 0 in time."""
        self.check_alive()
        self.is_stopping = True
        self.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(TIME_LIMIT):
                code = await self.wait()
        except TimeoutError:
            raise Violation(f"{self.name} still runs {TIME_LIMIT:g} s after SIGTERM") from None
        if code:
            raise Violation(f"{self.name} {_describe_exit(code)} after SIGTERM: {self.last_words(600)}")

    def check_alive(self) -> None:
        """Raise Violation if the process has exited without being asked to."""
        if self.exit_code is not None and not self.is_stopping:
            raise Violation(f"{self.name} {_describe_exit(self.exit_code)} unasked: {self.last_words(600)}")


async def run_to_end(
    command: Sequence[str | Path], environment: Mapping[str, str], directory: Path | None = None
) -> tuple[int, str]:
    """Run a command, and return its exit code and output. Cancellation kills the command."""
    process = await asyncio.create_subprocess_exec(
        *command, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, cwd=directory, env=environment
    )
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        raise
    return await process.wait(), output.decode(errors="replace")


def _describe_exit(code: int) -> str:
    return f"died of {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
