"""`Wakeups`, which waits until a lock is worth querying again, using events or falling back to polling."""

import asyncio

from raftlog import Client, Compacted, Position, Subscription, SubscriptionRefused
from statemachines.lock import HolderChanged, Offered

RECHECK_SECONDS = 30.0
"""The max wait for an event before querying anyway, for example in case the client's session has ended."""
POLL_SECONDS = 0.5
"""The polling interval for a client that cannot subscribe."""


class Wakeups:
    """A subscription to one kind of event for one lock. The events are only hints: missing one just causes delay."""

    def __init__(
        self, client: Client, kind: type[Offered | HolderChanged], name: str, *, key: str, start: Position
    ) -> None:
        self._client = client
        self._kind = kind
        self._name = name
        self._key = key
        self._events = self._subscribe(start)

    async def wait(self) -> bool:
        """Wait until the lock should be queried again, and return whether an event was the reason."""
        if self._events is None:
            await asyncio.sleep(POLL_SECONDS)
            return False
        try:
            async with asyncio.timeout(RECHECK_SECONDS):
                while all(event.name != self._name for event in (await self._events.batch()).events):
                    pass
        except TimeoutError:
            return False
        except Compacted as compacted:
            await self.close()
            self._events = self._subscribe(compacted.first)
            return False
        except SubscriptionRefused, StopAsyncIteration:  # the next call tells if the client is closed
            await self.close()
            return False
        return True

    async def close(self) -> None:
        """End the subscription."""
        events, self._events = self._events, None
        if events is not None:
            await events.close()

    def _subscribe(self, start: Position) -> Subscription[Offered | HolderChanged] | None:
        if not hasattr(self._client, "subscribe"):  # what `Client.options` returns
            return None
        return self._client.subscribe(self._kind, start=start, prefix=self._key)
