"""Moves that meet a second fault, or that bring a group back to a node."""

import asyncio

from msgspec.structs import replace

from raftlog import command
from raftlog.core.placement import PlacementChange
from raftlog.machine.code.sources import code_of, sources_of
from raftlog.machine.result import Kind, refusal
from raftlog.machine.routing.naming import spec_of_class
from raftlog.shards.extension import Shards
from tests.support.cluster import SMALL, additions, cluster_test, current_leader, leader_of, submit
from tests.support.placement import (
    add_placed,
    add_tallies,
    change_placement,
    group_leader,
    group_list,
    hosts_of,
    increment,
    move,
    replica_counts,
    start_move,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally


@cluster_test()
async def test_a_leader_accepts_forwards_from_a_replica_that_has_returned(world):
    [group] = await add_placed(world, "t", Tally, replicas=2)
    leader = group_leader(world, group)
    [follower] = set(hosts_of(world, group)) - {leader}
    [spare] = set(world.hosts) - {leader, follower}
    for host in (follower, spare, follower):
        await move(world, group, leader, host)
        [result] = await submit(host.node, additions(), group).wait()
        assert result.kind is Kind.OK


@cluster_test(nodes=4)
async def test_the_replicas_on_a_hanging_disk_are_repaired(world):
    groups = await add_placed(world, "t", Tally, shards=2)
    broken = next(host for group in groups if (host := group_leader(world, group)) is not leader_of(world))
    broken.disk.hold("sync")
    try:
        await change_placement(world, repair_after=4_000_000)
        await until(lambda: not replica_counts(world)[broken.id], interval=0.2)
    finally:
        broken.disk.release("sync")


@cluster_test(nodes=4)
async def test_the_replicas_of_the_idle_leader_of_group_0_are_repaired_if_its_disk_hangs(world):
    groups = await add_placed(world, "t", Tally, shards=2)
    await change_placement(world, repair_after=4_000_000)
    await asyncio.sleep(5)
    broken = leader_of(world)
    group = next(group for group in groups if broken in hosts_of(world, group))
    broken.disk.hold("sync")
    try:
        submit(group_leader(world, group).node, additions(), group)
        await until(lambda: current_leader(world) not in (None, broken), interval=0.2)
        await until(lambda: not replica_counts(world)[broken.id], interval=0.2)
    finally:
        broken.disk.release("sync")


@cluster_test()
async def test_an_operator_request_keeps_the_reports_of_the_first_round(world):
    await add_placed(world, "t", Tally, replicas=2)
    placer = leader_of(world).node.extension(Shards).placer
    placer._status = None  # as while a new leader's first round reads the group list
    collecting = asyncio.create_task(placer._collect_reports())
    await asyncio.sleep(0)
    cluster = placer.cluster_state(group_list(world))
    await collecting
    assert all(cluster.is_up(host.id) for host in world.hosts)


@cluster_test()
async def test_concurrent_operator_requests_wait_for_a_late_report(world, monkeypatch):
    await add_placed(world, "t", Tally, replicas=2)
    asked, late = (host.node for host in world.hosts if host is not leader_of(world))
    with monkeypatch.context() as patch:
        patch.setattr(late, "send", lambda frame, peer: None)
        requests = asyncio.gather(
            *(asked.extension(Shards).placer.change(PlacementChange(dry_run=True)) for _ in range(10))
        )
        await asyncio.sleep(asked.replica(0).raft.state.settings.election_timeout / 1e6)
    assert {node.health for status in await requests for node in status.nodes} == {"up"}


@cluster_test()
async def test_new_shards_are_spread_although_a_concurrent_request_collects_reports(world, monkeypatch):
    await add_placed(world, "t", Tally)
    placer = next(host for host in world.hosts if host is not leader_of(world)).node.extension(Shards).placer
    initial_memberships, collecting = placer._machines.initial_memberships, []

    async def meet_second_request(machines):
        memberships = await initial_memberships(machines)
        collecting.append(asyncio.create_task(placer._collect_reports()))
        await asyncio.sleep(0)
        return memberships

    monkeypatch.setattr(placer._machines, "initial_memberships", meet_second_request)
    await change_placement(world, paused=True)
    await placer.add("u", spec_of_class(Tally), Tally, shards=3, replicas=1)
    await asyncio.gather(*collecting)
    await until(lambda: group_list(world).groups_of("u"))
    assert len({group.placement.wanted for group in group_list(world).groups_of("u")}) == 3


@cluster_test()
async def test_no_replica_is_balanced_onto_a_node_that_has_begun_to_miss_polls(world):
    target = next(host for host in world.hosts if host is not leader_of(world))
    await add_placed(world, "t", Tally, shards=3, replicas=1)
    await change_placement(world, drain=(target.id,))
    await until(lambda: not replica_counts(world)[target.id], interval=0.2)
    await change_placement(world, undrain=(target.id,), paused=True)
    await asyncio.sleep(6)
    timeout = target.node.replica(0).raft.state.settings.election_timeout
    target.disk.hold("sync")
    try:
        await submit(leader_of(world).node, additions()).wait()
        await until(lambda: leader_of(world).node.extension(Shards).placer._silence[target.id] > timeout)
        await change_placement(world, paused=False)
        await asyncio.sleep(3)
        assert not any(target.id in placement.wanted for placement in group_list(world).placements.values())
    finally:
        target.disk.release("sync")
    await until(lambda: replica_counts(world)[target.id], interval=0.2)


@cluster_test()
async def test_an_idle_group_moves_although_the_last_write_of_its_new_replica_was_slow(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    target = next(host for host in world.hosts if host not in (leader_of(world), *hosts_of(world, group)))
    await start_move(world, group, target)
    state = target.node.replica(group).raft.state
    while not state.applied:
        target.disk.hold("sync")
        await asyncio.sleep(2 * state.settings.election_timeout / 1e6)
        target.disk.release("sync")
    assert state.disk.lagging
    await until(lambda: hosts_of(world, group) == [target], interval=0.1)


@cluster_test(nodes=2)
async def test_the_only_replica_stays_until_the_new_replica_can_apply_the_log(world, monkeypatch):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    await increment(world, group)
    [target] = set(world.hosts) - set(hosts_of(world, group))

    class OutOfMemory(Tally):
        name = Tally.name

        @command
        def add(self, name: str, amount: int) -> int:
            raise MemoryError

    monkeypatch.setattr(sources_of(OutOfMemory), "code", code_of(Tally))  # the same code, on a small host
    target.node.machines._load = lambda listed: OutOfMemory
    await start_move(world, group, target)
    await asyncio.sleep(3)
    assert any("applying stopped" in line for line in world.log)
    assert await increment(world, group) == 2


@cluster_test()
async def test_a_move_that_was_cancelled_too_late_goes_on_when_its_origin_dies(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    placer, origin, target = sorted(world.hosts, key=lambda host: host is not leader_of(world))
    await move(world, group, origin)
    await start_move(world, group, target)
    world.network.partition([placer.name], [target.name])
    await until(lambda: group_leader(world, group) is target)
    await change_placement(world, drain=(target.id,), undrain=(placer.id,), repair_after=4_000_000)
    await until(lambda: group_list(world).placement_of(group).wanted == (origin.id,))
    await origin.crash()
    world.network.heal()
    await until(lambda: hosts_of(world, group) == [placer], interval=0.2)
    assert await increment(world, group) == 1


@cluster_test(nodes=2)
async def test_a_leader_waits_before_it_repeats_a_rejected_confirmation(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    [target] = set(world.hosts) - set(hosts_of(world, group))
    await start_move(world, group, target)
    replica, times = target.node.replica(group), []

    def reject(level, done):
        times.append(world.clock.monotonic())
        done(refusal(Kind.FAILED, "the state machine is blocked"))
        replica.context.schedule_full_run()  # as on a node with a full disk
        if len(times) == 2:
            del replica.reads.read

    replica.reads.read = reject
    await until(lambda: hosts_of(world, group) == [target], interval=0.1)
    assert times[1] - times[0] >= world.settings.heartbeat


@cluster_test()
async def test_a_withdrawn_removal_is_a_move_until_the_voter_is_back(world):
    [group] = await add_placed(world, "t", Tally)
    await change_placement(world, machine="t", replicas=2)
    await until(lambda: group_list(world).placement_of(group).outgoing, interval=0.002)
    await change_placement(world, machine="t", replicas=3)
    await until(lambda: len(group_list(world).placement_of(group).wanted) == 3, interval=0.002)
    status = await change_placement(world, dry_run=True)
    assert (status.is_settled, list(status.progress())) == (False, ["t is undoing a cancelled move"])
    await until(lambda: not group_list(world).placement_of(group).is_moving, interval=0.002)
    assert len(group_leader(world, group).node.status(group).membership.voters) == 3


@cluster_test(nodes=4)
async def test_a_move_finishes_although_its_leader_cannot_store_the_list(world):
    [group] = await add_placed(world, "t", Tally)
    await wait_until_balanced(world)
    leader = group_leader(world, group)
    leaving = next(host for host in hosts_of(world, group) if host is not leader)
    leader.disk.capacity = 0  # the preallocated log still has room
    await move(world, group, *(host for host in world.hosts if host is not leaving))
    assert leader.node.wal.listed.changes < group_list(world).changes


@cluster_test(retention=SMALL)
async def test_a_move_goes_elsewhere_if_its_target_fills_up(world):
    [group] = await add_tallies(world, 1, replicas=1)
    count = 60
    while group_leader(world, group).node.replica(group).raft.state.log.first <= 2:
        count = await increment(world, group)
    full, spare = (host for host in world.hosts if host not in hosts_of(world, group))
    await start_move(world, group, full)
    full.disk.capacity = 0
    await asyncio.sleep(5)
    assert sum("a snapshot could not be received" in line for line in world.log) == 1
    full.free_bytes = 0
    await change_placement(world, undrain=(spare.id,))
    await until(lambda: hosts_of(world, group) == [spare], interval=0.2)
    assert await increment(world, group) == count + 1


@cluster_test()
async def test_no_replica_moves_to_a_node_whose_release_cannot_follow_the_list(world):
    [group] = await add_placed(world, "t", Tally, replicas=2)
    [outdated] = set(world.hosts) - set(hosts_of(world, group))
    state = outdated.node.replica(0).raft.state
    assert not state.supports(replace(state.versions, level=state.versions.level + 1), state.committed + 1)
    for _ in range(2):  # the first round may use an earlier report
        await wait_until_balanced(world)
    status = await change_placement(world, drain=(group_leader(world, group).id,))
    assert not status.planned
    assert "cannot move" in status.warnings[0]
