"""The walk-through of docs/backup.md restores the key that it backed up."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.docs.reader import follow
from tests.support.polling import wait_until
from tests.support.processes import succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_reader_takes_and_restores_a_backup(tmp_path: Path) -> None:
    assert follow("docs/backup.md", tmp_path, sections=["take-a-backup", "restore-a-backup"]) == 2


def test_a_backup_is_restored_onto_three_nodes_with_mutual_tls(tmp_path: Path) -> None:
    """The hosts are those of the deployment guide, without systemd and the user `raftlog`."""
    hosts = Hosts(tmp_path)
    with raft_cluster(tmp_path / "old", nodes=1) as old:
        succeed("kv", "put", "greeting", "hello", "--ttl", "1h", "--node", old.addresses[0])
        succeed("backup", *old.addresses, "--to", tmp_path / "monday.backup")
    hosts.run("raftlog cert certs n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --client ops")
    as_root, check = blocks("backup#restore-on-several-hosts", "sh")
    restore = as_root.partition("/opt/raftlog/bin/")[2]
    with ExitStack() as stack:
        for n in (1, 2, 3):
            hosts.run(restore.replace("/var/lib/raftlog", f"host{n}"))
            stack.enter_context(hosts.serve(n))
        assert hosts.run(check).split()[-1] == "hello"
        hosts.log_in()
        assert " 1 timer" in hosts.run(*blocks("events#after-a-restore", "sh"))


def test_a_scheduled_backup_is_taken_at_once(tmp_path: Path) -> None:
    (command,) = blocks("backup#back-up-on-a-schedule", "sh")
    with raft_cluster(tmp_path / "nodes", nodes=1) as cluster:
        command = command.replace("10.0.0.1:7001", cluster.addresses[0]).replace("/backups", "backups")
        with Hosts(tmp_path).running(command):
            (file,) = wait_until(lambda: list(tmp_path.glob("backups/2*Z.backup")))
    assert succeed("backup", "verify", file).split()[-1] == "sound"
