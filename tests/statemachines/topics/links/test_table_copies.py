"""A table that is filled from the topic of another table equals that table, whatever happens to the source."""

import asyncio
from contextlib import nullcontext

import msgspec
import pytest

from raftlog.core.versions import LEVEL
from statemachines.sql import Sql, SqlError
from statemachines.sql.link_commands import UNAVAILABLE
from statemachines.sql.links import sources
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from statemachines.topics import Topics
from statemachines.topics.links import table_sink, table_source
from statemachines.topics.links.messages import encode_batch
from statemachines.topics.links.table_sink import TableSink
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster, replayed

pytestmark = pytest.mark.virtual_time
ALL = "select id, name from t order by id, name"
UNIQUE = "(id integer primary key, name text unique)"
KEYS = {
    "id": "(id integer primary key, name)",
    "wider": "(id, name, primary key (name, id))",
    "other": "(id, name primary key)",
    "none": "(id, name)",
    "real": "(id real primary key, name)",
}


def source(definition, copy=None, partitions=1):
    world = FakeLinkCluster()
    world.sql(f"create table t {definition}; insert into t values (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')")
    world.follow(partitions=partitions)
    if copy:
        world.sql(f"create table t {copy}", db="copy")
    world.fill(create=not copy)
    return world


def rebuild(world, definition, select="select id, name from t", db="sql"):
    world.sql(
        f"create table new {definition}; insert into new (id, name) {select};"
        "drop table t; alter table new rename to t",
        db=db,
    )


async def assert_equal(world):
    await world.settle()
    assert world.rows(ALL, "copy") == world.rows(ALL)
    assert world.refusals() == []


def hide_compacted(world, monkeypatch):
    """Let the sink read only the last record of each key, as after compaction."""

    async def read(self, *args, **kwargs):
        records, end = await super(TableSink, self).read(*args, **kwargs)
        last = {each.key: each for each in world.records()}
        return [each for each in records if last[each.message.key] == each.message], end

    monkeypatch.setattr(TableSink, "read", read)


async def pause_sink(world, *steps):
    """Run the steps while only the source's link makes progress."""

    def fail(method):
        if method is Sql.open_sink:
            raise TimeoutError

    world.before_command = fail
    for step in steps:
        step()
        await world.settle(failing=["in"])
    world.before_command = lambda method: None


@pytest.mark.medium
@pytest.mark.parametrize(
    "old, new, partitions",
    [
        ("id", "wider", 3),
        ("wider", "id", 1),
        ("id", "other", 1),
        ("none", "id", 3),
        ("id", "none", 1),
        ("id", "real", 3),
    ],
)
async def test_a_created_copy_follows_the_primary_key(old, new, partitions):
    world = source(KEYS[old], partitions=partitions)
    await world.settle()
    world.sql("create index by_name on t (name)", db="copy")
    rebuild(world, KEYS[new], "select id, name from t where id != 2")
    world.sql("insert or replace into t values (1, 'z'); update t set name = 'y' where id = 3")
    await assert_equal(world)
    assert world.rows("select tbl_name from sqlite_schema where name = 'by_name'", "copy") == [["t"]]


async def test_a_lagging_copy_follows_keys_through_a_compacted_topic(monkeypatch):
    world = source(KEYS["id"], partitions=2)
    await world.settle()
    await pause_sink(
        world,
        lambda: rebuild(world, KEYS["none"], "select id, name from t where id != 1"),
        lambda: rebuild(world, KEYS["wider"], "select 7, name from t"),
    )
    hide_compacted(world, monkeypatch)
    await assert_equal(world)


async def test_the_key_changes_again_before_the_snapshot_is_complete(monkeypatch):
    world = source(KEYS["id"])
    await world.settle()
    monkeypatch.setattr(sources, "_MAX_BATCH_ROWS", 2)
    rebuild(world, KEYS["none"])
    world.groups["sql"].run(Sql.copy_source, world.topics.run(Topics.links)[0].id)
    rebuild(world, KEYS["other"], "select id, name from t where id > 1")
    await assert_equal(world)


