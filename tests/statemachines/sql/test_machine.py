"""The replicated SQLite database: transactions of several statements, values of every kind, and its errors."""

import gc
import sqlite3
from contextlib import closing

import pytest

from raftlog import Context, Kind, check_machine, encode_call
from raftlog.extend import LeaderView
from statemachines.sql import Blob, Sql, SqlError, Statement
from tests.statemachines.sql.in_process_client import LocalClient, connect


def database(*statements):
    """A machine that has run these, in one command."""
    found = Sql()
    found.execute([*map(Statement, statements)])
    return found


def select(machine, *queries):
    """The rows that each query gives."""
    answers = [answer.rows for answer in machine.select([*map(Statement, queries)])]
    return answers if len(queries) > 1 else answers[0]


def refusal(method, *statements):
    """Reason and place of the statement that fails."""
    with pytest.raises(SqlError) as error:
        method([*map(Statement, statements)])
    return error.value.reason, error.value.statement


def test_statements_run_together_or_not_at_all():
    machine = database("create table t (id integer primary key, x unique)")
    insert = Statement("insert into t (x) values (?)", ["é"])
    _, row = machine.execute([insert, Statement("select * from t where x = :x", {"x": "é"})])
    assert (row.columns, row.rows) == (["id", "x"], [[1, "é"]])
    failed = refusal(machine.execute, "insert into t (x) values (1.5)", "insert into t (x) values ('é')")
    assert failed == ("UNIQUE constraint failed: t.x", 1)
    assert machine.execute_many("insert into t (x) values (?)", [[None], [Blob(b"\0")], [1 << 62]]) == 3
    assert select(machine, "select x from t order by id") == [["é"], [None], [Blob(b"\0")], [1 << 62]]


@pytest.mark.medium
def test_a_failed_deferred_constraint_is_a_declared_error():
    made = ["create table t (id integer primary key, up references t deferrable initially deferred)"]
    made += ["insert into t values (1, 2)", "insert into t values (1, 2), (2, 1)", "select * from t"]
    check_machine(Sql, [encode_call(Sql.execute, [Statement(text)]) for text in made], hash_seeds=())
    machine, failed = database(made[0]), ("FOREIGN KEY constraint failed", -1)
    assert refusal(machine.execute, made[1]) == refusal(machine.execute_each, made[1], "commit") == failed


def test_a_query_cannot_read_the_last_commands_rowid():
    """It may be another caller's, and a restored replica has another one."""
    machine = database("create table t (id integer primary key)")
    _, row = machine.execute([*map(Statement, ("insert into t values (7)", "select last_insert_rowid()"))])
    assert (row.rows, row.last_id) == ([[7]], 7)
    assert machine.select([Statement("select * from t")])[0].last_id == 0
    for function in ("last_insert_rowid", "CHANGES"):
        assert "tells of the command that asks" in refusal(machine.select, f"select {function}()")[0]


def test_a_query_may_be_the_first_to_use_a_virtual_table():
    """SQLite connects to it then, which looks like a write."""
    machine = database("create virtual table f using fts5(x)", "insert into f values ('some words')")
    restored = Sql()
    restored.restore(machine.write(machine.capture()), 1)
    found, columns = select(restored, "select * from f('words')", "select name from pragma_table_info('f')")
    assert (found, columns) == ([["some words"]], [["x"]])
    refusal(restored.select, "update sqlite_master set sql = ''")


def test_an_answer_has_a_limit(monkeypatch):
    monkeypatch.setattr("statemachines.sql.machine.MOST_BYTES", 1000)
    numbers = "with recursive n (x) as (select 1 union all select x + 1 from n limit 100) select x from n"
    assert "add a limit" in refusal(Sql().select, numbers)[0]


PLANNED = """create table t (a, b, c)
create index ta on t (a, c)
create index tb on t (b)
with recursive n (x) as (select 1 union all select x + 1 from n limit 2000) insert into t select x%2, x%700, x from n
analyze
"""
PLAN = "explain query plan select c from t where a = 1 and b = 3\n"
SCRIPTS = {
    "the machine's own table is out of reach": """insert into raftlog_zero values (7)
        select * from raftlog_zero
        drop table raftlog_zero""",
    "addresses in a process": """create virtual table f using fts5(x)
        explain select * from f""",
    "ids by chance": """create table t (id integer primary key, x)
        insert into t values (9223372036854775807, 1)
        insert into t (x) values (2)
        select * from t""",
    "ids by chance after an update": """create table t (id integer primary key, x)
        insert into t values (1, 1)
        update t set id = 9223372036854775807
        insert into t (x) values (2)
        insert into t select 2, 3
        select * from t""",
    "a virtual table that a user breaks": """create virtual table f using fts5(x)
        insert into f values ('some words')
        update f_data set block = x'00' where id = 1
        drop table f_content
        insert into f values ('f_data and f_content')
        select * from f('words')""",
    "no more ids": """create table t (id integer primary key autoincrement, x)
        insert into t values (1, 1)
        update t set id = 9223372036854775807
        insert into t (x) values (2)
        select * from t""",
    "statistics written by hand": f"""{PLANNED}
        update sqlite_stat1 set stat = case idx when 'ta' then '2000 1 1' else '2000 1000' end
        {PLAN}""",
    "statistics that were undone": f"""{PLANNED}
        update t set a = b, b = a; analyze; no sql
        {PLAN} select 1
        {PLAN}""",
}


