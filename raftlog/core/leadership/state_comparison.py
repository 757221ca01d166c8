"""The leader's comparison of whole states, which finds divergence that running digests miss.

`StateComparison` appends a marker entry, at which every replica digests its state. `StateTally` collects those
digests and decides whose state is wrong.

The marker is a no-op entry with a payload, which needs no feature level because any release can ignore it.

A comparison *in parts* digests each attribute or table separately, to locate a difference. A *verdict* tells a
follower that its state is wrong and must be replaced.
"""

from collections.abc import Callable, Collection, Mapping

from raftlog.core.digests import Difference, StateDigest, StateVerdict, WrongStateRecord, may_compare
from raftlog.core.entry import COMPARE, COMPARE_PARTS, Entry, EntryKind
from raftlog.core.ids import EntryId, Index, Micros, NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.message import HeartbeatAck
from raftlog.core.quorum import Quorum
from raftlog.core.ready import NoStateRight, Proposed, StatesDiffer
from raftlog.core.state import State
from raftlog.core.state.fence_transitions import fence_state
from raftlog.core.status import StatesCompared

_TIMEOUT: Micros = 60_000_000
"""How long the leader waits for digests. It waits four times its own digest time if that is longer."""


class StateComparison:
    """Runs a leader's comparisons of whole states. Running digests, in contrast, cover only results and logged writes.

    States are large, so replicas digest them in the background. Only after a mismatch does a second marker entry
    ask for a digest of each part. A replica computes one digest at a time, so comparisons never overlap.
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
        """How long the leader took for its own last digest."""
        self._unconfirmed = False
        """Whether a node has replaced its state or skipped its digest, so that another comparison is needed."""

    def request(self) -> Proposed:
        """Start a comparison unless one is in progress, and return the id of the comparison's marker entry."""
        if not self._in_progress:
            self.tally.taken_over.clear()
            self._begin(COMPARE)
        return Proposed(EntryId(self._state.term, self.tally.index))

    def proceed(self) -> None:
        """Start a follow-up comparison if the last one has finished and calls for another."""
        self._unconfirmed |= self.tally.record_skipped(self._state.node, self._state.skipped_digest_index)
        if self._in_progress:
            return
        if self.tally.wants_parts:
            self._begin(COMPARE_PARTS)
        elif self._unconfirmed:
            self._begin(COMPARE)

    def _begin(self, marker: bytes) -> None:
        self._begun_at, self._unconfirmed = self._state.now, False
        self.tally.begin(self._create(EntryKind.NO_OP, marker).index, in_parts=marker == COMPARE_PARTS)

    @property
    def _in_progress(self) -> bool:
        """Whether the leader is still waiting for a digest, and the comparison has not timed out."""
        if self._state.now - self._begun_at > max(_TIMEOUT, 4 * self._own_time):
            return False
        return any(
            self.tally.awaited_index(node)
            for node in (self._state.node, *self._progress)
            if self._expects_digest(node)
        )

    def _expects_digest(self, node: NodeId) -> bool:
        """Return whether a comparable digest can be expected from the node.

        States are comparable only if the same code produced them. A follower's code history (`Origin`) is unknown
        until its first response, and while it restores a snapshot.
        """
        if node == self._state.node:
            return True
        progress = self._progress[node]
        return self._in_contact(node) and may_compare(progress.origin, self._state.origin)

    @property
    def result(self) -> StatesCompared:
        """The progress and the findings of the latest comparison."""
        tally = self.tally
        unfinished = self._in_progress or tally.wants_parts or self._unconfirmed or self.is_repairing
        return StatesCompared(tally.index, tally.digested, tally.differences, unfinished)

    @property
    def is_repairing(self) -> bool:
        """Whether a reachable follower is replacing its state, or has been told to."""
        return any(peer in self._progress and self._in_contact(peer) for peer in self.tally.under_repair)

    def record_ack(self, message: HeartbeatAck) -> bool:
        """Process a heartbeat response, and return whether a quorum turns out to differ from the leader's state."""
        state = self._state
        log_ends_there = state.snapshot.index == state.log.last.index
        self._unconfirmed |= self.tally.has_new_state(
            message.sender, takes_state=message.wants is not None, log_ends_there=log_ends_there
        )
        self._unconfirmed |= self.tally.record_skipped(message.sender, message.passed_over)
        if message.state_digest is None or message.origin != state.origin:
            return False
        return self._add(message.sender, message.state_digest)

    def record_own_digest(self, digest: StateDigest) -> bool:
        """Record the leader's own digest, and return whether a quorum turns out to differ from the leader's state."""
        self._own_time = self._state.now - self._begun_at
        return self._add(self._state.node, digest)

    def _add(self, node: NodeId, digest: StateDigest) -> bool:
        """Record a digest and report new findings. If a quorum differs from the leader, fence it and return True."""
        state, quorum = self._state, self._state.membership.quorum
        outranked = state.constraints.other_surroundings
        if not state.constraints.is_state_confirmed:
            outranked = outranked.intersection(self.tally.once_equal)
        self.tally.add(node, digest, quorum, outranked)
        for finding in self.tally.findings:
            state.fence.record(finding)
        if new_differences := self.tally.new_differences():
            state.outbox.events += map(StatesDiffer, new_differences)
            if self.tally.none_right:
                state.outbox.events.append(NoStateRight(digest.index))
        if (difference := self.tally.overruling_difference(quorum)) is None:
            return False
        fence_state(state, difference.first, difference.last, difference.parts)
        state.fence.min_snapshot_index = difference.last
        return True


