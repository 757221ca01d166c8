"""`QueryWatch`: stops a query whose caller has left, or whose temporary files grow too large.

One thread polls all running queries of the process. SQLite's progress handler cannot do this job: a thousand VM
steps can write a gigabyte, and a more frequent handler would make every query wait for the GIL.
"""

import os
import re
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftlog.machine.applying.faults import QueryCancelled
from raftlog.sql.errors import TooMuchTemporaryData
from raftlog.util.files.free_space import free_bytes

MAX_TEMPORARY_BYTES: Final = 4 << 30
"""The default of `SqlMachine.max_query_temp_bytes`."""
NO_SPACE_FOR_WRITE: Final = (
    "database or disk is full: the node's disk has too little space for this write; free some space, or write "
    "less at once"
)
_ADVICE = "use an index, or sort fewer rows and columns"
_NO_SPACE_FOR_QUERY = (
    f"stopped because the node's disk has too little space for the query's temporary files: {_ADVICE}"
)
_RESERVED_PART = 16
"""A query leaves one part in this many of the free space, so that commands can be applied until the next poll."""
_MAX_RESERVED_BYTES = 256 << 20
_SMALL_BYTES = 4 << 20
"""The size of temporary files that a query may have even on a nearly full disk."""
_POLL_SECONDS = 0.02
_IDLE_POLLS = 10
"""The number of polls without a query after which the thread ends."""
_PROCESS = Path("/proc/self")
_TEMPORARY_NAME = re.compile(r"etilqs_|#\d+ \(deleted\)")
"""Matches a temporary file of SQLite. Newer releases use `O_TMPFILE`, and Linux names such a file after its inode."""


class QueryWatch:
    """Watches one query or one statement of a dry run, which runs in the thread that creates the watch.

    Invariant: the connection is never interrupted after `end`, so a command cannot be affected.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        file: Path | None,
        max_bytes: Callable[[], int],
        is_wanted: Callable[[], bool] | None,
        *,
        is_write: bool = False,
    ) -> None:
        """`file` is the database, next to which SQLite creates the temporary files."""
        self._connection = connection
        self._file = file
        self._is_write = is_write
        self._max_bytes = max_bytes
        self._is_wanted = is_wanted
        self._thread = threading.current_thread()
        self._lock = threading.Lock()
        self._has_ended = False
        self._files: _TemporaryFiles | None = None
        self._is_cancelled = is_wanted is not None and not is_wanted()
        self._excess = ""

    def begin(self) -> None:
        _poller.add(self)

    def end(self) -> None:
        with self._lock:
            self._has_ended = True
        self._max_bytes = lambda: sys.maxsize  # a poll in progress must not keep the database alive
        _poller.remove(self)

    def error(self) -> BaseException | None:
        """Return the exception with which the query must stop, or None."""
        if self._is_cancelled:
            return QueryCancelled()
        return TooMuchTemporaryData(self._excess) if self._excess else None

    def on_disk_full(self) -> BaseException:
        """Stop the query, which has filled the disk between two polls, and return the exception to raise."""
        self._excess = NO_SPACE_FOR_WRITE if self._is_write else _NO_SPACE_FOR_QUERY
        return TooMuchTemporaryData(self._excess)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Protect internal writes in the block from an interrupt, which would roll back the open transaction."""
        with self._lock:
            if error := self.error():
                raise error
            yield

    def poll(self) -> None:
        """Interrupt a query that must stop, on every poll, because SQLite ignores an interrupt between statements."""
        if self._is_wanted is not None and not self._is_wanted():
            self._is_cancelled = True
        elif self._file is not None and not self._excess:
            with suppress(OSError):  # the folder is gone, or the process has no file descriptor to spare
                self._files = self._files or _TemporaryFiles(self._file.parent, self._thread.native_id)
                if excess := self._files.why_too_large(self._max_bytes(), is_write=self._is_write):
                    self._excess = excess
        if self._is_cancelled or self._excess:
            with self._lock, suppress(sqlite3.ProgrammingError):  # the connection is closed
                if not self._has_ended:
                    self._connection.interrupt()


