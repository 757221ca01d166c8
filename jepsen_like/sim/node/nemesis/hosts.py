"""Injects faults into individual hosts: their processes, clocks, disks and state machines."""

import asyncio
import errno
from collections.abc import Sequence

from jepsen_like import faults
from jepsen_like.faults import Skipped
from jepsen_like.sim.machines.kv_v1 import LOCAL_ERROR_TEXT
from jepsen_like.sim.node.disks.damage import damage, damage_snapshot
from jepsen_like.sim.node.disks.table_files import damage_files
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.world import World
from raftlog.core.ids import META_GROUP, Micros
from raftlog.util.failpoints import parse

STOP_TIMEOUT: Micros = 15_000_000
"""How long a graceful shutdown may take before the process is killed."""


class HostFaults:
    """The host faults that `Nemesis` dispatches to.

    Each fault method returns a description for the trace, or raises `Skipped` if the fault cannot be injected now.
    """

    def __init__(self, world: World, active_faults: ActiveFaults) -> None:
        self._world = world
        self._active_faults = active_faults
        self._stopping: set[asyncio.Task[None]] = set()
        self._drifts: dict[str, dict[int, int]] = {}
        """The ppm of each host's active drifts, by serial number."""

    def _host(self, name: str) -> Host:
        """Return the host that a fault names, or raise `Skipped` if the host is permanently lost."""
        host = self._world.target(name)
        if host.lost_reason:
            raise Skipped(f"{name} is lost")
        return host

    # -- processes

    def end_processes(self, fault: faults.Crash | faults.Kill | faults.Stop) -> str:
        """Crash, kill or gracefully stop processes, and schedule their restart."""
        hosts = [host for host in self._world.targets(fault.nodes) if not host.lost_reason]
        alive = [host for host in hosts if host.is_running]
        if isinstance(fault, faults.Stop):
            if alive:
                self._stopping.add(self._world.loop.create_task(self._stop(alive, fault.down)))
            return _names(alive)
        if alive and isinstance(fault, faults.Crash):
            for host in hosts:
                host.lose_power()  # a host without a process loses its page cache
        elif alive:
            for host in alive:
                host.kill()
        for host in alive:
            self._world.call_later(fault.down, host.start)
        return _names(alive)

    async def _stop(self, hosts: list[Host], down: Micros) -> None:
        """Stop the hosts gracefully one at a time."""
        for host in hosts:
            await stop_gracefully(host)
            self._world.call_later(down, host.start)

    async def wait_for_stops(self) -> None:
        """Wait until all graceful stops have finished."""
        for task in sorted(self._stopping, key=hash):
            await asyncio.wait((task,))
            task.result()

    def _kill(self, host: Host, fault: faults.Upgrade | faults.ChangeClass) -> None:
        """Kill the host's process, if any, and schedule a restart."""
        if host.is_running:
            host.kill()
            self._world.call_later(fault.down, host.start)

    def upgrade(self, fault: faults.Upgrade) -> str:
        """Restart a node with the next release."""
        host = self._host(fault.node)
        host.release = min(host.release + 1, 1)
        self._kill(host, fault)
        return host.name

    def readdress(self, fault: faults.Readdress) -> str:
        """Assign new addresses to all nodes, and restart the running nodes."""
        hosts = [host for host in self._world.hosts if host.is_running]
        if not hosts:
            raise Skipped("no node runs")
        for host in hosts:
            host.kill()  # kill first: the listeners are bound to the old address
        self._world.moves += 1
        for host in hosts:
            self._world.call_later(fault.down, host.start)
        return f"all, to {hosts[0].client_address} and so on"

    def change_class(self, fault: faults.ChangeClass) -> str:
        """Restart a node with another class of the state machine."""
        host = self._host(fault.node)
        if fault.to >= len(self._world.machines.classes):
            raise Skipped(f"the machine has no class {fault.to}")
        is_edit = self._world.plan.is_combined and fault.to % 2
        if is_edit and not all(group.named_codes() for group in self._world.live_groups):
            raise Skipped("a log names no code yet, so that an edit would change the past")
        back, host.class_index = fault.to < host.class_index, fault.to
        self._world.effects.count("class-taken-back" if back else "class-changed")
        self._kill(host, fault)
        return f"{host.name} to class {fault.to}"

    def pause_or_hang(self, fault: faults.Pause | faults.Hang, serial: int) -> str:
        """Pause processes including their timers, or hang them so that they stop reading the network."""
        hosts = [host for host in self._world.targets(fault.nodes) if host.is_running]
        for host in hosts:
            if isinstance(fault, faults.Pause):
                host.pause_faults.add(serial)
            host.hang_faults.add(serial)
            self._apply_pauses_and_hangs(host)

        def undo() -> None:
            for host in hosts:
                host.pause_faults.discard(serial)
                host.hang_faults.discard(serial)
                self._apply_pauses_and_hangs(host)

        if hosts:
            self._active_faults.add(serial, fault.span, undo)
        return _names(hosts)

    def resume(self, host: Host) -> None:
        """End the pauses of one host early."""
        host.hang_faults -= host.pause_faults
        host.pause_faults.clear()
        self._apply_pauses_and_hangs(host)

    def _apply_pauses_and_hangs(self, host: Host) -> None:
        """Pause, hang or resume a host to match its active faults."""
        world, name = self._world, host.name
        if not host.pause_faults and world.loop.is_paused(name):
            if world.loop.parked_callbacks(name):
                world.effects.count("stood-still")
            world.effects.paused.discard(name)
            world.loop.resume(name)
        if not host.hang_faults and world.network.is_hung(name):
            before = world.trace.frames
            world.effects.hung.discard(name)
            world.network.resume(name)
            if world.trace.frames > before:
                world.effects.count("waited")
        if host.hang_faults:
            world.network.hang(name)
            world.effects.hung.add(name)
        if host.pause_faults:
            world.loop.pause(name)
            world.effects.paused.add(name)

    def failpoint(self, fault: faults.Failpoint) -> str:
        """Arm failpoints on a host."""
        host = self._host(fault.node)
        host.arm(parse(fault.arm), fault.down)
        return f"{host.name}: {fault.arm}"

    def campaign(self, fault: faults.Campaign) -> str:
        """Make a node start an election in a random group."""
        host = self._world.target(fault.node)
        if host.node is None or self._world.loop.is_paused(host.name):
            raise Skipped(f"{host.name} does not run")
        group = self._world.any_group()
        host.node.campaign(group if host.node.serves(group) else META_GROUP)
        return host.name

    # -- the state machine

    def fail_alone(self, fault: faults.FailAlone) -> str:
        """Make an upcoming command fail on one node while it succeeds on the other nodes."""
        host = self._host(fault.node)
        if fault.how == "file":
            self._claim_disk(host)
        host.local_errors.append(
            MemoryError(LOCAL_ERROR_TEXT) if fault.how == "memory" else OSError(errno.EIO, LOCAL_ERROR_TEXT)
        )
        return f"{host.name}: {fault.how}"

    def damage_tables(self, fault: faults.DamageTables, serial: int) -> str:
        """Damage the records of all tables on one node, which must rebuild its state once it meets the damage."""
        host = self._host(fault.node)
        if (node := host.node) is None:
            raise Skipped(f"{host.name} does not run")
        files = damage_files(
            (node.applier_of(group).machine for group in node.groups()),
            fault.how,
            host.drive.disk.platter.names,
        )
        if not files:
            raise Skipped(f"{host.name} has no records in a file")

        def undo() -> None:
            if any("damaged" in file.failure for file in files):
                self._world.effects.count(f"table-damage-met-{fault.how}")
            # The final comparison of states reads every record.
            if host.node is node and not all(file.failure for file in files):
                host.kill()
                host.start()

        self._active_faults.add(serial, fault.span, undo)
        return f"{host.name}: {fault.how}"

    def slow_commands(self, fault: faults.SlowCommands, serial: int) -> str:
        """Slow down the commands on one node."""
        host = self._host(fault.node)
        host.commands.slow_down(serial, fault.latency)
        self._active_faults.add(serial, fault.span, lambda: host.commands.recover(serial))
        return host.name

    # -- clocks

    def drift(self, fault: faults.Drift, serial: int) -> str:
        """Make a host's clock run fast or slow. If drifts overlap, the newest active drift sets the rate."""
        host = self._world.target(fault.node)
        self._drifts.setdefault(host.name, {})[serial] = fault.ppm
        self._apply_drifts(host)

        def undo() -> None:
            del self._drifts[host.name][serial]
            self._apply_drifts(host)

        self._active_faults.add(serial, fault.span, undo)
        return f"{host.name} by {fault.ppm} ppm"

    def _apply_drifts(self, host: Host) -> None:
        drifts = self._drifts[host.name]
        ppm = drifts[max(drifts)] if drifts else 0
        host.clock.set_rate(ppm)
        self._world.loop.set_rate(host.name, ppm)

    def jump(self, fault: faults.WallJump) -> str:
        """Step a host's wall clock forward or back."""
        host = self._world.target(fault.node)
        host.clock.skew_wall(fault.by)
        return f"{host.name} by {fault.by / 1e6:g} s"

    # -- disks

    def degrade_disk(self, fault: faults.DiskStall | faults.DiskSlow | faults.DiskFull, serial: int) -> str:
        """Stall a disk, slow down its syncs, or make it full."""
        host = self._host(fault.node)
        drive = host.drive
        match fault:
            case faults.DiskStall():
                drive.stalls.add(serial)
            case faults.DiskSlow():
                drive.slow[serial] = fault.latency
            case faults.DiskFull():
                drive.full.add(serial)
        drive.apply_faults()

        def undo() -> None:
            drive.stalls.discard(serial)
            drive.slow.pop(serial, None)
            drive.full.discard(serial)
            drive.apply_faults()

        self._active_faults.add(serial, fault.span, undo)
        return host.name

    def fail_once(self, fault: faults.DiskFails) -> str:
        """Make the next disk operation of one kind fail."""
        host = self._world.target(fault.node)
        if not host.is_running:
            raise Skipped(f"{host.name} does not run")
        host.expect_end(fault.down)
        match fault.operation:
            case "read" | "write" | "sync" | "allocate" | "names":
                host.drive.disk.fail_once(fault.operation)
            case _:
                raise ValueError(f"a disk has no operation {fault.operation!r}")
        return f"{host.name}: the next {fault.operation}"

    def wipe(self, fault: faults.Wipe) -> str:
        """Replace a host's disk with an empty disk."""
        host = self._host(fault.node)
        self._claim_disk(host)
        host.erase()
        self._world.call_later(fault.down, host.start)
        return host.name

    def damage(self, fault: faults.Damage | faults.DamageSnapshot) -> str:
        """Cut a host's power, then corrupt the log or a snapshot on its disk."""
        host = self._host(fault.node)
        if host.integrity.damaged:
            raise Skipped(f"{host.name} is damaged already")
        self._claim_disk(host)
        host.lose_power()
        if self._world.problem is not None:
            raise Skipped("the run has ended")
        platter, files, text = host.drive.disk.platter, [], ""
        if isinstance(fault, faults.Damage):
            text = damage(platter, fault.how, fault.place) or ""
        elif (done := damage_snapshot(platter, fault.how, fault.place)) is not None:
            text, files = done.text, [done.file]
            self._world.effects.count(f"snapshot-damaged-{fault.how}")
        if text:
            host.integrity.damage(files)
        else:
            self._world.disk_budget.mark_repaired(host.name)
        self._world.call_later(fault.down, host.start)
        if not text:
            raise Skipped(f"{host.name} has nothing to damage")
        return f"{host.name}: {text}"

    def _claim_disk(self, host: Host) -> None:
        """Charge a disk to the disk fault budget, or raise `Skipped` if too few copies would remain."""
        if host.integrity.expected is None:
            raise Skipped(f"{host.name} waits to be a member, and has nothing to lose")
        world = self._world
        # The placer may put a group on any nodes, at any time.
        if world.plan.placement is not None and (world.unreplicated or world.disk_budget.destroyed):
            raise Skipped(f"a placed group may need the disk of {host.name}")
        world.disk_budget.voter_sets = world.voter_sets(world.possible_memberships())
        if not world.disk_budget.claim(host.name):
            world.trace.note("net", "note", f"the atlas forbids to destroy {host.name}")
            raise Skipped(f"{host.name} must keep its disk")


async def stop_gracefully(host: Host) -> None:
    """Stop a host's process, and kill it if that takes longer than `STOP_TIMEOUT`."""
    host.stop()
    try:
        async with asyncio.timeout(STOP_TIMEOUT / 1e6):
            await host.wait_stopped()
    except TimeoutError:
        host.kill()


def _names(hosts: Sequence[Host]) -> str:
    if not hosts:
        raise Skipped("none of these nodes runs")
    return ", ".join(host.name for host in hosts)
