"""`Watch`, which streams the current values of keys and then every change, without gaps or duplicates.

Iterating a `Watch` yields each page's values as they arrive, then single changes. `Watch.batches` yields one
consistent snapshot, then the changes of one command at a time. `BlockingWatch` is for threads, and `watch_since`
follows a store's history instead.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext, suppress
from datetime import datetime
from itertools import groupby
from typing import Self, TypeAlias

from raftlog import (
    BlockingClient,
    CallFailed,
    Client,
    Compacted,
    HistoryChanged,
    Level,
    Now,
    Position,
    Subscription,
)
from raftlog.extend import Duration, has_shard_tag
from statemachines.kv import BulkDeleted, Change, Changed, ChangePage, Item, KeyValue
from statemachines.kv.follower import Follower, as_changes, load_items
from statemachines.kv.follower import InitialScan as InitialScan

PAGE_KEYS = 1_000
"""The max number of keys in one page of the initial scan."""
_RETRY_SECONDS = 0.5

PageRoom: TypeAlias = Callable[[], AbstractAsyncContextManager[Callable[[object], None]]]
"""Returns the block in which a node's stream has memory for a page. The block's value charges for the real page."""


def unlimited_room() -> AbstractAsyncContextManager[Callable[[object], None]]:
    return nullcontext(lambda page: None)


class Watch:
    """An async iterator over the changes to all keys that start with a prefix.

    By default the current values come first, as if they had just been written. With `start`, only changes from that
    position on are yielded; `NOW` means from the first iteration on. A value of None means that the key was
    removed. Iteration raises the same errors as `Subscription`. In a sharded store, the changes of different shards
    have no order.

    An idle watch is cheap, but a watch that begins with the current values or at `NOW` first reads every shard, and
    raises `CallFailed` if a read exceeds the client's deadline. So start hundreds of watches a few at a time, or resume
    them from positions.

    Example:
        async for change in Watch(client, "user/"):
            print(change.key, change.value)
    """

    def __init__(self, client: Client, prefix: str = "", *, start: Position | Now | None = None) -> None:
        self._client = client
        self._prefix = prefix
        self._start = start
        self._in_batches: Follower | None = None
        self._after_batch: Position | None = None
        self._ready: deque[Changed] = deque()
        self._has_position = not isinstance(start, Now)
        self._follower = Follower(client, prefix, start, page_keys=PAGE_KEYS)
        self._is_closed = False

    @property
    def position(self) -> Position | None:
        """The `start` from which a later watch can resume.

        The position is None until the initial values have been yielded or, when starting from `NOW`, until the
        first change.
        """
        if self._in_batches is not None:
            return self._after_batch
        if (changes := self._follower.subscription) is None:
            return self._start if self._has_position and isinstance(self._start, Position) else None
        return changes.position if self._has_position and self._follower.is_caught_up else None

    @property
    def unavailable_shards(self) -> tuple[int, ...]:
        """The shards whose changes are delayed by an outage, like `Subscription.unavailable_shards`."""
        changes = (self._in_batches or self._follower).subscription
        return () if changes is None else changes.unavailable_shards

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changed:
        if isinstance(self._start, Now) and self._follower.subscription is None and not self._is_closed:
            self._start = await self._narrow_to_shard(self._start)
            self._follower = Follower(self._client, self._prefix, self._start)
        while not self._ready and self._follower.has_pages:
            self._ready.extend(as_changes(await self._follower.next_page()))
        if self._ready:
            return self._ready.popleft()
        if self._is_closed and self._follower.subscription is None:
            raise StopAsyncIteration
        change = await self._follower.next_change()
        self._has_position = True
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
            items, follower = await load_items(self._client, self._prefix, PAGE_KEYS)
        else:
            follower = Follower(self._client, self._prefix, await self._narrow_to_shard(start))
        self._in_batches = follower
        async with follower.changes as changes:
            self._after_batch = changes.position
            if items is not None:
                yield as_changes([items[key] for key in sorted(items)])
            while True:
                try:
                    batch = await follower.next_step()
                except StopAsyncIteration:
                    return
                # A frame may end in the middle of an entry, but never in the middle of a command.
                placed = zip(batch.places, batch.events, strict=True)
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
        self._is_closed = True
        if self._in_batches is not None:
            await self._in_batches.close()
        await self._follower.close()

    async def _narrow_to_shard(self, start: Position | Now) -> Position | Now:
        """Resolve `NOW` in the only shard of a prefix with a `{tag}`, so that the other shards may be down."""
        if isinstance(start, Position) or not has_shard_tag(self._prefix):
            return start
        linearizable = self._client.at(Level.LINEARIZABLE)
        _, position = await linearizable.call_with_position(KeyValue.scan, self._prefix, limit=1)
        return position


class BlockingWatch:
    """A `Watch` for a `BlockingClient`. One thread iterates, and any thread may call `close`.

    Example:
        with BlockingWatch(client, "user/") as watch:
            for change in watch:
                print(change.key, change.text)
    """

    def __init__(
        self, client: BlockingClient, prefix: str = "", *, start: Position | Now | None = None
    ) -> None:
        """Create a watch, with the arguments of `Watch`. `NOW` means the moment of this call."""
        if isinstance(client, Client):  # type: ignore[unreachable]
            raise TypeError("BlockingWatch takes a BlockingClient: use Watch with a Client")
        if isinstance(start, Now):
            _, start = client.at(Level.LINEARIZABLE).call_with_position(KeyValue.scan, prefix, limit=1)
        self.position = start
        """The `start` from which a later watch can resume; None until the initial values have been returned."""

        async def with_positions(client: Client) -> AsyncIterator[tuple[Changed, Position | None]]:
            watch = Watch(client, prefix, start=start)
            try:
                async for change in watch:
                    yield change, watch.position
            finally:
                await watch.close()

        self._changes = client.follow(with_positions)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Changed:
        change, self.position = next(self._changes)
        return change

    def get(self, timeout: Duration | None = None) -> Changed:
        """Return the next change.

        Raises:
            TimeoutError: no key has changed in time. The watch goes on, and misses nothing.
            EOFError: the watch was closed.
        """
        change, self.position = self._changes.get(timeout)
        return change

    def close(self) -> None:
        """End the watch, and with it the loop of a thread that waits for a change."""
        self._changes.close()


async def load_prefix(
    client: Client, prefix: str
) -> tuple[dict[str, Item], Subscription[Changed | BulkDeleted]]:
    """Return the keys under a prefix as of one instant during this call, and a subscription from that instant on.

    The pages are read at different instants. Replaying the changes from the first page's position to the last page's
    brings them all to the same instant, or to one instant per shard. The caller must close the subscription.

    Raises:
        CallError, Compacted, SubscriptionRefused: as for calls and subscriptions.
    """
    items, follower = await load_items(client, prefix, PAGE_KEYS)
    return items, follower.changes


async def watch_since(client: Client, prefix: str, since: int | datetime | Change) -> AsyncIterator[Change]:
    """Yield every change after a version, a time or an earlier change, with its time and previous value.

    The store must keep past versions. In a sharded store, pass a prefix with a `{tag}` or a client of one shard.
    To resume, pass the last change rather than its version, because the keys of a large deletion share one version.
    With a `BlockingClient`, write `client.follow(lambda client: watch_since(client, prefix, version))`.

    Raises:
        NoHistory, NotKept: the changes are not kept, so list the keys again.
        CallError: the first read has failed, or a split has spread the prefix over shards. In an outage after the
            first read, the watch waits for the cluster.

    Example:
        listing = await client.call(KeyValue.list_as_of, "user/")
        async for change in watch_since(client, "user/", listing.version):
            print(change.key, change.previous, change.value)
    """
    start, after = (since.version, since.key) if isinstance(since, Change) else (since, None)
    async with aclosing(change_pages(client, prefix, start, after)) as pages:
        async for page in pages:
            for change in page.changes:
                yield change


async def change_pages(
    client: Client, prefix: str, start: int | datetime, after: str | None, room: PageRoom = unlimited_room
) -> AsyncGenerator[ChangePage]:
    """Yield the changes of `watch_since` in pages, and an empty page every few seconds while no key changes."""
    read = client.at(Level.LINEARIZABLE).call_with_position

    async def read_patiently(version: int, after: str | None) -> tuple[ChangePage, Position]:
        while True:
            try:
                return await read(KeyValue.changes_since, prefix, version, after=after)
            except CallFailed as error:
                if type(error) is not CallFailed:  # a rejection, and no outage
                    raise
                if await spans_shards():
                    raise
            await asyncio.sleep(_RETRY_SECONDS)

    async def spans_shards() -> bool:
        """Return whether a split has spread the prefix over shards, which have no common versions."""
        with suppress(CallFailed):
            return bool((await read(KeyValue.store_version, prefix))[1].shards)
        return False

    async with room() as charge:
        page, position = await read(KeyValue.changes_since, prefix, start, after=after)
        charge(page)
        yield page
    follower = None
    try:
        while True:
            version, after, has_more = page.version, page.after, page.has_more
            del page  # its room is returned
            if not has_more:
                # Events say when to read again. Changes under other prefixes may have left the history meanwhile.
                follower = follower or Follower(client, prefix, position)
                try:
                    while not (step := await follower.next_step()).position.shards:
                        if new := [each.version for each in step.events if each.version > version]:
                            version = new[0] - 1
                            break
                        del step
                        yield ChangePage((), version, None, False)
                    # After a split, only the versions of the prefix's own shard count.
                    is_outdated = bool(step.position.shards)
                    del step
                except StopAsyncIteration:
                    return
                except Compacted:
                    is_outdated = True
                if is_outdated:
                    await follower.close()
                    follower = None
            async with room() as charge:
                page, now = await read_patiently(version, after)
                charge(page)
                if not client.continues(position, now):
                    raise HistoryChanged(position, now)
                position = now
                yield page
    finally:
        if follower is not None:
            await follower.close()
