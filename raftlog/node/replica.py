"""`Replica`: one Raft group on one node. Feeds inputs to the Raft core, and performs the effects that it requests.

`Node` passes in messages and requests, and calls `Replica.run_once` when the replica has work. A run proposes
queued commands, requests read indexes, performs the core's `Ready`, and applies committed entries. `LogWriter`
calls `Replica.on_durable` after each sync.

A replica withholds its state machine's state from clients in these conditions:

- *standby*: the node's code is not in force. Ends with a switch to that code (`raftlog.node.deploying`).
- *unverified*: the replica is new or has other surroundings. Ends at the log's next digests (`Marks`).
- *restoring*: the state is being rebuilt from a snapshot and the log. Ends when the state has caught up.
- *stopped*: applying has failed, for example on an unreadable entry. Ends when a retry or a rebuild succeeds.
- *halted*: the replay after a restart differs from what was acknowledged. Only an operator ends that (`ReplayCheck`).
- *quarantined*: the state **may** be wrong, because a command failed in a way that other replicas may not share.
  Results wait until a quorum confirms the state (`Quarantine`).
- *fenced*: the state **is** wrong, because a quorum has a different digest. Queries are rejected until a peer's
  snapshot has replaced the state (`raftlog.core.state.fence`).
"""

import asyncio
from collections.abc import Callable, Sequence, Sized
from functools import partial
from random import Random
from typing import Final

import msgspec

from raftlog.core.digests import Origin
from raftlog.core.entry import CommandId, Entry
from raftlog.core.ids import EntryId, GroupId, Index, Micros, NodeId
from raftlog.core.membership import Membership
from raftlog.core.message import AppendRequest, Heartbeat, Message, TimeoutNow, VoteRequest
from raftlog.core.persistent_state import Recovered
from raftlog.core.raft import Raft
from raftlog.core.ready import (
    NoStateRight,
    ReadRefused,
    ReadReleased,
    Ready,
    RoleChanged,
    StatesDiffer,
    TransferEnded,
)
from raftlog.core.settings import Settings
from raftlog.core.status import Status
from raftlog.core.versions import Versions
from raftlog.core.witnesses import Witnesses
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.event import Position
from raftlog.machine.leader_view import PATIENT_CALLER, QueryCaller
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.applying.machine_thread import INTERRUPT_SECONDS
from raftlog.node.applying.queries import Answer, Ask, WaitingQuery, deliver_answer
from raftlog.node.applying.quota import QuotaWatch
from raftlog.node.calls.blocked_machine import BlockedMachineHandler
from raftlog.node.calls.call_samples import CallSamples
from raftlog.node.calls.command_versions import CommandVersions
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.node.calls.proposals import FORWARD_TIMEOUT, ProposalQueue
from raftlog.node.calls.read_queue import ReadDone, ReadQueue
from raftlog.node.calls.scheduled_commands import SessionExpiry, TimerSchedule
from raftlog.node.conditions import Reporter
from raftlog.node.context import GroupContext
from raftlog.node.core_logging import log_event
from raftlog.node.deploying.deployer import STANDBY_ORIGIN, Deployer
from raftlog.node.limits import NodeLimits
from raftlog.node.log_feeder import LogFeeder
from raftlog.node.membership.leadership_transfer import TransferTracker
from raftlog.node.metrics import GroupCounts
from raftlog.node.misplaced_keys import MisplacedKeys
from raftlog.node.replica_health import ReplicaHealth
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.snapshots.transfer import SnapshotFetcher
from raftlog.node.state.apply_queue import APPLY_SLICE, Applied, ApplyQueue
from raftlog.node.state.quarantine import Quarantine
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.node.state.restorer import StateRestorer
from raftlog.node.state.state_recorder import StateRecorder
from raftlog.node.state_comparison import StateDigests
from raftlog.transport.client.consistency import Level
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.event_loop import future_of_callback

MAX_DEFERRED_ENTRIES: Final = 16
"""The max number of committed entries that a follower leaves unapplied in order to apply them as a batch."""
_ORDINARY_READ_FAILPOINTS: Final = ("reads.before_ask", "reads.before_release", "reads.before_answer")
"""The failpoints that a witnessed read would bypass."""


