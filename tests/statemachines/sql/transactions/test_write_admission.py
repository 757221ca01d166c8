"""Every kind of writer waits for the leader's write lock, on whole nodes in virtual time."""

import asyncio
import sqlite3
from datetime import timedelta

import pytest

from raftlog import CallError
from raftlog.core.settings import Settings
from statemachines.sql import Sql, Statement
from tests.statemachines.sql.support import INSERT, PLACES, client_at, driver
from tests.statemachines.sql.support import virtual_clock as virtual_clock
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of, node_of


def insert_by_command(client, who):
    return asyncio.get_running_loop().create_task(client.call(Sql.execute, [Statement(INSERT, [who])]))


async def within(work, seconds):
    async with asyncio.timeout(seconds):
        await work


async def keep_busy(holder, seconds):
    for _ in range(seconds):
        await asyncio.sleep(1)
        await holder("select count(*) from t")


@PLACES
@pytest.mark.parametrize("holder_place", [leader_of, follower_of])
@pytest.mark.parametrize("session, seconds", [(True, 12), (False, 3)])
@cluster_test(machine=Sql)
async def test_a_command_waits_for_the_holder(world, place, holder_place, session, seconds):
    async with client_at(world, holder_place, "a") as a, client_at(world, place, "b", session=session) as b:
        holder = driver(a)
        await holder(INSERT, "holder")
        command = insert_by_command(b, "command")
        await keep_busy(holder, seconds)
        assert not command.done()
        await holder("commit")
        await within(command, 0.5)
        assert await holder("select who from t") == [("holder",), ("command",)]


@PLACES
@cluster_test(
    machine=Sql,
    settings=Settings(election_timeout=timedelta(milliseconds=200), heartbeat=timedelta(milliseconds=40)),
)
async def test_a_command_outwaits_an_idle_holder(world, place):
    async with client_at(world, leader_of, "a") as a, client_at(world, place, "b") as b:
        await driver(a)(INSERT, "idle")
        await within(insert_by_command(b, "command"), 7)


@cluster_test(machine=Sql)
async def test_a_command_whose_client_gave_up_is_dropped(world):
    async with client_at(world, leader_of, "a") as a, client_at(world, leader_of, "b") as b:
        holder = driver(a)
        await holder(INSERT, "holder")
        with pytest.raises(CallError):
            await insert_by_command(b.options(deadline=1), "late")
        await keep_busy(holder, 5)
        await holder("commit")
        await asyncio.sleep(1)
        assert await holder("select who from t") == [("holder",)]


@pytest.mark.medium
@cluster_test(machine=Sql)
async def test_writers_of_all_kinds_on_shared_clients_have_no_conflict_and_no_stall(world):
    async def transactions(client):
        run = driver(client)
        for _ in range(10):
            await run("begin immediate")
            await run(INSERT, (await run("select count(*) + 1 from t"))[0][0])
            await run("commit")

    async def autocommit(client):
        for _ in range(10):
            await driver(client, isolation_level=None)(INSERT, None)

    async def commands(client):
        for _ in range(10):
            await insert_by_command(client, None)

    async with client_at(world, leader_of, "a") as a, client_at(world, follower_of, "b") as b:
        async with asyncio.timeout(4):
            await asyncio.gather(
                *(write(c) for c in (a, b, a, b) for write in (transactions, autocommit, commands))
            )
        assert await driver(a)("select count(*), sum(id = who) from t") == [(120, 40)]


@PLACES
@pytest.mark.parametrize("statement", ["begin immediate", "delete from t"])
@pytest.mark.parametrize("seconds", [0, 2.5])
@cluster_test(machine=Sql)
async def test_a_waiter_gives_up_in_time_and_harms_nobody(world, place, statement, seconds):
    async with client_at(world, leader_of, "a") as a, client_at(world, place, "b") as b:
        holder, by_pragma = driver(a), driver(b, isolation_level=None)
        await by_pragma(f"pragma busy_timeout = {seconds * 1000:.0f}")
        await holder("begin immediate")
        for waiter in (by_pragma, driver(b, timeout=seconds)) * 2:
            began = world.loop.time()
            with pytest.raises(sqlite3.OperationalError, match=r"^database is locked$") as raised:
                await waiter(statement)
            assert raised.value.sqlite_errorname == "SQLITE_BUSY"
            assert world.loop.time() - began == pytest.approx(seconds, abs=0.1)
        await holder("commit")
        await driver(b, timeout=0)(INSERT, "next")


@PLACES
@cluster_test(machine=Sql)
async def test_a_closed_connection_frees_the_lock_at_once(world, place):
    async with client_at(world, leader_of, "a") as a:
        async with client_at(world, place, "b") as b:
            await driver(b)(INSERT, "gone")
            waiter = asyncio.get_running_loop().create_task(driver(a)(INSERT, "next"))
            await asyncio.sleep(0.2)
            assert not waiter.done()
        await within(waiter, 0.1)


@cluster_test(machine=Sql)
async def test_an_interrupted_waiter_never_gets_the_lock(world):
    async with client_at(world, leader_of, "a") as a:
        holder = driver(a)
        await holder(INSERT, "holder")
        with pytest.raises(TimeoutError):
            await within(driver(a)(INSERT, "interrupted"), 0.2)
        await holder("commit")
        await driver(a, timeout=0)(INSERT, "next")


@cluster_test(machine=Sql)
async def test_a_held_command_lets_the_holder_finish_at_the_next_leader(world):
    async with client_at(world, leader_of, "a"), client_of(world, "b", deadline=20) as client:
        holder = driver(client)
        await holder(INSERT, "first")
        await holder("commit")
        await holder(INSERT, "holder")
        command = insert_by_command(client, "command")
        await asyncio.sleep(0.1)
        await leader_of(world).crash()
        await holder("commit")
        await command
        assert await holder("select who from t") == [("first",), ("holder",), ("command",)]


@cluster_test(machine=Sql)
async def test_impatient_writers_get_past_a_holder_whose_follower_has_died(world):
    async with client_at(world, leader_of, "a") as a, client_at(world, follower_of, "b") as b:
        await driver(b)("begin immediate")
        await follower_of(world).crash()
        await asyncio.sleep(15)
        await driver(a, timeout=0)(INSERT, "next")


@cluster_test(machine=Sql)
async def test_an_expired_lease_delays_nobody(world):
    async with client_at(world, leader_of, "a") as a:
        autocommit = driver(a, isolation_level=None)
        for _ in range(25):
            await autocommit(INSERT, None)
        await asyncio.sleep(1)
        await within(driver(a)(INSERT, "next"), 0.05)


@cluster_test(machine=Sql)
async def test_held_commands_are_limited(world):
    async with client_at(world, leader_of, "a") as a:
        await driver(a)("begin immediate")
        for number in range(12):
            async with client_of(
                world, f"c{number}", [leader_of(world)], session=False, deadline=0.1
            ) as client:
                with pytest.raises(CallError):
                    await insert_by_command(client, "x" * 1_000_000)
        assert 7 << 20 < node_of(leader_of(world)).replica(0).proposals.queues["commands"] <= 8 << 20
