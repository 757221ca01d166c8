"""No client finds a way around its application's proxies, and the proxies change nothing but addresses."""

import asyncio
import json
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest
from confluent_kafka import Producer

from jepsen_like import FaultMissed, HostFailed
from raftlog import CallFailed, CallUnknown
from raftlog.admin import Operator
from raftlog.transport.address import Address
from statemachines.kv import KeyValue
from tests.support.polling import wait_until
from tests.support.processes import raftlog

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.raft_cluster(
        machine=["topics", "kv", "sql"],
        shards={"kv": 3},
        replicas={"kv": 1},
        http=True,
        direct=True,
        scope="module",
    ),
]


def test_redirects_to_shards_stay_behind_the_proxies(raft_cluster):
    app, value = raft_cluster.application(), " ".join(raft_cluster.addresses).encode()
    keys = [*raft_cluster.addresses, *"abcdefgh"]
    with app.client(deadline=60) as client:
        client.call_many(KeyValue.put, [(key, value) for key in keys])
        assert [client.call(KeyValue.get, key).value for key in keys] == [value] * len(keys)
        with app.cut_off():
            outcomes = client.options(deadline=4).outcomes(KeyValue.get, [(key,) for key in keys])
        assert all(isinstance(outcome, CallFailed) for outcome in outcomes)


def test_a_direct_connection_loses_a_response(raft_cluster):
    async def direct_clients():
        async with Operator() as operator:
            return (await operator.status(address)).direct.clients

    address = raft_cluster.addresses[raft_cluster.names.index(raft_cluster.leader("kv", key="direct"))]
    app = raft_cluster.application()
    with app.client(deadline=60) as client:
        for count in range(1, 100):
            assert client.call(KeyValue.increment, "direct") == count
        wait_until(lambda: client.call(KeyValue.get, "direct") and asyncio.run(direct_clients()) >= 2)
        with app.lose_response(), pytest.raises(CallUnknown):
            client.options(deadline=4).call(KeyValue.increment, "direct")
        app.reset_connections()
        assert client.call(KeyValue.increment, "direct") == 101


def test_unary_grpc_loses_only_a_command(raft_cluster):
    app = raft_cluster.application()
    flags = "--machine", "kv", "--node", app.addresses[0], "--timeout", "60"
    with app.lose_response():
        assert raftlog("call", "get", "unary", *flags).code == 0
        assert "may have been applied" in raftlog("call", "increment", "unary", *flags).err
    assert raftlog("call", "increment", "unary", *flags).out.strip() == "2"


def test_kafka_clients_learn_only_the_proxies(raft_cluster):
    app = raft_cluster.application()
    brokers = Producer({"bootstrap.servers": app.front_ends[0]}).list_topics(timeout=60).brokers.values()
    assert brokers
    assert {f"{broker.host}:{broker.port}" for broker in brokers} <= set(app.front_ends)


def test_rqlite_clients_learn_only_the_proxies(raft_cluster):
    app, leader = raft_cluster.application("rqlite"), raft_cluster.names.index(raft_cluster.leader("sql"))
    with closing(HTTPConnection(app.http_urls[leader - 1].removeprefix("http://"))) as http:
        http.request("GET", "/nodes")
        assert {node["api_addr"] for node in json.load(http.getresponse()).values()} <= {"", *app.http_urls}
        loss = app.lose_response()
        http.request("POST", "/db/execute?redirect", '["create table t(a)"]')
        assert http.getresponse().headers["Location"].startswith(app.http_urls)
        with pytest.raises(FaultMissed), loss:  # a redirect is never lost
            pass


def test_a_fault_of_an_unused_application_is_reported(raft_cluster):
    with pytest.raises(FaultMissed, match="its own addresses"), raft_cluster.application("unused").cut_off():
        pass


def test_a_dead_node_refuses_connections(raft_cluster):
    app = raft_cluster.application()
    address = Address.parse(app.http_urls[0].removeprefix("http://"))
    with raft_cluster.kill("n1"), pytest.raises(ConnectionRefusedError):
        socket.create_connection((address.host, address.port))
    socket.create_connection((address.host, address.port)).close()


def test_the_only_replica_is_not_wiped(raft_cluster):
    with pytest.raises(HostFailed, match="could not recover"):
        raft_cluster.wipe("leader:kv.0")
    assert not raft_cluster.has_faults
