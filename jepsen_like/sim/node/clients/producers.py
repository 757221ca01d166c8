"""The topics workload: producers append records, and consumers read them and commit their offsets."""

import itertools
from contextlib import suppress
from pathlib import Path
from random import Random

from jepsen_like.check import History
from jepsen_like.check.specialized.offset_log import check_offset_log
from jepsen_like.sim.machines.topics import Records, decode_keys, encode_keys
from jepsen_like.sim.node.clients import transactional_producers
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Workload
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import Commit, Part
from statemachines.topics.partitions.append_buffer import RecordFolder

_TOPIC = "log"
_PARTITIONS = 2
_SETTINGS = {"segment.ms": "700"}
"""Topic settings that roll segments quickly, so that a short run has many segments."""
_FETCH_SIZES = (1, 1_000, 100_000)
"""The fetch sizes that consumers choose from, in bytes."""
_TRANSACTIONAL_SHARE = 0.4
"""The fraction of calls that belong to the transactional workload, which has its own topic."""


class ClientState:
    """The producer and consumer state of one client.

    Even-numbered clients are idempotent producers, which resend a batch until it is acknowledged. The other clients
    send each batch once.
    """

    def __init__(self, name: str) -> None:
        self.idempotent = name[-1] in "02468"
        self.producer = -1
        self.sequences = [0] * _PARTITIONS
        self.pending: tuple[int, list[str]] | None = None
        """The partition and values of the unacknowledged batch."""
        self.positions = [0] * _PARTITIONS
        """The next offset to read in each partition."""
        self.committed = [0] * _PARTITIONS
        """The last acknowledged offset commit in each partition."""


