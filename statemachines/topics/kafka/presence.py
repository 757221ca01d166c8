"""`Presence`: keeps the list of brokers in the log true, with the address of each node and whether it is away."""

import time
from contextlib import suppress

from raftlog import CallError
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.machine import Topics

_AWAY_SECONDS = 2.0
"""How long a member stays a broker after the leader has found it silent for an election timeout."""


class Presence:
    """Each node announces itself, also when it finds itself withdrawn. The leader withdraws those that are silent."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self._silent_since: dict[int, float] = {}
        self._present: set[int] = set()

    async def announce(self) -> bool:
        """Whether the cluster knows where clients reach this node."""
        address = self._node.advertised.host, self._node.advertised.port
        for known in await self._node.call(self._log, Topics.brokers):
            if known.node != self._node.id:
                continue
            if (known.host, known.port) != address:
                self._routing.moved_at = time.monotonic()
            elif not known.away:
                return True
        if self._node.leader(self._log) is not None:
            await self._node.call(self._log, Topics.announce, self._node.id, *address)
        return False

    async def withdraw_silent(self) -> None:
        """Stop naming dead brokers: clients that list groups ask each, and fail as long as one does not answer."""
        now, silent = time.monotonic(), self._node.silent_members(self._log)
        self._silent_since = {node: self._silent_since.get(node, now) for node in silent}
        brokers = await self._routing.announced()
        before, self._present = self._present, {broker.node for broker in brokers if not broker.away}
        self._routing.departures += len(before - self._present)
        for broker in brokers:
            if not broker.away and now - self._silent_since.get(broker.node, now) >= _AWAY_SECONDS:
                with suppress(CallError):  # such as during an upgrade, while some nodes lack the command
                    await self._node.call(self._log, Topics.withdraw, broker.node)
