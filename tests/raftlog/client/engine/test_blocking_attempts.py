"""Blocking calls that are sent from the caller's thread, and their hand-over to the engine."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from unittest.mock import patch

import pytest

from raftlog import BlockingClient, Client, TlsFiles
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.admin.certificates import Authority
from raftlog.client import ClientLimits
from raftlog.client.blocking import BlockingCalls
from raftlog.client.engine.blocking_attempts import BlockingAttempts
from raftlog.client.engine.engine import EXECUTED
from raftlog.client.loop_thread import ClientThread
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.server import ServeOptions, Server
from raftlog.transport.client.frames import decode_node_frame, decode_runs
from raftlog.transport.client.link import LinkBroken
from raftlog.transport.client.socket_link import SocketLink
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.raftlog.client.engine.support import OPTIONS, depose_unnoticed
from tests.raftlog.client.unreliable_nodes import SimBlockingDialer, SimThread, block_on
from tests.support.cluster import client_of, cluster_test, followers_of, leader_of, node_of
from tests.support.polling import wait_until
from tests.support.servers import HERE, add_machine, member, member_of_all

PATIENT = ClientLimits(silence_timeout=60, dial_timeout=60, spread=4)
"""With this spread, a sequence number that is never released blocks the fourth command after it."""


def wait_for_link(client):
    """Call until a blocking link has had a response. Before that, large calls use the engine's link."""
    (attempts,) = client._client._running_router().blocking_attempts.values()

    def has_used_link():
        client.call(KeyValue.put, "warm", b"")
        return any(pooled.link.has_response for pooled in attempts._idle.copy())

    wait_until(has_used_link, interval=0.002)


async def run(server, scenario, limits=PATIENT, **options):
    def main():
        with BlockingClient([server.advertised], deadline=60, limits=limits, **options) as client:
            wait_for_link(client)
            scenario(client)

    await asyncio.to_thread(main)


def increment(client, times=1):
    return [client.call(KeyValue.increment, "n") for _ in range(times)]


def lose_responses(error=None):
    """Discard what arrives on blocking links, and then raise `error` if there is one."""
    receive = SocketLink.receive

    def lose(link, timeout):
        if receive(link, timeout) is not None and error is not None:
            raise error

    return patch.object(SocketLink, "receive", lose)


@pytest.fixture
def node(tmp_path):
    return member_of_all(tmp_path, KeyValue, {}, direct_port=0)


def calls_stay_in_the_thread(client):
    before, large = client.reflected, bytes(range(256)) * 3_900
    with patch.object(ClientThread, "run", side_effect=AssertionError):
        client.call(KeyValue.put, "large", large)
        assert client.call(KeyValue.get, "large").value == large
    assert client.reflected > before


@pytest.mark.real
@pytest.mark.medium
async def test_a_call_does_not_use_the_event_loop(node):
    async with node as server:
        await run(server, calls_stay_in_the_thread)


@pytest.mark.real
@pytest.mark.medium
async def test_mutual_tls_and_a_revoked_role(tmp_path):
    authority, access = Authority(tmp_path), tmp_path / "access.toml"
    authority.certify_node("n1", (), days=1)
    authority.certify_client("shop", days=1)
    access.write_text('[write]\nnames = ["shop"]')
    node, shop = (
        TlsFiles(tmp_path / "ca.pem", tmp_path / f"{name}.pem", tmp_path / f"{name}.key", mutual=True)
        for name in ("n1", "shop")
    )

    def scenario(client):
        calls_stay_in_the_thread(client)
        access.write_text('[admin]\nnames = ["ops"]')
        wait_until(lambda: isinstance(client.outcome(KeyValue.get, "warm"), CallFailed))
        with pytest.raises(CallFailed, match="shop"):
            client.call(KeyValue.get, "warm")

    async with member(tmp_path / "data", KeyValue, tls=node, access=access, direct_port=0) as server:
        await run(server, scenario, tls=shop)


