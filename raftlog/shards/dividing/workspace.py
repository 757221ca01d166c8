"""`Workspace`: the disposable copies of a state that a split makes, which may be larger than memory."""

import shutil
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import TypeAlias

from xxhash import xxh3_64_intdigest

from raftlog.core.entry import CommandId
from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import StateView
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import Preparation, access_to
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.files.private_files import FOLDER_MODE

Pieces: TypeAlias = Collection[bytes | SharedFile]
"""A snapshot's stream. It has files only in a workspace with a preparation."""
_folder_numbers = count()


class Workspace:
    """Owns copies of a state and their snapshots until `close`. The methods block, and raise LocalFailure.

    One thread at a time may work here, and any thread may cancel or close the workspace.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        scratch: Path | None = None,
        skipped: Iterable[CommandId] = (),
        preparation: Preparation | None = None,
    ) -> None:
        """Keep all files in a new folder under `scratch`. With None, everything stays in memory.

        With a `preparation`, the copies and snapshots share the files of tables.
        """
        self.preparation = preparation
        self._make = make
        self._skipped = tuple(skipped)
        self._copies: list[Applier] = []
        self._numbers = count()
        self._failure = ""
        with _disk_failures():
            self.folder = None if scratch is None else _new_folder(scratch)
        if self.folder is not None:  # the task that should close the workspace may be cancelled
            weakref.finalize(self, _remove, self._copies, self.folder)

    def save(self, pieces: Iterable[bytes]) -> Collection[bytes]:
        """Keep a snapshot's stream, so that it can be read several times."""
        if self.folder is None:
            return list(pieces)
        return _StreamFile(self.folder / f"{next(self._numbers)}.snapshot", self._until_failure(pieces))

    def save_state(self, applier: Applier) -> Pieces:
        """Keep a snapshot of a copy."""
        return self.save_view(applier, applier.capture())

    def save_view(self, applier: Applier, view: StateView) -> Pieces:
        """Keep a snapshot of a captured state."""
        return (
            self.save(applier.write(view)) if self.preparation is None else list(applier.write_shared(view))
        )

    def restore(
        self,
        group: GroupId,
        pieces: Iterable[bytes | SharedFile],
        prepare: Callable[[StateMachine], None] = lambda machine: None,
    ) -> Applier:
        """Return a new copy with the state in a snapshot. `prepare` sees each new instance of the newest class."""
        make = self._make  # a copy that referred to its workspace would defeat the finalizer

        def make_prepared() -> StateMachine:
            prepare(machine := make())
            return machine

        copy = Applier(
            make_prepared, group=group, skipped=self._skipped, folder=self.folder, checks_code=False
        )
        self._copies.append(copy)
        copy.restore(self._until_failure(pieces))
        return copy

    def discard(self, item: Applier | Pieces) -> None:
        """Free a copy or a snapshot early."""
        if isinstance(item, _StreamFile):
            with _disk_failures():
                item.path.unlink()
        elif isinstance(item, Applier) and item in self._copies:
            self._failure = self._failure or _failure_of(item)
            self._copies.remove(item)
            _free(item)

    def check(self) -> None:
        """Raise LocalFailure if the file of any copy has failed, so that its results say nothing about the class."""
        self._failure = self._failure or max(map(_failure_of, self._copies), default="")
        if self._failure:
            raise LocalFailure(self._failure)

    def cancel(self) -> None:
        """Make the running work fail at its next piece of a snapshot. This does not block."""
        self._failure = self._failure or "the copies of the state are no longer needed"

    def close(self) -> None:
        """Free all copies, and remove all files. This raises nothing."""
        self.cancel()
        _remove(self._copies, self.folder)

    def _until_failure[Chunk](self, pieces: Iterable[Chunk]) -> Iterator[Chunk]:
        for piece in pieces:
            if self._failure:
                raise LocalFailure(self._failure)
            yield piece


class _StreamFile(Collection[bytes]):
    """Pieces in a file, which is open only during a read. Without checksums, damage could look like a bad class."""

    def __init__(self, path: Path, pieces: Iterable[bytes]) -> None:
        from raftlog.sql import fill_file

        self.path = path
        self._index: list[tuple[int, int]] = []
        with _disk_failures():
            fill_file(path, map(self._add_to_index, pieces))

    def __iter__(self) -> Iterator[bytes]:
        offset = 0
        for length, checksum in self._index:
            with _disk_failures(), self.path.open("rb") as file:
                file.seek(offset)
                piece = file.read(length)
            if xxh3_64_intdigest(piece) != checksum:
                raise LocalFailure("a scratch file with a copy of the state is damaged")
            offset += length
            yield piece

    def __len__(self) -> int:
        return len(self._index)

    def __contains__(self, piece: object) -> bool:
        return any(each == piece for each in self)

    def _add_to_index(self, piece: bytes) -> bytes:
        self._index.append((len(piece), xxh3_64_intdigest(piece)))
        return piece


def _new_folder(parent: Path) -> Path:
    """Create a folder whose name needs no entropy, which a simulation would reject."""
    while True:
        with suppress(FileExistsError):
            (folder := parent / f"split-{next(_folder_numbers)}").mkdir(mode=FOLDER_MODE)
            return folder


@contextmanager
def _disk_failures() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LocalFailure(
            f"a scratch file with a copy of the state failed: {error.strerror or error}"
        ) from error


def _failure_of(copy: Applier) -> str:
    return access_to(copy.machine).failure


def _remove(copies: list[Applier], folder: Path | None) -> None:
    with suppress(IndexError):
        while True:
            _free(copies.pop())
    if folder is not None:
        shutil.rmtree(folder, ignore_errors=True)


def _free(copy: Applier) -> None:
    # An applier has reference cycles, which a node's frozen heap never collects.
    used = copy.machine
    with suppress(LocalFailure, *USER_ERRORS):
        copy.reset()
    access_to(used).release()
    access_to(copy.machine).release()
