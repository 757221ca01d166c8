"""`ProposalQueue`: batches commands into log entries on the leader, and forwards them to the leader elsewhere.

Each replica has one queue. `submit` adds commands, `propose` drains the queue in each run of the replica, and
`answer_callers` delivers the results once an entry is applied.

Responses are batched too, because splitting them produces smaller entries and lowers throughput.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from raftlog.core.entry import Command, Entry, encode_commands
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.core.ready import Busy, NoSpace, NotLeader, Proposed
from raftlog.core.settings import Settings
from raftlog.machine.call_errors import CallTooLarge
from raftlog.machine.event import history_of
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import GROUPS, MACHINE, TIMERS
from raftlog.node.calls.batches import (
    CommandBatch,
    CommandQueue,
    Done,
    Proposals,
    batch_size,
    split_into_batches,
)
from raftlog.node.calls.command_versions import CommandVersions
from raftlog.node.calls.dry_runs import DryRuns
from raftlog.node.calls.error_replies import ErrorReplies, reject_all
from raftlog.node.calls.forwarding import ForwardDeduplicator, Forwards, reply_to
from raftlog.node.calls.handler_gate import HandlerGate
from raftlog.node.calls.leader_feed import LeaderFeed
from raftlog.node.calls.secret_declaration import SecretDeclaration
from raftlog.node.calls.shard_declaration import NumbersDeclaration, ShardDeclaration
from raftlog.node.context import GroupContext
from raftlog.node.limits import NodeLimits
from raftlog.node.membership.leadership_transfer import ELECTION_HEARTBEATS, TransferTracker
from raftlog.node.reporting.metrics import GroupCounts
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.peer.port import Forward, ForwardReply

BATCHING_THRESHOLD = 32
"""The number of in-flight commands at which the leader starts to delay new commands in order to batch them."""
MAX_BATCHING_DELAY: Micros = 20_000
"""The max delay for batching, so that entries are still pipelined on a high-latency network."""
MAX_EXPECTED_DELAY: Micros = 50_000
"""The max time between two entries while the state machine expects more commands (`LeaderView.expects_commands`)."""
LOST = "this node lost its leadership before the command was committed"
FORWARD_TIMEOUT = 5
"""Election timeouts after which an unanswered forward times out."""

_UNCONFIRMED_REPLY = refusal(
    Kind.UNKNOWN, "a command failed on this node, and no quorum has confirmed the result: ask again"
)


class ProposalQueue:
    """The commands of one group that have arrived at this node and have no result yet.

    Invariants: each command is either queued, in an entry proposed by this node, or forwarded; a command is
    forwarded at most once; each batch is answered exactly once.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        transfer: TransferTracker,
        *,
        settings: Settings,
        limits: NodeLimits,
        errors: ErrorReplies,
        state: ReplicaState,
        command_versions: CommandVersions,
        counts: GroupCounts,
    ) -> None:
        self._context = context
        self._failpoints = context.failpoints
        self._group = group
        self._raft = raft
        self._transfer = transfer
        self._settings = settings
        self._limits = limits
        self._errors = errors
        self._apply_queue = apply_queue = state.apply_queue
        self._state = state
        self._command_versions = command_versions
        self._counts = counts
        self._queue = CommandQueue(limits.queue)
        self._proposals = Proposals()
        self._forwards = Forwards(context.boot, limits.forwarded, ELECTION_HEARTBEATS * settings.heartbeat)
        self.feed = LeaderFeed(
            context, raft, apply_queue, int((FORWARD_TIMEOUT - 0.5) * settings.election_timeout), limits.queue
        )
        self.feed.view.submit = self._submit_own
        self._dry_runs = DryRuns(state, context.schedule_run)
        self._applier = apply_queue.applier
        self.handlers = HandlerGate(
            raft, self._applier, errors, lambda: history_of(context.cluster_id, group)
        )
        self._secret = SecretDeclaration(context, raft, self._applier)
        self._declarations = (
            self._secret,
            NumbersDeclaration(raft, self._applier, lambda: context.wal.listed),
            ShardDeclaration(raft, self._applier, lambda: context.wal.listed),
            self.handlers,
        )
        """The declarations that a leader appends before its other commands, in this order."""
        self._arrivals = ForwardDeduplicator()
        self._has_unchecked = False
        """Whether commands were queued while the node's class was not in force, and so were not validated."""
        self._has_checked = False
        """Whether queued commands were validated while the node's class was in force."""
        self._was_leading = False
        self._batching_deadline: Micros = 0
        self._expected_deadline: Micros = 0
        self._write_deadline: Micros | None = None
        """Until when queued commands wait for an in-flight write; None if none have waited since the last entry."""
        self._held_back_until: Micros | None = None
        """Until when queued commands are delayed for batching; None if none are delayed."""
        self._handover_deadline: Micros | None = None
        """When to stop waiting for the entries that this node proposed before it transferred leadership."""

    def __bool__(self) -> bool:
        """Return whether any command waits for its result."""
        return bool(self._queue or self._proposals or self._forwards or self.feed.gate or self._dry_runs.size)

    @property
    def has_queued(self) -> bool:
        """Whether commands wait to be proposed."""
        return bool(self._queue)

    @property
    def reflected(self) -> Index:
        """The highest index that the results of forwarded commands may reflect."""
        return self._forwards.reflected

    @property
    def unapplied_commands(self) -> int:
        """The number of commands that this node has proposed and not applied yet."""
        return self._proposals.commands

    @property
    def queues(self) -> Mapping[str, int]:
        """The bytes of queued commands and of forwarded commands, by queue name."""
        return {
            "commands": self._queue.size + self.feed.gate.size + self._dry_runs.size,
            "forwards": self._forwards.size,
        }

    @property
    def deadline(self) -> Micros | None:
        """The time of the next batching or handover timeout, if any."""
        due = [time for time in (self._held_back_until, self._handover_deadline) if time is not None]
        return min(due, default=None)

    # -- incoming commands and replies

    def submit(self, commands: Sequence[Command], done: Done, origin: NodeId | None = None) -> None:
        """Queue commands for the log; `done` is called once, now or later."""
        size = batch_size(commands)
        if (size > self._limits.command and (rejections := self._oversized(commands))) or (
            (self._applier.outbox.full or self.handlers.is_draining)
            and (rejections := self.handlers.rejections(commands))
        ):
            # The remaining commands go through the checks again.
            _submit_accepted(rejections, commands, done, partial(self.submit, origin=origin))
            return
        if (admission_of := self.feed.view.admission_of) is not None and self._raft.leads:
            proceed = partial(self._submit_admitted, commands, done, origin)
            if self.feed.gate.hold(commands, admission_of, proceed, is_forwarded=origin is not None):
                return
        self._enqueue(commands, done, origin, size)

    def _submit_admitted(
        self, commands: Sequence[Command], done: Done, origin: NodeId | None, rejections: Mapping[int, Result]
    ) -> None:
        def enqueue(accepted: Sequence[Command], done: Done) -> None:
            self._enqueue(accepted, done, origin, batch_size(accepted))

        if len(rejections) < len(commands):  # the membership may have changed during the wait
            rejections = {**self._command_versions.rejections(commands), **rejections}
        _submit_accepted(rejections, commands, done, enqueue)

    def _submit_own(self, body: bytes) -> None:
        version = self._apply_queue.applier.machine.version
        self.submit([Command(0, 0, 0, MACHINE, version, body)], lambda results: None)
        self._context.schedule_run()

    def _enqueue(self, commands: Sequence[Command], done: Done, origin: NodeId | None, size: int) -> None:
        if self.feed.view.on_change is not None:
            done = self.feed.track(commands, done)
        if (query_of := self.feed.view.dry_run_of) is not None and self._raft.leads:
            if self._dry_runs.size >= self._limits.queue:
                done([self._errors.busy("too many commands wait for their dry runs")] * len(commands))
                return
            if self._dry_runs.hold(commands, query_of, partial(self._put_tried, done, origin)):
                return
        self._put(commands, done, origin, size)

    def _put_tried(
        self, done: Done, origin: NodeId | None, commands: Sequence[Command], rejections: Mapping[int, Result]
    ) -> None:
        def put(accepted: Sequence[Command], done: Done) -> None:
            self._put(accepted, done, origin, batch_size(accepted))

        # The membership may have changed during the wait. The checks are for clients, which may not fire timers.
        if any(command.machine != TIMERS for command in commands):
            rejections = {**self._command_versions.rejections(commands), **rejections}
        _submit_accepted(rejections, commands, done, put)

    def _put(self, commands: Sequence[Command], done: Done, origin: NodeId | None, size: int) -> None:
        parts = split_into_batches(commands, size, done, origin, self._limits.entry_target)
        self._has_checked = self._state.may.validate or (self._has_checked and bool(self._queue))
        if not self._queue.put(parts):
            done([self._errors.busy("too many commands wait here already")] * len(commands))

    def _oversized(self, commands: Sequence[Command]) -> Mapping[int, Result]:
        limit = self._limits.command
        return {
            position: refusal(Kind.FAILED, CallTooLarge("", len(command.body), limit).refusal.reason)
            for position, command in enumerate(commands)
            if len(command.body) > limit
        }

    def submit_forwarded(
        self, sender: NodeId, forward: Forward, commands: Sequence[Command], refused: Result | None = None
    ) -> None:
        """Queue commands that another node has forwarded, or reject them all with `refused`.

        The leader first validates the commands against its own state machine class. The sender may run a later
        release, and an unknown command would stop every node on the leader's release from applying.
        """
        if self._failpoints.armed and self._failpoints.fails("forwards.before_take"):
            return
        if not self._arrivals.is_new(sender, forward.id):
            return

        def answer(results: Sequence[Result]) -> None:
            if self._failpoints.armed and self._failpoints.fails("forwards.before_reply"):
                return
            applied = self._apply_queue.applied
            reply = reply_to(forward, results, applied, leader=self._errors.own_address)
            self._context.send(reply, sender)

        if refused is None and self._may_be_misrouted(forward, commands):
            reason = "the forwarding node does not know the cluster's other state machines yet"
            refused = self._errors.rejected(reason, self._settings.heartbeat)
        if refused is not None:
            answer([refused] * len(commands))
            return
        commands = self._command_versions.signatures.stamp_forwarded(commands, forward)
        if self._state.may.take_calls and (rejections := self._command_versions.rejections(commands)):
            _submit_accepted(rejections, commands, answer, partial(self.submit, origin=sender))
        else:
            self.submit(commands, answer, sender)

    def _may_be_misrouted(self, forward: Forward, commands: Sequence[Command]) -> bool:
        """Return whether the commands may be meant for another group, which the forwarding node did not know of."""
        if forward.knows_groups or self._group != META_GROUP:
            return False
        # The shards of the first state machine do not count: group 0 has their keys until its seal rejects commands.
        has_other_machines = any(
            listed.removed_names or not all(group.is_first for group in listed.groups)
            for listed in (self._context.wal.listed, self._applier.group_list)
        )
        return has_other_machines and any(command.machine != GROUPS for command in commands)

    @property
    def _knows_groups(self) -> bool:
        return bool(self._context.wal.listed.changes or self._apply_queue.applier.group_list.changes)

    def deliver_reply(self, sender: NodeId, reply: ForwardReply) -> None:
        """Pass the leader's results for forwarded commands to their callers."""
        if self._failpoints.armed and self._failpoints.fails("forwards.before_answer"):
            return
        self._forwards.deliver_reply(sender, reply)

    # -- into the log

    def propose(self, now: Micros) -> None:
        """Propose the queued commands if this node leads, or else forward or reject them.

        The leader delays commands to batch them, up to one full entry, when that costs little: during an in-flight
        write they could not be written anyway, and under load one large entry is cheaper than many small entries.
        """
        queue, target = self._queue, self._limits.entry_target
        self._held_back_until = None
        if self._dry_runs.size and not self._apply_queue.running:
            self._dry_runs.advance(is_settled=not (queue or self._proposals))
        if not queue.size:
            return
        if self._state.may.validate:
            self._command_versions.recheck(queue, is_due=self._has_unchecked)
            self._has_unchecked = False
        else:
            self._has_unchecked = True
        while queue and not self._transfer.is_changing_leader:
            if self._state.level_gate.is_closed and (reason := self._why_gated):
                if self._raft.leads and now < self.feed.elected_at + self._settings.election_timeout:
                    return  # a small group passes the gate in a moment
                reject_all(queue.pop_batches(target), self._errors.rejected(reason, self._settings.heartbeat))
            elif not self._raft.leads:
                self._forward(queue.pop_batches(target), now)
            elif self._state.keeper.holds_commands:
                if not (reason := self._state.keeper.why_stuck):
                    return
                reject_all(queue.pop_batches(target), self._errors.rejected(reason, self._settings.heartbeat))
            elif self._secret.holds_commands:
                self._context.schedule_full_run_at(now + self._settings.heartbeat // 4, now)
                return
            elif queue.size < target and (until := self._held_until(now)) is not None:
                self._held_back_until = until
                self._context.schedule_full_run_at(until, now)
                return
            else:
                self._propose_entry(queue.pop_batches(target), now)

    @property
    def _why_gated(self) -> str:
        """Why the level gate lets no command pass, or "". Once the level has risen, a follower forwards commands."""
        is_gated = self._raft.leads or self._raft.state.is_behind_gate
        reason = self._state.level_gate.why_closed if is_gated else ""
        return reason and f"this node takes no commands yet, because {reason}"

    def _held_until(self, now: Micros) -> Micros | None:
        """Return the time until which to delay the queued commands, or None to propose them now."""
        if self._waits_for_a_write(now):
            return self._write_deadline
        if self.feed.view.expects_commands() and now < self._expected_deadline:
            return self._expected_deadline
        return self._batching_deadline if self._should_batch(now) else None

    def _waits_for_a_write(self, now: Micros) -> bool:
        """Return whether to wait for an in-flight write, which commands do for at most one heartbeat interval.

        A leader whose disk hangs must keep proposing: it steps down once its followers have stored entries that it
        has not.
        """
        if not self._context.writer.is_writing(self._group):
            return False
        if self._write_deadline is None:
            self._write_deadline = now + self._settings.heartbeat
        return now < self._write_deadline

    def _should_batch(self, now: Micros) -> bool:
        """Return whether enough commands are in flight that new commands should wait briefly and be batched.

        The threshold is three entries: one being replicated, one being written, and one being applied. In
        measurements, fewer left processors idle, and more cost more than they gained.
        """
        in_flight = self._proposals
        return (
            len(in_flight) >= 3 and in_flight.commands >= BATCHING_THRESHOLD and now < self._batching_deadline
        )

    def propose_declarations(self, now: Micros) -> Busy | NoSpace | NotLeader | None:
        """Propose the due declarations of secret, shard and handlers. Return why no command may follow, or None."""
        for declaration in self._declarations:
            if not declaration.may_be_due or (due := declaration.due_declaration()) is None:
                continue
            if self._state.keeper.holds_commands:
                return Busy(self._settings.heartbeat)
            if not isinstance(outcome := self._raft.propose(encode_commands([due]), now), Proposed):
                return outcome
            declaration.declared_in = self._raft.state.term
        return None

    def _propose_entry(self, batches: Sequence[CommandBatch], now: Micros) -> None:
        self._write_deadline = None
        commands = (
            batches[0].commands
            if len(batches) == 1
            else [command for part in batches for command in part.commands]
        )
        if self._failpoints.armed and self._failpoints.fails("replica.before_propose"):
            reject_all(batches, self._errors.busy("a failpoint is armed"))
            return
        commands = self._command_versions.in_group_version(commands)
        match self.propose_declarations(now) or self._raft.propose(encode_commands(commands), now):
            case Proposed(id=id):
                if self._failpoints.armed:
                    self._failpoints.hit_now("replica.after_propose")
                self._proposals.add(id, commands, batches)
                self._counts.count_proposed(id.index, len(commands), now)
                self._batching_deadline = now + MAX_BATCHING_DELAY
                self._expected_deadline = now + MAX_EXPECTED_DELAY
            case Busy(retry_after=retry_after):
                reject_all(batches, self._errors.busy("too much is uncommitted", retry_after))
            case NoSpace(nodes=nodes, retry_after=retry_after):
                reject_all(batches, self._errors.no_space(nodes, retry_after))
            case NotLeader():
                reject_all(batches, self._errors.not_leader())

    # -- to the leader

    def _forward(self, batches: Sequence[CommandBatch], now: Micros) -> None:
        """Forward batches from this node's clients to the leader, and reject batches that were forwarded already."""
        leader = self._raft.leader
        refused = [part for part in batches if leader is None or part.origin is not None]
        reject_all(refused, self._errors.not_leader())
        local_batches = [part for part in batches if leader is not None and part.origin is None]
        if leader is None or not local_batches:
            return
        if self._forwards.full:
            reject_all(local_batches, self._errors.busy("too many commands are on their way to the leader"))
            return
        until = now + FORWARD_TIMEOUT * self._settings.election_timeout
        check = self._command_versions.signatures
        signatures, logic = (check.own_declaration, check.own_logic) if self._has_checked else (b"", 0)
        forward = self._forwards.make(
            self._group,
            local_batches,
            leader,
            until,
            knows_groups=self._knows_groups,
            signatures=signatures,
            logic=logic,
        )
        points = self._failpoints
        is_dropped = points.armed and points.fails("forwards.before_send")
        if is_dropped or not self._context.send(forward, leader):
            self._forwards.reject_unsent(forward.id, self._errors.unreachable())
        elif points.armed:
            points.hit_now("forwards.after_send")

    # -- results and timeouts

    def commands_of(self, entry: Entry) -> Sequence[Command] | None:
        """Return the commands of an entry that this node proposed, to save decoding them, or else None."""
        proposal = self._proposals.peek(entry.index)
        return proposal.commands if proposal is not None and proposal.term == entry.term else None

    def answer_callers(self, entry: Entry, results: Sequence[Result]) -> None:
        """Answer the callers whose commands were proposed at the index of an applied entry."""
        proposal = self._proposals.pop(entry.index)
        if proposal is None:
            return
        if self._failpoints.armed and self._failpoints.fails("applying.before_answer"):
            proposal.reject(refusal(Kind.UNKNOWN, "a failpoint is armed; it may have happened"))
        elif proposal.term != entry.term:
            proposal.reject(
                self._errors.rejected("another leader's entry took its place in the log; it did not happen")
            )
        elif not self._state.may.share:
            proposal.reject(
                refusal(
                    Kind.UNKNOWN,
                    "this node is fenced: the command was applied; ask another node for its result",
                )
            )
        else:
            self._state.when_confirmed(
                partial(proposal.deliver_results, results), partial(proposal.reject, _UNCONFIRMED_REPLY)
            )

    def check_leadership(self, now: Micros) -> None:
        """Report the outcome of pending proposals as unknown if this node has lost leadership.

        The next leader may still commit those proposals. After a leadership transfer the new leader has all the
        entries and commits them promptly, so the callers keep waiting.
        """
        if self._raft.leads is self._was_leading:
            return
        self._was_leading = not self._was_leading
        self.feed.elected_at = now
        if not self._was_leading:
            self._dry_runs.release_all()
            self.feed.gate.release_all()
        if self._was_leading or not self._transfer.handed_over:
            self._abandon_proposals(LOST)
        elif self._proposals:
            self._handover_deadline = now + self._settings.election_timeout

    def expire_overdue(self, now: Micros) -> None:
        """Time out proposals from before a leadership transfer, and forwards to a replaced or silent leader."""
        if self._handover_deadline is not None and now >= self._handover_deadline:
            self._abandon_proposals(LOST)
        self._forwards.expire_overdue(now, self._raft.leader)

    def abandon_repeatable_forwards(self, leader: NodeId) -> None:
        self._forwards.abandon_repeatable(leader)

    def abandon_proposals(self) -> None:
        """Report the outcome of all proposed commands as unknown, because this node will not apply them."""
        self._abandon_proposals(LOST)

    def abandon_forwards(self) -> None:
        """Report the outcome of all forwarded commands as unknown."""
        self._forwards.abandon()

    def close(self, reason: str, retry_after: Micros = 0) -> None:
        """Answer all waiting callers with an error."""
        rejection = self._errors.rejected(f"{reason}; the command was not proposed", retry_after)
        self.feed.gate.release_all(rejection)
        self._dry_runs.release_all()
        while self._queue:
            for batch in self._queue.pop_batches(self._limits.queue):
                batch.reject(rejection)
        self._abandon_proposals(f"{reason} before the command was committed")
        self._forwards.abandon()

    def _abandon_proposals(self, reason: str) -> None:
        self._handover_deadline = None
        unknown = refusal(Kind.UNKNOWN, f"{reason}; it may have happened", leader=self._errors.leader_address)
        for proposal in self._proposals.abandon():
            proposal.reject(unknown)


def _submit_accepted(
    rejections: Mapping[int, Result],
    commands: Sequence[Command],
    done: Done,
    submit: Callable[[Sequence[Command], Done], None],
) -> None:
    """Submit the commands that are not in `rejections`, and merge their results with those, in order."""

    def together(results: Sequence[Result]) -> None:
        rest = iter(results)
        done(
            [
                Result(Kind.FAILED, rejections[position].body) if position in rejections else next(rest)
                for position in range(len(commands))
            ]
        )

    if accepted := [command for position, command in enumerate(commands) if position not in rejections]:
        submit(accepted, together)
    else:
        together(())
