"""`raftlog topics list` on a real node."""

import json

import pytest

from raftlog import BlockingClient
from statemachines.topics import Topics
from tests.statemachines.topics.record_batches import batch
from tests.support.processes import raftlog, serving_node


@pytest.mark.real
@pytest.mark.medium
def test_topics_are_listed_with_records_and_retention(tmp_path) -> None:
    with serving_node(tmp_path / "n1", "--machine", "statemachines.topics:Topics") as node:
        assert raftlog("init", node).code == 0
        assert raftlog("topics", "list", "--node", node).out == "there are no topics\n"
        with BlockingClient([node]) as client:
            client.call(Topics.create, "users", 1, {"cleanup.policy": "compact"})
            client.call(Topics.create, "orders", 2, {"retention.bytes": "1048576"})
            client.call(Topics.append, "orders", 1, records := batch(b"a", b"b"))
        assert raftlog("topics", "list", "--node", node).out.splitlines() == [
            "name    partitions  records  size      retention",
            f"orders  2           2        {len(records)} bytes  7 days, 1.0 MiB per partition",
            "users   1           0        0 bytes   compacted",
        ]
        listed = json.loads(raftlog("topics", "list", "--node", node, "--json").out)
    assert [(topic["records"], topic["retention_ms"]) for topic in listed] == [(2, 604_800_000), (0, None)]
