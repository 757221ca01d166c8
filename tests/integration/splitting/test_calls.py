"""Calls follow a split: none fails, and none runs twice."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from raftlog import (
    CallFailed,
    Context,
    Delivery,
    Event,
    Level,
    Machine,
    command,
    handler,
    query,
    shard_of_key,
)
from raftlog.client.engine import Engine
from raftlog.machine.result import Kind, refusal
from raftlog.machine.routing.naming import spec_of_class
from raftlog.machine.state_machine import MACHINE
from raftlog.node.group_manager import GroupManager
from raftlog.transport.client.frames import Routing
from statemachines.kv import KeyValue
from tests.raftlog.server.services.gateways import own_node_at
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of
from tests.support.placement import add_placed, begin_split, group_leader, group_list, split_machine
from tests.support.polling import until

pytestmark = pytest.mark.medium

USERS = [f"user{number}" for number in range(12)]
APART = [next(user for user in USERS if shard_of_key(user, 2) == shard) for shard in range(2)]


class Scores(Machine):
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="user")
    def add(self, user: str) -> int:
        self.counts[user] = self.counts.get(user, 0) + 1
        return self.counts[user]

    @command(shard_by=("first", "second"))
    def pair(self, first: str, second: str) -> str:
        return "paired"

    @command
    def add_to_all(self) -> int:
        self.counts = {user: count + 1000 for user, count in self.counts.items()}
        return len(self.counts)

    @query(shard_by="user")
    def count(self, user: str) -> int:
        return self.counts.get(user, 0)

    @query(merge=lambda call, results: sum(results))
    def size(self) -> int:
        return len(self.counts)

    def keep_keys(self, owns) -> None:
        self.counts = {user: count for user, count in self.counts.items() if owns(user)}


async def for_all(client, method):
    return {outcome.value for outcome in await client.call_many(method, [(user,) for user in USERS])}


def sessions_in(world, groups):
    return [
        len(group_leader(world, group).node.replica(group).applier.sessions._sessions) for group in groups
    ]


@contextmanager
def unknown_outcomes(group):
    """Make every command that a group answers look as if the leader had changed."""
    handle, unknown = Engine._handle_results, refusal(Kind.UNKNOWN, "the leader changed")

    def handle_unknown(engine, runs):
        calls = engine._in_flight.calls if engine.group == group else {}
        lost = {number for number, call in calls.items() if call.machine == MACHINE and call.sequence}
        handle(
            engine,
            [
                (first, [unknown if at in lost else one for at, one in enumerate(results, first)])
                for first, results in runs
            ],
        )

    with patch.object(Engine, "_handle_results", handle_unknown):
        yield


@cluster_test(machine=Scores)
async def test_calls_of_every_kind_run_once_during_two_splits(world):
    async with client_of(world, "c") as client:
        await for_all(client, Scores.add)
        rounds = 0
        for shards in (2, 4):
            views = await client.shards(Scores)
            split = asyncio.create_task(split_machine(world, "scores", shards, keep_parents=1))
            while not split.done():
                rounds += 1
                sizes, size, _ = await asyncio.gather(
                    client.call_all_shards(Scores.add_to_all),
                    client.call(Scores.size),
                    for_all(client, Scores.add),
                )
                assert sum(sizes) == size == len(USERS)
                assert await for_all(client.at(Level.OWN_WRITES), Scores.count) == {1 + 1001 * rounds}
                await asyncio.sleep(0.1)
            assert sum([await view.call(Scores.size) for view in views]) == len(USERS)
        assert sessions_in(world, await split) == [1] * 4
        with pytest.raises(CallFailed, match="was split into shards"):
            await views[0].call(Scores.add_to_all)
        with pytest.raises(CallFailed, match=r"it has: scores \(Scores\)(?!,)"):
            await client.machine("other").call(Scores.size)


@cluster_test(machine=Scores)
async def test_commands_of_unknown_outcome_get_their_stored_results_from_the_children(world):
    async with client_of(world, "c", deadline=60) as client:
        await for_all(client, Scores.add)
        with unknown_outcomes(0):
            applied = asyncio.gather(
                client.call(Scores.add, USERS[0]),
                client.options(idempotency_key="once").call(Scores.add, USERS[1]),
                client.call(Scores.pair, *APART),
                client.options(idempotency_key="pair").call(Scores.pair, *APART),
                client.call_all_shards(Scores.add_to_all),
            )
            await asyncio.sleep(0.5)
            await split_machine(world, "scores", 2)
            assert await applied == [2, 2, "paired", "paired", [len(USERS)]]
        assert [await client.call(Scores.count, user) for user in USERS[:3]] == [1002, 1002, 1001]


@cluster_test()
async def test_an_idle_client_follows_two_splits_whose_parents_are_gone(world):
    (parent,) = await add_placed(world, "scores", Scores)
    async with client_of(world, "c", session_ttl=3600) as client:
        async with client_of(world, "closing", session_ttl=3600) as closing:
            await for_all(client, Scores.add)
            await for_all(closing, Scores.add)
            await split_machine(world, "scores", 2, keep_parents=1)
            groups = await split_machine(world, "scores", 4, keep_parents=1)
            await until(lambda: len(group_list(world).groups) == 4, 60, interval=0.1)
            await asyncio.sleep(3)
        assert sessions_in(world, groups) == [1] * 4
        with unknown_outcomes(parent):
            _, spanning, sizes = await asyncio.gather(
                for_all(client, Scores.add),
                client.outcome(Scores.pair, *APART),
                client.call_all_shards(Scores.add_to_all),
            )
        assert isinstance(spanning, CallFailed)
        assert "different shards" in str(spanning)
        assert (len(sizes), sum(sizes)) == (4, len(USERS))
        assert await for_all(client, Scores.count) == {1003}


@cluster_test(machine=Scores)
async def test_a_client_that_only_renews_keeps_its_session_and_a_pipeline_stops(world):
    async with client_of(world, "c", session_ttl=2) as client, client.pipeline() as pipeline:
        await client.call(Scores.add, "ada")
        await pipeline.call(Scores.add, "ada")
        groups = await split_machine(world, "scores", 2)
        await asyncio.sleep(8)
        assert sessions_in(world, groups) == [1, 1]
        with pytest.raises(CallFailed, match="was split into shards; open a new pipeline"):
            await pipeline.call(Scores.add, "ada")
        async with client.pipeline() as second:
            assert await second.call(Scores.add, "ada") == 3


@contextmanager
def delayed_forwards(world):
    """Let the forwarded commands reach group 0's leader only after the block."""
    proposals = leader_of(world).node.replica(0).proposals
    with patch.object(proposals, "submit_forwarded") as held:
        yield
    assert held.called
    for call in held.call_args_list:
        proposals.submit_forwarded(*call.args, **call.kwargs)


