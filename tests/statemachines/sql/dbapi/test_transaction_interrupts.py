"""A signal handler raises, or uses the connection, wherever Python can run one in the driver."""

import sqlite3
import sys
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from raftlog import CallFailed
from raftlog.machine.result import Refusal
from statemachines.sql import Sql, dbapi
from statemachines.sql.errors import Outdated
from tests.statemachines.sql.in_process_client import LocalClient, connect

DRIVER = str(Path(dbapi.__file__).parent)


@contextmanager
def handler_at(point, handler):
    """Call `handler` at the driver's nth call or return from outside code. Yield a list that says whether it ran."""
    points, ran = count(), []

    def profile(frame, event, _):
        is_inside = frame.f_code.co_filename.startswith(DRIVER) and event in ("call", "c_return")
        is_response = frame.f_code is LocalClient.call.__code__ and event in ("call", "return")
        # Python ignores an exception that is raised in a finalizer, or while it closes an unfinished generator.
        if (
            (is_inside or is_response)
            and frame.f_code.co_name not in ("<genexpr>", "__del__")
            and next(points) == point
        ):
            ran.append(True)
            handler()

    sys.setprofile(profile)
    try:
        yield ran
    finally:
        sys.setprofile(None)


def interrupt():
    raise KeyboardInterrupt


@pytest.fixture(params=["one command", "parts"])
def connection(request, monkeypatch):
    if request.param == "parts":
        monkeypatch.setattr("statemachines.sql.dbapi.transaction._PART_BYTES", 90)
    connection = connect(LocalClient(), isolation_level="CONCURRENT")
    connection.execute("create table t (point, who)")
    yield connection
    connection.close()


def insert(connection, point, who):
    connection.execute("insert into t values (?, ?)", (point, who))


def stored(connection, point):
    return sorted(who for (who,) in connection.execute("select who from t where point = ?", (point,)))


@pytest.mark.medium
def test_a_repeated_commit_applies_all_statements_once(connection):
    for point in count():
        for who in "ab":
            insert(connection, point, who)
        with suppress(KeyboardInterrupt), handler_at(point, interrupt) as ran:
            connection.commit()
        connection.commit()
        assert stored(connection, point) == ["a", "b"], point
        if not ran:
            break
    assert point > 10


@pytest.mark.medium
def test_after_an_interrupted_statement_the_commit_stores_what_the_transaction_saw(connection):
    for point in count():
        with suppress(KeyboardInterrupt), handler_at(point, interrupt) as ran:
            insert(connection, point, "a")
        try:
            seen = stored(connection, point)
            connection.commit()
        except sqlite3.OperationalError:
            seen = []
            connection.rollback()
        assert stored(connection, point) == seen, point
        if not ran:
            break
    assert point > 30


@pytest.mark.medium
@pytest.mark.parametrize("handler_commits", [False, True])
def test_exactly_the_successful_statements_of_a_program_and_its_handler_are_stored(
    connection, handler_commits
):
    def write(who, *, commits):
        with suppress(sqlite3.OperationalError):
            insert(connection, point, who)
            succeeded.append(who)
            if commits:
                connection.commit()

    for point in count():
        succeeded = []
        with handler_at(point, lambda: write("handler", commits=handler_commits)) as ran:
            write("a", commits=False)
            write("b", commits=True)
        connection.commit()
        assert stored(connection, point) == sorted(succeeded), point
        assert len(succeeded) >= 2
        if not ran:
            break
    assert point > 60


def test_a_failed_statement_that_arrives_late_replaces_no_newer_statement():
    class Delaying(LocalClient):
        def call(self, method, *args):
            if method is Sql.run_step and "late" in args[2].sql:
                delayed.append(args)
                raise CallFailed("Sql.run_step", Refusal("the deadline has passed"))
            return super().call(method, *args)

    client, delayed = Delaying(), []
    connection = connect(client)
    connection.executescript("create table t (v); insert into t values ('old')")
    with pytest.raises(sqlite3.OperationalError):
        connection.execute("update t set v = 'late'")
    connection.execute("update t set v = 'new'")
    with suppress(Outdated):
        LocalClient.call(client, Sql.run_step, *delayed[0])
    assert connection.execute("select v from t").fetchall() == [("new",)]
    connection.commit()
