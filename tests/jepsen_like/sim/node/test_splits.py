"""The node tier splits state machines, and its seeds find the traps of splits."""

from itertools import count, islice

import pytest

from jepsen_like.faults import SplitMachine
from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import read_table
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import decode, encode
from jepsen_like.sim.swarm import SPLIT_SEEDS, draw
from tests.support import ROOT
from tests.support.seeds import sampled

MUTANTS = read_table(ROOT / "tests/mutation/split_mutants.toml").mutants
FOUND_BY = {
    "first_placement_deletes_replicas": 90_000_044,
    "birth_overwrites_vote": 90_000_025,
    "seal_checked_on_arrival": 90_000_033,
    "sealed_parent_answers_queries": 90_000_077,
    "results_are_not_copied": 90_000_023,
    "idempotency_keys_are_not_copied": 90_000_033,
    "restart_copies_sessions_again": 90_000_025,
    "children_are_read_first": 90_000_033,
    "parents_are_removed_at_once": 90_000_039,
    "failover_forgets_progress": 90_000_072,
    "driver_gives_up_halfway": 90_000_101,
    "restore_lacks_children": 90_000_042,
    "restored_parent_stays_sealed": 90_000_041,
    "command_for_all_shards_is_repeated": 90_000_089,
    "timers_run_in_every_child": 90_000_033,
    "forked_session_is_not_renewed": 90_000_075,
}
MAX_SEEDS = 12
"""Any change of the product's timing changes a seed's run, so the following seeds may find a bug instead."""


def test_exactly_the_seeds_of_the_range_split() -> None:
    for seed in (SPLIT_SEEDS.start - 1, *SPLIT_SEEDS[:40], SPLIT_SEEDS.stop):
        plan = draw(seed, "node")
        assert any(isinstance(fault, SplitMachine) for fault in plan.faults) == (seed in SPLIT_SEEDS)
        assert decode(encode(plan)) == plan


@pytest.mark.medium
def test_a_split_with_a_crash_and_a_restore_passes_and_can_be_repeated() -> None:
    plan = draw(90_000_041, "node")
    result = run(plan)
    assert result.outcome == "passed", result.problem
    for gate in ("event/split-of-first", "fault/crash", "effect/split-restored-from-backup"):
        assert result.coverage.get(gate), gate
    assert run(plan).trace == result.trace


@pytest.mark.slow
@pytest.mark.parametrize("mutant", sampled(MUTANTS, MUTANTS[:2]), ids=lambda mutant: mutant.name)
def test_a_seed_finds_each_planted_bug(mutant: Mutant) -> None:
    plans = filter(mutant.focus.admits, (draw(seed, "node") for seed in count(FOUND_BY[mutant.name])))
    with planted(mutant):
        results = map(run, islice(plans, MAX_SEEDS))
        assert any(mutant.is_killed_by(result.oracle, result.problem) for result in results)
