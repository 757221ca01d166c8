"""The drop of a table that a rename replaces keeps the referring rows, even with foreign keys turned on."""

import sqlite3
from contextlib import closing, suppress
from random import Random

import pytest

from raftlog import SqlMachine, command
from raftlog.core.versions import LEVEL
from raftlog.extend import SqlScript
from raftlog.machine.applying.class_versions import ClassVersions
from statemachines.sql import Sql, SqlError, Statement
from statemachines.sql.script_runner import ScriptRunner, StatementRejected
from tests.statemachines.sql.in_process_client import LocalClient, connect

pytestmark = pytest.mark.filterwarnings("error", "ignore:drop table poll")

ON = "pragma foreign_keys = on"
REJECTIONS = (sqlite3.IntegrityError, SqlError, StatementRejected)
SCHEMA = """
    create table person (id integer primary key);
    create table post (author references person on delete cascade);
    create table fresh (id integer primary key);
    insert into person values (1), (2); insert into post values (1), (2); insert into fresh values (1), (2)
"""
DROP, RENAME = "drop table person", "alter table fresh rename to person"


def loaded(schema=SCHEMA):
    client = LocalClient(replicas=1)
    client.call(Sql.load, schema)
    return client


def posts(client):
    return len(connect(client).execute("select * from post").fetchall())


def content(db):
    tables = db.execute("select name from sqlite_schema where type = 'table' and name not glob 'raftlog*'")
    return {name.lower(): db.execute(f"select * from [{name}]").fetchall() for (name,) in tables.fetchall()}


def in_transaction(client, statements):
    with closing(connect(client)) as connection:
        for sql in (ON, "begin", *statements, "commit"):
            connection.execute(sql)


def on_forgetful_node(client, statements):
    client.before_query = lambda _: setattr(client.machine.db, "kept", None)
    in_transaction(client, statements)


def as_script(client, statements):
    with closing(connect(client)) as connection:
        connection.executescript(";".join([ON, *statements]))


def in_shell(client, statements, **options):
    runner = ScriptRunner(client, client, lambda *_: None)
    runner.run([ON, *statements], more=False, **options)
    return runner.notes


SCRIPTS = {
    "executescript": as_script,
    "shell": in_shell,
    "load": lambda client, statements: client.call(Sql.load, ";".join([ON, *statements])),
}
BATCHES = {
    "execute": lambda client, statements: client.call(Sql.execute, [*map(Statement, [ON, *statements])]),
    "each": lambda client, statements: client.call(Sql.execute_each, [*map(Statement, [ON, *statements])]),
}
ENTRANCES = {"transaction": in_transaction, "forgetful": on_forgetful_node, **SCRIPTS, **BATCHES}


class Scripted(SqlMachine):
    @command
    def run(self, statements: list[str]) -> None:
        for sql in statements:
            if sql.startswith("alter"):
                self.db.executemany(sql, [()])
            else:
                self.db.execute(sql)


def generate(random):
    """Return a schema with rows, and a rebuild with other statements around and within. Its drops begin with `DROP`."""
    name = random.choice(["person", "Ärzte", "it's a b"])

    def spelled():
        text = random.choice([name, name.encode().upper().decode()])
        return random.choice(['"{}"', "[{}]", "`{}`"]).format(text)

    def action():
        kind = random.choice(["cascade", "set null", "set default"])
        return f"on delete {kind}" + random.choice(["", " deferrable initially deferred"])

    def columns():
        return "(id integer primary key, boss" + random.choice([")", f" references {spelled()} {action()})"])

    schema = f"""
        create table {spelled()} {columns()}; insert into {spelled()} values (1, null), (2, 1), (3, 2);
        create table Post (id integer primary key, Author references {spelled()} {action()});
        create table badge (id integer primary key references {spelled()} on delete cascade);
        create table reply (post references post {action()});
        create table poll (id integer primary key); create table vote (poll references poll {action()});
        insert into post values (1, 1), (2, {random.randint(1, 3)}); insert into reply values (1), (2);
        insert into badge values (1); insert into poll values (1), (2); insert into vote values (1), (2)
    """
    fills = [
        f"select * from {spelled()} where id < {random.randint(1, 5)}",
        "values (1, null), (2, 1), (3, 1)",
    ]
    statements = [
        f"create table x {columns()}",
        f"insert into x {random.choice(fills)}",
        f"DROP{random.choice([' ', '/**/'])}table {random.choice(['', 'if exists ', 'main.'])}{spelled()}",
        f"alter table x rename to {spelled()}",
    ]
    if random.random() < 0.5:
        statements += [
            f"create table y (id integer primary key, author references {spelled()} on delete cascade)",
            "insert into y select * from post",
            "DROP table post",
            "alter table y rename to post",
        ]
    for other in (random.choice(["delete from poll where id = 1", "drop table poll"]), "create table z (a)"):
        statements.insert(random.randint(0, len(statements)), other)
    return schema, [*statements, "select * from reply"]


