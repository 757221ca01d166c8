"""pb.Log, the gRPC service for clients' call streams, event subscriptions and unary calls.

`LogService` wraps each stream in a `ServedLink` and hands it to `raftlog.server.services`. `answer_unary` maps
errors to gRPC status codes, for this service and for pb.Admin.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import unquote

import grpc
import grpc.aio

from raftlog.node.replica import NoSuchGroup
from raftlog.server.access import Access, OwnNodePermit
from raftlog.server.access.grpc_guard import caller_of, permit_of
from raftlog.server.runtime.connection_limit import ConnectionLimit
from raftlog.server.runtime.internal_errors import INTERNAL_ERROR
from raftlog.server.services import CallRefused, Code, EventService, Service
from raftlog.storage import DiskError, DiskFull
from raftlog.transport.client.link import Link, LinkBroken, Purpose
from raftlog.transport.direct import SWITCH, DirectConnection, DirectPort, Offer
from raftlog.transport.grpc_errors import GRPC_ERRORS, raise_if_cancelled, set_status
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.process.resource_errors import describe_shortage

_Context = grpc.aio.ServicerContext[bytes, bytes]
_Unary = Callable[[bytes], Awaitable[bytes]]
_CODES = {
    Code.INVALID_ARGUMENT: grpc.StatusCode.INVALID_ARGUMENT,
    Code.FAILED_PRECONDITION: grpc.StatusCode.FAILED_PRECONDITION,
    Code.UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    Code.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    Code.PERMISSION_DENIED: grpc.StatusCode.PERMISSION_DENIED,
}
LOG = "raftlog.pb.Log"
_CLOSE_SECONDS = 1.0
_LINK_ERRORS = (*GRPC_ERRORS, ConnectionError)


class LogService:
    """Serves pb.Log, and rejects requests until the node runs.

    Invariant: `_streams` holds every stream being served, so that `close` can end them. Otherwise gRPC would wait
    out its whole grace period for streams that clients keep open.
    """

    def __init__(
        self,
        why_waiting: Callable[[], str],
        on_error: Callable[[BaseException], None],
        access: Access,
        connections: ConnectionLimit | None = None,
    ) -> None:
        """Create the service, which rejects requests until `open` is called.

        Args:
            why_waiting: returns the error message for requests that arrive before `open`.
            on_error: receives a handler's unexpected error. The caller gets INTERNAL without details.
            access: the access policy.
            connections: the connection limit. Each stream counts as one connection.
        """
        self._service: Service | None = None
        self._events: EventService | None = None
        self._why_waiting = why_waiting
        self._closed = False
        self._on_error = on_error
        self._access = access
        self._connections = connections or ConnectionLimit()
        self._streams: dict[asyncio.Task[object], ServedLink] = {}
        self.direct_port: DirectPort | None = None
        """The port that is offered to streams of calls."""
        self._connections.add_port(lambda: len(self._streams))

    def open(self, service: Service, events: EventService) -> None:
        """Start serving requests. Call this once the node runs."""
        self._service, self._events = service, events

    async def close(self) -> None:
        """Reject new requests, flush the responses that are ready, and end all streams within a second."""
        self._service = self._events = None
        self._closed = True
        for link in self._streams.values():
            link.drain()
        if self._streams:
            _, unfinished = await asyncio.wait(self._streams, timeout=_CLOSE_SECONDS)
            for stream in unfinished:
                stream.cancel()

    @property
    def _refusal(self) -> tuple[grpc.StatusCode, str]:
        if self._closed:
            return grpc.StatusCode.UNAVAILABLE, "this node is shutting down; ask another"
        return grpc.StatusCode.FAILED_PRECONDITION, self._why_waiting()

    @property
    def subscribers(self) -> int:
        """The number of open event streams."""
        return 0 if self._events is None else self._events.subscribers

    @property
    def direct_clients(self) -> int:
        """The number of streams that have moved to a direct connection."""
        return sum(link.is_direct for link in self._streams.values())

    async def serve_local(self, link: Link, purpose: Purpose) -> None:
        """Serve an in-process client until its link ends.

        Raises:
            LinkBroken: the node is not running, or is stopping.
            BadFrame: the client violates the protocol.
        """
        service = self._events if purpose is Purpose.EVENTS else self._service
        if service is None:
            raise LinkBroken("the node does not run")
        try:
            await service.serve_link(link, OwnNodePermit())
        except LinkBroken, BadFrame:
            raise
        except Exception as error:
            self._on_error(error)
            raise LinkBroken(INTERNAL_ERROR) from error

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the handlers to register with the gRPC server."""
        stream: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(self._stream)
        events: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(self._subscribe)
        call: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(self._call)
        return grpc.method_handlers_generic_handler(
            LOG, {Purpose.CALLS.value: stream, Purpose.EVENTS.value: events, "Call": call}
        )

    async def _call(self, request: bytes, context: _Context) -> bytes:
        if self._service is None:
            set_status(context, *self._refusal)
            return b""
        call = partial(
            self._service.call, permit=permit_of(self._access, context), client=_describe_client(context)
        )
        return await answer_unary(call, request, context, self._on_error)

    async def _stream(self, _: object, context: _Context) -> None:
        await self._serve(self._service, context, self.direct_port)

    async def _subscribe(self, _: object, context: _Context) -> None:
        await self._serve(self._events, context)

    async def _serve(
        self,
        service: Service | EventService | None,
        context: _Context,
        direct_port: DirectPort | None = None,
    ) -> None:
        if service is None:
            return set_status(context, *self._refusal)
        if (reason := self._connections.why_full()) is not None:
            return set_status(context, grpc.StatusCode.RESOURCE_EXHAUSTED, reason)
        serving = asyncio.current_task()
        assert serving is not None, "a stream is served by a task"
        offer = None if direct_port is None else direct_port.offer(context.invocation_metadata())
        link = self._streams[serving] = ServedLink(context, offer)
        try:
            # Tells the client that it is connected, before either side has sent a frame.
            await context.send_initial_metadata(() if offer is None else offer.metadata)
            raise_if_cancelled()
            await service.serve_link(
                link, permit=permit_of(self._access, context), client=_describe_client(context)
            )
            if link.protocol_error:
                set_status(context, grpc.StatusCode.INVALID_ARGUMENT, link.protocol_error)
            elif link.draining:
                set_status(context, *self._refusal)
        except BadFrame as bad:
            set_status(context, grpc.StatusCode.INVALID_ARGUMENT, bad)
        except LinkBroken as broken:  # a direct connection can break while its gRPC stream is still open
            set_status(context, grpc.StatusCode.UNAVAILABLE, broken)
        except GRPC_ERRORS:
            raise
        except Exception as error:  # noqa: BLE001 - reported
            set_status(context, *_unexpected_status(error, self._on_error))
        finally:
            del self._streams[serving]
            if offer is not None:
                offer.close()
        return None


