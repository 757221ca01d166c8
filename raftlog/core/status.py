"""One node's Raft state as plain values, for operators, metrics and the laboratory's checkers."""

import msgspec

from raftlog.core.digests import Difference, Origin, WrongStateRecord
from raftlog.core.ids import GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import Membership
from raftlog.core.persistent_state import TermRun
from raftlog.core.versions import Versions


class PeerStatus(msgspec.Struct, frozen=True):
    """A follower as its leader sees it."""

    id: NodeId
    mode: str
    match: Index
    next: Index
    applied: Index = 0
    """The follower's applied index at its last heartbeat response. `digest` is its running digest at that index."""
    digest: int = 0
    full: bool = False
    """Whether the follower's disk has no space for further commands."""
    ready: bool = False
    """Whether the follower is a learner that has caught up and could be promoted."""
    versions: Versions | None = None
    """The versions that the follower supports, or None if it has not reported them yet."""
    silent: bool = False
    """Whether the leader has not heard from the follower for an election timeout."""
    level: int = 0
    """The feature level of the follower's release, or 0 if it has not reported that yet."""
    holds_gate: bool = False
    """Whether the follower objects to raising a level below `OLDEST_LEVEL`."""


class ClockOffset(msgspec.Struct, frozen=True):
    """The difference between log time and one member's wall clock."""

    node: NodeId
    log_ahead: Micros
    """Log time minus the wall clock; negative if log time is behind."""


class StatesCompared(msgspec.Struct, frozen=True):
    """The progress of a leader's comparison of whole states."""

    index: Index
    """The entry after which the states are compared."""
    digested: tuple[NodeId, ...]
    """The nodes whose digests the leader has."""
    differences: tuple[Difference, ...]
    unfinished: bool
    """Whether digests are outstanding, a wrong state is being replaced, or another comparison will follow."""


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """An immutable view of one node's Raft state in one group.

    Invariants: `first - 1 <= snapshot <= applied <= committed, durable <= last`.
    """

    node: NodeId
    group: GroupId
    role: str
    term: Term
    vote: NodeId | None
    leader: NodeId | None
    first: Index
    last: Index
    committed: Index
    applied: Index
    durable: Index
    snapshot: Index
    """The index of the newest durable snapshot. The log may begin earlier, at `first`."""
    impaired: bool
    """Whether the node lacks entries that it may have acknowledged. An impaired node does not vote."""
    full: bool
    """Whether the node's disk has no space for further commands."""
    slow: bool
    """Whether a write has taken an election timeout or longer, and no write has completed quickly since."""
    fenced: str
    """The reason why the node's state is hidden from clients; empty if the node is not fenced."""
    differs: tuple[Difference, ...]
    """The nodes known to have a different state: any followers for a leader, only the leader for a follower."""
    findings: tuple[WrongStateRecord, ...] = ()
    """Recent cases of wrong state, repaired or not: the node's own, and its followers' while it was the leader."""
    digest: int
    origin: Origin
    """The history of the code that produced the node's state."""
    runs: tuple[TermRun, ...]
    """Where each term begins in the retained log; the first run is the base's."""
    membership: Membership
    membership_index: Index
    """The index of the entry that set the current membership; 0 for the bootstrap record."""
    committed_membership_index: Index = 0
    """The index of the newest committed membership, which is the current or the previous one."""
    is_member: bool = True
    """Whether this node is, or may be, a member of the group."""
    preferred: NodeId | None = None
    """The voter that the group's slot prefers as leader, or None if the cluster has only one group."""
    transferring: NodeId | None = None
    """The target of the leadership transfer in progress, if any."""
    versions: Versions = Versions()
    """The versions that this node supports. The versions that the group uses are in `membership`."""
    lacks: str = ""
    """The reason why this release cannot follow the group any further; empty if it can."""
    peers: tuple[PeerStatus, ...]
    """The followers; empty unless this node is the leader."""
    clock_offsets: tuple[ClockOffset, ...] = ()
    """For the leader and each follower in contact that reports its clock; empty unless this node leads."""
