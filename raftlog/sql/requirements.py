"""The features that an `SqlMachine` needs from the SQLite library. Its clients and other classes need none of them.

A library that lacks a feature is rejected. An old release that has all features only warns, so its nodes still start.
"""

import logging
import sqlite3
from contextlib import closing
from functools import cache
from typing import Final

from raftlog.machine.values.serialization import MachineRefused

_log = logging.getLogger(__name__)

OLDEST_RELEASE: Final = (3, 37)
"""Earlier releases list no shadow tables, and may plan a query differently on a restored replica."""


@cache
def require_sqlite(*, serializes: bool = False) -> None:
    """Raise `MachineRefused` unless SQLite can run a database, and with `serializes`, capture a database in memory."""
    try:
        with closing(sqlite3.Connection(":memory:")) as connection:
            connection.execute(
                "create table probe as select json_array() from sqlite_schema, pragma_function_list"
            )
            if serializes:
                connection.serialize()
    except (sqlite3.OperationalError, AttributeError) as error:
        raise MachineRefused(_message(str(error))) from None
    if serializes and sqlite3.sqlite_version_info < OLDEST_RELEASE:
        _log.warning("%s", _message("with which replicas can diverge"))


def _message(problem: str) -> str:
    major, minor = OLDEST_RELEASE
    return (
        f"SQL state machines need SQLite {major}.{minor} or newer with its JSON functions, but this Python has SQLite "
        f"{sqlite3.sqlite_version} ({problem}): use a Python with a newer SQLite (`raftlog docs installing`)"
    )
