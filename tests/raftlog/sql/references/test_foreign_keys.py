"""`drop table` obeys what its caller said about foreign keys, and runs no actions if the caller said nothing."""

import sqlite3
from contextlib import closing, nullcontext

import msgspec
import pytest

from raftlog import Context, SqlMachine, command, encode_call
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.class_versions import ClassVersions
from statemachines.sql import Sql, SqlError, Statement
from statemachines.sql.script_runner import ScriptRunner, StatementRejected
from tests.statemachines.sql.in_process_client import LocalClient, connect

pytestmark = pytest.mark.filterwarnings("error")

SCHEMA = """
    create table person (id integer primary key, name);
    create table post (id integer primary key, author references person (id) on delete cascade);
    create table reply (post references post on delete cascade);
    create table pet (owner references person (id) on delete set null);
    insert into person values (1, 'ann'), (2, 'ben'); insert into post values (1, 1), (2, 2);
    insert into reply values (1); insert into pet values (2), (null)
"""
COUNTS = "select count(*), (select count(*) from reply), (select count(owner) from pet) from post"
KEPT, LOST = (2, 1, 1), (0, 0, 0)
LOSSES = "pet lost 1 reference in owner, post lost 2 rows, reply lost 1 row"
REJECTIONS = (sqlite3.IntegrityError, SqlError, StatementRejected)
DROP = "drop table person"
REBUILD = f"""create table person_new (id integer primary key, name); insert into person_new select * from person;
    {DROP}; alter table person_new rename to person"""
LOSSY_REBUILD = REBUILD.replace("from person", "from person where id = 1")
SCRIPTS = {
    "plain": DROP,
    "saved": f"create table saved as select * from person; {DROP}",
    "rebuild": REBUILD,
    "lossy": LOSSY_REBUILD,
    "replace": f"{DROP}; create table person (id); insert into person values (1); create unique index i on person (id)",
    "renamed": "alter table person rename to old; create table person as select * from old; drop table old",
}


@pytest.fixture
def client():
    client = LocalClient(replicas=1)
    client.call(Sql.load, SCHEMA)
    return client


def counts(client):
    return connect(client).execute(COUNTS).fetchone()


def shell(client, script, foreign_keys=""):
    runner = ScriptRunner(client, client, lambda *_: None, foreign_keys=foreign_keys)
    runner.run(script.strip(";").split(";"), more=False)
    return runner


def one_by_one(connection, script):
    for sql in script.split(";"):
        connection.execute(sql)
    connection.commit()


ENTRANCES = {
    "driver": lambda client, pragma, sql: one_by_one(connect(client, autocommit=True), pragma + sql),
    "transaction": lambda client, pragma, sql: one_by_one(connect(client), f"{pragma} begin; {sql}"),
    "execute": lambda client, pragma, sql: client.call(Sql.execute, [Statement(pragma + sql)]),
    "load": lambda client, pragma, sql: client.call(Sql.load, pragma + sql),
    "shell": lambda client, pragma, sql: shell(client, f"{pragma} begin; {sql}; commit"),
    "typed": lambda client, pragma, sql: shell(client, sql, pragma and shell(client, pragma).foreign_keys),
}


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize("script", ["plain", "saved", "replace"])
def test_a_drop_without_a_pragma_is_rejected_with_the_settings(client, entrance, script):
    with pytest.raises(REJECTIONS, match=r"foreign_keys = off.*foreign_keys = on"):
        ENTRANCES[entrance](client, "", SCRIPTS[script])
    assert counts(client) == KEPT


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize(
    "script",
    [
        f"delete from person; {DROP}",
        f"{REBUILD}; delete from person",
        "drop table if exists t; create table t (x); delete from person",
    ],
)
def test_a_delete_next_to_a_drop_runs_its_actions(client, entrance, script):
    if entrance == "driver" and REBUILD in script:
        script = f"begin; {script}; commit"
    ENTRANCES[entrance](client, "", script)
    assert counts(client) == LOST


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize(
    "pragma, expected",
    [("", KEPT), ("pragma foreign_keys = off;", KEPT), ("pragma foreign_keys = on;", LOST)],
)
def test_replacing_rows_runs_actions_only_after_the_pragma(client, entrance, pragma, expected):
    ENTRANCES[entrance](client, pragma, "replace into person values (1, 'anna'), (2, 'bo')")
    assert counts(client) == expected


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_replacing_rows_again_keeps_the_rows_of_a_new_referring_table(client, entrance):
    replace = "replace into tag values (1)"
    client.call(Sql.load, "create table tag (id integer primary key)")
    ENTRANCES[entrance](client, "", replace)
    client.call(
        Sql.load, "create table label (tag references tag on delete cascade); insert into label values (1)"
    )
    ENTRANCES[entrance](client, "", replace)
    assert connect(client).execute("select tag from label").fetchall() == [(1,)]


