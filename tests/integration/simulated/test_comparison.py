"""`raftlog compare` on a simulated cluster: its result depends neither on when it polls nor on who leads."""

import asyncio
from unittest.mock import patch

import pytest

from raftlog.admin import state_comparison
from raftlog.admin.members import Members
from raftlog.admin.state_comparison import ComparisonResult, compare
from raftlog.core.ids import META_GROUP
from raftlog.node.hash_seeds import AWAITS_RESTART, HashSeeds
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.node.state.state_comparison import StateDigests
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    add,
    cluster_test,
    follower_of,
    leader_of,
    machine_of,
    node_of,
    wait_for_equal_states,
)
from tests.support.polling import until

POLLS = pytest.mark.parametrize("poll", [0.01, 0.1, 5.0])
TIMEOUT = 30.0


@pytest.fixture(autouse=True)
def _poll_interval(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_comparison, "_POLL_SECONDS", request.node.callspec.params["poll"])


async def compared(world: SimulatedCluster) -> ComparisonResult:
    began = world.loop.time()
    result = await compare(Members(world.operator(), [f"{leader_of(world).name}:2"]), timeout=TIMEOUT)
    assert world.loop.time() - began < TIMEOUT, "it has waited for what never came"
    return result


async def flip(world: SimulatedCluster, *hosts: Host) -> None:
    """Change their states, each in its own way, so that no result shows it."""
    await add(world, 3)
    await wait_for_equal_states(world)
    for host in hosts:
        machine_of(host).counts["never asked for"] = host.id


def slow_digests(host: Host, seconds: float) -> None:
    digests = node_of(host).replicas[META_GROUP].state_digests

    async def late(compute) -> bytes:
        found = await StateDigests._in_thread(digests, compute)
        await asyncio.sleep(seconds)
        return found

    digests._in_thread = late


def slow_restores(host: Host, seconds: float) -> None:
    offload = node_of(host).replicas[META_GROUP].context.offload
    feed = offload.feed

    async def late(pieces, take):
        await asyncio.sleep(seconds)
        return await feed(pieces, take)

    offload.feed = late


def assert_mended(world: SimulatedCluster, result: ComparisonResult, wrong: Host) -> None:
    assert [(each.node, each.parts) for each in result.differences] == [(wrong.id, ("counts",))]
    assert (result.same, result.missing) == (tuple(host.id for host in world.hosts), ())
    assert result.fenced == (f"{wrong.name} was fenced because of its state",)
    [sentence] = result.lines()[1:]
    assert sentence.startswith(f"{wrong.name} differed from a majority in 'counts' since")
    assert sentence.endswith("it has the leader's state now")


@pytest.mark.medium
@POLLS
@pytest.mark.parametrize("slow", ["nothing", "its digests", "digests of others", "its restore"])
@pytest.mark.parametrize("choose", [leader_of, follower_of])
@cluster_test(seed=1)
async def test_only_the_wrong_node_is_named(world: SimulatedCluster, choose, slow: str, poll: float) -> None:
    wrong = choose(world)
    await flip(world, wrong)
    for host in world.hosts:
        if slow == ("its digests" if host is wrong else "digests of others"):
            slow_digests(host, 1.5)
    if slow == "its restore":
        slow_restores(wrong, 1.5)
    assert_mended(world, await compared(world), wrong)
    assert (await compared(world)).lines()[1:] == [], "an old finding is reported again"


@pytest.mark.medium
@POLLS
@pytest.mark.parametrize("moment", ["digesting", "fenced"])
@cluster_test(seed=2)
async def test_leader_changes_in_the_middle(world: SimulatedCluster, moment: str, poll: float) -> None:
    """A node that still digests for the former leader passes over the entry of the new one."""
    leader, wrong = leader_of(world), follower_of(world)
    [third] = (host for host in world.hosts if host not in (leader, wrong))
    await flip(world, wrong)
    for host in world.hosts:
        slow_digests(host, 1.0)
    comparing = asyncio.create_task(compared(world))
    await asyncio.sleep(0.2)
    await until(lambda: moment == "digesting" or bool(node_of(wrong).status().fenced))
    await node_of(leader).transfer(META_GROUP, third.id)
    assert leader_of(world) is third
    assert_mended(world, await comparing, wrong)


@pytest.mark.parametrize("poll", [5.0])
@cluster_test(seed=3)
async def test_leader_remembers_a_wrong_follower_that_restarts(world: SimulatedCluster, poll: float) -> None:
    wrong = follower_of(world)
    await flip(world, wrong)
    comparing = asyncio.create_task(compared(world))
    await until(lambda: bool(node_of(wrong).status().fenced))
    await wrong.crash()
    await wrong.start()
    assert_mended(world, await comparing, wrong)


@pytest.mark.medium
@POLLS
@cluster_test(seed=4)
async def test_no_node_is_outvoted_where_all_differ(world: SimulatedCluster, poll: float) -> None:
    await flip(world, *world.hosts)
    result = await compared(world)
    followers = [host.id for host in world.hosts if host is not leader_of(world)]
    assert [each.node for each in result.differences] == followers
    assert (len(result.same), result.fenced) == (3, ())


@pytest.mark.parametrize("poll", [0.1])
@cluster_test(seed=5)
async def test_difference_without_a_majority_stays_open(world: SimulatedCluster, poll: float) -> None:
    leader, away = leader_of(world), follower_of(world)
    [third] = (host for host in world.hosts if host not in (leader, away))
    await flip(world, leader)
    await away.stop()
    _, differs, missing = (await compared(world)).lines()
    assert differs.startswith(f"{third.name} differed from the leader in 'counts' since")
    assert missing == f"no digest came from: {away.name}"


@pytest.mark.parametrize("poll", [0.1])
@cluster_test()
async def test_a_comparison_waits_for_an_election(world: SimulatedCluster, poll: float) -> None:
    leader, follower = leader_of(world), follower_of(world)
    await leader.crash()
    result = await compare(Members(world.operator(), [f"{follower.name}:2"]), timeout=5.0)
    assert (len(result.same), len(result.missing), result.differences) == (2, 1, ())


@POLLS
@cluster_test(seed=1)
async def test_a_state_that_is_replaced_during_its_digest_is_asked_again(
    world: SimulatedCluster, poll: float
) -> None:
    await add(world, 3)
    await wait_for_equal_states(world)
    follower = follower_of(world)
    slow_digests(follower, 1.0)
    digests = node_of(follower).replicas[META_GROUP].state_digests
    comparing = asyncio.create_task(compared(world))
    await until(lambda: digests._digested is not None)
    digests._digested = type(machine_of(follower))()
    result = await comparing
    assert (len(result.same), result.missing) == (3, ())


@pytest.mark.parametrize("poll", [0.1])
@cluster_test()
async def test_a_comparison_waits_while_nodes_restart_for_the_hash_seed(
    world: SimulatedCluster, poll: float
) -> None:
    leader, away = leader_of(world), follower_of(world)
    await away.stop()
    with patch.object(
        HashSeeds, "conditions", lambda seeds: [Condition(Notice.AWAITS_RESTART, AWAITS_RESTART)]
    ):
        comparing = asyncio.create_task(
            compare(Members(world.operator(), [f"{leader.name}:2"]), timeout=TIMEOUT)
        )
        await asyncio.sleep(5)
    await away.start()
    result = await comparing
    assert (len(result.same), result.missing) == (3, ())
