"""Turns some node-tier plans from `FIRST_MAINTENANCE_SEED` on into runs of a cluster that heals itself.

All nodes start empty with `--cluster`, and an operator who trusts only their signals restarts and wipes them. The plan
keeps a share of its outages, but no fault that destroys data or changes the members.

A run needs a span of at least 15 s.
"""

from collections.abc import Iterator
from random import Random

from msgspec.structs import replace

from jepsen_like import faults
from jepsen_like.faults import AddGroup, AnyFault, Drain, Maintenance, MaintenanceName
from jepsen_like.sim.plan import Placing, Plan
from jepsen_like.sim.swarm.optional_features import has_placement
from jepsen_like.sim.swarm.placement import with_lighter_load
from jepsen_like.sim.swarm.random_choices import SECOND, duration
from raftlog.core.ids import Micros

FORMED_AT: Micros = 5 * SECOND
"""The time by which the nodes have usually formed their cluster."""
_KINDS: tuple[MaintenanceName, ...] = (*("may-stop", "readiness") * 4, "two-wiped", "duplicate-name")
_EXCLUDED = (
    faults.Wipe
    | faults.Damage
    | faults.DamageSnapshot
    | faults.FailAlone
    | faults.Poison
    | faults.MemberChange
    | faults.Readdress
    | faults.Upgrade
    | faults.ChangeClass
    | faults.AddGroup
    | faults.RemoveGroup
)


def with_maintenance(plan: Plan) -> Plan:
    """Return the plan with `--cluster` and a `Maintenance`. A plan that is too short for that is unchanged."""
    if plan.span < 3 * FORMED_AT:
        return plan
    random = Random(f"{plan.seed}/node/maintenance")
    how = random.choice(_KINDS)
    # A member that is cut off for long counts as lost, so a duplicate may then replace it.
    share = 0.0 if how == "duplicate-name" else random.choice((0.0, 0.0, 0.1, 0.3))
    further = plan.names[plan.voters + plan.learners :]
    kept: list[AnyFault] = [
        fault
        for fault in plan.faults
        if not isinstance(fault, _EXCLUDED)
        and fault.at >= FORMED_AT
        and getattr(fault, "node", None) not in further
        and random.random() < share
    ]
    plan = replace(
        with_lighter_load(plan),
        voters=plan.voters + plan.learners,
        learners=0,
        non_members=int(how == "duplicate-name" or (how != "two-wiped" and random.random() < 0.3)),
        priorities=(),
        last_release=(),
        old_level=0,
        cluster="dns" if random.random() < 0.5 else "addresses",
    )
    if has_placement(plan.seed):
        repair_after = random.choice((10, 100)) * plan.settings.election_timeout
        plan = replace(plan, placement=Placing(repair_after=repair_after))
    kept += _groups(random, plan)
    kept.append(Maintenance(at=FORMED_AT, how=how, span=plan.span - FORMED_AT))
    return replace(plan, faults=tuple(sorted(kept, key=lambda fault: fault.at)))


def _groups(random: Random, plan: Plan) -> Iterator[AnyFault]:
    """Generate further state machines, one of which may come in the middle of the maintenance, and drains."""
    replicas = 0 if plan.placement is None else 3
    if replicas or random.random() < 0.6:
        yield AddGroup(at=1, name="g1", replicas=replicas, shards=random.choice((0, 2, 3)) if replicas else 0)
    if random.random() < 0.3:
        yield AddGroup(at=random.randrange(plan.span), name="g2", replicas=random.choice((0, replicas)))
    for _ in range(random.choice((0, 0, 2)) if replicas else 0):
        at = random.randrange(FORMED_AT, plan.span)
        yield Drain(at=at, node=random.choice(plan.names[: plan.voters]), span=duration(random))