def _describe_client(context: _Context) -> str:
    host = unquote(context.peer()).partition(":")[2].rpartition(":")[0]  # as in ipv4:10.0.0.7:51234
    return caller_of(context).describe_at(host)


class ServedLink:
    """The server's end of a client's gRPC stream, as a `Link`.

    Invariant: a cancellation of the receiving task by `drain` is undone here. Any other cancellation is raised,
    even if gRPC has swallowed it (see `raise_if_cancelled`).
    """

    def __init__(self, context: _Context, offer: Offer | None = None) -> None:
        self._context = context
        self._offer = offer
        self._direct: DirectConnection | None = None
        """The direct connection, once the client has switched to it."""
        self.is_direct = False
        """Whether this side has followed the client to the direct connection."""
        self._receiving: asyncio.Task[object] | None = None
        self._interrupted = False
        """Whether `drain` has cancelled the receiving task and the cancellation is still to be undone."""
        self._drained = asyncio.Event()

    @property
    def protocol_error(self) -> str:
        """The protocol violation that ended the direct connection, which only the gRPC stream can report."""
        return "" if self._direct is None else self._direct.protocol_error

    @property
    def draining(self) -> bool:
        """Whether `drain` has been called."""
        return self._drained.is_set()

    def drain(self) -> None:
        """Make `receive` return None as if the client had closed. Calls already received are still answered."""
        self._drained.set()
        if self._receiving is not None and not self._interrupted:
            self._interrupted = True
            self._receiving.cancel()

    async def send(self, frame: bytes) -> None:
        """Send a frame, or raise `LinkBroken` if the client is gone."""
        try:
            if self._direct is None:
                await self._context.write(frame)
            else:
                if not self.is_direct:
                    await self._context.write(SWITCH)
                    self.is_direct = True
                await self._direct.send(frame)
        except _LINK_ERRORS as error:
            raise_if_cancelled()
            raise LinkBroken(f"the client is gone: {error}") from None
        raise_if_cancelled()

    async def receive(self) -> bytes | None:
        """Return the next frame, or None at the end of the stream.

        A killed client looks like one that closed the stream, so callers must not rely on the difference.
        """
        if self._drained.is_set():
            return None
        self._receiving = asyncio.current_task()
        try:
            frame: object = None
            if self._direct is None:
                frame = await self._context.read()
                if frame == SWITCH and self._offer is not None:
                    self._direct = self._offer.connection
            if self._direct is not None:
                frame = await self._direct.receive()
        except _LINK_ERRORS as error:
            self._undo_cancellation()
            raise LinkBroken(f"the client is gone: {error}") from None
        except asyncio.CancelledError:
            if not self._undo_cancellation():
                raise
            return None
        finally:
            self._receiving = None
        self._undo_cancellation()
        return frame if isinstance(frame, bytes) else None

    def _undo_cancellation(self) -> bool:
        """Undo a cancellation by `drain`, and return whether there was one.

        Raises:
            asyncio.CancelledError: something else cancelled the task.
        """
        interrupted, self._interrupted = self._interrupted, False
        task = asyncio.current_task()
        if interrupted and task is not None:
            task.uncancel()
        raise_if_cancelled()
        return interrupted

    async def close(self) -> None:
        """Do nothing: gRPC ends the stream when its handler returns."""


