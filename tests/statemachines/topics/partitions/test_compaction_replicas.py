"""Compacted Kafka topics: each replica compacts at its own time, and all give clients the same records."""

import pytest

from jepsen_like.sim.node.topic_cleanup import simulated_cleanup
from raftlog import Context
from raftlog.machine.applying.state_parts import digest_of_state
from statemachines.topics import Topics
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import Part
from statemachines.topics.partitions import compaction
from tests.statemachines.topics.machines import empty_topics, new_topics, read_part
from tests.statemachines.topics.record_batches import keyed, read_records
from tests.statemachines.topics.support import compact

SMALL = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20)}
VALUE = b"v" * 50_000
HOUR = 3600 * 1_000_000


@pytest.fixture
def topics(tmp_path):
    return new_topics(tmp_path / "one", **SMALL)


def write(topics, *keys, value=VALUE, **options):
    pairs = [(key, value) for key in keys]
    return topics.append(Context(**options), "t", 0, keyed(*pairs))


def read(topics, offset=0):
    """All records from there on, as a consumer gets them."""
    found = []
    while True:
        answer = read_part(topics, offset, 200_000)
        assert answer.code == Code.NONE
        if not answer.records:
            assert offset == answer.end
            return found
        new = [each for each in read_records(answer.records) if each[0] >= offset]
        assert new, "a consumer gets further with each answer"
        found += new
        offset = new[-1][0] + 1


@pytest.mark.slow
def test_compacted_topics_can_be_read_from_any_offset(topics):
    for number in range(90):
        write(topics, b"%d" % (number % 7), b"once %d" % number if number < 3 else b"%d" % (number % 5))
    before, size = read(topics), topics.sizes()["t"][0]
    compact(topics)
    after = read(topics)
    assert topics.sizes()["t"][0] < size / 3
    assert {key: offset for offset, _, key, _ in after} == {key: offset for offset, _, key, _ in before}
    assert set(after) < set(before)
    for offset in range(180):
        assert read(topics, offset) == [each for each in after if each[0] >= offset]
    compact(topics)
    assert read(topics) == after


@pytest.mark.slow
def test_small_segments_are_merged(topics):
    for number in range(200):
        write(topics, b"a", b"%d" % (number % 5))
        if number % 50 == 0:
            compact(topics)
    compact(topics)
    (part,) = topics._topics["t"].partitions.values()
    assert len(part.compactable_segments()) <= 3, "their number does not grow with what was ever written"


@pytest.mark.medium
def test_replicas_with_different_compaction_share_snapshots(tmp_path):
    one, other = new_topics(tmp_path / "one", **SMALL), new_topics(tmp_path / "two", **SMALL)
    for number in range(60):
        for each in (one, other):
            write(each, b"%d" % (number % 3))
    compact(one)
    view = one.capture()
    for write_it, restore_it in (("write", "restore"), ("write_shared", "restore_shared")):
        third = empty_topics(tmp_path / write_it)
        getattr(third, restore_it)(getattr(one, write_it)(view), 2)
        assert read(third) == read(one)
        assert third.sizes() == one.sizes()
        assert third._topics["t"].dirty_partitions(0) == [], "it knows how far that one was"
        assert write(third, b"a") == 60
    assert read(other) != read(one)
    assert digest_of_state(other, 0) == digest_of_state(one, 0), "no replica is taken for a wrong one"
    compact(other)
    assert read(other) == read(one)


@pytest.mark.medium
def test_commands_do_not_depend_on_compaction():
    one, other = new_topics(**SMALL), new_topics(**SMALL)
    for number in range(90):
        for each in (one, other):
            write(each, b"%d" % (number % 3))
    compact(one)
    for before in (3, 30, 61, -1):
        assert one.delete_records("t", 0, before) == other.delete_records("t", 0, before)
        assert digest_of_state(other, 0) == digest_of_state(one, 0)
    assert write(one, b"a") == write(other, b"a")