class Replica:
    """Drives one `Raft` core and one `Applier`: feeds inputs to the core, and performs its effects in order.

    Nothing is awaited between an input and its effects on the core, or while a `Ready` is performed. So inputs
    never interleave, and the core's decisions still hold when they are performed.
    """

    def __init__(
        self,
        context: GroupContext,
        *,
        node: NodeId,
        group: GroupId,
        recovered: Recovered,
        machine: Callable[[], StateMachine],
        settings: Settings,
        limits: NodeLimits,
        retention: Retention,
        random: Random,
        on_event: OnEvent,
        skipped: Sequence[CommandId] = (),
    ) -> None:
        now = context.clock.monotonic()
        self.group = group
        self.context = context
        self._failpoints = context.failpoints
        self._node = node
        self._settings = settings
        self._on_event = on_event
        self.counts = GroupCounts()
        self._leader_changed = asyncio.Event()
        # The state machine, the queue that applies entries to it, and the stream of its events.
        self.apply_queue = ApplyQueue(
            machine,
            group,
            context.clock,
            on_event,
            context.offload.runner(),
            context.failpoints,
            versions=recovered.base.membership.membership.versions,
            skipped=skipped,
            folder=context.scratch,
            code=None if context.codes is None else context.codes.code_of(machine),
            explains_faults=context.explains_faults,
        )
        self.apply_queue.on_late = context.schedule_run
        self.applier = self.apply_queue.applier
        newest = self.applier.class_versions
        if newest.emits:
            ring = context.wal.ring(group, retention.event_bytes)
            self.apply_queue.events = EventStream(
                ring,
                group=group,
                max_bytes=limits.events,
                on_event=on_event,
                first_unconfirmed=lambda: self.quarantine.first_unconfirmed,
            )
        # What was applied is committed, so the replay needs no leader to reach the last recorded entry.
        self.replay = ReplayCheck(context, group, self.apply_queue, recovered, on_event)
        if self.replay.verify_to > recovered.hard_state.commit:
            hard_state = msgspec.structs.replace(recovered.hard_state, commit=self.replay.verify_to)
            recovered = msgspec.structs.replace(recovered, hard_state=hard_state)
        # The Raft core, which tells peers the versions and methods that this state machine supports.
        self.raft = Raft(
            node=node,
            group=group,
            recovered=recovered,
            settings=settings,
            random=random,
            now=now,
            versions=Versions(context.level, newest.version),
            calls=newest.encoded_catalog,
        )
        if context.wal.listed.placement_of(group) is not None:
            self.on_placed()
        # The components that verify the state, save it in snapshots, and restore it.
        self.quarantine = Quarantine(
            self.raft, self.apply_queue, context.clock, FORWARD_TIMEOUT * settings.election_timeout
        )
        self._state_recorder = StateRecorder(
            context,
            group,
            self.apply_queue,
            self.replay,
            lambda: self._is_trusted and not self.quarantine,
            on_event,
        )
        self.snapshot_schedule = SnapshotSchedule(
            context,
            group,
            self.raft,
            retention,
            machine,
            self.applier,
            on_event,
            events=self.apply_queue.events,
            confirmed=self.quarantine.wait_for_quorum,
        )
        self.health = ReplicaHealth(
            self.raft,
            self.apply_queue,
            context.clock.monotonic,
            lambda: self.deployer.is_serving_by_proxy if self.is_standby else None,
        )
        self.deployer: Deployer = Deployer(self, recovered, on_event)
        self.state_digests = StateDigests(context, group, self.raft)
        self.restorer = StateRestorer(
            context, group, self.raft, self.apply_queue, self.snapshot_schedule, self.deployer, on_event
        )
        self._feeder = LogFeeder(
            context, group, self.raft, self.apply_queue, self.restorer, limits.apply, on_event
        )
        # In a deployment every node may go through a snapshot, and then none would have the events before it.
        self._fetcher = SnapshotFetcher(
            context,
            node,
            group,
            self.raft,
            on_event,
            self.apply_queue.events,
            lambda: self.is_standby or self.replay.mismatch is not None,
        )
        # The components that take commands and reads from their arrival to their reply.
        self._errors = ErrorReplies(
            node,
            group,
            self.raft,
            settings.heartbeat,
            lambda: self.for_callers(self.apply_queue.problem or self._code_obstacle),
        )
        self.command_versions = CommandVersions(self.raft, self.applier, self._errors)
        self.transfer = TransferTracker(self.raft, node, settings)
        self.proposals = ProposalQueue(
            context,
            group,
            self.raft,
            self.transfer,
            settings=settings,
            limits=limits,
            errors=self._errors,
            apply_queue=self.apply_queue,
            quarantine=self.quarantine,
            command_versions=self.command_versions,
            counts=self.counts,
            deployer=self.deployer,
        )
        self._expiry = SessionExpiry(self.raft, self.proposals.submit)
        self.timer_schedule = TimerSchedule(context, self.raft, self.apply_queue, self.proposals, on_event)
        self._reads = ReadQueue(context.boot, limits.reads, timeout=settings.election_timeout)
        self._deferral = ApplyDeferral(context, group, self.apply_queue, self._reads)
        self._blocked_handler = BlockedMachineHandler(
            self.raft, self.apply_queue, self._reads, self.transfer, self._errors.cannot_apply
        )
        self.quota = QuotaWatch(group, self.applier, context.skipped_checks)
        self.call_samples = CallSamples(newest.newest)
        self._misplaced_keys = MisplacedKeys(context, self.apply_queue, on_event)
        self.reporters: Sequence[Reporter] = (
            self.apply_queue,
            self.deployer,
            self.replay,
            self._state_recorder,
            self.snapshot_schedule,
            self.proposals.handlers,
            self.quota,
            self.apply_queue.table_watch,
            self.timer_schedule,
            self._misplaced_keys,
        )
        """The components whose conditions operators see."""
        # The progress that the replica remembers between runs.
        self._replay_to: Index = max(recovered.hard_state.commit, self.raft.state.snapshot.index)
        """The commit index at startup."""
        self._pause_end: Micros | None = None
        """When the slower followers of this leader are due to get their batch, as of the last run."""
        self._stepped_down = False
        """Whether the replica has given up leading because it cannot apply entries."""
        self._origin: Origin | None = None
        """The code that produced the state, as last reported to the core."""
        self.has_ended = False
        """Whether the replica was removed or has failed. Queued writes may finish, but no new effect is performed."""
        self._restoring = False
        """Whether the core was told that the state has not caught up yet."""
        self._leadership = self.raft.leadership
        """The core's leadership at the last run, to detect leader changes."""
        self.watchers: dict[asyncio.Future[None], tuple[Index, NodeId | None]] = {}
        """Futures to resolve when (applied index, leader) differs from the stored pair. Each waiter removes its own."""

    def start(self) -> None:
        """Begin restoring the state, and schedule the first run."""
        self.restorer.begin()
        if self.apply_queue.events is not None:
            self.context.start_background(self.apply_queue.events.run())
        self.context.schedule_full_run()

    def on_placed(self) -> None:
        """Keep skipped commands from new replicas, whose nodes may not know that operators have skipped them."""
        self.raft.state.skipped_entries = tuple(command.entry for command in self.applier.skipped)

    async def end(
        self, reason: str = "its state machine was removed from the cluster", retry_after: Micros = 0
    ) -> None:
        """Shut down a removed replica: answer all callers, and wait until the replica no longer uses any file."""
        self.has_ended = True
        self.close(reason, retry_after)
        self.context.writer.discard(self.group)
        await self.snapshot_schedule.end()
        await self.context.cancel_tasks()
        await self._fetcher.drop_incomplete()
        await self.apply_queue.wait_until_idle(INTERRUPT_SECONDS)
        self.apply_queue.release()
        self.raft.state.log.disable_cache()

    # -- inputs: each goes to the core immediately, and the next run performs the effects

    def receive(self, message: Message) -> bool:
        """Pass a peer's message to the core, and return whether the replica needs a run."""
        if self._failpoints.armed and self._failpoints.fails("replica.before_step"):
            return False
        clock = self.context.clock
        wall = clock.wall() if type(message) is Heartbeat or type(message) is VoteRequest else None
        try:
            self.raft.step(message, clock.monotonic(), wall)
        except BaseException:
            self.has_ended = True  # the core may have handled half of the message
            raise
        if type(message) is Heartbeat:
            self.health.on_heartbeat(message, self.raft.state.now)
        if self.apply_queue.unreadable_index is not None and self.raft.state.hole is None:
            # A leader has replaced the unreadable entry.
            self.apply_queue.on_entry_readable(self.apply_queue.unreadable_index)
        # Fast path: the leader is waiting for this follower, so do not wait for the scheduler.
        leader_waits = type(message) is AppendRequest or (type(message) is Heartbeat and message.for_reads)
        if leader_waits and self.raft.leadership is self._leadership and not self.raft.leads:
            return self._respond_immediately()
        return self.raft.has_ready

    def on_leader_lost(self, leader: NodeId) -> None:
        """Tell the core that all connections to the leader are lost, and with them the replies to forwards."""
        self.raft.peer_lost(leader, self.context.clock.monotonic())
        if self.raft.leader is None:
            self.proposals.abandon_forwards()
            self.context.schedule_full_run()

    def _respond_immediately(self) -> bool:
        """Start the write or send the response that the leader waits for. Return whether a run is needed too."""
        now = self.raft.state.now
        self._perform_ready(now)
        return self._deferral.needs_run(now)

    def read(self, level: Level, done: ReadDone) -> bool:
        """Answer or queue a read that has just arrived, and return whether the replica needs a run."""
        if self._reads.full:
            done(self._errors.busy("too many reads wait here already"))
        else:
            self._reads.add_read(level, done, self.context.clock.monotonic())
        return bool(self._reads)

    def read_witnessed(self, witnesses: Witnesses, done: ReadDone) -> bool:
        """Answer or queue a linearizable read without a heartbeat round. Return False if the read needs that round."""
        if self._reads.full or (index := self.raft.role.witnessed_index(witnesses)) is None:
            return False
        if self._failpoints.armed and any(map(self._failpoints.has_rule, _ORDINARY_READ_FAILPOINTS)):
            return False
        self.counts.witnessed_reads += 1
        self._reads.add_witnessed(index, done, self.raft.state.now)
        if self._reads:
            self.context.schedule_run()
        return True

    def query(
        self, machine: int, body: bytes, ask_again: Ask | None = None, caller: QueryCaller = PATIENT_CALLER
    ) -> Answer:
        """Run a query against the current state, or return the error reply from `query_refusal`."""
        return self.query_refusal(is_users=machine == MACHINE) or self.apply_queue.queries.ask(
            machine, body, ask_again, caller
        )

    def query_refusal(self, *, is_users: bool = False) -> Result | None:
        """Return an error reply if the state is fenced, restoring, stopped or in use, or None if queries may run."""
        if reason := self.raft.state.fence.reason:
            return self._errors.fenced(reason)
        # Without a leader to redirect to, a full disk still allows the user's queries that need no read index.
        is_readable = self.apply_queue.can_serve or (
            is_users and self.raft.leader is None and self.apply_queue.has_stopped_intact
        )
        if not is_readable or self.apply_queue.running or not self.deployer.marks.is_verified:
            return self._errors.cannot_apply()
        return None

    def query_later(self, ask: Callable[[], Answer]) -> "asyncio.Future[Result]":
        """Call `ask` once the running command or query has finished, and return a future of the result."""
        return future_of_callback(
            lambda done: self.apply_queue.queries.waiting.append(
                WaitingQuery(lambda: deliver_answer(ask(), done), lambda: done(self._errors.cannot_apply()))
            )
        )

    def answer_when_confirmed(self, answer: Answer) -> "asyncio.Future[Result]":
        """Return a future that withholds a query's result until a quorum is known to have the same state."""
        return future_of_callback(
            lambda done: self.quarantine.hold(
                partial(deliver_answer, answer, done), partial(done, self._errors.quarantined())
            )
        )

    async def wait_for_change(self) -> None:
        """Wait until the replica applies an entry, gets or loses a leader, or is closed."""
        changed = asyncio.get_running_loop().create_future()
        self.watchers[changed] = self.applied, self.raft.leader
        try:
            await changed
        finally:
            del self.watchers[changed]

    async def wait_for_leader_change(self) -> None:
        """Wait until the replica's role, term or leader changes, or the replica is closed."""
        await self._leader_changed.wait()

    def wake_leadership_watchers(self) -> None:
        for changed in (self._leader_changed, self.context.any_leader_changed):
            changed.set()
            changed.clear()

    # -- runs

    @property
    def deadline(self) -> Micros:
        """The latest time for a full run."""
        proposals, transfer = self.proposals.deadline, self.transfer.vacant_until
        times = (
            self.raft.role.timeout,
            proposals,
            transfer,
            self._reads.deadline,
            self.quarantine.deadline,
            self.timer_schedule.deadline,
        )
        return min(due for due in times if due is not None)

    def has_due_sessions(self, now: Micros) -> bool:
        """Return whether this leader must expire a session, which needs a full run. No command may be running."""
        return self._expiry.is_due(self.applier, now)

    def run_once(self, now: Micros, *, full: bool) -> bool:
        """Propose commands, request read indexes, perform the core's effects, and apply committed entries.

        Return whether the run was *full*, which means that it also did time-based work such as timeouts. A run
        becomes full if the core's deadline has passed or the leadership has changed.
        """
        raft = self.raft
        if now >= raft.role.timeout:
            raft.tick(now, self.context.clock.wall())
            full = True
        elif self._pause_end is not None and now >= self._pause_end:
            raft.end_pause(now)
        if raft.leadership is not self._leadership:
            self._leadership, full = raft.leadership, True
            if raft.leads:
                self.apply_queue.led_term = raft.state.term
            self.wake_leadership_watchers()
        if full:
            self._start_full_run(now)
        self.proposals.propose(now)
        if self._reads:
            self._request_read_indexes(now)
        self._perform_ready(now)
        # Applied entries and due timers can produce more commands and effects. `|` makes both calls run.
        if self._apply(now) | self.timer_schedule.propose_due(now):
            self.proposals.propose(now)
            self._perform_ready(now)
        # Release quarantined results and events if a quorum has confirmed the state meanwhile.
        if self.quarantine:
            self.quarantine.release_confirmed(now)
            if self.apply_queue.events is not None:
                self.apply_queue.events.wake_readers()
        if full:
            self._end_full_run(now)
        if self.proposals.feed.has_changes:
            self.proposals.feed.notify()
        if self.watchers:
            self._wake_watchers((self.applied, raft.leader))
        self._pause_end = raft.role.pause_end
        if self._pause_end is not None:
            self.context.schedule_run_at(self._pause_end, now)
        return full

    def _wake_watchers(self, present: tuple[Index, NodeId | None] | None) -> None:
        for watcher, seen in self.watchers.items():
            if seen != present and not watcher.done():
                watcher.set_result(None)

    def _report_origin(self, now: Micros) -> None:
        """Tell the core if the history of the code that produced the state (`Origin`) has changed."""
        if (origin := STANDBY_ORIGIN if self.is_standby else self.apply_queue.origin) is not self._origin:
            self._origin = origin
            self.raft.state_origin(origin, now)

    def _start_full_run(self, now: Micros) -> None:
        """Do the work that elapsed time or a leader change has made due, before commands are proposed."""
        self._fetcher.remove_incomplete(now)
        self.state_digests.compare_when_due(now)
        self._report_origin(now)
        # Tell the core when the state starts or stops restoring, so that other nodes lead meanwhile.
        if (restoring := not self._caught_up) is not self._restoring:
            self._restoring = restoring
            self.raft.state_restoring(restoring, now)
        # If applying had stopped and its retry is due, rebuild the state from a snapshot and the log.
        if self.apply_queue.retry(now):
            self.raft.state_rebuilt()
            self.restorer.begin()
        # After the retry, so that this run sees the stop and gives up leading.
        self.apply_queue.stop_if_tables_failed()
        # Answer the callers that a leader change or a blocked state machine would leave waiting.
        self.transfer.note_leader(now)
        self.health.note_leader(now)
        self.proposals.check_leadership(now)
        self.deployer.run(now)
        self.transfer.note_transfer()
        self.proposals.propose_declarations(now)
        self._blocked_handler.handle_overrun(now)
        if not self.apply_queue.stopped and not self.apply_queue.running and not self.is_standby:
            self._expiry.expire_sessions(self.applier, now)

    def _request_read_indexes(self, now: Micros) -> None:
        for request in self._reads.pop_requests(now) if self.transfer.vacant_until is None else ():
            if self._failpoints.armed:
                self._failpoints.hit_now("reads.before_ask")
            # Read the clock again: since this run began, the lease may have expired and a new read may have
            # arrived.
            self.raft.read_index(request.id, self.context.clock.monotonic(), lease=request.lease)
            self.context.schedule_full_run_at(self.raft.role.timeout, now)  # the core's timeout for the read

    def _end_full_run(self, now: Micros) -> None:
        """Start a snapshot if one is due, and time out callers that have waited too long."""
        if self.raft.state.fetching is None:
            self.replay.after_fetch()
        self._take_snapshot(now)
        if self._misplaced_keys.is_enabled:
            self._misplaced_keys.scan_if_changed()
        self.proposals.expire_overdue(now)
        self.transfer.answer_when_ended(now)
        if (due := self._reads.deadline) is not None and now >= due:
            self._reads.expire_reads(now, self._errors.index_not_applied())

    def on_durable(self, ready: Ready) -> None:
        """Send the messages that waited for the sync of a `Ready`, and report the write to the core."""
        if self._failpoints.armed and ready.messages_after_sync:
            self._failpoints.hit_now("replica.before_acknowledge")
        for message in ready.messages_after_sync:
            self.context.send(message, message.to)
        if ready.has_write:
            if self._failpoints.armed:
                self._failpoints.hit_now("replica.before_storage_done")
            last = ready.entries[-1].id if ready.entries else None
            self.raft.storage_done(ready.hard_state, last, self.context.clock.monotonic())
        # A follower acknowledges the entries at once, without waiting for the scheduler.
        if ready.entries and self.raft.leadership is self._leadership and not self.raft.leads:
            needs_run = self._respond_immediately()
        else:
            needs_run = not self.raft.leads or self.raft.has_ready or self.proposals.has_queued
        if needs_run:
            self.context.schedule_run()

    def on_hard_state_durable(self, ready: Ready) -> None:
        """Report that the term and vote of a `Ready` are durable, while its entries still wait for disk space."""
        for message in ready.messages_after_sync:
            self.context.send(message, message.to)
        if ready.hard_state is not None:
            self.raft.hard_state_done(ready.hard_state, self.context.clock.monotonic())
        self.context.schedule_run()

    def close(self, reason: str = "this node is shutting down", retry_after: Micros = 0) -> None:
        """Answer all waiting callers with an error."""
        self._wake_watchers(None)
        self.wake_leadership_watchers()
        self.apply_queue.close()
        self.proposals.close(reason, retry_after)
        self.transfer.close()
        self.quarantine.close()
        self._reads.abandon(self._errors.rejected(f"{reason}; ask another", retry_after))

    # -- performing effects

    def _perform_ready(self, now: Micros) -> None:
        if self.has_ended or not self.raft.has_ready:
            return
        try:
            self._perform(self.raft.ready(), now)
        except BaseException:
            # The error stops the node, but messages arrive until then. The core assumes that this `Ready` is being
            # written, so a later `Ready` could confirm a vote that is not on disk, or leave a gap in the log.
            self.has_ended = True
            raise

    def _perform(self, ready: Ready, now: Micros) -> None:
        """Perform the effects of a `Ready`, in the order that `raftlog.core.ready` specifies."""
        if self._failpoints.armed:
            self._failpoints.hit_now("replica.before_perform")
        # Send before writing, so that followers write in parallel with the leader (thesis 10.2.1).
        dropped = None
        for message in ready.messages:
            if not self.context.send(message, message.to) and isinstance(message, TimeoutNow):
                dropped = message.to
        # Votes and acknowledgements go through the writer, so that they leave only after all earlier writes are
        # synced.
        if ready.has_write or ready.has_marks or ready.messages_after_sync:
            if self._failpoints.armed:
                self._failpoints.hit_now("replica.before_submit")
            self.context.writer.submit(self, ready)
        for load in ready.loads:
            self.context.start_background(self._feeder.load(load))
        if ready.install is not None:
            fetched = self._fetcher.last_fetched
            assert fetched is not None, "the core requests an install, but no snapshot was fetched"
            assert fetched.meta == ready.install, f"{ready.install} is to be installed, fetched was {fetched}"
            self.restorer.install(fetched)
            self.replay.on_install(fetched.meta.last.index)
        # Only note the commit index here. `_apply` applies the entries in time slices.
        if ready.apply is not None:
            self.apply_queue.target_index = ready.apply.last
            self.counts.count_committed(ready.apply.last, now)
        for read in ready.reads:
            match read:
                case ReadReleased():
                    self._release(read)
                case ReadRefused() if self.transfer.is_changing_leader:
                    self._reads.requeue(read.id)
                case ReadRefused():
                    self._reads.reject(read.id, self._errors.not_leader(known=read.leader is not None))
        if ready.snapshot_wanted:
            self.snapshot_schedule.request()
        if ready.fetch is not None and not self.replay.may_fetch():
            self.raft.fetch_failed(now)
        elif ready.fetch is not None:
            self.replay.before_fetch(ready.fetch.last.index)
            self._fetcher.begin(ready.fetch)
        for event in ready.events:
            if isinstance(event, TransferEnded):
                self.transfer.record_end(event.reason)
            elif isinstance(event, RoleChanged):
                self.counts.count_role_change(event)
            elif isinstance(event, StatesDiffer):
                self.counts.differences.update(event.difference.parts or ("answers",))
            elif isinstance(event, NoStateRight):
                self.snapshot_schedule.disable_replay()
            log_event(event, self.group, self._on_event)
        if ready.events:
            self.context.schedule_full_run()
        # The transfer target never got its TimeoutNow. Report that last, because it produces another Ready.
        if dropped is not None:
            self.raft.timeout_now_dropped(dropped, now)
            self._perform_ready(now)

    def _release(self, read: ReadReleased) -> None:
        if self._failpoints.armed and self._failpoints.fails("reads.before_release"):
            self._reads.reject(read.id, self._errors.not_leader())
        else:
            self._reads.release(read.id, read.index)

    # -- applying

    def _apply(self, now: Micros) -> bool:
        """Apply entries for one time slice, and return whether the core may have new effects.

        Remaining entries are left for the next run.
        """
        self._feeder.feed_apply_queue()
        deadline = now + APPLY_SLICE
        has_applied = False
        # Alternate between applying entries and running the queries that waited for the state machine.
        while self.apply_queue.busy:
            if self._state_recorder.is_enabled:
                self._state_recorder.before_applying(now)
            if entries := self.apply_queue.step(deadline, self.proposals.commands_of):
                self._record(entries, now)
                if self.applier.is_at_checkpoint:
                    self._capture_checkpoint(now)
                for applied in entries:
                    self._entry_applied(applied, now)
                has_applied = True
            if self.apply_queue.queries.waiting and not self.apply_queue.running:
                self.apply_queue.queries.run_waiting()
            self._feeder.feed_apply_queue()
            if self.context.clock.monotonic() >= deadline:
                break
        if self.apply_queue.queries.waiting and not self.apply_queue.running:
            self.apply_queue.queries.run_waiting()  # a query has ended
        if self.apply_queue.refused is not None:
            self.deployer.on_refused(self.apply_queue.refused)
        if self.deployer.standby is not None:
            self.deployer.standby.wake()
        if self.raft.state.disputed is not None:
            self.replay.dispute(self.raft.state.disputed)
        # A node that cannot apply entries must not lead. It may lead again once its state is usable.
        if self.apply_queue.stopped:
            self._step_down(now)
            return True
        if self._stepped_down and self.apply_queue.can_serve:
            self._stepped_down, self.raft.state.unreproduced = False, None
            self.raft.allow_leading(True, "", now)
        if self.apply_queue.busy:
            self.context.schedule_run()
        if has_applied:
            self._deferral.until = now + self._settings.pause
        # Answer the reads whose index is applied now. If the disk is full or hangs, reject the reads that wait for
        # entries which are not stored here.
        if (has_applied or self._reads) and self.apply_queue.can_serve and self.deployer.marks.is_verified:
            if self._failpoints.armed and self._reads:
                self._failpoints.hit_now("reads.before_answer")
            self._reads.answer_up_to(self.applied)
            if self.raft.state.disk.room is not None or self.raft.state.disk.stalled(now):
                self._reads.reject_beyond(self.raft.state.log.durable, self._errors.lags_behind())
        elif self._reads and (index := self.deployer.knows_cluster_to):
            # These are the node's own reads. No client's query runs until the own state has come that far.
            self.apply_queue.max_applied = max(self.apply_queue.max_applied, index)
            self._reads.answer_up_to(index)
        return has_applied

    def _step_down(self, now: Micros) -> None:
        """Give up leading because entries cannot be applied, so neither commands nor reads could be answered."""
        if self.apply_queue.unreadable_index is not None:
            self.raft.entry_damaged(self.apply_queue.unreadable_index, now)
        else:
            self._stepped_down, mismatch = True, self.replay.mismatch
            self.raft.state.unreproduced = None if mismatch is None else mismatch.recorded
            self.raft.allow_leading(False, "it cannot apply what it decides", now)
        self._reads.abandon(self._errors.cannot_apply())

    def _record(self, entries: Sequence[Applied], now: Micros) -> None:
        """Record what a time slice has produced. This comes before any result is sent, also after a quarantine."""
        last = entries[-1]
        if last.may_have_diverged:  # such an entry ends its slice
            if not self.quarantine and len(entries) > 1:
                self.replay.record(entries[:-1])
            self.quarantine.add_unconfirmed(last.entry.index, now)
        if self.quarantine:
            self.quarantine.hold(partial(self.replay.record, entries), lambda: None)
        else:
            self.replay.record(entries)
        if self._state_recorder.is_enabled:
            self._state_recorder.on_applied(entries, now)
        if self._misplaced_keys.is_enabled:
            self._misplaced_keys.on_applied(entries)

    def accept_replay(self) -> list[str]:
        """Accept a replay that differs from what was acknowledged, and return a description of each difference."""
        state = self.raft.state
        accepted = [*self.replay.accept(state.snapshot.index, state.log.last.index), *self.deployer.accept()]
        state.fence.cancel_request()
        self.raft.state.unreproduced = None
        for text in accepted:
            self._on_event(f"an operator has accepted that {text}", {})
        self.context.schedule_full_run()
        return accepted

    def record_final_state(self) -> None:
        """Record the state of a node that stops without an error."""
        self._state_recorder.close()

    def _entry_applied(self, applied: Applied, now: Micros) -> None:
        if self._failpoints.armed:
            self._failpoints.hit_now("applying.before_report")
        entry = applied.entry
        self.snapshot_schedule.count_entry(entry.size)
        if not self._restoring:
            self.counts.count_applied(entry.index, len(applied.results), self.context.clock.monotonic())
        if entry.index >= self.raft.state.applied:
            self._report_origin(now)
            self.raft.applied(entry.index, applied.digest, now)
        self.state_digests.on_applied(entry, self.applier, recent=entry.index > self._replay_to)
        self.deployer.on_applied(entry, now)
        self.proposals.answer_callers(entry, applied.replies)

    def on_followed(self, entry: Entry, digest: int) -> None:
        """Note an entry that a standby's helper has applied."""
        if entry.index >= self.raft.state.applied:
            now = self.context.clock.monotonic()
            self._report_origin(now)
            self.raft.applied(entry.index, digest, now)

    # -- snapshots

    @property
    def _is_trusted(self) -> bool:
        return not (self.raft.state.fence.reason or self.raft.state.fence.wants_state)

    def _capture_checkpoint(self, now: Micros) -> None:
        if self._is_trusted and not self.replay.has_fault and self.apply_queue.can_capture:
            self.snapshot_schedule.capture_checkpoint(now)

    def snapshot_for_crossing(self, at: EntryId) -> None:
        """Take a snapshot at a crossing's mark, for the standbys that cannot run the old code."""
        if (
            self.applied == at.index > self.raft.state.snapshot.index
            and not self.snapshot_schedule.progress.writing
        ):
            self.snapshot_schedule.request(by_capture=True)

    async def snapshot_before_stop(self) -> None:
        """Take a last snapshot if no helper could run this class, so that changed code has nothing to replay."""
        codes, schedule = self.context.codes, self.snapshot_schedule
        if (
            codes is None
            or self.applier.deployment is None
            or codes.can_keep(self.applier.class_versions.make)
        ):
            return
        await schedule.wait_until_idle()
        await self.apply_queue.wait_until_idle()
        if self.applied > self.raft.state.snapshot.index:
            schedule.request(by_capture=True)
            self._take_snapshot(self.context.clock.monotonic())
            await schedule.wait_until_idle()

    def _take_snapshot(self, now: Micros) -> None:
        schedule, work = self.snapshot_schedule, None
        if not self._is_trusted or self.is_standby or not self.deployer.marks.is_verified:
            return
        if self.replay.has_fault:
            if self.apply_queue.can_capture:
                work = schedule.begin_export(now, self.replay.last_state)
        elif schedule.due(now) and self.apply_queue.can_capture:
            work = schedule.begin_snapshot(self.applier, now, self.replay.last_state)
        if work is not None:
            self.context.start_background(work)

    # -- status

    @property
    def serving(self) -> bool:
        """Whether the replica is not fenced, has applied everything committed at startup, and knows a leader."""
        if self.is_standby:
            return self.deployer.is_serving_by_proxy
        return not self.raft.state.fence.reason and self._caught_up and self.raft.leader is not None

    @property
    def is_standby(self) -> bool:
        """Whether the node's code is not in force, so that the replica only votes and stores entries."""
        return self.deployer.standby is not None

    def for_callers(self, problem: str | None) -> str:
        """Return why the replica cannot apply entries, as any caller may read it. A problem may quote stored data."""
        if problem and self.context.has_access_list:
            return "it cannot apply entries at the moment (`raftlog status` shows an administrator why)"
        return problem or ""

    @property
    def _code_obstacle(self) -> str | None:
        if self.is_standby:
            return self.deployer.problem or "its code is not in force yet"
        return None if self.deployer.marks.is_verified else "it has yet to verify its state against the log"

    @property
    def _caught_up(self) -> bool:
        """Whether the state includes every entry that was known to be committed at startup."""
        return (
            self.apply_queue.can_serve and self.applied >= self._replay_to and self.deployer.marks.is_verified
        )

    @property
    def replays_to(self) -> Index | None:
        """The index that the replica must apply before it serves; None once that index is applied, or after a halt."""
        standby = self.deployer.standby
        is_replaying = self.replay.mismatch is None and not (standby is not None and standby.why_no_state)
        return self._replay_to if is_replaying and self.applied < self._replay_to else None

    @property
    def idle(self) -> bool:
        """Whether no command, read or query is pending."""
        has_waiting_results = self.quarantine.deadline is not None or self.apply_queue.queries.waiting
        return not (self.proposals or self._reads or has_waiting_results)

    @property
    def membership(self) -> Membership:
        """The membership that is currently in effect."""
        return self.raft.state.membership

    @property
    def applied(self) -> Index:
        """The index of the last applied entry."""
        return self.apply_queue.applied

    @property
    def size(self) -> int:
        """The approximate bytes that a new replica would have to copy, or that this new replica has copied so far."""
        newest = self.context.wal.snapshots.newest(self.group)
        snapshot = self._fetcher.received_bytes if newest is None else newest.size
        events = 0 if self.apply_queue.events is None else self.apply_queue.events.stored_bytes
        return snapshot + events + self.snapshot_schedule.bytes_since_snapshot

    def reflected_at(self, position: Position) -> Index:
        """Return the highest index that any result so far may reflect, including results relayed from a leader.

        `position` is the state's position: a large entry is applied in slices, so its first commands are visible
        early.
        """
        partly_applied = position.index if position.ordinal else 0
        return max(self.apply_queue.max_applied, partly_applied, self.proposals.reflected)

    def status(self) -> Status:
        return self.raft.status()

    @property
    def waiting_reads(self) -> int:
        return len(self._reads)

    def handler_statuses(self) -> tuple[HandlerStatus, ...]:
        if not (outbox := self.applier.outbox).queues:
            return ()
        now = max(self.applier.log_time, self.context.clock.wall())
        return tuple(outbox.statuses(self.applied, now, self.membership.restored_at))

    def closing(self) -> Result:
        """Return the error reply for requests during shutdown, which names the leader."""
        return self._errors.closing()

    @property
    def leader_address(self) -> str | None:
        """The leader's client address; None if the leader is this node or unknown."""
        return self._errors.leader_address


