"""`TopicStore`, the topics and partitions of one Raft group."""

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter

from raftlog import Context
from raftlog.extend import LogClock
from raftlog.past.levels import RELEASE_0_5
from statemachines.topics import snapshot
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import CleanupProgress, Part, ProducerView, Read
from statemachines.topics.partitions.append_buffer import FILE_BYTES, RecordFolder
from statemachines.topics.partitions.compaction import CompactionProcess
from statemachines.topics.partitions.fetch import ReadPlan, run_reads
from statemachines.topics.partitions.partition import Partition
from statemachines.topics.settings import max_batch_bytes
from statemachines.topics.topic import Topic

_COMPACTION_BACKOFF_MS = 60_000
_MIN_STAMP_MS, _MAX_STAMP_MS = 500, 60_000
_DISK_LIMIT_LEVEL = 12
"""The first level at which scarce disk space limits the records."""
_MIN_DISK_COPIES = 1.1
"""Compaction and partial deletions rewrite some files."""
_STAMPS_PER_LIMIT = 20
"""How often an idle log is stamped within an age limit. A new term loses the time since the last stamp."""


class TopicStore:
    """Finds, reads, trims and compacts partitions, for both `Topics` and `RecordGroup`."""

    def __init__(self, *, has_catalog: bool) -> None:
        """`has_catalog` means that a topic which is missing here does not exist."""
        self.topics: dict[str, Topic] = {}
        self.folder: RecordFolder | None = None
        self.level = Context().level
        """The feature level as of the entry being applied."""
        self._has_catalog = has_catalog
        self._compacting: CompactionProcess | None = None
        self.clock = LogClock()
        self._shortest_limit: tuple[int, int | None] | None = None
        """A log time, and the cached result of `_find_shortest_limit` at that time."""

    def topic(self, name: str) -> Topic:
        if name not in self.topics:
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name!r}")
        return self.topics[name]

    def check_listed(self, topic: str, partition: int) -> None:
        """Raise `TopicsError` unless the catalog has a partition, whichever group stores it."""
        if partition < 0 and self.level < RELEASE_0_5:
            # Logged commands have faulted here, and replays must get the same result.
            raise ValueError(f"the partition {partition} is negative")
        count = self.topic(topic).count
        if not 0 <= partition < count:
            reason = f"{topic!r} has {count} partitions, from 0 on, and no {partition}"
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, reason)

    def partition(self, topic: str, partition: int) -> Partition:
        """Return a partition, or raise `TopicsError` if this group does not store it."""
        if (known := self.topics.get(topic)) and (stored := known.partitions.get(partition)):
            return stored
        if not self._has_catalog:
            reason = f"this record group has no partition {partition} of {topic!r}"
            raise TopicsError(Code.NOT_LEADER_OR_FOLLOWER, reason)
        self.check_listed(topic, partition)
        reason = (
            f"partition {partition} of {topic!r} is in record group {self.topics[topic].logs[partition]}: "
            "use a Kafka client, or call that group (`raftlog docs topics#spreading`)"
        )
        raise TopicsError(Code.NOT_LEADER_OR_FOLLOWER, reason)

    def check_size(self, context: Context, topic: str, batch: bytes) -> None:
        """Raise `TopicsError` if a batch exceeds its topic's limit, or what scarce disks have space for."""
        limit = int(self.topics[topic].settings.get("max.message.bytes", max_batch_bytes(context.level)))
        if len(batch) > limit:
            reason = f"the batch has {len(batch):,} bytes, and the limit of {topic!r} is {limit:,}"
            raise TopicsError(Code.MESSAGE_TOO_LARGE, reason)
        if (
            context.table_limit
            and context.level >= _DISK_LIMIT_LEVEL
            and sum(self._partition_sizes()) + len(batch) > context.table_limit
        ):
            reason = (
                f"the disks have space for {context.table_limit:,} bytes of records: delete records or topics, or "
                "enlarge the disks"
            )
            raise TopicsError(Code.NOT_ENOUGH_REPLICAS, reason)  # which producers retry in order

    def disk_usage(self) -> tuple[int, int, int, float]:
        """Return the fields of `DiskUsage`. A command may be running in another thread."""
        sizes = self._partition_sizes()
        size = sum(sizes)
        # Snapshots share full files, but each of up to three copies the last file of every partition.
        copied = 3 * sum(min(each, FILE_BYTES) for each in sizes)
        return size, size, size, _MIN_DISK_COPIES + copied / max(1, size)

    def _partition_sizes(self) -> list[int]:
        return [part.size for topic in list(self.topics.values()) for part in list(topic.partitions.values())]

    def read(self, parts: list[Part], max_bytes: int, *, committed: bool) -> list[Read]:
        return run_reads([self._plan_read(part, committed=committed) for part in parts], max_bytes)

    def producers(self, topic: str, partition: int) -> list[ProducerView]:
        log = self.partition(topic, partition)
        return [
            ProducerView(id, producer.epoch, producer.sent[-1].last, log.open_since(id))
            for id, producer in log.producers().items()
        ]

    def cleanup_progress(self, topic: str, partition: int) -> CleanupProgress:
        log = self.partition(topic, partition)
        if log.compacted is None:
            return CleanupProgress(log.start)
        return CleanupProgress(log.start, log.compacted.end, log.compacted.purged_end)

    def check_deletion_policy(self, topic: str, partition: int) -> None:
        self.partition(topic, partition)
        if self.topics[topic].is_only_compacted:
            reason = (
                f"{topic!r} is only compacted: to delete records, set its cleanup.policy to 'compact,delete'"
            )
            raise TopicsError(Code.POLICY_VIOLATION, reason)

    def delete_records(self, topic: str, partition: int, before: int) -> int:
        log = self.partition(topic, partition)
        if not -1 <= before <= log.end:
            reason = f"{topic!r} has records up to offset {log.end} in partition {partition}, not {before}"
            raise TopicsError(Code.OFFSET_OUT_OF_RANGE, reason)
        log.trim(log.end if before == -1 else before)
        if self.level >= RELEASE_0_5:
            log.erase_trimmed()
        return log.start

    def expired_segments(self, now: int) -> Iterator[tuple[Partition, int]]:
        return chain.from_iterable(topic.expired(now) for topic in self.topics.values())

    def expire(self, now: int) -> None:
        for part, count in list(self.expired_segments(now)):
            part.drop(count)

    def surplus(self, now: int) -> list[tuple[str, int, int]]:
        return [
            (name, *surplus)
            for name, topic in self.topics.items()
            for surplus in topic.expired_compacted(now)
        ]

    def needs_stamp(self, now: int, other_limits: Iterable[int] = ()) -> bool:
        """See `Topics.needs_stamp`. `other_limits` are the pending age limits outside this store, in milliseconds."""
        if (idle_ms := (now - self.clock.log_time) // 1000) < _MIN_STAMP_MS:
            return False
        if self._shortest_limit is None or self._shortest_limit[0] != self.clock.log_time:
            self._shortest_limit = self.clock.log_time, self._find_shortest_limit(other_limits)
        limit = self._shortest_limit[1]
        return limit is not None and idle_ms >= min(limit // _STAMPS_PER_LIMIT, _MAX_STAMP_MS)

    @property
    def is_compacting(self) -> bool:
        return self._compacting is not None

    def finish_compaction(self) -> str:
        """Install the result of a pass that has ended. Return the reason if it has failed, or else an empty string."""
        if self._compacting is None or self._compacting.is_running:
            return ""
        ended, self._compacting = self._compacting, None
        self._shortest_limit = None  # the pass may have set delete horizons
        return ended.finish()

    def compact(self, now: int | None) -> str:
        """Finish a compaction pass, and start the next: see `Topics.compact`."""
        if (failure := self.finish_compaction()) or self.is_compacting:
            return failure
        time = self.clock.log_time // 1000 if now is None else now
        if due := self._due_partitions(time):
            self._compacting = CompactionProcess(topic.compaction_job(part, time) for topic, part in due)
        return ""

    def cleanup_failure(self) -> str:
        """Return why this replica keeps records that it should have removed, or an empty string."""
        for name, topic in self.topics.items():
            dirty = {part for _, part in topic.dirty_partitions(self.clock.log_time // 1000)}
            for number, part in topic.partitions.items():
                if (failure := part.compaction_failure) and part in dirty:
                    return f"could not compact partition {number} of {name!r}: {failure.reason}"
                if part.has_unerased_batch:
                    return (
                        f"partition {number} of {name!r} keeps deleted records in a batch that cannot be decoded: "
                        "delete the records again, or else delete the whole batch"
                    )
                if part.unreadable_before > part.start:
                    return (
                        f"partition {number} of {name!r} has a batch before offset {part.unreadable_before} that "
                        "cannot be decoded, so compaction keeps that batch and all later tombstones"
                    )
        if self.folder is not None and self.folder.removal_error:
            return f"a file of deleted records remains until the node restarts: {self.folder.removal_error}"
        return ""

    def shift_times(self, gap: int) -> None:
        for topic in self.topics.values():
            for part in topic.partitions.values():
                part.shift_times(gap)
                if self.level >= RELEASE_0_5:
                    part.delay_tombstones(gap)

    def restore(self, head: snapshot.Head, fill: snapshot.Fill, numbers: dict[str, list[int]]) -> None:
        """Load a snapshot's topics. Partitions are numbered from 0 on, unless their topic is in `numbers`."""
        for name, settings, states in head.topics:
            topic = self.topics[name] = Topic(settings, head.born.get(name, 0))
            for number, state in zip(numbers.get(name) or range(len(states)), states, strict=True):
                part = topic.partitions[number] = Partition(self.folder, 0)
                part.restore(state, fill)

    def _find_shortest_limit(self, other_limits: Iterable[int]) -> int | None:
        """Return the shortest age limit that is pending, in milliseconds, or None if nothing has an age."""
        limits = list(other_limits)
        for topic in self.topics.values():
            limits += topic.pending_limits(self.clock.log_time // 1000)
            # Producers age too, and records may get a limit later.
            if any(part.end for part in topic.partitions.values()):
                limits.append(_MAX_STAMP_MS * _STAMPS_PER_LIMIT)
        return min(limits, default=None)

    def _due_partitions(self, now: int) -> list[tuple[Topic, Partition]]:
        """Return the partitions for the next compaction pass, dirtiest first.

        A pass ends at its first failure. So topics with a failure come last, and after them the failed partitions,
        which take turns and share a backoff.
        """
        fresh: list[tuple[tuple[bool, float], Topic, Partition]] = []
        failed: list[tuple[int, Topic, Partition]] = []
        for topic in self.topics.values():
            if not (dirty := topic.dirty_partitions(now)):
                continue
            has_failure = any(part.compaction_failure for _, part in dirty)
            for ratio, part in dirty:
                if part.compaction_failure is None:
                    fresh.append(((has_failure, -ratio), topic, part))
                else:
                    failed.append((part.compaction_failure.time, topic, part))
        due = [(topic, part) for _, topic, part in sorted(fresh, key=itemgetter(0))]
        if all(now >= time + _COMPACTION_BACKOFF_MS for time, _, _ in failed):
            due += [(topic, part) for _, topic, part in sorted(failed, key=itemgetter(0))]
        return due

    def _plan_read(self, part: Part, *, committed: bool) -> ReadPlan:
        try:
            return ReadPlan.of(self.partition(part.topic, part.partition), part, committed=committed)
        except TopicsError as error:
            return ReadPlan(Read(error.code), part)
