"""Handlers on simulated clusters."""

import asyncio
import socket
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise

import pytest

from jepsen_like import SimulationFailed, simulate
from raftlog import CallFailed
from raftlog.admin.reports.handlers import describe_handlers, known_handlers, unreported_groups
from raftlog.admin.reports.status import cluster_warnings
from raftlog.core.ids import ClusterId
from raftlog.core.raft import Raft
from raftlog.core.ready import NoSpace
from raftlog.machine.builtin import idempotency
from raftlog.machine.builtin.outbox import Outbox
from raftlog.machine.event import Position
from raftlog.machine.state_machine import OUTBOX
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.testing.network import NetworkConditions
from statemachines.kv import KeyValue
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.raftlog.server.handlers import shop
from tests.raftlog.server.handlers.shop import Closed, PlainShop, Shop, SmallShop
from tests.support.cluster import (
    SMALL,
    SimulatedCluster,
    client_of,
    cluster_test,
    follower_of,
    leader_of,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.placement import add_placed
from tests.support.polling import until


class Receiver:
    """Records each attempt, and then runs `behaviour`."""

    def __init__(self):
        self.attempts, self.times, self.behaviour = [], [], None

    async def send(self, sold, delivery):
        self.attempts.append((sold.number, delivery.key, delivery.attempt))
        self.times.append(asyncio.get_running_loop().time())
        if self.behaviour is not None:
            await self.behaviour(sold, delivery)

    @property
    def numbers(self):
        return [number for number, *_ in self.attempts]


@pytest.fixture
def receiver(monkeypatch):
    receiver = Receiver()
    monkeypatch.setattr(shop, "send", receiver.send)
    return receiver


async def is_down(sold, delivery):
    raise ConnectionError("the mail server is down\n\ud800")


async def hangs(sold, delivery):
    await asyncio.Event().wait()


async def ready(world):
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)


async def statuses(world):
    return await world.operator().statuses([f"{host.name}:2" for host in world.hosts])


async def status(world):
    [only] = known_handlers((await statuses(world)).values())
    return only


async def warnings(world):
    return "\n".join(cluster_warnings(await statuses(world)))


async def restart_with(world, machine):
    await world.stop()
    world.machine = machine
    await world.start_again()
    await wait_for_leader(world)


@cluster_test(machine=Shop)
async def test_a_handler_gets_the_events_of_its_types_that_took_effect(world, receiver):
    await ready(world)
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
        with pytest.raises(Closed):
            await client.call(Shop.sell_in_vain, "ada")
        await client.call(Shop.sell, "ada")
    await asyncio.sleep(1)
    assert receiver.numbers == [1, 2]
    assert list(describe_handlers([await status(world)])) == ["handler notify of shop: up to date"]


@cluster_test(machine=Shop)
async def test_a_failing_handler_backs_off_and_an_operator_skips_its_event(world, receiver):
    await ready(world)
    receiver.behaviour = is_down
    async with client_of(world, "c") as client:
        for _ in range(2):
            await client.call(Shop.sell, "ada")
        await until(lambda: len(receiver.attempts) == 5, interval=0.1)
        assert [round(4 * (later - time)) for time, later in pairwise(receiver.times)] == [1, 2, 4, 8]
        key = receiver.attempts[0][1]
        assert receiver.attempts == [(1, key, attempt) for attempt in range(1, 6)]
        await asyncio.sleep(0.5)
        assert "has failed 5 times at Sold" in await warnings(world)
        assert (
            f"server is down\\n\\ud800. Fix the cause, or drop the event with `raftlog handlers skip {key}`"
            in (await warnings(world))
        )
        receiver.behaviour, outbox = None, client.options(machine=OUTBOX)
        with pytest.raises(CallFailed, match="only the leader"):
            await outbox.call(Outbox.acknowledge, "notify", Position(10**6))
        assert await outbox.call(Outbox.remove, "notify") is None
        assert [await outbox.call(Outbox.skip, key) for _ in range(2)] == [True, False]
    await asyncio.sleep(0.5)
    assert receiver.numbers[5:] == [2]
    assert not await warnings(world)
    assert (await status(world)).error.startswith("ConnectionError")


