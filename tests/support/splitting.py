"""`Visits`, and the steps of a split in a `SimulatedCluster`."""

import asyncio
from datetime import timedelta
from unittest.mock import patch

from raftlog import Context, Machine, command, query, shard_of_key
from raftlog.admin.reports.status import cluster_warnings
from raftlog.core.split import replacing_split
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.shards.admin.splits import plan_split
from raftlog.shards.splitting.builder import ChildBuilder
from raftlog.testing.loop import run
from raftlog.testing.network import NetworkConditions
from tests.support.cluster import Host, SimulatedCluster, client_of, leader_of, wait_for_leader
from tests.support.placement import begin_split, group_list, hosts_of, members_of, split_machine
from tests.support.polling import until
from tests.support.tally import Tally

USERS = [f"user{number}" for number in range(40)]


class Visits(Machine):
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="user")
    def add(self, user: str) -> int:
        self.counts[user] = self.counts.get(user, 0) + 1
        return self.counts[user]

    @command(shard_by="user")
    def add_later(self, context: Context, user: str, delay: int) -> None:
        context.call_after(timedelta(microseconds=delay), self.add, user)

    @command(shard_by="user")
    def forget(self, user: str) -> None:
        del self.counts[user]

    @query(shard_by="user")
    def count(self, user: str) -> int:
        return self.counts.get(user, 0)

    def keep_keys(self, owns) -> None:
        if "{ada}/stuck" in self.counts or "{bob}/stuck" in self.counts:
            raise ValueError("this state does not divide")
        self.counts = {user: count for user, count in self.counts.items() if owns(user)}


async def visit(world, method=Visits.add, *arguments, users=USERS):
    async with client_of(world, "c") as client:
        return await asyncio.gather(*(client.call(method, user, *arguments) for user in users))


async def wait_for_states(world, groups, count):
    """Wait until three replicas of each shard have exactly the shard's users, each with this count."""

    def states(group):
        return [host.node.replica(group).applier.machine.counts for host in hosts_of(world, group)]

    for shard, group in enumerate(groups):
        own = {user: count for user in USERS if shard_of_key(user, len(groups)) == shard}
        await until(lambda group=group, own=own: states(group) == [own] * 3, 60, interval=0.1)


def seals_of(world, group):
    return [host.node.replica(group).applier.seal for host in hosts_of(world, group)]


def without_builders():
    return patch.object(ChildBuilder, "run", lambda builder: asyncio.sleep(0))


STUCK = ["{bob}/stuck"]
"""A key that keeps the second of two parents from being divided."""


def restored_counts(file):
    """Restore a backup, and let any split end. Return the number of groups of `Visits`, and the users' counts."""
    contents = check_backup(file)
    for state in contents.groups:
        assert state.seal or not replacing_split(contents.listed.splits, state.group)

    async def main():
        first = Visits if contents.groups[0].machine == Visits.name else Tally
        world = SimulatedCluster(
            1, machine=first, weather=NetworkConditions(), cluster=contents.header.cluster + 1
        )
        world.hosts = world.founders = [Host(world, 10 * world.cluster)]
        await restore(file, contents, [world.hosts[0].disk], clock=world.clock)
        await world.start()
        await wait_for_leader(world)
        await asyncio.sleep(2)
        await visit(world, users=STUCK)
        await visit(world, Visits.forget, users=STUCK)
        await until(lambda: not group_list(world).is_splitting, 120, interval=0.2)
        counts = {count - 1 for count in await visit(world)}
        await asyncio.sleep(1)
        node = world.hosts[0].node
        states = [node.replica(group).applier.machine for group in node.groups()]
        assert sorted(
            user for state in states if isinstance(state, Visits) for user in state.counts
        ) == sorted(USERS)
        shards = len(group_list(world).groups_of("visits"))
        await world.stop()
        return shards, counts

    return run(main(), seed=1)


async def split_half(world):
    """Split the first of two shards, and leave the split waiting for the second."""
    await visit(world, users=STUCK)
    await begin_split(world, "visits", 4, keep_parents=10_000_000)
    await until(lambda: "does not divide" in group_list(world).splits[0].problem, 60, interval=0.1)
    assert not leader_of(world).node.machines.directory.splits[0].problem  # any client may read the directory


async def finish_split(world):
    await visit(world, Visits.forget, users=STUCK)
    await split_machine(world, "visits", 4)
    await until(lambda: all(seal.is_released for seal in seals_of(world, 2)))


async def copy_directory(host, folder):
    await asyncio.sleep(0.3)
    await host.stop()
    folder.mkdir()
    for file in await host.disk.names():
        (folder / file).write_bytes(await host.disk.read(file, 0, await host.disk.size(file)))
    await host.start()
    await asyncio.sleep(3)


async def operator_of(world):
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    return members_of(world)


async def findings(members, name="bank", shards=2):
    usage = (await plan_split(members, name, shards)).usage
    return {(finding.subject, finding.kind): finding.count for finding in usage.findings}


async def warnings_of(members):
    return "\n".join(cluster_warnings(await members.operator.statuses(members.known)))
