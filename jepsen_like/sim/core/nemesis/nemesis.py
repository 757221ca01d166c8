"""The nemesis of the core tier, which injects each fault of a plan at its scheduled time.

`Nemesis` dispatches to `LinkFaults` for the network, to `OperatorRequests` for campaigns, membership changes and
leadership transfers, and to `HostFaults` for the rest. Their methods return a description for the trace.
"""

from collections import Counter
from collections.abc import Iterable

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault, IsolatedLeader, MemberChange, Skipped, name
from jepsen_like.faults.links import Link, between, one_way, ring
from jepsen_like.faults.membership_changes import changes_for
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.environment.network import LinkState
from jepsen_like.sim.core.nemesis.hosts import HostFaults
from jepsen_like.sim.core.nemesis.targets import FaultTargets
from jepsen_like.sim.core.nodes.cluster import Cluster
from jepsen_like.sim.core.nodes.host import Host, Process
from jepsen_like.sim.notation import membership_text
from raftlog.core.ids import Micros
from raftlog.core.membership_change import ImpossibleChange, next_membership
from raftlog.core.ready import ChangeRefused, NotLeader, Proposed, TransferBegun
from raftlog.testing.network import NetworkConditions


class Nemesis:
    """The scheduler of a plan's faults, which also counts the injected and the skipped faults."""

    def __init__(self, context: CoreContext, cluster: Cluster) -> None:
        self._context = context
        self._targets = FaultTargets(context, cluster)
        self._hosts = HostFaults(self._targets)
        self._links = LinkFaults(self._targets, self._hosts)
        self._operator = OperatorRequests(self._targets, self._hosts)
        self.injected: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.injected_faults: list[AnyFault] = []

    def start(self) -> None:
        """Schedule all faults."""
        for number, fault in enumerate(self._context.plan.faults, 1):
            self._context.timeline.at(fault.at, self._begin, fault, number)

    def stop(self) -> None:
        """Cancel the scheduled ends of all faults, which then last until the recovery phase heals them."""
        self._targets.active = False
        self._links.cut_counts.clear()

    def _begin(self, fault: AnyFault, number: int) -> None:
        kind, trace = name(fault), self._context.trace
        try:
            text = self._inject(fault, number)
        except Skipped as reason:
            self.skipped[kind] += 1
            trace.note("skipped", kind)
            trace.describe("net", "note", f"{kind} is skipped: {reason}")
            return
        self.injected[kind] += 1
        self.injected_faults.append(fault)
        trace.event("fault", kind, number)
        trace.describe(_lane(fault, text), "fault", f"{kind} {text}", flight=-number)

    def _inject(self, fault: AnyFault, number: int) -> str:
        """Inject a fault, and return a description that begins with the affected nodes.

        Raises:
            Skipped: the fault cannot be injected now, or needs the node tier.
        """
        if "core" not in fault.tiers:
            raise Skipped("it needs whole nodes: run it on the node tier")
        names = self._targets.names
        match fault:
            case faults.Crash() | faults.Kill():
                power = isinstance(fault, faults.Crash)
                return self._hosts.take_down(fault.nodes, fault.down, number, power=power)
            case faults.Upgrade():
                return self._hosts.upgrade(fault, number)
            case faults.Pause():
                return self._hosts.pause(fault, number)
            case faults.Hang():
                return self._hosts.hang(fault, number)
            case faults.Partition(sides=sides, span=span):
                groups = [names(side) for side in sides]
                return self._links.cut(between(groups), span, number, " | ".join(map(",".join, groups)))
            case faults.OneWay(origins=origins, targets=targets, span=span):
                senders, receivers = names(origins), names(targets)
                text = f"{','.join(senders)} -> {','.join(receivers)}"
                return self._links.cut(one_way(senders, receivers), span, number, text)
            case faults.Ring(nodes=nodes, span=span):
                around = names(nodes)
                return self._links.cut(ring(around), span, number, " ".join(around))
            case faults.IsolatedLeader():
                return self._links.isolate_leaders(fault, number)
            case faults.Squall(weather=weather, span=span):
                return self._links.change_conditions(weather, span, number)
            case faults.SlowLink(origin=origin, target=target, delay=delay, span=span):
                return self._links.slow_down(origin, target, delay, span, number)
            case faults.Drift():
                return self._hosts.drift(fault, number)
            case faults.WallJump():
                return self._hosts.jump(fault)
            case faults.DiskStall() | faults.DiskSlow() | faults.DiskFull():
                return self._hosts.degrade_disk(fault, number)
            case faults.Damage():
                return self._hosts.damage(fault, number)
            case faults.Wipe():
                return self._hosts.wipe(fault)
            case faults.Campaign(node=node):
                return self._operator.campaign(node)
            case faults.MemberChange():
                return self._operator.change(fault)
            case faults.Transfer(node=node):
                return self._operator.transfer(node)
            case _:
                raise AssertionError(f"{name(fault)} declares the core tier, but has no case here")


