"""Reads the partitions of a topic in the order in which a link has written a table's changes to them.

Without that order, a unique value that moves between two rows in different partitions could arrive in the new row
first. Records of other producers have no order across partitions, so each partition is read on its own.
"""

import heapq
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import TypeAlias

from statemachines.topics.links.envelope import decode_envelope
from statemachines.topics.links.messages import Stored

Order: TypeAlias = tuple[int, ...]
Reader: TypeAlias = Callable[[int, int], Awaitable[tuple[list[Stored], int]]]
"""Takes a partition and an offset. Returns some records, and the offset after them."""


async def in_source_order(
    read: Reader, spans: Mapping[int, range]
) -> AsyncIterator[tuple[list[Stored], dict[int, int]]]:
    """Yield the records in a range of offsets of each partition, some at a time.

    Each list comes with the offsets up to which partitions are then complete. These skip trailing transaction markers.
    The ranges must end at one moment, or a record could overtake an earlier record beyond another range.
    """
    offsets = {at: span.start for at, span in spans.items()}
    buffers = {at: deque[Stored]() for at in spans}
    heads: list[tuple[Order, int]] = [((), at) for at in sorted(spans)]
    records, ends = list[Stored](), dict[int, int]()
    while heads:
        at = heapq.heappop(heads)[1]
        if buffer := buffers[at]:
            records.append(buffer.popleft())
        else:
            if records or ends:
                yield records, ends
                records, ends = [], {}
            found, end = await read(at, offsets[at])
            if end <= offsets[at]:
                continue
            buffer.extend(each for each in found if each.offset < spans[at].stop)
            offsets[at] = min(end, spans[at].stop)
        if buffer:
            heapq.heappush(heads, (order_of(buffer[0]) if heads else (), at))
        else:
            ends[at] = offsets[at]
            if offsets[at] < spans[at].stop:
                heapq.heappush(heads, ((), at))
    if records or ends:
        yield records, ends


def order_of(record: Stored) -> Order:
    """Return a sort key. A tombstone or a foreign record sorts first, so it directly follows its predecessor."""
    if (found := decode_envelope(record.message)) is None:
        return ()
    # Positions start again when a link or its database is replaced. The log time at which the link wrote does not.
    return found.ts_ms, found.source.position, found.source.row, found.op != "d"
