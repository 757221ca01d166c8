"""A real node that reports each decision, write and message to its group's checker as it happens."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from jepsen_like.sim.image import Write
from jepsen_like.sim.invariants.rules.pulse_promises import counted_round
from jepsen_like.sim.invariants.view import View
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.integrity import DiskIntegrity
from jepsen_like.sim.node.hosts.group_observer import GroupObserver
from jepsen_like.sim.notation import KIND_NAMES
from jepsen_like.sim.verdict import Violation
from raftlog.core.change import Change
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros, NodeId, Term
from raftlog.core.raft import Raft
from raftlog.core.ready import ChangeProposal, Ready, TransferAnswer
from raftlog.machine.applying.applier import Applier
from raftlog.machine.contract import StateMachine
from raftlog.node import Node
from raftlog.node.writer import DurabilityListener, LogWriter
from raftlog.transport.nodes.frames import Forward, ForwardReply, Frame, Pulses

_FORWARDS = {Forward: "forward", ForwardReply: "forward-answer"}


class ObservedNode(Node):
    """Observation does not change the node: a violation ends the run, and is not raised within the node.

    A node handles many inputs in one turn, so invariants of a single input (E22) are checked on the core tier only.
    """

    def __init__(
        self,
        context: NodeTierContext,
        name: str,
        integrity: DiskIntegrity,
        on_open: Callable[[GroupId], None],
        **options: Any,
    ) -> None:
        """`on_open` is called with each group that it begins to run."""
        self._context = context
        self._name = name
        self._integrity = integrity
        self._on_open = on_open
        self._observers: dict[GroupId, GroupObserver] = {}
        self._silent = False
        self._known_lists = NO_GROUPS, NO_GROUPS
        """The list of groups in its state, and that on its disk, at the last look."""
        self.group_requests = 0
        """An operator's requests to add or remove a group that it has not answered."""
        super().__init__(**options)
        self.writer = _ObservedWriter(
            self._observers,
            wal=self.wal,
            max_bytes=self.limits.write,
            on_event=options["on_event"],
            failpoints=self.failpoints,
        )
        self._pulses.receive = partial(self._receive_pulses, self._pulses.receive)  # type: ignore[method-assign]

    @property
    def core(self) -> Raft:
        """The core of group 0."""
        return self.core_of(META_GROUP)

    @property
    def applier(self) -> Applier:
        """The applier of group 0."""
        return self.applier_of(META_GROUP)

    def core_of(self, group: GroupId) -> Raft:
        """The core of a group that it runs."""
        return self._replicas[group].raft

    def applier_of(self, group: GroupId) -> Applier:
        """The applier of a group that it runs."""
        return self._replicas[group].applier

    @property
    def takes_snapshot(self) -> bool:
        """Whether a snapshot of any group is being taken."""
        return any(each.snapshot_schedule.progress.writing for each in self._replicas.values())

    def stop_reporting(self) -> None:
        """The process is dead: report nothing from now on."""
        self._silent = True
        for observer in self._observers.values():
            observer.silent = True

    def campaign(self, group: GroupId = META_GROUP) -> None:
        """Campaign now."""
        self.core_of(group).campaign(self.clock.monotonic())
        self.turns.schedule_full(group)

    def change(self, changes: Sequence[Change], *, expected: Index | None, force: bool) -> ChangeProposal:
        """Request another membership, as an operator does."""
        answer = self.core.propose_membership(changes, self.clock.monotonic(), expected=expected, force=force)
        self.turns.schedule_full(META_GROUP)
        return answer

    def transfer_leadership(self, target: NodeId | None, group: GroupId = META_GROUP) -> TransferAnswer:
        """Request a leadership transfer, as an operator does."""
        answer = self.core_of(group).transfer(target, self.clock.monotonic())
        self.turns.schedule_full(group)
        return answer

    def open_group(self, group: GroupId, machine: Callable[[], StateMachine]) -> None:
        """See `Node.open_group`."""
        super().open_group(group, machine)
        observer = self._observers[group] = GroupObserver(
            self._context, self._context.groups[group], self._id, self.core_of(group), self._integrity
        )
        observer.silent = self._silent
        observer.start()
        self._on_open(group)

    async def close_group(self, group: GroupId) -> None:
        """See `Node.close_group`."""
        observer = self._observers[group]
        observer.observe()
        await super().close_group(group)
        observer.observe()  # a write that ends meanwhile may commit entries, which an archiver then copies

    def send(self, frame: Frame, to: NodeId) -> bool:
        """See `Node.send`."""
        if not self._silent and not isinstance(frame, Pulses | GroupList):
            if isinstance(frame, Forward | ForwardReply):
                self._context.trace.sending(_FORWARDS[type(frame)], frame)
            else:
                self._context.trace.sending(KIND_NAMES[type(frame)], frame)
                self._observers[frame.group].sent(frame)
        return super().send(frame, to)

    def _receive_pulses(
        self, receive: Callable[[NodeId, Pulses], None], peer: NodeId, pulses: Pulses
    ) -> None:
        """Receive coalesced heartbeats and their answers, which take no turn, and check the promises behind them."""
        until = self.clock.monotonic() + pulses.vote_span
        counted = {
            group: counted_round(View(self.core_of(group)), peer)
            for group, _, _ in self._rows(pulses.answers)
        }
        receive(peer, pulses)
        if self._silent:
            return
        groups = self._context.groups
        for group, term, round in self._rows(pulses.beats):
            groups[group].checker.pulses.heartbeat_received(View(self.core_of(group)), term, round, until)
        for group, before in counted.items():
            try:
                groups[group].checker.pulses.answer_received(View(self.core_of(group)), peer, before)
            except Violation as problem:
                self._context.fail_run(groups[group].with_name(problem))

    def _rows(self, numbers: Sequence[int]) -> Iterator[tuple[GroupId, Term, int]]:
        """The rows of a `Pulses` field for the groups that this node runs."""
        for group, term, round in zip(numbers[::3], numbers[1::3], numbers[2::3], strict=True):
            if group in self._replicas:
                yield GroupId(group), term, round

    def _take_turn(self, longest: Micros) -> None:
        super()._take_turn(longest)
        if self._silent:
            return
        for group in self._replicas:
            self._observers[group].observe()
        applied, durable = self._known_lists
        if self.machines.listed is not applied or self.wal.listed is not durable:
            self._known_lists = applied, durable = self.machines.listed, self.wal.listed
            try:
                self._context.list_applied(self._name, applied)
                self._integrity.list_durable(durable)
            except Violation as problem:
                self._context.fail_run(problem)


class _ObservedWriter(LogWriter):
    """Reports each write to its group's observer when it is queued, and again when it is durable."""

    def __init__(self, observers: Mapping[GroupId, GroupObserver], **options: Any) -> None:
        super().__init__(**options)
        self._observers = observers

    def submit(self, replica: DurabilityListener, ready: Ready) -> None:
        """See `LogWriter.submit`."""
        observer = self._observers[replica.group]
        super().submit(_ObservedReplica(observer, replica, observer.writes(ready)), ready)


class _ObservedReplica:
    """Passes on what the writer reports to a replica."""

    def __init__(self, observer: GroupObserver, replica: DurabilityListener, write: Write) -> None:
        self.group: GroupId = replica.group
        self._observer = observer
        self._replica = replica
        self._write = write

    def on_hard_state_durable(self, ready: Ready) -> None:
        """See `DurabilityListener.on_hard_state_durable`."""
        self._observer.vote_synced(self._write)
        self._replica.on_hard_state_durable(ready)

    def on_durable(self, ready: Ready) -> None:
        """See `DurabilityListener.on_durable`."""
        self._observer.synced(self._write, healed=ready.healed)
        self._replica.on_durable(ready)
