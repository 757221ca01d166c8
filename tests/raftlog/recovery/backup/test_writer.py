"""A power failure while a backup is written leaves the old file or the complete new one."""

import os
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftlog.recovery.backup import writer
from raftlog.recovery.backup.writer import CannotWrite
from raftlog.testing.disk_contents import (
    Allocated,
    DiskContents,
    DiskEvent,
    NameRemoved,
    NamesSynced,
    Renamed,
    Synced,
    Wrote,
)
from raftlog.util.failpoints import Action, Failpoints
from tests.raftlog.recovery.backup.samples import write

ROOM = 16 << 10
"""Bytes that every file has on the platter, whose files do not grow; what nobody wrote is zeros."""


class Watched:
    """The operating system as `raftlog.recovery.backup.writer` sees it; notes what it does."""

    def __init__(self, *, syncs: bool = True) -> None:
        self.events: list[DiskEvent] = []
        self._syncs = syncs
        self._files: dict[int, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def open(self, path: Path, flags: int, mode: int = 0o777) -> int:
        if not path.exists():
            self.events.append(Allocated(path.name, ROOM))
        descriptor = os.open(path, flags, mode)
        self._files[descriptor] = path.name
        return descriptor

    def write(self, descriptor: int, content: memoryview) -> int:
        at = os.lseek(descriptor, 0, os.SEEK_CUR)
        written = os.write(descriptor, content[:700])
        self.events.append(Wrote(self._files[descriptor], at, bytes(content[:written])))
        return written

    def sync_file(self, descriptor: int) -> None:
        if self._syncs:
            self.events.append(Synced(self._files[descriptor]))

    def sync_directory(self, directory: Path) -> None:
        self.events.append(NamesSynced())

    def replace(self, old: Path, new: Path) -> None:
        os.replace(old, new)
        self.events.append(Renamed(old.name, new.name))

    def unlink(self, path: Path) -> None:
        os.unlink(path)
        self.events.append(NameRemoved(path.name))


def states(
    directory: Path, monkeypatch: pytest.MonkeyPatch, before: dict[str, bytes], *, syncs: bool = True
) -> Iterator[tuple[bool, dict[str, bytes]]]:
    """The files that a power failure may leave after each step of writing `b`, and whether `b` was reported as done."""
    watched = Watched(syncs=syncs)
    with monkeypatch.context() as patch:
        patch.setattr(writer, "os", watched)
        patch.setattr(writer, "sync_file", watched.sync_file)
        patch.setattr(writer, "sync_directory", watched.sync_directory)
        write(directory / "b", replace=True)
    platter, random = (
        DiskContents({name: content.ljust(ROOM, b"\0") for name, content in before.items()}),
        Random(1),
    )
    for step, event in enumerate(watched.events, start=1):
        platter.perform(event)
        for state in platter.crash_states(random, max_states=40):
            yield step == len(watched.events), state.contents()


@pytest.mark.parametrize("old", [None, b"last week's"])
def test_a_power_failure_leaves_the_old_file_or_the_new_one(
    old: bytes | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = {} if old is None else {"b": old}
    for name, content in before.items():
        (tmp_path / name).write_bytes(content)
    found = list(states(tmp_path, monkeypatch, before))
    new = (tmp_path / "b").read_bytes().ljust(ROOM, b"\0")
    was = None if old is None else old.ljust(ROOM, b"\0")
    for done, files in found:
        assert files.get("b") in ((new,) if done else (was, new))
    assert len(found) > 100
    assert {files.get("b") for done, files in found} == {was, new}


def test_a_file_created_during_the_backup_is_not_replaced(tmp_path: Path) -> None:
    def come(name: str, action: Action | None) -> None:
        if name == "backup.before_sync":
            (tmp_path / "b").write_bytes(b"somebody else's")

    with pytest.raises(CannotWrite, match="b exists: give another name"):
        write(tmp_path / "b", failpoints=Failpoints(on_hit=come))
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"b": b"somebody else's"}


def test_without_its_sync_the_new_file_may_be_torn(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same on a system that does not sync files: were all well, the test above would prove nothing."""
    found = [files["b"] for _, files in states(tmp_path, monkeypatch, {}, syncs=False) if "b" in files]
    new = (tmp_path / "b").read_bytes().ljust(ROOM, b"\0")
    assert {content == new for content in found} == {True, False}
