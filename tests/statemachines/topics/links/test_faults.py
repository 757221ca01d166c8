"""Links under lost and late commands, two leaders at once, and backups whose machines are of different moments."""

import asyncio
from contextlib import suppress
from itertools import count, permutations

import msgspec
import pytest

from raftlog import MachineError
from statemachines.sql import cdc
from statemachines.sql.links import sources
from statemachines.topics import Topics
from statemachines.topics.errors import TopicsError
from statemachines.topics.link_state import EventsLink
from statemachines.topics.links import event_source
from statemachines.topics.links.restore_check import mark_undone
from statemachines.topics.links.table_source import TableSource
from statemachines.topics.links.worker import LinkEnd
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster, replayed
from tests.support.seeds import sampled

pytestmark = pytest.mark.virtual_time
WRITES = [
    "update t set n = n + 1 where id % 5 = ?1 % 5",
    "update or replace t set id = ?1 where id = (select min(id) from t)",
    "delete from t where id = ?1",
    "insert or replace into t values (?1, 0)",
]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(sources, "_MAX_BATCH_ROWS", 4)
    monkeypatch.setattr(cdc, "_MAX_PAGE_ROWS", 5)


async def work(world, write, times):
    """Write so often, while commands of earlier workers arrive."""
    for _ in range(times):
        write()
        if world.late and world.random.random() < 0.3:
            with suppress(MachineError):
                world.late.pop(world.random.randrange(len(world.late)))()
        await asyncio.sleep(world.random.choice([0, 0, 0.01, 0.2]))


async def restore_from_under_load(world, write, order):
    copies = {}
    async with world.running(leaders=2):
        for name in order:
            await work(world, write, world.random.randrange(1, 25))
            world.topics.machine.shift_times(0)
            await work(world, write, world.random.randrange(3))
            copies[name] = world.groups[name].copy()
    world.restore(copies)
    for _ in range(5):  # before any link runs
        write()
    world.topics.machine.shift_times(0)
    async with world.running(leaders=2):
        await work(world, write, 20)
    await world.settle()


def followed(seed, **options):
    world = FakeLinkCluster(seed, faults=0.15)
    world.sql("create table t (id integer primary key, n)")
    for number in range(30):
        world.sql("insert into t values (?, 0)", number)
    world.follow(partitions=1 + seed % 2, **options)
    return world, lambda: world.sql(world.random.choice(WRITES), world.random.randrange(40))


@pytest.mark.medium
@pytest.mark.parametrize("order", list(permutations(["sql", "topics"])), ids="-then-".join)
@pytest.mark.parametrize("seed", sampled([1, 2, 3], [1]))
async def test_the_topic_has_each_change_once_also_after_restores(seed, order):
    world, write = followed(seed)
    if seed % 3:  # else the backup is taken during the snapshot
        await world.settle()
    for _ in range(2):
        await restore_from_under_load(world, write, order)
        rows = [list(each.values()) for each in replayed(world.changes()).values()]
        assert sorted(rows) == world.rows("select * from t")
    assert not world.status("out").warning
    was_undone = any(value["source"].get("reason") for _, value in world.changes() if value)
    assert was_undone == (order[0] == "sql")


async def test_a_deposed_worker_whose_position_was_confirmed_long_ago_begins_no_snapshot():
    world, write = followed(0, keep_ms=0)
    await world.settle()
    (stale,) = world.topics.run(Topics.links)
    for _ in range(5):
        write()
    await world.settle()
    before = world.rows("select * from raftlog_link_sources")
    world.faults = 0
    deposed = TableSource(
        stale.link, stale, LinkEnd(world.topics), LinkEnd(world.groups["sql"]), lambda _: None
    )
    with pytest.raises(TopicsError, match="another node has gone on"):
        await deposed.run()
    assert world.rows("select * from raftlog_link_sources") == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_the_topic_has_the_rows_whatever_becomes_of_the_table(seed):
    world, write = followed(seed, keep_ms=seed % 3 * 10)
    rebuild = (
        "create table u (id integer primary key, n); insert into u select id + 1, n from t where id % 7;"
        "drop table t; alter table u rename to t"
    )

    def write_or_rebuild():
        world.sql(rebuild) if world.random.random() < 0.05 else write()

    for _ in range(2):
        await restore_from_under_load(world, write_or_rebuild, world.random.sample(["sql", "topics"], 2))
        last = {key["id"]: value for key, value in world.changes()}
        assert sorted(list(each["after"].values()) for each in last.values() if each) == world.rows(
            "select * from t"
        )