@cluster_test(machine=Shop, nodes=1)
async def test_skipping_an_event_ends_the_attempt_that_hangs_at_it(world, receiver):
    await ready(world)
    receiver.behaviour = hangs
    async with client_of(world, "c") as client:
        for _ in range(2):
            await client.call(Shop.sell, "ada")
        await until(lambda: receiver.attempts)
        receiver.behaviour = None
        assert await client.options(machine=OUTBOX).call(Outbox.skip, receiver.attempts[0][1])
    await asyncio.sleep(2)
    assert receiver.numbers == [1, 2]
    assert not any("will be retried" in line for line in world.log)


@cluster_test(machine=Shop, nodes=1)
async def test_a_failure_is_reported_with_its_group_members_and_causes(world, receiver):
    async def post():
        raise ConnectionError("no answer") from OSError("the root cause" + "!" * 100_000)

    async def in_a_group(sold, delivery):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(post())

    await ready(world)
    receiver.behaviour = in_a_group
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
    await asyncio.sleep(1)
    assert (await status(world)).error == "ConnectionError: no answer"
    [line] = [line for line in world.log if "will be retried" in line]
    assert "in post" in line
    assert "OSError: the root cause" in line
    assert len(line) < 10_000


class Unprintable(Exception):
    def __getattr__(self, name):
        raise KeyError(name)

    def __str__(self):
        raise KeyError


@pytest.mark.parametrize(
    "error", [Unprintable(), SystemExit(1), KeyboardInterrupt(), asyncio.CancelledError()], ids=repr
)
@cluster_test(machine=Shop, nodes=1)
async def test_no_exception_of_a_handler_stops_the_node(world, receiver, error):
    async def fail_once(sold, delivery):
        if delivery.attempt == 1:
            raise error

    await ready(world)
    receiver.behaviour = fail_once
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
    await asyncio.sleep(1)
    assert receiver.numbers == [1, 1]
    assert (await status(world)).backlog == 0


@cluster_test(machine=Shop)
async def test_a_deposed_leader_cancels_its_handler_and_commands_apply_once(world, receiver):
    results, cancelled = [], []

    async def confirm_twice(sold, delivery):
        results.extend([await delivery.call(Shop.confirm, "ada") for _ in range(2)])
        try:
            await asyncio.sleep(30 if len(results) == 2 else 0)
        except asyncio.CancelledError:
            cancelled.append(sold.number)
            raise

    await ready(world)
    receiver.behaviour = confirm_twice
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
        await until(lambda: len(results) == 2)
        old = leader_of(world)
        world.network.isolate(old.name, [host.name for host in world.hosts if host is not old])
        await asyncio.sleep(6)
        assert (cancelled, results) == ([1], [1, 2, 1, 2])
        assert receiver.attempts[0] == receiver.attempts[1]
        assert await client.call(Shop.counts, "ada") == (1, 2)


@cluster_test(machine=Shop, nodes=1)
async def test_a_command_that_raised_a_declared_error_runs_again(world, receiver):
    await ready(world)
    receiver.behaviour = lambda sold, delivery: delivery.call(Shop.confirm, sold.user)
    async with client_of(world, "c") as client:
        await client.call(Shop.set_open, "ada", False)
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(1)
        await client.call(Shop.set_open, "ada", True)
        await restart_with(world, Shop)
        await asyncio.sleep(10)
        assert await client.call(Shop.counts, "ada") == (1, 1)
    assert (await status(world)).backlog == 0


@cluster_test(machine=Shop, nodes=1)
async def test_a_new_leader_never_gets_an_old_error_of_a_command_that_has_since_succeeded(world, receiver):
    results = []

    async def confirm(sold, delivery):
        try:
            results.append(await delivery.call(Shop.confirm, "ada"))
        except Closed:
            results.append("closed")
        raise ConnectionError

    await ready(world)
    receiver.behaviour = confirm
    async with client_of(world, "c") as client:
        await client.call(Shop.set_open, "ada", False)
        await client.call(Shop.sell, "ada")
        await until(lambda: len(results) == 3)
        await client.call(Shop.set_open, "ada", True)
        await until(lambda: len(results) == 4)
        await restart_with(world, Shop)
        await until(lambda: len(results) >= 6)
    assert results[:6] == ["closed"] * 3 + [1] * 3


