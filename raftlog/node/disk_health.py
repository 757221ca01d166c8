"""`DiskMonitor`: detects a full, slow or hanging disk, and reports it to the Raft cores and to operators.

A full disk degrades a node in steps. The disk counts as full when the next log segment cannot be allocated. The node
then tries a snapshot to drop old entries, and votes from reserved space that lasts for a few hundred elections. Tables
compact sooner, give up their reserve for a snapshot, and keep changed rows in memory
(`raftlog.machine.saving.scratch_space`). With `FULL_OVERFLOW_BYTES` in memory, the node rejects all commands, even
removals, and names the size to free. With `MAX_OVERFLOW_BYTES`, it stops serving and rebuilds its state.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import Protocol

from raftlog.core.ids import META_GROUP, GroupId, Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.machine.saving.scratch_space import overflow_bytes
from raftlog.node.context import NodeContext
from raftlog.node.log_writer import FULL_RETRY
from raftlog.node.reporting.conditions import Condition, Notice, Problem
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.storage import DiskError, NoMoreFiles
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.log_events import LogEvent
from raftlog.util.units import format_size

FULL_HANG_TIMEOUTS = 10
"""Election timeouts after which an operation on a full disk hangs. Allocations and removals take longer than writes."""
HUNG_TIMEOUT: Micros = 20_000_000
"""How long a write must hang before the callers that wait for a snapshot are sent to another node."""
FULL_OVERFLOW_BYTES = 16 << 20
"""The bytes of tables that wait in memory at which the disk counts as full. Below that, rows can still be removed."""
_PROBE_INTERVAL: Micros = 10_000_000
"""How often the disk is probed while a caller waits for a snapshot."""


class MonitoredReplica(Protocol):
    """The part of a replica that `DiskMonitor` uses."""

    raft: Raft
    snapshot_schedule: SnapshotSchedule


class DiskMonitor:
    """Tracks the health of a node's disk. `check_disk` is called before full runs; the cores decide how to react.

    The disk can be in any combination of these states:
    - *full*: there is no space for the next log segment. Commands are rejected, and the rest of the current segment
      is reserved for in-flight entries, votes and memberships. Meanwhile the node tries to free space.
      The cores also take the disk for full while much of the tables has overflowed into memory.
    - *slow*: a write took an election timeout or longer, and no write has been fast since.
    - *hanging*: a write has been in flight for an election timeout, so nothing new can be applied here. Waiting for
      space does not count, but a single disk operation that lasts `FULL_HANG_TIMEOUTS` does.

    A failed sync is not a state: it stops the node.

    Invariants: entering and leaving *full* and *slow* are logged alternately; at most one task waits for space.
    """

    def __init__(
        self, context: NodeContext, replicas: Mapping[GroupId, MonitoredReplica], on_event: OnEvent
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._on_event = on_event
        self._full = self._slow = self._searching = False
        self._search_step_at: Micros = 0
        """When the current step of `_find_space` began."""
        self._polled_at: Micros = 0
        self._probe_at: Micros = 0

    def check_disk(self, now: Micros) -> None:
        """Check the disk, report its free space to the cores, and log changes."""
        wal, room = self._context.wal, self._room()
        for replica in self._replicas.values():
            if room is not None or replica.raft.state.disk.room is not None:
                replica.raft.disk_room(room, now)
        if wal.full and not self._searching:
            self._searching, self._search_step_at = True, now
            self._context.start_background(self._find_space())
        if (room is not None) is not self._full:
            self._full = room is not None
            text = self._why_full if self._full else "its disk has space again"
            self._on_event(text, {"kind": LogEvent.DISK_FULL} if self._full else {})
        if (slow := self.slow) is not self._slow:
            self._slow = slow
            self._on_event(self._slow_message() if slow else "its disk is back to normal speed", {})

    def _room(self) -> int | None:
        wal, writer = self._context.wal, self._context.writer
        if overflow_bytes(self._context.scratch) >= FULL_OVERFLOW_BYTES:
            return 0
        return max(0, wal.room - writer.unwritten_bytes) if wal.full else None

    @property
    def _why_full(self) -> str:
        """The message that says why the node takes no more commands."""
        if (error := self._context.wal.allocation_error) is None:
            size = format_size(overflow_bytes(self._context.scratch))
            return f"its disk is full: {size} of its tables wait in memory: free some space; nothing is lost"
        return f"{'it can open no more files' if isinstance(error, NoMoreFiles) else 'its disk is full'}: {error}"

    def _slow_message(self, *, hangs: bool = False) -> str:
        """Return the message that says why writes are slow."""
        if self._context.wal.short_of_files:
            return "it waits until it can open a file"
        return "its disk hangs" if hangs else "its disk is too slow"

    @property
    def hangs(self) -> bool:
        """Whether the disk has stopped responding, so that new commits are not applied here."""
        states = [replica.raft.state for replica in self._replicas.values()]
        is_stalled = any(state.disk.stalled(state.now) for state in states)
        if not (self._context.wal.full and states):
            return is_stalled
        # A hanging disk never reports that it has space again, so it would count as merely full forever.
        limit = FULL_RETRY + FULL_HANG_TIMEOUTS * states[0].settings.election_timeout / 1e6
        if self._searching and (self._context.clock.monotonic() - self._search_step_at) / 1e6 > limit:
            return True
        return is_stalled and self._context.writer.seconds_since_attempt > limit

    def poll_hung(self, group: GroupId) -> bool:
        """Return whether the disk has hung for `HUNG_TIMEOUT`. Call this regularly while a group writes a snapshot.

        Only the log's writes are timed, because a worker process may write the snapshot. An idle log is probed.
        """
        now = self._context.clock.monotonic()
        if now - self._polled_at > _PROBE_INTERVAL:  # a new wait, which usually ends before the first probe
            self._probe_at = now + _PROBE_INTERVAL
        elif now >= self._probe_at:
            self._probe_at = now + _PROBE_INTERVAL
            self._replicas[group].raft.probe_disk(now)
            self._context.schedule_full_run()
        self._polled_at = now
        starts = (replica.raft.state.disk.writing_since for replica in self._replicas.values())
        return self.hangs and any(start is not None and now - start >= HUNG_TIMEOUT for start in starts)

    @property
    def slow(self) -> bool:
        """Whether a write took an election timeout and no write has been fast since. False while the disk is full."""
        return not self._context.wal.full and any(
            replica.raft.state.slow for replica in self._replicas.values()
        )

    def conditions(self) -> Iterator[Condition]:
        hangs = self.hangs
        if self._room() is not None:
            yield Condition(
                Problem.DISK_FULL,
                f"{self._why_full}. The node accepts no commands and leads only "
                "if no node with space can; this ends by itself once there is space",
            )
        delay = (
            f"{self._slow_message(hangs=hangs)}: a write takes longer than an election timeout. "
            "The node leads only if no other node can; this ends with the first fast write"
        )
        if self.slow:
            yield Condition(Problem.DISK_SLOW, delay)
        if hangs:
            yield Condition(Problem.DISK_HANGS, delay)
        if META_GROUP in self._replicas:
            yield from _full_followers(self._replicas[META_GROUP].raft)

    async def _find_space(self) -> None:
        """Free disk space until the log has room: drop entries kept for followers, then snapshot and compact."""
        try:
            while self._context.wal.full:
                for replica in list(self._replicas.values()):
                    await replica.snapshot_schedule.compact(or_take_snapshot=True)
                    self._search_step_at = self._context.clock.monotonic()
                if self._context.failpoints.armed:
                    await self._context.failpoints.hit("writer.before_retry", DiskError)
                if not await self._context.wal.make_room():
                    await asyncio.sleep(FULL_RETRY)
        finally:
            self._searching = False
            self._context.schedule_full_run()


def _full_followers(raft: Raft) -> Iterator[Condition]:
    for peer in raft.role.peers:
        if peer.full:
            yield Condition(
                Notice.FOLLOWER_DISK_FULL,
                f"the disk of {_name(raft, peer.id)} is full: it stores nothing new until it has space",
            )


def _name(raft: Raft, node: NodeId) -> str:
    member = raft.state.membership.member(node)
    return f"{node:016x}" if member is None or not member.name else member.name
