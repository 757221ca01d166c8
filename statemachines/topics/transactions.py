"""The replicated state of Kafka transactions: the owner of each transactional id, and its open transaction.

A single command ends a transaction: it applies the offsets, writes the markers of the home's partitions, and issues the
markers of spread partitions. There is no prepare phase.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum
from typing import TypeAlias

import msgspec

from raftlog import Context
from raftlog.past.levels import RELEASE_0_5
from statemachines.topics.consumer_groups import Committed, Group
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.ids import IdSource
from statemachines.topics.outboxes import Outboxes, group_subject, offset_subject, transaction_subject
from statemachines.topics.partitions.batch import Batch, encode_marker
from statemachines.topics.topic import Topic

MAX_TIMEOUT_MS = 900_000
MAX_IDS = 100_000
"""The maximum number of transactional ids. Beyond the limit, the least recently used idle id is evicted."""
_ID_RETENTION_MICROS = 7 * 24 * 3600 * 1_000_000
"""How long an unused transactional id is retained, in microseconds."""
_LAST_EPOCH = (1 << 15) - 2
FENCED_EPOCH = _LAST_EPOCH + 1
"""An epoch that no producer ever gets. The next producer of a transactional id in this epoch gets a new producer id."""

TopicPartition: TypeAlias = tuple[str, int]
"""A topic name and a partition number (Kafka's `TopicPartition`)."""


class State(IntEnum):
    """The state of a transactional id's latest transaction."""

    EMPTY = 0
    """The current producer has not begun a transaction yet."""
    OPEN = 1
    COMMITTED = 2
    ABORTED = 3


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """The identity that a transactional producer presents with each request."""

    id: str
    """The transactional id."""
    producer: int
    epoch: int


class Ended(msgspec.Struct, frozen=True, array_like=True):
    """The result of a command that may end a transaction."""

    producer: int
    epoch: int
    """The epoch that the producer must use from now on, together with `producer`."""
    partitions: list[TopicPartition] = []
    """The partitions that received a marker."""


class Transaction(msgspec.Struct, array_like=True):
    """A transactional id, its current producer, and that producer's latest transaction."""

    id: str
    producer: int
    timeout_ms: int
    epoch: int = 0
    previous: tuple[int, int] | None = None
    """The producer id and epoch before the last epoch bump, which the producer may still be using."""
    state: State = State.EMPTY
    count: int = 0
    """The number of ended transactions. Commands carry this number, so that delayed commands are detected."""
    needs_adding: bool = False
    """Whether a transaction was aborted in this epoch.

    If so, partitions and groups must be added explicitly, because a write could be a delayed part of the aborted
    transaction.
    """
    changed: int = 0
    """The log time at which `state` was last set, in microseconds."""
    partitions: dict[str, list[int]] = {}
    offsets: dict[str, list[tuple[TopicPartition, Committed]]] = {}
    """The pending offsets by consumer group. They take effect when the transaction commits."""

    def check(self, producer: int, epoch: int) -> None:
        """Raise `TopicsError` unless the producer id and epoch are the current ones."""
        if (producer, epoch) == self.previous:
            reason = f"the transaction of {self.id!r} has ended, perhaps by its timeout"
            raise TopicsError(Code.PRODUCER_FENCED, reason)
        if producer != self.producer:
            raise TopicsError(Code.INVALID_PRODUCER_ID_MAPPING, f"{self.id!r} has another producer id")
        if epoch != self.epoch:
            raise TopicsError(Code.PRODUCER_FENCED, f"another producer has taken over {self.id!r}")

    def check_added(self, topic: str, partition: int) -> None:
        """Raise `TopicsError` if a write to the partition may belong to an aborted transaction."""
        if self.needs_adding and partition not in self.partitions.get(topic, ()):
            raise TopicsError(Code.INVALID_TXN_STATE, "the partition was not added since the last abort")

    def places(self) -> list[TopicPartition]:
        """Return the partitions in the open transaction."""
        return [(topic, at) for topic, numbers in self.partitions.items() for at in numbers]


class Transactions:
    """The state of all transactional ids.

    Invariants:
    - Only open transactions have partitions and pending offsets.
    - Every partition that a transaction refers to exists.
    - A transaction lists every partition in which it has uncommitted records.
    """

    def __init__(
        self,
        topics: Mapping[str, Topic],
        groups: dict[str, Group],
        ids: IdSource,
        outboxes: Outboxes,
        known: Iterable[Transaction] = (),
    ) -> None:
        """Index the `known` transactions. The other arguments are shared with the state machine."""
        self._topics = topics
        self._groups = groups
        self._ids = ids
        self._outboxes = outboxes
        self.by_id = {transaction.id: transaction for transaction in known}
        """All transactional ids, least recently changed first."""
        self.by_producer = {transaction.producer: transaction for transaction in self.by_id.values()}
        self.open = {
            id: transaction for id, transaction in self.by_id.items() if transaction.state is State.OPEN
        }
        """The open transactions by transactional id, oldest first."""
        self._by_group: dict[str, dict[str, Transaction]] = {}
        """For each group, the open transactions that have the group in `offsets`, by transactional id."""
        for transaction in self.open.values():
            for group in transaction.offsets:
                self._by_group.setdefault(group, {})[transaction.id] = transaction

    def pending_offsets(self, group: str) -> Iterator[list[tuple[TopicPartition, Committed]]]:
        """Yield the offsets of the group that each open transaction would commit."""
        return (transaction.offsets[group] for transaction in self._by_group.get(group, {}).values())

    def claimed(self, claim: Claim) -> Transaction:
        """Return the state of the transactional id that a producer claims.

        Raises:
            TopicsError: the id is unknown, or the producer is fenced.
        """
        transaction = self._require_id(claim.id)
        transaction.check(claim.producer, claim.epoch)
        return transaction

    # -- producer requests

    def init_producer(self, context: Context, claim: Claim, timeout_ms: int) -> Ended:
        """Handle InitProducerId: abort the id's open transaction, and assign the id to the producer in a new epoch."""
        if not claim.id:
            raise TopicsError(Code.INVALID_REQUEST, "a transactional id is not empty")
        if not 0 < timeout_ms <= MAX_TIMEOUT_MS:
            reason = f"transaction.timeout.ms is from 1 to {MAX_TIMEOUT_MS:,}, not {timeout_ms:,}"
            raise TopicsError(Code.INVALID_TRANSACTION_TIMEOUT, reason)
        transaction, claimed = self.by_id.get(claim.id), (claim.producer, claim.epoch)
        ended: list[TopicPartition] = []
        if transaction is None:
            self._make_room()
            producer = self._ids.generate(context)
            transaction = self.by_producer[producer] = Transaction(claim.id, producer, timeout_ms)
        elif claim.producer >= 0 and claimed == transaction.previous:  # a retry, or the transaction timed out
            return Ended(transaction.producer, transaction.epoch)
        elif claim.producer >= 0 and claimed != (transaction.producer, transaction.epoch):
            raise TopicsError(Code.PRODUCER_FENCED, f"another producer has taken over {claim.id!r}")
        else:
            ended = self._close(context, transaction, commit=False) if transaction.state is State.OPEN else []
            self._next_epoch(context, transaction)
            transaction.previous, transaction.timeout_ms = (
                claimed if claim.producer >= 0 else None,
                timeout_ms,
            )
        self._set_state(context, transaction, State.EMPTY)
        return Ended(transaction.producer, transaction.epoch, ended)

    def add(self, context: Context, transaction: Transaction, places: Iterable[TopicPartition] = ()) -> None:
        """Add partitions to the open transaction, beginning a transaction if none is open."""
        if transaction.state is not State.OPEN:
            self._set_state(context, transaction, State.OPEN)
        for topic, partition in places:
            if partition not in (numbers := transaction.partitions.setdefault(topic, [])):
                numbers.append(partition)

    def admit(self, transaction: Transaction, places: Iterable[TopicPartition]) -> None:
        """Open the spread partitions that `add` is about to add. Raises `TopicsError` before any change."""
        new: dict[str, list[int]] = {}
        for topic, partition in sorted(set(places).difference(transaction.places())):
            new.setdefault(topic, []).append(partition)
        self._outboxes.admit(
            transaction.producer, transaction.epoch, new, transaction_subject(transaction.id)
        )

    def for_batch(self, batch: Batch, topic: str, partition: int) -> Transaction | None:
        """Return the transaction that a batch belongs to, or None for a non-transactional batch.

        Raises:
            TopicsError: the producer is unknown or fenced, writes outside a transaction, or has to add the
                partition first.
        """
        transaction = self.by_producer.get(batch.producer)
        if not batch.is_transactional:
            if transaction is not None:
                raise TopicsError(
                    Code.INVALID_TXN_STATE, f"the producer of {transaction.id!r} writes in transactions"
                )
            return None
        if transaction is None:
            raise TopicsError(Code.INVALID_PRODUCER_ID_MAPPING, "no transactional id has this producer")
        if batch.epoch != transaction.epoch:
            reason = f"the transaction has ended, or another producer has taken over {transaction.id!r}"
            raise TopicsError(Code.INVALID_PRODUCER_EPOCH, reason)
        transaction.check_added(topic, partition)
        return transaction

    def hold_offsets(
        self,
        context: Context,
        transaction: Transaction,
        group: str,
        offsets: Mapping[TopicPartition, Committed],
    ) -> None:
        """Store a consumer group's offsets as pending, to be committed with the transaction."""
        self.add(context, transaction)
        transaction.offsets[group] = list({**dict(transaction.offsets.get(group, ())), **offsets}.items())
        self._by_group.setdefault(group, {})[transaction.id] = transaction

    def end(
        self, context: Context, claim: Claim, count: int, *, commit: bool, begun: bool, renew: bool
    ) -> Ended:
        """Handle EndTxn: commit or abort the producer's transaction. `Topics.end_transaction` explains the options."""
        transaction, wanted = self._require_id(claim.id), State.COMMITTED if commit else State.ABORTED
        if (claim.producer, claim.epoch) == transaction.previous and transaction.state is wanted:
            return Ended(transaction.producer, transaction.epoch)  # a retry, or an abort after a timeout
        transaction.check(claim.producer, claim.epoch)
        check_count(transaction, count)
        # The last transaction had the opposite outcome. Accept that only if this request ends a new, empty one.
        if transaction.state not in (State.OPEN, State.EMPTY, wanted) and not (begun or renew):
            reason = (
                f"the last transaction of {claim.id!r} was {transaction.state.name.lower()}, and none is open"
            )
            raise TopicsError(Code.INVALID_TXN_STATE, reason)
        ended = self._close(context, transaction, commit=commit)
        if renew:
            self._next_epoch(context, transaction)
        return Ended(transaction.producer, transaction.epoch, ended)

    # -- timeouts and administration

    def abort(self, context: Context, id: str, count: int) -> Ended:
        """Abort an open transaction on behalf of the coordinator or an operator, and bump the producer's epoch."""
        transaction = self._require_id(id)
        if transaction.state is not State.OPEN or transaction.count != count:
            raise TopicsError(Code.INVALID_TXN_STATE, f"that transaction of {id!r} has ended already")
        ended = self._close(context, transaction, commit=False)
        self._next_epoch(context, transaction)
        return Ended(transaction.producer, transaction.epoch, ended)

    def fence_all(self) -> None:
        """Fence the producers of a backup. Their open transactions can then only time out or be aborted.

        A producer that went on could commit a transaction whose first records were lost. The next epoch would not fence
        it, because the lost history may have reached that epoch.
        """
        for transaction in self.by_id.values():
            transaction.epoch, transaction.previous = FENCED_EPOCH, None

    def unused(self, now: int) -> Iterator[Transaction]:
        """Yield the idle transactional ids whose retention has expired at the log time `now`."""
        for transaction in self.by_id.values():
            if transaction.changed >= now - _ID_RETENTION_MICROS:
                return
            if transaction.state is not State.OPEN:
                yield transaction

    def forget(self, transaction: Transaction) -> None:
        """Remove a transactional id. The id must have no open transaction."""
        del self.by_id[transaction.id], self.by_producer[transaction.producer]

    def drop_topic(self, name: str) -> None:
        """Remove a deleted topic's partitions and pending offsets from all open transactions."""
        for transaction in self.open.values():
            transaction.partitions.pop(name, None)
            for offsets in transaction.offsets.values():
                offsets[:] = [(place, offset) for place, offset in offsets if place[0] != name]

    def drop_offsets(self, group: str, places: Iterable[TopicPartition]) -> None:
        """Discard a group's pending offsets for `places`, because a newer plain commit has superseded them."""
        newer = set(places)
        for offsets in self.pending_offsets(group):
            offsets[:] = [(place, offset) for place, offset in offsets if place not in newer]

    def shift_times(self, gap: int) -> None:
        """Shift all stored log times by `gap` microseconds after a leader change."""
        for transaction in self.by_id.values():
            transaction.changed += gap

    # -- helpers

    def _require_id(self, id: str) -> Transaction:
        if id not in self.by_id:
            raise TopicsError(
                Code.INVALID_PRODUCER_ID_MAPPING, f"no producer has the transactional id {id!r}"
            )
        return self.by_id[id]

    def _close(self, context: Context, transaction: Transaction, *, commit: bool) -> list[TopicPartition]:
        """End a transaction: write its markers, and apply its offsets on commit. Return the marked partitions."""
        data = encode_marker(transaction.producer, transaction.epoch, context.log_time // 1000, commit=commit)
        places = transaction.places()
        for name, at in places:
            if not (topic := self._topics[name]).logs:
                topic.end_transaction(at, data, context.log_time, commit=commit)
        if self._outboxes.by_log:
            subjects = [transaction_subject(transaction.id)]
            for name, offsets in transaction.offsets.items() if commit else ():
                if context.level >= RELEASE_0_5:
                    subjects += (offset_subject(name, *place) for place, _ in offsets)
                else:
                    subjects.append(group_subject(name))
            self._outboxes.mark(
                transaction.producer, transaction.epoch, transaction.partitions, *subjects, commit=commit
            )
        for name, offsets in transaction.offsets.items() if commit else ():
            group = self._groups.setdefault(name, Group())
            group.used = context.log_time
            group.store_offsets(offsets)
        for name in transaction.offsets:
            del self._by_group[name][transaction.id]
            if not self._by_group[name]:
                del self._by_group[name]
        transaction.partitions, transaction.offsets = {}, {}
        transaction.count += 1
        transaction.needs_adding |= not commit
        transaction.previous = None  # `state` no longer describes the previous epoch's transaction
        self._set_state(context, transaction, State.COMMITTED if commit else State.ABORTED)
        return places

    def _next_epoch(self, context: Context, transaction: Transaction) -> None:
        transaction.previous, transaction.needs_adding = (transaction.producer, transaction.epoch), False
        transaction.epoch += 1
        # Epochs have 16 bits. When they run out, continue with a new producer id.
        if transaction.epoch > _LAST_EPOCH:
            del self.by_producer[transaction.producer]
            transaction.producer, transaction.epoch = self._ids.generate(context), 0
            self.by_producer[transaction.producer] = transaction

    def _set_state(self, context: Context, transaction: Transaction, state: State) -> None:
        transaction.state, transaction.changed = state, context.log_time
        self.by_id.pop(transaction.id, None)
        self.by_id[transaction.id] = transaction
        self.open.pop(transaction.id, None)
        if state is State.OPEN:
            self.open[transaction.id] = transaction

    def _make_room(self) -> None:
        if len(self.by_id) >= MAX_IDS:
            oldest = next(
                (transaction for transaction in self.by_id.values() if transaction.state is not State.OPEN),
                None,
            )
            if oldest is None:
                raise TopicsError(Code.CONCURRENT_TRANSACTIONS, f"{MAX_IDS:,} transactions are open")
            self.forget(oldest)


def check_count(transaction: Transaction, count: int) -> None:
    """Raise `TopicsError` if a transaction has ended since the command was created, so the command is stale."""
    if count != transaction.count:
        raise TopicsError(Code.CONCURRENT_TRANSACTIONS, "a transaction has ended meanwhile: ask again")
