"""The safety invariants of Raft, each stated once as a function of plain values.

Each function raises `Violation` if its invariant does not hold. The simulator and the explorer both call these
functions. The simulator follows one run and passes what each step has changed; the explorer compares the nodes of
each state.
"""

from collections.abc import Collection, Sequence
from typing import Protocol

from jepsen_like.sim.invariants.quorum import has_quorum
from jepsen_like.sim.verdict import violation
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, Index, NodeId, RequestId, Term
from raftlog.core.leadership.progress import Progress
from raftlog.core.membership import Membership
from raftlog.core.message import AppendAccepted, Message
from raftlog.core.persistent_state import HardState
from raftlog.core.state.log import Log
from raftlog.core.witnesses import Witnesses


class Ballot(Protocol):
    """A node's term and its vote in that term, in memory or on disk."""

    @property
    def term(self) -> Term: ...
    @property
    def vote(self) -> NodeId | None: ...


# -- elections


def one_leader_per_term(node: NodeId, term: Term, leader: NodeId) -> None:
    """Check that `node`, which leads `term`, is the same as `leader`, the first known leader of that term (I1)."""
    if leader != node:
        raise violation("I1", node, f"leads term {term}, as does n{leader}")


def term_and_vote_are_kept(node: NodeId, before: Ballot, after: Ballot, prefix: str = "") -> None:
    """Check that a term never decreases and that the vote of a term never changes (I2).

    `prefix` is a prefix for the message of the violation.
    """
    if after.term < before.term:
        raise violation("I2", node, f"{prefix}term falls from {before.term} to {after.term}")
    if after.term == before.term and before.vote not in (None, after.vote):
        raise violation(
            "I2", node, f"{prefix}vote of term {after.term} changes from {before.vote} to {after.vote}"
        )


def leader_has_committed_entries(
    node: NodeId, term: Term, log: Log, committed: Sequence[tuple[EntryId, Term]]
) -> None:
    """Check that a new leader has the last entry that was committed in an earlier term (I4).

    By log matching (I3), the leader then has all earlier entries too. `committed` lists the committed entries, each
    with the term in which it was first known to be committed.
    """
    for entry, committed_in in reversed(committed):
        if committed_in < term:
            if entry.index > log.base.last.index and log.term_at(entry.index) != entry.term:
                raise violation("I4", node, f"leads term {term} without the committed {entry}")
            return


# -- the log


def entries_match(entry: Entry, before: Term, other: Entry, other_before: Term) -> None:
    """Check that two entries with the same term and index are equal and follow the same term (I3).

    By induction, the two logs are then equal up to that index.
    """
    if entry is not other and entry.checksum != other.checksum:
        raise violation("I3", None, f"two entries {entry.id}: {other} and {entry}")
    if before != other_before:
        raise violation("I3", None, f"two entries {entry.id}: one after {other_before}, one after {before}")


def entry_is_intact(node: NodeId | None, entry: Entry) -> None:
    """Check that a written entry matches its checksum (I3)."""
    if not entry.intact():
        raise violation("I3", node, f"writes {entry.id}, which fails its checksum")


def write_leaves_no_gap(node: NodeId | None, first: Index, last: Index) -> None:
    """Check that a write from index `first` leaves no gap after the log's `last` index (I3)."""
    if first > last + 1:
        raise violation("I3", node, f"writes {first} after {last}: a gap")


def log_is_as_written(node: NodeId, entry: EntryId, written: EntryId) -> None:
    """Check that an entry in a core's log is the entry that the node wrote to disk (I3)."""
    if entry != written:
        raise violation("I3", node, f"has {entry} in its log, wrote {written}")


def leader_makes_entry(node: NodeId, entry: EntryId, leader: NodeId | None) -> None:
    """Check that the node that creates an entry is the leader of the entry's term (I10).

    `leader` is None if the caller knows only that `node` does not lead that term.
    """
    if leader != node:
        actual = "does not lead" if leader is None else f"n{leader} leads"
        raise violation("I10", node, f"makes {entry}, but {actual} term {entry.term}")


def positions_are_ordered(
    node: NodeId, base: Index, snapshot: Index, applied: Index, committed: Index, durable: Index, last: Index
) -> None:
    """Check that a snapshot covers all compacted entries, and that applied entries are committed and durable (I8)."""
    if not base <= snapshot <= applied <= min(committed, durable) <= max(committed, durable) <= last:
        raise violation(
            "I8",
            node,
            f"out of order: base {base}, snapshot {snapshot}, applied {applied}, committed {committed},"
            f" durable {durable}, last {last}",
        )


def applied_index_only_grows(
    node: NodeId, before: Index, after: Index, restored: Index | None = None
) -> None:
    """Check that the applied index never decreases, except by restoring a snapshot at `restored` (I8)."""
    if after < before and after != restored:
        raise violation("I8", node, f"applied index falls from {before} to {after}")


def durable_entry_is_on_disk(node: NodeId, index: Index, term: Term | None, on_disk: Entry | None) -> None:
    """Check that an entry that a core considers durable is on its disk (I8)."""
    if on_disk is None or on_disk.term != term:
        raise violation("I8", node, f"believes {index}@{term} durable, the disk has {on_disk and on_disk.id}")


