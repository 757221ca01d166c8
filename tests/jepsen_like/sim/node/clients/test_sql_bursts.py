"""Bursts of the real DB-API driver queue their commits, and run deterministically."""

import secrets
import time

import pytest
from msgspec.structs import replace

from jepsen_like.faults import AnyFault, Kill
from jepsen_like.sim.node import run
from jepsen_like.sim.plan import Plan
from statemachines.sql.dbapi import transaction
from tests.jepsen_like.sim.node.plan_builders import EARLY, SECOND, plan

pytestmark = pytest.mark.slow


def with_bursts(*faults: AnyFault) -> Plan:
    calm = plan(*faults, sync=(2_000, 5_000))
    return replace(calm, machine="sql", workload=replace(calm.workload, connections=3, deferred_keys=True))


def test_a_commit_that_breaks_a_deferred_key_causes_no_conflict() -> None:
    # With a single node, every client uses the same write lock.
    result = run(replace(with_bursts(), voters=1))
    assert result.outcome == "passed", result.problem
    assert result.coverage["effect/speculative-result"] > 50
    assert result.coverage["effect/burst-deferred-key-broken"] > 3
    assert "effect/burst-conflict-under-lock" not in result.coverage


def test_a_run_can_be_repeated_and_restores_the_globals_of_the_driver() -> None:
    killed = replace(with_bursts(Kill(at=EARLY, nodes=("n1", "n2"), down=SECOND)), span=EARLY + 3 * SECOND)
    result = run(killed)
    assert result.outcome == "passed", result.problem
    assert run(killed) == result
    assert (vars(transaction)["time"], vars(transaction)["randbits"]) == (time, secrets.randbits)
