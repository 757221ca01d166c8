"""The errors that the commands and queries of `Sql` raise."""

import re

from raftlog import Database, MachineError

LOCKED = "database is locked by another transaction"
HEADER_PRAGMA_REJECTED = re.compile(
    rf"PRAGMA (?P<name>{'|'.join(Database.HEADER_PRAGMAS)}) (?P<unsupported>sets or tells)?", re.IGNORECASE
)
"""Matches a node's error message for a rejected `user_version` or `application_id` pragma.

The group `unsupported` matches for a database other than `main`. Otherwise the pragma was rejected because it counts
migrations.
"""


class SqlError(MachineError):
    """An SQL statement failed, and nothing was changed."""

    reason: str
    """The error message, usually from SQLite."""
    statement: int
    """The index of the failed statement, or -1 for a deferred constraint that failed at the commit."""


class Writes(MachineError):
    """A statement that was sent as a read-only query tried to write."""

    reason: str


class Outdated(MachineError):
    """Another transaction has changed data that this transaction has read. Retry the whole transaction."""

    statement: int
    """The index of the first statement whose result has changed."""


class Locked(MachineError):
    """Another transaction has held the write lock for as long as the statement was allowed to wait."""


class NotLeading(MachineError):
    """The statement needs the write lock, and this node is not the leader, whose lock alone counts."""


class StepsNeeded(MachineError):
    """The node does not know the transaction's earlier statements. Repeat the query with them in `before`."""
