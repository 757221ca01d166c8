"""Watches the key-value store: gives the current values of keys, then every change, without gaps and duplicates.

`raftlog kv watch` prints them.
"""

from bisect import bisect_left
from collections import deque
from typing import Self

from raftlog import Client, Now, Position
from statemachines.kv import Changed, KeyValue, Page

PAGE_KEYS = 1_000
"""Keys in one page of the initial read."""


class Present:
    """The initial values, read page by page. Each page reflects the store at its own position in the event stream.

    The changes are subscribed to from the first page's position on. Changes that a later page includes already are
    skipped.
    """

    def __init__(self) -> None:
        self.start: Position | None = None
        """The position to subscribe from."""
        self.whole = False
        """Whether every page was read."""
        self.after: str | None = None
        """The argument `after` for the next page."""
        self._ends: list[str] = []
        self._positions: list[Position] = []

    def add(self, page: Page, position: Position) -> list[Changed]:
        """Add the next page, which reflects everything before `position`. Returns its items as changes."""
        self.start = self.start or position
        self._positions.append(position)
        self.after, self.whole = page.after, page.after is None
        if page.after is not None:
            self._ends.append(page.after)
        return [Changed(item.key, item.value, item.version) for item in page.items]

    def shows(self, key: str, at: Position) -> bool:
        """Whether the initial read includes the change of this key at this position."""
        return bool(self._positions) and at < self._positions[bisect_left(self._ends, key)]

    def passed(self, position: Position) -> bool:
        """Whether all changes from this position on are later than the initial read."""
        return not self._positions or position >= max(self._positions)


class Watch:
    """Changes of the keys that begin with a prefix, as they happen: `async for change in Watch(client, "user/"):`.

    The current values of the keys come first, as if they had just been written; with `start`, there are only the
    changes from there on, with `NOW` from the first wait on. A value of None means that the key was removed. Errors are
    those of `Subscription`. Without an event loop:
    `for change in blocking_client.follow(lambda client: Watch(client, "user/")):`.
    """

    def __init__(self, client: Client, prefix: str = "", *, start: Position | Now | None = None) -> None:
        self._client = client
        self._prefix = prefix
        self._initial = Present()
        self._ready: deque[Changed] = deque()
        self._has_position = not isinstance(start, Now)
        self._changes = None if start is None else client.subscribe(Changed, start=start, prefix=prefix)

    @property
    def position(self) -> Position | None:
        """The `start` with which a later watch goes on; None until the current values have been given, or from `NOW`
        the first change."""
        changes = self._changes if self._has_position else None
        return changes.position if changes is not None and self._initial.passed(changes.position) else None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changed:
        """The next change."""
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
        while True:
            change = await self._changes.__anext__()
            self._has_position = True
            if not self._initial.shows(change.key, self._changes.at):
                return change

    async def close(self) -> None:
        """End the subscription."""
        if self._changes is not None:
            await self._changes.close()
