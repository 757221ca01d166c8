"""Helpers for asyncio: a check for a running event loop, an event, a restartable timer, and adapters."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

USE_BLOCKING_CLIENT: Final = "use BlockingClient, under trio in a thread (`trio.to_thread.run_sync`)"


def require_asyncio(feature: str, alternative: str) -> None:
    """Raise a RuntimeError that names `feature` and suggests `alternative`, unless an asyncio event loop is running."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            f"{feature} needs a running asyncio event loop, and does not work under trio or curio: "
            f"start your code with asyncio.run(), or {alternative}"
        ) from None


class Wakeup:
    """An `asyncio.Event` for a single waiting task, without the cost of a queue of waiters and of a coroutine."""

    __slots__ = ("_is_set", "_waiter")

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        if (waiter := self._waiter) is not None:
            self._waiter = None
            if not waiter.done():
                waiter.set_result(None)

    def clear(self) -> None:
        self._is_set = False

    def wait(self) -> asyncio.Future[None]:
        """Return a future that is done once the event is set."""
        waiter = self._waiter = asyncio.get_running_loop().create_future()
        if self._is_set:
            self.set()
        return waiter


class LazyTimer:
    """A timer for timeouts that are restarted very often and rarely expire.

    `restart` and `stop` only update a deadline, instead of creating and cancelling an event loop timer each time.
    Create, use and close the timer on one event loop.

    Invariant: while the timer runs, an event loop timer is scheduled at or before the deadline.
    """

    def __init__(self, seconds: float, on_end: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._seconds = seconds
        self._on_end = on_end
        self._end: float | None = None
        self._timer: asyncio.TimerHandle | None = None

    def restart(self) -> None:
        """Schedule `on_end` for the full timeout from now, replacing any earlier deadline."""
        self._end = self._loop.time() + self._seconds
        if self._timer is None:
            self._set(self._end)

    def stop(self) -> None:
        """Cancel the pending call of `on_end`."""
        self._end = None

    def close(self) -> None:
        """Stop the timer, and cancel its underlying event loop timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._end = self._timer = None

    def _set(self, when: float) -> None:
        self._timer = self._loop.call_at(when, self._on_timer, when)

    def _on_timer(self, when: float) -> None:
        self._timer = None
        if self._end is not None and self._end > when:
            self._set(self._end)
        elif self._end is not None:
            self._end = None
            self._on_end()


def call_soon_if_open(
    loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object
) -> None:
    """Schedule a callback from any thread, and do nothing if the event loop has closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *arguments)


def future_of_callback[T](function: Callable[[Callable[[T], None]], object]) -> asyncio.Future[T]:
    """Call a callback-style function at once, and return a future for the value that it passes to its callback.

    The value is discarded if the future has been cancelled.
    """
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    def done(value: T) -> None:
        if not future.done():
            future.set_result(value)

    function(done)
    return future


async def thread_if_large[T](size: int, work: Callable[[], T]) -> T:
    """Run Python code that processes `size` bytes: on a thread if it could otherwise delay the node's heartbeats."""
    return work() if size <= 32 << 10 else await asyncio.to_thread(work)


@contextmanager
def ungrouped(*kinds: type[Exception]) -> Iterator[None]:
    """Raise the first error of an exception group by itself, if all its errors are of these kinds."""
    try:
        yield
    except ExceptionGroup as group:
        if group.split(kinds)[1] is not None:
            raise
        raise group.exceptions[0] from None
