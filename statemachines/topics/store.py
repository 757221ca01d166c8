"""`TopicStore`, the topics and partitions of one Raft group."""

from collections.abc import Iterator
from itertools import chain
from operator import itemgetter

from raftlog import Context
from statemachines.topics import snapshot
from statemachines.topics.append_buffer import RecordFolder
from statemachines.topics.compaction import CompactionProcess
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.fetch import ReadPlan, run_reads
from statemachines.topics.messages import Part, ProducerView, Read
from statemachines.topics.partition import Partition
from statemachines.topics.settings import max_batch_bytes
from statemachines.topics.topic import Topic

_ERASES_LEVEL = 10
"""The feature level from which deleting records also erases their bytes in a partly deleted segment."""
_REJECTS_NEGATIVE_LEVEL = 10
"""The feature level from which a negative partition is a declared error."""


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
        self._compaction_failure = ""

    def topic(self, name: str) -> Topic:
        if name not in self.topics:
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name!r}")
        return self.topics[name]

    def check_listed(self, topic: str, partition: int) -> None:
        """Raise `TopicsError` unless the catalog has a partition, whichever group stores it."""
        if partition < 0 and self.level < _REJECTS_NEGATIVE_LEVEL:
            # Earlier releases fault here, and replays and their replicas must get the same result.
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
            "use a Kafka client, or call that group (`raftlog docs spreading`)"
        )
        raise TopicsError(Code.NOT_LEADER_OR_FOLLOWER, reason)

    def check_size(self, topic: str, batch: bytes, level: int) -> None:
        """Raise `TopicsError` if a batch exceeds its topic's limit at a feature level."""
        limit = int(self.topics[topic].settings.get("max.message.bytes", max_batch_bytes(level)))
        if len(batch) > limit:
            reason = f"the batch has {len(batch):,} bytes, and the limit of {topic!r} is {limit:,}"
            raise TopicsError(Code.MESSAGE_TOO_LARGE, reason)

    def read(self, parts: list[Part], max_bytes: int, *, committed: bool) -> list[Read]:
        return run_reads([self._plan_read(part, committed=committed) for part in parts], max_bytes)

    def producers(self, topic: str, partition: int) -> list[ProducerView]:
        log = self.partition(topic, partition)
        return [
            ProducerView(id, producer.epoch, producer.sent[-1].last, log.open_since(id))
            for id, producer in log.producers().items()
        ]

    def delete_records(self, topic: str, partition: int, before: int) -> int:
        log = self.partition(topic, partition)
        if not -1 <= before <= log.end:
            reason = f"{topic!r} has records up to offset {log.end} in partition {partition}, not {before}"
            raise TopicsError(Code.OFFSET_OUT_OF_RANGE, reason)
        log.trim(log.end if before == -1 else before)
        if self.level >= _ERASES_LEVEL:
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

    @property
    def is_compacting(self) -> bool:
        return self._compacting is not None

    def finish_compaction(self) -> str:
        """Install the result of a pass that has ended. Return the reason if it has failed, or else an empty string."""
        if self._compacting is None or self._compacting.is_running:
            return ""
        ended, self._compacting = self._compacting, None
        self._compaction_failure = ended.finish()
        return self._compaction_failure

    def compact(self, now: int) -> str:
        """Finish a compaction pass, and start the next: see `Topics.compact`."""
        if (failure := self.finish_compaction()) or self.is_compacting:
            return failure
        if due := [
            (*dirty, topic) for topic in self.topics.values() for dirty in topic.dirty_partitions(now)
        ]:
            due.sort(key=itemgetter(0), reverse=True)
            self._compacting = CompactionProcess(topic.compaction_job(part, now) for _, part, topic in due)
        else:
            self._compaction_failure = ""
        return ""

    def cleanup_failure(self) -> str:
        """Return why this replica keeps records that it should have removed, or an empty string."""
        if self._compaction_failure:
            return f"could not compact a partition: {self._compaction_failure}"
        for name, topic in self.topics.items():
            for number, part in topic.partitions.items():
                if part.has_unerased_batch:
                    return (
                        f"partition {number} of {name!r} keeps deleted records in a batch that cannot be decoded: "
                        "install cramjam and delete the records again, or delete the whole batch"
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

    def restore(self, head: snapshot.Head, fill: snapshot.Fill, numbers: dict[str, list[int]]) -> None:
        """Load a snapshot's topics. Partitions are numbered from 0 on, unless their topic is in `numbers`."""
        for name, settings, states in head.topics:
            topic = self.topics[name] = Topic(settings, head.born.get(name, 0))
            for number, state in zip(numbers.get(name) or range(len(states)), states, strict=True):
                part = topic.partitions[number] = Partition(self.folder, 0)
                part.restore(state, fill)

    def _plan_read(self, part: Part, *, committed: bool) -> ReadPlan:
        try:
            return ReadPlan.of(self.partition(part.topic, part.partition), part, committed=committed)
        except TopicsError as error:
            return ReadPlan(Read(error.code), part)
