"""A minimal client of the Kafka port, so that the laboratory needs no Kafka library."""

import asyncio
import struct
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from random import Random
from ssl import SSLContext
from typing import Any, Self

from raftlog import CallFailed, CallUnknown
from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import Message, read_message, write_message
from statemachines.topics.links.messages import Message as Record
from statemachines.topics.links.messages import decode_batch, encode_batch
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, batches, with_records

PRODUCE, FETCH, LIST_OFFSETS, METADATA, SASL_HANDSHAKE, SASL_AUTHENTICATE = 0, 1, 2, 3, 17, 36
FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 10, 22, 24, 26
VERSIONS = {
    PRODUCE: 3,
    FETCH: 4,
    LIST_OFFSETS: 1,
    METADATA: 4,
    SASL_HANDSHAKE: 1,
    SASL_AUTHENTICATE: 0,
    FIND_COORDINATOR: 1,
    INIT_PRODUCER_ID: 0,
    ADD_PARTITIONS_TO_TXN: 0,
    END_TXN: 0,
}
"""The version in which each API is used. None is a flexible version, whose headers would need tagged fields."""
SIZE = struct.Struct(">i")
_FETCH_BYTES = 64 << 10
_TRANSACTIONAL = 0x10
_TRANSACTION_TIMEOUT_MS = 60_000


