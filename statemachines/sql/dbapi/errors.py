"""Converts cluster errors to the exceptions of `sqlite3`, so that existing handlers keep working."""

import sqlite3
from typing import NoReturn

from raftlog import CallError, CallFailed, CallForbidden, MachineFault
from statemachines.sql.errors import HEADER_PRAGMA_REJECTED, LOCKED, Locked
from statemachines.sql.transactions.transaction_steps import Failure


class Conflict(sqlite3.OperationalError):
    """A transaction failed without effect, because another transaction changed data that it had read.

    Retry the whole transaction, for example with `run_transaction`.

    Validation covers the rows that the transaction read, their order, and the cause of each error. Rows, errors and a
    `rowcount` of 0 always come from committed data. A positive `rowcount` and the ids of new rows can depend on a
    commit that is still being replicated. If they turn out to be wrong, `commit` raises this error. So does
    `rollback`, except while your program handles an exception, after a failed request, and with
    `create_async_engine`.

    After `begin immediate`, a conflict is possible only in these cases:

    - Your transaction loses the lock, because it idles for 5 seconds while others wait, or keeps them waiting for 60
      seconds. If all others give up within 5 seconds, it may idle for 15.
    - The leader changes, and your transaction does not continue within 0.6 seconds of the election. New writers wait
      that long.
    - Your client's network connection breaks.
    - You continue after a commit has failed on a deferred foreign key. The lock has passed on by then.
    - A connector or a unary gRPC call without a session has waited for 4.5 election timeouts at a follower, and goes
      ahead.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.sqlite_errorcode = sqlite3.SQLITE_BUSY_SNAPSHOT
        self.sqlite_errorname = "SQLITE_BUSY_SNAPSHOT"


def raise_failure(failure: Failure) -> NoReturn:
    """Raise the `sqlite3` exception for a statement that failed on a node."""
    reason = failure.reason
    if (rejected := HEADER_PRAGMA_REJECTED.match(reason)) and rejected["unsupported"]:
        reason = (
            f"PRAGMA {rejected['name']} works only on the main database, and needs feature level 7: upgrade every "
            "node, see `raftlog status`"
        )
    error = getattr(sqlite3, failure.kind)(reason)
    if failure.name:
        error.sqlite_errorcode, error.sqlite_errorname = failure.code, failure.name
    raise error


def add_code[E: sqlite3.Error](error: E) -> E:
    """Set `sqlite_errorcode` and `sqlite_errorname` on an error that lacks them, and return the error."""
    if not hasattr(error, "sqlite_errorcode"):
        if isinstance(error, sqlite3.IntegrityError):  # only foreign keys are checked at the commit
            name = "SQLITE_CONSTRAINT_FOREIGNKEY"
        elif str(error).startswith("database is locked"):
            name = "SQLITE_BUSY"
        elif isinstance(error.__cause__, CallForbidden):
            name = "SQLITE_AUTH"
        elif isinstance(error, sqlite3.OperationalError):
            name = "SQLITE_IOERR" if isinstance(error.__cause__, CallError) else "SQLITE_ERROR"
        else:
            return error
        error.sqlite_errorcode, error.sqlite_errorname = getattr(sqlite3, name), name
    return error


def to_operational_error(error: Exception) -> sqlite3.OperationalError:
    """Convert the error of a failed request to `sqlite3.OperationalError`."""
    if isinstance(error, Locked) or (isinstance(error, CallFailed) and LOCKED in error.refusal.reason):
        return sqlite3.OperationalError("database is locked")  # programs compare with SQLite's exact words
    if isinstance(error, MachineFault) and error.method.endswith(".run_step"):
        return sqlite3.OperationalError(
            f"{error}. If the statement is slow: under the write lock it may use about 2 s of processor time, unless "
            "you raise the driver's option limit_factor"
        )
    return sqlite3.OperationalError(str(error))
