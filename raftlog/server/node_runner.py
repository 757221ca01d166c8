"""Builds a server's `Node` and runs it, from the moment the node belongs to a cluster until the server stops."""

import asyncio
from collections.abc import Callable
from functools import partial

from raftlog.machine.local_failure import LocalFailure, with_disk_remedy
from raftlog.machine.typed_machine import Machine
from raftlog.node import Node
from raftlog.node.group_manager import DeclaredMachines, Layout
from raftlog.node.hash_seeds import AWAITS_RESTART
from raftlog.node.reporting.conditions import impairments
from raftlog.node.setup import Callbacks, Disclosure, Host
from raftlog.server.context import ServerContext
from raftlog.server.errors import CannotServe
from raftlog.server.handlers.runner import HandlerRunner
from raftlog.server.listener import Listener
from raftlog.server.monitoring.conditions import process_conditions, service_conditions
from raftlog.server.monitoring.disk_watch import watch_disk
from raftlog.server.monitoring.memory_watch import fit_default_quotas
from raftlog.server.services import EventService, Service
from raftlog.server.services.gateway import SILENCE_SECONDS, Gateway
from raftlog.server.startup.readdress import agree_on_new_addresses
from raftlog.server.startup.restart_turn import wait_for_turn
from raftlog.storage import Wal
from raftlog.util.log_events import LogEvent


