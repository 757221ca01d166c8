"""`--cluster`: an empty node forms, joins or replaces, and destroys nothing when it must not."""

import asyncio

import pytest

from raftlog.admin import Joining
from raftlog.admin.bootstrap import HalfInitialised, InitialCluster, initialise
from raftlog.admin.members import commands
from raftlog.admin.members.discovery import MajorityWiped
from raftlog.admin.members.succession import GONE_TIMEOUTS
from raftlog.admin.reports.status import cluster_problem, cluster_statuses, cluster_warnings
from raftlog.core.ids import META_GROUP
from tests.support.healing import FIRST_THREE, LISTED, HealingCluster, healing_test
from tests.support.polling import until
from tests.support.tally import Tally

pytestmark = pytest.mark.medium

BY_NAME = InitialCluster(("all:1",), 3)


def problem(world, host):
    return " ".join(world.servers[host].status().impairments)


def clusters(world):
    return {server.status().cluster_id for server in world.servers.values()} - {0}


@healing_test()
async def test_a_cluster_forms_only_with_all_listed_nodes_and_another_node_joins(world: HealingCluster):
    await world.start("d", "a", "b")
    await asyncio.sleep(10)
    assert not clusters(world)
    assert "c:1" in problem(world, "a")
    await world.start("c")
    await world.until_ready(*"abcd")
    assert await world.voters() == world.ids(*"abcd")


@healing_test()
async def test_nodes_that_dns_shows_different_sets_form_one_cluster(world: HealingCluster):
    for host in "abcde":
        world.network.dns[f"all-{host}"] = list("abc" if host in "ab" else "cde")
        await world.start(host, cluster=InitialCluster((f"all-{host}:1",), 3))
    await until(lambda: clusters(world))
    await asyncio.sleep(10)
    assert len(clusters(world)) == 1
    await world.until_ready(*"abcde")


@healing_test()
async def test_more_nodes_than_the_initial_size_form_the_cluster_together(world: HealingCluster):
    world.network.dns["all"] = list("abcde")
    await world.form(*"abcde", cluster=BY_NAME)
    assert await world.voters() == world.ids(*"abcde")


@healing_test()
async def test_one_address_without_a_size_forms_nothing(world: HealingCluster):
    world.network.dns["all"] = ["a"]
    await world.start("a", cluster=InitialCluster(("all:1",), 0))
    await asyncio.sleep(10)
    assert not clusters(world)
    assert "--initial-size" in problem(world, "a")


@pytest.mark.parametrize("delay", [0.0, 0.1, 0.3, 0.6, 1.0, 1.3, 2.0])
@healing_test()
async def test_a_node_that_is_wiped_at_any_moment_of_its_replacement_is_replaced(
    world: HealingCluster, delay
):
    await world.form(shards=2)
    await commands.update(world.members, "c", priority=-1, timeout=10)
    for _ in range(2):
        await world.kill("c", wipe=True)
        await world.start("c")
        await asyncio.sleep(delay)
    await world.until_ready("c")
    view = await world.members.wait_for_leader()
    assert set(view.membership.ids) == set(view.membership.voters) == world.ids(*FIRST_THREE)
    assert view.member("c").priority == -1
    assert (await world.redundancy()).may_stop().may_stop


@healing_test()
async def test_a_wiped_learner_stays_a_learner(world: HealingCluster):
    await world.form()
    await world.start("d", cluster=None, join=Joining(via=("a:1",), learner=True))
    await world.until_ready("d")
    await world.kill("d", wipe=True)
    await world.start("d")
    await world.until_ready("d")
    assert set((await world.members.view()).membership.learners) == world.ids("d")


@healing_test()
async def test_a_namesake_at_another_address_waits_out_a_restart_but_not_a_loss(world: HealingCluster):
    await world.form()
    before = await world.voters()
    await world.kill("c")
    await world.start("d", name="c")
    await asyncio.sleep(GONE_TIMEOUTS - 5)
    assert world.servers["d"].waiting
    assert await world.voters() == before
    await world.until_ready("d")
    assert await world.voters() == world.ids(*"abd")


@healing_test()
async def test_a_duplicate_name_never_displaces_the_member_even_during_its_maintenance(world: HealingCluster):
    await world.form()
    before = await world.voters()
    await world.start("d", name="c")
    await asyncio.sleep(12)
    assert "the member c is alive at c:1" in problem(world, "d")
    await world.kill("c")
    await asyncio.sleep(2 * GONE_TIMEOUTS)
    assert set((await world.members.view()).membership.ids) == before
    await commands.add(world.members, "d:1", replaces="c", timeout=10, catch_up=30)
    assert await world.voters() == world.ids(*"abd")


