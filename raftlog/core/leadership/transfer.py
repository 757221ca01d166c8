"""Leadership transfer: to which voter a leader hands over, when, and how long it waits (thesis 3.10)."""

from collections.abc import Callable
from dataclasses import dataclass

from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.leadership.progress import Mode, Progress
from raftlog.core.ready import TransferAnswer, TransferBegun, TransferEnded, TransferRefused
from raftlog.core.state import State

FIT_TIMEOUTS = 10
"""Election timeouts for which a voter of higher priority must have been fit to lead before it is made the leader."""


@dataclass(frozen=True, slots=True)
class PendingTransfer:
    """A transfer under way: the leader takes no proposals, lets the target catch up and sends it `TimeoutNow`.

    `TimeoutNow` may be lost, so it is sent again with every heartbeat until `deadline`; then the leader leads on. One
    that arrives later names an old heartbeat round, and the target ignores it.
    """

    target: NodeId
    deadline: Micros


class PriorityWatch:
    """Since when each voter of higher priority than the leader has been fit to lead.

    If a node were made the leader as soon as it is back, one that keeps failing would cause an election each time. So
    every leader counts from zero, and again for a voter that falls silent or becomes unfit. Whatever fails, priorities
    move leadership at most once in `FIT_TIMEOUTS` election timeouts.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._since: dict[NodeId, Micros] = {}

    def due_target(self, is_fit: Callable[[NodeId], bool]) -> NodeId | None:
        """The voter to transfer to by now, if there is one. Called with each heartbeat."""
        state, ranks = self._state, self._state.ranks
        own = ranks.get(state.node, 0)
        higher = [node for node in state.membership.voters if ranks[node] > own]
        self._since = {node: self._since.get(node, state.now) for node in higher if is_fit(node)}
        due = [
            node
            for node, since in self._since.items()
            if state.now - since >= FIT_TIMEOUTS * state.settings.election_timeout
        ]
        return max(due, key=lambda node: (ranks[node], -node), default=None)

    def reset(self) -> None:
        """Count from zero: a transfer has failed."""
        self._since.clear()


class LeadershipTransfer:
    """The transfers of one leader, on request, by priority, or because its disk is full.

    Invariants: at most one is pending; its target is a voter in contact; `TimeoutNow` goes only to a target that has
    the whole log.
    """

    def __init__(
        self,
        state: State,
        progress: dict[NodeId, Progress],
        in_contact: Callable[[NodeId], bool],
        send_timeout_now: Callable[[NodeId], None],
    ) -> None:
        self._state = state
        self._progress = progress
        self._in_contact = in_contact
        self._send_timeout_now = send_timeout_now
        self.pending: PendingTransfer | None = None
        self._priorities = PriorityWatch(state)
        self._target_since: Micros | None = None
        """Since when this disk has been full while another voter has space and the whole log."""

    @property
    def target(self) -> NodeId | None:
        """The target of the pending transfer."""
        return None if self.pending is None else self.pending.target

    def tick(self) -> None:
        """Give up a transfer whose target has not campaigned in time."""
        if self.pending is not None and self._state.now >= self.pending.deadline:
            self.end("timed out waiting for the target")
            self._priorities.reset()

    # -- choosing a target

    def best_target(self) -> NodeId | None:
        """The best voter to lead next: a fit one, then one with all committed entries, high priority, a long log."""
        state = self._state

        def merit(node: NodeId) -> tuple[bool, bool, int, Index, int]:
            progress = self._progress[node]
            has_committed = progress.match_index >= state.committed
            return (
                not progress.unfit,
                has_committed,
                state.ranks[node],
                progress.match_index,
                -node,
            )

        return max(filter(self._is_eligible, state.membership.voters), key=merit, default=None)

    def _is_eligible(self, node: NodeId) -> bool:
        progress = self._progress.get(node)
        healthy = progress is not None and progress.has_answered and progress.mode is not Mode.SNAPSHOT
        return healthy and node in self._state.membership.voters and self._in_contact(node)

    def target_with_space(self) -> NodeId | None:
        """A voter that should lead because this node's disk has been full for an election timeout."""
        state = self._state
        target = self._complete_with_space() if state.disk.full else None
        if target is None:
            self._target_since = None
        elif self._target_since is None:
            self._target_since = state.now
        elif state.now - self._target_since >= state.settings.election_timeout:
            return target
        return None

    def _complete_with_space(self) -> NodeId | None:
        """A voter in contact that has space for commands and this whole log: it would be elected."""
        last = self._state.log.last.index
        for node in self._state.membership.quorum.voters:
            progress = self._progress.get(node)
            if progress is None or progress.full or progress.acked_round == 0:
                continue  # whether it is full is known from its first answer to a heartbeat on
            if progress.match_index == last and self._in_contact(node):
                return node
        return None

    # -- the pending transfer

    def start(self, target: NodeId | None) -> TransferAnswer:
        """Begin a transfer to `target`, or to the best voter where that is None."""
        state = self._state
        if self.pending is not None:
            return TransferRefused(f"the leader is handing over to {self.pending.target:016x} already")
        best = self.best_target()
        chosen = best if target is None else target
        if chosen is None or not self._is_eligible(chosen):
            which = "any other node" if target is None else f"node {target:016x}"
            return TransferRefused(f"the leader knows of no vote of {which}, or has not heard from it lately")
        if best is not None and self._progress[chosen].unfit > self._progress[best].unfit:
            why = "would be a poor leader at the moment, for its disk or its state"
            return TransferRefused(f"node {chosen:016x} {why}; {best:016x} would not")
        self.pending = PendingTransfer(chosen, state.now + state.settings.election_timeout)
        self.proceed()
        return TransferBegun(chosen)

    def start_by_priority(self, *, term_committed: bool) -> None:
        """Begin a transfer to a voter of higher priority, unless something else is under way."""
        target = self._priorities.due_target(
            lambda node: self._is_eligible(node) and not self._progress[node].unfit
        )
        idle = self.pending is None and not self._state.membership.joint and term_committed
        if target is not None and idle and self._progress[target].match_index >= self._state.committed:
            self.start(target)

    def proceed(self) -> None:
        """Send the target `TimeoutNow` once it has the whole log."""
        if self.pending is not None:
            progress = self._progress.get(self.pending.target)
            if progress is not None and progress.match_index == self._state.log.last.index:
                self._send_timeout_now(self.pending.target)

    def timeout_now_dropped(self, target: NodeId) -> None:
        """End the transfer at once: there is no connection. The target counts as unfit until it answers again."""
        if self.target == target:
            self._progress[target].unfit = True
            self.end("cannot reach it")

    def end(self, reason: str) -> None:
        """End the pending transfer, if there is one."""
        if self.pending is not None:
            self._state.outbox.events.append(TransferEnded(self.pending.target, reason))
            self.pending = None
