"""In logs up to level 11, a rebuild whose steps arrive one by one keeps the child rows, and a plain drop cascades."""

import sqlite3
from contextlib import closing

import pytest

from raftlog.sql.past.legacy_table_copies import find_copy
from statemachines.sql import Sql, SqlError, Statement
from tests.statemachines.sql.in_process_client import LocalClient, connect

SCHEMA = """
    create table Person (id integer primary key, name text);
    create table post (id integer primary key, author references person on delete cascade);
    create table pet (id integer primary key, owner references PERSON (ID) on delete set null);
    insert into person values (1, 'ann'), (2, 'ben'); insert into post values (1, 1), (2, 2);
    insert into pet values (1, 2)
"""
FILLED = "create table {0} (id integer primary key, name not null); insert into {0} select * from person"
CHANGED = FILLED.format("stash").replace("*", "id, upper(name)")
RESHAPED = (
    "create table humans (uid text primary key, label);"
    "insert into humans (uid, label) select 'p-' || id, upper(name) from {}"
)
"""A copy that shares no name and no value with its original."""
REWRITTEN = (
    "create table humans (uid text primary key, label); insert into humans values ('x', 'A'), ('y', 'B')"
)
"""A copy whose rows have passed through the program."""


@pytest.fixture
def client():
    client = LocalClient(replicas=1)
    client.use_level(11)
    connect(client).executescript(SCHEMA)
    return client


@pytest.fixture(params=["autocommit", "transactions", "execute", "execute_each", "load"])
def run(request, client):
    """Return a function that sends each statement of a script as a command of its own."""
    connection = connect(client, autocommit=request.param == "autocommit")

    def run(script):
        for sql in script.split(";"):
            if request.param in ("autocommit", "transactions"):
                with connection:
                    connection.execute(sql)
            else:
                client.call(getattr(Sql, request.param), sql if request.param == "load" else [Statement(sql)])

    return run


def references(client):
    return connect(client).execute("select count(*) + (select count(owner) from pet) from post").fetchone()[0]


@pytest.mark.parametrize("copy", ["_alembic_tmp_person", "person__tmp__", "New_Person", "_knex_temp_alter7"])
def test_a_rebuild_in_steps_keeps_the_references(client, run, copy):
    run(f'{FILLED.format(copy)}; drop table main."person"; alter table {copy} rename to person')
    assert references(client) == 3
    connect(client).executescript("delete from person where id = 2")
    assert references(client) == 1


@pytest.mark.parametrize("added", ["age", "boss references {0} (id)"])
def test_a_rebuild_keeps_the_references_if_alembic_truncates_the_name_of_the_copy(client, run, added):
    table = "person_with_a_name_of_more_than_37_characters"
    copy = f"_alembic_tmp_{table}"[:50]
    run(f"alter table person rename to {table}")
    run(f"create table {copy} (id integer primary key, name, {added.format(table)})")
    run(f"insert into {copy} (id, name) select * from {table}")
    run(f"drop table {table}; alter table {copy} rename to {table}")
    assert references(client) == 3


