"""The client side of a session, which lets nodes deduplicate retried commands (thesis 6.3).

`SessionKeeper` opens the session for the first command and closes it with the engine. `ClientSession` tracks the
sequence numbers, and `RenewalTimer` keeps an idle session from expiring. After a split, `SessionFamily` makes the
sessions in the new shards end together.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from math import inf

import msgspec

from raftlog.client.engine.pending_calls import COMMAND, PendingCall
from raftlog.client.engine.queues import CallQueues
from raftlog.core.ids import Index
from raftlog.machine.builtin.sessions import LOST, PROBE, Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.machine.seal import SEALED
from raftlog.machine.state_machine import SESSIONS

INQUIRY = 1 << 62
"""The sequence number of the command that asks whether an ended session had something bound to it."""
_LEASE_SHARE = 0.9
"""The share of the TTL for which a client relies on a renewal. The rest is for clock drift and commands in transit."""
_POLL_SECONDS = 1.0
_MAX_MISSES = 5
"""The number of polls that other shards answer before an overdue session in a silent shard counts as lost."""
_SEALED_REASON = msgspec.msgpack.decode(SEALED.body, type=Refusal).reason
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
        on_lost: Callable[[], None],
        reflected: Callable[[], Index],
    ) -> None:
        """Create the keeper.

        `ttl` is in seconds, and `on_rejected` is called with the result if opening a session fails. `on_lost`
        must fail the waiting commands. `reflected` returns an index beyond which no result so far reflects an entry.
        """
        self._time = loop.time
        self._on_lost = on_lost
        self._reflected = reflected
        self._queues = queues
        self.wake = wake
        self._ttl = ttl
        self._ordered = ordered
        self._on_rejected = on_rejected
        self.current: ClientSession | None = None
        self.opening: PendingCall | None = None
        """The pending command that opens a session, if any."""
        self._closed: ClientSession | None = None
        self.renewal = RenewalTimer(loop, ttl, self._renew)
        self._last_renewal: PendingCall | None = None
        self.family: SessionFamily | None = None
        """The sessions that end together with this session, once a split is known."""
        self.is_active = True
        """False once the group has been split or removed."""
        self.abandoned = 0
        """The id of the last session that has ended with its family."""

    def join(self, family: SessionFamily) -> None:
        """Become a member of a family. Members renew even a busy session, because only renewals extend a lease."""
        if self.family is None:
            self.family, self.renewal.renews_if_used = family, True
            family.members.append(self)

    def retire(self) -> None:
        """Stop renewing the session, because the group has been split or removed."""
        self.is_active = False
        self.renewal.stop()
        if self.family is not None:
            self.family.on_change()

    @property
    def family_session(self) -> int:
        """The id of the current session if it belongs to a family, or else 0."""
        return 0 if self.family is None or (session := self.current) is None else session.id

    def on_unbound(self, id: int, applied: Index) -> None:
        """Record that nothing was bound to a session at an index. A race between threads can only lose knowledge."""
        if (session := self.current) is not None and session.id == id:
            session.unbound_at = max(session.unbound_at, applied)

    @property
    def may_own_data(self) -> bool:
        """Whether a result may have told the caller that something is bound to the current session."""
        return self.current is not None and self.current.unbound_at < self._reflected()

    def may_send(self) -> bool:
        """Return whether the family lets the queued commands be sent now."""
        return self.family is None or not self._queues.has_unsent_command() or self.family.admits(self)

    def has_leases(self) -> bool:
        """Return whether a command may be sent without asking the family. Thread-safe."""
        return self.family is None or self._time() < self.family.leased_until

    @property
    def is_sealed(self) -> bool:
        """Whether the last renewal has met a seal, under which no session expires."""
        refusal = None if self._last_renewal is None else self._last_renewal.last_refusal
        return refusal is not None and refusal.reason == _SEALED_REASON

    def open(self) -> None:
        """Queue the command that opens a session, ahead of all other calls."""
        ttl = round(self._ttl * 1_000)
        self.opening = call = _command(encode_call(Sessions.open, self._ordered, ttl), 0.0)
        call.on_result = partial(self._on_opened, self._time())
        self._queues.plain.appendleft(call)

    @property
    def has_opened(self) -> bool:
        """Whether the nodes may still have a session of this engine."""
        return (self.current or self._closed) is not None

    def follows_fork(self, call: PendingCall) -> bool:
        """Return whether a command got its number after the fork, so that a child may use that number too."""
        session = self.current
        return session is not None and call.client_id == session.id and 0 < session.forked_at < call.sequence

    def fork_into(self, children: Sequence[SessionKeeper]) -> None:
        """Continue the session in the children of a split, whose session tables are copies of this group's."""
        if (session := self.current or self._closed) is None:
            return
        for child, fork in zip(children, session.fork(len(children)), strict=True):
            child.current = fork
            fork.leased_until, fork.overdue_at = session.leased_until, self._time() + _LEASE_SHARE * self._ttl
            child.renewal.start()
            child.renewal.renew_now()  # the session may have been idle for half its TTL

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
        if self.family is not None:
            self.family.revoke_leases()
        return True

    def abandon(self) -> None:
        """Fail the waiting commands and close the session, because the family has lost a session."""
        self._on_lost()
        if (session := self.current) is None:
            return
        self.renewal.stop()
        self.current, self.abandoned = None, session.id
        if self.is_active:
            # The next session must find everything released, so this command counts as the first step of opening it.
            self.opening = self._queue(encode_call(Sessions.close, session.id), self._on_abandoned)

    def close(self, deadline: float) -> PendingCall | None:
        """Stop using the session. Return the command that closes it on the nodes, or None if there is no session."""
        self.renewal.stop()
        session, self.current = self.current, None
        self._closed = (
            session  # the response may reveal a split, whose children must close the session instead
        )
        return None if session is None else _command(encode_call(Sessions.close, session.id), deadline)

    def _on_abandoned(self, result: Result) -> None:
        self.opening = None
        self.wake()

    def _on_opened(self, sent_at: float, result: Result) -> None:
        self.opening = None
        if result.kind is not Kind.OK:
            self._on_rejected(result)
            return
        self.current = ClientSession(msgspec.msgpack.decode(result.body, type=int))
        self.renewal.start()
        self._extend_lease(self.current, sent_at)
        self.wake()

    def _renew(self) -> None:
        if (session := self.current) is not None:
            on_result = partial(self._on_renewed, session, self._time())
            self._last_renewal = self._queue(encode_call(Sessions.renew, session.id), on_result)

    def _on_renewed(self, session: ClientSession, sent_at: float, result: Result) -> None:
        if session is not self.current:
            return
        self.renewal.on_answer()
        if result.kind is not Kind.OK:
            return
        if msgspec.msgpack.decode(result.body, type=bool):
            self._extend_lease(session, sent_at)
            return
        self.renewal.stop()  # the session has expired, which the next command will find out
        session.leased_until = -inf
        if self.family is not None:  # the next command may go to another shard
            self.family.revoke_leases()
            if self.is_active:
                inquiry = self._queue(PROBE, partial(self._on_inquired, session))
                inquiry.client_id, inquiry.sequence = session.id, INQUIRY

    def _on_inquired(self, session: ClientSession, result: Result) -> None:
        assert self.family is not None, "only a member of a family inquires"
        if result == LOST:
            session.is_lost = True
        elif result.kind is Kind.SESSION_EXPIRED and session is self.current:
            self.current = None
        self.family.on_change()

    def _extend_lease(self, session: ClientSession, sent_at: float) -> None:
        session.leased_until = sent_at + _LEASE_SHARE * self._ttl
        session.overdue_at, session.misses = self._time() + _LEASE_SHARE * self._ttl, 0
        if self.family is not None:
            self.family.on_renewed()

    def _queue(self, body: bytes, on_result: Callable[[Result], None]) -> PendingCall:
        call = _command(body, 0.0)
        call.on_result = on_result
        self._queues.plain.append(call)
        self.wake()
        return call


