"""The production rehearsal, from the command line."""

import json
import sys
from pathlib import Path

import pytest

from jepsen_like.cli import run
from jepsen_like.real.rehearsal import deployment
from jepsen_like.real.rehearsal.disturbances import DISTURBANCES
from jepsen_like.util.exit_codes import Exit
from tests.support.processes import run_program


@pytest.mark.accept  # `make rehearse` runs it, with a longer time limit than other tests have
@pytest.mark.real
@pytest.mark.new_interpreters
@pytest.mark.linux
@pytest.mark.skipif(deployment.find_nginx() is None, reason="nginx is not installed")
def test_a_minute_of_every_disturbance_is_clean(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "jepsen_like", "rehearse", "--duration", "60", "--seed", "1", "--json"]
    done = run_program([*command, "--dir", tmp_path], timeout=None)
    assert done.returncode == Exit.CLEAN, f"{' '.join(command)}\n{done.stdout}\n{done.stderr}"
    report = json.loads(done.stdout)
    assert report["outcome"] == "passed"
    assert {name for name, count in report["exercised"].items() if count} == set(DISTURBANCES)
    assert all(counts["ok"] for load in report["loads"].values() for counts in load["operations"].values())


def test_a_missing_nginx_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(deployment, "find_nginx", lambda: None)
    assert run(["rehearse", "--dir", str(tmp_path)]) == Exit.USAGE
    assert "nginx is missing" in capsys.readouterr().err


def test_a_directory_with_files_is_left_alone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "n1").mkdir()
    assert run(["rehearse", "--dir", str(tmp_path)]) == Exit.USAGE
    assert "is not empty" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["n1"]


def test_the_manual_describes_every_disturbance() -> None:
    page = (Path(__file__).parents[3] / "docs/contributing/rehearsal.md").read_text()
    assert [name for name in DISTURBANCES if f"| `{name}` |" not in page] == []
