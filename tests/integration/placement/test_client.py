"""Clients route by key, ask all shards, merge events, and follow replicas that move."""

import asyncio
import gc
from unittest.mock import patch

import pytest

from raftlog import (
    NOW,
    BadCommand,
    CallFailed,
    CallUnknown,
    Compacted,
    HistoryChanged,
    Level,
    MachineFault,
    Ok,
    Position,
    SubscriptionRefused,
    command,
    shard_of_key,
)
from raftlog.client.address_picker import ReplicaPicker
from raftlog.client.router import _GroupLink
from raftlog.machine.builtin.groups import MachineNotChanged
from statemachines.queue import Queue
from tests.integration.placement.carts import IN_SHARD, USERS, Added, Carts, Empty
from tests.support.cluster import SMALL, client_of, cluster_test, leader_of, wait_for_log_line
from tests.support.placement import (
    add_placed,
    change_placement,
    group_leader,
    join,
    wait_until_balanced,
)
from tests.support.polling import until


@cluster_test(nodes=4)
async def test_calls_go_to_the_shard_of_their_key(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=2)
    async with client_of(world, "c", world.hosts[:1]) as client:
        *added, bad = await client.outcomes(Carts.add, [*zip(USERS), (1.5,)])
        assert added == [Ok(1)] * 12
        assert isinstance(bad, BadCommand)
        for user in USERS:
            assert await client.machine("carts").call(Carts.add, user=user) == 2
            for _ in range(2):
                assert await client.options(idempotency_key=user).call(Carts.add, user) == 3
            assert await client.at(Level.OWN_WRITES).call(Carts.size, user) == 3
        expected = [sorted(user for user in USERS if shard_of_key(user, 3) == shard) for shard in range(3)]
        assert await client.call_all_shards(Carts.users) == expected
        assert [await shard.call(Carts.users) for shard in await client.shards(Carts)] == expected
        assert await client.call(Carts.total) == 36

        await client.machine("carts.1").call(Carts.clear)
        with pytest.raises(CallUnknown, match="only 2 of 3 shards"):
            await client.call_all_shards(Carts.clear)
        with pytest.raises(Empty):
            await client.call_all_shards(Carts.clear)

        await leader_of(world).node.machines.remove("carts")
        await add_placed(world, "carts", Carts, shards=2)
        assert await client.call_all_shards(Carts.total) == [0, 0]


@cluster_test()
async def test_calls_that_belong_to_no_shard_or_to_another_are_rejected(world):
    await add_placed(world, "carts", Carts, shards=3)
    async with client_of(world, "c") as client:
        with pytest.raises(CallFailed, match="no shard key: use call_all_shards"):
            await client.call(Carts.users)
        with pytest.raises(CallFailed, match="has the shards 0 to 2"):
            await client.machine("carts.3").call(Carts.users)
        with pytest.raises(CallFailed, match="index belongs to one shard"):
            await client.at(Level.at_least(1)).call(Carts.total)
        with pytest.raises(LookupError, match="its own log"):
            Level.at_least(client.machine("carts").reflected)
        for method in (Carts.add, Carts.size):
            wrong, right = await client.machine("carts.1").outcomes(method, [(IN_SHARD[0],), (IN_SHARD[1],)])
            assert "in shard 0, not in shard 1" in str(wrong)
            assert right == Ok(1)
        assert await client.call(Carts.total) == 1


