"""Transactions in `Topics`: readers of committed records get all of one or nothing, whatever comes late or twice."""

from random import Random

import pytest

from raftlog.machine.applying.state_parts import digest_of_state
from statemachines.topics import transactions
from statemachines.topics.consumer_groups import Joining, Reader
from statemachines.topics.errors import Code, TopicsError
from tests.statemachines.topics.machines import new_topics
from tests.statemachines.topics.support import (
    SECOND,
    Producer,
    at,
    compact,
    copied,
    keys,
    offset_of,
    read,
    refused,
)


@pytest.fixture
def topics():
    return new_topics()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(20))
def test_readers_get_what_was_committed_before_the_first_open_transaction(seed):
    random, topics = Random(seed), new_topics(**{"segment.ms": "3"})
    topics.extend(at(), "t", 2)
    producers = [Producer(topics, name) for name in "abc"]
    written, committed, sent = [[] for _ in producers], [], []
    for step in range(200):
        one, act = random.randrange(3), random.choice("wwwwwccatnsl")
        producer = producers[one]
        producer.topics, producer.time = topics, step * 1000 + 1
        if act == "w":
            key, partition = b"%d" % step, random.randrange(2)
            sequences = dict(producer.sequences)
            written[one].append((partition, producer.write(key, partition=partition), key))
            producer.sequences = sequences
            sent.append((partition, producer.batch(key, partition=partition)))
        elif act == "s":
            topics = copied(topics)
        elif act == "l" and sent:
            partition, late = random.choice(sent)
            try:
                topics.append(at(producer.time), "t", partition, late)
            except TopicsError:
                continue
        elif written[one] and act != "l":
            if act == "t":
                topics.abort_transaction(at(producer.time), producer.claim.id, producer.count)
                producer.init()
            elif act == "n":
                producers[one] = Producer(topics, producer.claim.id, producer.time)
            else:
                producer.end(commit=act == "c", renew=random.random() < 0.3)
            committed += written[one] if act == "c" else []
            written[one] = []
        for partition in range(2 * (step % 10 == 9)):
            stable = min([each[1] for own in written for each in own if each[0] == partition], default=1000)
            first, most = random.randrange(3), random.choice((1, 300, 1 << 20))
            due = sorted(each[1:] for each in committed if each[0] == partition and first <= each[1] < stable)
            assert read(topics, partition, first, most) == due


def test_a_late_batch_is_not_published_by_the_next_commit(topics):
    producer = Producer(topics)
    late = producer.batch(b"aborted")
    producer.end(commit=False)
    assert refused(topics.append, at(), "t", 0, late) == Code.INVALID_TXN_STATE
    assert refused(producer.read_up_to, 5) == Code.INVALID_TXN_STATE
    producer.end(commit=False, renew=True)
    producer.write(b"committed")
    assert refused(topics.append, at(), "t", 0, late) == Code.INVALID_PRODUCER_EPOCH
    producer.end()
    assert keys(topics) == [b"committed"]


def test_an_end_that_comes_again_has_the_same_answer_and_ends_nothing_else(topics):
    producer = Producer(topics)
    producer.write(b"a")
    claim, before = producer.claim, producer.count
    producer.end()
    producer.end()
    assert refused(producer.end, False) == Code.INVALID_TXN_STATE, "it must not believe that it has aborted"
    producer.write(b"b")
    with pytest.raises(TopicsError, match="has ended meanwhile"):
        topics.end_transaction(at(), claim, before, commit=True)
    assert keys(topics) == [b"a"]
    producer.end(renew=True)
    again = topics.end_transaction(at(), claim, before, commit=True, renew=True)
    assert (again.epoch, keys(topics)) == (producer.claim.epoch, [b"a", b"b"])


def test_a_new_producer_fences_the_one_before(topics):
    old = Producer(topics)
    old.write(b"old")
    new = Producer(topics)
    assert refused(topics.append, at(), "t", 0, old.batch(b"late")) == Code.INVALID_PRODUCER_EPOCH
    for act in (old.end, old.init, lambda: old.end(commit=False), lambda: old.read_up_to(1)):
        assert refused(act) == Code.PRODUCER_FENCED
    new.write(b"new")
    new.end()
    assert keys(topics) == [b"new"]


def test_a_producer_whose_time_was_over_cannot_commit_but_can_begin_again(topics):
    producer = Producer(topics, time=SECOND)
    producer.write(b"slow")
    topics.shift_times(3600 * SECOND)  # the next leader's clock is ahead
    assert topics.overdue(3661 * SECOND) == []
    (due,) = topics.overdue(3662 * SECOND)
    topics.abort_transaction(at(), due.id, due.count)
    assert refused(producer.end) == Code.PRODUCER_FENCED
    producer.end(commit=False)
    producer.write(b"next")
    assert refused(topics.abort_transaction, at(), due.id, 0) == Code.INVALID_TXN_STATE
    producer.end()
    assert keys(topics) == [b"next"]


