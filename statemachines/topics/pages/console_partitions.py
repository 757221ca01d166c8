"""How the console reads partitions, whichever group stores them."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime

from raftlog import CallFailed, ConsolePage
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part, PartitionView, Read, TopicView
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.locator import class_of
from statemachines.topics.transactions import TopicPartition

UNKNOWN = "unknown"
"""Shown in place of a figure that depends on an unavailable partition."""
_READ_BYTES = 1 << 20

PartitionViews = dict[TopicPartition, PartitionView]


async def partition_views(page: ConsolePage, topics: Sequence[TopicView]) -> PartitionViews:
    """Return the topics' available partitions, and show an error for each record group that does not respond."""
    views: PartitionViews = {}
    parts = [
        Part(topic.name, at, -1, 0) for topic in topics if not topic.logs for at in range(topic.partitions)
    ]
    if parts:
        views |= PartitionView.of_reads(
            parts, await page.call(Topics.read, parts, 0), await page.call(Topics.sizes)
        )

    async def add_record_group(log: int) -> str:
        names = [topic.name for topic in topics if log in topic.logs]
        try:
            stored = await page.call_group(log, RecordGroup.partition_views, names)
        except CallFailed as error:
            return f"The partitions in {page.machine_name}.{log} are unavailable: {error.refusal.reason}"
        views.update(((view.topic, view.partition), view) for view in stored)
        return ""

    logs = sorted({log for topic in topics for log in topic.logs})
    for failure in filter(None, await asyncio.gather(*map(add_record_group, logs))):
        page.error(failure)
    return views


async def read_committed(page: ConsolePage, topic: TopicView, partition: int, offset: int) -> Read:
    """Read about a megabyte of a partition, up to its first open transaction."""
    log, part = topic.log_of(partition), Part(topic.name, partition, offset, _READ_BYTES)
    [read] = await page.call_group(log, class_of(log).read_committed, [part], _READ_BYTES)
    return read


async def offset_since(page: ConsolePage, topic: TopicView, view: PartitionView, millis: int) -> int:
    """Return the offset of a partition's first record at or after a time, or else the partition's end."""
    log = topic.log_of(view.partition)
    found = await page.call_group(log, class_of(log).offset_since, topic.name, view.partition, millis)
    return view.end if found is None else found[0]


def parse_millis(time: str) -> int:
    """Return the timestamp of an ISO 8601 time. Raises ValueError with a sentence for the page."""
    try:
        parsed = datetime.fromisoformat(time)
    except ValueError:
        raise ValueError(f"{time!r} is not a time.") from None
    return max(round(parsed.replace(tzinfo=parsed.tzinfo or UTC).timestamp() * 1000), 0)


def parse_offset(offset: str) -> int:
    """Return a typed offset. Raises ValueError with a sentence for the page."""
    try:
        return int(offset)
    except ValueError:
        raise ValueError(f"{offset!r} is not an offset: type a whole number.") from None
