"""`BlockedMachineHandler`: limits the damage while a slow command or query blocks a replica's state machine."""

from collections.abc import Callable

from raftlog.core.ids import Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.machine.result import Result
from raftlog.node.calls.read_queue import ReadQueue
from raftlog.node.membership.leadership_transfer import TransferTracker
from raftlog.node.state.apply_queue import OVERRUN_TIMEOUT, ApplyQueue
from raftlog.util.first_run import observer


class BlockedMachineHandler:
    """Rejects reads while the state machine is blocked, and transfers leadership to a voter that is further ahead.

    If the command is equally slow on all replicas, the leader stays, since no other node could respond sooner. The
    leader also stays during a slow query, because the caller would just send the query to the next leader, and
    while a debugger is open.
    """

    def __init__(
        self,
        raft: Raft,
        apply_queue: ApplyQueue,
        reads: ReadQueue,
        transfer: TransferTracker,
        cannot_apply: Callable[[], Result],
    ) -> None:
        self._raft = raft
        self._apply_queue = apply_queue
        self._reads = reads
        self._transfer = transfer
        self._cannot_apply = cannot_apply
        self._outpaced_since: Micros | None = None

    def handle_overrun(self, now: Micros) -> None:
        """Reject reads if a call has been running too long, and transfer leadership if another voter stays ahead."""
        if not self._apply_queue.overruns(now):
            self._outpaced_since = None
            return
        seems_stuck = self._apply_queue.seems_stuck(now)
        self._apply_queue.queries.end_overdue(now)
        if seems_stuck:
            self._apply_queue.queries.reject_waiting()
            self._reads.abandon(self._cannot_apply())
        stays = self._apply_queue.queries.running is not None or observer.stopped_at
        faster_voter = None if stays else self._faster_voter()
        if faster_voter is None:
            self._outpaced_since = None
        elif self._outpaced_since is None:
            self._outpaced_since = now
        elif now >= self._outpaced_since + OVERRUN_TIMEOUT:
            self._outpaced_since = now
            self._transfer.request(faster_voter, lambda end: None, now)

    def _faster_voter(self) -> NodeId | None:
        """Return the voter with the highest applied index, or None if no voter is ahead of this leader."""
        voters = self._raft.state.membership.voters
        ahead = [(peer.applied, peer.id) for peer in self._raft.role.peers if peer.id in voters]
        applied, voter = max(ahead, default=(0, 0))
        return NodeId(voter) if applied > self._apply_queue.applier.applied.index else None
