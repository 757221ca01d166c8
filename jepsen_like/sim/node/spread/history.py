"""What Kafka clients have written and read, and its comparison with the contents of a cluster (K2, K6)."""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

from jepsen_like.sim.machines.topics import decode_keys
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from statemachines.topics.kafka.schema import Message
from statemachines.topics.partitions.batch import batches
from statemachines.topics.transactions import TopicPartition

Location: TypeAlias = tuple[TopicPartition, int]
"""A partition, and an offset in it."""


@dataclass(slots=True)
class Write:
    """A transaction, or one record outside transactions. The keys of its records begin with its name and a slash."""

    name: str
    producer: int
    is_transaction: bool
    records: dict[str, Location] = field(default_factory=dict)
    """The acknowledged records by key, except in topics that get deleted."""
    offset: Location | None = None
    """What the consumer group with the write's name commits: the offset after one of `records`."""
    may_be_visible: bool = False
    acknowledged_at: Micros | None = None


class History:
    """The writes of all clients, and the records that `read_committed` has shown during the run."""

    def __init__(self) -> None:
        self.writes: dict[str, Write] = {}
        self.seen: dict[Location, str] = {}

    def begin(self, producer: int, *, is_transaction: bool) -> Write:
        name = f"w{len(self.writes)}"
        self.writes[name] = Write(name, producer, is_transaction, may_be_visible=not is_transaction)
        return self.writes[name]

    def observe(self, records: Mapping[Location, str]) -> None:
        self._check_visible("K2", records)
        for location, key in records.items():
            if self.seen.setdefault(location, key) != key:
                raise Violation("K2", f"{location} has both {self.seen[location]} and {key}")

    def check_contents(
        self, oracle: str, records: Mapping[Location, str], offsets: Mapping[str, int], moment: Micros
    ) -> None:
        """Check all visible records and committed offsets of a cluster that must have the writes up to `moment`."""
        self._check_visible(oracle, records)
        if repeated := [key for key, count in Counter(records.values()).items() if count > 1]:
            raise Violation(oracle, f"{repeated} are stored twice")
        for write in self.writes.values():
            present = {key: records.get(location) == key for key, location in write.records.items()}
            if write.offset is not None and (write.is_transaction or write.name in offsets):
                present["the offset"] = write.name in offsets
            if any(present.values()) and not (all(present.values()) and write.may_be_visible):
                raise Violation(oracle, f"{write.name} is torn: {present}")
            if write.offset is not None and offsets.get(write.name) not in (None, write.offset[1]):
                raise Violation(
                    oracle, f"{write.name} has the offset {offsets[write.name]}, not {write.offset}"
                )
            if (
                write.acknowledged_at is not None
                and write.acknowledged_at <= moment
                and not all(present.values())
            ):
                raise Violation(oracle, f"{write.name} was acknowledged, and is lost: {write.records}")

    def _check_visible(self, oracle: str, records: Mapping[Location, str]) -> None:
        for location, key in records.items():
            if not self.writes[key.partition("/")[0]].may_be_visible:
                raise Violation(
                    oracle, f"{key} is visible at {location}, and its producer has not committed it"
                )


def visible_records(fetched: Message) -> Iterator[tuple[int, str]]:
    """Yield the offsets and keys that a consumer with `read_committed` takes from a partition's Fetch response."""
    data, aborting = fetched["records"] or b"", set[int]()
    aborted = sorted((each["first"], each["producer"]) for each in fetched["aborted"] or ())
    for at, batch in batches(data):
        while aborted and aborted[0][0] < batch.end:
            aborting.add(aborted.pop(0)[1])
        if batch.is_marker:
            aborting.discard(batch.producer)
        elif batch.producer not in aborting:
            yield from decode_keys(data[at : at + batch.size])
