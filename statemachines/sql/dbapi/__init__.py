"""A DB-API 2.0 driver for the replicated SQLite database, and a drop-in replacement for Python's `sqlite3`.

- `connection`, `cursor`: the DB-API classes.
- `transaction`, `retry`: the client side of transactions, and retries after conflicts.
- `parameters`, `pragmas`, `errors`: parameter binding, pragmas and errors as in `sqlite3`.
- `functions`, `case_sensitive_like`: registered functions, and the rewriting of `LIKE`.
- `shared_clients`: one cluster client for all connections of a process.

Programs may replace `sqlite3.connect` with `connect`, so the driver opens its own databases with `sqlite3.Connection`.

Example:
    connection = dbapi.connect("10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001")
    with connection:
        connection.execute("insert into people (name) values (?)", ["Ada"])
"""

import sqlite3
from datetime import datetime
from sqlite3 import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    PrepareProtocol,
    ProgrammingError,
    Row,
    Time,
    TimeFromTicks,
    TimestampFromTicks,
    Warning,
    adapt,
    adapters,
    complete_statement,
    converters,
    register_adapter,
    register_converter,
    sqlite_version,
    sqlite_version_info,
)

from statemachines.sql.dbapi.connection import LEGACY_TRANSACTION_CONTROL, Connection, connect
from statemachines.sql.dbapi.cursor import Cursor
from statemachines.sql.dbapi.errors import Conflict
from statemachines.sql.dbapi.retry import is_conflict, run_transaction

apilevel = "2.0"
threadsafety = 1
"""The DB-API's thread safety level: threads may share the module, but not connections."""
paramstyle = "qmark"
STRING = str
BINARY = bytes
NUMBER = float
DATETIME = str
ROWID = int

Timestamp = datetime

__all__ = [
    "BINARY",
    "DATETIME",
    "LEGACY_TRANSACTION_CONTROL",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Binary",
    "Conflict",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "PrepareProtocol",
    "ProgrammingError",
    "Row",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "adapt",
    "adapters",
    "apilevel",
    "complete_statement",
    "connect",
    "converters",
    "is_conflict",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "run_transaction",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]


def __getattr__(name: str) -> int:
    """Return the `SQLITE_*` constants of `sqlite3`: result codes and limit categories."""
    if not name.startswith("SQLITE_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return int(getattr(sqlite3, name))