@healing_test()
async def test_a_replacement_withdraws_if_the_member_returns_before_the_swap(world: HealingCluster):
    await world.form()
    before = await world.voters()
    await world.kill("c")
    await world.start("d", name="c")
    world.sync_seconds["d"] = 0.9

    async def is_learner():
        return (await world.members.wait_for_leader()).membership.learners

    await until(is_learner, 60, interval=0.2)
    await world.start("c")
    await until(lambda: any("has left the cluster again" in line for line in world.log))
    assert set((await world.members.view()).membership.ids) == before


@healing_test()
async def test_another_name_at_the_address_of_a_member_replaces_nothing(world: HealingCluster):
    await world.form()
    await world.kill("c", wipe=True)
    await world.start("c", name="other")
    await asyncio.sleep(GONE_TIMEOUTS + 5)
    assert "start it with --name c" in problem(world, "c")


@healing_test()
async def test_a_wiped_majority_stops_and_names_the_guide(world: HealingCluster):
    await world.form()
    async with world.client() as client:
        await client.call(Tally.add, "x", 1)
    last = world.servers["a"].node.status(META_GROUP).membership
    await world.kill("b", "c", wipe=True)
    await world.start("b", "c")
    for host in "bc":
        (error,) = await asyncio.gather(world.lives[host], return_exceptions=True)
        assert error.subgroup(MajorityWiped)
        assert "b, c have lost their data" in str(error.exceptions[0])
        assert "raftlog docs lost-quorum" in str(error.exceptions[0])
    assert world.servers["a"].node.status(META_GROUP).membership == last


@pytest.mark.parametrize("delay", [0.0, 0.1, 0.3, 0.6, 1.0])
@healing_test()
async def test_a_wiped_majority_stops_although_one_node_began_its_replacement(world: HealingCluster, delay):
    await world.form()
    leader = (await world.members.view()).leader
    first, second = (host for host in "abc" if leader not in world.ids(host))
    await world.kill(first, wipe=True)
    await asyncio.sleep(5)
    await world.kill(second, wipe=True)
    await world.start(first)
    await asyncio.sleep(delay)
    await world.start(second)
    async with asyncio.timeout(60):
        errors = await asyncio.gather(world.lives[first], world.lives[second], return_exceptions=True)
    assert all(error.subgroup(MajorityWiped) for error in errors)


@healing_test()
async def test_survivors_outside_the_list_prevent_a_second_cluster(world: HealingCluster):
    await world.form(*"abcde")
    (cluster,) = clusters(world)
    await world.kill(*FIRST_THREE, wipe=True)
    await asyncio.sleep(20)
    await world.start(*FIRST_THREE)
    errors = await asyncio.gather(*(world.lives[host] for host in FIRST_THREE), return_exceptions=True)
    assert all(error.subgroup(MajorityWiped) for error in errors)
    assert {world.servers[host].context.directory.identity.cluster for host in "abcde"} == {None, cluster}


@healing_test()
async def test_a_wiped_node_waits_for_a_member_that_is_down(world: HealingCluster):
    await world.form()
    await world.kill("b")
    await world.kill("c", wipe=True)
    await world.start("c")
    await asyncio.sleep(20)
    assert "has no leader that could add this node" in problem(world, "c")
    await world.start("b")
    await world.until_ready(*FIRST_THREE)


@pytest.mark.parametrize("options", [{}, {"initial": LISTED}])
@healing_test()
async def test_a_wiped_node_without_the_setting_is_never_told_to_initialise(world: HealingCluster, options):
    await world.form()
    await world.kill("c", wipe=True)
    await world.start("c", cluster=None, **options)
    await asyncio.sleep(3)
    warnings = " ".join(cluster_warnings(await cluster_statuses(world.operator, ["a:1"])))
    assert "raftlog member replace c c:1" in warnings
    for message in (cluster_problem(await world.operator.statuses(["c:1"])), world.servers["c"].why_waiting):
        assert "raftlog member replace" in message
        assert "raftlog init" not in message


@healing_test()
async def test_init_is_neither_advised_nor_accepted_while_a_listed_node_may_have_the_data(
    world: HealingCluster,
):
    await world.start("a", "b")
    await asyncio.sleep(5)
    assert "raftlog init" not in cluster_problem(await world.operator.statuses(world.addresses))
    with pytest.raises(HalfInitialised, match="one that is missing may have the data"):
        await initialise(world.operator, world.addresses, 7)
    assert not clusters(world)
