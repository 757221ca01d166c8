"""Clients on generated networks: calls succeed, stay linearizable, and are not slower than ordinary reads."""

import asyncio
from itertools import permutations
from random import Random
from statistics import quantiles
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from raftlog import CallFailed, Client
from raftlog.client.engine.witnessed_reads import WitnessedReads
from raftlog.core.versions import LEVEL
from raftlog.machine.event import BEGINNING
from raftlog.node.calls.proposals import ProposalQueue
from raftlog.server.services.client_stream import ClientStream
from raftlog.testing.client_link import SimDialer
from raftlog.testing.network import NetworkConditions
from raftlog.transport.client.link import Purpose
from statemachines.kv import Changed, KeyValue
from tests.support.cluster import client_of, cluster_test, followers_of, leader_of, run_cluster
from tests.support.seeds import few

HOST = "application"
LARGE = Random(1).randbytes(300_000)
STEADY = NetworkConditions(delay=(1_000, 1_100))


def client_behind(world, entrance, random):
    """Return a client that reaches the nodes directly, through a tunnel to each, or through one balancer."""
    dialer, nodes = SimDialer(world.network, HOST), [f"{host.name}:2" for host in world.hosts]
    tunnels = {f"tunnel:{port}": node for port, node in enumerate(nodes, 1)}

    async def dial(address, purpose=Purpose.CALLS):
        if entrance == "direct":
            return await dialer.dial(address, purpose)
        if address in nodes:
            await asyncio.Event().wait()  # the nodes' own addresses lead nowhere
        reachable = [node for node in nodes if not world.network.is_cut(HOST, node.removesuffix(":2"))]
        return await dialer.dial(tunnels.get(address) or random.choice(reachable), purpose)

    addresses = {"direct": nodes, "tunnels": [*tunnels], "balancer": ["balancer:1"]}[entrance]
    return Client(addresses, dialer=SimpleNamespace(dial=dial), random=random, deadline=60)


def change_network(world, random):
    """Generate delays, rates and dropped routes that leave the client at least one node."""
    network, names = world.network, [host.name for host in world.hosts]
    network.heal()
    network.conditions = NetworkConditions(delay=STEADY.delay, loss=random.choice((0, 0, 0.01)))
    distances = {name: random.choice((0, 0, 3_000, 40_000)) for name in names}
    for origin, target in permutations(names, 2):
        network.slow(origin, target, max(distances[origin], distances[target]))
    rate = random.choice((None, None, 60_000))
    for name in names:
        delay = distances[name] + random.choice((0, 0, 0, 10_000, 100_000))
        for route in ((HOST, name), (name, HOST)):
            network.slow(*route, delay)
            network.narrow(*route, rate)
    network.isolate(HOST, random.sample(names, random.choice((0, 0, 1, len(names) - 1))))


class Counter:
    """One writer increments a key, so a read is linearizable if it lies between what is known and what was sent."""

    def __init__(self, client):
        self._client, self._known, self._sent = client, 0, 0

    async def write(self):
        self._sent += 1
        assert await self._client.call(KeyValue.increment, "n") == self._sent
        self._known = self._sent

    async def read(self):
        known, began = self._known, asyncio.get_running_loop().time()
        value = int((await self._client.call(KeyValue.get, "n")).value)
        assert known <= value <= self._sent
        self._known = max(self._known, value)
        return asyncio.get_running_loop().time() - began


async def repeat(work, seconds, pause):
    loop, results = asyncio.get_running_loop(), []
    until = loop.time() + seconds
    while loop.time() < until:
        results.append(await work())
        await asyncio.sleep(pause)
    return results


async def median_and_tail(counter):
    times = []
    for _ in range(80):
        times.append(await counter.read())
        await asyncio.sleep(0.013)
    deciles = quantiles(times, n=10)
    return deciles[4], deciles[8]


@pytest.mark.parametrize("seed", few(range(300), 3, sample=12))
def test_calls_succeed_on_any_network_that_leaves_one_node(seed):
    random = Random(seed)

    async def transfer(client):
        await client.call(KeyValue.put, "large", LARGE)
        assert (await client.call(KeyValue.get, "large")).value == LARGE

    async def disturb(world):
        host = random.choice(world.hosts)
        await host.stop()
        await asyncio.sleep(random.uniform(0, 2))
        await host.start()

    async def scenario(world):
        async with client_behind(world, ("direct", "tunnels", "balancer")[seed % 3], random) as client:
            await (counter := Counter(client)).write()
            for _ in range(2):
                change_network(world, random)
                loads = (
                    repeat(counter.read, 3, 0.04),
                    repeat(counter.read, 3, 0.1),
                    repeat(counter.write, 3, 0.2),
                )
                await asyncio.gather(*loads, transfer(client), disturb(world))
            change_network(world, random)
            world.network.conditions = STEADY
            await asyncio.gather(repeat(counter.read, 10, 0.05), repeat(counter.write, 10, 1))
            default = await median_and_tail(counter)
            with patch.object(WitnessedReads, "usable_choice", return_value=None):
                ordinary = await median_and_tail(counter)
            assert default[0] <= 1.25 * ordinary[0]
            assert default[1] <= 1.25 * ordinary[1]

    run_cluster(
        scenario, machine=KeyValue, nodes=random.choice((3, 5)), seed=seed, weather=STEADY, first_level=LEVEL
    )


