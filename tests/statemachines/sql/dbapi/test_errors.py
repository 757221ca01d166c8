"""Errors of the cluster reach programs as errors of `sqlite3` that name their cause."""

import sqlite3

import pytest

from raftlog import CallForbidden, MachineFault
from statemachines.sql import Sql
from tests.statemachines.sql.in_process_client import LocalClient, connect


def failing_client(failing_method, error_class):
    class FailingClient(LocalClient):
        def call(self, method, *args):
            if method is failing_method:
                raise error_class(f"Sql.{method.name}: it failed")
            return super().call(method, *args)

    return FailingClient()


def test_a_missing_role_is_no_disk_error():
    with pytest.raises(sqlite3.OperationalError) as raised:
        connect(failing_client(Sql.transact, CallForbidden)).execute("create table t (x)")
    assert raised.value.sqlite_errorname == "SQLITE_AUTH"


def test_an_interrupted_statement_names_the_option_that_gives_it_more_time():
    connection = connect(failing_client(Sql.run_step, MachineFault))
    connection.execute("begin immediate")
    with pytest.raises(sqlite3.OperationalError, match="limit_factor"):
        connection.execute("select 1")
