"""Watchers wake the workers that a write concerns.

A watcher runs one query each time its state machine has applied entries, however many links there are.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from raftlog import CallError, MachineError
from statemachines.sql import Sql
from statemachines.sql.linked import SourceActivity
from statemachines.topics.links.worker import UNSTORED_POSITIONS, End
from statemachines.topics.machine import Topics

_RETRY_SECONDS = 0.25


class Watcher(ABC):
    """Watches one state machine while any worker is subscribed."""

    def __init__(self, end: End, tasks: asyncio.TaskGroup) -> None:
        self._end = end
        self._tasks = tasks
        self._wake_ups: dict[str, asyncio.Event] = {}
        """By link id."""
        self._task: asyncio.Task[None] | None = None

    @contextmanager
    def subscribed(self, id: str, wake_up: asyncio.Event) -> Iterator[None]:
        """Set `wake_up` whenever the link with this id may have work. Spurious wake-ups are possible."""
        self._wake_ups[id] = wake_up
        if self._task is None:
            self._task = self._tasks.create_task(self._watch(), name="link watcher")
        try:
            yield
        finally:
            if self._wake_ups.get(id) is wake_up:  # a new worker may subscribe before a cancelled worker ends
                del self._wake_ups[id]
            if not self._wake_ups and self._task is not None:
                self._task.cancel()
                self._task = None

    @abstractmethod
    async def _changed_links(self) -> Iterable[str] | None:
        """Return the ids of the links whose source has changed since the last call, or None to wake all links."""

    async def _watch(self) -> None:
        while True:
            applied = self._end.applied
            try:
                self._wake(await self._changed_links())
            except (CallError, MachineError, TimeoutError):
                self._wake(None)  # each worker runs into the error too, and reports it
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                await self._end.wait_for_change(applied)

    def _wake(self, ids: Iterable[str] | None) -> None:
        for id in self._wake_ups if ids is None else ids:
            if (wake_up := self._wake_ups.get(id)) is not None:
                wake_up.set()


class TableWatcher(Watcher):
    """Watches a database for the links that follow its tables."""

    _seen = SourceActivity()

    async def _changed_links(self) -> Iterable[str] | None:
        before, self._seen = self._seen, await self._end.call(Sql.source_activity, self._seen)
        # The link of a quiet table must advance now and then, or the database could not remove what it has recorded.
        is_advance_due = before.last // UNSTORED_POSITIONS != self._seen.last // UNSTORED_POSITIONS
        return None if is_advance_due else self._seen.changed


class TopicWatcher(Watcher):
    """Watches the topics for the links that fill tables."""

    def __init__(self, end: End, tasks: asyncio.TaskGroup) -> None:
        super().__init__(end, tasks)
        self._seen: dict[str, int] = {}

    async def _changed_links(self) -> Iterable[str]:
        before, self._seen = self._seen, await self._end.call(Topics.link_inputs)
        return [id for id, total in self._seen.items() if before.get(id) != total]
