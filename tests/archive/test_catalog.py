"""`GroupFiles` restores every moment that it claims, whichever files are left."""

from itertools import compress, product

from raftlog.archive.stored.catalog import GroupFiles
from raftlog.archive.stored.format import GroupMark, folder, numbered

# Entry N has the log time 10 * N. Snapshots are taken before, at and well after the time of their entry.
ENTRIES = [(1, 2, 10, 20), (3, 3, 30, 30), (4, 6, 40, 60), (7, 8, 70, 80)]
SNAPSHOTS = [(0, 0, 0), (2, 20, 45), (3, 30, 25), (3, 30, 38), (5, 50, 50), (8, 80, 95)]
NAMES = [folder(0, "entries") + numbered(*each) for each in ENTRIES]
NAMES += [folder(0, "snapshots") + numbered(*each) for each in SNAPSHOTS]


def test_every_time_of_a_span_has_a_chain() -> None:
    marks = GroupMark(index=3, time=30, complete_until=42), GroupMark(index=8, time=80, complete_until=75)
    for mark, *present in product(marks, *[(True, False)] * len(NAMES)):
        found = GroupFiles(0, mark, list(compress(NAMES, present)))
        for span in found.spans():
            for time in {span.start, span.end, *range(span.start, span.end, 5)}:
                assert found.chain(time) is not None, (mark, present, span, time)
