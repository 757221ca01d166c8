"""After a split, a client's sessions in the new shards end together, as its one session did."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from raftlog import CallFailed, Ok, SessionLost, shard_of_key
from raftlog.client.engine import Engine
from raftlog.client.engine.pending_calls import COMMAND, PendingCall
from raftlog.client.engine.session import RenewalTimer
from raftlog.machine.state_machine import MACHINE
from statemachines.kv import KeyValue, Put
from tests.support.cluster import client_of, cluster_test
from tests.support.placement import split_machine

pytestmark = pytest.mark.medium

TTL = 2
KEYS = [next(key for key in map(str, range(99)) if shard_of_key(key, 4) == shard) for shard in range(4)]


async def own(client, key):
    await client.call(KeyValue.put_many, [Put(key, b"me", session=True)])


def paused():
    """Stop the periodic renewals of all clients."""

    def skip(timer):
        timer._timer = timer._loop.call_later(timer._interval, lambda: timer._check())  # noqa: PLW0108

    return patch.object(RenewalTimer, "_check", skip)


@contextmanager
def cut_off(*groups):
    """Let no client send anything to some groups."""
    next_frame, silenced = Engine.next_frame, {}

    def frame(engine, *, ping):
        return silenced.setdefault(engine) if engine.group in groups else next_frame(engine, ping=ping)

    with patch.object(Engine, "next_frame", frame):
        yield
    for engine in silenced:
        engine._wake()


@pytest.mark.parametrize("steps", ["own 2 lose", "own lose 2", "2 own lose", "own 2 4 lose", "2 own lose 4"])
@cluster_test(machine=KeyValue)
async def test_the_next_write_in_any_shard_reports_a_lost_session_once(world, steps):
    async with client_of(world, "c", session_ttl=TTL) as client:
        for step in steps.split():
            if step == "own":
                await own(client, KEYS[0])
            elif step == "lose":
                await asyncio.sleep(TTL / 2)
                with paused():
                    await asyncio.sleep(TTL + 2)
            else:
                await split_machine(world, "kv", int(step))
        assert await client.call(KeyValue.count) == 0
        with pytest.raises(SessionLost):
            await client.call(KeyValue.put, KEYS[1], b"late")
        assert await client.call(KeyValue.count) == 0
        for key in KEYS:
            await own(client, key)


@cluster_test(machine=KeyValue)
async def test_a_loss_during_a_split_is_reported(world):
    async with client_of(world, "c", session_ttl=TTL) as client:
        await own(client, KEYS[0])
        with paused():
            await split_machine(world, "kv", 2)
            await asyncio.sleep(TTL + 2)
            with pytest.raises(SessionLost):
                await client.call(KeyValue.put, KEYS[1], b"late")


@cluster_test(machine=KeyValue)
async def test_sessions_without_bindings_are_replaced_silently(world):
    await split_machine(world, "kv", 2)
    async with client_of(world, "c", session_ttl=TTL) as client:
        for count in 1, 2:
            assert await client.call_many(KeyValue.increment, [*zip(KEYS)]) == [Ok(count)] * 4
            with paused():
                await asyncio.sleep(TTL + 2)


@cluster_test(machine=KeyValue)
async def test_an_unreachable_shard_ends_all_sessions_and_then_stops_no_writes(world):
    first, second = await split_machine(world, "kv", 2)
    async with client_of(world, "c", session_ttl=TTL, deadline=10) as client:
        for key in KEYS[:2]:
            await own(client, key)
        engine = client._router._engines[second][0]
        with cut_off(first):
            await asyncio.sleep(TTL)
            blocking_call = PendingCall(b"", COMMAND, MACHINE, 1, 0.0, 0)
            assert engine.frame_of(blocking_call, engine.routing, 1) is None
            with pytest.raises(CallFailed, match="another shard has not confirmed"):
                await client.options(deadline=0.2).call(KeyValue.put, KEYS[3], b"late")
            with pytest.raises(SessionLost):
                await client.call(KeyValue.put, KEYS[3], b"late")
            await client.call(KeyValue.set_if_version, KEYS[1], 0, b"released, and so absent")
        assert await client.call(KeyValue.count) == 1


@cluster_test(machine=KeyValue)
async def test_an_outage_of_the_whole_cluster_ends_no_session(world):
    await split_machine(world, "kv", 2)
    async with client_of(world, "c", session_ttl=5, deadline=60) as client:
        for key in KEYS[:2]:
            await own(client, key)
        await world.crash()
        write = asyncio.create_task(own(client, KEYS[2]))
        await asyncio.sleep(15)
        await world.start_again()
        await write
        assert await client.call(KeyValue.count) == 3


@cluster_test(machine=KeyValue)
async def test_an_unreachable_shard_in_which_the_client_owns_nothing_delays_no_write(world):
    async with client_of(world, "c", session_ttl=TTL) as client:
        await client.call(KeyValue.put, KEYS[0], b"")
        first, _ = await split_machine(world, "kv", 2)
        await own(client, KEYS[1])
        await asyncio.sleep(TTL)
        with cut_off(first):
            for count in range(1, 12):
                await asyncio.sleep(1)
                assert await client.options(deadline=0.5).call(KeyValue.increment, KEYS[3]) == count
            assert await client.call(KeyValue.get, KEYS[1])
