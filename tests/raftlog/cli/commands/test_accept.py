"""`raftlog accept` asks a person, and never a script."""

import os
import pty
import subprocess
import sys

import pytest

from tests.support.processes import TIMEOUT, raftlog, serving_node

pytestmark = [pytest.mark.real, pytest.mark.medium]

DONE = "no node has a difference to accept\n"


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