def generate_interleaved(random, *, is_script):
    """Like `generate`, for several tables that refer to each other. Only a script may copy while a table is missing."""
    tables = "abcde"[: random.randint(3, 5)]
    actions = ["cascade", "cascade", "set null", *["restrict", "no action"] * is_script]

    def key():
        deferral = random.choice(["", "deferrable initially deferred"])
        return f"references {random.choice(tables)} on delete {random.choice(actions)} {deferral}"

    columns = {table: f"(id integer primary key, p {key()}, q, foreign key (q) {key()})" for table in tables}
    schema = [f"create table {t} {columns[t]}" for t in tables]
    schema += [f"insert into {t} (id) values (1), (2)" for t in tables]
    schema += [f"update {t} set p = id, q = 1" for t in tables if random.random() < 0.8]
    schema += [
        "create table poll (id integer primary key); create table vote (poll references poll on delete cascade)",
        "insert into poll values (1), (2); insert into vote values (1), (2)",
    ]
    statements, queues = [], [["delete from poll where id = 1"]]
    for t in random.sample(tables, random.randint(2, len(tables))):
        steps = [
            f"create table new_{t} {columns[t]}",
            f"insert into new_{t} select * from {t}",
            f"DROP table {t}",
            f"alter table new_{t} rename to {t}",
        ]
        ahead = 0 if is_script else 2
        statements += steps[:ahead]
        queues.append(steps[ahead:])
    while queues := [queue for queue in queues if queue]:
        statements.append(random.choice(queues).pop(0))
    return ";".join(schema), statements


