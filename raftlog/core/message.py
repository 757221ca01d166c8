"""The messages that the nodes of one group exchange, with one type for each kind.

Every message carries `group`, `sender`, `to` and the sender's `term`. A receiver in a lower term adopts the
sender's term, and a receiver in a higher term responds with its own. `PreVoteRequest` and `NotAMember` are
exceptions: they never raise a term.
"""

from typing import TypeAlias

import msgspec

from raftlog.core.digests import UNKNOWN_ORIGIN, Checkpoint, Origin, StateDigest, StateVerdict, Unreproduced
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, GroupId, Index, Micros, NodeId, RequestId, Term
from raftlog.core.versions import Versions


class Envelope(msgspec.Struct, frozen=True, kw_only=True):
    """The fields common to all messages."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term


class PreVoteRequest(Envelope, frozen=True, kw_only=True):
    """A request that asks whether the receiver would vote for the sender in `term + 1` (thesis 9.6).

    `term` is the sender's current term, not the proposed one. The request changes neither the receiver's term nor
    its vote.
    """

    last: EntryId
    """The last entry of the sender's log."""


class PreVoteResponse(Envelope, frozen=True, kw_only=True):
    """The response to a pre-vote. It carries the voter's own term, so that a lagging pre-candidate catches up."""

    proposed_term: Term
    """The term in which the pre-candidate wants to campaign."""
    granted: bool


class VoteRequest(Envelope, frozen=True, kw_only=True):
    """A candidate's request for a vote in `term`, sent only after the candidate's own term and vote are durable."""

    last: EntryId
    """The last entry of the candidate's log."""
    transfer: bool = False
    """Whether the leader of `term - 1` started this election, which releases voters from their promises to it."""


class VoteResponse(Envelope, frozen=True, kw_only=True):
    """A voter's response to a `VoteRequest`, sent only after the vote is durable."""

    granted: bool
    wall: Micros = 0
    """The sender's wall clock, or 0 if not reported."""


class AppendRequest(Envelope, frozen=True, kw_only=True):
    """Raft's AppendEntries: the entries that follow `prev`. Without entries, a probe of whether `prev` matches.

    Entries are consecutive from `prev.index + 1`. `commit` may exceed what this message verifies, so the receiver
    caps it at `prev.index + len(entries)`.
    """

    prev: EntryId
    entries: tuple[Entry, ...]
    commit: Index


class AppendAccepted(Envelope, frozen=True, kw_only=True):
    """A follower's acknowledgement that its log is durable and matches the leader's up to and including `match`."""

    match: Index


class AppendRejected(Envelope, frozen=True, kw_only=True):
    """A follower's response that its entry at `prev` is missing or has another term.

    `hint` is the follower's last entry at or before `prev` whose term is at most `prev.term`. No entry after `hint`
    can match, so the leader skips those when it probes again.
    """

    prev: EntryId
    hint: EntryId


class Heartbeat(Envelope, frozen=True, kw_only=True):
    """A leader's periodic assertion of leadership. It carries no entries, so it never queues behind them.

    `commit` is capped at the receiver's match index, because an unverified tail must not be committed.
    """

    round: int
    """The round number, which increases within a term. An acknowledgement confirms this and all earlier rounds."""
    commit: Index
    vote_span: Micros
    """How long after receipt the receiver must refuse votes, regardless of its own settings."""
    compare: Checkpoint | None = None
    """One of the leader's running digests. The receiver compares it and reports its own digest at that index."""
    agreed: tuple[Checkpoint, ...] = ()
    """Running digests that a quorum agrees on. A receiver with a different digest fences itself."""
    origin: Origin = UNKNOWN_ORIGIN
    """The history of the code that produced the leader's state. Only states with equal histories are compared."""
    wants_state_digest: Index = 0
    """The index at which the leader still needs the receiver's whole-state digest, or 0."""
    verdict: StateVerdict | None = None
    """A notice that the receiver's state has diverged. The receiver ignores it if it has since replaced its state."""
    match: EntryId | None = None
    """The last entry that the receiver acknowledged in this term; None if there is none or it is compacted.

    A receiver that lacks this entry was started from an older copy of its data directory (see
    `raftlog.core.roles.follower`).
    """
    for_reads: bool = False
    """Whether the heartbeat only confirms reads and carries no digests."""
    wall: Micros = 0
    """The sender's wall clock, or 0 if not reported."""
    applied: Index | None = None
    """The leader's applied index, by which the receiver knows whether it has caught up. None if `for_reads`."""
    revocable: bool = False
    """Whether no lease depends on this round, so that `vote_span` ends if the receiver loses the leader."""


