"""The node tier moves replicas, and its scenarios find the bugs that they were written for."""

import pytest
from msgspec.structs import replace

from jepsen_like.faults import AddGroup, Crash, Drain, ScenarioName, SteerMoves
from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import read_table
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import Placing, Plan, Snapshotting, Workload, decode, encode
from jepsen_like.sim.swarm import FIRST_PLACEMENT_SEED, draw
from jepsen_like.sim.swarm.placement import with_scenario
from tests.jepsen_like.sim.node.plan_builders import SECOND, plan
from tests.support import ROOT
from tests.support.seeds import few

MUTANTS = read_table(ROOT / "tests/mutation/placement_mutants.toml").mutants
LIGHT = Workload(clients=1, rate=1.0, keys=2)
SECONDS: dict[ScenarioName, int] = {
    "stale-peer": 9,
    "slow-deletion": 7,
    "deposed-leader": 9,
    "rolling-restart": 10,
    "outage": 13,
    "old-directory": 5,
    "stale-list": 6,
    "no-room": 5,
}


def scenario(how: ScenarioName) -> Plan:
    return with_scenario(replace(plan(span=SECONDS[how] * SECOND), workload=LIGHT), how)


def test_every_second_seed_of_the_range_has_placement() -> None:
    plans = [draw(FIRST_PLACEMENT_SEED + offset, "node") for offset in (-2, 20, 21, 22)]
    assert [made.placement is not None for made in plans] == [False, True, False, True]
    assert [decode(encode(made)) for made in plans] == plans


@pytest.mark.medium
def test_shards_move_away_and_back_but_not_to_a_full_disk() -> None:
    made = plan(
        AddGroup(at=1, name="p1", shards=2, replicas=1),
        Drain(at=SECOND, node="n1", span=2 * SECOND),
        Drain(at=3 * SECOND, node="n2", span=2 * SECOND),
        Crash(at=5 * SECOND, nodes=("n1", "n2"), down=100_000),
        snapshot=Snapshotting(entries=5, takes=(1_000,)),
    )
    result = run(replace(made, workload=LIGHT, placement=Placing(low_on_space=("n3",))))
    assert result.outcome == "passed", result.problem
    for event in ("run-with-moves", "replica-returned", "move-for-balance", "routed-by-key"):
        assert result.coverage[f"event/{event}"]


@pytest.mark.medium
def test_the_operator_moves_replicas_by_hand_and_unpins_them() -> None:
    made = plan(
        AddGroup(at=1, name="p1", shards=2, replicas=2),
        SteerMoves(at=SECOND, span=4 * SECOND, moves_per_minute=30),
    )
    result = run(replace(made, workload=LIGHT, placement=Placing()))
    assert result.outcome == "passed", result.problem
    assert result.coverage["event/move-for-operator"]


@pytest.mark.slow
@pytest.mark.parametrize("how", SECONDS)
def test_a_scenario_runs_to_its_end(how: ScenarioName) -> None:
    result = run(scenario(how))
    assert result.outcome == "passed", result.problem
    assert result.coverage.get(f"effect/scenario-{how}")


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant",
    few([mutant for mutant in MUTANTS if mutant.focus.scenario], 0, sample=2),
    ids=lambda mutant: mutant.name,
)
def test_a_scenario_finds_its_planted_bug(mutant: Mutant) -> None:
    assert mutant.focus.scenario is not None
    with planted(mutant):
        result = run(scenario(mutant.focus.scenario))
    assert mutant.is_killed_by(result.oracle, result.problem), f"{result.oracle}: {result.problem}"


@pytest.mark.accept
@pytest.mark.parametrize(
    "name, fault",
    [
        ("many_replicas_into_one_node", Drain(at=3 * SECOND, node="n1", span=3 * SECOND)),
        ("pin_is_ignored", SteerMoves(at=SECOND, span=10 * SECOND)),
    ],
)
def test_a_planted_bug_of_the_schedule_is_found(name: str, fault: Drain | SteerMoves) -> None:
    [mutant] = (mutant for mutant in MUTANTS if mutant.name == name)
    made = plan(AddGroup(at=1, name="p1", shards=6, replicas=2), fault, span=12 * SECOND)
    with planted(mutant):
        result = run(replace(made, workload=LIGHT, placement=Placing()))
    assert mutant.is_killed_by(result.oracle, result.problem), f"{result.oracle}: {result.problem}"
