"""A table's changes add up to its rows, even if a `before` trigger changes the row that fired it."""

import random
import sqlite3
from bisect import bisect_left
from collections import Counter
from contextlib import suppress
from itertools import pairwise

import pytest

from raftlog.sql import authorizer
from raftlog.sql import connection as sqlite_connection
from statemachines.sql import Sql, SqlError, Statement, quoted
from tests.statemachines.sql.in_process_changes import follow, rest, run, step
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster, replayed

STAMP = (
    "create trigger stamp before update of n on t begin update t set stamp = stamp + 1 where id = old.id; end"
)
SHAPES = (
    "(id integer primary key, {})",
    "(id text not null primary key, {})",
    "(id int primary key, {}) without rowid",
    "(id primary key, {}) without rowid",
    "(id text collate nocase primary key, {}) without rowid",
    "(id text collate rtrim primary key, {}) without rowid",
    "(id int not null unique, {}, primary key (n, id))",
    "(id int not null unique, {}, primary key (n, id)) without rowid",
)


@pytest.fixture
def client():
    client = LocalClient(replicas=1)
    run(client, "create table t (id integer primary key, n, stamp); insert into t values (1, 10, 0)", STAMP)
    return client


def test_each_change_begins_where_the_previous_change_ended(client):
    stream = follow(client)
    run(client, "update t set n = 11")
    assert rest(stream) == [((1, 10, 0), (1, 10, 1)), ((1, 10, 1), (1, 11, 1))]


@pytest.mark.parametrize("reference", ["", "references t on delete cascade"])
@pytest.mark.parametrize(
    "name", ["true", "position", "key", "layout", "kind", "rowid", "old_n", "c4", 'a "b']
)
def test_a_column_may_have_any_name(name, reference):
    client = LocalClient()
    run(client, f"create table t ({quoted(name)} text primary key, id, n, stamp, parent {reference})", STAMP)
    stream = follow(client)
    run(client, "insert into t values ('x', 1, 10, 0, null)", "update t set n = 11", "delete from t")
    rows = [None, ("x", 1, 10, 0, None), ("x", 1, 10, 1, None), ("x", 1, 11, 1, None), None]
    assert rest(stream) == list(pairwise(rows))


def test_a_delete_has_the_key_that_the_trigger_gave_the_row():
    client = LocalClient()
    run(
        client,
        "create table t (name text primary key); insert into t values ('a')",
        "create trigger g before delete on t begin update t set name = 'gone' where name = old.name; end",
    )
    stream = follow(client)
    run(client, "delete from t")
    assert rest(stream) == [(("a",), ("gone",)), (("gone",), None)]


def test_a_trigger_can_change_its_row_through_a_foreign_key_action():
    client = LocalClient()
    run(
        client,
        "create table owner (id integer primary key); insert into owner values (7)",
        "create table t (id integer primary key, owner references owner on delete set null)",
        "insert into t values (1, 7)",
        "create trigger g before delete on t begin delete from owner where id = old.owner; end",
    )
    stream = follow(client)
    run(client, "delete from t")
    assert rest(stream) == [((1, 7), (1, None)), ((1, None), None)]


def test_composite_keys_with_the_same_digits_are_different_rows():
    client = LocalClient()
    run(client, "create table t (id, part, n, stamp, primary key (id, part)) without rowid", STAMP)
    stream = follow(client)
    run(client, "insert into t values (1, 23, 0, 0), (12, 3, 0, 0)", "delete from t where id = 1")
    assert rest(stream)[2:] == [((1, 23, 0, 0), None)]


def test_a_key_is_deleted_although_a_cascade_reuses_its_rowid_for_an_equal_key_of_another_type():
    client = LocalClient()
    run(
        client,
        "create table t (id primary key, n, stamp); insert into t values (1, 10, 0)",
        "create table child (id references t on delete cascade); insert into child values (1)",
        "create trigger refill after delete on child begin insert into t values (1.0, 20, 0); end",
        STAMP,
    )
    stream, mirror = follow(client), {"1": (1, 10, 0)}
    run(client, "delete from t where id = 1")
    for before, after in rest(stream):
        if before:
            mirror.pop(repr(before[0]), None)
        if after:
            mirror[repr(after[0])] = after
    assert mirror == {"1.0": (1.0, 20, 0)}


