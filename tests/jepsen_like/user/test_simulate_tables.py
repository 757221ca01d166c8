"""`simulate` and its fixture with classes that rely on rollbacks, and with tables."""

from contextlib import suppress

import pytest

from jepsen_like import SimulationFailed, simulate
from jepsen_like.check import SequentialModel
from raftlog import MachineFault, Table
from tests.raftlog.checks import table_twins as twins
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401

pytestmark = pytest.mark.medium


class Stock(SequentialModel):
    initial = 3

    def apply(self, state, f, argument):
        return max(0, state - 1), state > 0


async def sell(client, random):
    await client.call(twins.Shop.count, "new")
    with client.operation("sell", None) as operation:
        try:
            await client.call(twins.Shop.sell, "item-7")
            operation.answer(True)
        except twins.SoldOut:
            operation.answer(False)


@pytest.mark.parametrize("shop", [twins.Shop, twins.TabledShop])
def test_a_class_that_relies_on_rollback_passes(shop):
    simulate(
        shop,
        sell,
        seeds=1,
        span="3s",
        rate=3,
        model=Stock,
        record=[],
        invariant=twins.is_balanced,
        another_process=False,
    )


@pytest.mark.parametrize(
    "method, words",
    [("negative", r"items\['item-7'\].count = -1, was 0"), ("wrong_value", "the key is 'item-7'")],
)
def test_a_mistake_is_found_although_faults_are_allowed(method, words):
    async def workload(client, random):
        with suppress(MachineFault):
            await client.call(getattr(twins.Tabled, method), "item-7")

    with pytest.raises(SimulationFailed, match=words):
        simulate(
            twins.Tabled,
            workload,
            seeds=1,
            span="1s",
            faults=(),
            invariant=twins.none_negative,
            machine_faults=True,
            another_process=False,
        )


class Migrated(twins.TabledShop, predecessor=twins.TabledShop):
    name = "TabledShop"
    version = 2
    counts: Table[str, int]

    def migrate(self, old):
        while old.items:
            key, item = old.items.popitem()
            self.counts[key] = item.count


@pytest.fixture
def machine():
    return twins.TabledShop


@pytest.mark.simulate(seeds=1, another_process=False)
async def test_a_test_reads_the_tables_of_all_nodes_after_an_upgrade(cluster):
    client = cluster.client()
    assert await client.call(twins.TabledShop.sell, "item-7") == 2
    await cluster.rolling_upgrade(Migrated)
    await cluster.sleep(3)
    assert await client.call(Migrated.sell, "item-7") == 1
    await cluster.sleep(0.5)
    assert [(shop.counts["item-7"], shop.items["item-7"].count) for shop in cluster.machines.values()] == [
        (2, 1)
    ] * 3
