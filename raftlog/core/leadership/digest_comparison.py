"""The leader's comparison of running digests, which finds diverged followers and the digests that a quorum shares."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from raftlog.core.digests import ALIGNED_INTERVAL, Checkpoint, Difference, Digests, StateVerdict
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.quorum import Quorum

_FIRST_PAUSE: Micros = 2_000_000
"""The time between the end of a repair without a quorum and the next verdicts. It doubles while divergence recurs."""
_MAX_PAUSE: Micros = 600_000_000


@dataclass(slots=True)
class PeerDigests:
    """The result of comparing one follower's running digests with the leader's."""

    agreed: Index = 0
    """The highest index at which the follower's digest matched the leader's."""
    differs: Index | None = None
    """The lowest index after `agreed` at which the digests were found to differ."""
    mismatch: Checkpoint | None = None
    """The follower's newest mismatching digest, preferably at a multiple of `ALIGNED_INTERVAL`."""
    newest_mismatch: Index = 0
    """The highest index at which the digests were found to differ."""
    verdict: StateVerdict | None = None
    """The notice to adopt the leader's state, because no quorum agrees on any state."""
    at_disputed_index: Checkpoint | None = None
    """The follower's digest at the index that all followers were asked about (`DigestComparison.disputed`)."""


class DigestComparison:
    """Compares the running digests in heartbeat responses with the leader's own.

    Two followers that differ from the leader can be compared with each other only at a common index. So the index
    of one mismatch becomes the *disputed* index, and the leader asks all followers for their digests there. A
    quorum then decides which state is right; the leader counts as one voter. If all voters have reported and no quorum
    agrees, the leader's state wins, since that state has produced the acknowledged results.

    `outranked` names the followers with another Python, or other libraries, variables or data files, than a leader
    whose state a quorum has confirmed (`Constraints.other_surroundings`). They alone cannot overrule that leader.

    Invariants: a follower's `differs` and `mismatch` lie beyond its `agreed`; an index is disputed only while a
    follower differs.
    """

    __slots__ = ("_followers", "_has_verdicts", "_node", "_pause", "_paused_until", "disputed")

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._followers: dict[NodeId, PeerDigests] = {}
        self.disputed: Index | None = None
        """The index at which all followers must report their digests, or None if no follower differs."""
        self._has_verdicts = False
        """Whether verdicts were issued, and the pause after them has yet to end."""
        self._pause: Micros = 0
        self._paused_until: Micros = 0

    def add(self, peer: NodeId, checkpoints: Sequence[Checkpoint], own: Digests) -> Difference | None:
        """Compare a follower's digests with the leader's. Return a `Difference` only when it is first detected."""
        follower = self._followers.setdefault(peer, PeerDigests())
        previous_mismatch = follower.differs
        for checkpoint in checkpoints:
            self._compare(follower, checkpoint, own)
        self._choose_disputed(own)
        if previous_mismatch is not None or follower.differs is None:
            return None
        return Difference(peer, follower.agreed + 1, follower.differs)

    def forget(self, peer: NodeId) -> None:
        """Drop the results for a follower whose state was produced by other code, and so may legitimately differ."""
        if self._followers.pop(peer, None) is not None and all(
            follower.mismatch is None for follower in self._followers.values()
        ):
            self.disputed = None

    def retain_peers(self, peers: Collection[NodeId]) -> None:
        """Drop the results for all followers that are not in `peers`."""
        for removed_peer in [peer for peer in self._followers if peer not in peers]:
            del self._followers[removed_peer]

    def _compare(self, follower: PeerDigests, checkpoint: Checkpoint, own: Digests) -> None:
        own_digest = own.at(checkpoint.index)
        if checkpoint.index == self.disputed:
            follower.at_disputed_index = checkpoint
        if own_digest == checkpoint.digest:
            follower.agreed = max(follower.agreed, checkpoint.index)
            if follower.mismatch is not None and follower.mismatch.index <= follower.agreed:
                # The follower's state was replaced or rebuilt.
                follower.differs = follower.mismatch = follower.verdict = None
        elif own_digest is not None and checkpoint.index > follower.agreed:
            follower.differs = min(checkpoint.index, follower.differs or checkpoint.index)
            follower.newest_mismatch = max(follower.newest_mismatch, checkpoint.index)
            if follower.mismatch is None or _rank(checkpoint) > _rank(follower.mismatch):
                follower.mismatch = checkpoint

    def _choose_disputed(self, own: Digests) -> None:
        """Choose the disputed index. Keep the current one if possible: a slow follower would miss a moving target."""
        mismatches = [peer.mismatch for peer in self._followers.values() if peer.mismatch is not None]
        if (disputed := self.disputed) is not None and mismatches and own.at(disputed) is not None:
            # A follower that differs only after the disputed index would never learn of its difference.
            mismatches = [
                peer.mismatch
                for peer in self._followers.values()
                if peer.mismatch is not None and peer.differs is not None and peer.differs > disputed
            ]
            if not mismatches:
                return
        self.disputed = max(mismatches, key=_rank).index if mismatches else None
        for follower in self._followers.values():
            mismatch = follower.mismatch
            follower.at_disputed_index = (
                mismatch if mismatch is not None and mismatch.index == self.disputed else None
            )

    def reference(self, own: Digests) -> Checkpoint | None:
        """Return the leader's checkpoint for followers to compare: at the disputed index, or else the latest."""
        return own.latest if self.disputed is None else own.checkpoint(self.disputed)

    def agreed_checkpoints(
        self, quorum: Quorum, own: Digests, outranked: frozenset[NodeId] = frozenset()
    ) -> tuple[Checkpoint, ...]:
        """Return checkpoints on which a quorum agrees with the leader: at the disputed index, and the newest.

        The newest is accompanied by an aligned checkpoint, because a busy follower may already have dropped the
        newest. If only `outranked` followers would overrule the leader, its own checkpoint counts as agreed.
        """
        if outranked and (dissenters := self._dissenting_quorum(quorum, own)) and dissenters <= outranked:
            return tuple(filter(None, [self.reference(own)]))
        newest = 0 if own.latest is None else own.latest.index
        agreed = quorum.committed(lambda node: newest if node == self._node else self._agreed_index(node))
        candidates = [own.aligned_before(agreed), own.checkpoint(agreed)]
        if self.disputed is not None:
            checkpoint = own.checkpoint(self.disputed) if self.disputed <= agreed else None
            # A follower that has restarted from a later snapshot has no digest at the disputed index.
            candidates = [] if checkpoint is None else [checkpoint, *candidates]
        return tuple(dict.fromkeys(checkpoint for checkpoint in candidates if checkpoint is not None))

    def _agreed_index(self, node: NodeId) -> Index:
        return self._followers[node].agreed if node in self._followers else 0

    def is_overruled(self, quorum: Quorum, own: Digests, outranked: frozenset[NodeId] = frozenset()) -> bool:
        """Return whether a quorum shares a digest that differs from the leader's, whose state is then wrong.

        A quorum of only `outranked` followers proves nothing: what they run on explains the difference.
        """
        return not self._dissenting_quorum(quorum, own) <= outranked

    def _dissenting_quorum(self, quorum: Quorum, own: Digests) -> set[NodeId]:
        """Return the followers that share another digest than the leader's, if they are a quorum."""
        if self.disputed is None:
            return set()
        by_digest: dict[int | None, set[NodeId]] = {}
        for node, follower in self._followers.items():
            if follower.at_disputed_index is not None:
                by_digest.setdefault(follower.at_disputed_index.digest, set()).add(node)
        by_digest.pop(own.at(self.disputed), None)
        return next((nodes for nodes in by_digest.values() if quorum.agrees(nodes.__contains__)), set())

    def issue_verdicts(self, quorum: Quorum, own: Digests, now: Micros, *, is_repairing: bool) -> bool:
        """Tell the differing followers to adopt the leader's state if no quorum can agree, and return whether so.

        A class may diverge in every command. So each round of repairs is followed by a pause, which begins once no
        follower `is_repairing`, and the next round needs new reports from all voters.
        """
        if self._has_verdicts:
            if is_repairing:
                self._paused_until = now + self._pause
            elif now >= self._paused_until:
                self._followers = {
                    node: PeerDigests(agreed=each.agreed) for node, each in self._followers.items()
                }
                self._has_verdicts, self.disputed = False, None
            return False
        if not self._no_quorum_agrees(quorum, own):
            return False
        has_recurred = now < self._paused_until + _MAX_PAUSE
        self._pause = min(max(_FIRST_PAUSE, 2 * self._pause), _MAX_PAUSE) if has_recurred else _FIRST_PAUSE
        self._has_verdicts, self._paused_until = True, now + self._pause
        for follower in self._followers.values():
            if follower.differs is not None:
                follower.verdict = StateVerdict(
                    follower.agreed + 1, follower.newest_mismatch, parts=(), by_quorum=False
                )
        return True

    def _no_quorum_agrees(self, quorum: Quorum, own: Digests) -> bool:
        """Return whether all voters have reported a digest at the disputed index, and no quorum shares one."""
        if self.disputed is None or (own_digest := own.at(self.disputed)) is None:
            return False
        digests = {self._node: own_digest}
        for node, follower in self._followers.items():
            if follower.agreed >= self.disputed:
                digests[node] = own_digest
            elif follower.at_disputed_index is not None:
                digests[node] = follower.at_disputed_index.digest
        sharing = ({node for node in digests if digests[node] == digest} for digest in digests.values())
        return digests.keys() >= set(quorum.voters) and not any(
            quorum.agrees(each.__contains__) for each in sharing
        )

    @property
    def has_verdicts(self) -> bool:
        """Whether the followers were told to adopt the leader's state, and the pause after that has yet to end."""
        return self._has_verdicts

    def verdict(self, peer: NodeId) -> StateVerdict | None:
        """Return the verdict to send to a follower, if there is one."""
        return self._followers[peer].verdict if peer in self._followers else None

    @property
    def differences(self) -> tuple[Difference, ...]:
        """The followers whose running digests are known to differ from the leader's."""
        return tuple(
            Difference(peer, follower.agreed + 1, follower.differs)
            for peer, follower in self._followers.items()
            if follower.differs is not None
        )


def _rank(checkpoint: Checkpoint) -> tuple[bool, Index]:
    """Return a sort key that prefers digests which all nodes keep for long, and then newer digests."""
    return checkpoint.index % ALIGNED_INTERVAL == 0, checkpoint.index
