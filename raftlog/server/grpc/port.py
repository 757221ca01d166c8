"""The gRPC server of a node, with its services for peers, clients, operators and health checks.

`GrpcPort` builds the server. This module also has the gRPC glue for pb.Admin, and the standard health service.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message
from grpc_health.v1 import health_pb2 as pb
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from raftlog.admin.methods import METHODS
from raftlog.admin.methods import SERVICE as ADMIN
from raftlog.core.ids import ClusterId
from raftlog.pb import admin_pb2, client_pb2, raft_pb2  # noqa: F401 - server reflection finds them by their names
from raftlog.server.access.grpc_guard import GrpcGuard
from raftlog.server.address import Address, why_not_bound
from raftlog.server.admin_service import Administration, OperatorService, answer_operator
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.grpc.log_service import LOG, LogService, answer_unary
from raftlog.server.grpc.stream_generators import StreamGenerators
from raftlog.server.listener import node_hosts
from raftlog.server.monitoring.status import DirectLinks
from raftlog.server.runtime.certificate_renewal import CertificateRenewal
from raftlog.server.services import EventService, Service
from raftlog.transport.direct import DirectPort
from raftlog.transport.grpc_errors import fit_details
from raftlog.transport.grpc_options import server_options
from raftlog.transport.limits import TransportLimits
from raftlog.transport.peer.grpc_bulk import GrpcBulk
from raftlog.transport.peer.grpc_transport import GrpcTransport
from raftlog.transport.peer.handshake import NO_CLUSTER, Admission, WireIdentity

HEALTH = "grpc.health.v1.Health"
_STATUS = {
    None: pb.HealthCheckResponse.SERVICE_UNKNOWN,
    True: pb.HealthCheckResponse.SERVING,
    False: pb.HealthCheckResponse.NOT_SERVING,
}
_Context = grpc.aio.ServicerContext[bytes, bytes]
PEER = "raftlog.pb.Peer"
_STOP_SECONDS = 0.5


class GrpcPort:
    """A node's gRPC server with all its services: the `Listener` of a real host.

    Call `bind`, `start` and `close` in that order. Connections that arrive between `bind` and `start` wait.
    """

    def __init__(self, context: ServerContext, server: Administration) -> None:
        """Build the gRPC server and register its services. Operators' requests are executed on `server`."""
        options, directory, limits = context.options, context.directory, TransportLimits()
        cluster = directory.identity.cluster or NO_CLUSTER
        self._options = options
        self._context = context
        self._tls = context.tls
        self.address = options.listen
        """The listening address, with the actual port once `bind` has returned."""
        self.transport = GrpcTransport(
            WireIdentity(directory.node, cluster, context.boot, options.speaks),
            tls=context.outgoing_tls(),
            limits=limits,
            routes=options.routes,
            on_event=context.on_event,
        )
        self.bulk = GrpcBulk(
            self.transport.admission,
            tls=context.outgoing_tls(),
            limits=limits,
            routes=options.routes,
            fail=self.transport.fail,
        )
        self.direct: DirectPort | None = None
        self._guard = GrpcGuard(context.access)
        context.access.nodes = lambda: node_hosts(context.options, self.advertised, self.transport.hosts)
        if self._tls is not None:
            renewal = CertificateRenewal(
                self._tls,
                context.skipped_checks,
                hosts=self._certified_hosts,
                peers=lambda: self.transport.member_addresses,
            )
            context.files.add("certificates", self._tls.current.files.paths, renewal.reload)
        if context.access.path is not None:
            context.files.add("roles", (context.access.path,), self._reload_access)
        report = context.internal_errors.report
        self.log = LogService(
            lambda: server.why_waiting, partial(report, "grpc"), context.access, context.connections
        )
        self.health = Health(("", LOG, ADMIN, PEER))
        self._server = grpc.aio.server(
            interceptors=(StreamGenerators(), *([self._guard] if context.access.restricted else [])),
            options=server_options(limits, connections=context.connections.max_accepted),
        )
        services = (self.transport, self.bulk, self.log, self.health)
        admin = admin_handlers(OperatorService(server, self.bulk.read_piece), partial(report, "admin"))
        reflector = _reflection_handlers((LOG, ADMIN, PEER, HEALTH, reflection.SERVICE_NAME))
        self._server.add_generic_rpc_handlers(
            (admin, reflector, *(service.handlers() for service in services))
        )
        logging.getLogger("grpc._cython.cygrpc").addFilter(_is_worth_logging)

    @property
    def advertised(self) -> str:
        """The address at which clients and peers reach this node."""
        return str(self._options.advertise or self.address)

    @property
    def admission(self) -> Admission:
        return self.transport.admission

    def bind(self) -> None:
        """Bind the listening address, and the direct port if there is one.

        Raises:
            CannotServe: the address cannot be bound.
        """
        listen, tls = self._options.listen, self._tls
        try:
            if tls is None:
                port = self._server.add_insecure_port(str(listen))
            else:
                port = self._server.add_secure_port(str(listen), tls.grpc.credentials)
                tls.grpc.set_address(listen.host, port)
        except RuntimeError:
            reason = why_not_bound(listen)
            raise CannotServe(f"cannot listen at {listen}: {reason}; choose another --listen") from None
        self.address = Address(listen.host, port)
        self.transport.admission.address = self.advertised
        if self._options.direct_port is not None:
            self._bind_direct(Address(listen.host, self._options.direct_port))

    def _bind_direct(self, listen: Address) -> None:
        connections, files = self._context.connections, self._options.tls
        try:
            direct = self.direct = self.log.direct_port = DirectPort(
                listen,
                TransportLimits(),
                tls=None if self._tls is None else self._tls.http_context,
                mutual=files is not None and files.mutual,
                # A direct connection is a client's second connection, so a busy node keeps new clients on gRPC.
                has_room=lambda: connections.count < connections.max_served // 8,
            )
        except OSError:
            reason = why_not_bound(listen)
            raise CannotServe(f"cannot listen at {listen}: {reason}; choose another --direct-port") from None
        connections.add_port(lambda: direct.offers)
        self.transport.offer_direct(direct)

    @property
    def direct_links(self) -> DirectLinks | None:
        """The links that use direct connections, or None if this node has no direct port and uses no peer's."""
        peers = tuple(sorted(self.transport.direct_peers))
        if self.direct is None and not peers:
            return None
        return DirectLinks(0 if self.direct is None else self.direct.port, peers, self.log.direct_clients)

    async def start(self) -> None:
        """Start serving. pb.Admin responds at once; pb.Log and pb.Peer respond once the node runs."""
        self._context.log(f"access: {self._context.access}")
        # Peers only see a closed connection. This is no error, because a node without peers can still serve clients.
        if self._tls is not None and (reason := self._tls.current.why_rejected()):
            self._context.log(
                f"{reason}; replace the certificate if the cluster has other nodes", level="warning"
            )
        await self._server.start()
        self.health.set(ADMIN, serving=True)

    def running(self) -> AbstractAsyncContextManager[object]:
        return self.transport

    def join(self, cluster: ClusterId, is_paced: Callable[[], bool]) -> None:
        self.transport.join(cluster)
        self.transport.is_paced = is_paced

    def open(self, service: Service, events: EventService) -> None:
        self.log.open(service, events)
        self.health.set(PEER, serving=True)

    def set_serving(self, serving: bool) -> None:
        self.health.set(LOG, serving=serving)

    def set_ready(self, is_ready: bool) -> None:
        self.health.set("", serving=is_ready)

    def begin_shutdown(self) -> None:
        self.health.close()

    async def end_streams(self) -> None:
        await self.log.close()

    def _certified_hosts(self) -> list[str]:
        """Return the names that peers, joining nodes and a front end's clients expect in this node's certificate."""
        cluster, front_end = self._options.initial or self._options.cluster, self._options.advertise_front_end
        hosts = (
            self.transport.certified_host(self.advertised),
            None if cluster is None else cluster.shared_name,
            None if front_end is None else front_end.host,
        )
        return list(dict.fromkeys(filter(None, hosts)))

    def _reload_access(self) -> None:
        access = self._context.access
        access.reload()
        self._guard.cancel_revoked_streams()
        self._context.log(f"access: {access}")

    async def close(self) -> None:
        """Abort the requests still in flight after a short grace period, and release the port."""
        if self.direct is not None:
            await self.direct.close()
        await self._server.stop(_STOP_SECONDS)
        if self._tls is not None:
            self._tls.grpc.close()


