"""Retained events move with the replicas of a placed group."""

import asyncio
from random import Random

import pytest

from raftlog import Context, Event, Machine, Position, command
from raftlog.machine.event import BEGINNING, Emitted
from raftlog.node.applying.event_stream import EventsGone, EventStream
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.transfer import SnapshotSource
from raftlog.transport.peer.bulk import EventsWanted
from tests.support.cluster import client_of, cluster_test, follower_of, run_cluster
from tests.support.placement import add_placed, change_placement, group_leader, hosts_of, wait_until_balanced
from tests.support.polling import until

RETENTION = Retention(entries=20, keep_entries=5, event_bytes=64 << 10)


class Ticked(Event):
    count: int
    padding: str


class Ticker(Machine, emits=[Ticked]):
    count: int = 0

    @command
    def tick(self, context: Context) -> None:
        self.count += 1
        context.emit(Ticked(self.count, "x" * 300), str(self.count))


async def tick(world, count):
    async with client_of(world, "c", deadline=60) as client:
        for _ in range(count):
            await client.call(Ticker.tick)
    for host in hosts_of(world, 1):  # a new replica must need a snapshot
        await until(lambda host=host: host.node.replica(1).raft.state.log.first > 1, interval=0.2)


async def keys_in(stream):
    """Return the keys of all events that a stream serves, as numbers."""
    keys, at = [], BEGINNING
    while (portion := await stream.read(at)) is not None:
        if isinstance(portion, EventsGone):
            at = portion.first
        else:
            keys += [int(row.key) for row in portion.rows]
            at = portion.end
    return keys


async def oldest_at(host, newest, group=1):
    """Wait until a replica has the event `newest`, and return its oldest event."""

    async def has_newest():
        return group in host.node.groups() and newest in await keys_in(host.node.events(group))

    await until(has_newest, 60, interval=0.2)
    keys = await keys_in(host.node.events(group))
    assert keys == list(range(keys[0], newest + 1))
    return keys[0]


async def move_from(world, hosts):
    others = tuple(host.id for host in world.hosts if host not in hosts)
    await change_placement(world, drain=tuple(host.id for host in hosts), undrain=others)
    await wait_until_balanced(world, 300)
    await until(lambda: not set(hosts) & set(hosts_of(world, 1)), interval=0.2)


def intercept(monkeypatch, may_respond):
    """Call `may_respond` with the `SnapshotSource` for each request for events."""
    read_piece = SnapshotSource.read_piece

    async def intercepted(source, wanted):
        if isinstance(wanted, EventsWanted) and not may_respond(source):
            return None
        return await read_piece(source, wanted)

    monkeypatch.setattr(SnapshotSource, "read_piece", intercepted)


@pytest.mark.medium
@pytest.mark.parametrize("replicas, seed", [(1, 1), (1, 2), (1, 3), (3, 4)])
def test_events_move_away_and_back_despite_crashes(monkeypatch, replicas, seed):
    async def scenario(world):
        random, copying = Random(seed), asyncio.Event()
        intercept(monkeypatch, lambda source: copying.set() or True)

        async def crash_during_copy():
            copying.clear()
            await copying.wait()
            for _ in range(3):
                await asyncio.sleep(random.expovariate(50))
                hosts = hosts_of(world, 1)
                for host in random.sample(hosts, min(len(hosts), random.randint(1, 2))):
                    await host.crash()
                    await host.start()
                copying.clear()
                await asyncio.wait([waiting := asyncio.create_task(copying.wait())], timeout=5)
                waiting.cancel()

        await add_placed(world, "ticker", Ticker, replicas=replicas)
        for total in (50, 100):
            await tick(world, 50)
            async with asyncio.timeout(400):
                await asyncio.gather(crash_during_copy(), move_from(world, hosts_of(world, 1)))
            for host in hosts_of(world, 1):
                await host.crash()
                await host.start()
                assert await oldest_at(host, total) == 1
        async with client_of(world, "c") as client, client.subscribe(Ticked) as events:
            assert [(await anext(events)).count for _ in range(100)] == list(range(1, 101))

    run_cluster(scenario, seed=seed, nodes=2 * replicas, retention=RETENTION)


@cluster_test(nodes=2, retention=RETENTION)
async def test_a_full_ring_moves(world):
    await add_placed(world, "ticker", Ticker, replicas=1)
    await tick(world, 250)
    oldest = await oldest_at(group_leader(world, 1), 250)
    await move_from(world, hosts_of(world, 1))
    assert 1 < await oldest_at(*hosts_of(world, 1), 250) <= oldest + 25  # one file holds fewer events


@cluster_test(nodes=4, retention=RETENTION)
async def test_a_repair_finds_the_only_peer_that_has_the_events(world):
    await add_placed(world, "ticker", Ticker)
    await tick(world, 50)
    dead, follower = (host for host in hosts_of(world, 1) if host is not group_leader(world, 1))
    [new] = set(world.hosts) - set(hosts_of(world, 1))
    await follower.node.events(1).discard()
    follower.node.events(1).reset_to(follower.node.replica(1).applied)
    await change_placement(world, repair_after=10_000_000)
    await dead.crash()
    assert await oldest_at(new, 50) == 1


@pytest.mark.parametrize("failing", ["source", "disk"])
@cluster_test(nodes=2, retention=RETENTION)
async def test_a_move_goes_ahead_if_the_events_cannot_be_copied(world, monkeypatch, failing):
    await add_placed(world, "ticker", Ticker, replicas=1)
    await tick(world, 50)
    [new] = set(world.hosts) - set(hosts_of(world, 1))
    if failing == "source":
        intercept(monkeypatch, lambda source: False)
    else:
        new.failpoints.arm("events.before_write=error")
    await move_from(world, hosts_of(world, 1))
    assert isinstance(await new.node.events(1).read(BEGINNING), EventsGone)
    assert any("cannot copy the events" in line for line in world.log)


@cluster_test(machine=Ticker, retention=RETENTION)
async def test_a_group_that_is_not_placed_copies_no_events(world):
    behind = follower_of(world)
    await behind.crash()
    await asyncio.sleep(5)
    await tick(world, 50)
    await behind.start()
    await tick(world, 1)
    assert await oldest_at(behind, 51, group=0) > 1


@cluster_test(nodes=1)
async def test_unconfirmed_events_are_neither_exported_nor_kept(world):
    async def stream_of(group, keys):
        ring = world.hosts[0].node.wal.ring(group, 64 << 10)
        stream = EventStream(
            ring, group=group, max_bytes=1 << 20, on_event=lambda *_: None, first_unconfirmed=lambda: 41
        )
        world.hosts[0].node.start_background(stream.run())
        stream.reset_to(0)
        for index, key in enumerate(keys, start=1):
            stream.add_events(index, [Emitted(index, 0, 0, "Ticked", str(key), bytes(1000))], 1000)
        await stream.flush()
        return stream

    source = await stream_of(8, [*range(1, 41), -1])
    target = await stream_of(9, [*range(1, 21), -1, -1])
    requested, end = [], Position(41)

    async def fetch(at):
        requested.append(at)
        return await source.export_events(at, confirmed=Position(31))

    await target.import_events(fetch, confirmed=Position(21), end=end)
    target.reset_to(40)
    assert await keys_in(target) == list(range(1, 41))
    assert requested[0] > BEGINNING
    assert await source.export_events(end, confirmed=Position(31)) is None
    # A replica that is still restoring its state provides what its snapshot covers.
    restoring = await stream_of(8, [])
    assert (await restoring.export_events(Position(29), confirmed=Position(30))).end == Position(30)
