"""Locks with leases and fencing tokens, and resources that refuse writes with an old token."""

import heapq
from collections.abc import Set
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Annotated

import msgspec

from raftlog import Context, EmittedTooMuch, Event, Machine, MachineError, command, query

MAX_TTL = 24 * 3600 * 1000
"""Milliseconds of the longest lease."""
MAX_WAITING = 1000
"""The largest number of clients that wait for one lock."""

_LEFT_OUT_LEVEL = 4
"""The feature level from which on `Locks` has `untold` and `left_out`: earlier releases do not know them."""
_PARTIAL_RELEASE_LEVEL = 4
"""The feature level from which on what ends in masses is removed by the commands that follow."""
_MAX_RELEASED = 32
"""Locks of an ended session that one command releases, and ended leases that it looks for."""
_RELEASES_BY_TIMER = 8
"""A timer releases so many times as many."""
_FEW_LOCKS = 1_000
"""Up to so many locks, ended leases are not looked for."""

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000)]
Token = Annotated[int, msgspec.Meta(ge=1)]


class Lease(msgspec.Struct, frozen=True, array_like=True):
    """The holder of a lock, and for how long."""

    holder: str
    token: int
    """The fencing token: greater than all tokens given before, for any lock of this machine."""
    ends: int
    """The log time at which the lease ends if nothing delays it, in microseconds since 1970."""
    session: int = 0
    """The client session with which the lease ends; 0: none."""


class Waiting(msgspec.Struct, frozen=True, array_like=True):
    """A client that waits for a lock."""

    holder: str
    ttl: int
    """The length of its lease in milliseconds, from when it gets the lock."""
    session: int = 0
    """The client session with which it leaves the queue; 0: none."""


class Lock(msgspec.Struct, frozen=True, array_like=True):
    """One lock. Invariant: if it is free, no client waits for it."""

    lease: Lease | None = None
    waiting: tuple[Waiting, ...] = ()


class EndedSession(msgspec.Struct, frozen=True, array_like=True):
    """A session that has ended, while its locks are still being released."""

    time: int
    """When it ended, by `Context.monotonic`: its locks are free since then."""
    issued: int
    """The greatest token by then. For each of its locks a token above this is reserved, for the client that waits."""
    first: int
    """The number of its first lock."""


class Resource(msgspec.Struct, frozen=True, array_like=True):
    """A value that is protected by a lock."""

    token: int
    """The greatest token that it was written with."""
    value: bytes


class Holding(msgspec.Struct, frozen=True, array_like=True):
    """The holder of a lock, and how many clients wait for it."""

    lease: Lease | None
    """None: the lock is free, or was given to a waiting client that has not asked since."""
    waiting: int


class Offered(Event):
    """A lock was given to the first client in its queue, which learns that by asking. The key is `holder`."""

    name: str
    holder: str


class HolderChanged(Event):
    """A client has got a lease with a new token as its answer, or such a lease has ended. The key is `name`."""

    name: str


class Held(MachineError):
    """Another client holds the lock; nothing was changed."""

    holder: str
    ends: int
    """The log time at which the lease ends if it is not renewed, in microseconds since 1970."""


class Crowded(MachineError):
    """Too many clients wait for this lock; nothing was changed."""

    limit: int


class NoSession(MachineError):
    """The lock was to end with the client's session, and the client has none; nothing was changed."""


class NotHeld(MachineError):
    """The lock is not held with this token, or not any more; nothing was changed."""

    token: int


class StaleToken(MachineError):
    """The resource was used with a greater token; nothing was changed."""

    newest: int


class NeverGiven(MachineError):
    """This token was never given; nothing was changed."""

    token: int


