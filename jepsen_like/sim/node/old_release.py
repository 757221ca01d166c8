"""Begins a run with the data of an old release, which then passes the level gate under the run's faults.

The founders first run at `Plan.old_level`, and serve the run's ordinary clients. So the ordinary checkers know the old
log, and which of its commands were acknowledged. The nodes then crash with different tails, and start upgraded.
"""

import asyncio

from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from raftlog.core.entry import EntryKind
from raftlog.core.ids import META_GROUP, Micros

_PATIENCE: Micros = 3_000_000
"""The max time to wait for commands in one step, because some workloads call rarely."""
_POLL: Micros = 500
"""The time between two looks at the nodes. A step of the gate takes about one sync."""
_MAX_CRASHES = 4


class OldRelease:
    """The founders' time on an old release, and their way through the level gate."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._founders = world.hosts[: world.founders]
        self._random = world.random_for("old release")

    async def upgrade(self) -> None:
        """Let the clients write, crash the founders with different tails, and start them with their next release."""
        world = self._world
        await world.wait_until(10 * _PATIENCE, lambda: world.leader() is not None)
        commands = self._random.randint(1, 20)
        await world.wait_until(_PATIENCE, lambda: self._committed_commands() >= commands)
        # The followers crash one by one and the leader last, each once the leader's log has grown. Some entries thus
        # reach a majority, some a minority, and some only the leader.
        leader = world.leader() or self._founders[0]
        followers = [host for host in self._founders if host is not leader]
        ends = set[int]()
        for host in (*self._random.sample(followers, len(followers)), leader):
            await self._wait_for_entry(leader)
            await asyncio.sleep(self._random.choice(world.plan.sync) * 2 * self._random.random() / 1e6)
            ends.add(_last_index(host))
            self._crash(host)
            host.old_level = 0
        if self._committed_commands():
            world.has_old_commands = True
            world.trace.count("event/old-commands")
        if len(ends) > 1 and max(ends) > len(world.committed_log()):
            world.trace.count("event/old-tails-differ")
        for host in self._founders:
            host.start()

    async def crash_at_steps(self, until: float) -> None:
        """Crash nodes at some steps of the gate, which are too short for the plan's faults to hit them often."""
        world, random = self._world, self._random
        steps = dict.fromkeys(self._founders, "")
        crashes = random.randint(0, _MAX_CRASHES)
        while crashes and world.loop.time() < until and {*steps.values()} != {"open"}:
            await asyncio.sleep(_POLL / 1e6)
            for host in self._founders:
                before, steps[host] = steps[host], _step_of(host)
                if crashes and steps[host] not in (before, "") and random.random() < 0.15:
                    crashes -= 1
                    world.effects.count(f"crash-at-gate-{steps[host]}")
                    for victim in random.choice(([host], [host], self._founders)):
                        if victim.is_running:
                            self._crash(victim)
                            world.call_later(random.choice((1_000, 300_000)), victim.start)

    def _committed_commands(self) -> int:
        return sum(entry.kind is EntryKind.COMMANDS for entry in self._world.committed_log())

    async def _wait_for_entry(self, leader: Host) -> None:
        last = _last_index(leader)
        await self._world.wait_until(
            self._world.plan.settings.election_timeout, lambda: _last_index(leader) != last, every=_POLL
        )

    def _crash(self, host: Host) -> None:
        self._world.trace.note(host.name, "crash", "crashes during the upgrade from an old release")
        self._random.choice((host.kill, host.lose_power))()


def _last_index(host: Host) -> int:
    return 0 if (core := host.core_of(META_GROUP)) is None else core.state.log.last.index


def _step_of(host: Host) -> str:
    """Return how far a host's node has come through the gate, or "" if the node knows no leader."""
    if host.node is None or (core := host.core_of(META_GROUP)) is None or core.status().leader is None:
        return ""
    if not host.node.replica(META_GROUP).state.level_gate.is_closed:
        return "open"
    if core.state.has_old_level:
        return "tail"
    return "snapshot" if host.node.is_taking_snapshot else "rise"
