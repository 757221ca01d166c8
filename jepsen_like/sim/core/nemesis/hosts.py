"""The core-tier faults of a single host's process, clocks and disk. `Nemesis` calls one method for each fault.

The core tier is the simulator that runs bare Raft cores instead of whole nodes. `Nemesis` is its fault injector.
`HostFaults` crashes, upgrades, pauses and hangs processes, makes clocks drift or jump, and slows, stalls, fills,
damages or wipes disks.
"""

from collections.abc import Sequence

from jepsen_like import faults
from jepsen_like.faults import NEXT_RELEASE, Skipped
from jepsen_like.faults.disk_fault_budget import DiskFaultBudget
from jepsen_like.faults.quorums import VoterSets, voter_sets
from jepsen_like.sim.core.nemesis.targets import FaultTargets
from jepsen_like.sim.core.nodes.host import Host
from raftlog.core.ids import Micros
from raftlog.core.membership import Membership


class HostFaults:
    """Crashes, pauses, clock faults and disk faults.

    If faults of one kind overlap on a node, the node recovers when the last fault ends. A budget keeps faults from
    destroying more disks than Raft tolerates. Methods return a description that begins with the affected nodes, and
    `number` identifies the fault in the trace.
    """

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._cluster = targets.cluster
        plan = targets.context.plan
        self._disk_budget = DiskFaultBudget(plan.names[: plan.voters], plan.names[plan.voters :])

    @property
    def _now(self) -> Micros:
        return self._targets.timeline.now

    # -- processes

    def take_down(self, nodes: Sequence[str], down: Micros, number: int, *, power: bool) -> str:
        """Crash these nodes, by a power failure or by killing their processes, and start them again later."""
        hosts = self._targets.running_hosts(nodes)
        for host in hosts:
            self._cluster.crash(host, power=power)
            host.down_until = self._now + down
            self._targets.after(down, self._restart, host, number)
        return _names(hosts)

    def _restart(self, host: Host, number: int) -> None:
        """Start a node unless a later fault keeps it down."""
        if host.process is None and not host.wiped and self._now >= host.down_until:
            self._cluster.start(host)
            self._targets.trace_end(host.name, number)

    def upgrade(self, fault: faults.Upgrade, number: int) -> str:
        """Kill a node's process and start it again with the next release."""
        host = self._targets.host(fault.node)
        host.versions = NEXT_RELEASE
        return self.take_down([host.name], fault.down, number, power=False)

    def pause(self, fault: faults.Pause, number: int) -> str:
        """Freeze the fault's nodes for its span."""
        hosts = self._targets.running_hosts(fault.nodes)
        for host in hosts:
            host.paused_until = max(host.paused_until, self._now + fault.span)
            self._cluster.pause(host)
            self._targets.after(fault.span, self._resume, host, number)
        return _names(hosts)

    def _resume(self, host: Host, number: int) -> None:
        if host.process is not None and host.process.paused and self._now >= host.paused_until:
            self._cluster.resume(host)
            self._targets.trace_end(host.name, number)

    def hang(self, fault: faults.Hang, number: int) -> str:
        """Stop the fault's nodes from reading the network for its span."""
        hosts = self._targets.running_hosts(fault.nodes)
        for host in hosts:
            host.hung_until = max(host.hung_until, self._now + fault.span)
            self._cluster.hang(host)
            self._targets.after(fault.span, self._unhang, host, number)
        return _names(hosts)

    def _unhang(self, host: Host, number: int) -> None:
        if host.process is not None and host.process.hung and self._now >= host.hung_until:
            self._cluster.unhang(host)
            self._targets.trace_end(host.name, number)

    # -- clocks

    def drift(self, fault: faults.Drift, number: int) -> str:
        """Make a node's clocks run fast or slow. If drifts overlap, the newest sets the rate."""
        host = self._targets.host(fault.node)
        host.drifts_until = self._now + fault.span
        self._set_rate(host, fault.ppm)
        self._targets.after(fault.span, self._correct_clock, host, number)
        return f"{host.name} {fault.ppm:+d} ppm"

    def _correct_clock(self, host: Host, number: int) -> None:
        if self._now >= host.drifts_until:
            self._set_rate(host, 0)
            self._targets.trace_end(host.name, number)

    def _set_rate(self, host: Host, ppm: int) -> None:
        host.clock.drift(ppm, self._now)
        self._cluster.driver.ticks.reschedule(host.process)

    def jump(self, fault: faults.WallJump) -> str:
        """Set a node's wall clock forward or back."""
        host = self._targets.host(fault.node)
        host.clock.shift_wall(fault.by)
        return f"{host.name} by {fault.by / 1e6:g}s"

    # -- slow, stalled and full disks

    def stall(self, host: Host, span: Micros) -> None:
        """Block all syncs of a host's disk for `span`."""
        host.stalled_until = max(host.stalled_until, self._now + span)

    def degrade_disk(self, fault: faults.DiskStall | faults.DiskSlow | faults.DiskFull, number: int) -> str:
        """Make a node's disk stalled, slow or full for the span of the fault."""
        host = self._targets.host(fault.node)
        text = host.name
        match fault:
            case faults.DiskStall():
                self.stall(host, fault.span)
            case faults.DiskSlow():
                host.slow_until, host.latency = self._now + fault.span, fault.latency
                text = f"{host.name} {fault.latency / 1e3:g}ms"
            case faults.DiskFull():
                host.full_until = max(host.full_until, self._now + fault.span)
                self._cluster.report_disk_space(host)
        self._targets.after(fault.span, self._disk_recovers, host, number)
        return text

    def _disk_recovers(self, host: Host, number: int) -> None:
        self._cluster.report_disk_space(host)
        self._targets.trace_end(host.name, number)

    # -- lost data

    def wipe(self, fault: faults.Wipe) -> str:
        """Destroy a node's disk permanently."""
        host = self._targets.host(fault.node)
        self._claim_disk(host)
        self._cluster.wipe(host)
        return host.name

    def damage(self, fault: faults.Damage, number: int) -> str:
        """Crash a node, and make its log unreadable from some entry on.

        How the data is damaged makes no difference in this tier: the core is given a log that ends before the damage.
        """
        host = self._targets.host(fault.node)
        self._claim_disk(host)
        if host.process is not None:
            self._cluster.crash(host, power=True)
        host.down_until = max(host.down_until, self._now + fault.down)
        self._targets.after(host.down_until - self._now, self._restart, host, number)
        lost = self._cluster.damage(host, fault.place)
        if not lost:
            self._disk_budget.mark_repaired(host.name)
        return lost or f"{host.name} loses nothing"

    def _claim_disk(self, host: Host) -> None:
        """Charge the host's disk to the budget of destroyed disks, or raise `Skipped` if the budget is used up."""
        for lost in self._disk_budget.destroyed:
            if not (self._targets.hosts[lost].wiped or self._targets.hosts[lost].store.durable.impaired):
                self._disk_budget.mark_repaired(lost)
        self._disk_budget.voter_sets = self._as_host_names(voter_sets(self._cluster.possible_memberships))
        if not self._disk_budget.claim(host.name):
            destroyed = ", ".join(self._disk_budget.destroyed) or "none"
            raise Skipped(f"{host.name} must keep its disk; destroyed are: {destroyed}")

    def has_disks_for(self, membership: Membership) -> bool:
        """Return whether a membership could still commit entries with the disks that are left."""
        return self._disk_budget.has_intact_majorities(self._as_host_names(voter_sets([membership])))

    def _as_host_names(self, sets: VoterSets) -> list[frozenset[str]]:
        return [frozenset(self._targets.context.hosts[node].name for node in half) for half in sets]


def _names(hosts: Sequence[Host]) -> str:
    return ",".join(host.name for host in hosts)
