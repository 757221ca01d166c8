"""The console's search for records by key or value. Topics have no index, so each request scans a limited range."""

import asyncio

from raftlog import CallFailed, ConsolePage
from statemachines.topics.errors import Code
from statemachines.topics.links.messages import Message, StoredRecord
from statemachines.topics.messages import PartitionView, TopicView
from statemachines.topics.pages.console_partitions import (
    offset_since,
    parse_millis,
    partition_views,
    read_committed,
)
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch
from statemachines.topics.partitions.compression import MAX_BYTES, Unreadable, decompress
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.partitions.records import Malformed, records, value_of

_MAX_MATCHES = 50
_MAX_READS = 100
_MAX_PARTITIONS = 100
_MAX_BATCHES = 10_000
_MAX_RECORDS = 200_000
_MAX_SEARCHED_BYTES = 32 << 20
"""Counted after decompression. Like `_MAX_RECORDS`, this limit is checked between batches."""
_RECORDS_PER_SLICE = 250
"""How many records are parsed before the node's other tasks get to run."""


def search_fields(page: ConsolePage, topic: TopicView) -> None:
    """Add the fields that start a search. Each field keeps the other conditions."""
    for name in ("key", "value"):
        page.field(
            name, f"Records whose {name} contains", button="Search", keep=_conditions(page, topic, name)
        )


async def search_page(page: ConsolePage, topic: TopicView) -> None:
    """Search from the page's `partition` and `offset` on, and show the matches and the searched ranges."""
    page.refreshes = False
    page.line(page.link(f"Back to {topic.name}", topic=topic.name))
    search_fields(page, topic)
    since = page.field(
        "since", "Begin at time", button="Search", keep=_conditions(page, topic, "since"), kind="time"
    )
    try:
        millis = parse_millis(since) if since else None
    except ValueError as error:
        page.error(str(error))
        return
    search = Search(page, topic, (page.get("key") or "").encode(), (page.get("value") or "").encode())
    following = await search.run(page.number("partition"), page.number("offset"), millis)
    page.table(
        f"Matching records: {len(search.matches)}",
        ["Partition", "Offset", "Time", "Key", "Value"],
        (
            [
                partition,
                page.link(offset, topic=topic.name, partition=partition, record=offset),
                page.time(message.time * 1000),
                message.key,
                message.value,
            ]
            for partition, offset, message, _ in search.matches
        ),
        empty="No committed record matches in the searched offsets.",
    )
    if following is None:
        page.line("The search has reached the end of the last partition.")
    else:
        link = page.link(
            "Continue the search", **_conditions(page, topic), partition=following[0], offset=following[1]
        )
        page.line("There are more records to search.", link)
    page.table("Searched", ["Partition", "Offsets", "Not searched"], search.ranges)


class Search:
    """One request's scan of committed records, partition by partition and oldest first."""

    def __init__(self, page: ConsolePage, topic: TopicView, key: bytes, value: bytes) -> None:
        self.matches: list[StoredRecord] = []
        self.ranges: list[tuple[int, str, str]] = []
        """Each visited partition, its searched offsets, and what had to be skipped."""
        self._page, self._topic = page, topic
        self._key, self._value = key, value
        self._reads = self._batches = self._records = self._bytes = 0

    async def run(self, first: int, offset: int, millis: int | None) -> tuple[int, int] | None:
        """Search from an offset of the partition `first`. Return where to continue, or None at the topic's end."""
        views = await partition_views(self._page, [self._topic])
        for partition in range(first, self._topic.partitions):
            if self._is_exhausted():
                return partition, 0
            if (view := views.get((self._topic.name, partition))) is None:
                self.ranges.append((partition, "none", "all records: the partition is unavailable"))
                continue
            start = max(view.start, offset if partition == first else 0)
            if millis is not None:
                start = max(start, await offset_since(self._page, self._topic, view, millis))
            if (reached := await self._search_partition(view, start)) < view.stable:
                return partition, reached
        return None

    def _is_exhausted(self) -> bool:
        return (
            len(self.matches) >= _MAX_MATCHES
            or len(self.ranges) >= _MAX_PARTITIONS
            or self._reads >= _MAX_READS
            or self._batches >= _MAX_BATCHES
            or self._records >= _MAX_RECORDS
            or self._bytes >= _MAX_SEARCHED_BYTES
        )

    async def _search_partition(self, view: PartitionView, start: int) -> int:
        """Search until a limit, a failure or the last stable offset, and return the first offset that remains."""
        offset, skipped = start, []
        while offset < view.stable and not self._is_exhausted():
            try:
                read = await read_committed(self._page, self._topic, view.partition, offset)
            except CallFailed as error:
                skipped.append(f"from {offset}: {error.refusal.reason}")
                break
            if offset < read.start:  # retention has overtaken the search
                offset = read.start
            elif read.code:
                skipped.append(f"from {offset}: Kafka error {Code(read.code).name}")
                break
            elif not read.records:
                offset = view.stable
            for data, batch, is_visible in committed_batches(read):
                self._batches, self._bytes = self._batches + 1, self._bytes + len(data)
                try:
                    offset = (
                        await self._search_batch(view.partition, data, batch, offset)
                        if is_visible
                        else batch.end
                    )
                except (Unreadable, Malformed) as error:
                    skipped.append(f"{offset} to {batch.end - 1}: {error}")
                    offset = batch.end
                    if isinstance(error, Unreadable):  # the attempt may have decompressed this much
                        self._bytes += MAX_BYTES
                if self._is_exhausted():
                    break
                await asyncio.sleep(0)
            self._reads += 1
        if view.stable <= offset < view.end:
            skipped.append(f"from {offset}: a transaction is open")
        searched = f"{start} to {offset - 1}" if offset > start else "none"
        self.ranges.append((view.partition, searched, "; ".join(skipped) or " "))
        return offset

    async def _search_batch(self, partition: int, data: bytes, batch: Batch, start: int) -> int:
        """Collect a batch's matches from the offset `start` on, and return the first offset that remains."""
        content = data[HEADER_BYTES:]
        if batch.codec:
            content = await asyncio.to_thread(decompress, batch.codec, content)
            self._bytes += len(content)
        if self._key not in content or self._value not in content:  # far faster than parsing the records
            return batch.end
        for record in records(content, batch.records):
            self._records += 1
            if self._records % _RECORDS_PER_SLICE == 0:
                await asyncio.sleep(0)
            offset = batch.offset + record.offset_delta
            if not start <= offset < batch.end or self._key not in (record.key or b""):
                continue
            if self._value in ((value := value_of(content, record)) or b""):
                message = Message(record.key, value, batch.base_timestamp + record.time)
                self.matches.append(StoredRecord(partition, offset, message))
                if len(self.matches) >= _MAX_MATCHES:
                    return offset + 1
        return batch.end


def _conditions(page: ConsolePage, topic: TopicView, without: str = "") -> dict[str, str]:
    typed = {name: text for name in ("key", "value", "since") if name != without and (text := page.get(name))}
    return {"topic": topic.name, **typed}
