"""A Kafka topic: its partitions, its settings, and the retention and compaction decisions that follow from them."""

from collections.abc import Iterator

from statemachines.topics.partitions.batch import Batch
from statemachines.topics.partitions.compaction import CompactionJob
from statemachines.topics.partitions.partition import Compacted, Partition
from statemachines.topics.settings import DEFAULTS, MIN_SEGMENT_BYTES, split_list


class Topic:
    """Partitions that share the same settings."""

    def __init__(self, settings: dict[str, str], born: int = 0) -> None:
        self.settings = settings
        self.born = born
        """An id from `IdSource` that distinguishes the topic from others of its name; 0 before version 3."""
        self.partitions: dict[int, Partition] = {}
        """The partitions that this group stores, by ascending number."""
        self.logs: list[int] = []
        """In the home, the record group of each partition of a spread topic; otherwise empty."""

    @property
    def count(self) -> int:
        """The number of partitions in the home's catalog."""
        return len(self.logs or self.partitions)

    @property
    def is_only_compacted(self) -> bool:
        """Whether the policy promises to keep the newest record of each key."""
        return self._has_policy("compact") and not self._has_policy("delete")

    def end_transaction(self, partition: int, marker: bytes, log_time: int, *, commit: bool) -> None:
        """Append a transaction's encoded marker to a partition."""
        part, batch = self.partitions[partition], Batch.read(marker)
        part.append(marker, batch, log_time, self.segment_bytes, self.segment_ms)
        part.end_transaction(batch.producer, commit=commit)

    def setting(self, name: str) -> int:
        """Return the value of an integer setting, or its default."""
        return int(self._text(name))

    @property
    def segment_bytes(self) -> int:
        """The maximum size of a segment in bytes."""
        return max(self.setting("segment.bytes"), MIN_SEGMENT_BYTES)

    @property
    def segment_ms(self) -> int:
        """The age at which the active segment is rolled. Records in the active segment are not compacted."""
        age = self.setting("segment.ms")
        return min(age, self.setting("max.compaction.lag.ms")) if self._has_policy("compact") else age

    def apply_cleanup_policy(self) -> None:
        """Enable compaction in the partitions if the policy asks for it. Call after changing settings or partitions."""
        if self._has_policy("compact"):
            for part in self.partitions.values():
                part.compacted = part.compacted or Compacted()

    def expired(self, now: int) -> Iterator[tuple[Partition, int]]:
        """Yield each partition that has expired segments at the log time `now`, with the number of these segments.

        Compacted partitions are skipped: their segments differ between replicas, so a command that counted them
        would not be deterministic.
        """
        for part in self.partitions.values() if self._has_policy("delete") else ():
            if part.compacted is None and (count := self._expired(part, now)):
                yield part, count

    def expired_compacted(self, now: int) -> Iterator[tuple[int, int]]:
        """Yield the number of each compacted partition with expired records, and the offset at which those end."""
        if self._has_policy("delete"):
            for at, part in self.partitions.items():
                if part.compacted is not None and (count := self._expired(part, now)):
                    yield at, part.offset_after(count)

    def dirty_partitions(self, now: int) -> list[tuple[float, Partition]]:
        """Return (dirty ratio, partition) for each partition that needs compaction. `now` is in milliseconds."""
        if not self._has_policy("compact"):
            return []
        min_ratio = float(self._text("min.cleanable.dirty.ratio"))
        overdue = now - self.setting("max.compaction.lag.ms")
        until = self._compacted_until(now)
        return [
            (ratio, part)
            for part in self.partitions.values()
            if (ratio := part.dirty_ratio(now, until))
            and (ratio >= min_ratio or part.is_dirty_since(overdue))
        ]

    def compaction_job(self, part: Partition, now: int) -> CompactionJob:
        """Plan the compaction of a partition.

        If the policy includes `delete`, segments are not merged, because old records would inherit the age of the
        newest segment.
        """
        largest = 0 if self._has_policy("delete") else self.segment_bytes
        retention_ms = self.setting("delete.retention.ms")
        return CompactionJob(part, largest, now, retention_ms, self._compacted_until(now))

    def pending_limits(self, now: int) -> Iterator[int]:
        """Yield the age limits that some records have yet to reach at the log time `now`, all in milliseconds."""
        if not (written := max((part.written for part in self.partitions.values()), default=0)):
            return
        limits = [self.segment_ms]
        if self._has_policy("delete"):
            limits.append(self.setting("retention.ms"))
        if self._has_policy("compact"):
            limits += self.setting("min.compaction.lag.ms"), self.setting("max.compaction.lag.ms")
            if any(part.has_aging_tombstones(now) for part in self.partitions.values()):
                yield self.setting("delete.retention.ms")
        yield from (limit for limit in limits if limit > 0 and written // 1000 + limit >= now)

    def _compacted_until(self, now: int) -> int | None:
        """Return the latest append time that `min.compaction.lag.ms` allows to compact, or None for no limit."""
        return now - lag if (lag := self.setting("min.compaction.lag.ms")) else None

    def _expired(self, part: Partition, now: int) -> int:
        age = self.setting("retention.ms")
        return part.count_expired(now - age * 1000 if age >= 0 else 0, self.setting("retention.bytes"))

    def _text(self, name: str) -> str:
        return self.settings.get(name, DEFAULTS[name])

    def _has_policy(self, name: str) -> bool:
        return name in split_list(self._text("cleanup.policy"))
