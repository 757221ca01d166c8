"""Further groups follow the membership of group 0 by themselves."""

import asyncio

import pytest
from msgspec.structs import replace

from raftlog.core.membership_change import Demote, Describe, Promote, Remove
from raftlog.core.versions import LEVEL
from raftlog.node.membership.removal import STOPS_AFTER
from tests.integration.groups.machines import (
    Notes,
    add_machine,
    assert_kept,
    change,
    join,
    leader_in,
    leaders,
    remove_machine,
    with_two_machines,
)
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    as_member,
    client_of,
    cluster_test,
    leader_of,
    node_of,
    wait_for_equal_states,
)
from tests.support.polling import until


async def until_all_have(world: SimulatedCluster, voters: list[Host], learners: tuple[int, ...] = ()) -> None:
    """Wait until each of these voters runs all three groups, in each with the members that group 0 has."""

    def is_done(host: Host, group: int) -> bool:
        if not host.node.serves(group):
            return False
        own, first = (host.node.status(each).membership for each in (group, 0))
        wanted = tuple(each.id for each in voters), (), learners, first.members
        return (own.voters, own.outgoing, own.learners, own.members) == wanted

    await until(lambda: all(is_done(host, group) for host in voters for group in range(3)))


@pytest.mark.medium
@pytest.mark.parametrize("is_dead", [False, True])
@cluster_test(non_members=1)
async def test_node_is_replaced_in_all_groups(world: SimulatedCluster, is_dead: bool) -> None:
    await with_two_machines(world)
    old, new = next(host for host in world.founders if host is not leader_of(world)), world.hosts[3]
    if is_dead:
        await old.crash()
    await join(world, new, replaces=old.id, name=old.name)
    staying = [host for host in world.hosts if host is not old]
    await until_all_have(world, staying)
    await old.stop()
    await staying[0].crash()
    await assert_kept(world, staying[1:])


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_voter_that_stays_only_for_one_that_is_down_is_not_preferred(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    first, new = node_of(leader_of(world)), world.hosts[3]
    preferred = {first.status(group).preferred for group in (1, 2)}
    old = next(host for host in world.founders if host.id in preferred and host.node is not first)
    world.load_machine = lambda listed: int("it runs no further group")
    await join(world, new)
    await asyncio.sleep(5)
    await change(world, Demote(old.id))
    await asyncio.sleep(30)
    terms = [first.term(group) for group in (1, 2)]
    await asyncio.sleep(60)
    assert [first.term(group) for group in (1, 2)] == terms


@pytest.mark.medium
@cluster_test(nodes=1, non_members=1)
async def test_only_node_stays_until_its_successor_has_every_group(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    old, new = world.hosts
    await join(world, new, replaces=old.id)
    await until_all_have(world, [new])
    assert "was removed" in repr(await old.death())
    await assert_kept(world, [new])


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_learners_priorities_and_removals_reach_all_groups(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    one, two, three, four = world.hosts
    await join(world, four, promote_when_ready=False)
    await until_all_have(world, [one, two, three], (four.id,))
    await change(world, Describe(replace(as_member(three), priority=5)))
    await until(lambda: leaders(world) == {three.name: 3})
    await asyncio.sleep(1)
    await change(world, Demote(three.id), Remove(four.id))
    await until_all_have(world, [one, two], (three.id,))
    await four.stop()
    await assert_kept(world, [one, two])


async def with_two_learners(world: SimulatedCluster) -> tuple[Host, list[Host], list[Host]]:
    """Returns the leader, its two followers and the learners."""
    status = node_of(leader_of(world)).status
    await until(lambda: status().membership.versions.level == LEVEL and status().committed == status().last)
    for host in world.hosts[3:]:
        await join(world, host, promote_when_ready=False)
        await until(lambda host=host: host.node.serving)
    await wait_for_equal_states(world)
    leader = leader_of(world)
    return leader, [host for host in world.founders if host is not leader], world.hosts[3:]


async def replace_at_once(world: SimulatedCluster, old: list[Host], new: list[Host]) -> None:
    await change(world, *(Promote(host.id) for host in new), *(Remove(host.id) for host in old))


async def until_all_stop(removed: list[Host]) -> None:
    await until(lambda: all(host.ended for host in removed), 60)
    for host in removed:
        assert "was removed" in repr(await host.death())


@pytest.mark.medium
@cluster_test(non_members=2)
async def test_removed_voters_hear_of_a_group_that_was_born_with_them(world: SimulatedCluster) -> None:
    leader, old, new = await with_two_learners(world)
    node, last = node_of(leader), node_of(leader).status().last
    for host in old:
        world.network.slow(host.name, leader.name, 200_000)
    adding = asyncio.create_task(node.machines.add("notes", f"{Notes.__module__}:Notes", Notes))
    await until(lambda: node.status().last > last)
    await replace_at_once(world, old, new)
    await until(lambda: all(host.node.status().membership.joint for host in old))
    for host in old:  # they have acknowledged both entries, and never hear that these are committed
        world.network.cut(leader.name, host.name)
    group = await adding
    await until(lambda: not any(host.node.status().membership.joint for host in new))
    await leader.crash()
    await leader.start()
    assert not any(host.node.serves(group) for host in old)
    world.network.heal()
    await until_all_stop(old)
    async with client_of(world, "c", new) as client:
        assert await client.call(Notes.note, "led") == 1


@pytest.mark.medium
@pytest.mark.parametrize("group_ends", [False, True])
@cluster_test(non_members=2)
async def test_removed_voters_stay_while_their_group_has_no_leader(
    world: SimulatedCluster, group_ends: bool
) -> None:
    _, old, new = await with_two_learners(world)
    group = await add_machine(world, "notes", Notes)

    async def allow_leading(allowed: bool) -> None:
        for host in world.founders:
            await host.node.request(group, lambda raft, now: raft.allow_leading(allowed, "a test", now))

    await until(lambda: all(host.node.serves(group) for host in world.hosts))
    await allow_leading(False)
    await replace_at_once(world, old, new)
    await asyncio.sleep(3 * STOPS_AFTER * world.settings.election_timeout / 1e6)
    assert not any(host.ended for host in old)
    if group_ends:
        await remove_machine(world, "notes")
        await until_all_stop(old)
    else:
        await allow_leading(True)
        await until_all_stop(old)
        async with client_of(world, "c", new) as client:
            assert await client.call(Notes.note, "led") == 1


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_old_voter_stays_until_the_new_voter_has_the_group(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    first, new = node_of(leader_of(world)), world.hosts[3]
    old = next(host for host in world.founders if host.node is not first)
    world.load_machine = lambda listed: int("it runs no further group")
    await join(world, new)
    await until(lambda: new.id in first.status(0).membership.voters)
    await asyncio.sleep(1)
    await change(world, Demote(old.id))
    await asyncio.sleep(5)
    assert old.id not in first.status(0).membership.voters
    assert first.status(1).membership.voters == tuple(host.id for host in world.founders)


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_leader_that_lags_in_group_0_undoes_no_change(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    await asyncio.sleep(3)
    new = world.hosts[3]
    stale = next(host for host in world.founders if host not in (leader_of(world), leader_in(world, 1)))

    for host in world.founders:
        context = host.node.replicas[0].context
        context.send = lambda frame, to, send=context.send: to == stale.id or send(frame, to)
    await join(world, new, promote_when_ready=False)
    await until(lambda: new.id in stale.node.status(1).membership.learners)
    await change(world, Describe(replace(as_member(stale), priority=5)))
    await until(lambda: leader_in(world, 1) is stale)
    changed_at = stale.node.status(1).membership_index
    await asyncio.sleep(3)
    assert stale.node.status(0).membership.member(new.id) is None
    assert new.id in stale.node.status(1).membership.learners
    assert stale.node.status(1).membership_index == changed_at


@cluster_test(nodes=1, non_members=2)
async def test_a_removed_leader_follows_the_changes_after_its_removal(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    old, between, new = world.hosts
    load, world.load_machine = world.load_machine, lambda listed: int("it runs no further group")
    await join(world, between, replaces=old.id)
    await until(lambda: leader_in(world, 0) is between and node_of(between).member_ids(0) == (between.id,))
    await asyncio.sleep(3)
    world.load_machine = load
    await join(world, new, replaces=between.id)
    await until_all_have(world, [new])
    await until_all_stop([old, between])
    await assert_kept(world, [new])
