"""Adds placed and sharded state machines to half of the node-tier plans from `FIRST_PLACEMENT_SEED` on.

Most of these plans keep the faults of lower seeds, and add drains, pauses, changes of the number of replicas, and
outages that outlast the repair delay. The other plans run one `MoveScenario`.

The even seeds that end in 00 to 14 have a scenario, and need a span of 15 s. A run destroys one disk at a time, and
no disk once a state machine has had fewer than three replicas.
"""

from collections.abc import Iterator
from random import Random
from typing import get_args

from msgspec.structs import replace

from jepsen_like.faults import (
    LEADER,
    AddGroup,
    AnyFault,
    Crash,
    DiskFull,
    DiskStall,
    Drain,
    Hang,
    Kill,
    MachineName,
    MoveScenario,
    OneWay,
    Partition,
    Pause,
    PauseMoves,
    RemoveGroup,
    Ring,
    ScenarioName,
    SetReplicas,
    Squall,
    SteerMoves,
    Stop,
    Upgrade,
)
from jepsen_like.sim.plan import Placing, Plan
from jepsen_like.sim.swarm.archives import with_archive_or_links
from jepsen_like.sim.swarm.random_choices import SECOND, TIME_BEFORE_FAULTS, duration
from raftlog.core.ids import Micros
from raftlog.testing.network import NetworkConditions

_MACHINES: tuple[MachineName, ...] = (*("key-value",) * 8, "sql", "topics")
_OUTAGES = Crash | Kill | Stop | Pause | Hang | Partition | OneWay | Ring | Squall | DiskStall | DiskFull
_REPLICAS = (1, 2, 3, 3)