class HeartbeatAck(Envelope, frozen=True, kw_only=True):
    """A follower's response to the heartbeat of `round`, with a status report. It acknowledges no entries."""

    round: int
    applied: Index
    digest: int
    """The running digest of the sender's state machine at `applied` (u64)."""
    full: bool = False
    """Whether the sender's disk is full, so that the leader should send no commands."""
    checkpoints: tuple[Checkpoint, ...] = ()
    """The sender's newest running digests and the one that the leader asked for. Empty during a restore."""
    wants: Index | None = None
    """The minimum index of the snapshot that the sender needs to replace its state, or None."""
    unfit: bool = False
    """Whether the sender should not lead: its disk is full or slow, or it lacks entries or a usable state."""
    versions: Versions = Versions()
    """The versions that the sender supports."""
    origin: Origin = UNKNOWN_ORIGIN
    """The history of the code that produced the sender's state."""
    state_digest: StateDigest | None = None
    """The digest of the sender's whole state, if the leader asked for it."""
    passed_over: Index = 0
    """The index of a requested whole-state digest that the sender skipped, or 0. The leader may ask again."""
    for_reads: bool = False
    """Whether this responds to a `for_reads` heartbeat, in which case only `round` is meaningful."""
    wall: Micros = 0
    """The sender's wall clock, or 0 if not reported."""
    unreproduced: Unreproduced | None = None
    """The digest at which the sender's replay has halted, if it has."""
    serving: bool = False
    """Whether the sender's front end could serve the group's clients if the sender led."""
    level: int = 0
    """The feature level of the sender's release, while `versions` offers a lower level. Otherwise 0."""
    holds_gate: bool = False
    """Whether the sender objects to raising a level below `OLDEST_LEVEL`, because its replay has yet to prove right."""


class ReadIndexRequest(Envelope, frozen=True, kw_only=True):
    """A follower's request for the index that it must apply before it answers a linearizable read."""

    id: RequestId
    lease: bool = False
    """Whether the leader may respond at once under its lease, without confirming its leadership with a quorum."""


class ReadIndexResponse(Envelope, frozen=True, kw_only=True):
    """The response to a `ReadIndexRequest`. `index` is None if the responder cannot confirm that it is the leader."""

    id: RequestId
    index: Index | None


class SnapshotOffer(Envelope, frozen=True, kw_only=True):
    """A leader's notice that the entries a follower needs are compacted, so the follower must fetch a snapshot.

    The follower may fetch the snapshot at `last`, or a later one, from any node. The data travels in a separate
    stream. The leader repeats the offer with its heartbeats until the follower has caught up.
    """

    last: EntryId
    versions: Versions = Versions()
    """The versions that the group uses at `last`. A node that does not support them skips the fetch."""


class TimeoutNow(Envelope, frozen=True, kw_only=True):
    """A leader's order to campaign at once, without a pre-vote, in order to transfer leadership (thesis 3.10).

    The leader repeats the order with every heartbeat until the transfer ends. A receiver that has seen a later
    heartbeat round ignores the order as stale.
    """

    round: int
    """The sender's newest heartbeat round."""


class NotAMember(Envelope, frozen=True, kw_only=True):
    """A notice that the receiver is not in the newest membership committed up to `committed`.

    A node sends the notice when a non-member connects, and in addition to a pre-vote response. The notice raises no
    term, and a receiver that knows of a later membership ignores it.
    """

    committed: EntryId


Message: TypeAlias = (
    PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendAccepted
    | AppendRejected
    | Heartbeat
    | HeartbeatAck
    | ReadIndexRequest
    | ReadIndexResponse
    | SnapshotOffer
    | TimeoutNow
    | NotAMember
)
