"""Finds records without a key before they enter a compacted topic, where nothing could ever replace them."""

import time
from collections.abc import Iterable
from contextlib import suppress

from raftlog import CallError
from statemachines.topics.batch import HEADER_BYTES, Batch
from statemachines.topics.codecs import NoCodec, Unreadable, decompress
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.machine import Topics
from statemachines.topics.records import all_have_keys

_KNOWN_SECONDS = 1.0


class KeyCheck:
    """Only the leader looks into the batches. What gets past it, as just after a change of settings, is kept."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._is_compacted: dict[str, bool] = {}
        self._known_until = 0.0

    async def look_up(self, topics: Iterable[str]) -> None:
        """Find out which of these topics are compacted, unless that was done a moment ago."""
        if (now := time.monotonic()) > self._known_until:
            self._is_compacted, self._known_until = {}, now + _KNOWN_SECONDS
        if names := [name for name in topics if name not in self._is_compacted]:
            with suppress(CallError), self._routing.node.unchecked():
                for view in await self._routing.node.call(self._routing.topic_list, Topics.topics, names):
                    self._is_compacted[view.name] = "compact" in view.settings.get("cleanup.policy", "")

    def misses_key(self, topic: str, data: bytes) -> bool:
        """Whether the topic was found to be compacted, and the batch has a record without a key."""
        if not self._is_compacted.get(topic) or len(data) < HEADER_BYTES:
            return False
        try:
            return not all_have_keys(decompress(Batch.read(data).codec, data[HEADER_BYTES:]))
        except (Unreadable, NoCodec):
            return False
