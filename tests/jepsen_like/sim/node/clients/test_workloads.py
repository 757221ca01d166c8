"""Whole nodes run SQL and topics under faults, and the histories of both show what their machines do wrong."""

from collections import Counter
from itertools import islice
from typing import Any

import msgspec
import pytest

from jepsen_like.faults import Crash, FailAlone, Kill, Poison
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import MachineName, Plan, Snapshotting
from jepsen_like.sim.swarm import FIRST_LATER_SEED, draw, seeds_with
from statemachines.topics.partitions.producers import Producers
from tests.jepsen_like.sim.node.plan_builders import SECOND, START, plan, run_recorded

pytestmark = pytest.mark.slow

MACHINES: tuple[MachineName, ...] = ("sql", "topics")


def scene(machine: MachineName, *faults: Any) -> Plan:
    made = plan(*faults, snapshot=Snapshotting(entries=10, keep=5))
    return msgspec.structs.replace(
        made, machine=machine, workload=msgspec.structs.replace(made.workload, others=0.4)
    )


@pytest.mark.parametrize("machine", MACHINES)
def test_a_node_is_killed_and_takes_up_its_files_again(machine: MachineName) -> None:
    seen = run_recorded(
        scene(
            machine, Kill(at=START, nodes=("n1",), down=SECOND), Crash(at=START, nodes=("n2",), down=SECOND)
        )
    )
    assert seen.run.coverage["event/snapshot-taken"] > 0
    assert seen.simulation.world.files is not None


@pytest.mark.parametrize("machine", MACHINES)
def test_a_command_fails_on_one_node_and_another_on_all(machine: MachineName) -> None:
    seen = run_recorded(scene(machine, FailAlone(at=START, node="n2", how="file"), Poison(at=START + SECOND)))
    world = seen.simulation.world
    assert (seen.run.coverage["effect/fenced"], len(world.first.skipped)) == (1, 1)
    assert [host.skipped for host in world.hosts] == [world.skipped] * 3
    assert all("skipped" in host.drive.disk.platter.names for host in world.hosts)


@pytest.mark.accept
@pytest.mark.parametrize("machine", MACHINES)
def test_a_run_can_be_repeated(machine: MachineName) -> None:
    made = scene(machine, Kill(at=START, nodes=("n1",), down=SECOND))
    assert run(made) == run(made)


def test_a_transaction_that_is_undone_and_stays_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftlog.sql.machine._should_roll_back", lambda result: False)
    found = run(scene("sql"))
    assert (found.outcome, found.oracle) == ("failed", "list-append")


@pytest.mark.accept
def test_a_batch_that_is_appended_twice_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Producers, "admit", lambda *_: None)
    # In a run with transactions, their oracle may notice the duplicate first.
    runs = (run(draw(seed, "node")) for seed in islice(seeds_with("topics", FIRST_LATER_SEED), 20))
    found = next(each for each in runs if each.outcome == "failed" and each.oracle != "transactional-log")
    assert (found.oracle, found.problem.split(":")[0]) == ("offset-log", "duplicate")


def test_an_abort_that_a_partition_forgets_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachines.topics.partitions.fetch.aborted_within", lambda *_: [])
    found = run(scene("topics"))
    assert (found.oracle, found.problem.split(":")[0]) == ("transactional-log", "aborted-read")


def test_only_later_seeds_have_another_machine() -> None:
    assert {draw(seed, "node").machine for seed in range(200)} == {"key-value"}
    drawn = Counter(draw(FIRST_LATER_SEED + seed, "node").machine for seed in range(200))
    assert drawn["key-value"] > drawn["sql"] + 20 > 40
    assert draw(next(seeds_with("sql", 1)), "node").machine == "sql"


def test_a_commit_whose_answers_have_changed_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachines.sql.transactions.transaction_steps.digest_of", lambda answer: 0)
    monkeypatch.setattr(
        "statemachines.sql.transactions.transaction_steps.ordered_digest_of", lambda answer: -1
    )
    made = scene("sql")
    workload = msgspec.structs.replace(made.workload, open=0.9)
    found = run(msgspec.structs.replace(made, seed=2, workload=workload))
    assert (found.outcome, found.oracle) == ("failed", "list-append")
