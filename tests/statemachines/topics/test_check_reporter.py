"""The checks of topics that cannot run show in a node's status and metrics."""

import asyncio

import pytest

from raftlog import CallFailed, Context
from raftlog.machine.result import Refusal
from raftlog.server import Address
from statemachines.topics import Topics
from statemachines.topics.kafka.front_end import FrontEnd
from statemachines.topics.partitions import compression
from statemachines.topics.partitions.batch import Batch, with_records
from tests.integration.spreading.copier import running
from tests.raftlog.server.services.gateways import own_node_at
from tests.statemachines.topics.machines import new_topics
from tests.statemachines.topics.record_batches import batch
from tests.statemachines.topics.support import compact
from tests.support.cluster import cluster_test, leader_of

pytestmark = pytest.mark.medium
UNDECODABLE = with_records(Batch.read(batch(b"a", b"b", attributes=1)), b"no gzip", horizon=False)


@cluster_test(machine=Topics)
async def test_lasting_failures_are_reported_until_they_end(world):
    await asyncio.sleep(0.1)  # the command version rises after the feature level
    host = leader_of(world)
    node = own_node_at(world, host, 0).with_local_reads()
    node.advertised = Address("broker", 9092)
    front_end, call = FrontEnd(node), node.call

    def skipped():
        return {check.name for check in host.node.measures().skipped_checks}

    def failing_call(log, method, *args, **options):
        if method in (Topics.waits, Topics.links):
            raise CallFailed(method.name, Refusal("the node is overloaded"))
        return call(log, method, *args, **options)

    await call(0, Topics.create, "t", 1, {})
    await call(0, Topics.append, "t", 0, UNDECODABLE)
    await call(0, Topics.delete_records, "t", 0, 1)
    node.call = failing_call
    async with running(front_end.run()):
        await asyncio.sleep(5)
        assert not skipped()
        await asyncio.sleep(30)
        assert skipped() == {"topic_timeouts", "topic_cleanup", "connectors"}
        node.call = call
        await call(0, Topics.delete_records, "t", 0, 2)
        await asyncio.sleep(30)
        assert not skipped()

        topics = [{"name": "t", "partitions": [{"partition": 0, "records": batch(b"c", attributes=1)}]}]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(compression, "MAX_BYTES", 1)
            await front_end.handlers(pytest.fail)["Produce"]({"topics": topics})
        assert skipped() == {"topic_records"}


def test_compaction_reports_a_batch_that_it_cannot_decode():
    topics = new_topics(**{"cleanup.policy": "compact,delete", "segment.ms": "1"})
    topics.append(Context(log_time=1), "t", 0, UNDECODABLE)
    topics.append(Context(log_time=5000), "t", 0, batch(b"c"))
    compact(topics)
    assert "before offset 2 that cannot be decoded" in topics.cleanup_failure()
    topics.delete_records("t", 0, 2)
    assert not topics.cleanup_failure()
