"""The `Journal` port, a few numbered files that only grow, and `LocalJournal`, which implements it in a folder.

The result log (`raftlog.storage.result_log`) must write before every response, and cannot afford the thread switch
of a `Disk` call.
"""

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from raftlog.storage.disk import DiskError
from raftlog.util.files.fsync import sync_contents, sync_path
from raftlog.util.files.private_files import FILE_MODE, FOLDER_MODE
from raftlog.util.files.stray_files import list_folder


class Journal(Protocol):
    """Numbered, append-only files. Each method raises DiskError if the device fails or is full.

    Appended bytes survive the end of the process at once. A power failure may truncate or garble the bytes that no
    `sync` has covered.
    """

    async def numbers(self) -> list[int]:
        """Return the numbers of all files, sorted."""
        ...

    async def read(self, number: int) -> bytes:
        """Return the content of a file."""
        ...

    def append(self, number: int, content: bytes) -> None:
        """Append to a file in the page cache, creating the file if necessary. An error may leave a part written."""
        ...

    async def sync(self) -> None:
        """Make all earlier appends durable."""
        ...

    async def remove(self, number: int) -> None:
        """Remove a file that is no longer appended to. A power failure may bring the file back."""
        ...


class LocalJournal:
    """A `Journal` in a folder, which the first append creates."""

    def __init__(self, folder: Path, run: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
        """`run` executes a blocking call on a worker thread, after the calls that were submitted earlier."""
        self._folder = folder
        self._run = run
        self._number = self._descriptor = -1
        self._finished: list[int] = []
        """The descriptors of earlier files, which the next sync closes."""
        self._has_new_name = False

    async def numbers(self) -> list[int]:
        def is_ours(path: Path) -> bool:
            return path.name.isdecimal() and path == self._path(int(path.name)) and path.is_file()

        paths = await self._call(lambda: list(filter(is_ours, list_folder(self._folder))))
        return sorted(int(path.name) for path in paths)

    async def read(self, number: int) -> bytes:
        content: bytes = await self._call(self._path(number).read_bytes)
        return content

    def append(self, number: int, content: bytes) -> None:
        try:
            if number != self._number:
                self._open(number)
            written = os.write(self._descriptor, content)
        except OSError as error:
            raise self._error(error) from error
        if written < len(content):
            raise DiskError(f"{self._folder.name}: No space left on device")

    async def sync(self) -> None:
        finished, self._finished = self._finished, []
        current, has_new_name, self._has_new_name = self._descriptor, self._has_new_name, False

        def sync() -> None:
            try:
                for descriptor in (*finished, current):
                    sync_contents(descriptor)
            finally:
                for descriptor in finished:
                    os.close(descriptor)
            for folder in (self._folder, self._folder.parent) if has_new_name else ():
                sync_path(folder)

        if current >= 0:
            await self._call(sync)

    async def remove(self, number: int) -> None:
        await self._call(lambda: self._path(number).unlink(missing_ok=True))

    def close(self) -> None:
        """Close the files, once no call is running."""
        for descriptor in (*self._finished, self._descriptor):
            if descriptor >= 0:
                with suppress(OSError):
                    os.close(descriptor)
        self._finished, self._number, self._descriptor = [], -1, -1

    def _open(self, number: int) -> None:
        self._folder.mkdir(FOLDER_MODE, exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        descriptor = os.open(self._path(number), flags, FILE_MODE)
        if self._descriptor >= 0:
            self._finished.append(self._descriptor)
        self._number, self._descriptor, self._has_new_name = number, descriptor, True

    def _path(self, number: int) -> Path:
        return self._folder / f"{number:08}"

    async def _call(self, call: Callable[[], Any]) -> Any:
        try:
            return await self._run(call)
        except OSError as error:
            raise self._error(error) from error

    def _error(self, error: OSError) -> DiskError:
        return DiskError(f"{self._folder.name}: {error.strerror or error}")
