"""Malformed requests on every port, from a client with a read-only token and from a client that may write a little.

Mutated requests never carry the role `admin` or a role for checked data, because a mutation may be a valid request.
"""

import asyncio
import gzip
import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from random import Random

import grpc
import msgspec

from jepsen_like.real.rehearsal.configuration import SCRATCH, STORE
from jepsen_like.real.rehearsal.deployment import Deployment, Node
from jepsen_like.real.rehearsal.disturbances.requests import (
    CALL,
    STREAM,
    count_successes,
    field,
    grpc_call,
    grpc_channel,
    http_request,
    json_call,
    uploads,
    valid_request,
)
from jepsen_like.real.rehearsal.disturbances.wire import CONNECTION_SECONDS, ENDINGS, TARGETS, Target, connect
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.workloads import kafka_client as kafka
from raftlog import encode_call
from raftlog.transport import direct
from raftlog.transport.client.frames import ClientFrame, Query, encode_client_frame, encode_rows
from statemachines.kv import KeyValue
from statemachines.topics.kafka.apis import APIS

_RESPONSE_SECONDS = 0.3
"""How long a client waits for a response. A malformed request may be incomplete, and then gets no response."""
_NUMBERS = (0, 1, 2**31 - 1, 2**31, 2**32, 2**63 - 1, 2**63, 2**64 - 1)
_TEXTS = (
    "",
    "-1",
    "1e999",
    "nan",
    "9" * 30,
    "9" * 5_000,
    "%00",
    "%ff%fe",
    "%ed%a0%80",
    "at-least:-1",
    "1:2:x",
)
_DOCUMENTS = (
    *(b"", b"null", b"[]", b"{}", b"[[]]", b"[null]", b"\xff\xfe", b'{"key": ', b"[" * 5_000),
    *(
        b'{"key": "\\ud800"}',
        b'{"key": 1e999}',
        b'["\\u0000"]',
        b'[["select ?", {}]]',
        b'{"key": ' + b"9" * 5_000 + b"}",
    ),
)
_READ_PATHS = (
    *("/status", "/metrics", "/readyz", "/v1/openapi.json", "/console/state", "/machines/sql/nodes"),
    *("/machines/sql/db/query", "/machines/kv/v1/events", "/machines/kv/kv/k"),
    *(f"/machines/{STORE}/kv", f"/machines/{STORE}/kv-watch", f"/machines/{STORE}.99/kv/k"),
)
_BODY_PATHS = (
    *("/machines/kv/v1/get", "/machines/kv/v1/put", "/machines/kv/v1/txn"),
    *(f"/machines/{STORE}/v1/get", f"/machines/{STORE}/v1/all-shards/scan"),
    *(
        "/machines/sql/db/query",
        "/machines/sql/db/request",
        "/console/view",
        "/console/call",
        "/console/transfer",
    ),
)
_PARAMETERS = (
    "timeout",
    "level",
    "limit",
    "after",
    "prefix",
    "from",
    "ttl",
    "q",
    "freshness",
    "machine",
    "seconds",
)
_HEADERS = (
    *("Host", "Origin", "Authorization", "Content-Length", "Content-Type", "Content-Encoding"),
    *("Transfer-Encoding", "Idempotency-Key", "If-Match", "If-None-Match", "Last-Event-ID", "Expect"),
)
_GRPC_METHODS = (
    *(CALL, STREAM, "/raftlog.pb.Log/Subscribe", "/raftlog.pb.Log/Missing"),
    *("/raftlog.pb.Peer/Deliver", "/raftlog.pb.Peer/Fetch", "/grpc.health.v1.Health/Check"),
    *(
        f"/raftlog.pb.Admin/{name}"
        for name in ("Status", "ReadLog", "ReadClass", "Transfer", "ReportArchive")
    ),
)