class Producers:
    """The `GroupWorkload` for topics. Record keys are unique, so each record read identifies its append."""

    def __init__(self, workload: Workload, levels: Random | None = None) -> None:
        """Create the workload. `levels` is ignored, because every topic read is linearizable."""
        self._workload = workload
        self._clients: dict[str, ClientState] = {}
        self._numbers = itertools.count(1)
        self._created = False
        self._transactions = transactional_producers.Transactions()
        self.history = History()
        self.prepare()

    @staticmethod
    def prepare() -> None:
        """Start the topics' file-removal thread ahead of time, because no thread may start during a run."""
        RecordFolder(Path())

    async def run_client(self, caller: Caller, until: float) -> None:
        """Produce and consume until `until`. Subscriber clients do nothing, because topics emit no events."""
        if int(caller.name[1:]) <= self._workload.clients:
            await call_repeatedly(caller, self._workload.rate, until, self._call_any)

    async def _call_any(self, caller: Caller) -> None:
        client, random = self._clients.setdefault(caller.name, ClientState(caller.name)), caller.random
        try:
            if caller.group.poison:
                caller.group.poison -= 1
                await caller.call(Records.exhaust)
            elif not self._created:
                await self._create(caller)
            elif client.pending is None and random.random() < _TRANSACTIONAL_SHARE:
                await self._transactions.step(caller)
            elif client.pending is None and random.random() < self._workload.reads:
                await self._read(caller, client, random.randrange(_PARTITIONS), random.choice(_FETCH_SIZES))
            elif client.pending is None and random.random() < self._workload.swaps / 2:
                await self._commit(caller, client, random.randrange(_PARTITIONS))
            else:
                await self._append(caller, client)
        except CallFailed, CallUnknown:
            return
        except CallError as error:
            raise Violation(
                "client", f"{caller.name}: the topics raised an unexpected error: {error}"
            ) from error

    async def _create(self, caller: Caller) -> None:
        with suppress(TopicsError):  # the topic already exists
            await caller.call(
                Records.create, transactional_producers.TOPIC, transactional_producers.PARTITIONS, {}
            )
        try:
            await caller.call(Records.create, _TOPIC, _PARTITIONS, _SETTINGS)
        except TopicsError as error:
            if error.code == Code.TOPIC_ALREADY_EXISTS:
                self._created = True
            else:
                raise

    # -- records

    async def _append(self, caller: Caller, client: ClientState) -> None:
        if client.idempotent and client.producer < 0:
            client.producer = await caller.call(Records.new_producer)
        if client.pending is None:
            values = [f"{caller.name}.{next(self._numbers)}" for _ in range(caller.random.randint(1, 3))]
            client.pending = caller.random.randrange(_PARTITIONS), values
        partition, values = client.pending
        sequence = client.sequences[partition] if client.idempotent else -1
        sender = client.producer, 0 if client.idempotent else -1, sequence
        batch = encode_keys(values, self._workload.size, caller.world.loop.micros // 1_000, sender)
        self.history.invoke(caller.name, "append", values, time=caller.nanos, key=partition)
        try:
            offset = await caller.call(Records.append, _TOPIC, partition, batch)
        except (CallFailed, CallUnknown) as error:
            end = self.history.fail if isinstance(error, CallFailed) else self.history.info
            end(caller.name, time=caller.nanos, error=str(error))
            if not client.idempotent:
                client.pending = None
            raise
        self.history.ok(caller.name, offset, time=caller.nanos)
        client.sequences[partition] += len(values)
        client.pending = None

    async def _read(self, caller: Caller, client: ClientState, partition: int, max_bytes: int) -> int:
        """Read from the client's position in a partition, and return the partition's end offset."""
        first = client.positions[partition]
        self.history.invoke(caller.name, "read", first, time=caller.nanos, key=partition)
        try:
            (response,) = await caller.call(
                Records.read, [Part(_TOPIC, partition, first, max_bytes)], max_bytes
            )
        except (CallFailed, CallUnknown) as error:
            self.history.fail(caller.name, time=caller.nanos, error=str(error))
            raise
        if response.code:
            raise Violation("client", f"{caller.name} reads from {first} on: {Code(response.code).name}")
        seen = [[offset, value] for offset, value in decode_keys(response.records) if offset >= first]
        self.history.ok(caller.name, [response.end, seen], time=caller.nanos)
        client.positions[partition] = first + len(seen)
        return response.end

    # -- offsets of consumer groups

    async def _commit(self, caller: Caller, client: ClientState, partition: int) -> None:
        """Check that the previous offset commit survived, then commit the client's read position."""
        offsets = await caller.call(Records.committed, caller.name)
        stored = {offset.partition: offset.committed.offset for offset in offsets}
        if stored.get(partition, 0) < client.committed[partition]:
            raise Violation(
                "client",
                f"{caller.name} had committed {client.committed[partition]} of partition {partition}, and is given"
                f" {stored.get(partition)}",
            )
        position = max(client.positions[partition], stored.get(partition, 0))
        commit = Commit(_TOPIC, partition, Committed(position, -1, ""))
        (code,) = await caller.call(Records.commit, caller.name, "", -1, None, [commit])
        if code:
            raise Violation("client", f"{caller.name} may not commit {position}: {Code(code).name}")
        client.committed[partition] = position

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        client = self._clients.setdefault(caller.name, ClientState(caller.name))
        while not self._created:
            await self._create(caller)
        for at in range(calls):
            if at % 3 == 2:
                await self._read(caller, client, at % _PARTITIONS, _FETCH_SIZES[-1])
            else:
                await self._append(caller, client)

    async def audit(self, caller: Caller) -> None:
        """Read every partition to its end, so that the history contains all records for `check_group`."""
        reader = ClientState(caller.name)
        for partition in range(_PARTITIONS):
            while await self._read(caller, reader, partition, _FETCH_SIZES[-1]) > reader.positions[partition]:
                pass
        if len(self._transactions.history):
            await self._transactions.audit(caller)

    def check_group(self, world: World, group: SimGroup) -> None:
        """Check that no acknowledged record was lost, moved or duplicated, and that transactions were atomic."""
        if anomalies := check_offset_log(self.history).anomalies:
            raise Violation("offset-log", str(anomalies[0]))
        self._transactions.check()
