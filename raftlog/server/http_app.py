"""Assembles a server's HTTP application: probes, status, metrics, calls, events, OpenAPI and the console.

The probe and status routes are defined here; the rest come from the packages `http` and `console`. `http_listener`
imports this module lazily, because aiohttp is slow to import.
"""

import socket
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial

from aiohttp import web

from raftlog.add_ons import offered
from raftlog.admin.reports.redundancy import NoSuchNode, Redundancy
from raftlog.admin.reports.status import FIGURES, node_values
from raftlog.client import Client
from raftlog.client.client import client_of_node
from raftlog.core.ids import GroupId, NodeId
from raftlog.machine.optional.protocols import WithholdsEvents
from raftlog.machine.state_kinds import for_other_threads
from raftlog.server.access import AccessRole
from raftlog.server.access.redaction import visible_status
from raftlog.server.access.roles import CLUSTER, Rights
from raftlog.server.address import Address
from raftlog.server.admin_service import Administration
from raftlog.server.console.cluster_page import ENTRIES_SHOWN, ClusterPage
from raftlog.server.console.log_entries import entry_rows
from raftlog.server.console.machine_page import MachinePages
from raftlog.server.console.past import PastQueries
from raftlog.server.console.status_poller import StatusPoller
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.grpc.port import GrpcPort
from raftlog.server.http.access_guard import HttpGuard
from raftlog.server.http.calls import call_routes
from raftlog.server.http.events import event_routes
from raftlog.server.http.front_end import FrontEndRoutes
from raftlog.server.http.metrics import ServerMetrics, metrics_route
from raftlog.server.http.openapi import openapi_routes
from raftlog.server.http.port import CannotListen, HttpPort
from raftlog.server.http.routing import CALLER_ROLE, HttpMachines, HttpRefused, Route, json_response
from raftlog.server.http.watches import WatchStreams
from raftlog.server.monitoring.status import NodeStatus, status_reply
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.server.services.gateway import OwnNodeDialer
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.client.local_link import LocalDialer, ShortcutDialer
from raftlog.util.version import __version__


class HttpApp:
    """The HTTP application of a server. Probes, status and metrics work even before the node joins a cluster."""

    def __init__(
        self,
        listen: Address,
        context: ServerContext,
        grpc: GrpcPort,
        server: Administration,
        poller: StatusPoller,
    ) -> None:
        """Create the application. State machine calls go through the services of `grpc`, in process."""
        self._listen = listen
        self._context = context
        self._grpc = grpc
        self._server = server
        self._clients: dict[bool, Client] = {}
        """The clients for commands and queries, by whether their state machines are placed."""
        self._events_clients: dict[bool, Client] = {}
        """The clients for event subscriptions."""
        self._machines = HttpMachines(self._dispatcher, lambda is_placed: self._clients[is_placed])
        self._streams = HttpMachines(self._dispatcher, lambda is_placed: self._events_clients[is_placed])
        self._poller = poller

    @asynccontextmanager
    async def serve(self, bound: socket.socket | None) -> AsyncIterator[Address]:
        """Serve HTTP for the duration of an `async with` block, and yield the address with the actual port.

        `bound` is a socket that already listens, or None to bind a new one.

        Raises:
            CannotServe: the address cannot be bound.
        """
        context, options, tls = self._context, self._context.options, self._context.tls
        advertised = Address.parse(self._grpc.advertised)
        cluster_hosts = configured.hosts if (configured := options.initial or options.cluster) else ()
        guard = HttpGuard(
            context.access,
            frozenset({advertised.host.lower(), self._listen.host.lower(), *cluster_hosts}),
            is_certified=lambda name: tls is not None and tls.current.covers(name),
        )
        async with AsyncExitStack() as stack:
            dialer = await stack.enter_async_context(LocalDialer(self._grpc.log.serve_local))
            own, others = self._grpc.advertised, OwnNodeDialer(GrpcDialer(tls=context.outgoing_tls()))
            stack.push_async_callback(others.close)
            any_node = ShortcutDialer(lambda address: address == own, dialer, others)

            async def open_clients() -> dict[bool, Client]:
                return {
                    False: await stack.enter_async_context(client_of_node(own, any_node)),
                    True: await stack.enter_async_context(Client([own], dialer=any_node)),
                }

            self._clients = await open_clients()
            cluster = ClusterPage(options.display_name, self._poller, self._newest_entries)
            reader = next(iter(offered("PastReader")), PastQueries)
            past = await stack.enter_async_context(aclosing(reader(self._poller)))
            machines = MachinePages(self._machines, past, self._poller, context.log)
            classes = (options.machine, *options.further_machines.values())
            watches = WatchStreams(self._machines)
            v1 = (
                *event_routes(self._streams),
                *watches.routes(),
                *call_routes(self._machines),
                *openapi_routes(options.machine, self._machines),
            )
            front_ends = FrontEndRoutes(
                classes, self._machines, cluster.nodes, context.log, streams=self._streams, built_in=v1
            )
            port = HttpPort(
                self._listen,
                [*self._routes(), *cluster.routes(), *machines.routes()],
                guard,
                on_error=partial(context.internal_errors.report, "http"),
                tls=None if tls is None else tls.http_context,
                connections=context.connections,
                find_route=front_ends.find,
                bound=bound,
            )
            try:
                await stack.enter_async_context(port)
            except CannotListen as error:
                raise CannotServe(str(error)) from None
            # Entered last so that they close first: that ends the event streams, for which the port would otherwise
            # wait.
            self._events_clients = await open_clients()
            stack.callback(watches.close)
            yield port.address

    def _dispatcher(self) -> Dispatcher | None:
        return None if self._server.node is None else self._context.dispatcher

    def _routes(self) -> Iterator[Route]:
        yield from probe_routes(self._server.status)
        yield status_route(self._server.status)
        yield may_stop_route(self._poller, self._context.directory.node)
        yield metrics_route(self._measure)

    def _newest_entries(self, group: GroupId, role: AccessRole) -> list[dict[str, object]]:
        if (node := self._server.node) is None or not node.serves(group):
            return []
        replica, entries = node.replica(group), node.report.newest_entries(group, ENTRIES_SHOWN)
        results = dict(replica.apply_queue.recent_results)
        machine, is_admin = replica.applier.machine, role is AccessRole.ADMIN
        # A parent does not learn of its children's erasures.
        has_erased = isinstance(machine, WithholdsEvents) and (
            replica.applier.seal or for_other_threads(machine).find_withheld_events()
        )
        rows = entry_rows(
            entries, results, type(machine), ENTRIES_SHOWN, with_arguments=is_admin and not has_erased
        )
        return rows if is_admin else [row | {"reason": ""} if "reason" in row else row for row in rows]

    async def _measure(self) -> ServerMetrics:
        context, grpc, node = self._context, self._grpc, self._server.node
        cluster, space = context.directory.identity.cluster, await context.space.measure()
        status, redundancy = self._server.status(), Redundancy(self._poller.latest)
        start = status.start
        return ServerMetrics(
            labels={
                "name": context.options.display_name,
                "id": f"{context.directory.node:016x}",
                "cluster": f"{cluster:016x}" if cluster else "",
                "machine": context.options.machine.name,
                "version": __version__,
            },
            serving=node is not None and node.serving,
            ready=not status.why_not_ready,
            redundancy=redundancy if node is not None and redundancy.groups else None,
            node=status.measures,
            start_left=0.0 if start is None else start.seconds_left,
            placement=status.placement,
            figures={each.key: getattr(status, each.key) for each in FIGURES if each.gauges},
            connected=grpc.transport.connected,
            unsent=grpc.transport.queued_bytes(),
            subscribers=grpc.log.subscribers,
            max_subscribers=None if context.events is None else context.events.max_subscribers,
            rejected_subscribers=0 if context.events is None else context.events.rejections,
            front_end_connections=context.front_end_connections,
            front_end_gauges=context.front_end_gauges,
            internal_errors=context.internal_errors.counts,
            client_connections=context.connections.count,
            max_client_connections=context.connections.max_served,
            conditions=status.conditions,
            disk_free=None if space is None else space.free,
            disk_size=None if space is None else space.size,
            certificate_end=None if context.tls is None else context.tls.expires_at,
        )


