"""`GrpcRelay` forwards every gRPC call to one node, and `DirectRelay` the direct connections of those calls."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Self

import grpc
import grpc.aio

from jepsen_like.injection.call_stream import CallStreamFilter, rerouted_events
from jepsen_like.injection.traffic import ApplicationTraffic, Request
from jepsen_like.real.application.relay import MessageLost, Socket, TlsRelay
from jepsen_like.real.nodes.credentials import Credentials
from raftlog.admin.json_calls import method_in_request, outcome_in_reply
from raftlog.client.cluster_file import LOCALHOST
from raftlog.transport import direct
from raftlog.transport.address import Address
from raftlog.transport.client.grpc_link import SERVICE
from raftlog.transport.grpc_errors import GRPC_ERRORS, GRPC_FAILURES, set_status
from raftlog.transport.grpc_options import open_channel, server_options
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls_reload import outgoing_tls

_LIMITS = TransportLimits()


class _Filter(NamedTuple):
    """The functions that rewrite or drop the messages of one gRPC call."""

    to_node: Callable[[bytes], Sequence[bytes]] = lambda message: [message]
    to_client: Callable[[bytes], bytes] = lambda message: message


class DirectRelay(TlsRelay):
    """Forwards a direct connection through the filter of the gRPC stream whose ticket the connection presents."""

    def __init__(self, credentials: Credentials | None) -> None:
        super().__init__(credentials)
        self.offers: dict[bytes, tuple[int, _Filter]] = {}
        """The node's direct port and the stream's filter, by ticket."""
        self.public_port = 0
        """The port at which the application reaches this relay."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError):
            (size,) = direct.LENGTH.unpack(await reader.readexactly(direct.LENGTH.size))
            if (ticket := await reader.readexactly(size)) in self.offers:
                port, filter = self.offers[ticket]
                await self._forward(
                    Socket(reader, writer), Address(LOCALHOST, port), _DirectConversation(ticket, filter)
                )


class _DirectConversation(NamedTuple):
    ticket: bytes
    filter: _Filter

    async def requests(self, client: Socket, node: Socket) -> None:
        await node.send(direct.LENGTH.pack(len(self.ticket)) + self.ticket)
        await _forward_frames(client, node, self.filter.to_node)

    async def responses(self, client: Socket, node: Socket) -> None:
        await _forward_frames(node, client, lambda frame: [self.filter.to_client(frame)])


async def _forward_frames(
    sender: Socket, receiver: Socket, change: Callable[[bytes], Sequence[bytes]]
) -> None:
    while True:
        (size,) = direct.LENGTH.unpack(header := await sender.reader.readexactly(direct.LENGTH.size))
        if size > _LIMITS.message_bytes:  # the marker after the last frame
            await receiver.send(header)
            continue
        for frame in change(await sender.reader.readexactly(size)):
            await receiver.send(direct.LENGTH.pack(len(frame)) + frame)


class GrpcRelay(grpc.GenericRpcHandler):
    """A gRPC server on loopback. On the wire every call is a stream in both directions, so one handler serves all."""

    def __init__(
        self,
        traffic: ApplicationTraffic,
        node: str,
        target: str,
        routes: Mapping[str, str],
        direct: DirectRelay,
        credentials: Credentials | None,
    ) -> None:
        self._credentials = credentials
        self._traffic = traffic
        self._node = node
        self._target = target
        self._routes = routes
        self._direct = direct
        self._calls = set[asyncio.Task[Any]]()
        self._server = grpc.aio.server(handlers=[self], options=server_options(_LIMITS))
        if credentials is None:
            port = self._server.add_insecure_port(f"{LOCALHOST}:0")
        else:
            port = self._server.add_secure_port(f"{LOCALHOST}:0", credentials.node.server_credentials())
        self.address = f"{LOCALHOST}:{port}"

    async def __aenter__(self) -> Self:
        await self._server.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._server.stop(None)
        for task in self._calls:
            task.cancel()
        if self._calls:
            await asyncio.wait(self._calls)

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        async def handle(_: object, context: Any) -> None:
            task = asyncio.current_task()
            assert task is not None, "a call is served by a task"
            self._calls.add(task)
            task.add_done_callback(self._calls.discard)
            await self._forward(details.method, context)

        return grpc.stream_stream_rpc_method_handler(handle)

    async def _forward(self, method: str, context: Any) -> None:
        tls = None
        if self._credentials is not None:  # the node must see the caller's certificate
            tls = self._credentials.files_of(context.auth_context()["x509_common_name"][0].decode())
        filter, channel = self._filter_for(method), open_channel(self._target, outgoing_tls(tls), _LIMITS)
        metadata = tuple((key, value) for key, value in context.invocation_metadata() if key != "user-agent")
        call: Any = channel.stream_stream(method)(metadata=metadata, timeout=context.time_remaining())
        try:
            async with asyncio.TaskGroup() as tasks:
                requests = tasks.create_task(_forward_requests(context, call, filter))
                with suppress(*GRPC_ERRORS):  # the status follows
                    await self._forward_responses(context, call, filter)
                requests.cancel()
            call.cancel()
            set_status(context, await call.code(), await call.details())
        except* MessageLost:
            set_status(context, grpc.StatusCode.UNAVAILABLE, "Socket closed")
        finally:
            call.cancel()
            await channel.close()

    async def _forward_responses(self, context: Any, call: Any, filter: _Filter) -> None:
        metadata, ticket = dict(tuple(await call.initial_metadata() or ())), b""
        if offer := metadata.get(direct.OFFER_KEY):
            port, ticket = direct.parse_offer(offer)
            self._direct.offers[ticket] = port, filter
            metadata[direct.OFFER_KEY] = f"{self._direct.public_port} {ticket.hex()}"
        try:
            if not call.done():  # a client takes the metadata for an accepted stream
                await context.send_initial_metadata(tuple(metadata.items()))
            while isinstance(message := await call.read(), bytes):
                await context.write(filter.to_client(message))
            await call.code()
        finally:
            self._direct.offers.pop(ticket, None)

    def _filter_for(self, method: str) -> _Filter:
        match method.removeprefix(SERVICE):
            case "Stream":
                stream = CallStreamFilter(self._traffic, self._node, self._routes)
                return _Filter(
                    stream.to_node, lambda frame: frame if frame == direct.SWITCH else stream.to_client(frame)
                )
            case "Subscribe":
                return _Filter(to_client=partial(rerouted_events, routes=self._routes))
            case "Call":
                call = _UnaryCall(self._traffic, self._node)
                return _Filter(call.to_node, call.to_client)
            case _:
                return _Filter()


async def _forward_requests(context: Any, call: Any, filter: _Filter) -> None:
    with suppress(*GRPC_FAILURES):  # the other direction ends the call
        while isinstance(message := await context.read(), bytes):
            for part in filter.to_node(message):
                await call.write(part)
        await call.done_writing()


class _UnaryCall:
    """Filters the request and the response of `Log.Call`."""

    def __init__(self, traffic: ApplicationTraffic, node: str) -> None:
        self._traffic = traffic
        self._node = node
        self._request: Request | None = None

    def to_node(self, message: bytes) -> list[bytes]:
        if name := method_in_request(message):
            self._request = Request((name,), is_write=name not in self._traffic.queries)
            if not self._traffic.passes_request(self._node, self._request):
                raise MessageLost
        return [message]

    def to_client(self, message: bytes) -> bytes:
        outcome = outcome_in_reply(message)
        has_run = outcome in ("ok", "error", "fault")
        if self._request and not self._traffic.passes_response(self._request, outcome, has_run=has_run):
            raise MessageLost
        return message
