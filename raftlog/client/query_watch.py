"""`QueryWatch`, which yields the changing result of a query.

Each step is a *poll*: a linearizable read that the node holds until the result differs (`raftlog.node.calls.watches`).
A poll begins after the last result has arrived, so its result cannot be older, whichever node or shard answers.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Self, cast

from raftlog.client.engine import Engine
from raftlog.client.engine.pending_calls import PendingCall
from raftlog.client.methods import Calls
from raftlog.machine.call_errors import call_error
from raftlog.machine.calls import decode_result, encode_call, is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.result import Result
from raftlog.machine.routing.sharding import merge_results
from raftlog.transport.client.frames import MISROUTED
from raftlog.transport.client.watching import (
    NOTHING,
    POLL_SECONDS,
    REPEAT_SECONDS,
    RESULT_KINDS,
    UNCHANGED,
    digest_of,
)
from raftlog.util.units import Duration, to_seconds


class _Poll(NamedTuple):
    call: PendingCall
    answer: asyncio.Future[Result]
    expires_at: float
    """The deadline by `QueryWatch._waited`."""


class QueryWatch[R_co]:
    """An async iterator over the current result of a query, and then each different result. From `Client.watch`.

    - The first result is linearizable.
    - Each result is that of a committed state, and none is older than the one before. If a query merges shards, that
      holds for each shard's part.
    - Results may be skipped, but the last one always arrives. A watch that nobody reads holds at most one.
    - A query that has read a clock is rerun as time passes, up to four times a second.
    - A declared error is yielded as a result.
    - Without a node that reaches a quorum, iteration raises `CallFailed` within the client's deadline plus 8 seconds.
      An undeclared exception raises `MachineFault`. After either error, you may go on iterating. The first result
      after `CallFailed` may equal the one before, and shows that contact is back.

    One task iterates, and any task may call `close`.

    Example:
        async with client.watch(Shop.stock, "tea") as stock:
            async for count in stock:
                print(count)
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[Calls | None]],
        query: Method[..., ..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> None:
        """`connect` returns the calls to poll with, or None once their client has closed."""
        self._body = encode_call(query, *args, **kwargs)
        if not is_query(query):
            raise TypeError(f"{query.name} is a command: only a query can be watched")
        self._connect = connect
        self._query = query
        self._parts: dict[Engine, Result | None] = {}
        """The last result of each group that the query reads."""
        self._digests: dict[Engine, int] = {}
        self._polls: dict[Engine, _Poll] = {}
        self._last: int | None = None
        self._repeats = 0
        self._answered_at = 0.0
        self._time_away = 0.0
        """The part of the loop's time in which nobody has waited for a result."""
        self._left_at = 0.0
        self._expires_at: float | None = None
        """The deadline, by `_waited`, for finding and reading the groups. No timeout of `get` or split renews it."""
        self._is_closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R_co:
        loop = asyncio.get_running_loop()
        self._time_away += loop.time() - self._left_at
        try:
            result = await self._next_result()
        finally:
            self._left_at = loop.time()
        try:
            return cast(R_co, decode_result(self._query, result))
        except MachineError as error:
            return cast(R_co, error.with_traceback(None))

    async def get(self, timeout: Duration | None = None) -> R_co:
        """Return the next result.

        Raises:
            TimeoutError: the result has not changed in time. The watch goes on.
            EOFError: the watch or its client was closed.
        """
        try:
            async with asyncio.timeout(to_seconds(timeout)):
                return await anext(self)
        except StopAsyncIteration:
            raise EOFError("the watch was closed") from None

    async def close(self) -> None:
        """End the watch, and with it the loop of a task that waits for a result."""
        self._is_closed = True
        self._forget_groups()

    def _waited(self) -> float:
        """Return the seconds spent waiting for results. A watcher's pauses must not use up a deadline."""
        return asyncio.get_running_loop().time() - self._time_away

    async def _calls(self) -> Calls | None:
        return None if self._is_closed else await self._connect()

    async def _next_result(self) -> Result:
        """Wait for a result that differs from the last. A cancellation leaves the polls running."""
        while (calls := await self._calls()) is not None:
            # A timeout of `get` must not renew the pause, or short timeouts would prevent all polls.
            pause = self._answered_at + REPEAT_SECONDS - asyncio.get_running_loop().time()
            if self._repeats > len(self._parts) and pause > 0:
                await asyncio.sleep(pause)
            failure = await self._send_polls(calls)
            if failure is None and self._polls:
                self._expires_at = min(poll.expires_at for poll in self._polls.values())
                await self._wait_for_polls()
                failure = self._take_answers()
            if failure is not None:
                self._forget_groups()
                if failure is not MISROUTED and await self._calls() is not None:
                    self._expires_at = self._last = None
                    raise call_error(self._query.call.where, failure)
            elif (result := self._merged()) is not None and digest_of(result) != self._last:
                self._last = digest_of(result)
                return result
        raise StopAsyncIteration

    async def _send_polls(self, calls: Calls) -> Result | None:
        """Give each group a poll, unless it has one. Return a failure if the groups cannot be found."""
        method, timeout = self._query.call, calls.deadline + POLL_SECONDS
        if not self._parts:
            if self._expires_at is None:
                self._expires_at = self._waited() + timeout
            expires_at = self._time_away + min(self._expires_at, self._waited() + calls.deadline)
            if isinstance(found := await calls._find_engines(method, self._body, expires_at), Result):
                return found
            self._parts = dict.fromkeys(found if isinstance(found, list) else [found])
            timeout = max(self._expires_at - self._waited(), 0.0)
        for engine in self._parts if not self._is_closed else ():
            if engine not in self._polls:
                call, answer = engine.queue_poll(
                    self._body, self._digests.get(engine, NOTHING), timeout, method
                )
                self._polls[engine] = _Poll(call, answer, self._waited() + timeout)
        return None

    async def _wait_for_polls(self) -> None:
        answers = [poll.answer for poll in self._polls.values()]
        if not any(answer.done() for answer in answers):
            await asyncio.wait(answers, return_when=asyncio.FIRST_COMPLETED)

    def _take_answers(self) -> Result | None:
        """Note the results of the polls that have ended, or return the first failure."""
        for engine in [engine for engine, poll in self._polls.items() if poll.answer.done()]:
            result = self._polls.pop(engine).answer.result()
            if result.kind not in RESULT_KINDS:
                return result
            is_repeated = result != UNCHANGED and digest_of(result) == self._digests.get(engine)
            self._repeats = self._repeats + 1 if is_repeated else 0
            self._answered_at = asyncio.get_running_loop().time()
            if result != UNCHANGED:
                self._parts[engine], self._digests[engine] = result, digest_of(result)
        return None

    def _merged(self) -> Result | None:
        results = [result for result in self._parts.values() if result is not None]
        if not results or len(results) < len(self._parts):
            return None
        return results[0] if len(results) == 1 else merge_results(self._query.call, self._body, results)

    def _forget_groups(self) -> None:
        """Drop all polls and parts. The next results come from new linearizable reads."""
        for engine, poll in self._polls.items():
            engine.abandon(poll.call)
            poll.answer.cancel()
        self._parts, self._digests, self._polls = {}, {}, {}
