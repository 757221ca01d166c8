"""Every benchmark that the manual lists starts. Those without a test of their result run here, at a small size."""

import importlib
import re
import shlex
import subprocess

import pytest
from click.testing import CliRunner

from bench.processes import python
from tests.support import ROOT

LISTED = sorted(set(re.findall(r"`(bench\.\w+)`", (ROOT / "docs/contributing/benchmarks.md").read_text())))


def test_the_manual_lists_benchmarks() -> None:
    assert "bench.failover" in LISTED


@pytest.mark.parametrize("module", LISTED)
def test_help_is_printed_without_measuring(module: str) -> None:
    done = CliRunner().invoke(importlib.import_module(module).main, ["--help"])
    assert (done.exit_code, done.output[:6]) == (0, "Usage:")


@pytest.mark.real
@pytest.mark.accept
@pytest.mark.parametrize(
    "command, printed",
    [
        ("indexes --entries 2000 --small 500 --calls 200 --rounds 1", "adds an index"),
        ("fixtures --rounds 1", "in the process"),
        ("kv_bulk --keys 1000", "export"),
        ("spread_transactions --rounds 1", "home"),
        ("sql --rounds 1 --seconds 0.2", "{"),
        ("starts --rounds 1", "import"),
        ("topic_transactions", "at a time"),
        ("transactions --only raftlog --rounds 1", "one contended row"),
    ],
)
def test_a_small_run_prints_its_figures(command: str, printed: str) -> None:
    module, *arguments = shlex.split(f"bench.{command}")
    assert printed in subprocess.check_output(python(module, *arguments), cwd=ROOT, text=True)