class StateTally:
    """The whole-state digests of all replicas at one index, and the verdicts that follow from them.

    A quorum decides which state is right. If no quorum agrees on any state, the leader's state wins.

    Invariants: verdicts refer to `index`, and exist only if states were digested in parts; no verdict is about the
    leader.
    """

    __slots__ = (
        "_digests",
        "_equal",
        "_in_parts",
        "_node",
        "_replaced",
        "_replacing",
        "_reported",
        "_verdicts",
        "index",
        "taken_over",
    )

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self.index: Index = 0
        """The entry after which states are compared, or 0 before the first comparison."""
        self._in_parts = False
        self._digests: dict[NodeId, StateDigest] = {}
        self._equal: dict[NodeId, Index] = {}
        """For each follower, the last index at which its state matched the leader's."""
        self._reported: set[NodeId] = set()
        """Followers whose difference has been reported."""
        self._verdicts: dict[NodeId, StateVerdict] = {}
        self._replaced: set[NodeId] = set()
        """The nodes that will report no digest at `index`, because they replaced their state or skipped the digest."""
        self._replacing: set[NodeId] = set()
        """The followers that are currently replacing their state."""
        self.taken_over: set[NodeId] = set()
        """The followers that adopted the leader's state although no quorum agreed on any state.

        Cleared when a comparison is requested. Until then these followers do not adopt the leader's state again,
        because a nondeterministic state machine would diverge again forever.
        """

    def begin(self, index: Index, *, in_parts: bool) -> None:
        """Start a new comparison at `index`, and drop the previous digests and verdicts."""
        self.index, self._in_parts = index, in_parts
        self._digests.clear()
        self._reported.clear()
        self._replaced.clear()
        self._verdicts.clear()

    def retain_peers(self, peers: Collection[NodeId]) -> None:
        """Drop the results for all followers that are not in `peers`."""
        self._replacing.intersection_update(peers)
        for table in (self._digests, self._equal, self._verdicts):
            for removed_peer in [peer for peer in table if peer not in peers and peer != self._node]:
                del table[removed_peer]

    def awaited_index(self, peer: NodeId) -> Index:
        """Return the index at which a node's digest is still awaited, or 0."""
        return 0 if peer in self._digests or peer in self._replaced else self.index

    def verdict(self, peer: NodeId) -> StateVerdict | None:
        """Return the verdict to send to a follower, or None if its state is not known to be wrong."""
        return self._verdicts.get(peer)

    def add(
        self, node: NodeId, digest: StateDigest, quorum: Quorum, outranked: frozenset[NodeId] = frozenset()
    ) -> None:
        """Record a node's digest, and issue verdicts once enough digests are known.

        A quorum of only `outranked` followers does not overrule the leader, and gets the leader's state instead.
        """
        if digest.index != self.index or node in self._digests:
            return
        self._digests[node] = digest
        own_digest = self._digests.get(self._node)
        if own_digest is None:
            return
        for peer, peer_digest in self._digests.items():
            if peer_digest.digest == own_digest.digest:
                self._equal[peer] = self.index
        if self._in_parts:
            self._issue_verdicts(own_digest, quorum, outranked)

    def _issue_verdicts(self, own_digest: StateDigest, quorum: Quorum, outranked: frozenset[NodeId]) -> None:
        """Mark the differing followers as wrong, if a quorum shares the leader's state or no quorum agrees at all."""
        majority = {node for node, each in self._digests.items() if self._has_quorum(each.digest, quorum)}
        by_quorum = self._node in majority or (bool(majority) and majority <= outranked)
        if not by_quorum and not self._no_quorum_agrees(quorum):
            return
        for difference in self.differences:
            if by_quorum or difference.node not in self.taken_over:
                self._verdicts[difference.node] = StateVerdict(
                    difference.first, difference.last, difference.parts, by_quorum
                )

    def _has_quorum(self, digest: int, quorum: Quorum) -> bool:
        return quorum.agrees(lambda node: node in self._digests and self._digests[node].digest == digest)

    def _no_quorum_agrees(self, quorum: Quorum) -> bool:
        """Return whether all voters have reported a digest, and no quorum shares one."""
        if any(voter not in self._digests for voter in quorum.voters):
            return False
        return not any(
            self._has_quorum(digest, quorum)
            for digest in {report.digest for report in self._digests.values()}
        )

    @property
    def wants_parts(self) -> bool:
        """Whether states differ, and a digest of each attribute or table is needed to locate the difference."""
        return not self._in_parts and bool(self.differences)

    def overruling_difference(self, quorum: Quorum) -> Difference | None:
        """Return how the leader's state differs from a state that a quorum shares, or None if it does not."""
        if not self._in_parts:
            return None
        return next(
            (
                difference
                for difference in self.differences
                if difference.node not in self._verdicts
                and self._has_quorum(self._digests[difference.node].digest, quorum)
            ),
            None,
        )

    def has_new_state(self, peer: NodeId, *, takes_state: bool, log_ends_there: bool) -> bool:
        """Return whether a follower has just replaced its state, and a new comparison must verify that state.

        Args:
            takes_state: the follower reports that it still needs a snapshot.
            log_ends_there: no entry follows the leader's snapshot, so running digests cannot verify the new state.
        """
        if takes_state:
            self._replacing.add(peer)
            return False
        if peer not in self._replacing:
            return False
        self._replacing.remove(peer)
        self._replaced.add(peer)
        self._digests.pop(peer, None)
        verdict = self._verdicts.pop(peer, None)
        if verdict is not None and not verdict.by_quorum:
            self.taken_over.add(peer)
        return log_ends_there or self.index > 0

    def record_skipped(self, node: NodeId, index: Index) -> bool:
        """Record that a node skipped its digest at `index`, and return whether that digest was awaited."""
        awaited = index > 0 and self.awaited_index(node) == index
        if awaited:
            self._replaced.add(node)
        return awaited

    @property
    def once_equal(self) -> Collection[NodeId]:
        """The nodes whose state has matched the leader's in some comparison."""
        return self._equal.keys()

    @property
    def under_repair(self) -> set[NodeId]:
        """The followers that have been told to replace their state, or are replacing it."""
        return self._replacing | self._verdicts.keys()

    @property
    def findings(self) -> tuple[WrongStateRecord, ...]:
        """A record for each follower whose state was found to be wrong, sorted by node id."""
        return tuple(self._verdicts[peer].to_finding(peer) for peer in sorted(self._verdicts))

    def new_differences(self) -> tuple[Difference, ...]:
        """Return the differences that a comparison in parts has found since the last call."""
        unreported = tuple(
            difference
            for difference in self.differences
            if self._in_parts and difference.node not in self._reported
        )
        self._reported.update(difference.node for difference in unreported)
        return unreported

    @property
    def none_right(self) -> bool:
        """Whether the leader's state wins only because no quorum agrees on any state."""
        return any(not verdict.by_quorum for verdict in self._verdicts.values())

    @property
    def digested(self) -> tuple[NodeId, ...]:
        """The nodes whose digests are known."""
        return tuple(sorted(self._digests))

    @property
    def differences(self) -> tuple[Difference, ...]:
        """The followers whose state differs from the leader's, sorted by id."""
        own_digest = self._digests.get(self._node)
        if own_digest is None:
            return ()
        return tuple(
            Difference(
                peer, self._equal.get(peer, 0) + 1, self.index, _differing_parts(own_digest, peer_digest)
            )
            for peer, peer_digest in sorted(self._digests.items())
            if peer_digest.digest != own_digest.digest
        )


def _differing_parts(first: StateDigest, second: StateDigest) -> tuple[str, ...]:
    """Return the names of the parts that differ between two digests, or that only one of them has."""
    return tuple(sorted({name for name, _ in set(first.parts) ^ set(second.parts)}))
