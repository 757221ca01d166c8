"""Functions that query or watch the holder of a lock.

These support leader election: the holder is a service's leader, and publishes its address as the lock's `value`.
"""

import asyncio
import re
import secrets
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self, overload

from raftlog import CallError, Client
from statemachines.held.blocking_bridge import Blocking, run
from statemachines.held.errors import is_transient
from statemachines.held.wakeups import POLL_SECONDS, RECHECK_SECONDS, Wakeups
from statemachines.lock import HolderChanged, Holding, Locks

_UNIQUE_PART = re.compile(r"#[0-9a-f]{16}\Z")


@dataclass(frozen=True, slots=True)
class Holder:
    """The client that holds a lock."""

    value: str
    """The `value` that the holder passed to `held`, by default `host:pid`."""
    token: int

    @classmethod
    def of(cls, holding: Holding) -> Self | None:
        """Return the holder in a result of `Locks.holding`, or None if the lock is not held."""
        return None if holding.lease is None else cls(value_of(holding.lease.holder), holding.lease.token)


def new_holder_name(value: str) -> str:
    """Return `value` with a unique suffix, so that two clients with the same value still exclude each other."""
    serial = getattr(asyncio.get_running_loop(), "next_serial", None)  # a simulation has no entropy
    # `Offers` counts up in the lower 32 bits.
    return f"{value}#{secrets.randbits(64) if serial is None else serial() << 32:016x}"


def value_of(holder: str) -> str:
    """Return a holder name without the unique suffix that `new_holder_name` added, if it has one."""
    return _UNIQUE_PART.sub("", holder)


@overload
def holder_of(client: Blocking, name: str) -> Holder | None: ...
@overload
def holder_of(client: Client, name: str) -> Coroutine[Any, Any, Holder | None]: ...
def holder_of(client: Client | Blocking, name: str) -> Coroutine[Any, Any, Holder | None] | Holder | None:
    """Return the holder of a lock, or None if the lock is not held. Await the result for an async `Client`.

    The holder may have died within the last lease. This raises the same errors as any query.

    Example:
        if leader := await holder_of(client, "scheduler"):
            print(leader.value, leader.token)
    """

    async def ask(inner: Client) -> Holder | None:
        return Holder.of(await inner.call(Locks.holding, name))

    return run(client, ask) if isinstance(client, Blocking) else ask(client)


@overload
def watch_holder(client: Blocking, name: str) -> Iterator[Holder | None]: ...
@overload
def watch_holder(client: Client, name: str) -> HolderWatch: ...
def watch_holder(client: Client | Blocking, name: str) -> Iterator[Holder | None] | HolderWatch:
    """Iterate over the holders of a lock: first the current holder, then each change. None means not held.

    Use `async for` with a `Client` and `for` with a `BlockingClient`. Tokens only increase, and holders that came
    and went between two iterations are skipped. The first iteration can fail like any query; later iterations wait
    out a cluster outage.

    Example:
        async for leader in watch_holder(client, "scheduler"):
            print("no leader" if leader is None else leader.value)
    """
    if isinstance(client, Blocking):
        return client.follow(lambda inner: HolderWatch(inner, name))
    return HolderWatch(client, name)


class HolderWatch:
    """The async iterator that `watch_holder` returns. Cancelling an iteration does not lose a change."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._changes: Wakeups[HolderChanged] | None = None
        self._last: Holder | None = None
        self._newest_token = 0
        self._needs_query = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Holder | None:
        if self._changes is None:
            holding, start = await self._client.call_with_position(Locks.holding, self._name)
            self._changes = Wakeups(self._client, HolderChanged, prefix=self._name, start=start)
            return self._remember(Holder.of(holding))
        while True:
            # The flag survives cancellation, so a wakeup that was already consumed still leads to a query.
            if not self._needs_query:
                await self._wait_for_change(self._changes)
                self._needs_query = True
            holder = await self._query_holder()
            self._needs_query = False
            if holder != self._last and (holder is None or holder.token > self._newest_token):
                return self._remember(holder)

    async def close(self) -> None:
        """End the subscription."""
        if self._changes is not None:
            await self._changes.close()

    async def _wait_for_change(self, changes: Wakeups[HolderChanged]) -> None:
        """Wait until the lock should be queried again."""
        if not changes.is_subscribed:
            await asyncio.sleep(POLL_SECONDS)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(RECHECK_SECONDS):
                while (events := await changes.receive()) is not None:
                    if any(event.name == self._name for event in events):
                        return

    async def _query_holder(self) -> Holder | None:
        while True:
            try:
                return Holder.of(await self._client.call(Locks.holding, self._name))
            except CallError as error:
                if not is_transient(error):
                    raise
            await asyncio.sleep(POLL_SECONDS)

    def _remember(self, holder: Holder | None) -> Holder | None:
        self._last = holder
        if holder is not None:
            self._newest_token = holder.token
        return holder