class LinkFaults:
    """Network faults: partitions, slow links, unreliable networks and isolated leaders.

    `closed` counts the cuts of each link independently of `Network`, so that a bug in `Network` is noticed.
    """

    def __init__(self, targets: FaultTargets, hosts: HostFaults) -> None:
        self._targets = targets
        self._hosts = hosts
        self._network = targets.context.network
        self._changes = 0
        self._isolating: list[tuple[Micros, Host, IsolatedLeader, int]] = []
        """The active `IsolatedLeader` faults, each with its end time, its follower and its number."""
        self.cut_counts: Counter[Link] = Counter()
        targets.context.cut_links = self.cut_counts
        targets.context.on_elected = self._isolate_new_leader

    # -- cut links

    def cut(self, links: Iterable[Link], span: Micros, number: int, text: str) -> str:
        """Cut these links for `span`. `text` describes the links for the trace."""
        cut = list(links)
        if not cut:
            raise Skipped(f"{text} leaves nothing to cut")
        self._network.cut(cut)
        self.cut_counts.update(cut)
        hosts = self._targets.hosts
        for origin, target in cut if self._targets.context.plan.resets == "crashes and cuts" else ():
            if origin in hosts and target in hosts:
                self._targets.cluster.report_loss(hosts[target], hosts[origin])
        self._targets.after(span, self._restore, cut, number)
        return text

    def _restore(self, cut: list[Link], number: int) -> None:
        self._network.restore(cut)
        self.cut_counts.subtract(cut)
        for link in [link for link, cuts in self.cut_counts.items() if not cuts]:
            del self.cut_counts[link]
        self._targets.trace_end("net", number)

    # -- isolated leaders

    def isolate_leaders(self, fault: IsolatedLeader, number: int) -> str:
        """Cut the current leader and each new one off from all nodes but one follower."""
        follower = self._targets.host(fault.node)
        if fault.stalls:
            self._hosts.stall(follower, fault.span)
        self._isolating.append((self._targets.timeline.now + fault.span, follower, fault, number))
        if (leader := self._targets.cluster.leader) is not None:
            self._isolate(leader, follower, fault, number)
        return f"leaders with {follower.name}"

    def _isolate_new_leader(self, leader: Host) -> None:
        self._isolating = [
            isolation for isolation in self._isolating if isolation[0] > self._targets.timeline.now
        ]
        for _, follower, fault, number in self._isolating:
            if self._targets.active:
                self._isolate(leader, follower, fault, number)

    def _isolate(self, leader: Host, follower: Host, fault: IsolatedLeader, number: int) -> None:
        others = [name for name in self._targets.hosts if name not in (leader.name, follower.name)]
        if others:
            context = self._targets.context
            context.counts["effect/marooned"] += 1
            text = f"{leader.name} with {follower.name}"
            context.trace.describe("net", "note", f"{text} is cut off from {', '.join(others)}")
            self.cut(between([[leader.name], others]), fault.alone, number, text)

    # -- slow links and unreliable networks

    def change_conditions(self, conditions: NetworkConditions, span: Micros, number: int) -> str:
        """Change the conditions of all links for `span`. If such faults overlap, the newest wins."""
        self._network.set_conditions(conditions)
        self._changes += 1
        self._targets.after(span, self._restore_conditions, self._changes, number)
        return f"delay {conditions.delay[0]}..{conditions.delay[1]} us, loss {conditions.loss:g}"

    def _restore_conditions(self, change: int, number: int) -> None:
        if change == self._changes:
            self._network.set_conditions(self._network.usual_conditions)
        self._targets.trace_end("net", number)

    def slow_down(self, origin: str, target: str, delay: Micros, span: Micros, number: int) -> str:
        """Delay all messages on one link."""
        ends = self._targets.name(origin), self._targets.name(target)
        if ends[0] == ends[1]:
            raise Skipped(f"{ends[0]} has no link to itself")
        link = self._network.link(*ends)
        link.extra_delay += delay

        def speed_up(link: LinkState, number: int) -> None:
            link.extra_delay -= delay
            self._targets.trace_end("net", number)

        self._targets.after(span, speed_up, link, number)
        return f"{link.name} by {delay / 1e3:g}ms"


