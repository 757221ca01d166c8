"""Generates the plan for a seed. Campaigns and the commands `replay` and `shrink` start here.

A plan combines random settings, a mixture of a few fault kinds at random times, and optional fault sequences.

A quarter of the node-tier plans from `FIRST_PLACEMENT_SEED` on have an access list, except for splits, spread topics
and combined features. Core-tier plans from `FIRST_COMBINED_SEED` on have witnessed reads.
"""

from random import Random

import msgspec

from jepsen_like.faults import AnyFault
from jepsen_like.sim.plan import Plan, Tier
from jepsen_like.sim.swarm.archives import FIRST_ARCHIVE_SEED, with_archive_or_links
from jepsen_like.sim.swarm.combined import FIRST_COMBINED_SEED, generate_combined_plan
from jepsen_like.sim.swarm.failpoints import crashes_during_init
from jepsen_like.sim.swarm.features import choose_features
from jepsen_like.sim.swarm.maintenance import with_maintenance
from jepsen_like.sim.swarm.optional_features import (
    FIRST_PLACEMENT_SEED,
    SPLIT_SEEDS,
    SPREAD_SEEDS,
    group_changes,
    has_maintenance,
    has_placement,
    machine,
    open_transactions,
    operator_actions,
    resets,
    slot,
    sql_bursts,
)
from jepsen_like.sim.swarm.placement import with_placement
from jepsen_like.sim.swarm.random_choices import SECOND, TIME_BEFORE_FAULTS
from jepsen_like.sim.swarm.scenarios import scenarios
from jepsen_like.sim.swarm.sequences import changes, leases, machine_faults, upgrades
from jepsen_like.sim.swarm.settings import (
    network_conditions,
    session,
    settings,
    snapshotting,
    watchers,
    workload,
)
from jepsen_like.sim.swarm.single_faults import FAULT_KINDS, LATER_KINDS, draw_fault
from jepsen_like.sim.swarm.splits import generate_split_plan
from jepsen_like.sim.swarm.spread import generate_spread_plan
from raftlog.core.ids import Micros
from raftlog.past.levels import RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5

MOMENTARY_KINDS = frozenset({"campaign", "damage", "damage-snapshot", "disk-fails", "wall-jump", "wipe"})
"""The fault kinds that have no duration."""
DESTRUCTIVE_KINDS = frozenset({"damage", "damage-snapshot", "wipe"})
"""The fault kinds that destroy data. They are rare: the disk fault budget allows only one or two per run."""
OLD_LEVELS = (RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5)
"""The feature levels of the releases whose data passes the level gate."""
SPAN: Micros = 30 * SECOND
"""The default virtual duration of the fault phase."""


def draw(seed: int, tier: Tier, *, span: Micros = SPAN) -> Plan:
    """Return the plan for a seed and tier, with a fault phase of `span` virtual microseconds.

    Example:
        plan = draw(7, "node", span=10_000_000)
        print(plan.voters, plan.faults)
    """
    if tier == "node" and seed >= FIRST_COMBINED_SEED:
        return generate_combined_plan(seed, choose_features(seed), span)
    if tier == "node" and seed in SPLIT_SEEDS:
        return generate_split_plan(seed, span)
    if tier == "node" and seed in SPREAD_SEEDS:
        return generate_spread_plan(seed, span)
    plan = generate_cluster_plan(seed, tier, span=span)
    if tier == "core" and seed >= FIRST_COMBINED_SEED:
        return _with_witnessed_reads(plan)
    if tier == "node" and seed >= FIRST_PLACEMENT_SEED and plan.random("access list").random() < 0.25:
        plan = msgspec.structs.replace(plan, access_list=True)
    if tier == "node" and has_maintenance(seed):
        return with_maintenance(plan)
    if tier == "node" and has_placement(seed):
        return with_placement(plan)
    return with_archive_or_links(plan) if tier == "node" and seed >= FIRST_ARCHIVE_SEED else plan