class Locks(Machine, emits=[Offered, HolderChanged]):
    """Locks by name. A holder has a lease, which ends by `Context.monotonic`, and a fencing token.

    A holder that was paused may not know that its lease has ended and another client holds the lock. No lock can
    prevent this: the protected resource must refuse old tokens, as `use` does. A resource outside of this machine
    must do the same: remember the greatest token seen, and refuse smaller ones.

    When a lease ends, a timer gives the lock to the first client that waits; a command on the lock that comes before
    the timer does the same. Locks that were taken with `bound` are free as soon as the client's session ends.

    Time without a leader does not count, and neither do differences between the clocks of two leaders: no lease ends
    early, and each change of leaders may prolong it by the time since the last entry.

    The end of a session takes the same short time however many locks are bound to it. They are free at once; a
    timer and the commands that follow remove some of them each.

    Invariants: no token above `issued` was given; a token belongs to one lease; the tokens of a lock increase;
    `sessions` has exactly the sessions that are named in some lock, each with the names of those locks, and for ended
    ones maybe more; stored leases end by `Context.monotonic`, those in answers by the log time.
    """

    console_view = "statemachines.console:holders"

    locks: dict[str, Lock]
    """What is stored; `_lock_now` leaves out the sessions that have ended."""
    sessions: dict[int, list[str] | dict[str, int]]
    """The names of the locks that name a session, each with a number that grows; before level 4 a list."""
    _bindings: int
    """The next of these numbers."""
    resources: dict[str, Resource]
    issued: int = 0
    untold: dict[str, None]
    """Locks that were given to the first client in the queue, which has not asked since."""
    left_out: int | None = None
    """The present `Context.left_out`, for the dates in answers to queries; None before a command knows it."""
    _queued: dict[str, dict[str, None]]
    """The clients that wait for a lock, to find one of many. Before level 4 there is none."""
    _ended_sessions: dict[int, EndedSession]
    """Sessions that are still named in locks, in the order in which they ended."""
    _unchecked: list[str]
    """Locks still to be checked for an expired lease: a lock may never be asked for again."""
    _checked: int
    """How many locks there were after the last such check."""
    _first_token: int
    """Smaller tokens are from before a restore. A resource may have seen greater ones since, in the lost history."""

    def __init__(self) -> None:
        self.locks = {}
        self.sessions = {}
        self.untold = {}
        self.resources = {}
        self._queued = {}
        self._ended_sessions = {}
        self._unchecked = []
        self._bindings = self._checked = self._first_token = 0

    @command(errors=(Held, Crowded, NoSession))
    def acquire(
        self, context: Context, name: str, holder: str, ttl: Ttl, wait: bool = False, bound: bool = False
    ) -> Lease | None:
        """Take a lock for `ttl` milliseconds. If it is held and `wait` is set, join its queue and return None.

        `holder` is a name that no other client uses. A waiting client repeats the call, with the same arguments,
        until it gets a lease. If the client holds the lock already, it gets the same token and a lease from now on,
        so a repeated call is harmless. Only a token from before a restore is replaced.

        With `bound`, the lock or the place in the queue is given up when the client's session ends: when the client
        closes, or is silent for its `session_ttl`. The lease can then be long, and need not be renewed.
        """
        if bound and not context.session:
            raise NoSession
        session = context.session if bound else 0
        lock, issued = self._lock_at(name, context.monotonic)
        lease = lock.lease
        if lease is None or lease.holder == holder:
            token = issued + 1 if lease is None or lease.token < self._first_token else lease.token
            lease = Lease(holder, token, context.monotonic + ttl * 1000, session)
            return self._grant(context, name, Lock(lease, lock.waiting), max(issued, token))
        if not wait:
            raise Held(lease.holder, lease.ends + context.left_out)
        if not self._is_queued(name, lock, holder):
            if len(lock.waiting) >= MAX_WAITING:
                raise Crowded(MAX_WAITING)
            lock = Lock(lease, (*lock.waiting, Waiting(holder, ttl, session)))
        self._update(context, name, lock, issued)
        return None

    @command(errors=(NotHeld,))
    def renew(self, context: Context, name: str, token: Token, ttl: Ttl) -> Lease:
        """Extend a lease to `ttl` milliseconds from now. The token stays the same."""
        lock, issued = self._lock_at(name, context.monotonic)
        lease = _lease_with(lock, token)
        renewed = Lease(lease.holder, token, context.monotonic + ttl * 1000, lease.session)
        return self._grant(context, name, Lock(renewed, lock.waiting), issued)

    @command(errors=(NotHeld,))
    def release(self, context: Context, name: str, token: Token) -> None:
        """Release a lock; the first client in its queue gets it."""
        lock, issued = self._lock_at(name, context.monotonic)
        _lease_with(lock, token)
        self._update(context, name, *_grant_next(lock.waiting, context.monotonic, issued))

    @command
    def leave(self, context: Context, name: str, holder: str) -> bool:
        """Stop waiting for a lock. Returns whether `holder` was waiting.

        If the lock was given to it since it asked last, the next in the queue gets it. One that `acquire` or `renew`
        has returned to `holder` stays held: `release` it.
        """
        lock, issued = self._lock_at(name, context.monotonic)
        lease = lock.lease
        if lease is not None and lease.holder == holder and self._is_unanswered(context, name, lease):
            self._update(context, name, *_grant_next(lock.waiting, context.monotonic, issued))
            return True
        staying = tuple(each for each in lock.waiting if each.holder != holder)
        self._update(context, name, Lock(lease, staying), issued)
        return len(staying) < len(lock.waiting)

    def session_ended(self, session: int, context: Context) -> bool:
        """See `StateMachine.session_ended`."""
        names = self._locks_of(session, context)
        if not names:
            return False
        self._store_left_out(context)
        if isinstance(names, dict) and len(names) > _MAX_RELEASED:
            first, last = next(iter(names.values())), next(reversed(names.values()))
            self._ended_sessions[session] = EndedSession(context.monotonic, self.issued, first)
            self.issued += last - first + 1
            self._release_later(context)
            return True
        del self.sessions[session]
        sees_ends = context.level < _PARTIAL_RELEASE_LEVEL
        for name in names:
            lock, issued = _without_session(
                session, self._lock_now(name), context.monotonic, self.issued, sees_end=sees_ends
            )
            self._store_lock(context, name, lock, issued)
        return True

    @command
    def end_expired_lease(self, context: Context, name: str) -> None:
        """Give a lock to the first client in its queue if its lease has ended. A timer calls this; clients need not."""
        self._update(context, name, *self._lock_at(name, context.monotonic))

    @command
    def release_ended_locks(self, context: Context) -> None:
        """Remove some locks of sessions that have ended. A timer calls this until none is left; clients need not."""
        for _ in range(_RELEASES_BY_TIMER):
            if self._ended_sessions:
                self._release_locks(context)
        self._release_later(context)

    def _release_later(self, context: Context) -> None:
        if self._ended_sessions and context.has_timers:
            context.call_after(0, Locks.release_ended_locks, name="Locks")

    def begin_history(self, context: Context) -> None:
        """Skip the tokens of a lost history, so that tokens keep rising for the resources that have seen them."""
        self.issued = max(self.issued, context.log_time)
        self._first_token = self.issued + 1

    def shift_times(self, gap: int) -> None:
        """See `KeepsTimes`."""
        if self.left_out is not None:
            self.left_out += gap

    @command(errors=(StaleToken, NeverGiven))
    def use(self, name: str, token: Token, value: bytes) -> None:
        """Write the resource that the lock `name` protects. Only the token is checked, not the lock's holder."""
        if token > self.issued:
            raise NeverGiven(token)
        _refuse_stale(self.resources.get(name), token)
        self.resources[name] = Resource(token, value)

    @query
    def look(self, name: str) -> Lock:
        """A lock's holder and queue. The lease may have ended a moment ago, if its timer has not run yet."""
        lock = self._lock_now(name)
        if lock.lease is None:
            return lock
        return Lock(_with_log_time(lock.lease, self.left_out or 0), lock.waiting)

    @query
    def holding(self, name: str) -> Holding:
        """The client that knows that it holds a lock. Unlike `look`, its answer does not grow with the queue."""
        lock = self._lock_now(name)
        lease = lock.lease
        if lease is None or lease != self.locks[name].lease or name in self.untold:
            return Holding(None, len(lock.waiting) + (lease is not None))
        return Holding(_with_log_time(lease, self.left_out or 0), len(lock.waiting))

    @query
    def held_locks(
        self, prefix: str = "", *, after: str | None = None, limit: Limit = 50
    ) -> list[tuple[str, Lease, int]]:
        """The first locks by name that `look` shows as held: the name, the lease, and how many clients wait.

        It looks at the names of all locks.
        """
        names = (name for name in self.locks if name.startswith(prefix) and (after is None or name > after))
        if self._ended_sessions:
            names = (name for name in names if self._lock_now(name).lease is not None)
        found = ((name, self.look(name)) for name in heapq.nsmallest(limit, names))
        return [(name, lock.lease, len(lock.waiting)) for name, lock in found if lock.lease is not None]

    @query
    def resource(self, name: str) -> Resource | None:
        """The resource that the lock protects, None if it was never written."""
        return self.resources.get(name)

    def _lock_now(self, name: str) -> Lock:
        """A lock as it is since the last command on it or the end of a session that it names."""
        lock = self.locks.get(name, _FREE)
        if self._ended_sessions and (over := self._ended_sessions.keys() & _sessions_of(lock)):
            for session in sorted(over, key=lambda each: self._ended_sessions[each].issued):
                names, end = self.sessions[session], self._ended_sessions[session]
                assert isinstance(names, dict), f"session {session} has ended, and its locks have no numbers"
                lock, _ = _without_session(session, lock, end.time, end.issued + names[name] - end.first)
        return lock

    def _lock_at(self, name: str, time: int) -> tuple[Lock, int]:
        """The lock at this time, and the greatest token by then. Changes nothing: the command may still fail."""
        lock = self._lock_now(name)
        if lock.lease is None or time < lock.lease.ends:
            return lock, self.issued
        return _grant_next(lock.waiting, time, self.issued)

    def _is_queued(self, name: str, lock: Lock, holder: str) -> bool:
        queued = self._queued.get(name) if lock is self.locks.get(name) else None
        return holder in (map(_holder_of, lock.waiting) if queued is None else queued)

    def _is_unanswered(self, context: Context, name: str, lease: Lease) -> bool:
        """Whether the holder got the lock from the queue, and has not asked since."""
        if context.level < _LEFT_OUT_LEVEL:
            return False
        stored = self.locks.get(name, _FREE).lease
        return stored is None or lease.token != stored.token or name in self.untold

    def _grant(self, context: Context, name: str, lock: Lock, issued: int) -> Lease:
        """Store a lock whose holder gets the lease as its answer."""
        self._update(context, name, lock, issued)
        if name in self.untold:
            del self.untold[name]
            _emit(context, HolderChanged(name), name)
        assert lock.lease is not None, f"{name} was granted without a lease"
        return _with_log_time(lock.lease, context.left_out)

    def _update(self, context: Context, name: str, lock: Lock, issued: int) -> None:
        """Store a lock, and remove a part of what has ended."""
        self._store_left_out(context)
        if lock is not self.locks.get(name):  # else a client asks once more for a lock that it waits for
            self._store_lock(context, name, lock, issued)
        if context.level >= _PARTIAL_RELEASE_LEVEL:
            if self._ended_sessions:
                self._release_locks(context)
            self._remove_ended_leases(context)

    def _store_left_out(self, context: Context) -> None:
        self.left_out = context.left_out if context.level >= _LEFT_OUT_LEVEL else None

    def _store_lock(self, context: Context, name: str, lock: Lock, issued: int) -> None:
        assert lock.lease is None or lock.lease.token <= issued, f"{lock} was given, but {issued} is greatest"
        self._emit_changes(context, name, lock.lease)
        if context.has_timers:
            _set_timer(context, name, lock.lease)
        if lock.lease is None:
            self.untold.pop(name, None)
        elif self._is_unanswered(context, name, lock.lease):
            self.untold[name] = None
        self.issued = issued
        before = self.locks.get(name, _FREE)
        if before.waiting or lock.waiting:
            self._index_queue(context, name, lock)
        if context.level >= _PARTIAL_RELEASE_LEVEL and len(lock.waiting) > len(before.waiting):
            # One client has joined and nothing else has changed: a command adds one at most.
            joined = lock.waiting[-1].session
            if joined and name not in self._locks_of(joined, context):
                self._index_sessions(context, name, _NONE, {joined})
        else:
            self._index_sessions(context, name, _sessions_of(before), _sessions_of(lock))
        if lock.lease is None:
            self.locks.pop(name, None)
        else:
            self.locks[name] = lock

    def _emit_changes(self, context: Context, name: str, lease: Lease | None) -> None:
        """Emit what it means that a lock is about to be stored with this lease."""
        before = self.locks.get(name, _FREE)
        if before.lease is None or (lease is not None and lease.token == before.lease.token):
            return
        if name not in self.untold:
            _emit(context, HolderChanged(name), name)
        if lease is not None and before.waiting:
            _emit(context, Offered(name, lease.holder), lease.holder)

    def _index_queue(self, context: Context, name: str, lock: Lock) -> None:
        """Keep `_queued` in step with a lock."""
        if not lock.waiting or lock.lease is None:
            self._queued.pop(name, None)
        elif context.level >= _PARTIAL_RELEASE_LEVEL:
            queued = self._queued.setdefault(name, {})
            queued.pop(lock.lease.holder, None)
            queued[lock.waiting[-1].holder] = None
            if len(queued) != len(lock.waiting):  # others have left than the one that holds the lock now
                self._queued[name] = dict.fromkeys(map(_holder_of, lock.waiting))

    def _index_sessions(self, context: Context, name: str, before: Set[int], after: Set[int]) -> None:
        if before == after:
            return
        for session in sorted(before - after):
            if session in self.sessions and session not in self._ended_sessions:
                names = self._locks_of(session, context)
                if isinstance(names, dict):
                    del names[name]
                else:
                    names.remove(name)
                if not names:
                    del self.sessions[session]
        for session in sorted(after - before):
            names = self.sessions[session] = self._locks_of(session, context)
            if isinstance(names, dict):
                names[name] = self._bindings
                self._bindings += 1
            else:
                names.append(name)

    def _locks_of(self, session: int, context: Context) -> list[str] | dict[str, int]:
        """The names of the locks that name a session, in the form for the feature level in force."""
        names = self.sessions.get(session, [])
        if isinstance(names, list) and context.level >= _PARTIAL_RELEASE_LEVEL:
            names = {name: number for number, name in enumerate(names, self._bindings)}
            if names:
                self.sessions[session] = names
                self._bindings += len(names)
        return names

    def _release_locks(self, context: Context) -> None:
        """Release some locks of the session that ended last. Their tokens are reserved, so any order will do."""
        session = next(reversed(self._ended_sessions))
        names = self.sessions[session]
        assert isinstance(names, dict), f"session {session} ends in parts, and its locks have no numbers"
        for name in list(islice(reversed(names), _MAX_RELEASED)):
            if (lock := self._lock_now(name)) is not self.locks.get(name, _FREE):
                self._store_lock(context, name, lock, self.issued)
        for _ in range(min(_MAX_RELEASED, len(names))):
            names.popitem()  # from the end: a dict that is emptied from its beginning is searched ever longer
        if not names:
            del self.sessions[session]
            self._ended_sessions.popitem()

    def _remove_ended_leases(self, context: Context) -> None:
        """Check some locks for leases that have ended, once there are twice as many as after the last check."""
        if not self._unchecked:
            if len(self.locks) <= 2 * self._checked + _FEW_LOCKS:
                return
            self._unchecked = list(self.locks)
        names = self._unchecked[-_MAX_RELEASED:]
        del self._unchecked[-_MAX_RELEASED:]
        for name in names:
            lock = self._lock_now(name)
            if lock.lease is not None and _has_expired(lock.lease.ends, lock.waiting, context.monotonic):
                self._store_lock(context, name, _FREE, self.issued)
        if not self._unchecked:
            self._checked = len(self.locks)


