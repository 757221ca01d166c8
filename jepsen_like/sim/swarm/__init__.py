"""Swarm testing: generates a run's plan from its seed, with a small random subset of the fault kinds.

A fault that is always present can mask another fault, so each run omits most kinds (Groce et al., Swarm Testing,
ISSTA 2012).

- `plans`: assembles a plan. Start reading here.
- `settings`: timeouts, limits, network, snapshots and workload.
- `single_faults`, `failpoints`, `random_choices`: individual faults.
- `sequences`, `scenarios`: series of related faults.
- `combined`, `features`, `feature_plans`: the seeds that combine features. New features go here.
- `optional_features`, `archives`, `placement`, `maintenance`, `splits`, `spread`: the features of higher seed ranges.
"""

from jepsen_like.sim.swarm.archives import FIRST_ARCHIVE_SEED
from jepsen_like.sim.swarm.combined import FIRST_COMBINED_SEED
from jepsen_like.sim.swarm.optional_features import (
    FIRST_GROUPS_SEED,
    FIRST_LATER_SEED,
    FIRST_MAINTENANCE_SEED,
    FIRST_PLACEMENT_SEED,
    FIRST_RESET_SEED,
    SPLIT_SEEDS,
    SPREAD_SEEDS,
    has_maintenance,
    has_placement,
    seeds_with,
)
from jepsen_like.sim.swarm.plans import SPAN, draw
from jepsen_like.sim.swarm.single_faults import FAULT_KINDS, LATER_KINDS, base_kind, draw_fault

__all__ = [
    "FAULT_KINDS",
    "FIRST_ARCHIVE_SEED",
    "FIRST_COMBINED_SEED",
    "FIRST_GROUPS_SEED",
    "FIRST_LATER_SEED",
    "FIRST_MAINTENANCE_SEED",
    "FIRST_PLACEMENT_SEED",
    "FIRST_RESET_SEED",
    "LATER_KINDS",
    "SPAN",
    "SPLIT_SEEDS",
    "SPREAD_SEEDS",
    "base_kind",
    "draw",
    "draw_fault",
    "has_maintenance",
    "has_placement",
    "seeds_with",
]
