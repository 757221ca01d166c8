"""A real node that reports each decision, write and message to the invariant checkers as it happens.

`ObservedNode` overrides a few methods of `Node`, and forwards what it sees to one `GroupObserver` for each replica.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Self

from msgspec.structs import replace

from jepsen_like.sim.disk_image import Write
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.rules.leases import counted_round
from jepsen_like.sim.machines.library import FIRST_VERSION, library_of
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.integrity import DiskIntegrity, ExpectedDisk
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.codes import report_run
from jepsen_like.sim.node.hosts.gate_check import GateCheck
from jepsen_like.sim.node.placement.replicas import OldFrame
from jepsen_like.sim.notation import KIND_NAMES
from jepsen_like.sim.verdict import Violation
from raftlog.core.deployment import Code, CodeNotice, CodeReport
from raftlog.core.digests import STANDBY_CODE, UNKNOWN_ORIGIN
from raftlog.core.entry import Entry
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import MembershipAt
from raftlog.core.membership_change import Change
from raftlog.core.message import AppendRequest, Message, VoteRequest
from raftlog.core.placement import NodeReport, ReportRequest
from raftlog.core.raft import Raft
from raftlog.core.ready import ChangeProposal, Ready, TransferAnswer
from raftlog.core.versions import LEVEL
from raftlog.core.witnesses import Witnesses
from raftlog.deploy.deployer import deployer_of
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.code_gate import CodeGate
from raftlog.machine.result import Result
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.node.calls.read_queue import ReadDone
from raftlog.node.calls.watches import Poll, Poller, Reply
from raftlog.node.log_writer import DurabilityListener, LogWriter
from raftlog.node.replica import Replica
from raftlog.node.reporting.conditions import Notice
from raftlog.shards.extension import Shards
from raftlog.storage.snapshots import Manifest
from raftlog.transport.client.watching import RESULT_KINDS, UNCHANGED
from raftlog.transport.peer.port import Forward, ForwardReply, Frame, Pulses

_FORWARDS = {Forward: "forward", ForwardReply: "forward-answer"}


class ObservedNode(Node):
    """A `Node` with invariant checks that do not change its behaviour: a violation fails the run from outside.

    A node handles many inputs in one time slice, so invariants about a single input (E22) are checked only in the
    core tier.
    """

    def __init__(
        self,
        context: NodeTierContext,
        name: str,
        integrity: DiskIntegrity,
        on_open: Callable[[GroupId], None],
        **options: Any,
    ) -> None:
        """Create the node. `on_open` is called with the id of each group that the node opens."""
        self._context = context
        self._name = name
        self._integrity = integrity
        self._on_open = on_open
        self._observers: dict[GroupId, GroupObserver] = {}
        self._silent = False
        self._is_confirmed = False
        self._known_lists = NO_GROUPS, NO_GROUPS
        """The applied group list and the durable group list, as last reported."""
        self.group_requests = 0
        """The number of unanswered operator requests to add or remove a group."""
        super().__init__(**options)
        self.writer = _ObservedWriter(
            self._observers,
            wal=self.wal,
            max_bytes=self.limits.write,
            on_event=options["on_event"],
            failpoints=self.failpoints,
        )
        self._heartbeats.receive = partial(self._receive_heartbeats, self._heartbeats.receive)  # type: ignore[method-assign]
        self.read_witnessed = partial(self._count_witnessed, self.read_witnessed)
        self.hold_polls = partial(self._observe_polls, self.hold_polls)
        context.decisions.process_started(self._id)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        # The placer exists only now. It also receives the node's own reports, which pass no connection.
        placer = self.extension(Shards).placer
        placer.receive = partial(self._receive_report, placer.receive)  # type: ignore[method-assign]
        return self

    @property
    def core(self) -> Raft:
        """The core of group 0."""
        return self.core_of(META_GROUP)

    @property
    def applier(self) -> Applier:
        """The applier of group 0."""
        return self.applier_of(META_GROUP)

    def core_of(self, group: GroupId) -> Raft:
        """Return the Raft core of an open group."""
        return self.replicas[group].raft

    def applier_of(self, group: GroupId) -> Applier:
        """Return the applier of an open group."""
        return self.replicas[group].applier

    @property
    def is_taking_snapshot(self) -> bool:
        """Whether a snapshot of any group is being taken."""
        return any(replica.snapshot_schedule.progress.writing for replica in self.replicas.values())

    def stop_reporting(self) -> None:
        """Stop all reports to the checkers, because the process is dead."""
        self._silent = True
        for observer in self._observers.values():
            observer.silent = True

    def campaign(self, group: GroupId = META_GROUP) -> None:
        """Start an election in a group immediately."""
        self.core_of(group).campaign(self.clock.monotonic())
        self.scheduler.schedule_full(group)

    def change(self, changes: Sequence[Change], *, expected: Index | None, force: bool) -> ChangeProposal:
        """Propose a membership change in group 0, as an operator would."""
        answer = self.core.propose_membership(changes, self.clock.monotonic(), expected=expected, force=force)
        self.scheduler.schedule_full(META_GROUP)
        return answer

    def transfer_leadership(self, target: NodeId | None, group: GroupId = META_GROUP) -> TransferAnswer:
        """Request a leadership transfer, as an operator does."""
        answer = self.core_of(group).transfer(target, self.clock.monotonic())
        self.scheduler.schedule_full(group)
        return answer

    def _count_witnessed(
        self, read: Callable[..., bool], group: GroupId, witnesses: Witnesses, done: ReadDone
    ) -> bool:
        if not read(group, witnesses, done):
            return False
        observed, trace = self._context.groups[group], self._context.trace
        trace.count("event/witnessed-read")
        if observed.listed is not None and observed.listed.shards:
            trace.count("event/witnessed-in-shard")
        if self.core_of(group).state.committed < len(observed.checker.log):
            trace.count("event/witnessed-at-stale-leader")
        return True

    def _observe_polls(
        self,
        hold_polls: Callable[[GroupId, Sequence[Poll]], Sequence[Poll]],
        group: GroupId,
        polls: Sequence[Poll],
    ) -> Sequence[Poll]:
        """Check that a held poll gets a result only while the replica's state may be passed on (F7)."""
        if not polls or (replica := self.replicas.get(group)) is None:
            return hold_polls(group, polls)
        fence, trace = replica.raft.state.fence, self._context.trace

        def check(result: Result) -> None:
            if result.kind in RESULT_KINDS and result != UNCHANGED and not self._silent:
                is_trusted = replica.state.may.vouch or self._is_confirmed
                if fence.active or not (replica.state.may.query and is_trusted):
                    why = "is fenced" if fence.active else "may not serve its state"
                    problem = Violation("F7", f"{self._name} answers a watcher, although it {why}")
                    self._context.fail_run(self._context.groups[group].with_name(problem))
                if not replica.raft.leads:
                    trace.count("event/watched-at-follower")

        if fence.active:
            trace.count("event/poll-at-fenced-replica")
        pollers = {poll.poller: _ObservedPoller(poll.poller, check) for poll in polls}
        return hold_polls(group, [replace(poll, poller=pollers[poll.poller]) for poll in polls])

    def open_group(self, group: GroupId, machine: Callable[[], StateMachine]) -> None:
        if self.wal.listed.cluster is not None and not self._silent:
            self._report_lists(self.wal.listed)
        super().open_group(group, machine)
        observer = self._observers[group] = GroupObserver(
            self._context, self._context.groups[group], self._id, self.core_of(group), self._integrity
        )
        observer.silent = self._silent
        observer.is_void = partial(runs_in_a_later_library, self.replicas[group])
        observer.gate = GateCheck(self._context, self._name, self.replicas[group])
        observer.start()
        self._on_open(group)
        deployer = deployer_of(self.replicas[group])
        deployer.on_applied = partial(self._report_applied, self.applier_of(group), deployer.on_applied)  # type: ignore[method-assign]
        state = self.replicas[group].state
        schedule, replay = state.snapshot_schedule, state.replay
        schedule.adopt = partial(self._report_stored_replay, group, schedule.adopt)  # type: ignore[method-assign]
        replay.add_notice = partial(self._report_notice, group, replay.add_notice)  # type: ignore[method-assign]
        hold = state.when_confirmed
        state.when_confirmed = lambda release, reject: hold(partial(self._release, release), reject)

    def _release(self, release: Callable[[], object]) -> None:
        """Pass on a result that a quorum has confirmed, although a later fault may still be unconfirmed."""
        self._is_confirmed = True
        try:
            release()
        finally:
            self._is_confirmed = False

    def _report_stored_replay(
        self, group: GroupId, adopt: Callable[[Manifest], None], manifest: Manifest
    ) -> None:
        standby = deployer_of(self.replicas[group]).standby
        if standby is not None and (replay := standby._replay) is not None and not self._silent:
            if standby.crossing is not None and self.core_of(group).leads:
                self._context.trace.count("event/crossing-led-by-standby")
            if standby.why_no_state or not replay.is_exact:
                replayed = range(self.core_of(group).state.snapshot.index + 1, replay.index + 1)
                code = replay.helper.code or self.applier_of(group).gate.code
                self._context.groups[group].machines.record_stand_in(self._name, code, replayed)
        adopt(manifest)

    def _report_notice(
        self, group: GroupId, add_notice: Callable[[Notice, str], None], name: Notice, sentence: str
    ) -> None:
        if name is Notice.STATE_UNVERIFIED and not self._silent:
            self._context.trace.count("event/state-unverified")
            self._context.groups[group].machines.excuse_stand_in(self._name)
        add_notice(name, sentence)

    def _report_applied(self, applier: Applier, on_applied: Callable[[Entry], None], entry: Entry) -> None:
        if not self._silent:
            # A removed node may not have learned the environment that the log names, and serves nobody.
            is_named = applier.gate.deployment is not None and self._context.is_member(
                self.core_of(applier.group).state.node
            )
            report_run(self._context, applier.group, self._name, _claimed_code(applier.gate), entry, is_named)
            self._context.groups[applier.group].machines.record_served(self._name, entry)
        on_applied(entry)

    async def close_group(self, group: GroupId) -> None:
        observer = self._observers[group]
        observer.has_failed = self.replicas[group].has_ended
        observer.observe()
        await super().close_group(group)
        observer.observe()  # a write that ends meanwhile may commit entries, which an archiver then copies

    def send(self, frame: Frame, to: NodeId) -> bool:
        if not self._silent and not isinstance(
            frame, Pulses | GroupList | MembershipAt | ReportRequest | NodeReport | CodeReport | CodeNotice
        ):
            if isinstance(frame, Forward | ForwardReply):
                self._context.trace.sending(_FORWARDS[type(frame)], frame)
            else:
                self._context.trace.sending(KIND_NAMES[type(frame)], frame)
                self._observers[frame.group].sent(frame)
            self._observers[frame.group].check_placed_frame(frame, to)
        elif not self._silent and isinstance(frame, ReportRequest):
            self._context.decisions.polled(self._id, to, self._context.loop.micros)
        elif not self._silent and isinstance(frame, NodeReport):
            self._report_lists(self.machines.listed)  # a list can become durable between two rounds
        return super().send(frame, to)

    def _receive_report(
        self,
        receive: Callable[[NodeId, ReportRequest | NodeReport], None],
        peer: NodeId,
        frame: ReportRequest | NodeReport,
    ) -> None:
        if not self._silent:
            self._report_lists(self.machines.listed)
            if isinstance(frame, NodeReport):
                self._context.decisions.reported(self._id, peer, frame)
        receive(peer, frame)

    def _receive_heartbeats(
        self, receive: Callable[[NodeId, Pulses], None], peer: NodeId, pulses: Pulses
    ) -> None:
        """Receive and check coalesced heartbeats and their responses, which bypass the scheduler."""
        until = self.clock.monotonic() + pulses.vote_span
        counted = {
            group: counted_round(CoreView(self.core_of(group)), peer)
            for group, _, _ in self._rows(pulses.answers)
        }
        receive(peer, pulses)
        if self._silent:
            return
        groups = self._context.groups
        for group, term, round in self._rows(pulses.beats):
            groups[group].checker.coalesced_heartbeats.heartbeat_received(
                CoreView(self.core_of(group)), term, round, until, revocable=group in pulses.revocable
            )
        for group, before in counted.items():
            try:
                groups[group].checker.coalesced_heartbeats.response_received(
                    CoreView(self.core_of(group)), peer, before
                )
            except Violation as problem:
                self._context.fail_run(groups[group].with_name(problem))

    def _rows(self, numbers: Sequence[int]) -> Iterator[tuple[GroupId, Term, int]]:
        """Yield the (group, term, round) triples of a coalesced heartbeat, for the groups that this node runs."""
        for group, term, round in zip(numbers[::3], numbers[1::3], numbers[2::3], strict=True):
            if group in self.replicas:
                yield GroupId(group), term, round

    def _run_round(self, longest: Micros) -> None:
        super()._run_round(longest)
        if self._silent:
            return
        for group, replica in self.replicas.items():
            self._observers[group].has_failed = replica.has_ended
            self._observers[group].observe()
        self._report_lists(self.machines.listed)

    def _report_lists(self, applied: GroupList) -> None:
        durable = self.wal.listed
        if applied is not self._known_lists[0] or durable is not self._known_lists[1]:
            self._known_lists = applied, durable
            try:
                self._context.list_applied(self._name, applied)
                self._integrity.list_durable(durable)
            except Violation as problem:
                self._context.fail_run(problem)


