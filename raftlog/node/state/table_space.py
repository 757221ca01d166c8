"""`TableSpace`: keeps a user's tables from filling the disk, so that reads, deletions and snapshots stay possible.

Each node works out how large a group's tables may get on its disk. The leader puts a limit into the log, because all
replicas must reject the same commands. For the ready-made state machines, `raftlog.server.monitoring.disk_watch`
supplies the node's limit.
"""

import asyncio
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from raftlog.core.deployment import CodeReport, encode_table_limit
from raftlog.core.ids import NOTHING, EntryId, Micros, NodeId
from raftlog.core.ready import Proposed
from raftlog.core.versions import LIMITS_ALL_STATES
from raftlog.machine.saving import scratch_space
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.node.state.replica_state import ReplicaState
from raftlog.util.units import format_size

RESERVED_BYTES = 256 << 20
"""The max space kept free for the log and for replaced files. It is at most eight times the size of the tables."""
MIN_LIMIT = 1 << 20
AMPLE_BYTES: Final = 1 << 30
"""While tables may grow by so much, the log has no limit."""
_CHECK_SECONDS: Final = 1.0


class TableSpace:
    """Computes how large a replica's tables may grow on this node's disk, and logs that limit while it leads."""

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        self._context = replica.context
        self.own_limit = 0
        """The bytes of rows that this node has space for in the group; 0 if that is ample or unknown."""
        self._shortage = ""
        self._state_bytes: int | None = None
        """The used bytes of a state without tables, once `limit_state` was called."""
        self._reserve_bytes = 0
        self._appended: EntryId = NOTHING

    @property
    def size(self) -> int:
        """The bytes of the keys and values of all tables."""
        return self._replica.apply_queue.table_watch.size

    @property
    def needed_bytes(self) -> int:
        """The space that the present rows need for their files, an export and any second copy, less what they use."""
        if not (size := self.size):
            return 0
        stored = self._context.wal.snapshots.size_of(self._replica.group)
        used = max(size, stored) + self._replica.snapshot_schedule.row_exports.written
        return int(size * self._bytes_per_row_byte) - used

    @property
    def is_starved(self) -> bool:
        """Whether tables wait in memory for space, or have failed for lack of it and have yet to catch up."""
        if scratch_space.overflow_bytes(self._context.scratch):
            return True
        queue = self._replica.apply_queue
        is_behind = not self._replica.may.inspect or queue.applied < queue.target_index
        return (
            is_behind
            and queue.table_watch.has_just_failed
            and self._replica.snapshot_schedule.space.pressure.is_short
        )

    @property
    def _bytes_per_row_byte(self) -> float:
        return 4 if self._replica.snapshot_schedule.space.second_copies.are_wanted else 2.5

    @property
    def _limit_in_force(self) -> int:
        return self._replica.applier.gate.table_limit

    async def run(self) -> None:
        """Follow the free space for ever."""
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            if self._replica.may.inspect:  # otherwise the size is unknown
                self._measure()
                await self._hold_reserve()
            schedule = self._replica.snapshot_schedule
            schedule.space.measure()
            if schedule.space.pressure.is_short:
                await schedule.compact()
                self._context.schedule_full_run()
            if has_overflow := scratch_space.overflow_bytes(self._context.scratch):
                await self._context.offload.run(partial(scratch_space.store_overflow, self._context.scratch))
            if has_overflow or self.own_limit or self._limit_in_force:
                self._context.schedule_full_run()

    async def _hold_reserve(self) -> None:
        """Let the reserve grow with the tables, and renew it after a time in which a snapshot may have used it."""
        if (folder := self._context.scratch) is None or (size := self.size) < scratch_space.MIN_RESERVE_BYTES:
            return
        wanted = min(scratch_space.MAX_RESERVE_BYTES, 1 << size.bit_length())
        if (self._context.free_bytes() or 0) < 3 * wanted or self._replica.snapshot_schedule.is_writing:
            self._reserve_bytes = 0
        elif wanted > self._reserve_bytes:
            self._reserve_bytes = wanted
            await self._context.offload.run(partial(scratch_space.hold_reserve, folder, wanted))

    def _measure(self) -> None:
        self.own_limit, self._shortage = 0, ""
        if (free := self._context.free_bytes()) is None:
            return
        needs = [each for each in self._context.table_needs() if each[0]]
        reserved = min(RESERVED_BYTES, 8 * sum(size for size, _ in needs))
        # Half of that is for the log, whose growth and compaction must not move the limit.
        needed = sum(need for _, need in needs) + reserved - min(self._context.wal.size, reserved // 2)
        if (room := int((free - needed) / self._bytes_per_row_byte / max(1, len(needs)))) < AMPLE_BYTES:
            self.own_limit = max(MIN_LIMIT, self.size + room)
        if self.own_limit and self.size > self.own_limit * 9 // 10:
            self._shortage = (
                f"its disk has {format_size(free)} free, and snapshots and backups of its tables need "
                f"{format_size(max(0, needed))} more"
            )

    def limit_state(self, limit: int, used: int) -> None:
        """Set this node's limit for a state without tables, or 0 if the space is ample."""
        if self._replica.raft.state.membership.versions.level < LIMITS_ALL_STATES:
            return
        if limit != self.own_limit:
            self._context.schedule_full_run()
        self.own_limit, self._state_bytes = limit, used

    def lead(self, reports: Mapping[NodeId, CodeReport], now: Micros) -> None:
        """Append the limit that the leader and a quorum have space for, if that has changed enough."""
        raft, state = self._replica.raft, self._replica.raft.state
        is_pending = state.term == self._appended.term and self._replica.applied < self._appended.index
        if is_pending or self._replica.applier.gate.deployment is None:
            return
        limits = {node: each.table_limit for node, each in reports.items() if each.table_limit}
        own, quorum = limits.get(state.node), state.membership.quorum

        def quorum_exceeds(limit: int) -> bool:
            return quorum.agrees(lambda node: node not in limits or limits[node] > limit)

        # A minority with small disks must not stop all writes. Such a node stops applying, as on any full disk.
        binding = (limit for limit in sorted(limits.values()) if limit == own or not quorum_exceeds(limit))
        wanted, current = next(binding, 0), self._limit_in_force
        room = wanted - (self._state_bytes or self.size)
        is_close = wanted and current and abs(wanted - current) <= max(wanted // 100, room // 4)
        if wanted != current and not is_close and not (state.constraints.holds_log or state.disk.full):
            if isinstance(outcome := raft.propose_no_op(encode_table_limit(wanted), now), Proposed):
                self._appended = outcome.id

    def conditions(self) -> Iterator[Condition]:
        return (
            self._table_conditions()
            if self._state_bytes is None
            else self._state_conditions(self._state_bytes)
        )

    def _state_conditions(self, used: int) -> Iterator[Condition]:
        limit = min(filter(None, (self.own_limit, self._limit_in_force)), default=0)
        waiting = self._replica.applier.timers.waiting_count if self._limit_in_force else 0
        if waiting or (limit and used > limit * 8 // 10):
            timers = f"; timers that wait for space: {waiting:,}" if waiting else ""
            yield Condition(
                Notice.TABLES_NEED_SPACE,
                f"the state has {format_size(used)}, and the disks have space for {format_size(limit)} with its "
                f"snapshots and log{timers}. Beyond that, writes that enlarge the state are rejected: delete data, or "
                "enlarge the disks",
            )

    def _table_conditions(self) -> Iterator[Condition]:
        limit, cause = self._limit_in_force, self._shortage
        if not cause and limit and self.size > limit * 9 // 10:
            cause = "the leader has found too little space on the disks"
        if waiting := self._replica.applier.timers.waiting_count if limit else 0:
            cause = f"{cause or 'the disks are nearly full'}; timers that wait for space: {waiting:,}"
        if self._replica.snapshot_schedule.space.second_copies.lack_space and not waiting:
            cause = "its disk has no space for a second copy of its tables"
        if cause:
            rejects = (
                f" Commands that would grow the tables beyond {format_size(limit)} are rejected."
                if limit
                else ""
            )
            yield Condition(
                Notice.TABLES_NEED_SPACE,
                f"{cause}, and the tables have {format_size(self.size)}.{rejects} Remove rows, or free some space",
            )
