"""The oracle `sql-replay`: replays the commits on plain SQLite, and finds a state for every result of a client.

The order of the commits is known, so no search is needed. Each observation is assigned to the earliest state that
reproduces it and that real time allows, which leaves the most states for the observations after it.
"""

import math
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any, NamedTuple

from jepsen_like.sim.verdict import Violation
from statemachines.sql.dbapi import Connection


class Executed(NamedTuple):
    """A statement, and everything that the program has learned from it."""

    sql: str
    parameters: tuple[int, ...]
    rows: tuple[Any, ...] = ()
    row_count: int = -1
    new_id: int | None = None
    error: str = ""

    def __str__(self) -> str:
        counts = f"row count {self.row_count}, id {self.new_id}"
        return (
            f"{self.sql} {self.parameters} -> {self.error or (self.rows if self.row_count < 0 else counts)}"
        )


class Observation(NamedTuple):
    """The first statements of a transaction. One state between `start` and `end` must reproduce all their results."""

    name: str
    start: float
    end: float
    statements: tuple[Executed, ...]
    log_index: int = 0
    """The cluster's commit index at `end`. For a commit, the index of the first entry that contains it."""

    def __str__(self) -> str:
        return f"{self.name} ({self.start:.6f}s to {self.end:.6f}s): {'; '.join(map(str, self.statements))}"


def execute(connection: Connection | sqlite3.Connection, sql: str, parameters: tuple[int, ...]) -> Executed:
    """Run a statement on a cluster or on plain SQLite. A violated constraint counts as a result."""
    try:
        cursor = connection.execute(sql, parameters)
    except sqlite3.IntegrityError as error:
        return Executed(sql, parameters, error=error.sqlite_errorname)
    rows = tuple(cursor.fetchall())
    has_inserted = sql.startswith("insert") and cursor.rowcount > 0
    return Executed(sql, parameters, rows, cursor.rowcount, cursor.lastrowid if has_inserted else None)


def check_replay(schema: str, commits: Sequence[Observation], observations: Iterable[Observation]) -> None:
    """Check that `commits`, in this order, and `observations` form a strictly serializable history.

    Raises:
        Violation: a result is stale, or comes from a state that never existed.
    """
    pending = sorted(observations, key=lambda observation: (observation.end, observation.log_index))
    with closing(sqlite3.Connection(":memory:", isolation_level=None)) as db:
        db.executescript(f"pragma foreign_keys = on; {schema}")
        for position, commit in enumerate(commits):
            first_end = min(later.end for later in commits[position:])
            pending = _unexplained(db, pending, first_end)
            # Clients send a lost commit again, so most speculative states exist in the end. That is too late.
            if pending and (pending[0].end < commit.start or pending[0].log_index < commit.log_index):
                break
            if first_end < commit.start:
                raise Violation("sql-replay", f"a commit that had already returned is ordered after {commit}")
            _apply(db, commit)
        else:
            pending = _unexplained(db, pending, math.inf)
    if pending:
        raise Violation("sql-replay", f"no state explains {pending[0]}")


def _unexplained(db: sqlite3.Connection, pending: list[Observation], first_end: float) -> list[Observation]:
    """Return the observations that need a later state. The current state is stale from the time `first_end` on."""
    remaining = []
    for observation in pending:
        is_explained = observation.start <= first_end and _reproduces(db, observation)
        db.rollback()
        if not is_explained:
            remaining.append(observation)
            first_end = min(first_end, observation.end)
    return remaining


def _apply(db: sqlite3.Connection, commit: Observation) -> None:
    if not _reproduces(db, commit):
        raise Violation("sql-replay", f"a serial run has other results than {commit}")
    try:
        db.commit()
    except sqlite3.IntegrityError:
        raise Violation("sql-replay", f"a foreign key is broken by {commit}") from None


def _reproduces(db: sqlite3.Connection, observation: Observation) -> bool:
    """Run the statements in a transaction that stays open, and return whether their results are the same."""
    db.execute("begin")
    return all(execute(db, seen.sql, seen.parameters) == seen for seen in observation.statements)
