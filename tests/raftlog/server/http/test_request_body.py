"""A handler gets a request's whole body, however it is encoded, or else the request fails."""

import asyncio
import gzip
import hashlib
import os
import ssl
import zlib
from contextlib import asynccontextmanager, suppress
from random import Random

import cramjam
import pytest
import zstandard

from raftlog.admin.certificates import Authority
from raftlog.server.access import Access, AccessRole
from raftlog.server.http.access_guard import HttpGuard
from raftlog.server.http.port import HttpPort
from raftlog.server.http.request_body import receiving_body
from raftlog.server.http.routing import Route, json_response
from raftlog.transport.tls import TlsFiles
from tests.support.polling import until
from tests.support.servers import HERE

pytestmark = pytest.mark.real
ENCODERS = {
    "gzip": ("gzip", gzip.compress),
    "gzip in capitals": ("GZIP", gzip.compress),
    "deflate": ("deflate", zlib.compress),
    "raw deflate": ("deflate", lambda data: zlib.compress(data, wbits=-15)),
    "zstd": ("zstd", zstandard.compress),
    "br": ("br", lambda data: bytes(cramjam.brotli.compress(data, 1))),
}


def digest(data):
    return f'"{hashlib.sha256(data).hexdigest()}"'.encode()


@asynccontextmanager
async def served(tls=None):
    """Yield a port and the paths of the requests that have begun. An internal error fails the test."""
    errors, begun = [], []

    async def read(request):
        begun.append(request.path)
        return json_response(hashlib.sha256(await request.read()).hexdigest())

    async def stream(request):
        pieces = [piece async for piece in request.content.iter_any()]
        return json_response(hashlib.sha256(b"".join(pieces)).hexdigest())

    routes = [Route("POST", f"/{handler.__name__}", AccessRole.NONE, handler) for handler in (read, stream)]
    async with HttpPort(
        HERE, routes, HttpGuard(Access(), frozenset()), on_error=errors.append, tls=tls
    ) as port:
        yield port, begun
    assert errors == []


async def exchange(port, request):
    reader, writer = await asyncio.open_connection("127.0.0.1", port.address.port)
    writer.write(request)
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1]), body


async def post(port, encoding, body, path="/read"):
    head = f"POST {path} HTTP/1.0\r\nContent-Encoding: {encoding}\r\nContent-Length: {len(body)}\r\n\r\n"
    return await exchange(port, head.encode() + body)


@pytest.mark.parametrize("encoding, encode", ENCODERS.values(), ids=ENCODERS)
async def test_a_body_that_is_cut_at_any_byte_is_rejected(encoding, encode):
    text = b"insert into t values (1);\n" * 20
    body = encode(text)
    async with served() as (port, _):
        assert await post(port, encoding, body) == (200, digest(text))
        for size in range(1, len(body)):
            assert (await post(port, encoding, body[:size]))[0] == 400, size


@pytest.mark.medium
@pytest.mark.parametrize("name", ["gzip", "deflate", "zstd"])
async def test_large_bodies_are_limited_when_read_and_whole_when_streamed(name):
    encoding, encode = ENCODERS[name]
    parts = [Random(1).randbytes(200_000), bytes(1 << 16), b"", bytes(3 << 20)]
    async with served() as (port, _):
        for count in range(1, 4):
            members = b"".join(map(encode, parts[:count]))
            assert await post(port, encoding, members) == (200, digest(b"".join(parts[:count])))
        assert (await post(port, encoding, encode(parts[3])))[0] == 413
        assert await post(port, encoding, encode(parts[3]), "/stream") == (200, digest(parts[3]))
        assert (await post(port, encoding, encode(parts[3])[:-1], "/stream"))[0] == 400


@pytest.mark.parametrize(
    "request_, status",
    [
        (b"\x16\x03\x01\r\n\r\n", 400),
        (b"GET /" + b"a" * 20_000 + b" HTTP/1.1\r\n\r\n", 400),
        (b"POST /read HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (b"POST /read HTTP/1.1\r\nHost: h\r\nExpect: \xff\r\nContent-Length: 0\r\n\r\n", 417),
    ],
    ids=["TLS", "long line", "chunk size", "expectation"],
)
async def test_what_is_no_http_gets_json_and_is_not_logged(request_, status, caplog):
    async with served() as (port, _):
        received, body = await exchange(port, request_)
    assert (received, body[:2]) == (status, b'{"')
    assert not caplog.records


@pytest.mark.medium
@pytest.mark.parametrize("header", [b"Accept: */*", b"Content-Encoding: gzip"])
async def test_a_tls_error_within_a_body_is_no_internal_error(tmp_path, both_event_loops, header):
    Authority(tmp_path).certify_node("n1", (), days=1)
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key")
    async with served(files.http_context()) as (port, begun):
        context = ssl.create_default_context(cafile=files.ca)
        reader, writer = await asyncio.open_connection("127.0.0.1", port.address.port, ssl=context)
        writer.write(b"POST /read HTTP/1.1\r\nHost: h\r\n%b\r\nContent-Length: 100\r\n\r\n\x1f" % header)
        await until(lambda: begun)
        os.write(writer.get_extra_info("socket").fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
        with suppress(OSError):
            assert await reader.read() == b""
        writer.transport.abort()


@pytest.mark.parametrize("header", [b"Accept: */*", b"Content-Encoding: gzip"])
@pytest.mark.parametrize("is_secure", [False, True])
async def test_a_body_that_stalls_is_rejected(tmp_path, both_event_loops, monkeypatch, header, is_secure):
    monkeypatch.setattr(
        "raftlog.server.http.port.receiving_body", lambda request, _: receiving_body(request, 0.05)
    )
    Authority(tmp_path).certify_node("n1", (), days=1)
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key")
    async with served(files.http_context() if is_secure else None) as (port, _), asyncio.timeout(60):
        context = files.client_context() if is_secure else None
        reader, writer = await asyncio.open_connection("127.0.0.1", port.address.port, ssl=context)
        writer.write(b"POST /read HTTP/1.1\r\nHost: h\r\n%b\r\nContent-Length: 9\r\n\r\n\x1f" % header)
        assert await reader.readline() == b"HTTP/1.1 400 Bad Request\r\n"
        writer.transport.abort()