@cluster_test(nodes=4)
async def test_a_pipeline_stops_at_a_command_for_another_shard(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        for own in (IN_SHARD[1], IN_SHARD[2]):  # the first pipeline starts without the directory
            async with client.pipeline() as pipeline:
                outcomes = await pipeline.outcomes(Carts.add, [(own,), (own,), (IN_SHARD[0],), (own,)])
            assert outcomes[:2] == [Ok(1), Ok(2)]
            assert all(isinstance(outcome, CallFailed) for outcome in outcomes[2:])
        async with client.pipeline() as pipeline:
            with pytest.raises(CallFailed, match="no shard key"):
                await pipeline.call(Carts.clear)
            with pytest.raises(CallFailed, match="has stopped"):
                await pipeline.call(Carts.add, IN_SHARD[0])
        assert await client.call_all_shards(Carts.total) == [0, 2, 2]


@cluster_test(nodes=4)
async def test_merged_events_resume_from_any_position(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    async with client_of(world, "c", world.hosts[:1]) as client:
        await client.call(Carts.add, "early")
        assert await anext(client.subscribe(Added)) == Added("early", 1)
        gc.collect()
        async with client.subscribe(Added, start=NOW) as events:
            position = events.position
        await client.call_many(Carts.add, [*zip(USERS)])
        seen = []
        for _ in USERS:
            async with client.subscribe(Added, start=Position.parse(str(position))) as events:
                seen.append((await anext(events)).user)
                assert events.position.has_reached(position)
                position = events.position
        assert sorted(seen) == sorted(USERS)
        _, end = await client.call_with_position(Carts.total)
        assert [event async for event in client.subscribe(Added, start=end, until=asyncio.sleep(3))] == []

        for start in (end.shards[0], Position(5)):
            with pytest.raises(SubscriptionRefused, match="shard"):
                await anext(client.subscribe(Added, start=start))
        with pytest.raises(HistoryChanged):
            await anext(client.machine("carts.0").subscribe(Added, start=end))


@cluster_test()
async def test_concurrent_reads_of_all_shards_share_the_frames_of_a_new_client(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=3)
    with patch.object(_GroupLink, "send", autospec=True, side_effect=_GroupLink.send) as send:
        async with client_of(world, "c", world.hosts[:1]) as client:
            await client.call(Carts.size, USERS[0])
            await asyncio.gather(*(client.call_with_position(Carts.total) for _ in range(400)))
    assert 3 <= send.call_count < 20


@cluster_test()
async def test_a_slow_follower_of_one_shard_is_not_avoided_by_the_other_shards(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=3)
    await asyncio.sleep(3)
    slow = world.hosts[-1]

    def starting_at_slow_node(replicas, *arguments):
        return ReplicaPicker(sorted(replicas, reverse=True), *arguments)

    with patch("raftlog.client.router.ReplicaPicker", starting_at_slow_node):
        async with client_of(world, "c", world.hosts[:1]) as client:
            world.network.slow(slow.name, "c", 800_000)
            for user in IN_SHARD.values():
                assert await client.call(Carts.size, user) == 0
                assert not client._running_router().nodes.is_silent(f"{slow.name}:2")


async def count_up(calls, user, stop, reader=None):
    """Add to a cart until `stop` is set, with every call applied once and within 3 s. Return the count."""
    count = 0
    while not stop.is_set():
        count += 1
        assert await calls.options(deadline=3).call(Carts.add, user) == count
        level = Level.OWN_WRITES if count % 2 and reader is None else Level.LINEARIZABLE
        assert await (reader or calls).options(deadline=3, level=level).call(Carts.size, user) == count
        await asyncio.sleep(0.1)
    return count


async def move_everything(world, replicas):
    await add_placed(world, "carts", Carts, shards=3, replicas=replicas)
    stop, seen = asyncio.Event(), dict.fromkeys([*IN_SHARD.values(), "piped"], 0)

    async def follow(events):
        async for event in events:
            seen[event.user] += 1
            assert event.count == seen[event.user]

    async with (
        client_of(world, "c", world.hosts[:1]) as client,
        client_of(world, "idle", world.hosts[:3]) as idle,
        client.machine("carts").pipeline() as pipeline,
        asyncio.TaskGroup() as tasks,
        client.subscribe(Added) as events,
    ):
        await idle.call(Carts.total)
        tasks.create_task(follow(events))
        writers = [tasks.create_task(count_up(client, user, stop)) for user in IN_SHARD.values()]
        writers.append(tasks.create_task(count_up(pipeline, "piped", stop, client)))
        for host in world.hosts[3:]:
            await join(world, host)
        await change_placement(world, drain=(1, 2, 3))
        await wait_until_balanced(world)
        await world.hosts[0].crash()
        if replicas > 1:
            dead = await until(lambda: group_leader(world, 1))
            world.network.isolate(
                dead.name, ["c", "idle", *(host.name for host in world.hosts if host is not dead)]
            )
            await dead.crash()  # without a reset, as when a host loses power
        await asyncio.sleep(4)
        stop.set()
        counts = await asyncio.gather(*writers)
        assert await idle.options(deadline=3).call(Carts.total) == sum(counts)
        await until(lambda: list(seen.values()) == counts, interval=0.2)


@pytest.mark.medium
@pytest.mark.parametrize("replicas", [1, 3])
@cluster_test(non_members=3, retention=SMALL)
async def test_calls_and_events_follow_all_replicas_to_new_nodes(world, replicas):
    await move_everything(world, replicas)


@cluster_test(nodes=3, retention=SMALL)
async def test_a_subscriber_learns_that_no_replica_had_the_events_in_a_move(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        for _ in range(100):
            await client.call(Carts.add, IN_SHARD[0])
        source = group_leader(world, 1).node
        while source.replica(1).raft.state.log.first == 1:
            await client.call(Carts.add, IN_SHARD[0])
        await source.events(1).discard()
        source.events(1).reset_to(source.replica(1).applied)
        await change_placement(world, drain=(group_leader(world, 1).id,))
        await wait_until_balanced(world)
        with pytest.raises(Compacted) as gone:
            await anext(client.subscribe(Added))
        await client.call(Carts.add, IN_SHARD[0])
        assert (await anext(client.subscribe(Added, start=gone.value.first))).count > 1


@cluster_test()
async def test_a_timer_with_a_key_of_another_shard_fails_its_command(world):
    await add_placed(world, "carts", Carts, shards=3)
    async with client_of(world, "c") as client:
        await client.call(Carts.add_later, IN_SHARD[0], IN_SHARD[0])
        await until(lambda: client.call(Carts.size, IN_SHARD[0]))
        with pytest.raises(MachineFault):
            await client.call(Carts.add_later, IN_SHARD[0], IN_SHARD[1])
        await wait_for_log_line(world, "a timer for add would run in shard 0 of 3")
        await asyncio.sleep(5)
        assert await client.machine("carts.0").call(Carts.size, IN_SHARD[0]) == 1


@cluster_test()
async def test_nodes_reject_a_class_without_keys_and_an_upgrade_that_moves_keys(world):
    class Upgraded(Carts):
        name = "Carts"

        @command(shard_by="receiver")
        def add_later(self, user: str, receiver: str) -> None: ...

    with pytest.raises(MachineNotChanged, match="Queue cannot be sharded"):
        await add_placed(world, "jobs", Queue, shards=2)
    await add_placed(world, "carts", Carts, shards=2)
    await (host := world.hosts[0]).stop()
    world.load_machine = lambda listed: Upgraded
    await host.start()
    assert host.node.groups() == (0,)
    assert "was sharded by argument 1 and is now sharded by argument 2" in str(host.node.impairments)
