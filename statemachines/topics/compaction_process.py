"""Compacts one partition in a process of its own, while the node goes on.

Nodes do so for topics with the policy `compact`; `compaction` is the work itself.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from raftlog import LocalFailure, ParentProcess, Worker, WorkerEnded
from statemachines.topics.codecs import NoCodec
from statemachines.topics.compaction import Clock, Compactor, find_newest
from statemachines.topics.isolation import AbortedBatches, aborted_within
from statemachines.topics.partition import Compacted, Partition
from statemachines.topics.segments import Segment

_NICE = 10
_PROGRAM = "from statemachines.topics.compaction_process import work; work()"


class CompactionProcess:
    """Takes the segments to which nothing is appended any more, and gives others for them.

    The process has no files, so that it ends with this one, and leaves nothing behind.
    """

    def __init__(self, partition: Partition, largest: int, clock: Clock, until: int | None = None) -> None:
        """Start it; neighbouring segments with less than `largest` bytes together become one.

        `until` is that of `Partition.complete`.
        """
        self._partition = partition
        self._old = partition.complete(until)
        self._aborted = aborted_within(partition.aborted, 0, partition.offset_after(len(self._old)))
        self._groups = list(_grouped(self._old, largest))
        self._clock = clock
        self._result: tuple[list[Segment], Compacted] | str = "it was broken off"
        self._unreadable = ""
        """Why a segment could not be read."""
        self._thread = threading.Thread(target=self._run, name="compacting", daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether there is no result yet."""
        return self._thread.is_alive()

    def finish(self) -> str:
        """Have the partition use the result; returns why there is none, or nothing."""
        if isinstance(self._result, str):
            return self._result
        self._partition.replace(self._old, *self._result)
        return ""

    def _run(self) -> None:
        try:
            with Worker([sys.executable, "-c", _PROGRAM], hash_seed=0) as worker:
                self._result = self._compact(worker)
        except WorkerEnded as error:
            self._result = self._unreadable or error.output or str(error)
        except (OSError, LocalFailure) as error:
            self._result = str(error)

    def _compact(self, worker: Worker) -> tuple[list[Segment], Compacted]:
        assert self._partition.compacted is not None, "its topic is compacted"
        start = self._partition.compacted.end
        sender = threading.Thread(target=self._send, args=(worker, start), daemon=True)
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
        return [segment for segment in made if segment.size], Compacted(end, horizon)

    def _send(self, worker: Worker, start: int) -> None:
        """First what is not compacted yet, to find the newest record of each key, then everything."""
        worker.send((start, len(self._groups), self._clock, self._aborted))
        ends = [*(segment.base for segment in self._old[1:]), sys.maxsize]
        new = [segment for segment, end in zip(self._old, ends, strict=True) if end > start]
        try:
            for group in (new, *self._groups):
                pieces = (segment.pieces(segment.extent(complete=True)) for segment in group)
                _send(worker.send, chain.from_iterable(pieces))
        except (OSError, LocalFailure) as error:
            self._unreadable = str(error)
            worker.kill()  # it would wait for the rest


def work() -> None:
    """What the process does."""
    os.nice(_NICE)
    with suppress(OSError):  # Linux only: if memory runs out, this process is the one to end
        Path("/proc/self/oom_score_adj").write_text("1000")
    parent = ParentProcess()
    if (task := parent.receive(tuple[int, int, Clock, list[tuple[int, int, int]]])) is None:
        return
    start, groups, clock, aborted = *task[:3], AbortedBatches(task[3])
    try:
        pieces = _received(parent.receive)
        known = find_newest(pieces, start, aborted=aborted)
        deque(pieces, maxlen=0)  # it may have had enough keys before the end
        parent.send(known.end)
        compactor = Compactor(known, clock, aborted)
        for _ in range(groups):
            _send(parent.send, compactor.run(_received(parent.receive)))
        parent.send(compactor.horizon)
    except NoCodec as error:
        sys.exit(str(error))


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