@pytest.mark.medium
@pytest.mark.parametrize("ids", ["id + 10", "id + 1", "5 - id"])
async def test_renumbered_rows_keep_their_unique_values(ids):
    world = source(UNIQUE, UNIQUE, partitions=2)
    await world.settle()
    rebuild(world, UNIQUE, f"select {ids}, name from t")
    await assert_equal(world)


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_unique_values_are_swapped(is_compacted, monkeypatch):
    world = source(UNIQUE, UNIQUE, partitions=3)
    await world.settle()
    swap = ";".join(f"update t set name = '{name}' where id = {id}" for name, id in ("x1", "a3", "c1"))
    await pause_sink(world, lambda: world.sql(swap))
    if is_compacted:
        hide_compacted(world, monkeypatch)
    else:
        world.level = 6  # the order alone must suffice
    await assert_equal(world)


UNIQUE_INDEX = "create unique index if not exists by_name on t (name)"


@pytest.mark.parametrize("fix", ["delete from t where id = 5", "update t set name = 'z' where id = 1"])
async def test_a_unique_index_is_added_while_a_duplicate_is_undelivered(fix):
    world = source(KEYS["id"], KEYS["id"])
    await world.settle()
    world.sql(f"insert into t values (5, 'a'); {fix}")
    for db in ("sql", "copy"):
        world.sql(UNIQUE_INDEX, db=db)
    await assert_equal(world)


@pytest.mark.parametrize("key", ["(name) where id > 0", "(lower(name))"])
async def test_a_snapshot_restores_the_row_that_a_new_partial_or_expression_index_has_evicted(key):
    world = source(KEYS["id"], KEYS["id"])
    await world.settle()
    world.sql("insert into t values (5, 'a'); update t set name = 'z' where id = 1")
    for db in ("sql", "copy"):
        world.sql(f"create unique index by_name on t {key}", db=db)
    await assert_equal(world)


def indexed(definition, index, copy_index=None):
    world = source(definition, definition)
    world.sql(f"create unique index by_name on t {index}")
    world.sql(f"create unique index another_name on t {copy_index or index}", db="copy")
    return world


@pytest.mark.parametrize(
    "definition, index, copy_index",
    [
        (KEYS["id"], "(lower(name))", '( LOWER("Name") desc ) -- by name'),
        (KEYS["id"], "(name) where t.id > 0", "([name] asc) WHERE id>0"),
        ("(id int, name, primary key (id)) without rowid", "(name, id > 0)", None),
        ("(id integer primary key, name collate nocase)", "(name) where id < '9' and name <= 'Z'", None),
        ("(id integer primary key, name, big as (upper(name)))", "(big)", None),
        ("(id integer primary key, name, big as (upper(name)) unique)", "(id)", None),
        ("(id integer primary key, name, big as (upper(name)) stored)", "(big)", None),
        (
            "(id integer primary key, name collate nocase)",
            "(name collate NOCASE) where id",
            "(name collate nocase) where id",
        ),
        ("(id integer primary key, name, desc as (name))", "(lower(desc) desc)", '(lower("desc"))'),
        ("(id, name)", "(lower(name))", None),
    ],
)
async def test_values_are_swapped_in_any_unique_index(definition, index, copy_index, monkeypatch):
    world = indexed(definition, index, copy_index)
    await world.settle()
    swap = ";".join(f"update t set name = '{name}' where id = {id}" for name, id in ("x1", "a3", "c1"))
    await pause_sink(world, lambda: world.sql(swap))
    hide_compacted(world, monkeypatch)
    await assert_equal(world)


