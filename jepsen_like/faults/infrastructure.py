"""Faults of what a cluster runs on: processes, the network, clocks and disks."""

from typing import TypeAlias

from jepsen_like.faults.base import ALL_TIERS, Fault, Span
from raftlog.testing.network import NetworkConditions

# -- processes


class Crash(Fault, frozen=True, kw_only=True):
    """A simultaneous power failure of `nodes`, which restart after `down`.

    Each unsynced sector and directory change survives or is lost at random.

    Example:
        Crash(at="2s", nodes=("leader", "n2"), down="500ms")
    """

    nodes: tuple[str, ...]
    down: Span

    tiers = ALL_TIERS
    text = "power loss: {nodes}"


class Kill(Fault, frozen=True, kw_only=True):
    """A SIGKILL of `nodes`, which restart after `down`. All their writes survive, synced or not."""

    nodes: tuple[str, ...]
    down: Span

    tiers = ALL_TIERS
    text = "kill {nodes}"


class Stop(Fault, frozen=True, kw_only=True):
    """A clean shutdown of `nodes`, one at a time. The nodes restart after `down`."""

    nodes: tuple[str, ...]
    down: Span

    tiers = ("node", "real")
    text = "stop {nodes}"


class Pause(Fault, frozen=True, kw_only=True):
    """A freeze of `nodes`, as after SIGSTOP or on a swapping host. Their clocks keep running."""

    nodes: tuple[str, ...]
    span: Span

    tiers = ALL_TIERS
    text = "pause {nodes}"


class Wipe(Fault, frozen=True, kw_only=True):
    """The permanent loss of a node's disk. After `down`, the node starts empty, as a non-member at the old address."""

    node: str
    down: Span

    tiers = ALL_TIERS
    layer = "disk"
    text = "wipe {node}"


# -- the network


class Partition(Fault, frozen=True, kw_only=True):
    """A network partition that blocks all messages between different sides. Nodes on no side reach every node.

    Example:
        Partition(at="1s", sides=(("n1",), ("n2", "n3")), span="3s")
    """

    sides: tuple[tuple[str, ...], ...]
    span: Span

    tiers = ALL_TIERS
    layer = "network"
    text = "partition {sides:sides}"


class OneWay(Fault, frozen=True, kw_only=True):
    """An asymmetric partition that blocks messages from `origins` to `targets`, but not the other way."""

    origins: tuple[str, ...]
    targets: tuple[str, ...]
    span: Span

    tiers = ALL_TIERS
    layer = "network"
    text = "one way: nothing from {origins} to {targets}"


class Ring(Fault, frozen=True, kw_only=True):
    """A ring-shaped partition in which each node sees a different majority.

    Each node reaches only its nearest neighbours.
    """

    nodes: tuple[str, ...]
    span: Span

    tiers = ALL_TIERS
    layer = "network"
    text = "ring {nodes}"


class IsolatedLeader(Fault, frozen=True, kw_only=True, tag="Maroon"):
    """A partition that cuts each leader within `span` off from all nodes except `node`, for the time `alone`.

    Leaders of several terms then write different entries at the same indexes of that node's log. With `stalls`, the
    node's disk completes no write before the end of `span`, so that all these writes are pending together.
    """

    node: str
    alone: Span
    stalls: bool
    span: Span

    tiers = ("core",)
    layer = "network"

    @property
    def text(self) -> str:
        return "isolate leaders with {node}" + ", whose disk stalls" * self.stalls


class Squall(Fault, frozen=True, kw_only=True):
    """A period of unreliable networking on all links.

    `weather` holds the network conditions: how much messages are delayed, lost, duplicated and reordered.
    """

    weather: NetworkConditions
    span: Span

    tiers = ALL_TIERS
    layer = "network"
    text = "squall: {weather}"


