"""`Ready`, the contract between the core and its driver, with the core's events and the results of its inputs.

A `Ready` holds the effects of a batch of inputs. The driver must start them in this order, and waits for none:

1. Send `messages` at once.
2. Pass `base`, `hard_state` and `entries`, in this order, to storage as one write. Writes must complete in order.
   The write also stores the flags `impaired` (atomically with the hard state) and `fenced` (unless it is None).
   `healed` clears the first flag, and an empty `fenced` clears the second.
3. When that write and all earlier ones are synced, send `messages_after_sync`. If there was a write, call
   `Raft.storage_done` with its `hard_state` and the id of its last entry. A Ready that writes nothing counts as
   synced once all earlier writes are.
4. Read the entries of each of `loads`, and pass them to `Raft.entries_loaded`.
5. Restore the state machine from the snapshot `install` before applying anything else. On a fenced node, durably
   take the group's other snapshots out of use before the fence is lifted. The driver renames them to `*.bad`.
6. Apply the entries in `apply`, in order and in batches of any size, and report progress with `Raft.applied`.
7. Answer each of `reads` once the state machine has applied its index.
8. If `snapshot_wanted` is set, take a snapshot soon, for a peer that has lost its state.
9. Fetch the snapshot `fetch`, and call `Raft.snapshot_fetched` or `Raft.fetch_failed`.
10. Report `events` to operators.

The driver may start on the next Ready before the write of the previous one completes.
"""

from enum import Enum
from typing import Final, TypeAlias

import msgspec

from raftlog.core.digests import Difference
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, Micros, NodeId, RequestId, Term
from raftlog.core.membership import Membership
from raftlog.core.message import Message
from raftlog.core.persistent_state import HardState, SnapshotMeta


class IndexRange(msgspec.Struct, frozen=True):
    """A range of log indexes, including both ends."""

    first: Index
    last: Index


class LoadEntries(msgspec.Struct, frozen=True):
    """A request to read entries `first` to `last` from disk for `peer`: up to `max_bytes`, but at least one entry."""

    peer: NodeId
    first: Index
    last: Index
    max_bytes: int


class Missing(Enum):
    """The reason why storage could not load entries."""

    COMPACTED = "compacted"
    """A snapshot has replaced the entries."""
    DAMAGED = "damaged"
    """The entries are unreadable. Storage has already reported the location of the damage."""


class Fetch(msgspec.Struct, frozen=True):
    """A request to fetch the snapshot at `last`, or a later one, from `peer` or any other node that has it.

    The core requests no further snapshot until the driver has reported the outcome of this request.
    """

    peer: NodeId
    last: EntryId
    only: bool = False
    """Whether the snapshot must come from `peer`, because other nodes may have a wrong state."""


class ReadReleased(msgspec.Struct, frozen=True):
    """Permission to answer a linearizable read once the state machine has applied `index`."""

    id: RequestId
    index: Index


class ReadRefused(msgspec.Struct, frozen=True):
    """The rejection of a read that this node cannot serve. The client should retry at `leader`, if that is known."""

    id: RequestId
    leader: NodeId | None


Read: TypeAlias = ReadReleased | ReadRefused


class RoleChanged(msgspec.Struct, frozen=True):
    """Event: the node's role, term or leader has changed."""

    role: str
    term: Term
    leader: NodeId | None
    reason: str


class PeerImpaired(msgspec.Struct, frozen=True):
    """Event: a follower needs a snapshot, which is routine, or needs entries that are damaged in the leader's log."""

    peer: NodeId
    reason: str


class MessageRefused(msgspec.Struct, frozen=True):
    """Event: a message was ignored because it violates the protocol or an entry fails its checksum."""

    sender: NodeId
    reason: str


class Forgot(msgspec.Struct, frozen=True):
    """Event: this node lacks an entry that it has acknowledged. It neither votes nor campaigns until `Healed`."""

    last: EntryId
    """The last entry of the node's log."""
    acknowledged: EntryId
    """An entry that the node acknowledged and no longer has."""
    group_has_moved: bool = False

    @property
    def cause(self) -> str:
        """The possible causes, for an operator."""
        late = "a message about a deleted replica arrived late, or " if self.group_has_moved else ""
        return f"{late}an older copy of its data directory was put back"


class Healed(msgspec.Struct, frozen=True):
    """Event: a node that had lost entries has recovered all that it may have acknowledged, and may vote again."""

    at: Index


class PeerFull(msgspec.Struct, frozen=True):
    """Event: a follower's disk has become full, or has space again."""

    peer: NodeId
    full: bool


class SnapshotContradicts(msgspec.Struct, frozen=True):
    """Event: a fetched snapshot conflicts with the local log, so some node has lost or changed committed entries."""

    at: EntryId
    reason: str


class MembershipChanged(msgspec.Struct, frozen=True):
    """Event: the membership of entry `at` is now in force, because it was appended or a later one was overwritten.

    The event is reported again when the membership is committed. A joint membership is the first half of a change;
    the leader proposes the second half by itself.
    """

    at: Index
    membership: Membership
    committed: bool


class LeftGroup(msgspec.Struct, frozen=True):
    """Event: the membership committed by entry `at` no longer includes this node, so the node stops campaigning.

    The node may be shut down once it also hears from no leader. A leader that has added the node again would send
    it messages.
    """

    at: Index