@pytest.mark.parametrize(
    "index, copy_index",
    [
        ("(name) where id > 0", "(name collate nocase) where id > 0"),
        ("(lower(name)) where id < 5", "(lower(name)) where id < 6"),
        ('(replace(name, "a", "a"))', '(replace(name, "A", "a"))'),
        ("(replace(name, 'B', 'a'))", "(replace(name, 'A', 'a'))"),
        ("(replace(name, 'a', 'a'))", "(replace(name, 'A', 'a'))"),
    ],
)
async def test_another_partial_or_expression_index_in_the_copy_evicts_no_row(index, copy_index):
    world = indexed(KEYS["id"], index, copy_index)
    world.sql("insert into t values (5, 'A')")
    await world.settle()
    assert world.rows("select id from t order by id", "copy") == [[1], [2], [3], [4]]
    assert ["UNIQUE" in reason for _, reason in world.refusals()] == [True]


@pytest.mark.parametrize(
    "index, stricter",
    [("(name) where id > 0", "(name collate nocase)"), ("(lower(name)) where id < 5", "(lower(name))")],
)
async def test_a_stricter_index_on_the_same_terms_in_the_copy_evicts_no_row(index, stricter):
    world = indexed(KEYS["id"], index)
    world.sql(f"create unique index stricter on t {stricter}", db="copy")
    world.sql("insert into t values (5, 'A')")
    await world.settle()
    assert world.rows("select id from t order by id", "copy") == [[1], [2], [3], [4]]
    assert ["UNIQUE" in reason for _, reason in world.refusals()] == [True]


async def swap_unseen(world, monkeypatch):
    """Swap the names a and c, and hide the intermediate change from the sink."""
    await world.settle()
    swap = ";".join(f"update t set name = '{new}' where name = '{old}'" for old, new in ("ax", "ca", "xc"))
    await pause_sink(world, lambda: world.sql(swap))
    hide_compacted(world, monkeypatch)


@pytest.mark.parametrize(
    "script",
    [
        "create trigger fixed before update of id on t begin select raise(abort, 'the id is fixed'); end",
        "create unique index exact on t (name)",
        "create unique index later on t (name collate nocase) where id > 2",
    ],
)
async def test_a_trigger_or_an_unrelated_index_in_the_copy_prevents_no_eviction(script, monkeypatch):
    world = indexed(KEYS["id"], "(name collate nocase) where id > 0")
    world.sql(script, db="copy")
    await swap_unseen(world, monkeypatch)
    await assert_equal(world)


@pytest.mark.parametrize(
    "definition", ['("a""b", id, name, primary key (id, "a""b")) without rowid', "(rowid, id, name)"]
)
async def test_an_eviction_identifies_its_row_by_the_whole_key(definition, monkeypatch):
    world = FakeLinkCluster()
    for db in ("sql", "copy"):
        world.sql(f"create table t {definition}; create unique index by_name on t (lower(name))", db=db)
    world.sql("insert into t values (7, 1, 'a'), (7, 2, 'b'), (7, 3, 'c')")
    world.follow()
    world.fill()
    await swap_unseen(world, monkeypatch)
    await assert_equal(world)


async def test_a_stale_row_conflicts_in_only_one_of_two_indexes(monkeypatch):
    world = indexed(KEYS["id"], "(lower(name))")
    for db in ("sql", "copy"):
        world.sql("create unique index a_rare_name on t (name) where id > 100", db=db)
    await swap_unseen(world, monkeypatch)
    await assert_equal(world)


async def test_the_fingerprint_of_an_index_is_stable():
    world = indexed(KEYS["id"], "(lower(name), id desc) where name != 'A'")
    await world.settle()
    assert world.changes()[-1][1]["source"]["uniqueFingerprints"] == ["7bef2a4ff4d607c4"]


