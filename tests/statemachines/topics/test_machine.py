"""`Topics`, the state machine for Kafka clients: appended records are read back, once and in order, also from a
snapshot."""

import errno
import os
import threading

import pytest

from raftlog import Context, SharedFile, check_machine, encode_call
from raftlog.core.versions import LEVEL, Versions
from raftlog.extend import AnswerBeside, LocalFailure
from raftlog.machine.applying.applier import Applier
from statemachines.topics import Topics, machine
from statemachines.topics.consumer_groups import Committed, Joining
from statemachines.topics.errors import Code
from statemachines.topics.messages import Commit, Part
from statemachines.topics.partitions import append_buffer, segments
from statemachines.topics.partitions.batch import batches
from tests.statemachines.topics.machines import empty_topics, new_topics, read_part
from tests.statemachines.topics.record_batches import batch
from tests.statemachines.topics.support import refused
from tests.support.logs import Log, sessionless

HOUR = 3600 * 1_000_000


@pytest.fixture(params=["memory", "files"])
def topics(request, tmp_path):
    return new_topics(tmp_path if request.param == "files" else None)


def offsets(records):
    return [each.offset for _, each in batches(records)]


def test_reads_return_whole_batches_from_the_offset_on(topics, monkeypatch):
    monkeypatch.setattr(segments, "_INDEX_STEP", 300)
    sent = [batch(*[b"%d" % each] * (1 + each % 3)) for each in range(50)]
    first = [topics.append(Context(), "t", 0, each) for each in sent]
    end = first[-1] + 2
    for offset in range(end):
        at = max(place for place, start in enumerate(first) if start <= offset)
        found = read_part(topics, offset)
        assert (found.end, offsets(found.records)) == (end, first[at:])
        one = read_part(topics, offset, most=1).records
        assert offsets(one) == [first[at]], "one batch is given whatever its size"
        assert one[16:] == sent[at][16:], "its bytes stay as the client sent them"
    assert read_part(topics, end).records == b""
    assert read_part(topics, end + 1).code == Code.OFFSET_OUT_OF_RANGE


def test_a_producer_can_continue_after_many_others(topics):
    first = 1 << 20

    def send(producer, sequence):
        return topics.append(Context(), "t", 0, batch(b"x", producer=producer, sequence=sequence))

    for producer in range(first, first + 1_002):
        send(producer, 0)
    assert send(first, 0) == 0, "its retry is still recognized"
    assert send(first, 1) == 1_002
    assert refused(send, first + 5_000, 1) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "a new one begins with 0"


def test_a_batch_that_comes_again_is_appended_once(topics):
    def send(sequence, count=1, epoch=0):
        return topics.append(
            Context(), "t", 0, batch(*[b"x"] * count, producer=1 << 20, epoch=epoch, sequence=sequence)
        )

    assert refused(send, 1) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "its first batch is still under way"
    assert [send(0, 2), send(2), send(0, 2), send(2), send(3)] == [0, 2, 0, 2, 3]
    assert refused(send, 5) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert [send(each) for each in range(4, 10)] == list(range(4, 10))
    assert refused(send, 2) == Code.DUPLICATE_SEQUENCE_NUMBER
    assert send(0, epoch=1) == 10
    assert refused(send, 10) == Code.INVALID_PRODUCER_EPOCH


def test_a_batch_that_was_overtaken_is_never_acknowledged(topics):
    """The producer has its id before the topic is made, and its first batch meets a node that does not lead yet."""

    def send(sequence):
        return topics.append(Context(), "u", 0, batch(b"x", producer=7, sequence=sequence))

    topics.create(Context(index=9), "u", 1, {})
    assert refused(send, 1) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert [send(0), send(1)] == [0, 1]
    topics.delete("u")
    topics.create(Context(index=10), "u", 1, {})
    assert refused(send, 3) == Code.NOT_ENOUGH_REPLICAS
    assert send(3) == 0, "it goes on from where it was in the topic before"
    assert [send(each) for each in range(4, 10)] == list(range(1, 7))
    assert refused(send, 2) == Code.INVALID_RECORD
    assert refused(send, 3) == Code.DUPLICATE_SEQUENCE_NUMBER


