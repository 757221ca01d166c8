"""The parts of a simulated host that survive its node's process: clock, disk, failpoints and installed software.

`Host` extends `Hardware` with the process.
"""

from collections.abc import Callable, Collection
from random import Random

from jepsen_like.sim.machines.library import FIRST_VERSION
from jepsen_like.sim.node.context import NodeTierContext, client_address
from jepsen_like.sim.node.disks.integrity import DiskIntegrity
from jepsen_like.sim.node.disks.snapshot_states import SnapshotStates
from jepsen_like.sim.node.hosts.slow_work import CommandLatency
from raftlog.core.deployment import Code
from raftlog.core.entry import CommandId
from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.testing.clock import EPOCH, SimClock
from raftlog.testing.disk import FaultyOperation, SimDisk
from raftlog.testing.disk_contents import DiskEvent
from raftlog.util.failpoints import Action, Crash, Failpoints, Rule

DEFAULT_OUTAGE: Micros = 500_000
"""The downtime after a crash, unless the fault specifies another downtime."""


class Hardware:
    """The state of a host that survives restarts of its node."""

    def __init__(
        self,
        context: NodeTierContext,
        states: SnapshotStates,
        name: str,
        id: NodeId,
        *,
        non_member: bool = False,
    ) -> None:
        self.context = context
        self.name = name
        self.node_name = name
        """The `--name` of the host's node."""
        self.id = id
        self.number = int(id)
        """The host's position in the plan, counted from 1."""
        self.non_member = non_member
        """Whether the host starts with an empty directory and waits until the cluster adds it."""
        self.clock = SimClock(
            context.loop, context.random_for(f"entropy of {name}"), start=context.plan.started, wall=EPOCH
        )
        self.random = context.random_for(f"latency of {name}")
        self.drive = Drive(context, states, name, id, self.random)
        self.failpoints = HostFailpoints(context, name, self.random)
        self.wiped = False
        """Whether the disk was replaced by an empty disk, so that a node starting here is a non-member."""
        self.finds_cluster = bool(context.plan.cluster)
        """Whether the node has the option `--cluster`."""
        self.release = -1 if name in context.plan.last_release else 0
        """The raftlog release that the next process runs: -1 is the previous, 0 the current, 1 the next."""
        self.old_level = 0 if non_member else context.plan.old_level
        """The feature level of an old release that the host runs before `release`, or 0."""
        self.moves = 0
        """The number of the last readdressing that was written to the host's directory."""
        self.skipped: dict[GroupId, tuple[CommandId, ...]] = {}
        """The skipped commands that were written to the host's directory."""
        self.class_index = 0
        """The index of the state machine class that the next process runs."""
        self.library = FIRST_VERSION
        """The version of the classes' library. It changes only while the host has no process."""
        self.stored_codes: set[Code] = set()
        """The codes whose sources the host's disk has, because a node was started with them."""
        self.has_old_code = True
        """False while those sources cannot run, as after the removal of a library."""
        self.helper_latency: Micros = 0
        self.commands = CommandLatency(
            context.random_for(f"commands of {name}"), lambda: context.effects.count("slow-commands")
        )
        self.local_errors: list[Exception] = []
        """Exceptions that upcoming commands raise on this host only."""
        self.division_errors: list[Exception] = []

    @property
    def integrity(self) -> DiskIntegrity:
        """The checks of the host's current disk."""
        return self.drive.integrity

    def free_bytes(self) -> int:
        """Return the free disk space that the node reports to the placer."""
        placing = self.context.plan.placement
        return 0 if self.drive.full or (placing and self.name in placing.low_on_space) else 1 << 40

    @property
    def client_address(self) -> str:
        """The host's current address, for clients and for other nodes."""
        return client_address(self.name, self.context.moves)


