"""The exceptions that a failed gRPC call can raise, and helpers that turn them into readable messages."""

import asyncio
import re
from typing import Any

import grpc
import grpc.aio

GRPC_ERRORS = (grpc.RpcError, grpc.aio.BaseError, asyncio.InvalidStateError)
"""The exceptions raised by reading from or writing to a gRPC call that has ended."""

GRPC_FAILURES = (*GRPC_ERRORS, asyncio.CancelledError)
"""The exceptions raised on the calling side of a failed gRPC call.

`CancelledError` is included because gRPC raises it in a reader when the channel closes, although nobody cancelled
the reader. Pass the caught exception to `end_reason`, which re-raises a real cancellation.
"""

DENIED = (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED)
"""The status codes of calls whose caller lacks the required role."""

_MAX_DETAILS_BYTES = 7 << 10
"""The max size of status details on the wire. By default, clients start to reject metadata at 8 KiB."""
_UNESCAPED = bytes(range(0x20, 0x7F)).replace(b"%", b"")
"""The bytes that gRPC sends as they are. Every other byte is percent-encoded, which makes three bytes."""


def fit_details(text: str) -> str:
    """Return `text` as the details of a status, shortened in the middle if necessary. Use this for every `abort`.

    Details often quote the request. If they are too long, the client gets RESOURCE_EXHAUSTED instead of our status.
    """
    encoded = text.encode(errors="backslashreplace")
    if len(encoded) + 2 * len(encoded.translate(None, _UNESCAPED)) > _MAX_DETAILS_BYTES:
        kept = _MAX_DETAILS_BYTES // 7
        encoded = encoded[:kept] + b"..." + encoded[-kept:]
    return encoded.decode(errors="ignore")


def raise_if_cancelled() -> None:
    """Re-raise the current task's cancellation in case gRPC swallowed it. Call this after awaiting gRPC.

    A gRPC call that fails at the moment of the cancellation swallows it, and the task would keep running. With
    grpcio 1.85.1 this happens in about 1 of 100 closes of a channel whose handshake is being rejected.

    Raises:
        asyncio.CancelledError: the current task is being cancelled.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        del task  # the task keeps the exception, whose traceback keeps this frame
        raise asyncio.CancelledError


async def end_reason(error: BaseException, call: grpc.aio.Call) -> str:
    """Return a readable explanation of why a gRPC call ended.

    Raises:
        asyncio.CancelledError: the current task is being cancelled.
    """
    raise_if_cancelled()
    if isinstance(error, grpc.aio.AioRpcError):
        return simplify_details(error.details()) or error.code().name
    if call.done():
        return simplify_details(await call.details()) or (await call.code()).name
    return str(error) or type(error).__name__


def connection_lost(error: BaseException) -> bool:
    """Return whether a gRPC call failed because its connection was lost or could not be established."""
    return isinstance(error, grpc.aio.AioRpcError) and error.code() is grpc.StatusCode.UNAVAILABLE


_NOT_CONNECTED = re.compile(
    r"\Afailed to connect to all addresses; last error: [A-Z_]+: (?:(?:ipv4|ipv6|unix):\S+: )?(?P<why>.*)\Z",
    re.DOTALL,
)
_NOT_RESOLVED = re.compile(
    r"\Aerrors resolving .*address lookup failed for \S+: (?P<why>[^\]]*)\]*\Z", re.DOTALL
)
_TLS = re.compile(r"\ATls handshake failed .*?(?:OPENSSL_internal:)(?P<why>.*?)(?:: OK)?\Z", re.DOTALL)
HOST_NOT_IN_CERTIFICATE = "its certificate does not list this host as a subject alternative name"
"""A client's own finding, although gRPC reports it with the status of a denied request."""
_REWORDED = {
    "call host does not match SSL server name": HOST_NOT_IN_CERTIFICATE,
    "missing selected ALPN property": "this port does not speak gRPC, so it may be a node's HTTP port",
}


def simplify_details(details: str | None) -> str:
    """Reduce gRPC's error details to a short, readable reason. Unrecognized text is returned unchanged, None as ""."""
    text = details or ""
    if match := _NOT_RESOLVED.match(text):
        return f"its name is not known ({match['why']})"
    if match := _NOT_CONNECTED.match(text):
        text = match["why"].removeprefix("Failed to connect to remote host: ")
    if text == "Socket closed":
        return "it closed the connection (it may have too many, or want TLS, no TLS, or a certificate of its authority)"
    if match := _TLS.match(text):
        return f"the TLS handshake failed ({match['why']})"
    return next((ours for theirs, ours in _REWORDED.items() if text.removesuffix(".").endswith(theirs)), text)


def set_status(context: grpc.aio.ServicerContext[Any, Any], code: grpc.StatusCode, reason: object) -> None:
    """Make a call fail once its handler returns.

    `context.abort` stores its exception in the call. That cycle keeps the handler's frames, and with them a request of
    megabytes, until a garbage collection, or for ever if `GcTuner` has frozen the call.
    """
    context.set_code(code)
    context.set_details(fit_details(str(reason)))
