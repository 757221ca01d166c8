"""The nemesis for real processes, which injects each fault of a schedule on time and ends it after its duration.

The faults are values from `jepsen_like.faults`, so the same schedule can run in a simulation and on real processes.
`corrupt` implements the `Damage` fault by changing synced data in the log of a stopped node.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Literal, TypeAlias

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault, name, with_leader_named
from jepsen_like.faults.links import Link, between, one_way, ring
from jepsen_like.real.control import Begin, End
from jepsen_like.real.nodes.cluster_base import RaftlogCluster
from jepsen_like.real.system import Changeable, HostFailed, Nodes, NodeUnderTest
from raftlog.core.ids import Micros
from raftlog.storage.disk import SECTOR

DESTRUCTIVE = (faults.Damage, faults.Wipe)
"""The faults that destroy acknowledged data. Two such faults at once could destroy the last copy of an entry."""
_USUAL_START_SECONDS = 3.0
"""The time that schedules leave for a node's restart."""
INTACT_TIMEOUT = 10.0
"""The max seconds that a destructive fault waits for all other nodes to be intact, before the fault is skipped."""

Stage: TypeAlias = Literal["begins", "hits", "ends", "skipped"]
"""A stage in the life of a fault. `hits` means that a fault that takes time to inject, such as a kill, is in effect."""
Observer: TypeAlias = Callable[[Stage, AnyFault, Sequence[str], str], None]
"""A callback for each stage of a fault.

The arguments are the stage, the fault, the target nodes, and the leader before the fault (empty if unknown).
"""
Undo: TypeAlias = Callable[[], Awaitable[object]]
OutsideFault: TypeAlias = (
    faults.Crash
    | faults.Kill
    | faults.Stop
    | faults.Pause
    | faults.Partition
    | faults.OneWay
    | faults.Ring
    | faults.SlowLink
    | faults.Squall
    | faults.Damage
)
"""The faults that need no help from a node's process."""


class UnsupportedFault(ValueError):
    """A schedule contains a fault that the cluster under test does not support."""