def probe_routes(status: Callable[[], NodeStatus]) -> Sequence[Route]:
    """Return the health-check routes for orchestrators and load balancers.

    `/livez` succeeds as long as the event loop runs. `/readyz` returns 503 while clients should use another node, or
    while the node does not carry its share. A node that is uninitialised or has no leader counts as alive, because
    restarting it would not help.
    """

    async def live(_: web.Request) -> web.Response:
        return json_response({"alive": True})

    async def ready(_: web.Request) -> web.Response:
        current = status()
        reason = why_not_ready(current)
        return json_response({"ready": reason is None, "reason": reason}, 200 if reason is None else 503)

    return (
        Route("GET", "/livez", AccessRole.NONE, live),
        Route("GET", "/readyz", AccessRole.NONE, ready),
    )


def why_not_ready(status: NodeStatus) -> str | None:
    """Return why the node does not serve or does not carry its share, or None if the node is ready."""
    return status.why_not_ready or None


def status_route(status: Callable[[], NodeStatus]) -> Route:
    """Return the route `GET /status`, which serves this node's row of `raftlog status --json`."""

    async def show(request: web.Request) -> web.Response:
        current = status()
        reply = visible_status(status_reply(current), Rights({CLUSTER: request[CALLER_ROLE]}))
        (row,) = node_values({current.client_address: reply})
        return json_response(row)

    return Route("GET", "/status", AccessRole.READ, show)


def may_stop_route(poller: StatusPoller, own: NodeId) -> Route:
    """Return the route `GET /may-stop`: 200 if this node, or those named with `node=`, may stop now, or else 503."""

    async def answer(request: web.Request) -> web.Response:
        # A misspelled parameter must not turn the question into one about this node.
        if unknown := sorted(set(request.query) - {"node"}):
            raise HttpRefused(400, f"unknown parameter {unknown[0]!r}: name nodes with node=NAME")
        names = ",".join(request.query.getall("node", [f"{own:016x}"])).split(",")
        redundancy = Redundancy(await poller.statuses(fresh=True))
        try:
            verdict = redundancy.may_stop(*map(str.strip, names))
        except NoSuchNode as error:
            raise HttpRefused(404, str(error)) from None
        value = {**verdict.as_json(), "spare_voters": redundancy.spare}
        return json_response(value, 200 if verdict.may_stop else 503)

    return Route("GET", "/may-stop", AccessRole.READ, answer)