class Drive:
    """A host's disk and its active faults. Both survive the process, but `disk` is a new object after each exit."""

    def __init__(
        self, context: NodeTierContext, states: SnapshotStates, name: str, id: NodeId, random: Random
    ) -> None:
        self._context = context
        self._states = states
        self._name = name
        self._random = random
        self.stalls: set[int] = set()
        """The serial numbers of the faults that stall syncs."""
        self.slow: dict[int, Micros] = {}
        """The sync latency of each active slow-disk fault, by serial number."""
        self.full: set[int] = set()
        """The serial numbers of the faults that make the disk full."""
        self.disk = self._new_disk()
        self.integrity = DiskIntegrity(context, states, name, id, lambda: self.disk.platter)

    def _new_disk(self) -> SimDisk:
        return SimDisk(
            self._context.random_for(f"disk of {self._name}"),
            latency=self._latency,
            observer=self._on_disk_event,
        )

    def _on_disk_event(self, event: DiskEvent) -> None:
        self._context.trace.disk(self._name, event)
        self.integrity.disk_event(event)

    def _latency(self, operation: FaultyOperation, size: int) -> float:
        if operation != "sync":
            return 0.0
        if self.slow:
            self._context.effects.count("slow-sync")
            return max(self.slow.values()) / 1e6
        return self._random.choice(self._context.plan.sync) / 1e6

    def apply_faults(self) -> None:
        """Apply the active stall and disk-full faults to the disk."""
        self.disk.capacity = 0 if self.full else None
        if self.stalls:
            self.disk.hold("sync")
        else:
            if self.disk.hanging_operations("sync"):
                self._context.effects.count("stalled-sync")
            self.disk.release("sync")

    def _replace(self, disk: SimDisk) -> None:
        for _ in range(self.disk.failures):
            self._context.effects.count("io-error")
        self.disk = disk
        self.apply_faults()

    def erase(self) -> None:
        """Replace the disk with an empty disk."""
        self.disk.power_off()
        self._replace(self._new_disk())

    def install_empty_disk(self, id: NodeId) -> None:
        """Replace the disk with an empty disk, and expect a new node with this id on it."""
        self.erase()
        self.integrity = DiskIntegrity(self._context, self._states, self._name, id, lambda: self.disk.platter)

    def install(self, disk: SimDisk, integrity: DiskIntegrity) -> None:
        """Put an earlier disk back."""
        self.disk.power_off()
        self.integrity = integrity
        self._replace(disk.after_kill())

    def process_ended(self) -> None:
        """Keep all written data after a process exits, because the page cache survives."""
        self._replace(self.disk.after_kill())

    def lose_power(self) -> None:
        """Simulate a power failure, in which unsynced data is randomly kept or lost."""
        before = self.disk.platter
        self._replace(self.disk.after_crash())
        if before.volatile and before.fingerprint() != self.disk.platter.fingerprint():
            self._context.effects.count("lost-writes")


class HostFailpoints:
    """A host's armed failpoint rules, which apply to the current process and to later processes."""

    def __init__(self, context: NodeTierContext, name: str, random: Random) -> None:
        self.rules: dict[str, Rule] = {}
        self._context = context
        self._name = name
        self._random = random
        self._outages: dict[str, Micros] = {}
        """The downtime after a crash at each failpoint, by name."""

    def arm(self, rules: tuple[Rule, ...], down: Micros, running: Failpoints | None) -> None:
        """Arm rules here and in the running process. A crash that they cause keeps the host down for `down`."""
        for rule in rules:
            self.rules[rule.name] = rule
            self._outages[rule.name] = down
        if running is not None:
            running.arm(rules)

    def disarm(self, running: Failpoints | None) -> None:
        """Disarm all rules, including in the running process."""
        for name in list(self.rules):
            if running is not None:
                running.disarm(name)
        self.rules.clear()

    def outage(self, fired: Collection[str], default: Micros) -> Micros:
        """Return the host's downtime after the given failpoints have fired."""
        return max((self._outages[name] for name in fired if name in self._outages), default=default)

    def for_process(self, crash: Callable[[str], None]) -> Failpoints:
        """Return the failpoints for a new process. A crashing failpoint calls `crash` with its name."""
        return Failpoints(
            tuple(self.rules.values()),
            on_hit=self._hit if self._context.watches_failpoints else None,
            crash=crash,
            stall=self._context.loop.spend,
            random=self._random,
        )

    def _hit(self, name: str, action: Action | None) -> None:
        trace = self._context.trace
        trace.count(f"failpoint/{name}")
        if action is None:
            return
        trace.count(f"failpoint/{name}/{type(action).__name__.lower()}")
        trace.note(self._name, "event", f"failpoint {name}: {action}")
        if isinstance(action, Crash):
            self.rules.pop(name, None)
