"""Follows the changes of a `LocalClient`'s tables, without an event loop."""

from collections.abc import Sequence
from typing import Any

from raftlog import Position
from raftlog.extend import AnswerLater
from statemachines.sql import Sql, Statement
from statemachines.sql.changes import Change, Changes
from tests.statemachines.sql.in_process_client import LocalClient


class AsyncClient:
    """`Client` as `Changes` uses it."""

    deadline = 10.0

    def __init__(self, client: LocalClient) -> None:
        self._client = client

    def options(self, *, deadline: float) -> "AsyncClient":
        return self

    async def call(self, method: Any, *args: Any) -> Any:
        return self._client.call(method, *args)

    async def call_with_position(self, method: Any, *args: Any) -> tuple[Any, Position]:
        return self._client.call(method, *args), Position(1)


def step(stream: Changes) -> Change | None:
    """The next change, or None if the stream would wait."""
    coroutine = stream.__anext__()
    try:
        coroutine.send(None)
    except StopIteration as done:
        return done.value
    except AnswerLater:
        return None
    raise AssertionError("nothing here waits for an event loop")


def rest(stream: Changes) -> list[tuple[Any, Any]]:
    """All that it has: the rows before and after."""
    found = []
    while (change := step(stream)) is not None:
        found.append(tuple(each and tuple(each.values()) for each in (change.before, change.after)))
    return found


def run(client: LocalClient, *statements: str, parameters: Sequence[Any] = ()) -> None:
    client.call(Sql.execute, [Statement(each, list(parameters)) for each in statements])


def follow(client: LocalClient, *tables: str, name: str = "mailer") -> Changes:
    stream = Changes(AsyncClient(client), *(tables or ("t",)), name=name)  # type: ignore[arg-type]
    assert step(stream) is None
    return stream
