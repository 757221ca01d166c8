"""Provokes each error that an application must handle, and handles it correctly."""

import json
import time
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection

import pytest
from confluent_kafka import Producer

from raftlog import (
    CallFailed,
    CallUnknown,
    Compacted,
    HistoryChanged,
    Position,
    SessionExpired,
    SessionLost,
    TooManySubscribers,
)
from statemachines.held import LockBusy, LockLost, held
from statemachines.kv import Changed, KeyValue
from statemachines.lock import Locks
from statemachines.sql import dbapi

pytestmark = pytest.mark.raft_cluster(machine=["kv", "locks", "sql", "topics"], http=True, scope="module")


@pytest.fixture
def app(raft_cluster):
    return raft_cluster.application()


@pytest.fixture
def client(app):
    with app.client(deadline="60s", session_ttl="4s") as client:
        client.call(KeyValue.put, "connected", b"")
        yield client


@pytest.fixture
def observer(raft_cluster):
    with raft_cluster.client(deadline="60s") as observer:
        yield observer


@pytest.mark.parametrize("fault", ["lose_request", "lose_response"])
def test_an_unknown_outcome_is_retried_with_a_key(app, client, fault):
    once = client.options(idempotency_key=fault)
    with getattr(app, fault)(), pytest.raises(CallUnknown):
        once.options(deadline="3s").call(KeyValue.increment, fault)
    assert once.call(KeyValue.increment, fault) == 1


def test_a_failed_call_is_simply_retried(raft_cluster, client):
    with raft_cluster.disk_full(), pytest.raises(CallFailed):
        client.options(deadline="2s").call(KeyValue.increment, "failed")
    assert client.call(KeyValue.increment, "failed") == 1


@pytest.mark.parametrize("during, error", [("", SessionLost), (Locks.use, SessionExpired)])
def test_a_bound_lock_is_acquired_again(app, client, during, error):
    first = client.call(Locks.acquire, "bound", "me", timedelta(minutes=10), bound=True)
    with app.expire_sessions(during=during), pytest.raises(error):
        client.call(Locks.use, "bound", first.token, b"report")
    second = client.call(Locks.acquire, "bound", "me", timedelta(minutes=10), bound=True)
    assert second.token > first.token


def test_work_ends_with_its_lock(app, client):
    with pytest.raises(LockLost), held(client, "report", ttl="3s"), app.cut_off():
        time.sleep(60)  # the work


def test_a_busy_lock_skips_the_work(client, observer):
    """Locks are not reentrant, so a second `held` in the same thread needs a `timeout`."""
    with held(observer, "job"), pytest.raises(LockBusy), held(client, "job", timeout="0s"):
        pytest.fail("two holders are working")


def next_value(client, start):
    with client.subscribe(Changed, prefix="price", start=start) as changes:
        return next(changes).value


def test_missed_events_are_replaced_by_the_state(raft_cluster, client):
    """To make a running subscriber miss events, write and compact within `app.cut_off()`."""
    _, saved = client.call_with_position(KeyValue.get, "price")
    client.call(KeyValue.put, "price", b"2")
    raft_cluster.compact_events()
    with pytest.raises(Compacted):
        next_value(client, saved)
    with pytest.raises(HistoryChanged):
        next_value(client, Position.parse("1.0.0@0123456789abcdef-0"))
    stored, saved = client.call_with_position(KeyValue.get, "price")
    client.call(KeyValue.put, "price", b"3")
    assert (stored.value, next_value(client, saved)) == (b"2", b"3")


def test_a_rejected_subscriber_misses_nothing(raft_cluster, client):
    _, saved = client.call_with_position(KeyValue.get, "price")
    client.call(KeyValue.put, "price", b"4")
    with raft_cluster.reject_subscribers(), pytest.raises(TooManySubscribers):
        next_value(client, saved)
    assert next_value(client, saved) == b"4"


@pytest.fixture
def other(raft_cluster):
    with closing(dbapi.connect(raft_cluster.addresses, timeout="60s")) as other:
        other.executescript("drop table if exists stock; create table stock as select 10 as count")
        yield other


@pytest.fixture
def db(app):
    with closing(dbapi.connect(app.addresses, timeout="4s")) as db:
        yield db


def test_an_unknown_commit_is_repeated(app, db, other):
    db.execute("update stock set count = count - 1")
    with app.lose_response(), pytest.raises(dbapi.OperationalError):
        db.commit()
    db.commit()
    assert other.execute("select count from stock").fetchall() == [(9,)]


def test_a_conflict_repeats_the_transaction(db, other):
    db.execute("begin")
    db.execute("select count from stock").fetchall()
    other.executescript("update stock set count = 5")
    with pytest.raises(dbapi.Conflict):
        db.execute("update stock set count = 9")
    db.rollback()
    assert db.execute("select count from stock").fetchall() == [(5,)]


def test_a_locked_database_is_tried_later(db, other):
    other.execute("begin immediate")
    db.execute("pragma busy_timeout = 100")
    with pytest.raises(dbapi.OperationalError, match="locked"):
        db.execute("delete from stock")
    other.rollback()
    db.execute("pragma busy_timeout = 4000")
    assert db.execute("delete from stock").rowcount == 1


def increment(app, key, timeout):
    with closing(HTTPConnection(app.http_urls[0].removeprefix("http://"))) as http:
        http.request(
            "POST", f"/v1/increment?timeout={timeout}", json.dumps({"key": key}), {"Idempotency-Key": key}
        )
        response = http.getresponse()
        return response.status, json.load(response).get("result")


@pytest.mark.parametrize("fault, status", [("disk_full", 503), ("disk_stall", 504)])
def test_an_error_status_is_retried_with_the_same_key(raft_cluster, app, fault, status):
    with getattr(raft_cluster, fault)():
        assert increment(app, fault, "2s") == (status, None)
    assert increment(app, fault, "60s") == (200, 1)


def test_a_broken_connection_is_retried_with_the_same_key(app):
    with app.lose_response(), pytest.raises(ConnectionError):
        increment(app, "broken", "60s")
    assert increment(app, "broken", "60s") == (200, 1)


@pytest.mark.parametrize("idempotent, offset", [(True, 0), (False, 1)])
def test_only_an_idempotent_producer_writes_once(app, idempotent, offset):
    """Kafka's producers retry by themselves. Without idempotence, the record is then stored twice."""
    producer = Producer({"bootstrap.servers": ",".join(app.front_ends), "enable.idempotence": idempotent})
    offsets = []
    with app.lose_response("Produce"):
        producer.produce(
            f"orders-{offset}", b"tea", on_delivery=lambda _, record: offsets.append(record.offset())
        )
        producer.flush(60)
    assert offsets == [offset]