def model(schema, statements):
    """Return what `sqlite3` leaves if foreign keys are off for the rebuilds' drops, or None if references break."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript(schema)
        for sql in statements:
            db.execute(f"pragma foreign_keys = {not sql.startswith('DROP')}")
            db.execute(sql)
            if sql.startswith("alter") and db.execute("pragma foreign_key_check").fetchall():
                return None
        return content(db)


def prepare(entrance, schema, statements):
    """Return a database with the schema, and a function that runs the statements."""
    if entrance in ENTRANCES:
        client = loaded(schema)
        return client.replicas[0].db, lambda: ENTRANCES[entrance](client, statements)

    class Migrated(Scripted):
        migrations = (schema, ";".join([ON, *statements]))

    versions = ClassVersions(Migrated)
    machine = versions.new_machine(1)
    if entrance == "command":
        return machine.db, lambda: machine.run([ON, *statements])
    return machine.db, lambda: versions.migrate(machine, 2, LEVEL)


@pytest.mark.parametrize("entrance", [*ENTRANCES, "command", "migration"])
def test_a_rebuild_matches_sqlite3_without_the_actions_of_its_drop(entrance):
    outcomes = set()
    for seed in range(15):
        schema, statements = generate(Random(f"{entrance} {seed}"))
        db, run = prepare(entrance, schema, statements)
        before, expected = content(db), model(schema, statements)
        outcomes.add(expected is None)
        if expected is None:
            with pytest.raises(REJECTIONS, match="FOREIGN KEY"):
                run()
            after = content(db)
            assert all(after[table] == before[table] for table in before.keys() - {"poll", "vote"}), seed
        else:
            run()
            assert content(db) == expected, seed
    assert outcomes == {False, True}


@pytest.mark.parametrize("entrance", [*ENTRANCES, "command", "migration"])
def test_interleaved_rebuilds_match_sqlite3_without_their_keys(entrance):
    definitions = "select sql from sqlite_schema where length(name) = 1 order by name"
    for seed in range(8):
        is_script = entrance in (*SCRIPTS, *BATCHES, "migration")
        schema, statements = generate_interleaved(Random(f"{entrance} {seed}"), is_script=is_script)
        db, run = prepare(entrance, schema, statements)
        run()
        with closing(sqlite3.connect(":memory:")) as original:
            original.executescript(schema)
            for sql in statements:
                original.executescript(f"pragma foreign_keys = {'poll' in sql}; {sql}")
            assert content(db) == content(original), seed
            assert db.execute(definitions).fetchall() == original.execute(definitions).fetchall(), seed


@pytest.mark.parametrize("entrance", [*SCRIPTS, *BATCHES])
def test_the_commit_checks_a_write_between_the_drop_and_the_rename(entrance):
    client = loaded(f"{SCHEMA}; delete from post")
    with pytest.raises(REJECTIONS, match=r"refers to \(3\) of person"):
        ENTRANCES[entrance](client, [DROP, "insert into post values (3)", RENAME])
    assert posts(client) == 0


def test_writes_between_the_drop_and_the_rename_keep_counters_indexes_and_keys():
    client = loaded(f"""{SCHEMA}; create virtual table words using fts5(word);
        create trigger indexing after insert on post begin insert into words values ('a'); end""")
    word, counters = (
        "insert into words values ('a')",
        "create table n as select changes(), last_insert_rowid()",
    )
    writes = ["insert into post values (1), (2), (2)", counters, word, "insert into post (rowid) values (1)"]
    BATCHES["each"](client, [word, DROP, *writes, RENAME, "delete from person where id = 2"])
    run = connect(client).execute
    assert run("select *, (select count(*) from words('a')) from n").fetchall() == [(3, 5, 5)]
    assert posts(client) == 2
    run("insert into words (words) values ('integrity-check')")


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_a_child_may_be_dropped_for_good_while_its_parent_is_missing(entrance):
    client = loaded(
        f"{SCHEMA}; create unique index i on post (author); create table t (a references post (author))"
    )
    ENTRANCES[entrance](client, [DROP, "drop table post", RENAME])
    assert content(client.machine.db) == {"person": [(1,), (2,)], "t": []}


@pytest.mark.parametrize("action", ["no action", "restrict", "cascade"])
def test_a_statement_that_cannot_foresee_the_rename_names_a_remedy_that_works(action):
    connection = connect(client := loaded(SCHEMA.replace("cascade", action)))
    statements = [DROP, "insert into post values (1)", RENAME]
    with pytest.raises(sqlite3.DatabaseError, match="to rebuild person, send `pragma foreign_keys = off`"):
        in_transaction(client, statements)
    for sql in (ON, "pragma foreign_keys = off", "begin", *statements, "commit"):
        connection.execute(sql)
    assert posts(client) == 3


def test_a_transaction_may_commit_after_a_failed_drop():
    connection = connect(client := loaded(SCHEMA.replace("cascade", "no action")))
    connection.execute(ON)
    connection.execute("insert into post values (1)")
    with pytest.raises(sqlite3.IntegrityError, match=r"^FOREIGN KEY constraint failed"):
        connection.execute(DROP)
    connection.commit()
    assert posts(client) == 3


@pytest.mark.parametrize("entrance", ["transaction", *SCRIPTS])
@pytest.mark.parametrize(
    "script",
    [
        f"savepoint s; {DROP}; release s; savepoint s; {RENAME}; release s",
        f"savepoint s; {DROP}; rollback to s; {DROP}; {RENAME}; release s",
        f"{DROP}; savepoint s; create table person (a); rollback to s; analyze; release s; {RENAME}",
        f"{DROP}; drop table if exists person; pragma foreign_keys = on; {RENAME}",
    ],
)
def test_savepoints_and_pragmas_do_not_hide_a_rebuild(entrance, script):
    ENTRANCES[entrance](client := loaded(), script.split("; "))
    assert posts(client) == 2


@pytest.mark.parametrize("entrance", SCRIPTS)
def test_a_script_may_rebuild_in_several_transactions(entrance):
    SCRIPTS[entrance](client := loaded(), ["begin", DROP, "commit", "begin", RENAME, "commit"])
    assert posts(client) == 2


@pytest.mark.parametrize("copy", ["", "insert or ignore into fresh select * from person"])
def test_a_script_without_a_pragma_needs_no_table_that_looks_like_a_copy(copy):
    connect(client := loaded()).executescript(f"{copy}; begin; {DROP}; commit; {RENAME}")
    assert posts(client) == 2


def test_a_later_command_warns_if_its_rename_leaves_references_broken():
    client = loaded()
    assert not in_shell(client, ["delete from fresh where id = 2", DROP], upcoming=[".tables", RENAME])
    [note] = in_shell(client, [RENAME])
    assert "row 2 of post refers to (2) of person" in note
    assert posts(client) == 2


@pytest.mark.parametrize("entrance", [*SCRIPTS, *BATCHES])
@pytest.mark.parametrize("action", ["cascade", "restrict", "no action"])
def test_a_script_sees_the_rows_between_its_drop_and_its_rename(entrance, action):
    client = loaded(SCHEMA.replace("cascade", action))
    ENTRANCES[entrance](client, ["delete from fresh", DROP, "insert into fresh select * from post", RENAME])
    assert content(client.machine.db) == {"person": [(1,), (2,)], "post": [(1,), (2,)]}


def test_a_transaction_that_has_seen_the_actions_is_rolled_back():
    connection = connect(client := loaded())
    for sql in (ON, "begin", DROP, "select * from post"):
        connection.execute(sql)
    with pytest.raises(sqlite3.OperationalError, match=r"result of `select \* from post`.* was undone"):
        connection.execute(RENAME)
    connection.commit()
    assert posts(client) == 2


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_a_swap_is_rejected_because_the_references_follow_the_old_table(entrance):
    with pytest.raises(REJECTIONS, match="the drop of old has kept the referring rows"):
        ENTRANCES[entrance](
            client := loaded(), ["alter table person rename to old", RENAME, "drop table old"]
        )
    assert posts(client) == 2


def test_a_batch_whose_rename_fails_drops_nothing():
    with pytest.raises(SqlError, match="which is missing"):
        BATCHES["each"](client := loaded(), [DROP, "alter table missing rename to person"])
    assert posts(client) == 2


def test_a_table_without_referring_rows_may_lose_its_key():
    statements = [
        "update post set author = null",
        "create table t (a)",
        DROP,
        "alter table t rename to person",
    ]
    in_transaction(client := loaded(), statements)
    assert content(client.machine.db)["person"] == []


def test_a_rebuild_tolerates_references_that_were_broken_before():
    connect(client := loaded(), foreign_keys="off", autocommit=True).execute(
        "insert into post values (x'ff')"
    )
    in_transaction(client, [DROP, RENAME])
    assert posts(client) == 3


@pytest.mark.parametrize(
    "script",
    [
        f"{DROP}; {RENAME}; {DROP}",
        f"{DROP}; {RENAME}; commit; begin; {DROP}",
        f"savepoint s; {DROP}; {RENAME}; rollback to s; {DROP}",
        f"{DROP}; create table person (id integer primary key); {DROP}; {RENAME}; savepoint s; rollback to s",
    ],
)
def test_a_plain_drop_next_to_a_rebuild_cascades(script):
    in_transaction(client := loaded(), script.split("; "))
    assert posts(client) == 0
    (client := loaded()).use_level(11)
    with pytest.warns(RuntimeWarning, match="post lost 2 rows") as warnings:
        in_transaction(client, script.split("; "))
    assert (posts(client), len(warnings)) == (0, 1)


def test_a_failed_rename_replaces_nothing():
    connection = connect(client := loaded())
    for sql in (ON, "begin", DROP, "alter table missing rename to person"):
        with suppress(sqlite3.OperationalError):
            connection.execute(sql)
    connection.commit()
    assert posts(client) == 0


def test_a_rename_that_the_script_rolls_back_replaces_nothing():
    assert SqlScript.replacements([DROP, "begin", RENAME, "rollback"]) == []


def test_the_warning_of_level_11_counts_references_that_were_set_to_a_default():
    client = loaded(f"""{SCHEMA};
        create table shelf (id integer primary key, owner references person on delete cascade);
        create table book (shelf default 0 references shelf on delete set default);
        insert into shelf values (0, null), (1, 1); insert into book values (0), (1), (1)""")
    client.use_level(11)
    [note] = in_shell(client, [DROP])
    assert "book lost 2 references in shelf" in note
