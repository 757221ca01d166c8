"""Lets the retention and the compaction of topics run within a short simulation."""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from raftlog.testing.determinism_guard import outside
from raftlog.util.worker import ParentProcess, Worker
from statemachines.topics import store
from statemachines.topics.kafka import cleaner
from statemachines.topics.partitions import compaction
from statemachines.topics.partitions.compaction import CompactionJob
from statemachines.topics.partitions.isolation import AbortedBatches


@contextmanager
def simulated_cleanup() -> Iterator[None]:
    """Make brokers check retention every second, and compact without a child process."""
    with (
        patch.object(cleaner, "_EXPIRE_SECONDS", 1.0),
        patch.object(store, "CompactionProcess", _InstantPass),
    ):
        yield


class _InstantPass:
    """A `CompactionProcess` that takes no virtual time. The broker's next round installs the results."""

    is_running = False

    def __init__(self, jobs: Iterable[CompactionJob]) -> None:
        self._jobs = list(jobs)
        with outside():
            for job in self._jobs:
                job.run(cast(Worker, _InlineWorker()))

    def finish(self) -> str:
        for job in self._jobs:
            job.install()
        return ""


class _InlineWorker:
    """Runs the child's code for one job, when the job asks for its first result."""

    def __init__(self) -> None:
        self._input = SimpleQueue[Any]()
        self._output = deque[object]()
        self.send = self._input.put

    def receive(self, kind: object) -> object:
        if not self._output:
            start, groups, clock, aborted = self._input.get()
            parent = SimpleNamespace(receive=lambda _: self._input.get(), send=self._output.append)
            compaction._compact_partition(
                cast(ParentProcess, parent), start, groups, clock, AbortedBatches(aborted)
            )
        return self._output.popleft()

    def kill(self) -> None:
        self.send(None)
