"""Subscribers get every event of the log once and in order, while nodes and connections fail."""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import chain
from random import Random
from unittest.mock import patch

import pytest

from raftlog.client import Client, Compacted, Subscription, SubscriptionRefused
from raftlog.client.subscription import Batch
from raftlog.core.ids import META_GROUP, ClusterId
from raftlog.machine.event import BEGINNING, Position
from raftlog.testing.offload import InlineRunner
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import BadFrame, decode_events
from statemachines.counter import Counter
from tests.integration.simulated.support import (
    Hushed,
    Said,
    Speaker,
    next_words,
    run_scenario,
    say,
    scenario_test,
    words,
)
from tests.support import cluster
from tests.support.cluster import SimulatedCluster, client_of


@scenario_test(seed=1)
async def test_subscribers_get_each_event_of_their_types_and_prefix_once_in_order(
    world: SimulatedCluster, client: Client
) -> None:
    await client.call(Speaker.say, "a", 3)
    await client.call(Speaker.hush, "a")
    await client.call(Speaker.say, "b")
    await client.call(Speaker.say, "ab")
    assert await next_words(client.subscribe(Said), 5) == ["a", "a", "a", "b", "ab"]
    assert await next_words(client.subscribe(Said, prefix="a"), 4) == ["a", "a", "a", "ab"]
    hushed = client.subscribe(Hushed)
    assert await anext(hushed) == Hushed("a")
    both: Subscription[Said | Hushed] = client.subscribe(Said, Hushed, prefix="a")
    assert [type(await anext(both)) for _ in range(5)] == [Said, Said, Said, Hushed, Said]


@scenario_test(seed=1)
async def test_a_malformed_frame_skips_no_event(world: SimulatedCluster, client: Client) -> None:
    await say(client, 1, 3)
    malformed = [BadFrame("cut short")]

    def decode_after_one_failure(events: bytes) -> object:
        if malformed and decode_events(events):
            raise malformed.pop()
        return decode_events(events)

    with patch("raftlog.client.subscription.decode_events", decode_after_one_failure):
        assert await next_words(client.subscribe(Said), 3) == words(1, 3)
    assert not malformed


@pytest.mark.medium
@scenario_test(seed=2)
async def test_c9_a_subscriber_gets_every_event_while_nodes_crash(
    world: SimulatedCluster, client: Client
) -> None:
    subscription = client.subscribe(Said)
    for round_ in range(6):
        host = world.hosts[round_ % 3]
        speaking = asyncio.get_running_loop().create_task(say(client, round_ * 40 + 1, round_ * 40 + 40))
        assert await next_words(subscription, 20) == words(round_ * 40 + 1, round_ * 40 + 20)
        await host.crash()
        assert await next_words(subscription, 20) == words(round_ * 40 + 21, round_ * 40 + 40)
        await speaking
        await host.start()


@scenario_test(seed=2)
async def test_a_subscriber_that_knows_one_node_continues_at_another(
    world: SimulatedCluster, client: Client
) -> None:
    async with client_of(world, "c2", world.hosts[:1]) as of_one:
        subscription = of_one.subscribe(Said)
        await say(client, 1, 3)
        assert await next_words(subscription, 3) == words(1, 3)
        await world.hosts[0].crash()
        await say(client, 4, 6)
        assert await next_words(subscription, 3) == words(4, 6)


@pytest.mark.medium
@scenario_test(seed=3)
async def test_c9_a_slow_subscriber_gets_old_events_from_disk(
    world: SimulatedCluster, client: Client
) -> None:
    slow = client.subscribe(Said)
    assert await next_words(slow, 0) == []
    await say(client, 1, 400)
    assert await next_words(slow, 400) == words(1, 400)


