"""`Topics` takes no producer, transaction or group member of a lost history for its own."""

import msgspec
import pytest

from raftlog import Context
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import Commit
from tests.statemachines.topics.machines import empty_topics, new_topics
from tests.statemachines.topics.record_batches import keyed
from tests.statemachines.topics.support import SECOND, Producer, at, copied, keys, member, offset_of

FENCED = Code.INVALID_PRODUCER_EPOCH, Code.INVALID_PRODUCER_ID_MAPPING, Code.PRODUCER_FENCED


def restored(topics, time=SECOND):
    """Return the state machine that a backup of `topics` becomes."""
    other = copied(topics)
    other.begin_history(at(time))
    return copied(other)


def test_producers_of_different_histories_do_not_deduplicate_each_other():
    old = new_topics()
    histories = [old, restored(old), restored(old, 2 * SECOND), restored(restored(old), 3 * SECOND)]
    ids = [each.new_producer(Context(index=7)) for each in histories for _ in range(1 if each is old else 2)]
    assert ids == sorted(set(ids))
    for id in ids:
        histories[-1].append(at(), "t", 0, keyed((b"k", b"v"), producer=id, epoch=0, sequence=0))
    assert len(keys(histories[-1])) == len(ids)


def test_topic_does_not_get_the_id_of_a_lost_topic():
    old = empty_topics()
    new = restored(old)
    for each in (old, new):
        each.create(Context(index=7), "t", 1, {})
    assert old.topics()[0].born != new.topics()[0].born


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize("lost_epochs", [0, 1])
def test_transaction_whose_first_records_were_lost_cannot_be_committed(is_open, lost_epochs):
    old = new_topics()
    survivor = Producer(old)
    if is_open:
        survivor.write(b"in the backup")
    new = restored(old)
    assert len(new.transactions(only_open=True)) == is_open
    if lost_epochs:
        survivor = Producer(old)
    survivor.write(b"lost")
    survivor.topics = new

    def check_fenced():
        for attempt in (
            lambda: new.append(at(), "t", 0, survivor.batch(b"half")),
            survivor.end,
            survivor.init,
        ):
            with pytest.raises(TopicsError) as raised:
                attempt()
            assert raised.value.code in FENCED

    check_fenced()
    successor = Producer(new)
    check_fenced()
    successor.write(b"new")
    successor.end()
    assert keys(new) == [b"new"]


def test_open_transaction_of_a_backup_times_out():
    old = new_topics()
    Producer(old).write(b"open")
    new = restored(old)
    (overdue,) = new.overdue(61 * SECOND)
    new.abort_transaction(at(), overdue.id, overdue.count)
    successor = Producer(new)
    successor.write(b"new")
    successor.end()
    assert keys(new) == [b"new"]


def test_member_cannot_commit_an_offset_of_lost_records():
    def commit(topics, generation, offset):
        return topics.commit(at(), "g", "a", generation, None, [Commit("t", 0, Committed(offset, -1, ""))])

    old = new_topics()
    old.join(at(), "g", member("a"), first=True)
    old.sync("g", "a", 1, [])
    assert commit(old, 1, 0) == [Code.NONE]
    new = restored(old)
    assert commit(new, 1, 50) == [Code.UNKNOWN_MEMBER_ID]
    assert new.join(at(), "g", member("a"), first=False) == Code.UNKNOWN_MEMBER_ID
    assert new.join(at(), "g", member("b"), first=True) == Code.NONE
    assert offset_of(new) == [0]


def test_first_history_has_the_released_snapshot_head():
    head, _ = empty_topics().capture()
    assert len(msgspec.msgpack.decode(head)) == 7
