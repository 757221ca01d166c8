"""A client finds placed groups although it cannot follow redirects, because it reaches only published ports."""

import asyncio
from random import Random

import pytest

from raftlog.client import Client
from raftlog.testing.client_link import SimDialer
from raftlog.transport.client.link import LinkBroken, Purpose
from tests.support.cluster import run_cluster, wait_for_leader
from tests.support.placement import add_placed, hosts_of, wait_until_balanced
from tests.support.tally import Tally


class PublishedPorts(SimDialer):
    """Reaches a node only as `published-NAME`. Other addresses refuse connections, or drop packets."""

    def __init__(self, world, *, drops):
        super().__init__(world.network, "outside")
        self.drops = drops

    async def dial(self, address, purpose=Purpose.CALLS):
        if not address.startswith("published-"):
            await asyncio.sleep(60 if self.drops else 0)
            raise LinkBroken("no route")
        return await super().dial(address.removeprefix("published-"), purpose)


@pytest.mark.parametrize("drops", [False, True])
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_group_is_found_behind_the_last_addresses(replicas, drops):
    async def scenario(world):
        await wait_for_leader(world)
        [group] = await add_placed(world, "t", Tally, replicas=replicas)
        await wait_until_balanced(world)
        hosts = sorted(world.hosts, key=lambda host: host in hosts_of(world, group))
        addresses, dialer = [f"published-{host.name}:2" for host in hosts], PublishedPorts(world, drops=drops)
        async with Client(addresses, dialer=dialer, random=Random(1), machine="t", deadline=10) as client:
            for total in range(1, 5):
                assert await client.call(Tally.add, "a", 1) == total

    run_cluster(scenario, nodes=5)
