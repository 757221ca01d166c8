"""`Changes`, the client for change data capture: an async iterator over the committed changes of tables."""

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Self, cast

from raftlog import CallFailed, Client
from statemachines.sql.cdc import ChangesLost, ChangesPage
from statemachines.sql.change_recorder import WAIT_SECONDS
from statemachines.sql.errors import SqlError
from statemachines.sql.machine import Sql, Statement
from statemachines.sql.subscribers import DELETE, INSERT
from statemachines.sql.values import Blob, Value

__all__ = ["Change", "Changes", "ChangesLost", "Row"]

Row = dict[str, Any]
_CHUNK_BYTES = 2_000_000
"""The number of bytes of a long value that one query reads."""


@dataclass(frozen=True, slots=True)
class Change:
    """A row that was inserted, updated or deleted."""

    position: int
    """The change's sequence number, which increases within one `history`."""
    table: str
    before: Row | None
    """The old row by column name, or None for an insert."""
    after: Row | None
    """The new row by column name, or None for a delete."""
    history: str = field(default="", compare=False, repr=False)
    """The database's `Position.history`.

    A restore starts a new history, which reuses the positions after the backup.
    """


class Changes:
    """A stream of the changes to some tables, starting when the subscriber `name` first subscribed.

    Delivery is at least once. Requesting the next change marks the previous change as processed, and a later
    process with the same name resumes from the last confirmed position. After a crash, up to 1,000 changes are
    delivered again; call `confirm` to reduce that number.

    Each subscriber receives all changes at its own pace. For another database of the cluster, pass
    `client.machine("archive")`. `select max(position) from raftlog_changes` returns the newest position.

    Recording starts when a name first subscribes to a table. To start earlier, call `Sql.follow` with the name and
    the tables. The table `raftlog_subscribers` lists the subscribers and their positions, and `select count(*) from
    raftlog_changes where layout` counts the changes that are still stored. You cannot follow virtual tables, or tables
    with more than 990 columns. An updated row is limited to 8 MiB.

    A subscriber that falls 50 million changes behind gets `ChangesLost`: call `Sql.unfollow`, reread the tables and
    subscribe again. If no node answers within the deadline, the loop raises `CallFailed`, and you can start it again.

    A cascade arrives before the change that caused it. If the cascade changes the causing row too, that row's change
    has the final values in `after`. To mirror a table, remove the key of `before` if you have it, and then store
    `after`. `drop table` reports what its cascades change, but not its own rows, and the subscription continues with
    the next table of that name.

    If a `before update` or `before delete` trigger changes the row that fired it, that change arrives first. From
    feature level 11 on, the next change's `before` includes it.

    If `raise(fail)` interrupts a cascade and you commit anyway, SQLite can keep the change that caused the cascade
    without reporting it. From feature level 11 on, the loop delivers all earlier changes, and then raises an `SqlError`
    that names the table and a position: reread the table, pass that position to `Sql.confirm`, and start the loop
    again. The database cannot always tell whether a change is missing, and raises the error when in doubt. A
    connector writes a new snapshot instead. To avoid all this, use `raise(abort)`.

    Following a table has these effects:

    - A change has the columns that its table had at the time.
    - The conflict policy `replace` reports each row that it removes, and fires the same triggers as without a
      subscriber. If the table has delete triggers, or triggers that write it, such a statement is slower. It is
      rejected if it can also delete rows from a table that has delete triggers and whose rows it replaces.
    - Each schema change recreates the triggers of all followed tables, and so takes longer with each table.
    - `Sql.load` with `replace=True` reports all old rows as deleted, and all new rows as inserted.
    - A command may run five times `max_steps`, so that it can still update a million rows. All other requests wait
      for such a command. A table that its own `before update` or `before delete` triggers write takes about five
      times as long to record, and raises that factor to 40.
    - Each change stores the old and the new row in the database and its snapshots, until it is confirmed.

    Example:
        async for change in Changes(client, "orders", name="mailer"):
            if change.before is None:
                await thank(change.after["email"])

        # Without an event loop:
        for change in blocking_client.follow(lambda client: Changes(client, "orders", name="mailer")):
            print(change.after)
    """

    def __init__(self, client: Client, *tables: str, name: str) -> None:
        self._client = client
        self._tables = tables
        self._name = name
        self._ready: deque[Change] = deque()
        self._position: int | None = None
        """The position up to which changes were fetched, or None before subscribing."""
        self._delivered = self._confirmed = 0
        self._history: str | None = None
        """The history that these positions belong to; None until a node has answered."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        """Wait for the next change and return it.

        Raises:
            ChangesLost: the subscriber fell so far behind that its changes were deleted.
            SqlError: a table does not exist, the subscriber was removed, the database was replaced, or a change may
                be missing.
            CallFailed, CallUnknown: no node responded. It is safe to retry.
        """
        if self._position is None:
            await self._fetch_history()
            self._position = self._delivered = self._confirmed = await self._client.call(
                Sql.follow, self._name, list(self._tables)
            )
        if not self._ready:
            await self.confirm()
        while not self._ready:
            polling_client = self._client.options(deadline=WAIT_SECONDS + self._client.deadline)
            try:
                page, position = await polling_client.call_with_position(
                    Sql.changes, self._name, self._position
                )
            except CallFailed as error:
                if not error.timed_out:
                    raise
                # Each slow command restarts the long poll, so a timeout counts only if a plain query fails too.
                await self._fetch_history()
                continue
            self._check_history(position.history)
            if page.is_long:
                await self._read_long_values(page)
            self._ready.extend(_changes(page, position.history))
            self._position = max(self._position, page.position)
        change = self._ready.popleft()
        self._delivered = change.position
        return change

    async def confirm(self) -> None:
        """Confirm all changes returned so far, so that they are not delivered again."""
        if self._delivered > self._confirmed:
            # In another database, the position would confirm changes that nobody has received.
            await self._fetch_history()
            await self._client.call(Sql.confirm, self._name, self._delivered)
            self._confirmed = self._delivered

    async def _fetch_history(self) -> None:
        _, position = await self._client.call_with_position(Sql.select, [Statement("select 1")])
        self._check_history(position.history)

    def _check_history(self, history: str) -> None:
        if self._history not in (None, history):
            raise SqlError(
                f"the database that {self._name} followed was removed or restored: read the tables, and follow "
                "them with a new Changes",
                0,
            )
        self._history = history

    async def _read_long_values(self, page: ChangesPage) -> None:
        """Fetch the texts and blobs of an oversized change in chunks, and insert them into the page."""
        row = page.rows[0]
        for at, kind in enumerate(row[3:]):
            if isinstance(kind, str):
                content = b"".join([piece async for piece in self._read_chunks(cast(int, row[0]), at)])
                row[3 + at] = _text(content) if kind == "text" else Blob(content)

    async def _read_chunks(self, position: int, column: int) -> AsyncIterator[bytes]:
        sql = f"select substr(cast(c{column} as blob), ?, {_CHUNK_BYTES}) from raftlog_changes where position = ?"
        start = 1
        while True:
            (answer,) = await self._client.call(Sql.select, [Statement(sql, [start, position])])
            if not answer.rows:
                raise SqlError(f"another process has confirmed changes as {self._name}", 0)
            piece = cast(Blob, answer.rows[0][0]).data
            yield piece
            if len(piece) < _CHUNK_BYTES:
                return
            start += _CHUNK_BYTES


def _changes(page: ChangesPage, history: str) -> Iterator[Change]:
    for position, layout, kind, *values in page.rows:
        table = page.tables[cast(int, layout)]
        count = len(table.columns)
        before = None if kind == INSERT else _row(table.columns, values[:count])
        after = None if kind == DELETE else _row(table.columns, values[count:])
        yield Change(cast(int, position), table.name, before, after, history)


def _row(columns: Sequence[str], values: Sequence[Value]) -> Row:
    plain = (value.data if isinstance(value, Blob) else value for value in values)
    return dict(zip(columns, plain, strict=True))


def _text(content: bytes) -> str | Blob:
    """Decode a text value. Return a blob if the value is not valid UTF-8, which SQLite allows."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        return Blob(content)
