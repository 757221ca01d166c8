"""The client side of a session, which lets nodes deduplicate retried commands (thesis 6.3).

`SessionKeeper` opens the session for the first command and closes it with the engine. `ClientSession` tracks the
sequence numbers, and `RenewalTimer` keeps an idle session from expiring.
"""

import asyncio
from collections.abc import Callable, Sequence
from itertools import count

import msgspec

from raftlog.client.engine.pending_calls import COMMAND, PendingCall
from raftlog.client.engine.queues import CallQueues
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS

_CHECKS_PER_TTL = 4
"""The number of idle checks per session TTL.

An idle session is renewed after at most half its TTL, which leaves the other half to survive a cluster outage.
"""


class SessionKeeper:
    """Opens, renews and closes an engine's session, by queueing commands for the session table.

    Invariants: there is at most one session, and none while a session is being opened; an ordered engine never
    opens a second session, because that session would not know which earlier commands were applied.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        queues: CallQueues,
        wake: Callable[[], None],
        *,
        ttl: float,
        ordered: bool,
        on_rejected: Callable[[Result], None],
    ) -> None:
        """Create the keeper.

        `ttl` is in seconds, and `on_rejected` is called with the result if opening a session fails.
        """
        self._queues = queues
        self._wake = wake
        self._ttl = ttl
        self._ordered = ordered
        self._on_rejected = on_rejected
        self.current: ClientSession | None = None
        self.opening: PendingCall | None = None
        """The pending command that opens a session, if any."""
        self._closed: ClientSession | None = None
        self.renewal = RenewalTimer(loop, ttl, self._renew)

    def open(self) -> None:
        """Queue the command that opens a session, ahead of all other calls."""
        ttl = round(self._ttl * 1_000)
        self.opening = call = _command(encode_call(Sessions.open, self._ordered, ttl), 0.0)
        call.on_result = self._on_opened
        self._queues.plain.appendleft(call)

    @property
    def has_opened(self) -> bool:
        """Whether the nodes may still have a session of this engine."""
        return (self.current or self._closed) is not None

    def follows_fork(self, call: PendingCall) -> bool:
        """Return whether a command got its number after the fork, so that a child may use that number too."""
        session = self.current
        return session is not None and call.client_id == session.id and 0 < session.forked_at < call.sequence

    def fork_into(self, children: Sequence["SessionKeeper"]) -> None:
        """Continue the session in the children of a split, whose session tables are copies of this group's."""
        if (session := self.current or self._closed) is None:
            return
        for child, fork in zip(children, session.fork(len(children)), strict=True):
            child.current = fork
            child.renewal.start()
            child._renew()  # the session may have been idle for half its TTL

    def release_sequences(self, calls: Sequence[PendingCall]) -> None:
        """Release the sequence numbers of resolved calls.

        This includes timed-out commands. They are never resent, and nodes reject a late copy once `answered_below`
        has passed it.
        """
        if (session := self.current) is not None:
            session.mark_answered(calls)
        for call in calls:
            call.sequence = call.client_id = 0

    def mark_expired(self, id: int) -> bool:
        """Record that session `id` has expired. Return False if `id` is no longer the current session.

        Unless the engine is ordered, the next command opens a new session.
        """
        if self.current is None or self.current.id != id:
            return False
        self.renewal.stop()
        if not self._ordered:
            self.current = None
        return True

    def close(self, deadline: float) -> PendingCall | None:
        """Stop using the session. Return the command that closes it on the nodes, or None if there is no session."""
        self.renewal.stop()
        session, self.current = self.current, None
        self._closed = (
            session  # the response may reveal a split, whose children must close the session instead
        )
        return None if session is None else _command(encode_call(Sessions.close, session.id), deadline)

    def _on_opened(self, result: Result) -> None:
        self.opening = None
        if result.kind is not Kind.OK:
            self._on_rejected(result)
            return
        self.current = ClientSession(msgspec.msgpack.decode(result.body, type=int))
        self.renewal.start()
        self._wake()

    def _renew(self) -> None:
        if self.current is None:
            return
        id = self.current.id
        call = _command(encode_call(Sessions.renew, id), 0.0)
        call.on_result = self._on_renewed
        self._queues.plain.append(call)
        self._wake()

    def _on_renewed(self, result: Result) -> None:
        self.renewal.on_answer()
        if result.kind is Kind.OK and not msgspec.msgpack.decode(result.body, type=bool):
            self.renewal.stop()  # the session has expired, which the next command will find out


