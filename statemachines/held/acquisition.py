"""Acquisition of a lock, immediately or through its wait queue, with cleanup if the attempt is abandoned."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import NamedTuple

from raftlog import CallError, CallFailed, CallUnknown, Client, SessionLost
from statemachines.held.errors import LockBusy, LockNested, is_transient
from statemachines.held.holders import value_of
from statemachines.held.offers import Offers
from statemachines.held.wakeups import POLL_SECONDS
from statemachines.lock import MAX_TTL, Crowded, Held, Locks, NoSession, NotHeld

OFFER_SECONDS = 2.0
"""The short lease in which a waiter must claim an offered lock. A dead waiter delays the next this long."""
CLEANUP_SECONDS = 3.0
"""The timeout for releasing a lock or leaving its queue. After that, the lease is left to expire."""
_ATTEMPTS = 3
_MIN_TTL_SECONDS = 0.1
_MAX_TTL_SECONDS = MAX_TTL / 1000
_MAX_CHARACTERS = 1_024


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRequest:
    """The validated arguments of `held`: which lock to acquire, for how long, and how long to wait."""

    name: str
    value: str
    ttl: float
    timeout: float | None
    at_least: float
    waits_for_itself: Callable[[str], bool] = lambda holder: False
    """Returns whether the lease with this holder name cannot be released while the caller waits."""

    def __post_init__(self) -> None:
        for label, text in (("name", self.name), ("value", self.value)):
            if not isinstance(text, str):
                raise TypeError(f"a lock's {label} is text, not {type(text).__name__}")
            if len(text) > _MAX_CHARACTERS:
                raise ValueError(
                    f"a lock's {label} has {_MAX_CHARACTERS:,} characters at most, not {len(text):,}"
                )
            if text.encode(errors="replace").decode() != text:
                raise ValueError(f"a lock's {label} is text, and {text!r} is not UTF-8")
        if not self.name:
            raise ValueError("the lock's name is empty")
        if not _MIN_TTL_SECONDS <= self.ttl <= _MAX_TTL_SECONDS:
            raise ValueError(
                f"a ttl is {_MIN_TTL_SECONDS} to {_MAX_TTL_SECONDS:,.0f} seconds, not {self.ttl:g}"
            )
        if not 0 <= self.at_least <= _MAX_TTL_SECONDS:
            raise ValueError(
                f"a lock is kept for at least 0 to {_MAX_TTL_SECONDS:,.0f} seconds, not {self.at_least:g}"
            )
        if self.timeout is not None and not 0 <= self.timeout < math.inf:
            raise ValueError(f"the time to wait is a number of seconds from 0 on, not {self.timeout:g}")


class Grant(NamedTuple):
    """A granted lease, which lasts at least `seconds` from the local time `sent`."""

    token: int
    sent: float
    """The local time just before the request was sent."""
    seconds: float
    holder: str


class Acquisition:
    """One attempt to acquire a lock.

    A waiter queues with a short lease that is bound to the client's session, so that dead waiters cost little. Once
    offered the lock, the waiter requests the full lease. The full lease is not bound to the session, because a
    session can end at a time that the holder's clock cannot predict.

    Invariant: a holder name that gets the full lease has no command in flight that could shorten that lease.
    """

    def __init__(
        self, client: Client, offers: Offers, request: LockRequest, clock: Callable[[], float]
    ) -> None:
        self._client = client
        self._offers = offers
        self._request = request
        self._clock = clock
        self._holder = offers.new_holder()
        self._used_holders: set[str] = set()
        """The holder names of this attempt that may be in the queue or hold the lock."""
        self._has_session = True

    async def run(self) -> Grant:
        """Acquire the lock. On failure or cancellation, try to leave the queue and release anything granted.

        Raises:
            LockBusy: the lock did not become free before the timeout, or the caller itself holds the lock.
            CallError: the first request failed, or a later request failed permanently.
        """
        try:
            return await self._acquire()
        except Exception, asyncio.CancelledError:
            with suppress(CallError, TimeoutError):
                async with asyncio.timeout(CLEANUP_SECONDS):
                    await self._withdraw(self._used_holders)
            raise

    async def _acquire(self) -> Grant:
        timeout = self._request.timeout
        until = None if timeout is None else asyncio.get_running_loop().time() + timeout
        try:
            return await self._acquire_full_lease()
        except Held as error:
            holder = value_of(error.holder)
            if timeout is None and self._request.waits_for_itself(error.holder):
                raise LockNested(self._request.name, holder) from None
        if timeout != 0:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    return await self._wait()
        raise LockBusy(self._request.name, holder, timeout or 0)

    async def _acquire_full_lease(self) -> Grant:
        """Request the full lease. `Locks.acquire` is idempotent, so a lost or slow response is retried."""
        seconds = max(self._request.ttl, self._request.at_least)
        for attempts_left in reversed(range(_ATTEMPTS)):
            sent = self._clock()
            try:
                token = await self._request_lease(seconds)
            except CallUnknown, SessionLost:
                if not attempts_left:
                    raise
            else:
                # The lease counts from before the request, so accept it only if at least half of it remains.
                if self._clock() - sent < seconds / 2:
                    return Grant(token, sent, seconds, self._holder)
        raise _TooSlow(
            f"Locks.acquire: responses take longer than half of the lease of {seconds:g} s: raise its ttl"
        )

    async def _request_lease(self, seconds: float) -> int:
        previous_holders = set(self._used_holders)
        self._used_holders.add(self._holder)
        try:
            lease = await self._client.call(
                Locks.acquire, self._request.name, self._holder, timedelta(seconds=seconds)
            )
        except Held, CallFailed:
            self._used_holders = previous_holders
            raise
        assert lease is not None, "a client that does not wait gets a lease or an error"
        return lease.token

    async def _wait(self) -> Grant:
        """Wait for the lock, retrying while the cluster is unavailable or the queue is full."""
        while True:
            try:
                return await self._wait_in_queue()
            except Crowded:
                await asyncio.sleep(self._request.ttl)
            except CallError as error:
                if not (is_transient(error) or isinstance(error, _TooSlow)):
                    raise
                await asyncio.sleep(POLL_SECONDS)

    async def _wait_in_queue(self) -> Grant:
        await self._withdraw(self._used_holders - {self._holder})
        with self._offers.expecting(self._holder):
            await self._offers.subscribe(self._request.name)
            while True:
                if await self._join_queue() or await self._offers.wait(self._holder):
                    with suppress(Held):  # the offer has expired
                        return await self._acquire_full_lease()

    async def _join_queue(self) -> bool:
        """Join the queue or stay in it, and return whether the lock has been offered to this client."""
        self._used_holders.add(self._holder)
        name, ttl = self._request.name, timedelta(seconds=min(OFFER_SECONDS, self._request.ttl))
        try:
            lease = await self._client.call(
                Locks.acquire, name, self._holder, ttl, wait=True, bound=self._has_session
            )
        except NoSession:
            self._has_session = False
            return await self._join_queue()
        except CallUnknown:
            # The command may still arrive and silently shorten a full lease held under this name, so switch names.
            self._holder = self._offers.new_holder()
            raise
        return lease is not None

    async def _withdraw(self, holders: set[str]) -> None:
        """Remove these holder names from the queue, and release the lock if one of them holds it."""
        if not holders:
            return
        name = self._request.name
        for holder in sorted(holders):
            await self._client.call(Locks.leave, name, holder)
        lease = (await self._client.call(Locks.holding, name)).lease
        if lease is not None and lease.holder in holders:
            with suppress(NotHeld):
                await self._client.call(Locks.release, name, lease.token)
        self._used_holders = self._used_holders - holders


class _TooSlow(CallFailed):
    """The lease was granted, but every response took more than half of the lease's duration to arrive."""
