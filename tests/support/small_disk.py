"""A disk of limited size under the files of tables, without a mount."""

import errno
from pathlib import Path

import pytest

from raftlog.machine.atomic.records import record_file
from raftlog.util.files import free_space


class SmallDisk:
    """Lets the files below a folder use `capacity` bytes. A write beyond that is cut short, as on a real disk."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.capacity = 1 << 40
        monkeypatch.setattr(free_space, "free_bytes", lambda folder: self.free)
        monkeypatch.setattr(record_file, "open", lambda path, mode: _File(self, path), raising=False)

    @property
    def used(self) -> int:
        """The bytes of all files. Hard links count once."""
        files = (path.stat() for path in self.folder.rglob("*") if path.is_file())
        return sum({file.st_ino: file.st_size for file in files}.values())

    @property
    def free(self) -> int:
        return max(0, self.capacity - self.used)


class _File:
    def __init__(self, disk: SmallDisk, path: str) -> None:
        self._disk = disk
        self._file = Path(path).open("r+b")  # noqa: SIM115 - `__exit__` closes it
        self.seek = self._file.seek

    def __enter__(self) -> "_File":
        return self

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def write(self, data: bytes) -> None:
        if self._file.write(data[: self._disk.free]) < len(data):
            raise OSError(errno.ENOSPC, "No space left on device")
