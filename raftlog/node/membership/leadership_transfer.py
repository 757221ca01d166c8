"""`TransferTracker`: starts leadership transfers, reports their outcomes, and tracks the short gaps between leaders."""

from collections.abc import Callable
from typing import TypeAlias

import msgspec

from raftlog.core.ids import Micros, NodeId, Term
from raftlog.core.raft import Raft
from raftlog.core.ready import NotLeader, TransferBegun, TransferRefused
from raftlog.core.settings import Settings

ELECTION_HEARTBEATS = 3
"""The heartbeat intervals that an undisturbed election takes at most: a few messages and two syncs."""
TRANSFER_TIMEOUT = 5
"""Election timeouts after which a transfer's caller is told that no new leader was elected."""


class NewLeader(msgspec.Struct, frozen=True):
    """The outcome of a transfer after which `leader` leads: the target, or another node that won the election."""

    leader: NodeId
    term: Term


class TransferFailed(msgspec.Struct, frozen=True):
    """The outcome of a failed transfer, with the reason."""

    explanation: str


class AskLeader(msgspec.Struct, frozen=True):
    """The outcome of a transfer request to a non-leader. `leader` is the node to ask, or None if unknown."""

    leader: NodeId | None


TransferOutcome: TypeAlias = NewLeader | TransferFailed | AskLeader
TransferDone = Callable[[TransferOutcome], None]
"""A callback that is called exactly once, with a transfer's outcome."""


class TransferTracker:
    """Tracks the leadership transfers of one group on this node.

    During a transfer, commands and reads wait instead of being rejected, because a transfer is faster than a
    client's retry. The wait is bounded: the core aborts a transfer after an election timeout, and requests wait for
    a new leader for `ELECTION_HEARTBEATS` heartbeats.

    Requests do not wait at a leader that lost leadership in any other way, since that node may be partitioned.
    """

    def __init__(self, raft: Raft, node: NodeId, settings: Settings) -> None:
        self._raft = raft
        self._node = node
        self._settings = settings
        self._waiting: list[TransferDone] = []
        self._until: Micros = 0
        """When the callers of transfers time out."""
        self._reason = ""
        self._was_leading = self._was_following = False
        self._was_transferring = False
        self.vacant_until: Micros | None = None
        """Until when requests wait for an expected new leader; None if no new leader is expected."""
        self.handed_over = False
        """Whether this node's last leadership ended during a transfer."""

    # -- requested transfers

    def request(self, target: NodeId | None, done: TransferDone, now: Micros) -> None:
        """Request a transfer to `target`, or to the best voter; `done` gets the outcome."""
        current_target = self._raft.role.transfer_target
        if self._raft.leads and target == self._node:
            done(NewLeader(self._node, self._raft.state.term))
        elif current_target is not None and target in (None, current_target):
            self._wait(done, now)
        else:
            match self._raft.transfer(target, now):
                case TransferBegun():
                    self._wait(done, now)
                case TransferRefused(explanation=reason):
                    done(TransferFailed(reason))
                case NotLeader(leader=leader):
                    done(AskLeader(leader))

    def _wait(self, done: TransferDone, now: Micros) -> None:
        self._waiting.append(done)
        self._until = now + TRANSFER_TIMEOUT * self._settings.election_timeout

    def record_end(self, reason: str) -> None:
        """Record the reason for which the core has ended a transfer."""
        self._reason = reason

    def close(self) -> None:
        """Answer all waiting callers with a failure, because the node is shutting down."""
        self._answer_callers(
            TransferFailed("this node is shutting down, and does not know the next leader yet")
        )

    def _answer_callers(self, outcome: TransferOutcome) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(outcome)

    # -- leadership

    def note_leader(self, now: Micros) -> None:
        """Update `handed_over` and `vacant_until` after the core has processed its inputs."""
        raft = self._raft
        leads, leader = raft.leads, raft.leader
        if leads is not self._was_leading:
            self.handed_over = self._was_leading and self._was_transferring
        if leader is None and (self.handed_over if self._was_leading else self._was_following):
            self.vacant_until = now + ELECTION_HEARTBEATS * self._settings.heartbeat
        elif leader is not None or (self.vacant_until is not None and now >= self.vacant_until):
            self.vacant_until = None
        self._was_leading, self._was_following = leads, leader is not None and not leads
        self.note_transfer()

    def note_transfer(self) -> None:
        """Note a transfer that has begun since `note_leader`. The leadership may end before the next call of that."""
        self._was_transferring = self._raft.role.transfer_target is not None

    def answer_when_ended(self, now: Micros) -> None:
        """Report the outcome to the callers if the transfer has ended. Call this after handling the core's events."""
        raft = self._raft
        if not self._waiting or raft.role.transfer_target is not None:
            return
        if raft.leads:
            self._answer_callers(TransferFailed(f"the leader {self._reason}"))
        elif raft.leader is not None:
            self._answer_callers(NewLeader(raft.leader, raft.state.term))
        elif now >= self._until:
            self._answer_callers(TransferFailed("the leader has stepped down, and no other was elected yet"))

    @property
    def is_changing_leader(self) -> bool:
        """Whether a new leader is expected shortly, so requests that need a leader should wait."""
        return self._raft.role.transfer_target is not None or self.vacant_until is not None
