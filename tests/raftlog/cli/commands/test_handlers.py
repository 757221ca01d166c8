"""Handlers on real nodes: under faults, and as operators see them."""

import json
import threading
from collections import defaultdict
from urllib.request import urlopen

import pytest

from jepsen_like import UnseenExceptionWarning
from tests.raftlog.server.handlers import mail
from tests.raftlog.server.handlers.mail import Orders
from tests.support.polling import wait_until
from tests.support.processes import raftlog

pytestmark = pytest.mark.real
OUTSIDE = [f"{mail.__name__}.send_mail"]


@pytest.mark.slow
@pytest.mark.raft_cluster(machine=Orders, nodes=1, shards=2, http=True, outside=OUTSIDE)
def test_an_operator_sees_a_failing_handler_and_skips_its_event(raft_cluster, monkeypatch):
    sent = []

    def send_mail(customer, number, key):
        if number == 1:
            raise ValueError("no such mailbox")
        sent.append(number)

    def run(*arguments):
        return raftlog("handlers", *arguments, "--node", raft_cluster.addresses[0])

    def fetch(path):
        with urlopen(raft_cluster.http_urls[0] + path) as response:
            return response.read().decode()

    with raft_cluster.client(deadline=60) as client:
        client.call(Orders.order, "ada")
        wait_until(
            lambda: 'error="RuntimeError"' in fetch("/metrics"), 60, what="the function is not replaced"
        )
        monkeypatch.setattr(mail, "send_mail", send_mail)
        client.call(Orders.order, "ada")
    wait_until(lambda: 'error="ValueError"' in fetch("/metrics"), 60, what="the handler fails")
    [failing] = [each for each in json.loads(run("list", "--json").out)["handlers"] if each["failures"]]
    assert (failing["backlog"], failing["error"]) == (2, "ValueError: no such mailbox")
    status = raftlog("status", *raft_cluster.addresses).out
    assert "handler confirm of orders: 2 events to handle" in status
    assert failing["key"] in status
    wait_until(lambda: "last error: ValueError" in fetch("/console/state"), 60, what="the console shows it")
    assert "a leader still has the handler" in run("remove", "confirm").err
    assert "no handler waits" in run("skip", "wrong").err
    assert run("skip", failing["key"].upper()).out.startswith("confirm skips Ordered")
    assert run("resume").code == 0
    with pytest.warns(UnseenExceptionWarning, match="no such mailbox"):
        raft_cluster.check()
    assert sent == [2]


@pytest.mark.parametrize(
    "rounds", [pytest.param(1, marks=pytest.mark.slow), pytest.param(10, marks=pytest.mark.accept)]
)
@pytest.mark.raft_cluster(machine=Orders, disk="volatile", outside=OUTSIDE)
def test_each_order_reaches_the_receiver_with_one_key_under_kills_and_partitions(
    raft_cluster, monkeypatch, rounds
):
    keys, is_stalling, has_stalled, may_continue = defaultdict(list), *(threading.Event() for _ in range(3))

    def send_mail(customer, number, key):
        keys[number].append(key)
        if is_stalling.is_set():  # the mail has left, and the leader fails before it learns that
            is_stalling.clear()
            has_stalled.set()
            may_continue.wait()

    monkeypatch.setattr(mail, "send_mail", send_mail)
    with raft_cluster.client(deadline=120) as client:
        for fault in [raft_cluster.kill, raft_cluster.partition] * rounds:
            has_stalled.clear()
            may_continue.clear()
            is_stalling.set()
            for _ in range(10):
                client.call(Orders.order, "ada")
            assert has_stalled.wait(60)
            fault("leader")
            may_continue.set()
            client.call(Orders.order, "ada")
            raft_cluster.heal()
        wait_until(
            lambda: client.call(Orders.counts, "ada") == (22 * rounds,) * 2, 60, what="all are confirmed"
        )
    raft_cluster.check()
    assert list(keys) == list(range(1, 22 * rounds + 1))
    assert len({key for repeats in keys.values() for key in repeats}) == len(keys)
    assert sum(map(len, keys.values())) > len(keys), "the run is invalid, because no mail was repeated"