@pytest.mark.parametrize(
    "script",
    [
        FILLED.format("people"),
        FILLED.format("person_new") + " where id = 1",
        FILLED.format("person_new") + " where 0",
        FILLED.format("person_tmp") + "; update person_tmp set name = 'other'",
        FILLED.format("people") + "; create table posts (author references people)",
        FILLED.format("person_backup").replace("(id", "(number"),
        "create table backup as select id, name as label from person",
        "create table stash as select id, upper(name) as label from main.[Person]",
        CHANGED,
        REWRITTEN,
        REWRITTEN + "; create table later (x)",
        REWRITTEN + "; create table posts (author references humans); insert into posts values ('x')",
        REWRITTEN.replace("uid", "id").replace("label", "name") + ", ('z', 'C')",
        REWRITTEN.replace("humans", "person_new") + "; create table later (x); insert into later values (1)",
        (
            "insert into person values (3, 'cy'), (4, 'di'); create table humans (uid unique, label);"
            "insert into humans values ('x', 'ann'), ('y', 'ben'), ('z', 'di')"
        ),
        "create table humans (uid text primary key, label); insert into humans values ('x', 'Ben'), ('y', 'Ann')",
        (
            "alter table person add age; create table stash (id integer primary key, name, age);"
            "insert into stash values (1, 'x', 5), (2, 'y', 6)"
        ),
        (
            "create table _alembic_tmp_person (n integer primary key, slug, title);"
            "insert into _alembic_tmp_person select id + 10, id, name from person"
        ),
        (
            "create table person_new (tenant default 1, slug, title, primary key (tenant, slug));"
            "insert into person_new (slug, title) select * from person"
        ),
        (
            "create table people (id integer primary key, name, boss references person);"
            "insert into people (id, name) select * from person"
        ),
        (
            "create table people (id integer primary key, name, boss references person);"
            "insert into people (id, name) select id, upper(name) from person"
        ),
        (
            "create table person_v2 (id text primary key, name, former_id);"
            "insert into person_v2 select 'p-' || id, name, id from person"
        ),
        FILLED.format("people").replace("*", "id + 1000, name"),
        FILLED.format("people").replace("*", "id + 1000, name") + " where id = 1",
        RESHAPED.format("person"),
        RESHAPED.format("person") + " where id in (select * from (values (1)))",
        RESHAPED.format("person") + "; alter table humans rename to folk",
        RESHAPED.format("person").replace("upper(name)", "(select count(*) from post)"),
        RESHAPED.format("person").replace("upper(name)", "count(*) over ()"),
        RESHAPED.format("person").replace("label)", "label, boss references person)", 1),
        "create view if not exists shown as select * from person;" + RESHAPED.format("shown"),
        "create table staging as select * from person;" + RESHAPED.format("staging") + "; drop table staging",
        "create table people (n integer primary key, id, name); insert into people select null, * from person",
        "create table people (id integer primary key, doc); insert into people values (1, 'A'), (2, 'B')",
        (
            "create table person_new (n integer primary key, label); create table later (x);"
            "insert into person_new values (1, 'A'), (2, 'B')"
        ),
        (
            "create table people (id integer primary key, label, posts); insert into people "
            "select p.id, upper(name), count(author) from person p left join post on author = p.id group by p.id"
        ),
        (
            f"insert into person (id) values {', '.join(f'({id})' for id in range(3, 11))};"
            "create table people (id integer primary key, doc); create table later (x);"
            f"insert into people (id) values {', '.join(f'({id})' for id in range(1, 11))}"
        ),
    ],
)
def test_a_doubtful_drop_fails_with_advice_that_works(client, run, script):
    client.use_level(9)
    run(script)
    with pytest.raises((sqlite3.IntegrityError, SqlError), match=r"copy of person\. To rebuild"):
        run("drop table person")
    assert references(client) == 3
    client.use_level(10)
    if "select" in script and "count(author)" not in script:  # the other tables merely resemble the original
        with pytest.raises((sqlite3.IntegrityError, SqlError), match=r"copy of person.*foreign_keys = on"):
            run("drop table person")
        assert references(client) == 3
        connect(client).executescript("pragma foreign_keys = on; drop table person")
    else:
        run("drop table person")
    assert references(client) == 0


@pytest.mark.parametrize("autocommit", [True, False])
def test_a_drop_with_foreign_keys_off_deletes_nothing_even_without_a_copy(client, autocommit):
    client.use_level(9)
    connection = connect(client, autocommit=autocommit)
    connection.execute("pragma foreign_keys = off")
    for send in (connection.execute, connection.executescript):
        with pytest.raises(sqlite3.IntegrityError, match="which is missing"), connection:
            send("drop table person")
    assert references(client) == 3


@pytest.mark.parametrize("before", ["", "pragma foreign_keys = on;"])
@pytest.mark.parametrize("between", ["", "commit; begin;"])
def test_a_pragma_that_a_transaction_ignores_keeps_the_rows_that_sqlite3_keeps(client, before, between):
    refill = "create table person (id integer primary key); insert into person values (1), (2);"
    script = f"""{before} begin; delete from pet; pragma foreign_keys = off; {between} drop table person;
        select * from post; {"" if before else refill} commit"""
    with closing(sqlite3.connect(":memory:")) as original:
        original.executescript(f"{SCHEMA}; {script}")
        [(kept,)] = original.execute("select count(*) from post")
    connection = connect(client, autocommit=True)
    for sql in script.split(";"):
        connection.execute(sql)
    assert references(client) == kept


def test_the_texts_of_the_original_are_sampled_once():
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(f"{SCHEMA}; {REWRITTEN}; {REWRITTEN.replace('humans', 'folk')}")
        db.execute("create table later as select 1")
        db.set_trace_callback((statements := []).append)
        find_copy(db.execute, "person", (), ())
    assert sum('from "Person" where typeof("name")' in sql for sql in statements) == 1


