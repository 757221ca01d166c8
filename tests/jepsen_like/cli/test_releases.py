"""The rehearsal of releases, from the command line."""

import json
import sys
from pathlib import Path
from typing import get_args

import pytest

from jepsen_like.real.releases.plan import Change, Method, Place
from jepsen_like.util.exit_codes import Exit
from tests.support.processes import run_program

# `make rehearse` runs these tests, with a longer time limit than other tests have.
pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.new_interpreters, pytest.mark.linux]


def rehearse(directory: Path, *flags: str) -> dict[str, int]:
    command = [sys.executable, "-m", "jepsen_like", "releases", *flags]
    done = run_program([*command, "--json", "--dir", directory], timeout=None)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == Exit.CLEAN, f"{' '.join(command)}\n{done.stderr}\n{report['failure']}"
    return report["tally"]


def test_releases_with_clean_stops_need_no_manual_step(tmp_path: Path) -> None:
    tally = rehearse(tmp_path, "--count", "8", "--seed", "67")  # a seed whose plan has every change
    assert all(tally[f"method {method}"] == 2 for method in get_args(Method))
    assert all(tally[f"change {change}"] for change in get_args(Change))
    assert all(tally[f"renamed {place}"] for place in get_args(Place))
    assert all(tally[f"{kind} across a rename"] for kind in ("calls", "timers", "events"))
    assert tally["undone renames"]
    assert tally["calls declined"]


def test_the_messages_restore_service_after_kills(tmp_path: Path) -> None:
    tally = rehearse(tmp_path, "--count", "2", "--seed", "5", "--kill")
    assert tally["kills"]
