"""Writers that build on queued commits, with a leader whose log the test controls."""

import pytest

from raftlog.extend import AnswerLater
from statemachines.sql import Sql, Statement, dbapi
from statemachines.sql.errors import NotLeading
from statemachines.sql.transactions.commit_pipeline import MAX_EXECUTIONS
from tests.statemachines.sql.in_process_client import connect
from tests.statemachines.sql.support import Leader


@pytest.fixture(params=["file", "memory"])
def leader(request, tmp_path):
    return Leader(tmp_path if request.param == "file" else None)


def test_writers_build_on_queued_commits_which_readers_do_not_see(leader):
    assert [leader.insert(name) for name in "abc"] == [1, 2, 3]
    assert leader.names() == ""
    leader.apply(1)
    assert (leader.insert("d"), leader.names()) == (4, "a")
    leader.apply()
    assert (leader.names(), leader.waits, leader.errors) == ("abcd", 0, [])


def test_no_statement_is_repeated_for_a_reader_or_the_next_writer(tmp_path):
    leader, statements = Leader(tmp_path), []
    leader.machine.db._connection.raw.set_trace_callback(statements.append)
    for name in "abc":
        leader.insert(name)
        assert leader.names() == ""
        assert connect(leader, autocommit=False).execute("select * from item").fetchall() == []
    assert sum("insert into item" in statement for statement in statements) == 3


@pytest.mark.parametrize("is_replayed", [False, True])
def test_a_broken_deferred_key_fails_only_its_own_commit(leader, is_replayed):
    leader.insert("a")
    leader.insert("b", owner=99)
    leader.apply(int(is_replayed))
    assert [leader.insert(name) for name in "cd"] == [2, 3]
    leader.apply()
    assert (leader.names(), leader.errors) == ("acd", ["SqlError"])


def test_the_next_writer_does_not_see_a_rolled_back_writer(leader):
    leader.insert("a")
    connection = connect(leader)
    connection.execute("insert into item (name) values ('b')")
    connection.rollback()
    assert leader.insert("b") == 2


@pytest.mark.parametrize(
    "statement, rows, count",
    [
        ("select name from item", [], -1),
        ("insert into item (name) values ('a')", [], 1),
        ("insert or ignore into item (name) values ('a')", [], 1),
        ("delete from item returning name", [], 0),
        ("insert into owner select 2 + count(*) from item returning id", [(2,)], 1),
    ],
)
def test_no_row_or_error_comes_from_a_commit_that_is_lost(leader, statement, rows, count):
    leader.insert("a")
    leader.on_wait = leader.lose
    connection = connect(leader)
    connection.execute("begin immediate")
    cursor = connection.execute(statement)
    assert (cursor.fetchall(), cursor.rowcount, leader.waits) == (rows, count, 1)


def test_a_read_that_queued_commits_do_not_change_does_not_wait(leader):
    leader.insert("a")
    connection = connect(leader)
    connection.execute("begin immediate")
    assert (connection.execute("select * from owner").fetchall(), leader.waits) == ([(1,)], 0)


def test_a_rollback_reports_a_row_count_from_a_lost_commit(leader):
    leader.insert("a")
    connection = connect(leader)
    assert connection.execute("delete from item").rowcount == 1
    leader.lose()
    with pytest.raises(dbapi.Conflict):
        connection.rollback()
    assert not connection.in_transaction


@pytest.mark.parametrize(
    "script",
    [
        "begin; create table other (n); commit",
        "begin; pragma defer_foreign_keys = on; insert into owner values (2); commit",
        "pragma foreign_keys = off; begin; insert into owner values (2); commit",
        "begin;" + "insert into owner values (null);" * (MAX_EXECUTIONS + 1) + "commit",
    ],
    ids=["schema", "deferred", "keys off", "large"],
)
def test_some_transactions_keep_the_lock_until_they_are_applied(leader, script):
    connect(leader).executescript(script)
    leader.insert("a")
    assert (leader.waits, leader.errors) == (1, [])


def test_no_writer_builds_on_a_commit_behind_a_command_that_bypassed_the_lock(leader):
    holder = connect(leader)
    holder.execute("insert into item (name) values ('b')")
    leader.call(Sql.execute, [Statement("insert into item (name) values ('x')")])
    holder.commit()
    leader.on_wait = lambda: None
    with pytest.raises(AnswerLater):
        leader.insert("c")


def test_a_commit_that_overtakes_its_predecessor_after_a_failover_is_sent_again(leader):
    leader.insert("a")
    [(_, method, args)] = leader.log
    connection = connect(leader)
    connection.execute("insert into item (name) values ('b')")
    leader.lose()
    leader.machine.db.kept, leader.applies_at_once = None, True
    leader.view.seconds_since_failover = lambda: 0.0
    leader.on_wait = lambda: leader.call(method, *args)
    connection.commit()
    assert leader.names() == "ab"


def test_a_new_leader_serves_the_previous_holder_first(leader):
    holder = connect(leader)
    holder.execute("insert into item (name) values ('a')")
    leader.machine.db.kept = None
    leader.view.seconds_since_failover = lambda: 0.0

    def finish_holder():
        holder.execute("insert into item (name) values ('b')")
        holder.commit()
        leader.view.seconds_since_failover = lambda: 1.0

    leader.on_wait = finish_holder
    assert leader.insert("c") == 3


def test_a_client_that_reaches_only_a_follower_can_write(leader):
    leader.view.seconds_since_failover, leader.applies_at_once = lambda: None, True
    with pytest.raises(NotLeading):
        leader.call(Sql.admit, 1, False, True)
    assert (leader.insert("a"), leader.names()) == (1, "a")
