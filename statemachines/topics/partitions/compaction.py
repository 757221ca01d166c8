"""Log compaction: keeps only the newest record of each key, and removes tombstones after their retention time.

The algorithm (`build_offset_map`, then `Compactor`) is a pure function from batches to batches. Offsets and
sequence numbers do not change. The first pass that meets a tombstone removes the older records of its key and sets
the delete horizon. The tombstone stays until then, so that consumers who read the older records still see the
deletion. As in Kafka, the horizon is stored in the batch.

Only ended transactions are compacted. Aborted records supersede nothing, and are removed together with the markers.

Each node compacts on its own schedule: `Topics.compact` creates a `CompactionJob` for each dirty partition, and
`CompactionProcess` streams the jobs through a child process while the node keeps serving.

Compaction through the log would make replicas wait for the slowest, and every replay would repeat the work. Retention
is different: the leader decides what it removes, and puts the resulting offset into the log. Record files are split by
position in the partition, so that all nodes write the same files.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from raftlog.extend import LocalFailure, ParentProcess, Worker, WorkerEnded
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, with_records
from statemachines.topics.partitions.compression import Unreadable, compress, decompress
from statemachines.topics.partitions.isolation import AbortedBatches, aborted_within
from statemachines.topics.partitions.partition import Compacted, CompactionFailure, Partition
from statemachines.topics.partitions.records import Malformed, Record, records, with_time
from statemachines.topics.partitions.segments import Segment

MAX_KEYS = 500_000
"""The maximum number of distinct keys in one compaction pass. Each key takes about 150 bytes of memory."""
_MAX_RECORDS = 500_000
"""The maximum number of records in a batch that is compacted. Real clients send far fewer."""
_DIGEST_BYTES = 16
_CHUNK_BYTES = 1 << 20
_MAX_PARTITIONS, _MAX_BYTES = 1000, 256 << 20
"""Limits per child process, since its output needs extra disk space. A single partition may exceed them."""
_INT64 = range(-(1 << 63), 1 << 63)
_MAX_HORIZON = 1 << 52
"""A delete horizon that is never reached, and that leaves room for the timestamp deltas of the batch's records."""
_NICE = 10
_PROGRAM = "from statemachines.topics.partitions.compaction import work; work()"


class OffsetMap(NamedTuple):
    """The offset of the newest record of each key, in the part of a partition that was scanned."""

    offsets: dict[bytes, int]
    end: int
    """The offset at which the scan stopped."""


class TombstoneClock(NamedTuple):
    """The `Compacted.tombstone_time` and the tombstone retention (`delete.retention.ms`), both in milliseconds."""

    now: int
    retention_ms: int


def build_offset_map(
    pieces: Iterable[bytes], start: int, max_keys: int = MAX_KEYS, aborted: Container[Batch] = ()
) -> OffsetMap:
    """Scan the batches from offset `start` and map each key to its newest offset, until the key limit is reached."""
    offsets: dict[bytes, int] = {}
    end = start
    for data, batch in whole_batches(pieces):
        with suppress(Unreadable, Malformed):
            is_skipped = batch.is_marker or batch in aborted
            for record in () if is_skipped else records(_content(data, batch), batch.records):
                if (offset := batch.offset + record.offset_delta) < start or record.key is None:
                    continue
                if len(offsets) >= max_keys:
                    return OffsetMap(offsets, offset)
                offsets[_key_digest(record.key)] = offset
        end = max(end, batch.end)
    return OffsetMap(offsets, end)