@pytest.mark.real
@pytest.mark.medium
async def test_threads_share_one_session(node):
    def scenario(client):
        with ThreadPoolExecutor(8) as pool:
            totals = [total for each in pool.map(increment, [client] * 8, [40] * 8) for total in each]
        assert sorted(totals) == list(range(1, 321))

    async with node as server:
        await run(server, scenario)


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.parametrize("error", [LinkBroken("cut"), None], ids=["broken", "silent"])
async def test_a_command_whose_response_is_lost_is_applied_once(node, error):
    def scenario(client):
        with lose_responses(error):
            assert increment(client) == [1]
        wait_for_link(client)
        assert increment(client, 5) == [2, 3, 4, 5, 6]

    async with node as server:
        await run(server, scenario, ClientLimits(ping_after=0.2, silence_timeout=1.0, spread=4))


@pytest.mark.real
@pytest.mark.medium
async def test_an_interrupt_leaves_the_session_usable(node):
    def scenario(client):
        with lose_responses(KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
            increment(client)
        assert increment(client, 5) == [2, 3, 4, 5, 6]

    async with node as server:
        await run(server, scenario)


@pytest.mark.real
@pytest.mark.medium
async def test_a_sent_command_is_unknown_after_its_deadline(node):
    def scenario(client):
        with lose_responses(), pytest.raises(CallUnknown, match="has not responded"):
            client.options(deadline=1).call(KeyValue.put, "late", b"")
        assert increment(client, 5) == [1, 2, 3, 4, 5]

    async with node as server:
        await run(server, scenario)


@pytest.mark.real
@pytest.mark.medium
async def test_a_call_is_routed_to_a_state_machine_that_was_added_meanwhile(node):
    loop = asyncio.get_running_loop()

    def scenario(client):
        asyncio.run_coroutine_threadsafe(add_machine(server, "counter", Counter), loop).result()
        for total in range(1, 41):
            assert [client.call(Counter.add, 1), *increment(client)] == [total, total]

    async with node as server:
        await run(server, scenario)


@pytest.mark.real
@pytest.mark.medium
async def test_increments_count_once_when_the_leader_stops(tmp_path):
    loop, receive, running = asyncio.get_running_loop(), SocketLink.receive, {}

    def scenario(client):
        (attempts,) = client._client._running_router().blocking_attempts.values()

        def stop_leader_and_lose_result(link, timeout):
            frame = receive(link, timeout)
            runs = frame and decode_runs(decode_node_frame(frame).replies)
            if len(running) < 3 or not runs or runs[0][1][0].kind not in EXECUTED:
                return frame
            # The increment is committed, so the next leader must recognize the retry.
            asyncio.run_coroutine_threadsafe(running.pop(attempts._engine.address).aclose(), loop).result()
            return None

        totals = []
        with patch.object(SocketLink, "receive", stop_leader_and_lose_result):
            wait_until(lambda: totals.extend(increment(client)) or len(running) < 3)
        wait_for_link(client)
        totals += increment(client, 5)
        assert totals == list(range(1, len(totals) + 1))

    async with AsyncExitStack() as cluster, Operator() as operator:
        for name in ("n1", "n2", "n3"):
            stack = await cluster.enter_async_context(AsyncExitStack())
            options = ServeOptions(
                data_dir=tmp_path / name, name=name, listen=HERE, machine=KeyValue, direct_port=0
            )
            server = await stack.enter_async_context(Server(options))
            running[server.advertised] = stack
        await initialise(operator, list(running), wait=60)
        await run(server, scenario)


# The remaining tests run in virtual time.


async def in_thread(function, *arguments):
    """Run a blocking function in a `SimThread`, and return its result."""
    results = []
    await SimThread(lambda: results.append(function(*arguments))).join()
    return results[0]


@asynccontextmanager
async def caller_of(world):
    """Yield a blocking client of the leader, as soon as the client has a blocking link. The link is still unused."""
    dialer = SimBlockingDialer(world.network, "caller")
    async with Client([f"{leader_of(world).name}:2"], dialer=dialer, random=Random(1), deadline=20) as client:
        caller = BlockingCalls(block_on, lambda: client)
        await client.call(KeyValue.put, "key", b"old")
        (attempts,) = client._running_router().blocking_attempts.values()
        while not attempts._idle:
            await in_thread(caller.call, KeyValue.put, "key", b"old")
            await asyncio.sleep(0.05)
        yield caller
    await dialer.close()


def spy_on(method):
    return patch.object(BlockingAttempts, method.__name__, autospec=True, side_effect=method)


@cluster_test(**OPTIONS)
async def test_a_deposed_leader_cannot_confirm_a_blocking_read(world):
    async with caller_of(world) as caller:
        for _ in range(60):
            await in_thread(caller.call, KeyValue.get, "key")
        old = leader_of(world)
        async with client_of(world, "writer", [await depose_unnoticed(world)]) as writer:
            await writer.call(KeyValue.put, "key", b"new")
        world.network.isolate("caller", [host.name for host in world.hosts if host is not old])
        counts = node_of(old).replica(0).counts
        before = counts.witnessed_reads
        with spy_on(BlockingAttempts._await_witnessed) as await_witnessed:
            reading = asyncio.create_task(in_thread(caller.call, KeyValue.get, "key"))
            await asyncio.sleep(0.1)
        assert (await_witnessed.call_count, counts.witnessed_reads) == (1, before + 1)
        world.network.heal()
        assert (await reading).value == b"new"


@cluster_test(**OPTIONS)
async def test_a_late_witness_does_not_repeat_a_blocking_query(world):
    async with caller_of(world) as caller:
        for _ in range(60):
            await in_thread(caller.call, KeyValue.get, "key")
        world.network.isolate("caller", [host.name for host in followers_of(world)])
        with (
            spy_on(BlockingAttempts._await_witnessed) as await_witnessed,
            patch.object(KeyValue, "query", autospec=True, side_effect=KeyValue.query) as query,
        ):
            assert (await in_thread(caller.call, KeyValue.get, "key")).value == b"old"
        assert (await_witnessed.call_count, query.call_count) == (1, 1)


@cluster_test(**OPTIONS)
async def test_a_blocking_writer_leaves_a_replaced_leader_that_still_responds(world):
    async with caller_of(world) as caller:
        await depose_unnoticed(world)
        began = world.loop.time()
        with spy_on(BlockingAttempts._await_response) as await_response:
            assert await in_thread(caller.call, KeyValue.increment, "n") == 1
        assert await_response.called
        assert world.loop.time() - began < 1.4


@pytest.mark.parametrize("is_link_used", [False, True])
@cluster_test(**OPTIONS)
async def test_a_slow_upload_of_a_blocking_caller_is_sent_once(world, is_link_used):
    large, rate = bytes(300_000), 50_000
    async with caller_of(world) as caller:
        if is_link_used:
            await in_thread(caller.call, KeyValue.get, "key")
        for host in world.hosts:
            world.network.narrow("caller", host.name, rate)
        began = world.loop.time()
        with spy_on(BlockingAttempts._await_response) as await_response:
            await in_thread(caller.call, KeyValue.put, "large", large)
        assert world.loop.time() - began < 1.1 * len(large) / rate
        assert await_response.called is is_link_used


@cluster_test(**OPTIONS)
async def test_a_move_to_the_leader_does_not_interrupt_a_blocking_transfer(world):
    leader, follower, large = leader_of(world), followers_of(world)[0], bytes(300_000)
    world.network.isolate("caller", [leader.name])
    dialer = SimBlockingDialer(world.network, "caller")
    async with Client([f"{follower.name}:2"], dialer=dialer, random=Random(1), deadline=30) as client:
        caller = BlockingCalls(block_on, lambda: client)
        await client.call(KeyValue.put, "large", large)
        for _ in range(30):
            await in_thread(caller.call, KeyValue.get, "key")
        world.network.heal()
        await asyncio.sleep(10)
        world.network.narrow(follower.name, "caller", 50_000)
        world.network.slow("caller", leader.name, 500_000)
        await in_thread(caller.call, KeyValue.get, "the response names the leader")
        with patch.object(KeyValue, "query", autospec=True, side_effect=KeyValue.query) as query:
            assert (await in_thread(caller.call, KeyValue.get, "large")).value == large
        ((engine, attempts),) = client._running_router().blocking_attempts.items()
        await asyncio.sleep(1)
        assert (query.call_count, engine.address, attempts._open) == (1, f"{leader.name}:2", {})
    await dialer.close()