class SessionFamily:
    """The sessions of one client in a split group and all its descendants.

    No shard knows whether a session has ended in another shard, so the client checks. A confirmed renewal is a lease:
    the session cannot expire within its TTL after the renewal was sent. A running client always has these leases, and
    so sends its commands without delay.

    Invariants:

    - A command is sent in a session only while the sessions in all other shards have a lease, or own nothing.
    - If a session has ended with something bound to it, the next command fails, and all the sessions end.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.members: list[SessionKeeper] = []
        self.leased_until = -inf
        """A lower bound of the time at which the first lease ends. Blocking callers read it in their threads."""
        self._waiting: dict[SessionKeeper, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._count_misses_at = -inf

    def admits(self, sender: SessionKeeper) -> bool:
        """Return whether a member may send its commands now. If not, they have failed, or the member is woken later."""
        if (now := self._loop.time()) < self.leased_until:
            return True
        sessions = {member: member.current for member in self.members if member.current and member.is_active}
        self.leased_until = min((session.leased_until for session in sessions.values()), default=inf)
        doubtful = {
            member: session
            for member, session in sessions.items()
            if session.leased_until <= now
            and (member.may_own_data or session.is_lost)
            and member is not sender  # the sender's own shard checks its session
        }
        if not doubtful:
            return True
        if any(session.is_lost or session.misses >= _MAX_MISSES for session in doubtful.values()):
            self.end()
            return False
        self._waiting[sender] = None
        if self._timer is None:
            self._timer = self._loop.call_later(_POLL_SECONDS, self._end_poll)
            for member in (*doubtful, sender):
                member.renewal.renew_now()
        return False

    def is_waiting(self, member: SessionKeeper) -> bool:
        return member in self._waiting

    def on_change(self) -> None:
        """Let the members check again, because a session has begun or ended, or its lease has changed."""
        self.leased_until = -inf
        waiting, self._waiting = self._waiting, {}
        for member in waiting:
            member.wake()

    def on_renewed(self) -> None:
        """Count a miss for each overdue session, now that another shard has answered.

        So one unreachable shard does not stop the others forever, and an outage of all shards ends no session.
        """
        if (now := self._loop.time()) >= self._count_misses_at:
            self._count_misses_at = now + 0.9 * _POLL_SECONDS
            for member in self.members:
                if member.current and member.current.overdue_at <= now and not member.is_sealed:
                    member.current.misses += 1
        self.on_change()

    def revoke_leases(self) -> None:
        """Check all sessions again, because one has expired. A client's clock stops while its host sleeps."""
        for member in self.members:
            if member.current is not None:
                member.current.leased_until = member.current.overdue_at = -inf
        self.on_change()

    def end(self) -> None:
        """Close all sessions, which releases what is bound to them, and fail the waiting commands."""
        for member in self.members:
            member.abandon()
        self.on_change()

    def _end_poll(self) -> None:
        self._timer = None
        self.on_change()


