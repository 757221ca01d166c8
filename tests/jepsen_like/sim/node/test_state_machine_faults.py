"""State machines are upgraded while whole nodes run, and commands fail on all nodes or on one."""

import msgspec
import pytest

from jepsen_like.faults import LEADER, AnyFault, ChangeClass, FailAlone, Poison, SlowCommands
from tests.jepsen_like.sim.node.plan_builders import EARLY, SECOND, START, RecordedRun, plan, run_recorded

NAMES = ("n1", "n2", "n3")


def scene(*faults: AnyFault, span: int = 8 * SECOND) -> RecordedRun:
    made = plan(*faults, span=span)
    return run_recorded(
        msgspec.structs.replace(made, workload=msgspec.structs.replace(made.workload, others=0.4))
    )


def changes(to: int, *names: str, at: int = EARLY) -> list[ChangeClass]:
    return [
        ChangeClass(at=at + place * SECOND, node=name, down=200_000, to=to)
        for place, name in enumerate(names)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("to", [1, 2], ids=["edited", "with a predecessor"])
def test_an_upgrade_is_rolled_back_half_way(to: int) -> None:
    seen = scene(*changes(to, "n1", "n2"), *changes(0, "n1", "n2", at=EARLY + 2 * SECOND), span=6 * SECOND)
    assert seen.run.coverage["effect/class-taken-back"] == 2
    world = seen.simulation.world
    assert ([host.class_index for host in world.hosts], world.machines.active_version) == ([0, 0, 0], 1)


@pytest.mark.medium
def test_the_next_class_is_used_once_all_nodes_have_it() -> None:
    world = scene(*changes(2, *NAMES), span=6 * SECOND).simulation.world
    assert ([host.class_index for host in world.hosts], world.machines.active_version) == ([2, 2, 2], 2)


@pytest.mark.medium
def test_a_node_on_which_a_command_fails_alone_is_fenced_and_restored() -> None:
    seen = scene(FailAlone(at=EARLY, node="n2", how="file"), span=4 * SECOND)
    assert seen.run.coverage["effect/fenced"] == 1
    assert seen.simulation.world.diverged == {"n2"}


@pytest.mark.medium
def test_a_node_without_memory_recovers_by_itself() -> None:
    seen = scene(FailAlone(at=EARLY, node="n2", how="memory"), span=4 * SECOND)
    assert seen.first("event", "applying stopped at").lane == "n2"
    assert "effect/fenced" not in seen.run.coverage


@pytest.mark.medium
def test_a_command_that_no_node_can_apply_is_skipped() -> None:
    seen = scene(Poison(at=EARLY), span=4 * SECOND)
    assert len(seen.simulation.world.first.skipped) == 1


@pytest.mark.medium
def test_a_command_that_is_slow_on_all_nodes_causes_no_election() -> None:
    seen = scene(*(SlowCommands(at=START, node=name, latency=3 * SECOND, span=4 * SECOND) for name in NAMES))
    assert seen.run.coverage["effect/slow-commands"] >= 3
    assert seen.run.leader_changes == 0


@pytest.mark.medium
def test_a_leader_with_slow_commands_transfers_leadership() -> None:
    # A leader stays during a slow query, so the fault outlasts one.
    seen = scene(SlowCommands(at=START, node=LEADER, latency=4 * SECOND, span=8 * SECOND), span=8 * SECOND)
    assert seen.run.leader_changes >= 1
    assert seen.first("event", "hands over no more: stepped down")