def test_sequence_numbers_wrap_around(topics):
    def send(sequence):
        return topics.append(Context(), "t", 0, batch(b"a", b"b", producer=1, sequence=sequence % (1 << 31)))

    topics._topics["t"].partitions[0]._producers.known_after = 1
    assert refused(send, -2) == Code.NOT_ENOUGH_REPLICAS
    assert [send(each) for each in range(-2, 12, 2)] == list(range(0, 14, 2))
    assert refused(send, -2) == Code.DUPLICATE_SEQUENCE_NUMBER
    assert refused(send, -4) == Code.INVALID_RECORD


def test_invalid_batches_are_refused(topics):
    good = batch(b"a")
    assert refused(topics.append, Context(), "t", 0, good[:40]) == Code.CORRUPT_MESSAGE
    assert refused(topics.append, Context(), "t", 0, good[:-1] + b"!") == Code.CORRUPT_MESSAGE
    assert refused(topics.append, Context(), "t", 0, good + good) == Code.INVALID_RECORD
    assert refused(topics.append, Context(), "t", 0, batch(b"a", attributes=0x30)) == Code.INVALID_RECORD
    assert refused(topics.append, Context(), "t", 1, good) == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert refused(topics.append, Context(), "u", 0, good) == Code.UNKNOWN_TOPIC_OR_PARTITION
    topics.configure("t", {"max.message.bytes": "50"})
    assert refused(topics.append, Context(), "t", 0, good) == Code.MESSAGE_TOO_LARGE
    assert read_part(topics, 0).end == 0


