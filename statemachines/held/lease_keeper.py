"""The lease of a held lock: `HeldLock` is the user's view, and `LeaseKeeper` renews and releases the lease."""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta

from raftlog import CallError, Client, SessionLost
from statemachines.held.acquisition import CLEANUP_SECONDS, Acquisition, Grant, LockRequest
from statemachines.held.errors import LockLost, is_transient
from statemachines.held.offers import Offers
from statemachines.lock import Locks, NotHeld

TRUSTED_SHARE = 0.9
"""The fraction of a lease that the holder relies on. The rest is a margin for clock drift and for stopping."""
RENEW_SHARE = 0.2
"""The fraction of a lease after which the lease is renewed."""
_CHECK_SECONDS = 0.25
"""The max time between lease checks, because event loop timers do not advance while the host is suspended."""
_MIN_SLEEP = 0.001
_RETRY_SECONDS = 0.05
_ENDED_BY_CLUSTER = "the cluster has ended its lease"


def boot_time() -> float:
    """Return seconds on a clock that keeps running during suspend and is shared by all processes on the host."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))  # Linux's; macOS's


class HeldLock:
    """The lock object that `held` yields. It is safe to read from any thread and never calls the cluster.

    Invariant: once `lost` is true, it stays true.

    Example:
        with held(blocking_client, "reports", interrupt=False) as lock:
            for report in reports:
                lock.check()
                store(report, fencing_token=lock.token, timeout=lock.remaining)
    """

    def __init__(self, name: str, grant: Grant, clock: Callable[[], float]) -> None:
        self.name = name
        self.token = grant.token
        """The fencing token, which is higher than every earlier holder's. Pass it to the protected resource."""
        self.valid_until = grant.sent + TRUSTED_SHARE * grant.seconds
        """The `CLOCK_BOOTTIME` in seconds until which the lease is confirmed. Each renewal advances this time."""
        self._clock = clock
        self._pid = os.getpid()
        self._reason = ""
        """The reason why the lock was lost, or "" while it is held."""
        self._last_failure = ""

    def __repr__(self) -> str:
        return f"<HeldLock {self.name!r} token={self.token}{' lost' if self.lost else ''}>"

    @property
    def lost(self) -> bool:
        """Whether the lock can no longer be relied on. This is also true after the block and in a forked process."""
        if os.getpid() != self._pid:
            self._mark_lost("it stays with the process that this one was forked from")
        elif self._clock() >= self.valid_until:
            cause = self._last_failure or "the cluster did not respond, or this process was paused or blocked"
            self._mark_lost(f"its lease was not renewed in time ({cause})")
        return bool(self._reason)

    @property
    def remaining(self) -> float:
        """The seconds left on the confirmed lease, or 0 if the lock is lost. Useful as a timeout for work."""
        return 0.0 if self.lost else max(0.0, self.valid_until - self._clock())

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost. The process may still be paused right after the check."""
        if self.lost:
            raise LockLost(self.name, self.token, self._reason)

    def _mark_lost(self, reason: str) -> None:
        self._reason = self._reason or reason


class LeaseKeeper:
    """The owner of one `held` block's lease: acquires, renews and releases it on the client's event loop.

    Invariants: no renewal starts once `ending` is set or the lock is lost, and `on_lost` is called at most once.
    """

    def __init__(self, request: LockRequest, on_lost: Callable[[], None]) -> None:
        self._request = request
        self._on_lost = on_lost
        self.ending = False
        """Whether the block has ended. Any thread may set this; the lease then expires even without `release`."""
        self.lock: HeldLock | None = None
        self.pid = os.getpid()
        self._clock: Callable[[], float] = boot_time
        self._keep_until = 0.0
        self._holder = ""
        """The holder name of our lease, or "" if our token turned out to belong to another holder."""
        self._acquiring = asyncio.Lock()
        self._watcher: asyncio.Task[None] | None = None

    @property
    def holder(self) -> str:
        """The unique holder name of the lease, once the lock is acquired."""
        return self._holder

    async def acquire(self, client: Client) -> HeldLock:
        """Acquire the lock and start renewing it in the background. This raises the errors of `Acquisition.run`."""
        loop = asyncio.get_running_loop()
        if getattr(loop, "has_virtual_time", False):
            self._clock = loop.time
        async with self._acquiring:
            with Offers.shared(client, self._request.value) as offers:
                grant = await Acquisition(client, offers, self._request, self._clock).run()
            self._keep_until, self._holder = grant.sent + self._request.at_least, grant.holder
            self.lock = lock = HeldLock(self._request.name, grant, self._clock)
            self._watcher = loop.create_task(self._watch(client, lock, grant.sent), name=f"hold {lock.name}")
        return lock

    async def release(self, client: Client) -> LockLost | None:
        """Stop renewing and try briefly to release the lock. Return `LockLost` if the lock had already been lost."""
        self.ending = True
        async with self._acquiring:  # a cancelled `acquire` may still be cleaning up
            lock, watcher = self.lock, self._watcher
        if lock is None or watcher is None:
            return None
        loss = loss_of(lock)
        lock._mark_lost("its block has ended")
        watcher.cancel()
        try:
            await asyncio.wait([watcher])
            async with asyncio.timeout(CLEANUP_SECONDS):
                await self._release_lease(client, lock)
        except NotHeld:
            if loss is None and self._clock() < lock.valid_until:
                loss = LockLost(lock.name, lock.token, _ENDED_BY_CLUSTER)
        except CallError, TimeoutError:
            pass  # the lease expires
        return loss

    async def _release_lease(self, client: Client, lock: HeldLock) -> None:
        """Release the lock or, if `at_least` has not yet passed, shorten the lease to the remaining time."""
        if not self._holder:
            return
        for _ in range(2):
            with suppress(SessionLost):  # the next command has a new session
                if (rest := self._keep_until - self._clock()) > 0:
                    await client.call(Locks.renew, lock.name, lock.token, timedelta(seconds=rest))
                else:
                    await client.call(Locks.release, lock.name, lock.token)
                return

    async def _watch(self, client: Client, lock: HeldLock, sent: float) -> None:
        """Call `on_lost` when the lock is lost. Renewal runs in its own task, so a hung call cannot hide the loss."""
        renewing = asyncio.create_task(self._renew(client, lock, sent), name=f"renew {lock.name}")
        try:
            while not lock.lost and not renewing.done():
                await asyncio.wait([renewing], timeout=_clamp_sleep(lock.remaining))
        finally:
            renewing.cancel()
            if not self.ending:
                failure = renewing.exception() if renewing.done() and not renewing.cancelled() else None
                lock._mark_lost(_reason_of(failure))
                self._on_lost()
            await asyncio.wait([renewing])

    async def _renew(self, client: Client, lock: HeldLock, sent: float) -> None:
        due = sent + RENEW_SHARE * self._request.ttl
        while not (self.ending or lock.lost):
            sent = self._clock()
            if sent < due:
                await asyncio.sleep(_clamp_sleep(due - sent))
                continue
            # Every lease covers `at_least`, so that the lock stays held that long even if this process dies.
            seconds = max(self._request.ttl, self._keep_until - sent)
            try:
                lease = await client.call(Locks.renew, lock.name, lock.token, timedelta(seconds=seconds))
            except CallError as error:
                # Retry even permanent errors, since another node may accept the call. The lease is safe until it
                # expires.
                lock._last_failure = str(error)
                due = self._clock() + (_RETRY_SECONDS if is_transient(error) else _CHECK_SECONDS)
            except NotHeld:
                if not lock.lost:
                    lock._mark_lost(_ENDED_BY_CLUSTER)
            else:
                if lease.holder != self._holder:  # a re-created state machine reuses tokens
                    self._holder = ""
                    lock._mark_lost("its state machine was removed and re-created")
                elif not lock.lost:
                    lock.valid_until, lock._last_failure = sent + TRUSTED_SHARE * seconds, ""
                due = sent + RENEW_SHARE * self._request.ttl


def loss_of(lock: HeldLock) -> LockLost | None:
    """Return the `LockLost` that `lock.check` would raise, or None if the lock is still held."""
    return LockLost(lock.name, lock.token, lock._reason) if lock.lost else None


def _clamp_sleep(seconds: float) -> float:
    return min(max(seconds, _MIN_SLEEP), _CHECK_SECONDS)


def _reason_of(failure: BaseException | None) -> str:
    return "its client was closed" if failure is None else f"renewing it has failed with {failure!r}"
