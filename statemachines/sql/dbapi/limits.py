"""The limits that `Connection.getlimit` reports."""

import sqlite3

_MAX_STATEMENT_BYTES = 1_000_000
"""A statement and its parameters must fit into one command."""

LIMITS = {
    sqlite3.SQLITE_LIMIT_LENGTH: _MAX_STATEMENT_BYTES,
    sqlite3.SQLITE_LIMIT_SQL_LENGTH: _MAX_STATEMENT_BYTES,
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_VDBE_OP: 250_000_000,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_ATTACHED: 0,
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50_000,
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32_766,
    sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_WORKER_THREADS: 0,
}
"""Every node accepts a statement that stays within these limits."""
