"""A cluster, its tools and its clients work without what only Linux has."""

import errno
import fcntl
import os
import re
import sys
from pathlib import Path

import pytest

from raftlog.util.files.fsync import sync_contents, sync_file
from tests.support import ROOT
from tests.support.processes import run_program

PROGRAM = """
import asyncio, os, resource, subprocess, sys

from raftlog import BlockingClient, LocalCluster
from statemachines.kv import KeyValue


def raftlog(*arguments):
    subprocess.run([sys.executable, "-m", "raftlog", *arguments], check=True, stdout=subprocess.DEVNULL)


def use(addresses):
    with BlockingClient(addresses, deadline=120) as client:
        client.call(KeyValue.put, "k", b"before the fork")
        if not (child := os.fork()):  # gRPC runs, and no /proc says so
            try:
                with BlockingClient(addresses, deadline=120) as own:
                    own.call(KeyValue.put, "k", own.call(KeyValue.get, "k").value + b", and in it")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    raftlog("sql", "create table t (a); insert into t values (1)", "--dir", "first", "--timeout", "120")
    raftlog("lock", "job", "--dir", "first", "--timeout", "120", "--", "touch", "locked")
    raftlog("backup", "--dir", "first", "--to", "all.backup")
    raftlog("archive", "--dir", "first", "--to", "archive", "--once")


async def main():
    async with LocalCluster("first", machine=["kv", "sql", "locks"]) as cluster:
        await asyncio.to_thread(use, cluster.addresses)
    raftlog("restore", "all.backup", "--dir", "second", "--nodes", "1")
    async with LocalCluster("second") as cluster:
        with BlockingClient(cluster.addresses, deadline=120) as client:
            print(client.call(KeyValue.get, "k").value.decode())


assert not hasattr(os, "fdatasync") and not os.path.exists("/proc/self")
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.linux
def test_a_cluster_works_and_every_sync_is_a_full_one(tmp_path: Path) -> None:
    syncs = tmp_path / "syncs"
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT / "tests/integration/not_linux"),
        "NOT_LINUX_SYNCS": str(syncs),
    }
    done = run_program([sys.executable, "-c", PROGRAM], cwd=tmp_path, env=environment)
    assert (done.returncode, done.stdout) == (0, "before the fork, and in it\n"), done.stderr
    assert (tmp_path / "locked").exists()
    assert set(syncs.read_text().split()) == {"F_FULLFSYNC"}


@pytest.mark.parametrize("sync", [sync_file, sync_contents])
def test_only_a_full_sync_that_is_not_supported_is_made_up_for(sync, monkeypatch: pytest.MonkeyPatch) -> None:
    synced, refusals = [], [errno.EIO, errno.ENOTSUP]

    def refuse(*_: int) -> None:
        raise OSError(refusals.pop(), "refused")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", refuse)
    monkeypatch.setattr(os, "fsync", synced.append)
    sync(7)
    with pytest.raises(OSError, match="refused"):
        sync(8)
    assert synced == [7]


def test_no_module_syncs_by_itself() -> None:
    files = [file for package in ("raftlog", "statemachines") for file in (ROOT / package).rglob("*.py")]
    syncing = [file for file in files if re.search(r"os\.f(data)?sync\b", file.read_text(encoding="utf-8"))]
    assert syncing == [ROOT / "raftlog" / "util" / "files" / "fsync.py"]
