"""Kafka's `read_committed` isolation: tracks aborted transactions, so that readers can skip their batches.

As in Kafka, a transaction's batches are appended immediately, interleaved with other batches, and a marker ends the
transaction. A reader stops at the first open transaction (the last stable offset), and receives a list of the
aborted transactions to filter out.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter

import msgspec

from statemachines.topics.messages import Read
from statemachines.topics.partitions.batch import Batch, batches


class Aborted(msgspec.Struct, frozen=True, array_like=True):
    """The offset range of an aborted transaction in one partition."""

    producer: int
    first: int
    """The offset of the transaction's first record."""
    marker: int
    """The offset of the abort marker."""
    stable: int
    """The last stable offset after the abort. No transaction that ended later has a record before it."""


class AbortedBatches:
    """The batches of some aborted transactions, as a container that supports `batch in aborted`."""

    def __init__(self, aborted: Iterable[tuple[int, int, int]]) -> None:
        """Index transactions given as (producer id, first offset, marker offset), in marker order."""
        self._bounds: dict[int, list[int]] = {}
        for producer, first, marker in aborted:
            self._bounds.setdefault(producer, []).extend((first, marker))

    def __contains__(self, batch: object) -> bool:
        assert isinstance(batch, Batch), batch
        # A producer's bounds alternate between first offsets and markers, so an odd index is inside a transaction.
        return bisect_right(self._bounds.get(batch.producer, ()), batch.offset) % 2 == 1


def aborted_within(aborted: Sequence[Aborted], start: int, end: int) -> list[tuple[int, int, int]]:
    """Return (producer id, first offset, marker offset) of each transaction that overlaps `start` to `end`.

    `aborted` must be sorted by marker offset.
    """
    overlapping = []
    for at in range(bisect_left(aborted, start, key=attrgetter("marker")), len(aborted)):
        if (transaction := aborted[at]).first < end:
            overlapping.append((transaction.producer, transaction.first, transaction.marker))
        if transaction.stable >= end:
            break
    return overlapping


def committed_batches(read: Read) -> Iterator[tuple[bytes, Batch, bool]]:
    """Yield the bytes and header of each batch from `Topics.read_committed`, and whether the batch is visible.

    Markers and batches of aborted transactions are not visible.
    """
    aborted = AbortedBatches(read.aborted)
    for at, batch in batches(read.records):
        yield read.records[at : at + batch.size], batch, not batch.is_marker and batch not in aborted
