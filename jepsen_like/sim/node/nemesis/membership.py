"""What operators ask for while faults are under way: membership changes and leadership transfers.

`Nemesis` carries out such entries of a plan here.
"""

from jepsen_like.sim.faults import LEADER, MemberChange, Skipped, Transfer
from jepsen_like.sim.nemesis.membership_changes import changes_for
from jepsen_like.sim.node.hosts.observed import ObservedNode
from jepsen_like.sim.node.world import World
from raftlog.core.change import ImpossibleChange, step
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.ready import ChangeRefused, TransferBegun


class OperatorRequests:
    """Each method describes the request and its answer, and raises `Skipped` if there is no request to make."""

    def __init__(self, world: World) -> None:
        self._world = world

    def change(self, fault: MemberChange) -> str:
        """Request a membership change, unless the disks that are left could never commit anything after it."""
        world, (name, leader) = self._world, self._leader()
        status = leader.status()
        nodes = [host.id for host in world.targets(fault.nodes) if not host.lost_reason]
        wanted = changes_for(fault, nodes, status.membership, world.describe)
        try:
            after = step(status.membership, wanted)
        except ImpossibleChange as problem:
            raise Skipped(str(problem)) from problem
        if not world.atlas.keeps(world.halves([after])):
            raise Skipped("too few disks are whole for it")
        expected = None if fault.blind else status.membership_index
        # A non-member is not forced in as a voter: committing that may take the very vote that it cannot give yet.
        force = fault.force and set(after.voters) <= set(status.membership.ids)
        answer = leader.change(wanted, expected=expected, force=force)
        word = answer.reason.value if isinstance(answer, ChangeRefused) else "begun"
        world.trace.count(f"event/change-{word.replace(' ', '-')}")
        return f"{name} to {fault.how} {', '.join(fault.nodes)}: {word}"

    def transfer(self, fault: Transfer) -> str:
        """Request a leadership transfer."""
        group = self._world.any_group()
        name, leader = self._leader(group)
        target = None if fault.node == LEADER else self._world.host(fault.node)
        answer = leader.transfer_leadership(None if target is None else target.id, group)
        word = "begun" if isinstance(answer, TransferBegun) else "refused"
        self._world.trace.count(f"event/transfer-{word}")
        return f"{name} to {'anybody' if target is None else target.name}: {word}"

    def _leader(self, group: GroupId = META_GROUP) -> tuple[str, ObservedNode]:
        """The leader and its host's name."""
        host = self._world.leader(group)
        if host is None or host.node is None or self._world.loop.is_paused(host.name):
            raise Skipped("no node leads that could answer")
        return host.name, host.node
