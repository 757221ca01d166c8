"""Copies a group's retained events along with a snapshot, so that they survive when the group moves to other nodes.

The events are durable before the fetched snapshot is, so a replica that crashes cannot start with the snapshot alone.
A peer provides no events that it would withhold from subscribers as unconfirmed or fenced.
"""

import asyncio
from contextlib import suppress
from functools import partial

from raftlog.core.ids import GroupId, Index, NodeId
from raftlog.core.raft import Raft
from raftlog.machine.event import Position
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.context import GroupContext
from raftlog.storage import DiskError
from raftlog.storage.events.format import EventPortion, decode_frame, encode_portion, frame_pieces
from raftlog.transport.peer.bulk import EventsWanted, PeerUnreachable, SnapshotNotFound
from raftlog.transport.peer.connection_log import WARNING, OnEvent

MAX_ATTEMPTS = 4
"""The number of consecutive attempts without progress after which a snapshot is installed without its events."""
_SOURCE_TIMEOUT = 10.0
"""Seconds for which a request to the snapshot's source is repeated."""
_OTHER_TIMEOUT = 1.0
"""Seconds that any other peer gets to respond. Short, since one of them is dead during every repair."""
_PAUSE = 0.5


class EventFetcher:
    """Fetches the events before a snapshot from the snapshot's source, and from other peers what the source lacks."""

    def __init__(
        self, context: GroupContext, group: GroupId, raft: Raft, stream: EventStream, on_event: OnEvent
    ) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._stream = stream
        self._on_event = on_event
        self._failures = 0

    async def fetch(self, source: NodeId, last: Index) -> None:
        """Durably store the events up to entry `last`, as far as peers have them.

        Raises:
            PeerUnreachable: the source did not respond. The next call continues the copy, from any source.
        """
        state, placement = self._raft.state, self._context.wal.listed.placement_of(self._group)
        holders = state.membership.ids if placement is None else [holder.node for holder in placement.holders]
        others = [node for node in holders if node not in (source, state.node)]
        try:
            await self._stream.import_events(
                partial(self._next_portion, source, others),
                confirmed=Position(state.snapshot.index + 1),
                end=Position(last + 1),
            )
        except (PeerUnreachable, DiskError) as problem:
            self._failures += 1
            if isinstance(problem, PeerUnreachable) and self._failures < MAX_ATTEMPTS:
                raise
            self._on_event(
                f"cannot copy the events up to entry {last}, so this replica has only later events: {problem}",
                {"group": self._group, **WARNING},
            )
        self._failures = 0

    async def _next_portion(self, source: NodeId, others: list[NodeId], at: Position) -> EventPortion | None:
        """Return the earliest events from `at` on. Peers that add nothing are removed from `others`."""
        earliest = await self._request_from_source(source, at)
        self._failures = 0
        for peer in list(others):
            if earliest is not None and earliest.start == at:
                break
            portion = None
            with suppress(PeerUnreachable, SnapshotNotFound, TimeoutError):
                async with asyncio.timeout(_OTHER_TIMEOUT):
                    portion = await self._request(peer, at)
            if portion is not None and (earliest is None or portion.start < earliest.start):
                earliest = portion
            else:
                others.remove(peer)
        return earliest

    async def _request_from_source(self, source: NodeId, at: Position) -> EventPortion | None:
        with suppress(SnapshotNotFound, TimeoutError):
            async with asyncio.timeout(_SOURCE_TIMEOUT):
                while True:
                    with suppress(PeerUnreachable):
                        return await self._request(source, at)
                    await asyncio.sleep(_PAUSE)
        raise PeerUnreachable(f"node {source:016x} does not send its events")

    async def _request(self, peer: NodeId, at: Position) -> EventPortion | None:
        content = await self._context.bulk.fetch(peer, EventsWanted(self._group, at.index, at.ordinal, at.n))
        if not content:
            return None
        portion = decode_frame(content, self._group)
        if portion is None or not at <= portion.start < portion.end:
            raise SnapshotNotFound
        return portion


async def serve_events(stream: EventStream | None, wanted: EventsWanted, last: Index) -> bytes | None:
    """Return the response to `wanted` of a replica whose snapshot ends at entry `last`, or None after a failure."""
    if stream is None:
        return b""
    start = Position(wanted.index, wanted.ordinal, wanted.n)
    try:
        async with asyncio.timeout(_SOURCE_TIMEOUT):  # the stream of a closed replica may never open
            portion = await stream.export_events(start, confirmed=Position(last + 1))
    except DiskError, TimeoutError:
        return None
    return b"" if portion is None else b"".join(frame_pieces(encode_portion(portion), wanted.group))
