"""Generates the node-tier plans of `SPLIT_SEEDS`, in each of which an operator splits the journals.

A split takes a second or two, and random faults rarely hit one of its steps. So these plans are short and lightly
loaded, and all their faults wait for a step.

The split state machine is the cluster's first, or an unplaced, a placed or a sharded state machine. Some seeds split
twice, or place the state machine at the same time. Some take a backup at a step or have an archive, and restore that
moment into a new cluster.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from random import Random
from typing import get_args

from jepsen_like.faults import (
    AddGroup,
    AnyFault,
    AtSplitStep,
    Drain,
    SetReplicas,
    SplitMachine,
    SplitStep,
    SplitTrouble,
    SplitVictims,
)
from jepsen_like.sim.plan import Archiving, Placing, Plan, Snapshotting, Workload
from jepsen_like.sim.swarm.archives import UNLIMITED_LOG
from jepsen_like.sim.swarm.random_choices import SECOND
from jepsen_like.sim.swarm.settings import network_conditions
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings

_TIMEOUT: Micros = 500_000
_SPLIT_AT: Micros = 2_000_000
_SHORT_SESSION = 2_500
_LAYOUTS = (
    *[("first", (1, 2))] * 7,
    *[("unplaced", (1, 2))] * 2,
    *[("placed", (1, 2))] * 2,
    *[("placed later", (1, 2))] * 2,
    *[("placed", (2, 4))] * 2,
    ("first", (1, 3)),
    ("first", (1, 2, 4)),
    ("placed", (1, 2, 4)),
)
"""Where the journals begin, and their successive numbers of shards. Small layouts are cheaper, and so more frequent."""
_GENTLE: tuple[SplitTrouble, ...] = ("cancel", "division-fails", "kill")
"""The faults that keep no client from renewing a short session, if they hit one node and connections are reset."""
_HARSH: tuple[SplitTrouble, ...] = (
    *(how for how in get_args(SplitTrouble) if how not in ("backup", "restore-point")),
    *("crash", "crash", "crash", "partition", "partition", "lost-responses", "cancel", "division-fails"),
)
_STEPS: dict[SplitTrouble, Sequence[SplitStep]] = {
    "cancel": ("begun", "attempt", "sealed", "built", "built", "started"),
    "division-fails": ("attempt",),
    "lost-responses": ("attempt",),
    "restore-point": ("sealed", "started", "started", "elected", "finished"),
}
"""The steps at which a kind of fault matters, unless it matters at all steps."""


def generate_split_plan(seed: int, max_span: Micros) -> Plan:
    """Return the plan for a seed. Its fault phase is as long as its splits usually take, up to `max_span`."""
    random = Random(f"{seed}/node/splits")
    origin, counts = random.choice(_LAYOUTS)
    voters = random.choice((3, 4) if origin == "placed later" else (*[3] * 12, 4, 5))
    if len(counts) > 2:
        voters = 3
    is_gentle, has_backup, has_archive = seed % 5 == 0, seed % 10 == 1, seed % 20 == 2
    troubles = random.choices(_GENTLE if is_gentle else _HARSH, k=random.randint(1, 2 if is_gentle else 4))
    if has_backup or has_archive:
        troubles[1:] = ["backup" if has_backup else "restore-point"]
    span = min(max_span, _SPLIT_AT + (sum(counts[:-1]) + (3 if is_gentle else 1)) * SECOND)
    faults = [
        *_operator_actions(random, origin, counts, voters),
        *(_at_step(random, how, counts, is_gentle=is_gentle) for how in troubles),
    ]
    return Plan(
        seed=seed,
        tier="node",
        span=span,
        voters=voters,
        machine="journals" if origin == "first" else "key-value",
        settings=Settings(
            election_timeout=timedelta(microseconds=_TIMEOUT), heartbeat=timedelta(microseconds=_TIMEOUT // 4)
        ),
        weather=replace(
            network_conditions(random, calm=is_gentle or random.random() < 0.3), patience=_TIMEOUT
        ),
        resets="crashes" if is_gentle else random.choice(("none", "crashes", "crashes and cuts")),
        sync=random.choice(((200, 500), (200, 2_000, 20_000))),
        segment=random.choice((32 << 10, 256 << 10)),
        snapshot=Snapshotting(
            entries=random.choice((0, 0, 8, 20)),
            most=UNLIMITED_LOG if has_archive else random.choice((1, 1_000)),
            takes=random.choice(((1_000,), (1_000, 30_000))),
        ),
        workload=Workload(
            clients=3 if seed % 10 == 7 else 2,
            rate=1.5,
            keys=8,
            watchers=1,
            session=_SHORT_SESSION if is_gentle else Workload().session,
        ),
        archive=Archiving(snapshot_every=3_600 * SECOND) if has_archive else None,
        placement=Placing(repair_after=6 * _TIMEOUT),
        faults=tuple(sorted((fault for fault in faults if fault.at <= span), key=lambda fault: fault.at)),
    )


def fault_at_split_step(random: Random) -> AtSplitStep:
    """Generate a fault that waits for a step of a split into two shards."""
    return _at_step(random, random.choice(_HARSH), (1, 2), is_gentle=False)


def _operator_actions(random: Random, origin: str, counts: Sequence[int], voters: int) -> Iterator[AnyFault]:
    if origin != "first":
        shards = counts[0] if counts[0] > 1 else 0
        yield AddGroup(
            at=1, name="journals", machine="journals", replicas=3 * (origin == "placed"), shards=shards
        )
    if origin == "placed later":
        yield SetReplicas(
            at=_SPLIT_AT + random.randint(-_TIMEOUT, _TIMEOUT // 2), name="journals", replicas=3
        )
    if voters > 3 and random.random() < 0.5:
        yield Drain(
            at=_SPLIT_AT + random.randint(-_TIMEOUT, _TIMEOUT),
            node=f"n{random.randint(1, voters)}",
            span=SECOND,
        )
    for shards in counts[1:]:
        yield SplitMachine(
            at=_SPLIT_AT + shards * 1_000, shards=shards, keep_parents=random.choice((0, 0, 1, SECOND))
        )


def _at_step(random: Random, how: SplitTrouble, counts: Sequence[int], *, is_gentle: bool) -> AtSplitStep:
    step = random.choice(_STEPS.get(how, get_args(SplitStep)))
    victims: Sequence[SplitVictims] = get_args(SplitVictims)
    if how == "division-fails":
        victims = ("follower", "followers", "followers")
    elif is_gentle:
        victims = ("driver",)
    return AtSplitStep(
        at=_SPLIT_AT,
        step=step,
        occurrence=random.randint(1, len(counts) - 1 if step in ("begun", "finished") else sum(counts[:-1])),
        how=how,
        victims=random.choice(victims),
        # Responses are only delayed, unless the cut outlasts the patience of their connections.
        span=_TIMEOUT * (how == "lost-responses")
        + random.randrange(50_000, _TIMEOUT if is_gentle else random.choice((1, 4)) * _TIMEOUT),
    )
