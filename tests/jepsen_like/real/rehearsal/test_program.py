"""A program may exit only when it is asked to, and then only with code 0."""

import os
import signal
from pathlib import Path

import pytest

from jepsen_like.real.rehearsal.deployment import until
from jepsen_like.real.rehearsal.program import Program
from jepsen_like.real.rehearsal.report import Violation

pytestmark = [pytest.mark.real, pytest.mark.medium, pytest.mark.asyncio]


async def started(directory: Path, *, code: int) -> Program:
    """Start a shell that exits with `code` on SIGTERM."""
    script = f"trap 'exit {code}' TERM; echo ready; while :; do sleep 0.05; done"
    program = Program("shell", ("sh", "-c", script), directory, os.environ)
    await program.start()

    async def is_ready() -> bool:
        return "ready" in program.last_words()

    await until("the shell is ready", is_ready)
    return program


async def test_a_clean_stop_is_no_violation(tmp_path: Path) -> None:
    program = await started(tmp_path, code=0)
    await program.stop()
    program.check_alive()


async def test_an_error_during_a_stop_is_a_violation(tmp_path: Path) -> None:
    program = await started(tmp_path, code=3)
    with pytest.raises(Violation, match="shell exited with code 3 after SIGTERM"):
        await program.stop()


@pytest.mark.parametrize("number, words", [(signal.SIGTERM, "code 0"), (signal.SIGKILL, "died of SIGKILL")])
async def test_any_exit_that_was_not_asked_for_is_a_violation(
    tmp_path: Path, number: signal.Signals, words: str
) -> None:
    program = await started(tmp_path, code=0)
    program.send_signal(number)

    async def has_exited() -> bool:
        return not program.runs

    await until("the shell has exited", has_exited)
    with pytest.raises(Violation, match=f"{words} unasked"):
        program.check_alive()
