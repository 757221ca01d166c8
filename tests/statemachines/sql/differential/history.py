"""What the programs of a run have learned, and the order in which the cluster has applied their commands."""

import sqlite3
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from tests.statemachines.sql.differential.statements import Query


class Difference(AssertionError):
    """The cluster has behaved unlike SQLite."""


class Outcome(NamedTuple):
    """Everything that a program learns from a statement."""

    columns: tuple[str, ...] = ()
    rows: str = "[]"
    """The `repr` of the rows, which distinguishes 1 from 1.0."""
    rowcount: int = -1
    lastrowid: int | None = None
    error: str = ""
    error_type: str = ""


BROKEN_KEY = Outcome(
    error="FOREIGN KEY constraint failed", error_type="IntegrityError SQLITE_CONSTRAINT_FOREIGNKEY"
)


class Executed(NamedTuple):
    """A statement and its outcome, which is None if the program has not learned it."""

    query: Query
    outcome: Outcome | None
    previous_id: int = 0
    """The connection's `last_insert_rowid()` before the statement."""
    is_optional: bool = False
    """An exception has interrupted the driver. As in `sqlite3`, the statement may have run."""

    @property
    def may_be_speculative(self) -> bool:
        """Whether the outcome shows at most a positive row count and new rows, so that it needs no committed state."""
        if (outcome := self.outcome) is None:
            return True
        shows_stored_rows = outcome.columns and "returning id" not in self.query.sql
        return not (outcome.error or outcome.rowcount == 0 or shows_stored_rows)


@dataclass(eq=False)
class Transaction:
    """A transaction as its program sees it. `start` and `end` are lengths of the log."""

    name: str
    kind: Literal["explicit", "autocommit", "request"]
    start: int
    end: int = 0
    statements: list[Executed] = field(default_factory=list)
    fate: Literal["committed", "aborted", "unknown"] = "aborted"
    violates_keys: bool = False
    """Whether a deferred foreign key has failed the commit."""
    ended_itself: bool = False
    """Whether the last statement has rolled the transaction back."""
    is_unconfirmed: bool = False
    """Whether the transaction has failed, so that the driver does not vouch for its last speculative results."""
    foreign_keys: bool = True
    events: list[str] = field(default_factory=list)
    """The calls and faults, for the report of a difference."""

    def __str__(self) -> str:
        title = f"{self.name}: {self.kind}, {self.fate}, log positions {self.start} to {self.end}"
        return "\n  ".join((title, *self.events))


@dataclass
class History:
    """The record of one run."""

    transactions: list[Transaction] = field(default_factory=list)
    log: dict[tuple[int, bytes], None] = field(default_factory=dict)
    """The index and body of each successful command, in log order."""
    senders: dict[bytes, Transaction] = field(default_factory=dict)
    """The transaction that each command commits."""
    counts: Counter[str] = field(default_factory=Counter)
    differences: list[str] = field(default_factory=list)
    """The differences that the programs have noticed themselves."""
    lock_holder: Transaction | None = None


def execute(connection: Any, query: Query) -> Outcome:
    """Run a statement on a connection of the driver or of `sqlite3`."""
    cursor = (connection.executemany if query.is_many else connection.execute)(query.sql, query.parameters)
    rows = cursor.fetchall()
    if "order by random()" in query.sql:  # any permutation is correct
        rows.sort()
    columns = tuple(name for name, *_ in cursor.description or ())
    # `executemany` leaves the cursor's `lastrowid` unset, but changes that of later cursors.
    last_id = (
        connection.execute("select last_insert_rowid()").fetchone()[0] if query.is_many else cursor.lastrowid
    )
    return Outcome(columns, repr(rows), cursor.rowcount, last_id)


def failed(error: sqlite3.Error) -> Outcome:
    """Return the outcome of a statement that has raised `error`."""
    return Outcome(
        error=str(error), error_type=f"{type(error).__name__} {getattr(error, 'sqlite_errorname', '')}"
    )
