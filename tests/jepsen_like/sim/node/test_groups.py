"""Whole nodes run groups that come and go, with a checker for each."""

from typing import Literal

import msgspec
import pytest

from jepsen_like.faults import (
    AddGroup,
    Crash,
    Damage,
    MemberChange,
    NewCluster,
    Poison,
    Readdress,
    RemoveGroup,
)
from jepsen_like.sim.node import run
from jepsen_like.sim.node.clients.callers import CALLS_AFTER_END
from jepsen_like.sim.plan import Snapshotting
from jepsen_like.sim.swarm import FIRST_GROUPS_SEED, FIRST_LATER_SEED, draw
from raftlog.storage import Wal
from tests.jepsen_like.sim.node.plan_builders import SECOND, START, plan, run_recorded

SNAPSHOTS = Snapshotting(entries=10, keep=2, takes=(1_000,))


@pytest.mark.slow
def test_groups_come_and_go_while_nodes_crash_lose_entries_and_are_replaced() -> None:
    removed = START + SECOND // 2
    # The name is not used again until the last client has stopped calling the removed group.
    reused = removed + CALLS_AFTER_END + SECOND
    made = plan(
        AddGroup(at=SECOND, name="a"),
        AddGroup(at=SECOND, name="b", machine="sql"),
        Damage(at=START, node="n2", how="zero", place=0.7, down=200_000),
        RemoveGroup(at=removed, name="a"),
        AddGroup(at=removed + SECOND // 2, name="a"),
        MemberChange(at=reused, how="replace-later", nodes=("n4", "n1")),
        Crash(at=reused + 300_000, nodes=("n1", "n2", "n3"), down=100_000),
        span=reused + 3 * SECOND,  # restarted nodes do not vote for two seconds
        snapshot=SNAPSHOTS,
    )
    seen = run_recorded(msgspec.structs.replace(made, non_members=1))
    groups = seen.simulation.world.groups
    assert sorted(each.listed.name for each in groups.values() if each.listed) == ["a", "a", "b"]
    assert all(len(each.checker.log) > 5 for each in groups.values())
    for gate in ("group-name-reused", "routed-by-name", "routed-by-class", "group-snapshot-fetched"):
        assert f"event/{gate}" in seen.run.coverage


@pytest.mark.slow
@pytest.mark.parametrize("source", ["backup", "survivor"])
def test_a_new_cluster_has_all_groups_but_those_that_ended(source: Literal["backup", "survivor"]) -> None:
    added = (AddGroup(at=SECOND, name=name) for name in "ab")
    made = plan(
        *added, RemoveGroup(at=2 * SECOND, name="a"), NewCluster(at=2 * SECOND, source=source), span=START
    )
    assert run_recorded(made).run.coverage["effect/new-cluster-of-groups"] == 1


@pytest.mark.slow
def test_a_group_reaches_removed_voters_that_it_still_needs_at_their_new_addresses() -> None:
    made = plan(
        AddGroup(at=SECOND, name="a"),
        MemberChange(at=START, how="reshape", nodes=("n3",)),
        Readdress(at=START + 10_000, down=100_000),
        span=START + SECOND,
    )
    assert run_recorded(made).simulation.world.groups[1].membership.voters == (3,)


@pytest.mark.slow
def test_a_further_group_that_is_not_written_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    append = Wal.append
    monkeypatch.setattr(
        Wal, "append", lambda wal, writes: append(wal, [each for each in writes if not each.group])
    )
    ended = run(
        plan(AddGroup(at=SECOND, name="a"), Crash(at=2 * SECOND, nodes=("n2",), down=SECOND), span=START)
    )
    assert (ended.oracle, ended.problem.partition(":")[0]) == ("I2", "group 1")


def test_only_the_latest_seeds_have_further_groups_and_slots() -> None:
    for first, has in ((0, False), (FIRST_LATER_SEED, False), (FIRST_GROUPS_SEED, True)):
        seeds = range(first, first + 10)
        kinds = {type(fault) for seed in seeds for fault in draw(seed, "node").faults}
        assert (AddGroup in kinds, RemoveGroup in kinds) == (has, has)
        assert any(draw(seed, "core").slot is not None for seed in seeds) == has


@pytest.mark.slow
def test_a_group_may_end_with_a_command_that_no_node_could_apply() -> None:
    made = plan(
        AddGroup(at=SECOND, name="a"), Poison(at=START), RemoveGroup(at=START + SECOND // 2, name="a")
    )
    ended = run_recorded(made).simulation.world.groups[1]
    assert not ended.skipped
    assert any(b"stumble" in entry.payload for entry in ended.committed_log())