@pytest.mark.parametrize(
    "columns, copy_columns, index",
    [
        ("name", "name collate nocase", "(name) where id > 0"),
        ("name", "name collate nocase", "(length(name)) where name = 'a'"),
        ("name, x as (name)", "name, x as (lower(name))", "(x)"),
        ('name, x as (replace(name, "a", "a"))', 'name, x as (replace(name, "A", "a"))', "(x)"),
        ("name, x as (name), y as (x)", "name, x as (lower(name)), y as (x)", "(y)"),
    ],
)
async def test_the_same_index_on_a_column_of_another_definition_evicts_no_row(columns, copy_columns, index):
    world = source(f"(id integer primary key, {columns})", f"(id integer primary key, {copy_columns})")
    for db in ("sql", "copy"):
        world.sql(f"create unique index by_name on t {index}", db=db)
    world.sql("insert into t values (5, 'A')")
    await world.settle()
    assert world.rows("select id from t order by id", "copy") == [[1], [2], [3], [4]]


async def test_the_search_for_conflicts_leaves_no_trace(monkeypatch):
    world = indexed(KEYS["id"], "(lower(name))")
    world.sql("create unique index by_id on t (-id)")
    await world.settle()
    triggers = "".join(
        f"create trigger on_{verb} after {verb} on t begin insert into log values ('{verb}', {row}.id); end;"
        for verb, row in (("insert", "new"), ("update", "new"), ("delete", "old"))
    )
    world.sql(f"create unique index by_id on t (-id); create table log (verb, id); {triggers}", db="copy")
    swap = ";".join(f"update t set name = '{name}' where id = {id}" for name, id in ("x1", "a3", "c1"))
    await pause_sink(world, lambda: world.sql(swap))
    hide_compacted(world, monkeypatch)
    await assert_equal(world)
    assert world.rows("select * from log", "copy") == [["delete", 1], ["update", 3], ["insert", 1]]


@pytest.mark.parametrize("definition", [KEYS["id"], "(id integer primary key, name, unique (name, id))"])
async def test_a_fingerprint_evicts_no_row_while_a_node_of_0_6_can_apply_the_delivery(
    definition, monkeypatch
):
    world = indexed(definition, "(lower(name))")
    world.level = 11
    await world.settle()
    await pause_sink(world, lambda: world.sql("update t set name = 'x' where id = 1"))
    world.sql("update t set name = 'a' where id = 3; update t set name = 'c' where id = 1")
    await pause_sink(world, lambda: None)
    hide_compacted(world, monkeypatch)
    await world.settle()
    assert len(world.refusals()) == 2


@pytest.mark.parametrize(
    "level, script, snapshots",
    [
        (11, f"{UNIQUE_INDEX}; {UNIQUE_INDEX}", 2),
        (10, UNIQUE_INDEX, 1),
        (11, f"{UNIQUE_INDEX} where id > 1", 1),
        (12, f"{UNIQUE_INDEX} where id > 1; {UNIQUE_INDEX}", 2),
        (12, "create table u (n); create unique index by_n on u (n) where n", 1),
        (11, "create table u (n); create unique index by_n on u (n)", 1),
    ],
)
async def test_only_a_new_unique_key_of_the_source_starts_a_snapshot(level, script, snapshots):
    world = source(KEYS["id"])
    world.level = level
    await world.settle()
    assert world.sql(f"insert into t values (50, 'e'); {script}; select last_insert_rowid()") == [[50]]
    await assert_equal(world)
    assert sum(key == {"id": 1} for key, _ in world.changes()) == snapshots


@pytest.mark.parametrize("column, snapshots", [("big", 2), ('""', 1)])
async def test_an_index_on_an_unusual_column_starts_the_same_snapshots_as_in_0_6(column, snapshots):
    world = source(f"(id integer primary key, name, {column} as (upper(name)))")
    world.level = 11
    await world.settle()
    world.sql(f"create unique index by_name on t ({column})")
    await world.settle()
    assert sum(key == {"id": 1} for key, _ in world.changes()) == snapshots


