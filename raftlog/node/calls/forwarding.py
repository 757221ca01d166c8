"""Tracks the commands that followers forward to the leader. Each is sent at most once, then answered or timed out.

A follower's `ProposalQueue` tracks what it has sent in `Forwards`. The leader drops duplicates with
`ForwardDeduplicator`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from raftlog.core.entry import encode_commands
from raftlog.core.ids import Boot, GroupId, Index, Micros, NodeId, RequestId
from raftlog.machine.result import Kind, Result, refusal, result_too_large
from raftlog.node.calls.batches import CommandBatch, UnansweredCommands
from raftlog.transport.limits import MIN_BYTES_PER_SECOND
from raftlog.transport.peer.port import Forward, ForwardReply

_results = msgspec.msgpack.Decoder(list[Result])
_encode = msgspec.msgpack.Encoder().encode

LOST = refusal(
    Kind.UNKNOWN,
    "the leader did not respond to the forwarded command; it may have happened",
)

MAX_REPLY_BYTES = 11 << 20
"""The max bytes of results in the reply to one forward, so that the reply fits in a message between nodes."""
_SMALL_BYTES = 16 << 10
"""The bytes of pending forwards whose transfer the ordinary timeout covers on any link."""


@dataclass(frozen=True, slots=True)
class _SentForward:
    """A forward that the leader has not answered."""

    calls: UnansweredCommands
    size: int
    leader: NodeId
    until: Micros
    """When the forward times out, if it is known to have left the link."""
    arrives_by: Micros
    """When the forward times out otherwise: the slowest supported link has carried it by then."""


class Forwards:
    """The forwards that wait for the leader's reply, oldest first.

    A lost forward, a lost reply and a dead leader are indistinguishable here. The outcome is unknown, and only the
    client may retry, in its session.
    """

    def __init__(self, boot: Boot, max_bytes: int, grace: Micros = 0) -> None:
        """`grace` is how long a replaced leader may still reply, as it does after a leadership transfer."""
        self._boot = boot
        self._counter = 0
        self._left_link = 0
        """The counter up to which forwards have arrived or are lost. Forwards travel in order."""
        self._max_bytes = max_bytes
        self._sent: dict[RequestId, _SentForward] = {}
        self.size = 0
        """The total bytes of the pending forwards' commands."""
        self._grace = grace
        self._leader: NodeId | None = None
        self._led_since: Micros = -grace
        self.reflected: Index = 0
        """The highest applied index that a leader has sent with a reply. No result reflects a later index."""

    def __bool__(self) -> bool:
        return bool(self._sent)

    @property
    def full(self) -> bool:
        """Whether the pending forwards have reached the size limit."""
        return self.size >= self._max_bytes

    def make(
        self,
        group: GroupId,
        batches: Sequence[CommandBatch],
        leader: NodeId,
        until: Micros,
        *,
        knows_groups: bool = False,
        signatures: bytes = b"",
        logic: int = 0,
    ) -> Forward:
        """Register batches as one pending forward, and return the frame to send."""
        self._counter += 1
        id = RequestId(self._boot, self._counter)
        commands = [command for part in batches for command in part.commands]
        size = sum(part.size for part in batches)
        self.size += size
        arrives_by = until + max(0, self.size - _SMALL_BYTES) * 1_000_000 // MIN_BYTES_PER_SECOND
        calls = UnansweredCommands(0, commands, batches)
        self._sent[id] = _SentForward(calls, size, leader, until, arrives_by)
        return Forward(group, id, encode_commands(commands), knows_groups, signatures, logic)

    def reject_unsent(self, id: RequestId, result: Result) -> None:
        """Reject a forward that the transport dropped before sending, so its commands certainly had no effect."""
        self._finish(id, result)

    def deliver_reply(self, sender: NodeId, reply: ForwardReply) -> None:
        """Pass the leader's results to the callers. A late reply, or a reply to an earlier boot, is ignored."""
        sent = self._sent.get(reply.id)
        if sent is None or sent.leader != sender:
            return
        self._left_link = max(self._left_link, reply.id.counter)
        try:
            results = _results.decode(reply.replies)
        except ValueError, RecursionError:
            results = []
        if len(results) == len(sent.calls.commands):
            self.reflected = max(self.reflected, reply.applied)
            self._forget(reply.id)
            sent.calls.deliver_results(results)
        else:
            self._finish(reply.id, LOST)

    def expire_overdue(self, now: Micros, leader: NodeId | None) -> None:
        """Report an unknown outcome for forwards that timed out, or whose leader was replaced over `grace` ago."""
        if leader != self._leader:
            self._leader, self._led_since = leader, now
        replaced = now - self._led_since >= self._grace
        for id, sent in list(self._sent.items()):
            # While the queue is full, no later forward can show that this one was lost.
            until = sent.until if id.counter <= self._left_link or self.full else sent.arrives_by
            if (replaced and sent.leader != leader) or until <= now:
                self._finish(id, LOST)

    def abandon(self) -> None:
        """Report an unknown outcome for all pending forwards."""
        for id in list(self._sent):
            self._finish(id, LOST)

    def abandon_repeatable(self, leader: NodeId) -> None:
        """Report an unknown outcome for the forwards to `leader` whose commands all have a session or a key."""
        self._left_link = self._counter
        for id, sent in list(self._sent.items()):
            if sent.leader == leader and all(command.client_id for command in sent.calls.commands):
                self._finish(id, LOST)

    def _finish(self, id: RequestId, result: Result) -> None:
        self._forget(id).calls.reject(result)

    def _forget(self, id: RequestId) -> _SentForward:
        sent = self._sent.pop(id)
        self.size -= sent.size
        return sent


class ForwardDeduplicator:
    """Detects duplicate forwards, which must not be processed even if the first copy was rejected.

    Otherwise a forward could be rejected while there is no leader, and its late duplicate could be committed after
    the client was told that the command had no effect. A forward that arrives after a later one is dropped too; the
    sender then correctly reports an unknown outcome.
    """

    _BOOTS = 8
    """The number of boots per node whose forwards are remembered."""

    def __init__(self) -> None:
        self._last: dict[NodeId, dict[Boot, int]] = {}

    def is_new(self, sender: NodeId, id: RequestId) -> bool:
        """Record a forward's id, and return whether the id is newer than all earlier ids from that boot."""
        boots = self._last.setdefault(sender, {})
        if id.counter <= boots.get(id.boot, 0):
            return False
        boots.pop(id.boot, None)
        boots[id.boot] = id.counter
        while len(boots) > self._BOOTS:
            del boots[next(iter(boots))]
        return True


def reply_to(
    forward: Forward, results: Sequence[Result], applied: Index, *, leader: str | None = None
) -> ForwardReply:
    """Build the reply to a forward, given the leader's results, applied index and client address."""
    replies = _encode(results)
    if len(replies) > MAX_REPLY_BYTES:
        replies = _encode(_shrink_results(results, len(replies), leader))
    return ForwardReply(forward.group, forward.id, replies, applied)


def _shrink_results(results: Sequence[Result], size: int, leader: str | None) -> Sequence[Result]:
    """Replace the largest results until the reply fits. Those clients learn that the command ran, and whom to ask."""
    fitting = list(results)
    for position in sorted(
        range(len(results)), key=lambda position: len(results[position].body), reverse=True
    ):
        if size <= MAX_REPLY_BYTES:
            break
        length = len(results[position].body)
        fitting[position] = result_too_large(length, MAX_REPLY_BYTES, leader=leader)
        size += len(fitting[position].body) - length
    return fitting
