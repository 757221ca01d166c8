"""The Raft state that storage keeps besides entries: term, vote and snapshot metadata.

At startup, storage passes all of it to the core in a `Recovered`.
"""

import msgspec

from raftlog.core.ids import NOTHING, EntryId, Index, Micros, NodeId, Term
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.versions import Versions


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """The current term, the vote, and a hint of the commit index.

    Term and vote must be durable before the node sends any message that depends on them.

    Invariants: `term` never decreases; `vote` is set at most once per term; `commit` is at most the last index that
    was durable when this record was written, so recovery treats a shorter log as damaged.
    """

    term: Term = 0
    vote: NodeId | None = None
    commit: Index = 0

    def later_of(self, other: HardState) -> HardState:
        """Return the later of two hard states that the same node wrote."""
        own_key = self.term, self.vote is not None, self.commit
        return self if own_key >= (other.term, other.vote is not None, other.commit) else other


class SnapshotMeta(msgspec.Struct, frozen=True):
    """A summary of a log prefix: its last entry, and the membership and log time at that entry.

    It describes a snapshot, and also the *base* after which the retained log begins. The base may be older than the
    snapshot, because entries are kept for lagging followers. The base of a new cluster is the bootstrap record,
    whose `last` is 0@0.
    """

    last: EntryId
    membership: MembershipAt
    log_time: Micros = 0


class TermRun(msgspec.Struct, frozen=True, array_like=True):
    """A run of consecutive entries with the same term, from `first` up to the start of the next run."""

    first: Index
    term: Term


class Recovered(msgspec.Struct, frozen=True):
    """The state that storage recovered at startup, from which a core is created. It contains no entry payloads.

    Invariants: `base` covers the log up to and including `base.last`; `runs` describe the entries from
    `base.last.index + 1` to `last` (empty when there are none); `hard_state.commit <= last`.
    """

    hard_state: HardState
    base: SnapshotMeta
    """The compacted prefix, or the bootstrap record, after which the log begins."""
    runs: tuple[TermRun, ...]
    last: Index
    memberships: tuple[MembershipAt, ...]
    """Membership entries after the base, oldest first."""
    last_log_time: Micros
    """The log time of the last entry, or of the base."""
    snapshot: EntryId | None = None
    """The last entry of the newest durable snapshot, at or after the base. None means the base itself."""
    impaired: bool = False
    """Whether the node discarded damaged entries that it may have acknowledged."""
    fenced: str = ""
    """The reason why the node's state is hidden from clients; empty if the node is not fenced."""
    floor: EntryId = NOTHING
    """A committed entry without which no node may be elected (`Placement.floor`)."""
    first_term: Term = 0
    """The term in which the group was created, and in which it never had a leader. A child has its parent's."""

    @property
    def versions(self) -> Versions:
        """The versions that the newest membership requires of its members."""
        newest = self.memberships[-1] if self.memberships else self.base.membership
        return newest.membership.versions


def empty_log(membership: Membership) -> Recovered:
    """Return the `Recovered` of a node that was just initialised with `membership`."""
    base = SnapshotMeta(NOTHING, MembershipAt(0, membership))
    return Recovered(HardState(), base, (), 0, (), 0)
