"""Nodes with `--cluster` survive an operator who trusts their signals, and the oracles notice a signal that lies."""

import pytest
from msgspec.structs import replace

from jepsen_like.faults import AddGroup, Maintenance, MaintenanceName
from jepsen_like.mutants.patching import planted
from jepsen_like.mutants.table import read_table
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import Placing, Plan, Workload
from jepsen_like.sim.swarm import FIRST_MAINTENANCE_SEED, draw, has_maintenance
from raftlog.admin.members.discovery import LINGER_SECONDS
from tests.jepsen_like.sim.node.plan_builders import SECOND, plan
from tests.support import ROOT
from tests.support.seeds import sampled

MUTANTS = read_table(ROOT / "tests/mutation/maintenance_mutants.toml").mutants


def maintained(how: MaintenanceName, *, is_placed: bool = False) -> Plan:
    groups = [AddGroup(at=1, name="g", replicas=3, shards=2)] if is_placed else []
    span = {"two-wiped": int(LINGER_SECONDS) + 9, "duplicate-name": 14}.get(how, 9) * SECOND
    return replace(
        plan(*groups, Maintenance(at=4 * SECOND, how=how, span=span), span=span, seed=2),
        cluster="dns" if is_placed else "addresses",
        non_members=int(how == "duplicate-name"),
        placement=Placing() if is_placed else None,
        workload=Workload(clients=1, rate=4.0, keys=2),
        access_list=True,
    )


@pytest.mark.medium
@pytest.mark.parametrize(
    "how, is_placed, effect",
    [
        ("may-stop", True, "wiped-after-may-stop"),
        ("readiness", True, "wiped-after-readiness"),
        ("two-wiped", False, "majority-wiped"),
        ("duplicate-name", False, "duplicate-name"),
    ],
)
def test_the_cluster_heals_itself(how: MaintenanceName, is_placed: bool, effect: str) -> None:
    result = run(maintained(how, is_placed=is_placed))
    assert result.outcome == "passed", f"{result.oracle}: {result.problem}"
    assert result.coverage[f"effect/{effect}"]
    assert result.coverage["event/admin-request-denied"]


@pytest.mark.medium
@pytest.mark.parametrize("mutant", sampled(MUTANTS, MUTANTS[:1]), ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant) -> None:
    with planted(mutant):  # on some seeds, the shards are rebuilt before the operator acts
        result = run(replace(maintained(mutant.focus.maintenance, is_placed=mutant.focus.placement), seed=3))
    assert mutant.is_killed_by(result.oracle, result.problem), result.problem


def test_the_seeds_of_the_range_have_every_kind_with_and_without_placement() -> None:
    seeds = filter(has_maintenance, range(FIRST_MAINTENANCE_SEED - 100, FIRST_MAINTENANCE_SEED + 200))
    plans = [draw(seed, "node") for seed in seeds]
    kinds = {
        (fault.how, each.placement is None)
        for each in plans
        for fault in each.faults
        if isinstance(fault, Maintenance)
    }
    assert (len(plans), len(kinds)) == (84, 8)
