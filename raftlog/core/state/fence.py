"""`Fence`, which records whether a node's state has diverged and how far its replacement has progressed."""

from dataclasses import dataclass

from raftlog.core.digests import Difference, WrongStateRecord
from raftlog.core.ids import Index, Micros

MAX_FINDINGS = 16


@dataclass(slots=True)
class Fence:
    """What a node has learned about its own state from digest comparisons.

    A node is *fenced* when a quorum has a different state. The node still follows, votes and acknowledges entries,
    because its log is intact, but it does not lead, campaign or answer queries. It fetches a snapshot from the
    leader and replays the log from there. The fence is lifted when a later digest matches a quorum's.

    Invariants: a fenced node wants a snapshot or has fetched one; only a digest after `restored_at` lifts the fence.
    """

    reason: str = ""
    """The explanation for operators; empty if the node is not fenced."""
    wants_state: bool = False
    """Whether the state is wrong or lost, and must be replaced."""
    restored_at: Index = 0
    """The index of the last snapshot that was fetched and installed."""
    outdated: bool = False
    """Whether the state should be replaced because this node and the leader upgraded at different indexes.

    Digests of such states cannot be compared. An outdated state is as valid as any state during an upgrade: clients
    may see it, and the node may lead.
    """
    agreed: Index = 0
    """The highest index at which a quorum is known to share this node's state."""
    foreign: bool = False
    """Whether so many reachable nodes have a state produced by other code that no quorum can confirm this state."""
    differs: Difference | None = None
    """The divergence from the leader's state, while it is undecided which state is right."""
    min_snapshot_index: Index = 0
    """The minimum index of the replacement snapshot, or 0 if any snapshot from the leader will do."""
    ask_at: Micros = 0
    """The earliest time for the next snapshot request."""
    findings: tuple[WrongStateRecord, ...] = ()
    """The latest findings about this node, and about its followers while it led. Kept across repairs and terms."""

    def record(self, finding: WrongStateRecord) -> None:
        """Keep the record of a wrong state for operators, unless it is a duplicate."""
        if finding not in self.findings:
            self.findings = (*self.findings, finding)[-MAX_FINDINGS:]

    def end_difference(self, matched: Index) -> None:
        """Note that the leader has the same digest at an index. A match before the difference proves nothing."""
        if self.differs is not None and matched >= self.differs.last:
            self.differs = None

    @property
    def active(self) -> bool:
        """Whether the node is fenced."""
        return bool(self.reason)

    @property
    def needs_replacement(self) -> bool:
        """Whether the local state should be replaced by the leader's."""
        return self.wants_state or self.outdated

    @property
    def allows_leading(self) -> bool:
        """Whether the node has a state that clients may see."""
        return not self.active and not self.wants_state

    def divergence_range(self, last: Index) -> tuple[Index, Index]:
        """Return the first and last entry that may have caused a digest mismatch at index `last`."""
        return min(self.agreed, last - 1) + 1, last
