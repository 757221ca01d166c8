"""Groups are born and end while a cluster runs, and a crash or damage on the way loses nothing."""

import asyncio

import pytest

from raftlog.core.entry import Command
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.calls import encode_call
from raftlog.storage import StorageRefused
from tests.integration.groups.machines import (
    Notes,
    Purse,
    add_machine,
    leader_in,
    leaders,
    remove_machine,
    running,
)
from tests.support.cluster import (
    SMALL,
    Host,
    SimulatedCluster,
    add,
    client_of,
    cluster_test,
    follower_of,
    node_of,
    submit,
)
from tests.support.polling import until


async def write(world: SimulatedCluster, group: int, count: int, size: int = 1) -> None:
    for _ in range(count):
        command = Command(0, 0, 0, 1, 1, encode_call(Notes.note, "x" * size))
        await submit(node_of(leader_in(world, group)), [command], group).wait()


async def restart(world: SimulatedCluster, *hosts: Host) -> None:
    for host in hosts:
        await host.crash()
    for host in hosts:
        await host.start()
    await until(lambda: all(host.node.serving for host in running(world)))


def applied(world: SimulatedCluster, group: int) -> set[int | None]:
    return {host.node.applied(group) if host.node.serves(group) else None for host in running(world)}


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_groups_survive_a_power_failure_of_all_nodes(world: SimulatedCluster) -> None:
    group = await add_machine(world, "notes", Notes)
    await write(world, group, 120)
    await add(world, 120)  # the list is in a snapshot
    await restart(world, *world.hosts)
    async with client_of(world, "c") as client:
        assert len(await client.call(Notes.all)) == 120


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_node_that_was_away_opens_and_closes_what_it_has_missed(world: SimulatedCluster) -> None:
    ended = await add_machine(world, "purse", Purse)
    away = follower_of(world)
    await until(lambda: away.node.serves(ended))
    await away.crash()
    await remove_machine(world, "purse")
    born = await add_machine(world, "notes", Notes)
    await write(world, born, 200)
    await add(world, 200)
    await away.start()
    await until(lambda: away.node.groups() == away.node.wal.groups() == (0, born))
    await until(lambda: len(applied(world, born)) == 1)


@pytest.mark.medium
@cluster_test()
async def test_replay_of_the_first_log_brings_no_ended_group_back(world: SimulatedCluster) -> None:
    """It would be empty, and two nodes with it could answer that everything is gone."""
    group = await add_machine(world, "notes", Notes)
    await add(world, 300, size=10_000)  # it is applied in several turns
    await remove_machine(world, "notes")
    before = len(world.log)
    await restart(world, *world.hosts)
    assert not [line for line in world.log[before:] if f"'group': {group}" in line]
    assert all(host.node.wal.groups() == (0,) for host in world.hosts)


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_removed_machine_leaves_no_files_and_pins_no_segment(world: SimulatedCluster) -> None:
    group = await add_machine(world, "notes", Notes)
    await write(world, group, 260, size=2_000)
    host = world.hosts[0]
    assert host.node.wal.snapshots.all(group)
    await remove_machine(world, "notes")
    await add(world, 200, size=1_000)
    await restart(world, host)
    assert not host.node.wal.snapshots.all(group)
    assert not [name for name in await host.disk.names() if name.startswith(f"{group:016x}-")]
    assert host.node.wal.size < 400_000


@pytest.mark.medium
@cluster_test()
async def test_snapshots_of_other_groups_hold_up_no_end_and_no_birth(world: SimulatedCluster) -> None:
    group, node = await add_machine(world, "notes", Notes), node_of(world.hosts[0])
    await write(world, group, 1)
    await until(lambda: node.applied(group) > 1)
    while not node.snapshot_slots.locked():
        await node.snapshot_slots.acquire()
    node.snapshot_soon(group, node.applied(group))
    await until(lambda: node.snapshot_soon(group, node.applied(group)).writing)
    await remove_machine(world, "notes")
    born = await add_machine(world, "purse", Purse)
    await until(lambda: node.groups() == (0, born))


@pytest.mark.medium
@pytest.mark.parametrize("operations", range(1, 14))
@cluster_test()
async def test_crash_while_a_group_is_born(world: SimulatedCluster, operations: int) -> None:
    victim = follower_of(world)
    await add_machine(world, "purse", Purse)
    await asyncio.sleep(1)
    adding = asyncio.get_running_loop().create_task(add_machine(world, "notes", Notes))
    await until(lambda: victim.node.machines.listed.find(2), 10, interval=0.0001)
    await asyncio.sleep(0.00005 * operations**2)
    await victim.crash()
    group = await adding
    await write(world, group, 3)
    await victim.start()
    await until(lambda: len(applied(world, group)) == 1)


@cluster_test()
async def test_log_without_its_list_is_refused(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    host = follower_of(world)
    await until(lambda: host.node.serves(1))
    await host.stop()
    await host.disk.remove("groups")
    with pytest.raises(StorageRefused, match="the file 'groups' is missing"):
        await host.start()
    host.forget()


@pytest.mark.medium
@cluster_test()
async def test_node_without_the_class_says_so_and_serves_the_rest(world: SimulatedCluster) -> None:
    lacking, load = follower_of(world), world.load_machine

    def no_module(listed):
        raise ValueError("there is no module 'notes'")

    lacking.node.machines._load = no_module
    group = await add_machine(world, "notes", Notes)
    await until(
        lambda: any("machine notes (group 1): there is no" in each for each in lacking.node.impairments)
    )
    async with client_of(world, "c", [lacking]) as client:
        assert await client.call(Notes.note, "a") == 1
    lacking.node.machines._load = load
    await until(lambda: len(applied(world, group)) == 1 and not lacking.node.impairments)


@cluster_test()
async def test_what_cannot_be_added_or_removed(world: SimulatedCluster) -> None:
    group = await add_machine(world, "notes", Notes)
    machines = node_of(follower_of(world)).machines
    assert await machines.add("notes", "other:Notes", Notes) == group
    for name, why in [
        ("notes", "already, of the class Notes"),
        ("tally", "already"),
        ("a/b", "not a valid name"),
    ]:
        with pytest.raises(MachineNotChanged, match=why):
            await machines.add(name, "m:Purse", Purse)
    for name, why in [("tally", "first state machine"), ("purse", "no state machine 'purse'")]:
        with pytest.raises(MachineNotChanged, match=why):
            await machines.remove(name)


@pytest.mark.medium
@cluster_test()
async def test_leaders_are_spread_return_and_stay(world: SimulatedCluster) -> None:
    for number in range(5):
        await add_machine(world, f"purse{number}", Purse)

    def terms() -> list[int]:
        return [node_of(world.hosts[0]).term(group) for group in range(6)]

    await until(lambda: list(leaders(world).values()) == [2, 2, 2])
    await world.hosts[1].crash()
    await until(lambda: leaders(world).total() == 6, timeout=3)
    await world.hosts[1].start()
    await until(lambda: list(leaders(world).values()) == [2, 2, 2])
    await asyncio.sleep(1)
    before = terms()
    await asyncio.sleep(25)
    assert terms() == before
