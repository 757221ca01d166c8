"""Disks that lose all unsynced data when their process is killed, like a machine without power."""

import asyncio
import sys
from pathlib import Path
from random import Random

import pytest

from raftlog.storage import LocalDisk, Wal, load_or_create
from raftlog.storage.directory.identity import load_identity
from tests.raftlog.storage.tracked_storage import G0, FixedClock, entries_in_term
from tests.support import ROOT
from tests.support.processes import run_program

SCRIPT = """
import asyncio, os, signal, sys
from pathlib import Path
from random import Random
from raftlog.storage import LocalDisk, Wal, load_or_create
from raftlog.testing.volatile_disk import UnsyncedDisk, VolatileDisk
from tests.raftlog.storage.tracked_storage import CLUSTER, G0, SEGMENT, FixedClock
from tests.raftlog.storage.tracked_storage import entries_in_term, entry, membership, write

kind, directory = {"volatile": VolatileDisk, "unsynced": UnsyncedDisk}[sys.argv[1]], Path(sys.argv[2])

async def main():
    disk = kind(directory)
    identity = await load_or_create(disk, FixedClock(Random(1)))
    groups = {G0: membership(1)}
    identity = await Wal.bootstrap(
        disk, identity=identity, cluster_id=CLUSTER, groups=groups, segment_size=SEGMENT
    )
    wal = await Wal.open(disk, identity=identity, segment_size=SEGMENT)
    for each in entries_in_term(1, 20, 1, size=400):
        await wal.append([write(each, term=1)])
    assert await wal.read(G0, 1, 20, max_bytes=1 << 20) == entries_in_term(1, 20, 1, size=400)
    await disk.write(f"{wal.end.segment:016d}.seg", wal.end.offset, [b"garbage that no sync covers"])
    await disk.allocate("unsynced", 512)
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


async def found_in(directory: Path) -> tuple[int, list[str]]:
    disk = LocalDisk(directory)
    names = await disk.names()
    identity = await load_or_create(disk, FixedClock(Random(1)))
    wal = await Wal.open(disk, identity=identity, segment_size=4096)
    last = wal.recovered(G0).last
    if last:
        assert await wal.read(G0, 1, last, max_bytes=1 << 20) == entries_in_term(1, last, 1, size=400)
    await wal.close()
    assert await load_identity(disk) == identity
    await disk.close()
    return last, names


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize("kind, last", [("volatile", 20), ("unsynced", 0)])
def test_a_killed_process_loses_only_unsynced_writes(kind: str, last: int, tmp_path: Path) -> None:
    ended = run_program([sys.executable, "-c", SCRIPT, kind, str(tmp_path)], cwd=ROOT)
    assert ended.returncode == -9, ended.stderr
    found, names = asyncio.run(found_in(tmp_path))
    assert found == last
    assert "unsynced" not in names