class Nemesis:
    """Injects the faults of one schedule into one cluster.

    Invariant: after `run` and `heal`, all faults are undone, except that wiped disks stay wiped.
    """

    def __init__(self, cluster: Nodes, schedule: Sequence[AnyFault], observer: Observer) -> None:
        for fault in schedule:
            if "real" not in fault.tiers:
                raise UnsupportedFault(f"{name(fault)} can be done in simulations only")
            if isinstance(fault, faults.MemberChange) and not isinstance(cluster, Changeable):
                raise UnsupportedFault("this system under test does not support membership changes")
            if isinstance(fault, faults.Crash) and any(
                host.disk == "local" for host in cluster.hosts.values()
            ):
                raise UnsupportedFault(
                    "a loss of power needs nodes on volatile disks: a killed process's page cache survives"
                )
        self._cluster = cluster
        self._schedule = schedule
        self._observer = observer
        self._origin = 0.0
        """The event loop's time at second 0 of the schedule. Slow restarts move it forward."""
        self._suspended = asyncio.Lock()
        """Held while the schedule waits for a slow restart."""

    async def run(self) -> None:
        """Inject all faults, and return when the last one has ended."""
        self._origin = asyncio.get_running_loop().time()
        async with asyncio.TaskGroup() as tasks:
            for fault in self._schedule:
                await self.sleep_until(fault.at / 1e6)
                tasks.create_task(self._inject(fault), name=name(fault))

    async def sleep_until(self, seconds: float) -> None:
        """Sleep until the schedule has run for `seconds`, not counting the time in which it was suspended."""
        while True:
            origin = self._origin
            await asyncio.sleep(max(origin + seconds - asyncio.get_running_loop().time(), 0))
            async with self._suspended:
                if self._origin == origin:
                    return

    async def heal(self) -> None:
        """End all faults: restore the network, restart all nodes, restore the membership, and fix disks and clocks."""
        self._cluster.network.heal()
        await self._cluster.network.settled()
        for host in self._cluster.hosts.values():
            if host.paused:
                await host.resume()
            await host.start()
        if isinstance(self._cluster, Changeable):
            await self._cluster.restore_members()
        for host in self._cluster.hosts.values():
            with suppress(HostFailed):  # a container, or another system's node, has no such faults
                await host.tell(End())

    async def _inject(self, fault: AnyFault) -> None:
        """Run one fault from start to end, or skip the fault, and notify the observer of each stage."""
        leader = await self._cluster.leader() or ""
        targets = _targets(fault, leader, self._cluster.names)
        # Skip a fault that targets a leader when there is none. Also skip a destructive fault while another node
        # lacks data, because no consensus protocol survives the loss of the last copy.
        if targets is None or (
            isinstance(fault, DESTRUCTIVE) and not await self._wait_until_others_intact(targets)
        ):
            self._observer("skipped", fault, (), leader)
            return
        self._observer("begins", fault, targets, leader)
        with suppress(HostFailed):  # another fault has ended the node meanwhile, and will start it again
            await self._perform(
                with_leader_named(fault, leader),
                targets,
                lambda: self._observer("hits", fault, targets, leader),
            )
        self._observer("ends", fault, targets, leader)
        if isinstance(fault, faults.Kill | faults.Crash | faults.Stop):
            await self._wait_for_restart(targets)

    async def _wait_for_restart(self, targets: Sequence[str]) -> None:
        """Suspend the schedule for as long as a restart takes longer than usual.

        On a busy host, the next fault would otherwise hit a cluster that has served no request since the last fault.
        """
        if not isinstance(self._cluster, RaftlogCluster):
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_USUAL_START_SECONDS):
                await self._cluster.wait_until_started(targets)
                return
        loop = asyncio.get_running_loop()
        async with self._suspended:
            began = loop.time()
            with suppress(HostFailed):  # the checks after the final heal report a node that hangs
                await self._cluster.wait_until_started(targets)
            self._origin += loop.time() - began

    async def _wait_until_others_intact(self, targets: Sequence[str]) -> bool:
        """Wait until all nodes except `targets` hold all the data that they acknowledged. Return False on timeout."""
        others = [node for node in self._cluster.names if node not in targets]
        with suppress(TimeoutError):
            async with asyncio.timeout(INTACT_TIMEOUT):
                while not await self._cluster.whole(others):  # noqa: ASYNC110 - processes send no notification
                    await asyncio.sleep(0.1)
                return True
        return False

    async def _perform(self, fault: AnyFault, targets: Sequence[str], on_effect: Callable[[], None]) -> None:
        """Inject a fault, wait for its duration, and undo it. Call `on_effect` once the fault is in effect."""
        hosts = [self._cluster.hosts[node] for node in dict.fromkeys(targets)]
        match fault:
            case faults.Wipe():
                await hosts[0].wipe()
                await _start_after(fault.down, hosts)
            case faults.WallJump():
                await hosts[0].tell(Begin(fault=fault))
            case faults.Drift() | faults.DiskStall() | faults.DiskSlow() | faults.DiskFull():
                await hosts[0].tell(Begin(fault=fault))
                await _sleep(fault.span)
                await hosts[0].tell(End(fault=fault))
            case faults.DiskFails() | faults.Failpoint():
                await hosts[0].tell(Begin(fault=fault))
                await _start_after(fault.down, hosts)
            case faults.MemberChange():
                assert isinstance(self._cluster, Changeable), (
                    "__init__ rejects unsupported membership changes"
                )
                for host in hosts:
                    await self._cluster.change_member(host.name, fault.how)
            case faults.Transfer():
                await self._cluster.hand_over(None if fault.node == LEADER else fault.node)
                on_effect()
            case _:
                assert isinstance(fault, OutsideFault), f"{name(fault)} needs a case here"
                undo = await begin_fault(self._cluster, fault)
                if not isinstance(fault, faults.SlowLink | faults.Squall | faults.Damage):
                    on_effect()
                await _sleep(faults.ends(fault) - fault.at)
                await undo()


