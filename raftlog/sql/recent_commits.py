"""`RecentCommits`: the transactions that a database has applied last, so that a repeated commit has no effect."""

from collections import OrderedDict
from typing import Final

import msgspec

MAX_COMMITS: Final = 10_000


class RecentCommits:
    """Replicated state that snapshots keep beside the database, because applications would list a table.

    A transaction is identified by its id and by the time of its client's clock when it began.

    Invariant: no forgotten transaction has a time after `_horizon`.
    """

    def __init__(self, encoded: bytes = b"") -> None:
        """Start empty, or with the result of `encode`."""
        self._horizon: int | None = None
        self._checksums = OrderedDict[tuple[int, int], int]()
        if encoded:
            self._horizon, rows = msgspec.msgpack.decode(
                encoded, type=tuple[int | None, list[tuple[tuple[int, int], int]]]
            )
            self._checksums.update(rows)

    def __bool__(self) -> bool:
        return bool(self._checksums)

    def add(self, id: int, time: int, checksum: int) -> None:
        """Remember an applied transaction with the checksum of its statements."""
        self._checksums[id, time] = checksum
        if len(self._checksums) > MAX_COMMITS:
            (_, oldest), _ = self._checksums.popitem(last=False)
            self._horizon = oldest if self._horizon is None else max(self._horizon, oldest)

    def checksum_of(self, id: int, time: int) -> int | None:
        """Return the checksum of a remembered transaction, or None."""
        return self._checksums.get((id, time))

    def may_have_forgotten(self, time: int) -> bool:
        """Return whether a transaction with this time may have been applied although it is not remembered."""
        return self._horizon is not None and time <= self._horizon

    def encode(self) -> bytes:
        return msgspec.msgpack.encode((self._horizon, list(self._checksums.items())))