def _claimed_code(gate: CodeGate) -> Code:
    """Return a node's code for U3. A new replica learns the environment of an upgraded log only from a later entry."""
    named = gate.deployment and gate.deployment.code.environment
    return (
        replace(gate.code, environment=None)
        if named is None and gate.first_environment is None
        else gate.code
    )


def runs_in_a_later_library(replica: Replica) -> bool:
    """Return whether a new replica has yet to reach the entry that names the library, and will drop its state there."""
    gate = replica.applier.gate
    is_unnamed = _claimed_code(gate).environment is None and library_of(gate.code) != FIRST_VERSION
    return is_unnamed and not replica.state.may.query


class GroupObserver:
    """Reports the actions of one replica to its group's checker. A violation fails the run instead of being raised."""

    def __init__(
        self, context: NodeTierContext, group: SimGroup, node: NodeId, core: Raft, integrity: DiskIntegrity
    ) -> None:
        self._context = context
        self._group = group
        self._checker = group.checker
        self._id = node
        self._core = core
        self._integrity = integrity
        self._expected: ExpectedDisk
        self.gate: GateCheck
        self.silent = False
        """Whether reporting has stopped, because the process is dead or the run has failed."""
        self.is_void: Callable[[], bool] = bool
        """Returns whether the replica serves nobody, and its digests mean nothing."""
        self.has_failed = False
        """Whether an error has discarded the core's output. The replica's messages and writes are still checked."""
        self._at_next_level = False
        """Whether the replica has reached the next release's feature level."""
        self._at_current_level = False
        """Whether the replica has moved from the previous release's feature level to the current level."""

    def start(self) -> None:
        """Report that the node has opened the group."""
        self._check(self._start)

    def _start(self) -> None:
        self._expected = self._integrity.opened(self._group.id)
        self._checker.started(self._id, self._core, self._expected)
        self._integrity.group_started(self._group.id)
        if (replicas := self._group.replicas) is not None:
            is_new = self._id not in replicas.stored
            replicas.stored.add(self._id)
            if (old_frames := replicas.old_frames.get(self._id)) is not None and is_new:
                self._context.trace.count("event/replica-returned")
                self._repeat(old_frames)

    def _repeat(self, old_frames: Sequence[OldFrame]) -> None:
        """Deliver frames of this node's deleted replica again, at once or while the new replica catches up."""
        context, plan = self._context, self._context.plan
        random = context.random_for(f"old frames at {context.loop.micros}")
        for frame in old_frames if plan.placement and plan.placement.old_frames else ():
            delay = random.randrange(random.choice((1_000, plan.settings.election_timeout)))
            if random.random() < 0.3:
                context.call_later(delay, partial(context.deliver, frame))

    def observe(self) -> None:
        """Check the replica's state after the scheduler has run."""
        self._check(self._observe)

    def _observe(self) -> None:
        self._checker.observe(self._id)
        self.gate.observe()
        if self._group.replicas is not None:
            self._group.replicas.check_membership(self._context.checker.log)
        state = self._core.state
        level = state.membership.versions.level
        if level > LEVEL and not self._at_next_level:
            self._at_next_level = True
            self._context.trace.count("event/level-risen")
        elif level == LEVEL and self._context.plan.last_release and not self._at_current_level:
            self._at_current_level = True
            self._context.trace.count("event/last-release-left")
        if self._context.plan.resets != "none" and state.hurries:
            self._context.trace.count("event/leader-lost-by-reset")
        if not self._core.has_ready and not self.has_failed:
            self._checker.wrote_everything(self._id)
        # The origin is unknown while a state is being restored. A standby may have no state.
        if (
            state.origin != UNKNOWN_ORIGIN
            and state.origin.code != STANDBY_CODE
            and not self._context.diverged
            and not (self._group.machines.overruled and state.applied in self._group.machines.stand_ins)
            and not (self._context.plan.has_feature("deployments") and self.is_void())
        ):
            self._checker.applied(self._id, state.applied, state.digest, state.origin)

    def sent(self, message: Message) -> None:
        """Report a message that the replica sends."""
        self._check(self._check_sent, message)

    def check_placed_frame(self, frame: Message | Forward | ForwardReply, to: NodeId) -> None:
        """Check a frame that the replica sends, if its group is placed."""
        if self._group.replicas is not None:
            self._check(self._group.replicas.sent, self._id, to, frame)

    def _check_sent(self, message: Message) -> None:
        if isinstance(message, AppendRequest) and message.entries:
            self._learn_entries(message)
        self._checker.message_sent(message)

    def _learn_entries(self, message: AppendRequest) -> None:
        """Report a leader's new entries when they are sent, which happens before the leader writes them."""
        entries = message.entries
        at = len(entries)
        while at > 0 and entries[at - 1].term == message.term:
            at -= 1
        self._checker.observe(self._id)
        self._checker.register_entries(entries[at:], entries[at - 1].term if at else message.prev.term)

    def write_queued(self, ready: Ready) -> Write:
        """Report that a `Ready` is queued for the log, and return it as the checker's `Write`."""
        write = Write(ready.hard_state, ready.entries, base=ready.base, impaired=bool(ready.impaired))
        if not self.silent:
            for message in ready.messages_after_sync:
                if isinstance(message, VoteRequest):
                    self._check(self._checker.vote_requested, message)
            self._check(self._check_write, write)
            if ready.install is not None:
                self._context.trace.count("event/snapshot-installed")
            elif ready.base is not None:
                self._context.trace.count("event/log-compacted")
        return write

    def _check_write(self, write: Write) -> None:
        self._checker.observe(self._id)
        self.gate.wrote(write.entries)
        self._checker.wrote(self._id, write)
        self._expected.write_queued(write)

    def synced(self, write: Write, *, healed: bool) -> None:
        """Report that a write is durable. `healed` means that the log has regained all entries lost to damage."""
        self._check(lambda: self._expected.write_synced(write))
        self._check(self._checker.synced, self._id)
        if healed:
            self._check(self._integrity.healed, self._group.id)

    def vote_synced(self, write: Write) -> None:
        """Report that a write's term and vote are durable ahead of its entries."""
        self._check(lambda: self._expected.hard_state_synced(write))
        self._check(self._checker.synced, self._id)

    def _check(self, check: Callable[..., None], *subject: object) -> None:
        if self.silent:
            return
        try:
            check(*subject)
        except AssertionError as problem:
            self.silent = True
            self._context.fail_run(self._group.with_name(problem))


