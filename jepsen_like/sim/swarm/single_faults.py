"""Generates individual faults of each kind, and lists the kinds that each tier supports.

A tier is a level of simulation: `core` runs bare Raft cores, and `node` runs whole nodes.

`draw_fault` chooses the targets, duration and other parameters of one fault at random. `FAULT_KINDS` lists the
kinds by tier. A numbered duplicate, such as `crash-2`, makes a kind more likely to be chosen.
"""

from random import Random
from typing import TypeAlias

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault
from jepsen_like.sim.plan import Tier
from jepsen_like.sim.swarm.failpoints import failpoint
from jepsen_like.sim.swarm.random_choices import SECOND, duration, one_node, some_nodes
from raftlog.core.ids import Micros
from raftlog.testing.network import NetworkConditions

Names: TypeAlias = tuple[str, ...]
"""The names of all nodes."""


def base_kind(kind: str) -> str:
    """Strip a fault kind's numeric suffix. Duplicates such as `crash-2` make a kind more likely to be chosen."""
    return kind.rstrip("-0123456789")


def draw_fault(kind: str, random: Random, at: Micros, names: Names) -> AnyFault:
    """Generate a fault of the given kind at time `at`. Reordering the random choices changes existing plans."""
    match base_kind(kind):
        # -- processes
        case "crash":
            return faults.Crash(at=at, nodes=some_nodes(random, names), down=duration(random))
        case "kill":
            return faults.Kill(at=at, nodes=some_nodes(random, names), down=duration(random))
        case "stop":
            return faults.Stop(at=at, nodes=some_nodes(random, names), down=duration(random))
        case "pause":
            return faults.Pause(at=at, nodes=some_nodes(random, names), span=duration(random))
        case "campaign":
            return faults.Campaign(at=at, node=random.choice(names))
        case "failpoint":
            return failpoint(random, at, names)
        # -- the network
        case "partition":
            return _partition(random, at, names)
        case "deposed":
            return _deposed_leader(random, at, names)
        case "maroon":
            return _isolated_leader(random, at, names)
        case "one-way":
            return _one_way(random, at, names)
        case "ring":
            nodes = tuple(random.sample(names, len(names)))
            return faults.Ring(at=at, nodes=nodes, span=duration(random))
        case "squall":
            return _squall(random, at)
        case "slow-link":
            origin, target = one_node(random, names), random.choice(names)
            delay = random.randrange(20_000, 800_000)
            return faults.SlowLink(at=at, origin=origin, target=target, delay=delay, span=duration(random))
        case "hang":
            return faults.Hang(at=at, nodes=some_nodes(random, names), span=duration(random))
        # -- clocks
        case "drift":
            node, ppm = one_node(random, names), random.choice((-5_000, -500, 500, 5_000))
            return faults.Drift(at=at, node=node, ppm=ppm, span=duration(random))
        case "wall-jump":
            node, seconds = one_node(random, names), random.choice((-3_600, -5, 5, 3_600))
            return faults.WallJump(at=at, node=node, by=seconds * SECOND)
        # -- disks
        case "disk-slow":
            node, latency = one_node(random, names), random.randrange(5_000, 400_000)
            return faults.DiskSlow(at=at, node=node, latency=latency, span=duration(random))
        case "disk-stall":
            return faults.DiskStall(at=at, node=one_node(random, names), span=duration(random))
        case "disk-full":
            span = random.choice((duration(random), random.randrange(4, 12) * SECOND))
            return faults.DiskFull(at=at, node=one_node(random, names), span=span)
        case "disk-fails":
            node, operation = one_node(random, names), random.choice(("read", "write", "sync", "allocate"))
            return faults.DiskFails(at=at, node=node, operation=operation, down=duration(random))
        case "wipe":
            return faults.Wipe(at=at, node=one_node(random, names), down=duration(random))
        case "damage":
            corruption = random.choice(("flip", "zero", "misdirect"))
            node, place = one_node(random, names), round(random.random(), 6)
            return faults.Damage(at=at, node=node, how=corruption, place=place, down=duration(random))
        case "damage-snapshot":
            corruption = random.choice(("flip", "zero", "lose"))
            node, place = one_node(random, names), round(random.random(), 6)
            return faults.DamageSnapshot(at=at, node=node, how=corruption, place=place, down=duration(random))
        # -- the state machine
        case "slow-commands":
            node, latency = one_node(random, names), random.choice((10_000, 300_000, 3 * SECOND))
            return faults.SlowCommands(at=at, node=node, latency=latency, span=duration(random))
        case _:
            raise ValueError(f"there is no fault {kind!r}")


def _partition(random: Random, at: Micros, names: Names) -> AnyFault:
    nodes = list(names)
    random.shuffle(nodes)
    cut = random.randint(1, max(1, len(nodes) - 1))
    sides = [nodes[:cut], nodes[cut:]]
    if random.random() < 0.3:
        sides = [[LEADER], [*names]]
    if random.random() < 0.3:
        sides[0].append("c1")
    return faults.Partition(at=at, sides=tuple(tuple(side) for side in sides), span=duration(random))


def _deposed_leader(random: Random, at: Micros, names: Names) -> AnyFault:
    """Generate a partition of the leader and one client that lasts about an election, so that logs diverge."""
    timeout = random.choice((400_000, 800_000, 1_500_000, 2_500_000))
    return faults.Partition(at=at, sides=((LEADER, "c1"), names), span=timeout + random.randrange(timeout))


def _isolated_leader(random: Random, at: Micros, names: Names) -> AnyFault:
    """Generate an `IsolatedLeader` fault that spans several elections, each cut lasting about one election."""
    timeout = random.choice((400_000, 800_000, 1_500_000))
    return faults.IsolatedLeader(
        at=at,
        node=random.choice(names),
        alone=timeout + random.randrange(timeout),
        stalls=random.random() < 0.7,
        span=random.randrange(2, 6) * SECOND,
    )


def _one_way(random: Random, at: Micros, names: Names) -> AnyFault:
    origin = one_node(random, names)
    pair = ((origin,), tuple(name for name in names if name != origin))
    origins, targets = pair if random.random() < 0.5 else pair[::-1]
    return faults.OneWay(at=at, origins=origins, targets=targets, span=duration(random))


def _squall(random: Random, at: Micros) -> AnyFault:
    weather = NetworkConditions(
        delay=random.choice(((100, 20_000), (10_000, 200_000))),
        loss=random.choice((0.0, 0.1, 0.4)),
        duplicate=random.choice((0.0, 0.3)),
        reorder=random.choice((0.0, 0.5)),
    )
    return faults.Squall(at=at, weather=weather, span=duration(random))


_BOTH_TIERS = """
    campaign crash crash-2 deposed deposed-2 disk-slow disk-stall drift hang kill one-way partition partition-2 pause
    ring slow-link squall wall-jump wipe
"""
FAULT_KINDS: dict[Tier, frozenset[str]] = {
    "core": frozenset(f"{_BOTH_TIERS} damage disk-full maroon maroon-2".split()),
    # Only a power failure loses written data, and this tier has many kinds of fault.
    "node": frozenset(
        f"""{_BOTH_TIERS} crash-3 crash-4 damage damage-snapshot disk-fails disk-full failpoint failpoint-2 failpoint-3
        slow-commands stop""".split()
    ),
}
"""The kinds of fault that each tier supports, as `draw_fault` names them."""
LATER_KINDS = frozenset({"slow-commands"})
"""The fault kinds that `mixture` excludes and `later_faults` adds, so that existing seeds keep their mixtures."""