class Compactor:
    """Removes superseded records and expired tombstones from one partition.

    The caller must pass the partition's batches in order, starting with the first batch.
    """

    def __init__(self, offset_map: OffsetMap, clock: TombstoneClock, aborted: Container[Batch] = ()) -> None:
        self.horizon = 0
        """The latest delete horizon among the retained tombstones, in milliseconds, or 0 if none is pending."""
        self.purged = 0
        """The offset after the last expired tombstone that was removed as its key's newest record, or 0."""
        self._offset_map = offset_map
        self._clock = clock
        self._aborted = aborted
        self.all_readable = True
        """False after an unreadable batch. Later tombstones must then stay, since they may delete its records."""

    def run(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Compact a stream of batches, and yield the result in chunks."""
        out = bytearray()
        for data, batch in whole_batches(pieces):
            out += data if batch.offset >= self._offset_map.end else self._compact_batch(data, batch)
            if len(out) >= _CHUNK_BYTES:
                yield bytes(out)
                out.clear()
        yield bytes(out)

    def _compact_batch(self, data: bytes, batch: Batch) -> bytes:
        """Return a batch without its obsolete records, or b"" if no record remains."""
        if batch.is_marker or batch in self._aborted:
            return b""
        try:
            content = _content(data, batch)
            survivors = [record for record in records(content, batch.records) if self._keeps(record, batch)]
        except Unreadable, Malformed:
            self.all_readable = False
            return data
        if not survivors:
            return b""
        horizon = self._horizon(survivors, batch)
        if horizon is not None and horizon > self._clock.now:
            self.horizon = max(self.horizon, horizon)
        if len(survivors) == batch.records and horizon == batch.delete_horizon:
            return data
        # The horizon is stored in the base timestamp, so the records' deltas must shift by the same amount.
        base_time = batch.base_timestamp if horizon is None else horizon
        time_shift = batch.base_timestamp - base_time
        new_content = b"".join(
            with_time(content, record, record.time + time_shift)
            if time_shift
            else content[record.start : record.end]
            for record in survivors
        )
        latest = batch.base_timestamp + max(record.time for record in survivors)
        latest = max(_INT64[0], min(latest, _INT64[-1]))
        smaller = batch._replace(base_timestamp=base_time, max_timestamp=latest, records=len(survivors))
        return with_records(smaller, compress(batch.codec, new_content), horizon=horizon is not None)

    def _keeps(self, record: Record, batch: Batch) -> bool:
        if record.key is None:  # written before compaction was enabled
            return True
        offset = batch.offset + record.offset_delta
        if self._offset_map.offsets.get(_key_digest(record.key), -1) > offset:
            return False
        if (
            record.is_tombstone
            and batch.delete_horizon is not None
            and batch.delete_horizon <= self._clock.now
            and self.all_readable
        ):
            self.purged = max(self.purged, offset + 1)
            return False
        return True

    def _horizon(self, survivors: Sequence[Record], batch: Batch) -> int | None:
        """Return the delete horizon for a batch with the remaining records.

        Return None if there is no tombstone, or if the records that the tombstones delete may still exist. A batch
        also keeps its tombstones if a timestamp is too far from the horizon to be encoded.
        """
        if not any(record.is_tombstone for record in survivors):
            return None
        if batch.delete_horizon is not None or batch.end > self._offset_map.end:
            return batch.delete_horizon
        horizon = min(self._clock.now + self._clock.retention_ms, _MAX_HORIZON)
        fits = all(batch.base_timestamp + record.time - horizon in _INT64 for record in survivors)
        return horizon if fits else None


class CompactionJob:
    """The compaction of one partition: the closed segments at one moment, and the segments that replace them."""

    def __init__(
        self, partition: Partition, max_segment_bytes: int, now: int, retention_ms: int, until: int | None
    ) -> None:
        """Plan the job. Adjacent segments are merged up to `max_segment_bytes` bytes.

        The job stops at the first segment that was written after `until`. `now` and `until` are log times in
        milliseconds, and `retention_ms` is the retention of tombstones.
        """
        assert partition.compacted is not None, "the partition's topic must be compacted"
        self._partition = partition
        self._start, self._purged = partition.compacted.end, partition.compacted.purged_end
        self._old = partition.compactable_segments(until)
        self._aborted = aborted_within(partition.aborted, 0, partition.offset_after(len(self._old)))
        self._groups = list(_merge_groups(self._old, max_segment_bytes))
        self._now = now
        self._clock = TombstoneClock(partition.compacted.tombstone_time(now), retention_ms)
        self._result: tuple[list[Segment], Compacted, bool] | None = None
        self.size = sum(segment.size for segment in self._old)
        self.read_error = ""
        """The error from reading a segment, or an empty string."""

    def run(self, worker: Worker) -> None:
        """Pass the segments through the child process. Runs in a background thread."""
        sender = threading.Thread(target=self._send, args=(worker,), daemon=True)
        sender.start()
        try:
            end = worker.receive(int)
            new_segments = [
                self._partition.build_merged_segment(group, _receive_stream(worker.receive))
                for group in self._groups
            ]
            horizon, purged, all_readable = worker.receive(tuple[int, int, bool])
        except BaseException:
            worker.kill()  # unblocks the sender thread
            raise
        finally:
            sender.join()
        self._result = new_segments, Compacted(end, horizon, purged=max(purged, self._purged)), all_readable

    def install(self) -> bool:
        """Replace the partition's segments if `run` has succeeded, and return whether it has."""
        if self._result is None:
            return False
        segments, compacted, all_readable = self._result
        # Not in `run`: a new term may have shifted the times since.
        for segment, group in zip(segments, self._groups, strict=True):
            segment.written = max(source.written for source in group)
        self._partition.replace(self._old, [segment for segment in segments if segment.size], compacted)
        self._partition.unreadable_before = 0 if all_readable else compacted.end
        self._partition.compaction_failure = None
        return True

    def record_failure(self, reason: str) -> None:
        self._partition.compaction_failure = CompactionFailure(self._now, reason)

    def _send(self, worker: Worker) -> None:
        """Send the child the dirty segments for the offset map, and then all segments to be compacted."""
        worker.send((self._start, len(self._groups), self._clock, self._aborted))
        ends = [*(segment.base for segment in self._old[1:]), sys.maxsize]
        dirty_segments = [segment for segment, end in zip(self._old, ends, strict=True) if end > self._start]
        try:
            for group in (dirty_segments, *self._groups):
                pieces = (segment.pieces(segment.extent(complete=True)) for segment in group)
                _send_stream(worker.send, chain.from_iterable(pieces))
        except (OSError, LocalFailure) as error:
            self.read_error = str(error)
            worker.kill()  # the child would wait forever for the remaining data


class CompactionProcess:
    """Runs compaction jobs one after the other in one child process, since a start costs more than a small job.

    The child opens no files and only uses its pipes, so it exits with the node and leaves nothing behind.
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
        self._failure = "compaction was interrupted"
        self._thread = threading.Thread(target=self._run, name="compacting", daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether the jobs are still in progress."""
        return self._thread.is_alive()

    def finish(self) -> str:
        """Install the results of the jobs that succeeded. Return why the next job failed, or an empty string."""
        for job in self._jobs:
            if not job.install():
                job.record_failure(self._failure)
                break  # the next pass runs the remaining jobs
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
    """Run the child process: compact the partitions that the parent sends, until the parent closes the pipe."""
    os.nice(_NICE)
    with suppress(OSError):  # Linux only: if memory runs out, this process is the one to end
        Path("/proc/self/oom_score_adj").write_text("1000")
    parent = ParentProcess()
    while (task := parent.receive(tuple[int, int, TombstoneClock, list[tuple[int, int, int]]])) is not None:
        _compact_partition(parent, *task[:3], AbortedBatches(task[3]))


def whole_batches(pieces: Iterable[bytes]) -> Iterator[tuple[bytes, Batch]]:
    """Reassemble batches from arbitrary chunks, and yield the bytes and header of each batch."""
    rest = b""
    for piece in pieces:
        rest += piece
        at = 0
        while at + HEADER_BYTES <= len(rest) and at + (batch := Batch.read(rest, at)).size <= len(rest):
            yield rest[at : at + batch.size], batch
            at += batch.size
        rest = rest[at:]
    assert not rest, f"{len(rest)} bytes are left after the last batch"


def _content(data: bytes, batch: Batch) -> bytes:
    if batch.records > _MAX_RECORDS:
        raise Unreadable(f"{batch.records:,} records in one batch")
    return decompress(batch.codec, data[HEADER_BYTES:])


def _key_digest(key: bytes) -> bytes:
    """Return a short key unchanged, and a collision-resistant hash of a long key."""
    return key if len(key) < _DIGEST_BYTES else blake2b(key, digest_size=_DIGEST_BYTES).digest()


def _compact_partition(
    parent: ParentProcess, start: int, groups: int, clock: TombstoneClock, aborted: AbortedBatches
) -> None:
    pieces = _receive_stream(parent.receive)
    offset_map = build_offset_map(pieces, start, aborted=aborted)
    deque(pieces, maxlen=0)  # drain the input: the scan stops early at the key limit
    parent.send(offset_map.end)
    compactor = Compactor(offset_map, clock, aborted)
    for _ in range(groups):
        _send_stream(parent.send, compactor.run(_receive_stream(parent.receive)))
    parent.send((compactor.horizon, compactor.purged, compactor.all_readable))


def _merge_groups(segments: Sequence[Segment], max_bytes: int) -> Iterator[list[Segment]]:
    group: list[Segment] = []
    for segment in segments:
        if group and sum(member.size for member in group) + segment.size > max_bytes:
            yield group
            group = []
        group.append(segment)
    if group:
        yield group


def _send_stream(send: Callable[[bytes], None], pieces: Iterable[bytes]) -> None:
    """Send a stream of chunks, followed by an empty chunk that marks the end."""
    for piece in filter(None, pieces):
        send(piece)
    send(b"")


def _receive_stream(receive: Callable[[type[bytes]], bytes | None]) -> Iterator[bytes]:
    """Yield the chunks of one stream from `_send_stream`. Stop early if the other process exits."""
    while piece := receive(bytes):
        yield piece
