"""`GroupCatalog` restores every moment that it claims, whichever files are left."""

from itertools import compress, product

import pytest

from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import GroupMark, Mark, folder, numbered
from raftlog.recovery.archive.writing.integrity import find_gaps

# Entry N has the log time 10 * N. Snapshots are taken before, at and well after the time of their entry.
ENTRIES = [(1, 2, 10, 20), (3, 3, 30, 30), (4, 6, 40, 60), (7, 8, 70, 80)]
SNAPSHOTS = [(0, 0, 0), (2, 20, 45), (3, 30, 25), (3, 30, 38), (5, 50, 50), (8, 80, 95)]
NAMES = [folder(0, "entries") + numbered(*each) for each in ENTRIES]
NAMES += [folder(0, "snapshots") + numbered(*each) for each in SNAPSHOTS]


@pytest.mark.medium
def test_every_time_of_a_span_has_a_chain() -> None:
    marks = GroupMark(index=3, time=30, complete_until=42), GroupMark(index=8, time=80, complete_until=75)
    for mark, *present in product(marks, *[(True, False)] * len(NAMES)):
        found = GroupCatalog(0, mark, list(compress(NAMES, present)))
        for span in found.spans():
            for time in {span.start, span.end, *range(span.start, span.end, 5)}:
                assert found.chain(time) is not None, (mark, present, span, time)


def entries_file(first: int, last: int) -> str:
    return folder(0, "entries") + numbered(first, last, 10 * first, 10 * last)


def snapshot_file(last: int) -> str:
    return folder(0, "snapshots") + numbered(last, 10 * last, 10 * last)


def test_a_damaged_file_is_avoided_only_if_others_have_its_entries() -> None:
    merged, *small = entries_file(1, 9), entries_file(1, 7), entries_file(8, 9)
    for others, expected in ((small, [(1, 7), (8, 9)]), (small[:1], [(1, 9)])):
        found = GroupCatalog(0, GroupMark(), [snapshot_file(0), merged, *others], damaged=[merged])
        assert [each[:2] for each in found.chain(90).entries] == expected


def test_a_gap_is_found_although_the_clock_of_the_node_is_behind_the_log() -> None:
    mark = GroupMark(name="kv", index=9, time=90, complete_until=5, since=10)
    found = GroupCatalog(0, mark, [snapshot_file(0), entries_file(1, 2), snapshot_file(9)])
    assert [(gap.start, gap.end) for gap in find_gaps(found, Mark(since=10), (), 1)] == [(21, 89)]