@cluster_test(machine=Shop, nodes=1)
async def test_a_command_that_a_handler_retries_by_itself_applies_once(world, receiver):
    async def insist(sold, delivery):
        with suppress(TimeoutError):
            async with asyncio.timeout(0.5):
                await delivery.call(Shop.confirm, "ada")
        await delivery.call(Shop.confirm, "ada")

    async def stall_once(self, request):
        response = await run(self, request)
        if not stalled:
            stalled.append(request)
            await asyncio.sleep(1)
        return response

    await ready(world)
    run, stalled = Dispatcher.run, []
    async with client_of(world, "c") as client:
        receiver.behaviour = insist
        with pytest.MonkeyPatch.context() as patch:  # the first call applies, but the handler gives it up
            patch.setattr(Dispatcher, "run", stall_once)
            await client.call(Shop.sell, "ada")
            await asyncio.sleep(0.6)
        assert stalled
        assert await client.call(Shop.counts, "ada") == (1, 1)


@cluster_test(machine=Shop, nodes=1)
async def test_a_later_attempt_does_not_repeat_a_command_that_needed_several_tries(world, receiver):
    async def insist(sold, delivery):
        while True:
            with suppress(Closed):
                await delivery.call(Shop.confirm, "ada")
                break
            await asyncio.sleep(0.2)
        if delivery.attempt == 1:
            raise ConnectionError

    await ready(world)
    receiver.behaviour = insist
    async with client_of(world, "c") as client:
        await client.call(Shop.set_open, "ada", False)
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(1)
        await client.call(Shop.set_open, "ada", True)
        await asyncio.sleep(1)
        assert (receiver.numbers, await client.call(Shop.counts, "ada")) == ([1, 1], (1, 1))


@cluster_test(machine=Shop, nodes=1)
async def test_a_handler_that_fails_for_longer_than_keys_are_kept_repeats_no_command(
    world, receiver, monkeypatch
):
    async def confirm_and_fail(sold, delivery):
        await delivery.call(Shop.confirm, "ada")
        raise ConnectionError

    monkeypatch.setattr(idempotency, "RETENTION", 10_000_000)
    await ready(world)
    receiver.behaviour = confirm_and_fail
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(17)
        assert receiver.times[-1] - receiver.times[0] > 10
        assert await client.call(Shop.counts, "ada") == (1, 1)


@cluster_test(machine=SmallShop)
async def test_a_full_backlog_rejects_commands_and_holds_timers_but_not_the_handlers_commands(
    world, receiver
):
    await ready(world)
    receiver.behaviour = hangs
    async with client_of(world, "c", [follower_of(world)], deadline=1) as client:
        await client.call(Shop.sell_later, "ada", 1_000_000)
        for _ in range(3):
            await client.call(Shop.sell, "ada")
        with pytest.raises(CallFailed, match="the handler notify has too many unhandled events"):
            await client.call(Shop.sell, "ada")
        await asyncio.sleep(4.1)
        assert await client.call(Shop.counts, "ada") == (3, 0)
        assert "took more than 5 s" in await warnings(world)
        assert "has a full backlog" in await warnings(world)
        receiver.behaviour = lambda sold, delivery: delivery.call(Shop.confirm, sold.user)
        assert await client.options(deadline=20).call(Shop.sell, "bob") == 1
        await asyncio.sleep(1)
        assert await client.call(Shop.counts, "ada") == (4, 4)


@cluster_test(machine=SmallShop, nodes=1)
async def test_an_attempt_that_ignores_its_cancellation_delays_the_next_and_cannot_call(world, receiver):
    errors = []

    async def stubborn(sold, delivery):
        receiver.behaviour = None
        try:
            await hangs(sold, delivery)
        except asyncio.CancelledError:
            await asyncio.sleep(8)
        with pytest.raises(CallFailed) as raised:
            await delivery.call(Shop.confirm, "ada")
        errors.append(str(raised.value))

    await ready(world)
    receiver.behaviour = stubborn
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
    await asyncio.sleep(12)
    assert receiver.numbers == [1]
    assert "a cancelled attempt is still running" in await warnings(world)
    await asyncio.sleep(3)
    assert receiver.numbers == [1, 1]
    assert errors == ["PlainShop.confirm: this attempt of the handler has ended"]


