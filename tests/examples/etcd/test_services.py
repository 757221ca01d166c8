"""Watches, leases, limits and faults, in virtual time. A URL names a bug of the same kind in another server."""

import asyncio

import pytest
from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError
from raft_etcd.machine import Etcd

from raftlog import encode_call
from tests.examples.etcd.clients import ALL, call, services_at, watching
from tests.support import cluster
from tests.support.cluster import cluster_test, follower_of, leader_of


def follower(world):
    return services_at(world, follower_of(world))


def revisions(response):
    return [event.kv.mod_revision for event in response.events]


@cluster_test(machine=Etcd)
async def test_a_follower_reads_its_own_writes_and_a_new_watch_skips_all_earlier_writes(world):
    etcd, leader = follower(world), services_at(world, leader_of(world))
    for _ in range(10):
        written = await call(etcd, "put", key=b"a")
        assert (await call(etcd, "range", key=b"a", serializable=True)).header == written.header
        written = await call(leader, "put", key=b"a")
        assert (await call(etcd, "range", key=b"a")).header == written.header
        written = await call(leader, "put", key=b"a")
        async with watching(etcd) as stream:
            assert (await stream.create(key=b"a")).header == written.header


@cluster_test(machine=Etcd)
async def test_a_watch_from_the_compaction_gets_its_deletion(world):
    """https://github.com/etcd-io/etcd/issues/18089, https://github.com/k3s-io/kine/pull/747"""
    await call(etcd := follower(world), "put", key=b"a")
    await call(etcd, "delete_range", key=b"a")
    await call(etcd, "compact", revision=3)
    async with watching(etcd) as stream:
        await stream.create(key=b"a", start_revision=3)
        assert (await stream.receive()).events == [
            pb.Event(type="DELETE", kv={"key": b"a", "mod_revision": 3})
        ]
        await stream.create(key=b"a", start_revision=2)
        assert await stream.receive() == pb.WatchResponse(
            header={}, watch_id=1, canceled=True, compact_revision=3
        )


@cluster_test(machine=Etcd)
async def test_a_key_that_one_revision_deletes_and_creates_has_no_previous_version(world):
    await call(etcd := follower(world), "put", key=b"a")
    await call(etcd, "txn", success=[{"delete_range": ALL}, {"put": {"key": b"a"}}])
    async with watching(etcd) as stream:
        await stream.create(key=b"a", start_revision=3, prev_kv=True)
        assert [event.HasField("prev_kv") for event in (await stream.receive()).events] == [True, False]


@cluster_test(machine=Etcd)
async def test_a_slow_client_gets_every_event_before_the_progress(world):
    """https://github.com/xline-kv/Xline/issues/677"""
    async with watching(etcd := follower(world)) as stream:
        await stream.create(**ALL)
        for _ in range(12):
            await call(etcd, "put", key=b"a", value=bytes(100_000))
        stream.send(progress={})
        seen = []
        while (response := await stream.receive()).events:
            seen += revisions(response)
        assert (seen, response.watch_id, response.header.revision) == (list(range(2, 14)), -1, 13)


@cluster_test(machine=Etcd)
async def test_no_progress_lies_before_the_start_of_a_watch(world):
    """https://github.com/etcd-io/etcd/pull/21367, https://github.com/rancher/rke2/pull/9405"""
    async with watching(etcd := follower(world)) as stream:
        await stream.create(key=b"a", start_revision=3, progress_notify=True)
        stream.send(progress={})
        await asyncio.sleep(11)
        assert stream.responses.empty()
        await call(etcd, "put", key=b"a")
        for watch_id in (-1, 0, 0):
            assert await stream.receive() == pb.WatchResponse(header={"revision": 2}, watch_id=watch_id)


