"""`Locks`, a state machine of named locks with leases, fencing tokens and FIFO wait queues.

Most programs should use `statemachines.held`, which acquires, renews and releases these locks.

No command does unbounded work. When a session with many locks ends, the session is only marked as ended:
`_current_lock` hides its locks at once, and a timer and later commands remove them in batches. Behaviour that older
releases lack is gated on `Context.level`, so that replicas agree during a rolling upgrade.
"""

import heapq
from collections.abc import Set
from contextlib import suppress
from datetime import timedelta
from itertools import islice
from operator import attrgetter
from typing import Annotated

import msgspec

from raftlog import Context, Event, Machine, MachineError, Undo, command, query
from raftlog.extend import EmittedTooMuch
from raftlog.past.levels import RELEASE_0_2
from statemachines.conversions import IN_MILLISECONDS, LogTime, Milliseconds, converting

MAX_TTL = 24 * 3600 * 1000
"""The max duration of a lease, in milliseconds."""
MAX_WAITING = 1000
"""The max number of clients that may wait for one lock."""

_MAX_RELEASED = 32
"""The batch size of cleanup: the locks that one command releases, or checks for an expired lease."""
_RELEASES_BY_TIMER = 8
"""The number of batches that one run of the cleanup timer releases."""
_SWEEP_THRESHOLD = 1_000
"""The number of locks up to which no sweep for expired leases starts."""

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL), IN_MILLISECONDS]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000)]
Token = Annotated[int, msgspec.Meta(ge=1)]


class Lease(msgspec.Struct, frozen=True, array_like=True):
    """A client's time-limited hold on a lock."""

    holder: str
    token: int
    """The fencing token, which is greater than every token issued before for any lock of this state machine."""
    ends: LogTime
    """The earliest log time at which the lease expires, in microseconds since 1970."""
    session: int = 0
    """The client session to which the lease is bound, or 0 for none."""


class Waiting(msgspec.Struct, frozen=True, array_like=True):
    """A client in a lock's wait queue."""

    holder: str
    ttl: Milliseconds
    """The duration of the lease that the client will get, in milliseconds."""
    session: int = 0
    """The client session to which the place in the queue is bound, or 0 for none."""


class Lock(msgspec.Struct, frozen=True, array_like=True):
    """A lock's current lease and wait queue. Invariant: a free lock has no waiters."""

    lease: Lease | None = None
    waiting: tuple[Waiting, ...] = ()


class EndedSession(msgspec.Struct, frozen=True, array_like=True):
    """A session that has ended, while its locks are still being released."""

    time: int
    """The `Context.monotonic` at which the session ended. Its locks count as released at that time."""
    issued: int
    """The highest token when the session ended. One token above this is reserved for each lock's next holder."""
    first: int
    """The sequence number of the session's first lock in `Locks.sessions`."""


class Resource(msgspec.Struct, frozen=True, array_like=True):
    """A value that is protected by a lock."""

    token: int
    """The highest fencing token with which the resource has been written."""
    value: bytes


class Holding(msgspec.Struct, frozen=True, array_like=True):
    """The holder of a lock, and how many clients wait for it."""

    lease: Lease | None
    """The current lease. None if the lock is free, or was offered to a waiter that has not yet claimed it."""
    waiting: int


class Offered(Event):
    """A lock was granted to its first waiter, which claims it by calling `acquire` again. The key is `holder`."""

    name: str
    holder: str


class HolderChanged(Event):
    """A lease with a new token was returned to a client, or such a lease has ended. The key is `name`."""

    name: str


class Held(MachineError):
    """Another client holds the lock; nothing was changed."""

    holder: str
    ends: LogTime
    """The log time at which the lease ends if it is not renewed, in microseconds since 1970."""


class Crowded(MachineError):
    """Too many clients wait for this lock; nothing was changed."""

    limit: int


class NoSession(MachineError):
    """A lock bound to a session was requested by a client that has no session; nothing was changed."""


class NotHeld(MachineError):
    """The lock is not, or is no longer, held with this token; nothing was changed."""

    token: int


class StaleToken(MachineError):
    """The resource has already been written with a higher token; nothing was changed."""

    newest: int


