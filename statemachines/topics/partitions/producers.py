"""The sequence numbers of idempotent producers, which decide whether a batch is new, a duplicate or out of order.

The error codes follow from how clients react:

- All clients report `DUPLICATE_SEQUENCE_NUMBER` as success, so that code needs proof.
- After `OUT_OF_ORDER_SEQUENCE_NUMBER` or `UNKNOWN_PRODUCER_ID` for its oldest batch, Java's client resends the records
  in a new epoch, where no duplicate is recognized. librdkafka may stop for good, and aiokafka never returns to
  sequence 0. So a producer whose state is lost must be able to continue with its own numbers.
- After `NOT_ENOUGH_REPLICAS`, all clients resend the same batches, oldest first.
- After `INVALID_RECORD`, all clients report the batch as failed, and do not resend it.
"""

from itertools import islice, takewhile
from typing import NoReturn

import msgspec

from raftlog.past.levels import RELEASE_0_5
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.partitions.batch import Batch

_DUPLICATE_WINDOW = 5
"""The number of recent batches per producer whose offsets are remembered: Kafka's in-flight limit."""
_KEPT_PRODUCERS = 1_000
"""The number of most recent producers that a partition tracks however long they are idle."""
_RETRY_MICROS = 15 * 60 * 1_000_000
"""How long every producer is tracked. By default, Java's client retries for 2 minutes, and librdkafka for 5."""
_MAX_PRODUCERS = 200_000
"""The number of tracked producers at which further producers must wait."""
_MAX_OFFERS = 32
_MAX_DELETED_NAMES = 10_000
_SEQUENCE_RANGE = 1 << 31
_MAX_BEHIND = _SEQUENCE_RANGE // 2
"""Sequence numbers wrap around. A number that is further behind than this counts as ahead."""


class Sent(msgspec.Struct, frozen=True, array_like=True):
    """The sequence range and base offset of a batch that an idempotent producer has appended."""

    first: int
    """The sequence number of the batch's first record."""
    last: int
    offset: int


class Producer(msgspec.Struct, frozen=True, array_like=True):
    """The epoch and the most recent batches of an idempotent producer in one partition."""

    epoch: int
    sent: tuple[Sent, ...]
    appended: int = 0
    """How many consecutive sequence numbers before `due` the partition has appended, up to `_MAX_BEHIND`."""
    active: int = 0
    """The log time of the last change in microseconds."""
    offers: tuple[int, ...] = ()
    """While `sent` is empty, the ascending sequence numbers at which the producer has tried to resume."""

    @property
    def due(self) -> int:
        """The sequence number of the next record."""
        return (self.sent[-1].last + 1) % _SEQUENCE_RANGE

    @property
    def window(self) -> int:
        """The number of records in `sent`."""
        return (self.due - self.sent[0].first) % _SEQUENCE_RANGE

    @property
    def is_legacy(self) -> bool:
        """Whether the state is from below `RELEASE_0_5`, and so has only `epoch` and `sent`."""
        return not self.appended and not self.offers


