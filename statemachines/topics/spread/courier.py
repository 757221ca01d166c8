"""`Courier`, which carries the home's instructions to the record groups."""

import asyncio
from collections import defaultdict
from collections.abc import Container, Mapping
from contextlib import suppress

from raftlog import CallError, OwnNode
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import HOME, Marker, Receipt
from statemachines.topics.machine import Topics
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import TopicPartition

_DELIVERY_SECONDS = 5.0
"""How long a request waits for a record group, which covers an election."""
_RETRY_SECONDS = 0.05
_SWEEP_SECONDS = 0.5


class Undelivered(TopicsError):
    """A command has taken effect in the home, and a record group has yet to follow. Do not treat this as a failure."""


class Courier:
    """Delivers instructions for this node's requests and, on the home's leader, all leftovers.

    Any node may deliver any instruction at any time, so nothing here needs to survive a restart or a failover.
    """

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._receipts = defaultdict[int, Receipt](Receipt)
        self._locks = defaultdict[int, asyncio.Lock](asyncio.Lock)
        """One delivery per record group is in flight, so that concurrent requests share the next delivery."""

    async def wait_for(
        self, subject: str, *, only: Container[int] | None = None, confirm: bool = False
    ) -> None:
        """Return once the record groups have applied the instructions about a subject (`Outbox.awaited`).

        `only` limits the record groups. With `confirm`, the home has also learned of the delivery, and so has released
        the name of a deleted topic.

        Raises:
            Undelivered: a group does not respond.
        """
        if not self._may_have_record_groups:
            return
        try:
            with self._node.unchecked():
                if awaited := await self._node.call(HOME, Topics.awaited_instructions, subject):
                    await self.deliver({log: awaited[log] for log in awaited if only is None or log in only})
                    if confirm:
                        receipts = {log: self._receipts[log] for log in awaited}
                        await self._node.call(HOME, Topics.confirm_instructions, receipts)
        except CallError as error:
            raise Undelivered(
                Code.REQUEST_TIMED_OUT, f"the change is decided, but unconfirmed: {error}"
            ) from None

    async def deliver(self, numbers: Mapping[int, int]) -> None:
        """Return once each record group has applied its instruction in `numbers`. Raises `Undelivered`."""
        if silent := await self._try_delivery(numbers):
            name = f"{self._node.machine_name}.{silent[0]}"
            reason = (
                f"the change is decided, and reaches {name} once that group responds: see `raftlog status`"
            )
            raise Undelivered(Code.REQUEST_TIMED_OUT, reason)

    async def wait_for_offsets(self, group: str, places: list[TopicPartition]) -> list[TopicPartition]:
        """Deliver the markers that a consumer group's offsets await, and return the offsets that still wait."""
        if not self._may_have_record_groups:
            return []
        with self._node.unchecked():
            awaited = await self._node.call(HOME, Topics.awaited_by_offsets, group, places)
            highest = dict(sorted(item for numbers in awaited for item in numbers.items()))
            silent = await self._try_delivery(highest)
        return [
            place
            for place, numbers in zip(places, awaited, strict=True)
            if any(self._receipts[log].applied < numbers.get(log, 0) for log in silent)
        ]

    async def undelivered_markers(self) -> list[tuple[str, Marker]]:
        """Return the markers that this node does not know to be applied, with their transactional ids."""
        applied = {log: receipt.applied for log, receipt in self._receipts.items()}
        with self._node.unchecked():
            return await self._node.call(HOME, Topics.unconfirmed_markers, applied)

    async def run(self) -> None:
        """Deliver what no request waits for, and trim the outboxes, whenever this node leads the home."""
        node, deliveries = self._node, dict[int, asyncio.Task[bool]]()
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(_SWEEP_SECONDS)
                if not node.attached_groups or node.leader(HOME) != node.id:
                    continue
                with suppress(CallError):
                    receipts = {}
                    for log, view in (await node.call(HOME, Topics.record_groups)).items():
                        if view.pending and self._receipts[log].applied > view.confirmed:
                            receipts[log] = self._receipts[log]
                        if view.pending and (log not in deliveries or deliveries[log].done()):
                            deliveries[log] = tasks.create_task(self._deliver_to(log, view.issued))
                    if receipts:
                        await node.call(HOME, Topics.confirm_instructions, receipts)

    @property
    def _may_have_record_groups(self) -> bool:
        # A placed home has none. Only the first state machine has the list of groups in its own log, so any other home
        # may be ahead of the list.
        return self._node.is_local and (self._node.machine_id != 0 or self._node.attached_groups > 0)

    async def _try_delivery(self, numbers: Mapping[int, int]) -> list[int]:
        """Deliver up to each record group's instruction in `numbers`, and return the groups that do not respond."""
        late = [log for log, number in numbers.items() if self._receipts[log].applied < number]
        outcomes = await asyncio.gather(*(self._deliver_to(log, numbers[log]) for log in late))
        return [log for log, is_delivered in zip(late, outcomes, strict=True) if not is_delivered]

    async def _deliver_to(self, log: int, number: int) -> bool:
        """Return whether a record group has applied an instruction in time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_DELIVERY_SECONDS), self._locks[log]:
                while (applied := self._receipts[log].applied) < number:
                    with suppress(CallError):
                        delivery = await self._node.call(HOME, Topics.next_instructions, log, applied)
                        if delivery is None:  # another node has delivered and confirmed them
                            break
                        self._receipts[log] = await self._node.call(log, RecordGroup.follow, delivery)
                    if self._receipts[log].applied == applied:
                        await asyncio.sleep(_RETRY_SECONDS)
                return True
        return False
