"""The seeds that combine features: their plans, the report of pairs, and bugs that the features' oracles must find."""

from collections import Counter
from dataclasses import replace
from itertools import combinations

import pytest
from msgspec import structs
from rich.console import Console

from jepsen_like.faults import AddGroup, AtSplitStep, DamageTables, Deploy, NewCluster
from jepsen_like.report import feature_pairs
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import FIRST_RESERVED_SEED, Plan, decode, encode
from jepsen_like.sim.swarm import FIRST_COMBINED_SEED, draw, features
from jepsen_like.sim.swarm.combined import generate_combined_plan
from jepsen_like.sim.swarm.features import (
    FEATURES,
    FIRST_ROLLBACKS_SEED,
    FIRST_TABLES_SEED,
    FIRST_WATCHES_SEED,
    choose_features,
    feature_gates,
    features_of,
)
from raftlog import Context
from raftlog.client.engine import blocking_attempts
from raftlog.deploy.standby import Standby
from raftlog.machine.builtin.outbox import Outbox
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox import calls
from raftlog.machine.tracking.commit import Commit
from raftlog.machine.tracking.undo_log import UndoLog
from statemachines.kv.state.history import History
from statemachines.topics.partitions.compaction import Compactor
from statemachines.topics.partitions.partition import Partition
from tests.jepsen_like.sim.node.plan_builders import deposed_leader_plan


def plan_with(*names: str) -> Plan:
    return generate_combined_plan(FIRST_COMBINED_SEED, [each for each in FEATURES if each.name in names])


def chosen_names(seeds: int) -> list[list[str]]:
    return [[each.name for each in choose_features(FIRST_COMBINED_SEED + number)] for number in range(seeds)]


def test_each_pair_is_in_about_a_quarter_of_the_plans() -> None:
    counts = Counter(pair for names in chosen_names(200) for pair in combinations(names, 2))
    assert len(counts) == sum(not pair.second.first_seed for pair in features.all_pairs())
    assert 25 <= min(counts.values()) <= max(counts.values()) <= 75


@pytest.mark.parametrize("first", [FIRST_COMBINED_SEED, FIRST_RESERVED_SEED])
@pytest.mark.parametrize("span", [1_000_000, 30_000_000])
def test_a_saved_plan_keeps_its_features(first: int, span: int) -> None:
    for seed in range(first, first + 10):
        plan = draw(seed, "node", span=span)
        assert decode(encode(plan)) == plan
        assert features_of(plan) == choose_features(seed)


def test_later_seeds_combine_tables_with_everything_except_history() -> None:
    chosen = [{each.name for each in choose_features(FIRST_ROLLBACKS_SEED + number)} for number in range(500)]
    counts = Counter(name for names in chosen if "tables" in names for name in names)
    assert {each.name for each in FEATURES} - counts.keys() == {"history"}
    assert min(counts.values()) >= 10


def test_a_campaign_needs_only_the_gates_that_its_seeds_can_meet() -> None:
    tables, history = (
        {"event/tables-checked", "pair/splits+tables"},
        {"event/past-version-read", "pair/history+splits"},
    )
    both = tables | history
    assert both.intersection(feature_gates(FIRST_COMBINED_SEED)) == history
    assert both.intersection(feature_gates(FIRST_TABLES_SEED)) == both
    assert both.intersection(feature_gates(FIRST_TABLES_SEED, "tables")) == tables


def test_lower_seeds_keep_their_encoding() -> None:
    assert b"combination" not in encode(draw(FIRST_COMBINED_SEED - 1, "node"))


@pytest.mark.medium
def test_a_run_is_invalid_if_a_feature_had_no_effect() -> None:
    plan = plan_with("timers", "deployments")
    added = tuple(each for each in plan.faults if isinstance(each, AddGroup))
    result = run(structs.replace(plan, faults=added, span=2_000_000))
    assert (result.outcome, result.problem) == ("invalid", "these features had no effect: deployments")
    assert "pair/timers+deployments" not in result.coverage


@pytest.mark.slow
def test_a_deployment_ends_in_spite_of_slow_helpers_missing_code_and_a_power_failure() -> None:
    plan = plan_with("deployments", "five", "levels", "blocking")
    added = (each for each in plan.faults if isinstance(each, AddGroup))
    deploy = Deploy(
        at=1_000_000,
        gap=0,
        down=50_000,
        goes_back=True,
        helper_latency=30_000,
        nodes=plan.names,
        power_fails="crossed",
    )
    result = run(plan := structs.replace(plan, faults=(*added, deploy)))
    assert result.outcome == "passed", result.problem
    assert {"event/code-rolled-back", "event/previous-release-returned"} <= set(result.coverage)
    assert {"effect/slow-helper", "effect/power-fails-when-crossed"} <= set(result.coverage)
    assert run(plan) == result