async def answer_unary(
    method: _Unary, request: bytes, context: _Context, on_error: Callable[[BaseException], None]
) -> bytes:
    """Run a unary handler, and turn its errors into gRPC status codes.

    An unexpected error is a bug, and is passed to `on_error`.
    """
    try:
        return await method(request)
    except Exception as error:  # noqa: BLE001 - reported
        set_status(context, *status_for_error(error, on_error))
    return b""


def status_for_error(
    error: Exception, on_error: Callable[[BaseException], None]
) -> tuple[grpc.StatusCode, str]:
    """Return the status with which a unary handler's error fails its call."""
    match error:
        case CallRefused():
            return _CODES[error.code], str(error)
        case NoSuchGroup():  # the group was removed during the call
            return grpc.StatusCode.FAILED_PRECONDITION, str(error)
        case DiskFull():
            return grpc.StatusCode.RESOURCE_EXHAUSTED, str(error)
        case DiskError():
            return grpc.StatusCode.INTERNAL, str(error)
        case _:
            return _unexpected_status(error, on_error)


def _unexpected_status(
    error: Exception, on_error: Callable[[BaseException], None]
) -> tuple[grpc.StatusCode, str]:
    """Return the status for an error that a handler did not expect. A command may have run."""
    if (shortage := describe_shortage(error)) is not None:
        return grpc.StatusCode.RESOURCE_EXHAUSTED, shortage
    on_error(error)
    return grpc.StatusCode.INTERNAL, f"{INTERNAL_ERROR}; the outcome is unknown"