def admin_handlers(
    service: OperatorService, on_error: Callable[[BaseException], None]
) -> grpc.GenericRpcHandler:
    """Return the gRPC handlers of pb.Admin. Unexpected errors are passed to `on_error`.

    The handlers work before the node runs, because `raftlog init` needs the status of a waiting node.
    """

    def handler(call: str) -> Callable[[bytes, grpc.aio.ServicerContext[bytes, bytes]], Awaitable[bytes]]:
        execute = partial(answer_operator, service, call)

        async def handle(request: bytes, context: grpc.aio.ServicerContext[bytes, bytes]) -> bytes:
            return await answer_unary(execute, request, context, on_error)

        return handle

    handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        call: grpc.unary_unary_rpc_method_handler(handler(call)) for call in METHODS
    }
    return grpc.method_handlers_generic_handler(ADMIN, handlers)


class Health:
    """The standard gRPC health service for a fixed set of service names. The name "" stands for the whole process.

    We do not use grpc_health's servicer, because it holds a lock while it writes to a watcher: one watcher that
    stops reading would block updates to all others.

    Invariant: once `closed`, no service is serving.
    """

    def __init__(self, services: Iterable[str]) -> None:
        self._serving = dict[str, bool].fromkeys(services, False)
        self._changed = asyncio.Event()
        self.closed = False

    def set(self, *services: str, serving: bool) -> None:
        """Set whether these services are serving, and notify watchers."""
        for service in services:
            assert service in self._serving, f"{service!r} is not among {sorted(self._serving)}"
            self._serving[service] = serving and not self.closed
        self._wake()

    def close(self) -> None:
        """Report NOT_SERVING from now on, and end every watch."""
        self.closed = True
        self._serving = dict.fromkeys(self._serving, False)
        self._wake()

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the handlers to register with the gRPC server."""
        check: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(self._check)
        watch: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_stream_rpc_method_handler(self._watch)
        return grpc.method_handlers_generic_handler(HEALTH, {"Check": check, "Watch": watch})

    async def _check(self, request: bytes, context: _Context) -> bytes:
        service = (await _parse(pb.HealthCheckRequest, request, context)).service
        if service not in self._serving:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, fit_details(f"there is no service {service!r} here")
            )
        return self._answer(service)

    async def _watch(self, request: bytes, context: _Context) -> None:
        service = (await _parse(pb.HealthCheckRequest, request, context)).service
        sent = b""
        while True:
            changed, response = self._changed, self._answer(service)
            if response != sent:
                await context.write(response)
                sent = response
            elif self.closed:
                return
            else:
                await changed.wait()

    def _answer(self, service: str) -> bytes:
        return pb.HealthCheckResponse(status=_STATUS[self._serving.get(service)]).SerializeToString()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def _reflection_handlers(services: Iterable[str]) -> grpc.GenericRpcHandler:
    """Return the standard reflection service, without gRPC's deserializer, which logs a traceback for bad input."""
    servicer = reflection.aio.ReflectionServicer(services)

    async def reflect(requests: AsyncIterator[bytes], context: _Context) -> None:
        parsed = (await _parse(ServerReflectionRequest, request, context) async for request in requests)
        # The stubs declare a coroutine, but the method is an asynchronous generator.
        async for response in servicer.ServerReflectionInfo(parsed, context):  # type: ignore[attr-defined]
            await context.write(response.SerializeToString())

    handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(reflect)
    return grpc.method_handlers_generic_handler(reflection.SERVICE_NAME, {"ServerReflectionInfo": handler})


async def _parse[M: Message](kind: type[M], request: bytes, context: _Context) -> M:
    try:
        return kind.FromString(request)
    except DecodeError:
        await context.abort(
            grpc.StatusCode.INVALID_ARGUMENT, f"these {len(request)} bytes are not a valid {kind.__name__}"
        )
        raise AssertionError("abort raises") from None


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Drop the tracebacks that gRPC logs for what a client did.

    A request with a header that is not UTF-8 works, and the header may be a token. Sending a response fails if the
    client has just left.
    """
    return not str(record.msg).startswith(("Invalid encoding on", "ExecuteBatchError raised in core"))
