"""Generates the features that only higher seed ranges have, so that lower seeds keep their plans.

Seeds from `FIRST_LATER_SEED` on add SQL, topics and operator actions. Seeds from `FIRST_GROUPS_SEED` on also add
groups. From `FIRST_RESET_SEED` on, faults reset connections.

In a plan with `resets`, peers notice a crash at once, by its closed connections. In most of those plans, cuts reset
and refuse connections too, so that a leader is reported as lost while it lives and serves lease reads. In other
plans, nodes notice faults only by timeouts.
"""

from collections.abc import Iterator
from random import Random
from typing import Literal

from jepsen_like.faults import (
    LEADER,
    AddGroup,
    AnyFault,
    Kill,
    MachineName,
    NewCluster,
    Partition,
    Readdress,
    RemoveGroup,
    Upgrade,
)
from jepsen_like.sim.swarm.random_choices import SECOND, TIME_BEFORE_FAULTS, duration
from raftlog.core.ids import Micros
from raftlog.testing.network import Resets

FIRST_LATER_SEED = 10_000_000
_SOURCES: tuple[Literal["backup", "survivor"], ...] = ("backup", "survivor")
_MACHINES: tuple[MachineName, ...] = ("key-value", "key-value", "key-value", "sql", "topics")
FIRST_GROUPS_SEED = 20_000_000
FIRST_PLACEMENT_SEED = 40_000_000
FIRST_MAINTENANCE_SEED = 70_000_000
FIRST_RESET_SEED = 80_000_000
SPLIT_SEEDS = range(90_000_000, 100_000_000)
"""The seeds whose node-tier plans split a state machine, instead of having the features of lower seeds."""
SPREAD_SEEDS = range(100_000_000, 110_000_000)
"""The seeds whose node-tier plans have spread topics, instead of the features of lower seeds."""
MAX_GROUPS = 5
"""The maximum number of simultaneous groups, including group 0."""
_GROUP_MACHINES: tuple[MachineName, ...] = (*("key-value",) * 6, "sql", "topics")


def has_placement(seed: int) -> bool:
    """Return whether the node-tier plan of a seed has placed state machines."""
    return seed >= FIRST_PLACEMENT_SEED and seed % 2 == 0


def has_maintenance(seed: int) -> bool:
    """Return whether the node-tier plan of a seed has a `Maintenance`. The seeds of scripted moves have none."""
    return seed >= FIRST_MAINTENANCE_SEED and seed % 4 >= 2 and seed % 100 >= 16 and not _is_aimed(seed)


def _is_aimed(seed: int) -> bool:
    return seed in SPLIT_SEEDS or seed in SPREAD_SEEDS


def machine(seed: int) -> MachineName:
    """Return the name of the state machine that a node-tier seed uses."""
    if seed < FIRST_LATER_SEED or has_placement(seed):
        return "key-value"
    return Random(f"{seed}/node/machine name").choice(_MACHINES)


def open_transactions(seed: int) -> float:
    """Return the fraction of SQL transactions that are interactive, which is zero in a third of SQL runs."""
    if machine(seed) != "sql":
        return 0.0
    return Random(f"{seed}/node/open transactions").choice((0.0, 0.3, 0.8))


def sql_bursts(seed: int) -> tuple[int, bool]:
    """Return each client's number of connections for bursts of SQL transactions, and whether keys are deferred."""
    if machine(seed) != "sql":
        return 0, False
    random = Random(f"{seed}/node/sql bursts")
    return random.choice((1, 2, 2, 3)), random.random() < 0.7


def operator_actions(
    seed: int, names: tuple[str, ...], span: Micros
) -> tuple[tuple[str, ...], list[AnyFault]]:
    """Return the nodes that start on the previous release, and the operator's upgrades, readdressing and restore."""
    random = Random(f"{seed}/node/operator acts")
    if seed < FIRST_LATER_SEED or span < 2 * TIME_BEFORE_FAULTS:
        return (), []
    acts: list[AnyFault] = []
    old: tuple[str, ...] = ()
    if random.random() < 0.25:
        old = tuple(random.sample(names, random.randint(1, len(names))))
        upgraded = old if random.random() < 0.8 else old[1:]
        acts += [Upgrade(at=_time(random, span), node=name, down=duration(random)) for name in upgraded]
    if random.random() < 0.2:
        acts.append(Readdress(at=_time(random, span), down=duration(random)))
    if random.random() < 0.2:
        acts.append(NewCluster(at=_time(random, span), source=random.choice(_SOURCES)))
    return old, acts


def resets(seed: int, names: tuple[str, ...], span: Micros) -> tuple[Resets, list[AnyFault]]:
    """Return the faults that reset connections, and a few such faults of the leader."""
    random = Random(f"{seed}/resets")
    if seed < FIRST_RESET_SEED or span < 2 * TIME_BEFORE_FAULTS or random.random() < 0.1:
        return "none", []
    times = [_time(random, span) for _ in range(random.randint(1, 4))]
    if random.random() < 0.3:
        return "crashes", [Kill(at=at, nodes=(LEADER,), down=duration(random)) for at in times]
    return "crashes and cuts", [
        Partition(at=at, sides=((LEADER,), names), span=duration(random)) for at in times
    ]


def _time(random: Random, span: Micros) -> Micros:
    return random.randrange(TIME_BEFORE_FAULTS, span)


def seeds_with(name: MachineName, first: int) -> Iterator[int]:
    """Yield the seeds from `first` on whose runs use the named state machine."""
    if name == "journals":
        yield from SPLIT_SEEDS[first % len(SPLIT_SEEDS) :]
        return
    seed = first if name == "key-value" else max(first, FIRST_LATER_SEED)
    while True:
        if not _is_aimed(seed) and machine(seed) == name:
            yield seed
        seed += 1


def slot(seed: int) -> int | None:
    """Return the leader placement slot of a core-tier run's group, or None if the group is the only group."""
    random = Random(f"{seed}/core/slot")
    if seed < FIRST_GROUPS_SEED or random.random() < 0.2:
        return None
    return random.randrange(MAX_GROUPS)


def group_changes(seed: int, span: Micros) -> list[AnyFault]:
    """Generate group additions and removals. Some groups precede the first fault, and some reuse a name."""
    if seed < FIRST_GROUPS_SEED:
        return []
    random = Random(f"{seed}/node/groups")
    max_groups, gap = random.randint(1, MAX_GROUPS - 1), random.choice((2, 5, 10)) * SECOND
    times = sorted(random.randrange(1, TIME_BEFORE_FAULTS) for _ in range(random.randint(0, max_groups)))
    early, at = len(times), TIME_BEFORE_FAULTS + random.randrange(gap)
    while at < span:
        times.append(at)
        at += max(1, round(random.expovariate(1 / gap)))
    faults: list[AnyFault] = []
    listed: list[str] = []
    free: list[str] = []
    for number, at in enumerate(times, 1):
        if number > early and listed and (len(listed) == max_groups or random.random() < 0.4):
            free.append(listed.pop(random.randrange(len(listed))))
            faults.append(RemoveGroup(at=at, name=free[-1]))
        else:
            listed.append(free.pop(0) if free and random.random() < 0.3 else f"g{number}")
            faults.append(AddGroup(at=at, name=listed[-1], machine=random.choice(_GROUP_MACHINES)))
    return [fault for fault in faults if fault.at < span]
