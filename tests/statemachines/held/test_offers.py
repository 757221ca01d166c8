"""The subscription that the waiters of one client share, on a simulated cluster."""

import asyncio
from typing import Any

from raftlog import Client, Subscription
from statemachines.held import held, offers
from statemachines.held.offers import LINGER_SECONDS, Offers
from tests.statemachines.held.waiters import enter, locks_test, now, until_waiting
from tests.support.cluster import SimulatedCluster, client_of, leader_of


class Recording:
    """A client that keeps its subscriptions."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.subscriptions: list[Subscription] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def subscribe(self, *kinds: Any, **options: Any) -> Subscription:
        self.subscriptions.append(self._client.subscribe(*kinds, **options))
        return self.subscriptions[-1]


async def queue_up(owner: Client, client: Any, count: int) -> list[asyncio.Task]:
    waiters = []
    for number in range(count):
        waiters.append(asyncio.create_task(enter(client)))
        await until_waiting(owner, number + 1)
    return waiters


async def assert_served_in_order_at_once(waiters: list[asyncio.Task]) -> None:
    released, turns = now(), await asyncio.gather(*waiters)
    assert turns == sorted(turns)
    assert turns[-1][1] - released < 0.4


@locks_test
async def test_waiters_share_one_subscription_until_nobody_has_waited_for_a_while(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "ann") as ann, client_of(world, "bob") as inner:
        bob = Recording(inner)
        await enter(bob)
        assert not bob.subscriptions
        for subscriptions in (1, 2):
            for count in (4, 1):
                async with held(ann, "a"):
                    waiters = await queue_up(ann, bob, count)
                    await asyncio.sleep(2 * LINGER_SECONDS)
                await assert_served_in_order_at_once(waiters)
            assert len(bob.subscriptions) == subscriptions
            await asyncio.sleep(2 * LINGER_SECONDS)
            assert bob.subscriptions[-1].closed
            assert all(client != id(bob) for client, _ in offers._shared)


@locks_test
async def test_a_cancelled_waiter_leaves_the_subscription_to_the_others(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann, client_of(world, "bob") as bob:
        async with held(ann, "a"):
            first, *others = await queue_up(ann, bob, 3)
            first.cancel()
            await asyncio.wait([first])
            await asyncio.sleep(2 * LINGER_SECONDS)
        await assert_served_in_order_at_once(others)


@locks_test
async def test_waiters_poll_after_the_subscription_ends_and_a_new_waiter_subscribes(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "ann") as ann, client_of(world, "bob") as inner:
        bob = Recording(inner)
        async with held(ann, "a"):
            waiters = await queue_up(ann, bob, 2)
            await bob.subscriptions[0].close()
        released = now()
        assert (await asyncio.gather(*waiters))[-1][1] - released < 1.5
        async with held(ann, "a"):
            waiters = await queue_up(ann, bob, 2)
        await assert_served_in_order_at_once(waiters)
        assert len(bob.subscriptions) == 2


@locks_test
async def test_offers_come_from_the_leader(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann:
        clients = [Recording(ann) for _ in range(8)]
        async with held(ann, "a"):
            waiters = [asyncio.create_task(enter(client)) for client in clients]
            await until_waiting(ann, len(clients))
        await asyncio.gather(*waiters)
        hosts = {client.subscriptions[0]._address.partition(":")[0] for client in clients}
        assert hosts == {leader_of(world).name}


async def test_holder_names_stay_unique_and_keep_their_prefix_when_the_counter_wraps(monkeypatch) -> None:
    monkeypatch.setattr("secrets.randbits", lambda bits: 0x12345678_FFFFFFFF)
    with Offers.shared(Client(["127.0.0.1:1"]), "web") as shared:
        names = [shared.new_holder() for _ in range(2)]
    assert names == ["web#12345678ffffffff", "web#1234567800000000"]
