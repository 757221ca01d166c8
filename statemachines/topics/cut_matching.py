"""Compares a state of the home with a state of a record group, for restores from an archive (`HasAttachedGroups`)."""

from collections.abc import Mapping
from typing import NamedTuple

from raftlog.extend import AttachedMatch
from statemachines.topics.consumer_groups import Group
from statemachines.topics.instructions import Ends, Marker
from statemachines.topics.outboxes import Outbox
from statemachines.topics.topic import Topic


class Summary(NamedTuple):
    """The number of a record group's last instruction, and the ends of its partitions."""

    applied: int
    ends: Ends


def match_record_group(
    log: int,
    summary: Summary | None,
    outbox: Outbox,
    topics: Mapping[str, Topic],
    groups: Mapping[str, Group],
) -> AttachedMatch:
    """Compare the home's state with a record group, which begins empty if it has no summary.

    Pending offsets do not matter, because a restore fences their transactions.
    """
    applied, ends = summary or Summary(0, {})
    missing = frozenset(
        f"partition {number} of the topic {name}"
        for name, topic in topics.items()
        for number, owner in enumerate(topic.logs)
        if owner == log and number not in ends.get(topic.born, ())
    )
    if summary is None:
        return AttachedMatch(may_lack_data=bool(missing), missing=missing)
    # The restored home delivers its pending instructions. Only a commit depends on earlier records.
    lacks_commit = any(
        each.number > applied and isinstance(each.instruction, Marker) and each.instruction.commit
        for each in outbox.pending
    )
    dangling = frozenset(
        f"the offset of the consumer group {group_name} in partition {number} of {name}"
        for group_name, group in groups.items()
        for name, offsets in group.offsets.items()
        if (topic := topics[name]).logs
        for number, committed in offsets.items()
        if topic.logs[number] == log and committed.offset > ends.get(topic.born, {}).get(number, 0)
    )
    return AttachedMatch(
        lead=applied - outbox.issued,
        may_lack_data=lacks_commit or applied < outbox.confirmed,
        dangling=dangling,
        missing=missing,
    )
