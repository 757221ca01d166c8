"""`Node`: the groups of one process, with the log, the network and the clock that they share.

The server runs one. Embedding programs and simulations do the same with other ports.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Self, TypeVar

from raftlog.clock import Clock
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, Boot, GroupId, Index, Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.core.settings import Settings
from raftlog.core.versions import LEVEL
from raftlog.failpoints import INERT, FailpointError, Failpoints
from raftlog.machine.contract import StateMachine
from raftlog.moved import former_keywords
from raftlog.node.answer import future_of_callback
from raftlog.node.applying.apply_queue import APPLY_SLICE
from raftlog.node.applying.runner import INTERRUPT_SECONDS
from raftlog.node.applying.watchdog import Watchdog
from raftlog.node.context import GroupContext, Tasks
from raftlog.node.copies import ProcessCopies
from raftlog.node.counts import NodeCounts
from raftlog.node.disk_health import DiskMonitor
from raftlog.node.ended_logs import EndedLogs
from raftlog.node.entrance import NodeEntrance
from raftlog.node.following import MembershipFollower
from raftlog.node.limits import NodeLimits
from raftlog.node.machines import LoadMachine, NodeMachines, RemoveEnded, load_nothing
from raftlog.node.membership.removal import MembershipWatch
from raftlog.node.membership.transfer import LeadsOn, TransferEnd
from raftlog.node.offload import Offload, ThreadOffload
from raftlog.node.peers import Peers
from raftlog.node.pulses import PulseExchange
from raftlog.node.replica import Replica
from raftlog.node.replicas import Replicas
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotAttempts
from raftlog.node.snapshots.source import SnapshotSource
from raftlog.node.turns import Turns
from raftlog.node.writer import LogWriter
from raftlog.replay import SnapshotBuilder
from raftlog.storage import DirectoryIdentity, Wal
from raftlog.storage.directory.new_addresses import NewAddresses
from raftlog.storage.directory.skipped import Skipped, by_group
from raftlog.transport.nodes.bulk import Bulk, NoBulk
from raftlog.transport.nodes.codec import encode_frame, lane_of
from raftlog.transport.nodes.events import OnEvent
from raftlog.transport.nodes.frames import Frame
from raftlog.transport.nodes.port import Transport

T = TypeVar("T")
Decide = Callable[[Raft, Micros], T]
"""An operator request: calls a group's core, and returns its answer."""

_LONGEST_ROUND: Micros = 2 * APPLY_SLICE
"""After which the groups that still want a turn wait until the event loop has seen to everything else."""
_SNAPSHOTS_AT_ONCE = 2
"""One of a large state may take minutes, and must not keep the logs of the other groups growing."""
FULL_TURN_EVERY = 2
"""Heartbeats for which turns that are not full may follow each other. A leader takes a full one with each heartbeat."""


