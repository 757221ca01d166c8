"""Turns whatever ends an HTTP request into a JSON response: rejections, malformed requests and internal errors."""

import asyncio
import re
import sys
from collections.abc import Callable
from typing import Any

from aiohttp import web

from raftlog.server.http.request_body import MAX_BODY_BYTES
from raftlog.server.http.routing import UNREADABLE_BODY, Handler, HttpRefused, json_response
from raftlog.server.runtime.internal_errors import (
    HANDLER_ERRORS,
    INTERNAL_ERROR,
    is_disconnect,
    raise_own_cancellation,
)
from raftlog.server.services.failures import CALL_FAILURES, Applied, classify
from raftlog.util.process.resource_errors import describe_shortage
from raftlog.util.text import printable

EVENT_STREAM = "text/event-stream"
OnError = Callable[[BaseException], None]
_WITHOUT_VERSION = re.compile(r"(/machines/[^/]+)?/(?:call/(.+?)|(events|openapi\.json))/?")
"""The paths whose routes are under `/v1`."""


async def answer_errors(request: web.Request, handler: Handler, on_error: OnError) -> web.StreamResponse:
    """Run a handler, and respond to any exception. `on_error` receives the unexpected ones."""
    try:
        return await handler(request)
    except HANDLER_ERRORS as error:
        raise_own_cancellation(error)
        if isinstance(error, web.HTTPException) and (request.method, request.path) == ("OPTIONS", "*"):
            return web.Response(status=204)  # about the server, not about a path
        if is_disconnect(error, request.transport):
            raise ConnectionResetError from None  # aiohttp closes the connection, and logs nothing
        response = _response(request, _rejection(request, error, on_error))
    if request.writer.output_size:  # a second response would end up in the body of the first
        raise ConnectionResetError
    return response


def retry_later(reason: str) -> bytes:
    """Return an event stream without events, after which a browser reconnects. After a 503 it never would."""
    return f"retry: 1000\n: {printable(reason)}\n\n".encode()


def _rejection(request: web.BaseRequest, error: BaseException, on_error: OnError) -> HttpRefused:
    if isinstance(error, HttpRefused):
        return error
    if isinstance(error, CALL_FAILURES):
        return HttpRefused.of(classify(error))
    if isinstance(error, web.HTTPException):
        headers = {key: error.headers[key] for key in ("Allow",) if key in error.headers}
        return HttpRefused(error.status, _message(request, error), headers=headers)
    if isinstance(error, UNREADABLE_BODY):
        reason = (
            "the request's body is incomplete, or does not match its Content-Encoding or Transfer-Encoding"
        )
        return HttpRefused(400, reason, headers={"Connection": "close"})
    applied: Applied = "no" if request.method in ("GET", "HEAD") else "unknown"
    if (shortage := describe_shortage(error)) is not None:
        return HttpRefused(503, shortage, applied=applied)
    on_error(error)
    return HttpRefused(500, INTERNAL_ERROR, applied=applied)


def _message(request: web.BaseRequest, error: web.HTTPException) -> str:
    match error.status:
        case 404 if match := _WITHOUT_VERSION.fullmatch(request.path):
            return f"there is nothing at {request.path}: use {match[1] or ''}/v1/{match[2] or match[3]}"
        case 404:
            return f"there is nothing at {request.path}"
        case 405:
            return f"{request.path} does not take {request.method}"
        case 413:
            return f"the request is larger than {MAX_BODY_BYTES} bytes"
        case _:
            return error.reason


def _response(request: web.BaseRequest, refused: HttpRefused) -> web.Response:
    if refused.status == 503 and request.method == "GET" and request.headers.get("Accept") == EVENT_STREAM:
        return web.Response(body=retry_later(str(refused)), content_type=EVENT_STREAM)
    response = json_response(refused.body, refused.status)
    response.headers.update(refused.headers)
    if refused.status == 503:
        response.headers["Retry-After"] = "1"
    if refused.status == 401:
        # With `Basic`, a browser would hold a script's request for its password dialog, and hide the rejection.
        has_credentials = "Authorization" in request.headers or request.get_extra_info("peercert")
        is_script = request.headers.get("Sec-Fetch-Dest") == "empty" and has_credentials
        response.headers["WWW-Authenticate"] = (
            "Bearer" if is_script else 'Basic realm="raftlog: any name, and a token as password"'
        )
    return response


class HttpConnection(web.RequestHandler):
    """Handles the errors outside of handlers, to which aiohttp would respond with plain text and log a traceback."""

    def __init__(self, server: web.Server, on_error: OnError, **options: Any) -> None:
        super().__init__(server, loop=asyncio.get_running_loop(), **options)
        self._on_error = on_error

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond to a request that is no valid HTTP, or whose error got past `answer_errors`."""
        if request.writer.output_size or (isinstance(exc, ConnectionError) and status == 500):
            raise ConnectionResetError
        if status == 400:
            first_line = printable((message or "").partition("\n")[0][:200])
            refused = HttpRefused(400, f"this is no valid HTTP request: {first_line}")
            response = json_response(refused.body, 400)
        elif isinstance(exc, UnicodeError) and "Expect" in request.headers:  # aiohttp cannot quote the header
            response = _response(
                request, HttpRefused(417, "the only supported Expect header is 100-continue")
            )
        else:
            response = _response(request, _rejection(request, exc or TimeoutError(), self._on_error))
        response.force_close()
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Report an error from sending a response or from discarding an unread body, unless the client caused it."""
        error = kw.get("exc_info") or sys.exception()
        if error and not (isinstance(error, UNREADABLE_BODY) or is_disconnect(error, self.transport)):
            self._on_error(error)
