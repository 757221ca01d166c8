"""`Client` finds the leader, and leaves nodes that fail, refuse calls or stay silent."""

import asyncio

import pytest

from raftlog.client import Client, ClientLimits, Failed, Level, Ok
from raftlog.core.ids import ClusterId
from raftlog.machine.result import Kind, refusal
from raftlog.transport.client.link import LinkBroken
from tests.raftlog.client.fake_cluster import FakeCluster, Register, client_test, now, refuse, run_scenario


@client_test("a", "b", "c", addresses=["a", "b"])
async def test_the_named_leader_is_followed_at_once(cluster: FakeCluster, client: Client) -> None:
    for name in ("a", "b"):
        cluster.nodes[name].intercept = refuse(refusal(Kind.FAILED, "not the leader", leader="c"))
    began = now()
    assert await client.call(Register.add, "x") == 1
    assert cluster.dialed[-1] == "c"
    assert now() - began < 0.05
    await client.call(Register.add, "y")
    assert len(cluster.dialed) == 2, "it stays with the leader"


@client_test("a", "b", "c", addresses=["a"])
async def test_a_client_moves_from_a_follower_to_its_leader(cluster: FakeCluster, client: Client) -> None:
    cluster.nodes["a"].named = "c"
    assert await client.call(Register.add, "x") == 1
    assert await client.call(Register.add, "y") == 2
    assert cluster.dialed == ["a", "c"]
    assert await client.call(Register.add, "z") == 3
    assert cluster.dialed == ["a", "c"], "it stays with the leader"


@client_test("a", "c", addresses=["a"], follow=False)
async def test_with_follow_false_only_given_nodes_are_asked(cluster: FakeCluster, client: Client) -> None:
    """Reading through one node means that node, whatever it hints at, and so for a pipeline."""
    cluster.nodes["a"].named = "c"
    assert await client.call(Register.add, "x") == 1
    assert await client.call(Register.add, "y") == 2
    async with client.pipeline() as pipeline:
        assert await pipeline.call(Register.add, "z") == 3
    assert set(cluster.dialed) == {"a"}


