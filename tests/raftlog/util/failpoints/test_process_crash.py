"""A node process that crashes at a failpoint keeps all acknowledged entries when it restarts."""

import signal
from pathlib import Path

import pytest

from raftlog.cli.exit_codes import Exit
from tests.raftlog.recovery.backup.samples import write
from tests.support.processes import RunningNode, initialise_cluster, process, raftlog, running_node

pytestmark = pytest.mark.real

LOSES_UNSYNCED = ("--disk-factory", "raftlog.testing.volatile_disk:VolatileDisk")


def put_until_it_dies(server: RunningNode) -> list[str]:
    """The keys whose writing was acknowledged."""
    kept: list[str] = []
    for number in range(50):
        done = raftlog("kv", "put", f"k{number}", "v", "--node", address(server), "--timeout", "2")
        if done.code == 0:
            kept.append(f"k{number}")
        elif server.process.poll() is not None:
            return kept
        else:  # on a busy host, a write to a live node can time out too
            assert done.code in (Exit.UNKNOWN, Exit.UNREACHABLE) or "within 2 s" in done.err, done.err
    raise AssertionError("fifty writes, and it never came by the failpoint")


def address(server: RunningNode) -> str:
    """Where it listens."""
    return str(server.event("listening")["address"])


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["wal.append.before_sync=7th:crash", "writer.after_append=8th:crash"])
def test_acknowledged_entries_survive_a_crash_at_a_failpoint(rule: str, tmp_path: Path) -> None:
    with running_node(tmp_path / "n1", *LOSES_UNSYNCED) as server:
        initialise_cluster(server)
        server.process.send_signal(signal.SIGTERM)
        assert server.end() == 0
    with running_node(tmp_path / "n1", *LOSES_UNSYNCED, environ={"RAFTLOG_FAILPOINTS": rule}) as server:
        assert server.event("FAILPOINTS ARE ARMED")["rules"] == rule
        server.event("serving")
        status = raftlog("status", address(server))
        assert f"failpoints are armed, so it fails on purpose: {rule}" in status.out + status.err
        kept = put_until_it_dies(server)
        assert server.end() == -signal.SIGKILL
        assert server.event("failpoint strikes")["at"] == rule.partition("=")[0]
    with running_node(tmp_path / "n1", *LOSES_UNSYNCED) as server:
        server.event("serving")
        for key in kept:
            found = raftlog("kv", "get", key, "--node", address(server))
            assert (found.code, found.out.strip()) == (0, "v"), f"{key} was acknowledged"
    assert kept, "nothing was promised, so nothing was shown"


@pytest.mark.slow
def test_a_restore_that_was_killed_leaves_a_directory_in_which_no_node_starts(tmp_path: Path) -> None:
    write(tmp_path / "b")
    made = ("restore", tmp_path / "b", "--data-dir", tmp_path / "n1")
    killed = process(*made, environ={"RAFTLOG_FAILPOINTS": "restore.finish.before_ready=crash"})
    assert (killed.code, "failpoint restore.finish.before_ready strikes" in killed.err) == (
        -signal.SIGKILL,
        True,
    )
    for again in (
        made,
        ("serve", "--data-dir", tmp_path / "n1", "--machine", "statemachines.counter:Counter"),
    ):
        refused = process(*again)
        assert refused.code == 1
        assert "a restore into this directory was cut short: empty the directory" in refused.error


@pytest.mark.medium
def test_an_invalid_rule_is_refused_before_the_directory_is_used(tmp_path: Path) -> None:
    refused = process(
        "serve", "--data-dir", tmp_path / "n1", environ={"RAFTLOG_FAILPOINTS": "wal.append.after_sink=crash"}
    )
    assert refused.code == 2
    assert (
        "RAFTLOG_FAILPOINTS: there is no failpoint 'wal.append.after_sink': did you mean wal.append.after_sync"
        in (refused.error)
    )
    assert not (tmp_path / "n1").exists()
