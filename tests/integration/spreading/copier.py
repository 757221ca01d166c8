"""A transactional copier between spread topics on a simulated cluster, and the check of its restored state."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count

from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed, Reader
from statemachines.topics.messages import Commit, Part
from statemachines.topics.outboxes import transaction_subject
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.courier import Courier
from statemachines.topics.spread.leadership import RecordLeadership
from statemachines.topics.transactions import Claim
from tests.integration.groups.machines import add_machine
from tests.raftlog.recovery.backup.sim_nodes import restored
from tests.raftlog.server.services.gateways import own_node_at
from tests.statemachines.topics.record_batches import batch
from tests.support.cluster import wait_for_leader
from tests.support.placement import add_attached

TRANSACTIONAL = 0x10
OUTPUTS = {1: 0, 2: 1}
"""The partition of the topic `out` in each record group."""
INPUT = 3
"""The record group of the topic `in`, which gets no markers."""


class Copier:
    """Each transaction consumes one record of `in`, and writes one record to both partitions of `out`."""

    def __init__(self, node):
        self.node, self.call, self.courier = node, node.call, Courier(node)
        self.copied = 0

    async def run(self, times=None, pause=0.05):
        call, subject = self.call, transaction_subject("copier")
        begun = await call(0, Topics.init_transactions, Claim("copier", -1, -1), 60_000)
        claim = Claim("copier", begun.producer, begun.epoch)
        for sequence in count() if times is None else range(times):
            offset = await call(INPUT, RecordGroup.append, "in", 0, batch(b"x"))
            await call(0, Topics.add_to_transaction, claim, [("out", 0), ("out", 1)], "readers")
            await self.courier.wait_for(subject)
            data = batch(
                b"x", producer=claim.producer, epoch=claim.epoch, sequence=sequence, attributes=TRANSACTIONAL
            )
            for log, partition in OUTPUTS.items():
                await call(log, RecordGroup.append, "out", partition, data)
            number, *_ = await call(0, Topics.check_producer, claim, [])
            # The metadata counts the transactions, and is not lowered with the offset.
            commit = Commit("in", 0, Committed(offset + 1, 0, f"{self.copied + 1} {offset + 1}"))
            await call(0, Topics.commit_in_transaction, claim, number, Reader("readers"), [commit])
            # The marker is often delivered together with the next admission.
            await call(0, Topics.end_transaction, claim, number, commit=True)
            self.copied += 1
            await asyncio.sleep(pause)
        await self.courier.wait_for(subject)

    async def visible(self):
        """Return the number of committed records in each partition of `out`."""
        counts = []
        for log, partition in OUTPUTS.items():
            await self.node.catch_up(log)
            (read,) = await self.call(
                log, RecordGroup.read_committed, [Part("out", partition, 0, 1 << 20)], 1 << 20
            )
            assert (read.code, read.stable) == (0, read.end)
            counts.append(sum(is_visible for *_, is_visible in committed_batches(read)))
        return counts


@asynccontextmanager
async def running(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
        yield
        for task in tasks:
            task.cancel()


@asynccontextmanager
async def front_ends(world, home):
    """Run the duties of all nodes, and yield a copier once the record groups have announced their leaders."""
    copiers = [Copier(own_node_at(world, host, home)) for host in world.founders]
    leaderships = (RecordLeadership(each.node, each.courier).run(lambda place: None) for each in copiers)
    async with running(*leaderships, *(each.courier.run() for each in copiers)):
        await asyncio.sleep(5)
        views = await copiers[0].call(0, Topics.record_groups)
        assert [view.leader.node in {host.id for host in world.founders} for view in views.values()] == [
            True
        ] * 3
        yield copiers[0]


@asynccontextmanager
async def spread_topics(world):
    """Yield a copier. The home is the cluster's first state machine if that is `Topics`, and otherwise group 1."""
    home = 0 if world.machine is Topics else await add_machine(world, "topics", Topics)
    await add_attached(world, "topics", RecordGroup, 3, replicas=2)
    async with front_ends(world, home) as copier:
        for topic, partitions in (("out", 2), ("in", 1)):
            await copier.call(0, Topics.create, topic, partitions, {})
            await copier.courier.wait_for(topic)
        yield copier


async def start_restored(file, first_machine):
    world = await restored(file, 1, machine=first_machine)
    await world.start()
    await wait_for_leader(world, among=world.founders)
    return world


async def copied_in(file, first_machine, *, is_cut=True):
    """Restore a backup, check that its transactions are whole and that it serves, and return their number."""
    world = await start_restored(file, first_machine)
    async with front_ends(world, int(first_machine is not Topics)) as copier:
        (commit,) = await copier.call(0, Topics.committed, "readers")
        (read,) = await copier.call(INPUT, RecordGroup.read, [Part("in", 0, 0, 0)], 0)
        copied, offset = map(int, commit.committed.metadata.split())
        visible = await copier.visible()
        assert commit.committed.offset <= read.end
        if is_cut:
            assert (visible, commit.committed.offset) == ([copied, copied], offset)
        await copier.run(1)
        assert await copier.visible() == [each + 1 for each in visible]
    await world.stop()
    return copied
