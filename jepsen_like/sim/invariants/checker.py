"""The safety checker of a simulated run, to which both tiers report each step of the cluster.

A tier is a level of simulation: `core` runs bare Raft cores, and `node` runs whole nodes.

`Checker` receives writes, syncs, crashes, messages, reads and applied entries, and raises `Violation` at the first
step that breaks an invariant. Codes such as I2 name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from collections.abc import Mapping, Sequence

from jepsen_like.sim.disk_image import DiskImage, Snapshot, Write
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.history.committed_log import AppliedStates, CommittedLog
from jepsen_like.sim.invariants.history.durability import Disk, Durability
from jepsen_like.sim.invariants.history.incarnation import Incarnation
from jepsen_like.sim.invariants.history.leaders import Leaders, MembershipSteps, Votes
from jepsen_like.sim.invariants.rules.leases import CoalescedHeartbeatPromises
from jepsen_like.sim.verdict import violation
from raftlog.core.digests import UNKNOWN_ORIGIN, Origin
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Index, NodeId, RequestId, Term
from raftlog.core.membership import Membership
from raftlog.core.message import (
    AppendAccepted,
    Heartbeat,
    Message,
    ReadIndexResponse,
    VoteRequest,
    VoteResponse,
)
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.core.raft import Raft


class Checker:
    """An observer of a whole cluster that raises `Violation` at the first step that breaks an invariant.

    The cluster reports each step as it happens: writes, syncs, crashes, messages, reads and applied entries. The
    cluster calls `observe` after every input of a core, and `wrote_everything` once the core has queued all its
    writes.
    """

    def __init__(self, *, leases: bool = True) -> None:
        """Pass `leases=False` to skip the lease checks, when clocks drift more than leases allow."""
        self.log = CommittedLog()
        self.coalesced_heartbeats = CoalescedHeartbeatPromises()
        self._leaders = Leaders(leases=leases)
        self._durability = Durability(self.log)
        self._states = AppliedStates()
        self._votes = Votes()
        self._steps = MembershipSteps(self.log)
        self._running: dict[NodeId, Incarnation] = {}
        self._hard: dict[NodeId, HardState] = {}
        """The durable term and vote of each node, as last seen."""
        self._reads: dict[RequestId, Index] = {}
        """The committed index at the start of each read, which the read must reflect."""

    # -- what is known of the run

    @property
    def leaderships(self) -> int:
        """The number of terms that had a leader."""
        return len(self._leaders.by_term)

    @property
    def stored_on(self) -> set[NodeId]:
        """The nodes that have opened a replica, and have not deleted it."""
        return set(self._durability.disks)

    def commit_index(self, node: NodeId) -> Index:
        """Return a node's commit index as of its last observation."""
        return self._running[node].committed

    def possible_memberships(self) -> list[Membership]:
        """Return the newest committed membership, and every later membership on any disk.

        The later memberships may still be committed.
        """
        newest = self.log.membership
        memberships = [newest.membership]
        for disk in self._durability.disks.values():
            for image in (disk.durable, disk.written):
                for at in image.memberships:
                    if at.index > newest.index and at.membership not in memberships:
                        memberships.append(at.membership)
        return memberships

    @property
    def digests(self) -> Mapping[Index, int]:
        """The running digest at each index. Meaningful only if all nodes have always run the same code."""
        return self._states.digests

    def effect(self, client: int, sequence: int) -> Index | None:
        """Return the index at which a client's command took effect, or None if no node has applied it."""
        return self._states.effects.get((client, sequence))

    def checks(self) -> dict[str, int]:
        """Return how often each rarely exercised invariant was checked, by its code."""
        return {
            "I1": self.leaderships,
            "I4": self.leaderships,
            "I5": self._states.applications,
            "I7": len(self.log),
            "I10": self.log.written,
            "I13": self._states.snapshots,
            "I14": len(self._reads),
            "I15": len(self._states.effects),
            "I16": self._leaders.deposed_lease_checks,
        }

    # -- nodes and their logs

    def prepared(self, node: NodeId, image: DiskImage, history: Sequence[Entry]) -> None:
        """Register a node that starts with a prepared disk. `history` is its whole log, including compacted entries."""
        self.log.register_entries(history, 0)
        self._hard[node] = image.hard_state
        for entry in history[len(self.log) : max(image.base.last.index, image.hard_state.commit)]:
            self.log.positions.append((entry.id, entry.term))

    def register_entries(self, entries: Sequence[Entry], before: Term) -> None:
        """Register entries as created by the leaders of their terms. `before` is the term of the preceding entry."""
        self.log.register_entries(entries, before)

    def started(self, node: NodeId, core: Raft, disk: Disk) -> None:
        """Register a process that has started from its durable state."""
        self._durability.disks[node] = disk
        self._hard.setdefault(node, HardState())
        self.log.set_initial_membership(disk.durable.base.membership)
        view = CoreView(core)
        self._running[node] = Incarnation(
            node=node,
            view=view,
            disk=disk,
            log=self.log,
            leaders=self._leaders,
            replicas=self._durability,
            votes=self._votes,
        )
        self._votes.started(node, view.state)
        self._steps.started(node, core.state.versions)

    def observe(self, node: NodeId) -> None:
        """Check what has changed in a node's core after an input."""
        self._running[node].observe()

    def wrote_everything(self, node: NodeId) -> None:
        """Check that a core's log matches its disk, once the core has queued all its writes."""
        self._running[node].check_log()

    # -- disks

    def wrote(self, node: NodeId, write: Write) -> int:
        """Check a write before it is performed, and return the number of entries that the write replaces."""
        disk = self._durability.disks[node]
        if write.hard_state is not None:
            durable = max(disk.durable.last.index, disk.durable.snapshot_index)
            safety.commit_hint_is_durable(node, write.hard_state.commit, durable)
        # A late heartbeat for a deleted replica looks like a rollback to the node's next replica.
        if write.impaired and not self._durability.has_lost(node) and node not in self._durability.deleted:
            raise violation("W19", node, "reports a rollback of its disk that did not happen")
        image = disk.written
        if write.base is not None:
            image = self._check_compaction(node, write.base, image)
        if not write.entries:
            return 0
        first, last = write.entries[0].index, image.last.index
        safety.write_leaves_no_gap(node, first, last)
        before = image.entry_at(first - 1)
        before_term = before.term if before is not None else image.base.last.term
        # An entry must not overwrite a committed one, and an entry seen for the first time must come from its
        # leader.
        for entry in write.entries:
            if entry.index <= last and entry.index <= len(self.log):
                self._check_replaced_entry(node, entry, image)
            if not self.log.knows(entry):
                self._check_new_entry(node, entry, before)
                if entry.kind is EntryKind.MEMBERSHIP:
                    self._steps.entry_made(node, entry, image)
            before = entry
        self.log.register_entries(write.entries, before_term)
        return last + 1 - first

    def _check_compaction(self, node: NodeId, base: SnapshotMeta, image: DiskImage) -> DiskImage:
        """Check a log compaction, and return a copy of the disk with the compaction applied."""
        safety.log_begins_within_snapshot(
            node, base.last, self._durability.disks[node].durable.snapshot_index
        )
        if base.last.index < image.base.last.index:
            raise violation(
                "I8", node, f"lets its log begin after {base.last}, it did after {image.base.last}"
            )
        self.log.check_snapshot_meta(node, base)
        image = image.copy()
        image.compact_to(base)
        return image

    def _check_replaced_entry(self, node: NodeId, entry: Entry, image: DiskImage) -> None:
        old = image.entry_at(entry.index)
        committed, term = self.log.positions[entry.index - 1]
        if old is not None and old.term == committed.term != entry.term:
            safety.committed_entry_stays(node, self._running[node].state.term, committed, term)

    def _check_new_entry(self, node: NodeId, entry: Entry, before: Entry | None) -> None:
        safety.leader_makes_entry(node, entry.id, self._leaders.by_term.get(entry.term))
        if before is not None and entry.log_time < before.log_time:
            raise violation(
                "D8", node, f"makes {entry.id} at {entry.log_time}, before {before.id} at {before.log_time}"
            )

    def synced(self, node: NodeId) -> None:
        """Check a node's durable term and vote after a sync (I2)."""
        now, before = self._durability.disks[node].durable.hard_state, self._hard[node]
        if now is not before:
            safety.term_and_vote_are_kept(node, before, now, "durable ")
            self._hard[node] = now

    def crashed(self, node: NodeId) -> None:
        """Check that a quorum of disks still has the committed entries after a node's crash (I7)."""
        self.synced(node)
        self._durability.check_newest()

    def disk_found(self, node: NodeId, disk: Disk) -> None:
        """Check a disk that was read after a crash, as `crashed` does. The node may never have run the group."""
        self.log.register_entries(disk.durable.entries, disk.durable.base.last.term)
        if node in self._durability.disks:
            self._durability.disks[node] = disk
            self.crashed(node)

    def snapshot_stored(self, node: NodeId, snapshot: Snapshot) -> None:
        """Check a local or fetched snapshot that has become durable (I13)."""
        self.log.check_snapshot_meta(node, snapshot.meta)
        self._states.snapshot_stored(node, snapshot)

    def damaged(self, node: NodeId, before: DiskImage) -> None:
        """Record that a node's disk has lost entries, and that the node knows of the loss.

        `before` is the disk before the damage.
        """
        self._durability.damaged(node, before)

    def disk_rolled_back(self, node: NodeId, before: DiskImage, older: DiskImage) -> None:
        """Record that a stopped node's disk was rolled back from `before` to the copy `older`.

        The node does not know of the rollback.
        """
        self._durability.damaged(node, before)
        self._hard[node] = older.hard_state

    def replica_deleted(self, node: NodeId) -> None:
        """Record that a node has deleted its replica, and check that a quorum still has the committed entries (I7)."""
        self._running.pop(node, None)
        self._hard.pop(node, None)
        # A removed replica may have voted in a later term, but only for a candidate that cannot win.
        self._votes.forget_after(node, self._leaders.newest_term)
        self._durability.replica_deleted(node)

    def healed(self, node: NodeId) -> None:
        """Check a node that had lost entries and now reports that it has all committed entries again."""
        self._durability.healed(node)

    # -- messages

    def message_made(self, message: Message) -> None:
        """Check a message at the moment when a core creates it."""
        state = self._running[message.sender].state
        # A leader that has itself re-elected rejects its reads, and enters the next term, within one input.
        is_rejection = isinstance(message, ReadIndexResponse) and message.index is None
        if not (is_rejection and state.vote == state.node and message.term == state.term - 1):
            safety.message_has_own_term(message, state.term)
        self._durability.message_made(message)
        if isinstance(message, VoteRequest):
            self.vote_requested(message)
        elif isinstance(message, Heartbeat):
            self._check_commit_is_matched(message)

    def vote_requested(self, message: VoteRequest) -> None:
        """Check that the sender of a new vote request is a voter (E16)."""
        self._votes.vote_requested(message, self._durability.disks[message.sender])

    def message_sent(self, message: Message) -> None:
        """Check that everything that a message promises is durable when the message leaves its node (I11)."""
        disk = self._durability.disks[message.sender]
        hard = disk.durable.hard_state
        safety.message_term_is_durable(message, hard)
        match message:
            case VoteRequest():
                self._votes.check_request_sent(message, hard, disk)
            case VoteResponse(granted=True):
                self._votes.check_grant_sent(message, hard, disk)
            case AppendAccepted():
                safety.acknowledged_is_durable(message, disk.durable.last.index)
            case _:
                pass

    def _check_commit_is_matched(self, message: Heartbeat) -> None:
        """Check that a heartbeat, which names no entry, commits only what the follower has acknowledged (R5)."""
        progress = (self._running[message.sender].view.progress or {}).get(message.to)
        if progress is not None and message.commit > progress.match_index:
            raise violation(
                "R5",
                message.sender,
                f"tells n{message.to} to commit {message.commit}, which has acknowledged {progress.match_index}",
            )

    # -- clients

    def read_begun(self, read: RequestId, *, promised: bool = True) -> None:
        """Record the start of a read. If `promised`, the read must reflect everything committed so far (I14)."""
        self._reads[read] = len(self.log) if promised else 0

    def read_released(self, node: NodeId, read: RequestId, index: Index) -> None:
        """Check that a read's index covers everything that was committed before the read began (I14)."""
        safety.read_sees_committed(node, read, index, self._reads[read])

    def applied(self, node: NodeId, index: Index, digest: int, origin: Origin = UNKNOWN_ORIGIN) -> None:
        """Check a state machine's digest at `index` (I5). `origin` identifies the code that produced the state."""
        self._states.applied(node, index, digest, origin)

    def took_effect(self, node: NodeId, client: int, sequence: int, index: Index) -> None:
        """Check that an executed command has not taken effect at another index (I15)."""
        self._states.took_effect(node, client, sequence, index)
