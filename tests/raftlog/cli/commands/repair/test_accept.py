"""`raftlog accept` asks a person, and is never taken for the harmless `raftlog dismiss`."""

import os
import pty
import subprocess
import sys

import pytest

from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, raftlog, running_node, serving_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.medium]

DONE = "no node has a difference to accept\n"
TILL = """
from raftlog import Machine, command, query
from rates import RATE

class Till(Machine):
    total: int = 0
    {attribute}

    @command
    def sell(self) -> None:
        self.total += RATE

    @query
    def read(self) -> int:
        return self.total
"""


def accept(node, typed, *flags, captures_errors=False):
    """Run the command with a terminal as its input, and return its exit code and output."""
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, typed.encode())
        done = subprocess.run(
            [sys.executable, "-m", "raftlog", "accept", "--node", node, *flags],
            stdin=terminal,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE if captures_errors else terminal,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    return done.returncode, done.stdout.lstrip()


def test_only_a_terminal_gets_the_question(tmp_path) -> None:
    with serving_node(tmp_path / "n1") as node:
        assert raftlog("init", node).code == 0
        code, output = accept(node, "n\n")
        assert (code != 0, output) == (True, "")
        assert accept(node, "y\n") == (0, DONE)
        assert accept(node, "n\n", "--yes") == (0, DONE)
        assert accept(node, "n\n", captures_errors=True) == (0, DONE)
        assert raftlog("accept", "--node", node).out == DONE


@pytest.mark.slow
def test_ending_a_notice_discards_no_acknowledged_state(tmp_path) -> None:
    (packages := tmp_path / "site-packages").mkdir()
    address = "127.0.0.1:0"

    def start(attribute, rate):
        (tmp_path / "till.py").write_text(TILL.format(attribute=attribute))
        (packages / "rates.py").write_text(f"RATE = {rate}")
        environ = {"PYTHONPATH": f"{tmp_path}:{packages}", "PYTHONDONTWRITEBYTECODE": "1"}
        flags = "--listen", address, "--machine", "till:Till", "--accept-code", "results"
        return running_node(tmp_path / "n1", *flags, environ=environ)

    def run(*words):
        return raftlog(*words, "--node", address)

    def has_notice():
        return "`raftlog dismiss` ends this notice" in run("status", "--json").out

    with start("motto: str = 'tea'", rate=1) as node:
        address = str(node.event("listening")["address"])
        succeed("init", address)
        assert run("call", "sell").code == 0
        node.process.terminate()
        node.end()
    with start("", rate=1) as node:
        wait_until(has_notice)
        assert (run("accept").code, run("accept", "--yes").code, has_notice()) == (0, 0, True)
        assert run("call", "sell").code == 0
        node.process.kill()
        node.end()
    with start("", rate=10) as node:
        node.event("no node can run the code in force")
        rejected = run("accept")
        assert (rejected.code, "Nothing was changed" in rejected.err) == (1, True)
        assert "no longer shows" in run("dismiss").out
        assert not has_notice()
        assert "accepted that" in run("accept").out
        node.event("serving")
        assert run("call", "read").out == "11\n"
