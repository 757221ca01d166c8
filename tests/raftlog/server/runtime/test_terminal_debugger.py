"""Whatever is typed into a node's debugger, it stops only in the user's code, and lets the command finish."""

import io
import json
import random
import re
import sys
import threading
from contextlib import suppress
from itertools import product
from pathlib import Path

import pytest

from raftlog.server.runtime.terminal import _Breakpoints, _Terminal
from raftlog.util import first_run

NODE = """
def run_command(command):
    with first_run.first_run():
        with suppress(LookupError):
            json.dumps(command())
    return sys.gettrace()
"""
STEPS = ("next", "step", "return", "until")


def debug(lines, *, fails=False):
    """Run a command that opens the debugger, and return its output, the unread lines, and the command's effects."""
    terminal = _Terminal(io.StringIO("".join(f"{line}\n" for line in lines)), io.StringIO())
    breakpoints, effects = _Breakpoints(lambda session: terminal, pytest.fail), []

    def price():
        breakpoints.stop(sys._getframe())
        return 3

    def sell():
        effects.append(price())
        if fails:
            raise LookupError
        return effects

    node = {
        "__name__": "raftlog.node",
        "first_run": first_run,
        "json": json,
        "suppress": suppress,
        "sys": sys,
    }
    exec(NODE, node)  # noqa: S102 - the frame must belong to raftlog
    thread = threading.Thread(target=lambda: effects.append(node["run_command"](sell)))
    thread.start()
    thread.join()
    return terminal.output.getvalue(), terminal.input.read().split(), effects


@pytest.fixture(autouse=True)
def observed(monkeypatch):
    monkeypatch.setattr(first_run.observer, "show", lambda text: None)


def files_in(output):
    return {Path(file).name for file in re.findall(r"> (.+?)\(\d+\)\S+\(\)", output)}


@pytest.mark.parametrize("step, fails", list(product(STEPS, (False, True))))
def test_steps_beyond_the_last_line_let_the_command_finish(step, fails):
    output, unread, effects = debug([step] * 20, fails=fails)
    assert files_in(output) == {Path(__file__).name}
    assert unread
    assert effects == [3, None]
    assert first_run.observer.stopped_at == ""


@pytest.mark.parametrize("seed", range(3))
def test_one_continue_is_enough_after_any_steps(seed):
    generator = random.Random(seed)
    for _ in range(10):
        steps = generator.choices([*STEPS, "restart"], k=generator.randrange(9))
        output, unread, effects = debug([*steps, "continue", "unread"], fails=generator.random() < 0.5)
        assert (files_in(output), unread[-1:], effects) == ({Path(__file__).name}, ["unread"], [3, None]), (
            steps
        )
