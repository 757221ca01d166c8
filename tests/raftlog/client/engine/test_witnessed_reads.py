"""Reads in one round trip, their fallbacks, and the search for a silent leader's successor, in virtual time."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from itertools import product
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from types import SimpleNamespace
from unittest.mock import Mock, PropertyMock, patch

import pytest
from msgspec.structs import replace

from raftlog import CallFailed, CallUnknown, Client, Level
from raftlog.client import ClientLimits
from raftlog.client.engine.witnessed_reads import READS_BEFORE_WITNESSES, WitnessedReads
from raftlog.client.probes import IDLE_SECONDS, ProbeStream
from raftlog.machine.result import Kind, refusal
from raftlog.node.client_requests import ClientRequests
from raftlog.node.replica import Replica
from raftlog.testing.client_link import SimDialer
from raftlog.testing.server import SimPorts
from statemachines.kv import KeyValue
from statemachines.sql import Sql
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.raftlog.client.engine.support import OPTIONS, depose_unnoticed
from tests.support.cluster import (
    client_of,
    cluster_test,
    followers_of,
    leader_of,
    node_of,
    run_cluster,
    wait_for_leader,
)

TRIP = 0.02


async def trips(world, client):
    began = world.loop.time()
    await client.call(KeyValue.get, "key")
    return round((world.loop.time() - began) / TRIP)


async def many_trips(world, client, count=60):
    return [await trips(world, client) for _ in range(count)]


@asynccontextmanager
async def reader_of(world, **options):
    async with client_of(world, "reader", [leader_of(world)], **options) as client:
        await client.call(KeyValue.put, "key", b"old")
        await many_trips(world, client)
        yield client


def probed_hosts(world, client):
    streams = client._running_router().probes._streams
    return [host for host in world.hosts if (each := streams.get(f"{host.name}:2")) and not each.has_ended]


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 5])
def test_a_read_takes_one_round_trip(nodes):
    async def scenario(world):
        async with reader_of(world) as client:
            assert set(await many_trips(world, client)) == {1}
            assert set(await asyncio.gather(*(trips(world, client) for _ in range(300)))) == {1}
            assert len(probed_hosts(world, client)) == nodes // 2
            await asyncio.sleep(IDLE_SECONDS + 2)
            assert not probed_hosts(world, client)
            assert (await many_trips(world, client))[-1] == 1

    run_cluster(scenario, nodes=nodes, **OPTIONS)


@cluster_test(**OPTIONS)
async def test_clients_that_would_gain_nothing_open_no_stream(world):
    async with client_of(world, "reader") as client:
        for _ in range(3):
            await many_trips(world, client, READS_BEFORE_WITNESSES - 1)
            await many_trips(world, client.at(Level.LEASE))
            await asyncio.sleep(IDLE_SECONDS)
        assert not client._running_router().probes._streams
    async with reader_of(world, follow=False) as client:
        assert await trips(world, client) == 2


@cluster_test(machine=KeyValue)
async def test_a_short_program_opens_no_stream(world):
    async with client_of(world, "reader") as client:
        await many_trips(world, client, 30)
        assert not client._running_router().probes._streams


@cluster_test(**OPTIONS)
async def test_a_silent_witness_delays_two_reads_and_repeats_no_query(world):
    async with reader_of(world) as client:
        (witness,) = probed_hosts(world, client)
        world.network.isolate("reader", [witness.name])
        with patch.object(KeyValue, "query", autospec=True, side_effect=KeyValue.query) as query:
            first, second, *later = await many_trips(world, client, 200)
        assert (first, second, max(later), later[-1], query.call_count) == (4, 4, 2, 1, 200)


@cluster_test(**OPTIONS)
async def test_a_leader_that_a_long_call_blocks_is_asked_again(world):
    async with reader_of(world) as client:
        world.network.isolate("reader", [host.name for host in followers_of(world)])
        node = node_of(leader_of(world))
        busy = replace(node.status_frame(0), held_up_by="a query is still running")
        with patch.object(KeyValue, "query", autospec=True, side_effect=KeyValue.query) as query:
            with (
                patch.object(node, "status_frame", return_value=busy),
                patch.object(node, "read", lambda group, level, done: done(refusal(Kind.FAILED, "busy"))),
            ):
                reading = asyncio.create_task(client.call(KeyValue.get, "key"))
                await asyncio.sleep(1)
                assert not reading.done()
            assert ((await reading).value, query.call_count) == (b"old", 1)


@cluster_test(**OPTIONS)
async def test_the_leader_confirms_although_withheld_reads_fill_the_window(world):
    async with reader_of(world, limits=ClientLimits(window_calls=4)) as client:
        world.network.isolate("reader", [host.name for host in followers_of(world)])
        assert max(await asyncio.gather(*(trips(world, client) for _ in range(4)))) == 4


@cluster_test(**OPTIONS)
async def test_a_distant_witness_is_dropped_once_ordinary_reads_are_faster(world):
    near, far = followers_of(world)
    for origin in ("reader", leader_of(world).name):
        world.network.slow(origin, far.name, 200_000)
    await near.stop()
    async with reader_of(world) as client:
        assert probed_hosts(world, client) == [far]
        await near.start()
        await asyncio.sleep(2)
        assert max((await many_trips(world, client))[20:]) <= 2


@pytest.mark.parametrize("is_linked", [True, False])
@cluster_test(**OPTIONS)
async def test_a_deposed_leader_cannot_confirm_in_place_of_a_silent_witness(world, is_linked):
    async with reader_of(world) as client:
        old = leader_of(world)
        async with client_of(world, "writer", [await depose_unnoticed(world)]) as writer:
            await writer.call(KeyValue.put, "key", b"new")
        world.network.isolate("reader", [host.name for host in world.hosts if host is not old])
        world.network.slow(old.name, "reader", 0 if is_linked else 300_000)
        reading = asyncio.create_task(client.call(KeyValue.get, "key"))
        await asyncio.sleep(0.1)
        # As a follower, the node then confirms the empty read through its new leader, in a later term.
        for host in world.hosts:
            world.network.restore(old.name, host.name)
            world.network.restore(host.name, old.name)
        assert (await reading).value == b"new"


@cluster_test(**OPTIONS)
async def test_witnesses_that_become_slower_than_the_leader_are_dropped(world):
    async with reader_of(world) as client:
        for host in followers_of(world):
            world.network.slow("reader", host.name, 40_000)
        assert (await many_trips(world, client, 32))[0] == 3
        assert set(await many_trips(world, client, 300)) == {2}


@cluster_test(**OPTIONS)
async def test_crowded_followers_decline(world):
    async with reader_of(world) as client:
        for host in followers_of(world):
            host.server.context.connections.add_port(lambda: 2048)
        assert set((await many_trips(world, client))[1:]) == {2}


@cluster_test(**OPTIONS)
async def test_a_crowded_leader_makes_no_offer(world):
    leader_of(world).server.context.connections.add_port(lambda: 2048)
    async with reader_of(world) as client:
        assert not client._running_router().probes._streams


@cluster_test(nodes=5, **OPTIONS)
async def test_a_round_needs_the_exact_confirmation_of_each_witness(world):
    def reports_of(witness):
        """Return the right report, and then wrong reports."""
        right = node_of(world.hosts[witness.confirmation.node - 1]).report_leader(0)
        wrong = [replace(right.confirmation, **{field: 99}) for field in ("group", "node", "term", "leader")]
        wrong += [None, *(each.confirmation for each in choice.witnesses if each is not witness)]
        return [
            right,
            None,
            replace(right, cluster_id=99),
            *(replace(right, confirmation=each) for each in wrong),
        ]

    def begin(begin_round):
        reads.choice = choice
        for witness in choice.witnesses:
            witness.stream.is_responsive = True
        return begin_round()

    with patch.object(
        WitnessedReads, "begin_round", autospec=True, side_effect=WitnessedReads.begin_round
    ) as spy:
        async with reader_of(world):
            (reads,) = spy.call_args.args
            choice = reads.choice
    for number, reports in enumerate(product(*map(reports_of, choice.witnesses))):
        for order in ((0, 1), (1, 0)):
            with patch.object(ProbeStream, "ask") as ask:
                round_ = begin(reads.begin_round)
            for position in order:
                assert not round_.is_confirmed
                ask.call_args_list[position].args[1](reports[position])
            assert bool(round_.is_confirmed) is (reads.choice is choice) is (number == 0)
        links = [SimpleNamespace(receive=Mock(return_value=report)) for report in reports]
        with patch.object(ProbeStream, "ask_blocking", side_effect=[*links, links[0], None]):
            assert bool(begin(reads.begin_blocking_round).wait()) is (number == 0)
            assert begin(reads.begin_blocking_round) is None
        assert [link.receive.call_count for link in links] == [2, 1], "only `receive` releases a link"


@pytest.mark.parametrize("nodes, is_silent", list(product((3, 5), (False, True))))
def test_the_results_of_a_deposed_leader_are_discarded(nodes, is_silent):
    async def scenario(world):
        async with reader_of(world) as client:
            counts = node_of(leader_of(world)).replica(0).counts
            informed, *loyal = probed_hosts(world, client)
            async with client_of(world, "writer", [await depose_unnoticed(world, loyal)]) as writer:
                await writer.call(KeyValue.put, "key", b"new")
            world.network.slow(informed.name, "reader", 400_000 if is_silent else 20_000)
            before = counts.witnessed_reads
            levels = Level.LOCAL, Level.LINEARIZABLE, Level.LINEARIZABLE, Level.LEASE, Level.LINEARIZABLE
            reading = asyncio.gather(*(client.at(level).call(KeyValue.get, "key") for level in levels))
            await asyncio.sleep(0.5)
            assert counts.witnessed_reads == before + 2
            world.network.heal()
            assert [found.value for found in await reading] == [b"old", *[b"new"] * 4]

    run_cluster(scenario, nodes=nodes, **OPTIONS)


@cluster_test(**OPTIONS)
async def test_a_read_waits_until_the_leader_has_applied_what_is_committed(world):
    async with reader_of(world) as client, client_of(world, "writer", [leader_of(world)]) as writer:
        await writer.call(KeyValue.put, "key", b"old")
        with patch.object(node_of(leader_of(world)).replica(0).state, "apply", return_value=False):
            writing = asyncio.create_task(writer.call(KeyValue.put, "key", b"new"))
            await asyncio.sleep(0.2)
            reading = asyncio.create_task(client.call(KeyValue.get, "key"))
            await asyncio.sleep(0.1)
        assert (await reading).value == b"new"
        await writing


@pytest.fixture
def databases_in_files(monkeypatch, tmp_path):
    """Only a database in a file has snapshots."""
    folders = [Path(mkdtemp(dir=tmp_path)) for _ in range(3)]
    by_host = defaultdict(folders.pop)
    monkeypatch.setattr(SimPorts, "scratch", lambda ports, _: by_host[ports])


@pytest.mark.usefixtures("databases_in_files")
@cluster_test(**OPTIONS | {"machine": Sql})
async def test_a_transaction_does_not_return_to_the_snapshot_of_a_discarded_read(world):
    old, transaction = leader_of(world), Transaction(1, 0)
    async with client_of(world, "reader", [old]) as client:
        await client.call(Sql.transact, Transaction(2, 0), [Step("create table t (x)")])
        for _ in range(60):
            await client.call(Sql.leave, 0)
        async with client_of(world, "writer", [await depose_unnoticed(world)]) as writer:
            await writer.call(Sql.transact, Transaction(3, 0), [Step("insert into t values (1)")])
        world.network.cut(old.name, "reader")
        await client.call(Sql.step, transaction, 0, Step("select 1"))  # runs at both leaders
        world.network.heal()
        async with client_of(
            world, "back", [old], follow=False, level=Level.at_least(client.reflected)
        ) as back:
            answer = await back.call(Sql.step, transaction, 1, Step("select x from t"))
        assert len(answer.rows) == 1


@cluster_test(**OPTIONS)
async def test_a_withheld_result_keeps_its_position_and_its_deadline(world):
    async with reader_of(world) as client:
        _, position = await client.call_with_position(KeyValue.get, "key")
        world.network.slow(probed_hosts(world, client)[0].name, "reader", 55_000)
        reading = asyncio.create_task(client.call_with_position(KeyValue.get, "key"))
        await asyncio.sleep(0.002)
        await client.call(KeyValue.put, "key", b"new")
        assert not reading.done()
        found, read_at = await reading
        assert (found.value, read_at) == (b"old", position)
        world.network.isolate("reader", [host.name for host in followers_of(world)])
        with pytest.raises(CallFailed):
            await client.options(deadline=0.03).call(KeyValue.get, "key")
        assert (await client.call(KeyValue.get, "key")).value == b"new"


@pytest.mark.parametrize("seed", range(4))
def test_a_writer_leaves_a_silent_leader_once_another_is_elected(seed):
    async def scenario(world):
        async with client_of(world, "writer", [leader_of(world)]) as client:
            await client.call(KeyValue.increment, "n")
            others = followers_of(world)
            world.network.isolate(leader_of(world).name, ["writer", *(host.name for host in others)])
            writing = asyncio.create_task(client.call(KeyValue.increment, "n"))
            await wait_for_leader(world, among=others)
            async with asyncio.timeout(0.4):
                assert await writing == 2

    run_cluster(scenario, seed=seed, **OPTIONS)


@pytest.mark.parametrize("session", [True, False])
@pytest.mark.parametrize("responds", [True, False])
@cluster_test(**OPTIONS)
async def test_a_writer_leaves_a_replaced_leader_that_has_not_stepped_down(world, responds, session):
    async with client_of(world, "writer", [old := leader_of(world)], session=session) as client:
        await client.call(KeyValue.increment, "n")
        await depose_unnoticed(world)
        if not responds:
            world.network.isolate(old.name, ["writer"])
        async with asyncio.timeout(1.4):
            outcome = await client.outcome(KeyValue.increment, "n")
            assert outcome.value == 2 if session else isinstance(outcome, CallUnknown)
            assert await client.call(KeyValue.increment, "n") == 2 + session


@cluster_test(**OPTIONS)
async def test_a_reader_learns_of_the_new_leader_from_its_witness(world):
    async with reader_of(world) as client:
        world.network.isolate(leader_of(world).name, ["reader"])
        await depose_unnoticed(world)
        assert await trips(world, client) * TRIP < 0.3


@cluster_test(**OPTIONS)
async def test_a_new_leader_does_not_interrupt_a_download_from_the_old_leader(world):
    large, rate = bytes(300_000), 100_000
    async with reader_of(world) as client:
        await client.call(KeyValue.put, "large", large)
        for host in world.hosts:
            world.network.narrow(host.name, "reader", rate)
        await depose_unnoticed(world)
        async with asyncio.timeout(1.1 * len(large) / rate):
            download = asyncio.create_task(client.at(Level.LOCAL).call(KeyValue.get, "large"))
            await asyncio.sleep(1)
            # The witness of this read reports the later term, which starts the search for the new leader.
            reading = asyncio.create_task(client.call(KeyValue.get, "key"))
            assert (await download).value == large
        world.network.heal()
        await reading


@cluster_test(**OPTIONS)
async def test_a_client_stays_with_a_slow_leader_that_still_leads(world):
    async with reader_of(world) as client:
        world.network.slow(leader_of(world).name, "reader", 2_000_000)
        assert await trips(world, client) == 101


@pytest.mark.parametrize("reached,expected", [((0,), 2), ((0, 0, 1, 1), 2), ((0, 1, 2), 1)])
def test_behind_a_proxy_only_distinct_followers_are_witnesses(reached, expected):
    async def scenario(world):
        hosts = [leader_of(world), *followers_of(world)]
        routes = {f"proxy:{port}": f"{hosts[number].name}:2" for port, number in enumerate(reached, 1)}
        dialer, starts_at_leader = SimDialer(world.network, "reader"), Random(0)
        starts_at_leader.randrange = lambda _: 0
        proxy = SimpleNamespace(dial=lambda address: dialer.dial(routes[address]))
        async with Client(list(routes), dialer=proxy, random=starts_at_leader) as client:
            assert set((await many_trips(world, client))[-20:]) == {expected}
        await dialer.close()

    run_cluster(scenario, nodes=5, **OPTIONS)


@cluster_test(**OPTIONS)
async def test_a_node_rejects_witnesses_that_prove_nothing(world):
    leader, follower, done = node_of(leader_of(world)), node_of(followers_of(world)[0]), Mock()
    await asyncio.sleep(1)
    offer = leader.offer_witnesses(0)
    for node, group, named in (
        (leader, 0, replace(offer, nodes=())),
        (leader, 9, offer),
        (follower, 0, offer),
    ):
        assert not node.read_witnessed(group, named, done)
    for reason in (
        patch.object(ClientRequests, "_is_sealed"),
        patch.object(Replica, "has_ended", PropertyMock(), create=True),
    ):
        with reason:
            assert not leader.read_witnessed(0, offer, done)
            assert leader.offer_witnesses(0) is follower.report_leader(0).confirmation is None
    assert not done.called
