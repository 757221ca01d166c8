"""Requests for a partition that does not exist."""

import pytest

from raftlog import MachineFault
from raftlog.extend import decode_result
from statemachines.topics import Topics
from statemachines.topics.errors import Code, TopicsError
from tests.statemachines.topics.record_batches import batch
from tests.support.logs import Replica


def append(level, topic, partition):
    replica = Replica(Topics, level=level)
    decode_result(Topics.create, replica.call(Topics.create, "t", 2, {}))
    return decode_result(Topics.append, replica.call(Topics.append, topic, partition, batch(b"v")))


@pytest.mark.parametrize("topic, partition", [("t", -1), ("t", 2), ("other", -1), ("other", 0)])
def test_a_missing_partition_is_a_declared_error(topic, partition):
    with pytest.raises(TopicsError) as error:
        append(10, topic, partition)
    assert error.value.code == Code.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("topic", ["t", "other"])
def test_a_negative_partition_replays_as_a_fault_at_level_9(topic):
    with pytest.raises(MachineFault):
        append(9, topic, -1)
