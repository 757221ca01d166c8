"""Attached groups of the first state machine and of a later one, in virtual time."""

import asyncio
from contextlib import suppress

import pytest

from raftlog import CallFailed
from raftlog.admin.machines import attach_groups, list_machines, remove_machine
from raftlog.admin.members import ChangeNotDone
from raftlog.admin.members.joining import _check_further_machines
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.routing.naming import spec_of_class
from raftlog.server.machine_loader import load_listed_machine
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.integration.groups.machines import add_machine
from tests.raftlog.server.services.gateways import outsider, own_node_at, unary_at
from tests.support.cluster import client_of, cluster_test
from tests.support.placement import (
    add_attached,
    add_placed,
    begin_split,
    change_placement,
    group_leader,
    group_list,
    hosts_of,
    members_of,
    replica_counts,
    wait_until_balanced,
)
from tests.support.polling import until

pytestmark = pytest.mark.medium


@cluster_test(machine=Counter)
async def test_every_node_reaches_attached_groups_and_unnamed_calls_reach_the_home(world):
    await add_attached(world, "counter", Counter, 1, replicas=1)
    await add_machine(world, "store", KeyValue)
    assert await add_attached(world, "counter", Counter, 3) == [1, 3, 4]
    assert list(replica_counts(world).values()) == [1, 1, 1]
    for turn, host in enumerate(world.hosts, 1):
        await host.node.machines.catch_up()
        own = own_node_at(world, host, 0)
        assert (own.attached_groups, list(own.machines())) == (3, ["counter", "store"])
        for number, group in enumerate([1, 3, 4], 1):
            assert await own.call(number, Counter.add, number) == turn * number
            assert await own.call(number, Counter.read) == turn * number
            await own.catch_up(number)
            leader = group_leader(world, group)
            assert (own.status(number).leader, own.voters(number)) == (leader.id, (leader.id,))
            assert own.has_replica(number) == (host is leader)
        with pytest.raises(CallFailed, match="has no group 4"):
            await own.call(4, Counter.read)
        call = unary_at(world, host)
        assert (await call("", "read")).result_json == "0"
        assert (await call("counter.2", "read")).result_json == str(2 * turn)

    await change_placement(world, machine="counter", replicas=2)
    await wait_until_balanced(world)
    assert list(replica_counts(world).values()) == [2, 2, 2]
    async with client_of(world, "client") as client:
        assert await client.call(Counter.read) == 0
        assert await client.machine("counter.3").call(Counter.read) == 9


@cluster_test()
async def test_attached_groups_only_grow_and_end_with_their_home(world):
    home, members = await add_machine(world, "store", KeyValue), members_of(world)
    [placed] = await add_placed(world, "cache", KeyValue)
    for _ in range(2):
        await attach_groups(members, "store", spec_of_class(Counter), 2, timeout=10)
    assert [row.attached for row in await list_machines(members)] == [(), (3, 4), ()]
    for name, machine, count, replicas, reason in [
        ("store", Counter, 0, 0, "1 to 1,024"),
        ("store", Counter, 1, 0, "can only grow"),
        ("store", Counter, 1000, 0, "over the limit"),
        ("store", Counter, 3, 2, "placement replicas store 2"),
        ("store", KeyValue, 3, 0, "another class"),
        ("cache", Counter, 1, 0, "cache is placed"),
        ("absent", Counter, 1, 0, "no state machine"),
    ]:
        with pytest.raises(ChangeNotDone, match=reason):
            await attach_groups(members, name, spec_of_class(machine), count, replicas=replicas, timeout=10)
    with pytest.raises(MachineNotChanged, match="cannot be split"):
        await begin_split(world, "store", 2)
    with pytest.raises(ChangeNotDone, match="as a whole"):
        await remove_machine(members, "store.2", timeout=10)

    # A joining node's flag for the home must not replace the class of the attached groups.
    loaded = []

    async def load(listed):
        loaded.append(load_listed_machine(listed, {"store": KeyValue}))
        return loaded[-1]

    await _check_further_machines(await members.view(), load)
    assert (loaded.count(KeyValue), loaded.count(Counter)) == (2, 1)

    await change_placement(world, machine="store", replicas=2)
    assert group_list(world).placement_of(home) is None
    own = own_node_at(world, world.hosts[0], home)
    assert own.attached_groups == 2
    await remove_machine(members, "store", timeout=10)
    assert own.attached_groups == 0
    assert {group for host in world.hosts for group in host.node.groups()} == {0, placed}


@cluster_test(machine=Counter)
async def test_commands_of_cancelled_callers_are_dropped_while_a_group_is_down(world):
    [group] = await add_attached(world, "counter", Counter, 1, replicas=1)
    [holder], entry = hosts_of(world, group), await outsider(world, group)
    own = own_node_at(world, entry, 0)
    await holder.crash()
    for _ in range(50):
        with suppress(TimeoutError, CallFailed):
            async with asyncio.timeout(0.2):
                await own.call(1, Counter.add, 1)
    assert entry.node.why_not_ready() == ""
    await holder.start()
    await until(lambda: group_leader(world, group))
    assert await own.call(1, Counter.add, 0) <= 1  # only the command that was being forwarded
