"""Runs the scenarios of `contract` over gRPC, over direct connections and in a simulated network."""

import pytest

from raftlog.testing.network import NetworkConditions
from tests.raftlog.transport.peer.contract_environments import run_in_simulation, run_over_grpc
from tests.raftlog.transport.peer.transport_contract import SCENARIOS, Scenario

for_each_scenario = pytest.mark.parametrize(
    "scenario", SCENARIOS, ids=[scenario.__name__ for scenario in SCENARIOS]
)


@pytest.mark.medium
@pytest.mark.real
@for_each_scenario
async def test_grpc(scenario: Scenario) -> None:
    await run_over_grpc(scenario)


@pytest.mark.medium
@pytest.mark.real
@for_each_scenario
async def test_direct(scenario: Scenario) -> None:
    await run_over_grpc(scenario, direct=True)


@pytest.mark.medium
@for_each_scenario
@pytest.mark.parametrize("seed", range(5))
def test_simulated(scenario: Scenario, seed: int) -> None:
    run_in_simulation(scenario, seed=seed, weather=NetworkConditions(delay=(1, 50_000)))
