"""`Server.client`: the client of a program that embeds a node."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from raftlog import CallFailed, Machine, query
from raftlog.admin.bootstrap import InitialCluster
from raftlog.client.cluster_file import reserve_addresses
from raftlog.core.ids import META_GROUP
from raftlog.extend import AnswerLater
from raftlog.server import Address, Server
from statemachines.counter import Counter
from tests.support.servers import options

pytestmark = pytest.mark.real


@pytest.mark.medium
async def test_it_needs_no_connection_to_its_own_node_and_follows_the_leader(tmp_path):
    addresses = tuple(reserve_addresses(2))
    async with AsyncExitStack() as stack:
        more = {"initial": InitialCluster(addresses, 2)}
        own, other = [
            await stack.enter_async_context(
                Server(options(tmp_path / f"n{n}", listen=Address.parse(each), **more))
            )
            for n, each in enumerate(addresses)
        ]
        client = await stack.enter_async_context(own.client(deadline=60))  # its node is still waiting
        total = await client.call(Counter.add, 1)
        for old, new in ((own, other), (other, own)):
            calls = asyncio.gather(*(client.call(Counter.add, 1) for _ in range(20)))
            await old.node.transfer(META_GROUP, new.node_id)
            assert sorted(await calls) == list(range(total + 1, total + 21))
            total += 20

        async def call_and_fail():
            before = own._context.connections.count
            async with own.client(follow=False, deadline=60) as local:
                assert await local.call(Counter.add, 0) == total
                assert own._context.connections.count <= before
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):  # as it is, in no group
            await call_and_fail()


class Waits(Machine):
    @query
    def for_ever(self) -> None:
        raise AnswerLater(lambda ready: None, 1.0, lambda: None)


@pytest.mark.medium
async def test_it_is_left_though_its_node_never_answers_a_call(tmp_path):
    own = Server(options(tmp_path, Waits, single_node=True))
    async with own, asyncio.timeout(60), own.client(deadline=0.3) as client:
        with pytest.raises(CallFailed):
            await client.call(Waits.for_ever)
