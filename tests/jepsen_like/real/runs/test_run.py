"""Short runs on real processes: a correct build passes losses of power, and a build that never syncs fails."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec
import pytest

from jepsen_like.check import Verdict
from jepsen_like.cli import run as command
from jepsen_like.faults import Campaign, Crash, Damage
from jepsen_like.real.faults.nemesis import Nemesis, UnsupportedFault
from jepsen_like.real.faults.schedules import SCHEDULES, schedule
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.runs.run import run
from jepsen_like.real.trial import Report, Trial
from jepsen_like.util.exit_codes import Exit
from jepsen_like.workloads.registry import WORKLOADS

TRIES = 3


@pytest.mark.real
@pytest.mark.accept
def test_the_real_command_passes_with_losses_of_power(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = [
        "real",
        "--schedule=power",
        "--seconds=25",  # one loss of power, and time enough for a busy machine to start three processes
        "--clients=6",
        "--rate=5",
        f"--dir={tmp_path}",
        "--json",
    ]
    code = command(words)
    (report,) = msgspec.json.decode(capsys.readouterr().out, type=list[Report])
    assert (code, report.outcome) == (Exit.CLEAN, "passed"), report
    (lost,) = (each for each in report.struck if isinstance(each.fault, Crash) and each.ended)
    assert lost.after.seconds > 1.0, "nobody can have served while all were down"
    assert {found.checker for found in report.judged} == {"kv", "log"}
    left = {each.name for each in (tmp_path / "register-power-0").iterdir()}
    assert left == {"history.jsonl", "index.html", "n1.log", "n2.log", "n3.log", "report.json", "trial.json"}
    assert command(words) == Exit.CLEAN
    assert msgspec.json.decode(capsys.readouterr().out, type=list[Report]) == [report], "it was done again"


@pytest.mark.accept
@pytest.mark.real
@pytest.mark.parametrize(
    "broken, workload, schedule",
    [
        ("no-sync", "register", "power"),
        ("unproven-reads", "register", "partition"),
        ("wall-clock-leases", "lease-register", "clock"),
        ("no-session", "list-append", "kill"),
    ],
)
async def test_a_broken_build_is_caught(tmp_path: Path, broken: str, workload: str, schedule: str) -> None:
    outcomes = []
    for seed in range(TRIES):
        trial = Trial(
            workload=workload, schedule=schedule, seed=seed, seconds=30, disk="volatile", broken=broken
        )
        report = await run(trial, WORKLOADS[workload](), tmp_path / str(seed))
        outcomes.append(report.outcome)
        if any(found.verdict is Verdict.INVALID for found in report.judged):
            return
    pytest.fail(f"{TRIES} runs of {broken} ended as {outcomes}")


@pytest.mark.parametrize("name", SCHEDULES)
def test_schedules_are_determined_by_the_seed_and_have_quiet_ends(name: str) -> None:
    nodes = ("n1", "n2", "n3", "n4", "n5")
    faults = schedule(name, Random(7), nodes, 60_000_000)
    assert faults == schedule(name, Random(7), nodes, 60_000_000)
    assert bool(faults) == bool(SCHEDULES[name])
    for fault in faults:
        assert 4_000_000 <= fault.at <= 52_000_000


async def test_destructive_faults_wait_until_the_other_nodes_are_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Sequence[str]] = []

    async def never(self: ProcessCluster, names: Sequence[str]) -> bool:
        asked.append(names)
        return False

    monkeypatch.setattr(ProcessCluster, "whole", never)
    monkeypatch.setattr("jepsen_like.real.faults.nemesis.INTACT_TIMEOUT", 0.0)
    stages: list[str] = []
    cluster = ProcessCluster(tmp_path, "statemachines.kv:KeyValue", random=Random(1))
    damage = Damage(at=0, node="n2", how="flip", place=0.5, down=0)
    await Nemesis(cluster, [damage], lambda what, fault, targets, leader: stages.append(what)).run()
    assert stages == ["skipped"]
    assert asked == [["n1", "n3"]]


def test_faults_that_need_a_simulation_are_refused_at_once(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, "statemachines.kv:KeyValue", random=Random(1))
    with pytest.raises(UnsupportedFault, match="campaign"):
        Nemesis(cluster, [Campaign(at=0, node="n1")], print)
    with pytest.raises(UnsupportedFault, match="volatile"):
        Nemesis(cluster, [Crash(at=0, nodes=("n1",), down=1)], print)
