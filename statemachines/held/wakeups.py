"""Waits until it is worth asking about a lock again: for an event, or for some time where there are none."""

import asyncio

from raftlog import Client, Compacted, Position, Subscription, SubscriptionRefused
from statemachines.lock import HolderChanged, Offered

RECHECK_SECONDS = 30.0
"""Seconds after which a client asks although no event has come: its session may have ended, for instance."""
POLL_SECONDS = 0.5
"""The same without a subscription, which nodes of earlier releases refuse."""


class Wakeups:
    """The events of one kind and lock. They are hints: nothing but time depends on getting them."""

    def __init__(
        self, client: Client, kind: type[Offered | HolderChanged], name: str, *, key: str, start: Position
    ) -> None:
        self._client = client
        self._kind = kind
        self._name = name
        self._key = key
        self._events = self._subscribe(start)

    async def wait(self) -> bool:
        """Whether an event has come; False: it is time to ask anyway."""
        if self._events is None:
            await asyncio.sleep(POLL_SECONDS)
            return False
        try:
            async with asyncio.timeout(RECHECK_SECONDS):
                while all(event.name != self._name for event in (await self._events.batch()).events):
                    pass
        except TimeoutError:
            return False
        except Compacted as gone:
            await self.close()
            self._events = self._subscribe(gone.first)
            return False
        except (SubscriptionRefused, StopAsyncIteration):  # the next call tells if the client is closed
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