@pytest.mark.medium
@scenario_test(seed=2)
async def test_c9_no_event_is_lost_when_all_nodes_lose_power(world: SimulatedCluster, client: Client) -> None:
    """The log begins behind snapshots, so no node applies those entries again: their events must be on disk."""

    await say(client, 1, 215)
    await asyncio.sleep(2)
    for host in world.hosts:
        assert host.node.status().snapshot >= 100, "no snapshot: no test"
        await host.crash()
    await world.start_again()
    for host in world.hosts:
        async with client_of(world, f"c-{host.name}", [host]) as other:
            try:
                assert await next_words(other.subscribe(Said), 215) == words(1, 215)
            except Compacted as gone:
                pytest.fail(f"{host.name} has lost some: {gone}")


@pytest.mark.medium
@scenario_test(seed=4)
async def test_c9_a_subscriber_is_told_of_events_that_are_gone(
    world: SimulatedCluster, client: Client
) -> None:
    """The answer to the query and the events from its position on are everything, and nothing twice."""

    subscription = client.subscribe(Said)
    assert await next_words(subscription, 0) == []
    for number in range(1, 60):
        await client.call(Speaker.say, "long " * 100 + str(number), 10)
    with pytest.raises(Compacted) as gone:
        await next_words(subscription, 1)
    assert gone.value.first > BEGINNING
    counted, start = await client.call_with_position(Speaker.count)
    assert counted == 590
    speaking = asyncio.get_running_loop().create_task(say(client, 1, 30))
    assert await next_words(client.subscribe(Said, start=start), 30) == words(1, 30)
    await speaking


@pytest.mark.medium
@scenario_test(seed=5)
async def test_c10_a_saved_position_is_valid_at_a_lagging_node(
    world: SimulatedCluster, client: Client
) -> None:
    lagging = world.hosts[2]
    await say(client, 1, 20)
    subscription = client.subscribe(Said)
    assert await next_words(subscription, 10) == words(1, 10)
    assert await next_words(subscription, 10) == words(11, 20)
    await asyncio.sleep(1)
    world.network.isolate(lagging.name, [host.name for host in world.hosts[:2]])
    await say(client, 21, 40)
    assert await next_words(subscription, 20) == words(21, 40)
    async with client_of(world, "c2", [lagging]) as other:
        later = other.subscribe(Said, start=subscription.position)
        waiting = asyncio.get_running_loop().create_task(next_words(later, 5))
        await asyncio.sleep(2)
        assert not waiting.done(), "a node that lags told something old"
        world.network.heal()
        await say(client, 41, 45)
        assert await waiting == words(41, 45)


@scenario_test(seed=6)
async def test_an_isolated_node_sends_subscribers_to_another(world: SimulatedCluster, client: Client) -> None:
    subscription = client.subscribe(Said)
    await say(client, 1, 3)
    assert await next_words(subscription, 3) == words(1, 3)
    host = next(host for host in world.hosts if f"{host.name}:2" == subscription._address)
    world.network.isolate(host.name, [other.name for other in world.hosts if other is not host])
    await say(client, 4, 6)
    assert await next_words(subscription, 3) == words(4, 6)
    assert subscription._address != f"{host.name}:2"


@pytest.mark.medium
@scenario_test(seed=7)
async def test_c11_the_position_advances_without_events_and_never_ahead_of_them(
    world: SimulatedCluster, client: Client
) -> None:
    subscription = client.subscribe(Said, prefix="never")
    batches: list[Batch[Said]] = []

    async def listen() -> None:
        while not batches or not batches[-1].events:
            batches.append(await subscription.batch())

    listening = asyncio.get_running_loop().create_task(listen())
    for number in range(60):
        await say(client, number, number)
        await asyncio.sleep(0.1)
    await client.call(Speaker.say, "never mind", 2)
    await listening
    assert batches[-1].events == (Said("never mind"), Said("never mind"))
    places = [batch.position for batch in batches]
    assert places == sorted(places)
    assert places[0] < places[2] < places[-2] < places[-1]
    assert len(batches) < 20, "a mark for every entry is a storm"


