"""`DeferredKeyProbe`: finds out, without committing, whether a transaction has broken a deferred foreign key."""

import sqlite3
from collections import deque
from collections.abc import Callable
from typing import Final

PROBE: Final = "raftlog_key_probe"
"""The name of the probe's temporary table, and of its SQL function."""

Run = Callable[[str], sqlite3.Cursor]


class DeferredKeyProbe:
    """Observes SQLite's counter of deferred violations, which Python's `sqlite3` does not expose.

    When a parent row is inserted, SQLite searches for child rows only while that counter is not zero. The probe's
    table has one child row whose key is computed by a function, so the function's calls reveal the search.
    `pragma foreign_key_check` would read whole tables instead.

    The result only decides whether the next writer waits for a commit. The commit itself is checked by SQLite.
    """

    def __init__(self) -> None:
        self._is_installed = False
        self._computed_rows = deque[int](maxlen=8)

    def set_installed(self, connection: sqlite3.Connection, run: Run, *, installed: bool) -> None:
        """Create or remove the probe. Old logs must replay without it, because statements can list its table."""
        if installed == self._is_installed:
            return
        if installed:
            connection.create_function(PROBE, 1, self._computed_rows.append, deterministic=True)
            run(
                f"create temp table {PROBE} (id integer primary key, "
                f"parent as ({PROBE}(id)) references {PROBE} deferrable initially deferred)"
            )
            run(f"insert into temp.{PROBE} values (1)")
        else:
            run(f"drop table temp.{PROBE}")
            connection.create_window_function(PROBE, 1, None)  # it removes any kind
        self._is_installed = installed

    def may_be_broken(self, run: Run) -> bool:
        """Return False if the open transaction has no deferred violation. Changes `last_insert_rowid()`."""
        if not self._is_installed:
            return True
        self._computed_rows.clear()
        run(f"insert into temp.{PROBE} values (2)")
        has_searched = 1 in self._computed_rows
        run(f"delete from temp.{PROBE} where id = 2")
        return has_searched
