"""A replay reproduces what was acknowledged, or the node does not serve."""

import asyncio
from datetime import timedelta
from random import Random

import pytest

from raftlog.admin import Refused
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.versions import LEVEL
from raftlog.machine.result import Kind
from raftlog.node.snapshots.retention import Retention
from raftlog.past.levels import RELEASE_0_4, RELEASE_0_5
from raftlog.recovery.backup.online import BackupOptions, back_up
from raftlog.recovery.backup.reader import check_backup
from raftlog.storage.snapshots.store import HOLD_TIME
from raftlog.testing.memory_store import MemoryStore
from tests.raftlog.node.state.support import (
    OUTSIDE,
    Till,
    all_serve,
    restart,
    run,
    stop,
    totals_served,
    warnings_of,
)
from tests.raftlog.recovery.archive.sim_archivers import Archiver
from tests.support.cluster import (
    SMALL,
    cluster_test,
    follower_of,
    leader_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
)

EARLIER = RELEASE_0_4 - 1


def accept(world):
    return [text for host in world.hosts for text in node_of(host).replica(META_GROUP).accept_replay()]


def levels(world, group=META_GROUP):
    return {node_of(host).status(group).membership.versions.level for host in world.hosts}


@pytest.mark.parametrize("method", [Till.sell, Till.sell_quietly], ids=["result", "no result"])
@pytest.mark.parametrize("how", ["unsaved", "kill", "power"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_no_node_serves_another_state_until_the_change_is_undone(nodes, how, method):
    async def scenario(world):
        await run(world, (Till.note,))
        await run(world, (method, 10))
        await run(world, (method, 5))
        await asyncio.sleep(1)
        await restart(world, how, rate=3)
        assert await totals_served(world) == set()
        assert not any(node_of(host).serving for host in world.hosts)
        assert all(f"({method.call.where})" in warnings_of(host) for host in world.hosts)
        await restart(world, how, rate=2)
        assert await totals_served(world) == {30}
        assert all_serve(world)

    run_cluster(scenario, machine=Till, nodes=nodes)


@pytest.mark.parametrize("method", [Till.sell, Till.sell_quietly], ids=["result", "no result"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_command_that_only_the_leader_had_applied_is_checked(nodes, method):
    async def scenario(world):
        await asyncio.sleep(1)
        await run(world, (method, 10))
        assert sum(node_of(host).replica(META_GROUP).applier.machine.total for host in world.hosts) == 20
        await restart(world, "kill", rate=3)
        await asyncio.sleep(15)
        assert await totals_served(world) == set()
        await restart(world, "kill", rate=3)
        assert await totals_served(world) == set()
        await restart(world, "kill", rate=2)
        assert await totals_served(world) == {20}
        assert all_serve(world)

    run_cluster(scenario, machine=Till, nodes=nodes)


@cluster_test(machine=Till, nodes=1)
async def test_the_first_command_that_differs_is_named_with_its_exception(world):
    await run(world, (Till.note,), (Till.note,), (Till.sell, 1), (Till.sell, 1))
    index = node_of(world.hosts[0]).applied(META_GROUP)
    await restart(world, rate=3)
    await asyncio.sleep(1)
    assert f"command {index}.2 (Till.sell) now has another result" in warnings_of(world.hosts[0])
    await restart(world)
    await asyncio.sleep(1)
    assert f"command {index}.2 (Till.sell) now raises KeyError: 'rate'" in warnings_of(world.hosts[0])


@cluster_test(machine=Till)
async def test_an_accepted_difference_is_served_and_stays_accepted(world):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    await restart(world, rate=3)
    await asyncio.sleep(6)
    assert len(accept(world)) == 3
    assert await totals_served(world) == {30}
    await restart(world, "kill", rate=3)
    assert await totals_served(world) == {30}
    assert all_serve(world)
    assert accept(world) == []
    logged = len(world.log)
    await restart(world, rate=2)
    assert await totals_served(world) == {30}, "the leader has a snapshot of the accepted outcome"
    assert any("replay differs" in line for line in world.log[logged:]), "the others must reproduce it"


@cluster_test(machine=Till, groups=(META_GROUP, GroupId(1)), retention=Retention(age=timedelta(seconds=1)))
async def test_a_halt_in_one_group_holds_back_its_snapshots_and_the_level_of_all(world):
    await asyncio.sleep(5)
    await run(world, (Till.sell, 10), group=GroupId(1))
    world.retention = Retention()
    await restart(world, rate=2)
    await asyncio.sleep(6)
    await run(world, (Till.sell, 10), group=GroupId(1))
    await asyncio.sleep(1)
    before = [node_of(host).newest_snapshot(GroupId(1)) for host in world.hosts]
    world.level, world.retention = LEVEL + 1, Retention(entries=1)
    await restart(world, rate=3)
    await asyncio.sleep(10)
    assert levels(world) == levels(world, GroupId(1)) == {LEVEL}
    assert [node_of(host).newest_snapshot(GroupId(1)) for host in world.hosts] == before
    assert not any(node_of(host).serving for host in world.hosts)
    await restart(world, rate=2)
    await asyncio.sleep(10)
    assert levels(world) == levels(world, GroupId(1)) == {LEVEL + 1}


@cluster_test(machine=Till)
async def test_the_others_serve_while_one_node_has_halted(world):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    host = follower_of(world)
    await stop(host, "unsaved")
    OUTSIDE["rate"] = 3
    await host.start()
    await asyncio.sleep(1)
    OUTSIDE["rate"] = 2
    await run(world, (Till.sell, 1))
    await asyncio.sleep(1)
    assert await totals_served(world) == {22}
    assert [node_of(each).serving for each in world.hosts] == [each is not host for each in world.hosts]


@cluster_test(machine=Till, level=EARLIER, retention=SMALL)
async def test_a_fault_in_the_log_of_an_earlier_release_keeps_the_log_and_the_level(world):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    world.level = LEVEL
    for _ in range(2):
        await restart(world)
        await asyncio.sleep(6)
        [result] = await run(world, (Till.note,))
        assert result.kind is Kind.FAILED
        assert b"raftlog accept" in result.body
        assert all("(Till.sell) now raises KeyError" in warnings_of(host) for host in world.hosts)
        assert not any(node_of(host).serving for host in world.hosts)
        assert levels(world) == {EARLIER}
        assert not any(node_of(host).newest_snapshot(META_GROUP) for host in world.hosts)
    world.level, world.retention = EARLIER, Retention()
    await restart(world, rate=2)
    await asyncio.sleep(6)
    assert await totals_served(world) == {20}
    world.level = LEVEL
    await restart(world, rate=2)
    await asyncio.sleep(8)
    assert all_serve(world), "the second upgrade has nothing to complain of"
    assert levels(world) == {LEVEL}


@pytest.mark.medium
@cluster_test(machine=Till, level=EARLIER)
async def test_backups_and_archives_continue_after_an_old_fault_and_leave_the_way_back(world, tmp_path):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    world.level = LEVEL
    await restart(world)
    await asyncio.sleep(6)
    addresses = [f"{host.name}:2" for host in world.hosts]
    for _ in range(2):
        await asyncio.sleep(HOLD_TIME / 1e6 + 1)
        notes, options = [], BackupOptions(from_leader=True, replace=True)
        await back_up(
            world.operator(),
            addresses,
            tmp_path / "b",
            clock=world.clock,
            options=options,
            on_note=notes.append,
        )
        assert check_backup(tmp_path / "b").groups[0].last.index == node_of(leader_of(world)).applied(
            META_GROUP
        )
        assert "(Till.sell) now raises KeyError" in notes[0]
    assert max(len(node_of(host).wal.snapshots.exports(META_GROUP)) for host in world.hosts) == 1
    archiver = Archiver(world, tmp_path, once=True, snapshot_every=1)
    archiver.store = MemoryStore()
    for _ in range(2):
        await archiver.start().task
    assert archiver.store.names("groups/0/parts/")
    with pytest.raises(Refused, match="raftlog accept"):
        await take_snapshot(world.operator(), addresses[0], META_GROUP, stall_timeout=5)
    assert not any(node_of(host).newest_snapshot(META_GROUP) for host in world.hosts)
    world.level = EARLIER
    await restart(world, rate=2)
    await asyncio.sleep(6)
    assert await totals_served(world) == {20}


@cluster_test(machine=Till, retention=SMALL)
async def test_a_snapshot_of_the_leader_does_not_end_a_halt(world):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    host = follower_of(world)
    await stop(host, "unsaved")
    for _ in range(200):
        await run(world, (Till.note,))
    OUTSIDE["rate"] = 3
    await host.start()
    await asyncio.sleep(10)
    assert "replay differs" in warnings_of(host)
    await stop(host, "unsaved")
    OUTSIDE["rate"] = 2
    await host.start()
    await wait_for_equal_states(world)
    assert await totals_served(world) == {20}


@cluster_test(machine=Till, level=EARLIER, retention=SMALL)
async def test_an_accepted_fault_releases_the_log_and_the_level(world):
    [result] = await run(world, (Till.fail,))
    await asyncio.sleep(1)
    assert result.kind is Kind.FAULT
    world.level = LEVEL
    await restart(world, rate=2)
    await asyncio.sleep(6)
    assert len(accept(world)) == 3
    await restart(world, "kill", rate=2)
    await asyncio.sleep(6)
    for _ in range(60):
        await run(world, (Till.note,))
    await asyncio.sleep(6)
    assert all_serve(world)
    assert levels(world) == {LEVEL}
    assert all(node_of(host).newest_snapshot(META_GROUP) for host in world.hosts)


@cluster_test(machine=Till, level=RELEASE_0_5 - 1)
async def test_a_changed_class_may_change_results(world):
    await run(world, (Till.sell, 10))
    await asyncio.sleep(1)
    world.machine = type("Changed", (Till,), {"name": Till.name, "__module__": Till.__module__})
    await restart(world, rate=3)
    await asyncio.sleep(6)
    assert await totals_served(world) == {30}
    assert all_serve(world)


@cluster_test(machine=Till, nodes=1)
async def test_a_node_serves_on_and_warns_while_it_cannot_record(world):
    [host] = world.hosts
    host.disk.journal.error = "No space left on device"
    await run(world, (Till.sell, 10))
    assert "results are not being recorded: No space left" in warnings_of(host)
    host.disk.journal.error = ""
    await asyncio.sleep(2)
    assert all_serve(world)
    await run(world, (Till.note,))
    await restart(world, "kill", rate=3)
    assert await totals_served(world) == set(), "a later record covers the gap"


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_restarts_without_a_change_raise_no_alarm(seed):
    async def scenario(world):
        random = Random(seed)
        calls = [(Till.sell, 1), (Till.sell_quietly, 2), (Till.fail,), (Till.count, "a"), (Till.note,)]
        for _ in range(8):
            await wait_for_equal_states(world)
            host = random.choice([each for each in world.hosts if each is not leader_of(world)])
            await stop(host, random.choice(("term", "kill", "power")))
            for _ in range(random.choice((1, 5, 130))):
                await run(world, *random.choices(calls, k=random.randint(1, 3)))
            await host.start()
            await asyncio.sleep(random.choice((0, 0.05, 1)))
            await restart(world, random.choice(("term", "kill", "power")), rate=2)
        await wait_for_equal_states(world)
        assert all_serve(world)
        assert not [line for line in world.log if "raftlog accept" in line]

    run_cluster(scenario, seed=seed, machine=Till, retention=SMALL)
