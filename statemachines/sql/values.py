"""SQL values as they are sent in messages, and their conversion from `sqlite3` values."""

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

MOST_BYTES = 4 << 20
"""The approximate size limit of the rows in one response.

Never change this limit or `row_bytes`: the result digests in old logs depend on both (see
`transaction_steps.digest_of`).
"""
_ROW_BYTES = 16


class Blob(msgspec.Struct, frozen=True):
    """An SQL blob in a row or a parameter. The wrapper distinguishes bytes from text in JSON.

    Example:
        Statement("insert into files values (?)", [Blob(b"content")])
    """

    data: bytes

    def __conform__(self, protocol: object) -> bytes:
        """Return the value that `sqlite3` binds, so that parameters need no conversion."""
        return self.data


Value = None | int | float | str | Blob


def from_sqlite(row: Sequence[Any]) -> list[Value]:
    """Convert a row from `sqlite3` to message values."""
    return [Blob(value) if isinstance(value, bytes) else value for value in row]


def row_bytes(row: Iterable[Any]) -> int:
    """Estimate the size of a row in a response."""
    return _ROW_BYTES + sum(len(value) if isinstance(value, str | bytes) else 9 for value in row)


def quoted(text: str, mark: str = '"') -> str:
    """Quote an SQL identifier, or a string literal if `mark` is a single quote.

    Example:
        Statement(f"select * from {quoted(table)}")
    """
    return mark + text.replace(mark, 2 * mark) + mark