class _TemporaryFiles:
    """Estimates the size of one query's temporary files, which SQLite does not report.

    The size is at most what the query's thread has written, and at most the size of all temporary files of the
    process. The first bound alone is too high, because a temporary index rewrites its pages many times. Without
    Linux's `/proc`, the estimate is the disk space that has disappeared during the query.
    """

    def __init__(self, folder: Path, thread: int | None) -> None:
        self._folder = folder
        self._counters = _PROCESS / f"task/{thread}/io"
        self._free_at_start = free_bytes(folder)
        self._written_at_start = self._written_bytes()
        self._rewritten = 0
        """The written bytes that are known to take no space."""

    def why_too_large(self, max_bytes: int, *, is_write: bool) -> str:
        """Return the error message for a query that must stop, or ""."""
        free = free_bytes(self._folder)
        reserved = min(self._free_at_start // _RESERVED_PART, _MAX_RESERVED_BYTES)
        is_disk_low = free < max(reserved, _SMALL_BYTES)
        if is_write and is_disk_low and self._free_at_start - free > _SMALL_BYTES:  # the WAL counts too
            return NO_SPACE_FOR_WRITE
        limit = min(max_bytes, _SMALL_BYTES) if is_disk_low else max_bytes
        if self._written_at_start is None or (written := self._written_bytes()) is None:
            size = self._free_at_start - free
        elif (size := written - self._written_at_start - self._rewritten) > limit:
            # Listing the open files is slow on a node with many connections, so it is the last resort.
            rewritten = max(size - _temporary_bytes_of_process(), 0)
            self._rewritten += rewritten
            size -= rewritten
        if size <= limit:
            return ""
        if is_disk_low:
            return _NO_SPACE_FOR_QUERY
        return (
            f"stopped after {max_bytes:,} bytes of temporary files: {_ADVICE}; to raise the limit, set "
            "max_query_temp_bytes in your class"
        )

    def _written_bytes(self) -> int | None:
        try:
            fields = self._counters.read_bytes().split()
            return int(fields[fields.index(b"wchar:") + 1])
        except OSError, ValueError:
            return None


def _temporary_bytes_of_process() -> int:
    """Return the total size of SQLite's temporary files, which are open but already unlinked."""
    size = 0
    for descriptor in (_PROCESS / "fd").iterdir():
        with suppress(OSError):  # closed in the meantime
            if _TEMPORARY_NAME.match(descriptor.readlink().name):
                size += descriptor.stat().st_size
    return size


class _Poller:
    """The thread that polls the watches. It exists only while the process runs queries."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._watches = set[QueryWatch]()
        self._is_running = False
        self._idle_polls = 0

    def add(self, watch: QueryWatch) -> None:
        with self._lock:
            self._watches.add(watch)
            self._idle_polls = 0
            if not self._is_running:
                with suppress(RuntimeError):  # no thread is available: the next query tries again
                    threading.Thread(target=self._run, name="raftlog-query-watch", daemon=True).start()
                    self._is_running = True

    def remove(self, watch: QueryWatch) -> None:
        with self._lock:
            self._watches.discard(watch)

    def _run(self) -> None:
        timer = threading.Event()
        try:
            while self._poll():
                timer.wait(_POLL_SECONDS)
        except BaseException:
            self._is_running = False
            raise

    def _poll(self) -> bool:
        """Poll all watches, and return whether the thread is still needed."""
        with self._lock:
            watches = list(self._watches)
            self._idle_polls += not watches
            if self._idle_polls > _IDLE_POLLS:
                self._is_running = False
                return False
        for watch in watches:
            watch.poll()
        return True


_poller = _Poller()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_poller.reset)
