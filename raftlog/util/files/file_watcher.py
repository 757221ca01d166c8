"""Detects changed files by polling, such as a node's access list and TLS certificates, or a developer's modules."""

import os
from collections.abc import Sequence
from pathlib import Path

FileState = tuple[int, int, int]
"""The inode, the modification time in nanoseconds, and the size."""


class WatchedFiles:
    """A set of files to poll for changes, including replaced files and retargeted symbolic links."""

    def __init__(self, paths: Sequence[Path]) -> None:
        self._paths = tuple(paths)
        self._states = self._read_states()

    def have_changed(self) -> bool:
        """Return whether any file's inode, modification time or size has changed since the last call."""
        previous, self._states = self._states, self._read_states()
        return previous != self._states

    def _read_states(self) -> tuple[FileState | None, ...]:
        return tuple(file_state(path) for path in self._paths)


def file_state(path: os.PathLike[str]) -> FileState | None:
    """Return the state of a file or of a link's target, or None if the file cannot be found."""
    try:
        stat = os.stat(path)
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size
