"""One injected fault finds a typical mistake every time, and never accuses the corrected program.

Each program takes `careful`, and runs 20 times either way. `examples/mistakes` has three more programs.
"""

import json
import re
import uuid
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest
from confluent_kafka import Consumer, Producer

from raftlog import CallFailed, CallUnknown, SessionLost
from statemachines.held import LockLost, held
from statemachines.kv import KeyValue
from statemachines.lock import Held, Locks
from statemachines.sql import dbapi


class Caught(Exception):
    """The test has found the mistake. Any other error is a failure in both versions."""


pytestmark = [
    pytest.mark.real,
    pytest.mark.accept,
    pytest.mark.raft_cluster(machine=["kv", "locks", "sql", "topics"], http=True, scope="module"),
    pytest.mark.parametrize("run", range(20)),
    pytest.mark.parametrize("careful", [True, pytest.param(False, marks=pytest.mark.xfail(raises=Caught))]),
]


def expect(actual, wanted):
    if actual != wanted:
        raise Caught(f"{actual!r} instead of {wanted!r}")


@pytest.fixture
def name(request, run):
    return re.sub(r"\W", "_", request.node.name)


@pytest.fixture
def app(raft_cluster):
    return raft_cluster.application()


@pytest.fixture
def other(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        yield client


def run_steps(client, name, steps, careful):
    with suppress(LockLost), held(client, name, ttl=3, interrupt=False) as lock:
        for step in steps:
            if careful:
                lock.check()
            step()


def test_no_step_runs_without_the_lock(app, other, name, careful):
    def lose_the_lock():
        with app.cut_off(), held(other, name, timeout=60):
            done.append("first")

    done = []
    with app.client() as client:
        run_steps(client, name, [lose_the_lock, lambda: done.append("second")], careful)
    expect(done, ["first"])


def write_as_owner(client, name, token, careful):
    while True:
        try:
            return client.call(Locks.use, name, token, b"mine")
        except CallFailed as error:
            if careful and isinstance(error, SessionLost):
                token = client.call(Locks.acquire, name, "me", "10min", bound=True).token


def test_a_lost_session_is_not_just_retried(app, other, name, careful):
    with app.client(session_ttl=2) as client:
        lease = client.call(Locks.acquire, name, "me", "10min", bound=True)
        app.expire_sessions()
        other.call(Locks.acquire, name, "successor", "10min")
        with suppress(Held):
            write_as_owner(client, name, lease.token, careful)
    expect(other.call(Locks.resource, name), None)


def add_row(db, table, careful):
    db.execute(f"insert into {table} values (1)")
    while True:
        try:
            return db.commit()
        except dbapi.OperationalError:
            if not careful:
                db.rollback()
                db.execute(f"insert into {table} values (1)")


def test_an_unknown_commit_does_not_repeat_the_transaction(app, name, careful):
    with closing(dbapi.connect(app.addresses, timeout=3)) as db:
        db.execute(f"create table {name} (n)")
        with app.lose_response():
            add_row(db, name, careful)
        expect(db.execute(f"select count(*) from {name}").fetchone(), (1,))


def count_over_http(url, name, careful):
    key = str(uuid.uuid4())
    while True:
        with suppress(ConnectionError), closing(HTTPConnection(url.removeprefix("http://"))) as http:
            headers = {"Idempotency-Key": key if careful else str(uuid.uuid4())}
            http.request("POST", "/v1/increment", json.dumps({"key": name}), headers)
            return json.load(http.getresponse())["result"]


def test_an_http_retry_keeps_its_key(app, name, careful):
    with app.lose_response():
        count = count_over_http(app.http_urls[0], name, careful)
    expect(count, 1)


def store_next_record(brokers, client, topic, careful):
    settings = {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(brokers | settings)) as consumer:
        consumer.subscribe([topic])
        record = consumer.poll(60)
        if not careful:
            consumer.commit(record, asynchronous=False)
        client.call(KeyValue.put, topic, record.value())
        consumer.commit(record, asynchronous=False)


def test_an_offset_is_committed_after_the_work(app, other, name, careful):
    with Producer(brokers := {"bootstrap.servers": ",".join(app.front_ends)}) as producer:
        for value in (b"first", b"second"):
            producer.produce(name, value, partition=0)
        producer.flush(60)
    with app.client(deadline=2) as client, app.lose_request(KeyValue.put), suppress(CallUnknown):
        store_next_record(brokers, client, name, careful)
    store_next_record(brokers, other, name, careful)  # the program starts again
    expect(other.call(KeyValue.get, name).value, b"first")
