"""`Follower`: scans a prefix in pages, and then follows its changes. Watches, live copies and exports build on it."""

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple, Self, TypeAlias

from raftlog import Client, HistoryChanged, Level, Now, Position, Subscription, shard_of_key
from statemachines.kv import BulkDeleted, Changed, Entry, Item, KeyValue, Listing, Page

KeyEvent: TypeAlias = Changed | BulkDeleted
_IDLE_SECONDS = 5
"""More than the time after which an idle stream reports its position."""


class ScanAgain(Exception):
    """The pages cannot be brought to one instant.

    The store was restored, a lease or shard has deleted keys that its event does not name, or no changes arrive.
    """

    def __init__(self, cause: Literal["restore", "deletion", "outage"]) -> None:
        super().__init__(cause)
        self.cause = cause


class Step(NamedTuple):
    """The changes of whole commands, the position of each change, and the position after all of them."""

    events: tuple[KeyEvent, ...]
    places: tuple[Position, ...]
    position: Position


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
        self._latest: list[Position] = []
        """The positions that no later page has reached. Only stale reads leave more than one."""

    def add(self, page: Page, position: Position) -> list[Changed]:
        """Record the next page like `record`, and return its items as changes."""
        self.record(page, position)
        return list(as_changes(page.items))

    def record(self, page: Page | Listing, position: Position) -> None:
        """Record the next page, which reflects all events before `position`."""
        self.start = self.start or position
        self._positions.append(position)
        self._latest = [*(each for each in self._latest if not position.has_reached(each)), position]
        self.after, self.whole = page.after, page.after is None
        if page.after is not None:
            self._ends.append(page.after)

    def shows(self, key: str, at: Position) -> bool:
        """Return whether the initial scan already includes the change to `key` at position `at`."""
        if not self._positions:
            return False
        # The page of a key that is not scanned yet will be at least as new as the last page.
        read_at = self._positions[min(bisect_left(self._ends, key), len(self._positions) - 1)]
        if read_at.shards:
            read_at = read_at.shards[shard_of_key(key, len(read_at.shards))]
        return at < read_at if at.history == read_at.history else not at.has_reached(read_at)

    def passed(self, position: Position) -> bool:
        """Return whether all changes from `position` on are newer than the initial scan."""
        return all(map(position.has_reached, self._latest))


