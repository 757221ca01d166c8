"""The containers for an engine's unresolved calls: `CallQueues` for unsent calls, `CallsInFlight` for sent calls."""

from collections import deque
from collections.abc import Iterable, Sequence

from raftlog.client.engine.pending_calls import COMMAND, CallState, PendingCall
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID
from raftlog.machine.state_machine import SESSIONS

_MIN_FINISHED = 64
"""The number of resolved calls that may stay in the queues before compacting them is worth the cost."""


class CallQueues:
    """The unsent calls, in two queues: session commands, and all other calls.

    Invariants: the two deques are never replaced; a call that is resolved while queued stays there, marked `DONE`,
    until it reaches the front or resolved calls are the majority.
    """

    __slots__ = ("_has_numbered_behind", "_in_session", "commands", "finished", "plain")

    def __init__(self, *, session: bool) -> None:
        """Create empty queues. `session` says whether commands are sent in a session."""
        self._in_session = session
        self.commands: deque[PendingCall] = deque()
        """Commands that are sent in the session."""
        self.plain: deque[PendingCall] = deque()
        """Queries, commands outside the session, and the commands that open, renew and close the session."""
        self.finished = 0
        """The number of calls in both queues that are already resolved."""
        self._has_numbered_behind = False
        """Whether a command with a sequence number may be queued behind a command without a number."""

    def in_session(self, call: PendingCall) -> bool:
        """Return whether a call is a command that is sent in the session."""
        return (
            call.level is COMMAND
            and call.machine != SESSIONS
            and self._in_session
            and call.client_id < FIRST_KEY_ID
        )

    def has_unsent_command(self) -> bool:
        """Return whether a session command is waiting, after dropping resolved calls from the queue's front."""
        while self.commands and self.commands[0].state is not CallState.QUEUED:
            self.commands.popleft()
            self.finished -= 1
        return bool(self.commands)

    def has_unsent(self) -> bool:
        """Return whether any call is waiting to be sent."""
        return any(call.state is CallState.QUEUED for queue in (self.commands, self.plain) for call in queue)

    def queue_again(self, calls: Iterable[PendingCall]) -> None:
        """Put rejected calls at the back of their queues."""
        for call in calls:
            call.state = CallState.QUEUED
            (self.commands if self.in_session(call) else self.plain).append(call)
            self._has_numbered_behind = True

    def move_numbered_to_front(self, session_id: int) -> bool:
        """Move the commands that have a number in the session ahead of the others, keeping the order within both.

        Return False, without scanning the queue, if no call was queued again since the last move.
        """
        if not self._has_numbered_behind:
            return False
        self._has_numbered_behind = False
        reordered = sorted(self.commands, key=lambda call: call.client_id != session_id)
        self.commands.clear()
        self.commands.extend(reordered)
        return True

    def queue_first(self, calls: Iterable[PendingCall]) -> None:
        """Put the calls of a lost link at the front of their queues, in their original order."""
        for call in reversed([*calls]):
            call.state = CallState.QUEUED
            (self.commands if self.in_session(call) else self.plain).appendleft(call)

    def count_finished(self) -> None:
        """Count a call that was resolved while queued, and compact the queues if most of their calls are resolved.

        Without compaction, timed-out calls would pile up while the cluster is unreachable.
        """
        self.finished += 1
        if self.finished > _MIN_FINISHED and self.finished * 2 > len(self.commands) + len(self.plain):
            for queue in (self.commands, self.plain):
                unresolved = [call for call in queue if call.state is CallState.QUEUED]
                queue.clear()
                queue.extend(unresolved)
            self.finished = 0


class CallsInFlight:
    """The calls that were sent on the current link and await a result.

    Invariants: call numbers are never reused, even across links; `bytes` is the total size of `calls`.
    """

    __slots__ = ("bytes", "calls", "cancelled", "next_number")

    def __init__(self) -> None:
        self.calls: dict[int, PendingCall] = {}
        """The calls in flight, keyed by call number."""
        self.bytes = 0
        self.cancelled: dict[int, PendingCall] = {}
        """The queries that were given up since the last frame, by `id`."""
        self.next_number = 1
        """The number of the next call that is sent."""

    def add(self, batches: Iterable[Sequence[PendingCall]]) -> None:
        """Number the calls consecutively and mark them as sent."""
        number = self.next_number
        sent, size = CallState.SENT, 0
        for calls in batches:
            self.calls.update(enumerate(calls, number))
            number += len(calls)
            for call in calls:
                call.state = sent
                size += call.size
        self.next_number = number
        self.bytes += size

    def pop_cancelled(self) -> tuple[int, ...]:
        """Return the call numbers of the `cancelled` queries that are still in flight, and forget those queries."""
        cancelled, self.cancelled = self.cancelled, {}
        return tuple(number for number, call in self.calls.items() if id(call) in cancelled)

    def clear(self) -> Iterable[PendingCall]:
        """Remove and return all calls in flight, in the order in which they were sent."""
        calls, self.calls, self.bytes = self.calls, {}, 0
        return calls.values()
