"""The node tier runs Kafka clients on spread topics, and its seeds find the traps of transactions across groups."""

from itertools import count, islice

import pytest

from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import read_table
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import decode, encode
from jepsen_like.sim.swarm import SPREAD_SEEDS, draw
from tests.support import ROOT
from tests.support.seeds import sampled

MUTANTS = read_table(ROOT / "tests/mutation/spread_mutants.toml").mutants
QUICK = [
    mutant for mutant in MUTANTS if mutant.name in ("instruction_is_applied_twice", "commit_does_not_wait")
]
FOUND_BY = {
    "late_marker_ends_next_transaction": 100_000_008,
    "batch_is_appended_after_abort": 100_000_004,
    "partition_is_added_before_admission": 100_000_004,
    "election_forgets_added_partitions": 100_000_007,
    "deleted_topic_blocks_outbox": 100_000_006,
    "offset_fetch_does_not_wait": 100_000_005,
    "late_end_txn_is_accepted": 100_000_006,
    "leader_is_guessed": 100_000_005,
    "name_is_not_reserved": 100_000_008,
    "lower_term_is_accepted": 100_000_005,
    "instruction_is_applied_twice": 100_000_004,
    "commit_does_not_wait": 100_000_004,
    "backup_has_no_cut": 100_000_021,
}
MAX_SEEDS = 30
"""Any change of the product's timing changes a seed's run, so the following seeds may find a bug instead."""


def test_exactly_the_seeds_of_the_range_spread_topics() -> None:
    for seed in (SPREAD_SEEDS.start - 1, *SPREAD_SEEDS[:40], SPREAD_SEEDS.stop):
        plan = draw(seed, "node")
        assert plan.has_spread_topics == (seed in SPREAD_SEEDS)
        assert decode(encode(plan)) == plan


@pytest.mark.slow
def test_transactions_with_a_crash_pass_and_can_be_repeated() -> None:
    plan = draw(100_000_040, "node")
    result = run(plan)
    assert result.outcome == "passed", result.problem
    for gate in ("event/classic-commit", "event/kip-890-commit", "fault/crash"):
        assert result.coverage.get(gate), gate
    assert run(plan).trace == result.trace


@pytest.mark.slow
def test_a_backup_during_transactions_is_restored_whole() -> None:
    result = run(draw(100_000_021, "node"))
    assert result.outcome == "passed", result.problem
    assert result.coverage.get("effect/spread-restored-from-backup")


@pytest.mark.slow
@pytest.mark.parametrize("mutant", sampled(MUTANTS, QUICK), ids=lambda mutant: mutant.name)
def test_a_seed_finds_each_planted_bug(mutant: Mutant) -> None:
    plans = filter(mutant.focus.admits, (draw(seed, "node") for seed in count(FOUND_BY[mutant.name])))
    with planted(mutant):
        results = map(run, islice(plans, MAX_SEEDS))
        assert any(mutant.is_killed_by(result.oracle, result.problem) for result in results)
