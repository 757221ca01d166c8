"""Splits in a cluster whose nodes run different classes."""

import asyncio
from types import SimpleNamespace
from typing import Annotated

import pytest

from raftlog import ByKey, Machine, command
from raftlog.admin.members import ChangeUnknown
from raftlog.core.group_list import NO_GROUPS
from raftlog.deploy.old_code.source_store import SourceStore
from raftlog.deploy.upgrade_check import UpgradeChecks
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.server import ServeOptions
from raftlog.server.machine_loader import BadMachine
from raftlog.server.startup.startup_progress import StartupProgress
from raftlog.shards.admin.splits import plan_split, run_split, split_machine
from raftlog.storage.result_log import GroupRecords, Header
from tests.support.cluster import cluster_test, follower_of, run_cluster
from tests.support.placement import group_list, hosts_of
from tests.support.polling import until
from tests.support.splitting import operator_of

pytestmark = pytest.mark.medium


class Unprepared(Machine):
    name = "Club"
    users: frozenset[str] = frozenset()

    @command
    def join(self, user: str) -> None:
        self.users |= {user}


class Unmarked(Unprepared):
    name = "Club"

    @command(shard_by=lambda call: call.user)
    def join(self, user: str) -> None:
        self.users |= {user}


class Club(Unmarked):
    name = "Club"
    users: Annotated[frozenset[str], ByKey] = frozenset()


class OtherFunction(Club):
    name = "Club"

    @command(shard_by=lambda call: call.user.lower())
    def join(self, user: str) -> None:
        self.users |= {user}


async def restart(world, host, machine):
    await host.stop()
    world.machine = machine
    await host.start()
    await until(lambda: host.node.serving)


@pytest.mark.parametrize(
    "other, reason",
    [(Unprepared, "its shard_by"), (Unmarked, "its marks"), (OtherFunction, "the example call")],
)
@cluster_test(machine=Club)
async def test_a_split_waits_for_a_node_with_another_class(world, other, reason):
    members = await operator_of(world)
    plan = await plan_split(members, "club", 2)
    await restart(world, host := follower_of(world), other)
    with pytest.raises(ChangeUnknown, match=f"{host.name}: {reason}.*restart them"):
        await run_split(members, plan, patience=1)
    assert not group_list(world).groups
    await restart(world, host, Club)
    finished = await split_machine(members, "club", 2)
    await until(lambda: len(hosts_of(world, finished.first_child)) == 3)


def test_a_node_that_missed_the_split_loads_the_shards_only_with_the_same_keys(tmp_path):
    clusters = []

    async def scenario(world):
        await until(lambda: all(host.node.serving for host in world.hosts))
        await split_machine(await operator_of(world), "club", 2)
        clusters.append((group_list(world), StartupProgress(world.clock, print)))

    run_cluster(scenario, machine=Club)
    ((listed, progress),) = clusters

    no_results = SimpleNamespace(records_of=lambda group: GroupRecords(Header(group)))

    def load(machine, shard, **options):
        (folder := tmp_path / machine.__name__).mkdir(exist_ok=True)
        checks = UpgradeChecks(
            ServeOptions(data_dir=folder, machine=machine, **options),
            folder,
            1,
            progress,
            print,
            SkippedChecks(print),
        )
        asyncio.run(checks.compare(wal := SimpleNamespace(listed=NO_GROUPS, results=no_results)))
        wal.listed = listed  # the node learns of the split after its start
        return checks.load(listed.groups[shard])

    code = SourceStore(tmp_path, OtherFunction).name
    for shard in (0, 1):
        assert load(Club, shard) is Club
        with pytest.raises(BadMachine, match=f"Ada Lovelace.*another shard key.*--accept-code {code}"):
            load(OtherFunction, shard)
    assert load(OtherFunction, 0, accept_code=code) is OtherFunction
    assert load(OtherFunction, 0) is OtherFunction
