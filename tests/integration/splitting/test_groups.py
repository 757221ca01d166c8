"""Splits and first placements, seen through the nodes' own replicas."""

import asyncio
from unittest.mock import patch

import msgspec
import pytest

from raftlog import Machine, command
from raftlog.core.entry import Command
from raftlog.core.split import running_split
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.calls import encode_call
from raftlog.machine.routing.naming import spec_of_class
from raftlog.machine.seal import SEALED
from raftlog.machine.state_machine import MACHINE
from raftlog.shards.splitting import steps
from tests.support.cluster import client_of, cluster_test, leader_of, submit
from tests.support.placement import (
    add_attached,
    add_placed,
    begin_split,
    cancel_split,
    change_placement,
    group_leader,
    group_list,
    hosts_of,
    split_machine,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.splitting import USERS, Visits, seals_of, visit, wait_for_states, without_builders

pytestmark = pytest.mark.medium


@cluster_test(machine=Visits, nodes=4)
async def test_the_first_state_machine_is_split_twice_and_survives_a_power_cut(world):
    await visit(world)
    await visit(world, Visits.add_later, 15_000_000)
    await wait_for_states(world, await split_machine(world, "visits", 2), 1)
    groups = await split_machine(world, "visits", 12, keep_parents=1)
    await until(lambda: all(seal.is_released for seal in seals_of(world, 0)))
    await world.crash()
    await world.start_again()
    await wait_for_states(world, groups, 2)
    await wait_until_balanced(world)
    assert [group.name for group in group_list(world).groups] == [f"visits.{shard}" for shard in range(12)]
    assert await visit(world) == [3] * len(USERS)


@pytest.mark.parametrize("delay", [0.0, 0.15, 0.3, 0.45, 0.6, 1.2, 1.5])
@cluster_test()
async def test_a_split_survives_the_loss_of_the_leader(world, delay):
    await add_placed(world, "visits", Visits, shards=2)
    await visit(world)
    await begin_split(world, "visits", 4)
    await asyncio.sleep(delay)
    await (lost := leader_of(world)).crash()
    groups = await split_machine(world, "visits", 4)
    await lost.start()
    await wait_for_states(world, groups, 1)


@cluster_test()
async def test_a_sealed_parent_rejects_commands_when_it_applies_them_and_serves_after_a_cancellation(world):
    (group,) = await add_placed(world, "visits", Visits)
    with without_builders():
        await begin_split(world, "visits", 2)
        await until(lambda: all(seals_of(world, group)))
        node = group_leader(world, group).node
        late = Command(0, 0, 0, MACHINE, 1, encode_call(Visits.add, USERS[0]))
        assert await submit(node, [late], group).wait() == [SEALED]
        assert node.query(group, MACHINE, encode_call(Visits.count, USERS[0])) == SEALED
        assert node.query_many(group, [(MACHINE, encode_call(Visits.count, USERS[0]))]) is None
        with pytest.raises(MachineNotChanged, match="is being split"):
            await leader_of(world).node.machines.remove("visits")
        await cancel_split(world, "visits")
    assert await visit(world) == [1] * len(USERS)
    await wait_for_states(world, await split_machine(world, "visits", 3), 1)


@cluster_test()
async def test_an_attempt_that_takes_too_long_is_repeated(world):
    await add_placed(world, "visits", Visits)
    with without_builders():
        await begin_split(world, "visits", 2)
        await until(lambda: "not divided in time" in group_list(world).splits[0].problem, 60, interval=0.1)
    await visit(world)
    await wait_for_states(world, await split_machine(world, "visits", 2), 1)


@pytest.mark.parametrize("user", ["{ada}/stuck", "{bob}/stuck"])
@cluster_test()
async def test_a_state_that_does_not_divide_cancels_the_split_or_holds_it(world, user):
    await add_placed(world, "visits", Visits, shards=2)
    await visit(world, users=[user])
    await begin_split(world, "visits", 4)
    if user == "{ada}/stuck":  # in the first parent
        await until(lambda: not running_split(group_list(world).splits, "visits"))
        assert "this state does not divide" in dict(group_list(world).cancelled_splits)["visits"]
    else:
        await until(lambda: "this state does not divide" in group_list(world).splits[0].problem)
        with pytest.raises(MachineNotChanged, match="cannot be cancelled"):
            await cancel_split(world, "visits")
    await visit(world, Visits.forget, users=[user])
    assert len(await split_machine(world, "visits", 4)) == 4


@cluster_test()
async def test_impossible_splits_are_rejected_with_the_remedy(world):
    await add_placed(world, "visits", Visits, shards=2)
    for name, shards, message in [
        ("visits", 3, "choose 4, 6, 8"),
        ("visits", 2, "choose 4, 6, 8"),
        ("visits", 2048, "up to 1,024"),
        ("visits", 1024, "over the limit"),
        ("visits.1", 4, "as a whole"),
        ("nothing", 4, "no state machine"),
    ]:
        with pytest.raises(MachineNotChanged, match=message):
            await begin_split(world, name, shards)


@cluster_test(nodes=5)
async def test_a_state_machine_on_all_nodes_is_placed_while_it_serves(world):
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    group = await leader_of(world).node.machines.add("visits", spec_of_class(Visits), Visits)
    async with client_of(world, "c") as client:
        for count in range(1, 11):
            assert [await client.call(Visits.add, user) for user in USERS] == [count] * len(USERS)
            if count == 2:
                await change_placement(world, machine="visits", replicas=3)
    await wait_until_balanced(world)
    for host in world.hosts:
        await host.crash()
        await host.start()
    await wait_for_states(world, [group], 10)
    await change_placement(world, machine="visits", replicas=5)
    await wait_until_balanced(world)
    assert len(hosts_of(world, group)) == 5
    assert await visit(world) == [11] * len(USERS)


class Home(Machine):
    @command
    def touch(self) -> None:
        pass


@pytest.mark.parametrize("drops_numbers", [False, True], ids=["this release", "split by 0.4.0"])
@cluster_test(machine=Home)
async def test_a_split_leaves_other_attached_groups_their_names(world, drops_numbers):
    def finish(listed, *arguments, original=steps.finish):
        finished = original(listed, *arguments)
        assert finished.attached_to("home") == listed.attached_to("home")
        groups = (
            msgspec.structs.replace(group, name="home") if group.is_attached and drops_numbers else group
            for group in finished.groups
        )
        return msgspec.structs.replace(finished, groups=tuple(groups))

    attached = await add_attached(world, "home", Visits, 2)
    await add_placed(world, "visits", Visits)
    with patch.object(steps, "finish", finish):
        await split_machine(world, "visits", 2)
    await until(lambda: [group_list(world).name_of(group) for group in attached] == ["home.1", "home.2"])
    async with client_of(world, "c") as client:
        assert await client.machine("home.2").call(Visits.add, "ada") == 1
