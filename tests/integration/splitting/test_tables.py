"""Splits, trials and dry runs of atomic classes, whose tables are in scratch files."""

import asyncio
import errno
import itertools
import os
import tempfile
from typing import Annotated
from unittest.mock import Mock, patch

import pytest

from raftlog import ByKey, Ok, Table, command, query
from raftlog.admin.members import ChangeNotDone
from raftlog.core.versions import CHECKS_SHARD_KEYS
from raftlog.machine.atomic.records import rows
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.shards.admin.splits import begin_trial, end_trial, plan_split, split_machine
from raftlog.shards.checks import division
from raftlog.shards.splitting import preparer, state_copier
from raftlog.testing.server import SimPorts
from raftlog.util.process.fork_safety import fork_without_clients
from tests.support.cluster import client_of, cluster_test, leader_of
from tests.support.placement import begin_split, group_list
from tests.support.polling import until
from tests.support.split_bank import HERE, THERE, USERS, Bank
from tests.support.split_shop import Shop
from tests.support.splitting import findings, operator_of, warnings_of

pytestmark = pytest.mark.medium


class AtomicBank(Bank, atomic=True):
    name = "Bank"


class TableBank(Bank):
    name = "Bank"
    balances: Annotated[Table[str, int], ByKey]


class CarelessShop(Shop):
    name = "Shop"

    @command(shard_by="user")
    def gift(self, user: str, friend: str, count: int) -> None:
        self.orders.update({(friend, number): [] for number in range(count % 200)})

    @command(shard_by="user")
    def revoke(self, user: str, friend: str, count: int) -> None:
        for number in range(count % 200):
            self.orders.pop((friend, number), None)

    @command(shard_by="user")
    def haggle(self, user: str) -> None:
        self.prices["tea"] = 1

    @query(shard_by="user")
    def peek(self, user: str, friend: str) -> int:
        return len(list(self.orders.range(prefix=(friend,))))

    @query(shard_by="user")
    def following(self, user: str) -> int:
        return len(list(self.orders.range((user,))))


@pytest.fixture(autouse=True)
def _small_files(monkeypatch, tmp_path):
    monkeypatch.setattr(preparer, "MIN_PREPARED_BYTES", 600)
    monkeypatch.setattr(rows, "RECORD_BYTES", 200)
    monkeypatch.setattr(rows, "BUFFER_BYTES", 600)
    numbers = itertools.count()  # the simulation would reject the first random name of `tempfile`

    def scratch(ports, folder):
        (path := tmp_path / f"scratch-{next(numbers)}").mkdir()
        return path

    monkeypatch.setattr(SimPorts, "scratch", scratch)


def files_of_parent(world):
    """Return the kinds of files and folders that group 0 and its copies have."""
    paths = [path for host in world.hosts for path in host.node.scratch.iterdir()]
    return {path.suffix[:3] or path.name[:5] for path in paths} - {"group"}


async def fill(world):
    async with client_of(world, "c") as client:
        await client.call_many(Shop.set_price, [(item, 3) for item in (*"abcdef", "tea")])
        await client.call_many(Shop.order, [(user, number) for user in USERS for number in range(8)])
    return await operator_of(world)


async def assert_is_filled(world):
    async with client_of(world, "c") as client:
        assert await client.call_many(Shop.bill, [(user,) for user in USERS]) == [Ok(24)] * len(USERS)
        assert await client.call(Shop.count) == 2 * 8 * len(USERS)


@cluster_test(machine=Shop, nodes=3)
async def test_a_split_keeps_all_rows_without_a_fork_and_leaves_no_files(world):
    members = await fill(world)
    for host in world.hosts:
        host.node.replica(0).context.copies = Mock(begin=Mock(side_effect=AssertionError))
    with patch.object(state_copier, "SMALL_STATE", 0):
        await begin_trial(members, "shop", 2)
        await assert_is_filled(world)
        assert await findings(members, "shop", 2) == {}
        assert files_of_parent(world) == {".ro", "split"}
        await split_machine(members, "shop", 2)
    await until(lambda: not files_of_parent(world))
    await assert_is_filled(world)
    assert "ByKey" not in await warnings_of(members)


@cluster_test(machine=Shop, nodes=1)
async def test_a_full_disk_delays_a_split_and_is_not_blamed_on_the_class(world):
    members = await fill(world)
    with (
        patch.object(RecordFile, "_create", side_effect=OSError(errno.ENOSPC, "No space")),
        patch("raftlog.machine.saving.scratch_space.MAX_OVERFLOW_BYTES", 0),
    ):
        with pytest.raises(ChangeNotDone, match=r"not possible.*No space"):
            await plan_split(members, "shop", 2)
        await begin_trial(members, "shop", 2)
        assert [finding.kind for finding in (await end_trial(members, "shop")).findings] == ["unchecked"]
        await begin_split(world, "shop", 2)
        await until(lambda: "No space" in group_list(world).splits[0].problem, 60, interval=0.1)
        assert files_of_parent(world) == {".ro"}
    await until(lambda: group_list(world).splits[0].finished_at, 60, interval=0.1)
    await assert_is_filled(world)