@pytest.mark.parametrize("is_sealed", [False, True])
@cluster_test(machine=Scores)
async def test_commands_that_a_follower_forwards_before_it_knows_of_a_split_run_in_order(world, is_sealed):
    leader, follower = leader_of(world).node, follower_of(world)
    await until(lambda: leader.status().membership.versions.level == world.level)
    own_node = own_node_at(world, follower, 0)
    with delayed_forwards(world):
        calls = [own_node.call(0, Scores.add, "ada") for _ in range(2)]
        await begin_split(world, "scores", 2)
        if is_sealed:
            await until(lambda: follower.node.is_sealed(0))
        calls.append(own_node.call(0, Scores.add, "ada"))
    assert await asyncio.gather(*calls) == [1, 2, 3]


@cluster_test(machine=Scores)
async def test_a_command_that_is_forwarded_before_another_state_machine_is_known_is_rejected(world):
    leader = leader_of(world).node
    await until(lambda: leader.status().membership.versions.level == world.level)
    await until(lambda: leader.applied(0) >= 2)  # the entry that raises the feature level
    with delayed_forwards(world):
        call = own_node_at(world, follower_of(world), 0).call(0, Scores.add, "ada")
        await leader.machines.add("kv", spec_of_class(KeyValue), KeyValue)
    with pytest.raises(CallFailed, match="other state machines"):
        await call


class Cheered(Event):
    pass


class CheeredScores(Scores, emits=[Cheered]):
    @command(shard_by="user")
    def cheer(self, context: Context, user: str) -> None:
        context.emit(Cheered())


@handler(CheeredScores)
async def reward(event: Cheered, delivery: Delivery) -> None:
    assert await delivery.call(Scores.size) == len(USERS)
    await delivery.call(Scores.add_to_all)


@cluster_test()
async def test_a_handler_calls_the_shard_of_its_event_if_the_call_has_no_key(world):
    await add_placed(world, "scores", CheeredScores)
    async with client_of(world, "c") as client:
        await for_all(client, Scores.add)
        await split_machine(world, "scores", 2)
        await client.call(CheeredScores.cheer, APART[1])
        await asyncio.sleep(3)
        assert [await client.call(Scores.count, user) for user in APART] == [1, 1001]


@cluster_test()
async def test_a_repeated_command_that_now_spans_shards_gets_its_stored_result(world):
    users = [next(key for key in map(str, range(99)) if shard_of_key(key, 4) == shard) for shard in (3, 1)]
    await add_placed(world, "scores", Scores, shards=2)
    async with client_of(world, "c") as client:
        used, unused = (client.options(idempotency_key=key) for key in ("used", "unused"))
        await used.call(Scores.pair, *users)
        await split_machine(world, "scores", 4)
        await asyncio.sleep(1)
        assert await used.call(Scores.pair, *users) == "paired"
        assert await used.machine("scores.1").call(Scores.pair, *users) == "paired"
        assert await used.call_all_shards(Scores.pair, *users) == ["paired"]
        with pytest.raises(CallFailed, match="a different command"):
            await used.call(Scores.pair, *reversed(users))
        with pytest.raises(CallFailed, match="different shards"):
            await unused.call(Scores.pair, *users)
        assert await unused.call(Scores.add, users[0]) == 1


@cluster_test()
async def test_a_client_that_ignores_splits_is_rejected_and_not_routed_into_all_shards(world):
    parents = await add_placed(world, "scores", Scores, shards=2)
    async with client_of(world, "c", session_ttl=3600) as client:
        await for_all(client, Scores.add)
        for parent in parents:
            client._running_router()._engine_of(parent)._frames.routing = Routing.IGNORING_SPLITS
        await split_machine(world, "scores", 4, keep_parents=1)
        await until(lambda: len(group_list(world).groups) == 4, 60, interval=0.1)
        await asyncio.sleep(1)
        with pytest.raises(CallFailed, match="cannot follow splits"):
            await client.call_all_shards(Scores.add_to_all)
    async with client_of(world, "d") as client:
        assert await for_all(client, Scores.add) == {2}


@cluster_test(machine=Scores)
async def test_calls_wait_for_children_that_start_slowly(world):
    reconcile, host = GroupManager._reconcile, follower_of(world)

    async def reconcile_slowly(manager, listed):
        await asyncio.sleep(10 if listed.groups else 0)
        return await reconcile(manager, manager.listed)

    with patch.object(GroupManager, "_reconcile", reconcile_slowly):
        await begin_split(world, "scores", 2)
        await until(lambda: host.node.machines.listed.groups, 60)
        assert host.node.machines.class_of(1) is Scores
        assert not host.node.serves(1)
        assert await own_node_at(world, host, 0).call(0, Scores.add, "ada") == 1
