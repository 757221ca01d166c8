"""`QueryWatch`, which yields the changing result of a query.

Each step is a *poll*: a linearizable read that the node holds until the result differs (`raftlog.node.calls.watches`).
A poll begins after the last result has arrived, so its result cannot be older, whichever node or shard answers.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Self, cast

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


class _Part:
    """One of the groups that a query reads, with its last result and its poll."""

    __slots__ = ("_has_reply", "digest", "engine", "expires_at", "poll", "reply", "result")

    def __init__(self, engine: Engine, has_reply: asyncio.Event) -> None:
        self.engine = engine
        self._has_reply = has_reply
        self.result: Result | None = None
        self.digest = NOTHING
        self.poll: PendingCall | None = None
        self.reply: Result | None = None
        """The outcome of `poll`, until the watch takes it."""
        self.expires_at = 0.0
        """The deadline of the last poll, in time spent waiting for results."""

    def on_reply(self, reply: Result) -> None:
        self.reply = reply
        self._has_reply.set()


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
        self._parts: list[_Part] = []
        self._has_reply = asyncio.Event()
        self._poll_timeout = 0.0
        self._last: int | None = None
        self._repeats = 0
        self._repeated_at = 0.0
        self._time_away = 0.0
        """The part of the loop's time in which nobody has waited for a result. It must not use up a deadline."""
        self._left_at = 0.0
        self._expires_at: float | None = None
        """The deadline for finding and reading the groups, without `_time_away`. No timeout or split renews it."""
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
            result = await self._next_result(loop.time)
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

    async def _calls(self) -> Calls | None:
        return None if self._is_closed else await self._connect()

    async def _next_result(self, time: Callable[[], float]) -> Result:
        """Wait for a result that differs from the last. A cancellation leaves the polls running."""
        if self._parts and self._parts[0].engine.is_closed:
            self._forget_groups()
            self._expires_at = None
        while not self._is_closed:
            # A timeout of `get` must not renew the pause, or short timeouts would prevent all polls.
            if (
                self._repeats > len(self._parts)
                and (pause := self._repeated_at + REPEAT_SECONDS - time()) > 0
            ):
                await asyncio.sleep(pause)
            failure = None
            if self._parts:
                self._send_polls(time() + self._poll_timeout)
            elif (calls := await self._calls()) is not None:
                failure = await self._find_groups(calls, time)
            else:
                break
            if self._parts:
                await self._has_reply.wait()
                failure = self._take_replies(time)
            if failure is not None:
                self._forget_groups()
                if await self._calls() is None:
                    break
                if failure is not MISROUTED:
                    self._expires_at = self._last = None
                    raise call_error(self._query.call.where, failure)
            elif (result := self._new_result()) is not None:
                return result
        raise StopAsyncIteration

    async def _find_groups(self, calls: Calls, time: Callable[[], float]) -> Result | None:
        """Send the first polls to the groups that the query reads. Return a failure if those cannot be found."""
        self._poll_timeout = calls.deadline + POLL_SECONDS
        if self._expires_at is None:
            self._expires_at = time() - self._time_away + self._poll_timeout
        deadline = self._expires_at + self._time_away
        found = await calls._find_engines(
            self._query.call, self._body, min(deadline, time() + calls.deadline)
        )
        if isinstance(found, Result):
            return found
        if not self._is_closed:
            engines = found if isinstance(found, list) else [found]
            self._parts = [_Part(engine, self._has_reply) for engine in engines]
            self._send_polls(deadline)
        return None

    def _send_polls(self, deadline: float) -> None:
        """Give each group a poll, unless it has one."""
        for part in self._parts:
            if part.poll is None:
                part.expires_at = deadline - self._time_away
                part.poll = part.engine.queue_poll(
                    self._body, part.digest, deadline, self._query.call, part.on_reply
                )

    def _take_replies(self, time: Callable[[], float]) -> Result | None:
        """Note the results of the polls that have ended, or return the first failure."""
        self._has_reply.clear()
        for part in self._parts:
            if (reply := part.reply) is None:
                continue
            part.poll = part.reply = None
            if reply.kind not in RESULT_KINDS:
                self._expires_at = min(each.expires_at for each in self._parts)
                return reply
            if (digest := digest_of(reply)) == part.digest:
                self._repeats, self._repeated_at = self._repeats + 1, time()
                continue
            self._repeats = 0
            if reply != UNCHANGED:
                part.result, part.digest = reply, digest
        return None

    def _new_result(self) -> Result | None:
        """Return the result of all groups together, unless a part is missing or the watcher has that result."""
        if len(parts := self._parts) == 1:
            result, digest = parts[0].result, parts[0].digest
        else:
            results = [part.result for part in parts if part.result is not None]
            if not results or len(results) < len(parts):
                return None
            digest = digest_of(result := merge_results(self._query.call, self._body, results))
        if result is None or digest == self._last:
            return None
        self._last = digest
        return result

    def _forget_groups(self) -> None:
        """Drop all polls and parts, which wakes a waiting task. The next results come from new linearizable reads."""
        parts, self._parts = self._parts, []
        for part in parts:
            if part.poll is not None:
                part.engine.abandon(part.poll)
                part.poll = None
        self._has_reply.set()
