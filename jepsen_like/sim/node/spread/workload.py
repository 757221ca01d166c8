"""The workload of runs with spread topics: producers, consumers and an administrator, all speaking Kafka's protocol.

The clients run transactions with and without KIP-890, abort, time out, get fenced, produce idempotently, read with
`read_committed`, fetch offsets, and delete and recreate a topic.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from jepsen_like.faults import SpreadTopics
from jepsen_like.sim.machines.registry import CLASSES
from jepsen_like.sim.machines.topics import encode_keys
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.clients.producers import Producers
from jepsen_like.sim.node.spread.committed_state import CommittedState
from jepsen_like.sim.node.spread.history import History, Location, Write, visible_records
from jepsen_like.sim.node.spread.kafka_client import KafkaClient, Rejected, in_partition, partitions_in
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.machine.state_machine import StateMachine
from statemachines.topics import Topics
from statemachines.topics.errors import Code
from statemachines.topics.kafka.schema import Message
from statemachines.topics.partitions.batch import batches
from statemachines.topics.settings import SPREAD
from statemachines.topics.transactions import TopicPartition

_WIDE, _IN_HOME, _RECREATED = "wide", "in-home", "recreated"
"""The topics: one with a partition in each record group, one that is not spread, and one that is often deleted."""
_FENCED = (Code.PRODUCER_FENCED, Code.INVALID_PRODUCER_EPOCH)
_ENDINGS = (*["commit"] * 12, "abort", "abort", "abort-in-flight", "abort-in-flight", "fence", "timeout")
_SETTLE_SECONDS = 20.0


@dataclass(slots=True)
class _Producer:
    client: KafkaClient
    transactional_id: str | None = None
    is_classic: bool = True
    """Whether the producer predates KIP-890, so that it adds partitions itself and keeps its epoch."""
    timeout_ms: int = 1_500
    id: int = -1
    epoch: int = -1
    sequences: Counter[TopicPartition] = field(default_factory=Counter)

    async def ask_coordinator(self, api: str, version: int, **fields: Any) -> Message:
        claim = {"transactional_id": self.transactional_id, "producer": self.id, "epoch": self.epoch}
        response = await self.client.request("coordinator", api, version, **claim, **fields)
        if response.get("producer", -1) >= 0:
            self.id, self.epoch, self.sequences = response["producer"], response["epoch"], Counter()
        return response

    async def init(self, timeout_ms: int | None = None) -> None:
        await self.ask_coordinator("InitProducerId", 4, timeout_ms=timeout_ms or self.timeout_ms)

    @property
    def produce_version(self) -> int:
        return 9 if self.is_classic else 12

    def next_batch(self, place: TopicPartition, key: str, time: Micros) -> Message:
        """Return a Produce request with one record."""
        sender = self.id, self.epoch, self.sequences[place]
        self.sequences[place] += 1
        batch = encode_keys([key], 1, time // 1_000, sender, transactional=bool(self.transactional_id))
        return {
            "transactional_id": self.transactional_id,
            "acks": -1,
            "topics": in_partition(place, records=batch),
        }


class KafkaWorkload:
    """The `ClientWorkload` of spread topics. Its one caller runs all Kafka clients."""

    def __init__(self, plan: Plan) -> None:
        Producers.prepare()
        self.machine: Callable[[], StateMachine] = CLASSES[plan.machine][0]
        self.later: Sequence[Callable[[], StateMachine]] = ()
        self._first_shards = next(
            (fault.shards for fault in plan.faults if isinstance(fault, SpreadTopics)), 1
        )
        self._history = History()
        self._committing = asyncio.Queue[Write]()
        self._is_audited = False
        self._world: World
        self.state: CommittedState

    async def run_client(self, caller: Caller, until: float) -> None:
        self._world, self.state = caller.world, CommittedState(caller.world)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until), asyncio.TaskGroup() as tasks:
                await self._wait_until(lambda: len(self.state.home().record_groups()) >= self._first_shards)
                await self._create(admin := self._client("c1"), _WIDE, self._first_shards)
                await self._create(admin, _IN_HOME, 1)
                tasks.create_task(self._administer(admin, self._client("c2"), _Producer(self._client("c3"))))
                tasks.create_task(self._run_transactions(_Producer(self._client("c4"), "classic")))
                tasks.create_task(
                    self._run_transactions(_Producer(self._client("c5"), "new", is_classic=False))
                )
                tasks.create_task(self._run_idempotent(_Producer(self._client("c6"))))
                tasks.create_task(self._consume(self._client("c7")))
                tasks.create_task(self._watch_offsets(self._client("c8")))

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Check that a node's Metadata has a leader for every partition."""
        if (host := caller.probed_host) is not None:
            client = KafkaClient(self._world, caller.name, self._world.network, [host.name])
            async with in_time("K8", f"{host.name} names no leader for some partition"):
                await client.request("any", "Metadata", 8)

    async def audit(self, caller: Caller) -> None:
        """Check once that the outboxes drain, that a transaction commits, and what the partitions contain."""
        if self._is_audited:
            return
        self._is_audited, world = True, self._world
        hosts = [host.name for host in world.hosts if not host.abandoned]
        client, seen = KafkaClient(world, "audit", world.network, hosts), dict(self._history.seen)
        await _wait_until_settled("K8", self.state.home)
        async with in_time("K8", "a transaction in all partitions does not commit"):
            producer, places = _Producer(client, "audit", timeout_ms=60_000), _places_in(self.state.home())
            while places and not await self._transact(producer, places, "commit"):
                pass
        records = await self._audit_contents("K2", client, self.state.home(), world.loop.micros)
        if lost := sorted(seen.items() - records.items()):
            raise Violation("K2", f"a consumer has read {lost}, which are gone")

    async def audit_restored(self, client: KafkaClient, home: Callable[[], Topics], moment: Micros) -> None:
        """Check a cluster that was restored to the virtual time `moment`. `home` returns its home's newest state."""
        async with in_time("K6", "a restored home applies no command"):
            await _Producer(client).init()
        await _wait_until_settled("K6", home)
        await self._audit_contents("K6", client, home(), moment)

    async def _audit_contents(
        self, oracle: str, client: KafkaClient, home: Topics, moment: Micros
    ) -> dict[Location, str]:
        """Read and check all records and offsets of a cluster without open transactions. Return the records."""
        records, offsets = dict[Location, str](), dict[str, int]()
        async with in_time(oracle, "a consumer does not reach the ends of the partitions"):
            for place in _places_in(home):
                latest = await client.request(place, "ListOffsets", 5, topics=in_partition(place, time=-1))
                offset = 0
                while offset < next(partitions_in(latest))["offset"]:
                    fetched, offset = await fetch(client, place, offset)
                    records |= fetched
            for group in home.groups():
                if (committed := await _committed_offset(client, group.name)) is not None:
                    offsets[group.name] = committed
        self._history.check_contents(oracle, records, offsets, moment)
        return records

    def check_run(self, world: World) -> None:
        self.state.home()

    # -- producers

    async def _run_transactions(self, producer: _Producer) -> None:
        random = producer.client.random
        while True:
            places = _places_in(self.state.home())
            places = random.sample(places, random.randint(1, min(3, len(places))))
            if random.random() < 0.25:
                places.insert(0, (_RECREATED, 0))
            await self._transact(producer, places, random.choice(_ENDINGS))
            if random.random() < 0.5:  # otherwise the next transaction races with this one's markers
                await self._pause(producer.client)

    async def _transact(self, producer: _Producer, places: list[TopicPartition], ending: str) -> bool:
        """Run a transaction, and return whether it has ended as intended."""
        try:
            if producer.id < 0 or ending == "timeout":
                await producer.init(200 if ending == "timeout" else None)
            write = self._history.begin(producer.id, is_transaction=True)
            for place in places:
                if producer.is_classic:
                    added = [{"name": place[0], "partitions": [place[1]]}]
                    await producer.ask_coordinator("AddPartitionsToTxn", 3, topics=added)
                await self._produce(producer, write, place)
            if producer.client.random.random() < 0.6:
                if producer.is_classic:
                    await producer.ask_coordinator("AddOffsetsToTxn", 3, group=write.name)
                await producer.ask_coordinator("TxnOffsetCommit", 3, **_offset_request(write))
            await self._end(producer, write, places[-1], ending)
        except Rejected as rejected:
            # A lagging broker may not know a partition, and a new topic knows no sequences or transactions.
            if (
                rejected.code not in (*_FENCED, Code.UNKNOWN_TOPIC_OR_PARTITION)
                and places[0][0] != _RECREATED
            ):
                raise Violation("K7", f"{producer.client.name}: {rejected}") from None
            if rejected.code in _FENCED:
                self._world.trace.count(f"event/producer-fenced{'-by-timeout' * (ending == 'timeout')}")
            producer.id = producer.epoch = -1
            return False
        return True

    async def _end(self, producer: _Producer, write: Write, place: TopicPartition, ending: str) -> None:
        world, client = self._world, producer.client
        if ending == "fence":
            await _Producer(client, producer.transactional_id).init()
            with suppress(Rejected):
                await self._produce(producer, write, place)
        elif ending == "timeout":
            await asyncio.sleep(client.random.uniform(0.3, 0.8))
        elif ending == "abort-in-flight":
            batch = producer.next_batch(place, f"{write.name}/late", world.true_time)
            await client.abandon(place, "Produce", producer.produce_version, **batch)
        write.may_be_visible, commit = ending in ("commit", "timeout"), not ending.startswith("abort")
        if write.may_be_visible and write.offset is not None and self._committing.empty():
            self._committing.put_nowait(write)
        await producer.ask_coordinator("EndTxn", 3 if producer.is_classic else 5, commit=commit)
        world.trace.count(
            f"event/{'classic' if producer.is_classic else 'kip-890'}-{'commit' if commit else 'abort'}"
        )
        if commit:
            write.acknowledged_at = world.loop.micros
            self._check_marked(write, "EndTxn")
        # Only a new epoch keeps a late batch out of the next transaction. The short timeout must end too.
        if ending == "timeout" or (ending == "abort-in-flight" and producer.is_classic):
            await producer.init()

    async def _run_idempotent(self, producer: _Producer) -> None:
        client = producer.client
        while True:
            write = await self._write_alone(producer, client.random.choice(_places_in(self.state.home())))
            if write.records and client.random.random() < 0.4:
                await client.request("coordinator", "OffsetCommit", 7, **_offset_request(write))
            await self._pause(client)

    async def _write_alone(self, producer: _Producer, place: TopicPartition) -> Write:
        if producer.id < 0:
            await producer.init()
        write = self._history.begin(producer.id, is_transaction=False)
        try:
            await self._produce(producer, write, place)
            write.acknowledged_at = self._world.loop.micros
        except Rejected as rejected:
            if rejected.code != Code.UNKNOWN_TOPIC_OR_PARTITION and place[0] != _RECREATED:
                raise Violation("K7", f"{producer.client.name}: {rejected}") from None
            producer.id = -1
        return write

    async def _produce(self, producer: _Producer, write: Write, place: TopicPartition) -> None:
        key, born = f"{write.name}/{place[0]}/{len(write.records)}", self.state.born(place[0])
        batch = producer.next_batch(place, key, self._world.true_time)
        response = await producer.client.request(place, "Produce", producer.produce_version, **batch)
        if place[0] == _RECREATED:
            self.state.check_written(key, born)
        else:
            write.records[key] = place, next(partitions_in(response))["offset"]

    def _check_marked(self, write: Write, api: str) -> None:
        for key, (place, offset) in write.records.items():
            if self.state.is_open(place, write.producer, offset):
                raise Violation("K2", f"{api} shows that {write.name} is committed, and {key} has no marker")

    # -- consumers

    async def _consume(self, client: KafkaClient) -> None:
        offsets = Counter[TopicPartition]()
        while True:
            place = client.random.choice(_places_in(self.state.home()))
            try:
                records, offsets[place] = await fetch(client, place, offsets[place])
                self._history.observe(records)
            except Rejected as rejected:
                if rejected.code != Code.UNKNOWN_TOPIC_OR_PARTITION:
                    raise Violation("K7", f"{client.name}: {rejected}") from None
            await asyncio.sleep(0.1)

    async def _watch_offsets(self, client: KafkaClient) -> None:
        """Ask for the offsets of transactions while they commit."""
        while True:
            write = await self._committing.get()
            await asyncio.sleep(client.random.uniform(0, 0.03))
            if await _committed_offset(client, write.name) is not None:
                self._world.trace.count("event/offset-fetched")
                self._check_marked(write, "OffsetFetch")

    # -- topics

    async def _administer(self, client: KafkaClient, rival: KafkaClient, producer: _Producer) -> None:
        """Extend a topic to new record groups. Delete another, while other clients create it and write to it."""
        await self._create(client, _RECREATED, 1)
        while True:
            await self._write_alone(producer, (_RECREATED, 0))
            await asyncio.sleep(client.random.uniform(0.2, 1.0))
            home = self.state.home()
            if (count := len(home.record_groups())) > home.topics([_WIDE])[0].partitions:
                with suppress(Rejected):
                    await client.request(
                        "any", "CreatePartitions", 1, topics=[{"name": _WIDE, "partitions": count}]
                    )
                    self._world.trace.count("event/topic-extended")
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._create_again(rival, producer, self.state.born(_RECREATED)))
                with suppress(Rejected):
                    await client.request("any", "DeleteTopics", 3, topics=[_RECREATED])

    async def _create_again(self, client: KafkaClient, producer: _Producer, old: int) -> None:
        await self._wait_until(lambda: not old or self.state.born(_RECREATED) != old)
        async with asyncio.TaskGroup() as tasks:
            creation = tasks.create_task(self._create(client, _RECREATED, client.random.randint(1, 2)))
            await self._wait_until(lambda: self.state.born(_RECREATED) > 0 or creation.done())
            await self._write_alone(producer, (_RECREATED, 0))
        self._world.trace.count("event/topic-recreated")

    async def _create(self, client: KafkaClient, name: str, partitions: int) -> None:
        settings = [{"name": SPREAD, "value": "false"}] if name == _IN_HOME else []
        topic = {"name": name, "partitions": partitions, "replicas": -1, "settings": settings}
        while not self.state.born(name):
            try:
                await client.request("any", "CreateTopics", 4, topics=[topic])
            except Rejected as rejected:
                if rejected.code != Code.TOPIC_ALREADY_EXISTS:
                    raise Violation("K7", f"{client.name}: {rejected}") from None
                await asyncio.sleep(0.15)

    # -- helpers

    def _client(self, name: str) -> KafkaClient:
        return KafkaClient(
            self._world, name, self._world.network, self._world.plan.names, self._check_metadata
        )

    def _check_metadata(self, response: Message) -> None:
        for topic in response["topics"]:
            if topic["name"] == _WIDE:
                self.state.check_leaders(topic)

    async def _wait_until(self, holds: Callable[[], bool]) -> None:
        await self._world.wait_until(self._world.plan.span, holds, every=10_000)

    async def _pause(self, client: KafkaClient) -> None:
        await asyncio.sleep(client.random.uniform(0, 2 / self._world.plan.workload.rate))


