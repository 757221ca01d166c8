"""`RecordGroup`, the state machine that stores some partitions of spread topics."""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any, ClassVar

from raftlog import Context, Machine, SharedFile, command, query
from raftlog.extend import CheckpointAt, LogClock
from statemachines.conversions import Timestamp
from statemachines.topics import snapshot
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import (
    Admit,
    Checkpoint,
    Define,
    Delete,
    Delivery,
    Ends,
    Inbox,
    Instruction,
    Marker,
    Receipt,
    Reset,
)
from statemachines.topics.messages import Part, PartitionView, ProducerView, Read
from statemachines.topics.partitions.append_buffer import RecordFolder
from statemachines.topics.partitions.batch import check_batch, encode_marker
from statemachines.topics.partitions.partition import Partition
from statemachines.topics.store import TopicStore
from statemachines.topics.topic import Topic
from statemachines.topics.transactions import FENCED_EPOCH, TopicPartition


class RecordGroup(Machine):
    """Partitions that follow the instructions of their home. `raftlog topics spread` adds these state machines.

    The methods for records equal those of `Topics`.

    Invariants:
    - The applied instructions are a prefix of the home's outbox.
    - A transactional batch is appended only between its `Admit` and its `Marker`.

    Example:
        (orders,) = await client.call(Topics.topics, ["orders"])
        group = client.machine(f"topics.{orders.logs[0]}")
        (read,) = await group.call(RecordGroup.read, [Part("orders", 0, 0, 65_536)], 65_536)
    """

    console_view = "statemachines.topics.pages.console:record_group_view"
    part_roles = "statemachines.topics.roles:part_roles"
    commands_only_for_nodes: ClassVar[tuple[str, ...]] = ("follow",)

    def __init__(self) -> None:
        self._store = TopicStore(has_catalog=False)
        self._topics = self._store.topics
        self._inbox = Inbox()
        self._deleted = 0
        self._names: dict[int, str] = {}
        """The name of each topic by `Topic.born`."""
        self._marked: dict[TopicPartition, int] = {}
        """The number of each partition's last marker, oldest first. This only wakes readers, and is not saved."""

    # -- instructions

    @command
    def follow(self, context: Context, delivery: Delivery) -> Receipt:
        """Apply those instructions of the home that are due. Only nodes should call this."""
        previous = delivery.previous
        for issued in delivery.instructions:
            if self._inbox.checkpoint.id and self._inbox.checkpoint.entry == context.index:
                break  # the courier delivers the rest again
            if previous == self._inbox.applied:
                self._inbox.applied = issued.number
                self._apply_instruction(context, issued.instruction)
            previous = issued.number
        return self.receipt()

    @query
    def receipt(self) -> Receipt:
        """Return how far this record group has followed its home."""
        return Receipt(self._inbox.applied, self._deleted)

    @query
    def marked_since(self, number: int) -> tuple[int, list[TopicPartition]]:
        """Return the number of the last instruction, and the partitions that got a marker after `number`."""
        marked = takewhile(lambda place: self._marked[place] > number, reversed(self._marked))
        return self._inbox.applied, list(marked)

    @query
    def is_admitted(self, producer: int, epoch: int, topic: str, partition: int) -> bool:
        """Return whether a partition is part of the producer's open transaction."""
        admitted, known = self._inbox.admitted.get(producer), self._topics.get(topic)
        if admitted is None or known is None:
            return False
        return admitted.epoch == epoch and partition in admitted.partitions.get(known.born, ())

    # -- records

    @command(errors=[TopicsError])
    def append(self, context: Context, topic: str, partition: int, batch: bytes) -> int:
        """Append a record batch in Kafka's format, and return the offset of its first record."""
        log, known = self._store.partition(topic, partition), self._topics[topic]
        self._store.check_size(context, topic, batch)
        head = check_batch(batch, transactions=True)
        if head.is_transactional and not self.is_admitted(head.producer, head.epoch, topic, partition):
            raise TopicsError(
                Code.INVALID_TXN_STATE, "the partition is in no open transaction of this producer"
            )
        if not head.is_transactional and head.producer in self._inbox.admitted:
            raise TopicsError(Code.INVALID_TXN_STATE, "this producer writes in transactions")
        return log.produce(context, batch, head, known.segment_bytes, known.segment_ms)

    @command(errors=[TopicsError])
    def delete_records(self, topic: str, partition: int, before: int) -> int:
        """Delete a partition's records before an offset (-1 for all), and return the new start offset."""
        return self._store.delete_records(topic, partition, before)

    @query(errors=[TopicsError])
    def may_delete_records(self, topic: str, partition: int) -> None:
        """Reject Kafka's DeleteRecords for a topic that is only compacted. `delete_records` ignores the policy."""
        self._store.check_deletion_policy(topic, partition)

    @query
    def read(self, parts: list[Part], most: int) -> list[Read]:
        """Read about `most` bytes in total from several partitions."""
        return self._store.read(parts, most, committed=False)

    @query
    def read_committed(self, parts: list[Part], most: int) -> list[Read]:
        """Read from several partitions like `read`, but stop at the first open transaction."""
        return self._store.read(parts, most, committed=True)

    @query(errors=[TopicsError])
    def offset_since(self, topic: str, partition: int, time: int) -> tuple[int, Timestamp] | None:
        """Return the offset and timestamp of the first record at or after `time` (milliseconds), or None."""
        return self._store.partition(topic, partition).offset_for_time(time)

    @query(errors=[TopicsError])
    def latest(self, topic: str, partition: int) -> tuple[int, int] | None:
        """Return the offset and timestamp of the record with the highest timestamp, or None if there is no record."""
        return self._store.partition(topic, partition).offset_of_max_timestamp()

    @query(errors=[TopicsError])
    def producers(self, topic: str, partition: int) -> list[ProducerView]:
        """Return the idempotent producers that a partition tracks."""
        return self._store.producers(topic, partition)

    @query
    def partition_sizes(self) -> dict[str, dict[int, int]]:
        """Return the size in bytes of each partition on this node, by topic and partition number."""
        return {
            name: {number: part.size for number, part in topic.partitions.items()}
            for name, topic in self._topics.items()
        }

    @query
    def partition_views(self, names: list[str] | None = None) -> list[PartitionView]:
        """Return the offsets and sizes of this group's partitions of the named topics, or of all topics."""
        return [
            PartitionView(name, number, part.start, part.end, part.stable, part.size)
            for name in (self._topics if names is None else dict.fromkeys(names))
            if name in self._topics
            for number, part in self._topics[name].partitions.items()
        ]

    @query
    def ends(self) -> Ends:
        """Return the log end offsets of all partitions."""
        return {
            topic.born: {number: part.end for number, part in topic.partitions.items()}
            for topic in self._topics.values()
        }

    # -- retention and compaction

    @query
    def needs_stamp(self, now: int) -> bool:
        """Return whether `stamp_log` is due: see `Topics.needs_stamp`."""
        return self._store.needs_stamp(now)

    @command
    def stamp_log(self) -> None:
        """Record the time in the log, so that idle time counts towards all ages. Needs feature level 10."""

    @query
    def has_expired(self, now: int) -> bool:
        """Return whether `expire` would remove anything at the log time `now`."""
        return any(self._store.expired_segments(now))

    @query
    def cleanup_failure(self) -> str:
        """Return why this node keeps records that it should have compacted or erased, or an empty string."""
        return self._store.cleanup_failure()

    @command
    def expire(self, context: Context) -> None:
        """Delete records beyond their topic's retention time or size."""
        self._store.expire(context.log_time)

    @query
    def surplus(self, now: int) -> list[tuple[str, int, int]]:
        """Return the expired records of compacted partitions: see `Topics.surplus`."""
        return self._store.surplus(now)

    @query
    def compact(self, now: int | None = None) -> str:
        """Start or finish a pass like `Topics.compact`, but never both, so that another record group can follow."""
        return self._store.finish_compaction() if self._store.is_compacting else self._store.compact(now)

    @query
    def is_compacting(self) -> bool:
        """Return whether a compaction pass has started on this node, and is not installed yet."""
        return self._store.is_compacting

    # -- snapshots

    def last_attached_checkpoint(self) -> CheckpointAt:
        return self._inbox.checkpoint

    def capture(self) -> snapshot.View:
        head = snapshot.Head([], [], {}, deleted=self._deleted, spread=self._inbox)
        return snapshot.capture(head, self._topics)

    def state_parts(self, view: snapshot.View, detail: str) -> Iterable[tuple[str, Iterable[bytes]]]:
        return (
            [(self.name, [snapshot.common_head(view)])] if detail == "quick" else snapshot.common_parts(view)
        )

    def write(self, view: Any) -> Iterator[bytes]:
        return snapshot.write(view)

    def write_shared(self, view: snapshot.View) -> Iterator[bytes | SharedFile]:
        return snapshot.write_shared(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self._restore(*snapshot.read(chunks))

    def restore_shared(self, chunks: Iterable[bytes | SharedFile], version: int) -> None:
        self._restore(*snapshot.read_shared(chunks))

    def _restore(self, head: snapshot.Head, fill: snapshot.Fill) -> None:
        assert isinstance(head.spread, Inbox), "this is no snapshot of a record group"
        self._inbox, self._deleted = head.spread, head.deleted
        self._names = {born: name for name, born in head.born.items()}
        self._store.restore(head, fill, self._inbox.numbers)

    @property
    def dropped_bytes(self) -> int:
        return 0 if self._store.folder is None else self._store.folder.removed_bytes

    def _report_disk_usage(self) -> tuple[int, int, int, float]:
        return self._store.disk_usage()

    def use_scratch_folder(self, folder: Path) -> None:
        self._store.folder = RecordFolder(folder)

    def remove_scratch_files(self) -> None:
        """Do nothing: each record file is deleted as soon as nothing refers to it."""

    def attach_log_clock(self, clock: LogClock) -> None:
        self._store.clock = clock.applied

    def shift_times(self, gap: int) -> None:
        self._store.shift_times(gap)

    def reach_feature_level(self, level: int) -> None:
        self._store.level = level

    # -- helpers

    def _apply_instruction(self, context: Context, instruction: Instruction) -> None:
        match instruction:
            case Define():
                self._define(instruction)
            case Delete(born):
                self._delete(born)
            case Admit():
                self._admit(instruction)
            case Marker():
                self._mark(context, instruction)
            case Checkpoint(id):
                self._inbox.checkpoint = CheckpointAt(id, context.index)
            case Reset(kept):
                self._reset(context, set(kept))

    def _define(self, define: Define) -> None:
        if (topic := self._topics.get(define.name)) is None or topic.born != define.born:
            if topic is not None:  # only after a restore without a consistent cut
                self._delete(topic.born)
            topic = self._topics[define.name] = Topic(define.settings, define.born)
            self._names[define.born] = define.name
        topic.settings, self._inbox.numbers[define.name] = define.settings, define.partitions
        topic.partitions = {
            number: topic.partitions.get(number) or Partition(self._store.folder, define.known_after)
            for number in define.partitions
        }
        topic.apply_cleanup_policy()

    def _delete(self, born: int) -> None:
        if (name := self._names.pop(born, None)) is None:
            return
        del self._inbox.numbers[name]
        for number, part in self._topics.pop(name).partitions.items():
            self._deleted = max(self._deleted, part.max_producer_id)
            self._marked.pop((name, number), None)
        # The home sends no marker for a deleted topic.
        for admitted in list(self._inbox.admitted.values()):
            admitted.partitions.pop(born, None)
            if not admitted.partitions:
                del self._inbox.admitted[admitted.producer]

    def _admit(self, admit: Admit) -> None:
        admitted = self._inbox.admitted.setdefault(admit.producer, Admit(admit.producer, admit.epoch, {}))
        for born, numbers in admit.partitions.items():
            admitted.partitions.setdefault(born, []).extend(numbers)

    def _mark(self, context: Context, marker: Marker) -> None:
        self._inbox.admitted.pop(marker.producer, None)
        data = encode_marker(marker.producer, marker.epoch, context.log_time // 1000, commit=marker.commit)
        for born, numbers in marker.partitions.items():
            if (name := self._names.get(born)) is None:
                continue
            topic = self._topics[name]
            for number in filter(topic.partitions.__contains__, numbers):
                topic.end_transaction(number, data, context.log_time, commit=marker.commit)
                self._marked.pop((name, number), None)
                self._marked[name, number] = self._inbox.applied

    def _reset(self, context: Context, kept: set[int]) -> None:
        for born in sorted(self._names.keys() - kept):
            self._delete(born)
        for admitted in list(self._inbox.admitted.values()):
            self._mark(context, Marker(admitted.producer, FENCED_EPOCH, False, admitted.partitions))