@scenario_test(seed=8)
async def test_c11_a_subscriber_from_a_later_position_gets_no_earlier_event(
    world: SimulatedCluster, client: Client
) -> None:
    await say(client, 1, 5)
    _, now = await client.call_with_position(Speaker.count)
    later = client.subscribe(Said, start=Position(now.index + 3))
    waiting = asyncio.get_running_loop().create_task(next_words(later, 2))
    await asyncio.sleep(2)
    await say(client, 6, 10)
    assert await waiting == words(9, 10)


@scenario_test(seed=9)
async def test_a_subscriber_may_wait_again_after_a_timeout(world: SimulatedCluster, client: Client) -> None:
    subscription = client.subscribe(Said)
    for number in range(1, 6):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5):
                await anext(subscription)
        await say(client, number, number)
        assert await next_words(subscription, 1) == words(number, number)


@scenario_test(seed=10)
async def test_subscriptions_end_with_their_client_and_when_they_are_closed(
    world: SimulatedCluster, client: Client
) -> None:
    async with client_of(world, "c2") as other:
        open_ = other.subscribe(Said)
        waiting = asyncio.get_running_loop().create_task(anext(open_, None))
        await asyncio.sleep(1)
    assert await waiting is None
    async with client.subscribe(Said) as closed:
        await say(client, 1, 1)
        assert await next_words(closed, 1) == ["w1"]
    assert [subscription async for subscription in closed] == []


def test_a_subscription_that_no_node_can_serve_is_refused() -> None:
    async def scenario(world: SimulatedCluster, client: Client) -> None:
        async with client_of(world, "c2", cluster_id=ClusterId(5)) as outsider:
            with pytest.raises(SubscriptionRefused, match="belongs to cluster"):
                await anext(outsider.subscribe(Said))
        with pytest.raises(TypeError, match="name the kinds of events"):
            client.subscribe()

    run_scenario(scenario, seed=11)

    async def silent(world: SimulatedCluster) -> None:
        async with client_of(world, "c1") as client:
            with pytest.raises(SubscriptionRefused, match="emits nothing"):
                await anext(client.subscribe(Said))
        assert not any(name.endswith(".events") for host in world.hosts for name in host.disk.platter.names)

    cluster.run_cluster(silent, seed=13, machine=Counter)


@pytest.mark.medium
@pytest.mark.parametrize("readers", [1, 3])
@pytest.mark.parametrize("level", [Level.LINEARIZABLE, Level.LOCAL], ids=str)
def test_late_answer_has_the_position_of_its_state(
    readers: int, level: Level, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Queries wait for commands, and commands for queries; what has waited runs before the answer leaves. Some
    queries come between the end of a command and the turn that takes its outcome."""

    random = Random(1)

    def run_late(self: InlineRunner, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        if random.random() < 0.5:
            work()
            return True
        asyncio.get_running_loop().call_later(0.003, lambda: (work(), on_late()))
        return False

    async def scenario(world: SimulatedCluster, client: Client) -> None:
        async def read() -> list[tuple[int, Position]]:
            found = []
            for _ in range(40):
                found.append(await client.at(level).call_with_position(Speaker.count))
                await asyncio.sleep(random.random() / 100)
            return found

        await say(client, 1, 1)
        monkeypatch.setattr(InlineRunner, "run", run_late)
        for host in world.hosts:
            queue = cluster.node_of(host).replica(META_GROUP).apply_queue
            queue.on_late = partial(asyncio.get_running_loop().call_later, 0.003, queue.on_late)
        found = await asyncio.gather(
            *(read() for _ in range(readers)), *(say(client, 1, 30) for _ in range(2))
        )
        monkeypatch.undo()
        await client.call(Speaker.say, "end")
        for counted, start in set(chain(*found[:readers])):
            following = await next_words(client.subscribe(Said, start=start), 62 - counted)
            assert following[-1] == "end"

    run_scenario(scenario, seed=1)
