"""Reads records from several partitions for one query.

Records in the page cache are read on the state machine's thread. A read that needs the disk moves to another thread.
"""

from collections.abc import Sequence
from typing import NamedTuple, Self

import msgspec

from raftlog import Kind, Result
from raftlog.extend import AnswerBeside
from statemachines.topics.errors import Code
from statemachines.topics.messages import Part, Read
from statemachines.topics.partitions.isolation import Aborted, aborted_within
from statemachines.topics.partitions.partition import Partition
from statemachines.topics.partitions.segments import Segment

MAX_RESULT_BYTES = 8 << 20
"""The maximum bytes of records in one result. A single batch may exceed the limit."""


class ReadPlan(NamedTuple):
    """A planned read of one partition: the segments as they were at one moment, and the result without records."""

    result: Read
    part: Part
    segments: Sequence[Segment] = ()
    before: int = 0
    """The offset at which reading stops: the end of the partition, or its last stable offset."""
    aborted: Sequence[Aborted] = ()

    @classmethod
    def of(cls, partition: Partition, part: Part, *, committed: bool) -> Self:
        """Plan a read of a partition. `committed` selects Kafka's `read_committed` isolation level."""
        start, end, stable = partition.start, partition.end, partition.stable
        if not start <= part.offset <= end:
            return cls(Read(Code.OFFSET_OUT_OF_RANGE, start, end, stable=stable), part)
        before = stable if committed else end
        segments = partition.segments_from(part.offset) if part.offset < before else ()
        answer = Read(Code.NONE, start, end, stable=stable)
        return cls(answer, part, segments, before, partition.aborted if committed else ())

    def read(self, max_bytes: int, *, nonblocking: bool) -> Read:
        """Return the result with about `max_bytes` bytes of records, all from one segment."""
        for segment in self.segments:
            records, end = segment.read(self.part.offset, max_bytes, self.before, nonblocking=nonblocking)
            if records:
                aborted = aborted_within(self.aborted, self.part.offset, end)
                return msgspec.structs.replace(self.result, records=records, aborted=aborted)
        return self.result


def run_reads(sources: Sequence[ReadPlan], max_bytes: int) -> list[Read]:
    """Run the planned reads, and return about `max_bytes` bytes of records in total.

    Raises:
        AnswerBeside: some records are not in the page cache, so the node must finish the query in another thread.
    """
    try:
        return _read(sources, max_bytes, nonblocking=True)
    except BlockingIOError:
        encode = msgspec.msgpack.encode
        raise AnswerBeside(
            lambda: Result(Kind.OK, encode(_read(sources, max_bytes, nonblocking=False)))
        ) from None


def _read(sources: Sequence[ReadPlan], max_bytes: int, *, nonblocking: bool) -> list[Read]:
    answers, bytes_left = list[Read](), min(max_bytes, MAX_RESULT_BYTES)
    for source in sources:
        answers.append(
            source.read(min(source.part.most, bytes_left), nonblocking=nonblocking)
            if bytes_left > 0
            else source.result
        )
        bytes_left -= len(answers[-1].records)
    return answers
