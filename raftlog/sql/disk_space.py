"""`DiskSpace`: decides whether the changes of a dry run would fit on this node's disk.

A commit writes each changed page to the WAL, and a checkpoint then extends the database file. SQLite does not report
how many changed pages are still in its cache. So a dry run on a nearly full disk gets a small cache, and really writes
its pages to the WAL. No command may depend on anything in this module, because disks differ between nodes.

A write that fits may still leave no space for a snapshot or a deletion. So the file must also stay within the limit
that `raftlog.server.monitoring.disk_watch` computes. The file never shrinks, but writes may always reuse its free
pages.
"""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.optional.leader_view import LeaderView
from raftlog.machine.optional.protocols import DiskUsage
from raftlog.sql.command_limits import CACHE_BYTES, MAX_GROWTH
from raftlog.sql.connection import RuledConnection
from raftlog.sql.errors import TooMuchTemporaryData
from raftlog.sql.query_watch import NO_SPACE_FOR_WRITE
from raftlog.util.files.free_space import free_bytes
from raftlog.util.units import format_size

_NEARLY_FULL_BYTES = 4 * CACHE_BYTES
_SMALL_CACHE_BYTES = 1 << 20
_USUAL_WAL_BYTES = 5 << 20
"""A little more than the size at which SQLite checkpoints the WAL and reuses it."""
_COPIES = 4
"""The file, a snapshot, and either the next snapshot or the WAL and the statement journal of a deletion."""
_OVERWRITE_SHARE = 16
"""Writes that leave no more pages in use may exceed the limit by one part in this many."""
_RESERVATION_SECONDS = 5.0
"""How long space stays reserved for a command that was tried, and may never be applied."""