@pytest.mark.medium
@cluster_test(machine=Shop, retention=SMALL)
async def test_a_node_that_has_only_a_snapshot_delivers_the_backlog(world, receiver):
    await ready(world)
    receiver.behaviour, late = hangs, follower_of(world)
    await late.crash()
    async with client_of(world, "c") as client:
        for _ in range(150):
            await client.call(Shop.sell, "ada")
    await asyncio.sleep(3)
    await late.start()
    await wait_for_equal_states(world)
    assert late.node.status().first > 50
    receiver.behaviour = None
    await leader_of(world).node.transfer(0, late.id)
    await asyncio.sleep(10)
    assert leader_of(world) is late
    assert receiver.numbers == [1, *range(1, 151)]


@cluster_test(machine=PlainShop, nodes=1)
async def test_a_handler_is_added_and_deleted(world, receiver):
    await ready(world)
    async with client_of(world, "c") as client:
        await client.call(Shop.sell, "ada")
        await restart_with(world, Shop)
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(1)
        await restart_with(world, PlainShop)
        await client.call(Shop.sell, "ada")
        assert "`raftlog handlers remove notify`" in await warnings(world)
        await restart_with(world, Shop)
        await asyncio.sleep(1)
        assert receiver.numbers == [2, 3]
        await restart_with(world, PlainShop)
        await client.call(Shop.sell, "ada")
        assert await client.options(machine=OUTBOX).call(Outbox.remove, "notify") == 1
    assert not known_handlers((await statuses(world)).values())


@cluster_test(machine=Shop, nodes=1)
async def test_a_leader_that_cannot_declare_its_handlers_says_why(world, receiver, monkeypatch):
    await ready(world)
    async with client_of(world, "c", deadline=1) as client:
        await client.call(Shop.sell, "ada")
        leader = leader_of(world)
        monkeypatch.setattr(Raft, "propose", lambda *_: NoSpace((leader.id,), 100_000))
        leader.node.replica(0).proposals.handlers.declared_in = 0  # as after an election
        with pytest.raises(CallFailed, match="the disk of h1 is full"):
            await client.call(Shop.sell, "ada")


@cluster_test(machine=Shop)
async def test_a_lagging_replica_does_not_bring_back_a_removed_handler(world, receiver):
    await ready(world)
    await restart_with(world, PlainShop)
    await asyncio.sleep(1)
    before = list((await statuses(world)).values())
    async with client_of(world, "c") as client:
        assert await client.options(machine=OUTBOX).call(Outbox.remove, "notify") == 0
    await asyncio.sleep(1)
    assert known_handlers(before)
    assert not known_handlers([before[0], *list((await statuses(world)).values())[1:]])


@pytest.mark.medium
@cluster_test(machine=KeyValue)
async def test_shards_without_a_responding_replica_are_named(world, receiver):
    await ready(world)
    await add_placed(world, "shop", Shop, shards=3, replicas=1)
    await add_placed(world, "other", KeyValue, shards=3, replicas=1)
    await asyncio.sleep(1)
    replies = list((await statuses(world)).values())
    assert not unreported_groups(replies)
    lost = next(reply for reply in replies if reply.handlers)
    others = [reply for reply in replies if reply is not lost]
    assert unreported_groups(others) == [each.machine for each in lost.handlers]


