"""`raftlog topics spread` on a real node."""

import json

import pytest

from raftlog import BlockingClient
from statemachines.topics import Topics
from statemachines.topics.outboxes import Leader
from tests.support.processes import raftlog, serving_node


@pytest.mark.real
@pytest.mark.slow
def test_spreading_needs_front_ends_and_waits_for_the_groups(tmp_path) -> None:
    with serving_node(tmp_path / "n1", "--machine", "topics") as node:
        assert raftlog("init", node).code == 0
        rejected = raftlog("topics", "spread", "--shards", "3", "--node", node, "--timeout", "2")
        assert (rejected.code, "start n1 with --front-end" in rejected.err) == (1, True), rejected.err
    with serving_node(tmp_path / "n2", "--machine", "events=topics", "--front-end", "127.0.0.1:0") as node:
        assert raftlog("init", node).code == 0
        spread = raftlog("topics", "spread", "--shards", "2", "--node", node, "--timeout", "60", "--json")
        assert json.loads(spread.out) == {"name": "events", "shards": 2}
        with BlockingClient([node]) as client:
            assert list(client.call(Topics.record_groups)) == [1, 2]
            client.call(Topics.announce_leader, 3, Leader(), {})  # a record group that never responds
            client.call(Topics.create, "orders", 3, {})
        listed = raftlog("topics", "transactions", "--node", node, "--json")
        assert (json.loads(listed.out), "events.3 (2)" in listed.err) == ([], True), listed.err