class DiskSpace:
    """Measures the dry runs of one connection against the free disk space."""

    def __init__(self, connection: RuledConnection) -> None:
        self._connection: Final = connection
        self.view = LeaderView()
        self._counted_bytes = self._reusable_bytes = self._used_at_start = 0
        self._is_scarce = False
        self._cache_bytes = CACHE_BYTES
        self._bytes_at_start: int | None = None
        """The size of the database before the dry run; None if the dry run began with plenty of space."""
        self._reservations: dict[int, tuple[float, int]] = {}
        """The expiry time and the growth of each tried command that is not applied yet, by the command's hash."""

    @property
    def is_scarce(self) -> bool:
        """Whether one command within the ordinary limits could fill the disk or exceed its limit. Thread-safe."""
        if self._connection.file is None:
            return False
        # A changed page is also in the statement journal, and a new page also in the WAL.
        size = self._file_bytes() + self._file_bytes("-wal")
        needed = 2 * (size + min(self._connection.max_growth, MAX_GROWTH))
        self._is_scarce = self.view.size_limit() > 0 or self._free_bytes() < needed
        return self._is_scarce

    def usage(self) -> DiskUsage | None:
        """Return the size of the database, or None if it has no file. Thread-safe."""
        if self._connection.file is None:
            return None
        size = max(self._file_bytes(), self._counted_bytes)
        file_bytes = self._file_bytes() + self._file_bytes("-wal")
        return DiskUsage(size, size - self._reusable_bytes, file_bytes, _COPIES)

    def count_free_pages(self) -> None:
        """Measure the database for `usage`, whose thread cannot use the connection."""
        self._counted_bytes = self._database_bytes()
        self._reusable_bytes = self._database_bytes("freelist_count")

    def begin_dry_run(self) -> None:
        """Prepare to measure a dry run. No transaction may be open."""
        if self.is_scarce:
            self._truncate_wal()
            self._bytes_at_start, self._used_at_start = self._database_bytes(), self._used_bytes()
            if self._free_bytes() < _NEARLY_FULL_BYTES:
                self._cache_bytes = _SMALL_CACHE_BYTES
                self._connection.execute_own(self._cache_pragma(_SMALL_CACHE_BYTES))

    def require_space(self, command: bytes | None = None) -> None:
        """Check that the open dry run could be committed, and reserve the space until `command` is applied.

        Raises:
            TooMuchTemporaryData: the disk has too little space.
        """
        if self._bytes_at_start is None and not self.is_scarce:
            return
        now, size, key = time.monotonic(), self._database_bytes(), hash(command)
        self._reservations = {
            other: held for other, held in self._reservations.items() if other != key and held[0] > now
        }
        reserved = sum(amount for _, amount in self._reservations.values())
        growth = size - (self._bytes_at_start or self._file_bytes())
        if growth > 0 and (limit := self.view.size_limit()) and self._exceeds(limit, size + reserved):
            raise TooMuchTemporaryData(
                f"database or disk is full: the disks have space for a database of {format_size(limit)} with its "
                "snapshots and log; delete rows, or enlarge the disks"
            )
        if (
            self._free_bytes()
            < min(size, self._cache_bytes) + max(size - self._file_bytes(), 0) + 2 * reserved
        ):
            raise TooMuchTemporaryData(NO_SPACE_FOR_WRITE)
        if command is not None and growth > 0:
            self._reservations[key] = now + _RESERVATION_SECONDS, growth

    def _exceeds(self, limit: int, size: int) -> bool:
        """Return whether the file is too large. An overwrite may allocate its pages before it frees the old pages."""
        is_overwrite = self._used_bytes() <= self._used_at_start
        return size > limit + (limit // _OVERWRITE_SHARE if is_overwrite else 0)

    def release(self, command: bytes) -> None:
        """End the reservation of a command that is being applied."""
        if self._reservations:
            self._reservations.pop(hash(command), None)

    def after_commit(self) -> None:
        """On scarce disks, free the WAL of a large deletion now, because the next snapshot needs its space."""
        if self.view.size_limit() and self._connection.file is not None:
            self._truncate_wal()

    def end_dry_run(self) -> None:
        """Restore the cache, and free the space that a rolled-back dry run has used."""
        if self._cache_bytes != CACHE_BYTES:
            self._connection.execute_own(self._cache_pragma(CACHE_BYTES))
            self._cache_bytes = CACHE_BYTES
        if self._bytes_at_start is not None or self._is_scarce:
            self._bytes_at_start = None
            self._truncate_wal()

    def _truncate_wal(self) -> None:
        """Shrink a large WAL, which keeps its size after a rollback, unless a reader still needs it."""
        if self._file_bytes("-wal") <= min(_USUAL_WAL_BYTES, self._free_bytes() // 4):
            return
        connection = self._connection
        (timeout,) = connection.execute_own(connection.uncached("pragma busy_timeout")).fetchone()
        try:
            connection.execute_own(connection.uncached("pragma busy_timeout = 0")).fetchall()
            with suppress(LocalFailure):  # the checkpoint needs space too
                connection.execute_own("pragma main.wal_checkpoint(truncate)").fetchall()
        finally:
            connection.execute_own(connection.uncached(f"pragma busy_timeout = {timeout}")).fetchall()

    def _cache_pragma(self, size: int) -> str:
        return self._connection.uncached(f"pragma cache_size = -{size >> 10}")

    def _database_bytes(self, pages: str = "page_count") -> int:
        execute = self._connection.execute_own
        return int(execute(f"pragma {pages}").fetchone()[0] * execute("pragma page_size").fetchone()[0])

    def _used_bytes(self) -> int:
        return self._database_bytes() - self._database_bytes("freelist_count")

    def _file_bytes(self, suffix: str = "") -> int:
        try:
            return os.stat(f"{self._connection.file}{suffix}").st_size
        except OSError:
            return 0

    def _free_bytes(self) -> int:
        try:
            return free_bytes(Path(str(self._connection.file)))
        except OSError:  # the state has been replaced
            return sys.maxsize
