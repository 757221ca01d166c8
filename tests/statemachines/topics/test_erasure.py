"""Snapshots contain no bytes of deleted records."""

from random import Random

import pytest

from raftlog import Context, encode_call
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from statemachines.topics import Topics
from statemachines.topics.partitions import append_buffer, compression, segments
from tests.statemachines.topics.machines import empty_topics, new_topics, read_part
from tests.statemachines.topics.record_batches import batch, keyed, read_records
from tests.statemachines.topics.support import Cluster, compact, restored
from tests.support.logs import Log, sessionless

SECRET = b"hunter2"


def stored_bytes(machine):
    """Both kinds of snapshot, with the whole content of shared files."""
    view = machine.capture()
    return b"".join(
        chunk if isinstance(chunk, bytes) else b"".join(chunk.pieces())
        for chunk in (*machine.write(view), *machine.write_shared(view))
    )


def compared(topics):
    view = topics.capture()
    return [b"".join(part) for detail in ("quick", "full") for _, part in topics.state_parts(view, detail)]


def records_from(topics, offset):
    found = []
    while more := read_records(read_part(topics, offset).records):
        found += [record[:3] for record in more]
        offset = more[-1][0] + 1
    return found


@pytest.mark.parametrize("seed", range(12))
def test_exactly_the_deleted_records_are_erased(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(append_buffer, "FILE_BYTES", 300)
    monkeypatch.setattr(segments, "_INDEX_STEP", 150)
    random, written, start = Random(seed), [], 0
    settings = {"segment.ms": "5", "cleanup.policy": random.choice(["delete", "compact,delete"])}
    topics, replica = new_topics(tmp_path, **settings), new_topics(**settings)
    for step in range(1, 20):
        for _ in range(random.randrange(4)):
            offsets = range(len(written), len(written) + random.randint(1, 4))
            written += (new := [(at, random.randrange(1000), b"<key %d>" % at) for at in offsets])
            codec, times = random.randrange(5) * (seed % 2), [time for _, time, _ in new]
            data = keyed(*((key, b"") for *_, key in new), times=times, attributes=codec)
            for each in (topics, replica):
                each.append(Context(log_time=step * 1000), "t", 0, data)
        view = topics.capture()
        captured = list(topics.write(view))
        start = min(start + random.randrange(7), len(written))
        assert topics.delete_records("t", 0, start) == replica.delete_records("t", 0, start) == start
        assert list(topics.write(view)) == captured, "a snapshot in progress is unchanged"

        stored, replica = stored_bytes(topics), restored(replica)
        assert not [key for *_, key in written[:start] if key in stored]
        assert compared(topics) == compared(replica)
        latest = max((record[:2] for record in written[start:]), key=lambda each: each[1], default=None)
        for each in (topics, replica):
            assert records_from(each, start) == written[start:]
            assert each.latest("t", 0) == latest
        if random.random() < 0.3:
            chunks, topics = list(topics.write_shared(topics.capture())), empty_topics(tmp_path)
            topics.restore_shared(chunks, Topics.version)


@pytest.mark.parametrize("groups", [0, 1])
@pytest.mark.parametrize("way", ["records", "retention", "topic"])
def test_each_way_of_deleting_erases(way, groups):
    cluster = Cluster(groups)
    cluster.home.create(cluster.context(), "t", 1, {})
    cluster.deliver()
    holder = cluster.holder("t", 0)
    holder.append(Context(), "t", 0, batch(SECRET, b"public"))
    assert SECRET in stored_bytes(holder)
    if way == "records":
        holder.delete_records("t", 0, 1)
    elif way == "retention":
        holder.expire(cluster.context())
    else:
        cluster.home.delete("t")
        cluster.deliver()
    assert SECRET not in stored_bytes(holder)


@pytest.mark.medium
def test_compaction_erases_a_superseded_value_in_a_partly_deleted_segment():
    topics = new_topics(**{"cleanup.policy": "compact,delete", "max.compaction.lag.ms": "1"})
    topics.append(Context(log_time=1), "t", 0, keyed((b"a", b""), (b"b", SECRET)))
    topics.append(Context(log_time=1), "t", 0, keyed((b"b", None)))
    topics.delete_records("t", 0, 1)
    topics.append(Context(log_time=5000), "t", 0, keyed((b"c", b"")))
    compact(topics, 5000)
    assert SECRET not in stored_bytes(topics)
    assert records_from(topics, 1) == [(2, 1000, b"b"), (3, 1000, b"c")]


def test_erased_bytes_do_not_count_for_retention():
    topics = new_topics(**{"retention.bytes": "1000"})
    for data in (batch(bytes(2000), b"kept"), batch(b"last")):
        topics.append(Context(), "t", 0, data)
    topics.delete_records("t", 0, 1)
    assert not topics.has_expired(0)


def test_a_replica_that_cannot_decompress_keeps_the_batch_and_does_not_diverge(monkeypatch):
    complete, lacking = new_topics(), new_topics()
    for each in (complete, lacking):
        each.append(Context(), "t", 0, batch(SECRET, b"public", attributes=3))
    complete.delete_records("t", 0, 1)
    with monkeypatch.context() as patch:
        patch.setattr(compression, "MAX_BYTES", 1)
        lacking.delete_records("t", 0, 1)
    assert compared(complete) == compared(lacking)
    assert SECRET in stored_bytes(lacking)
    assert "partition 0 of 't' keeps deleted records" in restored(lacking).cleanup_failure()
    lacking.delete_records("t", 0, 1)
    assert SECRET not in stored_bytes(lacking)
    assert not lacking.cleanup_failure()


@pytest.mark.parametrize("level", [9, 10])
def test_erasing_needs_level_10(level):
    applier = Applier(Topics, versions=Versions(level, Topics.version))
    calls = [
        encode_call(Topics.create, "t", 1, {}),
        encode_call(Topics.append, "t", 0, batch(SECRET, b"public")),
        encode_call(Topics.delete_records, "t", 0, 1),
    ]
    applier.apply(Log().entry(*map(sessionless, calls)))
    assert (SECRET in stored_bytes(applier.machine)) == (level == 9)
