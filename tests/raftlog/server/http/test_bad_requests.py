"""A bad request gets an error response on every route, and the node keeps running."""

import asyncio
import gzip
import json
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import aiohttp
import pytest

from raftlog import MachineError, query
from raftlog.pb import client_pb2 as pb
from raftlog.server import Server
from raftlog.transport.client.grpc_link import GrpcDialer, UnaryCallFailed
from statemachines.kv import KeyValue
from tests.raftlog.server.unary_calls import json_request
from tests.support.servers import HERE, member, options

pytestmark = [pytest.mark.medium, pytest.mark.real]


@dataclass
class Order:
    count: int

    def __post_init__(self):
        assert self.count > 0


class Occupied(MachineError):
    seats: dict[tuple[int, int], str]


class Store(KeyValue):
    @query
    def quote(
        self, order: Order | None = None, at: datetime | None = None, price: Decimal | None = None
    ) -> None:
        pass

    @query
    def mistyped(self) -> int:
        return None

    @query(errors=[Occupied])
    def seat(self) -> None:
        raise Occupied({(1, 2): "ada"})


async def send(server, line, body=b"", header="Accept: */*"):
    """Send a request that an HTTP library might refuse, and return the status and the JSON of the response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server.http_address.port)
    head = f"{line} HTTP/1.0\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write(head.encode("latin-1") + body)
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1]), json.loads(body)


async def test_values_that_do_not_match_their_types(tmp_path):
    async with member(tmp_path / "n1", Store, http=HERE) as server:
        for method, body, status in [
            ("renew_lease", b'{"lease": %d}' % 2**64, 400),
            ("quote", b'{"order": {"count": 0}}', 400),
            ("quote", b'{"at": "0001-01-01T00:00:00+23:00"}', 200),
            ("quote", b'{"price": %b}' % (b"9" * 5000), 400),
            ("mistyped", b"", 500),
            ("seat", b"", 409),
            ("count", b"", 200),
        ]:
            assert (await send(server, f"POST /v1/{method}", body))[0] == status, (method, body)


async def test_the_same_values_over_grpc(tmp_path):
    async with member(tmp_path / "n1", Store) as server:

        async def outcome(method, arguments=""):
            request = json_request(method, arguments).SerializeToString()
            reply = await GrpcDialer().call(server.advertised, "/raftlog.pb.Log/Call", request, timeout=60)
            return pb.CallReply.FromString(reply).outcome

        for method, arguments in [
            ("renew_lease", f'{{"lease": {2**64}}}'),
            ("quote", '{"order": {"count": 0}}'),
        ]:
            with pytest.raises(UnaryCallFailed, match="INVALID_ARGUMENT"):
                await outcome(method, arguments)
        assert await outcome("mistyped") == pb.OUTCOME_FAULT
        assert await outcome("seat") == pb.OUTCOME_ERROR
        assert await outcome("count") == pb.OUTCOME_OK


async def test_a_body_that_does_not_match_its_encoding(tmp_path):
    header = "Content-Encoding: gzip"
    async with member(tmp_path / "n1", Store, http=HERE) as server:
        for path in ("/v1/count", "/console/view", "/console/transfer"):
            assert (await send(server, f"POST {path}", b"{}", header))[0] == 400, path
        truncated = gzip.compress(bytes(range(256)))[:100]
        assert (await send(server, "PUT /kv/key", truncated, header))[0] == 400
        assert await send(server, "POST /v1/count", gzip.compress(b"{}"), header) == (200, {"result": 0})


async def test_malformed_headers_positions_and_console_actions(tmp_path):
    async with member(tmp_path / "n1", Store, http=HERE) as server:
        for body in (b'{"node": "-1", "address": ""}', b'{"unknown":' + b"[" * 100_000):
            assert (await send(server, "POST /console/transfer", body))[0] == 400
        for path in ("/v1/events", "/kv-watch"):
            assert (await send(server, f"GET {path}?from={2**64}.0.0"))[0] == 400, path
        for header, status in [
            ("Host: [", 400),
            ("Host: \xff", 421),
            ("Origin: http://[", 400),
            ("Authorization: Basic \xff", 200),
            ("Authorization: Bearer \xff", 200),
        ]:
            assert (await send(server, "POST /v1/count", header=header))[0] == status, header


async def test_a_condition_that_a_route_would_ignore_is_rejected(tmp_path):
    async with member(tmp_path / "n1", Store, http=HERE) as server:
        for header in ('If-Match: "7"', "If-None-Match: *"):
            assert (await send(server, "POST /v1/put", b'{"key": "k", "value": "v"}', header))[0] == 400
        assert await send(server, "POST /v1/count", header='If-Match: "7"') == (200, {"result": 0})
        assert (await send(server, "PUT /kv/k", b"v"))[0] == 200
        status, error = await send(server, "PUT /kv/k", b"v", 'If-Match: W/"1"')
        assert (status, "weak ETag" in error["message"]) == (412, True)


@pytest.mark.parametrize("order", ["", "&reverse"])
async def test_a_listing_gets_past_the_empty_key(tmp_path, order):
    async with member(tmp_path / "n1", Store, http=HERE) as server:
        for key in (b"", b"a", b"b"):
            await send(server, "POST /v1/put", b'{"key": "%b", "value": ""}' % key)
        keys, after = [], ""
        while after is not None and len(keys) < 9:
            _, page = await send(server, f"GET /kv?limit=1&after={after}{order}")
            keys, after = keys + [entry["key"] for entry in page["entries"]], page["after"]
        assert sorted(keys) == ["", "a", "b"]


async def test_a_stream_never_waits_for_a_position_beyond_the_log(tmp_path):
    async with (
        member(tmp_path / "n1", Store, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        index = int((await http.put("/kv/k", data="v")).headers["Raftlog-Index"])
        assert (await send(server, "GET /v1/events?from=500.0.0"))[0] == 400
        async with http.get("/kv-watch?from=500.0.0") as watch:
            assert await watch.content.readline() == b"event: reset\n"
        for path in ("/v1/events", "/kv-watch"):
            async with http.get(f"{path}?from={index + 1}.0.0") as stream:
                assert (await stream.content.readline()).startswith(b"id: ")


async def test_a_keys_version_is_no_start_of_a_stream(tmp_path):
    async with (
        member(tmp_path / "n1", Store, http=HERE) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        for _ in range(2):
            version = (await http.put("/kv/k", data="v")).headers["ETag"].strip('"')
        for path in ("/v1/events", "/kv-watch"):
            for start in ({"params": {"from": version}}, {"headers": {"Last-Event-ID": version}}):
                async with http.get(path, **start) as response:
                    assert response.status == 400
                    assert "/kv-changes?since=" in await response.text()


async def test_a_starting_node_lets_a_browser_reconnect(tmp_path):
    async with (
        Server(options(tmp_path, Store, http=HERE)) as server,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        for path in ("/v1/events", "/kv-watch"):
            assert (await http.get(path)).status == 503
            response = await http.get(path, headers={"Accept": "text/event-stream"})
            assert (response.status, response.content_type) == (200, "text/event-stream")
            assert (await response.text()).startswith("retry: 1000\n: this node is still starting")
