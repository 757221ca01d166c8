"""`HttpConversation`: finds the calls on an HTTP connection, and changes nothing but the nodes' addresses."""

import re
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import unquote

import h11

from jepsen_like.injection.timeline import OK
from jepsen_like.injection.traffic import ApplicationTraffic, Request
from jepsen_like.real.application.relay import MessageLost, Socket

_CHUNK_BYTES = 1 << 16
_READING_METHODS = ("GET", "HEAD", "OPTIONS")
_LISTS_NODES = re.compile(r"GET (/machines/[^/]+)?/nodes(\?.*)?")
_PROBES = ("/readyz", "/healthz", "/livez", "/metrics")
_DECLARED_ERRORS = (409, 412)


class HttpConversation:
    """One HTTP/1.1 connection. From a malformed message or a protocol upgrade on, bytes pass unparsed."""

    def __init__(self, traffic: ApplicationTraffic, node: str, routes: Mapping[str, str]) -> None:
        """`routes` maps each node's address to the address that the application must learn instead."""
        self._traffic = traffic
        self._routes = routes
        self._names_nodes = False
        """Whether the latest response is a redirect, or rqlite's list of nodes."""
        self._node = node
        self._pending = deque[tuple[bytes, Request]]()
        """The method and the record of each request whose response has not begun."""

    async def requests(self, client: Socket, node: Socket) -> None:
        parser: h11.Connection | None = h11.Connection(h11.SERVER)
        while chunk := await client.reader.read(_CHUNK_BYTES):
            parser = parser and self._parse_requests(parser, chunk)
            await node.send(chunk)

    async def responses(self, client: Socket, node: Socket) -> None:
        parser, is_http = None, True
        while chunk := await node.reader.read(_CHUNK_BYTES):
            try:
                parser = self._parse_responses(parser, chunk) if is_http else None
            except h11.ProtocolError:
                is_http = False
            await client.send(self._rerouted(chunk) if self._names_nodes else chunk)

    def _rerouted(self, chunk: bytes) -> bytes:
        for own, proxy in self._routes.items():
            for header in ("Location: http://", "Location: https://"):
                chunk = chunk.replace(f"{header}{own}/".encode(), f"{header}{proxy}/".encode())
            # Spaces after a JSON string preserve the body's length. A node's port has five digits.
            chunk = chunk.replace(f'{own}"'.encode(), f'{proxy}"'.ljust(len(own) + 1).encode())
        return chunk

    def _parse_requests(self, parser: h11.Connection, data: bytes) -> h11.Connection | None:
        """Handle the requests that begin in `data`. Return the parser for the next bytes, or None after an error."""
        with suppress(h11.ProtocolError):
            parser.receive_data(data)
            while (event := parser.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Request):
                    request = self._request_of(event.method.decode(), unquote(event.target))
                    if not self._traffic.passes_request(self._node, request):
                        raise MessageLost
                    self._pending.append((event.method, request))
                elif isinstance(event, h11.EndOfMessage):
                    # A parser would wait for the response before it reads the next request.
                    (rest, _), parser = parser.trailing_data, h11.Connection(h11.SERVER)
                    if rest:
                        parser.receive_data(rest)
            return parser
        return None

    def _parse_responses(self, parser: h11.Connection | None, data: bytes) -> h11.Connection | None:
        """Handle the responses that begin in `data`. Return the parser of an unfinished response."""
        while data and (parser or self._pending):
            if parser is None:
                parser = h11.Connection(h11.CLIENT)
                # Whether a response has a body depends on the request's method.
                parser.send(h11.Request(method=self._pending[0][0], target="/", headers=[("Host", "node")]))
            parser.receive_data(data)
            while not isinstance(event := parser.next_event(), h11.EndOfMessage):
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    return parser
                if isinstance(event, h11.Response):
                    self._on_response(self._pending.popleft()[1], event.status_code)
            (data, _), parser = parser.trailing_data, None
        return parser

    def _on_response(self, request: Request, status: int) -> None:
        is_ok = status < 300 or status == 304
        has_run = is_ok or status in _DECLARED_ERRORS or (status == 404 and not request.is_write)
        self._names_nodes = (status < 400 and not is_ok) or bool(_LISTS_NODES.fullmatch(request.names[0]))
        if not self._traffic.passes_response(request, OK if is_ok else f"status {status}", has_run=has_run):
            raise MessageLost

    def _request_of(self, method: str, target: str) -> Request:
        path = target.partition("?")[0]
        name = path.rpartition("/")[2] if "/v1/" in path else ""
        if path in _PROBES:  # only a fault that names the path selects them
            return Request((f"{method} {target}",), is_write=False)
        is_query = method == "POST" and (name in self._traffic.queries or path.endswith("/db/query"))
        return Request(
            (f"{method} {target}", method, name), is_write=not (is_query or method in _READING_METHODS)
        )
