"""Generates a run's settings other than faults: timeouts, limits, network conditions, snapshots and workload."""

from collections.abc import Callable
from datetime import timedelta
from random import Random

import msgspec

from jepsen_like.sim.plan import Snapshotting, Tier, Workload
from jepsen_like.sim.swarm.random_choices import SECOND
from raftlog.core.settings import Settings
from raftlog.testing.network import NetworkConditions


def settings(random: Random) -> Settings:
    """Generate Raft settings, with limits small enough for a short run to reach them."""
    election_timeout = random.choice((300_000, 500_000, 1_000_000, 1_000_000))
    max_append = random.choice((512, 4 << 10, 256 << 10))
    max_inflight = max_append * random.choice((1, 3, 8))
    return Settings(
        election_timeout=timedelta(microseconds=election_timeout),
        heartbeat=timedelta(microseconds=election_timeout // random.choice((4, 10))),
        max_append=max_append,
        max_inflight=max_inflight,
        max_unapplied=max_inflight * random.choice((2, 64)),
        max_recent=random.choice((64, 4 << 10, 16 << 20)),
    )


def network_conditions(random: Random, *, calm: bool) -> NetworkConditions:
    """Generate the network's baseline conditions. A `calm` network only delays messages."""
    low = random.choice((50, 200, 1_000))
    delay = (low, low * random.choice((2, 10, 40)))
    if calm:
        return NetworkConditions(delay=delay)
    return NetworkConditions(
        delay=delay,
        loss=random.choice((0.0, 0.01, 0.05)),
        duplicate=random.choice((0.0, 0.01, 0.1)),
        reorder=random.choice((0.0, 0.02, 0.2)),
        breaks=random.choice((0.0, 0.0, 0.001)),
    )


def snapshotting(separate: Callable[[str], Random], tier: Tier, names: tuple[str, ...]) -> Snapshotting:
    """Generate a snapshot policy: usually every few entries, so that a short run has many, and sometimes never."""
    policy = _policy(separate("snapshots"))
    if not policy.entries:
        return policy
    if tier == "core":
        return _slow_transfers(separate("transfers"), names, policy)
    if separate("rest").random() < 0.75:
        return policy
    return msgspec.structs.replace(policy, keep=0, age=SECOND)


def _policy(random: Random) -> Snapshotting:
    if random.random() < 0.2:
        return Snapshotting()
    return Snapshotting(
        entries=random.choice((1, random.randint(2, 20), random.randint(2, 20), 100)),
        keep=random.choice((0, 0, random.randint(1, 20), 50)),
        most=random.choice((1, 5, 20, 1_000)),
        takes=random.choice(((1_000,), (1_000, 20_000, 200_000), (50_000, 1_000_000))),
        part=random.choice((512, 4 << 10, 64 << 10)),
        rate=random.choice((64 << 20, 64 << 10, 16 << 10)),
        events=random.choice((32 << 10, 256 << 10)),
    )


def _slow_transfers(random: Random, names: tuple[str, ...], policy: Snapshotting) -> Snapshotting:
    """Modify 40% of policies so that snapshots take seconds to arrive and some nodes keep their whole log.

    A follower that waits for a snapshot can then advance through another leader's entries before the snapshot
    arrives.
    """
    if random.random() < 0.6:
        return policy
    whole = tuple(sorted(random.sample(names, random.randint(1, len(names) // 2 + 1))))
    return msgspec.structs.replace(policy, slow=random.choice((1, 3, 6)) * SECOND, whole=whole)


def workload(random: Random, limits: Settings) -> Workload:
    """Generate the number of clients, their call rate and their mix of operations."""
    size = random.choice((0, 0, 100, 2_000, 2_000))
    return Workload(
        clients=random.choice((2, 3, 5)),
        rate=random.choice((5.0, 10.0, 20.0)),
        keys=random.choice((1, 3, 8)),
        reads=random.choice((0.2, 0.4, 0.7)),
        swaps=random.choice((0.0, 0.2, 0.5)),
        # A larger entry would be refused as busy for ever.
        size=min(size, limits.max_unapplied // 4),
    )


def watchers(random: Random, tier: Tier) -> int:
    """Choose the number of clients that subscribe to events."""
    return random.choice((0, 1, 1, 3)) if tier == "node" else 0


def session(random: Random, tier: Tier) -> int:
    """Choose the session TTL in milliseconds. In half of the node-tier runs, sessions are short and may expire."""
    short = tier == "node" and random.random() < 0.5
    return random.choice((1_000, 2_000, 5_000)) if short else Workload().session
