"""Archives of placed state machines, whose replicas move."""

import asyncio
import json

import pytest

from raftlog import Archive
from raftlog.admin import Forbidden
from raftlog.admin.placement_status import HELD
from raftlog.admin.values import ArchiveReport
from raftlog.shards.extension import Shards
from tests.integration.groups.machines import remove_machine
from tests.raftlog.recovery.archive.sim_archivers import Archiver, archiving, damage_in, gaps, now, run_once
from tests.support.cluster import SMALL, cluster_test, leader_of
from tests.support.placement import (
    add_placed,
    change_placement,
    group_list,
    hosts_of,
    increment,
    join,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally

pytestmark = pytest.mark.medium


async def count(world, group, times=60):
    """Increment a placed counter, and return a moment after each increment with the counter's value."""
    moments = []
    for _ in range(times):
        value = await increment(world, group)
        await asyncio.sleep(0.01)
        moments.append((now(world), value))
        await asyncio.sleep(0.01)
    return moments


async def begin_archive(world, place, replicas=1):
    """Archive a placed counter whose first entries are then compacted, so that a new replica needs a snapshot."""
    [group] = await add_placed(world, "t", Tally, replicas=replicas)
    await run_once(world, place)
    await count(world, group)
    await run_once(world, place)
    return group, await count(world, group)


async def drain_until_held(world, *hosts):
    def held():
        status = leader_of(world).node.extension(Shards).placer.status
        return status and [move.reason for move in status.moving] == [HELD] and status

    await change_placement(world, drain=tuple(host.id for host in hosts))
    await until(held, 60, interval=0.2)
    await asyncio.sleep(3)
    return await until(held, 60, interval=0.2)


def assert_complete(world, place, moments):
    archive = Archive(place)
    assert (gaps(world), damage_in(place)) == ([], [])
    assert [span.first for span in archive.history.machines[1].catalog.spans()] == [0]
    for moment, value in moments[::-17]:
        with archive.at(moment, "t") as past:
            assert past.call(Tally.read, "x") == value


@cluster_test(retention=SMALL)
async def test_a_running_archiver_follows_a_single_replica_away_and_back(world, tmp_path):
    async with archiving(world, tmp_path):
        [group] = await add_placed(world, "t", Tally, replicas=1)
        [home], moments = hosts_of(world, group), []
        for target in (*(host for host in world.hosts if host is not home), home):
            moments += await count(world, group)
            others = tuple(host.id for host in world.hosts if host is not target)
            await change_placement(world, drain=others, undrain=(target.id,))
            await until(lambda target=target: hosts_of(world, group) == [target], 60, interval=0.2)
            await asyncio.sleep(5)
    assert_complete(world, tmp_path, moments)
    assert sorted(Archive(tmp_path).history.machines) == [0, group]


@pytest.mark.parametrize("replicas", [1, 2])
@cluster_test(nodes=4, retention=SMALL)
async def test_the_last_old_replica_stays_for_a_stopped_archiver(world, tmp_path, replicas):
    group, moments = await begin_archive(world, tmp_path, replicas)
    old = hosts_of(world, group)
    status = await drain_until_held(world, *old)
    [last] = set(old) & set(hosts_of(world, group))
    assert any(f"stay on {last.name} until every archive" in warning for warning in status.warnings)
    await last.crash()
    await asyncio.sleep(8)
    moments += await count(world, group)
    running = Archiver(world, tmp_path, once=True).start().task
    await asyncio.sleep(8)
    await last.start()
    await running
    await wait_until_balanced(world)
    assert_complete(world, tmp_path, moments)


@cluster_test(nodes=1, non_members=1, retention=SMALL)
async def test_a_node_that_no_archiver_has_reached_keeps_its_log(world, tmp_path):
    group, moments = await begin_archive(world, tmp_path)
    await join(world, world.hosts[1])
    await drain_until_held(world, world.hosts[0])
    moments += await count(world, group, 120)
    await run_once(world, tmp_path)
    assert_complete(world, tmp_path, moments)


@cluster_test(retention=SMALL)
async def test_entries_that_are_lost_with_an_old_replica_are_a_gap(world, tmp_path):
    group, moments = await begin_archive(world, tmp_path)
    [old] = hosts_of(world, group)
    await change_placement(world, repair_after=5_000_000)
    await drain_until_held(world, old)
    await old.crash()
    await wait_until_balanced(world)
    await run_once(world, tmp_path)
    [gap] = gaps(world)
    assert (gap.machine, gap.start < moments[0][0].time < gap.end) == ("t", True)


@cluster_test(nodes=7, retention=SMALL)
async def test_a_repair_does_not_wait_and_ending_the_archive_ends_the_wait(world, tmp_path):
    group, _ = await begin_archive(world, tmp_path, replicas=3)
    old = hosts_of(world, group)
    await change_placement(world, repair_after=5_000_000)
    await drain_until_held(world, *old)
    lost = next(host for host in hosts_of(world, group) if host not in old)
    await lost.crash()
    await until(lambda: lost.id not in group_list(world).placements[group].nodes, 60, interval=0.2)
    assert len(hosts_of(world, group)) == 4
    for host in (host for host in world.hosts if host.node):
        [archive] = host.archives.statuses()
        end = ArchiveReport(cluster=world.cluster, archive=archive.archive, ended=True)
        await world.operator().report_archive(f"{host.name}:2", end, 1)
    await until(lambda: len(hosts_of(world, group)) == 3, interval=0.2)


@pytest.mark.parametrize("target", [0, -1])
@cluster_test(retention=SMALL)
async def test_a_removal_during_a_move_keeps_the_tails_of_both_replicas(world, tmp_path, target):
    await add_placed(world, "t", Tally, replicas=1)
    first, middle, last = world.hosts
    await change_placement(world, drain=(first.id, last.id))
    await wait_until_balanced(world)
    group, moments = await begin_archive(world, tmp_path)
    await change_placement(world, undrain=(world.hosts[target].id,))
    await drain_until_held(world, middle)
    moments += await count(world, group, 5)
    await remove_machine(world, "t")
    mark = (await run_once(world, tmp_path)).groups[group]
    assert mark.ended_at == mark.complete_until
    assert_complete(world, tmp_path, moments)


@cluster_test()
async def test_an_unsupported_archiver_is_rejected_once_the_cluster_uses_placement(world, tmp_path):
    identity, nodes = tmp_path / "archive.json", world.operator()
    await run_once(world, tmp_path)
    before = json.loads(identity.read_text())
    earlier = ArchiveReport(cluster=world.cluster, archive=int(before["id"], 16), cannot_write=True)
    await nodes.report_archive("h1:2", earlier, 1)
    await add_placed(world, "t", Tally, replicas=1)
    await run_once(world, tmp_path)
    assert (before["format"], json.loads(identity.read_text())) == (1, before | {"format": 2})
    with pytest.raises(Forbidden, match="upgrade the archiver"):
        await nodes.report_archive("h1:2", earlier, 1)
    identity.unlink()  # as if the archiver had died while it replaced the file
    assert Archive(tmp_path).history.files.identity.id == before["id"]
