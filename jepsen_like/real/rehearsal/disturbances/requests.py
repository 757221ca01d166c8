"""Valid requests for every port as bytes, which disturbances truncate and mutate, and a client for raw gRPC calls."""

import asyncio
import gzip
import struct
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from contextlib import asynccontextmanager
from random import Random

import grpc

from jepsen_like.real.rehearsal.configuration import HOST, SCRATCH
from jepsen_like.real.rehearsal.deployment import Deployment, Node
from jepsen_like.real.rehearsal.disturbances.wire import CONNECTION_SECONDS, Target
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.workloads.kafka_client import PRODUCE, encode_request, produce_request

CALL, STREAM = "/raftlog.pb.Log/Call", "/raftlog.pb.Log/Stream"
_CONCURRENCY = 8


def valid_request(deployment: Deployment, target: Target, random: Random) -> bytes:
    """Return what the intruder sends on a new connection for one request."""
    match target:
        case "http" | "proxy":
            return random.choice(uploads(deployment))
        case "grpc":
            return _http2_call(CALL, json_call("put", b'{"key": "k", "value": "v"}'))
        case "direct":
            return struct.pack("<I", 32) + random.randbytes(32)  # a ticket that has expired
        case "kafka":
            return encode_request(PRODUCE, produce_request(SCRATCH, [b"value"]))
        case "blobs":
            return b"100\n" + bytes(100)


def uploads(deployment: Deployment) -> list[bytes]:
    """Return a request with a body for each kind of HTTP route."""
    bearer, put = deployment.bearer("intruder"), b'{"key": "k", "value": "some text"}'
    chunks = b"4\r\nsome\r\n5\r\n text\r\n0\r\n\r\n"
    compressed = gzip.compress(b'["select 1"]', mtime=0)
    return [
        http_request("POST", "/machines/kv/v1/put", bearer, put),
        http_request("POST", "/machines/kv/v1/get", bearer, b'{"key": "some key"}'),
        http_request("PUT", "/machines/kv/kv/k", bearer, b"some text"),
        http_request("PUT", "/machines/kv/kv/k", bearer, chunks, {"Transfer-Encoding": "chunked"}),
        http_request("POST", "/machines/sql/db/query", bearer, b'["select 1"]'),
        http_request("POST", "/machines/sql/db/query", bearer, compressed, {"Content-Encoding": "gzip"}),
        http_request("POST", "/console/call", bearer, b'{"machine": "kv", "method": "get"}'),
    ]


def http_request(
    method: str, path: str, bearer: str, body: bytes = b"", headers: Mapping[str, str] | None = None
) -> bytes:
    """Encode an HTTP/1.1 request. `headers` override the usual headers."""
    fields = {"Host": HOST, "Authorization": bearer, "Content-Length": str(len(body)), **(headers or {})}
    if "Transfer-Encoding" in fields:
        del fields["Content-Length"]
    lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
    return "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n" + body


def json_call(method: str, arguments: bytes, machine: str = "kv") -> bytes:
    """Encode a `CallRequest` with a `JsonCall`."""
    return field(10, machine.encode()) + field(11, field(1, method.encode()) + field(2, arguments))


def field(number: int, value: int | bytes) -> bytes:
    """Encode a protobuf field, which is a varint or has a length."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


@asynccontextmanager
async def grpc_channel(
    deployment: Deployment, node: Node, certificate: str
) -> AsyncIterator[grpc.aio.Channel]:
    """Open a channel whose calls take and return bytes of any size."""
    cert = deployment.certificate(certificate)
    credentials = grpc.ssl_channel_credentials(
        deployment.certificate("ca").read_bytes(), cert.with_suffix(".key").read_bytes(), cert.read_bytes()
    )
    options = [("grpc.max_send_message_length", -1), ("grpc.enable_http_proxy", 0)]
    async with grpc.aio.secure_channel(node.address(), credentials, options) as channel:
        yield channel


async def grpc_call(channel: grpc.aio.Channel, method: str, message: bytes, bearer: str) -> bool:
    """Send one message to a unary or streaming method, and return whether the node responded, even with an error.

    Raises:
        Violation: the status reports an exception in the node's handler.
    """
    stub: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(method)
    call = stub(iter([message]), timeout=CONNECTION_SECONDS, metadata=(("authorization", bearer),))
    try:
        await call.read()
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNKNOWN and "Unexpected" in (error.details() or ""):
            raise Violation(
                f"{method} raised an exception for {message[:200]!r}: {error.details()}"
            ) from None
        return error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
    finally:
        call.cancel()
    return True


async def count_successes(attempts: Iterable[Awaitable[object]], concurrency: int = _CONCURRENCY) -> int:
    """Await a lazy sequence of attempts, a few at a time, and count those that raise no OSError and are not False."""
    remaining, successes = iter(attempts), 0

    async def work() -> None:
        nonlocal successes
        for attempt in remaining:
            try:
                result = await attempt
            except OSError:
                continue
            successes += result is not False

    async with asyncio.TaskGroup() as tasks:
        for _ in range(concurrency):
            tasks.create_task(work())
    return successes


def _http2_call(path: str, message: bytes) -> bytes:
    """Encode the preface, settings, headers and data of an HTTP/2 connection with one gRPC call."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload

    headers = {":method": "POST", ":scheme": "https", ":path": path, ":authority": HOST}
    headers |= {"content-type": "application/grpc", "te": "trailers"}
    # HPACK literals without indexing or Huffman coding.
    block = b"".join(
        b"\0%c%s%c%s" % (len(name), name.encode(), len(value), value.encode())
        for name, value in headers.items()
    )
    return (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + frame(4, 0, 0, b"")
        + frame(1, 4, 1, block)
        + frame(0, 1, 1, struct.pack(">BI", 0, len(message)) + message)
    )


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])
