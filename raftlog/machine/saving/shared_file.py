"""`SharedFile`: an immutable part of a state, which successive snapshots share instead of copying it."""

import hashlib
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_PIECE = 1 << 20


class SharedFile:
    """Immutable content that is part of a snapshot: a file, or bytes if the state machine runs in memory.

    A state machine yields shared files among the chunks of its state. The node hard-links each file into its data
    directory, keeps it while any snapshot needs it, and hands it back on a restore. So no process may ever modify
    the file. A good size is 8 MiB, because a file is held in memory while it is sent.

    Snapshots identify a file by its SHA-256. Users control the content, so the hash must resist collisions.
    """

    __slots__ = ("_checksum", "_length", "_owner", "_source")

    def __init__(
        self, source: Path | bytes, length: int, checksum: bytes | None = None, *, owner: object = None
    ) -> None:
        """Wrap a file or bytes. Omit `checksum` for a new file to have it computed on first use.

        `owner` is an object that deletes the file when it is garbage collected. This instance keeps the owner alive.
        """
        self._source = source
        self._length = length
        self._checksum = checksum
        self._owner = owner

    def __len__(self) -> int:
        return self._length

    @property
    def path(self) -> Path | None:
        """The file's path; None if the content is in memory."""
        return self._source if isinstance(self._source, Path) else None

    @property
    def checksum(self) -> bytes:
        """The SHA-256 of the content. The first access may read the whole file, so avoid it on an event loop.

        Raises:
            OSError: the file cannot be read.
        """
        if self._checksum is None:
            digest = hashlib.sha256()
            for piece in self.pieces():
                digest.update(piece)
            self._checksum = digest.digest()
        return self._checksum

    def pieces(self) -> Iterator[bytes]:
        """Yield the content in chunks of up to 1 MiB. Raises OSError if the file cannot be read."""
        if isinstance(self._source, bytes):
            for at in range(0, self._length, _PIECE):
                yield self._source[at : at + _PIECE]
            return
        with self._source.open("rb", buffering=0) as file:
            while piece := file.read(_PIECE):
                yield piece

    def place(self, path: Path) -> None:
        """Make the content available at `path`, which must not exist: as a hard link if possible, else as a copy.

        Raises:
            OSError: the content cannot be linked or copied. No file is left at `path`.
        """
        if isinstance(self._source, Path):
            try:
                os.link(self._source, path)
                return
            except FileNotFoundError, FileExistsError:
                raise
            except OSError:  # a different file system, no support for hard links, or too many links
                pass
        try:
            with path.open("xb") as copy:
                copy.writelines(self.pieces())
        except OSError:
            with suppress(OSError):
                path.unlink()
            raise