class KafkaClient:
    """Sends one request at a time to the broker that leads a topic's partition 0, and never repeats a request."""

    def __init__(
        self, brokers: Sequence[str], topic: str, random: Random, *, tls: SSLContext | None, timeout: float
    ) -> None:
        self._brokers = brokers
        self._topic = topic
        self._random = random
        self._tls = tls
        self._timeout = timeout
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._disconnect()

    async def leader(self) -> str:
        """Return the address of the leading broker, and create the topic if needed. Raises CallFailed."""
        metadata = await self._ask_any_broker(METADATA, {"topics": [self._topic], "create": True})
        leaders = [part["leader"] for topic in metadata["topics"] for part in topic["partitions"]]
        for broker in metadata["brokers"]:
            if broker["id"] in leaders:
                return f"{broker['host']}:{broker['port']}"
        raise CallFailed(f"{self._topic} has no leader")

    async def produce(self, values: Sequence[bytes]) -> int:
        """Append records in one batch, and return the first record's offset. Raises CallFailed or CallUnknown."""
        partition = await self.request(PRODUCE, produce_request(self._topic, values))
        return int(partition["offset"])

    async def fetch(self, first: int) -> tuple[int, list[tuple[int, bytes]]]:
        """Return the partition's end offset, and some `(offset, value)` pairs from `first` on. Raises CallFailed."""
        partition = await self._fetch(first, committed=False)
        return partition["end"], [
            record for _, records in _decode_batches(partition, first) for record in records
        ]

    async def fetch_committed(self, first: int) -> tuple[int, list[tuple[int, bytes]]]:
        """Return the next offset to read, and the committed pairs from `first` up to that offset. Raises CallFailed."""
        partition, position, committed = await self._fetch(first, committed=True), first, []
        aborted = [(each["producer"], each["first"]) for each in partition["aborted"] or ()]
        for batch, records in _decode_batches(partition, first):
            position = max(position, batch.end)
            begun = [each for each in aborted if each[0] == batch.producer and each[1] <= batch.offset]
            if batch.is_marker:
                aborted = [each for each in aborted if each not in begun]
            elif not begun:
                committed += records
        return position, committed

    async def request(self, key: int, request: Message) -> Message:
        """Send a request to the leader. Return the response's only partition, or a response that has no topics."""
        if self._streams is None:
            await self._connect(await self.leader())
        response = await self._exchange(key, request)
        result: Message = response["topics"][0]["partitions"][0] if "topics" in response else response
        if result["error"]:
            # Even NOT_LEADER_OR_FOLLOWER does not promise that the batch was not appended.
            self._disconnect()
            raise CallUnknown(Code(result["error"]).name)
        return result

    async def _fetch(self, first: int, *, committed: bool) -> Message:
        latest = {"name": self._topic, "partitions": [{"partition": 0, "time": -1}]}
        try:
            # A deposed leader may serve a stale Fetch. ListOffsets first makes the broker catch up with the log.
            await self.request(LIST_OFFSETS, {"replica": -1, "topics": [latest]})
            return await self.request(
                FETCH, {**fetch_request(self._topic, first), "isolation": int(committed)}
            )
        except CallUnknown as error:
            raise CallFailed(str(error)) from None

    async def _ask_any_broker(self, key: int, request: Message) -> Message:
        await self._connect(self._random.choice(self._brokers))
        try:
            return await self._exchange(key, request)
        except CallUnknown as error:
            raise CallFailed(str(error)) from None
        finally:
            self._disconnect()

    async def _connect(self, address: str) -> None:
        self._disconnect()
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(self._timeout):
                self._streams = await asyncio.open_connection(host, int(port), ssl=self._tls)
        except OSError as error:
            raise CallFailed(f"{address}: {error!r}") from None

    async def _exchange(self, key: int, request: Message) -> dict[str, Any]:
        assert self._streams is not None, "the client connects first"
        reader, writer = self._streams
        try:
            async with asyncio.timeout(self._timeout):
                if writer.is_closing():
                    raise ConnectionResetError
                writer.write(encode_request(key, request))
                (size,) = SIZE.unpack(await reader.readexactly(SIZE.size))
                frame = await reader.readexactly(size)
        except (OSError, EOFError) as error:
            self._disconnect()
            raise CallUnknown(repr(error)) from None
        return read_message(APIS[key].response, VERSIONS[key], frame, SIZE.size)  # after the correlation id

    def _disconnect(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None


class _CoordinatorClient(KafkaClient):
    """Sends requests to the transaction coordinator, which is the same for all transactional ids."""

    async def leader(self) -> str:
        found = await self._ask_any_broker(FIND_COORDINATOR, {"key": "any", "kind": 1})
        if found["error"]:
            raise CallFailed(Code(found["error"]).name)
        return f"{found['host']}:{found['port']}"


class TransactionalClient(AsyncExitStack):
    """Writes to partition 0 of several topics in transactions. All methods raise CallFailed or CallUnknown.

    After a write has raised, the next write begins a new epoch, which aborts the open transaction.
    """

    def __init__(
        self,
        brokers: Sequence[str],
        topics: Sequence[str],
        random: Random,
        *,
        tls: SSLContext | None,
        timeout: float,
    ) -> None:
        super().__init__()
        self._coordinator = _CoordinatorClient(brokers, "", random, tls=tls, timeout=timeout)
        self._leaders = {
            topic: KafkaClient(brokers, topic, random, tls=tls, timeout=timeout) for topic in topics
        }
        self._claim: Message = {}
        self._sequences = Counter[str]()
        for client in (self._coordinator, *self._leaders.values()):
            self.push_async_exit(client)

    async def initialise(self, id: str) -> Message:
        """Fence the producers of a transactional id, and return the fields that identify the new producer."""
        request = {"transactional_id": id, "timeout_ms": _TRANSACTION_TIMEOUT_MS}
        response = await self._coordinator.request(INIT_PRODUCER_ID, request)
        self._sequences.clear()
        return {"transactional_id": id, "producer": response["producer"], "epoch": response["epoch"]}

    async def produce(self, id: str, topic: str, value: bytes) -> int:
        """Append a record in the open transaction or a new transaction, and return the record's offset."""
        claim, self._claim = self._claim or await self.initialise(id), {}
        added = [{"name": topic, "partitions": [0]}]
        await self._coordinator.request(ADD_PARTITIONS_TO_TXN, {**claim, "topics": added})
        request = produce_request(topic, [value])
        (part,) = request["topics"][0]["partitions"]
        head = Batch.read(part["records"])._replace(
            attributes=_TRANSACTIONAL,
            producer=claim["producer"],
            epoch=claim["epoch"],
            sequence=self._sequences[topic],
        )
        part["records"] = with_records(head, part["records"][HEADER_BYTES:], horizon=False)
        result = await self._leaders[topic].request(PRODUCE, {**request, "transactional_id": id})
        self._sequences[topic] += 1
        self._claim = claim
        return int(result["offset"])

    async def end_transaction(self, *, commit: bool) -> None:
        claim, self._claim = self._claim, {}
        await self._coordinator.request(END_TXN, {**claim, "commit": commit})
        self._claim = claim

    async def fetch_committed(self, topic: str, first: int) -> tuple[int, list[tuple[int, bytes]]]:
        """Read a topic like `KafkaClient.fetch_committed`."""
        return await self._leaders[topic].fetch_committed(first)


def _decode_batches(partition: Message, first: int) -> Iterator[tuple[Batch, list[tuple[int, bytes]]]]:
    """Yield each whole batch of a fetched partition, with its `(offset, value)` pairs from `first` on."""
    data = partition["records"] or b""
    for at, batch in batches(data):
        if at + batch.size <= len(data):
            records = decode_batch(0, data[at : at + batch.size], batch)
            yield (
                batch,
                [(each.offset, each.message.value or b"") for each in records if each.offset >= first],
            )


def encode_request(key: int, request: Message) -> bytes:
    """Encode a request with its size and header, without a client id."""
    frame = bytearray(struct.pack(">hhih", key, VERSIONS[key], 1, -1))
    write_message(APIS[key].request, VERSIONS[key], frame, request)
    return SIZE.pack(len(frame)) + frame


def produce_request(topic: str, values: Sequence[bytes]) -> Message:
    """Build a Produce of one batch for partition 0."""
    now = time.time_ns() // 1_000_000
    partition = {"partition": 0, "records": encode_batch([Record(None, value, now) for value in values])}
    return {"acks": -1, "timeout_ms": 10_000, "topics": [{"name": topic, "partitions": [partition]}]}


def fetch_request(topic: str, first: int, *, wait_ms: int = 0) -> Message:
    """Build a Fetch from partition 0, which waits up to `wait_ms` for a record."""
    partition = {"partition": 0, "offset": first, "max_bytes": _FETCH_BYTES}
    return {
        "replica": -1,
        "max_wait_ms": wait_ms,
        "min_bytes": 1,
        "max_bytes": _FETCH_BYTES,
        "topics": [{"name": topic, "partitions": [partition]}],
    }
