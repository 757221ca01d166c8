"""`State`, the Raft state that all roles of a node share, and the `Outbox` of effects for the next `Ready`.

Roles change term, vote and log through the methods of `State`, which assert Raft's invariants. `Raft.ready` drains
the pending effects through the `take_*` methods.

Several conditions keep a node from leading:

- *impaired*: the node has lost entries that it may have acknowledged, so it neither votes nor campaigns.
- a *hole*: an entry is unreadable on disk.
- *fenced*: the state machine's state differs from a quorum's (see `Fence`).
- *degraded*: the disk is full or slow, or the state is being restored. The node leads only if no other node can.
- *unfit*: any of the above, or the node is leaving the cluster. Followers report this to the leader.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Final

import msgspec
import xxhash

from raftlog.core.constraints import Constraints
from raftlog.core.digests import UNKNOWN_ORIGIN, Digests, StateDigest, Unreproduced
from raftlog.core.entry import Entry, EntryKind, create_entry
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import Membership, MembershipAt, decode_membership
from raftlog.core.message import Envelope, Message
from raftlog.core.persistent_state import HardState, Recovered, SnapshotMeta
from raftlog.core.ready import (
    Event,
    Fetch,
    IndexRange,
    LeftGroup,
    LoadEntries,
    MembershipChanged,
    MessageRefused,
    Read,
    ReleaseOutdated,
)
from raftlog.core.settings import MAX_VOTE_SPAN, Settings
from raftlog.core.state.disk_health import DiskHealth
from raftlog.core.state.fence import Fence
from raftlog.core.state.log import Log
from raftlog.core.state.wall_clocks import WallClocks
from raftlog.core.versions import DIGESTS_WRITES, FIRST_RELEASE, OLDEST_LEVEL, Versions


class Outbox(msgspec.Struct):
    """The effects collected for the next `Ready`, except for writes and entries to apply, which `State` tracks."""

    messages: list[Message] = msgspec.field(default_factory=list)
    after_sync: list[Message] = msgspec.field(default_factory=list)
    loads: list[LoadEntries] = msgspec.field(default_factory=list)
    reads: list[Read] = msgspec.field(default_factory=list)
    events: list[Event] = msgspec.field(default_factory=list)
    install: SnapshotMeta | None = None
    fetch: Fetch | None = None
    impaired: str = ""
    healed: bool = False
    fenced: str | None = None
    snapshot_wanted: bool = False

    def __bool__(self) -> bool:
        return self != NO_EFFECTS


NO_EFFECTS: Final = Outbox()


class State:
    """One node's Raft state in one group, independent of its role.

    Invariants:

    - `term` never decreases, and `vote` is set at most once per term;
    - no message is sent in a term that is not durable: such messages wait for the sync;
    - `base <= snapshot <= applied <= applying <= min(committed, durable)`, and `committed <= last`;
    - `committed` never decreases, and no entry at or below it is ever replaced;
    - the newest membership entry in the log is in force, committed or not (thesis 4.1).
    """

    def __init__(
        self,
        *,
        node: NodeId,
        group: GroupId,
        recovered: Recovered,
        settings: Settings,
        random: Random,
        now: Micros,
        versions: Versions = FIRST_RELEASE,
        calls: bytes = b"",
    ) -> None:
        base = recovered.base
        self.node = node
        self.group = group
        self.settings = settings
        self.random = random
        self.versions = versions
        """The versions that this node supports."""
        self.constraints = Constraints()
        self.disputed: Unreproduced | None = None
        """The last digest that a follower's replay has failed to reproduce."""
        self.calls = calls
        """The methods that this node's state machine knows, encoded like `Membership.calls`."""
        self.slot: int | None = None
        """The number that selects the group's preferred leader (`Raft.set_slot`); None if there is only one group."""
        self.chosen_leader: NodeId | None = None
        """The preferred leader of a placed group, which overrides the slot."""
        self.floor = recovered.floor
        """A committed entry without which no node may be elected. This node may have deleted its copy."""
        self._ranked: tuple[Membership | None, object, dict[NodeId, int]] = None, None, {}
        self.origin = UNKNOWN_ORIGIN
        """The history of the code that produced the state machine's state."""
        self.unsupported_reason = ""
        """The reason why this release cannot follow the group any further; empty if it can."""
        self.now = now
        self.wall: Micros = 0
        """The last reading of the wall clock, taken at monotonic time `wall_at`."""
        self.wall_at: Micros = now
        self.clocks = WallClocks(node)
        self.term: Term = recovered.hard_state.term
        self.vote: NodeId | None = recovered.hard_state.vote
        self.log = Log(base, recovered.runs, recovered.last, max_bytes=settings.max_recent)
        self._enter_later_term(recovered.impaired)
        self.led_term = self.term
        """The last term in which this node knew a leader; initially the term at startup."""
        self.memberships = [base.membership, *recovered.memberships]
        """The membership at the base of the log, followed by every membership entry in the log."""
        self.snapshot: EntryId = base.last if recovered.snapshot is None else recovered.snapshot
        """The last entry of the newest durable snapshot."""
        self.committed: Index = max(recovered.hard_state.commit, self.snapshot.index)
        self.applying: Index = self.snapshot.index
        """The last index that was handed to the driver to apply."""
        self.applied: Index = self.snapshot.index
        self.digest = 0
        self.digests = Digests()
        """The running digests of the current state."""
        self.state_digest: StateDigest | None = None
        """The latest digest of the whole state."""
        self.skipped_digest_index: Index = 0
        """The last index at which a requested whole-state digest was skipped, or 0."""
        self.fence = Fence(reason=recovered.fenced, wants_state=bool(recovered.fenced))
        self.synced = recovered.hard_state
        """The term and vote that are durable."""
        self.unwritten: list[Entry] = []
        """The entries that the next `Ready` passes to storage."""
        self.votes_refused_until: Micros = now
        """Until when this node stays loyal to a leader, and votes for no other node. At least `promised_until`."""
        self.promised_until: Micros = now
        """The end of the promises on which a lease may depend. They hold even if the leader seems to be dead."""
        self.hurries_until: Micros = now
        """Until when this node retries elections quickly, because it has lost its connections to the leader."""
        self.may_lead = True
        """False while the driver cannot apply committed entries."""
        self.restoring = False
        """Whether the state machine is being restored, during which this node could not return results as leader."""
        self.hole: Index | None = None
        """The first index known to be unreadable on disk. The node acknowledges only earlier entries."""
        self.impaired = recovered.impaired
        """Whether the node lost entries that it may have acknowledged. It neither votes nor campaigns until `heal`."""
        self.disk = DiskHealth(settings)
        self.fetching: EntryId | None = None
        """The snapshot that the driver was asked to fetch and has not reported yet."""
        self.installing = False
        """Whether an installed snapshot has yet to become the durable base of the log."""
        self.leaving = False
        """Whether this node still votes in this group but no longer in the cluster, and so should not lead."""
        self.serving = False
        """Whether this node's front end could serve the group as its leader. Such a voter outranks all others."""
        self.removed = False
        """Whether a peer reported this node's removal. The node does not campaign until a leader contacts it."""
        self.announced: MembershipAt | None = None
        """The newest committed membership without this node that a member has sent. A removed node gets no entries."""
        self.outbox = Outbox()
        self._written = recovered.hard_state
        """The last hard state that was passed to storage, durable or not."""
        self._unwritten_base: SnapshotMeta | None = None
        self.log_time = recovered.last_log_time
        """The log time of the last entry."""
        assert self.committed <= self.log.last.index, (
            f"commit hint {self.committed} is beyond {self.log.last}"
        )
        assert self.log.base.last.index <= self.snapshot.index, (
            f"the log begins after {self.log.base.last}, the snapshot stands for {self.snapshot}"
        )
        if self._may_have_promised(recovered):
            self.votes_refused_until = self.promised_until = now + MAX_VOTE_SPAN
        self._reported = self.memberships[-1], self.membership_at(self.committed).index
        """The newest membership and the index of the newest committed one, as of the last `report_membership`."""
        self._was_member = self.is_member

    def _enter_later_term(self, impaired: bool) -> None:
        """Advance the term at startup, in the three cases where the term on disk is unsafe.

        - The node crashed just after installing a snapshot from a later term. In the old term it would follow a
          deposed leader.
        - The node is impaired. The leader of the old term may still count its acknowledgements of the lost entries.
          A leader of a later term counts only new acknowledgements, and already has everything that the old ones
          committed.
        - The replica is new. A leader from before the floor may count it for a replica that this node has deleted.
        """
        term = max(self.term + impaired, self.log.last.term, self.floor.term)
        if term > self.term:
            self.adopt_term(term)

    def _may_have_promised(self, recovered: Recovered) -> bool:
        """Return whether the node may have promised a leader not to vote before it restarted.

        A node in the first term has never acknowledged a heartbeat, and a sole voter never delays its own election.
        """
        return not self.only_voter and max(recovered.hard_state.term, self.floor.term) > recovered.first_term

    # -- membership and elections

    @property
    def membership(self) -> Membership:
        """The membership in force."""
        return self.memberships[-1].membership

    @property
    def possible_memberships(self) -> tuple[MembershipAt, ...]:
        """The newest committed membership and all later ones. Any of them may be in force in the group."""
        committed = self.membership_at(self.committed).index
        return tuple(at for at in self.memberships if at.index >= committed)

    @property
    def is_member(self) -> bool:
        """Whether any possible membership includes this node, and no peer has reported the node's removal."""
        return not self.removed and any(at.membership.member(self.node) for at in self.possible_memberships)

    @property
    def is_voter(self) -> bool:
        """Whether this node votes in any possible membership, and no peer has reported the node's removal."""
        return not self.removed and any(at.membership.may_vote(self.node) for at in self.possible_memberships)

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """Every other node of the group, sorted."""
        return tuple(node for node in self.membership.ids if node != self.node)

    @property
    def offered_versions(self) -> Versions:
        """The versions to which this node lets the group rise."""
        own, in_force = self.versions, self.membership.versions
        return Versions(
            min(own.level, in_force.level) if self.constraints.holds_level else own.level,
            min(own.command_version, in_force.command_version)
            if self.constraints.holds_version
            else own.command_version,
        )

    @property
    def has_old_level(self) -> bool:
        """Whether the members may be of any earlier release, so that the core keeps to plain Raft."""
        return self.membership.versions.level < OLDEST_LEVEL

    @property
    def is_behind_gate(self) -> bool:
        """Whether the group must leave its old level before this node serves it."""
        return self.has_old_level and self.versions.level >= OLDEST_LEVEL

    @property
    def shares_node(self) -> bool:
        """Whether the group may be one of many, which have coalesced heartbeats and preferred voters."""
        return self.slot is not None or not self.has_old_level

    @property
    def only_voter(self) -> bool:
        """Whether this node is a quorum by itself."""
        return self.membership.quorum.voters == (self.node,)

    @property
    def may_campaign(self) -> bool:
        """Whether this node may ask for votes: it is a voter with an intact log and a usable state.

        A voter stays eligible until its removal is committed. If no other node has the removal entry, this node
        must lead in order to commit that entry (thesis 4.2.2). Memberships before the floor may name a replica that
        this node has deleted.
        """
        return self._can_lead and self.is_voter and self.log.last >= self.floor

    @property
    def _can_lead(self) -> bool:
        """Whether this node can apply entries, and has an intact log and a state that clients may see."""
        return self.may_lead and self.log_intact and self.fence.allows_leading

    @property
    def wall_offset(self) -> Micros:
        """This node's wall clock minus its monotonic clock, when the wall clock was last read."""
        return self.wall - self.wall_at

    @property
    def reported_wall(self) -> Micros:
        """The wall clock to report to other nodes, or 0 if this node reports none."""
        return max(0, self.now + self.wall_offset) if self.wall else 0

    def record_clock(self, node: NodeId, wall: Micros, *, asked: Micros) -> None:
        """Record a wall clock reading that `node` took between monotonic time `asked` and now."""
        self.clocks.record(node, wall, own=self.wall_offset, asked=asked, now=self.now)

    @property
    def slow(self) -> bool:
        """Whether this node's disk is lagging or stalled."""
        return self.disk.slow(self.now)

    @property
    def degraded(self) -> bool:
        """Whether other voters should campaign first, because of a full or slow disk or a restore in progress."""
        return (self.disk.full or self.slow or self.restoring) and not self.only_voter

    @property
    def unfit(self) -> bool:
        """Whether this node is degraded, leaving, cut off or unable to lead, so that another node should lead."""
        return (
            self.degraded
            or self.leaving
            or self.constraints.cut_off
            or self.is_disputed
            or self.is_behind_gate
            or not self._can_lead
        )

    @property
    def is_disputed(self) -> bool:
        """Whether clients must not see this node's state, because it differs from the leader's.

        A leader below the level `DIGESTS_WRITES` may not end such a difference before its next whole-state comparison.
        """
        return self.fence.differs is not None and self.membership.versions.level >= DIGESTS_WRITES

    @property
    def lost_whole_log(self) -> bool:
        """Whether this node has lost all its entries, and must recover from a snapshot before it accepts any.

        No entry records the initial membership, and the node's current membership is only the newest one that it
        could read. Replicating from index 1 would leave that membership in force, although it may never have been
        committed.
        """
        return self.impaired and self.log.last.index == 0

    @property
    def needs_snapshot(self) -> bool:
        """Whether this node must fetch a snapshot, because entries alone cannot give it a usable state."""
        return self.fence.needs_replacement or self.lost_whole_log

    @property
    def log_intact(self) -> bool:
        """Whether every entry that this node has acknowledged is still readable."""
        return self.hole is None and not self.impaired

    @property
    def refuses_votes(self) -> bool:
        """Whether this node's promise to a leader not to vote is still in force."""
        return self.now < self.votes_refused_until

    @property
    def hurries(self) -> bool:
        """Whether an election is under way that lost connections have caused."""
        return self.now < self.hurries_until

    def succession_key(self, node: NodeId) -> tuple[int, int]:
        """Return a key that orders the successors of a lost leader, the best first. The order differs by group."""
        return -self.ranks.get(node, 0), xxhash.xxh3_64_intdigest(b"%d %d" % (self.group, node))

    def election_deadline(self, *, leader: NodeId | None = None) -> Micros:
        """Return a randomized time at which to campaign: an election timeout from now, plus jitter.

        Pass `leader` if this node has just heard from the leader.
        """
        # The preferred voter of a new group campaigns almost at once.
        if self.term == 0 and self._campaigns_first:  # peers need time to learn of groups other than 0
            return self.now + (1 if self.group == META_GROUP else 2) * self.settings.heartbeat
        timeout = self.settings.election_timeout << self.backoff_exponent
        jitter, max_jitter = self.random.randrange(timeout), timeout
        # Halve the jitter for fast failover. Without a leader the vote may just have split, so keep the full range.
        if leader is not None:
            jitter, max_jitter = jitter // 2, timeout // 2
        # If ranks differ, the highest-ranked voters use the first half of the range, and the others the second
        # half.
        if any((ranks := self.ranks).values()):
            own_rank = ranks.get(self.node, 0)
            other_ranks = [
                ranks[voter] for voter in self.membership.voters if voter not in (self.node, leader)
            ]
            if any(rank != own_rank for rank in other_ranks):
                jitter = (jitter + max_jitter * (max(other_ranks) > own_rank)) // 2
        # Add the jitter after the promise ends, or nodes that restarted together would all campaign at that moment.
        return max(self.now + timeout, self.votes_refused_until) + jitter

    @property
    def backoff_exponent(self) -> int:
        """The number of times that the election timeout is doubled (0 to 2), in a cluster with several groups.

        The backoff begins after two terms without a leader. When many groups hold elections at once, an election
        may take longer than a timeout, and every retry adds load.
        """
        return 0 if self.slot is None else min(max(self.term - self.led_term - 1, 0), 2)

    @property
    def _campaigns_first(self) -> bool:
        has_preferred_voter = self.slot is not None or (self.group == META_GROUP and self.shares_node)
        return has_preferred_voter and self.node == self.preferred_voter

    @property
    def preferred_voter(self) -> NodeId | None:
        return self.membership.preferred_voter(self.slot or 0, self.chosen_leader)

    @property
    def ranks(self) -> Mapping[NodeId, int]:
        """Each member's leadership rank: its priority, with ties broken in favour of the slot's preferred voter."""
        membership, choice, ranks = self._ranked
        if membership is not self.membership or choice != (self.slot, self.chosen_leader):
            preferred = None if self.slot is None else self.preferred_voter
            ranks = {
                member.id: 2 * member.priority + (member.id == preferred)
                for member in self.membership.members
            }
            self._ranked = self.membership, (self.slot, self.chosen_leader), ranks
        return ranks

    def supports(self, needs: Versions, at: Index) -> bool:
        """Return whether this node supports the versions needed from index `at` on.

        If not, report `ReleaseOutdated`. The node must not acknowledge such entries, because it could not apply
        them correctly.
        """
        problem = self.versions.why_unsupported(needs)
        if problem and problem != self.unsupported_reason:
            self.unsupported_reason = problem
            self.outbox.events.append(ReleaseOutdated(at, problem))
        return not problem

    # -- term and vote

    def adopt_term(self, term: Term) -> None:
        """Enter a higher term and clear the vote."""
        assert term > self.term, f"term would fall from {self.term} to {term}"
        self.term, self.vote = term, None

    def vote_for(self, candidate: NodeId) -> None:
        """Vote for `candidate` in the current term. The vote must be durable before the response is sent."""
        assert self.vote in (None, candidate), f"already voted for {self.vote} in term {self.term}"
        self.vote = candidate

    @property
    def vote_is_durable(self) -> bool:
        """Whether the current term and vote are on disk."""
        return self.synced.term == self.term and self.synced.vote == self.vote

    # -- the log

    def create(self, kind: EntryKind, payload: bytes, log_time: Micros) -> Entry:
        """Append a new entry of the current term. Only a leader may call this, and never across an `await`."""
        assert log_time >= self.log_time, f"log time would fall from {self.log_time} to {log_time}"
        at = EntryId(self.term, self.log.last.index + 1)
        entry = create_entry(group=self.group, at=at, kind=kind, log_time=log_time, payload=payload)
        self._extend([entry])
        return entry

    def splice(self, entries: Sequence[Entry]) -> None:
        """Append a leader's entries, truncating any conflicting suffix. The caller has checked the preceding entry."""
        first = entries[0].index
        assert first > self.committed, f"would replace committed entry {first} <= {self.committed}"
        self.unsupported_reason = ""
        if first <= self.log.last.index:
            self.log.truncate(first - 1)
            self._clear_replaced_hole(first)
            # Truncating a membership entry puts the previous membership back in force (thesis 4.1).
            while len(self.memberships) > 1 and self.memberships[-1].index >= first:
                self.memberships.pop()
            while self.unwritten and self.unwritten[-1].index >= first:
                self.unwritten.pop()
        self._extend(entries)

    def _extend(self, entries: Sequence[Entry]) -> None:
        self.log.append(entries)
        self.unwritten.extend(entries)
        self.disk.reserve(entries)
        self.log_time = entries[-1].log_time
        for entry in entries:
            if entry.kind is EntryKind.MEMBERSHIP:
                self.memberships.append(MembershipAt(entry.index, decode_membership(entry.payload)))

    def commit_to(self, index: Index) -> None:
        """Advance the commit index to `index`. A lower index is ignored."""
        assert index <= self.log.last.index, f"cannot commit {index}: the log ends with {self.log.last}"
        self.committed = max(self.committed, index)

    # -- snapshots

    def snapshot_taken(self, at: EntryId) -> None:
        """Record that a durable snapshot covers the log up to `at`."""
        assert at.index <= self.applied, f"a snapshot at {at}, and only {self.applied} is applied"
        self.snapshot = max(self.snapshot, at)

    def compact(self, index: Index, log_time: Micros) -> None:
        """Discard the log up to and including `index`, whose entry has the given log time."""
        term = self.log.term_at(index)
        assert term is not None, (
            f"cannot begin after {index}: the log has {self.log.base.last} to {self.log.last}"
        )
        assert index <= self.snapshot.index, (
            f"cannot begin after {index}: the snapshot stands for {self.snapshot}"
        )
        self.begin_log_after(SnapshotMeta(EntryId(term, index), self.membership_at(index), log_time))

    def membership_at(self, index: Index) -> MembershipAt:
        """Return the membership in force at `index`, which must not be below the base of the log."""
        return next(at for at in reversed(self.memberships) if at.index <= index)

    def begin_log_after(self, base: SnapshotMeta) -> None:
        """Make `base` the base of the log, drop everything that it covers, and queue it for storage."""
        index = base.last.index
        if base.last != self.log.base.last:
            self.log.compact(base)
        self.memberships = [base.membership, *(at for at in self.memberships if at.index > index)]
        self.unwritten = [entry for entry in self.unwritten if entry.index > index]
        if self.hole is not None and self.hole <= index:
            self.hole = None
        self._unwritten_base = base

    def _clear_replaced_hole(self, first: Index) -> None:
        """Forget the unreadable entry if it is among the entries being replaced from `first` on."""
        if self.hole is not None and self.hole >= first:
            self.hole = None

    def learn_removal(self, committed: EntryId) -> bool:
        """Process a peer's `NotAMember` notice, and return whether this node has newly learned of its removal.

        The notice is ignored if the local membership is newer than the peer's last committed entry, `committed`.
        """
        if self.removed or self._newer_than(committed):
            return False
        self.removed = True
        if self._was_member:
            self._was_member = False
            self.outbox.events.append(LeftGroup(committed.index))
        return True

    def learn_membership(self, committed: MembershipAt) -> bool:
        """Record a committed membership that a member has announced, and return whether it is news to this node."""
        is_new = self.announced is None or committed.index > self.announced.index
        if not is_new or committed.membership.member(self.node) is not None:
            return False
        self.announced = committed
        return True

    def _newer_than(self, committed: EntryId) -> bool:
        """Return whether the entry that set the local membership is newer than `committed`."""
        index = self.memberships[-1].index
        term = self.log.term_at(index) if index > self.log.base.last.index else None
        return (self.log.base.last if term is None else EntryId(term, index)) > committed

    def report_membership(self) -> None:
        """Emit `MembershipChanged` and `LeftGroup` if the membership changed or was committed since the last call."""
        newest = self.memberships[-1]
        if self._reported == (newest, newest.index):
            return
        committed = self.membership_at(self.committed).index
        if self._reported == (newest, committed):
            return
        (previous, _), self._reported = self._reported, (newest, committed)
        if newest != previous or committed == newest.index:
            event = MembershipChanged(newest.index, newest.membership, committed == newest.index)
            self.outbox.events.append(event)
        was_member, self._was_member = self._was_member, self.is_member
        if was_member and not self._was_member:
            self.outbox.events.append(LeftGroup(self.committed))

    # -- effects

    def send(self, message: Message) -> None:
        """Queue a message. If the current term is not durable, the message waits: a crash could undo the term."""
        term_is_durable = self.synced.term == self.term
        (self.outbox.messages if term_is_durable else self.outbox.after_sync).append(message)

    def send_after_sync(self, message: Message) -> None:
        """Queue a message that must wait for the sync of its `Ready`, such as a vote or a vote request."""
        self.outbox.after_sync.append(message)

    def envelope(self, to: NodeId) -> dict[str, Any]:
        """Return the `Envelope` fields for a message to node `to`, as keyword arguments."""
        return {"group": self.group, "sender": self.node, "to": to, "term": self.term}

    def reject_message(self, message: Envelope, reason: str) -> None:
        """Emit `MessageRefused` for a message that violates the protocol."""
        self.outbox.events.append(MessageRefused(message.sender, reason))

    # -- for Ready

    def take_base(self) -> SnapshotMeta | None:
        """Return the new base of the log if it changed since the last call, otherwise None."""
        base, self._unwritten_base = self._unwritten_base, None
        return base

    def take_write(self) -> tuple[HardState | None, tuple[Entry, ...]]:
        """Remove and return what storage must write next: the hard state if it changed, and the new entries.

        A changed commit index is written along with entries, but never causes a write by itself.
        """
        if not self.has_write:
            return None, ()
        entries = tuple(self.unwritten)
        self.unwritten.clear()
        current = HardState(self.term, self.vote, min(self.committed, self.log.durable))
        term_or_vote_changed = (current.term, current.vote) != (self._written.term, self._written.vote)
        is_probe, self.disk.wants_probe = self.disk.wants_probe, False
        if not (term_or_vote_changed or is_probe) and not (entries and current != self._written):
            return None, entries
        assert current.term >= self._written.term, f"term falls on disk: {self._written} to {current}"
        assert current.term > self._written.term or self._written.vote in (None, current.vote), (
            "vote changes in a term"
        )
        self._written = current
        return current, entries

    @property
    def has_write(self) -> bool:
        """Whether a new base, term, vote, entry or latency probe is waiting to be passed to storage."""
        if self.unwritten or self._unwritten_base is not None or self.disk.wants_probe:
            return True
        return self.term != self._written.term or self.vote != self._written.vote

    @property
    def appliable(self) -> Index:
        """The highest index up to which all entries are committed, locally durable and readable."""
        end = min(self.committed, self.log.durable)
        return end if self.hole is None else min(end, self.hole - 1)

    def take_apply(self) -> IndexRange | None:
        """Return the range of entries that became ready to apply since the last call, or None."""
        end = self.appliable
        if end <= self.applying:
            return None
        first, self.applying = self.applying + 1, end
        return IndexRange(first, end)

    def take_outbox(self) -> Outbox:
        """Return the collected effects, and start a new outbox."""
        outbox, self.outbox = self.outbox, Outbox()
        return outbox