class NeverGiven(MachineError):
    """The token has never been issued; nothing was changed."""

    token: int


def _acquire_arguments(
    name: str, holder: str, ttl: timedelta | str, wait: bool = False, bound: bool = False
) -> tuple[object, ...]:
    return name, holder, ttl, wait, bound


def _renew_arguments(name: str, token: int, ttl: timedelta | str) -> tuple[object, ...]:
    return name, token, ttl


class Locks(Machine, emits=[Offered, HolderChanged]):
    """Named locks, each held with a lease and a fencing token.

    A paused holder may not know that its lease has expired and that another client holds the lock. No lock can
    prevent this, so the protected resource must reject old tokens, as `use` does. An external resource must do the
    same: remember the highest token seen and reject lower ones.

    When a lease expires, the lock passes to the first waiter, either by a timer or by the next command on that
    lock. Locks acquired with `bound` are free as soon as the client's session ends. Ending a session takes the same
    short time however many locks are bound to it.

    Any client that may write to the state machine can release any lock. Restoring a backup frees the locks acquired
    since that backup, and removing the state machine and adding it again frees all locks. Holders notice at their
    next renewal, and tokens keep increasing in both cases.

    Leases are measured in `Context.monotonic`, which excludes time without a leader and clock differences between
    leaders. So no lease expires early, but each leader change may extend a lease by the time since the last entry.

    Invariants:
    - No token above `issued` has been issued. Each token belongs to one lease, and a lock's tokens increase.
    - `sessions` maps exactly the sessions that some lock refers to, each to the names of those locks. An ended
      session may list additional names.
    - Stored leases end in `Context.monotonic`; leases in results end in log time.

    Example:
        lease = await client.call(Locks.acquire, "reports", "worker-1", timedelta(seconds=10))
        await client.call(Locks.use, "reports", lease.token, b"done")
        await client.call(Locks.release, "reports", lease.token)
    """

    console_view = "statemachines.console:holders"

    locks: dict[str, Lock]
    """The stored locks by name. These may still refer to ended sessions, which `_current_lock` removes."""
    sessions: dict[int, list[str] | dict[str, int]]
    """The names of each session's locks, with increasing sequence numbers. A plain list before feature level 4."""
    _bindings: int
    """The next sequence number to use in `sessions`."""
    resources: dict[str, Resource]
    issued: int = 0
    untold: dict[str, None]
    """The names of locks that were offered to a waiter that has not yet claimed them, as an ordered set."""
    left_out: int | None = None
    """The offset from `Context.monotonic` to log time, with which queries convert lease ends. None until recorded."""
    _queued: dict[str, dict[str, None]]
    """The waiters of each lock as an ordered set, for fast lookup. Empty before feature level 4."""
    _ended_sessions: dict[int, EndedSession]
    """The ended sessions that stored locks still refer to, in the order in which they ended."""
    _unchecked: list[str]
    """The locks left in the current sweep for expired leases, which removes locks that nobody requests again."""
    _checked: int
    """The number of locks that remained after the last sweep."""
    _first_token: int
    """The first token since the last restore. Lower tokens may have been overtaken in the lost history."""

    def __init__(self) -> None:
        self.locks = {}
        self.sessions = {}
        self.untold = {}
        self.resources = {}
        self._queued = {}
        self._ended_sessions = {}
        self._unchecked = []
        self._bindings = self._checked = self._first_token = 0

    @converting(_acquire_arguments)
    @command(errors=(Held, Crowded, NoSession))
    def acquire(
        self, context: Context, name: str, holder: str, ttl: Ttl, wait: bool = False, bound: bool = False
    ) -> Lease | None:
        """Acquire a lock for `ttl`, a `timedelta` or a text such as "30s".

        If the lock is held and `wait` is set, join its queue and return None.

        `holder` must be unique to this client. A waiting client repeats the call with the same arguments until it
        gets a lease. The call is idempotent: the current holder gets the same token with a renewed lease. Only a
        token from before a restore is replaced.

        With `bound`, the lock or the place in the queue is released when the client's session ends, which happens
        when the client closes or is silent for its `session_ttl`. The lease can then be long and needs no renewal.
        The holder learns of the loss only when its next command raises `SessionLost`. `held` does not use `bound`.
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

    @converting(_renew_arguments)
    @command(errors=(NotHeld,))
    def renew(self, context: Context, name: str, token: Token, ttl: Ttl) -> Lease:
        """Extend a lease to `ttl` from now. The token stays the same."""
        lock, issued = self._lock_at(name, context.monotonic)
        lease = _require_lease(lock, token)
        renewed = Lease(lease.holder, token, context.monotonic + ttl * 1000, lease.session)
        return self._grant(context, name, Lock(renewed, lock.waiting), issued)

    @command(errors=(NotHeld,))
    def release(self, context: Context, name: str, token: Token) -> None:
        """Release a lock, and pass it to the first waiter."""
        lock, issued = self._lock_at(name, context.monotonic)
        _require_lease(lock, token)
        self._update(context, name, *_grant_next(lock.waiting, context.monotonic, issued))

    @command
    def leave(self, context: Context, name: str, holder: str) -> bool:
        """Leave a lock's wait queue, and return whether `holder` was waiting.

        If the lock was offered to `holder` but not yet claimed, it passes to the next waiter. A lease that
        `acquire` or `renew` has already returned stays held: use `release` for that.
        """
        lock, issued = self._lock_at(name, context.monotonic)
        lease = lock.lease
        if lease is not None and lease.holder == holder and self._is_unclaimed(context, name, lease):
            self._update(context, name, *_grant_next(lock.waiting, context.monotonic, issued))
            return True
        staying = tuple(waiter for waiter in lock.waiting if waiter.holder != holder)
        self._update(context, name, Lock(lease, staying), issued)
        return len(staying) < len(lock.waiting)

    def session_ended(self, session: int, context: Context) -> bool:
        """Release the locks and queue places bound to an ended session, and return whether there were any."""
        names = self._locks_of(session, context)
        if not names:
            return False
        self._store_time_offset(context)
        # Too many locks for one command. Reserve a token for each lock's next holder, so that the tokens do not
        # depend on the order of cleanup, and leave the rest to later commands.
        if isinstance(names, dict) and len(names) > _MAX_RELEASED:
            first, last = next(iter(names.values())), next(reversed(names.values()))
            self._ended_sessions[session] = EndedSession(context.monotonic, self.issued, first)
            self.issued += last - first + 1
            self._release_later(context)
            return True
        del self.sessions[session]
        expire_lease = context.level < RELEASE_0_2
        for name in names:
            lock, issued = _without_session(
                session, self._current_lock(name), context.monotonic, self.issued, expire_lease=expire_lease
            )
            self._store_lock(context, name, lock, issued)
        return True

    @command(internal=True)
    def end_expired_lease(self, context: Context, name: str) -> None:
        """Pass a lock to its first waiter if the lease has expired. A timer calls this."""
        self._update(context, name, *self._lock_at(name, context.monotonic))

    @command(internal=True)
    def release_ended_locks(self, context: Context) -> None:
        """Release some locks of ended sessions. A timer calls this until none remain."""
        for _ in range(_RELEASES_BY_TIMER):
            if self._ended_sessions:
                self._release_locks(context)
        self._release_later(context)

    def _release_later(self, context: Context) -> None:
        if self._ended_sessions and context.has_timers:
            context.call_after(0, Locks.release_ended_locks, name="Locks", keep_on_error=True)

    def begin_history(self, context: Context) -> None:
        """Advance the token counter after a restore, past the tokens that resources saw in the lost history."""
        self.issued = max(self.issued, context.log_time)
        self._first_token = self.issued + 1

    def keep_original_ids(self, undo: Undo, context: Context) -> None:
        """Skip the tokens of an undone command, so that later leases keep theirs. This implements `KeepsIds`."""
        self.issued = max(self.issued, undo.original_id("Locks", self.issued))

    def shift_times(self, gap: int) -> None:
        """Add `gap` to the offset that converts lease ends to log time. This implements `KeepsTimes`."""
        if self.left_out is not None:
            self.left_out += gap

    @command(errors=(StaleToken, NeverGiven))
    def use(self, name: str, token: Token, value: bytes) -> None:
        """Write the resource that the lock `name` protects. Only the token is checked, not the lock's holder."""
        if token > self.issued:
            raise NeverGiven(token)
        _reject_stale_token(self.resources.get(name), token)
        self.resources[name] = Resource(token, value)

    @query
    def look(self, name: str) -> Lock:
        """Return a lock's lease and wait queue. The lease may have just expired if its timer has not run yet."""
        lock = self._current_lock(name)
        if lock.lease is None:
            return lock
        return Lock(_with_log_time(lock.lease, self.left_out or 0), lock.waiting)

    @query
    def holding(self, name: str) -> Holding:
        """Return a lock's confirmed holder and its number of waiters. Unlike `look`, this omits the queue itself."""
        lock = self._current_lock(name)
        lease = lock.lease
        if lease is None or lease != self.locks[name].lease or name in self.untold:
            return Holding(None, len(lock.waiting) + (lease is not None))
        return Holding(_with_log_time(lease, self.left_out or 0), len(lock.waiting))

    @query
    def held_locks(
        self, prefix: str = "", *, after: str | None = None, limit: Limit = 50
    ) -> list[tuple[str, Lease, int]]:
        """Return the name, lease and number of waiters of up to `limit` held locks, sorted by name.

        This query scans the names of all locks.
        """
        names = (name for name in self.locks if name.startswith(prefix) and (after is None or name > after))
        if self._ended_sessions:
            names = (name for name in names if self._current_lock(name).lease is not None)
        locks = ((name, self.look(name)) for name in heapq.nsmallest(limit, names))
        return [(name, lock.lease, len(lock.waiting)) for name, lock in locks if lock.lease is not None]

    @query
    def resource(self, name: str) -> Resource | None:
        """Return the resource that a lock protects, or None if the resource was never written."""
        return self.resources.get(name)

    def _current_lock(self, name: str) -> Lock:
        """Return the stored lock with all ended sessions removed. Expiry of the lease is not considered."""
        lock = self.locks.get(name, _FREE)
        if self._ended_sessions and (ended := self._ended_sessions.keys() & _sessions_of(lock)):
            # Apply the session ends in order, each with the token that it reserved for this lock.
            for session in sorted(ended, key=lambda session: self._ended_sessions[session].issued):
                names, end = self.sessions[session], self._ended_sessions[session]
                assert isinstance(names, dict), (
                    f"the locks of ended session {session} have no sequence numbers"
                )
                lock, _ = _without_session(session, lock, end.time, end.issued + names[name] - end.first)
        return lock

    def _lock_at(self, name: str, time: int) -> tuple[Lock, int]:
        """Return the lock and the highest issued token as of `time`. Nothing is stored, as the command may yet fail."""
        lock = self._current_lock(name)
        if lock.lease is None or time < lock.lease.ends:
            return lock, self.issued
        return _grant_next(lock.waiting, time, self.issued)

    def _is_queued(self, name: str, lock: Lock, holder: str) -> bool:
        queued = self._queued.get(name) if lock is self.locks.get(name) else None
        return holder in (map(_holder_of, lock.waiting) if queued is None else queued)

    def _is_unclaimed(self, context: Context, name: str, lease: Lease) -> bool:
        """Return whether `lease` was offered to a waiter that has not yet claimed it."""
        if context.level < RELEASE_0_2:
            return False
        stored = self.locks.get(name, _FREE).lease
        return stored is None or lease.token != stored.token or name in self.untold

    def _grant(self, context: Context, name: str, lock: Lock, issued: int) -> Lease:
        """Store a lock, mark it as claimed by its holder, and return the lease in log time."""
        if context.undo is not None:
            lock, issued = self.__with_original_token(context.undo, name, lock, issued)
        self._update(context, name, lock, issued)
        if name in self.untold:
            del self.untold[name]
            _emit(context, HolderChanged(name), name)
        assert lock.lease is not None, f"{name} was granted without a lease"
        return _with_log_time(lock.lease, context.left_out)

    def _update(self, context: Context, name: str, lock: Lock, issued: int) -> None:
        """Store a lock, then clean up one batch of ended sessions' locks and expired leases."""
        self._store_time_offset(context)
        if lock is not self.locks.get(name):  # unchanged if a waiter only repeats its request
            self._store_lock(context, name, lock, issued)
        if context.level >= RELEASE_0_2:
            if self._ended_sessions:
                self._release_locks(context)
            self._remove_ended_leases(context)

    def __with_original_token(self, undo: Undo, name: str, lock: Lock, issued: int) -> tuple[Lock, int]:
        """Give a new lease its original token. A lease that only the undo grants takes no token from later leases."""
        if lock.lease is None or lock.lease.token <= self.issued:
            return lock, issued
        self.issued = max(self.issued, undo.original_id(f"Locks {name}", issued), 1)
        return Lock(msgspec.structs.replace(lock.lease, token=self.issued), lock.waiting), self.issued

    def _store_time_offset(self, context: Context) -> None:
        self.left_out = context.left_out if context.level >= RELEASE_0_2 else None

    def _store_lock(self, context: Context, name: str, lock: Lock, issued: int) -> None:
        """Store a lock, or delete it if it is free, and update its events, timer and indexes."""
        if context.undo is not None:
            lock, issued = self.__with_original_token(context.undo, name, lock, issued)
        assert lock.lease is None or lock.lease.token <= issued, f"{lock} has a token above {issued}"
        self._emit_changes(context, name, lock.lease)
        if context.has_timers:
            _set_timer(context, name, lock.lease)
        if lock.lease is None:
            self.untold.pop(name, None)
        elif self._is_unclaimed(context, name, lock.lease):
            self.untold[name] = None
        self.issued = issued
        old_lock = self.locks.get(name, _FREE)
        if old_lock.waiting or lock.waiting:
            self._index_queue(context, name, lock)
        if context.level >= RELEASE_0_2 and len(lock.waiting) > len(old_lock.waiting):
            # A command adds at most one waiter and then changes nothing else, so there is no need to scan the
            # queue.
            joined = lock.waiting[-1].session
            if joined and name not in self._locks_of(joined, context):
                self._index_sessions(context, name, _NO_SESSIONS, {joined})
        else:
            self._index_sessions(context, name, _sessions_of(old_lock), _sessions_of(lock))
        if lock.lease is None:
            self.locks.pop(name, None)
        else:
            self.locks[name] = lock

    def _emit_changes(self, context: Context, name: str, lease: Lease | None) -> None:
        """Emit the events for a lock's change to `lease`. Call this before the new lease is stored."""
        old_lock = self.locks.get(name, _FREE)
        if old_lock.lease is None or (lease is not None and lease.token == old_lock.lease.token):
            return
        if name not in self.untold:
            _emit(context, HolderChanged(name), name)
        if lease is not None and old_lock.waiting:
            _emit(context, Offered(name, lease.holder), lease.holder)

    def _index_queue(self, context: Context, name: str, lock: Lock) -> None:
        """Update `_queued` to match a lock's wait queue."""
        if not lock.waiting or lock.lease is None:
            self._queued.pop(name, None)
        elif context.level >= RELEASE_0_2:
            queued = self._queued.setdefault(name, {})
            queued.pop(lock.lease.holder, None)
            queued[lock.waiting[-1].holder] = None
            if len(queued) != len(lock.waiting):  # waiters other than the new holder have left the queue
                self._queued[name] = dict.fromkeys(map(_holder_of, lock.waiting))

    def _index_sessions(self, context: Context, name: str, before: Set[int], after: Set[int]) -> None:
        """Update `sessions` for a lock that referred to the sessions `before` and now refers to `after`."""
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
        """Return the names of a session's locks, upgrading a stored list to a dict if the feature level allows."""
        names = self.sessions.get(session, [])
        if isinstance(names, list) and context.level >= RELEASE_0_2:
            names = {name: number for number, name in enumerate(names, self._bindings)}
            if names:
                self.sessions[session] = names
                self._bindings += len(names)
        return names

    def _release_locks(self, context: Context) -> None:
        """Release one batch of the last ended session's locks. Their tokens are reserved, so order is irrelevant."""
        session = next(reversed(self._ended_sessions))
        names = self.sessions[session]
        assert isinstance(names, dict), f"the locks of ended session {session} have no sequence numbers"
        for name in list(islice(reversed(names), _MAX_RELEASED)):
            if (lock := self._current_lock(name)) is not self.locks.get(name, _FREE):
                self._store_lock(context, name, lock, self.issued)
        for _ in range(min(_MAX_RELEASED, len(names))):
            names.popitem()  # remove from the end: emptying a dict from its front takes quadratic time
        if not names:
            del self.sessions[session]
            self._ended_sessions.popitem()

    def _remove_ended_leases(self, context: Context) -> None:
        """Sweep one batch of locks for expired leases. A sweep starts once the number of locks has doubled."""
        if not self._unchecked:
            if len(self.locks) <= 2 * self._checked + _SWEEP_THRESHOLD:
                return
            self._unchecked = list(self.locks)
        names = self._unchecked[-_MAX_RELEASED:]
        del self._unchecked[-_MAX_RELEASED:]
        for name in names:
            lock = self._current_lock(name)
            if lock.lease is not None and _has_expired(lock.lease.ends, lock.waiting, context.monotonic):
                self._store_lock(context, name, _FREE, self.issued)
        if not self._unchecked:
            self._checked = len(self.locks)


