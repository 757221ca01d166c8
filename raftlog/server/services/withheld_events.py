"""Hides erased values in the events of a split's parent. Only the children learn of erasures, on whichever node."""

from collections.abc import Sequence

import msgspec

from raftlog.core.ids import GroupId
from raftlog.machine.call_errors import call_error
from raftlog.machine.event import Emitted
from raftlog.machine.result import Kind
from raftlog.node import Node
from raftlog.node.applying.event_stream import BATCH_BYTES
from raftlog.node.remote_view import REPLICA_VIEW, ReplicaView, ViewRequest, withheld_among
from raftlog.server.services.dispatcher import Forwarder
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import Query


async def visible_events(
    node: Node, gateway: Forwarder | None, group: GroupId, machine: object, rows: Sequence[Emitted]
) -> Sequence[Emitted]:
    """Return a group's events without those that its state machine or any descendant withholds.

    Raises:
        CallError: a descendant is unavailable.
    """
    rows, listed = _without(rows, withheld_among(machine, rows)), node.machines.listed
    if not (listed.splits and rows and hasattr(machine, "find_withheld_events")):
        return rows
    for child in listed.topology.heirs(group):
        if child == group:
            break
        if (
            node.serves(child)
            and node.is_group_serving(child)
            and not (node.redirect(child) or node.stands_by(child))
        ):
            rows = _without(rows, withheld_among(node.replica(child).applier.machine, rows))
        elif gateway is None:
            raise call_error("read", node.no_group_reply(child))
        elif await _ask(gateway, child, ()) is not None:  # most children withhold nothing
            rows = await _visible_in(gateway, child, rows)
    return rows


async def _visible_in(gateway: Forwarder, child: GroupId, rows: Sequence[Emitted]) -> Sequence[Emitted]:
    if (half := len(rows) // 2) and len(msgspec.msgpack.encode(rows)) > 2 * BATCH_BYTES:
        return [
            *await _visible_in(gateway, child, rows[:half]),
            *await _visible_in(gateway, child, rows[half:]),
        ]
    return _without(rows, await _ask(gateway, child, rows))


async def _ask(gateway: Forwarder, child: GroupId, rows: Sequence[Emitted]) -> frozenset[int] | None:
    body = msgspec.msgpack.encode(ViewRequest(inherited_events=rows))
    result, _ = await gateway.run(child, Query(LevelKind.LINEARIZABLE, REPLICA_VIEW, 1, body))
    if result.kind is not Kind.OK:
        raise call_error("read", result)
    return msgspec.msgpack.decode(result.body, type=ReplicaView).withheld


def _without(rows: Sequence[Emitted], numbers: frozenset[int] | None) -> Sequence[Emitted]:
    return [row for number, row in enumerate(rows) if number not in numbers] if numbers else rows
