"""`WaitingQueries`, which cancels the queries of HTTP clients that have disconnected."""

import asyncio
from collections.abc import Awaitable

from aiohttp import web

from raftlog.machine.result import Kind, Result, refusal

_SWEEP_SECONDS = 0.125


class WaitingQueries:
    """The queries that requests wait for. aiohttp can cancel a whole handler, but that would cancel its commands too.

    One timer serves all queries, and runs only while there are some. A query gets at least one period of the timer, so
    a handler with quick queries runs to its end whether or not its client waits.
    """

    def __init__(self) -> None:
        self._new: dict[asyncio.Timeout, web.Request] = {}
        """The queries that have begun since the last sweep."""
        self._old: dict[asyncio.Timeout, web.Request] = {}
        self._is_sweep_due = False

    async def run(self, request: web.Request, query: Awaitable[Result]) -> Result:
        """Await a query, and return a failed result instead if the request's sender disconnects."""
        if not self._is_sweep_due:
            self._is_sweep_due = True
            asyncio.get_running_loop().call_later(_SWEEP_SECONDS, self._sweep)
        try:
            async with asyncio.timeout(None) as scope:
                self._new[scope] = request
                try:
                    return await query
                finally:
                    if self._new.pop(scope, None) is None:
                        self._old.pop(scope, None)
        except TimeoutError:
            return refusal(Kind.FAILED, "the client has disconnected")

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        for scope in [scope for scope, request in self._old.items() if request.transport is None]:
            del self._old[scope]
            scope.reschedule(loop.time())
        self._old |= self._new
        self._new.clear()
        self._is_sweep_due = bool(self._old)
        if self._is_sweep_due:
            loop.call_later(_SWEEP_SECONDS, self._sweep)
