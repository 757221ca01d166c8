"""Lookup of simulators and their coverage gates by import path, for the commands of the simulator.

A simulator is the `run` function of a built-in tier, or any function named as `package.module:run`.
"""

import importlib
from collections.abc import Mapping, Sequence
from typing import Protocol, cast

from jepsen_like.sim.plan import Plan, Tier
from jepsen_like.sim.swarm import FIRST_COMBINED_SEED, FIRST_MAINTENANCE_SEED, SPLIT_SEEDS, SPREAD_SEEDS
from jepsen_like.sim.swarm.archives import FIRST_ARCHIVE_SEED
from jepsen_like.sim.swarm.optional_features import FIRST_GROUPS_SEED, FIRST_LATER_SEED, FIRST_PLACEMENT_SEED
from jepsen_like.sim.trace import Watch
from jepsen_like.sim.verdict import Run


class Simulate(Protocol):
    """A function that runs one plan. Equal plans on equal builds give equal results, with or without `watch`."""

    def __call__(self, plan: Plan, *, watch: Watch | None = None) -> Run: ...


SIMULATORS: dict[Tier, str] = {"core": "jepsen_like.sim.core:run", "node": "jepsen_like.sim.node:run"}
"""The import path of each tier's simulator. Imports are lazy, so that a broken tier does not disable the other."""

GATES = "jepsen_like.sim.campaign.coverage_gates:GATES"
"""The import path of the basic coverage gates of both tiers."""
LATER_GATES = "jepsen_like.sim.campaign.coverage_gates:LATER_GATES"
"""The import path of the coverage gates for seeds from `FIRST_LATER_SEED` on, which enable more features."""
GROUPS_GATES = "jepsen_like.sim.campaign.coverage_gates:GROUPS_GATES"
"""The import path of the coverage gates for seeds with several Raft groups."""
ARCHIVE_GATES = "jepsen_like.sim.campaign.coverage_gates:ARCHIVE_GATES"
"""The import path of the coverage gates for seeds with archives and links."""
PLACEMENT_GATES = "jepsen_like.sim.campaign.coverage_gates:PLACEMENT_GATES"
"""The import path of the coverage gates for seeds with placed state machines."""
MAINTENANCE_GATES = "jepsen_like.sim.campaign.coverage_gates:MAINTENANCE_GATES"
"""The import path of the coverage gates for seeds with an operator who restarts and wipes nodes."""
SPLIT_GATES = "jepsen_like.sim.campaign.coverage_gates:SPLIT_GATES"
"""The import path of the coverage gates for seeds with splits."""
SPREAD_GATES = "jepsen_like.sim.campaign.coverage_gates:SPREAD_GATES"
"""The import path of the coverage gates for seeds with spread topics."""
COMBINED_GATES = "jepsen_like.sim.campaign.coverage_gates:COMBINED_GATES"
"""The import path of the coverage gates for seeds that combine features."""
_GATES_FROM = (
    (FIRST_COMBINED_SEED, COMBINED_GATES),
    (SPREAD_SEEDS.stop, MAINTENANCE_GATES),
    (SPREAD_SEEDS.start, SPREAD_GATES),
    (SPLIT_SEEDS.start, SPLIT_GATES),
    (FIRST_MAINTENANCE_SEED, MAINTENANCE_GATES),
    (FIRST_PLACEMENT_SEED, PLACEMENT_GATES),
    (FIRST_ARCHIVE_SEED, ARCHIVE_GATES),
    (FIRST_GROUPS_SEED, GROUPS_GATES),
    (FIRST_LATER_SEED, LATER_GATES),
)


class NoSuchSimulator(Exception):
    """A simulator or its coverage gates cannot be imported."""


def simulator(simulator_name: str) -> Simulate:
    """Import the simulator function named `module:name`.

    Raises:
        NoSuchSimulator: the function cannot be imported.
    """
    return cast(Simulate, _import_object(simulator_name))


def gates(simulator_name: str, first_seed: int = 0) -> Mapping[Tier, Sequence[str]]:
    """Return the coverage gates for a campaign that starts at `first_seed`.

    A custom simulator defines its gates as `GATES` in its own module.

    Raises:
        NoSuchSimulator: the gates cannot be imported.
    """
    if simulator_name not in SIMULATORS.values():
        return cast(Mapping[Tier, Sequence[str]], _import_object(f"{simulator_name.partition(':')[0]}:GATES"))
    name = next((name for first, name in _GATES_FROM if first_seed >= first), GATES)
    return cast(Mapping[Tier, Sequence[str]], _import_object(name))


def _import_object(simulator_name: str) -> object:
    module, _, name = simulator_name.partition(":")
    try:
        return getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as error:
        raise NoSuchSimulator(f"{simulator_name} cannot be imported: {error}") from error
