"""A running node needs no new thread, and reports a lack of threads or files as such, not as a defect."""

import asyncio
import threading
from pathlib import Path

import pytest

from raftlog.node.background.fork import ProcessForker
from raftlog.node.background.offload import ThreadOffload
from raftlog.node.replay import ReplaySnapshotBuilder
from raftlog.server.ports import DiskSpace
from raftlog.storage import LocalDisk
from raftlog.util.process.resource_errors import describe_shortage


def test_a_running_node_needs_no_new_thread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started = threading.Thread.start
    tries = []

    def refuse(thread: threading.Thread) -> None:
        tries.append(thread.name)
        if len(tries) > 1 and thread.name.startswith("disk-"):
            monkeypatch.setattr(threading.Thread, "start", started)  # a thread has ended elsewhere
        raise RuntimeError("can't start new thread")

    async def scenario() -> None:
        offload, copies, snapshot_builder = (
            ThreadOffload(),
            ProcessForker(),
            ReplaySnapshotBuilder(tmp_path, entropy=lambda: 1),
        )
        disk, space = LocalDisk(tmp_path / "data"), DiskSpace(tmp_path)
        monkeypatch.setattr(threading.Thread, "start", refuse)
        assert await offload.run(lambda: 5) == 5
        assert await copies.begin(lambda: b"state") == b"state"
        assert space.recent() is await space.measure() is None
        assert await disk.names() == [], "it waits for a thread"
        for each in (offload, copies, snapshot_builder):
            each.close()
        await disk.close()

    asyncio.run(scenario())
    assert tries


def test_only_missing_threads_and_files_are_a_shortage() -> None:
    assert "threads" in str(describe_shortage(RuntimeError("can't start new thread")))
    assert "files" in str(describe_shortage(OSError(24, "Too many open files")))
    for error in (RuntimeError("deque mutated"), OSError(5, "I/O error"), MemoryError(), KeyError()):
        assert describe_shortage(error) is None
