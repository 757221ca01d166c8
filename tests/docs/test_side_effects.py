"""Runs the example of docs/side-effects.md."""

import smtplib
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftlog import CheckFailed, Machine, command
from raftlog.checks.determinism import check_machine
from raftlog.machine.calls import encode_call
from tests.docs.pages import python_blocks


class Hasty(Machine):
    @command
    def order(self, port: int) -> None:
        server = smtplib.SMTP("127.0.0.1", port, local_hostname="shop", timeout=1)
        server.sendmail("shop@example.org", "ann@example.org", "We have your order.")


def test_a_command_that_sends_mail_fails_the_check_before_it_connects() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with pytest.raises(CheckFailed) as failed:
            check_machine(Hasty, [encode_call(Hasty.order, port)])
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert f"Hasty.order({port}) (command 0): Hasty.order (" in str(failed.value)
    assert "uses smtplib.SMTP" in str(failed.value)


@pytest.mark.real
@pytest.mark.slow
def test_the_example_passes_its_own_tests(tmp_path: Path) -> None:
    for source in python_blocks("docs/side-effects.md"):
        (tmp_path / source.split()[1]).write_text(source)
    command = [sys.executable, "-m", "pytest", "-q", "--simulate-seeds=1", "--basetemp", tmp_path / "temp"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=240, check=False)
    assert "2 passed" in result.stdout, result.stdout + result.stderr