@pytest.mark.medium
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_restored_replica_gives_the_same_answers(name):
    """A command a line."""
    lines = filter(str.strip, SCRIPTS[name].splitlines())
    commands = [[Statement(each.strip()) for each in line.split(";")] for line in lines]
    check_machine(Sql, [encode_call(Sql.execute, command) for command in commands], hash_seeds=())


def test_users_cannot_run_the_machines_own_transaction_statements():
    """Those are prepared already, and nobody would check them again."""
    machine = database("create table t (a)", "insert into t values (1)")
    for own in ("commit", "savepoint command", "rollback to command", "release command"):
        assert "each command is a transaction already" in refusal(machine.execute, own)[0]
    assert select(machine, "select * from t") == [[1]]


def test_the_schema_keeps_the_text_of_create_statements():
    created = ["CREATE TABLE t (a text) strict", "CREATE VIEW v as select a from t"]
    assert select(database(*created), "select sql from sqlite_schema") == [[text] for text in created]


@pytest.mark.parametrize("now", ["x'6e6f77'", "'now' || char(0) || '!'"])
def test_no_spelling_of_now_reaches_this_nodes_clock(now):
    [answer] = Sql().execute([Statement(f"select julianday({now}) = julianday('now')")])
    assert answer.rows == [[1]]


def test_execute_each_reports_each_error_and_continues():
    machine, failed = Sql(), "UNIQUE constraint failed: t.x"
    statements = (
        "create table t (id integer primary key, x text unique, at datetime)",
        "insert into t (x) values ('a'), ('a')",
        "insert into t (x) values ('a')",
        "insert into t (x) values ('b'); insert into t (x) values ('a')",
    )
    answers = machine.execute_each([*map(Statement, statements)])
    assert [each if isinstance(each, str) else each.changes for each in answers] == [0, failed, 1, failed]
    undone = ("insert into t (x) values ('b')", "insert or rollback into t values (1, 'c', 0)")
    assert refusal(machine.execute_each, *undone) == ("UNIQUE constraint failed: t.id", 1), "both are undone"
    one, other = machine.select_each(
        [Statement("select id, at as x, x || ':y' from t where x < ?", ["b"]), Statement("no")]
    )
    assert (one.types, one.rows) == (["INTEGER", "datetime", ""], [[1, None, "a:y"]])
    assert other == 'near "no": syntax error'


def test_a_dump_loads_with_child_tables_before_their_parents():
    dump = """
        PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;
        CREATE TABLE child (parent references parent (id)); INSERT INTO child VALUES (7); -- their parents follow
        CREATE TABLE parent (id integer primary key); INSERT INTO parent VALUES (7);
        COMMIT;
    """
    machine = Sql()
    for _ in range(2):
        machine.load(dump, replace=True)
    with pytest.raises(SqlError, match="FOREIGN KEY constraint failed"):
        machine.load(dump.replace("parent VALUES (7)", "parent VALUES (8)"), replace=True)
    assert select(machine, "select * from child, parent") == [[7, 7]]


def test_a_large_database_is_not_read_for_an_answer_that_cannot_be_sent(monkeypatch):
    monkeypatch.setattr("statemachines.sql.machine.MOST_BYTES", 10_000)
    machine = database("create table t (a)")
    with closing(sqlite3.connect(":memory:")) as other:
        assert other.deserialize(machine.file()) is None
    machine.execute([Statement("insert into t values (zeroblob(9000))")])
    monkeypatch.delattr(type(machine.db), "view")
    with pytest.raises(SqlError, match="take a backup, and export that"):
        machine.file()


def test_a_failed_command_does_not_change_free_pages():
    machine = Sql()
    for text in ("create table t (a)", "create table u (a)", "drop table t", "drop table u"):
        machine.execute([Statement(text)])
    before = b"".join(machine.write(machine.capture()))
    refusal(machine.execute, "create table w (a)", "no sql")
    assert b"".join(machine.write(machine.capture())) == before


SHOP = (
    "create table customers (id integer primary key, name text)",
    "create table orders (id integer primary key, customer integer references customers on delete cascade)",
    "insert into customers values (1, 'Ann'), (2, 'Bo')",
    "insert into orders values (1, 1), (2, 1), (3, 2)",
)
REBUILD = (
    "create table new (id integer primary key, name text not null)",
    "insert into new select * from customers",
    "drop table customers",
    "alter table new rename to customers",
)


def count(machine, table="orders"):
    return select(machine, f"select count(*) from {table}")[0][0]