async def begin_fault(cluster: Nodes, fault: OutsideFault) -> Undo:
    """Inject a fault in which the leader is already named, and return the function that ends the fault."""
    hosts = [cluster.hosts[node] for node in dict.fromkeys(_targets(fault, "", cluster.names) or ())]
    match fault:
        case faults.Crash() | faults.Kill():
            await asyncio.gather(*(host.kill() for host in hosts))
        case faults.Stop():
            for host in hosts:
                await host.stop()
        case faults.Damage():
            await hosts[0].kill()
            corrupt(hosts[0].directory, fault.how, fault.place)
        case faults.Pause():
            await asyncio.gather(*(host.pause() for host in hosts))
            return lambda: asyncio.gather(*(host.resume() for host in hosts))
        case faults.Partition():
            return await _cut(cluster, between(fault.sides))
        case faults.OneWay():
            return await _cut(cluster, one_way(fault.origins, fault.targets))
        case faults.Ring():
            return await _cut(cluster, ring(fault.nodes))
        case faults.SlowLink():
            return as_undo(cluster.network.paths[fault.origin, fault.target].degrade(delay=fault.delay / 1e6))
        case faults.Squall(weather=weather):
            low, high = weather.delay
            undos = [
                path.degrade(
                    delay=low / 1e6,
                    jitter=(high - low) / 1e6,
                    loss=weather.loss,
                    duplicate=weather.duplicate,
                    reorder=weather.reorder,
                )
                for path in cluster.network.paths.values()
            ]
            return as_undo(lambda: [undo() for undo in undos])
    return partial(_start_after, 0, hosts)


def as_undo(function: Callable[[], object]) -> Undo:
    async def undo() -> None:
        function()

    return undo


async def _cut(cluster: Nodes, cut: Iterable[Link]) -> Undo:
    links = list(cut)
    cluster.network.cut(links)
    await cluster.network.settled()

    async def undo() -> None:
        cluster.network.restore(links)
        await cluster.network.settled()

    return undo


def _targets(fault: AnyFault, leader: str, nodes: Sequence[str]) -> Sequence[str] | None:
    """Return the names of the nodes that a fault targets, with `LEADER` resolved to the current leader.

    Return None if the fault targets the leader and there is no leader.
    """
    named = tuple(nodes) if isinstance(fault, faults.Squall) else fault.named_nodes()
    if LEADER not in named:
        return named
    return [leader if node == LEADER else node for node in named] if leader else None


async def _sleep(span: Micros) -> None:
    await asyncio.sleep(span / 1e6)


async def _start_after(down: Micros, hosts: Sequence[NodeUnderTest]) -> None:
    await _sleep(down)
    for host in hosts:
        await host.start()


def corrupt(directory: Path, how: str, place: float) -> str:
    """Corrupt the newest log segment that holds more than two sectors of data.

    Args:
        directory: the data directory of a stopped node.
        how: `flip` (flip one bit), `zero` (zero one sector) or `misdirect` (swap two adjacent sectors).
        place: the position of the damage, as a fraction of the written part of the file.

    Returns:
        A description of the damage, or an empty string if no segment is large enough.
    """
    for path in sorted(directory.glob("*.seg"), reverse=True):
        content = bytearray(path.read_bytes())
        written = len(content.rstrip(b"\0"))
        if written > 2 * SECTOR:
            offset = SECTOR + int((written - 2 * SECTOR) * place)
            _damage(content, offset, how)
            path.write_bytes(content)
            return f"{how} at {offset} of {path.name}"
    return ""


def _damage(content: bytearray, at: int, how: str) -> None:
    start = at - at % SECTOR
    match how:
        case "flip":
            content[at] ^= 1 << at % 8
        case "zero":
            content[start : start + SECTOR] = bytes(SECTOR)
        case "misdirect":
            previous_sector, sector = content[start - SECTOR : start], content[start : start + SECTOR]
            content[start - SECTOR : start + SECTOR] = sector + previous_sector
        case _:
            raise ValueError(f"a file cannot be damaged by {how!r}: use flip, zero or misdirect")
