"""What operators do while whole nodes run: readdress, upgrades from the last release, and new clusters."""

from typing import Literal

import msgspec
import pytest

from jepsen_like.faults import (
    AnyFault,
    Crash,
    Damage,
    Kill,
    MemberChange,
    NewCluster,
    Partition,
    Readdress,
    Transfer,
    Upgrade,
)
from jepsen_like.sim.plan import MachineName, Snapshotting
from jepsen_like.sim.swarm import FIRST_LATER_SEED, draw
from raftlog.core.versions import OLDEST_LEVEL
from tests.jepsen_like.sim.node.plan_builders import SECOND, START, RecordedRun, plan, run_recorded

pytestmark = pytest.mark.slow


def scene(
    *faults: AnyFault,
    machine: MachineName = "key-value",
    last_release: tuple[str, ...] = (),
    span: int = 6 * SECOND,
) -> RecordedRun:
    made = plan(*faults, span=span, snapshot=Snapshotting(entries=10, keep=5))
    return run_recorded(msgspec.structs.replace(made, machine=machine, last_release=last_release))


def test_nodes_find_each_other_at_new_addresses_and_agree_on_them() -> None:
    seen = scene(Readdress(at=START, down=200_000))
    assert seen.run.coverage["event/addresses-agreed"] == 3
    members = seen.simulation.world.checker.log.membership.membership.members
    assert [each.peer_address for each in members] == ["n1:3", "n2:3", "n3:3"]


def test_a_node_that_lost_the_new_addresses_answers_the_leader() -> None:
    move = Readdress(at=START, down=200_000)
    damage = Damage(at=START + 4 * SECOND, node="n1", how="zero", place=0.2, down=200_000)
    seen = run_recorded(plan(move, damage, span=9 * SECOND))
    assert seen.run.coverage["event/addresses-agreed"] == 3


def test_a_leader_is_told_the_new_address_of_a_member_that_its_directory_did_not_know() -> None:
    made = plan(
        Transfer(at=2 * SECOND, node="n1"),
        Kill(at=START - 100_000, nodes=("n4",), down=3 * SECOND),
        Partition(at=START - 50_000, sides=(("n2",), ("n1", "n3")), span=200_000),
        MemberChange(at=START, how="learn", nodes=("n4",)),
        Readdress(at=START + 50_000, down=200_000),
        Transfer(at=START + 2 * SECOND + SECOND // 2, node="n2"),
        span=12 * SECOND,
    )
    world = run_recorded(msgspec.structs.replace(made, non_members=1)).simulation.world
    assert [each.peer_address for each in world.first.membership.members] == ["n1:3", "n2:3", "n3:3", "n4:3"]


def test_the_level_rises_when_the_last_node_has_left_the_last_release() -> None:
    first, last = (Upgrade(at=START + at * SECOND, node=f"n{at + 1}", down=100_000) for at in (0, 1))
    whole = scene(first, last, last_release=("n1", "n2"))
    assert whole.run.coverage["event/last-release-left"] == 3
    half = scene(first, last_release=("n1", "n2"))
    assert half.simulation.world.checker.log.membership.membership.versions.level == OLDEST_LEVEL


def test_a_node_that_joins_with_a_release_that_the_group_has_left_is_upgraded_in_the_end() -> None:
    crash = Crash(at=START, nodes=("n3",), down=3 * SECOND)
    removed = MemberChange(at=START + SECOND // 2, how="shrink", nodes=("n3",), force=True)
    added = MemberChange(at=START + 2 * SECOND, how="learn", nodes=("n3",), force=True)
    seen = scene(crash, removed, added, last_release=("n3",))
    assert seen.simulation.world.checker.log.membership.membership.learners == (3,)


@pytest.mark.parametrize("machine", ["key-value", "sql", "topics"])
@pytest.mark.parametrize("source", ["backup", "survivor"])
def test_a_new_cluster_has_all_that_was_acknowledged(
    source: Literal["backup", "survivor"], machine: MachineName
) -> None:
    seen = scene(NewCluster(at=START, source=source), machine=machine, span=START + SECOND)
    assert seen.run.coverage[f"effect/new-cluster-from-{source}"] == 1


def test_a_backup_of_the_next_release_is_refused() -> None:
    upgrades = [Upgrade(at=START, node=name, down=100_000) for name in ("n1", "n2", "n3")]
    seen = scene(*upgrades, NewCluster(at=START + SECOND, source="backup"))
    assert seen.run.coverage["effect/next-release-needed"] == 1


def test_later_seeds_have_operators_and_the_last_release() -> None:
    plans = [draw(FIRST_LATER_SEED + seed, "node") for seed in range(100)]
    kinds = {type(fault) for each in plans for fault in each.faults}
    assert {Readdress, NewCluster} <= kinds
    assert any(each.last_release for each in plans)
    assert not any(draw(seed, "node").last_release for seed in range(100))
