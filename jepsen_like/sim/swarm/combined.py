"""Generates the node-tier plans from `FIRST_COMBINED_SEED` on: a small cluster, a few faults, and some `FEATURES`.

Every run has the journals' clients and oracles, as the runs with splits do. The journals are also the state machine
with the handler, the timers and the history. A run with topics has a Kafka front end on every node.
"""

import dataclasses
from collections.abc import Sequence
from datetime import timedelta
from random import Random

from msgspec.structs import replace

from jepsen_like.faults import FOREVER, AddGroup, MachineName
from jepsen_like.sim.plan import Combination, Placing, Plan, Snapshotting, Workload
from jepsen_like.sim.swarm.feature_plans import busy_time, with_faults
from jepsen_like.sim.swarm.features import Feature
from jepsen_like.sim.swarm.settings import network_conditions
from jepsen_like.sim.swarm.single_faults import draw_fault
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings

FIRST_COMBINED_SEED = 1_000_000_000
_TIMEOUT: Micros = 400_000
_SPAN: Micros = 5_000_000
_FAULT_KINDS = ("crash", "crash", "kill", "stop", "pause", "partition", "one-way", "disk-stall", "disk-full")


def generate_combined_plan(seed: int, features: Sequence[Feature], max_span: Micros = FOREVER) -> Plan:
    """Return a plan with the features, and a fault phase of at most `max_span`."""
    random = Random(f"{seed}/node/combined")
    has_kafka = any(feature.needs_kafka for feature in features)
    first: MachineName = random.choice(("journals", "topics" if has_kafka else "key-value"))
    plan = Plan(
        seed=seed,
        tier="node",
        span=min(max_span, _SPAN + sum(feature.extra_span for feature in features)),
        voters=max((feature.voters for feature in features), default=3),
        non_members=1,
        machine=first,
        settings=Settings(
            election_timeout=timedelta(microseconds=_TIMEOUT), heartbeat=timedelta(microseconds=_TIMEOUT // 4)
        ),
        weather=dataclasses.replace(
            network_conditions(random, calm=random.random() < 0.7), delay=(200, 3_000), patience=_TIMEOUT
        ),
        sync=random.choice(((200, 500), (200, 2_000, 10_000))),
        snapshot=Snapshotting(
            entries=random.choice((0, 20, 40)), most=random.choice((1, 1_000)), takes=(1_000,)
        ),
        workload=Workload(clients=2, rate=2.0, keys=6, watchers=1),
        placement=Placing(repair_after=6 * _TIMEOUT),
        combination=Combination(features=tuple(feature.name for feature in features), has_kafka=has_kafka),
    )
    if first != "journals":
        plan = with_faults(
            plan, AddGroup(at=1, name="journals", machine="journals", replicas=random.choice((0, 3)))
        )
    elif has_kafka:
        plan = with_faults(plan, AddGroup(at=1, name="topics", machine="topics"))
    for kind in random.sample(_FAULT_KINDS, random.randint(1, 2)):
        fault = draw_fault(kind, random, busy_time(random), plan.names[: plan.voters])
        shorter = {"down" if hasattr(fault, "down") else "span": random.randrange(50_000, 3 * _TIMEOUT)}
        plan = with_faults(plan, replace(fault, **shorter))
    for feature in features:
        plan = feature.generate(plan, plan.random(f"feature {feature.name}"))
    return plan