def test_replacing_rows_runs_actions_in_a_log_of_level_11(client):
    client.use_level(11)
    ENTRANCES["execute"](client, "", "replace into person values (1, 'anna'), (2, 'bo')")
    assert counts(client) == LOST


@pytest.mark.parametrize("pragma", ["", "pragma defer_foreign_keys = on;"])
def test_replacing_a_row_by_another_key_is_rejected_with_the_settings(client, pragma):
    ENTRANCES["execute"](client, "", "create unique index names on person (name)")
    with pytest.raises(sqlite3.IntegrityError, match=r"foreign_keys = on.*foreign_keys=off"):
        ENTRANCES["transaction"](client, "", f"{pragma} replace into person values (3, 'ann')")
    assert counts(client) == KEPT


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize(
    "value, script",
    [("off", script) for script in SCRIPTS]
    + [("on", script) for script in ("plain", "saved", "replace", "renamed")],
)
def test_a_drop_after_the_pragma_acts_as_in_sqlite(client, entrance, script, value):
    pragma = f"pragma foreign_keys = {value};"
    ENTRANCES[entrance](client, pragma, SCRIPTS[script])
    with closing(sqlite3.connect(":memory:")) as original:
        original.executescript(f"{SCHEMA}; {pragma} {SCRIPTS[script]}")
        assert counts(client) == original.execute(COUNTS).fetchone()


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize(
    "value, pragma, expected",
    [("on", "", LOST), ("off", "", KEPT), ("off", "pragma foreign_keys = on;", LOST)],
)
def test_the_setting_speaks_for_callers_without_a_pragma(client, entrance, value, pragma, expected):
    shell(client, f"pragma default_foreign_keys = {value}")
    chunks = list(client.machine.db.view().chunks())
    client.replicas[0] = Sql()
    client.replicas[0].db.replace(chunks)
    assert connect(client).execute("pragma foreign_keys").fetchone() == (value == "on",)
    ENTRANCES[entrance](client, pragma, SCRIPTS["saved"])
    assert counts(client) == expected


@pytest.mark.parametrize("default, reason", [("unset", "which is missing"), ("off", "separate requests")])
def test_a_request_that_needs_both_values_changes_nothing(client, default, reason):
    connect(client).execute(f"pragma default_foreign_keys = {default}")
    script = f"pragma foreign_keys = off; {DROP}; pragma foreign_keys = on; delete from post"
    with pytest.raises(SqlError, match=reason):
        client.call(Sql.execute, [Statement(script)])
    assert counts(client) == KEPT


def test_a_failed_command_leaves_the_setting(client):
    with pytest.raises(SqlError, match="must be on, off or unset"):
        client.call(
            Sql.execute, [Statement(f"pragma default_foreign_keys = {word}") for word in ("off", "of")]
        )
    assert connect(client).execute("pragma default_foreign_keys").fetchone() == ("unset",)


def test_only_the_option_lets_other_statements_break_references(client):
    script = "pragma foreign_keys = off; delete from person"
    with pytest.raises(sqlite3.IntegrityError, match="which is missing"):
        connect(client).executescript(script)
    connect(client, foreign_keys="off").executescript(script)
    assert counts(client) == KEPT


def test_a_drop_keeps_the_rows_after_a_pragma_within_its_transaction(client):
    one_by_one(connect(client), f"begin; update person set name = ''; pragma foreign_keys = off; {DROP}")
    assert counts(client) == KEPT


def test_the_shell_rejects_a_lossy_rebuild_without_a_pragma(client):
    with pytest.raises(StatementRejected, match="which is missing"):
        shell(client, LOSSY_REBUILD)


def test_the_pragma_works_where_sqlite3_would_have_begun_no_transaction(client):
    connection = connect(client, foreign_keys=True)
    connection.begin()
    one_by_one(
        connection,
        f"{COUNTS}; create table t (x); pragma foreign_keys = off; {DROP}; pragma foreign_keys = on",
    )
    assert counts(client) == KEPT


@pytest.mark.parametrize("entrance", ["driver", "transaction"])
def test_the_driver_warns_of_lost_rows_at_level_11(client, entrance):
    client.use_level(11)
    with pytest.warns(RuntimeWarning, match=LOSSES):
        ENTRANCES[entrance](client, "", DROP)
    assert counts(client) == LOST


@pytest.mark.parametrize("script", [REBUILD, f"savepoint s; {DROP}; rollback to s"])
def test_a_transaction_that_loses_nothing_has_no_warning(client, script):
    ENTRANCES["transaction"](client, "", script)
    assert counts(client) == KEPT


