"""`Admission`: a partition's leader asks the home about the producers of transactional batches."""

from collections.abc import Mapping

from raftlog import CallError, CallForbidden, OwnNode
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import HOME
from statemachines.topics.machine import Topics
from statemachines.topics.outboxes import transaction_subject
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.courier import Courier
from statemachines.topics.transactions import Claim, TopicPartition

_PRODUCE_CODES: Mapping[int, Code] = {
    Code.PRODUCER_FENCED: Code.INVALID_PRODUCER_EPOCH,
    Code.COORDINATOR_LOAD_IN_PROGRESS: Code.NOT_ENOUGH_REPLICAS,
}
"""The coordinator's errors that clients do not expect in a response to Produce, with their replacements."""


class Admission:
    """Gives batches for spread partitions the treatment that they get in the home.

    Safety does not depend on this class, because `RecordGroup.append` checks the admission again.
    """

    def __init__(self, node: OwnNode, courier: Courier) -> None:
        self._node = node
        self._courier = courier

    async def add_written(self, claim: Claim, logs: Mapping[TopicPartition, int]) -> TopicsError | None:
        """Add partitions to a transaction at their first batch. Return the error for the batches if that fails."""
        node = self._node
        try:
            with node.unchecked():
                missing = [
                    place
                    for place, log in logs.items()
                    if not await node.call(log, RecordGroup.is_admitted, claim.producer, claim.epoch, *place)
                ]
            if missing:
                await node.call(HOME, Topics.add_written_partitions, claim, missing)
                await self._courier.wait_for(transaction_subject(claim.id), only=set(logs.values()))
        except CallForbidden as error:
            return TopicsError(Code.TOPIC_AUTHORIZATION_FAILED, error.refusal.reason)
        except CallError as error:
            return TopicsError(Code.NOT_ENOUGH_REPLICAS, str(error))
        except TopicsError as error:
            return _for_produce(error)
        return None

    async def raise_if_fenced(self, claim: Claim) -> None:
        """Explain a rejected batch: a record group does not know whether the producer was fenced or has timed out."""
        try:
            with self._node.unchecked():
                await self._node.catch_up(HOME)
                await self._node.call(HOME, Topics.check_producer, claim, [])
        except TopicsError as error:
            raise _for_produce(error) from None


def _for_produce(error: TopicsError) -> TopicsError:
    return TopicsError(_PRODUCE_CODES.get(error.code, error.code), error.reason)