class Follower:
    """The pages of a prefix, and then the changes that the pages lack. A call that fails can be repeated.

    Invariant: once `is_caught_up`, the pages and changes so far give the keys at `changes.position`. A `BulkDeleted`
    concerns only the keys with a lower version, because a later page may have newer ones.
    """

    def __init__(
        self,
        client: Client,
        prefix: str,
        start: Position | Now | None = None,
        *,
        page_keys: int = 1000,
        with_ttls: bool = False,
    ) -> None:
        """With `start`, there are no pages. With `with_ttls`, the pages consist of `Entry` objects."""
        self._client, self._prefix, self._start = client, prefix, start
        self._page_keys, self._with_ttls = page_keys, with_ttls
        self._read = client.call_with_position
        self._scan = InitialScan()
        self.subscription: Subscription[KeyEvent] | None = None
        """The subscription, once `changes` has created it."""
        self._ahead = deque[tuple[KeyEvent, Position]]()
        """The changes that `read_until` has received beyond its end."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self.subscription is not None:
            await self.subscription.close()

    @property
    def has_pages(self) -> bool:
        return self._start is None and not self._scan.whole

    @property
    def changes(self) -> Subscription[KeyEvent]:
        """The subscription from the start or the first page on."""
        return self._subscribe(Changed, BulkDeleted)

    def _subscribe(self, *kinds: type[KeyEvent]) -> Subscription[KeyEvent]:
        if self.subscription is None:
            start = self._start or self._scan.start
            assert start is not None, "the first page precedes the changes"
            self.subscription = self._client.subscribe(*kinds, start=start, prefix=self._prefix)
        return self.subscription

    @property
    def is_caught_up(self) -> bool:
        return not self.has_pages and self._scan.passed(self.changes.position)

    async def next_page(self) -> Sequence[Item | Entry]:
        """Read a page. Raises HistoryChanged if the store was restored or replaced since the first page."""
        read, after = self._read, self._scan.after
        page: Page | Listing
        if self._with_ttls:
            page, position = await read(KeyValue.list_keys, self._prefix, after=after, limit=self._page_keys)
        else:
            page, position = await read(KeyValue.scan, self._prefix, after=after, limit=self._page_keys)
        if (first := self._scan.start) is not None and not self._client.continues(first, position):
            raise HistoryChanged(first, Position(1).in_history(position.history))
        self._scan.record(page, position)
        return page.items if isinstance(page, Page) else page.entries

    async def next_step(self) -> Step:
        """Wait for changes, or for progress without any. Raises like `Subscription.batch`."""
        batch = await self.changes.batch()
        return self._unseen(Step(batch.events, batch.places, batch.position))

    async def next_change(self) -> Changed:
        """Wait for one change. A large deletion arrives key by key, as the nodes free its memory."""
        while True:
            event = await anext(self._subscribe(Changed))  # nodes before 0.3 know no other event
            if isinstance(event, Changed) and not self._scan.shows(event.key, self.changes.at):
                return event

    async def read_instant(
        self, on_page: Callable[[Sequence[Item | Entry]], object], on_change: Callable[[KeyEvent], object]
    ) -> None:
        """Pass on all pages and changes until the follower is caught up. A key's page precedes its changes.

        Raises:
            ScanAgain: a new follower may succeed.
            CallError, Compacted, SubscriptionRefused: as for calls and subscriptions.
        """

        def apply(step: Step) -> None:
            for event in step.events:
                on_change(_replayable(event))

        self._read = self._client.at(Level.LINEARIZABLE).call_with_position
        try:
            on_page(await self.next_page())
            if self.has_pages:
                await self._scan_while_receiving(on_page, apply)
            await self._receive_until(lambda: self.is_caught_up, apply)
        except HistoryChanged:
            raise ScanAgain("restore") from None

    async def read_until(self, end: Position, on_change: Callable[[KeyEvent], object]) -> None:
        """Pass on exactly the further changes before `end`, a position in a single stream. Raises like `read_instant`.

        This follows `read_instant`. Later changes are held back for the next call of this method.
        """
        try:
            await self._receive_until(
                lambda: self.changes.position.has_reached(end),
                lambda step: self._ahead.extend(zip(step.events, step.places, strict=True)),
            )
        except HistoryChanged:
            raise ScanAgain("restore") from None
        while self._ahead and self._ahead[0][1] < end:
            on_change(_replayable(self._ahead.popleft()[0]))

    async def _scan_while_receiving(
        self, on_page: Callable[[Sequence[Item | Entry]], object], apply: Callable[[Step], None]
    ) -> None:
        """Read the remaining pages. The nodes may not retain the changes until the scan ends."""
        received = deque[Step]()

        async def receive() -> None:
            while True:
                batch = await self.changes.batch()
                received.append(Step(batch.events, batch.places, batch.position))

        receiver = asyncio.create_task(receive(), name="changes during a scan")
        try:
            while self.has_pages:
                # These changes were committed before the next page is read, so no later page lacks them.
                settled = len(received)
                on_page(await self.next_page())
                for _ in range(settled):
                    apply(self._unseen(received.popleft()))
                if receiver.done():
                    receiver.result()
        finally:
            receiver.cancel()
            await asyncio.gather(receiver, return_exceptions=True)
        for step in received:
            apply(self._unseen(step))

    async def _receive_until(self, is_done: Callable[[], bool], apply: Callable[[Step], None]) -> None:
        while not is_done():
            # A scan reports an outage, whereas a subscription has no deadline.
            if self.changes.unavailable_shards:
                raise ScanAgain("outage")
            try:
                async with asyncio.timeout(self._client.deadline + _IDLE_SECONDS):
                    apply(await self.next_step())
            except TimeoutError:
                raise ScanAgain("outage") from None

    def _unseen(self, step: Step) -> Step:
        pairs = [
            (event, at)
            for event, at in zip(store_wide(step.events, step.position), step.places, strict=True)
            if isinstance(event, BulkDeleted) or not self._scan.shows(event.key, at)
        ]
        return Step(tuple(event for event, _ in pairs), tuple(at for _, at in pairs), step.position)


def _replayable(event: KeyEvent) -> KeyEvent:
    """Return an event, or raise `ScanAgain` if the event does not say which keys it has removed."""
    if isinstance(event, BulkDeleted) and not event.whole:
        raise ScanAgain("deletion")
    return event


async def load_items(client: Client, prefix: str, page_keys: int) -> tuple[dict[str, Item], Follower]:
    """Return the keys under a prefix at one instant, and a follower from that instant on, which the caller closes."""
    items: dict[str, Item] = {}

    def add_page(page: Sequence[Item | Entry]) -> None:
        items.update((item.key, item) for item in page if isinstance(item, Item))

    def apply(event: KeyEvent) -> None:
        if isinstance(event, BulkDeleted):
            for item in [item for item in items.values() if is_deleted_by(event, item)]:
                del items[item.key]
        elif event.value is None:
            items.pop(event.key, None)
        else:
            items[event.key] = Item(event.key, event.value, event.version)

    while True:
        follower = Follower(client, prefix, page_keys=page_keys)
        try:
            await follower.read_instant(add_page, apply)
        except BaseException as error:
            await follower.close()
            if not isinstance(error, ScanAgain):
                raise
            items.clear()
        else:
            return items, follower


def is_deleted_by(deletion: BulkDeleted, item: Item | Entry) -> bool:
    return item.version < deletion.version and item.key.startswith(deletion.prefix)


def as_changes(page: Sequence[Item | Entry]) -> tuple[Changed, ...]:
    """Return current values as if they had just been written."""
    return tuple(Changed(item.key, item.value, item.version) for item in page)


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