async def test_the_size_of_a_delivery_includes_its_rules(monkeypatch):
    columns = [letter * 500 for letter in "abc"]
    world = FakeLinkCluster()
    world.sql(f"create table t (id integer primary key, {', '.join(columns)})", db="copy")
    world.fill()
    origin = {"connector": "raftlog", "db": "sql", "table": "t"}
    for id in range(8):
        row, hints = {"id": id} | dict.fromkeys(columns), {"uniqueFingerprints": [str(id)]}
        world.produce(({"id": id}, {"op": "c", "before": None, "after": row, "source": origin | hints}))
    sizes, send = [], TableSink._send

    async def measure(self, offsets, **content):
        sizes.append(len(msgspec.msgpack.encode(content)))
        return await send(self, offsets, **content)

    monkeypatch.setattr(TableSink, "_send", measure)
    monkeypatch.setattr(table_sink, "COMMAND_BYTES", 20_000)
    await world.settle()
    assert world.rows("select count(*) from t", "copy") == [[8]]
    assert max(sizes) <= 20_000


async def test_a_constraint_that_only_the_copy_has_evicts_no_row():
    world = source(UNIQUE, "(id integer primary key, name text collate nocase unique)")
    world.sql("insert into t values (5, 'A')")
    await world.settle()
    assert world.rows("select id from t order by id", "copy") == [[1], [2], [3], [4]]
    assert ["UNIQUE" in reason for _, reason in world.refusals()] == [True]


async def test_no_row_is_evicted_if_that_would_cascade():
    world = source(UNIQUE, UNIQUE)
    await world.settle()
    world.sql(
        "create table notes (id references t on delete cascade); insert into notes values (4)", db="copy"
    )
    rebuild(world, UNIQUE, "select 5 - id, name from t")
    await world.settle()
    assert world.rows("select * from notes", "copy") == [[4]]
    assert len(world.refusals()) == 4


async def test_a_row_refers_to_a_later_row():
    definition = "(id integer primary key, name, boss references t)"
    world = FakeLinkCluster()
    world.sql(f"create table t {definition}; insert into t values (2, 'b', null), (1, 'a', 2)")
    world.sql(f"create table t {definition}", db="copy")
    world.follow()
    world.fill()
    await assert_equal(world)


async def test_a_users_table_keeps_its_rows_until_it_has_the_new_key():
    world = source(KEYS["id"], KEYS["id"])
    await world.settle()
    rows, new = world.rows(ALL), "(code integer primary key, id, name)"
    rebuild(world, new, "select 1, name from t")
    await world.settle(failing=["in"])
    assert "changed from (id) to (code)" in world.status("in").error
    assert world.rows(ALL, "copy") == rows
    world.sql(f"drop table t; create table t {new}", db="copy")
    await assert_equal(world)


async def test_a_users_table_goes_on_when_the_key_is_changed_back():
    world = source(KEYS["id"], KEYS["id"])
    await world.settle()
    await pause_sink(world, lambda: rebuild(world, KEYS["none"]), lambda: rebuild(world, KEYS["id"]))
    await assert_equal(world)


@pytest.mark.medium
async def test_a_created_table_is_not_replaced_at_any_price():
    world = source(KEYS["id"])
    await world.settle()
    world.sql("insert into t values (9, 'local')", db="copy")
    rebuild(world, KEYS["wider"])
    await world.settle(failing=["in"])
    assert "rows that the topic did not delete" in world.status("in").error
    assert [9, "local"] in world.rows(ALL, "copy")
    world.sql("drop table t", db="copy")
    await assert_equal(world)


async def test_deletions_that_release_0_2_wrote_after_the_snapshot_remove_no_row():
    world = source(KEYS["id"])
    await world.settle()
    rebuild(world, KEYS["wider"])
    await world.settle()
    deletion, tombstone = world.records()[4:6]
    value = msgspec.json.decode(deletion.value)
    del value["source"]["nextKey"]
    late = [deletion._replace(value=msgspec.json.encode(value)), tombstone]
    world.topics.run(Topics.append, "t", 0, encode_batch(late))
    await assert_equal(world)


