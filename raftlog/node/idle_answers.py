"""`IdleAnswers`: holds back the answers to heartbeats of idle groups, to leave with this node's own heartbeats.

A packet costs more processor time than the heartbeats of ten groups in it. With leaders on all nodes, this halves them.
"""

from collections.abc import Callable

from raftlog.core.ids import META_GROUP, Micros, NodeId
from raftlog.core.message import HeartbeatAck
from raftlog.node.turns import Turns


class IdleAnswers:
    """To the leader, such an answer is one that took long. Its lease counts from when the heartbeat left."""

    def __init__(
        self, turns: Turns, send: Callable[[HeartbeatAck, NodeId], object], interval: Micros
    ) -> None:
        """`interval` is that of idle groups' heartbeats, which leave at its multiples."""
        self._turns = turns
        self._send = send
        self._interval = interval
        self._held: list[HeartbeatAck] = []
        self.due: Micros | None = None
        """When those that are held leave."""

    def hold(self, answer: HeartbeatAck, now: Micros) -> None:
        """Send it with the next heartbeats."""
        if self.due is None:
            self.due = now + self._interval - now % self._interval
        self._held.append(answer)

    def send_due(self, now: Micros) -> None:
        """Send what is due, or see that there will be a turn for it."""
        if self.due is None:
            return
        if now < self.due:
            self._turns.schedule_full_at(META_GROUP, self.due, now)
            return
        held, self._held, self.due = self._held, [], None
        for answer in held:
            self._send(answer, answer.to)
