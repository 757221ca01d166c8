"""`Replica`: one Raft group on one node. Feeds inputs to the Raft core, and performs the effects that it requests.

`Node` passes in messages and requests, and calls `Replica.run_once` when the replica has work. A run proposes
queued commands, requests read indexes, performs the core's `Ready`, and applies committed entries. `LogWriter`
calls `Replica.on_durable` after each sync.

`ReplicaState` owns the state, and says what the replica may do with it. `state.keeper` is the `CodeKeeper`, the hook
through which deployments take over while the log names other code than the node's class. The default never does.
"""

import asyncio
from collections.abc import Callable, Sequence, Sized
from functools import partial
from random import Random
from typing import Final

from raftlog.core.entry import CommandId, EntryKind
from raftlog.core.ids import GroupId, Index, Micros, NodeId
from raftlog.core.membership import Membership
from raftlog.core.message import AppendRequest, Heartbeat, Message, TimeoutNow, VoteRequest
from raftlog.core.persistent_state import Recovered
from raftlog.core.raft import Raft
from raftlog.core.ready import NoStateRight, Ready, RoleChanged, StatesDiffer, TransferEnded
from raftlog.core.settings import Settings
from raftlog.core.status import Status
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.event import Position
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.node.applying.machine_thread import INTERRUPT_SECONDS
from raftlog.node.applying.quota import QuotaWatch
from raftlog.node.calls.blocked_machine import BlockedMachineHandler
from raftlog.node.calls.command_versions import CommandVersions
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.node.calls.proposals import FORWARD_TIMEOUT, ProposalQueue
from raftlog.node.calls.replica_reads import ReplicaReads
from raftlog.node.calls.scheduled_commands import SessionExpiry, TimerSchedule
from raftlog.node.calls.signature_check import SignatureCheck
from raftlog.node.calls.watch_budget import WatchBudget
from raftlog.node.calls.watches import Watches
from raftlog.node.context import GroupContext
from raftlog.node.extension import CallObserver
from raftlog.node.limits import NodeLimits
from raftlog.node.membership.leadership_transfer import TransferTracker
from raftlog.node.replica_health import ReplicaHealth
from raftlog.node.reporting.conditions import Reporter
from raftlog.node.reporting.core_logging import log_event
from raftlog.node.reporting.metrics import GroupCounts
from raftlog.node.snapshots.retention import Retention
from raftlog.node.state.apply_queue import Applied, ApplyQueue
from raftlog.node.state.replica_state import ReplicaState
from raftlog.node.state.standing import Standing
from raftlog.node.state.state_comparison import StateDigests
from raftlog.node.state.table_space import TableSpace
from raftlog.transport.peer.connection_log import OnEvent

MAX_DEFERRED_ENTRIES: Final = 16
"""The max number of committed entries that a follower leaves unapplied in order to apply them as a batch."""