class ClientSession:
    """The sequence numbers of an open session, whose commands may be answered in any order.

    Blocking callers number their commands in their own threads, where a signal handler may raise at any point. The
    methods therefore take no lock, and the invariant holds after each of their steps.

    Invariant: every number below `answered_below` is answered or abandoned, and is never sent again.
    """

    __slots__ = ("_inherited", "_numbers", "_unanswered", "forked_at", "id", "next_number")

    def __init__(self, client_id: int) -> None:
        self.id = client_id
        self._numbers = count(1)
        self.next_number = 1
        """A lower bound of the next sequence number, which is exact unless threads race."""
        self._unanswered: dict[PendingCall, int] = {}
        """A lower bound of the sequence number of each unanswered command."""
        self._inherited: tuple[dict[PendingCall, int], ...] = ()
        """The `_unanswered` of the sessions that this session was forked from. A child must keep their results."""
        self.forked_at = 0
        """The first number of the forks. A command that a racing thread numbers later cannot precede the seal."""

    def fork(self, children: int) -> list["ClientSession"]:
        """Return a session for each child of a split, with the same id, and numbers that no command has used."""
        self.forked_at = next(self._numbers)
        forks = [ClientSession(self.id) for _ in range(children)]
        for fork in forks:
            fork._numbers, fork.next_number = count(self.forked_at), self.forked_at
            fork._inherited = (*self._inherited, self._unanswered)
        return forks

    @property
    def answered_below(self) -> int:
        """The oldest unanswered sequence number, or the next number if all commands are answered."""
        # Read this first: every command with a lower number has been registered by then.
        next_number = self.next_number
        for unanswered in self._inherited:
            next_number = min([next_number, *unanswered.copy().values()])
        return min([next_number, *self._unanswered.copy().values()])

    def assign_number(self, call: PendingCall) -> None:
        """Give a command the next sequence number."""
        self._unanswered[call] = self.next_number
        call.client_id, call.sequence = self.id, next(self._numbers)
        self.next_number = call.sequence + 1

    def mark_answered(self, calls: Sequence[PendingCall]) -> None:
        """Mark commands as answered or abandoned. Calls without a number in this session are ignored."""
        remove = self._unanswered.pop
        for call in calls:
            remove(call, None)


class RenewalTimer:
    """A timer that renews a session after an idle interval. Sending a command only has to set `used`.

    Invariant: the renewal callback runs only after a whole idle interval, and not again before `on_answer`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, ttl: float, renew: Callable[[], None]) -> None:
        """Create a stopped timer for a session with a TTL of `ttl` seconds."""
        self._loop = loop
        self._interval = ttl / _CHECKS_PER_TTL
        self._renew = renew
        self._timer: asyncio.TimerHandle | None = None
        self._pending = False
        self.used = False
        """Whether a command was sent in the current interval."""

    def start(self) -> None:
        """Start the timer for a newly opened session."""
        self.stop()
        self.used, self._pending = True, False
        self._timer = self._loop.call_later(self._interval, self._check)

    def stop(self) -> None:
        """Stop the timer, because the session has ended."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def on_answer(self) -> None:
        """Allow the next renewal, now that the previous renewal has succeeded or failed."""
        self._pending = False

    def _check(self) -> None:
        self._timer = self._loop.call_later(self._interval, self._check)
        if not self.used and not self._pending:
            self._pending = True
            self._renew()
        self.used = False


def _command(body: bytes, deadline: float) -> PendingCall:
    """Build a command for the session table."""
    return PendingCall(
        body=body,
        level=COMMAND,
        machine=SESSIONS,
        version=Sessions.version,
        deadline=deadline,
        size=len(body),
    )
