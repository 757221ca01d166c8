"""Compaction of a Kafka topic by key, compared with a table that is made of all records."""

from struct import pack

import pytest
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st

from statemachines.topics.partitions.batch import batches, with_offset
from statemachines.topics.partitions.compaction import Compactor, TombstoneClock, build_offset_map
from tests.statemachines.topics.record_batches import batch, keyed, read_records

KEYS = [b"a", b"b", b"c", b"long " * 9, b"long " * 9 + b"!", b""]
DAY = 86_400_000

changes = st.lists(
    st.tuples(st.sampled_from(KEYS), st.sampled_from([b"1", b"2", None])), min_size=1, max_size=6
)


def stored(sent):
    """The batches one after the other, as a partition has them."""
    data, offset = b"", 0
    for each in sent:
        data += b"".join(with_offset(each, offset))
        offset += int.from_bytes(each[23:27], "big") + 1
    return data


def unreadable():
    """A batch whose compressed records are damaged, although its checksum is right."""
    broken = bytearray(keyed((b"a", b"1"), attributes=4))
    broken[70] ^= 1
    broken[17:21] = pack(">I", crc32c(broken[21:]))
    return bytes(broken)


def compact(data, *, start=0, now=0, kept=DAY, most=1000):
    known = build_offset_map([data], start, most)
    return b"".join(Compactor(known, TombstoneClock(now, kept)).run([data[:100], data[100:]])), known.end


@pytest.mark.medium
@given(st.lists(st.tuples(changes, st.integers(0, 4)), max_size=12), st.integers(1, 5))
def test_compaction_keeps_the_newest_record_of_each_key_at_its_offset(sent, most):
    data = stored([keyed(*pairs, attributes=codec) for pairs, codec in sent])
    before = read_records(data)
    table = {key: (offset, time, key, deletes) for offset, time, key, deletes in before}
    start = end = 0
    while start < len(before):
        data, end = compact(data, start=start, most=most)
        assert end > start, "each turn gets further, however few keys fit"
        start = end
    assert read_records(data) == sorted(table.values())


def test_deletions_are_removed_after_their_retention():
    times = [5, 9, 7]
    data = stored(
        [keyed((b"a", b"1"), (b"b", b"1")), keyed((b"a", None), (b"a", None), (b"c", b"1"), times=times)]
    )
    data, _ = compact(data, now=DAY)
    assert read_records(data) == [(1, 1000, b"b", False), (3, 9, b"a", True), (4, 7, b"c", False)]
    assert compact(data, now=2 * DAY - 1)[0] == data
    data, _ = compact(data, now=2 * DAY)
    assert read_records(data) == [(1, 1000, b"b", False), (4, 7, b"c", False)]
    assert compact(data, now=9 * DAY)[0] == data


def test_unremovable_deletions_do_not_make_a_partition_dirty():
    data = stored([unreadable(), keyed((b"a", None))])
    for now, horizon in ((0, DAY), (2 * DAY, 0)):
        compactor = Compactor(build_offset_map([data], 0), TombstoneClock(now, DAY))
        data = b"".join(compactor.run([data]))
        assert compactor.horizon == horizon


def test_deletions_stay_while_older_records_of_their_key_may_exist():
    data = stored([keyed((b"a", b"1")), keyed((b"b", b"1")), keyed((b"a", None))])
    data, end = compact(data, most=1)
    assert end == 1
    assert compact(data, start=1, most=1, now=DAY)[0] == data, "its time has not begun"


def test_compacted_batches_keep_sequences_and_offsets():
    sent = keyed((b"a", b"1"), (b"b", b"1"), (b"a", b"2"), (b"b", b"2"), producer=7, epoch=2, sequence=40)
    data, _ = compact(stored([sent, keyed((b"b", b"3"))]))
    (_, first), _ = batches(data)
    assert (first.producer, first.epoch, first.sequence, first.records) == (7, 2, 40, 1)
    assert (first.offset, first.end) == (0, 4), "a reader goes on after what was removed"


def test_unreadable_batches_later_deletions_and_records_without_a_key_are_kept():
    data = stored([unreadable(), keyed((b"a", None)), batch(b"no key")])
    for now in (0, 2 * DAY, 4 * DAY):
        data, _ = compact(data, now=now)
        assert [each.offset for _, each in batches(data)] == [0, 1, 2]


@pytest.mark.parametrize("length", [1, 30, 61, 62, 70])
def test_malformed_records_are_kept_as_they_are(length):
    sent = keyed((b"a", b"1"), (b"b", b"2"))
    for byte in (0x00, 0x01, 0x7F, 0x80, 0xFF):
        body = sent[21:61] + bytes([byte]) * length
        data = pack(">qiibI", 0, len(body) + 9, 0, 2, crc32c(body)) + body
        assert compact(data)[0] == data
