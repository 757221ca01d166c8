"""Requests that exceed a limit. A node must reject each cheaply, and keep accepting writes."""

import gzip
from contextlib import suppress
from random import Random

from jepsen_like.real.rehearsal.deployment import Deployment, Node, until
from jepsen_like.real.rehearsal.disturbances.requests import (
    CALL,
    STREAM,
    count_successes,
    field,
    grpc_call,
    grpc_channel,
    http_request,
    json_call,
)
from jepsen_like.real.rehearsal.disturbances.wire import Target, connect
from jepsen_like.real.rehearsal.growth import peak_memory
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.workloads.kafka_client import SIZE
from raftlog.transport.direct import LENGTH

COMMAND_BYTES = 13_000_000
"""More than fits into one message between nodes."""
JSON_BYTES = 12_000_000
"""Less than gRPC's limit for a message, so that the node's handler receives the request."""
MAX_PEAK_RISE = 150 << 20
"""The memory that a node may need to reject `JSON_BYTES`: several copies of the message, but no parsed form."""


async def send_requests(deployment: Deployment, random: Random) -> int:
    """Send every port a request that is too large, or that announces too many bytes."""
    node, bearer = deployment.pick_node(random), deployment.bearer(random.choice(("reader", "intruder")))
    path = random.choice(("/machines/kv/v1/put", "/machines/kv/v1/get", "/machines/sql/db/query"))
    bomb = gzip.compress(bytes(8 << 20), 1)
    http = [
        http_request("POST", path, bearer, b" " * (3 << 20)),
        http_request("POST", path, bearer, bomb, {"Content-Encoding": "gzip"}),
        http_request("POST", path, bearer, b"{}", {"Content-Length": str(2**62)}),
        http_request("PUT", "/machines/kv/kv/k", bearer, bytes(3 << 19)),
        http_request("GET", "/status", bearer, headers={"Cookie": "x" * 100_000}),
        http_request("GET", "/" + "x" * 100_000, bearer),
    ]
    plan: list[tuple[Target, bytes]] = [("http", request) for request in http]
    plan += [("proxy", request) for request in http]
    plan += [("kafka", SIZE.pack(2**31 - 1)), ("direct", LENGTH.pack(2**31)), ("blobs", b"9" * 100_000)]

    async def attempt(target: Target, request: bytes) -> None:
        async with connect(
            deployment, node, target, certificate="" if request in http else "intruder"
        ) as wire:
            await wire.handshake()
            with suppress(OSError):  # a server may close the connection instead of reading everything
                await wire.send(request)
            await wire.linger(0.5)

    async with grpc_channel(deployment, node, "guest") as channel:
        calls = (
            grpc_call(channel, method, field(4, bytes(COMMAND_BYTES)), bearer) for method in (CALL, STREAM)
        )
        return await count_successes(calls, 1) + await count_successes(attempt(*step) for step in plan)


async def send_command(deployment: Deployment, random: Random) -> int:
    """Pass a command of 13 MB through the user's front end of each node, and then a small command."""

    async def send(node: Node, size: int, wait: float) -> bytes:
        async with connect(deployment, node, "blobs") as wire:
            await wire.handshake()
            await wire.send(b"%d\n" % size + bytes(size))
            return await wire.linger(wait)

    async def accepts_writes() -> bool:
        with suppress(OSError):
            return await send(deployment.pick_node(random), 1, 15) == b"applied\n"
        return False

    # Only the leader appends a command without sending it to another node first.
    sent = await count_successes((send(node, COMMAND_BYTES, 10) for node in deployment.nodes), 1)
    await until("a small command is applied after a command of 13 MB", accepts_writes)
    return sent


async def send_json(deployment: Deployment, random: Random) -> int:
    """With the read-only token, send a JSON call of 12 MB over unary gRPC, and watch the node's peak memory."""
    node = deployment.pick_node(random)
    # Parsed, each of these three-byte elements becomes an object of about 60 bytes.
    request = json_call("get_many", b'{"keys": [' + b"[]," * (JSON_BYTES // 3) + b"[]]}")
    pid = node.program.pid
    try:
        before = peak_memory(pid, reset=True)
        async with grpc_channel(deployment, node, "guest") as channel:
            has_responded = await grpc_call(channel, CALL, request, deployment.bearer("reader"))
        rise = peak_memory(pid) - before
    except ProcessLookupError:
        return 0
    if rise > MAX_PEAK_RISE:
        raise Violation(f"a JSON call of 12 MB raised the peak memory of {node.name} by {rise >> 20} MiB")
    return int(has_responded)