@pytest.mark.virtual_time
async def test_a_connector_reports_what_an_existing_trigger_did():
    world = FakeLinkCluster()
    world.sql(f"create table t (id integer primary key, n, stamp); insert into t values (1, 10, 0); {STAMP}")
    world.follow()
    await world.settle()
    world.sql("update t set n = 11")
    await world.settle()
    assert list(replayed(world.changes()).values()) == [{"id": 1, "n": 11, "stamp": 1}]


def test_a_rebuilt_table_is_not_mistaken_for_the_old_table(client):
    stream = follow(client)
    run(client, "update t set n = 11")
    run(
        client,
        "drop table t; create table u (id integer primary key, n, stamp); insert into u values (1, 5, 5)",
    )
    run(client, "alter table u rename to t", STAMP, "delete from t")
    assert rest(stream)[2:] == [((1, 5, 5), None)]


def test_a_change_that_was_not_recorded_leaves_no_outdated_row(client):
    run(
        client,
        "create unique index by_n on t (n); create table child (n references t (n) on update cascade)",
        "create trigger guard after update on child begin select raise(fail, 'no'); end",
        "insert into child values (10)",
    )
    follow(client)
    with connect(client, foreign_keys="on") as connection, pytest.raises(sqlite3.IntegrityError):
        connection.execute("update t set n = 11")
    run(client, "delete from child", "delete from t")
    select = "select c0, c1, c2 from raftlog_changes order by position desc limit 1"
    assert client.machine.db.execute(select).fetchall() == [(1, 11, 1)]


def test_confirmed_changes_leave_no_keys_behind(client):
    stream = follow(client)
    run(client, "update t set n = 11")
    rest(stream)
    assert client.machine.db.execute("select * from raftlog_changes_latest").fetchall() == []


@pytest.mark.accept
def test_the_widest_table_can_be_followed():
    client = LocalClient()
    columns = ", ".join(f"x{at}" for at in range(986))
    run(
        client,
        f"create table t (id text primary key, n, stamp, parent references t on delete cascade, {columns})",
        "insert into t (id, n, stamp) values ('a', 10, 0)",
        STAMP,
    )
    stream = follow(client)
    run(client, "update t set n = 11")
    assert [(before[:3], after[:3]) for before, after in rest(stream)] == [
        (("a", 10, 0), ("a", 10, 1)),
        (("a", 10, 1), ("a", 11, 1)),
    ]


def followed_at(level, definition):
    """Return a cluster at a feature level, whose followed table has 500 rows."""
    world = FakeLinkCluster()
    world.level = level
    world.sql(f"create table t {definition}; {STAMP}")
    world.sql(f"insert into t (id, n, stamp) select value, 0, 0 from json_each('{list(range(500))}')")
    world.groups["sql"].run(Sql.follow, "mailer", ["t"])
    return world


@pytest.mark.parametrize("reference", ["", "references t (id) on delete cascade"])
@pytest.mark.parametrize("shape", SHAPES)
def test_an_update_that_fits_the_step_limit_of_level_10_still_fits(shape, reference, monkeypatch):
    for module in (authorizer, sqlite_connection):
        monkeypatch.setattr(module, "STEPS_PER_CHECK", 100)

    def fits(level, max_steps):
        world = followed_at(level, shape.format(f"parent {reference}, n, stamp"))
        world.groups["sql"].machine.db.max_steps = max_steps
        with suppress(SqlError):
            world.sql("update t set n = n + 1")
        return world.rows("select n from t where id = 0 or id = '0'") == [[1]]

    limits = range(4000, 64_000, 500)
    least = limits[bisect_left(limits, True, key=lambda max_steps: fits(10, max_steps))]
    assert least > limits[0]
    assert fits(11, least)


def test_the_step_limit_grows_in_the_command_that_creates_the_trigger():
    world = FakeLinkCluster()
    world.sql("create table t (id integer primary key, n, stamp)")
    world.sql(f"insert into t select value, 0, 0 from json_each('{list(range(2000))}')")
    world.groups["sql"].run(Sql.follow, "mailer", ["t"])
    world.groups["sql"].machine.db.max_steps = 800  # 50 times this is enough for a migration at level 10
    world.sql(f"{STAMP}; update t set n = n + 1")
    assert world.rows("select sum(stamp) from t") == [[2000]]