class SlowLink(Fault, frozen=True, kw_only=True):
    """An extra `delay` for all messages from `origin` to `target`."""

    origin: str
    target: str
    delay: Span
    span: Span

    tiers = ALL_TIERS
    layer = "network"
    text = "slow link {origin} -> {target}: {delay:span} longer"


class Hang(Fault, frozen=True, kw_only=True):
    """A period in which `nodes` read nothing from the network.

    Connections stay open, and timers and disks keep working.
    """

    nodes: tuple[str, ...]
    span: Span

    tiers = ("core", "node")
    text = "hang {nodes}"


NetworkFault: TypeAlias = Partition | OneWay | Ring | IsolatedLeader | Squall | SlowLink


# -- clocks


class Drift(Fault, frozen=True, kw_only=True):
    """A node's monotonic and wall clock run at (1 + ppm / 1,000,000) of the true rate."""

    node: str
    ppm: int
    span: Span

    tiers = ALL_TIERS
    layer = "clock"

    @property
    def text(self) -> str:
        return f"clock of {{node}} runs {self.ppm / 10_000:+g}%"


class WallJump(Fault, frozen=True, kw_only=True):
    """A node's wall clock is set forward or back by `by`, and not corrected."""

    node: str
    by: Span

    tiers = ALL_TIERS
    layer = "clock"

    @property
    def text(self) -> str:
        return f"wall clock of {{node}} {self.by / 1_000_000:+g} s"


class CorrectClocks(Fault, frozen=True, kw_only=True):
    """An operator sets the wall clocks of all nodes to the true time (node tier)."""

    text = "all wall clocks are corrected"


# -- disks


class DiskStall(Fault, frozen=True, kw_only=True):
    """A stalled disk, on which no sync returns before `span` has passed."""

    node: str
    span: Span

    tiers = ALL_TIERS
    layer = "disk"
    text = "disk of {node} stalls"


class DiskSlow(Fault, frozen=True, kw_only=True):
    """A slow disk, on which every sync takes `latency`."""

    node: str
    latency: Span
    span: Span

    tiers = ALL_TIERS
    layer = "disk"
    text = "disk of {node}: {latency:span} a sync"


class DiskFails(Fault, frozen=True, kw_only=True):
    """A single EIO from the next `operation` (`read`, `write`, `sync` or `allocate`) on a node's disk.

    If the error stops the node, the node restarts after `down`.
    """

    node: str
    operation: str
    down: Span

    tiers = ("node", "real")
    layer = "disk"
    text = "disk of {node} fails the next {operation}"


class DiskFull(Fault, frozen=True, kw_only=True):
    """A period in which a node's disk has no space for new files."""

    node: str
    span: Span

    tiers = ALL_TIERS
    layer = "disk"
    text = "disk of {node} is full"


class Damage(Fault, frozen=True, kw_only=True):
    """A power failure that also corrupts synced data in the node's log.

    `how` is `flip` (one bit), `zero` (one sector) or `misdirect` (two sectors of a file are swapped). `place`
    locates the damage as a fraction of the file's written part. The node restarts after `down`, or refuses to
    start.
    """

    node: str
    how: str
    place: float
    down: Span

    tiers = ALL_TIERS
    layer = "disk"
    text = "damage {node}: {how} at {place:.0%} of the file"


class DamageSnapshot(Fault, frozen=True, kw_only=True):
    """A power failure that also corrupts or deletes one of the node's snapshot files.

    `how` is `flip` (one bit), `zero` (one sector) or `lose` (the whole file). `place` locates the damage as a
    fraction of all files or of their contents. The node restarts after `down`.
    """

    node: str
    how: str
    place: float
    down: Span

    layer = "disk"
    text = "damage a snapshot of {node}: {how}"


class Failpoint(Fault, frozen=True, kw_only=True):
    """A failpoint armed on a node, in the notation of `raftlog.util.failpoints`. A resulting crash lasts for `down`."""

    node: str
    arm: str
    down: Span

    tiers = ("node", "real")
    text = "failpoint {arm} on {node}"
