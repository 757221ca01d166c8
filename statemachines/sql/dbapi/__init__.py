"""A DB-API 2.0 driver for the replicated SQLite database, and a drop-in replacement for Python's `sqlite3`.

`raftlog docs sql-drivers` is the guide. `Connection` describes the options and the write lock. `Connection` and
`Cursor` also list how they differ from the classes of `sqlite3`.

A statement with its parameters is limited to 1 MB, and a transaction to 64 MB. A query result may be as large as the
client's memory, with up to 11 MiB per row, but a `returning` result is limited to 4 MiB. A transaction cannot span
databases.

A transaction has the limits of a command on steps and growth (`raftlog docs sql#limits`), which `limit_factor`
multiplies. A long transaction runs twice, and all other requests to the database wait for it, so raise `timeout` too.
Under the write lock, a statement may use about 2 s of processor time, or run for 15 minutes if the transaction has a
`limit_factor` or changes the schema. A statement that fills the disk or exceeds the limit on temporary files rolls
its transaction back. `reads`, `limit_factor` and `foreign_keys` also work in an SQLAlchemy URL and in Django's
`OPTIONS`.

A process opens a pair of direct connections for each of up to 32 concurrent threads, and as many to each witness.

Statements and pragmas differ from `sqlite3` in these ways:

- Foreign keys are on by default. `pragma foreign_keys = off` disables cascades, but the commit still checks
  references, except those that a drop has broken. With the option `foreign_keys="off"`, the commit checks nothing.
  Within a transaction the pragma is ignored, as in SQLite. Unless you had turned foreign keys on yourself, it still
  disables the cascades of each transaction that then drops a referenced table, because `sqlite3` would keep those
  rows.
- In SQLAlchemy, the pragma works until the transaction first changes rows, as with `sqlite3`. If the pragma changes
  the value after a `drop table`, it commits the statements so far.
- Unless you turn foreign keys on yourself, `or replace` and `drop table` run no foreign key actions. If that leaves a
  row without its parent, the statement or the commit fails.
- A connection that reads the default of `pragma foreign_keys`, turns it off and restores `on`, as sqlite-utils does,
  counts as having chosen nothing.
- In triggers, views and schema statements, `changes()` and `last_insert_rowid()` see only the current transaction. So
  does `changes()` in `executemany`.
- `total_changes()` and `sqlite_version()` are rejected in triggers, views and schema statements.
- `sqlite_version()` and list pragmas such as `compile_options` describe the client's library.
- Temporary tables and `attach` are rejected.
- `vacuum` and file or process pragmas, such as `journal_mode`, do nothing. `vacuum into` is rejected.
- `recursive_triggers`, `legacy_alter_table` and `case_sensitive_like` are supported.
- `case_sensitive_like` does not affect views, triggers or schema statements. With it, `like` uses no index, and the
  function `like()` is rejected.
- Other pragmas that change results or describe one node, such as `query_only = on` and `data_version`, are rejected.
- `defer_foreign_keys` stays in effect until the transaction ends.
- You can set `user_version` and `application_id`, but a class with migrations reserves `user_version`.
- Until you set `application_id`, exported files and `pragma_application_id` show raftlog's id.
- `sqlite_temp_schema` has two rows of nulls.
- `explain` of a write is rejected, but `explain query plan` works.

Example:
    connection = dbapi.connect("10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001")
    with connection:
        connection.execute("insert into people (name) values (?)", ["Ada"])
"""

# The modules of this package:
# - `connection`, `cursor`: the DB-API classes.
# - `transaction`, `retry`: the client side of transactions, and retries after conflicts.
# - `parameters`, `pragmas`, `errors`: parameter binding, pragmas and errors as in `sqlite3`.
# - `functions`, `case_sensitive_like`: registered functions, and the rewriting of `LIKE`.
# - `shared_clients`: one cluster client for all connections of a process.
#
# Programs may replace `sqlite3.connect` with `connect`, so the driver opens its own databases with
# `sqlite3.Connection`.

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
