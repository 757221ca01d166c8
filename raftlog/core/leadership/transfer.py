"""Leadership transfer (thesis 3.10): choosing a target, sending `TimeoutNow`, and giving up after a timeout."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.leadership.progress import Mode, Progress
from raftlog.core.ready import TransferAnswer, TransferBegun, TransferEnded, TransferRefused
from raftlog.core.state import State

FIT_TIMEOUTS = 10
"""The number of election timeouts for which a higher-ranked voter must stay healthy before it is made leader."""
SERVING_TIMEOUTS = 2
"""The number of election timeouts for which a voter must be serving, while the leader is not, before it takes over."""


@dataclass(frozen=True, slots=True)
class PendingTransfer:
    """A transfer in progress: the leader rejects proposals, lets the target catch up, and sends it `TimeoutNow`.

    `TimeoutNow` may be lost, so it is repeated with every heartbeat until `deadline`. After that the leader resumes
    normal work, and the target ignores a late `TimeoutNow` because of its old heartbeat round.
    """

    target: NodeId
    deadline: Micros


class PriorityWatch:
    """Tracks how long each voter that outranks the leader has been fit to lead.

    If a node became leader as soon as it came back, a flapping node would cause an election each time. So every
    leader counts from zero, and restarts the count for a voter that falls silent or becomes unfit. Priorities
    therefore move leadership at most once in `FIT_TIMEOUTS` election timeouts.

    A serving voter (`State.serving`) outranks every other voter. Serving and priorities form one order, so they cannot
    pass leadership back and forth, and the order is that of the priorities if no voter is serving.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._since: dict[NodeId, Micros] = {}

    def due_target(
        self, is_fit: Callable[[NodeId], bool], progress: Mapping[NodeId, Progress]
    ) -> NodeId | None:
        """Return the highest-ranked voter that has been fit for long enough, or None. Called with each heartbeat."""
        state, priorities = self._state, self._state.ranks
        own_rank = state.serving, priorities.get(state.node, 0)
        ranks = {
            node: (progress[node].serving, priorities[node])
            for node in state.membership.voters
            if node in progress
        }
        higher_ranked = [node for node, rank in ranks.items() if rank > own_rank]
        self._since = {node: self._since.get(node, state.now) for node in higher_ranked if is_fit(node)}
        due = []
        for node, since in self._since.items():
            is_urgent = progress[node].serving and not state.serving
            if is_urgent and progress[node].match_index < state.committed:
                continue  # clients must not wait for a lagging voter while another could take over
            timeouts = SERVING_TIMEOUTS if is_urgent else FIT_TIMEOUTS
            if state.now - since >= timeouts * state.settings.election_timeout:
                due.append(node)
        return max(due, key=lambda node: (ranks[node], -node), default=None)

    def reset(self) -> None:
        """Restart all counts after a failed transfer."""
        self._since.clear()


class LeadershipTransfer:
    """Carries out one leader's transfers: on request, by priority, or because the leader's disk is full.

    Invariants: at most one transfer is pending; its target is a reachable voter; a pending transfer sends
    `TimeoutNow` only once the target has the whole log.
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
        """The time since which the local disk has been full while another voter has had space and the whole log."""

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
        """Return the best reachable voter to lead next, or None.

        In order of importance, the voter should be fit, have all committed entries, be serving, have a high rank, and
        have a long log.
        """
        state = self._state

        def merit(node: NodeId) -> tuple[bool, bool, bool, int, Index, int]:
            progress = self._progress[node]
            has_committed = progress.match_index >= state.committed
            return (
                not progress.unfit,
                has_committed,
                progress.serving,
                state.ranks[node],
                progress.match_index,
                -node,
            )

        return max(filter(self._is_eligible, state.membership.voters), key=merit, default=None)

    @property
    def has_better_server(self) -> bool:
        """Whether a fit voter is serving, and this leader is not."""
        return not self._state.serving and any(
            progress.serving and self._is_fit(node) for node, progress in self._progress.items()
        )

    def _is_fit(self, node: NodeId) -> bool:
        return self._is_eligible(node) and not self._progress[node].unfit

    def _is_eligible(self, node: NodeId) -> bool:
        progress = self._progress.get(node)
        healthy = progress is not None and progress.has_answered and progress.mode is not Mode.SNAPSHOT
        return healthy and node in self._state.membership.voters and self._in_contact(node)

    def target_with_space(self) -> NodeId | None:
        """Return a voter with disk space to hand over to, or None.

        The local disk must have been full for an election timeout, while such a voter was available.
        """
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
        """Return a reachable voter that has disk space and the whole log, and so would win an election; or None."""
        last = self._state.log.last.index
        for node in self._state.membership.quorum.voters:
            progress = self._progress.get(node)
            if progress is None or progress.full or progress.acked_round == 0:
                continue  # `full` is unknown until the first heartbeat response
            if progress.match_index == last and self._in_contact(node):
                return node
        return None

    # -- the pending transfer

    def start(self, target: NodeId | None, *, even_if_unfit: bool = False) -> TransferAnswer:
        """Begin a transfer to `target`, or to the best voter if `target` is None."""
        state = self._state
        if self.pending is not None:
            return TransferRefused(f"the leader is handing over to {self.pending.target:016x} already")
        best = self.best_target()
        chosen = best if target is None else target
        if chosen is None or not self._is_eligible(chosen):
            subject = "any other node" if target is None else f"node {target:016x}"
            return TransferRefused(
                f"the leader knows of no vote of {subject}, or has not heard from it lately"
            )
        if (
            best is not None
            and not even_if_unfit
            and self._progress[chosen].unfit > self._progress[best].unfit
        ):
            problem = "would be a poor leader now, because of its disk or its state"
            return TransferRefused(f"node {chosen:016x} {problem}; {best:016x} would not")
        self.pending = PendingTransfer(chosen, state.now + state.settings.election_timeout)
        self.proceed()
        return TransferBegun(chosen)

    def start_by_priority(self, *, term_committed: bool) -> None:
        """Begin a transfer to a higher-ranked voter if one is due, unless a transfer or joint consensus is active."""
        target = self._priorities.due_target(self._is_fit, self._progress)
        idle = self.pending is None and not self._state.membership.joint and term_committed
        idle = idle and not self._state.constraints.holds_log
        if target is not None and idle and self._progress[target].match_index >= self._state.committed:
            self.start(target)

    def proceed(self) -> None:
        """Send `TimeoutNow` to the target of the pending transfer, if the target has the whole log."""
        if self.pending is not None:
            progress = self._progress.get(self.pending.target)
            if progress is not None and progress.match_index == self._state.log.last.index:
                self._send_timeout_now(self.pending.target)

    def timeout_now_dropped(self, target: NodeId) -> None:
        """Abort the transfer to an unreachable target, and mark the target as unfit until it responds again."""
        if self.target == target:
            self._progress[target].unfit = True
            self.end("cannot reach it")

    def end(self, reason: str) -> None:
        """End the pending transfer, if there is one."""
        if self.pending is not None:
            self._state.outbox.events.append(TransferEnded(self.pending.target, reason))
            self.pending = None
