"""Builds a server's `Node` and runs it, from the moment the node belongs to a cluster until the server stops."""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import compress

from raftlog.core.ids import GroupId
from raftlog.machine.local_failure import LocalFailure, with_disk_remedy
from raftlog.machine.typed_machine import Machine
from raftlog.node import Node
from raftlog.node.conditions import impairments
from raftlog.node.group_manager import Layout
from raftlog.node.hash_seeds import AWAITS_RESTART
from raftlog.server.conditions import process_conditions, service_conditions
from raftlog.server.context import ServerContext
from raftlog.server.disk_watch import watch_disk
from raftlog.server.errors import CannotServe
from raftlog.server.handlers.runner import HandlerRunner
from raftlog.server.listener import Listener
from raftlog.server.memory_watch import fit_default_quotas
from raftlog.server.readdress import agree_on_new_addresses
from raftlog.server.restart_turn import wait_for_turn
from raftlog.server.services import EventService, Service
from raftlog.server.services.gateway import SILENCE_SECONDS, Gateway
from raftlog.server.splitting.trials import SplitTrials
from raftlog.server.upgrade_check import MachineCheck, UpgradeChecks
from raftlog.storage import Wal
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import future_of_callback
from raftlog.util.log_events import LogEvent

_RETRY_SECONDS = 0.1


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
        folder = context.ports.sources_folder(context.directory.folder)
        self._upgrade_checks = (
            None
            if folder is None
            else UpgradeChecks(
                context.options,
                folder,
                context.directory.node,
                context.start,
                context.log,
                context.skipped_checks,
            )
        )

    async def check_class(self, wal: Wal) -> None:
        """Compare changed state machine classes with their predecessors. Call this before `start`.

        Raises:
            CannotServe: a class is too old or behaves differently. The log is closed on any error.
        """
        try:
            if self._upgrade_checks is not None:
                await self._upgrade_checks.compare(wal)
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
        if self._upgrade_checks is not None:
            self._upgrade_checks.store_sources()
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
        options, directory, ports = self._context.options, self._context.directory, self._context.ports
        return ports.create_node(
            identity=directory.identity,
            boot=self._context.boot,
            wal=wal,
            transport=self._port.transport,
            bulk=self._port.bulk,
            snapshot_builder=ports.snapshot_builder(directory.folder, self._context.clock),
            copies=ports.forker(),
            offload=ports.offload(),
            scratch=ports.scratch(directory.folder),
            clock=self._context.clock,
            machines={group: options.machine for group in wal.groups() if wal.listed.find(group) is None},
            load_machine=options.class_of if self._upgrade_checks is None else self._upgrade_checks.load,
            remove_ended=None if self._upgrade_checks is None else self._upgrade_checks.remove_ended,
            first_name=options.machine_name,
            declared=options.further_machines,
            layouts={
                name: Layout(options.shards.get(name, 0), options.replicas.get(name, 0))
                for name in (*options.shards, *options.replicas)
            },
            settings=options.settings,
            retention=options.retention,
            on_event=self._context.on_event,
            on_health=self._set_health,
            on_ready=self._set_ready,
            on_joined=self._on_joined,
            failpoints=options.failpoints,
            new_addresses=directory.new_addresses,
            skipped=directory.skipped,
            archived=directory.archives.needed_after,
            level=options.level,
            zone=options.zone.lower(),
            surroundings=ports.surroundings,
            free_bytes=lambda: None if (space := self._context.space.recent()) is None else space.free,
            unchecked=[group for check in self._pending_checks for group in check.pending],
            skipped_checks=self._context.skipped_checks,
            explains_faults=options.explains_faults,
            has_access_list=self._context.access.restricted,
            codes=ports.codes(directory.folder, self._mark_in_force),
            hash_seeds=ports.hash_seeds(lambda seed: self._is_seed_known.set()),
        )

    def _mark_in_force(self, group: GroupId) -> None:
        if self._upgrade_checks is not None:
            self._upgrade_checks.mark_in_force(group)

    @property
    def _pending_checks(self) -> list[MachineCheck]:
        return [] if self._upgrade_checks is None else self._upgrade_checks.pending

    async def _run(self, node: Node, wal: Wal, started: asyncio.Event) -> None:
        cluster = self._context.directory.identity.cluster
        assert cluster is not None, "a node runs in a cluster"
        self._port.join(cluster, lambda: wal.listed.cluster is not None)
        dialer = self._context.ports.dialer(self._context.outgoing_tls(), SILENCE_SECONDS)
        self._context.gateway = Gateway(node, dialer, self._report_error)
        try:
            async with node:
                with self._context.ports.watchdog(node):
                    await self._serve(node, wal, started)
        finally:
            if self._handlers is not None:
                self._handlers.close()
            await dialer.close()

    async def _serve(self, node: Node, wal: Wal, started: asyncio.Event) -> None:
        """Serve clients, and run the node's background tasks until `stop` is called."""
        trials = self._context.split_trials = SplitTrials(
            node, self._context.directory.disk, self._context.ports.memory_use
        )
        await trials.load(self._context.directory.first_names)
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
        context.start.checked_groups = 0, sum(len(check.pending) for check in self._pending_checks)
        background = [context.tasks.create_task(context.start.report_replay(node), name="start")]
        background.append(context.tasks.create_task(self._adopt_hash_seed(node), name="hash seed"))
        background.append(context.tasks.create_task(watch_disk(context, node), name="disk watch"))
        if context.ports.memory_use() is not None:
            background.append(context.tasks.create_task(fit_default_quotas(context, node), name="quotas"))
        if node.new_addresses.moves:
            background.append(context.tasks.create_task(self._readdress(node), name="new addresses"))
        background += [
            context.tasks.create_task(self._check_received(node, wal, check), name="changed class")
            for check in self._pending_checks
        ]
        started.set()
        await self._stopping.wait()
        for task in background:
            task.cancel()
        await asyncio.wait(background)
        await trials.close()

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

    async def _check_received(self, node: Node, wal: Wal, check: MachineCheck) -> None:
        """Check a changed class again on each of its groups, once the group has the entries that the node missed."""
        start = self._context.start
        while groups := list(check.pending):
            # The shards that are ready share a pair of processes. A shard without a leader does not delay them.
            states = await asyncio.gather(*(_has_caught_up(node, wal, group) for group in groups))
            deployments = {
                group: node.replica(group).deployer.deployment for group in groups if node.serves(group)
            }
            in_force = {group: each.code for group, each in deployments.items() if each is not None}
            if not (ready := list(compress(groups, states))) or not check.may_finish(ready, in_force):
                await asyncio.sleep(_RETRY_SECONDS)  # no event tells of a leader
                continue
            decided = [
                group for group in ready if node.serves(group) and node.replica(group).deployer.is_in_force
            ]
            await check.compare_received(wal, ready, decided)
            for group in ready:
                node.mark_checked(group)
            start.checked_groups = start.checked_groups[0] + len(ready), start.checked_groups[1]

    def _set_health(self, serving: bool) -> None:
        if not self._is_shutting_down:
            self._port.set_serving(serving)
            reason = "its changed class is being checked" if self._pending_checks else "no leader is known"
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


async def _has_caught_up(node: Node, wal: Wal, group: GroupId) -> bool:
    """Return whether the node has every committed entry of a group, or no longer stores the group."""
    if group not in wal.groups():
        return True
    if node.stands_by(group):
        return node.replica(group).deployer.has_whole_log
    if not (node.serves(group) and node.is_group_serving(group)):
        return False
    return await future_of_callback(partial(node.read, group, Level.LINEARIZABLE)) is None
