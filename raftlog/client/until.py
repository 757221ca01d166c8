"""Ends a subscription when something else has happened: `until=` of `Client.subscribe`."""

import asyncio
import inspect
import weakref
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Protocol

_POLL_SECONDS = 0.1


class AsgiConnection(Protocol):
    """A web socket or a request of FastAPI, Starlette or another ASGI framework."""

    def receive(self) -> Awaitable[Mapping[str, Any]]:
        """The next ASGI message."""
        ...


async def disconnected(connection: AsgiConnection) -> None:
    """Wait until a web socket is closed, by its peer or by a server that stops: `until=disconnected(socket)`.

    What the peer sends meanwhile is dropped. A handler that wants it passes its own coroutine that reads.
    """
    while not (await connection.receive())["type"].endswith(".disconnect"):
        pass


async def becomes_true(condition: Callable[[], object]) -> None:
    """Wait for a condition of a program with threads, which cannot wake an event loop."""
    while not condition():  # noqa: ASYNC110 - no event tells
        await asyncio.sleep(_POLL_SECONDS)


class Until:
    """Awaits something in a task of the client, from `begin` on, and then calls a method of a subscription.

    Invariants: it keeps no subscription alive that its user has dropped; no error of what it awaits reaches the client.
    """

    def __init__(
        self, awaited: Awaitable[object], tasks: asyncio.TaskGroup, end: Callable[[], Awaitable[None]]
    ) -> None:
        """A coroutine is cancelled if the subscription ends first. A task or a future is not: others may share it."""
        self._awaited = awaited
        self._tasks = tasks
        self._end = weakref.WeakMethod(end)
        self._task: asyncio.Task[None] | None = None
        self._has_happened = False
        self.error: Exception | None = None
        """What was raised by that which it has awaited."""

    def begin(self) -> None:
        """The subscriber waits for an event. Until then it may read from its socket itself, as `accept` does."""
        if self._task is None:
            self._task = self._tasks.create_task(self._run(), name="end of a subscription")
            self._task.add_done_callback(lambda _: self._discard())

    async def _run(self) -> None:
        try:
            if asyncio.isfuture(self._awaited):
                await asyncio.wait([self._awaited])
            await self._awaited
        except asyncio.CancelledError:
            if self._task is not None and self._task.cancelling():
                raise
        except Exception as error:  # noqa: BLE001 - the subscriber raises it
            self.error = error
        self._has_happened = True
        if (end := self._end()) is not None:
            await end()

    async def cancel(self) -> None:
        """Stop waiting; afterwards the subscriber may read from its socket again."""
        if self._task is None:
            self._discard()
        elif not self._has_happened and self._task is not asyncio.current_task():
            self._task.cancel()
            await asyncio.wait([self._task])

    def abandon(self) -> None:
        """Stop waiting soon, from any thread."""
        if self._task is None:
            self._discard()
        elif not self._has_happened:
            with suppress(RuntimeError):  # the loop has ended
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def _discard(self) -> None:
        """Spare a coroutine that never ran the warning that it has not."""
        if inspect.iscoroutine(self._awaited):
            self._awaited.close()
