"""`Wakeups`, a subscription to the events that make a lock worth querying again."""

from collections.abc import Sequence

from raftlog import Client, Compacted, Position, Subscription, SubscriptionRefused
from statemachines.lock import HolderChanged, Offered

RECHECK_SECONDS = 30.0
"""The max wait for an event before querying anyway, for example in case the client's session has ended."""
POLL_SECONDS = 0.5
"""The polling interval for a client that cannot subscribe."""


class Wakeups[E: Offered | HolderChanged]:
    """A subscription to one kind of lock event. The events are only hints: missing one just causes delay."""

    def __init__(
        self, client: Client, kind: type[E], *, prefix: str, start: Position, prefer_leader: bool = False
    ) -> None:
        self._client = client
        self._kind = kind
        self._prefix = prefix
        self._prefers_leader = prefer_leader
        self._events = self._subscribe(start)

    @property
    def is_subscribed(self) -> bool:
        """Whether events can still arrive. Otherwise the caller must poll."""
        return self._events is not None

    async def receive(self) -> Sequence[E] | None:
        """Wait for the next batch of events, which may be empty. Return None if events may have been missed."""
        if self._events is None:
            return None
        try:
            return (await self._events.batch()).events
        except Compacted as compacted:
            await self.close()
            self._events = self._subscribe(compacted.first)
        except SubscriptionRefused, StopAsyncIteration:  # the next call tells if the client is closed
            await self.close()
        return None

    async def close(self) -> None:
        """End the subscription."""
        events, self._events = self._events, None
        if events is not None:
            await events.close()

    def _subscribe(self, start: Position) -> Subscription[E] | None:
        if not hasattr(self._client, "subscribe"):  # what `Client.options` returns
            return None
        return self._client.subscribe(
            self._kind, start=start, prefix=self._prefix, prefer_leader=self._prefers_leader
        )