async def send_bytes(deployment: Deployment, random: Random) -> int:
    """Send every port random bytes and the requests of the other ports, with and without TLS."""
    node = deployment.pick_node(random)

    async def without_tls(target: Target, data: bytes) -> None:
        async with connect(deployment, node, target) as wire:
            await wire.send_raw(data)
            await wire.end("fin")

    def attempts() -> Iterator[tuple[Target, bytes]]:
        for target in TARGETS:
            yield target, random.randbytes(random.randint(1, 2_000))
            yield target, valid_request(deployment, random.choice(TARGETS), random)
            for _ in range(4):
                yield target, mutate(valid_request(deployment, target, random), random)

    certificates = ("", "guest", "intruder", "intruder")
    return await count_successes(without_tls(*attempt) for attempt in attempts()) + await count_successes(
        _exchange(deployment, node, target, data, random.choice(certificates)) for target, data in attempts()
    )


async def send_http(deployment: Deployment, random: Random) -> int:
    """Send HTTP requests with odd parameters, headers and bodies, to a node and through the proxy."""
    node = deployment.pick_node(random)

    def generate() -> bytes:
        bearer, text = deployment.bearer(random.choice(("reader", "intruder"))), random.choice(_TEXTS)
        path, body = random.choice(_BODY_PATHS), random.choice(_DOCUMENTS)
        match random.randrange(6):
            case 0:
                return http_request(
                    "GET", f"{random.choice(_READ_PATHS)}?{random.choice(_PARAMETERS)}={text}", bearer
                )
            case 1:
                headers = {random.choice(_HEADERS): random.choice((text, "\xff[", "W/", "gzip"))}
                return http_request("GET", random.choice(_READ_PATHS), bearer, headers=headers)
            case 2:
                headers = {random.choice(_HEADERS): random.choice((text, "\xff[", "W/", "gzip"))}
                return http_request("POST", path, bearer, b'{"key": "k"}', headers)
            case 3:
                return http_request("POST", path, bearer, body)
            case 4:
                return http_request(
                    "POST", path, bearer, mutate(gzip.compress(body), random), {"Content-Encoding": "gzip"}
                )
            case _:
                return mutate(random.choice(uploads(deployment)), random)

    targets: tuple[Target, ...] = ("http", "http", "proxy")
    return await count_successes(
        _exchange(deployment, node, target, generate(), "") for target in targets * 30
    )


async def send_grpc(deployment: Deployment, random: Random) -> int:
    """Send the gRPC services messages with odd fields, mutated messages and random bytes."""

    def generate() -> tuple[str, bytes]:
        method = random.choice((CALL, STREAM, random.choice(_GRPC_METHODS)))
        valid = json_call("get", b'{"key": "k"}') if method == CALL else _queries(first_call=1)
        match random.randrange(4):
            case 0:
                return method, random.randbytes(random.randrange(50))
            case 1:
                return method, mutate(valid, random)
            case 2:
                return CALL, json_call(random.choice(("get", "put", "txn", "")), random.choice(_DOCUMENTS))
            case _:
                # In protobuf, the last occurrence of a field counts.
                value = random.choice((random.choice(_NUMBERS), msgspec.msgpack.encode([_NUMBERS[-5:]])))
                return method, (valid if method in (CALL, STREAM) else b"") + field(
                    random.randint(1, 12), value
                )

    async with grpc_channel(deployment, deployment.pick_node(random), "guest") as channel:
        return await count_successes(
            grpc_call(channel, *generate(), deployment.bearer(client))
            for client in ("reader", "intruder") * 40
        )


async def wrap_call_numbers(deployment: Deployment, random: Random) -> int:
    """With the read-only token, send frames whose call numbers pass the limits of 32 and 64 bits."""
    async with grpc_channel(deployment, deployment.pick_node(random), "guest") as channel:
        return await count_successes(
            grpc_call(channel, STREAM, _queries(first_call=limit - below), deployment.bearer("reader"))
            for limit, below in product((2**32, 2**63, 2**64), (1, 2))
        )