@client_test("a", "b", "c", addresses=["a"])
async def test_a_client_finds_new_members_after_all_given_nodes_are_gone(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.nodes["a"].belong = ("a", "b")
    assert await client.call(Register.add, "x") == 1
    cluster.nodes["b"].belong = ("b", "c")
    cluster.down.add("a")
    cluster.cut()
    assert await client.call(Register.add, "y") == 2
    cluster.down.add("b")
    cluster.cut()
    assert await client.call(Register.add, "z") == 3
    assert [name for name in cluster.dialed if name not in cluster.down] == ["c"]


@client_test("a", addresses=["a"])
async def test_members_addresses_are_ignored_behind_a_tunnel(cluster: FakeCluster, client: Client) -> None:
    """What members call themselves means nothing where they are reached under other names."""
    cluster.nodes["a"].belong = ("inside-a", "inside-b")
    for n in range(1, 4):
        assert await client.call(Register.add, "x") == n
        cluster.cut()
    assert set(cluster.dialed) == {"a"}


@client_test("a", "c", addresses=["a"])
async def test_a_client_stays_with_a_follower_while_the_leader_is_unreachable(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.nodes["a"].named = "c"
    cluster.down |= {"c"}
    for n in range(1, 30):
        assert await client.call(Register.add, "x") == n
        await asyncio.sleep(0.1)
    assert cluster.dialed.count("c") == 1
    assert len(cluster.dialed) <= 3


@pytest.mark.parametrize("session", [True, False])
def test_moving_to_the_leader_makes_no_call_unknown(session: bool) -> None:
    async def scenario(cluster: FakeCluster, client: Client) -> None:
        await client.call(Register.add, "first")
        cluster.nodes["a"].delay = lambda: 3.0
        slow = asyncio.create_task(client.call(Register.add, "slow"))
        await asyncio.sleep(0.1)
        expected = refusal(Kind.FAILED, "not the leader", leader="b")
        cluster.nodes["a"].intercept = refuse(expected)
        assert isinstance(await client.call(Register.add, "x"), int)
        assert isinstance(await slow, int)
        assert cluster.dialed == ["a", "b"]
        assert now() < (2.0 if session else 4.0)

    assert sorted(run_scenario(scenario, "a", "b", addresses=["a"], session=session).applied) == [
        "first",
        "slow",
        "x",
    ]


@client_test("a", "b", deadline=10.0)
async def test_nodes_that_name_each_other_as_leader_are_dialed_slowly(
    cluster: FakeCluster, client: Client
) -> None:
    for name, other in (("a", "b"), ("b", "a")):
        cluster.nodes[name].intercept = refuse(refusal(Kind.FAILED, "not the leader", leader=other))
    with pytest.raises(Failed, match="not the leader"):
        await client.call(Register.add, "x")
    assert len(cluster.dialed) < 80, "in ten seconds: more than eight a second"


@client_test("a", "b", "c", "d", "e")
async def test_other_addresses_are_tried_in_turn_without_a_pause(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.down |= {"a", "b", "c", "e"}
    began = now()
    await client.call(Register.add, "x")
    assert now() - began < 0.05


@client_test("a", "b")
async def test_pauses_between_dials_are_bounded_and_service_returns(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.down |= {"a", "b"}
    loop = asyncio.get_running_loop()
    loop.call_later(100.0, cluster.down.clear)
    assert await client.options(deadline=200.0).call(Register.add, "x") == 1
    assert 60 < len(cluster.dialed) < 800
    assert now() < 100.6


def test_a_silent_node_is_left() -> None:
    async def scenario(cluster: FakeCluster, client: Client) -> None:
        cluster.silent |= {"a", "b"} - {"b"}
        assert await client.call(Register.add, "x") == 1
        assert now() < 4.0

    for seed in (1, 2, 3):
        run_scenario(scenario, "a", "b", seed=seed)


@client_test()
async def test_a_slow_node_that_answers_pings_is_kept(cluster: FakeCluster, client: Client) -> None:
    cluster.node.delay = lambda: 8.0
    assert await client.options(deadline=30.0).call(Register.add, "x") == 1
    assert len(cluster.dialed) == 1


def test_a_node_that_refuses_everything_is_left() -> None:
    async def scenario(cluster: FakeCluster, client: Client) -> None:
        cluster.nodes["a"].intercept = refuse(refusal(Kind.FAILED, "no leader is known", retry_after=20_000))
        assert await client.call(Register.add, "x") == 1
        assert now() < 2.0

    for seed in (1, 2, 3):
        run_scenario(scenario, "a", "b", seed=seed)


def test_refused_queries_are_retried_at_another_node() -> None:
    async def scenario(cluster: FakeCluster, client: Client) -> None:
        expected = refusal(Kind.FAILED, "cut off from the majority", retry_after=20_000)
        cluster.nodes["a"].intercept_read = lambda level: None if level is Level.LOCAL else expected
        assert await client.call(Register.count) == 0
        assert await client.options(level=Level.LOCAL).call(Register.count) == 0

    for seed in (1, 2, 3):
        run_scenario(scenario, "a", "b", seed=seed)


@client_test(cluster_id=ClusterId(78))
async def test_calls_to_a_wrong_cluster_fail_at_once(cluster: FakeCluster, client: Client) -> None:
    outcomes = await asyncio.gather(
        client.outcome(Register.add, "x"),
        client.outcome(Register.count),
        client.outcome(Register.add, "y"),
    )
    assert all(isinstance(outcome, Failed) and "belongs to cluster" in str(outcome) for outcome in outcomes)
    assert now() < 1.0
    assert cluster.applied == []


@client_test()
async def test_a_command_over_the_limit_fails_at_once_and_alone(cluster: FakeCluster, client: Client) -> None:
    large, small = await asyncio.gather(
        client.outcome(Register.add, "x" * (1 << 20)), client.outcome(Register.add, "y")
    )
    assert isinstance(large, Failed)
    assert "limit" in str(large)
    assert small == Ok(1)
    assert now() < 1.0


@client_test(limits=ClientLimits(call_bytes=100))
async def test_a_call_too_large_for_a_message_is_not_sent(cluster: FakeCluster, client: Client) -> None:
    large, small = await asyncio.gather(
        client.outcome(Register.add, "x" * 100), client.outcome(Register.add, "small")
    )
    assert isinstance(large, Failed)
    assert "bytes do not fit into one message to a node, so nothing was sent" in str(large)
    assert small == Ok(1)
    assert cluster.applied == ["small"]


@client_test()
async def test_a_node_that_sends_a_malformed_frame_is_left(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "x")
    (wire,) = cluster.connections
    wire.client._in.frames.append(b"\xff\xff\xff")
    wire.client._in.changed.set()
    assert await client.call(Register.add, "y") == 2
    assert len(cluster.dialed) == 2


@pytest.mark.parametrize("has_served", [False, True])
def test_a_lost_status_does_not_hide_why_a_node_rejects_clients(has_served: bool) -> None:
    """A write can meet the end of a rejected stream, and gRPC then reports its own error instead of the node's."""

    async def scenario(cluster: FakeCluster, client: Client) -> None:
        connect, rejections, serves = cluster.dial, ["the node is starting"], has_served

        async def dial(*arguments):
            if rejections:
                raise LinkBroken(rejections.pop())
            link = await connect(*arguments)
            if not serves:
                cluster.connections[-1].cut("Internal error from Core")
            return link

        cluster.dial = dial
        if has_served:
            await client.call(Register.add, "x")
            serves = False
            cluster.connections[-1].cut("Internal error from Core")
        assert ("is starting" in str(await client.outcome(Register.count))) != has_served

    run_scenario(scenario, "a")
