"""The list-append workload on the replicated SQLite, through the DB-API driver and through rqlite's HTTP API."""

import asyncio
import json
import sqlite3
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Self, TypeAlias

from jepsen_like.check import History, Value
from jepsen_like.workloads.http_client import Attempts, HttpClient
from jepsen_like.workloads.list_append import Appends
from jepsen_like.workloads.workload import CheckerVerdict, Request
from raftlog import CallFailed, CallUnknown, TlsFiles
from statemachines.sql import dbapi

Statement: TypeAlias = tuple[Any, ...]
"""The text of a statement, followed by its parameters."""
Rows: TypeAlias = Sequence[Sequence[Any]]

_CREATE = "create table if not exists list (name text primary key, elements text)"
_APPEND = (
    "insert into list values (?, ?) on conflict (name) do update set elements = elements || excluded.elements"
)
_READ = "select elements from list where name = ?"


class SqlAppends(Appends):
    """Elle's list-append transactions on a table with one row per list.

    `perform` takes a `SqlDriver`, or an `HttpClient` for the routes under `/db`.
    """

    machine = "statemachines.sql:Sql"

    def __init__(self) -> None:
        super().__init__()
        self._attempts = Attempts()

    def first(self) -> list[Request]:
        return [Request("create")]

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        if request.f == "create":
            return await self._transact(client, [(_CREATE,)])
        statements = [
            (_APPEND, key, f" {element}") if kind == "append" else (_READ, key)
            for kind, key, element in request.value
        ]
        return [
            action if action[0] == "append" else ["r", action[1], _elements(rows)]
            for action, rows in zip(request.value, await self._transact(client, statements), strict=True)
        ]

    def command(self, request: Request) -> bytes | None:
        """Return None: the bytes of a commit depend on the results that its transaction saw."""
        return None

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return [*super().judge(history), self._attempts.check()]

    async def _transact(self, client: SqlDriver | HttpClient, statements: list[Statement]) -> list[Rows]:
        if isinstance(client, SqlDriver):
            return await client.transact(statements)
        # Clients of rqlite know no idempotency keys, so they cannot repeat a request with an unknown outcome.
        response = await client.request(
            "POST",
            "/db/request?transaction&level=linearizable",
            self._attempts,
            body=json.dumps(statements).encode(),
            is_command=True,
            retry_unknown=False,
        )
        document = json.loads(response.body)
        for result in (document, *document.get("results", ())):
            if "error" in result:
                raise CallFailed(result["error"])
        return [result.get("values", []) for result in document["results"]]


class SqlDriver:
    """A connection of the blocking DB-API driver, on a thread of its own."""

    def __init__(self, addresses: Sequence[str], *, tls: TlsFiles, machine: str, timeout: float) -> None:
        self._connect = partial(
            dbapi.connect,
            ",".join(addresses),
            timeout=timeout,
            isolation_level=None,
            tls=tls,
            machine=machine,
        )
        self._connection: dbapi.Connection | None = None
        self._thread = ThreadPoolExecutor(1, "SQL driver")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        closing = self._thread.submit(self._close)
        self._thread.shutdown(wait=False)
        # After a cancellation, the thread may be in a request that lasts until its timeout.
        if kind is None:
            await asyncio.wrap_future(closing)

    async def transact(self, statements: Sequence[Statement]) -> list[Rows]:
        """Run statements in one transaction, and return the rows of each statement.

        Raises:
            CallFailed: the transaction had no effect.
            CallUnknown: the commit may have been applied.
        """
        return await asyncio.wrap_future(self._thread.submit(self._transact, statements))

    def _transact(self, statements: Sequence[Statement]) -> list[Rows]:
        is_committing = False
        try:
            connection = self._connection = self._connection or self._connect()
            connection.execute("begin")
            results: list[Rows] = [
                connection.execute(text, values).fetchall() for text, *values in statements
            ]
            is_committing = True
            connection.commit()
        except dbapi.Conflict as conflict:
            self._roll_back()
            raise CallFailed(str(conflict)) from None
        except sqlite3.OperationalError as error:
            self._close()
            raise (CallUnknown if is_committing else CallFailed)(str(error)) from None
        return results

    def _roll_back(self) -> None:
        if self._connection is not None:
            with suppress(sqlite3.OperationalError):
                self._connection.rollback()

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(sqlite3.OperationalError):
                connection.close()


def _elements(rows: Rows) -> list[int]:
    return [int(word) for (text,) in rows for word in text.split()]