class ClientSession:
    """The sequence numbers of an open session, whose commands may be answered in any order.

    Blocking callers number their commands in their own threads, where a signal handler may raise at any point. The
    methods therefore take no lock, and the invariant holds after each of their steps.

    Invariant: every number below `answered_below` is answered or abandoned, and is never sent again.
    """

    __slots__ = (
        "_inherited",
        "_numbers",
        "_unanswered",
        "forked_at",
        "id",
        "is_lost",
        "leased_until",
        "misses",
        "next_number",
        "overdue_at",
        "unbound_at",
    )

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
        self.leased_until = -inf
        """The time until which the session cannot expire. This field and the next four serve `SessionFamily`."""
        self.overdue_at = inf
        """The time from which the group has been silent for about a whole TTL."""
        self.unbound_at: Index = -1
        """The last index at which a node has seen that nothing is bound to the session."""
        self.misses = 0
        self.is_lost = False
        """Whether the session is known to have ended with something bound to it."""

    def fork(self, children: int) -> list[ClientSession]:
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

    Invariant: the renewal callback does not run again before `on_answer`.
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
        self.renews_if_used = False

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

    def renew_now(self) -> None:
        """Renew the session, unless a renewal is pending."""
        if not self._pending:
            self._pending = True
            self._renew()

    def _check(self) -> None:
        self._timer = self._loop.call_later(self._interval, self._check)
        if self.renews_if_used or not self.used:
            self.renew_now()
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
