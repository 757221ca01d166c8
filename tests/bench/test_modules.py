"""Every benchmark that the manual lists starts. Those without a test of their result run here, at a small size."""

import importlib
import re
import shlex
import subprocess

import pytest
from click.testing import CliRunner

from bench.harness.processes import python
from tests.support import ROOT

LISTED = sorted(set(re.findall(r"`(bench\.[\w.]+)`", (ROOT / "docs/contributing/benchmarks.md").read_text())))
MAIN_MODULES = {"bench.peers": "bench.peers.__main__"}


def test_the_manual_lists_benchmarks() -> None:
    assert "bench.failover" in LISTED


@pytest.mark.parametrize("module", LISTED)
def test_help_is_printed_without_measuring(module: str) -> None:
    done = CliRunner().invoke(importlib.import_module(MAIN_MODULES.get(module, module)).main, ["--help"])
    assert (done.exit_code, done.output[:6]) == (0, "Usage:")


@pytest.mark.real
@pytest.mark.accept
@pytest.mark.parametrize(
    "command, printed",
    [
        ("scale.spread_transactions --rounds 1", "home"),
        ("sql --rounds 1 --seconds 0.2", "{"),
        ("transactions --only raftlog --rounds 1", "one contended row"),
    ],
)
def test_a_small_run_prints_its_figures(command: str, printed: str) -> None:
    module, *arguments = shlex.split(f"bench.{command}")
    assert printed in subprocess.check_output(python(module, *arguments), cwd=ROOT, text=True)
