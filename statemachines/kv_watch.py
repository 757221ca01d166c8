"""`Watch`, which streams the current values of keys and then every change, without gaps or duplicates.

The current values are read in pages while writes continue. A watch handles that in one of two ways:

- Iterating a `Watch` yields each page's values as they arrive, then single changes. `InitialScan` identifies the
  changes that a page already included, so that the watch can skip them.
- `Watch.batches` yields one consistent snapshot, built by `load_prefix`, then the changes of one command at a time.

`raftlog kv watch` prints this stream.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import AsyncIterator
from itertools import groupby
from typing import TYPE_CHECKING, Self

from raftlog import Client, Level, Now, Position, Subscription, has_shard_tag
from statemachines.kv import BulkDeleted, Changed, Item, KeyValue, Page

PAGE_KEYS = 1_000
"""The max number of keys in one page of the initial scan."""


class InitialScan:
    """The progress of a watch's initial scan, whose pages each reflect a different position in the event stream.

    The watch subscribes from the first page's position, and skips changes that a later page already includes.
    """

    def __init__(self) -> None:
        self.start: Position | None = None
        """The position to subscribe from."""
        self.whole = False
        """Whether every page has been read."""
        self.after: str | None = None
        """The `after` argument that fetches the next page."""
        self._ends: list[str] = []
        self._positions: list[Position] = []
        self._shard_of: dict[str, int] = {}
        """The number of each shard by its history, if the pages are merged from several shards."""
        self._latest: Position | None = None

    def add(self, page: Page, position: Position) -> list[Changed]:
        """Record the next page, which reflects all events before `position`, and return its items as changes."""
        self.start = self.start or position
        self._positions.append(position)
        self._shard_of = self._shard_of or {part.history: shard for shard, part in enumerate(position.shards)}
        latest = self._latest or position
        parts = [max(pair) for pair in zip(latest.shards, position.shards, strict=False)]
        self._latest = Position.of_shards(parts) if parts else max(latest, position)
        self.after, self.whole = page.after, page.after is None
        if page.after is not None:
            self._ends.append(page.after)
        return [Changed(item.key, item.value, item.version) for item in page.items]

    def shows(self, key: str, at: Position) -> bool:
        """Return whether the initial scan already includes the change to `key` at position `at`."""
        if not self._positions:
            return False
        read_at = self._positions[bisect_left(self._ends, key)]
        return at < (read_at.shards[self._shard_of[at.history]] if read_at.shards else read_at)

    def passed(self, position: Position) -> bool:
        """Return whether all changes from `position` on are newer than the initial scan."""
        return self._latest is None or position.has_reached(self._latest)


class Watch:
    """An async iterator over the changes to all keys that start with a prefix.

    By default the current values come first, as if they had just been written. With `start`, only changes from that
    position on are yielded; `NOW` means from the first iteration on. A value of None means that the key was
    removed. Iteration raises the same errors as `Subscription`. In a sharded store, the changes of different shards
    have no order.

    Example:
        async for change in Watch(client, "user/"):
            print(change.key, change.value)

        for change in blocking_client.follow(lambda client: Watch(client, "user/")):
            print(change.key, change.value)
    """

    def __init__(self, client: Client, prefix: str = "", *, start: Position | Now | None = None) -> None:
        self._client = client
        self._prefix = prefix
        self._start = start
        self._in_batches: Subscription[Changed | BulkDeleted] | None = None
        self._after_batch: Position | None = None
        self._initial = InitialScan()
        self._ready: deque[Changed] = deque()
        self._has_position = not isinstance(start, Now)
        self._changes = None if start is None else client.subscribe(Changed, start=start, prefix=prefix)

    @property
    def position(self) -> Position | None:
        """The `start` from which a later watch can resume.

        The position is None until the initial values have been yielded or, when starting from `NOW`, until the
        first change.
        """
        if self._in_batches is not None:
            return self._after_batch
        changes = self._changes if self._has_position else None
        return changes.position if changes is not None and self._initial.passed(changes.position) else None

    @property
    def unavailable_shards(self) -> tuple[int, ...]:
        """The shards whose changes are delayed by an outage, like `Subscription.unavailable_shards`."""
        changes = self._in_batches or self._changes
        return () if changes is None else changes.unavailable_shards

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changed:
        if not self._has_position and isinstance(self._start, Now) and self._is_open():
            self._start = await self._narrow_to_shard(self._start)
            if isinstance(self._start, Position) and self._is_open():
                self._changes = self._client.subscribe(Changed, start=self._start, prefix=self._prefix)
        # Initial scan: yield the current values page by page, then subscribe.
        while self._changes is None:
            if self._ready:
                return self._ready.popleft()
            if self._initial.whole and self._initial.start is not None:
                start = self._initial.start
                self._changes = self._client.subscribe(Changed, start=start, prefix=self._prefix)
            else:
                page, position = await self._client.call_with_position(
                    KeyValue.scan, self._prefix, after=self._initial.after, limit=PAGE_KEYS
                )
                self._ready.extend(self._initial.add(page, position))
        # Stream the changes, skipping those that the scan already reflected.
        while True:
            change = await self._changes.__anext__()
            self._has_position = True
            if not self._initial.shows(change.key, self._changes.at):
                return change

    async def batches(self) -> AsyncIterator[tuple[Changed | BulkDeleted, ...]]:
        """Yield the changes of one command at a time, such as a transaction. Use this instead of iterating the watch.

        Without `start`, the first batch has the current values, all of one instant; that batch may be empty. A large
        deletion appears at once as `BulkDeleted`, and key by key in later batches. In a sharded store, each shard
        has its own instant, and a `BulkDeleted` is `whole` only if the prefix has a `{tag}`.

        Example:
            async for changes in Watch(client, "user/").batches():
                print([change.key for change in changes if isinstance(change, Changed)])
        """
        start, items = self._after_batch or self._start, None
        if start is None:
            items, changes = await load_prefix(self._client, self._prefix)
        else:
            changes = _subscribe(self._client, self._prefix, await self._narrow_to_shard(start))
        self._in_batches = changes
        async with changes:
            self._after_batch = changes.position
            if items is not None:
                yield tuple(Changed(key, item.value, item.version) for key, item in sorted(items.items()))
            while True:
                try:
                    batch = await changes.batch()
                except StopAsyncIteration:
                    return
                # A frame may end in the middle of an entry, but never in the middle of a command.
                placed = zip(batch.places, store_wide(batch.events, batch.position), strict=True)
                for (index, ordinal), group in groupby(placed, lambda pair: (pair[0].index, pair[0].ordinal)):
                    after = Position(index, ordinal + 1).in_history(batch.places[0].history)
                    parts = [
                        after if part.history == after.history else part for part in batch.position.shards
                    ]
                    self._after_batch = Position.of_shards(parts) if parts else after
                    yield tuple(event for _, event in group)
                self._after_batch = batch.position

    async def close(self) -> None:
        """End the subscription."""
        if self._in_batches is not None:
            await self._in_batches.close()
        if self._changes is not None:
            await self._changes.close()

    def _is_open(self) -> bool:
        return self._changes is not None and not self._changes.closed

    async def _narrow_to_shard(self, start: Position | Now) -> Position | Now:
        """Resolve `NOW` in the only shard of a prefix with a `{tag}`, so that the other shards may be down."""
        if isinstance(start, Position) or not has_shard_tag(self._prefix):
            return start
        linearizable = self._client.at(Level.LINEARIZABLE)
        _, position = await linearizable.call_with_position(KeyValue.scan, self._prefix, limit=1)
        return position


async def load_prefix(
    client: Client, prefix: str
) -> tuple[dict[str, Item], Subscription[Changed | BulkDeleted]]:
    """Return the keys under a prefix as of one instant during this call, and a subscription from that instant on.

    The pages are read at different instants. Replaying the changes from the first page's position to the last page's
    brings them all to the same instant, or to one instant per shard. The caller must close the subscription.

    Raises:
        CallError, Compacted, SubscriptionRefused: as for calls and subscriptions.
    """
    linearizable = client.at(Level.LINEARIZABLE)
    while True:
        items: dict[str, Item] = {}
        positions: list[Position] = []
        after = None
        while not positions or after is not None:
            page, position = await linearizable.call_with_position(
                KeyValue.scan, prefix, after=after, limit=PAGE_KEYS
            )
            items.update((item.key, item) for item in page.items)
            positions.append(position)
            after = page.after
        if any(position.history != positions[0].history for position in positions):
            continue  # the cluster was restored meanwhile
        changes = _subscribe(client, prefix, positions[0])
        try:
            if await _replay(changes, items, max(positions)):
                return items, changes
        except BaseException:
            await changes.close()
            raise
        await changes.close()


def store_wide(
    events: tuple[Changed | BulkDeleted, ...], position: Position
) -> tuple[Changed | BulkDeleted, ...]:
    """Return a batch's events as they concern the whole store: one of several shards never deletes a whole prefix."""
    if not position.shards:
        return events
    return tuple(
        BulkDeleted(event.prefix, False, event.version) if isinstance(event, BulkDeleted) else event
        for event in events
    )


def _subscribe(client: Client, prefix: str, start: Position | Now) -> Subscription[Changed | BulkDeleted]:
    kinds: tuple[type[Changed | BulkDeleted], ...] = Changed, BulkDeleted
    return client.subscribe(*kinds, start=start, prefix=prefix)


async def _replay(
    changes: Subscription[Changed | BulkDeleted], items: dict[str, Item], end: Position
) -> bool:
    """Apply changes to `items` until `end` is passed. Return False if the keys must be read again."""
    while not changes.position.has_reached(end):
        if changes.unavailable_shards:
            return False  # a scan reports the outage, whereas a subscription has no deadline
        for event in store_wide((await changes.batch()).events, end):
            if isinstance(event, BulkDeleted):
                if not event.whole:
                    return False  # the event does not say which keys were deleted
                for key in [key for key in items if key.startswith(event.prefix)]:
                    del items[key]
            elif event.value is None:
                items.pop(event.key, None)
            else:
                items[event.key] = Item(event.key, event.value, event.version)
    return True


if TYPE_CHECKING:  # former names, which `raftlog.util.aliases` provides at run time
    MOST = PAGE_KEYS
    Present = InitialScan
