"""The space in a node's scratch folder: files that wait in memory for it, and a reserve for snapshots.

A file for which the disk has no space *overflows*: it stays in memory until `store_overflow` finds space. So a full
disk does not cost the node its state, and a replay does not depend on finding the very space that the first run had.
Any thread may call these functions.

Only a snapshot frees the files that earlier snapshots link, so applying waits for that snapshot, and the reserve lets
it be written.
"""

import os
import weakref
from contextlib import suppress
from hashlib import shake_128
from pathlib import Path
from typing import Final, Protocol

from raftlog.util.files import free_space
from raftlog.util.files.fsync import sync_contents

MAX_OVERFLOW_BYTES = 128 << 20
"""The max bytes that overflow from one folder. Beyond that, a full disk is a failure."""
MIN_RESERVE_BYTES = 1 << 20
MAX_RESERVE_BYTES: Final = 32 << 20
"""The range of the reserve, which is about as large as the tables. Smaller tables have none."""
_RESERVE: Final = "reserve"
_PIECE_BYTES: Final = 1 << 20


class OverflowFile(Protocol):
    """A file whose content is in memory."""

    size: int

    def store(self) -> None:
        """Write the content if the disk has space by now, and then call `end_overflow`."""


_overflow: weakref.WeakKeyDictionary[OverflowFile, Path] = weakref.WeakKeyDictionary()
"""The folder for which each file waits. All tables of a node share one folder, and so the limit."""


def begin_overflow(file: OverflowFile, folder: Path) -> None:
    _overflow[file] = folder


def end_overflow(file: OverflowFile) -> None:
    del _overflow[file]


def overflow_bytes(folder: Path | None) -> int:
    """Return the size of the files that wait in memory for space in a folder."""
    return sum(file.size for file in _overflow_of(folder))


def may_overflow(folder: Path | None, size: int) -> bool:
    """Return whether so many more bytes may wait in memory."""
    return overflow_bytes(folder) + size <= MAX_OVERFLOW_BYTES


def store_overflow(folder: Path | None) -> None:
    """Write those of a folder's waiting files that fit by now."""
    for file in _overflow_of(folder):
        file.store()


def _overflow_of(folder: Path | None) -> list[OverflowFile]:
    files = (reference() for reference in _overflow.keyrefs())  # a copy, so other threads may add files
    return [file for file in files if file is not None and _overflow.get(file) == folder is not None]


def hold_reserve(folder: Path, size: int) -> None:
    """Set `size` bytes aside, as far as they fit. Even a snapshot that frees space needs some space first."""
    piece = shake_128().digest(_PIECE_BYTES)  # zeros would take no space if the file system compresses
    with suppress(OSError), (folder / _RESERVE).open("ab", buffering=0) as file:
        while os.fstat(file.fileno()).st_size < size:
            file.write(piece)
            sync_contents(file.fileno())  # in small steps, which do not delay the log


def release_reserve(folder: Path, needed: int) -> None:
    """Give up the reserve, unless there is space for `needed` bytes and for the overflow."""
    with suppress(OSError):
        if free_space.free_bytes(folder) < needed + overflow_bytes(folder) + _PIECE_BYTES:
            (folder / _RESERVE).unlink()