@pytest.mark.medium
@pytest.mark.parametrize("order", list(permutations(["sql", "topics"])), ids="-then-".join)
async def test_ends_that_are_too_far_apart_meet_by_a_new_snapshot(order):
    world, write = followed(0, keep_ms=0)
    await world.settle()
    first = world.groups[order[0]].copy()
    for _ in range(20):
        write()
    world.sql("alter table t add column more")
    await world.settle()
    await world.settle()
    world.restore({order[0]: first, order[1]: world.groups[order[1]].copy()})
    world.fill(create=True)
    await world.settle()
    assert world.rows("select id, n from t order by id", "copy") == world.rows("select id, n from t")
    assert "too far apart" in world.status("out").warning


@pytest.mark.medium
@pytest.mark.parametrize("order", list(permutations(["copy", "topics"])), ids="-then-".join)
@pytest.mark.parametrize("seed", sampled([1, 2, 3], [1]))
async def test_the_table_has_each_record_once_also_after_restores(seed, order):
    world, numbers = FakeLinkCluster(seed, faults=0.15), count()
    world.sql("create table t (n integer check (n % 3 > 0))", db="copy")
    world.topics.run(Topics.create, "t", 2, {})
    world.fill()

    def write():
        world.produce(*((None, {"n": next(numbers)}) for _ in range(2)), partition=world.random.randrange(2))

    for _ in range(2):
        await restore_from_under_load(world, write, order)
        produced = [int(each.value[6:-1]) for each in world.records()]
        rows = [n for (n,) in world.rows("select n from t", "copy")]
        assert len(rows) == len(set(rows))
        assert set(rows) >= {n for n in produced if n % 3}
        if set(rows) - set(produced):
            assert order[0] == "topics"
            assert "the restored topic lacks" in world.status("in").warning
        refused = [int(each.value[6:-1]) for each in world.records("refused")]
        assert sorted(refused) == sorted(n for n in produced if not n % 3)


@pytest.mark.medium
@pytest.mark.parametrize(
    "undone", ["update t set n = 9", "update t set n = 9 where id = 1", "update u set n = 9"]
)
async def test_a_command_that_a_restore_takes_out_leaves_the_topic_and_the_copy(undone):
    world = FakeLinkCluster()
    world.sql("create table t (id integer primary key, n); insert into t values (1, 0), (2, 0)")
    world.sql("create table u (n); insert into u values (0)")
    world.follow()
    world.fill(create=True)
    await world.settle()
    before, later = world.groups["sql"].copy(), "insert into t select max(id) + 1, (select n from u) from t"
    for script in (undone, later, later):
        world.sql(script)
    await world.settle()
    world.restore({"sql": before})
    for script in ("delete from u where false", later, later):
        world.sql(script)
    mark_undone("topics", world.topics.machine, {"sql"})
    world.restore({name: group.copy() for name, group in world.groups.items()})
    await world.settle()
    assert world.rows("select * from t order by id", "copy") == [[1, 0], [2, 0], [3, 0], [4, 0]]
    assert "took commands out" in world.status("out").warning
    assert not world.status("in").warning


async def test_a_link_that_fills_a_table_stops_when_a_restore_takes_commands_out_of_the_topics():
    world = FakeLinkCluster()
    world.fill(create=True)
    world.produce((None, {"n": 1}))
    await world.settle()
    mark_undone("topics", world.topics.machine, {"topics"})
    world.restore({name: group.copy() for name, group in world.groups.items()})
    world.produce((None, {"n": 2}))
    await world.settle(failing=["in"])
    assert "took commands out" in world.status("in").error
    assert world.rows("select n from t", "copy") == [[1]]
    world.topics.run(Topics.remove_link, "in")
    world.sql("delete from t", db="copy")
    world.fill(create=True)
    await world.settle()
    assert world.rows("select n from t", "copy") == [[1], [2]]


async def test_a_link_of_events_warns_when_a_restore_takes_commands_out_of_its_source():
    world = FakeLinkCluster()
    source = world.groups["sql"]
    source.machine_id = 1
    world.topics.run(Topics.add_link, EventsLink(name="out", topic="t", machine="sql"))
    (state,) = world.topics.machine.links()
    state.cursor = msgspec.msgpack.encode(event_source.Cursor(machine=1))
    mark_undone("topics", world.topics.machine, {"sql"})
    (state,) = world.topics.run(Topics.links)
    worker = event_source.EventSource(
        state.link, state, LinkEnd(world.topics), LinkEnd(source), lambda _: None
    )
    await worker._begin()
    assert "took commands out" in worker.cursor.warning
    assert not worker.cursor.is_undone
