"""SIGTERM during a command that writes a file."""

import signal
import sys

import pytest

from tests.support.processes import run_program

PROGRAM = """
import asyncio, signal, sys
from raftlog.recovery.backup.format import Header
from raftlog.recovery.backup.writer import BackupWriter
from raftlog.cli import main
from raftlog.recovery.commands import backup

async def back_up(operator, addresses, file, **options):
    with BackupWriter(file, Header(cluster=1, taken_at=1, release="1", groups=(0,))):
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
        await asyncio.Event().wait()

backup.back_up = back_up
signal.signal(signal.SIGINT, getattr(signal, sys.argv[1]))
main(["backup", "--to", sys.argv[2]])
"""


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize("on_sigint", ["default_int_handler", "SIG_IGN"])
def test_a_terminated_backup_leaves_no_file(tmp_path, on_sigint):
    command = [sys.executable, "-c", PROGRAM, on_sigint, tmp_path / "b"]
    result = run_program(command)
    assert (result.returncode, result.stderr) == (-signal.SIGTERM, "")
    assert not list(tmp_path.iterdir())


EXPORT_PROGRAM = """
import signal, sys
from raftlog import Invocation
from raftlog.cli import main

Invocation.connect = lambda *args: signal.raise_signal(signal.SIGTERM)
main(["kv", "export", "--output", sys.argv[1]])
"""


@pytest.mark.medium
@pytest.mark.real
def test_a_terminated_export_leaves_no_file(tmp_path):
    command = [sys.executable, "-c", EXPORT_PROGRAM, tmp_path / "keys"]
    result = run_program(command)
    assert (result.returncode, result.stderr) == (-signal.SIGTERM, "")
    assert not list(tmp_path.iterdir())