async def _wait_until_settled(oracle: str, home: Callable[[], Topics]) -> None:
    """Wait until all transactions have ended, and each record group has a leader and an empty outbox."""

    def unsettled() -> list[object]:
        views = home().record_groups().items()
        behind = [
            (log, view) for log, view in views if view.pending or view.is_restoring or not view.leader.term
        ]
        return [*behind, *home().transactions(only_open=True)]

    clock = asyncio.get_running_loop().time
    deadline = clock() + _SETTLE_SECONDS
    while left := unsettled():
        if clock() > deadline:
            raise Violation(oracle, f"after {_SETTLE_SECONDS} s without faults, the home still has {left}")
        await asyncio.sleep(0.1)


@asynccontextmanager
async def in_time(oracle: str, problem: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(_SETTLE_SECONDS):
            yield
    except TimeoutError:
        raise Violation(oracle, f"{problem} within {_SETTLE_SECONDS} s") from None


def _places_in(home: Topics) -> list[TopicPartition]:
    """Return the partitions of the topics that are never deleted."""
    return [(view.name, at) for view in home.topics([_WIDE, _IN_HOME]) for at in range(view.partitions)]


def _offset_request(write: Write) -> Message:
    """Set the write's `offset`, and return the request that commits it."""
    place, offset = next(iter(write.records.values()))
    write.offset = place, offset + 1
    return {"group": write.name, "topics": in_partition(place, offset=offset + 1)}


async def _committed_offset(client: KafkaClient, group: str) -> int | None:
    response = await client.request("coordinator", "OffsetFetch", 7, group=group)
    return next((part["offset"] for part in partitions_in(response)), None)


async def fetch(client: KafkaClient, place: TopicPartition, offset: int) -> tuple[dict[Location, str], int]:
    """Fetch with `read_committed`, and return the visible records and the next offset."""
    topics = in_partition(place, offset=offset, max_bytes=1 << 20)
    response = await client.request(
        place, "Fetch", 11, max_wait_ms=200, min_bytes=1, max_bytes=1 << 20, isolation=1, topics=topics
    )
    (fetched,) = partitions_in(response)
    end = max((batch.end for _, batch in batches(fetched["records"] or b"")), default=offset)
    return {(place, at): key for at, key in visible_records(fetched)}, end