class Producers:
    """The idempotent producers of one partition.

    Invariants:
    - The appended batches of a tracked producer's epoch have consecutive sequence numbers.
    - Either all producers are legacy, or none is.
    """

    def __init__(self, known_after: int, by_id: dict[int, Producer]) -> None:
        self.known_after = known_after
        """The highest producer id whose state may be lost. An unknown higher id has never written here."""
        self.by_id = by_id
        """The tracked producers, least recently active first."""

    def admit(self, batch: Batch, offset: int, log_time: int, level: int) -> int | None:
        """Return the original offset of a duplicate batch. Record a new batch at `offset`, and return None.

        Raises:
            TopicsError: the batch must not be appended. The module's docstring explains the codes.
        """
        if level >= RELEASE_0_5:
            self._upgrade(log_time)
        known = self.by_id.get(batch.producer)
        if known is not None and batch.epoch < known.epoch:
            raise TopicsError(Code.INVALID_PRODUCER_EPOCH, "another producer has taken over this one's id")
        producer = known if known is not None and known.epoch == batch.epoch else Producer(batch.epoch, ())
        first, last = batch.sequence, (batch.sequence + batch.records - 1) % _SEQUENCE_RANGE

        if producer.sent and first != producer.due:
            for earlier in producer.sent:
                if (earlier.first, earlier.last) == (first, last):
                    return earlier.offset
            _reject(batch, producer, level)
        if not producer.sent and first != 0:
            if (known is not None and known.sent) or batch.producer > self.known_after:
                raise _out_of_order(batch, 0)
            # The producer may have been evicted, or have written to a deleted topic of this name.
            if level >= RELEASE_0_5:
                self._require_retry(batch, producer.offers, log_time)

        sent = (*producer.sent[1 - _DUPLICATE_WINDOW :], Sent(first, last, offset))
        if level >= RELEASE_0_5:
            appended = min(producer.appended + batch.records, _MAX_BEHIND)
            self._track(batch.producer, Producer(batch.epoch, sent, appended, log_time))
        else:
            self._track(batch.producer, Producer(batch.epoch, sent))
        return None

    def shift_times(self, gap: int) -> None:
        """Shift the log times by `gap`, so that neither an outage nor a wrong clock evicts a producer."""
        for id, producer in self.by_id.items():
            if not producer.is_legacy:
                self.by_id[id] = msgspec.structs.replace(producer, active=producer.active + gap)

    def _require_retry(self, batch: Batch, offers: tuple[int, ...], log_time: int) -> None:
        """Reject an unknown producer's batch, unless the batch has come before with no earlier batch in between.

        A first attempt may have overtaken other batches, but a client retries its oldest batch first. If a client does
        not, its overtaken batches fail in `_reject`.
        """
        if batch.sequence in offers:
            return
        earlier = [offer for offer in offers[: _MAX_OFFERS - 1] if offer < batch.sequence]
        self._track(batch.producer, Producer(batch.epoch, (), 0, log_time, (*earlier, batch.sequence)))
        reason = (
            "the partition does not know this producer's sequence: send the oldest unacknowledged batch again"
        )
        raise TopicsError(Code.NOT_ENOUGH_REPLICAS, reason)

    def _track(self, id: int, producer: Producer) -> None:
        """Store the most recently active producer, and evict idle producers."""

        def is_idle(other: int) -> bool:
            # Evicting a producer that still retries would append its batch twice.
            return producer.is_legacy or self.by_id[other].active <= producer.active - _RETRY_MICROS

        if self.by_id.pop(id, None) is None:
            surplus = islice(self.by_id, max(len(self.by_id) + 1 - _KEPT_PRODUCERS, 0))
            for oldest in list(takewhile(is_idle, surplus)):
                del self.by_id[oldest]
                self.known_after = max(self.known_after, oldest)
        if len(self.by_id) >= _MAX_PRODUCERS:
            reason = (
                f"the partition has {_MAX_PRODUCERS:,} recent producers: try again, and reuse your producers"
            )
            raise TopicsError(Code.NOT_ENOUGH_REPLICAS, reason)
        self.by_id[id] = producer

    def _upgrade(self, log_time: int) -> None:
        """Complete the state of legacy producers with what can be proved."""
        if not are_legacy(self.by_id):
            return
        for id, old in self.by_id.items():
            since_zero = old.due if id > self.known_after else 0
            appended = min(max(old.window, since_zero, 1), _MAX_BEHIND)
            self.by_id[id] = Producer(old.epoch, old.sent, appended, log_time)


class DeletedNames(msgspec.Struct, array_like=True):
    """The names of deleted topics. Only in a topic with such a name can a producer continue a lost sequence."""

    unlisted: int
    """The highest producer id that may have written to a deleted topic that is missing from `names`."""
    names: list[str] = []

    def add(self, name: str, max_writer: int) -> None:
        """Add a name. `max_writer` is the highest producer id that may have written to any deleted topic."""
        if name not in self.names:
            self.names.append(name)
        if len(self.names) > _MAX_DELETED_NAMES:
            del self.names[0]
            self.unlisted = max_writer


def are_legacy(producers: dict[int, Producer]) -> bool:
    """Return whether a partition has producers, and their state is from below `RELEASE_0_5`."""
    return bool(producers) and next(reversed(producers.values())).is_legacy


def _reject(batch: Batch, producer: Producer, level: int) -> NoReturn:
    """Raise the error for a batch that is neither due nor among the producer's recent batches."""
    behind = (producer.due - batch.sequence) % _SEQUENCE_RANGE
    if level < RELEASE_0_5:
        is_duplicate = len(producer.sent) == _DUPLICATE_WINDOW and behind < _MAX_BEHIND
    elif producer.appended < behind < _MAX_BEHIND:
        reason = "the batch was not appended, because later batches of its producer have overtaken it"
        raise TopicsError(Code.INVALID_RECORD, reason)
    else:
        is_duplicate = producer.window + batch.records <= behind <= producer.appended
    if is_duplicate:
        raise TopicsError(Code.DUPLICATE_SEQUENCE_NUMBER, "the batch was appended long ago")
    raise _out_of_order(batch, producer.due)


def _out_of_order(batch: Batch, due: int) -> TopicsError:
    reason = f"the batch has the sequence {batch.sequence}, and {due} is due"
    return TopicsError(Code.OUT_OF_ORDER_SEQUENCE_NUMBER, reason)