def with_placement(plan: Plan) -> Plan:
    """Return the plan with placed state machines in place of its further groups."""
    if plan.span < 2 * TIME_BEFORE_FAULTS:
        return plan
    random = Random(f"{plan.seed}/node/placement")
    # Nothing moves while group 0 has no leader, so most plans keep only some of their outages.
    share = random.choice((0.2, 0.3, 0.5, 1.0))
    kept = tuple(
        fault
        for fault in plan.faults
        if not isinstance(fault, AddGroup | RemoveGroup)
        and (not isinstance(fault, _OUTAGES) or random.random() < share)
    )
    plan = with_lighter_load(replace(plan, faults=kept))
    # Scenarios vary little, so each is run once in a hundred seeds.
    if (number := plan.seed % 100 // 2) < len(scenarios := get_args(ScenarioName)):
        return with_scenario(plan, scenarios[number])
    if random.random() < 0.08:
        plan = with_archive_or_links(plan)
        if plan.archive is not None:  # old replicas stay until an archiver has copied their logs
            plan = replace(plan, archive=replace(plan.archive, archivers=plan.archive.archivers or 1))
    # Three replicas can move only among four nodes or more.
    if plan.voters + plan.learners == 3 and not plan.non_members:
        plan = replace(plan, learners=1)
    zones = random.choice((0, 0, 2, 3))
    placing = Placing(
        zones=tuple(f"z{random.randrange(zones)}" for _ in plan.names) if zones else (),
        repair_after=random.choice((6, 6, 10, 20)) * plan.settings.election_timeout,
        low_on_space=(random.choice(plan.names),) if random.random() < 0.15 else (),
        old_frames=random.random() < 0.5,
    )
    faults = [
        *(_placed(random, fault) if isinstance(fault, AddGroup) else fault for fault in plan.faults),
        # Placement needs this release on all nodes.
        *(Upgrade(at=random.randrange(SECOND), node=name, down=100_000) for name in plan.last_release),
        *_machines(random, plan),
        *_moves(random, plan, placing),
    ]
    return replace(plan, placement=placing, faults=tuple(sorted(faults, key=lambda fault: fault.at)))


def with_scenario(plan: Plan, how: ScenarioName) -> Plan:
    """Return the plan with a scenario as its only fault, in a cluster that suits the scenario."""
    timeout = 300_000
    return replace(
        plan,
        voters=5,
        learners=0,
        non_members=0,
        priorities=(),
        last_release=(),
        settings=replace(plan.settings, election_timeout=timeout, heartbeat=timeout // 4),
        weather=NetworkConditions(delay=(200, 2_000), duplicate=0.01),
        sync=(200, 2_000),
        snapshot=replace(plan.snapshot, takes=(1_000,)),
        placement=Placing(
            repair_after=(15 if how in ("rolling-restart", "outage") else 100) * timeout,
            low_on_space=("n5",) if how == "no-room" else (),
            old_frames=False,
        ),
        faults=(
            AddGroup(at=1, name="p1", replicas=3, shards=2 if how == "outage" else 0),
            MoveScenario(at=TIME_BEFORE_FAULTS, how=how, span=plan.span - TIME_BEFORE_FAULTS),
        ),
    )


def with_lighter_load(plan: Plan) -> Plan:
    """Return the plan with fewer calls and faster snapshots, so that many moves fit into a run."""
    work, snapshot, timeout = plan.workload, plan.snapshot, min(plan.settings.election_timeout, SECOND // 2)
    return replace(
        plan,
        settings=replace(
            plan.settings,
            election_timeout=timeout,
            heartbeat=timeout // 4,
            max_unapplied=max(plan.settings.max_unapplied, 16 << 10),
        ),
        workload=replace(work, clients=2, rate=1.5, keys=min(work.keys, 3), watchers=min(work.watchers, 1)),
        snapshot=replace(
            snapshot,
            entries=snapshot.entries and max(snapshot.entries, 10),
            rate=max(snapshot.rate, 64 << 10),
            part=max(snapshot.part, 4096),
            takes=tuple(min(micros, 30_000) for micros in snapshot.takes),
        ),
    )


def _placed(random: Random, fault: AddGroup) -> AddGroup:
    return replace(fault, replicas=random.choice(_REPLICAS))


def _machines(random: Random, plan: Plan) -> Iterator[AnyFault]:
    """Generate a state machine for the whole run, and sometimes a second state machine that comes and goes."""
    machine = random.choice(_MACHINES)
    shards = random.choice((0, 2, 2, 3)) if machine == "key-value" else 0
    yield _placed(random, AddGroup(at=1, name="p1", machine=machine, shards=shards))
    for _ in range(random.choice((0, 0, 1, 3))):
        yield SetReplicas(at=_time(random, plan), name="p1", replicas=random.choice(_REPLICAS))
    if random.random() < 0.3:
        added, removed = sorted((_time(random, plan), _time(random, plan)))
        yield AddGroup(at=added, name="p2", replicas=random.choice((0, *_REPLICAS)))
        if random.random() < 0.5:
            yield RemoveGroup(at=removed, name="p2")


def _moves(random: Random, plan: Plan, placing: Placing) -> Iterator[AnyFault]:
    """Generate drains of one node after another, and sometimes a pause, an outage and manual moves."""
    at, longest = SECOND + random.randrange(SECOND), random.choice((1, 2, 4)) * SECOND
    while at < plan.span:
        span = random.randrange(longest // 4, longest)
        yield Drain(at=at, node=random.choice((LEADER, *plan.names)), span=span)
        at += round(span * random.choice((0.5, 1, 1, 1.5)))
    if random.random() < 0.3:
        yield PauseMoves(at=_time(random, plan), span=duration(random))
    if random.random() < 0.4:
        at, nodes = _time(random, plan) // 2, (random.choice(plan.names),)
        span = placing.repair_after + duration(random)
        yield (
            Crash(at=at, nodes=nodes, down=span)
            if random.random() < 0.5
            else Partition(at=at, sides=(nodes, plan.names), span=span)
        )
    if random.random() < 0.4:
        yield SteerMoves(
            at=_time(random, plan) // 2, span=plan.span // 3, moves_per_minute=random.choice((0, 30))
        )


def _time(random: Random, plan: Plan) -> Micros:
    return random.randrange(TIME_BEFORE_FAULTS, plan.span)
