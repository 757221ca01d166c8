"""Generates the node-tier plans of `SPREAD_SEEDS`, in which Kafka clients use topics on several groups.

An instruction is under way for milliseconds. So these plans are short, and their faults wait for a step.

Each plan spreads topics over one to three record groups. Some plans add a record group later, or move replicas. Some
take a backup at a step or have an archive, and restore that moment into a new cluster.
"""

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from random import Random
from typing import get_args

from jepsen_like.faults import (
    AddGroup,
    AnyFault,
    AtSpreadStep,
    Drain,
    SpreadStep,
    SpreadTopics,
    SpreadTrouble,
    SpreadVictims,
)
from jepsen_like.sim.plan import Archiving, Placing, Plan, Snapshotting, Workload
from jepsen_like.sim.swarm.archives import UNLIMITED_LOG
from jepsen_like.sim.swarm.random_choices import SECOND
from jepsen_like.sim.swarm.settings import network_conditions
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings

_TIMEOUT: Micros = 400_000
_FIRST_FAULT, _LAST_FAULT, _SPAN = 1_000_000, 2_600_000, 3_600_000
_TROUBLES: tuple[SpreadTrouble, ...] = (
    *(how for how in get_args(SpreadTrouble) if how not in ("backup", "restore-point")),
    *("crash", "partition", "transfer"),
)
_BUSY_STEPS: tuple[SpreadStep, ...] = ("added", "added", "decided", "decided", "deleted")
_STEPS: tuple[SpreadStep, ...] = (*get_args(SpreadStep), *_BUSY_STEPS)
_VICTIMS: tuple[SpreadVictims, ...] = (
    *get_args(SpreadVictims),
    "home-leader",
    "record-leader",
    "record-leader",
)


def generate_spread_plan(seed: int, max_span: Micros) -> Plan:
    """Return the plan for a seed, with a fault phase of at most `max_span`."""
    random, span = Random(f"{seed}/node/spread"), min(max_span, _SPAN)
    is_first, voters = random.random() < 0.8, random.choice((3, 3, 3, 3, 4))
    has_backup, has_archive = seed % 10 == 1, seed % 20 == 2
    troubles = random.choices(_TROUBLES, k=random.randint(1, 3))
    faults = [
        *_operator_actions(random, voters, is_first=is_first),
        *(_at_step(random, how) for how in (troubles[:1] if has_backup or has_archive else troubles)),
    ]
    if has_backup or has_archive:
        at, step = random.randrange(_FIRST_FAULT + _TIMEOUT, _LAST_FAULT), random.choice(_BUSY_STEPS)
        faults.append(AtSpreadStep(at=at, step=step, how="backup" if has_backup else "restore-point"))
    return Plan(
        seed=seed,
        tier="node",
        span=span,
        voters=voters,
        machine="topics" if is_first else "key-value",
        settings=Settings(
            election_timeout=timedelta(microseconds=_TIMEOUT), heartbeat=timedelta(microseconds=_TIMEOUT // 4)
        ),
        weather=replace(
            network_conditions(random, calm=random.random() < 0.85), delay=(200, 3_000), patience=_TIMEOUT
        ),
        resets=random.choice(("none", "crashes", "crashes and cuts")),
        sync=random.choice(((200, 500), (200, 2_000, 10_000))),
        segment=64 << 10,
        snapshot=Snapshotting(
            entries=random.choice((0, 0, 20, 40)),
            most=UNLIMITED_LOG if has_archive else random.choice((1, 1_000)),
            takes=(20_000 if has_backup else 1_000,),  # transactions must commit while a backup runs
        ),
        workload=Workload(clients=1, rate=5.0 if has_backup else 2.0),
        archive=Archiving(snapshot_every=3_600 * SECOND) if has_archive else None,
        placement=Placing(repair_after=6 * _TIMEOUT),
        faults=tuple(sorted((fault for fault in faults if fault.at <= span), key=lambda fault: fault.at)),
    )


def fault_at_spread_step(random: Random) -> AtSpreadStep:
    """Generate a fault that waits for a step between the home and a record group."""
    return _at_step(random, random.choice(_TROUBLES))


def _operator_actions(random: Random, voters: int, *, is_first: bool) -> Iterator[AnyFault]:
    name = "topics" if is_first else "events"
    if not is_first:
        yield AddGroup(at=1, name=name, machine="topics")
    first, *later = random.choice((*[(2,)] * 5, *[(1, 2)] * 4, (2, 3)))
    yield SpreadTopics(at=2, name=name, shards=first)
    for shards in later:
        yield SpreadTopics(at=_FIRST_FAULT + random.randrange(SECOND), name=name, shards=shards)
    if voters > 3:
        yield Drain(
            at=_FIRST_FAULT + random.randrange(SECOND), node=f"n{random.randint(1, voters)}", span=2 * SECOND
        )


def _at_step(random: Random, how: SpreadTrouble) -> AtSpreadStep:
    return AtSpreadStep(
        at=random.randrange(_FIRST_FAULT, _LAST_FAULT),
        step=random.choice(("deleted", "decided") if how == "slow-delivery" else _STEPS),
        how=how,
        victims=random.choice(_VICTIMS),
        span=random.randrange(50_000, random.choice((1, 3)) * _TIMEOUT),
    )