def test_offsets_are_found_by_time(topics, monkeypatch):
    monkeypatch.setattr(segments, "_INDEX_STEP", 200)
    for start in range(0, 100, 10):
        topics.append(Context(), "t", 0, batch(b"a", b"b", b"c", times=[start, start + 3, start + 6]))
    for time in range(98):
        offset = next(at for at in range(30) if at // 3 * 10 + at % 3 * 3 >= time) if time <= 96 else None
        found = topics.offset_since("t", 0, time)
        assert found == (None if offset is None else (offset, offset // 3 * 10 + offset % 3 * 3)), time


def test_the_record_with_the_latest_time_is_found(topics):
    assert topics.latest("t", 0) is None
    topics.append(Context(), "t", 0, batch(b"a", b"b", b"c", times=[100, 400, 200]))
    topics.append(Context(), "t", 0, batch(b"d", times=[300]))
    assert topics.latest("t", 0) == (1, 400)


def test_deleted_records_are_gone_for_readers_at_once_and_from_disk_by_segments(topics):
    topics.configure("t", {"segment.bytes": str(1 << 20)})
    for each in range(3):
        topics.append(
            Context(), "t", 0, batch(*[b"x" * 100_000] * 9, times=[each * 10 + at for at in range(9)])
        )
    size = topics.sizes()["t"][0]
    assert refused(topics.delete_records, "t", 0, 28) == Code.OFFSET_OUT_OF_RANGE
    assert topics.delete_records("t", 0, 12) == 12
    assert topics.delete_records("t", 0, 3) == 12, "what is deleted does not come back"
    assert read_part(topics, 11).code == Code.OFFSET_OUT_OF_RANGE
    assert offsets(read_part(topics, 12).records)[0] == 9, (
        "a batch is given whole, and clients pass over its beginning"
    )
    assert topics.offset_since("t", 0, 0) == (12, 13)
    assert topics.sizes()["t"][0] < size * 0.7
    assert topics.delete_records("t", 0, -1) == 27
    assert topics.sizes() == {"t": [0]}
    assert topics.append(Context(), "t", 0, batch(b"a")) == 27


def test_old_segments_are_deleted_by_age_and_by_size(topics):
    topics.configure("t", {"segment.bytes": str(1 << 20), "retention.ms": str(HOUR // 1000)})
    for hour in range(4):
        topics.append(Context(log_time=hour * HOUR), "t", 0, batch(b"x" * 900_000))
    assert topics.has_expired(3 * HOUR + 1)
    topics.expire(Context(log_time=3 * HOUR + 1))
    assert (read_part(topics, 3).start, read_part(topics, 2).code) == (3, Code.OFFSET_OUT_OF_RANGE)
    topics.configure("t", {"retention.ms": "-1", "retention.bytes": "1000000"})
    topics.append(Context(log_time=9 * HOUR), "t", 0, batch(b"y" * 900_000))
    assert not topics.has_expired(99 * HOUR), "without the oldest segment it would be under the size"
    topics.append(Context(log_time=9 * HOUR), "t", 0, batch(b"z" * 900_000))
    topics.expire(Context(log_time=9 * HOUR))
    assert (read_part(topics, 5).start, read_part(topics, 5).end) == (4, 6)


def test_a_captured_snapshot_survives_deletion_of_the_topic(tmp_path):
    folder = tmp_path / "one"
    folder.mkdir()
    topics = new_topics(folder)
    topics.append(Context(), "t", 0, batch(b"a" * 900_000, producer=1))
    topics.commit(Context(), "g", "", -1, None, [Commit("t", 0, Committed(1, -1, "m"))])
    view = topics.capture()
    topics.append(Context(), "t", 0, batch(b"b", producer=1, sequence=1))
    topics.delete("t")
    chunks = list(topics.write(view))
    del view
    removed = threading.Event()
    append_buffer._removal_queue().put(removed.set)
    assert removed.wait(120)
    assert not list(folder.iterdir()), "the files of what was deleted go with the last that reads them"
    for other in (empty_topics(tmp_path / "two"), empty_topics()):
        other.restore(iter(chunks), Topics.version)
        assert list(other.write(other.capture())) == chunks
        assert len(read_part(other, 0).records) > 900_000
        assert other.append(Context(), "t", 0, batch(b"b", producer=1, sequence=1)) == 1
        assert other.committed("g") == [Commit("t", 0, Committed(1, -1, "m"))]


def test_snapshots_share_complete_files(tmp_path, monkeypatch):
    """Files hold what they held, whichever machine goes on: a snapshot and a restored machine have the same ones."""
    monkeypatch.setattr(append_buffer, "FILE_BYTES", 100_000)
    monkeypatch.setattr(segments, "_INDEX_STEP", 10_000)
    for where in (tmp_path / "one", None):
        source = empty_topics(where)
        source.create(Context(), "t", 1, {"segment.bytes": str(1 << 20)})
        for at in range(40):
            source.append(Context(), "t", 0, batch(b"%d" % at * 20_000, times=[at]))
        view = source.capture()
        source.append(Context(), "t", 0, batch(b"later" * 20_000, times=[99]))
        chunks = list(source.write_shared(view))
        files = [chunk for chunk in chunks if isinstance(chunk, SharedFile)]
        held = [b"".join(file.pieces()) for file in files]
        assert sum(len(chunk) for chunk in chunks if isinstance(chunk, bytes)) < 120_000
        for folder in (tmp_path / f"two of {where and where.name}", None):
            other = empty_topics(folder)
            other.restore_shared(iter(chunks), Topics.version)
            assert b"".join(other.write(other.capture())) == b"".join(source.write(view))
            assert [read_part(other, at, 1).records for at in range(40)] == [
                read_part(source, at, 1).records for at in range(40)
            ]
            assert other.offset_since("t", 0, 33) == (33, 33)
            again = [chunk for chunk in other.write_shared(other.capture()) if isinstance(chunk, SharedFile)]
            assert [file.checksum for file in again] == [file.checksum for file in files]
            if where and folder:
                assert all(one.path.samefile(two.path) for one, two in zip(files, again, strict=True))
            for _ in range(30):
                other.append(Context(), "t", 0, batch(b"more" * 20_000))
        assert [b"".join(file.pieces()) for file in files] == held


def test_a_file_that_snapshots_share_is_copied_before_it_grows(tmp_path):
    growing = append_buffer.AppendBuffer(append_buffer.RecordFolder(tmp_path))
    growing.append([b"one"])
    (shared,) = growing.shared(3, complete=True)
    growing.append([b"two"])
    assert (b"".join(shared.pieces()), growing.read(0, 9)) == (b"one", b"onetwo")


def test_uncached_records_are_read_in_another_thread(tmp_path, monkeypatch):
    topics = new_topics(tmp_path)
    topics.append(Context(), "t", 0, batch(b"a"))

    def cold(*_):
        raise BlockingIOError

    monkeypatch.setattr(append_buffer, "_read_cached", cold)
    with pytest.raises(AnswerBeside) as beside:
        topics.read([Part("t", 0, 0, 100)], 100)
    topics.delete("t")
    (found,) = machine.Topics.read.call.decode_result(beside.value.work().body)
    assert offsets(found.records) == [0]


def test_a_full_disk_is_a_local_failure(tmp_path, monkeypatch):
    topics = new_topics(tmp_path)

    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwritev", full)
    with pytest.raises(LocalFailure, match="No space left"):
        topics.append(Context(), "t", 0, batch(b"a"))


@pytest.mark.medium
def test_replicas_agree():
    member = Joining("m", None, "c", "h", 1000, 1000, "consumer", [("range", b"")])
    check_machine(
        Topics,
        [
            encode_call(Topics.announce, 7, "h", 1),
            encode_call(Topics.create, "t", 2, {"segment.bytes": str(1 << 20)}),
            encode_call(Topics.create, "t", 2, {}),
            encode_call(Topics.create, "u/v", 2, {}),
            encode_call(Topics.create, "u", 1, {"cleanup.policy": "compact"}),
            encode_call(Topics.extend, "t", 3),
            encode_call(Topics.new_producer),
            *[
                encode_call(Topics.append, "t", 0, batch(b"x" * 600_000, producer=5, sequence=at))
                for at in (0, 1, 1, 9)
            ],
            encode_call(Topics.join, "g", member, first=True),
            encode_call(Topics.sync, "g", "m", 1, [("m", b"all")]),
            encode_call(Topics.commit, "g", "m", 1, None, [Commit("t", 0, Committed(1, -1, ""))]),
            encode_call(Topics.leave, "g", "m"),
            encode_call(Topics.delete_records, "t", 0, 1),
            encode_call(Topics.expire),
            encode_call(Topics.delete, "t"),
        ],
        queries=[
            encode_call(Topics.read, [Part("t", 0, 0, 10)], 10),
            encode_call(Topics.groups),
            encode_call(Topics.standing, "g", "m"),
        ],
    )


def test_a_leaders_wrong_clock_expires_nothing():
    """So does the first leader after an old backup was restored."""
    log, applier = Log(), Applier(Topics)
    topics, day = applier.machine, 24 * HOUR
    calls = [
        encode_call(Topics.create, "t", 1, {}),
        encode_call(Topics.append, "t", 0, batch(b"a")),
        encode_call(Topics.commit, "g", "", -1, None, [Commit("t", 0, Committed(1, -1, ""))]),
    ]
    applier.apply(log.entry(*map(sessionless, calls)))
    applier.apply(log.entry(sessionless(encode_call(Topics.expire)), term=2, step=365 * day))
    assert read_part(topics, 0).code == Code.NONE
    assert len(topics.committed("g")) == 1
    applier.apply(log.entry(sessionless(encode_call(Topics.expire)), term=2, step=8 * day))
    assert read_part(topics, 0).code == Code.OFFSET_OUT_OF_RANGE
    assert topics.committed("g") == []


def test_segments_end_by_time_once_all_nodes_have_version_2():
    """Else their states would differ while a cluster is upgraded."""
    for version, segments_after in ((1, [1, 1]), (2, [1, 2])):
        log, applier = Log(), Applier(Topics, versions=Versions(LEVEL, version))
        applier.apply(log.entry(sessionless(encode_call(Topics.create, "t", 1, {}))))
        found = []
        for _ in range(2):
            record = sessionless(encode_call(Topics.append, "t", 0, batch(b"x")), version=version)
            applier.apply(log.entry(record, step=8 * 86_400_000_000))
            found.append(len(applier.machine._topics["t"].partitions[0]._segments))
        assert found == segments_after


def test_producers_that_begin_together_get_different_ids():
    one = sessionless(encode_call(Topics.new_producer))
    first, second = Applier(Topics).apply(Log().entry(one, one))
    assert first != second
