"""`LevelGate`: keeps a group with data of an old release from serving until its feature level has been raised.

An offline migration would be unsafe, because a node alone cannot know whether the tail of its log is committed. So a
group below `OLDEST_LEVEL` elects a leader, commits and applies its tail under the old rules, and raises its level
(`Reconfiguration`). Each replica then takes a snapshot, and only then serves. No other code has to run an old group.

A majority raises the level, unless a responsive member's replay waits for `raftlog accept`. Only a deployment that the
old release has begun ends behind the gate.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from raftlog.core.entry import EntryKind
from raftlog.core.ids import NodeId
from raftlog.core.raft import Raft
from raftlog.core.versions import OLDEST_LEVEL, UPGRADE_ALL, why_too_old
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.state.apply_queue import Applied, ApplyQueue
from raftlog.transport.peer.connection_log import WARNING, OnEvent

_MANUAL: Final = "`raftlog docs upgrading`"


class LevelGate:
    """Keeps a replica from serving until its state has left the old feature levels, and reports members that cannot.

    Nothing is stored: after a crash at any step, the level of the newest snapshot closes the gate again.

    Invariant: an open gate never closes.
    """

    def __init__(self, raft: Raft, queue: ApplyQueue, schedule: SnapshotSchedule, on_event: OnEvent) -> None:
        self._raft, self._state = raft, raft.state
        self._queue = queue
        self._schedule = schedule
        self._on_event = on_event
        self.is_closed = self._snapshot_level < OLDEST_LEVEL <= self._state.versions.level
        self._has_old_commands = False
        self._earlier_failures: int | None = None
        """The number of failed snapshots when the gate requested its own; None before that request."""
        self._rejected: set[str] = set()
        """The rejections of members that were logged."""

    @property
    def _snapshot_level(self) -> int:
        return self._state.membership_at(self._state.snapshot.index).membership.versions.level

    def note_applied(self, entries: Sequence[Applied]) -> None:
        """Note the entries of a time slice."""
        self._has_old_commands |= any(
            each.level < OLDEST_LEVEL and each.entry.kind is EntryKind.COMMANDS for each in entries
        )

    def advance(self) -> bool:
        """Request the snapshot once the state has a current level. Return whether the closed gate has now opened."""
        queue = self._queue
        if queue.is_standby or queue.awaits_state or queue.applier.versions.level < OLDEST_LEVEL:
            return False
        if self._snapshot_level < OLDEST_LEVEL and (self._has_old_commands or self._state.snapshot.index):
            failures = self._schedule.progress.failures
            if self._earlier_failures is None:
                self._earlier_failures = failures
            if not self._schedule.is_writing:
                self._schedule.request(by_capture=True)
            # There is no way back any more, and the old entries still replay. So a snapshot that fails must not
            # keep the group down: the schedule reports the failure, and retries.
            if failures == self._earlier_failures:
                return False
        self.is_closed = False
        return True

    def log_rejections(self) -> None:
        """Log each member of too old a release, once."""
        for rejection in self._rejections():
            if rejection not in self._rejected:
                self._rejected.add(rejection)
                self._on_event(rejection, {"group": self._state.group, **WARNING})

    def conditions(self) -> Iterator[Condition]:
        if reason := self.why_closed:
            yield Condition(Problem.OLD_DATA, reason)
        for rejection in self._rejections():
            yield Condition(Problem.OLD_MEMBER, rejection)

    @property
    def why_closed(self) -> str:
        """What the gate waits for, or "" if the gate is open, or a deployment has to bring the state first."""
        if not self.is_closed or not self._state.log.last.index:
            return ""
        if self._state.is_behind_gate:
            return (
                f"its data has feature level {self._state.membership.versions.level}, and is served from level "
                f"{OLDEST_LEVEL} on. The level rises {self._awaited_step} ({_MANUAL})"
            )
        if self._earlier_failures is not None:
            return "it takes the first snapshot of an old release's data, and then serves"
        is_applying = not (self._queue.is_standby or self._queue.awaits_state)
        return "it applies the entries of an old release, and then serves" if is_applying else ""

    @property
    def _awaited_step(self) -> str:
        state = self._state
        holders = [peer.id for peer in self._raft.role.peers if peer.holds_gate and not peer.silent]
        if state.constraints.holds_level:
            holders.append(state.node)
        if holders:
            return (
                f"when {', '.join(map(self._name_of, sorted(holders)))} can replay all state machines; "
                "`raftlog status` shows whether that needs `raftlog accept`"
            )
        if state.disk.full:
            return "when the disk has space"
        return (
            f"when the leader and a majority of the voters run a release with level {OLDEST_LEVEL} or higher, and "
            f"have replayed their logs. If the leader or a member runs too old a release, {UPGRADE_ALL}"
        )

    def _rejections(self) -> Iterator[str]:
        if self._raft.leads and self._state.versions.level >= OLDEST_LEVEL:
            for peer in self._raft.role.peers:
                if peer.level and (reason := why_too_old(self._name_of(peer.id), peer.level)):
                    yield reason

    def _name_of(self, node: NodeId) -> str:
        member = self._state.membership.member(node)
        return f"{node:016x}" if member is None else member.name