class Replica:
    """Drives one `Raft` core: feeds inputs to the core, and performs its effects in order.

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
        self._settings = settings
        self.on_event = on_event
        self.counts = GroupCounts()
        self._leader_changed = asyncio.Event()
        core = partial(Raft, node=node, group=group, settings=settings, random=random, now=now)
        self.state = ReplicaState(
            context,
            group,
            core,
            recovered,
            machine,
            limits=limits,
            retention=retention,
            skipped=skipped,
            on_event=on_event,
            quorum_timeout=FORWARD_TIMEOUT * settings.election_timeout,
        )
        self.raft, self.applier = self.state.raft, self.state.applier
        self.apply_queue, self.snapshot_schedule = self.state.apply_queue, self.state.snapshot_schedule
        if context.wal.listed.placement_of(group) is not None:
            self.on_placed()
        self.health = ReplicaHealth(self.state, lambda: self.state.keeper.is_serving_by_proxy)
        self.table_space = TableSpace(self.state)
        self.state_digests = StateDigests(context, group, self.raft)
        # The components that take commands and reads from their arrival to their reply.
        self._errors = ErrorReplies(
            node,
            group,
            self.raft,
            settings.heartbeat,
            lambda: self.for_callers(
                self.apply_queue.problem or self.state.keeper.obstacle or self.state.level_gate.why_closed
            ),
        )
        self.signatures = SignatureCheck(
            self.raft,
            self.applier,
            lambda: self.state.may.validate,
            lambda: Standing.RESTORING in self.state.standings,
        )
        self.command_versions = CommandVersions(self.raft, self.applier, self._errors, self.signatures)
        self.transfer = TransferTracker(self.raft, node, settings)
        self.proposals = ProposalQueue(
            context,
            group,
            self.raft,
            self.transfer,
            settings=settings,
            limits=limits,
            errors=self._errors,
            state=self.state,
            command_versions=self.command_versions,
            counts=self.counts,
        )
        self._expiry = SessionExpiry(self.raft, self.proposals.submit)
        self.timer_schedule = TimerSchedule(self.state, self.proposals)
        self.reads = ReplicaReads(self.state, self.transfer, self._errors, self.counts, limits.reads)
        self._reads = self.reads.queue
        self.watch_budget = WatchBudget(context.watch_memory)
        self.watches: Watches | None = None
        """None while no query is watched."""
        self._deferral = ApplyDeferral(context, group, self.apply_queue, self._reads)
        self._blocked_handler = BlockedMachineHandler(
            self.raft, self.apply_queue, self._reads, self.transfer, self._errors.cannot_apply
        )
        self.quota = QuotaWatch(group, self.applier, context.skipped_checks)
        self.call_observer: CallObserver | None = None
        self.after_apply: list[Callable[[], object]] = []
        """Called whenever the replica has applied entries."""
        self.reporters: list[Reporter] = [
            self.state,
            self.signatures,
            self.quota,
            self.apply_queue.table_watch,
            self.table_space,
            self.timer_schedule,
        ]
        """The components whose conditions operators see."""
        # The progress that the replica remembers between runs.
        self._pause_end: Micros | None = None
        """When the slower followers of this leader are due to get their batch, as of the last run."""
        self.has_ended = False
        """Whether the replica was removed or has failed. Queued writes may finish, but no new effect is performed."""
        self._leadership = self.raft.leadership
        """The core's leadership at the last run, to detect leader changes."""
        self._change_waiters: dict[asyncio.Future[None], tuple[Index, NodeId | None]] = {}
        """Futures to resolve when (applied index, leader) differs from the stored pair. Each waiter removes its own."""

    def start(self) -> None:
        """Begin restoring the state, and schedule the first run."""
        self.state.start()
        if traits_of(self.applier.class_versions.newest).shares_rows:
            self.context.start_background(self.table_space.run())
        self.context.schedule_full_run()

    def on_placed(self) -> None:
        """Keep skipped commands from new replicas, whose nodes may not know that operators have skipped them."""
        self.raft.constrain(skipped_entries=tuple(command.entry for command in self.applier.skipped))

    async def end(
        self, reason: str = "its state machine was removed from the cluster", retry_after: Micros = 0
    ) -> None:
        """Shut down a removed replica: answer all callers, and wait until the replica no longer uses any file."""
        self.has_ended = True
        self.close(reason, retry_after)
        self.context.writer.discard(self.group)
        await self.snapshot_schedule.end()
        await self.context.cancel_tasks()
        await self.state.fetcher.drop_incomplete()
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
        self.state.resume_if_repaired()
        # Fast path: the leader is waiting for this follower, so do not wait for the scheduler.
        leader_waits = type(message) is AppendRequest or (type(message) is Heartbeat and message.for_reads)
        if leader_waits and self.raft.leadership is self._leadership and not self.raft.leads:
            return self._respond_immediately()
        return self.raft.has_ready or self.state.has_confirmed_results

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

    async def wait_for_change(self) -> None:
        """Wait until the replica applies an entry, gets or loses a leader, or is closed."""
        changed = asyncio.get_running_loop().create_future()
        self._change_waiters[changed] = self.applied, self.raft.leader
        try:
            await changed
        finally:
            del self._change_waiters[changed]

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
            self.state.deadline,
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
            self.reads.request_indexes(now)
        self._perform_ready(now)
        # Applied entries and due timers can produce more commands and effects. `|` makes both calls run.
        if self._apply(now) | self.timer_schedule.propose_due(now):
            self.proposals.propose(now)
            self._perform_ready(now)
        self.state.end_run(now, full=full)
        if full:
            self._end_full_run(now)
        if self.proposals.feed.has_changes:
            self.proposals.feed.notify()
        if self._change_waiters:
            self._wake_change_waiters((self.applied, raft.leader))
        if self.watches is not None:
            self.watches.wake()
        self._pause_end = raft.role.pause_end
        if self._pause_end is not None:
            self.context.schedule_run_at(self._pause_end, now)
        return full

    def _wake_change_waiters(self, present: tuple[Index, NodeId | None] | None) -> None:
        for waiter, seen in self._change_waiters.items():
            if seen != present and not waiter.done():
                waiter.set_result(None)

    def _start_full_run(self, now: Micros) -> None:
        """Do the work that elapsed time or a leader change has made due, before commands are proposed."""
        self.state_digests.compare_when_due(now)
        self.state.start_full_run(now)
        # Answer the callers that a leader change or a blocked state machine would leave waiting.
        self.transfer.note_leader(now)
        self.health.note_leader(now)
        self.proposals.check_leadership(now)
        self.state.keeper.run(now)
        self.transfer.note_transfer()
        self.proposals.propose_declarations(now)
        self._blocked_handler.handle_overrun(now)
        if self.raft.leads and not self.apply_queue.running and self.state.may.run_timers:
            self._expiry.expire_sessions(self.applier, now)

    def _end_full_run(self, now: Micros) -> None:
        """Time out callers that have waited too long."""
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
        self._wake_change_waiters(None)
        if self.watches is not None:
            self.watches.end()
        self.wake_leadership_watchers()
        self.state.close()
        self.proposals.close(reason, retry_after)
        self.transfer.close()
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
            self.state.load(load)
        if ready.install is not None:
            self.state.install(ready.install)
        # Only note the commit index here. `_apply` applies the entries in time slices.
        if ready.apply is not None:
            self.apply_queue.target_index = ready.apply.last
            self.counts.count_committed(ready.apply.last, now)
        for read in ready.reads:
            self.reads.on_read_index(read)
        if ready.snapshot_wanted:
            self.snapshot_schedule.request()
        if ready.fetch is not None:
            self.state.fetch(ready.fetch, now)
        for event in ready.events:
            if isinstance(event, TransferEnded):
                self.transfer.record_end(event.reason)
            elif isinstance(event, RoleChanged):
                self.counts.count_role_change(event)
            elif isinstance(event, StatesDiffer):
                self.counts.differences.update(event.difference.parts or ("answers",))
            elif isinstance(event, NoStateRight):
                self.snapshot_schedule.disable_replay()
            log_event(event, self.group, self.on_event)
        if ready.events:
            self.context.schedule_full_run()
        # The transfer target never got its TimeoutNow. Report that last, because it produces another Ready.
        if dropped is not None:
            self.raft.timeout_now_dropped(dropped, now)
            self._perform_ready(now)

    # -- applying

    def _apply(self, now: Micros) -> bool:
        """Apply entries for one time slice, answer reads, and return whether the core may have new effects."""
        has_applied = self.state.apply(now, self.proposals.commands_of, self._on_applied)
        self.state.keeper.on_run()
        if self.state.step_down_if_stopped(now):
            self._reads.abandon(self._errors.cannot_apply())
            return True
        if has_applied:
            self._deferral.until = now + self._settings.pause
        if (has_applied or self._reads) and self.state.may.end_reads:
            self.reads.answer_applied(now)
        elif self._reads and (index := self.state.keeper.knows_cluster_to):
            # These are the node's own reads. No client's query runs until the own state has come that far.
            self.state.require_index(index)
            self._reads.answer_up_to(index)
        return has_applied

    def _on_applied(self, entries: Sequence[Applied], now: Micros) -> None:
        for callback in self.after_apply:
            callback()
        self.context.hash_seeds.learn(self.applier.tables.secrets.hash_seed)
        for applied in entries:
            if self._failpoints.armed:
                self._failpoints.hit_now("applying.before_report")
            entry = applied.entry
            self.snapshot_schedule.count_entry(entry.size)
            if not self.state.is_catching_up:
                self.counts.count_applied(entry.index, len(applied.results), self.context.clock.monotonic())
            self.state.report_applied(entry, applied.digest, now)
            self.state_digests.on_applied(entry, self.applier, recent=entry.index > self.state.replay_to)
            if entry.kind is EntryKind.NO_OP:
                self.state.marks.on_no_op(entry, has_caught_up=self.health.has_caught_up)
            self.state.keeper.on_applied(entry)
            self.proposals.answer_callers(entry, applied.replies)

    def accept_replay(self) -> list[str]:
        """Accept a replay that differs from what was acknowledged, and return a description of each difference."""
        accepted = [*self.state.accept_replay(), *self.state.keeper.accept()]
        for text in accepted:
            self.on_event(f"an operator has accepted that {text}", {})
        self.context.schedule_full_run()
        return accepted

    def dismiss_notices(self) -> list[str]:
        """End the notices that wait for an operator, and return their sentences."""
        dismissed = self.state.replay.dismiss_notices()
        for text in dismissed:
            self.on_event(f"an operator has dismissed the notice that {text}", {})
        return dismissed

    # -- status

    @property
    def serving(self) -> bool:
        """Whether the replica may run queries, has applied everything committed at startup, and knows a leader."""
        if not (may := self.state.may).take_calls:
            return self.state.keeper.is_serving_by_proxy
        return may.query and self.applied >= self.state.replay_to and self.raft.leader is not None

    @property
    def replays_to(self) -> Index | None:
        """The index that the replica must apply before it serves; None once that index is applied, or after a halt."""
        is_stuck = Standing.HALTED in self.state.standings or self.state.keeper.lacks_helper
        return None if is_stuck or self.applied >= self.state.replay_to else self.state.replay_to

    def for_callers(self, problem: str | None) -> str:
        """Return why the replica cannot apply entries, as any caller may read it. A problem may quote stored data."""
        if problem and self.context.has_access_list:
            return "it cannot apply entries at the moment (`raftlog status` shows an administrator why)"
        return problem or ""

    @property
    def idle(self) -> bool:
        """Whether no command, read or query is pending."""
        has_waiting_results = self.state.deadline is not None or self.apply_queue.queries.waiting
        return not (self.proposals or self._reads or has_waiting_results)

    @property
    def membership(self) -> Membership:
        """The membership that is currently in effect."""
        return self.raft.state.membership

    @property
    def client_addresses(self) -> tuple[str, ...]:
        return tuple([member.client_address for member in self.membership.members])

    @property
    def applied(self) -> Index:
        """The index of the last applied entry."""
        return self.apply_queue.applied

    @property
    def size(self) -> int:
        """The approximate bytes that a new replica would have to copy, or that this new replica has copied so far."""
        newest = self.context.wal.snapshots.newest(self.group)
        snapshot = self.state.fetcher.received_bytes if newest is None else newest.size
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