_FREE = Lock()
_NO_SESSIONS: Set[int] = frozenset()


def _set_timer(context: Context, name: str, lease: Lease | None) -> None:
    """Schedule a lock's timer for the end of `lease`, or cancel the timer if the lock is free."""
    if lease is None:
        context.cancel_timer(f"Locks {name}", keep_on_error=True)
    else:
        context.call_after(
            timedelta(microseconds=lease.ends - context.monotonic),
            Locks.end_expired_lease,
            name,
            name=f"Locks {name}",
            keep_on_error=True,
        )


def _emit(context: Context, event: Event, key: str) -> None:
    """Emit an event unless the command has reached its event limit.

    Events only save clients from polling, so releasing many locks must not fail a command halfway.
    """
    with suppress(EmittedTooMuch):
        context.emit(event, key, keep_on_error=True)


def _with_log_time(lease: Lease, time_offset: int) -> Lease:
    return Lease(lease.holder, lease.token, lease.ends + time_offset, lease.session)


def _sessions_of(lock: Lock) -> Set[int]:
    """Return the sessions to which a lock's lease and waiters are bound."""
    lease_session = 0 if lock.lease is None else lock.lease.session
    if not lock.waiting:
        return {lease_session} if lease_session else _NO_SESSIONS
    return {lease_session, *map(_session_of, lock.waiting)} - {0}