def commit_hint_is_durable(node: NodeId, hint: Index, durable: Index) -> None:
    """Check that the commit index written to disk does not exceed the durable log (I8)."""
    if hint > durable:
        raise violation("I8", node, f"writes the commit hint {hint}, durable is {durable}")


def log_begins_within_snapshot(node: NodeId | None, base: EntryId, snapshot: Index) -> None:
    """Check that compaction removes only entries that a durable snapshot covers (I8)."""
    if base.index > snapshot:
        raise violation("I8", node, f"lets its log begin after {base}, its snapshot is at {snapshot}")


def membership_in_force_is_newest(node: NodeId, used: Index, newest: Index) -> None:
    """Check that a node uses the newest membership in its log (I12). Memberships are identified by their index."""
    if used != newest:
        raise violation(
            "I12", node, f"uses the membership of {used}, the newest in its log is that of {newest}"
        )


# -- committed entries


def commit_index_only_grows(node: NodeId, before: Index, after: Index) -> None:
    """Check that the commit index never decreases (I6)."""
    if after < before:
        raise violation("I6", node, f"commit index falls from {before} to {after}")


def commits_agree(node: NodeId, index: Index, term: Term | None, committed: EntryId) -> None:
    """Check that a node commits the same entry at an index as was committed there before (I6)."""
    if term != committed.term:
        raise violation("I6", node, f"commits {index}@{term}, but {committed} was committed")


def committed_entry_stays(node: NodeId, term: Term, entry: EntryId, committed_in: Term) -> None:
    """Check that a node that drops a committed entry is in an earlier term than the term of the commit (I6)."""
    if term >= committed_in:
        raise violation("I6", node, f"drops {entry}, which was committed in term {committed_in}")


def committed_on_quorum(
    node: NodeId | None, entry: EntryId, memberships: Sequence[Membership], holders: Collection[NodeId]
) -> None:
    """Check that a committed entry is durable on a quorum of at least one of `memberships` (I7)."""
    if not any(has_quorum(membership, holders) for membership in memberships):
        raise violation("I7", node, f"{entry} is committed, but durable only on {sorted(holders)}")


def snapshot_is_committed(node: NodeId, last: EntryId, committed: EntryId | None) -> None:
    """Check that a snapshot ends with `committed`, the committed entry at its index (I13)."""
    if committed is None:
        raise violation("I13", node, f"has a snapshot at {last}, which is not committed")
    if committed != last:
        raise violation("I13", node, f"has a snapshot at {last}, but {committed} was committed")


def read_sees_committed(node: NodeId, read: RequestId, index: Index, floor: Index) -> None:
    """Check that a linearizable read reflects `floor`, the index that was committed when the read began (I14)."""
    if index < floor:
        raise violation("I14", node, f"read {read} is released at {index}, {floor} was committed before it")


def witnessed_read_sees_committed(witnesses: Witnesses, index: Index, floor: Index) -> None:
    """Check that a read that all its witnesses have confirmed reflects `floor`, as any other read must (I14)."""
    if index < floor:
        raise violation(
            "I14",
            witnesses.leader,
            f"serves a read at {index} with the witnesses {list(witnesses.nodes)}, {floor} was committed before it",
        )


# -- a leader's progress of its followers


def progress_is_sound(node: NodeId, peer: NodeId, progress: Progress, before: Index) -> None:
    """Check that a follower's match index is at least `before`, and that its next index is higher still (I9)."""
    match = progress.match_index
    if progress.next_index <= match:
        raise violation("I9", node, f"next index {progress.next_index} of n{peer}, match index {match}")
    if match < before:
        raise violation("I9", node, f"match index of n{peer} falls from {before} to {match}")


def match_is_durable(node: NodeId, peer: NodeId, entry: EntryId, *, held: bool) -> None:
    """Check that a follower has on disk the entry that its leader counts as matched (I9)."""
    if not held:
        raise violation("I9", node, f"counts {entry} of n{peer}, which does not have it")


# -- messages


def message_has_own_term(message: Message, term: Term) -> None:
    """Check that a message carries its sender's current term (E22)."""
    if message.term != term:
        raise violation("E22", message.sender, f"is in term {term} and sends {message}")


def message_term_is_durable(message: Message, hard: HardState) -> None:
    """Check that the term of a message is durable before the message is sent (I11)."""
    if hard.term < message.term:
        raise violation("I11", message.sender, f"sends a message of term {message.term}, durable is {hard}")


def vote_is_durable(message: Message, candidate: NodeId, hard: HardState) -> None:
    """Check that a vote, including a candidate's own, is durable before a message announces it (I11)."""
    if hard.term <= message.term and hard.vote != candidate:
        raise violation(
            "I11", message.sender, f"votes for n{candidate} in term {message.term}, durable is {hard}"
        )


def acknowledged_is_durable(message: AppendAccepted, last: Index) -> None:
    """Check that an acknowledgement covers only durable entries (I11)."""
    if message.match > last:
        raise violation("I11", message.sender, f"acknowledges {message.match}, durable is {last}")


def follows_leader_of_its_term(message: Message, term: Term, leader: NodeId | None) -> None:
    """Check that a node follows the leader of its term after a message from that leader (E21; Raft paper, 5.2)."""
    if message.term == term and leader != message.sender:
        raise violation(
            "E21",
            message.to,
            f"has heard n{message.sender}, which leads its term {term}, and follows {leader}",
        )