def test_replicas_replace_the_triggers_of_level_10_together():
    world, restarted = followed_at(10, "(id integer primary key, n, stamp)"), FakeLinkCluster()
    world.sql("select 1")
    world.level = 11
    for _ in range(2):
        chunks, restarted.groups["sql"].index = world.groups["sql"].copy()
        restarted.groups["sql"].machine.restore(chunks, Sql.version)
        restarted.time = world.time
        for each in (world, restarted):
            each.sql("update t set n = n + 1 where id = 1")
        assert restarted.groups["sql"].copy() == world.groups["sql"].copy()
    stamps = [(row[5], row[8]) for row in world.groups["sql"].run(Sql.changes, "mailer", 0).rows]
    assert stamps == [(0, 1), (1, 1), (1, 2), (2, 2)]


def generate_write(generator, *ids):
    pick = generator.choice
    number = generator.randrange(6)
    id, other = (pick([number, generator.randrange(6), f"'k{number % 2}'", *ids, *ids]) for _ in range(2))
    conflict = pick(["", "or ignore"] + ([] if ids else ["or replace"]))
    respelled = pick(["upper(id)", "lower(id)", "id * 1.0", "id || char(32)"])
    row = f"into t (id, parent, n, u) values ({id}, {pick(['null', other])}, {number}, 0)"
    return pick(
        [
            *[f"insert {conflict} {row}"] * (1 if ids else 4),
            f"insert {row} on conflict (id) do update set u = u + 1",
            f"update {conflict} t set id = {other} where id = {id}",
            f"update {conflict} t set id = {respelled} where id = {id}",
            f"update t set n = n + 1 where id = {id}",
            f"update t set u = u + 1 where id = {id}",
            f"update t set parent = {other} where id = {id}",
            f"update t set u = u + 1 where n % 2 = {number % 2}",
            f"delete from t where id = {id}",
        ]
    )


def generate_trigger(generator, name):
    pick = generator.choice
    verb = pick(["update", "update", "update of u", "delete", "delete", "insert"])
    row = "new" if verb == "insert" else "old"
    body = "; ".join(generate_write(generator, f"{row}.id") for _ in range(pick([1, 2])))
    ending = pick(["", "", "", f"select raise(ignore) where {row}.u % 3 = 1;"])
    timing = pick(["before", "before", "", "after"])
    return f"drop trigger if exists {name}; create trigger {name} {timing} {verb} on t begin {body}; {ending} end"


def check_mirror(seed, monkeypatch):
    """Return the number of changes, after comparing a subscriber's mirror with the table."""
    monkeypatch.setattr(Sql, "max_steps", 50_000)  # generated triggers can fire each other without end
    generator, client, count = random.Random(seed), LocalClient(), 0
    shape = generator.choice(SHAPES)
    action = generator.choice(["", "", "cascade", "set null"])
    reference = action and f"references t (id) on delete {action} on update {action}"
    if not action and generator.random() < 0.2:
        shape = "(id, {})"
    run(client, f"create table t {shape.format(f'parent {reference}, n int not null, u')}")
    stream, mirror = follow(client), Counter()
    key = ("n", "id") if "(n, id)" in shape else ("id",)
    for at in range(120):
        script = (
            generate_trigger(generator, f"g{at // 10 % 3}") if at % 10 == 9 else generate_write(generator)
        )
        with suppress(SqlError):
            client.call(Sql.execute, [Statement(script)])
        if generator.random() < 0.5:
            continue
        while change := step(stream):
            count += 1
            if action:  # a cascade within the table arrives before its cause
                for row in filter(None, (change.before, change.after)):
                    mirror.pop(repr([row[name] for name in key]), None)
                if row := change.after:
                    mirror[repr([row[name] for name in key])] = repr(tuple(row.values()))
                continue
            if change.before:
                assert mirror[repr(tuple(change.before.values()))], f"seed {seed}: {change}"
                mirror[repr(tuple(change.before.values()))] -= 1
            if change.after:
                mirror[repr(tuple(change.after.values()))] += 1
        rows = sorted(map(repr, client.machine.db.execute("select * from t not indexed").fetchall()))
        assert sorted(mirror.values() if action else mirror.elements()) == rows, f"seed {seed}"
    return count


@pytest.mark.medium
def test_a_mirror_equals_the_table_under_generated_triggers(monkeypatch):
    assert sum(check_mirror(seed, monkeypatch) for seed in range(12)) > 1000


@pytest.mark.accept
@pytest.mark.parametrize("first", range(12, 212, 20))
def test_a_mirror_equals_the_table_under_many_generated_triggers(first, monkeypatch):
    assert sum(check_mirror(seed, monkeypatch) for seed in range(first, first + 20)) > 1000
