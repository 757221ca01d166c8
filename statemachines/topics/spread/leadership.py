"""`RecordLeadership`: what a node does for the record groups that it leads, and whether it should lead."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from raftlog import CallError, OwnNode
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import HOME
from statemachines.topics.machine import Topics
from statemachines.topics.outboxes import Leader
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.courier import Courier
from statemachines.topics.transactions import TopicPartition

T = TypeVar("T")

_RETRY_SECONDS = 0.1
_REPLICAS_SECONDS = 2.0
"""How often a leader checks whether its group's replicas have moved."""
_HANDOVER_SECONDS = 1.0
"""How long a former leader waits for the results of its calls."""
_REPORT_SECONDS = 0.5
_QUERY_SECONDS = 2.0


class RecordLeadership:
    """Announces this node as a leader, wakes readers at markers, and ends the waits of a former leader."""

    def __init__(self, node: OwnNode, courier: Courier) -> None:
        self._node = node
        self._courier = courier
        self._announced: set[int] = set()
        """The record groups that this process has announced, and that therefore have completed any restore."""
        self._waits: dict[asyncio.Timeout, int] = {}

    def serves(self, log: int) -> bool:
        """Return whether this node leads a group, and may accept its records."""
        return self._node.leader(log) == self._node.id and (log == HOME or log in self._announced)

    async def while_leading(self, log: int, call: Awaitable[T]) -> T:
        """Await a call of a group that this node leads.

        Responses leave a connection in order, so a call that waited for a quorum would block other groups' partitions.

        Raises:
            TopicsError: this node no longer leads the record group. A command may have been applied.
        """
        if log == HOME:  # without a leader of the home, the front end closes all connections
            return await call
        timeout = asyncio.timeout(None if self._node.leader(log) == self._node.id else _HANDOVER_SECONDS)
        try:
            async with timeout:
                self._waits[timeout] = log
                return await call
        except TimeoutError:
            raise TopicsError(Code.REQUEST_TIMED_OUT, "this node no longer leads the partition") from None
        finally:
            del self._waits[timeout]

    async def run(self, on_marker: Callable[[TopicPartition], None]) -> None:
        """Follow this node's leaderships until cancelled. `on_marker` gets each partition whose transaction ends."""
        node, duties = self._node, dict[tuple[int, int], list[asyncio.Task[None]]]()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_reporting())
            while True:
                logs = range(1, node.attached_groups + 1)
                terms = {log: node.term(log) for log in logs if node.leader(log) == node.id}
                for ended in sorted(duties.keys() - terms.items()):
                    for task in duties.pop(ended):
                        task.cancel()
                for log, term in sorted(terms.items() - duties.keys()):
                    duties[log, term] = [
                        tasks.create_task(self._keep_announced(log, term)),
                        tasks.create_task(self._watch_markers(log, on_marker)),
                    ]
                for timeout, log in self._waits.items():
                    if log not in terms and timeout.when() is None:
                        timeout.reschedule(asyncio.get_running_loop().time() + _HANDOVER_SECONDS)
                await node.wait_for_any_leader_change()

    async def _keep_reporting(self) -> None:
        """Report which groups this node could serve, so that a leader that cannot serve hands over."""
        node = self._node
        try:
            while True:
                node.report_serving(HOME, can_serve=True)
                if node.attached_groups:
                    is_online = await self._is_online()
                    for log in range(1, node.attached_groups + 1):
                        node.report_serving(log, can_serve=is_online)
                await asyncio.sleep(_REPORT_SECONDS)
        finally:
            for log in range(node.attached_groups + 1):
                node.report_serving(log, can_serve=False)

    async def _is_online(self) -> bool:
        """Return whether this node and the home's leader hear each other. Only then are clients sent to this node."""
        node = self._node
        if node.is_local and node.leader(HOME) is not None:
            with suppress(CallError, TimeoutError):
                async with asyncio.timeout(_QUERY_SECONDS):
                    brokers = await node.call(HOME, Topics.brokers)
                return any(broker.node == node.id and not broker.away for broker in brokers)
        return False

    async def _keep_announced(self, log: int, term: int) -> None:
        announced = None
        while True:
            leader = Leader(term, self._node.id, self._node.voters(log))
            if leader != announced:
                with suppress(CallError, TopicsError):
                    await self._announce(log, leader)
                    announced = leader
            await asyncio.sleep(_REPLICAS_SECONDS if leader == announced else _RETRY_SECONDS)

    async def _announce(self, log: int, leader: Leader) -> None:
        """Apply the outstanding instructions, which may include a `Reset`, and only then invite clients."""
        node, ends = self._node, {}
        await node.catch_up(HOME)
        if log not in await node.call(HOME, Topics.record_groups):
            await node.catch_up(log)
            receipt = await node.call(log, RecordGroup.receipt)
            await node.call(HOME, Topics.announce_leader, log, Leader(), {}, receipt.applied)
        view = (await node.call(HOME, Topics.record_groups))[log]
        await self._courier.deliver({log: view.issued})
        if view.is_restoring:
            await node.catch_up(log)
            ends = await node.call(log, RecordGroup.ends)
        else:
            self._announced.add(log)
        await node.call(HOME, Topics.announce_leader, log, leader, ends)
        self._announced.add(log)

    async def _watch_markers(self, log: int, on_marker: Callable[[TopicPartition], None]) -> None:
        node, seen = self._node, 0
        while True:
            applied = node.applied(log)
            with suppress(CallError):
                seen, places = await node.call(log, RecordGroup.marked_since, seen)
                for place in places:
                    on_marker(place)
            if node.applied(log) == applied:
                await node.wait_for_change(log)
