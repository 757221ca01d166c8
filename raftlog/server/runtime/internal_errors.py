"""`InternalErrors`: what a server does with an exception that no request handler expected."""

import asyncio
import os
import traceback
from collections.abc import Awaitable, Callable, Iterator
from math import inf
from typing import Literal, get_args

from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.util.text import describe_error

Entrance = Literal["grpc", "admin", "http", "front_end"]
INTERNAL_ERROR = "internal error: the node could not finish this request; its log says why"
"""The message for the caller. It has no details, which could reveal data that the caller may not read."""
STRICT_VARIABLE = "RAFTLOG_STOP_ON_INTERNAL_ERROR"
"""The environment variable with which tests make an internal error stop the node, so that none goes unnoticed."""
HANDLER_ERRORS = (Exception, SystemExit, asyncio.CancelledError)
"""The exceptions that fail only their request. Libraries call `sys.exit`, and handlers await cancelled tasks.

Call `raise_own_cancellation` first, so that the handler's own cancellation passes.
"""
_REPEAT_SECONDS = 60.0
_RESTART_SECONDS = 5.0
_WARN_SECONDS = 3_600.0


class InternalErrors:
    """Logs and counts the unexpected exceptions of request handlers, and lets the node keep running.

    A handler owns no replicated state, so its failure concerns only its own request. If it stopped the node, a retried
    request would stop one node after another.
    """

    def __init__(
        self, log: Callable[..., None], stop: Callable[[BaseException], None], *, is_strict: bool = False
    ) -> None:
        """`log` takes a text and fields, and `stop` stops the server with an error: any error if `is_strict`."""
        self._is_strict = is_strict
        self._log = log
        self._stop = stop
        self._logged_at: dict[tuple[str, int | None], float] = {}
        """When an error was last logged, by the file and line that raised it."""
        self._last: tuple[float, str] = (-inf, "")
        self.counts: dict[Entrance, int] = dict.fromkeys(get_args(Entrance), 0)

    def report(self, entrance: Entrance, error: BaseException) -> None:
        """Count an error, and log it unless the same line has raised within the last minute."""
        # Running out of memory can interrupt any operation halfway, in the core too.
        is_fatal = BaseExceptionGroup("", [error]).subgroup(MemoryError) is not None
        cause = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        now, frames = asyncio.get_running_loop().time(), traceback.extract_tb(cause.__traceback__)
        place = (frames[-1].filename, frames[-1].lineno) if frames else ("", None)
        self.counts[entrance] += 1
        self._last = now, type(cause).__name__
        if now - self._logged_at.get(place, -inf) >= _REPEAT_SECONDS:
            self._logged_at[place] = now
            lines = "".join(["Traceback (most recent call last):\n", *frames.format()])
            self._log(
                "internal error",
                level="error",
                entrance=entrance,
                error=describe_error(cause),
                traceback=lines,
            )
        if is_fatal or self._is_strict or os.environ.get(STRICT_VARIABLE):
            self._stop(error)

    async def keep_running(self, entrance: Entrance, work: Callable[[], Awaitable[None]]) -> None:
        """Run an entrance's background work until it returns. After an error, report it and start the work again."""
        while True:
            try:
                return await work()
            except HANDLER_ERRORS as error:
                raise_own_cancellation(error)
                self.report(entrance, error)
            await asyncio.sleep(_RESTART_SECONDS)

    def conditions(self) -> Iterator[Condition]:
        """Yield a notice during the hour after an error."""
        at, name = self._last
        if name and asyncio.get_running_loop().time() - at < _WARN_SECONDS:
            yield Condition(
                Notice.INTERNAL_ERRORS,
                f"its request handlers had internal errors ({sum(self.counts.values())} so far, last {name}): "
                'search its log for "internal error"',
            )


def is_disconnect(error: BaseException, transport: asyncio.BaseTransport | None) -> bool:
    """Return whether a handler's error only means that its client has left.

    A broken connection raises many kinds of `OSError`, including timeouts and TLS errors. Using the connection
    afterwards raises a plain `RuntimeError` in uvloop and in aiohttp.
    """
    if isinstance(error, BaseExceptionGroup):
        return all(is_disconnect(inner, transport) for inner in error.exceptions)
    if isinstance(error, asyncio.IncompleteReadError):
        return True
    is_closed = transport is None or transport.is_closing()
    return is_closed and (isinstance(error, OSError) or type(error) is RuntimeError)


def raise_own_cancellation(error: BaseException) -> None:
    """Raise `error` again if it is the cancellation of the current task."""
    task = asyncio.current_task()
    if isinstance(error, asyncio.CancelledError) and (task is None or task.cancelling()):
        raise error
