"""Ends the faults of a node-tier run: repairs all hosts, or just a quorum, and leaves the others broken for good.

The recovery phase begins with it.
"""

from collections.abc import Sequence
from random import Random

from jepsen_like.sim.nemesis.quorums import halves, smallest_quorum
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.testing.network import NetworkConditions


async def repair(world: World) -> list[Host]:
    """End all faults, and return the hosts that are whole again."""
    await _examine_damaged(world)
    repaired = _repair(world, world.draw("peace"))
    _finish_upgrade(world, repaired, world.draw("classes"))
    names = [host.name for host in repaired]
    world.trace.note("net", "heal", f"the faults are over; whole again: {', '.join(names)}")
    return repaired


async def _examine_damaged(world: World) -> None:
    """Start the hosts that were damaged last: some may refuse to run, and cannot be repaired."""
    waiting = [
        host for host in world.hosts if host.integrity.damaged and not host.lost_reason and host.node is None
    ]
    for host in waiting:
        host.start()
    await world.within(
        MAX_VOTE_SPAN, lambda: all(host.lost_reason or host.node is not None for host in waiting)
    )


def _repair(world: World, random: Random) -> list[Host]:
    """Repair all hosts that can be, or a smallest quorum; abandon the others. Returns the repaired ones."""
    healed = [
        host
        for host in world.hosts
        if not host.lost_reason and (host.node is not None or not host.integrity.damaged)
    ]
    if (
        random.random() < 0.5 and not world.diverged
    ):  # a node with a wrong state needs all the others to notice
        # Nodes that have lost entries do not count: they give no vote until they have them again.
        whole = [host.id for host in healed if not host.integrity.damaged]
        enough = smallest_quorum(halves(world.possible_memberships()), whole, random)
        healed = [host for host in healed if host.id in enough]
    for host in world.hosts:
        if host not in healed and not host.lost_reason:
            _abandon(world, host, healed, random)
    world.network.weather = NetworkConditions(delay=world.plan.weather.delay)
    _upgrade(healed, world.needed_release)
    for host in healed:
        if host.node is not None and host.node.impairments:
            # After a failed read a node applies nothing until it is restarted, as its event log tells operators.
            world.trace.count("event/impaired")
            world.trace.note(host.name, "note", f"is started anew: {host.node.impairments[0]}")
            host.kill()
        host.start()
    return healed


def _upgrade(hosts: Sequence[Host], needed: int) -> None:
    """Install the release that the group needs: nodes of an earlier one take no further entries."""
    for host in hosts:
        if host.release < needed:
            host.release = needed
            host.kill()


def _finish_upgrade(world: World, healed: Sequence[Host], random: Random) -> None:
    """Restart nodes until all run one class of each state machine, which some of them run already."""
    code = world.machines.allowed(random.choice(sorted({host.code for host in healed})))
    for host in healed:
        others = (each for each in world.live_groups if each.id in host.codes)
        if host.code != code or any(host.codes[each.id] != each.machines.allowed(code) for each in others):
            host.code = code
            host.kill()
            host.start()


def _abandon(world: World, host: Host, healed: Sequence[Host], random: Random) -> None:
    """Leave a host broken for good, in one of several ways."""
    how = random.choice(("down", "cut off", "hung", "paused", "stalled"))
    world.trace.note(host.name, "fault", f"is left for dead: {how}")
    host.abandoned = True
    match how:
        case "down":
            host.lose_power()
        case "cut off":
            world.network.partition([host.name], [other.name for other in healed])
        case "hung":
            world.network.hang(host.name)
        case "paused":
            world.network.hang(host.name)
            world.loop.pause(host.name)
        case _:
            host.drive.stalls.add(-1)
            host.drive.apply_faults()
