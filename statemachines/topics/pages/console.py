"""The page of `Topics` in the console: topics with their records, and consumer groups with their lag."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

from raftlog import ConsolePage
from raftlog.extend import RecordGroupStatus
from statemachines.topics.errors import Code
from statemachines.topics.links.messages import StoredRecord, decode_batch
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Commit, PartitionView, Read, TopicView
from statemachines.topics.pages.console_offsets import reset_page
from statemachines.topics.pages.console_partitions import (
    UNKNOWN,
    PartitionViews,
    offset_since,
    parse_millis,
    parse_offset,
    partition_views,
    read_committed,
)
from statemachines.topics.pages.console_search import search_fields, search_page
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.record_group import RecordGroup

_ROWS = 100
_RECORDS = 20
_MAX_READS = 8
"""The maximum number of reads for one page of records."""

TopicPartition = tuple[str, int]


async def view(page: ConsolePage) -> None:
    """Render the page of one topic, the page of one consumer group, or the overview."""
    page.forms(
        Topics,
        [
            Topics.create,
            Topics.extend,
            Topics.topics,
            Topics.sizes,
            Topics.brokers,
            Topics.offset_since,
            Topics.groups,
            Topics.committed,
            Topics.links,
        ],
        destructive=[Topics.configure, Topics.delete, Topics.delete_records],
    )
    await _bootstrap_servers(page)
    if (topic := page.get("topic")) is not None:
        await _topic(page, topic)
    elif (group := page.get("group")) is not None:
        await _group(page, group)
    else:
        part = page.field("name", "Topics and groups whose names contain")
        await _overview(page, part)


async def record_group_view(page: ConsolePage) -> None:
    """Render the page of one record group. The methods that only nodes should call get no form."""
    page.forms(
        RecordGroup,
        [RecordGroup.offset_since, RecordGroup.producers],
        destructive=[RecordGroup.delete_records],
    )
    part = page.field("name", "Topics whose names contain")
    page.table(
        "Partitions",
        ["Topic", "Partition", "First offset", "Next offset", "Bytes"],
        sorted(
            (stored.topic, stored.partition, stored.start, stored.end, stored.size)
            for stored in await page.call(RecordGroup.partition_views)
            if part in stored.topic
        ),
    )


def explain_rejection(command: str, result: Any) -> str | None:
    """Name the Kafka error codes that a command has returned, for the list of the newest entries."""
    if command in ("join", "sync", "leave", "delete_group") and result:
        return f"Kafka error {Code(result).name}"
    if command in ("commit", "commit_in_transaction", "delete_offsets") and any(result):
        errors = [Code(code).name for code in result if code]
        return f"Kafka error {', '.join(dict.fromkeys(errors))} for {len(errors)} of {len(result)} partitions"
    return None


async def _bootstrap_servers(page: ConsolePage) -> None:
    brokers = sorted(await page.call(Topics.brokers), key=lambda broker: broker.id)
    addresses = ",".join(
        f"[{broker.host}]:{broker.port}" if ":" in broker.host else f"{broker.host}:{broker.port}"
        for broker in brokers
        if not broker.away
    )
    if addresses:
        page.line(f"Bootstrap servers for Kafka clients: {addresses}")
    else:
        page.line("No node has a Kafka port. Start the nodes with --front-end HOST:PORT.")


async def _overview(page: ConsolePage, part: str) -> None:
    catalog = sorted(await page.call(Topics.topics), key=lambda topic: topic.name)
    topics = [topic for topic in catalog if part in topic.name]
    groups = sorted(
        (group for group in await page.call(Topics.groups) if part in group.name),
        key=lambda group: group.name,
    )
    commits = await asyncio.gather(*(page.call(Topics.committed, group.name) for group in groups[:_ROWS]))
    is_spread = any(topic.logs for topic in catalog)
    needed = {topic.name for topic in topics[:_ROWS]} | {commit.topic for each in commits for commit in each}
    views = await partition_views(page, [topic for topic in catalog if topic.name in needed])
    page.table(
        _title("Topics", len(topics)),
        ["Topic", "Partitions", "Offsets kept", "Bytes"],
        (
            [page.link(topic.name, topic=topic.name), topic.partitions, *_totals(topic, views)]
            for topic in topics[:_ROWS]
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
    page.table(
        _title("Consumer groups", len(groups)),
        ["Group", "State", "Members", "Topics", "Lag"],
        (
            [
                page.link(group.name, group=group.name),
                group.phase.name.lower(),
                len(group.members),
                ", ".join(sorted({commit.topic for commit in group_commits})),
                _lag(group_commits, views),
            ]
            for group, group_commits in zip(groups, commits, strict=False)
        ),
    )
    if is_spread:
        await _record_groups(page)


async def _record_groups(page: ConsolePage) -> None:
    page.table(
        "Record groups",
        ["Group", "Leader", "Nodes", "Partitions", "Bytes", "Undelivered instructions", "Oldest (seconds)"],
        (
            [
                name,
                *_location(group),
                group.partitions,
                UNKNOWN if group.bytes is None else group.bytes,
                group.undelivered,
                round(group.undelivered_seconds),
            ]
            for name, group in (await page.record_groups()).items()
        ),
        empty="No node reports on the record groups at this moment.",
    )


async def _find_topic(page: ConsolePage, name: str) -> TopicView | None:
    if matches := await page.call(Topics.topics, [name]):
        return matches[0]
    page.line(f"There is no topic {name!r}.")
    return None


async def _partitions(page: ConsolePage, topic: TopicView, views: PartitionViews, chosen: int) -> None:
    """Show the page of the partition table that has the chosen partition."""
    groups = await page.record_groups() if topic.logs else {}

    def cells(at: int) -> Iterator[object]:
        yield page.link(at, topic=topic.name, partition=at)
        stored = views.get((topic.name, at))
        yield from (stored.start, stored.end) if stored else (UNKNOWN, UNKNOWN)
        if topic.logs:
            group = f"{page.machine_name}.{topic.logs[at]}"
            yield from (stored.size if stored else UNKNOWN, group, *_location(groups.get(group)))

    first = chosen - chosen % _ROWS
    end = min(first + _ROWS, topic.partitions)
    page.table(
        f"Partitions of {topic.name}",
        [
            "Partition",
            "First offset",
            "Next offset",
            *(("Bytes", "Group", "Leader", "Nodes") if topic.logs else ()),
        ],
        map(cells, range(first, end)),
    )
    page.line(
        page.link("Previous partitions", topic=topic.name, partition=first - _ROWS) if first else None,
        page.link("Next partitions", topic=topic.name, partition=end) if end < topic.partitions else None,
    )


async def _topic(page: ConsolePage, name: str) -> None:
    page.line(page.link("All topics"))
    if (topic := await _find_topic(page, name)) is None:
        return
    if page.get("key") or page.get("value"):
        await search_page(page, topic)
        return
    views, at = await partition_views(page, [topic]), min(page.number("partition"), topic.partitions - 1)
    await _partitions(page, topic, views, at)
    search_fields(page, topic)
    if (name, at) not in views:
        page.line(f"The records of partition {at} are unavailable.")
    elif page.get("record") is not None:
        await _record(page, topic, at, page.number("record"))
        return
    else:
        await _partition(page, topic, at, views[name, at])
    page.table(
        "Settings",
        ["Name", "Value"],
        sorted(topic.settings.items()),
        empty="All settings have their defaults.",
    )
    page.line(
        page.action(
            "Delete the topic",
            f"Delete {name} with all its records, and the offsets that groups have committed for it?",
            # `born` spares a new topic of the same name. A stored topic may have none.
            Topics.delete_born if topic.born else Topics.delete,
            {"name": name, "born": topic.born} if topic.born else {"name": name},
            destructive=True,
            recheck=f"delete {topic.born}",
        )
    )


async def _partition(page: ConsolePage, topic: TopicView, partition: int, ends: PartitionView) -> None:
    """Show the records from the chosen offset or time, or else the newest."""
    here = {"topic": topic.name, "partition": partition}
    offset = page.field("offset", f"Read partition {partition} from offset", keep=here).strip()
    time = page.field("time", "Or from time", keep=here, kind="time")
    try:
        first = parse_offset(offset) if offset else None
        if first is None and time:
            first = await offset_since(page, topic, ends, parse_millis(time))
    except ValueError as error:
        page.error(str(error))
        return
    start = min(max(ends.start, ends.stable - _RECORDS if first is None else first), ends.end)
    records, following = await _read(page, topic, partition, start, ends.stable)
    is_newest = first is None and following >= ends.stable
    if first is not None and first < ends.start:
        page.line(f"The partition begins at offset {ends.start}.")
    page.table(
        f"Newest records of partition {partition}"
        if is_newest
        else f"Records of partition {partition} from offset {start}",
        ["Offset", "Time", "Key", "Value", "Headers"],
        (
            [
                page.link(at, **here, record=at),
                page.time(message.time * 1000),
                message.key,
                damage or message.value,
                _headers(message.headers),
            ]
            for _, at, message, damage in (records[::-1] if is_newest else records)
        ),
        empty="There are no committed records here.",
    )
    page.line(
        page.link("Earlier records", **here, offset=max(start - _RECORDS, ends.start))
        if start > ends.start
        else None,
        page.link("Later records", **here, offset=following) if following < ends.stable else None,
        page.link("Newest records", **here) if first is not None else None,
    )


async def _record(page: ConsolePage, topic: TopicView, partition: int, offset: int) -> None:
    """Show one record in full; the table of records shortens its cells."""
    page.line(page.link("Records from here", topic=topic.name, partition=partition, offset=offset))
    records, _ = await _read(page, topic, partition, offset, offset + 1)
    if not records or records[0].offset != offset:
        page.line(f"Partition {partition} has no committed record at offset {offset}.")
        return
    message = records[0].message
    page.line(f"Offset {offset} of partition {partition}", page.time(message.time * 1000), records[0].damage)
    for title, content in ("Key", message.key), ("Value", message.value):
        if content is None:
            page.line(f"The {title.lower()} is null.")
        else:
            page.text(title, content)
    page.table("Headers", ["Name", "Value"], message.headers)


async def _read(
    page: ConsolePage, topic: TopicView, partition: int, offset: int, end: int
) -> tuple[list[StoredRecord], int]:
    """Return a page of committed records from `offset`, and the offset at which the next page begins."""
    records: list[StoredRecord] = []
    for _ in range(_MAX_READS):
        if offset >= end:
            break
        read = await read_committed(page, topic, partition, offset)
        records += await asyncio.to_thread(
            list, islice(_records(partition, read, offset), _RECORDS - len(records))
        )
        if len(records) == _RECORDS:
            return records, records[-1].offset + 1
        offset = max((batch.end for _, batch, _ in committed_batches(read)), default=end)
    return records, offset


async def _group(page: ConsolePage, name: str) -> None:
    page.line(page.link("All groups"))
    if (reset := page.get("reset")) is not None:
        if (topic := await _find_topic(page, reset)) is not None:
            await reset_page(page, name, topic)
        return
    commits = sorted(
        await page.call(Topics.committed, name), key=lambda commit: (commit.topic, commit.partition)
    )
    members = [member for group in await page.call(Topics.groups, [name]) for member, _ in group.members]
    topics = await page.call(Topics.topics, sorted({commit.topic for commit in commits}))
    views = await partition_views(page, topics)
    page.table(
        f"Committed offsets of {name}",
        ["Topic", "Partition", "Committed offset", "Next offset", "Lag", ""],
        (
            [
                page.link(commit.topic, topic=commit.topic),
                commit.partition,
                commit.committed.offset,
                stored.end if (stored := views.get((commit.topic, commit.partition))) else UNKNOWN,
                _lag([commit], views),
                page.link("Reset", group=name, reset=commit.topic, partition=commit.partition)
                if page.may_write
                else " ",
            ]
            for commit in commits
        ),
    )
    for topic in topics[:_ROWS] if page.may_write else ():
        page.line(page.link(f"Reset all offsets in {topic.name}", group=name, reset=topic.name))
    page.table(
        "Members",
        ["Client", "Host", "Member"],
        ([member.client, member.host, member.id] for member in members),
    )


def _location(group: RecordGroupStatus | None) -> tuple[str, str]:
    return (group.leader or "none", " ".join(group.nodes) or UNKNOWN) if group else (UNKNOWN, UNKNOWN)


def _totals(topic: TopicView, views: PartitionViews) -> tuple[int | str, int | str]:
    """Return a topic's retained offsets and bytes."""
    known = [views[topic.name, at] for at in range(topic.partitions) if (topic.name, at) in views]
    if len(known) < topic.partitions:
        return UNKNOWN, UNKNOWN
    return sum(stored.end - stored.start for stored in known), sum(stored.size for stored in known)


def _lag(commits: Iterable[Commit], views: PartitionViews) -> int | str:
    """Return a group's lag in some partitions. Records that were deleted before the group read them do not count."""
    lag = 0
    for commit in commits:
        if (stored := views.get((commit.topic, commit.partition))) is None:
            return UNKNOWN
        lag += max(stored.end - max(commit.committed.offset, stored.start), 0)
    return lag


def _records(partition: int, read: Read, first: int) -> Iterator[StoredRecord]:
    for data, batch, is_shown in committed_batches(read):
        if is_shown:
            yield from (record for record in decode_batch(partition, data, batch) if record.offset >= first)


def _headers(headers: Sequence[tuple[bytes, bytes | None]]) -> str:
    def text(content: bytes | None) -> str:
        return "null" if content is None else content.decode(errors="backslashreplace")

    return ", ".join(f"{text(name)}={text(value)}" for name, value in headers) or " "


def _title(label: str, count: int) -> str:
    return f"{label}: {count:,}" if count <= _ROWS else f"{label}: the first {_ROWS} of {count:,}"