@cluster_test(machine=Etcd)
async def test_ending_a_watch_or_a_stream_leaves_the_others(world):
    """https://github.com/xline-kv/Xline/issues/252"""
    async with watching(etcd := follower(world)) as stream:
        assert [(await stream.create(key=b"a", watch_id=id)).watch_id for id in (1, 0, 0, 1)] == [1, 0, 2, -1]
        async with watching(etcd) as other:
            await other.create(key=b"a")
        for id in (0, 1):
            stream.send(cancel={"watch_id": id})
            assert (await stream.receive()).canceled
        await call(etcd, "put", key=b"a")
        assert (await stream.receive()).watch_id == 2


@pytest.mark.medium
@cluster_test(machine=Etcd, nodes=2)
async def test_a_revision_larger_than_any_raftlog_message_is_split_only_on_request(world):
    etcd = follower(world)
    for number in range(20):
        await call(etcd, "put", key=b"%d" % number, value=bytes(1 << 20))
    assert len((await call(etcd, "range", **ALL)).kvs) == 20
    with pytest.raises(EtcdError, match="response is too large"):
        await call(etcd, "txn", success=[{"put": {"key": b"a"}}, *[{"range": ALL}] * 127])
    with pytest.raises(EtcdError, match=r"the request failed: .* changed nothing"):
        await call(etcd, "delete_range", **ALL, prev_kv=True)
    assert (await call(etcd, "delete_range", **ALL)).deleted == 20
    assert (await call(etcd, "range", **ALL)).count == 0
    async with watching(etcd) as stream:
        await stream.create(**ALL, start_revision=22, prev_kv=True)
        assert revisions(await stream.receive()) == [22] * 20
        await stream.create(**ALL, start_revision=22, prev_kv=True, fragment=True)
        assert [(await stream.receive()).fragment for _ in range(20)] == [True] * 19 + [False]


@cluster_test(machine=Etcd)
async def test_a_renewed_lease_outlives_the_leader_and_then_expires_in_one_revision(world):
    lease = (await call(etcd := follower(world), "lease_grant", ttl=10)).id
    for key in (b"a", b"b"):
        await call(etcd, "put", key=key, lease=lease)
    async with watching(etcd, needs_leader=True) as stream:
        await stream.create(**ALL)
        await leader_of(world).crash()
        for _ in range(3):
            await asyncio.sleep(6)
            assert (await call(etcd, "lease_keep_alive", id=lease)).ttl == 10
        await asyncio.sleep(6.5)
        assert (await call(etcd, "lease_time_to_live", id=lease)).ttl == 3
        assert revisions(await stream.receive()) == [4, 4]


@cluster_test(machine=Etcd)
async def test_a_full_store_recovers_by_deletion_and_compaction(world):
    await cluster.call(world, encode_call(Etcd.set_quota, 1300))
    await call(etcd := follower(world), "put", key=b"a", value=bytes(1000))
    for method, fields in (
        ("put", {"key": b"a", "ignore_value": True}),
        ("txn", {"success": [{"put": {"key": b"b"}}]}),
        ("lease_grant", {"ttl": 5}),
    ):
        with pytest.raises(EtcdError, match="database space exceeded"):
            await call(etcd, method, **fields)
    await call(etcd, "txn", success=[{"delete_range": ALL}])
    await call(etcd, "compact", revision=3)
    assert (await call(etcd, "put", key=b"b", value=bytes(1000))).header.revision == 4


@cluster_test(machine=Etcd)
async def test_without_a_quorum_only_local_requests_work(world):
    etcd = services_at(world, survivor := follower_of(world))
    await call(etcd, "put", key=b"a")
    async with watching(etcd, needs_leader=True) as stream:
        await stream.create(**ALL)
        for host in world.hosts:
            if host is not survivor:
                await host.crash()
        with pytest.raises(EtcdError, match="no leader"):
            await stream.task
    for method in ("put", "range"):
        with pytest.raises(EtcdError, match="timed out"):
            await call(etcd, method, key=b"a")
    assert (await call(etcd, "range", key=b"a", serializable=True)).count == 1
    assert (await call(etcd, "status")).leader == 0
    assert [member.name for member in (await call(etcd, "member_list")).members] == ["h1", "h2", "h3"]
