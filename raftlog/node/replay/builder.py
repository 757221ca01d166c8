"""Starts child processes that build snapshots by replaying the log, one at a time. Each node has a builder."""

import asyncio
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from raftlog.node.replay.job import JobOutcome, SnapshotJob
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.snapshots import Manifest
from raftlog.util.process import hash_seed
from raftlog.util.process.resource_errors import one_thread_executor
from raftlog.util.worker import Worker, WorkerEnded


class SnapshotBuildFailed(Exception):
    """The snapshot was not made; the message says why."""


class OutOfResources(SnapshotBuildFailed):
    """The host could not start the worker or killed it, usually for lack of memory. A retry may succeed."""


class StateNotRestorable(SnapshotBuildFailed):
    """The state machine cannot save its state, or cannot restore it, so a snapshot by capture would fail too."""


class SnapshotBuilder(Protocol):
    """Builds snapshots for a node without using the node's own state machine."""

    async def make(self, job: SnapshotJob, stretches: Sequence[Stretch]) -> Manifest:
        """Write the parts of a snapshot, and return the manifest that would seal them.

        If the call is cancelled, all writing has stopped by the time it raises.

        Raises:
            SnapshotBuildFailed: no snapshot was built; some parts may remain on disk.
        """
        ...

    def close(self) -> None:
        """Build no more snapshots."""
        ...


class ReplaySnapshotBuilder:
    """A `SnapshotBuilder` that replays the log in a low-priority child process.

    The child exits when this process exits or the caller is cancelled.
    """

    def __init__(
        self,
        directory: Path,
        *,
        entropy: Callable[[], int],
        on_start: Callable[[int], None] = lambda pid: None,
        command: Sequence[str] = (sys.executable, "-m", "raftlog.node.replay"),
    ) -> None:
        """`on_start` is called in another thread with the child's pid. Only tests set `command`."""
        self._directory = directory
        self._entropy = entropy
        self._on_start = on_start
        self._command = command
        self._thread = one_thread_executor("replay")

    async def make(self, job: SnapshotJob, stretches: Sequence[Stretch]) -> Manifest:
        directory = str(self._directory.resolve())
        job = msgspec.structs.replace(job, directory=directory, stretches=len(stretches))
        worker = Worker(self._command, hash_seed=hash_seed.current() or self._entropy() % (1 << 32))
        running = asyncio.get_running_loop().run_in_executor(
            self._thread, self._run_worker, worker, job, stretches
        )
        try:
            outcome = await asyncio.shield(running)
        except asyncio.CancelledError:
            worker.kill()
            with suppress(SnapshotBuildFailed):
                await running
            raise
        if outcome.made is None:
            raise (StateNotRestorable if outcome.unreadable else SnapshotBuildFailed)(outcome.failed)
        return outcome.made

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _run_worker(self, worker: Worker, job: SnapshotJob, stretches: Sequence[Stretch]) -> JobOutcome:
        """Start the worker process, send it the job, and wait for the outcome. Runs in the builder's thread."""
        try:
            with worker:
                self._on_start(worker.pid)
                worker.send(job)
                for stretch in stretches:
                    worker.send(stretch)
                return worker.receive(JobOutcome)
        except WorkerEnded as ended:
            kind = OutOfResources if ended.code == -signal.SIGKILL else SnapshotBuildFailed
            raise kind(f"the process that replayed the log {ended}") from ended
        except OSError as error:
            raise OutOfResources(f"no process can be started to replay the log: {error}") from error
