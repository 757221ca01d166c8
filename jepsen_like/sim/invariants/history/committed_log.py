"""The cluster-wide record of written and committed entries, and of the states that applying them produced.

- `CommittedLog` checks log matching (I3), and that snapshot metadata agrees with the committed log (I13).
- `AppliedStates` compares the digests of replicas (I5) and snapshots (I13) at equal indexes, and checks that each
  command takes effect once (I15).

The codes in parentheses name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from jepsen_like.sim.disk_image import Snapshot
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.verdict import violation
from raftlog.core.digests import Origin
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import EntryId, Index, NodeId, Term
from raftlog.core.membership import MembershipAt, decode_membership
from raftlog.core.persistent_state import SnapshotMeta


class CommittedLog:
    """The committed log as the nodes report it, and a registry of every entry that any node has written.

    One registry serves the whole run, so each entry is compared once and not with the log of every node.

    Invariants: `positions` only grows; each term and index has one entry, with one preceding term (I3).
    """

    def __init__(self) -> None:
        self.positions: list[tuple[EntryId, Term]] = []
        """The committed entries, each with the term of the node that was first seen to have committed it."""
        self._entries: dict[tuple[Term, Index], tuple[Entry, Term]] = {}
        """Every entry that was ever written, and the term of the one before it."""
        self._memberships: list[MembershipAt] = []
        self._searched: Index = 0
        """The index up to which the log has been scanned for memberships. The scan is lazy."""
        self.inherited: Index = 0
        """The number of entries that a split's child has from its parent. They are in no log of the child."""

    def __len__(self) -> int:
        return len(self.positions)

    @property
    def written(self) -> int:
        """The number of distinct entries ever written, committed or not."""
        return len(self._entries)

    def written_entries(self) -> Iterator[Entry]:
        """Yield every entry ever written, committed or not, the newest first."""
        return (entry for entry, _ in reversed(self._entries.values()))

    def inherit(self, parent: CommittedLog, seal: EntryId) -> None:
        """Begin a child's log with its parent's entries up to `seal`, whose memberships do not apply to the child."""
        if (last := parent.entry(seal.index)) is None or last.id != seal:
            raise violation("G16", None, f"children begin at {seal}, which their parent has not committed")
        self.positions = [(id, id.term) for id, _ in parent.positions[: seal.index]]
        self._entries = {(id.term, id.index): parent._entries[id.term, id.index] for id, _ in self.positions}
        self.inherited = self._searched = seal.index

    def knows(self, entry: Entry) -> bool:
        """Return whether any node has written an entry with this term and index."""
        return (entry.term, entry.index) in self._entries

    def register_entries(self, entries: Sequence[Entry], before: Term) -> None:
        """Register consecutive entries and check log matching (I3). `before` is the term of the preceding entry."""
        for entry in entries:
            known = self._entries.get((entry.term, entry.index))
            if known is None or known[0] is not entry:
                safety.entry_is_intact(None, entry)
                if known is None:
                    known = self._entries[entry.term, entry.index] = entry, before
            if known[0] is not entry or known[1] != before:
                safety.entries_match(entry, before, *known)
            before = entry.term

    def entry(self, index: Index) -> Entry | None:
        """Return the committed entry at `index`, or None if that index is not committed."""
        if not 0 < index <= len(self.positions):
            return None
        position = self.positions[index - 1][0]
        return self._entries[position.term, position.index][0]

    # -- memberships

    def set_initial_membership(self, membership: MembershipAt) -> None:
        """Record the initial membership of the group, unless it is known already."""
        if not self._memberships and membership.index == 0:
            self._memberships.append(membership)

    @property
    def membership(self) -> MembershipAt:
        """The newest committed membership."""
        newest = self.membership_at(len(self.positions))
        assert newest is not None, "no node has started"
        return newest

    @property
    def removed_nodes(self) -> set[NodeId]:
        """The nodes that a committed membership has removed. They may have been added again."""
        self.membership_at(len(self.positions))
        members = [set(at.membership.ids) for at in self._memberships]
        return {node for before, after in pairwise(members) for node in before - after}

    def membership_at(self, index: Index) -> MembershipAt | None:
        """Return the membership in force at a committed index, or None if no node has started."""
        while self._searched < index:
            self._searched += 1
            entry = self.entry(self._searched)
            if entry is not None and entry.kind is EntryKind.MEMBERSHIP:
                self._memberships.append(MembershipAt(entry.index, decode_membership(entry.payload)))
        return next((at for at in reversed(self._memberships) if at.index <= index), None)

    # -- snapshots

    def check_snapshot_meta(self, node: NodeId, meta: SnapshotMeta) -> None:
        """Check that a snapshot or log base has the committed entry, log time and membership of its index (I13)."""
        if meta.last.index == 0:
            return
        if meta.last.index < self.inherited:
            raise violation(
                "G16", node, f"has a snapshot at {meta.last}, before the seal at {self.inherited}"
            )
        committed = self.entry(meta.last.index)
        safety.snapshot_is_committed(node, meta.last, None if committed is None else committed.id)
        if committed is not None and committed.log_time != meta.log_time:
            raise violation(
                "I13",
                node,
                f"has a snapshot at {meta.last} of time {meta.log_time}, not {committed.log_time}",
            )
        in_force = self.membership_at(meta.last.index)
        if in_force is not None and in_force != meta.membership:
            raise violation(
                "I13",
                node,
                f"has a snapshot at {meta.last} with the membership of {meta.membership.index},"
                f" {members_text(meta.membership.membership)}; in force is that of {in_force.index},"
                f" {members_text(in_force.membership)}",
            )


class AppliedStates:
    """Checks that replicas have equal digests at equal indexes (I5), and that each command takes effect once (I15).

    Only states produced by the same code are compared, since different code may legitimately give different states.
    """

    def __init__(self) -> None:
        self.applications = 0
        self.snapshots = 0
        self.effects: dict[tuple[int, int], Index] = {}
        """The index at which each command took effect, by client and sequence number."""
        self._digests: defaultdict[Origin, dict[Index, int]] = defaultdict(dict)

    @property
    def digests(self) -> Mapping[Index, int]:
        """The running digest at each index. Meaningful only if all nodes have always run the same code."""
        return max(self._digests.values(), key=len, default={})

    def applied(self, node: NodeId, index: Index, digest: int, origin: Origin) -> None:
        """Check a state machine's digest at `index` against the other replicas (I5)."""
        self.applications += 1
        known = self._digests[origin].setdefault(index, digest)
        if known != digest:
            raise violation(
                "I5", node, f"its digest at {index} is {digest:x}, another replica's is {known:x}"
            )

    def snapshot_stored(self, node: NodeId, snapshot: Snapshot) -> None:
        """Check that a snapshot has the digest that replicas had at its index (I13)."""
        self.snapshots += 1
        index = snapshot.meta.last.index
        known = self._digests[snapshot.origin].setdefault(index, snapshot.digest)
        if known != snapshot.digest:
            raise violation(
                "I13", node, f"keeps a snapshot at {index} of digest {snapshot.digest:x}, not {known:x}"
            )

    def took_effect(self, node: NodeId, client: int, sequence: int, index: Index) -> None:
        """Check that an executed command has not taken effect at another index (I15)."""
        known = self.effects.setdefault((client, sequence), index)
        if known != index:
            raise violation(
                "I15", node, f"command {sequence} of c{client} takes effect at {index}, and did at {known}"
            )