def test_a_producer_gets_another_id_after_its_last_epoch(topics, monkeypatch):
    monkeypatch.setattr(transactions, "_LAST_EPOCH", 2)
    producer, ids = Producer(topics), set()
    for number in range(7):
        producer.write(b"%d" % number)
        producer.end(commit=number % 2 == 0, renew=True)
        ids.add(producer.claim.producer)
    assert (len(ids), keys(topics)) == (3, [b"0", b"2", b"4", b"6"])


def test_offsets_count_with_the_commit_and_only_those_of_the_present_member(topics):
    member = Joining("m", None, "", "", 10_000, 10_000, "consumer", [("range", b"")])
    topics.join(at(), "g", member, first=True)
    producer = Producer(topics)
    assert producer.read_up_to(5, Reader("g", "m", 1)) == [Code.NONE]
    assert (offset_of(topics), topics.unstable("g")) == ([], [("t", 0)])
    producer.end()
    assert (offset_of(topics), topics.unstable("g")) == ([5], [])
    producer.read_up_to(9, Reader("g", "m", 1))
    assert producer.read_up_to(10, Reader("g", "m", 0)) == [Code.ILLEGAL_GENERATION]
    topics.leave(at(), "g", "m")
    assert producer.read_up_to(10, Reader("g", "m", 1)) == [Code.UNKNOWN_MEMBER_ID]
    producer.end(commit=False)
    assert offset_of(topics) == [5]


def test_a_transaction_does_not_reach_into_a_new_topic_of_the_same_name(topics):
    producer = Producer(topics)
    producer.write(b"a")
    producer.read_up_to(1)
    topics.delete("t")
    topics.create(at(), "t", 1, {})
    producer.end()
    assert (offset_of(topics), topics.sizes()) == ([], {"t": [0]})


def test_retention_waits_for_an_open_transaction():
    topics = new_topics(**{"segment.ms": "1", "retention.ms": "1"})
    producer = Producer(topics, time=SECOND)
    for commit in (False, True):
        for _ in range(2):
            producer.time += SECOND
            producer.write(b"a")
        topics.expire(at(100 * SECOND))
        producer.end(commit)
    part = topics._topics["t"].partitions[0]
    assert (read(topics, offset=part.start), part.aborted) == ([(3, b"a"), (4, b"a")], [])


def test_a_marker_ends_a_segment_no_sooner_than_a_batch_does():
    topics = new_topics(**{"segment.bytes": "14"})
    producer = Producer(topics)
    for _ in range(3):
        producer.write(b"a")
        producer.end()
    assert len(topics._topics["t"].partitions[0].segments_from(0)) == 1


def test_markers_are_not_found_by_time(topics):
    producer = Producer(topics, time=100 * SECOND)
    producer.write(b"a")
    producer.end()
    assert (topics.latest("t", 0), topics.offset_since("t", 0, 2000)) == ((0, 1000), None)


def test_unused_ids_are_forgotten(topics, monkeypatch):
    monkeypatch.setattr(transactions, "MAX_IDS", 2)
    busy = Producer(topics, "busy")
    busy.write(b"a")
    idle, _ = Producer(topics, "idle"), Producer(topics, "new")
    assert refused(idle.write, b"b") == Code.INVALID_PRODUCER_ID_MAPPING
    topics.expire(at(8 * 24 * 3600 * SECOND))
    assert [each.id for each in topics.transactions()] == ["busy"]


@pytest.mark.slow
def test_compaction_keeps_the_newest_committed_record_of_each_key():
    topics = new_topics(**{"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"})
    one, other = Producer(topics), Producer(topics, "other")

    def write(producer, key, value=b"v", *, commit=None):
        one.time = other.time = one.time + SECOND
        offset = producer.write(key, value)
        if commit is not None:
            producer.end(commit)
        return offset, key

    write(one, b"a", commit=True)
    a, b = write(one, b"a", commit=True), write(one, b"b", commit=True)
    write(one, b"a", None, commit=False)
    write(one, b"b")  # its marker is not compacted with it
    write(other, b"a")  # stays open
    one.end(commit=False)
    c = write(one, b"c", commit=True)
    uncompacted = copied(topics)
    compact(topics)
    assert read(topics) == [a, b]
    assert digest_of_state(topics, 0) == digest_of_state(uncompacted, 0)
    other.end(commit=False)
    d = write(one, b"d", commit=True)
    assert read(topics) == [a, b, c, d]
    compact(topics)
    assert (read(topics), topics._topics["t"].partitions[0].aborted) == ([a, b, c, d], [])
