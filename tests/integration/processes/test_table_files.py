"""On a real disk, the state and all snapshots have the same file, so that damage hits them together."""

import asyncio
import importlib
import signal
import sys

import pytest

from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.snapshots import take_snapshot

pytestmark = [pytest.mark.real, pytest.mark.slow]

SOURCE = """
from raftlog import Machine, Table, command, query


class Notes(Machine):
    notes: Table[int, str]

    @command
    def edit(self, first: int, count: int) -> int:
        self.notes.update({id: f"{id:1000}" for id in range(first, first + count)})
        return self.total()

    @query
    def total(self) -> int:
        return sum(map(int, self.notes.values()))
"""
SECONDS = 120


async def test_a_single_node_survives_a_damaged_file_while_it_runs_and_while_it_is_down(
    tmp_path, monkeypatch
):
    (tmp_path / "linked_notes.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, "linked_notes", raising=False)
    notes, folder = importlib.import_module("linked_notes").Notes, tmp_path / "c" / "n1"

    def damage():
        path = max(folder.glob("*.shared"), key=lambda path: (path.stat().st_nlink, path.stat().st_size))
        with path.open("r+b") as file:
            file.write(bytes(100_000))
        return path

    flags = ["--keep-entries", "1"]
    async with (
        LocalCluster(tmp_path / "c", nodes=1, machine="linked_notes:Notes", flags=flags) as cluster,
        Operator() as operator,
    ):
        await cluster.until_serving(seconds=SECONDS)
        async with Client(cluster.addresses, deadline=SECONDS) as client:
            for first, count in ((0, 2000), (2000, 1), (2001, 1)):
                await client.call(notes.edit, first, count)
                await take_snapshot(operator, cluster.addresses[0], 0, stall_timeout=SECONDS)
            assert damage().stat().st_nlink == 2
            assert await client.call(notes.edit, 2002, 1) == sum(range(2003))
            cluster.kill(0, signal.SIGKILL)
            await cluster.gone(0)
            await asyncio.to_thread(damage)
            await cluster.restart(0)
            assert await client.call(notes.total) == sum(range(2003))
