"""The walk-through of docs/backup.md restores the key that it backed up."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.docs.reader import follow
from tests.support.processes import succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_reader_takes_and_restores_a_backup(tmp_path: Path) -> None:
    assert follow("docs/backup.md", tmp_path, sections=["take-a-backup", "restore-a-backup"]) == 2


def test_a_backup_is_restored_onto_three_nodes_with_mutual_tls(tmp_path: Path) -> None:
    """The hosts are those of the deployment guide, without systemd and the user `raftlog`."""
    hosts = Hosts(tmp_path)
    with raft_cluster(tmp_path / "old", nodes=1) as old:
        succeed("kv", "put", "greeting", "hello", "--node", old.addresses[0])
        succeed("backup", *old.addresses, "--to", tmp_path / "monday.backup")
    hosts.run("raftlog cert certs n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --client ops")
    first = blocks("deployment", "toml")[0]
    as_root, check = blocks("backup#restore-on-several-hosts", "sh")
    restore = as_root.partition("/opt/raftlog/bin/")[2]
    with ExitStack() as stack:
        for n in (1, 2, 3):
            hosts.run(restore.replace("/var/lib/raftlog", f"host{n}"))
            config = re.sub(r'= "10\.0\.0\.1:', f'= "10.0.0.{n}:', first).replace("n1", f"n{n}")
            config = config.replace("/etc/raftlog", "certs").replace("/var/lib/raftlog", f"host{n}")
            (tmp_path / f"n{n}.toml").write_text(hosts.localize(config))
            stack.enter_context(hosts.running(f"raftlog serve --config n{n}.toml"))
        assert hosts.run(check).split()[-1] == "hello"
