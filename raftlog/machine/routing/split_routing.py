"""Routes a call for a group that was split to the new shard (the *child*) that has its keys, in clients and nodes."""

from collections.abc import Sequence

from raftlog.core.ids import GroupId
from raftlog.core.split import Split, replacing_split
from raftlog.core.topology import Topology
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.sharding import keys_of, shard_of
from raftlog.machine.seal import SEALED
from raftlog.machine.shard_key import NotShardable, shard_of_key
from raftlog.machine.values.serialization import USER_ERRORS

WAS_SPLIT = refusal(
    Kind.FAILED,
    "this group was split into shards: call the state machine by its name, with a client that knows shards, or name "
    "one of its present shards",
)
"""The final result of a call that is bound to a parent. Nodes compare the text, so it must never change."""


def is_rejected_by_split(result: Result) -> bool:
    """Return whether a call has had no effect because its group is being split, or was split."""
    return result.kind is Kind.FAILED and result in (SEALED, WAS_SPLIT)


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


def group_with_result(
    topology: Topology, first: GroupId, shards: int, method: Call, body: bytes
) -> GroupId | None:
    """Return a group that has inherited a command's stored result, if the command ran before a split.

    The command is for the `shards` groups from `first` on. Return None if no split concerns the command.
    """

    def shard_among(count: int) -> int:
        # All keys were in the group that ran the command, so any of them leads to a descendant of that group.
        try:
            return shard_of_key(keys[0], count) if (keys := keys_of(method, body)) else 0
        except USER_ERRORS:  # the command can only have run while there were no shards
            return 0

    group = GroupId(first + shard_among(shards or 1))
    while (split := replacing_split(topology.splits, group)) is not None:
        children = split.children_of(group)
        group = children.get(shard_among(split.shards), min(children.values()))
    return group if topology.ancestors(group) else None
