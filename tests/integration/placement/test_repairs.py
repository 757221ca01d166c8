"""Replicas that do not run are repaired, and moves that make no progress block nothing."""

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from raftlog import command
from raftlog.admin.members import ChangeUnknown
from raftlog.admin.members.placement import wait_for_placement
from raftlog.core.membership_change import Describe
from raftlog.core.state.fence_transitions import fence_state
from raftlog.shards.extension import Shards
from raftlog.util.failpoints import Failpoints
from tests.support.cluster import additions, as_member, cluster_test, leader_of, submit
from tests.support.placement import (
    SECOND,
    add_placed,
    block_replicas,
    change_placement,
    group_leader,
    group_list,
    hosts_of,
    increment,
    members_of,
    move,
    nodes_of,
    wait_for_summary,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally

OUTSIDE = {"offset": 0}


class Offset(Tally):
    """A state machine whose results depend on something outside the log."""

    name = Tally.name

    @command
    def add(self, name: str, amount: int) -> int:
        return amount + OUTSIDE["offset"]


async def restart_with(world, host, load):
    await host.stop()
    usual, world.load_machine = world.load_machine, load
    await host.start()
    world.load_machine = usual


async def lose_class(world, host, group):
    await restart_with(world, host, lambda listed: int("no such module"))


async def stop_applier(world, host, group):
    host.node.replica(group).apply_queue._failpoints = Failpoints("applying.before_entry=error")
    await increment(world, group)


async def fence_for_good(world, host, group):
    replica = host.node.replica(group)
    replica.state.fetcher.begin = lambda fetch: None
    fence_state(replica.raft.state, replica.applied, replica.applied)


async def halt_replay(world, host, group):
    await increment(world, group)
    await asyncio.sleep(2)
    await host.crash()
    with patch.dict(OUTSIDE, offset=1):
        await host.start()
        await until(lambda: host.node.has_halted_replica)


async def fill_disk(world, host, group):
    host.disk.capacity = 0
    while not host.node.wal.full:
        await submit(group_leader(world, group).node, additions(name="x" * 8_000), group).wait()


async def cut_off_from_group(world, host, group):
    world.network.isolate(host.name, [other.name for other in hosts_of(world, group) if other is not host])


@pytest.mark.medium
@pytest.mark.parametrize(
    "fault, reason",
    [
        (lose_class, "cannot run the state machine"),
        (stop_applier, "has stopped applying entries"),
        (fence_for_good, "is fenced"),
        (halt_replay, "has stopped applying entries"),
        (fill_disk, "has a full disk"),
        (cut_off_from_group, "knows no leader"),
    ],
)
@cluster_test(nodes=5)
async def test_a_replica_that_does_not_run_is_missing_and_then_repaired(world, fault, reason):
    [group] = await add_placed(world, "t", Offset)
    await move(world, group, *[host for host in world.hosts if host is not leader_of(world)][:3])
    await change_placement(world, undrain=tuple(host.id for host in world.hosts), repair_after=15 * SECOND)
    broken = next(host for host in hosts_of(world, group) if host is not group_leader(world, group))
    await fault(world, broken, group)
    status = await wait_for_summary(
        world, f"{broken.name} {reason} (t): unless that ends, the repair begins in"
    )
    assert [(short.available, short.reasons) for short in status.short] == [(2, (f"{broken.name} {reason}",))]
    with pytest.raises(ChangeUnknown, match=reason):
        await wait_for_placement(members_of(world), patience=2)
    assert broken in nodes_of(world, group)
    await wait_for_placement(members_of(world), patience=40)
    assert len(nodes_of(world, group) - {broken}) == 3


@cluster_test()
async def test_a_faulty_replica_stays_if_no_node_can_take_it(world):
    [group] = await add_placed(world, "t", Tally)
    await change_placement(world, repair_after=SECOND)
    await lose_class(world, next(host for host in world.hosts if host is not leader_of(world)), group)
    await wait_for_summary(world, "the repair is not possible, because every node has a replica already")
    assert len(nodes_of(world, group)) == 3


@pytest.mark.medium
@cluster_test(nodes=5)
async def test_a_stalled_repair_is_reported_given_up_and_tried_elsewhere(world):
    [group] = await add_placed(world, "t", Tally)
    await change_placement(world, repair_after=4 * SECOND)
    deaf, spare = (host for host in world.hosts if host not in hosts_of(world, group))
    block_replicas(deaf)
    await next(host for host in hosts_of(world, group) if host is not leader_of(world)).crash()
    status = await wait_for_summary(world, f"{deaf.name} knows no leader; it is given up in")
    assert [(move.target, move.stalled_seconds >= 5) for move in status.moving] == [(deaf.name, True)]
    await until(lambda: spare in nodes_of(world, group), 10, interval=0.2)
    assert sum(f"gave up the move of t to {deaf.name} after 10 s" in line for line in world.log) == 1


@pytest.mark.medium
@cluster_test(nodes=4)
async def test_a_stalled_balancing_move_is_undone_and_retried_after_a_backoff(world):
    target = world.hosts[3]
    await add_placed(world, "t", Tally, shards=2, replicas=2)
    await change_placement(world, drain=(target.id,), repair_after=4 * SECOND)
    await wait_until_balanced(world)
    block_replicas(target)
    await change_placement(world, undrain=(target.id,))
    await wait_for_summary(world, f"a move to {target.name} was given up; the next may start in")
    await until(lambda: target.node.groups() == (0,), 5, interval=0.2)
    del target.node.open_group
    await wait_for_placement(members_of(world), patience=20)
    assert len(target.node.groups()) == 2


@pytest.mark.medium
@cluster_test(nodes=4)
async def test_a_leader_gives_its_vote_to_no_node_that_the_other_voters_cannot_reach(world):
    """With a second voter dead, the group would have two running voters, and no leader."""
    [group] = await add_placed(world, "t", Tally)
    await change_placement(world, paused=True)
    leader = group_leader(world, group)
    others = [host for host in hosts_of(world, group) if host is not leader]
    [target] = set(world.hosts) - set(hosts_of(world, group))
    world.network.isolate(target.name, [host.name for host in others])
    await asyncio.sleep(15)
    leader.node.followers[group]._successor = lambda: None  # as if the leaving node had won an election
    placer, listed = leader_of(world).node.extension(Shards).placer, group_list(world)
    wanted = [host.id for host in (*others, target)]
    await placer._commit(
        listed, listed.policy, {group: listed.placement_of(group).moved_to(wanted, listed.changes + 1)}
    )
    await asyncio.sleep(4)
    assert target.node.applied(group) > 0
    assert target.id not in leader.node.status(group).membership.voters
    await others[0].crash()
    await asyncio.sleep(5)
    assert await increment(world, group) == 1


@pytest.mark.medium
@cluster_test()
async def test_the_status_counts_the_nodes_that_really_lead(world):
    groups = await add_placed(world, "t", Tally, shards=6)
    await change_placement(world, paused=True)  # the preferred leaders stay as they are
    first = leader_of(world)
    change = Describe(replace(as_member(first), priority=1))
    await first.node.request(0, lambda raft, now: raft.propose_membership([change], now))
    await until(lambda: all(group_leader(world, group) is first for group in groups), 30, interval=0.2)
    await asyncio.sleep(3)
    assert {
        node.id: node.leaders for node in first.node.extension(Shards).placer.status.nodes if node.leaders
    } == {first.id: 6}
