"""Follows splits from a group to the groups that have its keys now. Clients and nodes use the same functions."""

from collections.abc import Sequence

from raftlog.core.ids import GroupId
from raftlog.core.split import Split, replacing_split
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.seal import SEALED
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.sharding import shard_of

WAS_SPLIT = refusal(
    Kind.FAILED,
    "this group was split into shards: call the state machine by its name, with a client that knows shards, or name "
    "one of its present shards",
)
"""The final result of a call that is bound to a parent. Nodes compare the text, so it must never change."""


def is_rejected_by_split(result: Result) -> bool:
    """Return whether a call has had no effect because its group is being split, or was split."""
    return result.kind is Kind.FAILED and result in (SEALED, WAS_SPLIT)


def serving_groups(splits: Sequence[Split], *groups: GroupId) -> list[GroupId]:
    """Return the groups that now have the keys of `groups`, ordered by id. Each key is in exactly one of them."""
    serving = set(groups)
    for split in splits:  # the oldest first
        for parent in [group for group in serving if split.seal_of(group) is not None]:
            serving.remove(parent)
            serving.update(split.children_of(parent).values())
    return sorted(serving)


def serving_group(
    splits: Sequence[Split], group: GroupId, method: Call | None, body: bytes
) -> GroupId | None:
    """Return the group that now runs a call for `group`, or None if `group` was split and the call has no key.

    Raises:
        NotShardable: the keys are in several children, or never belonged to `group`.
    """
    while (split := replacing_split(splits, group)) is not None:
        if method is None or (shard := shard_of(method, body, split.shards)) is None:
            return None
        if split.parent_of(child := GroupId(split.first_child + shard)) != group:
            raise NotShardable(
                f"the key is not in shard {group - split.first_parent}: name the state machine without a shard"
            )
        group = child
    return group


def original_group(splits: Sequence[Split], group: GroupId) -> GroupId:
    """Return a group's oldest ancestor, or the group itself if no split has created it."""
    for split in reversed(splits):
        if (parent := split.parent_of(group)) is not None:
            group = parent
    return group


def may_predate_split(reason: str) -> str:
    """Describe the unknown outcome of a command that has an idempotency key, and fits no single shard any more."""
    return f"if this idempotency key was used before the split, the command may have run: read first. Now {reason}"