@pytest.mark.parametrize(
    "drop",
    [
        lambda client: shell(client, DROP).notes,
        lambda client: client.call(Sql.load, DROP).warnings,
        lambda client: client.call(Sql.execute_each, [Statement(f"{DROP}; select 1")])[0].warnings,
    ],
    ids=["shell", "load", "execute_each"],
)
def test_a_request_of_level_11_returns_the_warning(client, drop):
    client.use_level(11)
    [warning] = drop(client)
    assert LOSSES in warning


def test_a_result_of_level_9_keeps_its_bytes(client):
    result = client.machine.apply(encode_call(Sql.execute, [Statement(DROP)]), Context(level=9))
    assert result.body == msgspec.msgpack.encode([[[], [], 0, 0, []]])


@pytest.mark.parametrize("script", [DROP, REBUILD, LOSSY_REBUILD])
def test_a_drop_of_level_10_cascades_in_silence_after_the_pragma(client, script):
    call = encode_call(Sql.execute, [Statement(f"pragma foreign_keys = on; {script}")])
    [[*_, warnings]] = msgspec.msgpack.decode(client.machine.apply(call, Context(level=10)).body)
    assert (warnings, counts(client)) == ([], LOST)


def test_the_warning_of_level_10_keeps_its_text(client):
    result = client.machine.apply(encode_call(Sql.execute, [Statement(DROP)]), Context(level=10))
    assert result.body.endswith(
        b"such rows, or `pragma foreign_keys = on` to run the actions without a warning"
    )


def test_an_initial_state_that_needs_level_10_stays_the_same():
    class Seeded(SqlMachine):
        migrations = (f"pragma foreign_keys = on; {SCHEMA}; {LOSSY_REBUILD}",)

    assert Seeded().db.execute(COUNTS).fetchone() == LOST


@pytest.mark.parametrize("level, expected", [(11, LOST), (LEVEL, KEPT)])
@pytest.mark.parametrize("script", [DROP, "replace into person values (1, 'anna'), (2, 'bo')"])
def test_the_first_migrations_follow_the_level_at_which_their_log_began(script, level, expected):
    class Seeded(SqlMachine):
        migrations = (SCHEMA, script)

    assert ClassVersions(Seeded).new_machine(2, level).db.execute(COUNTS).fetchone() == expected


def test_a_later_migration_that_drops_a_parent_is_rejected():
    class Newer(SqlMachine):
        migrations = (SCHEMA, DROP)

    versions = ClassVersions(Newer)
    machine = versions.new_machine(1)
    machine.db.command(lambda _: None, Context(log_time=1))
    with pytest.raises(sqlite3.IntegrityError, match="foreign_keys = on"):
        versions.migrate(machine, 2)
    assert machine.db.execute(COUNTS).fetchone() == KEPT


class Blog(SqlMachine):
    migrations = (SCHEMA,)

    @command
    def run(self, script: str) -> None:
        for sql in script.split(";"):
            self.db.execute(sql)

    @command
    def rename_all(self) -> list[int]:
        replace = "replace into person values (?, 'x') returning id"
        ids = self.db.execute("select (select id from person where id = author) from post")
        return [self.db.execute(replace, row).fetchone()[0] for row in ids]


@pytest.mark.parametrize("value, expected", [("", KEPT), ("= on", LOST), ("= off", KEPT)])
def test_a_command_of_a_class_obeys_the_pragma(value, expected):
    blog = Blog()
    with nullcontext() if value else pytest.raises(sqlite3.IntegrityError, match="foreign_keys = on"):
        blog.run(f"pragma foreign_keys {value}; {DROP}")
    assert blog.db.execute(COUNTS).fetchone() == expected


def test_a_command_may_replace_rows_while_it_reads():
    blog = Blog()
    assert blog.rename_all() == [1, 2]
    assert blog.db.execute(COUNTS).fetchone() == KEPT


@pytest.mark.parametrize("level", [9, 10, 11, LEVEL])
@pytest.mark.parametrize("value, script", [("on", REBUILD), ("off", DROP)])
def test_a_migration_obeys_the_pragma_from_level_10_on(level, value, script):
    class Newer(SqlMachine):
        migrations = (SCHEMA, f"pragma foreign_keys = {value}; {script}")

    versions = ClassVersions(Newer)
    machine = versions.new_machine(1)
    with pytest.raises(sqlite3.IntegrityError) if (level, value) == (9, "off") else nullcontext():
        versions.migrate(machine, 2, level)
    assert machine.db.execute(COUNTS).fetchone() == (LOST if (level, value) == (10, "on") else KEPT)
    assert versions.new_machine(2).db.schema_version == 2, "a node needs this instance to restore a snapshot"