class Node(NodeEntrance):
    """A member of a cluster, entered with `async with`; runs as a process of its own or inside any asyncio program.

    It owns the log and the transport and closes both on leaving. After a crash or a failed sync, recovery at the next
    start settles what was under way. A defect, or a disk that fails a sync, cancels the body of the `async with` and
    comes out of it as an ExceptionGroup; such a node answers nothing more.

    Invariants: the core gets each input at once, and nothing is awaited within an input or a turn; commands and reads
    that come between two turns wait in bounded queues.

    An input that has effects causes a turn of its group, which performs them. What depends on time alone, such as
    timeouts, is seen to in a full turn: at each deadline, on request, after a change of leaders, and once in
    `FULL_TURN_EVERY` heartbeats while there is work. So a call costs nothing but what it needs itself, and a group
    nothing while another one works.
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
        copies: ProcessCopies | None = None,
        scratch: Path | None = None,
        on_event: OnEvent = lambda text, fields: None,
        on_health: Callable[[bool], None] = lambda serving: None,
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
    ) -> None:
        """Prepare the node; `async with` starts it.

        Args:
            identity: of the node, which belongs to a cluster.
            boot: a random number for this start.
            wal: its log.
            transport: carries messages to and from other nodes.
            bulk: carries snapshots; without it, none are exchanged with other nodes.
            clock: time and entropy.
            machines: creates the state machine of group 0, and of others that no list names; most often a class.
            settings: of the algorithm.
            limits: of memory.
            retention: when snapshots are taken, and which entries stay.
            offload: runs slow work.
            snapshot_builder: makes snapshots in another process. Without it, and for machines that cannot be imported,
                this process captures its state, which blocks the event loop.
            copies: compare its state with those of others in a copy of this process. Without them, a state in memory is
                captured for that, which blocks the event loop.
            scratch: an empty folder for machines that keep their state in a file.
            on_event: called with each event for the program's log.
            on_health: called when the node begins or ceases to serve.
            on_joined: called once a joining node has become a member, to record that.
            failpoints: for tests.
            new_addresses: members that are at other addresses than the log says.
            level: the feature level; only tests name one, to act as another release.
            skipped: commands that operators have taken out of the logs, by group; a sequence is of group 0.
            archived: see `NodeContext.archived`.
            load_machine: finds the classes of the groups that the cluster's list names.
            remove_ended: removes what the program keeps of groups that have ended by a list.
            first_name: of the machine of group 0, unless the list has one; empty: by its class.
            declared: further machines by name, which are added unless the cluster has or had one of that name.

        Raises:
            ValueError: the node belongs to no cluster, or the log has a group without a machine.
            OutdatedRelease: the cluster uses what this release does not support.
        """
        if identity.cluster is None:
            raise ValueError(f"node {identity.node:016x} waits to be initialised: there is no log to run yet")
        unlisted = (META_GROUP,) if load_machine is not load_nothing or wal.listed.changes else wal.groups()
        if missing := [group for group in unlisted if group not in machines]:
            raise ValueError(f"no machine was given for the groups {missing} of this log")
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
        self.archived = archived
        self.ended_logs = EndedLogs()
        self.writer = LogWriter(
            wal,
            max_bytes=self.limits.write,
            on_event=on_event,
            failpoints=failpoints,
        )
        self.new_addresses = new_addresses or NewAddresses()
        """Members that are elsewhere than the log says."""
        self.counts = NodeCounts()
        self._id = identity.node
        self._cluster_id = identity.cluster
        self._transport = transport
        self._on_event = on_event
        self._on_health = on_health
        self.turns = Turns(clock.monotonic, FULL_TURN_EVERY * self.settings.heartbeat)
        self.snapshot_turns = asyncio.Semaphore(_SNAPSHOTS_AT_ONCE)
        self._retention = retention or Retention()
        self._skipped = by_group(skipped)
        self._started = False
        self._members: object = None
        """Of the cluster, as the further groups were last told."""
        self._on_joined = on_joined
        self._serving = False
        self._draining = False
        self._idle = asyncio.Event()
        self._caught_up: set[GroupId] | None = set()
        """The groups that have caught up since the start; None: all have."""
        self._tasks = asyncio.TaskGroup()
        self._aside: Tasks = {}
        self._replicas = Replicas()
        self._followers: dict[GroupId, MembershipFollower] = {}
        for group in wal.groups():
            if group in machines:
                self.open_group(group, machines[group])
        self.machines = NodeMachines(
            self, self._replicas, load_machine, first_name, declared or {}, on_event, remove_ended
        )
        self.machines.open_known()
        self._pulses = PulseExchange(self, self._replicas, self.settings)
        self.snapshot_source = SnapshotSource(wal.snapshots, self.newest_snapshot, clock)
        self.peers = Peers(
            self,
            transport,
            self._replicas,
            self._pulses,
            settings=self.settings,
            limit=self.limits.inbox,
            new_addresses=lambda: self.new_addresses,
            draining=lambda: self._draining,
            on_group_list=self._on_group_list,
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

    # -- life

    async def __aenter__(self) -> Self:
        await self._tasks.__aenter__()
        self._transport.bind(self.peers)
        self.bulk.serve(self.snapshot_source)
        self._started = True
        for replica in self._replicas.values():
            replica.start()
        self._writing = self._tasks.create_task(self.writer.run(), name="writer")
        self._pumping = self._tasks.create_task(self._run(), name="pump")
        self.start_aside(self.machines.follow())
        self.start_aside(self.machines.add_declared())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._draining = True
        try:
            try:
                await self.bulk.close()
                await self._transport.close()
                for replica in self._replicas.values():
                    replica.close()
            finally:  # whatever has failed, the log must not be closed under a write
                for task in self._aside:
                    task.cancel()
                self._pumping.cancel()
                self.writer.close()
                await self._tasks.__aexit__(kind, error, trace)
            for replica in self._replicas.values():  # an interrupted command may still write scratch files
                await replica.apply_queue.wait_until_idle(INTERRUPT_SECONDS)
            if self.failpoints.armed:
                await self.failpoints.hit("node.before_log_close", FailpointError)
        finally:
            self.turns.close()
            self.offload.close()
            for port in (self.snapshot_builder, self.copies):
                if port is not None:
                    port.close()
            await self.wal.close()

    def open_group(self, group: GroupId, machine: Callable[[], StateMachine]) -> None:
        """Run a group that the log has.

        Raises:
            OutdatedRelease, LocalFailure, MachineRefused: the machine cannot run here; nothing was changed.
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
        listed = self.wal.listed.find(group)
        self.ended_logs.note_opened(
            group, "" if listed is None else listed.name, self.wal.recovered(group).last
        )
        if listed is not None:
            self._followers[group] = MembershipFollower(replica, self._replicas[META_GROUP])
        if self._started:
            replica.start()

    async def close_group(self, group: GroupId) -> None:
        """Cease to run a group that has ended."""
        self._followers.pop(group, None)
        replica = self._replicas.pop(group)
        ended_at = max(self.clock.wall(), self._replicas[META_GROUP].applier.log_time)
        await replica.end()
        await self.ended_logs.keep(replica, self.archived(group), ended_at)

    def _on_event_of(self, group: GroupId, text: str, fields: Mapping[str, object]) -> None:
        self._on_event(text, {"group": group, **fields})

    def _on_group_list(self, listed: GroupList) -> None:
        if not self.membership_watch.joining:  # one that joins is no group's voter, and will get the log
            self.machines.learn(listed)

    @property
    def runs_state_machine_code(self) -> bool:
        """Whether a command or query of any group is running concurrently with the event loop."""
        return any(replica.apply_queue.running for replica in self._replicas.values())

    def report_long_calls(self) -> AbstractContextManager[object]:
        """Have a thread name commands and queries that take long."""
        return Watchdog(lambda: [each.applier for each in list(self._replicas.values())], self._log_long_call)

    def _log_long_call(self, what: str, seconds: float) -> None:
        self._on_event(
            f"{what} has been running for {seconds:g} s, and all calls of its machine wait for it", {}
        )

    async def drain(self, grace: float) -> None:
        """Transfer leadership, refuse new commands and reads, and wait until those under way are answered.

        It takes `grace` seconds at most.
        """
        if self.failpoints.armed:
            await self.failpoints.hit("node.before_drain", FailpointError)
        try:
            async with asyncio.timeout(grace):
                await self._transfer_leaderships()
                self._refuse_new_calls()
                await self._idle.wait()
        except TimeoutError:
            self._refuse_new_calls()
            self._on_event("gave up waiting for calls under way", {"grace_seconds": grace})

    async def _transfer_leaderships(self) -> None:
        """Transfer the leadership of every group that this node leads.

        It does not wait for a new leader: the target may be about to stop as well.
        """
        async with asyncio.TaskGroup() as tasks:
            for replica in self._replicas.values():
                if replica.raft.leads:
                    tasks.create_task(self._hand_over(replica))

    async def _hand_over(self, replica: Replica) -> None:
        timeout = 2 * self.settings.election_timeout / 1e6
        for _ in replica.membership.voters[1:]:
            if not replica.raft.leads or not self.serves(replica.group):
                break
            end: TransferEnd | None = None
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    end = await self.transfer(replica.group, None)
            if isinstance(end, LeadsOn):
                self._on_event(f"did not hand over: {end.says}", {"group": replica.group})

    def _refuse_new_calls(self) -> None:
        self._draining = True
        self._idle.clear()
        self.schedule_full_turn()

    # -- what operators ask

    def request(self, group: GroupId, decide: Decide[T]) -> "asyncio.Future[T]":
        """Carry out an operator request to a group's core, an input like any other; the future has its answer."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        answer.set_result(decide(self._replicas[group].raft, self.clock.monotonic()))
        self.turns.schedule_full(group)
        return answer

    def snapshot_soon(self, group: GroupId, covers: Index) -> SnapshotAttempts:
        """Take a snapshot that reaches `covers`, an entry of the log, unless there is one; returns the progress."""
        schedule, newest = self._replicas[group].snapshot_schedule, self.newest_snapshot(group)
        if (newest is None or newest.meta.last.index < covers) and not schedule.progress.writing:
            schedule.request()
            self.turns.schedule_full(group)
        return schedule.progress

    async def transfer(self, group: GroupId, target: NodeId | None) -> TransferEnd:
        """Transfer the group's leadership to `target`, or to the best voter; returns the outcome."""
        if self._draining:
            return LeadsOn("this node is shutting down")
        ask, now = self._replicas[group].transfer.ask, self.clock.monotonic()
        answer: asyncio.Future[TransferEnd] = future_of_callback(lambda done: ask(target, done, now))
        self.turns.schedule_full(group)
        return await answer

    # -- what its parts ask

    def schedule_full_turn(self) -> None:
        """Schedule a full turn of every group, after everything else that is ready now."""
        for group in self._replicas:
            self.turns.schedule_full(group)

    def send(self, frame: Frame, to: NodeId) -> bool:
        """Encode and queue a frame; False when it was dropped."""
        if self.failpoints.armed and self.failpoints.fails("node.before_send"):
            return False
        return self._transport.send(to, lane_of(frame), encode_frame(frame))

    def start(self, work: Coroutine[object, object, None]) -> None:
        """Run a coroutine as a task of this node: if it fails, so does the node."""
        self._tasks.create_task(work)

    def start_aside(self, work: Coroutine[object, object, object], among: Tasks | None = None) -> None:
        """Run a coroutine that may take long: leaving the node cancels it. Its task is `among` these while it runs."""
        try:
            task = self._tasks.create_task(work)
        except RuntimeError:  # the node is ending, and would cancel the task at once
            work.close()
            return
        for tasks in (self._aside,) if among is None else (self._aside, among):
            tasks[task] = None
            task.add_done_callback(tasks.pop)

    # -- turns

    async def _run(self) -> None:
        if self.failpoints.armed:
            await self.failpoints.hit("node.before_first_pump", FailpointError)
        wanted, queue = self.turns.wanted, self.turns.queue
        while True:
            await wanted.wait()
            self._take_turn(_LONGEST_ROUND)
            while queue:
                paused = self.clock.monotonic()
                await asyncio.sleep(0)
                waited = self.clock.monotonic() - paused
                # Groups get as much time as all else together. With less, the elections of many outlast their timeouts.
                self._take_turn(max(_LONGEST_ROUND, min(waited, self.settings.heartbeat)))
            wanted.clear()

    def _take_turn(self, longest: Micros) -> None:
        """Give each group that wants a turn one, with a slice of its own, until `longest` has passed."""
        begun = now = self.clock.monotonic()
        turns = self.turns
        self.peers.frames_processed()
        always_full, any_full = self._draining or self.wal.full, False
        while turns.due:
            if not self._pulses.beat(group := turns.due.popleft(), now):
                turns.schedule_full(group)
        for left in range(len(turns.queue), 0, -1):
            group, full = turns.pop(now)
            if (replica := self._replicas.get(group)) is not None:
                full = full or always_full
                if full and not any_full:
                    self.disk.check_disk(now)
                if replica.take_turn(now, full=full):
                    any_full = True
                    self._end_full_turn(replica, now)
                elif replica.raft.leads:  # it may owe spared followers something, or have been idle
                    turns.schedule_full_at(group, replica.raft.deadline, now)
            if left > 1 and (now := self.clock.monotonic()) - begun >= longest:
                break
        self.machines.note_applied()
        self._pulses.send(now)
        if any_full:
            self._maintain(now)

    def _end_full_turn(self, replica: Replica, now: Micros) -> None:
        if (follower := self._followers.get(replica.group)) is not None:
            follower.follow(now)
        self.turns.set_deadline(replica.group, replica.deadline, now)

    def _maintain(self, now: Micros) -> None:
        """See to what concerns the whole node."""
        self.peers.connect(now)
        first = self._replicas[META_GROUP].raft.state
        if (
            self._followers
            and (members := (first.membership_at(first.committed), first.removed)) != self._members
        ):
            self._members = members
            self.schedule_full_turn()  # the other groups follow
        if self.membership_watch.check_membership(now, self._still_votes):
            self._on_joined()
        if self.membership_watch.deadline is not None:
            self.turns.schedule_full_at(META_GROUP, self.membership_watch.deadline, now)
        self._report_health()

    def _still_votes(self) -> bool:
        """Whether this node is a voter of a further group. One without a leader needs its vote most."""
        return any(self._replicas[group].raft.state.is_voter for group in self._followers)

    def _report_health(self) -> None:
        up = not self._draining and not self.disk.hangs and self._has_started()
        serving = up and self._replicas[META_GROUP].serving
        if serving != self._serving:
            self._serving = serving
            self._on_health(serving)
        if self._draining and all(replica.idle for replica in self._replicas.values()):
            self._idle.set()

    def _has_started(self) -> bool:
        """Whether all groups that there were by then have once caught up and known a leader."""
        if self._caught_up is not None:
            for group in chain(self._replicas, (each.id for each in self.machines.listed.groups)):
                if group not in self._caught_up:
                    if (replica := self._replicas.get(group)) is None or not replica.serving:
                        return False
                    self._caught_up.add(group)
            if self.machines.awaited:
                return False
            self._caught_up = None
        return True
