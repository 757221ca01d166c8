"""Real nodes whose class reads an environment variable, a data file and a library do not serve a changed replay."""

import asyncio
import importlib
import json
import signal
import subprocess
import sys

import pytest

from raftlog import Client
from raftlog.admin.local_cluster import ClusterFailed, LocalCluster
from raftlog.recovery.backup.offline_node import read_offline_node
from raftlog.recovery.backup.salvage import CannotSalvage, salvage
from raftlog.server.runtime.build_info import surroundings
from raftlog.storage import LocalDisk
from raftlog.util.clock import SystemClock

pytestmark = [pytest.mark.real, pytest.mark.slow]

SOURCE = """
import os
from pathlib import Path

import sortedcontainers

from raftlog import Machine, command, query

FEE = int((Path(__file__).parent / "fee.txt").read_text())


class Till(Machine):
    total: int = 0

    @command
    def sell(self, cents: int) -> None:
        self.total += cents * int(os.environ["TILL_RATE"]) + FEE

    @query
    def read(self) -> int:
        return self.total


class Notes(Machine):
    count: int = 0

    @command(shard_by=lambda call: [call.key + os.environ["TILL_RATE"]])
    def note(self, key: str) -> None:
        self.count += 1
"""
SECONDS = 120


@pytest.fixture
def till(tmp_path, monkeypatch):
    (tmp_path / "changing_till.py").write_text(SOURCE)
    (tmp_path / "fee.txt").write_text("1")
    monkeypatch.setenv("TILL_RATE", "2")
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, "changing_till", raising=False)
    return importlib.import_module("changing_till").Till


async def restart(cluster, number=signal.SIGKILL):
    for node in cluster.members:
        cluster.kill(node, number)
    for node in cluster.members:
        await cluster.gone(node)
    await asyncio.gather(*map(cluster.restart, cluster.members))
    await cluster.until_serving(seconds=SECONDS)


async def call(cluster, *arguments):
    async with Client(cluster.addresses, deadline=SECONDS) as client:
        return await client.call(*arguments)


async def raftlog(cluster, *words):
    command = [sys.executable, "-m", "raftlog", *words, "--dir", cluster.directory, "--timeout", str(SECONDS)]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)


def test_the_surroundings_name_what_a_class_reads_and_show_no_secret(till, monkeypatch):
    monkeypatch.setenv("TILL_RATE", "s3cret")
    found = surroundings(till)
    assert {
        "Python",
        "raftlog",
        "sortedcontainers",
        "the file fee.txt",
        "the environment variable TILL_RATE",
    } <= {*found}
    assert "s3cret" not in str(found)


async def test_a_change_is_named_and_can_be_undone_or_accepted(tmp_path, till, monkeypatch):
    async with LocalCluster(tmp_path / "c", machine="changing_till:Till") as cluster:
        await cluster.until_serving(seconds=SECONDS)
        await call(cluster, till.sell, 10)
        await raftlog(cluster, "compare")  # every node has applied the command
        monkeypatch.setenv("TILL_RATE", "3")
        with pytest.raises(
            ClusterFailed, match=r"\(Till.sell\).*Changed since: the environment variable TILL_RATE\."
        ):
            await restart(cluster)
        monkeypatch.setenv("TILL_RATE", "2")
        await restart(cluster)
        assert await call(cluster, till.read) == 21

        (tmp_path / "fee.txt").write_text("5")
        with pytest.raises(ClusterFailed, match=r"Changed since: the file fee\.txt\."):
            await restart(cluster)
        for node in cluster.members:
            with pytest.raises(ClusterFailed, match="no node can run the code in force"):
                await cluster.until_serving([node], seconds=SECONDS)
        accepted = await raftlog(cluster, "accept", "--json")
        assert accepted.returncode == 0, accepted.stderr
        # Two nodes can switch before the third is asked, which then has nothing left to accept.
        assert len({row["node"] for row in json.loads(accepted.stdout)["accepted"]}) >= 2
        await cluster.until_serving(seconds=SECONDS)
        assert await call(cluster, till.read) == 25

        (tmp_path / "fee.txt").write_text("9")
        await restart(cluster, signal.SIGTERM)  # a clean stop leaves nothing to replay
        assert await call(cluster, till.read) == 25


async def test_a_change_that_comes_with_a_new_class_is_noticed(tmp_path, till, monkeypatch):
    async with LocalCluster(tmp_path / "c", nodes=1, machine="changing_till:Till") as cluster:
        await cluster.until_serving(seconds=SECONDS)
        await call(cluster, till.sell, 10)
        (tmp_path / "changing_till.py").write_text(f"{SOURCE}\n# a comment\n")
        monkeypatch.setenv("TILL_RATE", "3")
        with pytest.raises(ClusterFailed, match=r"no node can run the code in force.*Till.sell.*TILL_RATE"):
            await restart(cluster)
        monkeypatch.setenv("TILL_RATE", "2")
        await restart(cluster)
        assert await call(cluster, till.read) == 21


async def test_a_salvage_in_other_surroundings_is_rejected(tmp_path, till, monkeypatch):
    async with LocalCluster(tmp_path / "c", nodes=1, machine="changing_till:Till") as cluster:
        await cluster.until_serving(seconds=SECONDS)
        await call(cluster, till.sell, 10)
        (node,) = cluster.members
        cluster.kill(node, signal.SIGKILL)  # so that the salvage has a command to replay
        await cluster.gone(node)

    async def salvage_at(rate, **options):
        monkeypatch.setenv("TILL_RATE", rate)
        disk, warnings = LocalDisk(source := tmp_path / "c" / "n1", read_only=True), []
        offline = await read_offline_node(disk)
        await disk.close()
        await salvage(
            source,
            offline,
            tmp_path / rate,
            machine=till,
            clock=SystemClock(),
            on_warning=warnings.append,
            **options,
        )
        return warnings

    assert await salvage_at("2") == []
    with pytest.raises(CannotSalvage, match=r"now writes another value.*--unchecked"):
        await salvage_at("3")
    assert not (tmp_path / "3").exists()
    [warning] = await salvage_at("3", checked=False)
    assert "(Till.sell) now writes another value" in warning


async def test_a_change_that_moves_keys_is_noticed(tmp_path, till, monkeypatch):
    async with LocalCluster(tmp_path / "c", nodes=1, machine="changing_till:Till") as cluster:
        await cluster.until_serving(seconds=SECONDS)
        added = await raftlog(
            cluster, "machine", "add", "changing_till:Notes", "--shards", "4", "--replicas", "1"
        )
        assert added.returncode == 0, added.stderr
        for key in "abcdef":
            await call(cluster, sys.modules["changing_till"].Notes.note, key)
        (tmp_path / "fee.txt").write_text("5")
        await restart(cluster)
        monkeypatch.setenv("TILL_RATE", "3")
        with pytest.raises(ClusterFailed, match=r"\(note\) now belongs to another shard.*TILL_RATE"):
            await restart(cluster)
