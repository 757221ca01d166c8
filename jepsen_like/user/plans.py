"""Generates each seed's plan (settings, network conditions and faults) from the arguments of `simulate`."""

import re
from collections.abc import Iterator, Sequence
from datetime import timedelta
from random import Random
from typing import TypeAlias

import msgspec

from jepsen_like.faults import LEADER, AnyFault, Drain, Failpoint, Fault, FixtureFault, FixtureOnly, Partition
from jepsen_like.faults import name as fault_name
from jepsen_like.faults.spelling import public_name, stored_kind
from jepsen_like.faults.text import short_fault_text
from jepsen_like.injection.missed_faults import Miss
from jepsen_like.injection.targets import check_sides, named_nodes
from jepsen_like.sim import notation
from jepsen_like.sim.plan import FIRST_RESERVED_SEED, Placing, Plan, Snapshotting
from jepsen_like.sim.plan import Workload as PlannedWorkload
from jepsen_like.sim.swarm import FAULT_KINDS, LATER_KINDS, base_kind, draw_fault
from jepsen_like.sim.swarm.plans import generate_cluster_plan
from jepsen_like.sim.verdict import Run
from jepsen_like.util.suggestions import did_you_mean
from raftlog.core.ids import Micros
from raftlog.core.placement import DEFAULT_REPLICAS
from raftlog.core.settings import Settings
from raftlog.extend import Duration, to_seconds

Faults: TypeAlias = Sequence[str] | Sequence[AnyFault] | None
"""The `faults` argument of `simulate`: names of fault kinds, fault values with start times, or None for all kinds."""

FIRST_FAULT_AT: Micros = 1_000_000
"""The earliest time of a generated fault, which leaves the nodes time to form a cluster."""
MIN_SPAN: Micros = 3_000_000
"""The shortest run duration that leaves time for generated faults."""
_REPAIR_TIMEOUTS = 8
"""The election timeouts after which the shards of a silent node are rebuilt, so that long faults cause repairs."""


class PlanOptions(msgspec.Struct, frozen=True):
    """The validated options that the plans of all seeds share. Created by `plan_options`."""

    nodes: int
    clients: int
    span: Micros
    deadline: Micros
    kinds: tuple[str, ...] | None
    """The names of the fault kinds to generate, or None for all kinds."""
    faults: tuple[AnyFault, ...] = ()
    shards: int = 0


def plan_options(
    *, nodes: int, clients: int, span: timedelta | str, deadline: Duration, faults: Faults, shards: int = 0
) -> PlanOptions:
    """Validate the arguments of `simulate` that affect plans.

    Raises:
        ValueError: an argument is invalid. The message says which values are allowed.
    """
    if not 1 <= nodes <= 9:
        raise ValueError(f"a cluster of {nodes} nodes: 1 to 9 can be simulated, 3 or 5 are usual")
    if clients < 1:
        raise ValueError(f"clients={clients}: clients must be 1 or more")
    micros = notation.span(span)
    values, names = _values_and_names(faults)
    for fault in values:
        _check_targets(fault, nodes)
    if micros < MIN_SPAN and (faults is None or names):
        raise ValueError(f"a span of {span} ends before the first fault: give it 3s or more, or faults=()")
    drains = "drain" in (names or ()) or any(isinstance(fault, Drain) for fault in values)
    if drains and not (shards and nodes > DEFAULT_REPLICAS):
        raise ValueError(
            f"a drain moves shards to a spare node: pass shards, and nodes={DEFAULT_REPLICAS + 1} or more"
        )
    return PlanOptions(nodes, clients, micros, round(to_seconds(deadline) * 1e6), names, values, shards)


def _check_targets(fault: AnyFault, count: int) -> None:
    """Raise ValueError if a scheduled fault names an unknown node, or is a partition without a second side."""
    if isinstance(fault, Partition):
        check_sides(fault)
    known = [*(f"n{number}" for number in range(1, count + 1)), LEADER]
    for name in named_nodes(fault) if isinstance(fault, FixtureFault) else ():
        if name not in known and not re.fullmatch(r"c\d.*|client-\d+", name):
            raise ValueError(
                f"{type(fault).__name__} names no node: there is no {name!r}, only {', '.join(known)}"
                + did_you_mean(name, [LEADER])
            )


def missed_scheduled_faults(options: PlanOptions, runs: Sequence[Run]) -> list[Miss]:
    """Return the scheduled faults whose kind no run has carried out."""
    carried_out = {kind for run in runs for kind in run.faults}
    return [
        Miss(
            f'the fault "{short_fault_text(fault)}" at {fault.at / 1e6:g} s never fired: '
            "it was impossible at that moment, for example because there was no leader",
            is_mistake=False,
        )
        for fault in options.faults
        if runs and fault_name(fault) not in carried_out
    ]


