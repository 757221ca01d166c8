"""The `Offload` port for simulations, which runs work directly in the event loop instead of on worker threads.

A simulated node has the background threads of a real node as locks: a worker, and a second thread for the producer of
a stream that the worker consumes. A stream occupies the worker until it ends, so a job that waits for its own thread
hangs here too.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar

from raftlog.node.applying.machine_thread import Runner
from raftlog.node.background.offload import Threads

T = TypeVar("T")
Piece = TypeVar("Piece")


class InlineOffload:
    """An `Offload` that runs work on the event loop's thread, as soon as a real node would have a thread for it."""

    def __init__(self) -> None:
        self._threads = Threads(lambda name: asyncio.Lock())

    async def run(self, work: Callable[[], T]) -> T:
        async with self._threads.choose():
            return work()

    async def feed(self, pieces: AsyncIterator[Piece], consume: Callable[[Iterable[Piece]], T]) -> T:
        """Occupy the worker while all pieces arrive, then pass them to `consume`."""
        async with self._threads.worker:
            with self._threads.feeding():
                arrived = [piece async for piece in pieces]
            return consume(arrived)

    def runner(self) -> Runner:
        return InlineRunner()

    def close(self) -> None:
        """Do nothing: there are no threads to stop."""


class InlineRunner:
    """A `Runner` that runs work immediately, on the caller's thread."""

    processor_seconds = 0.0

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        work()
        return True

    def interrupt(self) -> bool:
        return True

    def close(self) -> None:
        """Do nothing: there is no thread to stop."""
