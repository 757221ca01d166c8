"""An aiohttp server that serves a table of routes in the node's event loop.

`HttpPort` authorizes each request, and decodes its body. `with_head_and_options` adds the HEAD, OPTIONS and
trailing-slash variants that monitors and load balancers send. `SurplusConnection` rejects connections beyond the
limit.
"""

import asyncio
import json
import re
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Self, cast

from aiohttp import StreamReader, web
from aiohttp.http import RawRequestMessage, StreamWriter

from raftlog.server.access import AccessRole
from raftlog.server.address import Address, http_bind_error_message
from raftlog.server.http.access_guard import HttpGuard
from raftlog.server.http.error_responses import EVENT_STREAM, HttpConnection, answer_errors, retry_later
from raftlog.server.http.request_body import MAX_BODY_BYTES as MAX_BODY_BYTES
from raftlog.server.http.request_body import DecodedBody, receiving_body
from raftlog.server.http.route_table import Found, RouteTable
from raftlog.server.http.routing import Handler, HttpRefused, Route
from raftlog.server.runtime.connection_limit import ConnectionLimit
from raftlog.transport.tls_grpc import HANDSHAKE_SECONDS

_FOR_HEAD: web.RequestKey[bool] = web.RequestKey("for HEAD")
_REQUEST_SECONDS = 1.0
_MAX_WAITING = 16
_LIVENESS_PROBE = b"GET /livez"
_ACCEPTS_EVENTS = re.compile(rb"\naccept: *text/event-stream", re.IGNORECASE)
_STOP_SECONDS = 2.0
_IDLE_SECONDS = 75.0
_RESERVED_CONNECTIONS = 12
"""HTTP connections that are served even at the connection limit, for probes, metrics and operators."""
_HEADERS = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'",
}


class CannotListen(Exception):
    """The HTTP port cannot be opened. The message says why."""


class HttpPort:
    """Serves routes for the duration of an `async with` block. Leaving the block ends streams within two seconds."""

    def __init__(
        self,
        listen: Address,
        routes: Iterable[Route],
        guard: HttpGuard,
        *,
        on_error: Callable[[BaseException], None],
        tls: ssl.SSLContext | None = None,
        connections: ConnectionLimit | None = None,
        find_route: Callable[[web.Request], Found | None] = lambda request: None,
        bound: socket.socket | None = None,
    ) -> None:
        """Build the application. The port is bound by `async with`.

        Args:
            listen: the address to bind.
            routes: the fixed routes.
            guard: authorizes each request.
            on_error: receives a handler's unexpected error. The caller gets a 500 without details.
            tls: the TLS context; None for plain HTTP.
            connections: the server-wide connection limit.
            find_route: resolves requests that match none of `routes`.
            bound: a socket that already listens at `listen`. It is closed with the port.
        """
        self._bound = bound
        self._listen = listen
        self._guard = guard
        self._on_error = on_error
        self._tls = tls
        self._find_route = find_route
        self._routes = RouteTable(with_head_and_options(routes))
        # As a middleware, `answer_errors` also gets the requests that have no path, such as CONNECT.
        errors = web.middleware(partial(answer_errors, on_error=on_error))
        app = web.Application(client_max_size=MAX_BODY_BYTES, middlewares=[errors])
        app.on_response_prepare.append(_before_headers)
        app.router.add_route("*", r"/{path:[\s\S]*}", self._serve)
        self._runner = web.AppRunner(app, handle_signals=False, shutdown_timeout=_STOP_SECONDS)
        self._connections = connections or ConnectionLimit()
        self._connections.add_port(self._count)
        self._surplus: set[SurplusConnection] = set()
        self._server: asyncio.Server
        self.address = listen
        """The listening address, with the actual port once the block is entered."""

    async def __aenter__(self) -> Self:
        await self._runner.setup()
        assert self._runner.server is not None, "`setup` creates the server"
        self._runner.server.request_factory = partial(_with_decoded_body, self._runner.server.request_factory)
        listen = partial(
            asyncio.get_running_loop().create_server,
            self._accept,
            ssl=self._tls,
            ssl_handshake_timeout=None if self._tls is None else HANDSHAKE_SECONDS,
        )
        try:
            self._server = await (
                listen(self._listen.host, self._listen.port)
                if self._bound is None
                else listen(sock=self._bound)
            )
        except OSError, UnicodeError:  # UnicodeError: a malformed host name
            await self._runner.cleanup()
            raise CannotListen(http_bind_error_message(self._listen)) from None
        self.address = Address(self._listen.host, self._server.sockets[0].getsockname()[1])
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.close()
        await self._runner.cleanup()

    def _count(self) -> int:
        return 0 if self._runner.server is None else len(self._runner.server.connections)

    def _accept(self) -> asyncio.BaseProtocol:
        assert self._runner.server is not None, "connections are accepted only inside the `async with` block"
        if self._count() >= _RESERVED_CONNECTIONS and (reason := self._connections.why_full()) is not None:
            return SurplusConnection(reason, self._surplus)
        return HttpConnection(
            self._runner.server,
            self._on_error,
            access_log=None,
            keepalive_timeout=_IDLE_SECONDS,
            auto_decompress=False,
        )

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        """Find a request's route, authorize the request, and run the route's handler."""
        method, path = request.method, request.rel_url.path_safe
        if (found := self._routes.find(method, path) or self._find_route(request)) is None:
            allowed = self._routes.methods_at(path)
            raise web.HTTPMethodNotAllowed(method, allowed) if allowed else web.HTTPNotFound()
        route, values = found
        request.match_info.clear()
        request.match_info.update(values)
        self._guard.check(request, route.role, takes_limited_roles=route.takes_limited_roles)
        if request.content.is_eof():
            return await route.handler(request)
        async with receiving_body(request, _IDLE_SECONDS):
            return await route.handler(request)


