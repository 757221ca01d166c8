"""`LiveCopy` and `Watch.batches` on a simulated cluster, and `BlockingLiveCopy` on a real one."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from raftlog import NOW, Compacted, LocalCluster
from raftlog.node.snapshots.retention import Retention
from statemachines.kv import BulkDeleted, Changed, Delete, KeyValue, Put
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.watch import Watch, load_prefix
from tests.support.cluster import SimulatedCluster, client_of, cluster_test, leader_of


@cluster_test(machine=KeyValue)
async def test_a_copy_sees_a_large_deletion_of_a_wider_prefix_or_a_lease_at_once(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "user") as user, LiveCopy(user, "a/z/") as copy:
        for end_lease in (False, True):
            lease = await user.call(KeyValue.grant_lease, "1min")
            keys = [*(f"a/{n}" for n in range(2500)), "a/z/1"]
            await copy.wait_for(
                await user.call(KeyValue.put_many, [Put(key, b"", lease=lease) for key in keys])
            )
            before = copy.snapshot()
            version = await user.call(KeyValue.store_version)
            await (
                user.call(KeyValue.revoke_lease, lease)
                if end_lease
                else user.call(KeyValue.delete_prefix, "a/")
            )
            await copy.wait_for(version + 1)
            assert (dict(before), dict(copy)) == ({"a/z/1": b""}, {})


@cluster_test(machine=KeyValue)
async def test_staleness_is_low_on_a_quiet_prefix_and_grows_without_a_majority(
    world: SimulatedCluster,
) -> None:
    clock = asyncio.get_running_loop().time
    async with client_of(world, "user") as user, LiveCopy(user, "a/", clock=clock) as copy:
        await copy.wait_for(await user.call(KeyValue.put, "elsewhere", b""))
        await asyncio.sleep(10)
        assert copy.staleness < 2.5
        followers = [host.name for host in world.hosts if host is not leader_of(world)]
        world.network.partition(*([host.name] for host in world.hosts))
        world.network.isolate("user", followers)  # or they would confirm reads as witnesses
        with pytest.raises(TimeoutError, match="did not reach 99"):
            await copy.wait_for(99, timeout=10)
        assert copy.staleness >= 10
        world.network.heal()
        await asyncio.sleep(15)
        assert (copy.staleness < 2.5, copy.error) == (True, None)


@pytest.mark.medium
@cluster_test(machine=KeyValue, retention=Retention(event_bytes=20_000))
async def test_a_copy_keeps_its_contents_while_cut_off_and_loads_again_after_a_gap(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "writer") as writer, client_of(world, "reader") as reader:
        await writer.call(KeyValue.put, "a/old", b"")
        async with LiveCopy(reader, "a/") as copy:
            world.network.isolate("reader", [host.name for host in world.hosts])
            await writer.call(KeyValue.txn, then=[Delete("a/old"), Put("a/new", b"")])
            for _ in range(100):
                version = await writer.call(KeyValue.put, "a/large", bytes(5_000))
            await asyncio.sleep(10)
            with pytest.raises(Compacted):
                await anext(writer.subscribe(Changed))
            assert list(copy) == ["a/old"]
            world.network.heal()
            await copy.wait_for(version, timeout=60)
            assert sorted(copy) == ["a/large", "a/new"]


@cluster_test(machine=KeyValue)
async def test_a_load_of_several_pages_is_of_one_instant(world: SimulatedCluster) -> None:
    async with client_of(world, "user") as user:
        await user.call(KeyValue.put_many, [Put(f"{n:04}", b"0") for n in range(3000)])
        await asyncio.sleep(1)  # so that no slow sync holds back the writes below
        loading, count = asyncio.create_task(load_prefix(user, "")), 0
        while not loading.done():
            count += 1
            await user.call(KeyValue.put_many, [Put(key, b"%d" % count) for key in ("0000", "2999")])
        items, changes = loading.result()
        await changes.close()
        assert items["0000"].value == items["2999"].value != b"0"


@cluster_test(machine=KeyValue)
async def test_a_watch_yields_one_batch_per_command_and_resumes_between_them(world: SimulatedCluster) -> None:
    async with client_of(world, "user") as user:
        await user.call(KeyValue.put, "a/z/0", b"")
        watch = Watch(user, "a/z/")
        batches = watch.batches()
        assert await anext(batches) == (Changed("a/z/0", b"", 1),)
        await asyncio.gather(
            user.call(KeyValue.txn, then=[Put("a/z/1", b""), Put("b", b""), Delete("a/z/0")]),
            user.call(KeyValue.put_many, [Put("a/z/2", b""), *(Put(f"a/{n}", b"") for n in range(1000))]),
        )
        await user.call(KeyValue.delete_prefix, "a/")
        assert await anext(batches) == (Changed("a/z/1", b"", 2), Changed("a/z/0", None, 4))
        await watch.close()
        resumed = Watch(user, "a/z/", start=watch.position or NOW)
        batches = resumed.batches()
        assert await anext(batches) == (Changed("a/z/2", b"", 5),)
        assert await anext(batches) == (BulkDeleted("a/", True, 1006),)
        await resumed.close()


FORKING = """
import os, sys
from raftlog import BlockingClient
from statemachines.kv import KeyValue
from statemachines.kv.live_copy import BlockingLiveCopy

client = BlockingClient(sys.argv[1:], deadline=60)
flags = BlockingLiveCopy(client, "flags/")
client.call(KeyValue.put, "flags/a", b"parent")
assert flags["flags/a"] == b"parent"
if os.fork() == 0:
    assert flags["flags/a"] == b"parent"
    flags.wait_for(client.call(KeyValue.put, "flags/a", b"child"), timeout=60)
    print(flags["flags/a"].decode(), flush=True)
    sys.exit()
assert os.wait()[1] == 0
flags.wait_for(client.call(KeyValue.store_version), timeout=60)
print(flags["flags/a"].decode())
"""


@pytest.mark.slow
async def test_a_blocking_copy_loads_on_its_first_read_and_survives_a_fork(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, nodes=1) as cluster:
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, *cluster.addresses]
        done = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, text=True, timeout=180, check=False
        )
    assert (done.stdout.split(), done.returncode) == (["child", "child"], 0), done.stderr
    assert "Traceback" not in done.stderr
