"""The leader's comparison of whole states: has all replicas digest theirs after one entry, and acts on the result."""

from collections.abc import Callable, Mapping

from raftlog.core.digests import StateDigest, may_compare
from raftlog.core.entry import COMPARE, COMPARE_PARTS, Entry, EntryKind
from raftlog.core.ids import EntryId, Micros, NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.leadership.state_tally import StateTally
from raftlog.core.message import HeartbeatAck
from raftlog.core.ready import NoStateRight, Proposed, StatesDiffer
from raftlog.core.state import State
from raftlog.core.state.fencing import fence_state
from raftlog.core.status import StatesCompared

_TIMEOUT: Micros = 60_000_000
"""How long replicas may take for their digests; where the leader itself takes long, four times as long as that."""


class StateComparison:
    """Running digests cover results alone; these cover the states.

    They are large, so replicas digest them beside their work, and in parts only once two of them differ: a second entry
    asks for that. A replica has one digest under way, so the next comparison waits until the last one is over.
    """

    def __init__(
        self,
        state: State,
        progress: Mapping[NodeId, Progress],
        in_contact: Callable[[NodeId], bool],
        create: Callable[[EntryKind, bytes], Entry],
    ) -> None:
        self._state = state
        self._progress = progress
        self._in_contact = in_contact
        self._create = create
        self.tally = StateTally(state.node)
        self._begun_at: Micros = state.now
        self._own_time: Micros = 0
        """How long this node took for its last digest."""
        self._unconfirmed = False
        """A node has taken another state or passed over the last comparison: only another shows whether it is right."""

    def ask(self) -> Proposed:
        """Compare now, or go on with the comparison that is under way."""
        if not self._under_way:
            self.tally.taken_over.clear()
            self._begin(COMPARE)
        return Proposed(EntryId(self._state.term, self.tally.index))

    def proceed(self) -> None:
        """Begin the comparison that the last one has made necessary."""
        self._unconfirmed |= self.tally.pass_over(self._state.node, self._state.passed_over)
        if self._under_way:
            return
        if self.tally.wants_parts:
            self._begin(COMPARE_PARTS)
        elif self._unconfirmed:
            self._begin(COMPARE)

    def _begin(self, mark: bytes) -> None:
        self._begun_at, self._unconfirmed = self._state.now, False
        self.tally.begin(self._create(EntryKind.NO_OP, mark).index, in_parts=mark == COMPARE_PARTS)

    @property
    def _under_way(self) -> bool:
        """Whether a digest is still to come."""
        if self._state.now - self._begun_at > max(_TIMEOUT, 4 * self._own_time):
            return False
        return any(
            self.tally.lacks(node) for node in (self._state.node, *self._progress) if self._answers(node)
        )

    def _answers(self, node: NodeId) -> bool:
        """Whether a node's digest can be expected.

        A follower's origin is unknown until its first answer, while it restores a state, and at feature level 1.
        """
        if node == self._state.node:
            return True
        progress = self._progress[node]
        if progress.versions is not None and progress.versions.level == 1:
            return self._in_contact(node) and progress.origin == self._state.origin
        return self._in_contact(node) and may_compare(progress.origin, self._state.origin)

    @property
    def result(self) -> StatesCompared:
        """What is known so far."""
        tally = self.tally
        repairing = any(peer in self._progress and self._in_contact(peer) for peer in tally.under_repair)
        unfinished = self._under_way or tally.wants_parts or self._unconfirmed or repairing
        return StatesCompared(tally.index, tally.digested, tally.differences, unfinished)

    def overruled_by(self, message: HeartbeatAck) -> bool:
        """Look at a follower's answer; returns whether a quorum has another state than this node."""
        state = self._state
        log_ends_there = state.snapshot.index == state.log.last.index
        self._unconfirmed |= self.tally.has_new_state(
            message.sender, takes_state=message.wants is not None, log_ends_there=log_ends_there
        )
        self._unconfirmed |= self.tally.pass_over(message.sender, message.passed_over)
        if message.state_digest is None or message.origin != state.origin:
            return False
        return self._add(message.sender, message.state_digest)

    def overruled_itself(self, found: StateDigest) -> bool:
        """This node's own digest has come; returns the same."""
        self._own_time = self._state.now - self._begun_at
        return self._add(self._state.node, found)

    def _add(self, node: NodeId, found: StateDigest) -> bool:
        state, quorum = self._state, self._state.membership.quorum
        self.tally.add(node, found, quorum)
        for finding in self.tally.findings:
            state.fence.record(finding)
        if news := self.tally.new_differences():
            state.outbox.events += map(StatesDiffer, news)
            if self.tally.none_right:
                state.outbox.events.append(NoStateRight(found.index))
        if (difference := self.tally.overruling_difference(quorum)) is None:
            return False
        fence_state(state, difference.first, difference.last, difference.parts)
        state.fence.needs = difference.last
        return True
