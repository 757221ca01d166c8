"""Each fault has its effect, and ends. The same test runs in a simulation and on real nodes."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from itertools import islice

import pytest

from jepsen_like import FaultMissed, HostFailed
from jepsen_like.faults import name
from jepsen_like.injection.chaos import ChaosSchedule
from jepsen_like.injection.methods import FaultValues, micros
from raftlog import CallFailed, CallUnknown, Compacted, SessionExpired, SessionLost, TooManySubscribers
from statemachines.kv import KeyValue
from tests.jepsen_like.injection.machines import Added, DoubledTally, NewTally, Tally
from tests.support.polling import until


async def seconds_of(call):
    clock = asyncio.get_running_loop().time
    began = clock()
    await call
    return clock() - began


async def lost_calls(cluster, app, client, total):
    async with app.lose_request(), app.lose_response():
        outcomes = await client.options(deadline=5).outcomes(Tally.add, [(1,), (10,), (100,)])
    assert [isinstance(outcome, CallUnknown) for outcome in outcomes] == [True, True, False]
    assert await client.call(Tally.read) == total + 110
    with pytest.raises(FaultMissed, match="its calls were read"):
        async with app.lose_response():
            await client.call(Tally.read)


async def a_loss_survives_a_new_connection(cluster, app, client, total):
    async with app.lose_response(Tally.add) as fault:
        call = asyncio.create_task(client.options(deadline=5).outcome(Tally.add, 1))
        await fault.wait(timedelta(seconds=30))
    await app.reset_connections()
    assert isinstance(await call, CallUnknown)
    async with cluster.partition(
        await cluster.leader()
    ):  # the lost call must not tie the client to this node
        assert await client.call(Tally.add, 1) == total + 2


async def a_loss_survives_the_move_to_the_leader(cluster, app, client, total):
    """A follower names the leader in its first response, and the next call is sent while the client dials."""
    for number in range(4):
        async with app.client(deadline=60) as new:
            await new.call(Tally.read)
            async with app.lose_response():
                once = new.options(idempotency_key=f"move {number}")
                assert isinstance(await once.options(deadline=1.5).outcome(Tally.add, 1), CallUnknown)
            assert await once.call(Tally.add, 1) == total + number + 1


async def a_share_is_lost(cluster, app, client, total):
    async with app.lose_request(Tally.add, share=0.5):
        outcomes = await client.options(deadline=3).outcomes(Tally.add, [(1,)] * 60)
    lost = sum(isinstance(outcome, CallUnknown) for outcome in outcomes)
    assert 5 < lost < 55
    assert await client.call(Tally.read) == total + 60 - lost
    with pytest.raises(FaultMissed, match="spared all 1 matching"):
        async with app.lose_response(share=1e-12):
            await client.call(Tally.read)


async def jitter(cluster, app, client, total):
    for begin in (
        lambda: app.delay("0s", jitter=timedelta(milliseconds=300)),
        lambda: app.delay("1ms", jitter="300ms", responses=True),
        lambda: cluster.squall(jitter="200ms", loss=0.01),
    ):
        async with begin():
            seconds = [await seconds_of(client.call(Tally.add, 1))]
            while len(seconds) < 40 and max(seconds) - min(seconds) < 0.08:
                seconds.append(await seconds_of(client.call(Tally.add, 1)))
            assert max(seconds) - min(seconds) >= 0.08


async def a_cut_affects_one_application(cluster, app, client, total):
    async with app.cut_off(), cluster.application("other").client(deadline=60) as other:
        with pytest.raises((CallUnknown, CallFailed)):
            await client.options(deadline=0.3).call(Tally.add, 1)
        await other.call(Tally.add, 10)
    assert await client.call(Tally.add, 0) == total + 10


async def delays(cluster, app, client, total):
    for begin in (
        lambda: app.delay("200ms"),
        lambda: app.delay(0.2, responses=True),
        lambda: cluster.slow_link(cluster.names, delay="100ms"),
        lambda: cluster.disk_slow(latency="200ms"),
    ):
        async with begin():
            # In a simulation, a reordered frame overtakes a slow link.
            seconds = []
            while len(seconds) < 10 and max(seconds, default=0) <= 0.19:
                seconds.append(await seconds_of(client.call(Tally.add, 1)))
            assert max(seconds) > 0.19


async def disks(cluster, app, client, total):
    async with cluster.disk_full():
        await (await cluster.disk_full()).end()  # the outer fault remains
        with pytest.raises(CallFailed):
            await client.options(deadline=2).call(Tally.add, 1)
    assert await client.call(Tally.add, 0) == total
    async with cluster.disk_stall():
        with pytest.raises((CallUnknown, CallFailed)):
            await client.options(deadline=0.5).call(Tally.add, 0)


async def failovers(cluster, app, client, total):
    for count, begin in enumerate((cluster.one_way, cluster.stop, cluster.damage, cluster.wipe), 1):
        async with begin(await cluster.leader()) as fault:
            assert await client.call(Tally.add, 1) == total + count
            assert await cluster.leader() != fault.nodes[0]
    async with cluster.kill(await cluster.leader()):
        assert await client.call(Tally.read) == total + 4


async def overlaps(cluster, app, client, total):
    async with cluster.kill("n1", "n2"):
        async with cluster.kill("n1"):
            pass
        with pytest.raises(CallFailed):
            await client.options(deadline=4).call(Tally.read)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0), cluster.stop("n1", "n2"):
            pass
    assert await client.call(Tally.read) == total
    async with asyncio.timeout(100), cluster.partition("n1"), cluster.wipe("n1"):
        pass
    await cluster.heal()


async def sessions(cluster, app, client, total):
    with pytest.raises(ValueError, match="with a session_ttl of at most 120 s"):
        await app.expire_sessions()
    async with app.client(session_ttl=4, deadline=60) as short:
        for during, error in (("", SessionLost), (Tally.add, SessionExpired)):
            await short.call(Tally.bind)
            async with app.expire_sessions(during=during):
                with pytest.raises(error):
                    await short.call(Tally.add, 1)
    assert await client.call(Tally.read) == total + 1


async def events(cluster, app, client, total):
    async def first_event(start):
        async with client.subscribe(Added, start=start) as subscription:
            return await anext(subscription)

    _, start = await client.call_with_position(Tally.read)
    await client.call(Tally.add, 7)
    async with cluster.reject_subscribers():
        with pytest.raises(TooManySubscribers):
            await first_event(start)
    assert await first_event(start) == Added(7)
    await cluster.compact_events()
    await (await cluster.kill()).end()
    with pytest.raises(Compacted):
        await first_event(start)


async def chaos(cluster, app, client, total):
    def began():
        return sum(event.text.startswith("end of") for event in cluster.timeline)

    count = 0
    async with cluster.chaos(seed=getattr(cluster, "seed", 1), interval=0.3):
        while began() < 16:
            with suppress(CallFailed, CallUnknown):
                once = client.options(idempotency_key=str(count), deadline=0.5)
                assert await once.call(Tally.add, 1) == total + count + 1
                count += 1
            await asyncio.sleep(0.1)
    assert await client.options(idempotency_key=str(count)).call(Tally.add, 1) == total + count + 1


async def clocks(cluster, app, client, total):
    before = await client.call(Tally.time)

    async def has_jumped():
        return await client.call(Tally.time) - before > 3500

    async with cluster.drift("n1"), cluster.wall_jump(by="1h"):
        await until(has_jumped, 120, interval=0.5)


async def upgrade(cluster, app, client, total):
    async with cluster.rolling_upgrade(NewTally, "n1"):
        await client.call(Tally.add, 1)
        with pytest.raises((CallFailed, CallUnknown)):
            await client.options(deadline=1).call(NewTally.total_at_migration)
    assert await client.call(NewTally.total_at_migration) == total + 1


SCENARIOS = pytest.mark.parametrize(
    "scenario",
    [
        lost_calls,
        a_loss_survives_a_new_connection,
        a_loss_survives_the_move_to_the_leader,
        a_share_is_lost,
        jitter,
        a_cut_affects_one_application,
        delays,
        disks,
        failovers,
        overlaps,
        sessions,
        events,
        chaos,
        clocks,
        upgrade,
    ],
)


async def run(scenario, cluster):
    app = cluster.application(scenario.__name__)
    async with app.client(deadline=60) as client:
        await scenario(cluster, app, client, await client.call(Tally.add, 0))


@SCENARIOS
@pytest.mark.medium
@pytest.mark.simulate(machine=Tally, seeds=2, another_process=False, slow=None)
async def test_in_a_simulation(cluster, scenario):
    await run(scenario, cluster)


@SCENARIOS
@pytest.mark.real
@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.raft_cluster(machine=Tally, scope="module")
async def test_on_real_nodes(async_raft_cluster, scenario):
    await run(scenario, async_raft_cluster)
    assert not async_raft_cluster.blocking.has_faults


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(machine=Tally, nodes=1)
def test_an_upgrade_that_changes_results_is_rejected(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        client.call(Tally.add, 1)
        with pytest.raises(HostFailed, match="has rejected"):
            raft_cluster.rolling_upgrade(DoubledTally)
        assert client.call(Tally.add, 1) == 2


@pytest.mark.medium
@pytest.mark.simulate(machine=KeyValue, shards=2, seeds=1, another_process=False, slow=None)
async def test_a_simulated_node_with_shards_is_wiped(cluster):
    async with cluster.wipe("n2"):
        assert await cluster.client().call(KeyValue.increment, "a") == 1
    assert "n2" in cluster.running


def test_a_seed_repeats_a_schedule_with_every_kind():
    first, again, other = (
        list(islice(ChaosSchedule(seed, (), 2, ("n1", "n2", "n3"), ["app"]), 16)) for seed in (1, 1, 2)
    )
    assert first == again != other
    assert len({name(step.faults[0]) for step in first}) == 16


def test_impossible_shares_are_rejected():
    values = FaultValues(("n1", "n2"), "app")
    for share in (0, 10, float("nan")):
        with pytest.raises(ValueError, match="share must be"):
            values.lose_request(share=share)
    with pytest.raises(ValueError, match="either times or share"):
        values.lose_response(times=2, share=0.5)
    with pytest.raises(ValueError, match="from 0 to 1"):
        values.squall(loss=5)


@pytest.mark.medium
@pytest.mark.simulate(
    machine=Tally,
    seeds=1,
    faults=("slow_link", "disk-slow"),
    span=timedelta(seconds=20),
    deadline=timedelta(seconds=5),
    limit=timedelta(days=1),
    slow=timedelta(seconds=10),
    another_process=False,
)
async def test_a_simulated_test_takes_timedeltas(cluster):
    await cluster.leader(timedelta(minutes=1))
    client, began = cluster.client(), cluster.time
    await cluster.sleep(timedelta(seconds=19))
    await client.sleep("1500ms")
    assert cluster.time - began == pytest.approx(20.5, abs=0.01)
    await client.call(Tally.read)


def test_durations():
    assert {micros(value) for value in (1.5, "1.5", " 1500 ms", "+1.5s", timedelta(seconds=1.5))} == {
        1_500_000
    }
    assert micros("-1h", signed=True) == -3600 * 10**6
    for value in (0, -1, "-1s", float("nan"), "inf"):
        with pytest.raises(ValueError, match="out of range"):
            micros(value)


@pytest.mark.medium
@pytest.mark.simulate(machine=Tally, seeds=2, another_process=False, slow=None)
async def test_a_simulated_deployment_and_its_rollback_change_only_later_results(cluster):
    client = cluster.client()
    assert await client.call(Tally.add, 1) == 1
    await cluster.rolling_upgrade(DoubledTally)
    assert await client.call(Tally.add, 1) == 3
    async with cluster.kill("n1", "n2", "n3"):
        pass
    await cluster.rolling_upgrade(Tally)
    assert await client.call(Tally.add, 1) == 4
