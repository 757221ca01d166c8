"""Deployments of a library, whose helpers compute other fees, and bugs that their oracles must find."""

import pytest
from msgspec import structs

from jepsen_like.faults import AddGroup, Deploy
from jepsen_like.sim.machines.library import DEARER_VERSION
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm import FIRST_COMBINED_SEED
from jepsen_like.sim.swarm.combined import generate_combined_plan
from jepsen_like.sim.swarm.features import FEATURES
from raftlog.core.deployment import Code
from raftlog.deploy.helper_replay import HelperReplay

pytestmark = pytest.mark.slow


def library_plan(*, stops_cleanly: bool) -> Plan:
    """Return a plan in which all nodes restart at once with a library that changes the fees."""
    plan = generate_combined_plan(
        FIRST_COMBINED_SEED, [each for each in FEATURES if each.name == "deployments"]
    )
    deploy = Deploy(
        at=2_000_000, gap=0, down=50_000, edits=False, library=DEARER_VERSION, stops_cleanly=stops_cleanly
    )
    added = (each for each in plan.faults if isinstance(each, AddGroup))
    return structs.replace(plan, faults=(*added, deploy), span=4_000_000)


@pytest.mark.parametrize("stops_cleanly", [True, False])
def test_only_killed_nodes_need_the_previous_release(stops_cleanly: bool) -> None:
    result = run(library_plan(stops_cleanly=stops_cleanly))
    assert result.outcome == "passed", result.problem
    assert {"event/environment-switched", "event/last-snapshot"} <= set(result.coverage)
    assert ("event/previous-release-returned" in result.coverage) != stops_cleanly
    assert stops_cleanly or "event/inexact-helper-differs" in result.coverage


def test_a_wrong_replay_that_becomes_the_state_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HelperReplay, "_check", lambda *_: None)
    monkeypatch.setattr(HelperReplay, "describe_doubt", lambda *_: "")
    result = run(library_plan(stops_cleanly=False))
    assert result.oracle in ("F5", "I13"), result.problem


def test_a_node_that_runs_old_commands_with_its_new_library_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Code, "differences", Code.differing_modules)
    result = run(library_plan(stops_cleanly=False))
    assert result.oracle in ("U3", "I5"), result.problem
