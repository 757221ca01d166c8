"""Each test fails with the careless version of its program, and passes with the correct version."""

import sqlite3
from contextlib import closing, suppress

import pytest
from price_list import Prices, careless_follow, follow
from report import SCHEMA, careless_publish, publish
from top_up import careless_top_up, top_up

from statemachines.held import LockLost


def both(careless, correct):
    fails = pytest.mark.xfail(raises=AssertionError, strict=True)
    return pytest.mark.parametrize("program", [pytest.param(careless, marks=fails), correct])


@pytest.fixture
def app(raft_cluster):
    return raft_cluster.application()


@pytest.fixture
def other(raft_cluster):
    """A client that the application's faults do not affect."""
    with raft_cluster.client(deadline=60) as client:
        yield client


@both(careless_top_up, top_up)
def test_a_payment_counts_once(app, program):
    with app.client(deadline=2) as client, app.lose_response():
        balance = program(client, "payment 17", "ada", 500)
    assert balance == 500


@both(careless_publish, publish)
@pytest.mark.raft_cluster(machine="locks")
def test_an_old_holder_overwrites_nothing(app, other, program):
    def compute_slowly():
        with app.cut_off():
            program(other, database, lambda: "new")  # waits until the lease has expired
        return "old"

    with closing(sqlite3.connect(":memory:")) as database, app.client() as client:
        database.execute(SCHEMA)
        with suppress(LockLost):
            program(client, database, compute_slowly)
        assert database.execute("select text from report").fetchall() == [("new",)]


@both(careless_follow, follow)
@pytest.mark.raft_cluster(machine=Prices)
def test_no_price_is_missed(raft_cluster, app, other, program):
    with app.client() as client, closing(program(client)) as copies:
        next(copies)
        with app.cut_off():
            other.call(Prices.set, "tea", 210)
            raft_cluster.compact_events()
        other.call(Prices.set, "milk", 90)
        assert next(prices for prices in copies if "milk" in prices) == {"tea": 210, "milk": 90}
