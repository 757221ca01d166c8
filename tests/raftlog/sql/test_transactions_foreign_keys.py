"""SQL commands that suspend the checks of foreign keys, as rebuilding a table needs it."""

import sqlite3

import pytest

from raftlog import Context, SqlMachine, check_machine, command, encode_call
from raftlog.sql.command_limits import MIGRATION_STEP_FACTOR
from raftlog.sql.errors import TooManySteps


class Orders(SqlMachine):
    migrations = (
        """create table customers (id integer primary key, name text);
        create table orders (id integer primary key, customer integer references customers on delete cascade);
        insert into customers values (1, 'Ann'), (2, 'Bob');
        insert into orders values (10, 1), (20, 2)""",
    )

    @command
    def run(self, script: str) -> None:
        self.db.run_script(script)

    @command
    def run_without_keys(self, script: str) -> None:
        self.db.run_script("insert into customers (name) values ('seen once')")
        self.db.suspend_foreign_keys()
        self.db.run_script(script)

    def orders(self) -> list[tuple[int, int]]:
        return self.db.execute("select id, customer from orders order by id").fetchall()


REBUILD = """
    create table new_customers (id integer primary key, name text not null);
    insert into new_customers select id, name from customers;
    drop table customers;
    alter table new_customers rename to customers;
"""


def test_rebuilding_a_table_keeps_the_rows_that_refer_to_it() -> None:
    machine = Orders()
    machine.run_without_keys(REBUILD)
    assert machine.orders() == [(10, 1), (20, 2)]
    machine.run("delete from customers where id = 1")
    assert machine.orders() == [(20, 2)], "later commands have foreign keys again"
    with pytest.raises(sqlite3.IntegrityError):
        machine.run("insert into orders values (30, 7)")


@pytest.mark.parametrize(
    "script, says",
    [
        ("delete from customers where id = 2", r"row 20 of orders refers to \(2\) of customers"),
        ("insert into orders values (5, 7), (6, 7)", r"row 5 of orders refers to \(7\) of customers"),
        ("drop table customers", r"row 10 of orders refers to \(1\) of customers"),
        (
            """create table bills (no text primary key, customer references customers) without rowid;
            insert into bills values ('a', 7); alter table bills rename to invoices""",
            "a row of invoices refers to a row of customers",
        ),
        (REBUILD.replace("id integer primary key", "id integer"), "foreign key mismatch"),
    ],
)
def test_a_command_that_leaves_a_broken_reference_is_undone(script: str, says: str) -> None:
    machine = Orders()
    with pytest.raises(sqlite3.IntegrityError, match=says):
        machine.run_without_keys(script)
    assert machine.orders() == [(10, 1), (20, 2)]
    assert machine.db.execute("select count(*) from customers").fetchone() == (2,)


class Careless(Orders):
    """Has references that were broken before there was a check."""

    migrations = (
        *Orders.migrations,
        """create table marks (name text primary key, customer text references customers);
        insert into marks values ('b', 1), ('a', 1); delete from marks where name = 'b'""",
    )


def test_references_broken_before_a_command_do_not_fail_it() -> None:
    machine = Careless()
    machine.db._connection.execute_anew("pragma foreign_keys = off")
    machine.db.execute_internal("insert into marks values ('c', 8), ('d', 8)")
    machine.db._connection.execute_anew("pragma foreign_keys = on")
    machine.run_without_keys(
        """create table new_marks (name text primary key, customer integer references customers);
        insert into new_marks select * from marks;
        drop table marks;
        alter table new_marks rename to marks"""
    )
    with pytest.raises(sqlite3.IntegrityError, match=r"marks refers to \(9\) of customers"):
        machine.run_without_keys("delete from marks where name = 'c'; insert into marks values ('e', 9)")
    with pytest.raises(sqlite3.IntegrityError, match=r"marks refers to \(8\) of customers"):
        machine.run_without_keys("insert into marks values ('e', 8)")


@pytest.mark.parametrize("key", ["x'00ff'", "cast(x'00ff' as text)"])
def test_a_broken_reference_may_have_a_key_that_is_not_utf_8(key: str) -> None:
    machine, insert = Orders(), f"insert into orders values (30, {key})"
    with pytest.raises(sqlite3.IntegrityError, match=r"row 30 of orders refers to \(x'00ff'\) of customers"):
        machine.run_without_keys(insert)
    with pytest.raises(sqlite3.OperationalError, match="UTF-8"):  # as a replay of level 9 needs
        machine.apply(encode_call(Orders.run_without_keys, insert), Context(level=9))
    assert machine.orders() == [(10, 1), (20, 2)]


class Large(Orders):
    """The check of all references takes more steps than a command may."""

    max_steps = 300_000 // MIGRATION_STEP_FACTOR
    migrations = (
        *Orders.migrations,
        f"""create table nodes (id integer primary key, parent integer references nodes);
        with recursive n (id) as (select 1 union all select id + 1 from n where id < 100000)
        insert into nodes select id, id from n;
        pragma foreign_keys = off; {REBUILD}""",
    )


def test_only_tables_that_a_command_could_break_are_checked() -> None:
    machine = Large()
    machine.run_without_keys(REBUILD)
    assert machine.orders() == [(10, 1), (20, 2)], "after a migration and a command"
    with pytest.raises(TooManySteps):
        machine.run_without_keys("update nodes set parent = 0 where id = 1")


@pytest.mark.medium
def test_replicas_agree_on_commands_without_foreign_keys() -> None:
    scripts = [
        REBUILD,
        "insert or rollback into customers values (1, 'again')",
        "insert into orders values (5, 7)",
        "delete from orders; delete from customers",
    ]
    commands = [
        each
        for script in scripts
        for each in (
            encode_call(Orders.run_without_keys, script),
            encode_call(Orders.run, "insert into customers (name) values ('Cy')"),
        )
    ]
    check_machine(Orders, commands, faults=True)