class _ObservedWriter(LogWriter):
    """Reports each write to its group's observer when it is queued, and again when it is durable."""

    def __init__(self, observers: Mapping[GroupId, GroupObserver], **options: Any) -> None:
        super().__init__(**options)
        self._observers = observers

    def submit(self, replica: DurabilityListener, ready: Ready) -> None:
        observer = self._observers[replica.group]
        super().submit(_ObservedReplica(observer, replica, observer.write_queued(ready)), ready)


class _ObservedReplica:
    """A `DurabilityListener` that notifies the observer before forwarding each notification to the replica."""

    def __init__(self, observer: GroupObserver, replica: DurabilityListener, write: Write) -> None:
        self.group: GroupId = replica.group
        self._observer = observer
        self._replica = replica
        self._write = write

    def on_hard_state_durable(self, ready: Ready) -> None:
        self._observer.vote_synced(self._write)
        self._replica.on_hard_state_durable(ready)

    def on_durable(self, ready: Ready) -> None:
        self._observer.synced(self._write, healed=ready.healed)
        self._replica.on_durable(ready)


class _ObservedPoller(Poller):
    """A poller whose results pass a check before it gets them."""

    def __init__(self, poller: Poller, check: Callable[[Result], None]) -> None:
        self._poller = poller
        self._check = check

    def is_waiting(self, number: int) -> bool:
        return self._poller.is_waiting(number)

    def on_replies(self, replies: Sequence[Reply]) -> None:
        for _, result in replies:
            self._check(result)
        self._poller.on_replies(replies)
