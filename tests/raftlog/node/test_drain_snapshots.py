"""The last snapshot of a stopping node covers all that the node has applied, and only such a stop counts as clean."""

import asyncio
from unittest.mock import patch

from raftlog.storage.snapshots.writer import SnapshotWriter
from tests.raftlog.deploy.support import Till, pay, till_test, wait_until_ready
from tests.raftlog.node.state.support import stop
from tests.support.cluster import cluster_test, follower_of, node_of, wait_for_equal_states


class Bulky(Till):
    def capture(self):
        return None

    def write(self, view):
        return (bytes(1024) for _ in range(60))

    def restore(self, chunks, version):
        list(chunks)


@till_test()
async def test_a_drained_node_applies_nothing_after_its_last_snapshot(world):
    await pay(world)
    await wait_for_equal_states(world)
    node = node_of(follower_of(world))
    await node.drain(5)
    await pay(world)
    await asyncio.sleep(1)
    state = node.replica(0).raft.state
    assert node.applied(0) == state.snapshot.index < state.committed


@cluster_test(nodes=1, machine=Bulky)
async def test_a_slow_last_snapshot_is_awaited_while_it_makes_progress(world):
    node, write = node_of(world.hosts[0]), SnapshotWriter.write

    async def write_slowly(writer, piece):
        await asyncio.sleep(1)
        await write(writer, piece)

    await pay(world)
    began = world.loop.time()
    with patch.object(SnapshotWriter, "write", write_slowly):
        await node.drain(5)
    assert node.applied(0) == node.replica(0).raft.state.snapshot.index
    assert world.loop.time() - began > 60


@till_test(nodes=1)
async def test_a_kill_is_not_taken_for_the_clean_stop_before_it(world):
    (host,) = world.hosts
    for release, how in enumerate(("term", "unsaved", "term", "kill")):
        await pay(world)
        await stop(host, how)
        host.codes.environment = {"money": str(release)}
        await host.start()
        assert node_of(host).replica(0).state.evidence(0).is_complete == (how == "term")
        await wait_until_ready(host)
