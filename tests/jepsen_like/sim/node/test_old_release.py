"""Runs that begin with an old release's data pass the level gate, and the checks notice a gate that leaks."""

from collections import Counter

import pytest
from msgspec.structs import replace

from jepsen_like.sim.node import run
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm import draw
from jepsen_like.sim.swarm.plans import OLD_LEVELS
from raftlog.deploy.deployer import Deployer
from raftlog.node.calls.proposals import ProposalQueue
from raftlog.node.state.level_gate import LevelGate
from tests.jepsen_like.sim.node.plan_builders import SECOND, plan

pytestmark = pytest.mark.slow


def old_plan(level: int) -> Plan:
    return replace(plan(seed=level, span=7 * SECOND), old_level=level)


def test_a_fifth_of_the_seeds_have_old_data() -> None:
    levels = Counter(draw(seed, "node").old_level for seed in range(200))
    assert levels.keys() == {0, *OLD_LEVELS}
    assert 140 < levels[0] < 180


@pytest.mark.parametrize("level", OLD_LEVELS)
def test_old_data_with_different_tails_passes_the_gate(level: int) -> None:
    result = run(old_plan(level))
    assert result.outcome == "passed", result.problem
    assert result.coverage.keys() >= {"event/old-commands", "event/old-tails-differ", "event/gate-passed"}


def first_problem() -> str:
    failed = next(result for result in map(run, map(old_plan, OLD_LEVELS)) if result.outcome == "failed")
    assert failed.oracle == "U5"
    return failed.problem


def test_serving_before_the_snapshot_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LevelGate, "note_applied", lambda gate, entries: None)
    assert "serves" in first_problem()


def test_a_command_behind_the_gate_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProposalQueue, "_why_gated", "")
    monkeypatch.setattr(Deployer, "holds_commands", False)
    assert "appends commands" in first_problem()