@cluster_test(machine=KeyValue, weather=STEADY)
async def test_witnesses_that_stall_now_and_then_do_not_slow_a_tenth_of_the_reads(world):
    async def stall():
        while True:
            for delay, seconds in ((15_000, 0.015), (0, 0.045)):
                for host in followers_of(world):
                    world.network.slow(HOST, host.name, delay)
                await asyncio.sleep(seconds)

    async with client_of(world, HOST, [leader_of(world)]) as client:
        await (counter := Counter(client)).write()
        await repeat(counter.read, 2, 0.013)
        stalling = asyncio.create_task(stall())
        await repeat(counter.read, 3, 0.013)
        _, tail = await median_and_tail(counter)
        stalling.cancel()
        assert tail < 0.005


@cluster_test(machine=KeyValue, nodes=5, weather=STEADY)
async def test_a_client_that_reaches_only_a_follower_never_stalls(world):
    reachable = followers_of(world)[0]
    world.network.isolate(HOST, [host.name for host in world.hosts if host is not reachable])
    async with client_of(world, HOST) as client:
        async with asyncio.timeout(2.2):
            await (counter := Counter(client)).write()
        assert max(await repeat(counter.read, 20, 0.2)) < 0.02


@pytest.mark.parametrize("rate", [8_000, 50_000])
@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_slow_transfer_is_sent_once_in_either_direction(world, rate):
    for host in world.hosts:
        world.network.narrow(HOST, host.name, rate)
        world.network.narrow(host.name, HOST, rate)
    seconds = 1.1 * len(LARGE) / rate
    async with client_of(world, HOST, [leader_of(world)], session=False, deadline=seconds) as client:
        await client.call(KeyValue.put, "large", LARGE)
        assert (await client.call(KeyValue.get, "large")).value == LARGE
        async with asyncio.timeout(seconds), client.subscribe(Changed, start=BEGINNING) as changes:
            assert (await anext(changes)).value == LARGE


@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_move_to_the_leader_does_not_interrupt_a_transfer(world):
    async with client_of(world, "writer") as client:
        await client.call(KeyValue.put, "large", LARGE)
    world.network.narrow(followers_of(world)[0].name, HOST, 100_000)
    with patch.object(KeyValue, "query", autospec=True, side_effect=KeyValue.query) as query:
        async with client_of(world, HOST, followers_of(world)[:1]) as client:
            await client.call(KeyValue.get, "the response names the leader")
            assert (await client.call(KeyValue.get, "large")).value == LARGE
    assert query.call_count == 2


@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_slow_first_response_is_not_blamed_on_a_new_leader(world):
    async with client_behind(world, "tunnels", Random(1)) as client:
        frames, handle = [], ClientStream._handle_frame

        def only_probes(stream, frame):
            return handle(stream, frame) if frame.probe else frames.append(frame)

        with (
            patch.object(ClientStream, "_handle_frame", only_probes),
            pytest.raises(CallFailed, match="not responded"),
        ):
            await client.options(deadline=2.5).call(KeyValue.get, "key")
        assert sum(bool(frame.queries) for frame in frames) == 1


@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_first_call_is_sent_in_pieces_over_a_very_long_link(world):
    leader = leader_of(world)
    for route in ((HOST, leader.name), (leader.name, HOST)):
        world.network.slow(*route, 550_000)
        world.network.narrow(*route, 10_000)
    async with client_of(world, HOST, [leader], session=False, deadline=40) as client:
        await client.call(KeyValue.put, "large", LARGE)


@pytest.mark.parametrize("session", [True, False])
@cluster_test(machine=KeyValue, weather=STEADY)
async def test_an_upload_succeeds_if_a_fast_link_suddenly_slows_down(world, session):
    async with client_of(world, HOST, [leader_of(world)], session=session, deadline=40) as client:
        await client.call(KeyValue.put, "large", 3 * LARGE)
        for host in world.hosts:
            world.network.narrow(HOST, host.name, 20_000)
        await client.call(KeyValue.put, "large", LARGE)


@pytest.mark.parametrize("session", [True, False])
@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_forwarded_command_is_sent_once_over_a_narrow_link_between_nodes(world, session):
    follower, submit = followers_of(world)[0], ProposalQueue.submit_forwarded
    world.network.isolate(HOST, [host.name for host in world.hosts if host is not follower])

    def arrive(queue, sender, forward, *rest):  # heartbeats have their own connection, and are not delayed
        world.loop.call_later(len(forward.commands) / 30_000, submit, queue, sender, forward, *rest)

    with patch.object(ProposalQueue, "submit_forwarded", arrive):
        async with client_of(world, HOST, [follower], session=session, deadline=12) as client:
            await client.call(KeyValue.put, "large", LARGE)


@cluster_test(machine=KeyValue, weather=STEADY)
async def test_a_client_that_a_balancer_has_sent_to_the_leader_asks_the_other_nodes_too(world):
    leader, dialer = leader_of(world), SimDialer(world.network, HOST)

    async def dial(address, purpose=Purpose.CALLS):
        return await dialer.dial(address.replace("balancer:1", f"{leader.name}:2"), purpose)

    async with Client(
        ["balancer:1"], dialer=SimpleNamespace(dial=dial), random=Random(1), deadline=2.5
    ) as client:
        await (counter := Counter(client)).write()
        world.network.isolate(leader.name, [HOST, *(host.name for host in followers_of(world))])
        await counter.write()
