"""The commands of the benchmarks from end to end, as short as possible. Their figures are not judged."""

import json
import shlex
import subprocess
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from bench import deployments, failover, large_table, pauses, splitting, watches
from bench.harness.processes import python
from bench.peers.__main__ import main
from bench.peers.systems import SYSTEMS
from bench.scale import groups, large_cluster, shards, spreading
from jepsen_like.real.network.namespace import NoNamespaces, check_namespace_support
from tests.support import ROOT

pytestmark = pytest.mark.real


def run_for_json(directory: Path, command: click.Command, arguments: str) -> Any:
    """The result as JSON. The command leaves nothing in its directory."""
    done = CliRunner().invoke(command, [*shlex.split(arguments), "--json", "--dir", str(directory)])
    assert done.exit_code == 0, done.output
    assert list(directory.iterdir()) == []
    return json.loads(done.stdout)


@pytest.mark.slow
def test_the_yardstick_is_measured(tmp_path: Path) -> None:
    arguments = "--only yardstick --load '64 callers' --rounds 1 --seconds 0.2 --no-floor"
    (row,) = run_for_json(tmp_path, main, arguments)["rows"]
    assert (row["workload"], row["system"]) == ("64 callers", "yardstick")
    assert row["rate"]["median"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("system", ["etcd", "pysyncobj"])
def test_other_systems_are_measured_where_they_are_installed(system: str, tmp_path: Path) -> None:
    if needs := SYSTEMS[system].missing():
        pytest.skip(f"{system} is not installed: {needs}")
    report = run_for_json(tmp_path, main, f"--only {system} --rounds 1 --seconds 0.5 --no-floor")
    if any("cannot be compiled" in sentence for sentence in report["missing"]):
        pytest.skip(f"the load generator for {system} needs packages that are not here")
    more = ["sequential reads", "64 readers", "64 transactions"] if system == "etcd" else []
    assert [row["workload"] for row in report["rows"]] == ["sequential", "64 callers", "512 callers", *more]
    assert report["missing"] == []


@pytest.mark.accept
def test_every_process_is_profiled(tmp_path: Path) -> None:
    arguments = shlex.split("--only yardstick --load '64 callers' --seconds 0.2 --profile")
    done = CliRunner().invoke(main, [*arguments, str(tmp_path)])
    assert done.exit_code == 0, done.output
    names = [f"yardstick-{process}" for process in ("client", "primary", "replica-1", "replica-2")]
    assert sorted(path.stem for path in tmp_path.iterdir()) == names
    assert all(name in done.stdout for name in names)


@pytest.mark.accept
def test_shards_are_measured(tmp_path: Path) -> None:
    (share,) = run_for_json(tmp_path, shards.main, "--nodes 3 --shards 2 --rounds 1 --seconds 0.5")
    assert list(share["micros"]) == ["single", "batched", "bulk"]
    assert share["disk_bytes"] > 0


@pytest.mark.accept
def test_spread_topics_are_measured(tmp_path: Path) -> None:
    (share,) = run_for_json(tmp_path, spreading.main, "--nodes 3 --shards 2 --rounds 1 --seconds 0.5")
    assert share["millis_per_mb"][0] > 0
    assert share["disk_bytes"] > 1e6


@pytest.mark.accept
def test_pauses_are_measured_behind_a_network(tmp_path: Path) -> None:
    try:
        check_namespace_support()
    except NoNamespaces as error:
        pytest.skip(str(error))
    if subprocess.run(["unshare", "--net", "true"], check=False).returncode:
        pytest.skip("this container has no network namespaces")
    arguments = f"20ms bench.pauses --keys 100 --rate 50 --rounds 1 --seconds 0.3 --json --dir {tmp_path}"
    rows = json.loads(subprocess.check_output(python("bench.network", *arguments.split()), cwd=ROOT))
    assert tuple(row["during"] for row in rows) == pauses.EVENTS
    assert min(row["p50_ms"] for row in rows) >= 40, "a write takes two round trips"


@pytest.mark.accept
def test_a_simulated_cluster_is_repaired() -> None:
    done = CliRunner().invoke(large_cluster.main, ["--nodes=6", "--shards=10", "--json"])
    assert json.loads(done.stdout)["replicas of the lost node"] == 5


def test_an_unknown_system_is_refused_by_name() -> None:
    done = CliRunner().invoke(main, ["--only", "zookeeper"])
    assert done.exit_code == 2
    assert "there is no 'zookeeper': choose from yardstick, " in done.output


def test_a_system_that_is_not_installed_is_named_with_what_it_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    done = CliRunner().invoke(main, ["--only", "etcd", "--no-floor", "--dir", str(tmp_path)])
    assert done.exit_code == 1
    assert "etcd is not measured, because it is not installed: apt install etcd-server" in done.output


@pytest.mark.slow
def test_the_death_of_a_leader_is_measured(tmp_path: Path) -> None:
    found = run_for_json(tmp_path, failover.main, "--times 2")
    assert (found["times"], found["failed"]) == (2, 0)
    assert 0 <= found["detection"] <= found["election"]
    assert 0 < found["median"] <= found["most"]


@pytest.mark.accept
def test_a_leadership_transfer_is_measured(tmp_path: Path) -> None:
    found = run_for_json(tmp_path, failover.main, "--times 2 --transfer")
    assert (found["times"], found["failed"], found["detection"]) == (2, 0, None)
    assert found["acknowledged"] > 0


@pytest.mark.accept
def test_further_groups_are_measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "FIT_TIMEOUTS", 0)
    (cost,) = run_for_json(tmp_path, groups.main, "--groups 2 --seconds 0.5")
    assert cost["groups"] == 2
    assert min(cost["idle"], cost["memory"], cost["lone"], cost["beside_load"], cost["led_again"]) > 0


@pytest.mark.accept
def test_splits_lose_nothing_while_leaders_are_killed(tmp_path: Path) -> None:
    steps = run_for_json(tmp_path, splitting.main, "--keys 100000")
    assert [step["shards"] for step in steps] == [4, 12, 4, 12]
    assert sum(step["kills"] for step in steps) > 0


@pytest.mark.accept
def test_deployments_are_measured_beside_restarts(tmp_path: Path) -> None:
    (result,) = run_for_json(tmp_path, deployments.main, f"{ROOT} --entries 100 --rows dataclass --rounds 1")
    assert (
        result["to_restart"]["median"]
        == result["deployment"][0]["seconds"] / result["restart_there"][0]["seconds"]
    )
    assert min(result["restart"][0]["seconds"], result["to_deployment"]["median"]) > 0


@pytest.mark.accept
def test_watches_are_measured(tmp_path: Path) -> None:
    report = run_for_json(tmp_path, watches.main, "--watchers 10 --rounds 1 --seconds 0.5")
    assert all(delay["from_start_ms"] > delay["from_acknowledgement_ms"] for delay in report["delays"])
    assert all(cost["ratio"]["median"] > 0 for cost in report["costs"])
    results = {cost["case"]: cost["results"] for cost in report["costs"] if cost["system"] == "raftlog"}
    assert list(results) == ["keys, all written", "keys, others written", "equal scans", "different scans"]
    assert results["keys, all written"] > results["keys, others written"] == 0


@pytest.mark.accept
def test_a_large_table_loses_nothing(tmp_path: Path) -> None:
    assert run_for_json(tmp_path, large_table.main, "--entries 20000")["verified_rows"] == 20000
