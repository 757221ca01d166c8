"""The console's page that previews and resets a consumer group's offsets in one topic."""

from raftlog import ConsolePage
from statemachines.topics.machine import Topics
from statemachines.topics.messages import PartitionView, TopicView
from statemachines.topics.pages.console_partitions import (
    offset_since,
    parse_millis,
    parse_offset,
    partition_views,
)


async def reset_page(page: ConsolePage, group: str, topic: TopicView) -> None:
    """Let the visitor choose new offsets. The button commits exactly the offsets of the preview."""
    is_single = page.get("partition") is not None
    numbers = [page.number("partition")] if is_single else range(topic.partitions)
    here = {"group": group, "reset": topic.name, **({"partition": str(numbers[0])} if is_single else {})}
    scope = f"partition {numbers[0]} of {topic.name}" if is_single else f"all partitions of {topic.name}"
    page.line(page.link("Back to the group", group=group))
    page.line(
        f"Move the offsets of {group} in {scope} to:",
        page.link("Earliest", **here, to="earliest"),
        page.link("Latest", **here, to="latest"),
    )
    time = page.field("time", "Or to time", button="Preview", keep=here, kind="time")
    offset = page.field("offset", "Or to offset", button="Preview", keep=here).strip()
    if not (time or offset or page.get("to") in ("earliest", "latest")):
        return

    committed = {
        commit.partition: commit.committed.offset
        for commit in await page.call(Topics.committed, group)
        if commit.topic == topic.name
    }
    has_members = any(view.members for view in await page.call(Topics.groups, [group]))
    views = await partition_views(page, [topic])
    if missing := [at for at in numbers if (topic.name, at) not in views]:
        page.error(
            f"Partition {missing[0]} is unavailable. Try again later, or reset other partitions one by one."
        )
        return
    try:
        targets = {at: await _target(page, topic, views[topic.name, at], time, offset) for at in numbers}
    except ValueError as error:
        page.error(str(error))
        return
    page.table(
        "Preview",
        ["Partition", "Committed offset", "New offset", "New lag"],
        ([at, committed.get(at), new, views[topic.name, at].end - new] for at, new in targets.items()),
    )
    if has_members:
        page.error("The group has members. Stop its consumers before you reset its offsets.")
    elif not page.may_write:
        page.line("Resetting offsets needs the role write, and is impossible in the past.")
    else:
        moves = [new - max(committed.get(at, 0), views[topic.name, at].start) for at, new in targets.items()]
        question = (
            f"Reset the offsets of {group} in {scope}? Its consumers will read "
            f"{sum(-move for move in moves if move < 0):,} offsets again, and skip "
            f"{sum(move for move in moves if move > 0):,}."
        )
        given = {"group": group, "topic": topic.name, "born": topic.born, "offsets": targets}
        page.line(page.action("Reset the offsets", question, Topics.reset_offsets, given, destructive=True))


async def _target(page: ConsolePage, topic: TopicView, view: PartitionView, time: str, offset: str) -> int:
    """Return a partition's new offset, within the retained records. Raises ValueError for a bad time or offset."""
    if offset:
        wanted = parse_offset(offset)
    elif time:
        wanted = await offset_since(page, topic, view, parse_millis(time))
    else:
        wanted = view.start if page.get("to") == "earliest" else view.end
    return min(max(wanted, view.start), view.end)
