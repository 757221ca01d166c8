"""A minimal client of the Kafka port, so that the laboratory needs no Kafka library."""

import asyncio
import struct
import time
from collections.abc import Sequence
from random import Random
from ssl import SSLContext
from typing import Any, Self

from raftlog import CallFailed, CallUnknown
from statemachines.topics.batch import batches
from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import Message, read_message, write_message
from statemachines.topics.links.messages import Message as Record
from statemachines.topics.links.messages import decode_batch, encode_batch

PRODUCE, FETCH, LIST_OFFSETS, METADATA, SASL_HANDSHAKE, SASL_AUTHENTICATE = 0, 1, 2, 3, 17, 36
VERSIONS = {PRODUCE: 3, FETCH: 4, LIST_OFFSETS: 1, METADATA: 4, SASL_HANDSHAKE: 1, SASL_AUTHENTICATE: 0}
"""The version in which each API is used. None is a flexible version, whose headers would need tagged fields."""
SIZE = struct.Struct(">i")
_FETCH_BYTES = 64 << 10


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
        await self._connect(self._random.choice(self._brokers))
        try:
            metadata = await self._exchange(METADATA, {"topics": [self._topic], "create": True})
        except CallUnknown as error:
            raise CallFailed(str(error)) from None
        finally:
            self._disconnect()
        leaders = [part["leader"] for topic in metadata["topics"] for part in topic["partitions"]]
        for broker in metadata["brokers"]:
            if broker["id"] in leaders:
                return f"{broker['host']}:{broker['port']}"
        raise CallFailed(f"{self._topic} has no leader")

    async def produce(self, values: Sequence[bytes]) -> int:
        """Append records in one batch, and return the first record's offset. Raises CallFailed or CallUnknown."""
        partition = await self._request(PRODUCE, produce_request(self._topic, values))
        return int(partition["offset"])

    async def fetch(self, first: int) -> tuple[int, list[tuple[int, bytes]]]:
        """Return the partition's end offset, and some `(offset, value)` pairs from `first` on. Raises CallFailed."""
        latest = {"name": self._topic, "partitions": [{"partition": 0, "time": -1}]}
        try:
            # A deposed leader may serve a stale Fetch. ListOffsets first makes the broker catch up with the log.
            await self._request(LIST_OFFSETS, {"replica": -1, "topics": [latest]})
            partition = await self._request(FETCH, fetch_request(self._topic, first))
        except CallUnknown as error:
            raise CallFailed(str(error)) from None
        data = partition["records"] or b""
        return partition["end"], [
            (record.offset, record.message.value or b"")
            for at, batch in batches(data)
            if at + batch.size <= len(data)
            for record in decode_batch(0, data[at : at + batch.size], batch)
            if record.offset >= first
        ]

    async def _request(self, key: int, request: Message) -> Message:
        """Send a request to the leader, and return the response's only partition."""
        if self._streams is None:
            await self._connect(await self.leader())
        partition: Message = (await self._exchange(key, request))["topics"][0]["partitions"][0]
        if partition["error"]:
            # Even NOT_LEADER_OR_FOLLOWER does not promise that the batch was not appended.
            self._disconnect()
            raise CallUnknown(Code(partition["error"]).name)
        return partition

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