@cluster_test(machine=Shop, nodes=1)
async def test_a_failed_division_leaves_no_files_and_a_damaged_copy_is_no_verdict(world):
    members = await fill(world)
    with patch.object(Shop, "keep_keys", lambda self, owns: 1 / 0):
        assert "ZeroDivisionError" in (await plan_split(members, "shop", 2)).problem
        await begin_split(world, "shop", 2)
        await until(lambda: group_list(world).cancelled_splits)
    await assert_is_filled(world)

    def ask_damaged(copy, body, ask=division.ask):
        if copy.group:
            copy.machine._raftlog_store.files.fail("a flipped bit")
        return ask(copy, body)

    with patch.object(division, "ask", ask_damaged), pytest.raises(ChangeNotDone, match="a flipped bit"):
        await plan_split(members, "shop", 2)
    await until(lambda: files_of_parent(world) == {".ro"})


@cluster_test(machine=CarelessShop, nodes=1)
async def test_rows_count_for_time_and_disk_even_if_the_log_is_small(world):
    async with client_of(world, "c") as client:
        await client.call(CarelessShop.gift, HERE, "x" * 100, 100)
    replica = leader_of(world).node.replica(0)
    assert replica.size < 10_000
    assert min(state_copier.needed_disk_space(replica), state_copier.size_for_timeout(replica)) > 50_000


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@cluster_test(machine=AtomicBank, nodes=1)
async def test_an_atomic_class_without_tables_is_divided_in_forks(world):
    def begin(work, urgent):
        with tempfile.TemporaryFile(buffering=0) as file, fork_without_clients():
            if not (child := os.fork()):
                try:
                    file.write(work())
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
            file.seek(0)
            return asyncio.sleep(0, file.read())

    members = await operator_of(world)
    leader_of(world).node.replica(0).context.copies = forker = Mock(begin=Mock(side_effect=begin))
    async with client_of(world, "c") as client:
        await client.call(Bank.deposit, THERE, 5)
        with patch.object(state_copier, "SMALL_STATE", 0):
            assert not (await begin_trial(members, "bank", 6)).findings
            await split_machine(members, "bank", 6, accept_findings="all")
        assert await client.call(Bank.balance, THERE) == 5
    assert forker.begin.call_count == 6


@cluster_test(machine=CarelessShop, nodes=1)
async def test_a_trial_checks_the_first_part_of_keys_and_ranges(world):
    await begin_trial(members := await fill(world), "shop", 2)
    async with client_of(world, "c") as client:
        for friend in HERE, THERE:
            await client.call(CarelessShop.peek, HERE, friend)
            await asyncio.sleep(1)
            await client.call(CarelessShop.gift, HERE, friend, 1)
        await client.call(CarelessShop.following, HERE)
        await client.call(CarelessShop.haggle, HERE)
    assert await findings(members, "shop") == {
        ("CarelessShop.gift", "other_shard"): 1,
        ("CarelessShop.peek", "other_shard"): 1,
        ("CarelessShop.following", "all_entries"): 1,
        ("CarelessShop.prices", "copied"): 1,
    }
    assert f"stores the key ({THERE!r}, 0) of shard 1" in (await plan_split(members, "shop", 2)).problem


@cluster_test(machine=CarelessShop, nodes=1, level=CHECKS_SHARD_KEYS - 1)
async def test_misplaced_rows_are_reported_until_the_last_is_removed(world):
    members, host = await fill(world), leader_of(world)
    await begin_split(world, "shop", 2)
    await asyncio.sleep(5)
    async with client_of(world, "c") as client:
        await client.call(CarelessShop.gift, HERE, THERE, 150)
        await asyncio.sleep(1)
        assert f"orders of shard 0 has the key ({THERE!r}, 0) of shard 1" in await warnings_of(members)
        await members.operator.snapshot(members.known[0], 1)
        await asyncio.sleep(5)
        await host.crash()
        await host.start()
        for count in 0, 149, 150:
            await client.call(CarelessShop.revoke, HERE, THERE, count)
            await asyncio.sleep(5)
            assert (f"({THERE!r}, {count})" in await warnings_of(members)) == (count < 150)
        assert "ByKey" not in await warnings_of(members)


async def check_bank(world, name):
    await begin_trial(members := await operator_of(world), "bank", 2)
    async with client_of(world, "c") as client:
        await client.call_many(Bank.deposit, [(user, 5) for user in USERS])
        await client.call_many(Bank.ban, [(HERE, [HERE]), (HERE, [THERE])])
        await client.call(Bank.give, HERE, THERE, 1)
        await client.call(Bank.charge, HERE)
        await client.call(Bank.is_owed, HERE)
        assert await findings(members) == {
            ("Bank.give", "other_shard"): 1,
            ("Bank.ban", "other_shard"): 1,
            (f"{name}.fees", "copied"): 1,
            ("Bank.is_owed", "all_entries"): 1,
        }
        await begin_split(world, "bank", 2)
        await asyncio.sleep(5)
        assert await client.call(Bank.balance, THERE) == 6
        assert "ByKey" not in await warnings_of(members)
        await client.call(Bank.give, HERE, THERE, 1)
        await client.call(Bank.ban, HERE, [THERE])
        await asyncio.sleep(5)
        assert (await warnings_of(members)).count("ByKey attribute") == 2
        await client.call(Bank.forget, HERE, THERE)
        await asyncio.sleep(5)
        assert "attribute balances" not in await warnings_of(members)


@cluster_test(machine=AtomicBank, nodes=1, level=CHECKS_SHARD_KEYS - 1)
async def test_an_atomic_class_has_the_usual_checks(world):
    await check_bank(world, "AtomicBank")


@cluster_test(machine=TableBank, nodes=1, level=CHECKS_SHARD_KEYS - 1)
async def test_a_table_beside_a_set_has_the_usual_checks(world):
    await check_bank(world, "TableBank")