def _with_decoded_body(
    create: Callable[..., web.BaseRequest], message: RawRequestMessage, body: StreamReader, *rest: Any
) -> web.BaseRequest:
    return create(message, DecodedBody.if_encoded(body, message.headers.get("Content-Encoding", "")), *rest)


class _HeadersReady(web.HTTPOk):
    """Aborts a streaming handler once its headers are ready, because the request was HEAD."""

    def __init__(self, response: web.StreamResponse) -> None:
        super().__init__()
        self.response = response


def with_head_and_options(routes: Iterable[Route]) -> Iterator[Route]:
    """Yield each route followed by its HEAD, OPTIONS and trailing-slash variants, unless they are given."""
    declared = list(routes)
    taken = {(route.method, route.path) for route in declared}
    for route in declared:
        for variant in (route, *_derived_routes(route, declared)):
            if variant is route or taken.isdisjoint([(variant.method, variant.path), ("*", variant.path)]):
                taken.add((variant.method, variant.path))
                yield variant


def _derived_routes(route: Route, declared: Iterable[Route]) -> Iterator[Route]:
    by_method = {sibling.method: sibling for sibling in declared if sibling.path == route.path}
    allowed = ", ".join(sorted({*by_method, "OPTIONS", *(["HEAD"] if "GET" in by_method else [])}))
    variants = [_options(by_method.get("GET"), route.path, allowed)]
    if route.method == "GET":
        variants.append(replace(route, method="HEAD", handler=_head(route.handler)))
    yield from variants
    if not route.path.endswith("/"):
        yield from (replace(variant, path=f"{route.path}/") for variant in (route, *variants))


def _head(handler: Handler) -> Handler:
    """Derive a HEAD handler from a GET handler. aiohttp omits the body."""

    async def handle(request: web.Request) -> web.StreamResponse:
        as_get = request.clone(method="GET")
        as_get[_FOR_HEAD] = True
        try:
            return await handler(as_get)
        except _HeadersReady as ready:
            if isinstance(request.writer, StreamWriter):  # else the end of a chunked body would follow
                request.writer.chunked = False
            return web.Response(status=ready.response.status, headers=ready.response.headers)

    return handle


async def _before_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Add the security headers for browsers, and abort a streaming handler that is serving a HEAD request.

    aiohttp calls this before it sends headers. Only a handler that sends its headers itself does so with the cloned
    request that `_head` has marked.
    """
    headers = response.headers
    for name, value in _HEADERS.items():
        headers.setdefault(name, value)
    if request.method == "GET" and _FOR_HEAD in request:
        raise _HeadersReady(response)


def _options(get: Route | None, path: str, allowed: str) -> Route:
    """Return the OPTIONS route of a path. If the path's GET needs no role, OPTIONS returns the same status.

    HAProxy's health checks use OPTIONS by default, so a probe must report its result this way too.
    """

    probe = _head(get.handler) if get is not None and get.role is AccessRole.NONE else None

    async def handle(request: web.Request) -> web.StreamResponse:
        response = web.Response(status=204) if probe is None else await probe(request)
        response.headers["Allow"] = allowed
        return response

    return Route("OPTIONS", path, AccessRole.NONE, handle)


class SurplusConnection(asyncio.Protocol):
    """Handles a connection beyond the limit: responds to its first request with 503, and closes it.

    `/livez` still succeeds, or an orchestrator would restart a node that merely has many clients.
    """

    def __init__(self, reason: str, others: set[SurplusConnection]) -> None:
        """Create the protocol. If the port has too many `others`, the connection is closed unanswered."""
        self._reason = reason
        self._others = others
        self._transport: asyncio.Transport
        self._abort_timer: asyncio.TimerHandle
        self._answered = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait briefly for the request, since a client may miss a response that arrives before it."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are no subclasses
        self._others.add(self)
        timeout = _REQUEST_SECONDS if len(self._others) <= _MAX_WAITING else 0.0
        self._abort_timer = asyncio.get_running_loop().call_later(timeout, self._transport.abort)

    def data_received(self, data: bytes) -> None:
        """Respond to the first bytes of the request, and discard the rest."""
        if self._answered:
            return
        self._answered = True
        alive = data.startswith(_LIVENESS_PROBE)
        error = HttpRefused(503, self._reason).body
        status, kind, body = "503 Service Unavailable", "application/json", json.dumps(error).encode()
        if alive:
            status, body = "200 OK", b'{"alive": true}'
        elif data.startswith(b"GET ") and _ACCEPTS_EVENTS.search(data):
            status, kind, body = "200 OK", EVENT_STREAM, retry_later(self._reason)
        head = (
            f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\n"
            f"Content-Length: {len(body)}\r\nRetry-After: 1\r\nConnection: close\r\n\r\n"
        )
        self._transport.write(head.encode() + body)
        if self._transport.can_write_eof():
            self._transport.write_eof()

    def connection_lost(self, error: Exception | None) -> None:
        self._others.discard(self)
        self._abort_timer.cancel()
