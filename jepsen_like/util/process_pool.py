"""A pool of worker processes that survives crashes and hangs, for running simulations and mutants."""

import selectors
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Self, TypeVar

from raftlog.util.picklable_error import Portable
from raftlog.util.worker import Worker, WorkerEnded
from raftlog.util.worker.fork import Fork

Task = TypeVar("Task")


class NoWorker(Portable, Exception):
    """A worker process exited before its first task. The message is the worker's stderr, if captured."""

    def __init__(self, ended: WorkerEnded) -> None:
        super().__init__(ended.output or f"a worker process does not start: it {ended}")
        self.code = ended.code


@dataclass(frozen=True, slots=True)
class TaskLost:
    """The outcome of a task whose worker process died, or was killed after the timeout."""

    ended: WorkerEnded | None
    """How the worker process died, or None if the task timed out."""
    seconds: float
    """The wall-clock time for which the task ran."""


class _Slot:
    """One slot of the pool, holding a worker process that is replaced when it dies or hangs."""

    def __init__(self, make: Callable[[], Worker | Fork]) -> None:
        self._make = make
        self._start()

    def _start(self) -> None:
        self.process = self._make().__enter__()
        self._is_ready = False

    def send(self, task: object) -> None:
        if not self._is_ready:
            try:
                self._is_ready = self.process.receive(bool)
            except WorkerEnded as ended:
                raise NoWorker(ended) from ended
        self.process.send(task)
        self.since = time.monotonic()

    def end(self) -> None:
        self.process.kill()
        self.process.__exit__(None, None, None)

    def replace(self) -> None:
        self.end()
        self._start()


class ProcessPool[Answer]:
    """A pool of `size` worker processes that each run one task at a time, and end with the pool's `with` block.

    A worker sends `True` when its imports are done, and then one response per task. Every task produces exactly one
    response or one `TaskLost`, in order of completion.
    """

    def __init__(
        self,
        size: int,
        make: Callable[[int], Worker | Fork],
        answer: type[Answer],
        *,
        timeout: float = inf,
        is_last: Callable[[Answer], bool] = lambda answer: False,
    ) -> None:
        """Start the worker processes.

        - `make` creates the worker for a slot number, counted from 0.
        - `timeout` is the wall-clock limit of one task, in seconds.
        - `is_last` returns whether a worker must be replaced after sending a given response.
        """
        self._answer = answer
        self._timeout = timeout
        self._is_last = is_last
        self._slots = [_Slot(partial(make, number)) for number in range(size)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for slot in self._slots:
            slot.end()

    def run(self, tasks: Iterable[Task]) -> Iterator[tuple[Task, Answer | TaskLost]]:
        """Yield each task with its response as the task completes. `tasks` is consumed only when a worker is free.

        Raises:
            NoWorker: a worker process fails to start.
        """
        waiting = iter(tasks)
        idle = list(self._slots)
        busy: dict[_Slot, Task] = {}
        while True:
            while idle and (task := next(waiting, None)) is not None:
                slot = idle.pop(0)
                slot.send(task)
                busy[slot] = task
            if not busy:
                return
            ready = self._wait(busy)
            # If no worker is ready, the wait has timed out: abandon the overdue tasks.
            for slot in ready or [slot for slot in busy if time.monotonic() - slot.since >= self._timeout]:
                answer = self._receive(slot) if ready else self._abandon_task(slot, None)
                idle.append(slot)
                yield busy.pop(slot), answer

    def _wait(self, busy: Iterable[_Slot]) -> list[_Slot]:
        """Wait for busy workers, and return those that responded or died. An empty list means that a task timed out."""
        with selectors.DefaultSelector() as selector:
            for slot in busy:
                selector.register(slot.process, selectors.EVENT_READ, slot)
            remaining = min(slot.since for slot in busy) + self._timeout - time.monotonic()
            return [key.data for key, _ in selector.select(None if remaining == inf else max(0.0, remaining))]

    def _receive(self, slot: _Slot) -> Answer | TaskLost:
        try:
            answer = slot.process.receive(self._answer)
        except WorkerEnded as ended:
            return self._abandon_task(slot, ended)
        if self._is_last(answer):
            slot.replace()
        return answer

    def _abandon_task(self, slot: _Slot, ended: WorkerEnded | None) -> TaskLost:
        seconds = time.monotonic() - slot.since
        slot.replace()
        return TaskLost(ended, seconds)
