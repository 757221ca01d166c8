"""Values that clients have from a lost history do not collide with those of the history that replaces it."""

import pickle  # noqa: TID251 - users do
from datetime import timedelta
from pathlib import Path

import pytest

from raftlog import NOW, Compacted, Context, Machine, Position, SqlMachine, command, encode_call, query
from raftlog.client import HistoryChanged
from raftlog.core.entry import NEW_HISTORY, EntryKind
from raftlog.core.group_list import GroupList
from raftlog.core.ids import ClusterId
from raftlog.core.membership import Membership, encode_membership
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import FaultReport
from raftlog.machine.builtin.groups import may_be_removed_name
from raftlog.machine.calls import decode_result
from raftlog.past.levels import RELEASE_0_3
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.testing.network import NetworkConditions
from statemachines.kv import Changed, HistoryLimits, KeyValue, Mismatch, NotKept
from statemachines.kv.watch import Watch
from statemachines.lock import Locks
from statemachines.queue import NotClaimed, Queue
from statemachines.sql import Sql
from statemachines.sql.changes import Changes
from statemachines.sql.errors import SqlError
from statemachines.sql.machine import Statement
from tests.integration.groups.machines import add_machine, remove_machine
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SimulatedCluster,
    client_of,
    cluster_test,
    leader_of,
    node_of,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.logs import Log
from tests.support.polling import until

HOUR = 3_600_000
"""In milliseconds."""


async def restore_cluster(old: SimulatedCluster, file: Path) -> SimulatedCluster:
    """Stop a cluster, and start another from a backup."""
    await old.stop()
    new = SimulatedCluster(
        2, machine=old.machine, weather=NetworkConditions(), cluster=ClusterId(old.cluster + 1)
    )
    new.clock.skew_wall(old.clock.wall() - new.clock.wall())
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    await new.start()
    await wait_for_leader(new)
    await until(lambda: node_of(leader_of(new)).status().membership.versions.level == LEVEL)
    return new


async def take_token(world: SimulatedCluster, name: str, holder: str = "ann", machine: str = "") -> int:
    async with client_of(world, "c", machine=machine) as client:
        lease = await client.call(Locks.acquire, name, holder, timedelta(milliseconds=HOUR))
    assert lease is not None
    return lease.token


async def check_tokens_rise(old: SimulatedCluster, file: Path) -> None:
    await take_token(old, "held")
    await back_up_to(SimNodes(old), file)
    lost = await take_token(old, "first")
    first = await restore_cluster(old, file)
    token = await take_token(first, "first")
    assert token > lost
    renewed = await take_token(first, "held")
    assert renewed > token, "a holder that asks again must not keep a token from the backup"
    assert await take_token(first, "held") == renewed

    second = await restore_cluster(first, file)
    assert await take_token(second, "first") > renewed, "the same backup was restored twice"
    await second.stop()


@pytest.mark.medium
@cluster_test(machine=Locks)
async def test_fencing_tokens_keep_rising_after_restores(old: SimulatedCluster, tmp_path: Path) -> None:
    await check_tokens_rise(old, tmp_path / "backup")


