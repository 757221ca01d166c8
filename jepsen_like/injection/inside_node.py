"""The faults that act on a node's memory. They run on the node's event loop, in a simulation or in a test's process."""

import asyncio

from raftlog.node import Node
from raftlog.server import Server
from raftlog.server.services.subscriptions import MAX_SUBSCRIBERS
from raftlog.storage import DiskError

POLL_SECONDS = 0.01
_SNAPSHOT_SECONDS = 30.0


def apply_limits(server: Server, *, is_disk_full: bool, rejects_subscribers: bool) -> bool:
    """Bring a node to its limits at once. Return False if the node is busy or starting, so that the caller must retry.

    A log allocates its next segment in advance, and would notice a full disk only after megabytes of writes.
    """
    if (node := server.node) is None or (events := server._context.events) is None:
        return False
    events.max_subscribers = 0 if rejects_subscribers else MAX_SUBSCRIBERS
    if is_disk_full and not node.wal.full:
        node.schedule_full_run()
        return node.wal.forget_spare_segment()
    return True


async def compact_events(server: Server) -> str:
    """Delete the events of all entries that a node has applied, for good. Return why that failed, or ""."""
    if server.node is None:
        return "it is still starting"
    try:
        async with asyncio.timeout(_SNAPSHOT_SECONDS):
            await _compact_events(server.node)
    except TimeoutError, DiskError:
        return "it has not completed a snapshot: end the faults of its disk first"
    return ""


async def _compact_events(node: Node) -> None:
    for group in node.groups():
        if (events := node.events(group)) is None:
            continue
        applied = node.applied(group)
        await events.drop_retained()
        # Without a snapshot, a restart would replay the log and emit the events again.
        while (newest := node.newest_snapshot(group)) is None or newest.meta.last.index < applied:
            node.snapshot_soon(group, applied)
            await asyncio.sleep(POLL_SECONDS)
