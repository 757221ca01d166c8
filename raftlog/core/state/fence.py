"""`Fence`: whether clients may see a node's state, and what it takes to replace a wrong one."""

from dataclasses import dataclass

from raftlog.core.digests import Difference, Finding
from raftlog.core.ids import Index, Micros

MAX_FINDINGS = 16


@dataclass(slots=True)
class Fence:
    """What a node knows about its own state from comparing digests.

    A quorum has another state than a fenced node. The node follows, votes and acknowledges entries, since its log is
    sound. But it does not lead, campaign or answer queries. It fetches the state of a snapshot from its leader and
    applies the log from there on. The fence is lifted when a later digest agrees with a quorum's.

    Invariants: a fenced node wants a state or has fetched one; only a digest after `restored_at` lifts the fence.
    """

    reason: str = ""
    """Why the node is fenced, for operators; empty: it is not."""
    wants_state: bool = False
    """The state is wrong or lost, and is to be replaced."""
    restored_at: Index = 0
    """The index of the last state that was fetched."""
    outdated: bool = False
    """The leader's state is to replace this one: both nodes run the same code by now, but other code made this state.

    Until then this state is as good as any in the middle of an upgrade: clients may see it, and the node may lead.
    """
    agreed: Index = 0
    """Up to here a quorum has the same state."""
    foreign: bool = False
    """Other code made the states of so many nodes in contact that no quorum can be found to have this one."""
    differs: Difference | None = None
    """How this state differs from the leader's, while it is open which is right."""
    needs: Index = 0
    """The state of a snapshot at this index or later is to replace this one; 0: whichever the leader has."""
    ask_at: Micros = 0
    """When to ask for a state again."""
    findings: tuple[Finding, ...] = ()
    """The latest ones about this node, and about its followers while it led. They outlast the repair and the term."""

    def record(self, finding: Finding) -> None:
        """Keep a finding for operators, unless it is known."""
        if finding not in self.findings:
            self.findings = (*self.findings, finding)[-MAX_FINDINGS:]

    @property
    def active(self) -> bool:
        """Whether the node is fenced."""
        return bool(self.reason)

    @property
    def takes_state(self) -> bool:
        """Whether the leader's state is to replace this one."""
        return self.wants_state or self.outdated

    @property
    def allows_leading(self) -> bool:
        """Whether the node has a state that clients may see."""
        return not self.active and not self.wants_state

    def range_to(self, last: Index) -> tuple[Index, Index]:
        """The first and last entry that may have made the states differ, if their digests at `last` do."""
        return min(self.agreed, last - 1) + 1, last
