"""`Node`: runs the Raft groups of one process, which share a log, a transport and a clock.

The server creates one `Node`. Embedding programs and simulations do the same with other implementations of the
ports. The class has these sections: lifecycle, client requests, operator requests, status, services for components,
and the main loop that runs the replicas.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import chain
from operator import attrgetter, itemgetter
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Self, TypeVar, cast

from raftlog.core.deployment import Code
from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, Boot, ClusterId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.raft import Raft
from raftlog.core.settings import Settings
from raftlog.core.status import Status
from raftlog.core.versions import LEVEL
from raftlog.core.witnesses import Witnesses
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.event import BEGINNING, Position
from raftlog.machine.leader_view import PATIENT_CALLER, QueryCaller
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.seal import SEALED
from raftlog.machine.sharding import why_wrong_shard
from raftlog.machine.state_machine import GROUPS, MACHINE, StateMachine
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.applying.machine_thread import INTERRUPT_SECONDS, Watchdog
from raftlog.node.applying.queries import ASK_AGAIN, Answer, Answers, LateResult, deliver_answer
from raftlog.node.calls.batches import Done
from raftlog.node.calls.read_queue import ReadDone
from raftlog.node.coalesced_heartbeats import HeartbeatCoalescer
from raftlog.node.codes import Codes
from raftlog.node.conditions import impairments
from raftlog.node.context import GroupContext, Tasks
from raftlog.node.digest_budget import DigestBudget
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.fork import Forker
from raftlog.node.group_manager import EndedLogs, GroupManager, Layout, LoadMachine, RemoveEnded, load_nothing
from raftlog.node.limits import NodeLimits
from raftlog.node.log_writer import LogWriter
from raftlog.node.membership.leadership_transfer import TransferFailed, TransferOutcome
from raftlog.node.membership.removal import MembershipWatch
from raftlog.node.metrics import NodeCounts, NodeMeasures
from raftlog.node.offload import Offload, ThreadOffload
from raftlog.node.peers import Peers
from raftlog.node.placement.archive_hold import ArchiveNeeds
from raftlog.node.placement.follower import PlacementFollower
from raftlog.node.placement.placer import Placer
from raftlog.node.readiness import Readiness
from raftlog.node.remote_view import REPLICA_VIEW, answer_view
from raftlog.node.replay import SnapshotBuilder
from raftlog.node.replica import NoSuchGroup, Replica, Replicas
from raftlog.node.report import NodeReport
from raftlog.node.scheduler import Scheduler
from raftlog.node.skipped_checks import SkippedChecks
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotAttempts
from raftlog.node.snapshots.transfer import SnapshotSource
from raftlog.node.splitting.driver import SplitDriver
from raftlog.node.splitting.follower import SplitFollower
from raftlog.node.state.apply_queue import APPLY_SLICE
from raftlog.storage import DirectoryIdentity, Wal
from raftlog.storage.directory.new_addresses import NewAddresses
from raftlog.storage.directory.skipped_commands import Skipped, by_group
from raftlog.storage.snapshots import Manifest, SnapshotId
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    MISROUTED,
    POSITION_ONLY,
    SEALED_POSITION,
    LeaderReport,
    NodeFrame,
    Routing,
)
from raftlog.transport.peer.bulk import Bulk, NoBulk
from raftlog.transport.peer.codec import encode_frame, lane_of
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.transport.peer.port import Frame, Transport
from raftlog.util.aliases import former_keywords
from raftlog.util.clock import Clock
from raftlog.util.event_loop import future_of_callback
from raftlog.util.failpoints import INERT, FailpointError, Failpoints

T = TypeVar("T")
Decide = Callable[[Raft, Micros], T]
"""An operator request: a function that calls a group's Raft core and returns the core's response."""

_MAX_ROUND: Micros = 2 * APPLY_SLICE
"""How long the main loop runs replicas before it yields to the event loop."""
_MAX_CONCURRENT_SNAPSHOTS = 2
"""More than one, because a large snapshot may take minutes and must not delay the compaction of other groups."""
_LEADERLESS_TIMEOUTS = 10
"""Election timeouts after startup for which a placed group without a leader keeps the node from serving."""
FULL_RUN_HEARTBEATS = 2
"""The max heartbeat intervals between two full runs of a busy replica. A leader has one with each heartbeat."""

_client_address = attrgetter("client_address")
_NOT_FOR_CLIENTS = refusal(
    Kind.BAD_COMMAND, "only operators can change the list of state machines: see `raftlog machine`"
)
_machine_number, _first = attrgetter("machine"), itemgetter(0)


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

    @former_keywords(replays="snapshot_builder", moved="new_addresses")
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
        settings: Settings | None = None,
        limits: NodeLimits | None = None,
        retention: Retention | None = None,
        offload: Offload | None = None,
        snapshot_builder: SnapshotBuilder | None = None,
        copies: Forker | None = None,
        scratch: Path | None = None,
        on_event: OnEvent = lambda text, fields: None,
        on_health: Callable[[bool], None] = lambda serving: None,
        on_ready: Callable[[bool], None] = lambda ready: None,
        on_joined: Callable[[], None] = lambda: None,
        failpoints: Failpoints = INERT,
        new_addresses: NewAddresses | None = None,
        level: int = LEVEL,
        skipped: Skipped = (),
        archived: Callable[[GroupId], Index | None] = lambda group: None,
        load_machine: LoadMachine = load_nothing,
        remove_ended: RemoveEnded | None = None,
        first_name: str = "",
        declared: Mapping[str, type[StateMachine]] | None = None,
        layouts: Mapping[str, Layout] = {},
        zone: str = "",
        free_bytes: Callable[[], int | None] = lambda: None,
        surroundings: Callable[[type], Mapping[str, str]] = lambda machine: {},
        unchecked: Iterable[GroupId] = (),
        skipped_checks: SkippedChecks | None = None,
        codes: Codes | None = None,
        explains_faults: bool = False,
        has_access_list: bool = False,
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
            settings: the Raft settings.
            limits: the memory limits.
            retention: when snapshots are taken, and which entries are kept.
            offload: runs slow work off the event loop.
            snapshot_builder: builds snapshots in another process. Without it, and for state machines that cannot be
                imported, this process captures the state, which blocks the event loop.
            copies: forks this process to compute state digests. Without it, an in-memory state is captured instead,
                which blocks the event loop.
            scratch: an empty directory for state machines that keep their state in files.
            on_event: called with the text and the fields of each log line.
            on_health: called when the node starts or stops serving.
            on_ready: called when the node starts or stops carrying its share; see `why_not_ready`.
            on_joined: called once a joining node has become a member, so that the caller can record this.
            failpoints: injects faults in tests.
            new_addresses: the addresses of members that have moved from the addresses in the log.
            level: the feature level; only tests set it, to act as another release.
            skipped: the commands that operators have excluded from the logs, by group; a sequence applies to group
                0.
            archived: returns the index after which an archive still needs a group's log, or None.
            load_machine: loads the state machine class of a group in the cluster's group list.
            remove_ended: deletes the program's own data about groups that were removed from the group list.
            first_name: the name of group 0's state machine, unless the group list has one; by default derived from
                the class.
            declared: additional state machines by name. Each is added unless the cluster has or had one of that
                name.
            layouts: the shards and replicas with which some of the `declared` state machines are added.
            zone: the failure domain over which placed replicas are spread; by default the host of the peer address.
            free_bytes: returns the free disk space, or None if that is unknown. Must not block.
            surroundings: returns the versions of what a state machine class depends on, by name. If a replay differs
                from what was acknowledged, the node names those that have changed.
            unchecked: the groups whose changed class has yet to pass a check. Until `mark_checked` is called for such
                a group, the node is not serving, and keeps the group at its command version.
            skipped_checks: collects the checks that could not run, if the caller has checks of its own.
            codes: identifies classes, and runs earlier code. Without it the log names no code, and a changed class
                replays old commands.
            explains_faults: callers get the text and the line of an undeclared exception.
            has_access_list: callers get no text that may quote stored data, not even with `explains_faults`.

        Raises:
            ValueError: the node belongs to no cluster, or the log has a group without a state machine.
            OutdatedRelease: the cluster uses a feature that this release does not support.
        """
        if identity.cluster is None:
            raise ValueError(f"node {identity.node:016x} waits to be initialised: there is no log to run yet")
        unlisted = (META_GROUP,) if load_machine is not load_nothing or wal.listed.changes else wal.groups()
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
        self.offload = offload or ThreadOffload()
        self.snapshot_builder = snapshot_builder
        self.copies = copies
        self.scratch = scratch
        archive_needs = ArchiveNeeds(archived, wal, (retention or Retention()).most_bytes)
        self.archived: Callable[[GroupId], Index | None] = archive_needs.needed_after
        self.surroundings = surroundings
        self.codes = codes
        self.explains_faults = explains_faults and not has_access_list
        self.has_access_list = has_access_list
        self.started_at = clock.wall()
        self.skipped_checks = skipped_checks or SkippedChecks(on_event)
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
        self._transport = transport
        self._on_event = on_event
        self._on_health = on_health
        self._on_ready = on_ready
        self.scheduler = Scheduler(clock.monotonic, FULL_RUN_HEARTBEATS * self.settings.heartbeat)
        self.snapshot_slots = asyncio.Semaphore(_MAX_CONCURRENT_SNAPSHOTS)
        self.any_leader_changed = asyncio.Event()
        self._retention = retention or Retention()
        self._skipped = by_group(skipped)
        self._started = False
        self._created_at = clock.monotonic()
        self._members: object = None
        """The cluster's membership at the time when the other groups were last scheduled to follow it."""
        self._on_joined = on_joined
        self.on_group_opened: Callable[[GroupId], object] = lambda group: None
        """Called for each replica that starts after the node."""
        self._serving = False
        self._is_ready = False
        self._readiness_due: Micros = 0
        self._draining = False
        self.is_exiting = False
        """Whether the node has begun to close its log, its threads and its connections."""
        self._idle = asyncio.Event()
        self._caught_up: set[GroupId] | None = set()
        """The groups that have caught up since startup; None once all have."""
        self._unchecked = set(unchecked)
        self._tasks = asyncio.TaskGroup()
        self._background_tasks: Tasks = {}
        # Open the groups that the caller gave state machines for, then those in the cluster's group list.
        self._replicas = Replicas()
        self._followers: dict[GroupId, PlacementFollower] = {}
        self._shards: dict[GroupId, tuple[int, int]] = {}
        """For each replica of a shard: its number, and the number of all shards."""
        self.reflected_before_move: dict[GroupId, Index] = {}
        """The highest index that a deleted replica's results reflect. Such results may still wait to be sent."""
        for group in wal.groups():
            if group in machines:
                self.open_group(group, machines[group])
        self.machines = GroupManager(
            self, self._replicas, load_machine, first_name, declared or {}, on_event, remove_ended, layouts
        )
        self.machines.open_known()
        # The node-wide components, which need the replica of group 0 to exist.
        self._heartbeats = HeartbeatCoalescer(self, self._replicas, self.settings)
        self.snapshot_source = SnapshotSource(wal.snapshots, self.newest_snapshot, self.events, clock)
        self._split_follower = SplitFollower(self, self.machines, self._replicas, free_bytes, self._announce)
        self.placer = Placer(
            self,
            self.machines,
            self._replicas,
            self._followers,
            transport=transport,
            archives=archive_needs,
            zone=zone,
            free_bytes=free_bytes,
            parent_reports=self._split_follower.reports,
            on_event=on_event,
        )
        self.splits = SplitDriver(self, self.machines, self.placer, self._replicas[META_GROUP].raft, on_event)
        self.peers = Peers(
            self,
            transport,
            self._replicas,
            self._heartbeats,
            settings=self.settings,
            limit=self.limits.inbox,
            new_addresses=lambda: self.new_addresses,
            draining=lambda: self._draining,
            on_group_list=self._on_group_list,
            on_report=self.placer.receive,
            on_event=on_event,
        )
        self.disk = DiskMonitor(self, self._replicas, on_event)
        self.membership_watch = MembershipWatch(
            identity.node,
            identity.cluster,
            self._replicas[META_GROUP].raft,
            self.settings,
            joining=identity.joining,
        )
        self._readiness = Readiness(
            self._replicas, self.machines, is_new=identity.is_new, is_unavailable=self._is_unavailable
        )
        self.report = NodeReport(
            self,
            self._replicas,
            self.machines,
            self.counts,
            reporters=(self.membership_watch, self.peers, self.disk, self.machines),
            check_needs_leader=lambda replica: (
                replica.group in self._unchecked and self._lacks_quorum(replica)
            ),
        )

    # -- lifecycle

    async def __aenter__(self) -> Self:
        await self._tasks.__aenter__()
        self._transport.bind(self.peers)
        self.bulk.serve(self.snapshot_source)
        self._started = True
        self._hold_level()
        for replica in self._replicas.values():
            replica.start()
        self._writer_task = self._tasks.create_task(self.writer.run(), name="writer")
        self._main_task = self._tasks.create_task(self._run(), name="pump")
        self.start_background(self.wal.results.run(self.wal.oldest_state))
        self.start_background(self.machines.follow())
        self.start_background(self.machines.add_declared(self.placer.add))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._draining = self.is_exiting = True
        try:
            try:
                # Stop the input from the network first, then answer the callers that still wait.
                await self.bulk.close()
                await self._transport.close()
                for replica in self._replicas.values():
                    if error is None:
                        replica.record_final_state()
                    replica.close()
            finally:  # whatever has failed, the log must not be closed under a write
                for task in self._background_tasks:
                    task.cancel()
                self._main_task.cancel()
                self.writer.close()
                await self._tasks.__aexit__(kind, error, trace)
            for replica in self._replicas.values():  # an interrupted command may still write scratch files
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
            context.scratch.mkdir(mode=0o700, exist_ok=True)
        replica = self._replicas[group] = Replica(
            context,
            node=self._id,
            group=group,
            recovered=self.wal.recovered(group),
            machine=machine,
            settings=self.settings,
            limits=self.limits,
            retention=self._retention,
            random=Random(self.clock.entropy()),
            on_event=self._on_event if group == META_GROUP else partial(self._on_event_of, group),
            skipped=self._skipped.get(group, ()),
        )
        replica.raft.state.holds_version = replica.deployer.is_unchecked = group in self._unchecked
        listed = self.wal.listed.find(group)
        self.ended_logs.note_opened(
            group, "" if listed is None else listed.name, self.wal.recovered(group).last
        )
        if listed is not None and listed.shards:
            self._shards[group] = listed.shard, listed.shards
        if listed is not None:
            self._followers[group] = PlacementFollower(
                replica, self._replicas[META_GROUP], self.machines.refresh_list, self._transport
            )
        if self._started:
            self._hold_level()
            replica.start()
            self.on_group_opened(group)

    async def close_group(self, group: GroupId) -> None:
        """Stop a replica. If its whole group was removed, keep the tail of its log for archivers."""
        self._followers.pop(group, None)
        self._shards.pop(group, None)
        replica = self._replicas.pop(group)
        if not self.machines.listed.was_removed(group):
            reflected = replica.reflected_at(replica.apply_queue.position)
            self.reflected_before_move[group] = max(reflected, self.reflected_before_move.get(group, 0))
            await replica.end("its replica has moved to another node", self.settings.heartbeat)
            self.skipped_checks.clear_group(group)
            return
        # Each group has its own log time, and a gap that ends here must cover the group's last entry.
        log_time = max(replica.applier.log_time, self._replicas[META_GROUP].applier.log_time)
        ended_at = max(self.clock.wall(), log_time)
        await replica.end()
        await self.ended_logs.keep(replica, self.archived(group), ended_at)

    def mark_checked(self, group: GroupId) -> None:
        """Record that the changed class of an `unchecked` group has passed its check, or that the group is gone."""
        self._unchecked.discard(group)
        if (replica := self._replicas.get(group)) is not None:
            replica.raft.state.holds_version = replica.deployer.is_unchecked = False
            self.scheduler.schedule_full(group)
        self.scheduler.schedule_full(META_GROUP)

    def _announce(self) -> None:
        self.placer.announce()

    def _on_event_of(self, group: GroupId, text: str, fields: Mapping[str, object]) -> None:
        self._on_event(text, {"group": group, **fields})

    def _on_group_list(self, listed: GroupList) -> None:
        if not self.membership_watch.joining:  # a joining node votes nowhere, and gets the list by the log
            self.machines.adopt_list(listed)

    @property
    def runs_state_machine_code(self) -> bool:
        """Whether a command or query of any group is running concurrently with the event loop."""
        return any(replica.apply_queue.running for replica in self._replicas.values())

    def report_long_calls(self) -> AbstractContextManager[object]:
        """Return a context manager that runs a watchdog thread, which logs slow commands and queries."""
        return Watchdog(
            lambda: [replica.applier for replica in list(self._replicas.values())], self._log_long_call
        )

    def _log_long_call(self, description: str, seconds: float) -> None:
        self._on_event(
            f"{description} has been running for {seconds:g} s, and all calls of its state machine wait for "
            "it",
            {},
        )

    async def drain(self, grace: float) -> None:
        """Transfer leadership, reject new commands and reads, and wait until the pending ones are answered.

        Waits at most `grace` seconds.
        """
        if self.failpoints.armed:
            await self.failpoints.hit("node.before_drain", FailpointError)
        try:
            async with asyncio.timeout(grace):
                await self._transfer_leaderships()
                self._reject_new_requests()
                await self._idle.wait()
                await asyncio.gather(*(replica.snapshot_before_stop() for replica in self._replicas.values()))
        except TimeoutError:
            self._reject_new_requests()
            self._on_event("timed out waiting for pending requests", {"grace_seconds": grace})

    async def _transfer_leaderships(self) -> None:
        """Transfer the leadership of every group that this node leads.

        The wait for each new leader is bounded, because the target may be about to stop as well.
        """
        async with asyncio.TaskGroup() as tasks:
            for replica in self._replicas.values():
                if replica.raft.leads:
                    tasks.create_task(self._hand_over(replica))

    async def _hand_over(self, replica: Replica) -> None:
        """Transfer one group's leadership, with at most one attempt per other voter."""
        timeout = 2 * self.settings.election_timeout / 1e6
        for _ in replica.membership.voters[1:]:
            if not replica.raft.leads or not self.serves(replica.group):
                break
            outcome: TransferOutcome | None = None
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    outcome = await self.transfer(replica.group, None)
            if isinstance(outcome, TransferFailed):
                self._on_event(f"did not hand over: {outcome.explanation}", {"group": replica.group})

    def _reject_new_requests(self) -> None:
        self._draining = True
        self._idle.clear()
        for replica in self._replicas.values():
            replica.wake_leadership_watchers()
        self.schedule_full_run()

    # -- client requests: each method returns immediately; callbacks run on the event loop, possibly at once

    def rejections(self, group: GroupId, commands: Sequence[Command]) -> Mapping[int, Result]:
        """Return error replies for the commands that must not enter the log, keyed by position."""
        replica = self._replicas[group]
        # A standby's class is not the one that will run the commands, so only the leader validates them.
        error_replies = {} if replica.is_standby else replica.command_versions.rejections(commands)
        if group == META_GROUP and GROUPS in map(_machine_number, commands):
            error_replies = {
                **error_replies,
                **{
                    position: _NOT_FOR_CLIENTS
                    for position, command in enumerate(commands)
                    if command.machine == GROUPS
                },
            }
        if group in self._shards:
            checked = (self._wrong_shard(group, command.machine, command.body) for command in commands)
            error_replies = {
                **{position: wrong for position, wrong in enumerate(checked) if wrong},
                **error_replies,
            }
        if self._is_sealed(self._replicas[group]):
            error_replies = {**dict.fromkeys(range(len(commands)), SEALED), **error_replies}
        if error_replies:
            self.counts.commands.add(tuple(error_replies.values()))
        return error_replies

    def check(self, group: GroupId, command: Command) -> Result | None:
        """Return the error reply for a command that can never succeed, or None. Too slow to call for every command."""
        if group in self._shards and (wrong := self._wrong_shard(group, command.machine, command.body)):
            return wrong
        replica = self._replicas.get(group)
        return (
            None
            if replica is None or replica.is_standby
            else replica.applier.checks.explain_rejection(command)
        )

    def is_sealed(self, group: GroupId) -> bool:
        """Return whether this node has a replica of the group, and the replica rejects calls because of a split."""
        return group in self._replicas and self._is_sealed(self._replicas[group])

    def up_to_seal(self, group: GroupId, index: Index) -> Index:
        """Limit an index for a client to the group's seal. A read in a child would wait in vain for a later index."""
        seal = self._replicas[group].applier.seal if group in self._replicas else None
        if seal is None:
            return index
        # This replica may lag at a seal that was lifted, and have relayed the results of later commands.
        if (final := self.machines.listed.topology.seal_of(group)) is None:
            return min(index, max(seal.at.index, self.forwarded_index(group)))
        return min(index, final.index)

    def _is_sealed(self, replica: Replica) -> bool:
        """Return whether a split has frozen a replica's state, or has given its keys to other groups."""
        listed = self.machines.listed
        return replica.applier.seal is not None or bool(
            listed.splits and listed.topology.is_parent(replica.group)
        )

    def _wrong_shard(self, group: GroupId, machine: int, body: bytes) -> Result | None:
        """Return the error reply for a call that must not run in this shard, or None."""
        newest = self._replicas[group].applier.class_versions.newest
        reason = why_wrong_shard(newest, body, *self._shards[group]) if machine == MACHINE else None
        return None if reason is None else refusal(Kind.FAILED, reason)

    def submit(self, group: GroupId, commands: Sequence[Command], done: Done) -> None:
        """Propose or forward commands as one batch, and call `done` once, with one result per command."""
        done = self.counts.commands.with_counting(done)
        replica = self._replicas.get(group)
        if replica is None or self._draining:
            done([self.no_group_reply(group) if replica is None else replica.closing()] * len(commands))
            return
        replica.proposals.submit(tuple(commands), done)  # copied, since the caller may reuse its list
        self.scheduler.schedule(group)

    def read(self, group: GroupId, level: Level, done: ReadDone) -> None:
        """Call `done` with None once local state may answer queries at this level, or with an error reply."""
        done = self.counts.queries.with_counting_refusals(done)
        if (replica := self._replicas.get(group)) is None:
            done(self.no_group_reply(group))
        elif replica.is_standby and replica.leader_address is not None:
            done(replica.query_refusal())
        elif level == Level.LOCAL:
            done(None)
        elif self._draining:
            done(replica.closing())
        elif replica.read(level, done):
            self.scheduler.schedule(group)

    def read_witnessed(self, group: GroupId, witnesses: Witnesses, done: ReadDone) -> bool:
        """Like a linearizable `read`, for a client that probes `witnesses`. Return False if `read` must be used."""
        replica = self._replica_for_witnesses(group)
        done = self.counts.queries.with_counting_refusals(done)
        return replica is not None and replica.read_witnessed(witnesses, done)

    def offer_witnesses(self, group: GroupId) -> Witnesses | None:
        """Return the voters from which a client may choose its witnesses, if this node leads the group."""
        replica = self._replica_for_witnesses(group)
        return None if replica is None else replica.raft.role.offer_witnesses()

    def report_leader(self, group: GroupId) -> LeaderReport:
        """Return the response to a client's probe of a group."""
        if (replica := self._replicas.get(group)) is None:
            return LeaderReport(self._cluster_id)
        raft = replica.raft
        leader = None if raft.leader is None else replica.membership.member(raft.leader)
        confirmation = None if self._replica_for_witnesses(group) is None else raft.role.confirmation()
        address = "" if leader is None else leader.client_address
        return LeaderReport(self._cluster_id, raft.state.term, address, confirmation)

    def _replica_for_witnesses(self, group: GroupId) -> Replica | None:
        """Return a group's replica, unless it is about to stop serving and so takes no part in witnessed reads."""
        replica = self._replicas.get(group)
        is_ending = replica is None or self._draining or replica.has_ended or self._is_sealed(replica)
        return None if is_ending else replica

    def query(
        self, group: GroupId, machine: int, body: bytes, caller: QueryCaller = PATIENT_CALLER
    ) -> "Result | asyncio.Future[Result]":
        """Run one query against local state. Return the result, or a future if the query must wait or is slow."""
        if (replica := self._replicas.get(group)) is None:
            return self.no_group_reply(group)
        if machine == GROUPS:
            if body != POSITION_ONLY:
                return self._directory_reply()
            return SEALED_POSITION if self._is_sealed(replica) else Result(Kind.OK)
        if machine == REPLICA_VIEW:
            return self._view_reply(replica, body)
        if group in self._shards and (wrong := self._wrong_shard(group, machine, body)):
            return wrong
        ask_again = partial(self._query_again, group, caller)
        if replica.apply_queue.running and not replica.apply_queue.seems_stuck(self.clock.monotonic()):
            return replica.query_later(partial(ask_again, machine, body))
        # The read index is applied by now, and with it the seal if the children may have newer data.
        if self._is_sealed(replica):
            return SEALED
        answer = replica.query(machine, body, ask_again, caller)
        deliver_answer(answer, self.counts.queries.add_one)
        return replica.answer_when_confirmed(answer) if replica.quarantine else answer

    def on_caller_left(self, group: GroupId) -> None:
        """Let a group's state machine free what it holds for a `QueryCaller` whose connection has closed."""
        if (replica := self._replicas.get(group)) is not None and replica.applier.leader_view.on_change:
            replica.proposals.feed.notify_soon()

    def _view_reply(self, replica: Replica, body: bytes) -> "asyncio.Future[Result]":
        return future_of_callback(lambda done: self.start_background(answer_view(replica, body, done)))

    def _query_again(self, group: GroupId, caller: QueryCaller, machine: int, body: bytes) -> Answer:
        """Run a postponed query. The state may have advanced meanwhile, so the result carries its position."""
        if not caller.is_waiting():
            return ASK_AGAIN
        position = self.position(group)

        def located(result: Result) -> Result:
            return LateResult(result.kind, result.body, position) if type(result) is Result else result

        answer = self.query(group, machine, body, caller)
        if isinstance(answer, Result):
            return located(answer)
        return future_of_callback(lambda done: deliver_answer(answer, lambda result: done(located(result))))

    def query_many(
        self, group: GroupId, calls: Sequence[tuple[int, bytes]], caller: QueryCaller = PATIENT_CALLER
    ) -> "Answers | None":
        """Run as many of the (machine number, body) queries as fit in one time slice, and return their results.

        Return None if the queries cannot be batched now; the caller must then pass each to `query`.
        """
        replica = self._replicas.get(group)
        if replica is None or replica.quarantine or replica.query_refusal() or GROUPS in map(_first, calls):
            return None
        if self._is_sealed(replica):
            return None
        if group in self._shards and any(self._wrong_shard(group, *call) for call in calls):
            return None
        answers = replica.apply_queue.queries.ask_many(
            calls, partial(self._query_again, group, caller), caller
        )
        if isinstance(answers, list):
            self._count_answers(answers)
        else:
            answers.add_done_callback(lambda late: self._count_answers(late.result()))
        return answers

    def _count_answers(self, answers: Sequence[Answer]) -> None:
        self.counts.queries.add(cast(Sequence[Result], answers[:-1]))
        deliver_answer(answers[-1], self.counts.queries.add_one)

    def no_group_reply(self, group: GroupId, *, expected: bool = False) -> Result:
        """Return the error reply to a request for a group that this node does not run.

        `expected` means that another node has reported the group, so a retry may succeed.
        """
        listed = self.machines.listed
        if listed.was_removed(group):
            return refusal(Kind.FAILED, f"the state machine of group {group} was removed from the cluster")
        if (redirect := self.redirect(group)) is not None:
            return redirect
        may_appear = expected or group < listed.next_id  # a listed group, or a future child of a split
        return refusal(Kind.FAILED, str(NoSuchGroup(group)), retry_after=self.settings.heartbeat * may_appear)

    def redirect(self, group: GroupId) -> Result | None:
        """Return a reply that names another node of a placed group, or None if clients may use this node.

        Clients must not wait for a replica that is missing, still catching up, or already removed from its group.
        """
        if (replica := self._replicas.get(group)) is not None:
            state = replica.raft.state
            if state.is_voter and replica.applied >= state.floor.index:
                return None
        if (placement := self.machines.listed.placement_of(group)) is None:
            return None
        cluster = self._replicas[META_GROUP].membership
        others = [
            member
            for holder in placement.holders
            if holder.node != self._id and (member := cluster.member(holder.node))
        ]
        # Choose at random: any one node may be dead, or may have an older list and send the client back.
        address = others[self.clock.entropy() % len(others)].client_address if others else None
        name = self.machines.listed.name_of(group)
        reason = f"this node has no current replica of {name}; ask {address or 'again'}"
        return refusal(Kind.FAILED, reason, leader=address, retry_after=self.settings.heartbeat)

    def routing_rejection(self, group: GroupId, routing: int) -> Result | None:
        """Return an error reply if the client chose the group from outdated knowledge, or else None."""
        machines = self.machines
        if routing != Routing.ASSUMED:
            return MISROUTED if machines.listed.was_removed(group) else None
        if machines.awaited:
            return self._directory_reply()
        return MISROUTED if machines.listed.changes else None

    def _directory_reply(self) -> Result:
        """Return the encoded directory of state machines, without touching group 0's state, which may be busy."""
        if awaited := self.machines.awaited:
            reason = f"the cluster is still adding the state machines {', '.join(awaited)}"
            return refusal(Kind.FAILED, reason, retry_after=self.settings.heartbeat)
        return Result(Kind.OK, self.machines.directory.encode())

    # -- operator requests

    def request(self, group: GroupId, decide: Decide[T]) -> "asyncio.Future[T]":
        """Run an operator request against a group's Raft core, and return a completed future with the response."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        raft = self._replicas[group].raft
        with self._core_input():
            answer.set_result(decide(raft, self.clock.monotonic()))
        self.scheduler.schedule_full(group)
        return answer

    def snapshot_soon(self, group: GroupId, covers: Index) -> SnapshotAttempts:
        """Request a snapshot that includes the index `covers`, unless one exists, and return the progress."""
        schedule, newest = self._replicas[group].snapshot_schedule, self.snapshot_to_copy(group)
        if (newest is None or newest.meta.last.index < covers) and not schedule.progress.writing:
            if self._replicas[group].replay.has_fault:
                schedule.request_export()
            else:
                schedule.request()
            self.scheduler.schedule_full(group)
        return schedule.progress

    async def transfer(self, group: GroupId, target: NodeId | None) -> TransferOutcome:
        """Transfer the group's leadership to `target`, or to the best voter if None, and return the outcome."""
        if self._draining:
            return TransferFailed("this node is shutting down")
        request_transfer, now = self._replicas[group].transfer.request, self.clock.monotonic()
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
        return group in self._replicas

    def stands_by(self, group: GroupId) -> bool:
        """Return whether this node stores a group whose code it does not run, so that other nodes must serve it."""
        return group in self._replicas and self._replicas[group].is_standby

    def leader(self, group: GroupId) -> str:
        """Return the client address of the group's leader, or "" if the leader is this node or unknown."""
        return self._replicas[group].leader_address or ""

    def leader_id(self, group: GroupId) -> NodeId | None:
        """Return the id of the group's leader, which may be this node, or None if no leader is known."""
        return self._replicas[group].raft.leader

    def term(self, group: GroupId) -> Term:
        """Return the group's current term, as far as this node knows."""
        return self._replicas[group].raft.state.term

    def member_ids(self, group: GroupId) -> tuple[NodeId, ...]:
        """Return the node ids of the group's members."""
        return tuple(member.id for member in self._replicas[group].membership.members)

    def members(self, group: GroupId) -> tuple[str, ...]:
        """Return the client addresses of the group's members."""
        return tuple(map(_client_address, self._replicas[group].membership.members))

    def applied(self, group: GroupId) -> Index:
        """Return the index of the group's last entry that this node has applied."""
        return self._replicas[group].applied

    def forwarded_index(self, group: GroupId) -> Index:
        """Return an index that covers the group's commands which this node has forwarded and got results for."""
        replica = self._replicas.get(group)
        return 0 if replica is None else replica.proposals.reflected

    async def wait_for_change(self, group: GroupId) -> None:
        """Wait until the group applies an entry, gets or loses a leader, or is closed."""
        await self._replicas[group].wait_for_change()

    def led_term(self, group: GroupId) -> Term | None:
        """Return the term in which this node leads the group, or None if it does not lead or is stopping."""
        replica = self._replicas.get(group)
        leads = replica is not None and replica.raft.leads and not self._draining
        return self.term(group) if leads else None

    async def wait_for_leader_change(self, group: GroupId) -> None:
        """Wait until `led_term` may have changed."""
        await self._replicas[group].wait_for_leader_change()

    def position(self, group: GroupId) -> Position:
        """Return the event stream position of the state that the group's queries see now."""
        replica = self._replicas.get(group)
        return BEGINNING if replica is None else replica.apply_queue.position

    def restored_at(self, group: GroupId) -> Index:
        """Return the last index of the backup that the group was restored from, or 0 if it was not restored."""
        return max(self._replicas[group].membership.restored_at, 0)

    def replays_to(self, group: GroupId) -> Index | None:
        """Return the index that the group must apply before it serves, or None once that index is applied."""
        return self._replicas[group].replays_to

    def status_frame(self, group: GroupId) -> NodeFrame:
        """Build a client frame that has no results, only the group's members, leader and applied position."""
        replica = self._replicas[group]
        position = replica.apply_queue.position
        return NodeFrame(
            group=group,
            members=self.members(group),
            applied=position.index - 1,
            begun=position.ordinal,
            reflected=replica.reflected_at(position),
            leader=replica.leader_address or "",
            cluster_id=self._cluster_id,
            held_up_by=replica.for_callers(replica.apply_queue.problem),
            term=replica.raft.state.term,
        )

    def log_time(self, group: GroupId) -> Micros | None:
        """Return the log time that a command proposed now would get, or None unless this node leads the group."""
        return self._replicas[group].raft.role.log_time

    # -- status for subscribers (see raftlog.server.services.subscriptions)

    def events(self, group: GroupId) -> EventStream | None:
        """Return the group's event stream, or None if its state machine emits no events."""
        return self._replicas[group].apply_queue.events

    def is_fenced_or_gone(self, group: GroupId) -> bool:
        """Return whether this node's replica of the group is fenced or no longer exists."""
        return group not in self._replicas or self._replicas[group].raft.state.fence.active

    def is_group_serving(self, group: GroupId) -> bool:
        """Return whether this node's replica of the group has caught up and knows a leader."""
        return self._replicas[group].serving

    @property
    def knows_all_machines(self) -> bool:
        """Whether this node is serving and has loaded every listed state machine.

        If not, another node may find a state machine that this node cannot.
        """
        return self._serving and all(
            self.machines.class_of(group.id) for group in self.machines.listed.groups
        )

    # -- status for operators

    @property
    def serving(self) -> bool:
        """Whether this node is ready for clients.

        Group 0 must have applied what was committed at startup and know a leader. Every other group must have
        reached that point once: an election in one of many groups is no reason to send clients elsewhere.
        Every changed class must have passed its check.
        """
        return self._serving

    def why_not_ready(self) -> str:
        """Return why the node does not serve or does not carry its share of the replicas, or "" if it does both."""
        if self._draining:
            reason = "the node is stopping"
        elif self.membership_watch.joining:
            reason = "the node is not a member yet"
        elif self._serving:
            reason = self._readiness.why_not_ready()
        elif names := self.machines.failed_names:
            reason = f"the node cannot run {names[0]}: see `raftlog status`"
        else:
            reason = next(
                filter(None, (each.deployer.why_not_ready for each in self._replicas.values())), ""
            ) or (
                "the node knows no leader, or has not yet applied the entries that were committed when it started"
            )
        if self._is_ready == bool(reason):
            self._is_ready = not reason
            self._on_ready(self._is_ready)
        return reason

    @property
    def has_halted_replica(self) -> bool:
        """Whether the replay of some group differs from what was acknowledged."""
        return any(replica.replay.mismatch is not None for replica in self._replicas.values())

    def uncounted_replicas(self) -> dict[GroupId, str]:
        """Return why, for each replica that its group could not rely on if another node stopped now."""
        if self._draining:
            shared = "is stopping"
        elif self._awaits_check():  # the node exits if the check fails
            shared = "is checking a changed class"
        else:
            shared = "has a disk that hangs" if self.disk.hangs else ""
        return {
            group: reason
            for group, replica in self._replicas.items()
            if (reason := shared or replica.health.why_not_counted)
        }

    def groups(self) -> tuple[GroupId, ...]:
        """Return the sorted ids of the groups that this node runs."""
        return tuple(sorted(self._replicas))

    def status(self, group: GroupId = META_GROUP) -> Status:
        """Return the Raft status of a group, which has everything that an external checker needs."""
        return self._replicas[group].status()

    @property
    def impairments(self) -> tuple[str, ...]:
        """The problems that keep this node from writing, applying or reading its log, one sentence each."""
        return impairments(self.report.conditions())

    def measures(self) -> NodeMeasures:
        """Collect the conditions and the figures of this node and its groups."""
        return self.report.measures()

    def replica(self, group: GroupId) -> Replica:
        """Return this node's replica of the group, or raise `NoSuchGroup`."""
        return self._replicas[group]

    def newest_snapshot(self, group: GroupId) -> Manifest | None:
        """Return the group's newest durable snapshot, or None if there is none or the replica is fenced."""
        replica = self._replicas.get(group)
        trusted = replica is not None and not replica.raft.state.fence.reason
        return self.wal.snapshots.newest(group) if trusted else None

    def snapshot_to_copy(self, group: GroupId) -> Manifest | None:
        """Return the snapshot for backups and archives: `newest_snapshot`, or an export while that cannot advance."""
        exports = self.wal.snapshots.exports(group)
        if exports and not self.is_fenced_or_gone(group) and self._replicas[group].replay.has_fault:
            return exports[-1]
        return self.newest_snapshot(group)

    # -- services for components (see NodeContext)

    def count_crossings(self) -> int:
        """Return how many groups that this node leads hold their commands for a switch of code."""
        return sum(replica.raft.state.holds_log for replica in self._replicas.values())

    def awaits_deployment(self, code: Code) -> bool:
        """Return whether some replica with this code stands by, although it has run its group before."""
        return any(replica.deployer.stands_by_for_deployment(code) for replica in self._replicas.values())

    def schedule_full_run(self) -> None:
        """Schedule a full run of every replica."""
        for group in self._replicas:
            self.scheduler.schedule_full(group)

    def send(self, frame: Frame, to: NodeId) -> bool:
        """Encode and queue a frame for a peer. Return False if the frame was dropped."""
        if self.failpoints.armed and self.failpoints.fails("node.before_send"):
            return False
        return self._transport.send(to, lane_of(frame), encode_frame(frame))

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
        always_full, any_full = self._draining or self.wal.full, False
        # A group whose deadline has passed needs a full run, unless it is idle and a coalesced heartbeat is enough.
        while scheduler.due:
            if not self._heartbeats.try_heartbeat(group := scheduler.due.popleft(), now):
                scheduler.schedule_full(group)
        # Run only the groups that are queued now. A group that is scheduled again waits for the next round.
        for remaining in range(len(scheduler.queue), 0, -1):
            group, full = scheduler.pop(now)
            if (replica := self._replicas.get(group)) is not None:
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
        if (follower := self._followers.get(replica.group)) is not None:
            follower.follow(now)
        self._split_follower.start_if_needed(replica)
        self.scheduler.set_deadline(replica.group, replica.deadline, now)

    def _maintain(self, now: Micros) -> None:
        """Do the node-wide work after a full run: update connections, check the membership, and report health."""
        if not self.is_exiting:  # replicas still run while the transport closes
            self.peers.connect(now)
        self.placer.start_if_needed()
        self.splits.start_if_needed()
        self._hold_level()
        # When the cluster's committed membership changes, let the other groups follow the change.
        meta_state = self._replicas[META_GROUP].raft.state
        if self._followers:
            members = meta_state.membership_at(meta_state.committed), meta_state.removed
            if members != self._members:
                self._members = members
                self.schedule_full_run()
        if self.membership_watch.check_membership(now, self._still_votes):
            self._on_joined()
        if self.membership_watch.deadline is not None:
            self.scheduler.schedule_full_at(META_GROUP, self.membership_watch.deadline, now)
        self._report_health(now)

    def _hold_level(self) -> None:
        """Keep every group at its feature level until the replay of all groups has proved right.

        An earlier release does not start if any one group has risen.
        """
        replicas = self._replicas.values()
        holds = any(replica.replay.holds_level for replica in replicas) or any(
            group not in self._replicas and self.wal.count(group) for group in self.wal.groups()
        )
        for replica in replicas:
            replica.raft.state.holds_level = holds

    def _still_votes(self) -> bool:
        """Return whether this node still votes in a group other than group 0, which may need it to elect a leader."""
        return any(self._replicas[group].raft.state.is_voter for group in self._followers)

    def _report_health(self, now: Micros) -> None:
        up = not self._draining and not self.disk.hangs and self._has_started()
        serving = up and self._replicas[META_GROUP].serving and not self._awaits_check()
        if serving != self._serving:
            self._serving, self._readiness_due = serving, now
            self._on_health(serving)
        # Readiness visits every group, so it is not computed after each run.
        if now >= self._readiness_due:
            if self.why_not_ready() and serving:
                self._readiness_due = now + self.settings.heartbeat
                self.scheduler.schedule_full_at(META_GROUP, self._readiness_due, now)
            else:
                self._readiness_due = now + self.settings.election_timeout
        if self._draining and all(replica.idle for replica in self._replicas.values()):
            self._idle.set()

    def _has_started(self) -> bool:
        """Return whether every group known during startup has caught up and known a leader at least once."""
        if self._caught_up is not None:
            for group in chain(self._replicas, (listed.id for listed in self.machines.own_groups)):
                if group not in self._caught_up:
                    if (replica := self._replicas.get(group)) is None or not self._has_replica_started(
                        replica
                    ):
                        return False
                    self._caught_up.add(group)
            if self.machines.awaited:
                return False
            self._caught_up = None
        return True

    def _has_replica_started(self, replica: Replica) -> bool:
        if replica.replay.mismatch is not None:
            return False
        return replica.serving or self._is_unavailable(replica)

    def _awaits_check(self) -> bool:
        """Return whether a changed class has yet to be checked on a group that is available."""
        return not all(
            group in self._replicas and self._is_unavailable(self._replicas[group])
            for group in self._unchecked
        )

    def _is_unavailable(self, replica: Replica) -> bool:
        """Return whether a replica's group has no quorum, and is placed or empty, so the others need not wait."""
        listed, group = self.machines.listed, replica.group
        return self._lacks_quorum(replica) and (
            listed.placement_of(group) is not None or group in listed.empty_parents
        )

    def _lacks_quorum(self, replica: Replica) -> bool:
        has_waited = (
            self.clock.monotonic() - self._created_at >= _LEADERLESS_TIMEOUTS * self.settings.election_timeout
        )
        return has_waited and replica.replays_to is None and replica.raft.leader is None
