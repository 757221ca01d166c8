"""Digests of the state reveal changes that no result shows, and what queries do to the state is no alarm."""

import asyncio
from collections import defaultdict

import pydantic
import pytest

from raftlog import Machine, command, query
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, DIGESTS_WRITES
from raftlog.machine.applying.state_parts import digest_attributes
from raftlog.machine.calls import decode_result, encode_call
from raftlog.node.state.state_recorder import SMALL_STATE
from tests.raftlog.node.state.support import Till, all_serve, restart, run, stop, totals_served, warnings_of
from tests.support.cluster import cluster_test, leader_of, node_of, run_cluster


def ask(world, *call):
    return node_of(world.hosts[0]).query(META_GROUP, 1, encode_call(*call))


@pytest.mark.parametrize("how, pause", [("unsaved", 0), ("kill", 10)])
@pytest.mark.parametrize("size", [0, 2 * SMALL_STATE], ids=["beyond the budget", "large"])
def test_a_state_that_was_not_digested_at_once_is_digested_later_or_at_the_exit(size, how, pause):
    async def scenario(world):
        await run(world, (Till.grow, size))
        for _ in range(1 if size else 600):
            await run(world, (Till.note,))
        await run(world, (Till.sell_quietly, 10))
        await asyncio.sleep(pause)
        await restart(world, how, rate=3)
        assert await totals_served(world, 2) == set()
        assert "now leaves another state" in warnings_of(world.hosts[0])

    run_cluster(scenario, machine=Till, nodes=1, level=DIGESTS_WRITES - 1)  # so that only the state differs


@cluster_test(machine=Till, nodes=1)
async def test_keys_that_a_query_adds_to_a_defaultdict_are_ignored_and_its_other_keys_are_not(world):
    for item in "abc":
        ask(world, Till.count_of, "c")
        ask(world, Till.count_of, "unsold")
        await run(world, (Till.count, item))
    await restart(world, rate=2)
    await asyncio.sleep(2)
    assert all_serve(world)
    await restart(world, rate=3)
    assert await totals_served(world, 2) == set()


@pytest.mark.parametrize("how", ["unsaved", "kill"])
@pytest.mark.parametrize(
    "level, method, expected_warnings",
    [
        (COMMANDS_ARE_ATOMIC - 1, Till.read_and_count, 2),
        (COMMANDS_ARE_ATOMIC, Till.read_past_the_barrier, 2),
        (COMMANDS_ARE_ATOMIC, Till.read_and_count, 0),
    ],
)
def test_a_query_whose_change_stays_gets_a_warning_and_no_alarm(how, level, method, expected_warnings):
    async def scenario(world):
        for _ in range(3):
            await run(world, (Till.sell, 10))
            ask(world, method)
        await restart(world, how, rate=2)
        assert await totals_served(world, 3) == {60}
        warnings = [line for line in world.log if "a query of Till has changed the state" in line]
        # One comes from the replay, and one from the server's list of impairments at startup.
        assert len(warnings) == expected_warnings

    run_cluster(scenario, machine=Till, nodes=1, level=level)


class Ids(Machine):
    last: int = 0
    ids: dict[str, int]

    def __init__(self):
        self.ids = defaultdict(self._allocate)

    def _allocate(self):
        self.last += 1
        return self.last

    @command
    def id_of(self, name: str) -> int:
        return self.ids[name]


@cluster_test(machine=Ids, nodes=1)
async def test_a_digest_runs_no_factory(world):
    assert [decode_result(Ids.id_of, (await run(world, (Ids.id_of, name)))[0]) for name in "abc"] == [1, 2, 3]


def test_the_size_of_a_defaultdict_counts_the_items_that_are_left_out():
    till = Till()
    empty = digest_attributes(till)
    till.sold.update(dict.fromkeys(map(str, range(10_000)), 0))
    assert digest_attributes(till).digest == empty.digest
    assert digest_attributes(till).size > SMALL_STATE


@cluster_test(machine=Till, nodes=1)
async def test_a_state_without_an_encoding_shows_until_it_has_one(world):
    node_of(world.hosts[0]).replica(META_GROUP).applier.machine.padding = object()
    await run(world, (Till.note,))
    assert "the check state_digest could not run" in warnings_of(world.hosts[0])
    await run(world, (Till.grow, 1))
    assert all_serve(world)


@cluster_test(machine=Till, nodes=1, level=COMMANDS_ARE_ATOMIC - 1)
async def test_a_replayed_state_without_an_encoding_is_a_difference(world):
    await run(world, (Till.sell_quietly, 10))
    await restart(world, rate=2j)
    await asyncio.sleep(2)
    assert not node_of(world.hosts[0]).serving
    assert "now leaves a state that cannot be serialized" in warnings_of(world.hosts[0])


class Order(pydantic.BaseModel):
    cents: int


class Orders(Machine):
    by_user: dict[str, list[Order]]

    def __init__(self):
        self.by_user = defaultdict(list)

    @command
    def add(self) -> None:
        self.by_user["ann"].append(Order(cents=1))


@cluster_test(machine=Orders, nodes=1)
async def test_a_defaultdict_of_models_does_not_prevent_the_digest(world):
    await run(world, (Orders.add,))
    assert all_serve(world)


class Shifting(Machine):
    offset: int = 0

    def shift_times(self, gap):
        self.offset += gap

    @command
    def touch(self) -> None:
        pass

    @query
    def read(self) -> int:
        return self.offset


@cluster_test(machine=Shifting, nodes=3)
async def test_times_that_a_new_term_shifts_are_not_blamed_on_a_query(world):
    await run(world, (Shifting.touch,))
    await asyncio.sleep(2)
    await stop(leader_of(world), "kill")
    await asyncio.sleep(5)
    host = leader_of(world)
    assert decode_result(Shifting.read, node_of(host).query(META_GROUP, 1, encode_call(Shifting.read))) > 0
    await run(world, (Shifting.touch,))
    assert not [line for line in world.log if "has changed the state" in line]