@pytest.mark.medium
@cluster_test(machine=Shop)
async def test_a_restored_cluster_holds_the_backups_events_and_never_reuses_a_key(old, receiver, tmp_path):
    await ready(old)
    receiver.behaviour, file = hangs, tmp_path / "backup"
    async with client_of(old, "c") as client:
        await client.call(Shop.sell, "ada")
        await back_up_to(SimNodes(old), file)
        receiver.behaviour = None
        await restart_with(old, Shop)
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(1)
    await old.stop()
    old_keys, receiver.attempts = {number: key for number, key, _ in receiver.attempts}, []
    new = SimulatedCluster(2, machine=Shop, weather=NetworkConditions(), cluster=ClusterId(old.cluster + 1))
    assert check_backup(file).groups[0].has_unhandled_events
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    await new.start()
    await wait_for_leader(new)
    await ready(new)
    async with client_of(new, "c") as client:
        await client.call(Shop.sell, "ada")
        await asyncio.sleep(1)
        assert not receiver.attempts
        assert "`raftlog handlers resume`" in await warnings(new)
        await client.options(machine=OUTBOX).call(Outbox.resume)
    await asyncio.sleep(1)
    assert [(number, key == old_keys[number]) for number, key, _ in receiver.attempts] == [
        (1, True),
        (2, False),
    ]
    await new.stop()


@pytest.mark.medium
@cluster_test(machine=KeyValue)
async def test_handlers_of_shards_call_other_shards_and_state_machines(world, receiver):
    errors = []

    async def spread(sold, delivery):
        await delivery.call(Shop.confirm, "total")
        await delivery.machine("kv").call(KeyValue.increment, "total")
        with pytest.raises(CallFailed) as raised:
            await delivery.call(KeyValue.get, "total")
        errors.append(str(raised.value))

    await ready(world)
    receiver.behaviour = spread
    await add_placed(world, "shop", Shop, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        for number in range(12):
            await client.machine("shop").call(Shop.sell, f"user {number}")
        await asyncio.sleep(3)
        assert not await warnings(world)
        assert await client.machine("shop").call(Shop.counts, "total") == (0, 12)
        assert await client.call(KeyValue.increment, "total") == 13
    assert len({key for _, key, _ in receiver.attempts}) == len(errors) == 12
    assert "delivery.machine" in errors[0]


@pytest.mark.parametrize(
    "seeds, options",
    [
        pytest.param(2, {}, marks=pytest.mark.medium),
        pytest.param(1, {"shards": 2, "nodes": 4}, marks=pytest.mark.medium),
        pytest.param(100, {}, marks=pytest.mark.accept),
        pytest.param(40, {"shards": 3, "nodes": 4}, marks=pytest.mark.accept),
    ],
)
@pytest.mark.filterwarnings("ignore::jepsen_like.UnseenExceptionWarning")  # `send` fails on purpose
def test_under_all_faults_each_event_arrives_in_order_with_one_key(monkeypatch, seeds, options):
    received = defaultdict(list)

    async def send(sold, delivery):
        received[sold.user].append((sold.number, delivery.key))
        await asyncio.sleep(0.03)
        await delivery.call(Shop.confirm, sold.user)
        if sold.number % 7 == 0 and delivery.attempt == 1:
            raise ConnectionError

    async def workload(client, random):
        await client.call(Shop.sell, random.choice("abc"))

    async def afterwards(client):
        for user in "abc":
            sold, confirmed = await client.call(Shop.counts, user)
            first_attempts = list(dict.fromkeys(received[user]))
            assert [number for number, _ in first_attempts] == list(range(1, sold + 1))
            assert confirmed == sold

    monkeypatch.setattr(shop, "send", send)
    for seed in range(seeds):
        received.clear()
        simulate(Shop, workload, seeds=[seed], span="8s", rate=3, afterwards=afterwards, slow=None, **options)
        keys = {attempt for attempts in received.values() for attempt in attempts}
        assert len({key for _, key in keys}) == len(keys)


@pytest.mark.medium
def test_a_simulated_handler_cannot_connect(monkeypatch):
    async def workload(client, random):
        await client.call(Shop.sell, "ada")

    with socket.create_server(("127.0.0.1", 0)) as server:

        async def send(sold, delivery):
            socket.create_connection(server.getsockname()).close()

        monkeypatch.setattr(shop, "send", send)
        with pytest.raises(SimulationFailed, match=r"handler: notify .* Sold: .*replace the outside call"):
            simulate(Shop, workload, seeds=1, span="2s", nodes=1, faults=())
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