class OperatorRequests:
    """Operator actions: campaigns, membership changes and leadership transfers. A stopped or paused node is skipped."""

    def __init__(self, targets: FaultTargets, hosts: HostFaults) -> None:
        self._targets = targets
        self._hosts = hosts
        self._context = targets.context
        self._perform_ready = targets.cluster.driver.perform_ready

    def campaign(self, node: str) -> str:
        """Make a node campaign now."""
        host = self._targets.host(node)
        process = _active_process(host)
        self._context.trace.event("campaign", host.id)
        process.core.campaign(self._clock(host))
        self._perform_ready(process)
        self._context.checks.elections.after_request(host.id, self._targets.timeline.now)
        return host.name

    def change(self, fault: MemberChange) -> str:
        """Ask the leader for a membership change.

        A change that could never be committed, because too many disks are lost, is skipped even if it is forced.
        """
        leader = self._targets.leader()
        process = _active_process(leader)
        hosts = [self._targets.hosts[name] for name in self._targets.names(fault.nodes)]
        before = process.view.membership
        wanted = changes_for(fault, [host.id for host in hosts if not host.wiped], before.membership)
        try:
            after = next_membership(before.membership, wanted)
        except ImpossibleChange as problem:
            raise Skipped(str(problem)) from problem
        if not self._hosts.has_disks_for(after):
            raise Skipped(f"too few of the disks of {membership_text(after)} are whole")
        self._context.trace.event("change", leader.id, fault.force, fault.blind)
        answer = process.core.propose_membership(
            wanted, self._clock(leader), expected=None if fault.blind else before.index, force=fault.force
        )
        assert not isinstance(answer, NotLeader), f"{leader.name} does not lead"
        if isinstance(answer, Proposed):
            self._context.checks.requested_changes.begun(answer.id, before.membership, wanted)
        text = answer.reason.value if isinstance(answer, ChangeRefused) else "begun"
        self._context.counts[f"event/change-{text.replace(' ', '-')}"] += 1
        self._perform_ready(process)
        return f"{leader.name} to {membership_text(after)}: {text}"

    def transfer(self, node: str) -> str:
        """Ask the leader to transfer leadership to `node`. If `node` is `leader`, the leader chooses the target."""
        leader = self._targets.leader()
        process = _active_process(leader)
        target = None if node == LEADER else self._targets.hosts[node].id
        self._context.trace.event("transfer", leader.id, target or 0)
        answer = process.core.transfer(target, self._clock(leader))
        text = "refused"
        if isinstance(answer, TransferBegun):
            text = "begun"
            leader.transfer_requested = True
        self._context.counts[f"event/transfer-{text}"] += 1
        self._perform_ready(process)
        return f"{leader.name} to {'any node' if target is None else node}: {text}"

    def _clock(self, host: Host) -> Micros:
        return host.clock.monotonic(self._targets.timeline.now)


def _active_process(host: Host) -> Process:
    if host.process is None or host.process.paused:
        raise Skipped(f"{host.name} does not run")
    return host.process


def _lane(fault: AnyFault, text: str) -> str:
    """Return the timeline lane that shows a fault: `net`, or the first affected node."""
    return "net" if isinstance(fault, faults.NetworkFault) else text.partition(" ")[0].partition(",")[0]