def generate_cluster_plan(seed: int, tier: Tier, *, span: Micros = SPAN) -> Plan:
    """Return the plan for a seed without archives and links, as used for users' own state machines.

    The basic features share one random generator. Every other feature has its own generator, named for its purpose,
    so that adding a feature does not change the rest of any plan.
    """

    def separate(purpose: str) -> Random:
        return Random(f"{seed}/{tier}/{purpose}")

    # The cluster and its Raft settings.
    random = separate("plan")
    voters, learners = random.choice(
        ((3, 0), (3, 0), (5, 0), (5, 0), (3, 1), (4, 0), (1, 0) if tier == "core" else (3, 0))
    )
    names = tuple(f"n{number}" for number in range(1, voters + learners + 1))
    chosen = settings(random)
    # Series of related faults, each from its own generator.
    non_members, faults = changes(separate("changes"), len(names), span)
    faults += upgrades(separate("upgrades"), len(names) + non_members, span)
    lease_reads, drifts = leases(separate("leases"), names, span)
    if tier == "core":
        faults += scenarios(separate, names, voters, chosen.election_timeout, span)
    other_calls, own_faults = (
        machine_faults(separate("machine"), names, span) if tier == "node" else (0.0, [])
    )
    faults += own_faults
    if tier == "node":
        faults += later_faults(separate("later faults"), names, span)
    last_release, acts = operator_actions(seed, names, span) if tier == "node" else ((), [])
    faults += acts
    if tier == "node":
        faults += group_changes(seed, span)
    reset_by, lost_leaders = resets(seed, names, span)
    faults += lost_leaders
    connections, deferred_keys = sql_bursts(seed) if tier == "node" else (0, False)
    # The arguments that use `random` share one generator, so reordering them would change existing plans.
    return Plan(
        seed=seed,
        tier=tier,
        span=span,
        voters=voters,
        learners=learners,
        non_members=non_members,
        priorities=_priorities(separate("priorities"), voters),
        slot=slot(seed) if tier == "core" else None,
        settings=chosen,
        weather=network_conditions(random, calm=random.random() < 0.4),
        resets=reset_by,
        sync=random.choice(((200, 300, 500), (200, 300, 500, 2_000, 20_000), (1_000, 5_000, 30_000, 80_000))),
        segment=random.choice((32 << 10, 32 << 10, 64 << 10, 256 << 10)),
        early=random.choice((0, 400, 1_000)),
        machine=machine(seed) if tier == "node" else "key-value",
        last_release=last_release,
        old_level=_old_level(seed) if tier == "node" else 0,
        started=random.choice((10 * SECOND, 2**31 * 1_000 - 10 * SECOND, 2**53 - 10 * SECOND)),
        snapshot=snapshotting(separate, tier, names),
        workload=msgspec.structs.replace(
            workload(random, chosen),
            watchers=watchers(separate("watchers"), tier),
            leases=lease_reads,
            session=session(separate("sessions"), tier),
            others=other_calls,
            open=open_transactions(seed) if tier == "node" else 0.0,
            connections=connections,
            deferred_keys=deferred_keys,
        ),
        faults=tuple(
            sorted((*mixture(random, tier, names, span), *faults, *drifts), key=lambda fault: fault.at)
        ),
    )


def mixture(random: Random, tier: Tier, names: tuple[str, ...], span: Micros) -> tuple[AnyFault, ...]:
    """Generate faults of a few random kinds, sorted by time."""
    kinds = _kinds(random, tier)
    weights = [0.2 if kind in DESTRUCTIVE_KINDS else 1.0 for kind in kinds]
    gap = random.choice((0.3, 0.6, 1.2)) * SECOND
    faults: list[AnyFault] = []
    if any(kind.startswith("failpoint") for kind in kinds):
        faults += crashes_during_init(random, names)
    at = TIME_BEFORE_FAULTS + random.randrange(SECOND)
    while at < span:
        (kind,) = random.choices(kinds, weights)
        faults.append(draw_fault(kind, random, at, names))
        at += max(1, round(random.expovariate(1 / gap)))
    return tuple(faults)


def later_faults(random: Random, names: tuple[str, ...], span: Micros) -> list[AnyFault]:
    """Generate, for 25% of node-tier runs, up to three faults of one kind from `LATER_KINDS`.

    Those kinds were added to the simulator later, and are generated separately so that seeds keep their other faults.
    """
    if random.random() < 0.75:
        return []
    kind = random.choice(sorted(LATER_KINDS))
    times = sorted(
        random.sample(range(TIME_BEFORE_FAULTS, max(span, TIME_BEFORE_FAULTS + 3)), random.randint(1, 3))
    )
    return [draw_fault(kind, random, at, names) for at in times if at < span]


def _with_witnessed_reads(plan: Plan) -> Plan:
    """Return a core-tier plan with many reads that need no lease, of which some name witnesses."""
    load = msgspec.structs.replace(
        plan.workload,
        witnessed=plan.random("witnessed share").choice((0.3, 0.6, 0.9)),
        rate=max(plan.workload.rate, 20.0),
        reads=max(plan.workload.reads, 0.6),
        leases=min(plan.workload.leases, 0.3),
    )
    return msgspec.structs.replace(plan, workload=load)


def _kinds(random: Random, tier: Tier) -> list[str]:
    """Choose a run's fault kinds, including at least one with a duration so that the run is not mostly quiet."""
    kinds = sorted(FAULT_KINDS[tier] - LATER_KINDS)
    chosen = random.sample(kinds, random.randint(1, min(6, len(kinds))))
    if not any(kind not in MOMENTARY_KINDS for kind in chosen):
        chosen.append(random.choice([kind for kind in kinds if kind not in MOMENTARY_KINDS]))
    # Many failpoints are only reached when a process starts or stops.
    if any(kind.startswith("failpoint") for kind in chosen) and not {"kill", "stop"} & {*chosen}:
        chosen.append(random.choice(("kill", "stop")))
    return chosen


def _old_level(seed: int) -> int:
    """Choose the level of an old release for a fifth of the seeds, and otherwise 0."""
    random = Random(f"{seed}/founded")
    return random.choice(OLD_LEVELS) if random.random() < 0.2 else 0


def _priorities(random: Random, voters: int) -> tuple[int, ...]:
    """Generate the voters' leadership priorities, or none in half of the runs."""
    if random.random() < 0.5:
        return ()
    return tuple(random.choice((0, 0, 1, 2)) for _ in range(voters))
