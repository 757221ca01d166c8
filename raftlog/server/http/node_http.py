"""`NodeHttp`: the HTTP port of a server, with all its routes."""

from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack

from raftlog import __version__
from raftlog.client import Client
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId
from raftlog.server.address import Address
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.grpc.port import GrpcPort
from raftlog.server.http.calls import call_routes
from raftlog.server.http.console import Console
from raftlog.server.http.events import event_routes
from raftlog.server.http.front_end import FrontEndRoutes
from raftlog.server.http.guard import Guard
from raftlog.server.http.machines import HttpMachines
from raftlog.server.http.metric_families import ServerMeasures
from raftlog.server.http.metrics import metrics_route
from raftlog.server.http.openapi import openapi_routes
from raftlog.server.http.port import CannotListen, HttpPort
from raftlog.server.http.probes import probes
from raftlog.server.http.routes import Route
from raftlog.server.http.status import status_route
from raftlog.server.operators import Administration
from raftlog.transport.clients.local_link import LocalDialer


class NodeHttp:
    """Serves a node that runs, and one that waits to become a member: probes, status and metrics tell which it is."""

    def __init__(
        self, listen: Address, context: ServerContext, grpc: GrpcPort, server: Administration
    ) -> None:
        """`grpc` has the services through which the calls of machines go too; `server` is what the status is of."""
        self._listen = listen
        self._context = context
        self._grpc = grpc
        self._server = server
        self._client: Client
        """Makes calls."""
        self._listener: Client
        """Follows events."""
        self._machines = HttpMachines(lambda: server.node, lambda: self._client)
        self.address = listen
        """Where it listens; once open, with the actual port."""
        self._stack = AsyncExitStack()

    @property
    def url(self) -> str:
        """Where others reach it: at the host that the node advertises, if it listens on all."""
        host, port = self.address.host, self.address.port
        if host in ("0.0.0.0", "::"):
            host = Address.parse(self._grpc.advertised).host
        return f"{'http' if self._context.tls is None else 'https'}://{Address(host, port)}"

    async def open(self) -> None:
        """Listen and answer.

        Raises:
            CannotServe: the operating system refuses; the message has its reason.
        """
        context, tls = self._context, self._context.tls
        advertised = Address.parse(self._grpc.advertised)
        guard = Guard(context.access, frozenset({advertised.host.lower(), self._listen.host.lower()}))
        async with AsyncExitStack() as stack:
            dialer = await stack.enter_async_context(LocalDialer(self._grpc.log.serve_local))
            client = Client([self._grpc.advertised], dialer=dialer, follow=False)
            self._client = await stack.enter_async_context(client)
            options = context.options
            console = Console(options.display_name, self._grpc.advertised, options.tls, self._newest_entries)
            await stack.enter_async_context(console)
            given = (options.machine, *options.further_machines.values())
            port = HttpPort(
                self._listen,
                [*self._routes(), *console.routes()],
                guard,
                fail=context.fail,
                tls=None if tls is None else tls.http_context,
                connections=context.connections,
                find_route=FrontEndRoutes(given, self._machines, console.nodes, context.log).find,
            )
            try:
                await stack.enter_async_context(port)
            except CannotListen as error:
                raise CannotServe(str(error)) from None
            # Closed before the port, which would wait for streams that nothing ends.
            listener = Client([self._grpc.advertised], dialer=dialer, follow=False)
            self._listener = await stack.enter_async_context(listener)
            self.address = port.address
            self._stack = stack.pop_all()
        context.log("answers HTTP requests", url=f"{'http' if tls is None else 'https'}://{self.address}")

    async def close(self) -> None:
        """Refuse new requests, and end those in flight within two seconds. Idempotent."""
        await self._stack.aclose()

    def _routes(self) -> Iterator[Route]:
        yield from probes(self._server.status)
        yield status_route(self._server.status)
        yield metrics_route(self._measure)
        yield from event_routes(HttpMachines(lambda: self._server.node, lambda: self._listener))
        yield from call_routes(self._machines)
        yield from openapi_routes(self._context.options.machine, self._machines)

    def _newest_entries(self, group: GroupId, most: int) -> Sequence[Entry]:
        node = self._server.node
        return node.newest_entries(group, most) if node is not None and node.serves(group) else ()

    async def _measure(self) -> ServerMeasures:
        context, grpc, node = self._context, self._grpc, self._server.node
        cluster, space = context.directory.identity.cluster, await context.space.measure()
        start = self._server.status().start
        return ServerMeasures(
            labels={
                "name": context.options.display_name,
                "id": f"{context.directory.node:016x}",
                "cluster": f"{cluster:016x}" if cluster else "",
                "machine": context.options.machine.name,
                "version": __version__,
            },
            serving=node is not None and node.serving,
            node=None if node is None else node.measures(),
            start_left=0.0 if start is None else start.seconds_left,
            archives=tuple(context.directory.archives.statuses()),
            connected=grpc.transport.connected,
            unsent=grpc.transport.queued_bytes(),
            subscribers=grpc.log.subscribers,
            front_end_connections=context.front_end_connections,
            front_end_gauges=context.front_end_gauges,
            client_connections=context.connections.count,
            most_client_connections=context.connections.most,
            disk_free=None if space is None else space.free,
            disk_size=None if space is None else space.size,
            certificate_end=None if context.tls is None else context.tls.ends,
        )
