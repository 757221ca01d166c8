"""A link that fills a table stops where the topic has lost unread records or deletions, and at no other gap."""

import msgspec
import pytest

from jepsen_like.sim.node.topic_cleanup import simulated_cleanup
from statemachines.topics import Topics
from statemachines.topics.links import worker
from statemachines.topics.links.table_sink import TableSink
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster

pytestmark = pytest.mark.virtual_time
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "1"}
HOUR = 3_600_000_000


def topic(settings=COMPACTED, partitions=1):
    world = FakeLinkCluster()
    world.topics.run(Topics.create, "t", partitions, settings)
    return world


def write(world, *ids, partition=0):
    """Write each record in a segment of its own. A negative id deletes the row."""
    for id in ids:
        world.time += 10_000
        world.produce(({"id": abs(id)}, {"id": id} if id > 0 else None), partition=partition)


def compact(world, *, after_hours=0):
    world.time += after_hours * HOUR
    with simulated_cleanup():
        for _ in range(2):  # the second call installs the result of the first
            assert world.topics.machine.compact(world.time // 1000) == ""


def expire_tombstones(world):
    compact(world)
    compact(world, after_hours=25)


def ids(world):
    return [id for (id,) in world.rows("select id from t order by id", "copy")]


async def filled(world):
    world.fill(create=True)
    await world.settle()
    return world


async def assert_stops(world, reason):
    await world.settle(failing=["in"])
    assert world.status("in").state == "failed"
    assert reason in world.status("in").error


async def deliver_one_batch(world, monkeypatch):
    """Let the link deliver its next batch, and hold back all others."""
    deliveries = []

    async def write_once(self, records, ends):
        if deliveries:
            raise TimeoutError
        if count := await original(self, records, ends):
            deliveries.append(count)
        return count

    original, read = TableSink._write, worker.Worker.read
    with monkeypatch.context() as patch:
        patch.setattr(TableSink, "_write", write_once)
        patch.setattr(TableSink, "read", lambda self, *place: read(self, *place, max_bytes=1))
        await world.settle(failing=["in"])
    assert deliveries == [1]


@pytest.mark.parametrize("remedy", ["recreate the link", "drop the table"])
@pytest.mark.parametrize("cause", ["retention", "erasure", "compaction"])
async def test_a_link_stops_before_a_gap_until_the_table_is_filled_again(cause, remedy):
    world = topic(COMPACTED if cause == "compaction" else {"segment.ms": "1"})
    write(world, 1)
    await filled(world)
    write(world, -1)
    if cause == "retention":
        world.time += 8 * 24 * HOUR
    write(world, 2, 3)
    if cause == "compaction":
        expire_tombstones(world)
    elif cause == "retention":
        world.topics.run(Topics.expire)
    else:
        world.topics.run(Topics.delete_records, "t", 0, 2)
    await assert_stops(world, "delete.retention.ms" if cause == "compaction" else "offsets 1 to 1")
    assert ids(world) == [1]
    if remedy == "drop the table":
        world.sql("drop table t", db="copy")
    else:
        world.topics.run(Topics.remove_link, "in")
        world.sql("delete from t", db="copy")
        world.fill(create=True)
    await world.settle()
    assert ids(world) == [2, 3]


@pytest.mark.parametrize("partitions", [1, 2], ids=["added", "empty"])
async def test_a_link_stops_if_it_misses_the_first_records_of_a_partition(partitions):
    world = await filled(topic({}, partitions))
    if partitions == 1:
        world.topics.run(Topics.extend, "t", 2)
    write(world, 1)
    write(world, 2, 3, partition=1)
    world.topics.run(Topics.delete_records, "t", 1, 1)
    await assert_stops(world, "partition 1")
    assert world.status("in").delivered == 0


async def test_a_link_stops_if_records_are_deleted_just_before_it_reads_them(monkeypatch):
    async def read(self, *place):
        world.topics.run(Topics.delete_records, "t", 0, 2)
        return await worker.Worker.read(self, *place)

    world = topic({})
    write(world, 1)
    await filled(world)
    write(world, 2, 3)
    monkeypatch.setattr(TableSink, "read", read)
    await assert_stops(world, "offsets 1 to 1")
    assert ids(world) == [1]


async def test_a_link_needs_no_record_that_was_deleted_before_its_start_or_after_delivery():
    world = topic({})
    write(world, 1, 2)
    world.topics.run(Topics.delete_records, "t", 0, 1)
    await filled(world)
    world.topics.run(Topics.delete_records, "t", 0, -1)
    write(world, 3)
    await world.settle()
    assert ids(world) == [2, 3]


@pytest.mark.parametrize(
    "unread, hours, rows",
    [((2, 2, 3), 100, [1, 2, 3]), ((-1, 2, 2, 3), 23, [2, 3]), ((-1, 1, 3), 100, [1, 3])],
    ids=["superseded row", "retained tombstone", "superseded tombstone"],
)
async def test_a_late_link_continues_if_compaction_has_kept_its_deletions(unread, hours, rows):
    world = topic()
    write(world, 1, 9, -9)
    await filled(world)
    write(world, *unread)
    compact(world)
    compact(world, after_hours=hours)
    assert len(world.records()) < 3 + len(unread)
    await world.settle()
    assert (ids(world), world.status("in").warning) == (rows, "")


async def test_a_missed_tombstone_is_remembered_after_a_restart_and_a_longer_retention():
    world = topic()
    write(world, 1)
    await filled(world)
    write(world, -1, 2)
    expire_tombstones(world)
    world.topics.run(Topics.configure, "t", {"delete.retention.ms": str(10**12)})
    write(world, 2, 3)
    compact(world)
    world.restore({"topics": world.topics.copy()})
    await assert_stops(world, "delete.retention.ms")


@pytest.mark.parametrize("was_compacted", [False, True])
async def test_a_slow_new_link_needs_only_the_tombstones_of_rows_that_it_could_read(
    was_compacted, monkeypatch
):
    world = topic()
    write(world, 1, 2, 3, -1, 4)
    if was_compacted:
        compact(world)
    world.fill(create=True)
    await deliver_one_batch(world, monkeypatch)
    expire_tombstones(world)
    if was_compacted:
        await world.settle()
        assert ids(world) == [2, 3, 4]
    else:
        await assert_stops(world, "delete.retention.ms")


async def test_a_new_link_needs_the_tombstone_of_a_row_from_a_less_compacted_replica(monkeypatch):
    world = topic()
    write(world, 1, 2, 3, -2, 4)
    world.fill(create=True)
    uncompacted, compacted = Topics(), world.topics.machine
    uncompacted.restore(world.topics.copy()[0], Topics.version)
    compact(world)
    await deliver_one_batch(world, monkeypatch)
    world.topics.machine = uncompacted
    await deliver_one_batch(world, monkeypatch)
    assert ids(world) == [1, 2]
    world.topics.machine = compacted
    compact(world, after_hours=25)
    await assert_stops(world, "delete.retention.ms")


@pytest.mark.parametrize("is_behind", [False, True])
async def test_release_0_6_may_have_removed_tombstones_wherever_it_has_compacted(is_behind):
    world = topic()
    write(world, 1)
    await filled(world)
    write(world, 2, 2, 3)
    if not is_behind:
        await world.settle()
    compact(world)
    partition = world.topics.machine._store.partition("t", 0)
    partition.compacted = msgspec.convert(
        msgspec.structs.astuple(partition.compacted)[:3], type(partition.compacted)
    )
    write(world, 4)
    compact(world)
    if is_behind:
        await assert_stops(world, "delete.retention.ms")
    else:
        await world.settle()
        assert ids(world) == [1, 2, 3, 4]