def _has_expired(ends: int, waiting: tuple[Waiting, ...], time: int) -> bool:
    """Return whether a lease has expired, and every waiter's lease would have too had each been granted in turn."""
    return time >= ends and time >= ends + 1000 * sum(waiter.ttl for waiter in waiting)


def _reject_stale_token(resource: Resource | None, token: int) -> None:
    if resource is not None and token < resource.token:
        raise StaleToken(resource.token)


def _require_lease(lock: Lock, token: int) -> Lease:
    if lock.lease is None or lock.lease.token != token:
        raise NotHeld(token)
    return lock.lease


def _without_session(
    session: int, lock: Lock, time: int, issued: int, *, expire_lease: bool = False
) -> tuple[Lock, int]:
    """Return the lock and the highest issued token after `session` has ended at `time`.

    With `expire_lease`, another session's expired lease also passes to the next waiter.
    """
    waiting = tuple(waiter for waiter in lock.waiting if waiter.session != session)
    if lock.lease is None or lock.lease.session == session or (expire_lease and time >= lock.lease.ends):
        return _grant_next(waiting, time, issued)
    return Lock(lock.lease, waiting), issued


def _grant_next(waiting: tuple[Waiting, ...], time: int, issued: int) -> tuple[Lock, int]:
    """Grant a released lock to the first waiter at `time`, and return the lock and the highest issued token."""
    if not waiting:
        return _FREE, issued
    first = waiting[0]
    lease = Lease(first.holder, issued + 1, time + first.ttl * 1000, first.session)
    return Lock(lease, waiting[1:]), issued + 1


_holder_of = attrgetter("holder")
_session_of = attrgetter("session")