def test_an_excluded_pair_is_reported_and_neither_generated_nor_required(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    handlers, timers, history = FEATURES[:3]
    monkeypatch.setattr(
        features, "FEATURES", (handlers, replace(timers, excludes={"handlers": "why"}), history)
    )
    assert {pair for names in chosen_names(50) for pair in combinations(names, 2)} == {
        ("handlers", "history"),
        ("timers", "history"),
    }
    assert [gate for gate in feature_gates() if "+" in gate] == [
        "pair/handlers+history",
        "pair/timers+history",
    ]
    coverage = {"pair/timers+history": 7}
    assert [(row["state"], row["runs"], row["reason"]) for row in feature_pairs.as_json(coverage)] == [
        ("excluded", 0, "why"),
        ("missed", 0, ""),
        ("met", 7, ""),
    ]
    console = Console(record=True)
    console.print(feature_pairs.as_table(coverage))
    assert " ".join(console.export_text().split()).endswith(
        "timers - history 0 7 excluded: handlers and timers: why"
    )


@pytest.mark.slow
def test_a_combined_run_can_be_repeated() -> None:
    plan = plan_with("handlers", "history", "retention", "compaction")
    result = run(plan)
    assert result.outcome == "passed", result.problem
    assert sum(name.startswith("pair/") for name in result.coverage) == 6
    assert run(plan) == result


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_WATCHES_SEED, FIRST_WATCHES_SEED + 3))
def test_watches_outlive_the_faults_of_combined_seeds(seed: int) -> None:
    result = run(draw(seed, "node"))
    assert result.outcome == "passed", f"seed {seed}: {result.oracle}: {result.problem}"
    assert {"event/watched-after-reconnection", "event/watched-after-recovery"} <= set(result.coverage)


@pytest.mark.slow
@pytest.mark.parametrize("seed, repeats", [(1001000146, True), (1000600002, False)])
def test_a_local_failure_in_a_leaders_helper_reaches_no_client(seed, repeats, monkeypatch):
    """Without the repeated replay, the second seed publishes the failure's events, and then finds its disk full."""
    if not repeats:
        monkeypatch.setattr(Standby, "_doubt_once", lambda *_: None)
    result = run(draw(seed, "node"))
    assert result.outcome == "passed", result.problem


@pytest.mark.slow
def test_failed_commands_keep_their_changes_only_until_the_level_rises() -> None:
    result = run(plan_with("upgrades", "rollbacks"))
    assert result.outcome == "passed", result.problem
    assert {"event/draft-kept-at-old-level", "event/draft-undone-after-rise", "event/query-undone"} <= set(
        result.coverage
    )


@pytest.mark.slow
def test_a_client_discards_the_witnessed_read_of_a_deposed_shard_leader() -> None:
    result = run(deposed_leader_plan(shards=2))
    assert result.outcome == "passed", result.problem
    assert {"event/witnessed-in-shard", "event/witnessed-at-stale-leader"} <= set(result.coverage)


@pytest.mark.slow
def test_a_deployment_that_changes_an_index_ends_although_the_only_node_with_the_state_is_lost() -> None:
    result = run(draw(2_730_000_047, "node"))
    assert result.outcome == "passed", result.problem


@pytest.mark.slow
def test_a_run_with_damaged_and_restored_tables_can_be_repeated() -> None:
    plan = plan_with("tables")
    damage = DamageTables(at=3_000_000, node="n2", how="flip", span=2_000_000)
    added = (each for each in plan.faults if isinstance(each, AddGroup))
    plan = structs.replace(plan, faults=(*added, damage, NewCluster(at=4_000_000, source="backup")))
    result = run(plan)
    assert result.outcome == "passed", result.problem
    assert {"event/tables-checked", "effect/table-damage-met-flip", "event/journals-restored"} <= set(
        result.coverage
    )
    assert run(plan) == result


@pytest.mark.slow
@pytest.mark.parametrize(
    "feature, oracle, owner, method, broken",
    [
        ("handlers", "F1", Outbox, "add_events", lambda *_: None),
        ("history", "F2", History, "add", lambda *_: False),
        ("retention", "F3", Partition, "count_expired", lambda self, *_: len(self._segments)),
        ("compaction", "F4", Compactor, "_keeps", lambda *_: False),
        ("blocking", "G14", blocking_attempts, "result_in", lambda *_: Result(Kind.OK, b"\x90")),
        ("tables", "F6", Context, "begin_again", lambda *_: None),
        ("rollbacks", "F6", Context, "begin_again", lambda *_: None),
        ("tokens", "F8", calls._Commands, "random_bytes", lambda self, size: bytes(size)),
        ("rollbacks", "F6", UndoLog, "undo", lambda self, mark=0: self.writes.clear()),
        ("rollbacks", "F6", Commit, "count_references", lambda *_: None),
    ],
)
def test_a_workload_finds_a_bug_in_its_feature(monkeypatch, feature, oracle, owner, method, broken) -> None:
    monkeypatch.setattr(owner, method, broken)
    result = run(plan_with(feature))
    assert result.oracle == oracle, result.problem


@pytest.mark.slow
def test_an_error_for_a_division_fails_no_command_of_another_state_machine() -> None:
    plan = plan_with("splits", "spreading")
    fault = AtSplitStep(at=0, step="begun", occurrence=1, how="division-fails", victims="followers", span=1)
    others = [each for each in plan.faults if not isinstance(each, AtSplitStep)]
    result = run(structs.replace(plan, faults=(fault, *others)))
    assert result.outcome == "passed", result.problem
    assert result.coverage["event/split-cancelled"]