async def test_deleting_a_row_with_a_null_in_its_key_is_refused_with_a_warning():
    world = source(KEYS["wider"])
    await world.settle()
    world.sql("insert into t values (5, null), (5, null); delete from t where rowid = 5")
    await world.settle()
    assert world.rows(ALL, "copy") == [*world.rows(ALL), [5, None]]
    assert ["has a null" in reason for _, reason in world.refusals()] == [True]
    assert "null in its primary key" in world.status("out").warning


@pytest.mark.parametrize("write", ["insert into t values (5, 'e')", "delete from t where id = 1"])
async def test_a_dropped_copy_is_filled_again_and_repeats_no_refusal(write):
    world = source(KEYS["id"], partitions=2)
    world.produce((None, b"{"))
    async with world.running():
        await asyncio.sleep(3)
        world.sql("drop table t", db="copy")
        world.sql(write)
        await asyncio.sleep(3)
    assert world.rows(ALL, "copy") == world.rows(ALL)
    assert len(world.refusals()) == 1
    assert "t was missing" in world.status("in").warning


@pytest.mark.medium
@pytest.mark.parametrize("columns", ["rowid, n", "ROWID, oid", "rowid, _rowid_", "oid, _rowid_"])
async def test_a_column_with_a_name_of_the_row_id_is_no_key(columns):
    world = FakeLinkCluster()
    world.sql(f"create table t (id, name, {columns})")
    world.sql("insert into t values (1, 'a', 1, 1), (2, 'b', 1, 1), (3, 'c', 1, 1)")
    world.sql("update t set name = 'z' where id = 2")
    world.follow()
    world.fill(create=True)
    await assert_equal(world)
    world.sql("update t set name = 'y' where id = 2; delete from t where id = 1")
    await assert_equal(world)


SELF_REFERENCE = """
    create table t (id text not null primary key, name references t on update cascade);
    insert into t values ('admin', 'admin'), ('ada', 'admin')
"""
RENAME = "update t set id = 'root' where id = 'admin'"
CHILD = """
    create table t (id integer primary key, name); create table child (id references t on delete cascade);
    insert into t values (1, 'a'), (2, 'b'); insert into child values (1);
"""
INDIRECT_WRITES = {
    "own key": (SELF_REFERENCE, RENAME),
    **{
        f"drop with {action}": (
            f"""create table parent (id integer primary key); insert into parent values (7);
            create table t (id integer primary key, name references parent on delete {action});
            insert into t values (1, 7), (2, null)""",
            "pragma foreign_keys = on; drop table parent",
        )
        for action in ("cascade", "set null", "set default")
    },
    "reused key": (
        f"{CHILD} create trigger g after delete on child begin insert into t values (old.id, 'back'); end",
        "delete from t",
    ),
    "inherited replace": (
        f"""create table t {UNIQUE}; insert into t values (1, 'a'); create table u (n); create table v (n);
        create trigger g after insert on u begin replace into v values (1); end;
        create trigger h after insert on v begin insert into t values (2, 'a'); end""",
        "insert into u values (1)",
    ),
}


async def copied(schema, level=LEVEL):
    world = FakeLinkCluster()
    world.level = level
    world.sql(schema)
    world.groups["sql"].run(Sql.follow, "mirror", ["t"])
    world.follow()
    world.fill(create=True)
    await assert_equal(world)
    return world


@pytest.mark.parametrize("kind", INDIRECT_WRITES)
async def test_copies_and_subscribers_get_indirect_writes(kind):
    schema, write = INDIRECT_WRITES[kind]
    world = await copied(schema)
    mirror = dict(world.rows(ALL))
    world.sql(write)
    await assert_equal(world)
    for *_, old_id, _, id, name in world.groups["sql"].run(Sql.changes, "mirror", 0).rows:
        mirror.pop(old_id, None)
        if id is not None:
            mirror[id] = name
    assert mirror == dict(world.rows(ALL))


