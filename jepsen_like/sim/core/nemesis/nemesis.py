"""The nemesis of the core tier: begins each fault of a plan at its time."""

from collections import Counter

from jepsen_like.sim import faults
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nemesis.hosts import HostFaults
from jepsen_like.sim.core.nemesis.links import LinkFaults
from jepsen_like.sim.core.nemesis.operator import OperatorRequests
from jepsen_like.sim.core.nemesis.scene import Scene
from jepsen_like.sim.core.nodes.cluster import Cluster
from jepsen_like.sim.faults import AnyFault, Skipped, name
from jepsen_like.sim.nemesis.links import between, one_way, ring


class Nemesis:
    """Begins faults, and counts those that were carried out and those that were skipped."""

    def __init__(self, context: CoreContext, cluster: Cluster) -> None:
        self._context = context
        self._scene = Scene(context, cluster)
        self._hosts = HostFaults(self._scene)
        self._links = LinkFaults(self._scene, self._hosts)
        self._operator = OperatorRequests(self._scene, self._hosts)
        self.done: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.carried_out: list[AnyFault] = []

    def start(self) -> None:
        """Schedule all faults."""
        for number, fault in enumerate(self._context.plan.faults, 1):
            self._context.timeline.at(fault.at, self._begin, fault, number)

    def stop(self) -> None:
        """End no further fault: whatever is broken stays so until the recovery phase heals it."""
        self._scene.active = False
        self._links.closed.clear()

    def _begin(self, fault: AnyFault, number: int) -> None:
        kind, trace = name(fault), self._context.trace
        try:
            text = self._carry_out(fault, number)
        except Skipped as why:
            self.skipped[kind] += 1
            trace.note("skipped", kind)
            trace.describe("net", "note", f"{kind} is skipped: {why}")
            return
        self.done[kind] += 1
        self.carried_out.append(fault)
        trace.event("fault", kind, number)
        trace.describe(_lane(fault, text), "fault", f"{kind} {text}", flight=-number)

    def _carry_out(self, fault: AnyFault, number: int) -> str:
        """Returns a text that begins with the nodes concerned.

        Raises:
            Skipped: it cannot be carried out now, or not in this tier.
        """
        names = self._scene.names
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
                here, there = names(origins), names(targets)
                text = f"{','.join(here)} -> {','.join(there)}"
                return self._links.cut(one_way(here, there), span, number, text)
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
                return self._hosts.obstruct(fault, number)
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
            case (
                faults.DamageSnapshot()
                | faults.Stop()
                | faults.DiskFails()
                | faults.Failpoint()
                | faults.Readdress()
                | faults.NewCluster()
                | faults.AddGroup()
                | faults.RemoveGroup()
                | faults.ChangeClass()
                | faults.FailAlone()
                | faults.SlowCommands()
                | faults.Poison()
                | faults.CorrectClocks()
                | faults.StoreTrouble()
                | faults.LoseArchive()
                | faults.RestartArchiver()
                | faults.ArchiveOnce()
                | faults.CloneCluster()
                | faults.ChangeTable()
            ):
                raise Skipped("it needs whole nodes: run it on the node tier")


def _lane(fault: AnyFault, text: str) -> str:
    """The lane of the timeline that shows the fault."""
    return "net" if isinstance(fault, faults.NetworkFault) else text.partition(" ")[0].partition(",")[0]
