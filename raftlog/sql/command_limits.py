"""`CommandLimits`: how many steps a command may run, and by how many bytes a command may grow the database.

All replicas have the same pages, so SQLite's `max_page_count` stops a statement at the same row on every node.
"""

import sys
from pathlib import Path
from typing import Final

from raftlog.util.files.free_space import free_bytes

MAX_GROWTH: Final = 1 << 30
"""The default of `SqlMachine.max_growth`."""
MIGRATION_STEP_FACTOR: Final = 50
MAX_FACTOR: Final = 1000
"""The largest factor by which a client can raise the limits."""
CACHE_BYTES: Final = 64 << 20
"""The size of SQLite's page cache, and so the max of changes that have not reached the WAL."""
UNLIMITED_PAGES: Final = (1 << 30) - 1
"""SQLite's default `max_page_count`."""
_SHARED_PART = 16
"""Commands that share an SQLite transaction may together use one part in this many of the growth limit."""


class CommandLimits:
    """The limits of the running command or dry run.

    A command counts as a *migration* once it changes the schema or turns foreign keys off. A migration may run
    `MIGRATION_STEP_FACTOR` times as many steps, and may also copy all existing data twice.
    """

    def __init__(self, max_growth: int = sys.maxsize, pages: int = 0, page_bytes: int = 1) -> None:
        """Start the limits for a database that has `pages` pages now."""
        self._max_growth = max_growth
        self._start_pages = pages
        self._page_bytes = page_bytes
        self.factor = 1
        self.is_migration = False
        self.max_shared_pages = pages + max_growth // page_bytes // _SHARED_PART
        """The page count beyond which a command restarts in its own transaction, where its growth is known exactly."""

    @property
    def step_factor(self) -> int:
        """The number by which the state machine's `max_steps` is multiplied."""
        return self.factor * (MIGRATION_STEP_FACTOR if self.is_migration else 1)

    @property
    def max_bytes(self) -> int:
        """The max growth of the database."""
        copies = 2 * self._start_pages * self._page_bytes if self.is_migration else 0
        return self.factor * self._max_growth + copies

    @property
    def max_pages(self) -> int:
        """The value for `pragma max_page_count`."""
        return min(self._start_pages + self.max_bytes // self._page_bytes, UNLIMITED_PAGES)

    def explain_full(self, file: Path | None) -> bool:
        """Return whether this limit, and not a full disk, has caused SQLITE_FULL. SQLite reports both alike.

        A command at the limit has written nearly all its pages to the WAL, which keeps its size after the rollback.
        A WAL that ran out of space therefore leaves the disk full.
        """
        if self.max_pages == UNLIMITED_PAGES:
            return False
        if file is None:
            return True
        try:
            written, free = Path(f"{file}-wal").stat().st_size, free_bytes(file)
        except OSError:
            return False
        return (
            free >= CACHE_BYTES and written + CACHE_BYTES >= self.max_bytes - self._max_growth // _SHARED_PART
        )
