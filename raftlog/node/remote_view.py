"""`ReplicaView`: a replica's status and events, as a query for the front ends of nodes that lack the replica."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from raftlog.core.ids import Index, NodeId, Term
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_kinds import for_other_threads
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.node.applying.event_stream import EventFilter, EventsGone, EventStream
from raftlog.node.replica import Replica
from raftlog.storage import DiskError

REPLICA_VIEW = 255
"""The `Query.machine` of a `ViewRequest`. Like any built-in table, the view needs the cluster-wide role `read`."""
MAX_WAIT = 5.0
_NO_EVENTS = refusal(Kind.FAILED, "this node has no events of the state machine")


class ViewRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a `ReplicaView`, which may wait up to `wait` seconds for news."""

    wait: float = 0.0
    applied: Index = 0
    """The applied index that the sender knows. Any other index is news."""
    events_from: Position | None = None
    """The position of the wanted events, if any. Only an event of one of the `kinds` is news then."""
    kinds: tuple[str, ...] = ()
    inherited_events: Sequence[Emitted] | None = None
    """Events of the group's ancestors in a split, for `ReplicaView.withheld`."""


class EventBatch(msgspec.Struct, frozen=True):
    """Some events, and the position after them. With `is_gone`, `end` is the oldest retained position instead."""

    rows: Sequence[Emitted] = ()
    end: Position = BEGINNING
    is_gone: bool = False


class ReplicaView(msgspec.Struct, frozen=True, kw_only=True):
    """What a replica knows of its group. The defaults stand for a group of which nothing is known."""

    leader: NodeId | None = None
    term: Term = 0
    applied: Index = 0
    members: tuple[NodeId, ...] = ()
    voters: tuple[NodeId, ...] = ()
    level: int = 0
    """Read only by nodes of 0.6.0."""
    restored_at: Index = 0
    events: EventBatch = EventBatch()
    withheld: frozenset[int] | None = None
    """The result of `withheld_among` for the request's `inherited_events`."""


async def answer_view(replica: Replica, body: bytes, done: Callable[[Result], None]) -> None:
    """Call `done` with the encoded `ReplicaView` for an encoded `ViewRequest`, or with a rejection."""
    try:
        request = msgspec.msgpack.decode(body, type=ViewRequest)
    except (ValueError, RecursionError) as error:
        return done(refusal(Kind.BAD_COMMAND, f"this is no request for a replica's view: {error}"))
    try:
        inherited = request.inherited_events
        withheld = None if inherited is None else withheld_among(replica.applier.machine, inherited)
    except USER_ERRORS as error:
        return done(refusal(Kind.BAD_COMMAND, f"these are no events of the state machine: {error!r}"))
    events, wait = EventBatch(), min(MAX_WAIT, request.wait)
    if request.events_from is not None:
        if not replica.state.may.serve_events or (stream := replica.apply_queue.events) is None:
            return done(_NO_EVENTS)
        try:
            async with asyncio.timeout(2 * MAX_WAIT):  # the stream of a closed replica may never open
                events = await read_events(stream, request.events_from, wait, request.kinds)
        except DiskError, TimeoutError:
            return done(_NO_EVENTS)
    elif wait and request.applied == replica.applied:
        with suppress(TimeoutError):
            async with asyncio.timeout(wait):
                await replica.wait_for_change()
    membership = replica.membership
    view = ReplicaView(
        leader=replica.raft.leader,
        term=replica.raft.state.term,
        applied=replica.applied,
        members=membership.ids,
        voters=membership.voters,
        level=membership.versions.level,
        restored_at=max(membership.restored_at, 0),
        events=events,
        withheld=withheld,
    )
    return done(Result(Kind.OK, msgspec.msgpack.encode(view)))


def withheld_among(machine: Any, rows: Sequence[Emitted]) -> frozenset[int] | None:
    """Return the numbers of the rows that a state machine withholds, or None if it withholds no event at all."""
    if getattr(machine, "find_withheld_events", None) is None:  # `WithholdsEvents`
        return None
    if (is_withheld := for_other_threads(machine).find_withheld_events()) is None:
        return None
    return frozenset(number for number, row in enumerate(rows) if is_withheld(row.kind, row.key, row.body))


async def read_events(
    stream: EventStream, start: Position, wait: float, kinds: tuple[str, ...]
) -> EventBatch:
    """Return the next events, or else an empty batch once an event of `kinds` exists or `wait` seconds have passed."""
    batch = await stream.read(start)
    if isinstance(batch, EventsGone):
        return EventBatch((), batch.first, is_gone=True)
    if batch is None and wait:
        return EventBatch((), await stream.wait_for_events(start, EventFilter(kinds=kinds), wait))
    return EventBatch((), start) if batch is None else EventBatch(batch.rows, batch.end)
