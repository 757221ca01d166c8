"""The Offload port: runs slow, synchronous work off the event loop, such as writing and restoring snapshots."""

import asyncio
import queue
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol, TypeVar

from raftlog.node.applying.machine_thread import Runner, ThreadRunner
from raftlog.util.process.resource_errors import one_thread_executor

T = TypeVar("T")
Piece = TypeVar("Piece")

_is_feeding = ContextVar("is_feeding", default=False)
"""Whether the current task produces pieces for which a worker thread waits."""
_MAX_LIGHT_PIECES = 64
"""How many pieces that take hardly any memory count as one."""


class Offload(Protocol):
    """Runs work that would block the event loop. An implementation may run jobs one at a time or concurrently."""

    async def run(self, work: Callable[[], T]) -> T:
        """Run `work` off the event loop. If the caller is cancelled, the work still runs to completion."""
        ...

    async def feed(self, pieces: AsyncIterator[Piece], consume: Callable[[Iterable[Piece]], T]) -> T:
        """Stream pieces to a consumer that runs off the event loop, with only a few pieces in memory at a time.

        `pieces` may call `run`, but not `feed`.
        """
        ...

    def runner(self) -> Runner:
        """Create the `Runner` for one state machine's commands and queries."""
        ...

    def close(self) -> None:
        """Accept no more work."""
        ...


class Threads[T]:
    """The threads of an `Offload`, real or simulated: a worker, and a second for the work that the first waits for."""

    def __init__(self, make: Callable[[str], T]) -> None:
        self.worker = make("raftlog offload")
        self.producer = make("raftlog producer")

    def choose(self) -> T:
        """Return the thread for a job of the current task."""
        return self.producer if _is_feeding.get() else self.worker

    @contextmanager
    def feeding(self) -> Iterator[None]:
        """Mark the current task as a producer, for whose pieces the worker waits."""
        _is_feeding.set(True)
        try:
            yield
        finally:
            _is_feeding.set(False)


def _is_light(piece: object) -> bool:
    """Return whether a piece is a few bytes or a file on disk. Waiting for each would slow a table's many files."""
    return len(piece) < 256 if isinstance(piece, bytes) else getattr(piece, "path", None) is not None


class ThreadOffload:
    """The `Offload` of real nodes."""

    def __init__(self, runner: Callable[[], Runner] = ThreadRunner) -> None:
        """`runner` creates the `Runner` of each state machine."""
        self._runner = runner
        self._threads = Threads(one_thread_executor)

    def runner(self) -> Runner:
        return self._runner()

    async def run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads.choose(), work)

    async def feed(self, pieces: AsyncIterator[Piece], consume: Callable[[Iterable[Piece]], T]) -> T:
        pending: queue.Queue[tuple[Piece, bool] | BaseException | None] = queue.Queue()
        free_slots = asyncio.Semaphore(2)
        loop = asyncio.get_running_loop()

        # Runs in the worker thread, which blocks while the event loop fetches the next piece.
        def arriving() -> Iterator[Piece]:
            while (item := pending.get()) is not None:
                if isinstance(item, BaseException):
                    raise item
                piece, has_slot = item
                yield piece
                if has_slot:
                    loop.call_soon_threadsafe(free_slots.release)

        consumer = loop.run_in_executor(self._threads.worker, lambda: consume(arriving()))
        failure: BaseException | None = None
        light_pieces = 0
        try:
            with self._threads.feeding():
                async for piece in pieces:
                    if takes_slot := light_pieces == _MAX_LIGHT_PIECES or not _is_light(piece):
                        await self._wait_for_consumer(free_slots, consumer)
                    light_pieces = 0 if takes_slot else light_pieces + 1
                    if consumer.done():
                        break
                    pending.put((piece, takes_slot))
        except BaseException as error:
            failure = error
            raise
        finally:
            pending.put(failure)
            if failure is not None:
                await asyncio.wait([consumer])
                consumer.exception()  # mark as retrieved: this is `failure`, which is being raised
        return await consumer

    @staticmethod
    async def _wait_for_consumer(free_slots: asyncio.Semaphore, consumer: asyncio.Future[T]) -> None:
        """Wait until the consumer is ready for another piece, or has finished."""
        acquiring = asyncio.get_running_loop().create_task(free_slots.acquire())
        try:
            await asyncio.wait((acquiring, consumer), return_when=asyncio.FIRST_COMPLETED)
        finally:
            acquiring.cancel()

    def close(self) -> None:
        for pool in (self._threads.worker, self._threads.producer):
            pool.shutdown(wait=False, cancel_futures=True)