def _values_and_names(faults: Faults) -> tuple[tuple[AnyFault, ...], tuple[str, ...] | None]:
    """Split the `faults` argument into fault values, sorted by start time, and names of fault kinds."""
    if faults is None:
        return (), None
    if isinstance(faults, str):
        raise ValueError(f"faults={faults!r} is one string: write faults=({faults!r},)")
    if any(issubclass(type(fault), FixtureOnly) for fault in faults):
        raise ValueError(
            "these faults cannot be scheduled: inject them from a test, see `raftlog docs faults`"
        )
    values = tuple(fault for fault in faults if isinstance(fault, Fault))
    for value in values:
        value.require_units()
    names = tuple(stored_kind(fault) for fault in faults if isinstance(fault, str))
    if values and names:
        raise ValueError("faults are either names of kinds or values with times, not both")
    if unknown := [name for name in names if not _kinds(name) and name != "drain"]:
        name, known = public_name(unknown[0]), list(map(public_name, KINDS))
        raise ValueError(
            f"there is no fault {name!r}; there are: {', '.join(known)}, drain" + did_you_mean(name, known)
        )
    return tuple(sorted(values, key=lambda fault: fault.at)), names


def _kinds(name: str) -> list[str]:
    return [kind for kind in sorted(FAULT_KINDS["node"]) if base_kind(kind) == name]


KINDS = tuple(sorted({base_kind(kind) for kind in FAULT_KINDS["node"] if not kind.startswith("failpoint")}))
"""The fault kinds that users can request. Failpoints are excluded, because they serve raftlog's own tests."""


def plan_for(seed: int, options: PlanOptions) -> Plan:
    """Generate the plan for a seed. Size limits match those of real nodes, so that the user's commands fit.

    Raises:
        ValueError: the seed is negative or in the reserved range.
    """
    if not 0 <= seed < FIRST_RESERVED_SEED:
        raise ValueError(f"seed {seed:,}: seeds are 0 to {FIRST_RESERVED_SEED - 1:,}")
    generated = generate_cluster_plan(seed, "node", span=options.span)
    timing = generated.settings
    settings = Settings(
        election_timeout=timedelta(microseconds=timing.election_timeout),
        heartbeat=timedelta(microseconds=timing.heartbeat),
    )
    names = tuple(f"n{number}" for number in range(1, options.nodes + 1))
    faults = options.faults or _generate_faults(Random(f"{seed}/user/faults"), options, names)
    if (
        options.shards
        and options.nodes > DEFAULT_REPLICAS
        and (options.kinds is None or "drain" in options.kinds)
    ):
        drains = _generate_drains(Random(f"{seed}/user/drains"), options.span, names)
        faults = tuple(sorted((*faults, *drains), key=lambda fault: fault.at))
    return msgspec.structs.replace(
        generated,
        voters=options.nodes,
        learners=0,
        non_members=0,
        last_release=(),
        old_level=0,  # a user's class may need what an old release lacks, such as timers
        settings=settings,
        segment=1 << 20,
        snapshot=msgspec.structs.replace(generated.snapshot, rate=Snapshotting().rate),
        workload=PlannedWorkload(clients=options.clients, deadline=options.deadline),
        placement=Placing(repair_after=_REPAIR_TIMEOUTS * timing.election_timeout)
        if options.shards
        else None,
        faults=faults,
    )


def _generate_drains(random: Random, span: Micros, names: tuple[str, ...]) -> Iterator[Drain]:
    """Drain one node after another, so that replicas keep moving during the other faults."""
    at = random.randrange(FIRST_FAULT_AT)
    while at < span:
        drain = Drain(at=at, node=random.choice(names), span=random.randrange(2_000_000, 6_000_000))
        yield drain
        at += drain.span


def _generate_faults(random: Random, options: PlanOptions, names: tuple[str, ...]) -> tuple[AnyFault, ...]:
    """Generate faults of the requested kinds for the nodes `names`, at exponentially distributed intervals."""
    requested_kinds = KINDS if options.kinds is None else options.kinds
    if not any(map(_kinds, requested_kinds)):
        return ()
    # Swarm testing: each seed uses a random subset of the kinds, so that some runs see a few kinds often.
    if options.kinds is None:
        default_kinds = [name for name in requested_kinds if name not in LATER_KINDS]
        requested_kinds = tuple(random.sample(default_kinds, random.randint(1, min(6, len(default_kinds)))))
    kinds = [kind for name in requested_kinds for kind in _kinds(name)]
    mean_interval = random.choice((300_000, 1_000_000, 2_000_000))
    faults: list[AnyFault] = []
    at = FIRST_FAULT_AT + random.randrange(FIRST_FAULT_AT)
    while at < options.span:
        fault = draw_fault(random.choice(kinds), random, at, names)
        if not isinstance(fault, Failpoint):
            faults.append(fault)
        at += max(1, round(random.expovariate(1 / mean_interval)))
    return tuple(faults)