@pytest.mark.parametrize(
    "run",
    [
        lambda machine, texts: machine.execute([*map(Statement, texts)]),
        lambda machine, texts: machine.execute([Statement(";".join(texts))]),
        lambda machine, texts: machine.execute_each([*map(Statement, texts)]),
        lambda machine, texts: machine.load(";\n".join(texts)),
        lambda machine, texts: machine.load(";\n".join(["begin", *texts, "commit"])),
    ],
    ids=["execute", "one text", "execute_each", "load", "load a transaction"],
)
def test_a_rebuilt_table_keeps_the_rows_that_refer_to_it(run):
    for texts in (REBUILD, ("pragma foreign_keys = off", *REBUILD, "pragma foreign_keys = on")):
        machine = database(*SHOP)
        run(machine, texts)
        assert count(machine) == 3
    with pytest.raises(SqlError, match="row 1 of orders refers to"):
        run(machine, (REBUILD[0], *REBUILD[2:]))
    assert (count(machine), count(machine, "customers")) == (3, 2)
    run(machine, ("pragma foreign_keys = off", "drop table customers"))
    assert count(machine) == 3


@pytest.mark.parametrize("action", ["cascade", "set null"])
@pytest.mark.parametrize("texts", [["drop table customers"], ["drop table customers", SHOP[0]]])
@pytest.mark.parametrize("method", ["execute", "execute_each", "load"])
def test_dropping_a_parent_runs_foreign_key_actions_as_sqlite_does(method, texts, action):
    shop = [each.replace("cascade", action) for each in SHOP]
    with closing(sqlite3.connect(":memory:")) as original:
        original.executescript(";".join(["pragma foreign_keys = on", *shop, *texts]))
        expected = [list(row) for row in original.execute("select * from orders")]
    machine, texts = database(*shop), ["pragma foreign_keys = on", *texts]
    getattr(machine, method)(";".join(texts) if method == "load" else [*map(Statement, texts)])
    assert select(machine, "select * from orders") == expected


def test_a_parent_without_a_foreign_key_action_is_dropped_only_with_its_children():
    machine = database(*(each.replace("on delete cascade", "") for each in SHOP))
    assert refusal(machine.execute, "drop table customers")[0].startswith("FOREIGN KEY constraint failed")
    machine.execute([Statement("drop table customers"), Statement("drop table orders")])
    assert count(machine, "sqlite_schema") == 0


@pytest.mark.parametrize("level, orders", [(3, 0), (6, 3), (7, 0)])
def test_dropping_a_parent_replays_as_at_its_feature_level(level, orders):
    machine = database(*SHOP)
    machine.apply(encode_call(Sql.execute, [Statement("drop table customers")]), Context(level=level))
    assert count(machine) == orders


def test_deletes_cascade_again_after_a_table_was_dropped():
    machine = database(*SHOP)
    machine.execute([Statement("drop table orders")])
    machine.execute([Statement(each) for each in SHOP[1::2]])
    machine.execute([Statement("delete from customers where id = 1"), Statement("create table dropped (x)")])
    assert count(machine) == 1


def test_foreign_keys_are_off_for_one_command():
    """A program that sends its statements one by one would stop half-way, when it drops the table."""
    failed = refusal(database(*SHOP).execute_each, "PRAGMA foreign_keys=OFF")
    assert "send it with the statements that need it" in failed[0]


def test_a_script_runs_in_its_order():
    machine = database(*SHOP)
    machine.load(
        "begin; insert into orders values (4, 2); create table kept as select * from orders; delete from orders; end"
    )
    assert (count(machine), count(machine, "kept")) == (0, 4)
    for script, why in (
        (
            "PRAGMA foreign_keys=OFF; BEGIN; create table lost (x); ROLLBACK; -- due to errors",
            "ends with a rollback",
        ),
        ("begin; delete from customers", "no commit follows"),
    ):
        with pytest.raises(SqlError, match=why):
            machine.load(script)


def test_replicas_that_run_an_earlier_release_load_as_it_did():
    dump = "begin; insert into t values (1); create table t (x); pragma foreign_keys = off; commit;"
    for level, kind in ((3, Kind.OK), (6, Kind.ERROR)):
        assert Sql().apply(encode_call(Sql.load, dump), Context(level=level)).kind is kind
    statement = encode_call(Sql.execute, [Statement("pragma foreign_keys = off")])
    assert Sql().apply(statement, Context(level=3)).kind is Kind.ERROR


def test_a_slow_command_is_explained_without_the_values_of_its_users():
    machine = database("create table t (id integer primary key, name text)")
    statements = [
        Statement("select * from t where id = 1"),
        Statement("update t set name = 'secret' where name = ?", ["x"]),
    ]
    assert (
        machine.explain_slow_command(encode_call(Sql.execute, statements))
        == "update t set name = null where name = null: SCAN t"
    )


def test_the_file_of_a_replaced_state_goes_without_garbage_collection(tmp_path) -> None:
    client = LocalClient(tmp_path)
    connect(client).execute("create table t (n)")
    client.machine.attach_leader_view(LeaderView())
    connect(client).execute("insert into t values (1)")
    gc.disable()
    try:
        client.machine = None
        assert list(tmp_path.iterdir()) == []
    finally:
        gc.enable()
