"""A file system that reports no size is not full."""

import sys
from types import SimpleNamespace

import pytest

from raftlog.server.ports import DiskSpace, Space
from raftlog.util.files.free_space import free_bytes


@pytest.mark.real
@pytest.mark.parametrize("total, expected, space", [(0, sys.maxsize, None), (4096, 0, Space(4096, 0))])
async def test_only_a_file_system_with_a_size_can_be_full(tmp_path, monkeypatch, total, expected, space):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=total, free=0))
    assert free_bytes(tmp_path) == expected
    assert await DiskSpace(tmp_path)._measure_again() == space
