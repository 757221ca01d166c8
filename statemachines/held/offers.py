"""`Offers`, which wakes a client's waiters when a lock is offered to them."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count

from raftlog import Client, Position
from statemachines.held.holders import new_holder_name
from statemachines.held.wakeups import POLL_SECONDS, RECHECK_SECONDS, Wakeups
from statemachines.lock import Locks, Offered

LINGER_SECONDS = 1.0
"""How long a subscription stays open without waiters. A client that has waited for a lock often waits again soon."""
_COUNTER_DIGITS = 8

_shared: dict[tuple[int, str], Offers] = {}
"""The instances in use, by the `id` of their client and their value."""


class Offers:
    """One subscription to `Offered` for all acquisitions that have the same client and value.

    A subscription has its own connection, which costs more than all commands of a hand-over. The acquisitions get
    holder names with a common random prefix, so the subscription receives no offers for other clients.

    Invariant: if `_reader` is set, its subscription began before every later request to join a queue.
    """

    def __init__(self, client: Client, value: str) -> None:
        self._client = client
        self._key = id(client), value
        first = new_holder_name(value)
        self._prefix = first[:-_COUNTER_DIGITS]
        self._numbers = count(int(first[-_COUNTER_DIGITS:], 16))
        self._users = 0
        """The number of acquisitions and reader tasks that use this instance."""
        self._hints: dict[str, asyncio.Queue[bool]] = {}
        """For each waiter's holder name, the pending results of `wait`."""
        self._subscribing = asyncio.Lock()
        self._reader: asyncio.Task[None] | None = None
        self._linger: asyncio.TimerHandle | None = None

    @classmethod
    @contextmanager
    def shared(cls, client: Client, value: str) -> Iterator[Offers]:
        """Yield the instance for a client and a value. Nothing is sent before `subscribe`."""
        offers = _shared.get((id(client), value)) or cls(client, value)
        _shared[offers._key] = offers
        offers._users += 1
        try:
            yield offers
        finally:
            offers._release()

    def new_holder(self) -> str:
        """Return a unique holder name whose offers this instance receives."""
        return f"{self._prefix}{next(self._numbers) % 16**_COUNTER_DIGITS:0{_COUNTER_DIGITS}x}"

    @contextmanager
    def expecting(self, holder: str) -> Iterator[None]:
        """Collect the offers for a holder name during the block."""
        self._cancel_linger()
        self._hints[holder] = asyncio.Queue(maxsize=1)
        try:
            yield
        finally:
            del self._hints[holder]
            if self._reader is not None and not self._hints:
                self._linger = asyncio.get_running_loop().call_later(LINGER_SECONDS, self._unsubscribe)

    async def subscribe(self, name: str) -> None:
        """Subscribe unless a subscription is open. Call this before joining the queue of the lock `name`.

        Raises:
            CallError: the query for the start position has failed.
        """
        async with self._subscribing:
            if self._reader is None:
                _, start = await self._client.call_with_position(Locks.holding, name)
                self._users += 1
                self._reader = asyncio.create_task(self._read(start), name="lock offers")
                self._reader.add_done_callback(self._on_reader_done)

    async def wait(self, holder: str) -> bool:
        """Wait until a waiter should request the lock again, and return whether an offer was the reason."""
        try:
            async with asyncio.timeout(POLL_SECONDS if self._reader is None else RECHECK_SECONDS):
                return await self._hints[holder].get()
        except TimeoutError:
            return False

    async def _read(self, start: Position) -> None:
        # While all clients wait, no further entry tells a follower that the release is committed.
        wakeups = Wakeups(self._client, Offered, prefix=self._prefix, start=start, prefer_leader=True)
        try:
            while wakeups.is_subscribed:
                if (offers := await wakeups.receive()) is None:
                    self._wake_all()
                for offer in offers or ():
                    self._wake(offer.holder, is_offered=True)
        finally:
            await wakeups.close()

    def _on_reader_done(self, reader: asyncio.Task[None]) -> None:
        if reader is self._reader:  # the waiters poll until a new waiter subscribes
            self._reader = None
            self._cancel_linger()
            self._wake_all()
        self._release()

    def _wake(self, holder: str, *, is_offered: bool) -> None:
        # A pending hint is enough, because the waiter's next request finds any offer.
        if (hints := self._hints.get(holder)) is not None:
            with suppress(asyncio.QueueFull):
                hints.put_nowait(is_offered)

    def _wake_all(self) -> None:
        for holder in self._hints:
            self._wake(holder, is_offered=False)

    def _unsubscribe(self) -> None:
        assert self._reader is not None, "the timer runs only while there is a subscription"
        self._reader.cancel()
        self._reader = self._linger = None

    def _cancel_linger(self) -> None:
        if self._linger is not None:
            self._linger.cancel()
            self._linger = None

    def _release(self) -> None:
        self._users -= 1
        if not self._users:
            del _shared[self._key]