@pytest.mark.parametrize("kind", ["own key", "inherited replace"])
async def test_replicas_replace_the_triggers_of_an_earlier_level_together(kind):
    schema, write = INDIRECT_WRITES[kind]
    world, other = await copied(schema, level=9), await copied(CHILD)
    world.level = LEVEL
    for script in (write, "delete from t where id = 'ada'"):
        chunks, other.groups["sql"].index = world.groups["sql"].copy()
        other.groups["sql"].machine.restore(chunks, Sql.version)
        other.time = world.time
        for each in (world, other):
            each.sql(script)
        assert other.groups["sql"].copy() == world.groups["sql"].copy()
    await assert_equal(world)


@pytest.mark.parametrize("timing", ["before", "after"])
async def test_a_copy_gets_what_a_failed_cascade_leaves(timing):
    world = await copied(
        f"{CHILD} create trigger g {timing} delete on child begin select raise(fail, 'no'); end"
    )
    (answer,) = world.groups["sql"].run(
        Sql.transact, Transaction(1, world.time), [Step("delete from t where id = 1")]
    )
    assert answer.failure
    assert world.rows(ALL) == [[2, "b"]]
    await assert_equal(world)


@pytest.mark.parametrize("level", [10, 11])
async def test_an_interrupted_cascade_stops_subscribers_from_level_11_on(level):
    world = await copied(
        f"{CHILD} create trigger g after delete on child begin select raise(fail, 'no'); end", level
    )
    world.groups["sql"].run(Sql.transact, Transaction(1, world.time), [Step("delete from t")])
    world.sql("insert into t values (3, 'c')")
    with pytest.raises(SqlError, match="may be missing") if level == 11 else nullcontext():
        world.groups["sql"].run(Sql.changes, "mirror", 0)


async def test_a_new_link_moves_rows_to_the_partitions_of_a_grown_topic():
    world = source(KEYS["id"])
    await world.settle()
    world.topics.run(Topics.extend, "t", 5)
    world.topics.run(Topics.remove_link, "out")
    world.follow()
    await assert_equal(world)
    assert any(value and value["op"] == "d" for _, value in world.changes())
    world.sql("delete from t where id > 1")
    await assert_equal(world)
    assert list(replayed(world.changes()).values()) == [{"id": 1, "name": "a"}]


@pytest.mark.parametrize("schemas", [False, True])
async def test_key_columns_named_schema_and_payload(schemas, monkeypatch):
    world = FakeLinkCluster()
    world.sql("create table t (schema, payload, id, name, primary key (schema, payload))")
    world.sql(
        "insert into t values ('s', 'p', 1, 'a'), (x'00', x'01', 2, 'b'), (x'00', 3, 3, 'c'), (4, 'p', 4, 'd')"
    )
    world.follow(schemas=schemas)
    world.fill(create=True)
    await assert_equal(world)
    await pause_sink(world, lambda: world.sql("alter table t add column x; delete from t where id < 4"))
    hide_compacted(world, monkeypatch)
    await assert_equal(world)


async def test_a_copy_with_another_key_rejects_a_change_of_that_key():
    world = source(KEYS["id"], KEYS["other"])
    world.sql("update t set name = name")
    await assert_equal(world)
    assert not world.status("in").warning
    world.sql("update t set name = 'z' where id = 1")
    await world.settle()
    assert ["changes the table's primary key" in reason for _, reason in world.refusals()] == [True]
    assert world.rows("select count(*) from t", "copy") == [[4]]


@pytest.mark.parametrize("kind", INDIRECT_WRITES)
async def test_copies_get_the_indirect_writes_of_a_migration(kind):
    schema, write = INDIRECT_WRITES[kind]
    world = await copied(schema)
    db, before = world.groups["sql"].machine.db, world.rows(ALL)
    db.migrate(lambda _: db.run_script(write), db.context, level=LEVEL)
    assert world.rows(ALL) != before
    await assert_equal(world)


