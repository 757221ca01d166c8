"""Exceptions that raftlog adds to those of `sqlite3`."""

import sqlite3


class NotReplicable(sqlite3.OperationalError):
    """A statement was rejected because it is nondeterministic or reaches outside the database."""


class NoValue(ValueError):
    """An SQL function is undefined for its arguments. The message is identical on every node."""


class TooManySteps(sqlite3.OperationalError):
    """A command or query exceeded its state machine's limit on SQLite VM steps."""


class TooMuchGrowth(sqlite3.OperationalError):
    """A command exceeded its state machine's limit on the bytes that it may add to the database."""


class TooMuchTemporaryData(sqlite3.OperationalError):
    """The temporary files of a query exceeded its state machine's limit, or a query or dry run lacks disk space."""


class WholeUndone(sqlite3.OperationalError):
    """An error in a savepoint block (`Database.part`) rolled back the whole command. The message is the error's."""


class NeedsOwnTransaction(BaseException):
    """Internal signal: restart the command in an SQLite transaction that it shares with no other command."""


class NeedsThread(BaseException):
    """Internal signal: restart a slow query in a background thread, so that it does not block the node."""