@pytest.mark.medium
def test_the_leader_decides_the_retention_of_compacted_topics(topics):
    retention = {"retention.ms": str(HOUR // 1000), "retention.bytes": "2500000"}
    topics.configure("t", {"cleanup.policy": "compact,delete", **retention})
    for hour in range(3):
        for number in range(40):
            write(topics, b"%d %d" % (hour, number % 20), log_time=hour * HOUR + 1)
    compact(topics)
    assert not topics.has_expired(9 * HOUR), "a command that looks at sizes would differ between nodes"
    assert topics.surplus(2 * HOUR) == [("t", 0, 60)], "the first hour is too old, and the rest over the size"
    topics.delete_records("t", 0, 60)
    assert topics.surplus(2 * HOUR) == []
    topics.configure("t", {"cleanup.policy": "compact"})
    assert topics.surplus(99 * HOUR) == []


@pytest.mark.medium
def test_records_deleted_during_compaction_stay_deleted(topics):
    for number in range(60):
        write(topics, b"%d" % number)
    topics.compact(0)
    topics.delete_records("t", 0, 59)
    topics._store._compacting._thread.join()
    compact(topics)
    assert [offset for offset, *_ in read(topics, 59)] == [59]
    assert topics.sizes()["t"][0] < 1 << 20


@pytest.mark.medium
def test_a_failed_compaction_changes_nothing_and_is_reported(topics, monkeypatch):
    for number in range(60):
        write(topics, b"%d" % (number % 2))
    before = read(topics)
    monkeypatch.setattr(compaction, "_PROGRAM", "import sys; sys.exit('out of memory')")
    topics.compact(0)
    topics._store._compacting._thread.join()
    assert topics.compact(0) == "out of memory"
    assert topics.cleanup_failure() == "could not compact partition 0 of 't': out of memory"
    assert read(topics) == before
    monkeypatch.undo()
    compact(topics, 59_999)
    assert read(topics) == before, "the retry waits for a minute"
    compact(topics, 60_000)
    assert not topics.cleanup_failure()
    assert len(read(topics)) < len(before)


def test_a_compaction_that_cannot_read_a_segment_ends_and_says_why(topics, monkeypatch):
    for number in range(60):
        write(topics, b"%d" % (number % 2))

    def pieces(segment, extent):
        raise OSError("the disk cannot be read")

    monkeypatch.setattr(compaction.Segment, "pieces", pieces)
    topics.compact(0)
    topics._store._compacting._thread.join(120)
    assert topics.compact(0) == "the disk cannot be read"


@pytest.mark.medium
def test_segments_end_by_age(topics):
    topics.configure("t", {"segment.ms": str(HOUR // 1000)})
    write(topics, b"a", log_time=5)
    write(topics, b"a", log_time=HOUR + 5)
    write(topics, b"a", log_time=HOUR + 6)
    compact(topics)
    assert [offset for offset, *_ in read(topics)] == [1, 2], "the last one is left alone"


@pytest.mark.medium
def test_records_stay_for_the_least_lag_and_no_longer_than_the_most(tmp_path):
    lags = {
        "min.compaction.lag.ms": "1000",
        "max.compaction.lag.ms": "5000",
        "min.cleanable.dirty.ratio": "1",
    }
    topics = new_topics(tmp_path, **SMALL, **lags)

    def write_at(*times):
        """A segment for each, since they are further apart than the most lag."""
        for time in times:
            topics.append(Context(log_time=time * 1000), "t", 0, keyed((b"key", b"value"), times=[time]))

    def times_at(now):
        compact(topics, now)
        return [time for _, time, _, _ in read(topics)]

    write_at(10_000, 20_000, 30_000)
    assert topics._topics["t"].dirty_partitions(10_999) == []
    assert times_at(21_000) == [20_000, 30_000]
    write_at(40_000)
    assert times_at(34_999) == [20_000, 30_000, 40_000], "only half of it is new"
    assert times_at(35_000) == [30_000, 40_000]


@pytest.mark.parametrize("policy, start", [("", 0), ("delete", 1)])
def test_without_a_policy_nothing_expires(policy, start):
    topics = new_topics(**{"cleanup.policy": policy, "retention.ms": "1"})
    write(topics, b"key")
    topics.expire(Context(log_time=HOUR))
    assert read_part(topics, 1).start == start


def test_compaction_needs_the_new_version_on_all_nodes():
    topics = Topics()
    topics.reach_version(1)
    for settings in (SMALL, {"segment.ms": "5"}):
        with pytest.raises(TopicsError, match="once all nodes run this release"):
            topics.create(Context(), "t", 1, settings)
    topics.reach_version(2)
    topics.create(Context(), "t", 1, SMALL)


@pytest.mark.medium
def test_one_process_compacts_hundreds_of_partitions():
    topics = new_topics(**SMALL, **{"segment.ms": "1"})
    topics.extend(Context(), "t", 300)
    for partition in range(300):
        pairs = [(b"key", b"value")] * (partition % 5 + 2)
        for log_time in (1, HOUR):
            topics.append(Context(log_time=log_time), "t", partition, keyed(*pairs))
    topics.compact(0)
    topics._store._compacting._thread.join()
    assert (topics.compact(0), topics._store._compacting) == ("", None)
    reads = topics.read([Part("t", partition, 0, 1) for partition in range(300)], 1 << 20)
    kept = [[offset for offset, *_ in read_records(each.records)] for each in reads]
    assert kept == [[partition % 5 + 1] for partition in range(300)]


def test_records_without_timestamps_wait_for_the_compaction_lag():
    topics = new_topics(**SMALL, **{"segment.ms": "1", "min.compaction.lag.ms": "1000"})
    for log_time in (HOUR, 2 * HOUR):
        topics.append(Context(log_time=log_time), "t", 0, keyed((b"key", b"value"), times=[-1]))
    assert not topics._topics["t"].dirty_partitions(HOUR // 1000 + 999)
    assert topics._topics["t"].dirty_partitions(HOUR // 1000 + 1000)


def with_tombstone(topics, name, time=0, **settings):
    topics.create(Context(), name, 1, {**SMALL, "segment.ms": "1", **settings})
    for log_time in (1, HOUR):
        data = keyed((b"key", b"value"), (b"key", None), times=[time, time])
        topics.append(Context(log_time=log_time), name, 0, data)
    return topics


@pytest.mark.parametrize("time", [-(2**63), -1, 2**63 - 1])
def test_extreme_retention_and_timestamps_keep_the_tombstone(time):
    topics = with_tombstone(Topics(), "t", time, **{"delete.retention.ms": str(2**63 - 1)})
    with simulated_cleanup():
        assert [topics.compact(now) for now in (HOUR, HOUR, 1000 * HOUR, 1000 * HOUR)] == [""] * 4
    assert read(topics)[0] == (1, time, b"key", True)


@pytest.mark.medium
def test_a_partition_that_fails_blocks_no_other():
    def pieces(extent):
        raise OSError("bad sector")

    topics = with_tombstone(with_tombstone(Topics(), "damaged"), "t")
    topics._topics["damaged"].partitions[0].compactable_segments()[0].pieces = pieces
    topics.compact(0)
    topics._store._compacting._thread.join()
    assert topics.compact(0) == "bad sector"
    compact(topics)
    assert len(read(topics)) == 3
    assert topics.cleanup_failure() == "could not compact partition 0 of 'damaged': bad sector"


def test_a_gap_during_a_pass_ages_nothing_even_after_a_restart():
    limits = {"cleanup.policy": "compact,delete", "retention.ms": "9000", "delete.retention.ms": "9000"}
    topics, restored = with_tombstone(Topics(), "t", **limits), Topics()
    with simulated_cleanup():
        topics.compact(0)
        topics.shift_times(HOUR)
        topics.compact(HOUR // 1000)
    restored.restore(topics.write(topics.capture()), Topics.version)
    assert len(read(restored)) == 3
    assert not restored.surplus(HOUR)
    assert not restored._topics["t"].dirty_partitions(HOUR // 1000 + 8999)
    assert restored._topics["t"].dirty_partitions(HOUR // 1000 + 9000)