CREATE = f"create table t {KEYS['id']}"
CREATE_NEW = f"create table new {KEYS['id']}"
SWAP = "drop table t; alter table new rename to t"


async def change_copy(world, script, later="select 1"):
    """Run a script on the copy of a running link, add a row to the source, and run another script a second later."""
    async with world.running():
        await asyncio.sleep(3)
        world.sql(script, db="copy")
        world.sql("insert into t values (5, 'e')")
        await asyncio.sleep(1)
        world.sql(later, db="copy")
        await asyncio.sleep(4)


@pytest.mark.parametrize(
    "copy, script",
    [
        (None, f"drop table t; {CREATE}"),
        (KEYS["id"], f'drop table if exists main."T"; {CREATE}'),
        (None, f"{CREATE_NEW}; {SWAP}"),
        (None, f"{CREATE_NEW}; alter table t rename to old; alter table new rename to t"),
    ],
)
async def test_a_copy_that_is_replaced_by_an_empty_table_is_filled_again(copy, script):
    world = source(KEYS["id"], copy)
    await change_copy(world, script)
    await assert_equal(world)
    assert "replaced by an empty table" in world.status("in").warning


@pytest.mark.parametrize(
    "scripts",
    [
        [f"{CREATE_NEW}; insert into new select * from t; {SWAP}"],
        [f"alter table t rename to old; {CREATE}", "insert into t select * from old; drop table old"],
    ],
)
async def test_a_rebuilt_copy_gets_no_record_twice(scripts):
    world = source(KEYS["id"])
    await change_copy(world, *scripts)
    await assert_equal(world)
    world.sql("delete from t", db="copy")
    await world.settle()
    assert (world.status("in").delivered, world.status("in").warning) == (5, "")


async def test_a_copy_that_is_rebuilt_with_fewer_rows_warns():
    world = source(KEYS["id"])
    await change_copy(world, f"{CREATE_NEW}; insert into new select * from t where id = 1; {SWAP}")
    assert world.rows(ALL, "copy") == [[1, "a"], [5, "e"]]
    assert "lacks 3 of its rows" in world.status("in").warning


async def test_a_rotated_table_of_plain_records_gets_no_record_twice():
    world = FakeLinkCluster()
    world.sql(CREATE, db="copy")
    world.fill()
    for id in (1, 2):
        world.sql(f"alter table t rename to old{id}; {CREATE}", db="copy")
        world.produce((None, {"id": id}))
        await world.settle()
    assert world.rows(ALL, "copy") == [[2, None]]
    assert "lacks 1 of its rows" in world.status("in").warning


@pytest.mark.parametrize("schemas", [False, True])
async def test_the_first_key_of_a_created_copy_is_hashed(schemas):
    world = FakeLinkCluster()
    world.sql(f"create table t {KEYS['other']}; insert into t values (1, hex(zeroblob(6000)))")
    world.follow(schemas=schemas)
    world.fill(create=True)
    await assert_equal(world)
    for write in ("insert into t values (2, 'b'); update t set id = id + 1", "delete from t where id = 2"):
        world.sql(write)
        await assert_equal(world)


async def test_a_copy_that_release_0_4_keyed_by_the_hash_works_and_can_be_dropped(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(table_source, "key_names", lambda key: ["name"])  # writes no `hashedKey`
        world = await copied(f"create table t {KEYS['other']}; insert into t values (1, hex(zeroblob(6000)))")
    world.sql("update t set id = 7")
    await assert_equal(world)
    assert world.rows("select count(sha256) from t", "copy") == [[1]]
    world.sql("insert into t values (2, 'b')")
    await world.settle(failing=["in"])
    world.sql("drop table t", db="copy")
    await assert_equal(world)


async def test_a_text_that_equals_the_placeholder_is_copied():
    world = source(KEYS["other"])
    for write in (f"update t set name = '{UNAVAILABLE}' where id = 1", "delete from t where id = 1"):
        world.sql(write)
        await assert_equal(world)
