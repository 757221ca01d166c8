"""The HTTP port: required roles, cross-site requests, and JSON errors."""

import asyncio
import base64

import aiohttp
import pytest
from aiohttp import web

from raftlog.server.access import Access, AccessRole, fingerprint
from raftlog.server.address import Address
from raftlog.server.http.access_guard import HttpGuard
from raftlog.server.http.port import CannotListen, HttpPort
from raftlog.server.http.routing import Route, json_response

pytestmark = pytest.mark.real


async def _answer(request):
    if request.query_string == "defect":
        raise ZeroDivisionError
    return json_response({"ok": True})


async def _unready(request):
    return json_response({"ready": False}, 503 if request.method == "GET" else 500)


async def _stream(request):
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    while True:
        await response.write(b"data: 1\n\n")


async def _own(request):
    return web.Response(status=204, headers={"Own": request.method})


ROUTES = [
    Route("GET", "/open", AccessRole.NONE, _answer),
    Route("GET", "/read", AccessRole.READ, _answer),
    Route("POST", "/read", AccessRole.WRITE, _answer),
    Route("POST", "/write", AccessRole.WRITE, _answer),
    Route("GET", "/", AccessRole.READ, _answer),
    Route("GET", "/unready", AccessRole.NONE, _unready),
    Route("GET", "/stream", AccessRole.READ, _stream),
    Route("GET", "/own", AccessRole.READ, _answer),
    Route("GET", "/own/", AccessRole.READ, _own),
    Route("HEAD", "/own", AccessRole.READ, _own),
    Route("OPTIONS", "/own", AccessRole.READ, _own),
]


def port(access=None, *, at=0, on_error=None):
    guard = HttpGuard(access or Access(), frozenset(["node.example"]))
    return HttpPort(Address("127.0.0.1", at), ROUTES, guard, on_error=on_error)


async def fetch(server, method, path, **headers):
    async with (
        aiohttp.ClientSession() as session,
        session.request(method, f"http://{server.address}{path}", headers=headers) as answer,
    ):
        return answer.status, await answer.json()


async def test_each_route_requires_its_role(tmp_path):
    path = tmp_path / "access.toml"
    path.write_text(f'[read]\ntokens = ["{fingerprint("r")}"]\n[write]\ntokens = ["{fingerprint("w")}"]')
    basic = base64.b64encode(b"me:w").decode()
    async with port(Access(path)) as server:
        assert (await fetch(server, "GET", "/open"))[0] == 200
        assert (await fetch(server, "GET", "/read"))[0] == 401
        assert (await fetch(server, "GET", "/read", Authorization="Bearer x"))[0] == 401
        assert (await fetch(server, "GET", "/read", Authorization="Bearer r"))[0] == 200
        assert (await fetch(server, "POST", "/write", Authorization="Bearer r"))[0] == 403
        assert (await fetch(server, "POST", "/write", Authorization="bearer w"))[0] == 200
        assert (await fetch(server, "POST", "/write", Authorization=f"Basic {basic}"))[0] == 200
        assert (await fetch(server, "POST", "/write", Authorization="Basic ?"))[0] == 401


async def test_cross_site_requests_are_refused():
    async with port() as server:
        own = f"http://{server.address}"
        assert (await fetch(server, "POST", "/write"))[0] == 200
        assert (await fetch(server, "POST", "/write", Origin=own))[0] == 200
        assert (await fetch(server, "POST", "/write", Origin="http://evil.example"))[0] == 403
        assert (await fetch(server, "POST", "/write", **{"Sec-Fetch-Site": "same-site"}))[0] == 403
        rebound = f"evil.example:{server.address.port}"
        assert (await fetch(server, "GET", "/read", Host=rebound))[0] == 421
        assert (await fetch(server, "GET", "/read", Host="node.example"))[0] == 200


async def test_errors_are_json_and_a_defect_reaches_the_server():
    defects = []
    async with port(on_error=defects.append) as server:
        assert await fetch(server, "GET", "/nothing") == (
            404,
            {"type": "not_found", "message": "there is nothing at /nothing", "fields": {}, "applied": "no"},
        )
        assert (await fetch(server, "GET", "/write"))[0] == 405
        assert (await fetch(server, "GET", "/read?defect"))[0] == 500
        assert isinstance(defects[0], ZeroDivisionError)
        with pytest.raises(CannotListen, match="in use"):
            await port(at=server.address.port).__aenter__()
    with pytest.raises(CannotListen, match="it is not a valid host name"):
        await HttpPort(
            Address("a..b", 0), ROUTES, HttpGuard(Access(), frozenset()), on_error=None
        ).__aenter__()


async def send_raw(server, request):
    """The head and the body of what a connection answers that is closed after one request."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server.address.port)
    writer.write(request.encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    status, *headers = head.split("\r\n")
    return int(status.split()[1]), {line for line in headers if line[:4] not in ("Date", "Tran")}, body


@pytest.mark.medium
@pytest.mark.parametrize("path", ["/", "/open", "/read?x=1", "/unready", "/stream", "/nothing", "/read/"])
async def test_head_has_the_status_and_headers_of_get(path):
    """Uptime monitors, `curl -I` and `wget --spider` ask so."""
    async with port() as server, aiohttp.ClientSession() as session:
        async with session.get(f"http://{server.address}{path}") as answer:
            headers = {
                f"{name}: {text}" for name, text in answer.headers.items() if name[:4] not in ("Date", "Tran")
            }
            status = answer.status
        asked = f"HEAD {path} HTTP/1.1\r\nHost: {server.address}\r\nConnection: close\r\n\r\n"
        got, told, body = await send_raw(server, asked)
        assert (got, told - {"Connection: close"}, body) == (status, headers, "")


async def test_options_requests_get_the_status_of_get(tmp_path):
    """HAProxy's `option httpchk`: a node is up when the status is 2xx or 3xx."""
    async with port() as server:
        for path, status in {"/": 204, "/open": 200, "/open/": 200, "/unready": 503, "/nothing": 404}.items():
            assert (await send_raw(server, f"OPTIONS {path} HTTP/1.0\r\n\r\n"))[0] == status, path
        assert (
            "Allow: GET, HEAD, OPTIONS, POST" in (await send_raw(server, "OPTIONS /read HTTP/1.0\r\n\r\n"))[1]
        )
        assert (await send_raw(server, "GET /read HTTP/1.0\r\n\r\n"))[0] == 200
        assert (await send_raw(server, "OPTIONS * HTTP/1.0\r\n\r\n"))[0] == 204


@pytest.mark.parametrize(
    "line, status", [("CONNECT node.example:80", 404), ("GET /a%0Ab", 404), ("DELETE /read", 405)]
)
async def test_a_request_without_a_route_gets_json_and_the_security_headers(line, status):
    async with port() as server:
        got, headers, body = await send_raw(server, f"{line} HTTP/1.0\r\n\r\n")
    assert got == status
    assert {"Content-Type: application/json", "X-Frame-Options: DENY"} <= headers
    assert ("Allow: GET,HEAD,OPTIONS,POST" in headers) == (status == 405)
    assert '"applied":"no"' in body


async def test_explicit_head_and_options_routes_take_precedence():
    async with port() as server:
        for method, path in (("HEAD", "/own"), ("OPTIONS", "/own"), ("GET", "/own/")):
            status, headers, _ = await send_raw(server, f"{method} {path} HTTP/1.0\r\n\r\n")
            assert (status, f"Own: {method}" in headers) == (204, True)
