"""`python -m jepsen_like soak`: it continues after a restart, uses new seeds for each build, and stops when a run fails
or the sources change."""

from pathlib import Path

import pytest

from jepsen_like import cli
from jepsen_like.cli import soak
from jepsen_like.sim.campaign import build_info
from jepsen_like.sim.campaign.ledger import read
from jepsen_like.sim.swarm import FIRST_GROUPS_SEED, FIRST_RESET_SEED
from jepsen_like.sim.tiers import SIMULATORS
from jepsen_like.util.exit_codes import Exit
from tests.jepsen_like.sim.campaign import fake_simulator


@pytest.fixture(autouse=True)
def small_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(soak, "ROUND", {"core": 3})
    monkeypatch.setitem(SIMULATORS, "core", f"{fake_simulator.HERE}:run")


def run_soak(directory: Path, *arguments: str) -> int:
    return cli.run(["soak", "--dir", str(directory), *arguments])


def seeds(directory: Path) -> list[int]:
    return sorted(line.run.seed for path in directory.glob("*.jsonl") for line in read(path)[1])


def first_seeds(count: int) -> list[int]:
    return [first + offset for first in (FIRST_GROUPS_SEED, FIRST_RESET_SEED) for offset in range(count)]


@pytest.mark.medium
def test_a_soak_continues_its_ledger_after_a_restart(tmp_path: Path) -> None:
    # The gates are those of the real tiers, which nothing simulated can pass: invalid, and no reason to stop.
    assert run_soak(tmp_path, "--rounds", "2") == Exit.INVALID
    assert run_soak(tmp_path, "--rounds", "1") == Exit.INVALID
    assert len(list(tmp_path.iterdir())) == 2
    assert seeds(tmp_path) == first_seeds(9)


@pytest.mark.medium
def test_another_build_runs_new_seeds(tmp_path: Path) -> None:
    run_soak(tmp_path, "--rounds", "1")
    for number, path in enumerate(sorted(tmp_path.iterdir())):
        path.rename(path.with_name(f"core-{number:016x}.jsonl"))
    run_soak(tmp_path, "--rounds", "1")
    assert len(list(tmp_path.iterdir())) == 4
    assert seeds(tmp_path) == first_seeds(6)


@pytest.mark.slow
def test_a_failure_stops_a_soak_without_keep_going(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SIMULATORS, "core", f"{fake_simulator.HERE}:every_seventh_fails")
    assert run_soak(tmp_path / "stops", "--rounds", "9") == Exit.FAILED
    stopped = seeds(tmp_path / "stops")
    assert any(seed % 7 == 0 for seed in stopped[-3:])
    assert not any(seed % 7 == 0 for seed in stopped[:-3])
    assert run_soak(tmp_path / "goes-on", "--rounds", "2", "--keep-going") == Exit.FAILED
    assert len(seeds(tmp_path / "goes-on")) == 12


def test_changed_sources_end_a_soak(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(build_info, "sources_changed", lambda: True)
    assert run_soak(tmp_path) == Exit.USAGE
    assert "sources have changed" in capfd.readouterr().err
    assert seeds(tmp_path) == []
