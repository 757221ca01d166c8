"""The ages of topics follow log time: idle time counts, and a step of the clocks does not."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from jepsen_like.sim.node.topic_cleanup import simulated_cleanup
from raftlog import CallFailed
from raftlog.machine.result import Refusal
from raftlog.server import Address
from statemachines.topics import Topics
from statemachines.topics.kafka import FrontEnd
from statemachines.topics.messages import Part
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.locator import class_of
from statemachines.topics.transactions import Claim
from tests.integration.spreading.copier import running
from tests.raftlog.server.services.gateways import own_node_at
from tests.statemachines.topics.record_batches import keyed, read_records
from tests.support.cluster import cluster_test, follower_of, leader_of, run_cluster
from tests.support.placement import add_attached

pytestmark = pytest.mark.medium
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
DAY = 86_400 * 1_000_000


@asynccontextmanager
async def broker(world, host, log=0):
    node = own_node_at(world, host, 0).with_local_reads()
    node.advertised = Address(host.name, 9092)
    if log:
        await add_attached(world, "topics", RecordGroup, 1, replicas=1)
    with simulated_cleanup():
        async with running(FrontEnd(node).run()):
            await asyncio.sleep(2)
            yield node


async def fill(node, log, settings):
    """Create a topic with a value, its tombstone and another key. The producer's clock is in 1970."""
    await node.call(0, Topics.create, "t", 1, settings)
    await asyncio.sleep(2)
    for pair in (b"a", b"1"), (b"a", None), (b"b", b"2"):
        await node.call(log, class_of(log).append, "t", 0, keyed(pair, times=[1]))
        await asyncio.sleep(0.01)


async def offsets(node, log):
    reads = await node.call(log, class_of(log).read, [Part("t", 0, at, 1000) for at in range(3)], 10_000)
    return sorted({record[0] for read in reads for record in read_records(read.records)})


async def step_clock(world, node, log):
    """Spend 10 seconds, in which log time jumps by a day in a new term."""
    before = node.log_time(log)
    world.clock.skew_wall(DAY)
    await asyncio.sleep(10)
    assert node.log_time(log) > before + DAY


@pytest.mark.parametrize("log", [0, 1])
@pytest.mark.parametrize(
    "settings, before, after",
    [
        ({"retention.ms": "30000"}, [0, 1, 2], []),
        ({**COMPACTED, "min.compaction.lag.ms": "30000"}, [0, 1, 2], [1, 2]),
        ({**COMPACTED, "delete.retention.ms": "30000"}, [1, 2], [2]),
    ],
)
def test_records_age_while_idle_and_not_by_a_clock_step(log, settings, before, after):
    async def scenario(world):
        async with broker(world, leader_of(world), log) as node:
            await fill(node, log, settings)
            await asyncio.sleep(18)
            await step_clock(world, node, log)
            assert await offsets(node, log) == before
            await asyncio.sleep(10)
            assert await offsets(node, log) == after

    run_cluster(scenario, machine=Topics, nodes=1)


@cluster_test(machine=Topics, nodes=1)
async def test_an_idle_transaction_times_out_across_a_new_term(world):
    async with broker(world, leader_of(world)) as node:
        begun = await node.call(0, Topics.init_transactions, Claim("till", -1, -1), 30_000)
        await node.call(0, Topics.add_to_transaction, Claim("till", begun.producer, begun.epoch), [], "group")
        await asyncio.sleep(18)
        await step_clock(world, node, 0)
        assert await node.call(0, Topics.transactions, only_open=True)
        await asyncio.sleep(6)
        assert not await node.call(0, Topics.transactions, only_open=True)


@cluster_test(machine=Topics, nodes=1)
async def test_a_log_is_stamped_once_a_minute_and_only_if_something_ages(world):
    async with broker(world, leader_of(world)) as node:
        applied = node.applied(0)
        await asyncio.sleep(65)
        assert node.applied(0) == applied
        await node.call(0, Topics.commit, "group", "", -1, None, [])
        await asyncio.sleep(65)
        assert node.applied(0) == applied + 2


@pytest.mark.parametrize("level", [9, 10])
def test_a_follower_compacts_an_idle_log(level):
    async def scenario(world):
        async with broker(world, leader_of(world)) as leader, broker(world, follower_of(world)) as follower:
            await fill(leader, 0, {**COMPACTED, "min.compaction.lag.ms": "2000"})
            await asyncio.sleep(5)
            assert await offsets(follower, 0) == [1, 2]

    run_cluster(scenario, machine=Topics, level=level)


@pytest.mark.parametrize(
    "failing, check",
    [
        (Topics.waits, "topic_timeouts"),
        (Topics.needs_stamp, "topic_ages"),
        (Topics.has_expired, "topic_retention"),
        (Topics.compact, "topic_compaction"),
    ],
)
def test_a_failing_job_is_reported_and_blocks_no_other(failing, check):
    async def scenario(world):
        def failing_call(log, method, *args, **options):
            called.add(method)
            if method is failing:
                raise CallFailed(method.name, Refusal("the node is overloaded"))
            return call(log, method, *args, **options)

        async with broker(world, host := leader_of(world)) as node:
            called, call, node.call = set(), node.call, failing_call
            await asyncio.sleep(23)
            assert [each.name for each in host.node.measures().skipped_checks] == [check]
            assert called >= {
                Topics.waits,
                Topics.overdue,
                Topics.needs_stamp,
                Topics.has_expired,
                Topics.compact,
            }

    run_cluster(scenario, machine=Topics, nodes=1)
