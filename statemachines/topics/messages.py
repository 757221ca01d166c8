"""The argument and result types of the commands and queries of `Topics`."""

import msgspec

from statemachines.topics.consumer_groups import Committed, Joining, Phase


class Broker(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A node as Kafka clients see it: a broker id and an address."""

    id: int
    """The Kafka broker id, counted from 1."""
    node: int
    """The node's id in the Raft cluster."""
    host: str
    port: int
    away: bool = False
    """Whether the leader has marked the broker offline since its last announcement."""


class TopicView(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The metadata of a topic."""

    name: str
    partitions: int
    settings: dict[str, str]
    """The settings that were set explicitly. All others have their defaults."""
    born: int = 0
    """An id that distinguishes the topic from earlier and later topics of the same name."""
    logs: list[int] = []
    """The record group of each partition of a spread topic; otherwise empty."""

    def log_of(self, partition: int) -> int:
        """Return the number of a partition's record group, or 0 if the topic is not spread."""
        return self.logs[partition] if self.logs else 0


class Part(msgspec.Struct, frozen=True, array_like=True):
    """A request to read one partition from an offset."""

    topic: str
    partition: int
    offset: int
    most: int
    """The maximum number of bytes to read. A single batch may exceed the limit."""


class Read(msgspec.Struct, frozen=True, array_like=True):
    """The result of reading one partition: its offsets and some record batches."""

    code: int
    """The Kafka error code, or 0 on success."""
    start: int = -1
    """The log start offset: the first offset that is retained."""
    end: int = -1
    """The log end offset: the offset that the next record will get."""
    records: bytes = b""
    stable: int = -1
    """The last stable offset: the start of the first open transaction, or `end` if none is open."""
    aborted: list[tuple[int, int, int]] = []
    """For `read_committed`, the aborted transactions in `records`: producer id, first offset, marker offset."""


class CleanupProgress(msgspec.Struct, frozen=True, array_like=True):
    """How far retention and compaction have got in one replica of a partition."""

    start: int
    """The log start offset: the first offset that is retained."""
    compacted: int = 0
    """The offset before which each key has only one record."""
    purged: int = 0
    """The offset from which every deleted key still has its tombstone."""


class PartitionView(msgspec.Struct, frozen=True, array_like=True):
    """A partition's offsets, as in `Read`, and the size of one replica in bytes."""

    topic: str
    partition: int
    start: int
    end: int
    stable: int
    size: int

    @classmethod
    def of_reads(
        cls, parts: list[Part], reads: list[Read], sizes: dict[str, list[int]]
    ) -> dict[tuple[str, int], PartitionView]:
        """Combine the results of `Topics.read` and `Topics.sizes`. Skip partitions that were deleted meanwhile."""
        return {
            (part.topic, part.partition): cls(
                part.topic,
                part.partition,
                read.start,
                read.end,
                read.stable,
                sizes[part.topic][part.partition],
            )
            for part, read in zip(parts, reads, strict=True)
            if read.end >= 0 and part.partition < len(sizes.get(part.topic, ()))
        }


class ProducerView(msgspec.Struct, frozen=True, array_like=True):
    """The state of an idempotent producer in one partition."""

    producer: int
    epoch: int
    sequence: int
    """The sequence number of the producer's last record."""
    open_since: int | None
    """The first offset of the producer's open transaction, or None."""


class Commit(msgspec.Struct, frozen=True, array_like=True):
    """A committed offset together with its topic and partition."""

    topic: str
    partition: int
    committed: Committed


class GroupView(msgspec.Struct, frozen=True, array_like=True):
    """The description of a consumer group and its members, without committed offsets."""

    name: str
    protocol_type: str
    phase: Phase
    generation: int
    protocol: str
    members: list[tuple[Joining, bytes]]
    """Each member with its encoded partition assignment."""


class Waits(msgspec.Struct, frozen=True, array_like=True):
    """The timeouts that the coordinator enforces for one consumer group."""

    group: str
    joining: bool
    """Whether the group is waiting for its members to rejoin."""
    generation: int
    rebalance_ms: int
    """How long the members have to rejoin."""
    sessions: list[tuple[str, int]]
    """Each member's id and session timeout in milliseconds."""
