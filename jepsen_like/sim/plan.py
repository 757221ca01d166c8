"""The plan of a simulated run: all inputs of the run as one value that can be saved as JSON and shrunk.

The same plan on the same build always gives the same run. Random choices within a run, such as delays and client
operations, come from one generator per purpose, seeded from the plan. Removing a fault therefore changes the run as
little as possible.
"""

from collections.abc import Iterable
from random import Random
from typing import Literal, TypeAlias

import msgspec

from jepsen_like.faults import AddGroup, AnyFault, Drift, MoveScenario, SpreadTopics, ends
from jepsen_like.faults import MachineName as MachineName
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings
from raftlog.testing.network import NetworkConditions, Resets

Tier: TypeAlias = Literal["core", "node"]
"""What is simulated: bare Raft cores (`core`), or whole nodes with the real client (`node`)."""

FORMAT = 1
MAX_LEASE_DRIFT_PPM = 83_333
"""The max clock drift under which leases are safe, in parts per million (one twelfth)."""
FIRST_RESERVED_SEED = 9_000_000_000
"""The first seed that campaigns never use, so that an independent test can run seeds that nobody has tried."""


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """The operations that simulated clients send. Every written value is unique in the run."""

    clients: int = 3
    rate: float = 8.0
    """The mean number of operations per client and virtual second. A client runs one operation at a time."""
    keys: int = 4
    reads: float = 0.4
    """The fraction of operations that are reads."""
    leases: float = 0.0
    """The fraction of reads that a leader may serve under its lease."""
    witnessed: float | msgspec.UnsetType = msgspec.UNSET
    """The fraction of the other reads that name witnesses (core tier). Absent from the JSON of lower seeds' plans."""
    swaps: float = 0.2
    """The fraction of writes that are compare-and-swap operations."""
    size: int = 0
    """Bytes of padding in a written value."""
    deadline: Micros = 5_000_000
    """The time after which a client abandons an operation."""
    watchers: int = 0
    """The number of clients that subscribe to key events, disconnect and resume (node tier)."""
    session: int = 3_600_000
    """The milliseconds after which an idle session expires (node tier)."""
    others: float = 0.0
    """The fraction of commands that increment a counter, or write a value and then raise (node tier)."""
    open: float = 0.0
    """The fraction of SQL transactions that clients keep open (node tier)."""
    connections: int = 0
    """The number of connections on which each client runs bursts of SQL transactions (node tier)."""
    deferred_keys: bool = False
    """Whether the foreign key in the tables of those bursts is checked at the commit."""


class Snapshotting(msgspec.Struct, frozen=True, kw_only=True):
    """The snapshot and log compaction policy of a simulated run."""

    entries: int = 0
    """The number of applied entries between two snapshots; 0 disables periodic snapshots."""
    keep: int = 0
    """The number of entries that compaction retains before the newest snapshot."""
    most: int = 1_000
    """The log length above which the log is compacted even if a follower still needs the entries."""
    takes: tuple[Micros, ...] = (1_000, 20_000, 200_000)
    """Possible durations of writing or fetching a snapshot (node tier: one part), chosen at random."""
    slow: Micros = 0
    """The max extra time of a snapshot transfer, which sends the snapshot that was newest at its start (core tier)."""
    whole: tuple[str, ...] = ()
    """Nodes that never compact their log, and so send entries instead of a snapshot as leaders (core tier)."""
    part: int = 8 << 20
    """The size of one snapshot part in bytes (node tier)."""
    rate: int = 64 << 20
    """Bytes of snapshots that a node sends per second (node tier)."""
    age: Micros = 3_600_000_000
    """Idle time after which a group compacts its whole log (node tier)."""
    events: int = 256 << 10
    """Bytes of events that a node keeps for subscribers (node tier)."""


class Archiving(msgspec.Struct, frozen=True, kw_only=True):
    """The archivers and the retention policy of a simulated cluster (node tier)."""

    archivers: int = 1
    """The number of archivers that run continuously. With 0, only the `ArchiveOnce` fault writes the archive."""
    snapshot_every: Micros = 5_000_000
    keep: tuple[tuple[Micros, Micros], ...] = ()
    """Retention rules, each as a time span and the interval between kept moments (`KeepRule`).

    Without rules everything is kept.
    """
    encrypted: bool = False


class Linking(msgspec.Struct, frozen=True, kw_only=True):
    """A workload that copies a SQL table to a topic, and from the topic to a second table (node tier).

    The tables are in the groups `source` and `copy`, which the plan's faults must add. The topic is in group 0, so
    the plan's `machine` must be `topics`.
    """

    partitions: int = 1
    rate: float = 3.0
    """Transactions on the linked table per virtual second."""
    same_schema: bool = False
    """Whether the copy is created beforehand with the source's unique constraints, rather than by the link."""


