"""`ReplicaHealth`: the one rule for whether a replica counts towards the redundancy of its group.

Readiness (`raftlog.node.health.readiness`), the placer and the answer to "may I stop this node?"
(`raftlog.admin.reports.redundancy`) all build on this rule.
"""

from collections.abc import Callable

from raftlog.core.ids import Index, Micros
from raftlog.core.leadership.reconfiguration import CatchUp
from raftlog.core.message import Heartbeat
from raftlog.core.versions import UPGRADE_ALL
from raftlog.node.state.replica_state import ReplicaState


class ReplicaHealth:
    """Knows whether a replica runs, and whether it keeps up with its leader.

    A follower keeps up if it applies, within an election timeout, what the leader had applied. The leader's commit
    index would not do: under a backlog of slow commands no replica ever reaches it.
    """

    def __init__(self, state: ReplicaState, standby_counts: Callable[[], bool]) -> None:
        """`standby_counts` returns whether a standby has done its part."""
        self._standby_counts = standby_counts
        self._state = state
        self._raft = raft = state.raft
        self._apply_queue = state.apply_queue
        self._clock = state.context.clock.monotonic
        self._timeout = raft.state.settings.election_timeout
        self._rounds: CatchUp | None = None
        """None until a heartbeat has said how far the leader is."""
        self._leader_applied: Index = 0
        self._leaderless_since: Micros | None = None
        self._has_caught_up = False
        self._was_cut_off = False

    def on_heartbeat(self, heartbeat: Heartbeat, now: Micros) -> None:
        """Record the leader's progress from a heartbeat that the core has just processed."""
        if heartbeat.applied is None or heartbeat.sender != self._raft.leader:
            return
        self._leader_applied = heartbeat.applied
        self._rounds = self._rounds or CatchUp(self._leader_applied, now)
        self._rounds.record_match(self._apply_queue.applied, self._leader_applied, now, self._timeout)
        self._has_caught_up = self._has_caught_up or self._keeps_up()

    def note_leader(self, now: Micros) -> None:
        """Forget the leader's progress if the replica has had no leader for longer than an election takes."""
        if self._raft.leader is not None:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= self._timeout:
            self._was_cut_off |= self._has_caught_up
            self._rounds, self._has_caught_up = None, False

    @property
    def why_not_running(self) -> str:
        """The fault that keeps the replica from storing or applying entries, or "". Catching up is no fault."""
        state = self._raft.state
        if not self._state.may.apply:
            return "has stopped applying entries"
        if self._state.why_hidden:
            return "is fenced"
        if not state.log_intact:
            return "has lost log entries"
        if state.unsupported_reason:
            return "runs an outdated release or class"
        if state.disk.full:
            return "has a full disk"
        return "has a disk that hangs" if state.disk.stalled(self._clock()) else ""

    @property
    def why_not_counted(self) -> str:
        """Why the group could not rely on this replica if another replica stopped now, or "" if it could."""
        if fault := self.why_not_running:
            return fault
        if self._raft.leader is None:
            return "knows no leader"
        if self._raft.state.is_behind_gate:
            return f"waits for the feature level to rise (if a member runs too old a release, {UPGRADE_ALL})"
        if self._apply_queue.overruns(self._clock()):
            return "is held up by a long call"
        return "" if self._keeps_up() else "is catching up"

    @property
    def has_caught_up(self) -> bool:
        """Whether the replica has kept up with a leader at some time since it started or was last cut off."""
        self._has_caught_up = self._has_caught_up or self._keeps_up()
        return self._has_caught_up

    @property
    def is_returning(self) -> bool:
        """Whether the replica was cut off, has found a leader again, and has yet to catch up."""
        return self._was_cut_off and self._raft.leader is not None and not self.has_caught_up

    def reaches_leader(self, index: Index) -> bool:
        """Return whether a heartbeat has said how far the leader has applied, and `index` is at least as far."""
        return self._rounds is not None and index >= self._leader_applied

    def _keeps_up(self) -> bool:
        state, applied = self._raft.state, self._apply_queue.applied
        if not (may := self._state.may).take_calls:  # only a standby's log matters to the group
            return self._standby_counts() and self.reaches_leader(state.log.durable)
        if self._raft.leader is None or not may.inspect or state.installing:
            return False
        if self._raft.leads:  # the first entry of its term follows everything that was committed before
            return state.log.term_at(applied) == state.term
        if self._rounds is None:  # a former leader has had no heartbeat yet
            return self._has_caught_up
        return applied >= self._leader_applied or self._rounds.caught_up(
            applied, self._clock(), self._timeout
        )
