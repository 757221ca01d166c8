"""Keeps SQL databases, key-value stores and topics from filling the disk, so that deletions and backups stay possible.

Only a snapshot lets a node drop its log, and these snapshots need free space in proportion to the state. So the node
limits the states to its share of the disk, and takes snapshots before the log has used the rest. `TableSpace` puts the
limits into the log, as it does for tables.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from raftlog.machine.optional.protocols import DiskUsage
from raftlog.machine.state_kinds import traits_of
from raftlog.node import Node
from raftlog.node.replica import Replica
from raftlog.node.snapshots.disk_pressure import LogBudget
from raftlog.node.state.table_space import AMPLE_BYTES, MIN_LIMIT
from raftlog.server.context import ServerContext

_POLL_SECONDS: Final = 1.0
_SCARCE_POLL_SECONDS: Final = 0.25
_LOG_SEGMENTS: Final = 3
_LOG_SHARE: Final = 32
"""The log gets `_LOG_SEGMENTS` besides its spare segment, and one part in this many of the disk."""
_BYTES_PER_LOGGED_BYTE: Final = 3
"""A command's bytes go into the log, into the state's files or its events, and into the next snapshot."""
_MIN_INTERVAL_SHARE: Final = 16
"""An early snapshot waits until the new entries amount to the space that it needs, divided by this number."""


async def watch_disk(context: ServerContext, node: Node) -> None:
    """Follow the free space for ever."""
    is_scarce = True
    while True:
        await asyncio.sleep(_SCARCE_POLL_SECONDS if is_scarce else _POLL_SECONDS)
        # The free space must be as recent as the sizes that are added to it.
        if (space := await context.space.measure()) is None:
            is_scarce = False
            continue
        replicas = [
            replica
            for replica in map(node.replica, node.groups())
            if not traits_of(replica.applier.class_versions.newest).shares_rows
        ]
        usages = {replica: usage for replica in replicas if (usage := replica.quota.disk_usage())}
        segment_bytes = context.ports.segment_size
        # A snapshot in progress has files that nothing counts yet.
        if not any(replica.snapshot_schedule.is_writing for replica in usages):
            room = _room_for_growth(node, usages, space.free, segment_bytes)
            is_scarce = room < AMPLE_BYTES
            for replica in replicas:
                usage = usages.get(replica)
                limit = max(MIN_LIMIT, usage.size + room // len(usages)) if usage and is_scarce else 0
                replica.table_space.limit_state(limit, usage.used if usage else 0)
        _bound_log(replicas, usages, space.free, segment_bytes)


def _room_for_growth(node: Node, usages: Mapping[Replica, DiskUsage], free: int, segment_bytes: int) -> int:
    """Return by how many bytes the states may grow together. The growth of the log does not change the result."""
    if not usages:
        return AMPLE_BYTES
    log_bytes = -(-node.wal.size // segment_bytes) * segment_bytes
    capacity = free + log_bytes - sum(max(0, needed) for _, needed in node.table_needs())
    for replica, usage in usages.items():
        snapshots = node.wal.snapshots
        copied = sum(part.length for each in snapshots.all(replica.group) for part in each.own)
        # Snapshots may share the state's files, and keep those that the state has deleted.
        capacity += max(copied + usage.file_bytes, snapshots.size_of(replica.group))
    needed = sum(usage.size * usage.copies for usage in usages.values())
    reserved = _LOG_SEGMENTS * segment_bytes + capacity // _LOG_SHARE
    return int((capacity - reserved - needed) / max(usage.copies for usage in usages.values()))


def _bound_log(
    replicas: list[Replica], usages: Mapping[Replica, DiskUsage], free: int, segment_bytes: int
) -> None:
    """Compact the log while a snapshot still fits. The groups share its segments, so all of them take a snapshot."""
    needed = int(sum(usage.size * min(2, usage.copies - 1) for usage in usages.values())) + segment_bytes
    min_interval = max(segment_bytes // 2, needed // _MIN_INTERVAL_SHARE)
    logged = sum(replica.snapshot_schedule.bytes_since_snapshot for replica in replicas)
    budget = LogBudget(
        free=free,
        needed=needed,
        is_due=logged >= max(min_interval, free - needed),
        min_interval=min_interval,
        allowance=max(0, free - needed // 2 - segment_bytes) // _BYTES_PER_LOGGED_BYTE,
    )
    for replica in replicas:
        replica.snapshot_schedule.follow_budget(budget if usages else None)