class NodeRunner:
    """Starts, drains and stops the node of a server.

    Invariant: `node` is set only while the data directory has a cluster. Until then, the listener rejects peers
    and clients.
    """

    def __init__(self, context: ServerContext, port: Listener) -> None:
        self._context = context
        self._port = port
        self._report_error = partial(context.internal_errors.report, "grpc")
        self._stopping = asyncio.Event()
        self._is_shutting_down = False
        self._running: asyncio.Task[None] | None = None
        self.node: Node | None = None
        self._handlers: HandlerRunner | None = None
        self._is_seed_known = asyncio.Event()
        self.on_restart_due: Callable[[int], None] = lambda seed: None
        """Called with the cluster's hash seed when the process should stop, and start again with that seed."""

    async def check_log(self, wal: Wal) -> None:
        """Let the extensions check the recovered log. Call this before `start`.

        Raises:
            CannotServe: the node must not start, as with a class that behaves differently. Any error closes the log.
        """
        try:
            for extension in self._context.extensions:
                await extension.on_log_opened(wal)
        except BaseException:
            await wal.close()
            raise

    async def start(self, wal: Wal) -> None:
        """Start the node, and return once it runs. The node owns `wal`, and closes it after `stop`.

        Raises:
            CannotServe: the disk has no room for the state machine's files.
        """
        for damage in wal.damage:
            self._context.log(
                "damaged: set aside as *.bad, and the rest is to come from other nodes", damage=str(damage)
            )
        if self._stopping.is_set():  # the server was stopped while it was being initialised
            await wal.close()
            return
        started = asyncio.Event()
        try:
            node = self._build_node(wal)
        except LocalFailure as failure:
            raise CannotServe(
                "the state machine's files cannot be created: "
                + with_disk_remedy(failure, ". Free some space, then start again")
            ) from failure
        self._running = self._context.tasks.create_task(self._run(node, wal, started), name="node")
        await started.wait()

    def begin_shutdown(self) -> None:
        """Make health checks fail from now on, whatever the node reports."""
        self._is_shutting_down = True
        self._port.begin_shutdown()

    def abort(self) -> None:
        """Cancel the node at once, as the end of a killed process does."""
        if self._running is not None:
            self._running.cancel()

    async def drain(self, timeout: float) -> None:
        """Transfer leadership and finish the requests in flight, waiting at most `timeout` seconds."""
        if self.node is not None:
            self._context.log("stopping")
            await self.node.drain(timeout)

    async def stop(self) -> None:
        """Stop the node and wait for it. The node marks the end of its log as it stops."""
        self._stopping.set()
        if self._running is not None:
            await asyncio.wait([self._running])

    def _build_node(self, wal: Wal) -> Node:
        context = self._context
        options, directory, ports = context.options, context.directory, context.ports
        declared = DeclaredMachines(
            load=options.class_of,
            first_name=options.machine_name,
            further=options.further_machines,
            layouts={
                name: Layout(options.shards.get(name, 0), options.replicas.get(name, 0))
                for name in (*options.shards, *options.replicas)
            },
        )
        for extension in context.extensions:
            declared = extension.declare(declared)
        return ports.create_node(
            identity=directory.identity,
            boot=context.boot,
            wal=wal,
            transport=self._port.transport,
            bulk=self._port.bulk,
            clock=context.clock,
            machines={group: options.machine for group in wal.groups() if wal.listed.find(group) is None},
            declared=declared,
            settings=options.settings,
            retention=options.retention,
            host=Host(
                snapshot_builder=ports.snapshot_builder(directory.folder, context.clock),
                copies=ports.forker(),
                offload=ports.offload(),
                scratch=ports.scratch(directory.folder),
                free_bytes=lambda: None if (space := context.space.recent()) is None else space.free,
                surroundings=ports.surroundings,
                hash_seeds=ports.hash_seeds(lambda seed: self._is_seed_known.set()),
                skipped_checks=context.skipped_checks,
            ),
            on_event=context.on_event,
            callbacks=Callbacks(self._set_health, self._set_ready, self._on_joined),
            disclosure=Disclosure(options.explains_faults, context.access.restricted),
            failpoints=options.failpoints,
            new_addresses=directory.new_addresses,
            level=options.level,
            skipped=directory.skipped,
            extensions=context.extensions,
        )

    async def _run(self, node: Node, wal: Wal, started: asyncio.Event) -> None:
        cluster = self._context.directory.identity.cluster
        assert cluster is not None, "a node runs in a cluster"
        self._port.join(cluster, lambda: wal.listed.cluster is not None)
        dialer = self._context.ports.dialer(self._context.outgoing_tls(), SILENCE_SECONDS)
        self._context.gateway = Gateway(node, dialer, self._report_error)
        try:
            async with node:
                with self._context.ports.watchdog(node):
                    await self._serve(node, started)
        finally:
            if self._handlers is not None:
                self._handlers.close()
            await dialer.close()

    async def _serve(self, node: Node, started: asyncio.Event) -> None:
        """Serve clients, and run the node's background tasks until `stop` is called."""
        for extension in self._context.extensions:
            await extension.on_serving(node)
        self.node = node
        machine = self._context.options.machine
        service = Service(
            node,
            machine=machine if issubclass(machine, Machine) else None,
            gateway=self._context.gateway,
            on_error=self._report_error,
            accepts_probes=self._context.connections.has_room_for_probes,
        )
        self._context.dispatcher = service.dispatcher
        self._context.events = EventService(node, gateway=self._context.gateway)
        self._port.open(service, self._context.events)
        context = self._context
        services = service_conditions(context, node, self._port.advertised)
        for impairment in impairments([*process_conditions(context), *node.report.conditions(), *services]):
            context.log(impairment)
        self._handlers = HandlerRunner(service.dispatcher, context.ports.handler_loop, context.log)
        self._handlers.start()
        background = [context.tasks.create_task(context.start.report_replay(node), name="start")]
        background.append(context.tasks.create_task(self._adopt_hash_seed(node), name="hash seed"))
        background.append(context.tasks.create_task(watch_disk(context, node), name="disk watch"))
        if context.ports.memory_use() is not None:
            background.append(context.tasks.create_task(fit_default_quotas(context, node), name="quotas"))
        if node.new_addresses.moves:
            background.append(context.tasks.create_task(self._readdress(node), name="new addresses"))
        started.set()
        await self._stopping.wait()
        for task in background:
            task.cancel()
        await asyncio.wait(background)
        for extension in context.extensions:
            await extension.on_stopping()

    async def _adopt_hash_seed(self, node: Node) -> None:
        await self._is_seed_known.wait()
        context, seeds = self._context, node.hash_seeds
        try:
            await context.ports.store_hash_seed(seeds.of_cluster)
        except OSError as error:
            context.log(
                f"cannot store the cluster's hash seed, so starts take longer: {error}", level="warning"
            )
        if seeds.awaits_restart:
            async with context.operator() as operator:
                await wait_for_turn(node, operator)
            context.log("restarts with the cluster's hash seed")
            self.on_restart_due(seeds.of_cluster)
        elif seeds.own != seeds.of_cluster:
            context.log(
                "runs with another hash seed than its cluster, so sets have another order here: see `raftlog docs "
                "frameworks#embed-a-node`",
                level="warning",
            )

    async def _readdress(self, node: Node) -> None:
        async with self._context.operator() as operator:
            await agree_on_new_addresses(node, self._context.directory.disk, operator, self._context.log)

    def _set_health(self, serving: bool) -> None:
        if not self._is_shutting_down:
            self._port.set_serving(serving)
            is_checking = self.node is not None and self.node.unchecked
            reason = "its changed class is being checked" if is_checking else "no leader is known"
            if self.node is not None and self.node.hash_seeds.awaits_restart:
                reason = AWAITS_RESTART
            elif self.node is not None and (hidden := self.node.why_hidden):
                reason = hidden
            self._context.log("serving" if serving else f"not serving: {reason}")

    def _set_ready(self, is_ready: bool) -> None:
        if self._is_shutting_down:
            return
        self._port.set_ready(is_ready)
        directory = self._context.directory
        if is_ready and directory.identity.is_new:
            self._context.log("carries its share of the replicas now")
            self._context.tasks.create_task(directory.record_joined(is_ready=True), name="write ready")

    def _on_joined(self) -> None:
        self._context.log("is a member now", kind=LogEvent.JOINED)
        self._context.tasks.create_task(self._context.directory.record_joined(), name="write joined")
