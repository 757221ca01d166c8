"""`raftlog timers` and `raftlog kv put --ttl` on real nodes, also on one that is restored from a backup."""

import json
from pathlib import Path

import pytest

from raftlog import BlockingClient
from statemachines.lock import Locks
from tests.support.polling import wait_until
from tests.support.processes import raftlog, serving_node

pytestmark = pytest.mark.real

FAILED, USAGE = 1, 2


def wait_until_gone(key: str, node: str) -> None:
    wait_until(lambda: raftlog("kv", "get", key, "--node", node).code == FAILED, what=f"{key} to expire")


@pytest.mark.medium
def test_keys_expire_and_those_of_a_backup_only_after_resume(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with serving_node(tmp_path / "old") as node:
        assert raftlog("init", node).code == 0
        assert raftlog("timers", "list", "--node", node).out == "0 timers are pending\n"
        assert raftlog("kv", "put", "short", "", "--ttl", "1ms", "--node", node).code == 0
        wait_until_gone("short", node)
        taking = ("kv", "cas", "[long]", "--if-absent", "--set", "me", "--ttl", "1d", "--node", node)
        assert [raftlog(*taking).code for _ in range(2)] == [0, FAILED]
        assert (
            raftlog("kv", "cas", "a", "--if-absent", "--delete", "--ttl", "1", "--node", node).code == USAGE
        )
        assert "remove_expired_key  KeyValue [long]" in raftlog("timers", "list", "--node", node).out
        assert raftlog("timers", "list", "--machine", "locks", "--node", node).code == FAILED
        assert raftlog("backup", node, "--to", backup).code == 0
    assert (
        "which wait for `raftlog timers resume`"
        in raftlog("restore", backup, "--data-dir", tmp_path / "new").out
    )
    with serving_node(tmp_path / "new") as node:
        assert raftlog("init", node).code == 0
        assert raftlog("kv", "put", "short", "", "--ttl", "1ms", "--node", node).code == 0
        wait_until_gone("short", node)
        assert "timers of the backup wait" in raftlog("status", node).out
        assert "(held)" in raftlog("timers", "list", "--node", node).out
        listed = json.loads(raftlog("timers", "list", "--json", "--node", node).out)
        assert [(each["name"], each["held"]) for each in listed["first"]] == [("KeyValue [long]", True)]
        assert raftlog("timers", "resume", "--node", node).out == "timers run; 1 timer is pending\n"
        assert raftlog("kv", "get", "[long]", "--node", node).code == 0
        assert "timers of the backup wait" not in raftlog("status", node).out
        assert raftlog("machine", "add", "locks", "--node", node).code == 0
        with BlockingClient([node]) as client:
            client.call(Locks.acquire, "job", "me", "1h")
        listed = json.loads(raftlog("timers", "list", "--json", "--node", node).out)
        assert [each["method"] for each in listed["first"]] == ["end_expired_lease", "remove_expired_key"]
        only = raftlog("timers", "resume", "--machine", "locks", "--node", node)
        assert only.out == "timers run; 1 timer is pending\n"
