"""`HandlerLoop`, the event loop of users' handlers, apart from the node's own."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from typing import Any, Final, TypeVar

T = TypeVar("T")
Work = Callable[[], Coroutine[Any, Any, T]]

MAX_THREADS: Final = 512
"""The max number of threads for `asyncio.to_thread` and name lookups, which start on demand.

A thread outlives the attempt that timed out. With asyncio's default, 6 threads on 2 cores, one receiver that hangs
would soon stop all handlers of the node.
"""


class HandlerLoop:
    """An event loop on a daemon thread, so that a handler that blocks delays neither the node nor its shutdown.

    All handlers of a node share the loop, so they can share objects that are bound to a loop, such as HTTP sessions.
    """

    def __init__(self) -> None:
        self._node_loop = asyncio.get_running_loop()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closing = False

    def start(self, work: Work[None]) -> tuple[asyncio.Future[BaseException | None], Callable[[], None]]:
        """Start a coroutine. Return a future of its exception, if any, and a function that cancels the coroutine.

        The future belongs to the node's loop, and is done only once the coroutine has really ended.
        """
        loop = self._loop = self._loop or self._open()
        ended: asyncio.Future[BaseException | None] = self._node_loop.create_future()
        tasks: list[asyncio.Task[BaseException | None]] = []

        async def guarded() -> BaseException | None:
            try:
                await work()
            except BaseException as error:  # noqa: BLE001 - even `sys.exit` fails only this attempt
                return error
            return None

        def report(task: asyncio.Task[BaseException | None]) -> None:
            error = asyncio.CancelledError() if task.cancelled() else task.result()
            _call_soon(self._node_loop, lambda: ended.set_result(error))

        def begin() -> None:
            tasks.append(loop.create_task(guarded(), name="handler", context=self._context()))
            tasks[0].add_done_callback(report)

        def cancel() -> None:
            tasks[0].cancel()

        _call_soon(loop, begin)
        return ended, lambda: _call_soon(loop, cancel)

    def on_node_loop(self, work: Work[T]) -> Awaitable[T]:
        """From a handler, run a coroutine on the node's loop."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(), self._node_loop))

    def close(self) -> None:
        """End the thread, once the cancelled handlers have ended."""
        if self._loop is not None:
            _call_soon(self._loop, self._stop)

    def _stop(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            asyncio.get_running_loop().stop()

    def _open(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.new_event_loop()
        loop.set_default_executor(ThreadPoolExecutor(MAX_THREADS, "handler"))

        def run() -> None:
            with asyncio.Runner(loop_factory=lambda: loop):
                while not self._is_closing:  # a handler may stop the loop, or cancel all its tasks
                    with suppress(SystemExit, KeyboardInterrupt):  # from a task that a handler has started
                        loop.run_forever()

        try:
            threading.Thread(target=run, name="handlers", daemon=True).start()
        except RuntimeError:
            loop.close()
            raise
        return loop

    def _context(self) -> Context:
        return Context()


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(callback)
