"""`WriteLock`, which orders the writers of one database. `OpenTransactions` has one on each node."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftlog.extend import AnswerLater, QueryCaller
from statemachines.sql.errors import Locked, Outdated

MAX_IDLE_SECONDS = 5
"""How long a holder of the write lock may keep others waiting without running a statement."""
MAX_ABSENT_SECONDS = 15
"""How long a holder may turn writers away without running a statement, if none of them waits `MAX_IDLE_SECONDS`."""
MAX_HOLD_SECONDS = 60
"""How long a holder of the write lock may keep others waiting in total."""
LEASE_SECONDS = 0.1
"""How long a client may send autocommit writes without acquiring the lock, counted from its lease request."""
LEASE_WAIT_SECONDS = 0.5
"""How long a transaction waits for leases to run out, and for the writes under them to be applied."""
_MIN_WAIT_SECONDS = 0.001
_LEASES = -1 << 64
"""The placeholder transaction id that holds the lock on behalf of all leases."""
_WRITES_BEFORE_LEASE = (16, 128, 1024)
"""Autocommit writes in a row before leases are granted. The number rises when a transaction has had to wait."""
_MAX_REMEMBERED = 10_000
"""The size limit of the set of holders, whose clients may have died, and of the set of abandoned transactions."""
_UNKNOWN_CALLER = QueryCaller()


@dataclass(slots=True)
class _Waiter:
    shared: bool
    caller: QueryCaller
    wake: Callable[..., object]
    since: float


class WriteLock:
    """A fair lock that is held by one open transaction, or shared by any number of autocommit writes.

    Autocommit writes cannot conflict with each other, because each is a single command of the log. Asking for
    the lock costs them a round trip, so clients get leases while no transactions write.

    The lock lives in the leader's memory and is lost on failover. That is safe: the lock only avoids conflicts, and
    the commit validates every result again. The waiters' timers count a holder's time, so that long commands, which
    stop those timers, are not charged to it. The clock covers waiters that leave before their timers fire.

    Invariant: if anyone waits, the lock has a holder.
    """

    def __init__(self, clock: Callable[[], float] = lambda: 0.0) -> None:
        self._clock = clock
        self._active_at = self._leased_at = 0.0
        self._contended_at: float | None = None
        """When a writer first found the lock taken, since its holders were last active."""
        self._holders: dict[int, QueryCaller] = {}
        """The holders, each with the caller of its latest request."""
        self._last_exclusive: int | None = None
        self._is_shared = False
        self._waiters: dict[int, _Waiter] = {}
        self._abandoned: dict[int, None] = {}
        self._generation = 0
        """Incremented on each hand-over, so that a timer can tell whether the holder has changed."""
        self._activity = 0
        """Incremented whenever a holder shows that it is alive."""
        self._held_seconds = self._idle_seconds = 0
        self._evicted_generation = -1
        self._writes_in_a_row = 0
        self._leases_granted = 0
        self._lease_waits = 0

    def acquire(
        self,
        transaction: int,
        caller: QueryCaller = _UNKNOWN_CALLER,
        *,
        shared: bool = False,
        max_wait: float | None = None,
    ) -> None:
        """Acquire the lock for as long as `caller` stays connected, or queue the transaction, which keeps its place.

        Raises:
            AnswerLater: others hold the lock, or have waited longer.
            Locked: an open transaction holds the lock, and this one has waited for `max_wait` seconds.
            Outdated: the client has abandoned the transaction.
        """
        if transaction in self._abandoned:
            raise Outdated(0)
        if self._holders and transaction not in self._holders:
            self._evict_absent(transaction, max_wait)
        if transaction in self._holders:
            self._holders[transaction] = caller
            self.keep_alive(transaction)
        elif not self._holders:
            self._hand_over({transaction: caller}, shared=shared)
        elif shared and self._is_shared and not self._waiters:
            _remember(self._holders, transaction, caller)
            self._held_seconds = 0
            self.keep_alive(transaction)
        else:
            seconds, on_timeout = self._next_wait(transaction, max_wait)
            raise AnswerLater(partial(self._enqueue, transaction, shared, caller), seconds, on_timeout)
        self._writes_in_a_row = self._writes_in_a_row + 1 if shared else 0

    def _next_wait(self, transaction: int, max_wait: float | None) -> tuple[float, Callable[[], object]]:
        """Return how long a waiter sleeps, and what happens if nobody wakes it. Raises `Locked` if its time is up."""
        if _LEASES in self._holders:
            return LEASE_WAIT_SECONDS - (self._clock() - self._leased_at), partial(
                self._expire_leases, self._leases_granted
            )
        if max_wait is not None and not self._is_shared:  # autocommit writes are about to end
            left = max_wait - self._waited(transaction)
            if not left >= _MIN_WAIT_SECONDS:
                self.release(transaction)
                raise Locked
            if left <= 1:  # a waiter that is about to give up evicts nobody
                return left, lambda: None
        return 1.0, partial(
            self._tick, self._generation, self._activity, self._held_seconds, self._idle_seconds
        )

    def _waited(self, transaction: int) -> float:
        return self._clock() - waiter.since if (waiter := self._waiters.get(transaction)) else 0.0

    def _evict_absent(self, transaction: int, max_wait: float | None) -> None:
        """End expired leases, and evict holders that seem to be gone, for a writer that finds the lock taken."""
        now = self._clock()
        if _LEASES in self._holders and now >= self._leased_at + LEASE_WAIT_SECONDS:
            self.release(_LEASES)
        if self._contended_at is None:
            self._contended_at = now
        if not self._holders or now < self._active_at + MAX_IDLE_SECONDS:
            return
        # Only an open connection suggests that a silent holder is alive.
        is_connected = any(caller is not _UNKNOWN_CALLER for caller in self._holders.values())
        # A command that its client repeats has a new id, so count from the first waiter, even if that has left.
        is_patient = max_wait is None or max_wait > MAX_IDLE_SECONDS
        first = next(iter(self._waiters), transaction) if max_wait is None else transaction
        if now >= (self._contended_at if is_connected else self._active_at) + MAX_ABSENT_SECONDS or (
            is_patient and self._waited(first) >= MAX_IDLE_SECONDS
        ):
            self._evict()

    @property
    def holder(self) -> int | None:
        """The open transaction that holds the lock, if any. Safe to read from any thread."""
        return self._last_exclusive if self._last_exclusive in self._holders else None

    def is_held_by(self, transaction: int) -> bool:
        """Return whether the transaction alone holds the lock."""
        return transaction == self.holder

    @property
    def waiter_count(self) -> int:
        return len(self._waiters)

    def grant_lease(self) -> bool:
        """Grant a lease of `LEASE_SECONDS`, and return True, unless a transaction is likely to write soon."""
        needed = _WRITES_BEFORE_LEASE[self._lease_waits]
        if not self._is_shared or self._waiters or self._writes_in_a_row < needed:
            return False
        self._holders[_LEASES] = _UNKNOWN_CALLER
        self._leases_granted += 1
        self._leased_at = self._clock()
        return True

    def keep_alive(self, transaction: int) -> None:
        """Restart the idle time if the transaction holds the lock."""
        if transaction in self._holders:
            self._activity += 1
            self._restart_idle_time()

    def release(self, transaction: int) -> None:
        """Release the lock or leave the queue, and wake the next waiters."""
        self._holders.pop(transaction, None)
        if (waiter := self._waiters.pop(transaction, None)) is not None:
            waiter.wake()
            if not self._waiters:  # the holder no longer keeps anyone waiting
                self._idle_seconds = 0
        self._wake_next()

    def restart_wait(self, transaction: int) -> None:
        """Count a waiter's time from zero, because a new statement has replaced the one that waited."""
        if (waiter := self._waiters.get(transaction)) is not None:
            waiter.since = self._clock()

    def release_disconnected(self) -> None:
        """Take the lock from the holders whose connections have closed."""
        if self._is_shared and not self._waiters:
            return  # they block nobody, and there may be many
        for transaction in [id for id, caller in self._holders.items() if not caller.is_connected()]:
            self.release(transaction)

    def abandon(self, transaction: int) -> None:
        """Release the lock permanently, so that a waiting or delayed request of the transaction cannot acquire it."""
        _remember(self._abandoned, transaction, None)
        self.release(transaction)

    def _enqueue(
        self, transaction: int, shared: bool, caller: QueryCaller, wake: Callable[[], object]
    ) -> None:
        if transaction in self._abandoned or transaction in self._holders:
            wake()
            return
        earlier = self._waiters.get(transaction)
        self._waiters[transaction] = _Waiter(
            shared, caller, wake, earlier.since if earlier else self._clock()
        )
        self.release_disconnected()
        self._wake_next()

    def _wake_next(self) -> None:
        while self._waiters and not self._holders:
            id, first = next(iter(self._waiters.items()))
            admitted = (
                {id: waiter.caller for id, waiter in self._waiters.items() if waiter.shared}
                if first.shared
                else {id: first.caller}
            )
            self._hand_over(admitted, shared=first.shared)
            for transaction in list(admitted):
                if self._waiters.pop(transaction).wake() is False:  # its client has given up
                    del self._holders[transaction]

    def _hand_over(self, holders: dict[int, QueryCaller], *, shared: bool) -> None:
        self._holders, self._is_shared = holders, shared
        self._last_exclusive = None if shared else next(iter(holders))
        self._generation += 1
        self._held_seconds = 0
        self._restart_idle_time()

    def _restart_idle_time(self) -> None:
        self._active_at, self._contended_at, self._idle_seconds = self._clock(), None, 0

    def _expire_leases(self, leases_granted: int) -> None:
        if leases_granted == self._leases_granted and _LEASES in self._holders:
            self._lease_waits = min(self._lease_waits + 1, len(_WRITES_BEFORE_LEASE) - 1)
            self.release(_LEASES)

    def _tick(self, generation: int, activity: int, held_seconds: int, idle_seconds: int) -> None:
        """Count one second of waiting, and evict holders that have exceeded a time limit.

        The arguments are the lock's counters at the time when the waiter started its timer.
        """
        if generation != self._generation:
            return
        # The timers of several waiters overlap, so their seconds must not be added up.
        self._held_seconds = max(self._held_seconds, held_seconds + 1)
        if activity == self._activity:
            self._idle_seconds = max(self._idle_seconds, idle_seconds + 1)
        if self._idle_seconds >= MAX_IDLE_SECONDS or self._held_seconds >= MAX_HOLD_SECONDS:
            self._evict()

    def _evict(self) -> None:
        self._holders.clear()
        # Two evictions in a row suggest a frozen client, each of whose waiting threads would stall the lock too.
        if self._generation == self._evicted_generation + 1:
            waiters, self._waiters = self._waiters, {}
            for waiter in waiters.values():
                waiter.wake(dismiss=True)
        self._evicted_generation = self._generation
        self._wake_next()


def _remember[T](transactions: dict[int, T], transaction: int, value: T) -> None:
    transactions[transaction] = value
    if len(transactions) > _MAX_REMEMBERED:
        del transactions[next(iter(transactions))]
