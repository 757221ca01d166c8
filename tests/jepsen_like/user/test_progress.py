"""Progress on standard error, and on the terminal of a pytest that captures the output."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from jepsen_like.user import progress
from jepsen_like.user.progress import progress_display
from jepsen_like.user.seeds import DEFAULT_EVENT_BUDGET, SeedBudget
from tests.support import ROOT

TESTS = """
import pytest
from jepsen_like import simulate
from statemachines.counter import Counter

async def add(client, random):
    await client.call(Counter.add, 1)

def test_function():
    simulate(Counter, add, seeds=2, span="1s", faults=(), another_process=False)

@pytest.mark.simulate(machine=Counter, seeds=3, another_process=False)
async def test_mark(cluster):
    await add(cluster.client(), None)
"""


def test_a_failure_begins_on_a_new_line(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "_terminals", [])
    with progress_display(None) as show:
        show("not for a file")
    with suppress(AssertionError), progress_display(True) as show:
        show("longer")
        show("short")
        raise AssertionError
    assert capsys.readouterr().err == "\rlonger \rshort  \n"


def test_progress_counts_what_ends_the_search() -> None:
    assert SeedBudget(20, None).progress(3) == "3 of 20 seeds"
    assert SeedBudget(None, None, prefers_logs=True).progress(3) == "3 of 5 seeds"
    budget = SeedBudget(None, None)
    budget.charge(DEFAULT_EVENT_BUDGET // 4)
    assert budget.progress(3) == "3 seeds, 25% of the default budget"


@pytest.mark.slow
@pytest.mark.new_interpreters
def test_progress_under_pytest_leaves_its_output_as_it_was(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    environment = {"PYTHONPATH": str(ROOT), "TERM": "xterm", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "jepsen_like.pytest_plugin", "--color=no"]
    ours, theirs = os.openpty()
    written = b""
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, stdout=theirs):
        os.close(theirs)
        with suppress(OSError):  # how Linux reports the end of a terminal's output
            while chunk := os.read(ours, 4096):
                written += chunk
    os.close(ours)
    output = written.decode()
    assert "1 of 2 seeds" in output
    assert "2 of 3 seeds" in output
    assert re.search(r"test_it.py \.\. +\[100%\]", re.sub(r"(\x1b7.*?\x1b8)+\x1b\[K", "", output)), output
