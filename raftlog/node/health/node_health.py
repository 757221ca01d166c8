"""`HealthMonitor`: whether a node serves, whether it is ready, and which of its replicas count."""

from collections.abc import Callable, Collection
from itertools import chain

from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.node.context import NodeContext
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.drain import Drain
from raftlog.node.group_manager import GroupManager
from raftlog.node.health.readiness import Readiness
from raftlog.node.membership.removal import MembershipWatch
from raftlog.node.replica import Replica, Replicas
from raftlog.node.state.standing import Standing

_LEADERLESS_TIMEOUTS = 10
"""Election timeouts after startup for which a placed group without a leader keeps the node from serving."""

STOPPING = "the node is stopping"


class HealthMonitor:
    """Judges the whole node from its replicas, its disk and its membership, and reports each change.

    To *serve*, group 0 must have applied what was committed at startup and know a leader. Every other group must have
    reached that point once: an election in one of many groups is no reason to send clients elsewhere. Every changed
    class must have passed its check.
    """

    def __init__(
        self,
        context: NodeContext,
        replicas: Replicas,
        machines: GroupManager,
        disk: DiskMonitor,
        membership_watch: MembershipWatch,
        drain: Drain,
        *,
        unchecked: Collection[GroupId],
        is_new: bool,
        on_health: Callable[[bool], None],
        on_ready: Callable[[bool], None],
    ) -> None:
        """`unchecked` is `Node.unchecked`, and `Callbacks` explains the functions."""
        self._clock, self._scheduler = context.clock, context.scheduler
        self._settings = replicas[META_GROUP].raft.state.settings
        self._replicas = replicas
        self._machines = machines
        self._disk = disk
        self._membership_watch = membership_watch
        self._drain = drain
        self._unchecked = unchecked
        self._readiness = Readiness(replicas, machines, is_new=is_new, is_unavailable=self._is_unavailable)
        self._created_at = context.clock.monotonic()
        self._on_health = on_health
        self._on_ready = on_ready
        self.serving = False
        self._is_ready = False
        self._readiness_due: Micros = 0
        self._caught_up: set[GroupId] | None = set()
        """The groups that have caught up since startup; None once all have."""

    def update(self, now: Micros) -> None:
        """Judge the node again after a full run."""
        up = not self._drain.has_begun and not self._disk.hangs and self._has_started()
        serving = up and self._replicas[META_GROUP].serving and not self._awaits_check()
        if serving != self.serving:
            self.serving, self._readiness_due = serving, now
            self._on_health(serving)
        # Readiness visits every group, so it is not computed after each run.
        if now >= self._readiness_due:
            if self.why_not_ready() and serving:
                self._readiness_due = now + self._settings.heartbeat
                self._scheduler.schedule_full_at(META_GROUP, self._readiness_due, now)
            else:
                self._readiness_due = now + self._settings.election_timeout

    def why_not_ready(self) -> str:
        """Return why the node does not serve or does not carry its share of the replicas, or "" if it does both."""
        if self._drain.has_begun:
            reason = STOPPING
        elif self._membership_watch.joining:
            reason = "the node is not a member yet"
        elif self.serving:
            reason = self._readiness.why_not_ready()
        elif names := self._machines.failed_names:
            reason = f"the node cannot run {names[0]}: see `raftlog status`"
        else:
            reasons = (
                each.state.keeper.why_not_ready or each.state.level_gate.why_closed
                for each in self._replicas.values()
            )
            reason = next(filter(None, reasons), "") or (
                "the node knows no leader, or has not yet applied the entries that were committed when it started"
            )
        if self._is_ready == bool(reason):
            self._is_ready = not reason
            self._on_ready(self._is_ready)
        return reason

    def uncounted_replicas(self) -> dict[GroupId, str]:
        """Return why, for each replica that its group could not rely on if another node stopped now."""
        if self._drain.has_begun:
            shared = "is stopping"
        elif self._awaits_check():  # the node exits if the check fails
            shared = "is checking a changed class"
        else:
            shared = "has a disk that hangs" if self._disk.hangs else ""
        return {
            group: reason
            for group, replica in self._replicas.items()
            if (reason := shared or replica.health.why_not_counted)
        }

    def check_needs_leader(self, replica: Replica) -> bool:
        """Return whether the check of a replica's changed class waits for a quorum."""
        return replica.group in self._unchecked and self._lacks_quorum(replica)

    def _has_started(self) -> bool:
        """Return whether every group known during startup has caught up and known a leader at least once."""
        if self._caught_up is not None:
            for group in chain(self._replicas, (listed.id for listed in self._machines.own_groups)):
                if group not in self._caught_up:
                    if (replica := self._replicas.get(group)) is None or not self._has_replica_started(
                        replica
                    ):
                        return False
                    self._caught_up.add(group)
            if self._machines.awaited:
                return False
            self._caught_up = None
        return True

    def _has_replica_started(self, replica: Replica) -> bool:
        if Standing.HALTED in replica.state.standings:
            return False
        return replica.serving or self._is_unavailable(replica)

    def _awaits_check(self) -> bool:
        """Return whether a changed class has yet to be checked on a group that is available."""
        return not all(
            group in self._replicas and self._is_unavailable(self._replicas[group])
            for group in self._unchecked
        )

    def _is_unavailable(self, replica: Replica) -> bool:
        """Return whether a replica's group has no quorum, and is placed or empty, so the others need not wait."""
        listed, group = self._machines.listed, replica.group
        return self._lacks_quorum(replica) and (
            listed.placement_of(group) is not None or group in listed.empty_parents
        )

    def _lacks_quorum(self, replica: Replica) -> bool:
        has_waited = (
            self._clock.monotonic() - self._created_at
            >= _LEADERLESS_TIMEOUTS * self._settings.election_timeout
        )
        return has_waited and replica.replays_to is None and replica.raft.leader is None