async def send_direct(deployment: Deployment, random: Random) -> int:
    """Move streams to the direct port with valid tickets, and then send malformed frames there."""
    node = deployment.pick_node(random)

    def framed(message: bytes) -> bytes:
        return direct.LENGTH.pack(len(message)) + message

    async def attempt(channel: grpc.aio.Channel, data: bytes) -> bool:
        stub: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(STREAM)
        metadata = (("authorization", deployment.bearer("reader")), *direct.REQUEST_OFFER)
        call = stub(timeout=CONNECTION_SECONDS, metadata=metadata)
        try:
            await call.write(encode_client_frame(ClientFrame()))
            if (offer := (await call.initial_metadata()).get(direct.OFFER_KEY)) is None:
                return False
            async with connect(deployment, node, "direct", certificate="guest") as wire:
                await wire.handshake()
                await wire.send(framed(direct.parse_offer(str(offer))[1]))
                await wire.receive()
                await call.write(direct.SWITCH)
                await wire.send(data)
                await wire.linger(_RESPONSE_SECONDS)
                await wire.end(random.choice(ENDINGS))
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:  # the node has ended the stream
            return False
        finally:
            call.cancel()
        return True

    valid = _queries(first_call=1)
    inputs = [
        framed(b""),
        framed(random.randbytes(40)),
        framed(valid)[:-3],
        direct.LENGTH.pack(2**31) + valid,
    ]
    inputs += [framed(mutate(valid, random)) for _ in range(4)]
    async with grpc_channel(deployment, node, "guest") as channel:
        return await count_successes(attempt(channel, data) for data in inputs)


async def send_kafka(deployment: Deployment, random: Random) -> int:
    """After a login with a token, send mutated Kafka requests, and arbitrary bodies for every API."""
    valid = [
        kafka.encode_request(kafka.PRODUCE, kafka.produce_request(SCRATCH, [b"value"])),
        kafka.encode_request(kafka.FETCH, kafka.fetch_request(SCRATCH, 0)),
        kafka.encode_request(kafka.METADATA, {"topics": [SCRATCH], "create": True}),
    ]

    def generate() -> bytes:
        if random.random() < 0.5:
            frame = mutate(random.choice(valid)[kafka.SIZE.size :], random)
        else:
            key = random.choice(sorted(APIS))
            version = random.randint(APIS[key].first, APIS[key].last + 1)
            frame = struct.pack(">hhih", key, version, 1, -1) + bytes(
                random.choices(b"\0\0\0\0\1\2\xff", k=60)
            )
        return kafka.SIZE.pack(len(frame)) + frame

    async def attempt(client: str, request: bytes) -> None:
        login = {"message": b"\0user\0" + deployment.tokens[client].encode()}
        async with connect(deployment, deployment.pick_node(random), "kafka", certificate="") as wire:
            await wire.handshake()
            for step in (kafka.SASL_HANDSHAKE, {"mechanism": "PLAIN"}), (kafka.SASL_AUTHENTICATE, login):
                await wire.send(kafka.encode_request(*step))
                await wire.receive()
            await wire.send(request)
            await wire.linger(_RESPONSE_SECONDS)

    return await count_successes(attempt(client, generate()) for client in ("reader", "intruder") * 25)


def mutate(data: bytes, random: Random) -> bytes:
    """Overwrite, insert or delete a few bytes at up to three places."""
    mutated = bytearray(data)
    for _ in range(random.randint(1, 3)):
        at = random.randrange(len(mutated) + 1)
        new = random.choice((b"", b"\0", b"\xff", b"\xff" * 4, b"\x7f\xff\xff\xff", random.randbytes(1)))
        mutated[at : at + random.choice((len(new), len(new), 1))] = new
    return bytes(mutated)


async def _exchange(
    deployment: Deployment, node: Node, target: Target, data: bytes, certificate: str
) -> None:
    """Send bytes over TLS, and wait briefly for a response. Raises Violation for HTTP's status 500."""
    async with connect(deployment, node, target, certificate=certificate) as wire:
        await wire.handshake()
        with suppress(OSError):  # a server may reject the client before it has read everything
            await wire.send(data)
        if (response := await wire.linger(_RESPONSE_SECONDS)).startswith((b"HTTP/1.1 500", b"HTTP/1.0 500")):
            raise Violation(f"the {target} port responded to {data[:400]!r} with {response[:600]!r}")


def _queries(*, first_call: int) -> bytes:
    """Encode a stream's frame with two reads at different levels, whose results are sent separately."""
    get = encode_call(KeyValue.get, "k")
    rows = encode_rows([Query(level, 1, 1, get) for level in (0, 1)])
    return encode_client_frame(ClientFrame(first_call=first_call, queries=rows))