_FREE = Lock()
_NONE: Set[int] = frozenset()


def _set_timer(context: Context, name: str, lease: Lease | None) -> None:
    """Have a lock's timer run at the end of this lease."""
    if lease is None:
        context.cancel_timer(f"Locks {name}")
    else:
        context.call_after(
            lease.ends - context.monotonic, Locks.end_expired_lease, name, name=f"Locks {name}"
        )


def _emit(context: Context, event: Event, key: str) -> None:
    """Events only spare clients the polling: locks that end in masses must not fail a command half-way."""
    with suppress(EmittedTooMuch):
        context.emit(event, key)


def _with_log_time(lease: Lease, left_out: int) -> Lease:
    return Lease(lease.holder, lease.token, lease.ends + left_out, lease.session)


def _sessions_of(lock: Lock) -> Set[int]:
    """The sessions that a lock names."""
    holds = 0 if lock.lease is None else lock.lease.session
    if not lock.waiting:
        return {holds} if holds else _NONE
    return {holds, *map(_session_of, lock.waiting)} - {0}


def _has_expired(ends: int, waiting: tuple[Waiting, ...], time: int) -> bool:
    """Whether a lease has expired, and those of all waiting clients would have, had each got the lock in turn."""
    return time >= ends and time >= ends + 1000 * sum(each.ttl for each in waiting)


def _refuse_stale(resource: Resource | None, token: int) -> None:
    if resource is not None and token < resource.token:
        raise StaleToken(resource.token)


def _lease_with(lock: Lock, token: int) -> Lease:
    if lock.lease is None or lock.lease.token != token:
        raise NotHeld(token)
    return lock.lease


def _without_session(
    session: int, lock: Lock, time: int, issued: int, *, sees_end: bool = False
) -> tuple[Lock, int]:
    """A lock that names a session, after that has ended at `time`; with `sees_end`, without an ended lease, too."""
    waiting = tuple(each for each in lock.waiting if each.session != session)
    if lock.lease is None or lock.lease.session == session or (sees_end and time >= lock.lease.ends):
        return _grant_next(waiting, time, issued)
    return Lock(lock.lease, waiting), issued


def _grant_next(waiting: tuple[Waiting, ...], time: int, issued: int) -> tuple[Lock, int]:
    """Give a released lock to the first client in its queue, at `time`."""
    if not waiting:
        return _FREE, issued
    first = waiting[0]
    lease = Lease(first.holder, issued + 1, time + first.ttl * 1000, first.session)
    return Lock(lease, waiting[1:]), issued + 1


_holder_of = attrgetter("holder")
_session_of = attrgetter("session")