@pytest.mark.medium
@cluster_test(machine=Locks, level=RELEASE_0_3 - 1)
async def test_fencing_tokens_keep_rising_after_restores_from_an_earlier_release(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    await check_tokens_rise(old, tmp_path / "backup")


@cluster_test()
async def test_fencing_tokens_keep_rising_after_remove_and_add(world: SimulatedCluster) -> None:
    await add_machine(world, "locks", Locks)
    assert await take_token(world, "job", machine="locks") == 1
    await remove_machine(world, "locks")
    await add_machine(world, "locks", Locks)
    assert await take_token(world, "job", machine="locks") > 1


@pytest.mark.medium
@cluster_test()
async def test_fencing_tokens_keep_rising_in_a_machine_that_the_backup_lacks(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    await back_up_to(SimNodes(old), tmp_path / "backup")
    await add_machine(old, "locks", Locks)
    lost = await take_token(old, "job", machine="locks")
    new = await restore_cluster(old, tmp_path / "backup")
    await add_machine(new, "locks", Locks)
    assert await take_token(new, "job", machine="locks") > lost
    await new.stop()


@cluster_test(machine=KeyValue)
async def test_past_versions_survive_a_restore(old: SimulatedCluster, tmp_path: Path) -> None:
    listings = []

    async def change(world):
        async with client_of(world, "c") as client:
            await client.call(KeyValue.keep_history, HistoryLimits())
            for method, key in (KeyValue.increment, "a"), (KeyValue.increment, "b"), (KeyValue.delete, "a"):
                await client.call(method, key)
                listings.append(await client.call(KeyValue.list_keys))

    await until(lambda: node_of(leader_of(old)).status().membership.versions.level == LEVEL)
    await change(old)
    await back_up_to(SimNodes(old), tmp_path / "backup")
    await change(old)
    await change(new := await restore_cluster(old, tmp_path / "backup"))
    async with client_of(new, "c") as client:
        for listing in listings[:3] + listings[6:]:
            assert await client.call(KeyValue.list_as_of, "", listing.version) == listing
        for lost in listings[3:6]:
            with pytest.raises(NotKept):
                await client.call(KeyValue.list_as_of, "", lost.version)
    await new.stop()


@cluster_test(machine=KeyValue)
async def test_lost_version_matches_no_new_value(old: SimulatedCluster, tmp_path: Path) -> None:
    await back_up_to(SimNodes(old), tmp_path / "backup")
    async with client_of(old, "c") as client:
        lost = await client.call(KeyValue.put, "key", b"lost")
    new = await restore_cluster(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        version = await client.call(KeyValue.put, "key", b"new")
        with pytest.raises(Mismatch):
            await client.call(KeyValue.set_if_version, "key", lost, b"overwritten")
        # Neither another leader nor a replay of the log skips versions again.
        for host in new.hosts:
            await host.stop()
            await host.start()
        assert await client.call(KeyValue.put, "key", b"next") == version + 1
    await wait_for_equal_states(new)
    await new.stop()


@cluster_test(machine=Queue)
async def test_lost_claim_removes_no_new_item(old: SimulatedCluster, tmp_path: Path) -> None:
    await back_up_to(SimNodes(old), tmp_path / "backup")
    async with client_of(old, "c") as client:
        await client.call(Queue.enqueue, b"lost")
        lost = await client.call(Queue.claim, timedelta(milliseconds=HOUR))
    assert lost is not None
    new = await restore_cluster(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        assert await client.call(Queue.enqueue, b"new") > lost.number
        assert await client.call(Queue.claim, timedelta(milliseconds=HOUR)) is not None
        with pytest.raises(NotClaimed):
            await client.call(Queue.done, lost.claim)
    await new.stop()


async def saved_positions(world: SimulatedCluster, machine: str = "") -> list[Position]:
    """Write two keys, and return a position after each way of getting and of saving one."""
    async with (
        client_of(world, "c", machine=machine) as client,
        client.subscribe(Changed, start=NOW) as events,
    ):
        positions = [events.position]
        await client.call(KeyValue.put, "old", b"1")
        while not (batch := await events.batch()).events:
            pass
        positions += [batch.position, *batch.places]
        await client.call(KeyValue.put, "old", b"2")
        await anext(events)
        positions += [events.position, events.at, (await client.call_with_position(KeyValue.count))[1]]
    return [*(Position.parse(str(each)) for each in positions), *pickle.loads(pickle.dumps(positions))]  # noqa: S301


async def check_rejected(
    world: SimulatedCluster, saved: list[Position], origin: str, machine: str = ""
) -> None:
    async with client_of(world, "c", machine=machine) as client:
        for number in range(10):
            await client.call(KeyValue.put, f"new{number}", b"")
        for position in [*saved, Position(10**9).in_history(saved[0].history)]:
            watch = Watch(client, start=position)
            for _ in range(2):
                with pytest.raises(HistoryChanged, match=origin) as raised:
                    await anext(watch)
            assert str(watch.position) == str(position)
        assert isinstance(raised.value, Compacted), "programs of earlier releases handle that"
        assert str(pickle.loads(pickle.dumps(raised.value)).first) == str(raised.value.first)  # noqa: S301
        assert (await anext(Watch(client, start=raised.value.first))).key == "new0"

        # A position that an earlier release has saved names no history.
        watch = Watch(client, start=Position.parse(str(raised.value.first).partition("@")[0]))
        assert (await anext(watch)).key == "new0"
        assert (await anext(Watch(client, start=Position.parse(str(watch.position))))).key == "new1"


@pytest.mark.medium
@cluster_test(machine=KeyValue)
async def test_positions_from_before_a_restore_are_rejected(old: SimulatedCluster, tmp_path: Path) -> None:
    saved = await saved_positions(old)
    await back_up_to(SimNodes(old), tmp_path / "backup")
    saved += await saved_positions(old)
    new = await restore_cluster(old, tmp_path / "backup")
    await check_rejected(new, saved, "another cluster")
    await new.stop()


@pytest.mark.medium
@cluster_test()
async def test_positions_of_a_removed_machine_are_rejected(world: SimulatedCluster) -> None:
    await add_machine(world, "kv", KeyValue)
    saved = await saved_positions(world, "kv")
    await remove_machine(world, "kv")
    await add_machine(world, "kv", KeyValue)
    await check_rejected(world, saved, "another state machine", "kv")


@pytest.mark.medium
@cluster_test()
async def test_changes_of_a_removed_database_confirm_and_skip_nothing_in_the_next(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "c", machine="db") as client:

        async def add_database() -> None:
            await add_machine(world, "db", Sql)
            await client.call(Sql.execute, [Statement("create table t (x)")])
            await client.call(Sql.follow, "mailer", ["t"])
            await client.call(Sql.execute, [Statement("insert into t values (1)")])

        await add_database()
        unconfirmed, confirmed = (Changes(client, "t", name="mailer") for _ in range(2))
        lost, _ = await anext(unconfirmed), await anext(confirmed)
        await confirmed.confirm()
        await remove_machine(world, "db")
        await add_database()
        await client.call(Sql.execute, [Statement("insert into t values (2)")])
        for changes in (unconfirmed, confirmed):
            with pytest.raises(SqlError, match="removed or restored"):
                await anext(changes)
        new = await anext(Changes(client, "t", name="mailer"))
        assert (new.position, new.after) == (lost.position, {"x": 1})
        assert new.history != lost.history


class StoreWithLocks(KeyValue, Locks):
    pass


class Tickets(SqlMachine):
    migrations = ("create table starts (time integer)",)

    def begin_history(self, context: Context) -> None:
        self.db.execute("insert into starts values (?)", (context.log_time,))

    @query
    def starts(self) -> int:
        return int(self.db.execute("select count(*) from starts").fetchone()[0])


class Broken(Machine):
    def begin_history(self, context: Context) -> None:
        raise KeyError("broken")

    @command
    def nothing(self) -> None:
        pass


def begin_history(applier: Applier) -> None:
    applier.apply(Log()._seal(EntryKind.NO_OP, NEW_HISTORY, 1, 0))


def test_every_base_class_begins_the_history() -> None:
    begin_history(applier := Applier(StoreWithLocks))
    assert isinstance(machine := applier.machine, StoreWithLocks)
    assert machine.issued == machine._version == applier.log_time


def test_sql_machine_may_write_when_a_history_begins() -> None:
    begin_history(applier := Applier(Tickets))
    assert decode_result(Tickets.starts, applier.query(encode_call(Tickets.starts))) == 1


def test_history_does_not_begin_while_members_of_earlier_releases_would_miss_it() -> None:
    begin_history(applier := Applier(Locks, versions=Versions(RELEASE_0_3 - 1)))
    assert isinstance(applier.machine, Locks)
    assert applier.machine.issued == 0


@pytest.mark.parametrize("entries, begins", [(2, True), (1_000, False)])
def test_upgrade_long_after_a_restore_begins_no_history(entries: int, begins: bool) -> None:
    applier, log = Applier(Locks, versions=Versions(RELEASE_0_3 - 1)), Log()
    for _ in range(entries + 1):
        applier.apply(log._seal(EntryKind.NO_OP, b"", 1, 0))
    raised = Membership(versions=Versions(RELEASE_0_3), restored_at=1)
    applier.apply(log._seal(EntryKind.MEMBERSHIP, encode_membership(raised), 1, 0))
    assert isinstance(applier.machine, Locks)
    assert (applier.machine.issued > 0) == begins


def test_name_may_be_a_removed_one_once_names_are_forgotten() -> None:
    assert not may_be_removed_name(GroupList(removed_names=("other",)), "locks")
    assert may_be_removed_name(GroupList(removed_names=tuple(map(str, range(256)))), "locks")


def test_exception_at_the_beginning_of_a_history_is_reported() -> None:
    faults: list[FaultReport] = []
    begin_history(applier := Applier(Broken, on_fault=faults.append))
    assert [type(fault.cause) for fault in faults] == [KeyError]
    assert applier.applied.index == 1
