"""An operator reaches nodes through the addresses that the user gave, if the advertised addresses do not work."""

import asyncio

import pytest

from raftlog.admin import Operator, StatusReply, Unreachable
from raftlog.admin.members import Members
from raftlog.admin.reports.status import cluster_statuses
from raftlog.core.ids import META_GROUP
from raftlog.testing.admin_port import SimAdminPort
from tests.support.cluster import run_cluster, wait_for_leader


class PublishedPorts(SimAdminPort):
    """Reaches nodes only at the addresses in `forwards`. Other addresses refuse connections, or drop packets."""

    def __init__(self, world, *, drops=False):
        super().__init__(world.network, "operator")
        self.advertised = [f"{host.name}:2" for host in world.hosts]
        self.given = [f"published:{7001 + number}" for number in range(len(self.advertised))]
        self.forwards = dict(zip(self.given, self.advertised, strict=True))
        self.drops = drops

    async def send(self, address, method, request, timeout):
        if address not in self.forwards:
            await asyncio.sleep(timeout if self.drops else 0)
            raise Unreachable(address, "no route")
        return await super().send(self.forwards[address], method, request, timeout)


async def responders(operator, addresses):
    answers = (await operator.statuses(addresses)).values()
    return [answer.client_address if isinstance(answer, StatusReply) else None for answer in answers]


@pytest.mark.parametrize("drops", [False, True])
def test_member_lists_and_redirects_lead_to_the_given_addresses(drops):
    async def scenario(world):
        await wait_for_leader(world)
        operator = Operator(port=(port := PublishedPorts(world, drops=drops)))
        view = await Members(operator, port.given).view()
        await operator.transfer(next(at for at in port.given if at != view.address), META_GROUP)
        assert await responders(operator, port.advertised) == port.advertised
        assert list(await cluster_statuses(operator, port.given, port.advertised)) == port.given

    run_cluster(scenario)


def test_a_node_that_was_down_at_first_is_found_later():
    async def scenario(world):
        await wait_for_leader(world)
        operator = Operator(port=(port := PublishedPorts(world)))
        late = port.forwards.pop(port.given[-1])
        await operator.statuses(port.given)
        assert await responders(operator, port.advertised) == [*port.advertised[:-1], None]
        port.forwards[port.given[-1]] = late
        assert await responders(operator, port.advertised) == port.advertised

    run_cluster(scenario)


def test_a_load_balancer_is_the_second_choice_and_never_passes_for_another_node():
    async def scenario(world):
        await wait_for_leader(world)
        operator = Operator(port=(port := PublishedPorts(world)))
        first, second, *_ = port.advertised
        port.forwards = {"balancer:1": first, first: first}
        await operator.status("balancer:1")
        port.forwards["balancer:1"] = second
        assert await responders(operator, [first]) == [first]
        port.forwards = {"balancer:1": first}
        assert [await responders(operator, [first]) for _ in range(2)] == [[None], [first]]
        port.forwards["balancer:1"] = second
        assert [await responders(operator, [first]) for _ in range(2)] == [[None], [None]]

    run_cluster(scenario)
