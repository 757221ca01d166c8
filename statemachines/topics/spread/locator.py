"""`Locator`, which finds the group that stores a partition."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from raftlog import CallError, OwnNode
from statemachines.topics.instructions import HOME, Log
from statemachines.topics.machine import Topics
from statemachines.topics.messages import TopicView
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import TopicPartition

_CACHE_SECONDS = 1.0
_CATCH_UP_SECONDS = 0.5


class Locator:
    """Caches the catalog for requests about partitions.

    An outdated location is safe: a topic's name is in use only once at a time, so a wrong group rejects the request.
    """

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._views: dict[str, TopicView] = {}
        self._known_until = 0.0

    async def locate(self, places: Iterable[TopicPartition]) -> dict[TopicPartition, Log]:
        """Return the record group of each spread partition. The home is responsible for all others, even if unknown."""
        node = self._node
        if not node.attached_groups:
            return {}
        if (now := asyncio.get_running_loop().time()) > self._known_until:
            self._views, self._known_until = {}, now + _CACHE_SECONDS
        views, places = self._views, list(places)
        with suppress(CallError, TimeoutError), node.unchecked():
            await self._look_up(views, places)
            # The client may have its metadata from a node that has applied more of the home.
            if any(_log_in(views, place) is None for place in places):
                async with asyncio.timeout(_CATCH_UP_SECONDS):
                    await node.catch_up(HOME)
                await self._look_up(views, places)
        return {place: log for place in places if (log := _log_in(views, place))}

    def forget(self, topic: str) -> None:
        """Drop a topic's locations, because they led to a rejection."""
        self._views.pop(topic, None)

    async def _look_up(self, views: dict[str, TopicView], places: list[TopicPartition]) -> None:
        if names := sorted({place[0] for place in places if _log_in(views, place) is None}):
            views.update((view.name, view) for view in await self._node.call(HOME, Topics.topics, names))


def class_of(log: int) -> type[Topics] | type[RecordGroup]:
    """Return the state machine class of a group. Both classes have the same methods for records."""
    return RecordGroup if log else Topics


def _log_in(views: dict[str, TopicView], place: TopicPartition) -> Log | None:
    topic, partition = place
    if (view := views.get(topic)) is None or not 0 <= partition < view.partitions:
        return None
    return Log(view.logs[partition]) if view.logs else HOME
