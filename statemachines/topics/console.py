"""The page of `Topics` in the console: topics with their newest records, and consumer groups with their lag."""

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator, Mapping

from raftlog import ConsolePage
from statemachines.topics.codecs import NoCodec
from statemachines.topics.isolation import committed_batches
from statemachines.topics.links.messages import decode_batch
from statemachines.topics.machine import Topics
from statemachines.topics.views import Commit, Part, Read

_ROWS = 100
_RECORDS = 20
_BYTES = 1 << 20

Place = tuple[str, int]


async def view(page: ConsolePage) -> None:
    """One topic, one group, or else all."""
    if (topic := page.get("topic")) is not None:
        await _topic(page, topic)
    elif (group := page.get("group")) is not None:
        await _group(page, group)
    else:
        part = page.field("name", "Topics and groups whose names contain")
        await _topics(page, part)
        await _groups(page, part)


async def _topics(page: ConsolePage, part: str) -> None:
    found = sorted(
        (each.name, each.partitions) for each in await page.call(Topics.topics) if part in each.name
    )
    ends = await _ends(page, ((name, at) for name, count in found[:_ROWS] for at in range(count)))
    sizes = await page.call(Topics.sizes)
    page.table(
        _title("Topics", len(found)),
        ["Topic", "Partitions", "Offsets kept", "Bytes"],
        (
            [
                page.link(name, topic=name),
                count,
                sum(ends[name, at].end - ends[name, at].start for at in range(count)),
                sum(sizes.get(name, ())),
            ]
            for name, count in found[:_ROWS]
        ),
    )
    page.line(
        page.action(
            "Create a topic",
            "Create this topic?",
            Topics.create,
            {"settings": {}},
            {"name": "", "partitions": "1"},
        )
    )


async def _groups(page: ConsolePage, part: str) -> None:
    found = sorted(
        (each for each in await page.call(Topics.groups) if part in each.name), key=lambda each: each.name
    )
    commits = await asyncio.gather(*(page.call(Topics.committed, each.name) for each in found[:_ROWS]))
    ends = await _ends(page, {(each.topic, each.partition) for one in commits for each in one})
    page.table(
        _title("Consumer groups", len(found)),
        ["Group", "State", "Members", "Topics", "Lag"],
        (
            [
                page.link(group.name, group=group.name),
                group.phase.name.lower(),
                len(group.members),
                ", ".join(sorted({each.topic for each in read})),
                sum(_lag(each, ends) for each in read),
            ]
            for group, read in zip(found, commits, strict=False)
        ),
    )


async def _topic(page: ConsolePage, name: str) -> None:
    page.line(page.link("All topics"))
    if not (found := await page.call(Topics.topics, [name])):
        page.line(f"There is no topic {name}")
        return
    [topic] = found
    ends = await _ends(page, ((name, at) for at in range(topic.partitions)))
    page.table(
        f"Partitions of {name}",
        ["Partition", "First offset", "Next offset"],
        ([page.link(at, topic=name, partition=at), each.start, each.end] for (_, at), each in ends.items()),
    )
    at = min(page.number("partition"), topic.partitions - 1)
    first = max(ends[name, at].start, ends[name, at].stable - _RECORDS)
    [read] = await page.call(Topics.read_committed, [Part(name, at, first, _BYTES)], _BYTES)
    try:
        newest = await asyncio.to_thread(lambda: deque(_records(page, at, read, first), _RECORDS))
        page.table(f"Newest records of partition {at}", ["Offset", "Time", "Key", "Value"], reversed(newest))
    except NoCodec as error:
        page.error(f"Its records cannot be shown: {error}")
    page.table("Settings", ["Name", "Value"], sorted(topic.settings.items()), empty="All are as by default.")
    question = f"Delete {name} with all its records, and what groups have read of it?"
    page.line(page.action("Delete the topic", question, Topics.delete, {"name": name}))


async def _group(page: ConsolePage, name: str) -> None:
    page.line(page.link("All groups"))
    commits = sorted(await page.call(Topics.committed, name), key=lambda each: (each.topic, each.partition))
    ends = await _ends(page, ((each.topic, each.partition) for each in commits))
    page.table(
        f"What {name} has read",
        ["Topic", "Partition", "Committed offset", "Next offset", "Lag"],
        (
            [
                page.link(each.topic, topic=each.topic),
                each.partition,
                each.committed.offset,
                ends[each.topic, each.partition].end,
                _lag(each, ends),
            ]
            for each in commits
        ),
    )
    members = (member for group in await page.call(Topics.groups, [name]) for member, _ in group.members)
    page.table(
        "Members", ["Client", "Host", "Member"], ([each.client, each.host, each.id] for each in members)
    )


async def _ends(page: ConsolePage, places: Iterable[Place]) -> dict[Place, Read]:
    """Where partitions begin and end."""
    parts = [Part(topic, at, -1, 0) for topic, at in places]
    reads = await page.call(Topics.read, parts, 0) if parts else []
    return {(part.topic, part.partition): read for part, read in zip(parts, reads, strict=True)}


def _lag(commit: Commit, ends: Mapping[Place, Read]) -> int:
    """Records that were deleted before the group came to them do not count."""
    read = ends[commit.topic, commit.partition]
    return max(read.end - max(commit.committed.offset, read.start), 0)


def _records(page: ConsolePage, partition: int, read: Read, first: int) -> Iterator[list[object]]:
    for data, batch, is_shown in committed_batches(read):
        for _, offset, message, damage in decode_batch(partition, data, batch) if is_shown else ():
            if offset >= first:
                yield [offset, page.time(message.time * 1000), message.key, damage or message.value]


def _title(what: str, count: int) -> str:
    return f"{what}: {count:,}" if count <= _ROWS else f"{what}: the first {_ROWS} of {count:,}"
