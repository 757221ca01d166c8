"""The check for the largest rowid does not pass because of a disk error."""

import sqlite3
from unittest.mock import Mock

import pytest

from raftlog.sql.row_ids import has_max_rowid


def test_a_disk_error_is_no_missing_row():
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_READ
    with pytest.raises(sqlite3.OperationalError):
        has_max_rowid(Mock(side_effect=error), "orders")
