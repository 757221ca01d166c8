"""The workload for topic transactions: transactional producers and read-committed consumers."""

import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TypeAlias, TypeVar

from jepsen_like.check import History
from jepsen_like.check.specialized.transactional_log import check_transactional_log
from jepsen_like.sim.machines.topics import Records, decode_keys, encode_keys
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.topics.consumer_groups import Committed, Reader
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import Commit, Part
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.transactions import Claim, Ended

T = TypeVar("T")
_Request: TypeAlias = Callable[[Caller], Awaitable[object]]

TOPIC, PARTITIONS = "transactions", 2
_SHARED_IDS = ("one", "other")
"""Transactional ids that several clients use, so that producers fence each other."""
_FENCED = (Code.PRODUCER_FENCED, Code.INVALID_PRODUCER_EPOCH)
_MAX_DELAYED = 4


@dataclass(slots=True)
class _Producer:
    """The client-side state of one epoch of a transactional id."""

    claim: Claim
    sequences: list[int] = field(default_factory=lambda: [0] * PARTITIONS)
    has_aborted: bool = False
    """Whether this epoch had an abort. If so, the producer must add each partition and group before writing."""
    written: list[str] = field(default_factory=list)
    """The values of the open transaction."""
    partitions: set[int] = field(default_factory=set)
    """The partitions that the open transaction may have added."""
    offset: int | None = None
    """The consumer offset that the open transaction will commit."""


@dataclass(slots=True)
class _Client:
    """The consumer state and the current producer of one simulated client."""

    group: str
    producer: _Producer | None = None
    """The current producer, or None if the client must initialise one, as after any unanswered call."""
    positions: list[int] = field(default_factory=lambda: [0] * PARTITIONS)
    offset: int | None = None
    """The consumer offset of the last acknowledged commit."""
    offsets_in_doubt: set[int | None] = field(default_factory=set)
    """The consumer offsets of commits whose outcome is unknown."""
    delayed: list[_Request] = field(default_factory=list)
    """Requests of finished transactions, to be sent late as if the network had delayed or duplicated them."""


