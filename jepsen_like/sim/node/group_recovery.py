"""What the recovery phase of a node-tier run asks of a cluster that has, or had, further groups."""

from collections.abc import Callable, Iterator, Sequence

from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.nemesis.quorums import rank
from jepsen_like.sim.node.disks.images import examine_platter, snapshots_on
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host, describe_hosts
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import META_GROUP, Micros
from raftlog.core.leadership.transfer import FIT_TIMEOUTS
from raftlog.core.membership import Membership
from raftlog.storage.events.format import group_in

_LOOK_EVERY: Micros = 250_000


async def check_groups_follow(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """Each member runs the listed groups and no other, and each group has the members of the cluster (G3)."""
    await _expect(world, "G3", timeout, lambda: _not_following(world, members))
    for group in world.live_groups:
        if group.listed is not None and group.membership.voters != group.listed.membership.voters:
            world.trace.count("event/group-members-followed")


async def check_placement(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """Each group is led by the voter that is preferred for it, if that is healthy (G4)."""
    timeout += FIT_TIMEOUTS * world.plan.settings.election_timeout
    await _expect(world, "G4", timeout, lambda: _misplaced(world, members))


async def check_ended_groups(world: World, members: Sequence[Host], timeout: Micros) -> None:
    """No member has a file of a group that has ended, or keeps a segment for one (G5)."""
    await _expect(
        world, "G5", timeout, lambda: (each for host in members for each in _leftovers(world, host))
    )


async def _expect(world: World, oracle: str, timeout: Micros, problems: Callable[[], Iterator[str]]) -> None:
    if not await world.within(timeout, lambda: not any(problems()), every=_LOOK_EVERY):
        raise Violation(oracle, f"after {timeout / 1e6} s without faults: {next(problems())}")


def _not_following(world: World, members: Sequence[Host]) -> Iterator[str]:
    live = tuple(group.id for group in world.live_groups)
    leader = world.leader()
    if leader is None or leader.node is None:
        yield f"the cluster has no leader: {describe_hosts(members, META_GROUP)}"
    elif leader.node.applier.applied.index < leader.node.core.status().last:
        yield f"the list of groups may still change: {describe_hosts(members, META_GROUP)}"
    for host in members:
        if host.node is None or host.node.groups() != live:
            runs = "nothing" if host.node is None else f"{host.node.groups()} {host.node.impairments}"
            yield f"{host.name} runs {runs}; listed are {live}"
        elif host.node.group_requests:
            yield f"{host.name} has not answered a request that may change the list of groups"
    for group in world.live_groups[1:]:
        if not _follows(group.membership, world.first.membership, members):
            yield (
                f"group {group.id} has {members_text(group.membership)}, the cluster"
                f" {members_text(world.first.membership)}: {describe_hosts(world.hosts, group.id)}"
            )


def _follows(own: Membership, cluster: Membership, healthy: Sequence[Host]) -> bool:
    """A learner that waits for its promotion comes later. While a member is down, a change may have to wait for it."""
    wanted = {each.id: each for each in cluster.members if not each.promote_when_ready}
    here = {host.id for host in healthy}
    if own.joint or not here & wanted.keys() <= {*own.ids}:
        return False
    if not here >= wanted.keys():
        return True
    others = {each.id: each for each in own.members if each.id in wanted or each.id not in cluster.ids}
    return own.voters == cluster.voters and others == wanted


def _misplaced(world: World, members: Sequence[Host]) -> Iterator[str]:
    for group in world.live_groups:
        preferred = next((host for host in members if _is_preferred(world, group, host)), None)
        if preferred is not None and world.leader(group.id) is not preferred:
            yield f"{preferred.name} should lead: {describe_hosts(members, group.id)}"


def _is_preferred(world: World, group: SimGroup, host: Host) -> bool:
    """A group whose voters are not yet those of the cluster is led by one that stays."""
    is_settled = group.membership.voters == world.first.membership.voters
    return is_settled and rank(group.membership, host.id, world.slot(group.id))[1]


def _leftovers(world: World, host: Host) -> Iterator[str]:
    platter, has_ended = host.drive.disk.platter, world.listed.has_ended
    snapshots = snapshots_on(platter)
    for each in snapshots:
        if has_ended(each.manifest.group):
            yield f"{host.name} keeps {each.manifest.name} of group {each.manifest.group}"
    parts = {name for each in snapshots for name in each.manifest.part_names}
    is_settled = not (host.integrity.damaged or (host.node is not None and host.node.takes_snapshot))
    for name in sorted(platter.names):
        if (group := group_in(name)) is not None and has_ended(group):
            yield f"{host.name} keeps {name} of group {group}"
        if name.endswith(".part") and name not in parts and is_settled:
            yield f"{host.name} keeps {name}, which belongs to no snapshot"
    if host.node is not None and (scratch := host.node.scratch) is not None:
        for group in filter(has_ended, world.groups):
            if (scratch / f"group-{group}").exists():
                yield f"{host.name} keeps the folder of group {group}"
    if not host.integrity.damaged:
        found = examine_platter(platter)
        needed = max(frozenset.intersection(*(log.beginnings for log in found.groups.values())), default=0)
        if needed > found.first + 1:  # one that has just been closed stays until the next compaction
            yield f"{host.name} keeps segment {found.first}; its groups need those from {needed} on"