class Placing(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a cluster whose faults add placed state machines (node tier)."""

    zones: tuple[str, ...] = ()
    """The zone of each node, from n1 on. By default each host is a zone."""
    repair_after: Micros = 5_000_000
    low_on_space: tuple[str, ...] = ()
    """Nodes whose disks work, but have no room for another replica."""
    old_frames: bool = True
    """Whether frames to and from a deleted replica arrive again when its node has a new replica of the group."""


class Combination(msgspec.Struct, frozen=True, kw_only=True):
    """The features that a plan combines, which select its workloads (node tier)."""

    features: tuple[str, ...]
    has_kafka: bool


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """All inputs of one simulated run: the cluster, its environment, the workload and the faults.

    Invariants: the faults are sorted by time, and all begin within `span`.

    Example:
        crash = Crash(at=2_000_000, nodes=("leader",), down=500_000)
        plan = Plan(seed=1, tier="core", span=10_000_000, faults=(crash,))
    """

    seed: int
    tier: Tier
    span: Micros
    """The virtual time during which faults are injected. The recovery phase follows."""
    voters: int = 3
    learners: int = 0
    non_members: int = msgspec.field(default=0, name="strangers")
    """The number of nodes that start outside the membership and can be added."""
    priorities: tuple[int, ...] = ()
    """The leader priority of each voter, from n1 on. Empty means equal priorities."""
    slot: int | None = None
    """The group's position in the round-robin spread of leaders, or None for a single group (core tier)."""
    settings: Settings = Settings()
    weather: NetworkConditions = NetworkConditions()
    """The network conditions while no fault changes them."""
    resets: Resets = "none"
    """The faults that nodes notice at once, by connections that are reset and refused."""
    sync: tuple[Micros, ...] = (200, 300, 500, 2_000, 20_000)
    """Possible durations of a disk sync, chosen at random."""
    segment: int = 64 << 10
    """Bytes of a log segment (node tier)."""
    early: Micros = 0
    """The time by which long timers fire early, as on event loops with millisecond resolution (node tier)."""
    old_level: int = 0
    """The feature level of an old release that creates the cluster and writes its first data, or 0 (node tier)."""
    machine: MachineName = "key-value"
    """The state machine of group 0, which also selects the client workload (node tier)."""
    last_release: tuple[str, ...] = ()
    """Nodes that start on the previous release, which then also created the cluster (node tier)."""
    access_list: bool = False
    """Whether the nodes enforce roles (node tier)."""
    cluster: Literal["", "addresses", "dns"] = ""
    """How `--cluster` names the nodes, which then start empty and form the cluster by themselves (node tier)."""
    started: Micros = 10_000_000
    """Monotonic time when the run begins."""
    snapshot: Snapshotting = Snapshotting()
    workload: Workload = Workload()
    archive: Archiving | None = None
    links: Linking | None = None
    placement: Placing | None = None
    combination: Combination | msgspec.UnsetType = msgspec.UNSET
    """Absent from the JSON of other plans, whose hashes are in ledgers."""
    faults: tuple[AnyFault, ...] = ()
    format: int = FORMAT

    def __post_init__(self) -> None:
        times = [fault.at for fault in self.faults]
        if times != sorted(times):
            raise ValueError("the faults of a plan must be in the order of their times")
        if times and not 0 <= times[0] <= times[-1] <= self.span:
            raise ValueError(f"a fault at {times[0]} or {times[-1]} us lies outside the run's {self.span} us")

    @property
    def names(self) -> tuple[str, ...]:
        """The node names `n1`, `n2`, ...: voters first, then learners, then non-members."""
        count = self.voters + self.learners + self.non_members
        return tuple(f"n{number}" for number in range(1, count + 1))

    @property
    def leases_hold(self) -> bool:
        """Whether all clock drift stays within the bound that leases assume. Otherwise lease reads may be stale."""
        if any(isinstance(fault, MoveScenario) and fault.how == "deposed-leader" for fault in self.faults):
            return False
        return all(abs(fault.ppm) <= MAX_LEASE_DRIFT_PPM for fault in self.faults if isinstance(fault, Drift))

    @property
    def has_journals(self) -> bool:
        """Whether the run has the state machine that can be split."""
        return "journals" in (
            self.machine,
            *(fault.machine for fault in self.faults if isinstance(fault, AddGroup)),
        )

    @property
    def has_spread_topics(self) -> bool:
        """Whether an operator adds record groups."""
        return any(isinstance(fault, SpreadTopics) for fault in self.faults)

    @property
    def is_combined(self) -> bool:
        return isinstance(self.combination, Combination)

    @property
    def has_kafka(self) -> bool:
        """Whether the nodes run the Kafka front end."""
        return (
            self.combination.has_kafka
            if isinstance(self.combination, Combination)
            else self.has_spread_topics
        )

    def has_feature(self, name: str) -> bool:
        return isinstance(self.combination, Combination) and name in self.combination.features

    def shortest(self, duration: Micros) -> Micros:
        """Return the true time in which the run's fastest clock may measure `duration`."""
        ppm = max([0, *(fault.ppm for fault in self.faults if isinstance(fault, Drift))])
        return duration * 1_000_000 // (1_000_000 + ppm)

    def zone_of(self, node: int) -> str:
        """Return the zone of the node with this number, or an empty string for the default."""
        return "" if self.placement is None else "".join(self.placement.zones[node - 1 : node])

    def fault_free_time(self, faults: Iterable[AnyFault]) -> Micros:
        """Return the time within `span` during which none of `faults` is active, or 0 on an unreliable network."""
        weather = self.weather
        if weather.loss or weather.duplicate or weather.reorder or weather.breaks:
            return 0
        quiet = reached = 0
        for fault in sorted(faults, key=lambda fault: fault.at):
            quiet += max(0, fault.at - reached)
            reached = max(reached, ends(fault))
        return quiet + max(0, self.span - reached)

    def random(self, purpose: str) -> Random:
        """Return a new random generator, seeded from the plan's seed and `purpose`."""
        return Random(f"{self.seed}/{purpose}")


def encode(plan: Plan) -> bytes:
    """Serialize a plan as indented JSON."""
    return msgspec.json.format(msgspec.json.encode(plan), indent=2)


def decode(text: bytes) -> Plan:
    """Parse a plan from JSON.

    Raises:
        ValueError: the JSON is not a valid plan of the current format.
    """
    try:
        plan = msgspec.json.decode(text, type=Plan)
    except msgspec.MsgspecError as error:
        raise ValueError(f"not a plan of format {FORMAT}: {error}") from error
    if plan.format != FORMAT:
        raise ValueError(f"a plan of format {plan.format}; this version reads format {FORMAT}")
    return plan