STEPPED_DOWN: Final = "stepped down"
"""The `TransferEnded.reason` when the node is no longer the leader."""


class TransferEnded(msgspec.Struct, frozen=True):
    """Event: a leadership transfer has ended. The node has either stepped down or accepts proposals again."""

    target: NodeId
    reason: str


class StatesDiffer(msgspec.Struct, frozen=True):
    """Event: this node's state differs from another node's. A quorum decides which state is right."""

    difference: Difference


class NoStateRight(msgspec.Struct, frozen=True):
    """Event: no quorum has the same state after entry `at`, so followers adopt the leader's state.

    The state machine is not deterministic, and replaying the log would produce yet another state. Snapshots must
    therefore be taken from the leader's live state.
    """

    at: Index


class Fenced(msgspec.Struct, frozen=True):
    """Event: this node's state differs from a quorum's, and is hidden from clients until it is replaced."""

    reason: str


class Unfenced(msgspec.Struct, frozen=True):
    """Event: this node's state matches a quorum's again, and clients may see it."""

    at: Index


class ReleaseOutdated(msgspec.Struct, frozen=True):
    """Event: entries from `at` on need versions that this node lacks. It accepts no entries until it is upgraded."""

    at: Index
    reason: str


Event: TypeAlias = (
    RoleChanged
    | PeerImpaired
    | PeerFull
    | MessageRefused
    | Forgot
    | Healed
    | SnapshotContradicts
    | MembershipChanged
    | LeftGroup
    | TransferEnded
    | StatesDiffer
    | NoStateRight
    | Fenced
    | Unfenced
    | ReleaseOutdated
)


class Ready(msgspec.Struct, frozen=True):
    """A batch of effects. The module's docstring says how the driver performs them."""

    messages: tuple[Message, ...] = ()
    base: SnapshotMeta | None = None
    """The new base of the log. If the log does not contain `base.last`, storage discards the whole log."""
    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    """Entries to write, replacing all stored entries from `entries[0].index` on."""
    messages_after_sync: tuple[Message, ...] = ()
    loads: tuple[LoadEntries, ...] = ()
    install: SnapshotMeta | None = None
    """The fetched snapshot to restore the state machine from. `apply` continues right after that snapshot."""
    apply: IndexRange | None = None
    """Committed, locally durable entries to apply, each given once. Read them from `Log.recent` or storage."""
    reads: tuple[Read, ...] = ()
    fetch: Fetch | None = None
    impaired: str = ""
    """The reason why this node may lack acknowledged entries. Must be written atomically with `hard_state`."""
    healed: bool = False
    fenced: str | None = None
    """The fence reason to persist, so that a wrong state stays hidden after a restart. An empty string clears it."""
    snapshot_wanted: bool = False
    events: tuple[Event, ...] = ()

    @property
    def has_marks(self) -> bool:
        """Whether `healed` or `fenced` must be persisted. The driver does not report when these flags are durable."""
        return self.healed or self.fenced is not None

    @property
    def has_write(self) -> bool:
        """Whether there is a write, whose completion the driver must report with `Raft.storage_done`."""
        return self.hard_state is not None or bool(self.entries) or self.base is not None


class Proposed(msgspec.Struct, frozen=True):
    """Result: the entry is in the leader's log. It counts as committed only when it is applied with the same term."""

    id: EntryId


class NotLeader(msgspec.Struct, frozen=True):
    """Result: the request was rejected because this node is not the leader."""

    leader: NodeId | None


class Busy(msgspec.Struct, frozen=True):
    """Result: the proposal was rejected because too much is unapplied or a transfer is in progress. Retry later."""

    retry_after: Micros


class NoSpace(msgspec.Struct, frozen=True):
    """Result: the proposal was rejected because the disks of `nodes` are full.

    Either the leader's disk is full, or too few voters have space to form a quorum.
    """

    nodes: tuple[NodeId, ...]
    retry_after: Micros


Proposal: TypeAlias = Proposed | NotLeader | Busy | NoSpace


class ChangeRefusal(Enum):
    """Why a membership change was refused."""

    TOO_EARLY = "too early"
    """The leader has not committed an entry of its own term yet, or is transferring leadership: try again."""
    UNDER_WAY = "under way"
    """Another change has not finished: try again."""
    OVERTAKEN = "overtaken"
    """The membership is no longer the expected one: read it again before retrying."""
    IMPOSSIBLE = "impossible"
    """The membership does not allow the change."""
    LAGGING = "lagging"
    """The learner to promote has not caught up: try again, ask for its promotion when it is ready, or force it."""
    UNSAFE = "unsafe"
    """The members in contact are no quorum of the new membership: repair nodes first, or force it."""


class ChangeRefused(msgspec.Struct, frozen=True):
    """Result: the membership change was rejected. `explanation` is meant for the operator."""

    reason: ChangeRefusal
    explanation: str


ChangeProposal: TypeAlias = Proposed | NotLeader | ChangeRefused


class TransferBegun(msgspec.Struct, frozen=True):
    """Result: the transfer has started. The leader rejects proposals until it reports `TransferEnded`."""

    target: NodeId


class TransferRefused(msgspec.Struct, frozen=True):
    """Result: the leadership transfer was rejected. `explanation` is meant for the operator."""

    explanation: str


TransferAnswer: TypeAlias = TransferBegun | TransferRefused | NotLeader
