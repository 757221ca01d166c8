"""A cluster whose tables meet damage, full disks, divergence and migrations."""

import asyncio
import gc
from pathlib import Path

import pytest

from jepsen_like.sim.node.disks.table_files import damage_records
from raftlog import Machine, Table, command, query
from raftlog.admin import Refused
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.extend import QuotaUsage
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.machine.atomic.store import store_of
from raftlog.machine.calls import encode_call
from raftlog.machine.state_kinds import for_other_threads, manage
from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.testing.server import SimPorts
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.support.cluster import (
    client_of,
    follower_of,
    leader_of,
    machine_of,
    run_cluster,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.polling import until


class Counts(Machine):
    counts: Table[int, int]
    other: Table[int, int]

    @command
    def add(self, rows: int) -> int:
        for key in range(rows):
            self.counts[key] = self.counts.get(key, 0) + 1
        return self.total()

    @query
    def total(self) -> int:
        return sum(self.counts.values())


@pytest.fixture(autouse=True)
def _files(monkeypatch, tmp_path):
    """Keep tables in files, which must disappear without the garbage collector."""
    monkeypatch.setattr(SimPorts, "scratch", lambda self, folder: tmp_path)
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


def run(scenario, machine=Counts, **options):
    async def main(world):
        await wait_for_leader(world)
        async with client_of(world, "client") as client:
            await scenario(world, client.options(deadline=120))

    run_cluster(main, machine=machine, **options)


def paths_of(machine):
    tables = store_of(machine).tables.values()
    indexes = [table.rows.view().index for table in tables]
    bases = [file for index in indexes for base in index.bases for file in base.files]
    return [
        Path(file.path) for file in (*(file for index in indexes for file in index.files.values()), *bases)
    ]


def damage(machine):
    assert damage_records(store_of(machine), "flip")
    return paths_of(machine)[0]


def conditions(host):
    return {each.name: each.sentence for each in host.node.report.conditions()}


async def snapshot(host):
    replica = host.node.replica(0)
    index = replica.applied
    replica.snapshot_schedule.request()
    await until(lambda: replica.raft.state.snapshot.index >= index, 30, interval=0.1)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("finder", ["command", "query", "snapshot"])
def test_a_damaged_replica_rebuilds_itself(finder, nodes, tmp_path):
    async def scenario(world, client):
        await client.call(Counts.add, 100)
        await snapshot(host := leader_of(world))
        await client.call(Counts.add, 100)
        await wait_for_equal_states(world)
        path = damage(machine_of(host))
        if finder == "command":
            assert await client.call(Counts.add, 0) == 200
        elif finder == "query":
            async with client_of(world, "reader", [host]) as reader:
                assert await reader.call(Counts.total) == 200
        else:
            await snapshot(host)
        await until(lambda: not path.exists(), 5, interval=0.1)
        await wait_for_equal_states(world)
        assert machine_of(host).total() == 200
        assert list(conditions(host)) == [Notice.TABLES_REBUILT]
        assert "damaged" in conditions(host)[Notice.TABLES_REBUILT]
        assert {*tmp_path.iterdir()} == {path for each in world.hosts for path in paths_of(machine_of(each))}
        await host.crash()
        await host.start()
        await wait_for_equal_states(world)
        assert machine_of(host).total() == 200

    run(scenario, nodes=nodes)


def test_idle_groups_rebuild_on_all_nodes_at_once():
    async def scenario(world, client):
        await asyncio.sleep(2)
        await leader_of(world).node.machines.add("idle", f"{__name__}:Counts", Counts)
        await client.machine("idle").call(Counts.add, 100)
        replicas = [host.node.replica(1) for host in world.hosts]
        for damaged in ([each for each in replicas if not each.raft.leads][:1], replicas):
            await asyncio.sleep(10)
            for replica in damaged:
                damage(replica.applier.machine)
                assert (
                    b"try again"
                    in replica.context._node.query(replica.group, 1, encode_call(Counts.total)).body
                )
            await asyncio.sleep(10)
            assert [(each.serving, each.applier.machine.total()) for each in replicas] == [(True, 100)] * 3

    run(scenario)


@pytest.mark.parametrize("nodes, room", [(1, 3000), (3, 3000), (3, 60_000)])
def test_a_command_takes_effect_once_when_all_disks_have_space_again(nodes, room, monkeypatch, tmp_path):
    """With 3000 bytes, even the snapshot cannot be restored."""
    limit = [1 << 30]

    def limited(original):
        def use_space(*arguments):
            if sum(path.stat().st_size for path in tmp_path.iterdir()) > limit[0]:
                raise OSError("the disk is full")
            return original(*arguments)

        return use_space

    monkeypatch.setattr(RecordFile, "append", limited(RecordFile.append))
    monkeypatch.setattr(RecordFile, "_create", limited(RecordFile._create))

    async def scenario(world, client):
        await client.call(Counts.add, 400)
        await snapshot(saved := leader_of(world))
        limit[0] = room
        adding = world.loop.create_task(client.call(Counts.add, 5000))
        await asyncio.sleep(12)
        assert not adding.done()
        for host in world.hosts:
            assert "disk is full" in (problem := conditions(host)[Problem.NOT_APPLYING])
            assert "skip" not in problem
        with pytest.raises(Refused, match=r"may lack later writes.*disk is full"):
            await world.operator().snapshot(f"{saved.name}:2", 0)
        limit[0] = 1 << 30
        assert await adding == 5400
        await wait_for_equal_states(world)
        assert all(list(conditions(host)) == [Notice.TABLES_REBUILT] for host in world.hosts)

    run(scenario, nodes=nodes)


class Timed(Counts):
    def shift_times(self, gap: int) -> None:
        self.total()


def test_damage_in_a_hook_does_not_stop_the_node():
    async def scenario(world, client):
        await client.call(Timed.add, 100)
        await wait_for_equal_states(world)
        damage(machine_of(host := follower_of(world)))
        await leader_of(world).crash()
        assert await client.call(Timed.add, 1) == 101
        await asyncio.sleep(2)
        assert machine_of(host).total() == 101

    run(scenario, Timed)


def test_a_comparison_names_the_table_and_repairs_it(tmp_path):
    async def scenario(world, client):
        await client.call(Counts.add, 100)
        await wait_for_equal_states(world)
        wrong, leader = machine_of(host := follower_of(world)), leader_of(world).node.replica(0)
        wrong.add(1)
        leader.raft.compare_states(world.clock.monotonic())
        await until(lambda: machine_of(host) is not wrong, 30, interval=0.1)
        await wait_for_equal_states(world)
        assert leader.counts.differences.keys() & {"counts", "other"} == {"counts"}
        assert machine_of(host).total() == 100
        assert {*tmp_path.iterdir()} == {path for each in world.hosts for path in paths_of(machine_of(each))}

    run(scenario)


class Notes(Machine):
    notes: list[str]
    rows: Table[int, int]

    def __init__(self) -> None:
        self.notes = []

    @command
    def write_note(self, length: int) -> None:
        self.notes = ["x" * length]

    def report_quota_usage(self) -> QuotaUsage:
        return QuotaUsage(used=len(self.notes), limit=10, is_default=False, remedy="")


@pytest.mark.parametrize("level", [COMMANDS_ARE_ATOMIC - 1, COMMANDS_ARE_ATOMIC])
def test_the_quota_is_read_outside_any_transaction(level):
    async def scenario(world, client):
        await client.call(Notes.write_note, 300_000)
        assert not conditions(host := leader_of(world))
        assert host.node.replica(0).quota.usage().used == 1
        assert not store_of(machine_of(host)).transaction

    run(scenario, Notes, nodes=1, level=level)


def test_other_threads_get_a_copy_of_encoded_attributes():
    manage(notes := Notes(), COMMANDS_ARE_ATOMIC - 1)
    for_other_threads(notes).notes.append("lost")
    assert notes.notes == []


def test_other_threads_get_a_copy_without_rows():
    for_other_threads(notes := Notes()).notes = ["lost"]
    assert notes.notes == []
    (counts := Counts()).add(3)
    assert len(for_other_threads(counts).counts) == 3
    with pytest.raises(TypeError, match="only commands and queries"):
        for_other_threads(counts).counts.get(1)


class InMemory(Machine):
    name = "Counts"
    total: int = 0


class OnDisk(Counts, predecessor=InMemory):
    name, version = "Counts", 2

    def migrate(self, old: InMemory) -> None:
        self.add(100)


class InMemoryAgain(InMemory, predecessor=OnDisk, drops=["counts"]):
    name, version = "Counts", 3

    def migrate(self, old: OnDisk) -> None:
        self.total = old.total()


def test_a_class_gains_and_loses_tables(tmp_path):
    async def deploy(world, machine):
        (host,), world.machine = world.hosts, machine
        await host.stop()
        for file in tmp_path.iterdir():
            file.unlink()
        await host.start()
        await until(lambda: type(machine_of(host)) is machine, 30, interval=0.1)
        schedule = host.node.replica(0).snapshot_schedule
        assert schedule._would_replay_files
        await snapshot(host)
        return schedule._would_replay_files, any(tmp_path.iterdir())

    async def scenario(world, client):
        assert await deploy(world, OnDisk) == (True, True)
        assert await deploy(world, InMemoryAgain) == (False, False)
        assert machine_of(world.hosts[0]).total == 100

    run(scenario, InMemory, nodes=1)
