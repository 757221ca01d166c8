"""Finds the log of a partition or consumer group, its leader, and where clients reach the nodes.

The handlers of all Kafka's requests ask it.
"""

import asyncio
import time
from typing import NewType

from raftlog import CallFailed, OwnNode
from statemachines.topics.machine import Topics
from statemachines.topics.roles import topic_part
from statemachines.topics.views import Broker

Log = NewType("Log", int)
"""One of the cluster's replicated logs, each with its own leader."""
_ONLY = Log(0)
_LEADER_SECONDS, _FIRST_LEADER_SECONDS = 2.0, 20.0
"""How long a client waits for a leader, and for the first since this node started: all may have started just now."""
_POLL_SECONDS = 0.05


class NoLeader(ConnectionError):
    """This node knows no leader, so it ends the connection: a client that gets answers goes on asking the same node."""


class Routing:
    """Which log has what, and which node leads it."""

    logs = (_ONLY,)
    """Every log."""
    topic_list = _ONLY
    """The log with the list of topics and brokers."""

    def __init__(self, node: OwnNode) -> None:
        self.node = node
        self._caught_up: dict[Log, int] = {}
        """The term of this node's leadership from whose beginning its state is known to have everything earlier."""
        self._had_leader = False
        """Since this node started."""

    def log_of_partition(self, topic: str, partition: int) -> Log:
        """The log that has the partition."""
        return _ONLY

    def log_of_group(self, group: str) -> Log:
        """The log that has the consumer group."""
        return _ONLY

    def may_read(self, topic: str) -> bool:
        """Whether the client of the present connection may see the topic and its records."""
        return self.node.may_read(topic_part(topic))

    async def leads(self, log: Log) -> bool:
        """Whether this node leads the log, and its state reflects everything from before that."""
        if self._leader_id(log) != self.node.id:
            return False
        term = self.node.term(log)
        if self._caught_up.get(log) != term:
            try:
                await self.node.catch_up(log)
            except CallFailed:
                return False
            self._caught_up[log] = term
        return True

    async def brokers(self) -> list[Broker]:
        """The members of the cluster that clients can reach."""
        members = self.node.members(self.topic_list)
        known = await self.node.call(self.topic_list, Topics.brokers)
        return [broker for broker in known if broker.node in members]

    async def brokers_to_ask_instead(self) -> list[Broker]:
        """The other brokers if this node knows no leader: it may be cut off, and clients had better ask them."""
        if self._leader_id(self.topic_list) is not None:
            return []
        return [broker for broker in await self.brokers() if broker.node != self.node.id]

    async def leader(self, log: Log) -> Broker:
        """Where clients reach the log's leader; waits for a while if there is none.

        Raises:
            NoLeader: there is still none.
        """
        ends = time.monotonic() + _FIRST_LEADER_SECONDS
        while True:
            leader = self._leader_id(log)
            found = next((broker for broker in await self.brokers() if broker.node == leader), None)
            if found is not None:
                return found
            if time.monotonic() > ends:
                raise NoLeader
            if self._had_leader:
                ends = min(ends, time.monotonic() + _LEADER_SECONDS)
            await asyncio.sleep(_POLL_SECONDS)

    def _leader_id(self, log: Log) -> int | None:
        leader = self.node.leader(log)
        self._had_leader = self._had_leader or leader is not None
        return leader