class Transactions:
    """Producers that write records and consumer offsets in transactions, then commit, abort or time out.

    Each step makes only a few calls, so that faults and snapshots hit open transactions. Requests of finished
    transactions arrive late and must have no effect.
    """

    def __init__(self) -> None:
        self._clients: dict[str, _Client] = {}
        self._numbers = itertools.count(1)
        self.history = History()

    async def step(self, caller: Caller) -> None:
        """Perform one random action for a client. `CallFailed` and `CallUnknown` propagate to the caller."""
        client = self._clients.setdefault(caller.name, _Client(f"transactions of {caller.name}"))
        random = caller.random
        if random.random() < 0.2:
            await self._read(caller, client, random.randrange(PARTITIONS), random.choice((1, 200, 100_000)))
            return
        # The client gets its producer back only if the step succeeds. After any error it starts a new epoch.
        producer, client.producer = client.producer, None
        try:
            if producer is None:
                producer = await self._init_producer(
                    caller, random.choice((*_SHARED_IDS, *[caller.name] * 3))
                )
            elif client.delayed and random.random() < 0.25:
                with suppress(TopicsError):
                    await random.choice(client.delayed)(caller)
            elif not producer.written or random.random() < 0.35:
                await self._append(caller, client, producer, random.randrange(PARTITIONS))
            elif random.random() < 0.25:
                await self._send_offset(caller, client, producer)
            elif random.random() < 0.1:
                producer = await self._time_out(caller, client, producer)
            else:
                producer = await self._end(caller, client, producer, commit=random.random() < 0.65)
        except TopicsError as error:
            if error.code not in _FENCED:
                raise Violation("client", f"{caller.name} in a transaction: {error.reason}") from error
        else:
            client.producer = producer

    async def audit(self, caller: Caller) -> None:
        """Abort all open transactions, then read every partition to its end."""
        reader = _Client("")
        for transaction in await caller.call(Records.transactions, only_open=True):
            await self._init_producer(caller, transaction.id)
        for partition in range(PARTITIONS):
            while await self._read(caller, reader, partition, 100_000):
                pass

    def check(self) -> None:
        """Raise `Violation` unless readers saw each transaction either completely or not at all."""
        if anomalies := check_transactional_log(self.history).anomalies:
            raise Violation("transactional-log", str(anomalies[0]))

    # -- producers

    async def _init_producer(self, caller: Caller, id: str) -> _Producer:
        granted = await caller.call(Records.init_transactions, Claim(id, -1, -1), 60_000)
        return _Producer(Claim(id, granted.producer, granted.epoch))

    async def _append(self, caller: Caller, client: _Client, producer: _Producer, partition: int) -> None:
        is_new = partition not in producer.partitions
        producer.partitions.add(partition)
        if is_new and producer.has_aborted:
            await caller.call(Records.add_to_transaction, producer.claim, [(TOPIC, partition)], None)
        value = f"{caller.name}.{next(self._numbers)}"
        send = partial(_send_batch, partition, _batch(producer, partition, value))
        await self._record(caller, "append", value, partial(send, caller), partition)
        producer.sequences[partition] += 1
        producer.written.append(value)
        if caller.random.random() < 0.1:
            _delay(client, send)

    async def _send_offset(self, caller: Caller, client: _Client, producer: _Producer) -> None:
        count, _, _ = await caller.call(Records.check_producer, producer.claim, [])
        if producer.has_aborted:
            await caller.call(Records.add_to_transaction, producer.claim, [], client.group)
        producer.offset = next(self._numbers)
        await _commit_offset(producer.claim, count, client.group, producer.offset, caller)

    async def _end(self, caller: Caller, client: _Client, producer: _Producer, *, commit: bool) -> _Producer:
        claim, random = producer.claim, caller.random
        count, _, _ = await caller.call(Records.check_producer, claim, [])
        send = partial(_send_end, claim, count, commit=commit, renew=random.random() < 0.2)
        commits_offset = commit and producer.offset is not None
        try:
            ended = await self._record(
                caller, "commit" if commit else "abort", producer.written, partial(send, caller)
            )
        except CallUnknown:
            if commits_offset:
                client.offsets_in_doubt.add(producer.offset)
            raise
        if commits_offset:
            client.offset = producer.offset
        # Queue a late request of this transaction, which must not leak into the next transaction.
        if commit:
            stray = partial(_commit_offset, claim, count, client.group, next(self._numbers))
            _delay(client, random.choice((send, stray)))
        else:
            partition = random.randrange(PARTITIONS)
            batch = _batch(producer, partition, f"{caller.name}.late.{next(self._numbers)}")
            _delay(
                client, partial(_send_stray_batch, producer, partition, producer.sequences[partition], batch)
            )
        await self._check_offset(caller, client)
        if (ended.producer, ended.epoch) != (claim.producer, claim.epoch):
            return _Producer(Claim(claim.id, ended.producer, ended.epoch))
        producer.has_aborted |= not commit
        producer.written, producer.partitions, producer.offset = [], set(), None
        return producer

    async def _time_out(self, caller: Caller, client: _Client, producer: _Producer) -> _Producer:
        """Abort the transaction as its coordinator would on a timeout, and delay the producer's commit."""
        claim = producer.claim
        count, _, _ = await caller.call(Records.check_producer, claim, [])
        with suppress(TopicsError):  # another producer has just taken over
            await caller.call(Records.abort_transaction, claim.id, count)

        async def commit(caller: Caller) -> None:
            await _send_end(claim, count, caller, commit=True, renew=False)
            raise Violation(
                "transactional-log", f"the commit of {producer.written} succeeds after its timeout"
            )

        _delay(client, commit)
        granted = await caller.call(Records.init_transactions, claim, 60_000)
        return _Producer(Claim(claim.id, granted.producer, granted.epoch))

    # -- readers

    async def _check_offset(self, caller: Caller, client: _Client) -> None:
        committed = await caller.call(Records.committed, client.group)
        stored = committed[0].committed.offset if committed else None
        if stored != client.offset and stored not in client.offsets_in_doubt:
            raise Violation(
                "transactional-log",
                f"{caller.name} has committed the offset {client.offset}, and finds {stored}",
            )

    async def _read(self, caller: Caller, client: _Client, partition: int, max_bytes: int) -> bool:
        """Read committed records from the client's position, and return whether the position advanced."""
        first = client.positions[partition]

        async def read() -> list[object]:
            (response,) = await caller.call(
                Records.read_committed, [Part(TOPIC, partition, first, max_bytes)], max_bytes
            )
            if response.code:
                raise Violation("client", f"{caller.name} reads from {first} on: {Code(response.code).name}")
            seen = list[tuple[int, str]]()
            for data, batch, is_visible in committed_batches(response):
                seen += decode_keys(data) if is_visible else []
                client.positions[partition] = batch.end
            return [client.positions[partition], seen]

        await self._record(caller, "read", first, read, partition)
        return client.positions[partition] > first

    async def _record(
        self,
        caller: Caller,
        name: str,
        argument: object,
        call: Callable[[], Awaitable[T]],
        key: int | None = None,
    ) -> T:
        self.history.invoke(caller.name, name, argument, time=caller.nanos, key=key)
        try:
            result = await call()
        except (CallFailed, CallUnknown, TopicsError) as error:
            end = self.history.info if isinstance(error, CallUnknown) else self.history.fail
            end(caller.name, time=caller.nanos, error=str(error))
            raise
        self.history.ok(caller.name, result if key is not None else None, time=caller.nanos)
        return result


def _delay(client: _Client, request: _Request) -> None:
    client.delayed = [*client.delayed[1 - _MAX_DELAYED :], request]


def _batch(producer: _Producer, partition: int, value: str) -> bytes:
    sender = producer.claim.producer, producer.claim.epoch, producer.sequences[partition]
    return encode_keys([value], 0, 0, sender, transactional=True)


async def _send_batch(partition: int, batch: bytes, caller: Caller) -> int:
    return await caller.call(Records.append, TOPIC, partition, batch)


async def _send_stray_batch(
    producer: _Producer, partition: int, sequence: int, batch: bytes, caller: Caller
) -> None:
    """Send a delayed batch of an aborted transaction, which must be rejected or ignored as a duplicate."""
    await _send_batch(partition, batch, caller)
    if producer.sequences[partition] == sequence and partition not in producer.partitions:
        raise Violation(
            "transactional-log", f"partition {partition} accepts a late batch of an aborted transaction"
        )


async def _commit_offset(claim: Claim, count: int, group: str, offset: int, caller: Caller) -> None:
    commit = Commit(TOPIC, 0, Committed(offset, -1, ""))
    (code,) = await caller.call(Records.commit_in_transaction, claim, count, Reader(group), [commit])
    if code:
        raise Violation("client", f"{caller.name} may not commit {offset}: {Code(code).name}")


async def _send_end(claim: Claim, count: int, caller: Caller, *, commit: bool, renew: bool) -> Ended:
    return await caller.call(Records.end_transaction, claim, count, commit=commit, renew=renew)
