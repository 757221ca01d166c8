"""Placed and sharded state machines in a `SimulatedCluster`."""

from collections import Counter

from msgspec.structs import replace

from raftlog.admin.members import Members
from raftlog.admin.placement_status import PlacementStatus
from raftlog.core.group_list import GroupList
from raftlog.core.membership_change import AddLearner
from raftlog.core.placement import PlacementChange
from raftlog.core.split import Split, running_split
from raftlog.machine.call_errors import CallError
from raftlog.machine.result import Kind
from raftlog.machine.routing.naming import spec_of_class
from raftlog.shards.extension import Shards
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    additions,
    as_member,
    current_leader,
    leader_of,
    submit,
    value,
)
from tests.support.polling import until
from tests.support.tally import Tally


async def add_placed(world: SimulatedCluster, name: str, machine: type, *, shards=0, replicas=3) -> list[int]:
    """Add a placed state machine, wait until its groups have leaders, and return the groups."""
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    first = await _at_leader(
        world,
        lambda node: node.extension(Shards).placer.add(
            name, spec_of_class(machine), machine, shards=shards, replicas=replicas
        ),
    )
    groups = list(range(first, first + (shards or 1)))
    await until(lambda: all(group_leader(world, group) for group in groups), interval=0.1)
    return groups


async def add_attached(
    world: SimulatedCluster, name: str, machine: type, count: int, *, replicas=0
) -> list[int]:
    """Attach groups to a state machine until it has `count`, wait until they have leaders, and return them all."""
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    await _at_leader(
        world,
        lambda node: node.extension(Shards).placer.attach(
            name, spec_of_class(machine), machine, count, replicas=replicas
        ),
    )
    groups = [group.id for group in group_list(world).attached_to(name)]
    await until(lambda: all(group_leader(world, group) for group in groups), interval=0.1)
    return groups


async def change_placement(world: SimulatedCluster, **fields) -> PlacementStatus:
    """Make a `PlacementChange`, such as `drain=(host.id,)`."""
    return await _at_leader(
        world, lambda node: node.extension(Shards).placer.change(PlacementChange(**fields))
    )


async def wait_until_balanced(world: SimulatedCluster, timeout: float = 120.0) -> PlacementStatus:
    """Wait until a new round of the placer finds no move running or planned."""

    def status() -> PlacementStatus | None:
        return (leader := current_leader(world)) and leader.node.extension(Shards).placer.status

    def balanced() -> PlacementStatus | None:
        now = status()
        if now is None or now is earlier or now.outdated or now.moving or now.planned:
            return None
        up = {node.id for node in now.nodes if node.health == "up"}
        members = leader_of(world).node.member_ids(0)
        running = {host.id for host in world.hosts if host.node and host.id in members}
        return now if up == running and now.list_changes == group_list(world).changes else None

    earlier = status()
    return await until(balanced, timeout, what="no move is running or planned", interval=0.1)


async def join(world: SimulatedCluster, host: Host) -> None:
    """Start one of the `non_members`, and make it a voter."""
    await host.bootstrap(world.membership)
    await host.start()
    members = members_of(world)
    await members.change([AddLearner(replace(as_member(host), promote_when_ready=True))], all_groups=False)
    await members.until_voter(host.id, patience=60)


def members_of(world: SimulatedCluster) -> Members:
    return Members(world.operator(), [as_member(host).client_address for host in world.hosts])


def group_list(world: SimulatedCluster) -> GroupList:
    """Return the newest group list of any running node."""
    return max(
        (host.node.machines.listed for host in world.hosts if host.node), key=lambda listed: listed.changes
    )


def hosts_of(world: SimulatedCluster, group: int) -> list[Host]:
    """Return the hosts that run a replica of the group."""
    return [host for host in world.hosts if host.node and group in host.node.groups()]


def group_leader(world: SimulatedCluster, group: int) -> Host | None:
    leaders = [host for host in hosts_of(world, group) if host.node.replica(group).raft.leads]
    return max(leaders, key=lambda host: host.node.term(group), default=None)


def replica_counts(world: SimulatedCluster) -> Counter[int]:
    """Return the number of placed replicas by node id."""
    return Counter(
        holder.node for placement in group_list(world).placements.values() for holder in placement.holders
    )


async def _at_leader(world: SimulatedCluster, request):
    async def attempt():
        try:
            return (leader := current_leader(world)) and await request(leader.node)
        except CallError:
            return None

    return await until(attempt, 60, what="the leader accepts the request", interval=0.1)


async def begin_split(world: SimulatedCluster, name: str, shards: int, **options) -> Split:
    await until(
        lambda: (
            (host := current_leader(world)) and host.node.status().membership.versions.level == world.level
        )
    )
    return await _at_leader(world, lambda node: node.extension(Shards).splits.begin(name, shards, **options))


async def cancel_split(world: SimulatedCluster, name: str) -> None:
    async def cancel(node):
        await node.extension(Shards).splits.cancel(name)
        return True

    await _at_leader(world, cancel)


async def split_machine(world: SimulatedCluster, name: str, shards: int, **options) -> list[int]:
    """Split a state machine, wait until the split has finished, and return the new groups."""
    first = (await begin_split(world, name, shards, **options)).first_child
    await until(
        lambda: not running_split(group_list(world).splits, name), 300, what="the split ends", interval=0.1
    )
    assert name not in dict(group_list(world).cancelled_splits), group_list(world).cancelled_splits
    return list(range(first, first + shards))


async def add_tallies(world, count, replicas=3):
    """Add placed state machines, and count each of them up to 60, which takes a snapshot under `SMALL`."""
    groups = [(await add_placed(world, f"t{number}", Tally, replicas=replicas))[0] for number in range(count)]
    for group in groups:
        for _ in range(60):
            await increment(world, group)
    return groups


async def increment(world, group):
    async def attempt():
        if (leader := group_leader(world, group)) is None:
            return None
        [result] = await submit(leader.node, additions(), group).wait()
        return result.kind is not Kind.FAILED and value(result)

    return await until(attempt)


async def start_move(world, group, *targets):
    """Drain all other nodes, and wait until the targets have replicas."""
    others = tuple(host.id for host in world.hosts if host not in targets)
    await change_placement(world, drain=others, undrain=tuple(host.id for host in targets))
    await until(lambda: set(targets) <= set(hosts_of(world, group)), interval=0.002)


async def move(world, group, *targets):
    await start_move(world, group, *targets)
    await until(lambda: set(targets) == set(hosts_of(world, group)), interval=0.1)


SECOND = 1_000_000


async def wait_for_summary(world, text, timeout=30):
    def status():
        found = leader_of(world).node.extension(Shards).placer.status
        return found if found and text in found.summary() else None

    return await until(status, timeout, what=f"{text!r} in the placement's summary", interval=0.2)


def nodes_of(world, group):
    placement = group_list(world).placement_of(group)
    return set() if placement.is_moving else {host for host in world.hosts if host.id in placement.nodes}


def block_replicas(host):
    """Let a node report as usual, while its new replicas hear from no leader."""
    open_group = host.node.open_group

    def open_deaf(group, machine):
        open_group(group, machine)
        host.node.replica(group).receive = lambda message: False

    host.node.open_group = open_deaf
