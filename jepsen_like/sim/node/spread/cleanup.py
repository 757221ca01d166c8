"""Kafka clients of topics from which retention (F3) or compaction (F4) removes records."""

import asyncio
from abc import abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from typing import ClassVar

from jepsen_like.sim.machines.topics import COMPACTED_TOPIC, encode_keys
from jepsen_like.sim.node.clients.callers import OVERTIME, Caller
from jepsen_like.sim.node.clients.combined import FeatureWorkload
from jepsen_like.sim.node.clients.producers import Producers
from jepsen_like.sim.node.spread.committed_state import CommittedState
from jepsen_like.sim.node.spread.kafka_client import KafkaClient, Rejected, in_partition, partitions_in
from jepsen_like.sim.node.spread.workload import fetch, in_time
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from statemachines.topics.errors import Code

_RETENTION: Micros = 1_000_000
_COMPACTION_LAG: Micros = 500_000


class _CleanedTopic(FeatureWorkload):
    """One idempotent producer writes to one partition, so its nth record must have the offset n."""

    topic: ClassVar[str]
    oracle: ClassVar[str]
    evidence: ClassVar[str]
    settings: ClassVar[Mapping[str, object]]

    def __init__(self, plan: Plan) -> None:
        Producers.prepare()
        self._place = self.topic, 0
        self._keys: list[str] = []
        self._sent_at: list[Micros] = []
        self._acknowledged = 0
        self._is_audited = False

    @abstractmethod
    def _may_remove(self, offset: int, start: int, world: World) -> bool:
        """Return whether a record may be absent from a partition that begins at `start`."""

    @abstractmethod
    def _must_remove(self, offset: int) -> bool:
        """Return whether a record must disappear after the faults."""

    async def run_client(self, caller: Caller, until: float) -> None:
        world = caller.world
        client = KafkaClient(world, self.topic, world.network, world.plan.names)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until + OVERTIME):
                await self._create(world, client)
                producer = await client.request(
                    "coordinator",
                    "InitProducerId",
                    4,
                    transactional_id=None,
                    timeout_ms=1_000,
                    producer=-1,
                    epoch=-1,
                )
                while world.loop.time() < until or not any(map(self._must_remove, range(self._acknowledged))):
                    await self._produce(world, client, producer["producer"], producer["epoch"])
                    if client.random.random() < 0.3:
                        await self._read(world, client)
                    await asyncio.sleep(client.random.uniform(0.02, 0.3))

    async def audit(self, caller: Caller) -> None:
        if self._is_audited or not self._acknowledged:
            return
        self._is_audited, world = True, caller.world
        hosts = [host.name for host in world.hosts if not host.abandoned]
        client = KafkaClient(world, f"audit-{self.topic}", world.network, hosts)
        async with in_time(self.oracle, f"the topic {self.topic} does not drop its old records"):
            while any(map(self._must_remove, await self._read(world, client))):  # noqa: ASYNC110 - no event
                await asyncio.sleep(0.3)

    async def _create(self, world: World, client: KafkaClient) -> None:
        if world.plan.has_spread_topics:  # an earlier topic would stay in the home
            state = CommittedState(world)
            await world.wait_until(world.plan.span, lambda: bool(state.home().record_groups()))
        settings = [{"name": name, "value": str(value)} for name, value in self.settings.items()]
        topic = {"name": self.topic, "partitions": 1, "replicas": -1, "settings": settings}
        try:
            await client.request("any", "CreateTopics", 4, topics=[topic])
        except Rejected as rejected:
            await _tolerate(rejected, Code.TOPIC_ALREADY_EXISTS)

    async def _produce(self, world: World, client: KafkaClient, producer: int, epoch: int) -> None:
        offset = len(self._keys)
        self._keys.append(client.random.choice(("a", "a", "b", f"only-{offset}")))
        self._sent_at.append(world.loop.micros)
        batch = encode_keys(self._keys[-1:], 1, world.true_time // 1_000, (producer, epoch, offset))
        topics = in_partition(self._place, records=batch)
        while self._acknowledged == offset:
            try:
                response = await client.request(
                    self._place, "Produce", 9, transactional_id=None, acks=-1, topics=topics
                )
            except Rejected as rejected:
                await _tolerate(rejected, Code.UNKNOWN_TOPIC_OR_PARTITION)  # from a lagging broker
                continue
            if (stored := next(partitions_in(response))["offset"]) != offset:
                raise Violation(self.oracle, f"record {offset} is stored at offset {stored}")
            self._acknowledged += 1

    async def _read(self, world: World, client: KafkaClient) -> list[int]:
        """Read and check the whole partition, and return the offsets of its records."""
        start, records = await self._fetch_all(client)
        for offset, key in records.items():
            if self._keys[offset : offset + 1] != [key]:
                raise Violation(self.oracle, f"offset {offset} has {key}, and the producer sent {self._keys}")
        for offset in range(self._acknowledged):
            if offset not in records:
                if not self._may_remove(offset, start, world):
                    raise Violation(
                        self.oracle, f"record {offset} of {self._keys} is lost; left are {records}"
                    )
                world.trace.count(self.evidence)
        return list(records)

    async def _fetch_all(self, client: KafkaClient) -> tuple[int, dict[int, str]]:
        """Return the start offset, and the keys by offset. Begin again if retention overtakes the consumer."""
        place = self._place
        while True:
            try:
                earliest = await client.request(place, "ListOffsets", 5, topics=in_partition(place, time=-2))
                start = offset = next(partitions_in(earliest))["offset"]
                records: dict[int, str] = {}
                while offset < self._acknowledged:
                    fetched, offset = await fetch(client, place, offset)
                    records |= {at: key for (_, at), key in fetched.items()}
            except Rejected as rejected:
                await _tolerate(rejected, Code.UNKNOWN_TOPIC_OR_PARTITION, Code.OFFSET_OUT_OF_RANGE)
            else:
                return start, records


class Retention(_CleanedTopic):
    """Records disappear from the start of the partition, and only after their retention time."""

    topic, oracle, evidence = "expiring", "F3", "event/records-expired"
    settings: ClassVar[Mapping[str, object]] = {"retention.ms": _RETENTION // 1_000, "segment.ms": 200}

    def _may_remove(self, offset: int, start: int, world: World) -> bool:
        return offset < start and world.loop.micros >= self._sent_at[offset] + world.plan.shortest(_RETENTION)

    def _must_remove(self, offset: int) -> bool:
        return True


class Compaction(_CleanedTopic):
    """A record disappears only if a later record has its key, and only after the compaction lag."""

    topic, oracle, evidence = COMPACTED_TOPIC, "F4", "event/records-compacted"
    settings: ClassVar[Mapping[str, object]] = {
        "cleanup.policy": "compact",
        "segment.ms": 1,
        "min.cleanable.dirty.ratio": 0,
        "min.compaction.lag.ms": _COMPACTION_LAG // 1_000,
    }

    def _may_remove(self, offset: int, start: int, world: World) -> bool:
        is_old = world.loop.micros >= self._sent_at[offset] + world.plan.shortest(_COMPACTION_LAG)
        return is_old and self._keys[offset] in self._keys[offset + 1 :]

    def _must_remove(self, offset: int) -> bool:
        # The newest segment is never compacted. It has two records if a change of leader came between them.
        return self._keys[offset] in self._keys[: self._acknowledged][offset + 1 : -2]


async def _tolerate(rejected: Rejected, *codes: Code) -> None:
    """Back off after one of the expected errors, and fail the run after any other."""
    if rejected.code not in codes:
        raise Violation("K7", str(rejected)) from None
    await asyncio.sleep(0.05)
