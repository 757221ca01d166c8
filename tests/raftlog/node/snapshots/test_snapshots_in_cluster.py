"""Snapshots on a running cluster: logs are compacted behind them, and lagging followers fetch them."""

import asyncio

import msgspec
import pytest

from raftlog import SqlMachine, command
from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import encode_call
from raftlog.node.snapshots.retention import Retention
from tests.support.cluster import (
    SMALL,
    SimulatedCluster,
    add,
    call,
    cluster_test,
    follower_of,
    leader_of,
    wait_for_equal_states,
)
from tests.support.polling import until
from tests.support.tally import Tally


@pytest.mark.medium
@cluster_test(seed=1, retention=SMALL)
async def test_log_is_compacted_after_snapshots(world: SimulatedCluster) -> None:
    await add(world, 400)
    await wait_for_equal_states(world)
    for host in world.hosts:
        status = host.node.status()
        assert status.snapshot >= 350
        assert 1 < status.first <= status.snapshot - SMALL.keep_entries + 1
        assert len(host.node.wal.snapshots.all(META_GROUP)) == 2


@pytest.mark.medium
@cluster_test(seed=2, retention=SMALL)
async def test_restart_continues_from_the_snapshot(world: SimulatedCluster) -> None:
    await add(world, 230)
    await wait_for_equal_states(world)
    await world.crash()
    await world.start_again()
    await wait_for_equal_states(world)
    await add(world, 5)
    await wait_for_equal_states(world)
    for host in world.hosts:
        read = host.node.query(META_GROUP, 1, encode_call(Tally.read, "x"))
        assert msgspec.msgpack.decode(read.body) == 235, "the state is not the log's"
        assert host.node.status().first > 1, "it applied the whole log anew: no test"


@pytest.mark.medium
@cluster_test(seed=3, retention=SMALL)
async def test_lagging_follower_fetches_a_snapshot(world: SimulatedCluster) -> None:
    away = follower_of(world)
    await add(world, 20)
    await away.crash()
    await add(world, 400)
    await away.start()
    await wait_for_equal_states(world)
    assert away.node.status().first > 1, "it got the whole log: no test"
    assert any("needs entry" in line for line in world.log)
    await away.crash()
    await away.start()
    await wait_for_equal_states(world)


@pytest.mark.medium
@cluster_test(seed=4, retention=SMALL)
async def test_compaction_does_not_wait_for_a_silent_follower(world: SimulatedCluster) -> None:
    """Nothing can be decided until the state has come: of three, one hangs, and it is asked before the leader."""
    leader = leader_of(world)
    away, hung = (host for host in world.hosts if host is not leader)
    await away.crash()
    await add(world, 400)
    world.network.hang(hung.name)
    await away.start()
    began = asyncio.get_running_loop().time()
    await until(lambda: away.node is not None and away.node.status().applied >= 400, interval=0.1)
    assert any("needs entry" in line for line in world.log), "it got the whole log: no test"
    assert asyncio.get_running_loop().time() - began < 8, "virtual seconds"


@pytest.mark.medium
@cluster_test(seed=6, retention=SMALL)
async def test_fetched_snapshot_that_fails_to_commit_is_removed(world: SimulatedCluster) -> None:
    """Its parts are as large as the state: on a full disk they would stand in the way of everything else."""
    away = follower_of(world)
    await away.crash()
    await add(world, 400)
    away.rules = "snapshot.before_allocate=1st:error"
    await away.start()
    for _ in range(500):
        await asyncio.sleep(0.01)
        if away.failpoints.fired:
            break
    await asyncio.sleep(0.05)
    assert away.failpoints.fired, "it fetched none: no test"
    assert [name for name in await away.disk.names() if name.endswith((".part", ".snap"))] == []
    away.failpoints.disarm("snapshot.before_allocate")
    await wait_for_equal_states(world)


class Notes(SqlMachine):
    migrations = ("create table notes (text text)",)

    @command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes values (?)", (text,))


@pytest.mark.medium
@cluster_test(machine=Notes, retention=Retention(entries=20, bytes=5_000))
async def test_large_states_are_written_seldom(world: SimulatedCluster) -> None:
    await call(world, encode_call(Notes.add, "x" * 100_000))
    taken = []
    for _ in range(2):
        for _ in range(60):
            await call(world, encode_call(Notes.add, "small"))
        await wait_for_equal_states(world)
        taken.append([len(host.node.wal.snapshots.all(META_GROUP)) for host in world.hosts])
    assert taken == [[1] * 3, [2] * 3], "100 KB are worth 25 KB of entries, or 5 times 20 of them"
