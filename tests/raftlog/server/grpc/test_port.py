"""The gRPC port gives odd requests to its standard services a proper status, and logs no traceback."""

import asyncio

import grpc.aio
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest

from tests.support.servers import member

pytestmark = pytest.mark.real

CHECK = "/grpc.health.v1.Health/Check"
REFLECT = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"


@pytest.mark.parametrize("letter", ["a", "\u00e9"], ids=["ascii", "escaped"])
async def test_a_status_that_quotes_a_long_request_keeps_its_code(tmp_path, letter):
    async with member(tmp_path) as server, grpc.aio.insecure_channel(server.advertised) as channel:
        call = channel.unary_unary(CHECK)(HealthCheckRequest(service=letter * 20_000).SerializeToString())
        assert await call.code() is grpc.StatusCode.NOT_FOUND


async def test_a_malformed_reflection_request_is_rejected(tmp_path, caplog):
    async with member(tmp_path) as server, grpc.aio.insecure_channel(server.advertised) as channel:
        call = channel.stream_stream(REFLECT)()
        await call.write(b"\xff\xff")
        assert await call.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert not [record for record in caplog.records if record.name.startswith("grpc")]


def frame(kind, flags, stream, payload=b""):
    """Return an HTTP/2 frame."""
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


async def test_a_header_that_is_not_utf_8_is_not_logged(tmp_path, caplog):
    headers = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/raftlog.pb.Log/Call",
        b":authority": b"node",
        b"te": b"trailers",
        b"content-type": b"application/grpc",
        b"user-agent": b"caf\xe9",
    }
    literals = b"".join(
        b"\0%c%s%c%s" % (len(name), name, len(value), value) for name, value in headers.items()
    )
    async with member(tmp_path) as server:
        reader, writer = await asyncio.open_connection(server.address.host, server.address.port)
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0))
        writer.write(frame(1, 4, 1, literals) + frame(0, 1, 1, bytes(5)))
        await reader.readuntil(b"grpc-status")
        writer.close()
    assert not [record for record in caplog.records if record.name.startswith("grpc")]