def test_a_restored_replica_knows_the_source_of_a_copy(client, run):
    run(CHANGED)
    chunks = list(client.machine.db.view().chunks())
    client.replicas[0] = Sql()
    client.replicas[0].db.replace(chunks)
    with pytest.raises((sqlite3.IntegrityError, SqlError), match="stash looks like a copy"):
        run("drop table person")


def test_a_dropped_copy_is_forgotten(client, run):
    run(CHANGED + "; drop table stash; create table stash (id integer primary key, name)")
    run("insert into stash values (1, 'x'); drop table person")
    assert references(client) == 0


def test_a_rebuild_that_renames_the_original_first_deletes_nothing(client, run):
    run("alter table person rename to old; create table person (id integer primary key, name)")
    with pytest.raises((sqlite3.IntegrityError, SqlError), match="person looks like a copy of old"):
        run("insert into person select * from old; drop table old")
    assert references(client) == 3


def test_a_copy_may_be_older_than_its_original(client, run):
    run("create table saved (id, name)")
    run(FILLED.format("person_new") + "; drop table person; alter table person_new rename to person")
    with pytest.raises((sqlite3.IntegrityError, SqlError), match="saved looks like a copy of person"):
        run("insert into saved select * from person; drop table person")
    assert references(client) == 3


def test_an_older_table_with_the_same_columns_and_texts_is_a_copy(client, run):
    client.use_level(9)
    for table in ("cities", "town"):
        run(f"create table {table} (id integer primary key, name, size)")
        run(f"insert into {table} (name) values ('Bern'), ('Graz'), ('Lyon')")
    run("create table street (town references town on delete cascade); insert into street values (1)")
    with pytest.raises((sqlite3.IntegrityError, SqlError), match="cities looks like a copy of town"):
        run("drop table town")


def test_a_rebuild_that_swaps_the_names_deletes_nothing(client, run):
    run(RESHAPED.format("person") + "; alter table person rename to old; alter table humans rename to person")
    with pytest.raises((sqlite3.IntegrityError, SqlError), match="person looks like a copy of old"):
        run("drop table old")
    assert references(client) == 3


def test_a_plain_drop_cascades_beside_similar_tables(client, run):
    connect(client).executescript("""
        create table person_news (id integer primary key, name); insert into person_news values (1, 'x'), (2, 'y');
        create table history (n integer primary key, id, name);
        create trigger audit after update on person begin
            insert into history select null, id, name from person where id = old.id;
        end;
        update person set name = name;
        create table report as select name, count(*) as n from person group by name;
        create table highest as select max(id) from person;
        create table emptied (label); insert into emptied select name from person; delete from emptied;
        create table latest (name); insert into latest values ((select max(name) from person));
        create table profile (id integer primary key references person on delete cascade, name);
        insert into profile select * from person;
        create table member (id references person on delete cascade, name); insert into member select * from person;
        create table new_person (n integer primary key, since); insert into new_person values (1, 'may');
        create table badge (id integer primary key, holder references person on delete cascade, name);
        insert into badge select id, id, 'gold' from person;
        alter table person add active default 1;
        create table tag (id integer primary key, label, visible default 1); insert into tag (label) values ('x');
        create view broken as select * from missing; create table odd (a references broken);
        create virtual table search using fts5 (name); insert into search select name from person
    """)
    run("drop table person")
    assert references(client) == 0


def test_a_plain_drop_cascades_to_a_junction_table(client, run):
    run(REWRITTEN + "; create table likes (a references person on delete cascade, b references humans)")
    run("insert into likes values (1, 'x'); drop table person")
    assert references(client) == 0


def test_a_transaction_that_drops_the_copy_too_cascades(client):
    connect(client).executescript(
        FILLED.format("people") + "; begin; drop table person; drop table people; commit"
    )
    assert references(client) == 0


def test_a_transaction_that_has_seen_the_cascade_gets_advice_instead_of_a_conflict(client):
    script = FILLED.format("person_new") + "; begin; drop table person; select * from post; commit"
    with pytest.raises(sqlite3.IntegrityError, match="looks like a copy"):
        connect(client).executescript(script)
    assert references(client) == 3


def test_a_log_below_level_9_replays_with_its_cascade(client, run):
    client.use_level(8)
    run(FILLED.format("person_new") + "; drop table person")
    assert references(client) == 0
