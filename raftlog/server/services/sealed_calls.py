"""What a sealed or removed parent responds to clients that cannot follow a split, instead of `SEALED`.

A client of an earlier release sees the old shards until the split has finished. Its calls wait until then, and are
routed again after `MISROUTED`. A client that has no directory gets a final error once the children have started.
"""

from collections.abc import Mapping

from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.core.split import replacing_split
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.sharding import call_in, shard_of
from raftlog.machine.split_routing import WAS_SPLIT
from raftlog.machine.state_machine import GROUPS, MACHINE, SESSIONS
from raftlog.node import Node
from raftlog.node.remote_view import REPLICA_VIEW
from raftlog.transport.client.frames import MISROUTED, Query, Routing

_CANNOT_FOLLOW = refusal(
    Kind.FAILED,
    "this client's release cannot follow the split of the state machine: call again after the split, or upgrade "
    "the client",
)


def sealed_rejections(
    node: Node, group: GroupId, routing: int, calls: Mapping[int, Command | Query]
) -> dict[int, Result]:
    """Return the results of the calls that must not wait for a sealed group, by position."""
    calls = {position: call for position, call in calls.items() if call.machine not in (GROUPS, REPLICA_VIEW)}
    split = replacing_split(node.machines.listed.splits, group)
    if routing == Routing.GIVEN and split is not None:
        return dict.fromkeys(calls, WAS_SPLIT)
    if routing != Routing.IGNORING_SPLITS:
        return {}
    has_finished = split is not None and split.finished_at > 0
    return {
        position: _CANNOT_FOLLOW if must_fail else MISROUTED
        for position, call in calls.items()
        if (must_fail := _must_fail(node, group, call, has_finished)) or has_finished
    }


def _must_fail(node: Node, group: GroupId, call: Command | Query, has_finished: bool) -> bool:
    """Return whether an earlier release would mishandle a call that waits, or that is routed again.

    Its `call_all_shards` repeats a command in every shard if any shard's call is routed again. That includes the
    commands that wait for a session.
    """
    if isinstance(call, Query):
        return False
    machines, topology = node.machines, node.machines.listed.topology
    kind = machines.class_of(group) or machines.class_of(topology.heirs(group)[0])
    shards = next((split.old_shards for split in topology.splits if group in split.parents), 0)
    try:
        if call.machine == SESSIONS:
            if call_in(Sessions, call.body) is Sessions.open.call:
                return shards > 1
            return has_finished  # the client would resend a misrouted renewal to group 0 for ever
        if call.machine != MACHINE or shards <= 1:
            return False
        return kind is None or shard_of(call_in(kind, call.body), call.body, shards) is None
    except NotShardable:
        return False
