"""Compacts partitions in a child process, while the node goes on.

Nodes do so for topics with the policy `compact`; `compaction` is the work itself.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path

from raftlog import LocalFailure, ParentProcess, Worker, WorkerEnded
from statemachines.topics.codecs import NoCodec
from statemachines.topics.compaction import Clock, Compactor, find_newest
from statemachines.topics.isolation import AbortedBatches, aborted_within
from statemachines.topics.partition import Compacted, Partition
from statemachines.topics.segments import Segment

_MAX_PARTITIONS, _MAX_BYTES = 1000, 256 << 20
"""Limits of one process, whose results need disk space beside the old segments. One partition may be larger."""
_NICE = 10
_PROGRAM = "from statemachines.topics.compaction_process import work; work()"


class CompactionJob:
    """The complete segments of one partition at one moment, and the compacted segments that replace them."""

    def __init__(self, partition: Partition, largest: int, clock: Clock, until: int | None = None) -> None:
        """Neighbouring segments are merged up to `largest` bytes. See `Partition.complete` for `until`."""
        assert partition.compacted is not None, "its topic is compacted"
        self._partition = partition
        self._start = partition.compacted.end
        self._old = partition.complete(until)
        self._aborted = aborted_within(partition.aborted, 0, partition.offset_after(len(self._old)))
        self._groups = list(_grouped(self._old, largest))
        self._clock = clock
        self._result: tuple[list[Segment], Compacted] | None = None
        self.size = sum(segment.size for segment in self._old)
        self.read_error = ""
        """Why a segment could not be read."""

    def run(self, worker: Worker) -> None:
        """Pass the segments through the child process. Runs in a background thread."""
        sender = threading.Thread(target=self._send, args=(worker,), daemon=True)
        sender.start()
        try:
            end = worker.receive(int)
            made = [self._partition.merged(group, _received(worker.receive)) for group in self._groups]
            horizon = worker.receive(int)
        except BaseException:
            worker.kill()  # else the thread may wait for it
            raise
        finally:
            sender.join()
        self._result = [segment for segment in made if segment.size], Compacted(end, horizon)

    def install(self) -> None:
        """Replace the partition's segments, if `run` has succeeded."""
        if self._result is not None:
            self._partition.replace(self._old, *self._result)

    def _send(self, worker: Worker) -> None:
        """First what is not compacted yet, to find the newest record of each key, then everything."""
        worker.send((self._start, len(self._groups), self._clock, self._aborted))
        ends = [*(segment.base for segment in self._old[1:]), sys.maxsize]
        new = [segment for segment, end in zip(self._old, ends, strict=True) if end > self._start]
        try:
            for group in (new, *self._groups):
                pieces = (segment.pieces(segment.extent(complete=True)) for segment in group)
                _send(worker.send, chain.from_iterable(pieces))
        except (OSError, LocalFailure) as error:
            self.read_error = str(error)
            worker.kill()  # it would wait for the rest


class CompactionProcess:
    """Runs jobs one after the other in one child process, because starting a process costs more than a small job.

    The process has no files, so that it ends with this one, and leaves nothing behind.
    """

    def __init__(self, jobs: Iterable[CompactionJob]) -> None:
        """Start the process with as many of the first jobs as its limits allow."""
        self._jobs: list[CompactionJob] = []
        size = 0
        for job in islice(jobs, _MAX_PARTITIONS):
            size += job.size
            if self._jobs and size > _MAX_BYTES:
                break
            self._jobs.append(job)
        self._failure = "it was broken off"
        self._thread = threading.Thread(target=self._run, name="compacting", daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether there is no result yet."""
        return self._thread.is_alive()

    def finish(self) -> str:
        """Install the results of the jobs that succeeded. Return why the next job failed, or an empty string."""
        for job in self._jobs:
            job.install()
        return self._failure

    def _run(self) -> None:
        try:
            with Worker([sys.executable, "-c", _PROGRAM], hash_seed=0) as worker:
                for job in self._jobs:
                    job.run(worker)
            self._failure = ""
        except WorkerEnded as error:
            read_errors = (job.read_error for job in self._jobs if job.read_error)
            self._failure = next(read_errors, error.output or str(error))
        except (OSError, LocalFailure) as error:
            self._failure = str(error)


def work() -> None:
    """Compact the partitions that the parent sends, until it closes the pipe."""
    os.nice(_NICE)
    with suppress(OSError):  # Linux only: if memory runs out, this process is the one to end
        Path("/proc/self/oom_score_adj").write_text("1000")
    parent = ParentProcess()
    try:
        while (task := parent.receive(tuple[int, int, Clock, list[tuple[int, int, int]]])) is not None:
            _compact_partition(parent, *task[:3], AbortedBatches(task[3]))
    except NoCodec as error:
        sys.exit(str(error))


def _compact_partition(
    parent: ParentProcess, start: int, groups: int, clock: Clock, aborted: AbortedBatches
) -> None:
    pieces = _received(parent.receive)
    known = find_newest(pieces, start, aborted=aborted)
    deque(pieces, maxlen=0)  # it may have had enough keys before the end
    parent.send(known.end)
    compactor = Compactor(known, clock, aborted)
    for _ in range(groups):
        _send(parent.send, compactor.run(_received(parent.receive)))
    parent.send(compactor.horizon)


def _grouped(segments: Sequence[Segment], largest: int) -> Iterator[list[Segment]]:
    group: list[Segment] = []
    for segment in segments:
        if group and sum(each.size for each in group) + segment.size > largest:
            yield group
            group = []
        group.append(segment)
    if group:
        yield group


def _send(send: Callable[[bytes], None], pieces: Iterable[bytes]) -> None:
    """Send pieces, and an empty one after them."""
    for piece in filter(None, pieces):
        send(piece)
    send(b"")


def _received(receive: Callable[[type[bytes]], bytes | None]) -> Iterator[bytes]:
    """The pieces that `_send` has sent, or those before the other process has ended."""
    while piece := receive(bytes):
        yield piece
