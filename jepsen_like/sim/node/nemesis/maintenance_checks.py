"""Judges a trusting operator's stops (O1), and what self-healing does to the members (O3), with full knowledge.

The rules read the nodes' cores and the committed logs, so that they do not share the bugs of the signals.

O1 excuses a replica that fails after the question was asked. Readiness concerns one node, so for that script O1 also
excuses every node that has its disk, until 15 s after any other fault.
"""

from collections import deque

from jepsen_like.faults import AddGroup, Drain, Maintenance, NewCluster, ends
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.node.hosts.host import Host, describe_hosts
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import GroupId, Index, Micros, NodeId

_SAMPLE: Micros = 50_000
_HISTORY: Micros = 15_000_000
_LAG_TIMEOUTS = 4
"""A replica has caught up if it has what its leader had applied this many election timeouts, and a second, ago."""


class MaintenanceChecks:
    """Samples which replicas run and have caught up."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._lag = _LAG_TIMEOUTS * world.plan.settings.election_timeout + 1_000_000
        self._progress: deque[tuple[Micros, dict[GroupId, Index]]] = deque()
        """What the leaders had applied at each time, back to `_lag` ago."""
        self._sound_at: dict[tuple[GroupId, NodeId], Micros] = {}
        """When each replica was last seen to run and to have caught up."""
        self._members: set[NodeId] = set()
        """The nodes that have ever been members."""
        self.absent: set[NodeId] = set()
        """Members whose disks were away for a while, so that other nodes had reason to ask for their places."""

    def watch(self) -> None:
        """Sample the replicas and check the members from now on."""
        self._world.call_later(_SAMPLE, self.watch)
        self._sample()
        if problem := self._membership_problem():
            self._world.fail_run(Violation("O3", f"{problem}: {members_text(self._world.first.membership)}"))

    def check_stop(
        self, stopped: Host, signal: str, *, since: Micros, sees_other_faults: bool = True
    ) -> None:
        """Check that no group owes its majority of sound replicas to a host that the operator is about to stop.

        Args:
            stopped: the host.
            signal: what the operator trusts, for the message.
            since: when the operator asked. A replica that has failed since then is not the signal's fault.
            sees_other_faults: whether the signal must notice what the plan's faults have done to other nodes.

        Raises:
            Violation: the stop costs a group its majority.
        """
        world = self._world
        self._sample()
        is_excused = not sees_other_faults and self._had_other_faults()
        for group in world.live_groups:
            sound = {
                host.id
                for host in world.hosts
                if is_excused or self._sound_at.get((group.id, host.id), -1) >= since - _SAMPLE
            }
            # A membership is in force from the moment it is appended.
            core = (leader := world.leader(group.id)) and leader.core_of(group.id)
            membership = core.state.membership if core else group.membership
            for voters in filter(None, (membership.voters, membership.outgoing)):
                before = sound.intersection(voters)
                if 2 * len(before) > len(voters) >= 2 * len(before - {stopped.id}):
                    raise Violation(
                        "O1",
                        f"the operator stops {stopped.name} (node {stopped.id}) because {signal}, but of the voters "
                        f"{voters} only {sorted(before)} run and have caught up: "
                        f"{describe_hosts(world.hosts, group.id)}",
                    )

    def _sample(self) -> None:
        world, now = self._world, self._world.loop.micros
        applied = {
            group.id: core.state.applied
            for group in world.live_groups
            if (leader := world.leader(group.id)) and (core := leader.core_of(group.id))
        }
        self._progress.append((now, applied))
        while len(self._progress) > 1 and self._progress[1][0] <= now - self._lag:
            self._progress.popleft()
        sampled_at, needed = self._progress[0]
        for group in world.live_groups:
            index = needed.get(group.id, 0) if sampled_at <= now - self._lag else 0
            for host in world.hosts:
                if (core := host.core_of(group.id)) is not None and core.state.log.last.index >= index:
                    self._sound_at[group.id, host.id] = now

    def _had_other_faults(self) -> bool:
        """Return whether a fault of the plan may still affect some node."""
        now = self._world.loop.micros
        return any(
            fault.at <= now <= ends(fault) + _HISTORY
            for fault in self._world.plan.faults
            if not isinstance(fault, Maintenance | AddGroup | Drain | NewCluster)
        )

    def _membership_problem(self) -> str:
        world, membership = self._world, self._world.first.membership
        self._members.update(membership.ids)
        replaced = {member.replaces for member in membership.members} - self.absent
        for host in world.hosts:
            if host.id in self._members and (host.id not in membership.ids or host.id in replaced):
                return f"{host.name} (node {host.id}) has its disk, and loses its place"
        return "the cluster has shrunk" if len(membership.voters) < world.founders else ""
