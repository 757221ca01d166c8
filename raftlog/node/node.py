"""`Node`: runs the Raft groups of one process, which share a log, a transport and a clock.

The server creates one `Node`. Embedding programs and simulations do the same with other implementations of the
ports. The class has these sections: lifecycle, operator requests, status, services for components, and the main loop
that runs the replicas. `ClientRequests`, `HealthMonitor` and `Drain` supply its other methods.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from random import Random
from types import TracebackType
from typing import Self, TypeVar

from raftlog.core.deployment import Code
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, Boot, ClusterId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.raft import Raft
from raftlog.core.settings import Settings
from raftlog.core.status import Status
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.state_machine import StateMachine
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.applying.machine_thread import INTERRUPT_SECONDS, Watchdog
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.node.background.offload import ThreadOffload
from raftlog.node.client_requests import ClientRequests
from raftlog.node.coalesced_heartbeats import HeartbeatCoalescer
from raftlog.node.context import GroupContext, Tasks
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.drain import Drain
from raftlog.node.extension import Extension, log_needed_after
from raftlog.node.group_manager import (
    DeclaredMachines,
    EndedLogs,
    GroupManager,
    load_nothing,
)
from raftlog.node.hash_seeds import HashSeeds
from raftlog.node.health.node_health import HealthMonitor
from raftlog.node.health.report import NodeReport
from raftlog.node.limits import NodeLimits
from raftlog.node.log_writer import LogWriter
from raftlog.node.membership.leadership_transfer import TransferFailed, TransferOutcome
from raftlog.node.membership.removal import MembershipWatch
from raftlog.node.membership_sync import MembershipFollower
from raftlog.node.peers import Peers
from raftlog.node.replica import Replica, Replicas
from raftlog.node.reporting.conditions import impairments
from raftlog.node.reporting.metrics import NodeCounts, NodeMeasures
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.node.results.digest_budget import DigestBudget
from raftlog.node.scheduler import Scheduler
from raftlog.node.setup import Callbacks, Disclosure, Host
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotAttempts
from raftlog.node.snapshots.transfer import SnapshotSource
from raftlog.node.state.apply_queue import APPLY_SLICE
from raftlog.node.state.standing import Standing
from raftlog.storage import DirectoryIdentity, Wal
from raftlog.storage.directory.new_addresses import NewAddresses
from raftlog.storage.directory.skipped_commands import Skipped, by_group
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.transport.peer.bulk import Bulk, NoBulk
from raftlog.transport.peer.codec import encode_frame, lane_of
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.transport.peer.port import Frame, Transport
from raftlog.util.clock import Clock
from raftlog.util.event_loop import future_of_callback
from raftlog.util.failpoints import INERT, FailpointError, Failpoints
from raftlog.util.files.private_files import FOLDER_MODE

T = TypeVar("T")
Decide = Callable[[Raft, Micros], T]
"""An operator request: a function that calls a group's Raft core and returns the core's response."""

_MAX_ROUND: Micros = 2 * APPLY_SLICE
"""How long the main loop runs replicas before it yields to the event loop."""
_MAX_CONCURRENT_SNAPSHOTS = 2
"""More than one, because a large snapshot may take minutes and must not delay the compaction of other groups."""
FULL_RUN_HEARTBEATS = 2
"""The max heartbeat intervals between two full runs of a busy replica. A leader has one with each heartbeat."""


class Node:
    """A member of a cluster. Enter it with `async with`, in a process of its own or inside any asyncio program.

    The node owns the log and the transport, and closes both on exit. After a crash or a failed sync, the next start
    recovers the log. A bug or a failed sync cancels the body of the `async with` and is raised as an
    ExceptionGroup; the node then answers nothing more.

    The Raft core gets each input immediately. An input that has effects schedules a *run* of its replica, which
    performs the effects. Time-based work, such as timeouts, is done only in a *full run*: at each deadline, on
    request, after a leader change, and every `FULL_RUN_HEARTBEATS` heartbeats while there is work. So a request
    pays only for its own work, and an idle group costs nothing while another group is busy.

    Invariants: nothing is awaited within an input or a run; commands and reads that arrive between two runs wait in
    bounded queues.

    Example:
        node = Node(
            identity=identity,
            boot=Boot(clock.entropy()),
            wal=wal,
            transport=transport,
            clock=clock,
            machines={META_GROUP: KeyValue},
        )
        async with node:
            node.submit(META_GROUP, [command], done=print)  # prints the results once they are known
            await shutdown_requested.wait()
            await node.drain(grace=5.0)
    """

    def __init__(
        self,
        *,
        identity: DirectoryIdentity,
        boot: Boot,
        wal: Wal,
        transport: Transport,
        bulk: Bulk | None = None,
        clock: Clock,
        machines: Mapping[GroupId, Callable[[], StateMachine]],
        declared: DeclaredMachines = DeclaredMachines(),  # noqa: B008 - immutable
        settings: Settings | None = None,
        limits: NodeLimits | None = None,
        retention: Retention | None = None,
        host: Host = Host(),  # noqa: B008
        on_event: OnEvent = lambda text, fields: None,
        callbacks: Callbacks = Callbacks(),  # noqa: B008
        disclosure: Disclosure = Disclosure(),  # noqa: B008
        failpoints: Failpoints = INERT,
        new_addresses: NewAddresses | None = None,
        level: int = LEVEL,
        skipped: Skipped = (),
        extensions: Sequence[Extension] = (),
    ) -> None:
        """Prepare the node; `async with` starts it.

        Args:
            identity: the ids of the node and of its cluster.
            boot: a random number that identifies this start.
            wal: the node's write-ahead log.
            transport: carries messages to and from other nodes.
            bulk: carries snapshots; without it, no snapshots are exchanged with other nodes.
            clock: the source of time and entropy.
            machines: state machine factories, usually classes, for group 0 and for groups that are in no group list.
            declared: the further state machines, and how to load the class of a listed group.
            settings: the Raft settings.
            limits: the memory limits.
            retention: when snapshots are taken, and which entries are kept.
            host: threads, processes and files.
            on_event: called with the text and the fields of each log line.
            callbacks: called when the node's health or membership changes.
            disclosure: what callers may learn of a failure.
            failpoints: injects faults in tests.
            new_addresses: the addresses of members that have moved from the addresses in the log.
            level: the feature level; only tests set it, to act as another release.
            skipped: the commands that operators have excluded from the logs, by group; a sequence applies to group
                0.
            extensions: the add-ons' hooks.

        Raises:
            ValueError: the node belongs to no cluster, or the log has a group without a state machine.
            OutdatedRelease: the cluster uses a feature that this release does not support.
        """
        if identity.cluster is None:
            raise ValueError(f"node {identity.node:016x} waits to be initialised: there is no log to run yet")
        unlisted = (META_GROUP,) if declared.load is not load_nothing or wal.listed.changes else wal.groups()
        if missing := [group for group in unlisted if group not in machines]:
            raise ValueError(f"no state machine was given for the groups {missing} of this log")
        # The ports and settings that all groups share.
        self.boot = boot
        self.level = level
        self.failpoints = failpoints
        self.clock = clock
        self.wal = wal
        self.limits = limits or NodeLimits()
        self.settings = settings or Settings()
        self.bulk = bulk or NoBulk()
        self.offload = host.offload or ThreadOffload()
        self.snapshot_builder = host.snapshot_builder
        self.copies = host.copies
        self.scratch = host.scratch
        self.free_bytes = host.free_bytes
        self.surroundings = host.surroundings
        self.extensions = extensions
        self.log_needed_after: Callable[[GroupId], Index | None] = partial(log_needed_after, extensions)
        self.explains_faults = disclosure.explains_faults and not disclosure.has_access_list
        self.has_access_list = disclosure.has_access_list
        self.started_at = clock.wall()
        self.skipped_checks = host.skipped_checks or SkippedChecks(on_event)
        self.watch_memory = WatchMemory(clock.monotonic)
        self.digest_budget = DigestBudget(clock.monotonic())
        self.restored_states: dict[tuple[SnapshotId, object], RestoredState] = {}
        self.ended_logs = EndedLogs()
        self.writer = LogWriter(
            wal,
            max_bytes=self.limits.write,
            on_event=on_event,
            failpoints=failpoints,
        )
        self.new_addresses = new_addresses or NewAddresses()
        self.counts = NodeCounts()
        self._id = identity.node
        self._cluster_id = identity.cluster
        self.transport = transport
        self.on_event = on_event
        self.scheduler = Scheduler(clock.monotonic, FULL_RUN_HEARTBEATS * self.settings.heartbeat)
        self.snapshot_slots = asyncio.Semaphore(_MAX_CONCURRENT_SNAPSHOTS)
        self.any_leader_changed = asyncio.Event()
        self._retention = retention or Retention()
        self._skipped = by_group(skipped)
        self._started = False
        self._members: object = None
        """The cluster's membership at the time when the other groups were last scheduled to follow it."""
        self._on_joined = callbacks.on_joined
        self.on_group_opened: Callable[[GroupId], object] = lambda group: None
        """Called for each replica that starts after the node."""
        self.is_exiting = False
        """Whether the node has begun to close its log, its threads and its connections."""
        self.unchecked = set[GroupId]()
        """The groups whose class an extension is still checking. The node does not serve meanwhile."""
        self._tasks = asyncio.TaskGroup()
        self._background_tasks: Tasks = {}
        # Open the groups that the caller gave state machines for, then those in the cluster's group list.
        self.replicas = Replicas()
        self.hash_seeds = host.hash_seeds or HashSeeds()
        self.hash_seeds.replicas = self.replicas
        wal.yield_space(self._why_tables_need_space)
        self._drain = Drain(self, self.replicas, self.transfer, on_event)
        self.followers: dict[GroupId, MembershipFollower] = {}
        """The follower that changes the members of each listed group. An extension may replace a follower."""
        self._shards: dict[GroupId, tuple[int, int]] = {}
        """For each replica of a shard: its number, and the number of all shards."""
        self.reflected_before_move: dict[GroupId, Index] = {}
        """The highest index that a deleted replica's results reflect. Such results may still wait to be sent."""
        for extension in extensions:
            extension.on_create(self)
        for group in wal.groups():
            if group in machines:
                self.open_group(group, machines[group])
        self.machines = GroupManager(self, self.replicas, declared, on_event)
        self.machines.open_known()
        # The node-wide components, which need the replica of group 0 to exist.
        self._heartbeats = HeartbeatCoalescer(self, self.replicas, self.settings)
        self.snapshot_source = SnapshotSource(
            wal.snapshots,
            self.newest_snapshot,
            self.events,
            clock,
            lambda manifest, number: self.replicas[manifest.group].state.check_file(manifest, number),
        )
        self.peers = Peers(
            self,
            transport,
            self.replicas,
            self._heartbeats,
            settings=self.settings,
            limit=self.limits.inbox,
            new_addresses=lambda: self.new_addresses,
            draining=lambda: self._drain.has_begun,
            on_group_list=self._on_group_list,
            on_other_frame=self._on_frame,
            on_event=on_event,
        )
        self.disk = DiskMonitor(self, self.replicas, on_event)
        self.membership_watch = MembershipWatch(
            identity.node,
            identity.cluster,
            self.replicas[META_GROUP].raft,
            self.settings,
            joining=identity.joining,
        )
        self.health = HealthMonitor(
            self,
            self.replicas,
            self.machines,
            self.disk,
            self.membership_watch,
            self._drain,
            unchecked=self.unchecked,
            is_new=identity.is_new,
            on_health=callbacks.on_health,
            on_ready=callbacks.on_ready,
        )
        self.report = NodeReport(
            self,
            self.replicas,
            self.machines,
            self.counts,
            reporters=(self.membership_watch, self.peers, self.disk, self.machines, self.hash_seeds),
            check_needs_leader=self.health.check_needs_leader,
        )
        # Callers know only the node. Binding its components' methods saves a call on each request.
        self.drain = self._drain.run
        self.why_not_ready, self.uncounted_replicas = (
            self.health.why_not_ready,
            self.health.uncounted_replicas,
        )
        requests = ClientRequests(self, self.replicas, self._shards, self.machines, self._drain, self.counts)
        self.stamp = requests.stamp
        self.check_queries = requests.check_queries
        self.rejections = requests.rejections
        self.check = requests.check
        self.is_sealed = requests.is_sealed
        self.up_to_seal = requests.up_to_seal
        self.submit = requests.submit
        self.read = requests.read
        self.read_witnessed = requests.read_witnessed
        self.offer_witnesses = requests.offer_witnesses
        self.report_leader = requests.report_leader
        self.query = requests.query
        self.hold_polls = requests.hold_polls
        self.on_caller_left = requests.on_caller_left
        self.query_many = requests.query_many
        self.no_group_reply = requests.no_group_reply
        self.redirect = requests.redirect
        self.routing_rejection = requests.routing_rejection
        self.forwarded_index = requests.forwarded_index
        self.position = requests.position
        self.status_frame = requests.status_frame

    # -- lifecycle

    async def __aenter__(self) -> Self:
        await self.wal.results.begin_run()
        await self._tasks.__aenter__()
        for extension in self.extensions:
            extension.on_start()
        self.transport.bind(self.peers)
        self.bulk.serve(self.snapshot_source)
        self._started = True
        self._hold_level()
        for replica in self.replicas.values():
            replica.start()
        self._writer_task = self._tasks.create_task(self.writer.run(), name="writer")
        self._main_task = self._tasks.create_task(self._run(), name="pump")
        self.start_background(self.wal.results.run(self.wal.oldest_state))
        self.start_background(self.machines.follow())
        self.start_background(self.machines.add_declared())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._drain.has_begun = self.is_exiting = True
        try:
            try:
                # Stop the input from the network first, then answer the callers that still wait.
                await self.bulk.close()
                await self.transport.close()
                for replica in self.replicas.values():
                    if error is None:
                        replica.state.record_final_state()
                    replica.close()
            finally:  # whatever has failed, the log must not be closed under a write
                for task in self._background_tasks:
                    task.cancel()
                self._main_task.cancel()
                self.writer.close()
                await self._tasks.__aexit__(kind, error, trace)
            for replica in self.replicas.values():  # an interrupted command may still write scratch files
                await replica.apply_queue.wait_until_idle(INTERRUPT_SECONDS)
            if self.failpoints.armed:
                await self.failpoints.hit("node.before_log_close", FailpointError)
        finally:
            self.scheduler.close()
            self.offload.close()
            for port in (self.snapshot_builder, self.copies):
                if port is not None:
                    port.close()
            await self.wal.close()

    def open_group(self, group: GroupId, machine: Callable[[], StateMachine]) -> None:
        """Create the replica of a group that exists in the log, and start the replica if the node is running.

        Raises:
            OutdatedRelease, LocalFailure, MachineRefused: the state machine cannot run here; nothing was changed.
        """
        context = GroupContext(self, group)
        if context.scratch is not None:
            context.scratch.mkdir(mode=FOLDER_MODE, exist_ok=True)
        replica = self.replicas[group] = Replica(
            context,
            node=self._id,
            group=group,
            recovered=self.wal.recovered(group),
            machine=machine,
            settings=self.settings,
            limits=self.limits,
            retention=self._retention,
            random=Random(self.clock.entropy()),
            on_event=self.on_event if group == META_GROUP else partial(self._on_event_of, group),
            skipped=self._skipped.get(group, ()),
        )
        listed = self.wal.listed.find(group)
        self.ended_logs.note_opened(
            group, "" if listed is None else listed.name, self.wal.recovered(group).last
        )
        if listed is not None and listed.shards:
            self._shards[group] = listed.shard, listed.shards
        if listed is not None:
            self.followers[group] = MembershipFollower(replica, self.replicas[META_GROUP])
        for extension in self.extensions:
            extension.on_replica_opened(replica)
        if self._started:
            self._hold_level()
            replica.start()
            self.on_group_opened(group)

    async def close_group(self, group: GroupId) -> None:
        """Stop a replica. If its whole group was removed, keep the tail of its log for archivers."""
        self.followers.pop(group, None)
        self._shards.pop(group, None)
        replica = self.replicas.pop(group)
        for extension in self.extensions:
            extension.on_replica_closed(group)
        if not self.machines.listed.was_removed(group):
            reflected = replica.reflected_at(replica.apply_queue.position)
            self.reflected_before_move[group] = max(reflected, self.reflected_before_move.get(group, 0))
            await replica.end("its replica has moved to another node", self.settings.heartbeat)
            self.skipped_checks.clear_group(group)
            return
        # Each group has its own log time, and a gap that ends here must cover the group's last entry.
        log_time = max(replica.applier.log_time, self.replicas[META_GROUP].applier.log_time)
        ended_at = max(self.clock.wall(), log_time)
        await replica.end()
        await self.ended_logs.keep(replica, self.log_needed_after(group), ended_at)

    def extension[E: Extension](self, kind: type[E]) -> E:
        """Return the node's extension of a class. Raises ValueError if that add-on is not loaded."""
        [found] = (each for each in self.extensions if isinstance(each, kind))
        return found

    def identify(self, machine: Callable[[], StateMachine]) -> Code | None:
        """Return the identity of a class; None if the class may run the entries of any code."""
        codes = (extension.identify(machine) for extension in self.extensions)
        return next((code for code in codes if code is not None), None)

    def _on_frame(self, peer: NodeId, frame: Frame) -> None:
        for extension in self.extensions:
            extension.on_frame(peer, frame)

    def _on_event_of(self, group: GroupId, text: str, fields: Mapping[str, object]) -> None:
        self.on_event(text, {"group": group, **fields})

    def _on_group_list(self, listed: GroupList) -> None:
        if not self.membership_watch.joining:  # a joining node votes nowhere, and gets the list by the log
            self.machines.adopt_list(listed)

    @property
    def runs_state_machine_code(self) -> bool:
        """Whether a command or query of any group is running concurrently with the event loop."""
        return any(replica.apply_queue.running for replica in self.replicas.values())

    def report_long_calls(self) -> AbstractContextManager[object]:
        """Return a context manager that runs a watchdog thread, which logs slow commands and queries."""
        return Watchdog(
            lambda: [replica.applier for replica in list(self.replicas.values())], self._log_long_call
        )

    def _log_long_call(self, description: str, seconds: float) -> None:
        self.on_event(
            f"{description} has been running for {seconds:g} s, and all calls of its state machine wait for "
            "it",
            {},
        )

    # -- operator requests

    def request(self, group: GroupId, decide: Decide[T]) -> asyncio.Future[T]:
        """Run an operator request against a group's Raft core, and return a completed future with the response."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        raft = self.replicas[group].raft
        with self._core_input():
            answer.set_result(decide(raft, self.clock.monotonic()))
        self.scheduler.schedule_full(group)
        return answer

    def snapshot_soon(self, group: GroupId, covers: Index, *, is_copied: bool = False) -> SnapshotAttempts:
        """Request a snapshot that includes the index `covers`, unless one exists, and return the progress.

        If the snapshot `is_copied`, also request the export that `snapshot_to_copy` may need.
        """
        schedule, newest = self.replicas[group].snapshot_schedule, self.newest_or_export(group)
        if newest is not None and newest.meta.last.index >= covers:
            if is_copied and (
                (copy := self.snapshot_to_copy(group)) is None or copy.meta.last.index < covers
            ):
                schedule.row_exports.request_copy(newest)
        elif not schedule.progress.writing:
            if not self.replicas[group].state.may.compact:
                schedule.request_export()
            else:
                schedule.request()
            self.scheduler.schedule_full(group)
        return schedule.progress

    async def transfer(self, group: GroupId, target: NodeId | None) -> TransferOutcome:
        """Transfer the group's leadership to `target`, or to the best voter if None, and return the outcome."""
        if self._drain.has_begun:
            return TransferFailed("this node is shutting down")
        request_transfer, now = self.replicas[group].transfer.request, self.clock.monotonic()
        with self._core_input():
            answer: asyncio.Future[TransferOutcome] = future_of_callback(
                lambda done: request_transfer(target, done, now)
            )
        self.scheduler.schedule_full(group)
        return await answer

    @contextmanager
    def _core_input(self) -> Iterator[None]:
        """Stop the node if a core raises within a request's task. The core's state may be only partly updated."""

        async def fail(error: Exception) -> None:
            raise error

        try:
            yield
        except Exception as error:
            self._main_task.cancel()  # at once, so that no effect of that core is performed
            self.start_background(fail(error))
            raise

    # -- status

    @property
    def cluster_id(self) -> ClusterId:
        return self._cluster_id

    def serves(self, group: GroupId) -> bool:
        """Return whether this node runs a replica of the group."""
        return group in self.replicas

    def stands_by(self, group: GroupId) -> bool:
        """Return whether this node stores a group whose code it does not run, so that other nodes must serve it."""
        return group in self.replicas and not self.replicas[group].state.may.take_calls

    def leader(self, group: GroupId) -> str:
        """Return the client address of the group's leader, or "" if the leader is this node or unknown."""
        return self.replicas[group].leader_address or ""

    def leader_id(self, group: GroupId) -> NodeId | None:
        """Return the id of the group's leader, which may be this node, or None if no leader is known."""
        return self.replicas[group].raft.leader

    def term(self, group: GroupId) -> Term:
        """Return the group's current term, as far as this node knows."""
        return self.replicas[group].raft.state.term

    def member_ids(self, group: GroupId) -> tuple[NodeId, ...]:
        """Return the node ids of the group's members."""
        return tuple(member.id for member in self.replicas[group].membership.members)

    def members(self, group: GroupId) -> tuple[str, ...]:
        """Return the client addresses of the group's members."""
        return self.replicas[group].client_addresses

    def applied(self, group: GroupId) -> Index:
        """Return the index of the group's last entry that this node has applied."""
        return self.replicas[group].applied

    async def wait_for_change(self, group: GroupId) -> None:
        """Wait until the group applies an entry, gets or loses a leader, or is closed."""
        await self.replicas[group].wait_for_change()

    def led_term(self, group: GroupId) -> Term | None:
        """Return the term in which this node leads the group, or None if it does not lead or is stopping."""
        replica = self.replicas.get(group)
        leads = replica is not None and replica.raft.leads and not self._drain.has_begun
        return self.term(group) if leads else None

    async def wait_for_leader_change(self, group: GroupId) -> None:
        """Wait until `led_term` may have changed."""
        await self.replicas[group].wait_for_leader_change()

    def restored_at(self, group: GroupId) -> Index:
        """Return the last index of the backup that the group was restored from, or 0 if it was not restored."""
        return max(self.replicas[group].membership.restored_at, 0)

    def replays_to(self, group: GroupId) -> Index | None:
        """Return the index that the group must apply before it serves, or None once that index is applied."""
        return self.replicas[group].replays_to

    def log_time(self, group: GroupId) -> Micros | None:
        """Return the log time that a command proposed now would get, or None unless this node leads the group."""
        return self.replicas[group].raft.role.log_time

    # -- status for subscribers (see raftlog.server.services.subscriptions)

    def events(self, group: GroupId) -> EventStream | None:
        """Return the group's event stream, or None if its state machine emits no events."""
        return self.replicas[group].apply_queue.events

    def serves_events(self, group: GroupId) -> bool:
        """Return whether this node has a replica of the group whose events can be trusted."""
        return group in self.replicas and self.replicas[group].state.may.serve_events

    @property
    def why_hidden(self) -> str:
        """Why the first fenced or disputed replica is hidden from clients, or ""."""
        return next(filter(None, (replica.state.why_hidden for replica in self.replicas.values())), "")

    def is_fenced_or_gone(self, group: GroupId) -> bool:
        """Return whether this node's replica of the group is fenced or no longer exists."""
        return group not in self.replicas or not self.replicas[group].state.may.share

    def is_group_serving(self, group: GroupId) -> bool:
        """Return whether this node's replica of the group has caught up and knows a leader."""
        return self.replicas[group].serving

    @property
    def knows_all_machines(self) -> bool:
        """Whether this node is serving and has loaded every listed state machine.

        If not, another node may find a state machine that this node cannot.
        """
        return self.health.serving and all(
            self.machines.class_of(group.id) for group in self.machines.listed.groups
        )

    # -- status for operators

    @property
    def serving(self) -> bool:
        """Whether this node is ready for clients (see `HealthMonitor`)."""
        return self.health.serving

    @property
    def has_halted_replica(self) -> bool:
        """Whether the replay of some group differs from what was acknowledged."""
        return any(Standing.HALTED in replica.state.standings for replica in self.replicas.values())

    def groups(self) -> tuple[GroupId, ...]:
        """Return the sorted ids of the groups that this node runs."""
        return tuple(sorted(self.replicas))

    def status(self, group: GroupId = META_GROUP) -> Status:
        """Return the Raft status of a group, which has everything that an external checker needs."""
        return self.replicas[group].status()

    @property
    def impairments(self) -> tuple[str, ...]:
        """The problems that keep this node from writing, applying or reading its log, one sentence each."""
        return impairments(self.report.conditions())

    def measures(self) -> NodeMeasures:
        """Collect the conditions and the figures of this node and its groups."""
        return self.report.measures()

    def replica(self, group: GroupId) -> Replica:
        """Return this node's replica of the group, or raise `NoSuchGroup`."""
        return self.replicas[group]

    def newest_snapshot(self, group: GroupId) -> Manifest | None:
        """Return the group's newest durable snapshot, or None if there is none or the replica is fenced."""
        replica = self.replicas.get(group)
        trusted = replica is not None and replica.state.may.share
        return self.wal.snapshots.newest(group) if trusted else None

    def newest_or_export(self, group: GroupId) -> Manifest | None:
        """Return `newest_snapshot`, or an export while that cannot advance."""
        if (export := self._newest_export(group)) is not None and not self.replicas[group].state.may.compact:
            return export
        return self.newest_snapshot(group)

    def snapshot_to_copy(self, group: GroupId) -> Manifest | None:
        """Return the snapshot for backups and archives: `newest_or_export`, unless that has the files of tables."""
        if (newest := self.newest_or_export(group)) is None:
            return None
        return self.replicas[group].snapshot_schedule.row_exports.copy_of(newest) or self._newest_export(
            group
        )

    def _newest_export(self, group: GroupId) -> Manifest | None:
        exports = () if self.is_fenced_or_gone(group) else self.wal.snapshots.exports(group)
        return max(reversed(exports), key=lambda export: export.meta.last.index, default=None)

    # -- services for components (see NodeContext)

    def table_needs(self) -> list[tuple[int, int]]:
        """Return the bytes of each replica's tables, and the free disk space that those need."""
        spaces = (replica.table_space for replica in self.replicas.values())
        return [(space.size, space.needed_bytes) for space in spaces]

    def _why_tables_need_space(self) -> str:
        """Return why the log must not allocate a segment, or "". Tables need space to catch up, and to free more."""
        if any(replica.table_space.is_starved for replica in self.replicas.values()):
            return "the remaining space is needed to apply the log: free some; nothing is lost"
        return ""

    def schedule_full_run(self) -> None:
        """Schedule a full run of every replica."""
        for group in self.replicas:
            self.scheduler.schedule_full(group)

    def send(self, frame: Frame, to: NodeId) -> bool:
        """Encode and queue a frame for a peer. Return False if the frame was dropped."""
        if self.failpoints.armed and self.failpoints.fails("node.before_send"):
            return False
        return self.transport.send(to, lane_of(frame), encode_frame(frame))

    def start(self, work: Coroutine[object, object, None]) -> None:
        """Run a coroutine as a task of this node. If the task fails, the node fails."""
        self._tasks.create_task(work)

    def start_background(
        self, work: Coroutine[object, object, object], among: Tasks | None = None
    ) -> asyncio.Task[object] | None:
        """Run a coroutine as a background task that is cancelled on exit. `among` holds the task while it runs."""
        try:
            task = self._tasks.create_task(work)
        except RuntimeError:  # the node is ending, and would cancel the task at once
            work.close()
            return None
        for tasks in (self._background_tasks,) if among is None else (self._background_tasks, among):
            tasks[task] = None
            task.add_done_callback(tasks.pop)
        return task

    # -- main loop

    async def _run(self) -> None:
        """Run the main loop: wait until replicas are scheduled, and run them in rounds."""
        if self.failpoints.armed:
            await self.failpoints.hit("node.before_first_pump", FailpointError)
        has_work, queue = self.scheduler.has_work, self.scheduler.queue
        while True:
            await has_work.wait()
            self._run_round(_MAX_ROUND)
            while queue:
                paused = self.clock.monotonic()
                await asyncio.sleep(0)
                waited = self.clock.monotonic() - paused
                # Give the replicas as much time as the rest of the event loop just took. With less, the elections
                # of many groups would outlast their timeouts.
                self._run_round(max(_MAX_ROUND, min(waited, self.settings.heartbeat)))
            has_work.clear()

    def _run_round(self, longest: Micros) -> None:
        """Run each scheduled replica once, but stop early when `longest` has passed."""
        started_at = now = self.clock.monotonic()
        scheduler = self.scheduler
        self.peers.frames_processed()
        always_full, any_full = self._drain.has_begun or self.wal.full, False
        # A group whose deadline has passed needs a full run, unless it is idle and a coalesced heartbeat is enough.
        while scheduler.due:
            if not self._heartbeats.try_heartbeat(group := scheduler.due.popleft(), now):
                scheduler.schedule_full(group)
        # Run only the groups that are queued now. A group that is scheduled again waits for the next round.
        for remaining in range(len(scheduler.queue), 0, -1):
            group, full = scheduler.pop(now)
            if (replica := self.replicas.get(group)) is not None:
                full = full or always_full
                if full and not any_full:
                    self.disk.check_disk(now)
                if replica.run_once(now, full=full):
                    any_full = True
                    self._end_full_run(replica, now)
                elif replica.raft.leads:  # new work may have advanced the next heartbeat
                    scheduler.schedule_full_at(group, replica.raft.role.timeout, now)
            if remaining > 1 and (now := self.clock.monotonic()) - started_at >= longest:
                break
        self.machines.refresh_list()
        self._heartbeats.send(now)
        if any_full:
            self._maintain(now)

    def _end_full_run(self, replica: Replica, now: Micros) -> None:
        if (follower := self.followers.get(replica.group)) is not None:
            follower.follow(now)
        for extension in self.extensions:
            extension.after_full_run(replica, now)
        self.scheduler.set_deadline(replica.group, replica.deadline, now)

    def _maintain(self, now: Micros) -> None:
        """Do the node-wide work after a full run: update connections, check the membership, and report health."""
        if not self.is_exiting:  # replicas still run while the transport closes
            self.peers.connect(now)
        for extension in self.extensions:
            extension.after_round()
        self._hold_level()
        self.hash_seeds.update()
        # When the cluster's committed membership changes, let the other groups follow the change.
        meta_state = self.replicas[META_GROUP].raft.state
        if self.followers:
            members = meta_state.membership_at(meta_state.committed), meta_state.removed
            if members != self._members:
                self._members = members
                self.schedule_full_run()
        if self.membership_watch.check_membership(now, self._still_votes):
            self._on_joined()
        if self.membership_watch.deadline is not None:
            self.scheduler.schedule_full_at(META_GROUP, self.membership_watch.deadline, now)
        self.health.update(now)
        self._drain.check_idle()

    def _hold_level(self) -> None:
        """Keep every group at its feature level until the replay of all groups has proved right.

        The previous release does not start if any one group has risen.
        """
        replicas = self.replicas.values()
        lacks_group = any(group not in self.replicas and self.wal.count(group) for group in self.wal.groups())
        holds = lacks_group or any(replica.state.replay.holds_level for replica in replicas)
        holds_gate = holds and (lacks_group or any(replica.state.replay.holds_gate for replica in replicas))
        for replica in replicas:
            constraints = replica.raft.state.constraints
            if (constraints.holds_level, constraints.holds_gate) != (holds, holds_gate):
                replica.raft.constrain(holds_level=holds, holds_gate=holds_gate)

    def _still_votes(self) -> bool:
        """Return whether this node still votes in a group other than group 0, which may need it to elect a leader."""
        return any(self.replicas[group].raft.state.is_voter for group in self.followers)
