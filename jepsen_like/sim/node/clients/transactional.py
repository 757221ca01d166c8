"""Transactional producers for node-tier runs with topics, and readers of what they commit."""

import itertools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeVar

from jepsen_like.check import History
from jepsen_like.check.specialized.transactional_log import check_transactional_log
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.stores.records import Records, decode_keys, encode_keys
from jepsen_like.sim.verdict import Violation
from raftlog.machine.calls import CallFailed, CallUnknown
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.isolation import committed_batches
from statemachines.topics.transactions import Claim
from statemachines.topics.views import Part

T = TypeVar("T")

TOPIC, PARTITIONS = "transactions", 2
_IDS = ("one", "other")
"""Fewer than there are clients, so that they fence each other."""
_FENCED = (Code.PRODUCER_FENCED, Code.INVALID_PRODUCER_EPOCH)


@dataclass(slots=True)
class _Client:
    claim: Claim | None = None
    """None: it has to take an id, as after any call without an answer."""
    sequences: list[int] = field(default_factory=lambda: [0] * PARTITIONS)
    written: list[str] = field(default_factory=list)
    """In its open transaction."""
    positions: list[int] = field(default_factory=lambda: [0] * PARTITIONS)


class Transactions:
    """Each step is one call, so that faults and snapshots meet open transactions."""

    def __init__(self) -> None:
        self._clients: dict[str, _Client] = {}
        self._numbers = itertools.count(1)
        self.history = History()

    async def step(self, caller: Caller) -> None:
        """Do the next thing of this client. Raises what a call without an answer does."""
        client, random = self._clients.setdefault(caller.name, _Client()), caller.random
        if random.random() < 0.25:
            await self._read(caller, client, random.randrange(PARTITIONS), random.choice((1, 100_000)))
            return
        claim, client.claim = client.claim, None
        try:
            if claim is None:
                client.claim = await self._take_id(caller, client, random.choice(_IDS))
            elif not client.written or random.random() < 0.6:
                client.claim = await self._append(caller, client, claim, random.randrange(PARTITIONS))
            else:
                client.claim = await self._end(caller, client, claim, commit=random.random() < 0.7)
        except TopicsError as error:
            if error.code not in _FENCED:
                raise Violation("client", f"{caller.name} in a transaction: {error.reason}") from error

    async def audit(self, caller: Caller) -> None:
        """Abort what is open, and read everything."""
        reader = _Client()
        for id in _IDS:
            await self._take_id(caller, reader, id)
        for partition in range(PARTITIONS):
            while await self._read(caller, reader, partition, 100_000):
                pass

    def check(self) -> None:
        """Raises Violation unless every transaction was read whole, or not at all."""
        if anomalies := check_transactional_log(self.history).anomalies:
            raise Violation("transactional-log", str(anomalies[0]))

    async def _take_id(self, caller: Caller, client: _Client, id: str) -> Claim:
        taken = await caller.call(Records.init_transactions, Claim(id, -1, -1), 60_000)
        client.sequences, client.written = [0] * PARTITIONS, []
        return Claim(id, taken.producer, taken.epoch)

    async def _append(self, caller: Caller, client: _Client, claim: Claim, partition: int) -> Claim:
        value = f"{caller.name}.{next(self._numbers)}"
        sequence = client.sequences[partition]
        batch = encode_keys([value], 0, 0, (claim.producer, claim.epoch, sequence), transactional=True)
        await self._record(
            caller, "append", value, lambda: caller.call(Records.append, TOPIC, partition, batch), partition
        )
        client.sequences[partition] += 1
        client.written.append(value)
        return claim

    async def _end(self, caller: Caller, client: _Client, claim: Claim, *, commit: bool) -> Claim:
        count, _, _ = await caller.call(Records.check_producer, claim, [])
        renew = (
            not commit or caller.random.random() < 0.5
        )  # after an abort in its epoch it would add partitions
        ended = await self._record(
            caller,
            "commit" if commit else "abort",
            client.written,
            lambda: caller.call(Records.end_transaction, claim, count, commit=commit, renew=renew),
        )
        client.sequences, client.written = [0] * PARTITIONS if renew else client.sequences, []
        return Claim(claim.id, ended.producer, ended.epoch)

    async def _read(self, caller: Caller, client: _Client, partition: int, most: int) -> bool:
        """Read on from the client's position; returns whether there was anything."""
        first = client.positions[partition]

        async def read() -> list[object]:
            (found,) = await caller.call(Records.read_committed, [Part(TOPIC, partition, first, most)], most)
            if found.code:
                raise Violation("client", f"{caller.name} reads from {first} on: {Code(found.code).name}")
            seen = list[tuple[int, str]]()
            for data, batch, is_visible in committed_batches(found):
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
