"""Session renewal: idle clients renew their session, busy ones need not, and an expired one is replaced."""

import asyncio
from random import Random

import pytest

from raftlog.client import Client
from raftlog.machine.call_errors import CallFailed, SessionExpired, SessionLost
from raftlog.testing.loop import run
from tests.raftlog.client.fake_cluster import FakeCluster, Register, Scenario
from tests.support.scenarios import simulated


def run_scenario(scenario: Scenario, ttl: float) -> None:
    """A client whose session lives for `ttl`, at a cluster that ends each session in the second in which it is due."""

    async def main() -> None:
        async with FakeCluster() as cluster:
            expiry = asyncio.create_task(expire_sessions(cluster))
            async with Client(["a"], dialer=cluster, random=Random(1), session_ttl=ttl) as client:
                await scenario(cluster, client)
            expiry.cancel()

    run(main(), seed=1)


renewal_test = simulated(run_scenario, provided=2)


async def expire_sessions(cluster: FakeCluster) -> None:
    loop = asyncio.get_running_loop()
    while True:
        cluster.log.sessions.time = round(loop.time() * 1_000_000)
        cluster.log.sessions.expire()
        await asyncio.sleep(1)


def renewals(cluster: FakeCluster) -> int:
    """How often the client asked for its session."""
    return sum(b"renew" in command.body for batch in cluster.node.batches for command in batch)


@pytest.mark.virtual_time_limit(7_200)
@renewal_test(ttl=60)
async def test_an_idle_client_renews_its_session(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "x")
    await asyncio.sleep(3_600)
    assert cluster.log.sessions.count() == 1
    assert 3_600 / 60 <= renewals(cluster) <= 4 * 3_600 / 60
    await client.call(Register.add, "y")
    ids = {command.client_id for batch in cluster.node.batches for command in batch if command.machine}
    assert len(ids) == 1


@renewal_test(ttl=10)
async def test_a_busy_client_sends_no_renewals(cluster: FakeCluster, client: Client) -> None:
    for number in range(100):
        await client.call(Register.add, f"{number}")
        await asyncio.sleep(2)
    assert renewals(cluster) == 0


@renewal_test(ttl=10)
async def test_queries_do_not_replace_renewals(cluster: FakeCluster, client: Client) -> None:
    await client.call(Register.add, "x")
    for _ in range(100):
        await client.call(Register.count)
        await asyncio.sleep(0.5)
    assert cluster.log.sessions.count() == 1


@renewal_test(ttl=10)
async def test_a_client_opens_another_session_after_a_long_outage(
    cluster: FakeCluster, client: Client
) -> None:
    await client.call(Register.add, "x")
    await cut_off_for_a_minute(cluster)
    await asyncio.sleep(10)
    before = len(cluster.node.batches)
    assert await client.call(Register.add, "y") == 2
    expected = [command.machine for batch in cluster.node.batches[before:] for command in batch]
    assert expected == [1, 0, 1], "the session's own command is told what was lost with it: nothing"


async def cut_off_for_a_minute(cluster: FakeCluster) -> None:
    """The client is cut off for a minute."""
    cluster.down.add("a")
    cluster.cut()
    await asyncio.sleep(60)
    assert cluster.log.sessions.count() == 0
    cluster.down.clear()


@pytest.mark.medium
@pytest.mark.parametrize("idle", [0, 10], ids=["at once", "after it has asked for its session"])
@renewal_test(ttl=10)
async def test_all_calls_fail_once_after_a_session_with_bound_state_expired(
    cluster: FakeCluster, client: Client, idle: int
) -> None:
    await client.call(Register.bind, "lock")
    await cut_off_for_a_minute(cluster)
    await asyncio.sleep(idle)
    messages = await asyncio.gather(*(client.outcome(Register.add, f"{number}") for number in range(5_000)))
    assert {type(each) for each in messages} == {SessionLost}
    assert await client.call(Register.add, "y") == 2
    assert cluster.applied == ["lock", "y"]


@renewal_test(ttl=10)
async def test_a_command_that_may_have_happened_before_bound_state_was_lost_is_unknown(
    cluster: FakeCluster, client: Client
) -> None:
    await client.call(Register.bind, "lock")
    cluster.node.delay = lambda: 1.0
    sent = asyncio.create_task(client.options(deadline=100).call(Register.add, "x"))
    await asyncio.sleep(0.5)
    await cut_off_for_a_minute(cluster)
    with pytest.raises(SessionExpired):
        await sent
    assert cluster.applied == ["lock", "x"]


@renewal_test(ttl=10)
async def test_a_pipeline_fails_after_its_session_with_bound_state_expired(
    cluster: FakeCluster, client: Client
) -> None:
    async with client.pipeline() as pipeline:
        await pipeline.call(Register.bind, "lock")
        await cut_off_for_a_minute(cluster)
        with pytest.raises(SessionLost):
            await pipeline.call(Register.add, "x")
    assert cluster.applied == ["lock"]


@renewal_test(ttl=10)
async def test_an_idle_pipeline_renews_its_session_and_opens_no_second_one(
    cluster: FakeCluster, client: Client
) -> None:
    async with client.pipeline() as pipeline:
        await pipeline.call(Register.add, "x")
        await asyncio.sleep(100)
        await pipeline.call(Register.add, "y")
        cluster.down.add("a")
        cluster.cut()
        await asyncio.sleep(100)
        cluster.down.clear()
        await asyncio.sleep(10)
        with pytest.raises(CallFailed, match="begin another pipeline"):
            await pipeline.call(Register.add, "z")
    assert cluster.applied == ["x", "y"]


@pytest.mark.parametrize("ttl", [0.5, 100_000, float("nan")])
def test_a_session_ttl_out_of_range_is_refused(ttl: float) -> None:
    with pytest.raises(ValueError, match="session_ttl is"):
        Client(["a"], session_ttl=ttl)