class NoSuchGroup(KeyError):
    """This node does not run the group: the group was removed, or has not been opened here yet."""

    def __str__(self) -> str:
        return f"this node has no group {self.args[0]}"


class Replicas(dict[GroupId, Replica]):
    """A node's replicas by group. Looking up a missing group raises `NoSuchGroup`.

    Group 0 always exists. Any other group may be gone after any `await`.
    """

    def __missing__(self, group: GroupId) -> Replica:
        raise NoSuchGroup(group)


class ApplyDeferral:
    """Decides when a follower may postpone applying committed entries, in order to apply them in batches.

    The leader waits only for a follower's acknowledgements, and an extra run costs more than an extra entry in a
    run. So a follower applies after its write has finished, and under load at most once per `Settings.pause`.

    Invariant: nothing is deferred while a read waits, or beyond the next run, which each heartbeat triggers.
    """

    def __init__(self, context: GroupContext, group: GroupId, queue: ApplyQueue, reads: Sized) -> None:
        self._context = context
        self._group = group
        self._queue = queue
        self._reads = reads
        self.until: Micros = 0
        """The end of the pause that began when entries were last applied."""

    def needs_run(self, now: Micros) -> bool:
        """Return whether the replica must run now. If not, the end of a write or a heartbeat triggers the run."""
        if self._context.wal.full:
            return True  # only a run tells the core how much room is left
        unapplied = self._queue.target_index - self._queue.applier.applied.index
        if unapplied <= 0:
            return False
        if self._reads or unapplied > MAX_DEFERRED_ENTRIES:
            return True
        return now >= self.until and not self._context.writer.is_writing(self._group)
