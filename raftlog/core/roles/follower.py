"""The follower role: accepts entries from the leader, forwards reads, and campaigns when the leader is silent.

The module also handles *impaired* nodes, which lack entries that they have acknowledged. Such a node must not vote,
or a candidate without a committed entry could win. `mark_impaired` begins that condition and `heal` ends it.
"""

from collections.abc import Iterator, Sequence
from itertools import starmap

from raftlog.core.digests import Difference, may_compare
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Boot, EntryId, Index, Micros, NodeId, RequestId
from raftlog.core.membership import decode_membership
from raftlog.core.message import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatAck,
    Message,
    NotAMember,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotOffer,
    TimeoutNow,
    VoteRequest,
)
from raftlog.core.ready import Fetch, Forgot, Healed, MessageRefused, ReadRefused, ReadReleased, StatesDiffer
from raftlog.core.roles.role import Campaign, Follow, PreCampaign, Role, Transition
from raftlog.core.roles.voting import answer_vote
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.core.state import State
from raftlog.core.state.fence_transitions import accept_verdict, fence_state, unfence
from raftlog.core.state.snapshot_install import wanted_snapshot
from raftlog.core.versions import Versions
from raftlog.core.witnesses import Confirmation

DEFERRED_CAMPAIGNS = 2
"""The election timeouts that a node with a full or slow disk, or a restoring state, waits before it campaigns."""
HURRIED_HEARTBEATS = 5
"""The heartbeat intervals after the loss of a leader during which elections are retried quickly."""
_TURNS_PER_HEARTBEAT = 10
"""The number of a lost leader's successors that get to campaign within one heartbeat interval."""


class Follower(Role):
    """A node that replicates the leader's log, or waits for a leader.

    Invariants: `verified` is the end of the prefix known to match the log of this term's leader; only verified and
    durable entries are acknowledged; only verified entries are committed.
    """

    name = "follower"

    def __init__(self, state: State, leader: NodeId | None) -> None:
        super().__init__(state, leader)
        self._election_deadline = state.now if state.only_voter else state.election_deadline()
        self.verified: Index = state.committed
        self._round = 0
        """The newest heartbeat round received from the leader, or 0."""
        self._last_heartbeat: Heartbeat | None = None
        """The last full heartbeat that this node has acknowledged."""
        self._owes_ack = False
        """Whether verified entries are waiting to become durable before they are acknowledged."""
        self._reads: dict[RequestId, Micros] = {}
        """The reads forwarded to the leader, oldest first, each with its deadline."""
        self._healing: RequestId | None = None
        """The id of the pending read index request by which a node that lost entries learns how far to catch up."""
        self._healing_until: Micros = 0
        """The time at which a node that lost entries repeats its read index request."""
        self._healed_at_index: Index | None = None
        """The read index that a node that lost entries must reach before it may vote again."""
        self._deferred = 0
        """The number of election timeouts that have expired since the last message from a leader."""

    @property
    def deadline(self) -> Micros:
        """The election deadline, or the deadline of the oldest forwarded read if that is earlier."""
        return min(self._election_deadline, next(iter(self._reads.values()), self._election_deadline))

    def leave(self) -> None:
        """Reject all reads that were forwarded to the leader."""
        self._refuse_reads(tuple(self._reads))

    def tick(self) -> Transition | None:
        """Reject overdue reads, and campaign after an election timeout without a leader."""
        self._refuse_reads(tuple(id for id, until in self._reads.items() if until <= self.state.now))
        if self.state.now < self._election_deadline:
            return None
        self._election_deadline = self.state.election_deadline()
        self.leader, self._owes_ack = None, False
        if not self.state.may_campaign or self._defers_campaign():
            return None
        return PreCampaign(
            "has lost the leader" if self.state.hurries else "heard no leader for an election timeout"
        )

    def on_leader_lost(self) -> None:
        """Forget the leader, and campaign in the order of succession once no lease can depend on this node."""
        state, heartbeat = self.state, self.state.settings.heartbeat
        own = state.succession_key(state.node)
        turn = sum(
            state.succession_key(voter) < own for voter in state.membership.voters if voter != self.leader
        )
        state.votes_refused_until = state.promised_until
        free_at = max(state.now, state.votes_refused_until)
        state.hurries_until = free_at + HURRIED_HEARTBEATS * heartbeat
        self._election_deadline = free_at + turn * heartbeat // _TURNS_PER_HEARTBEAT
        self.leader, self._owes_ack = None, False
        self._refuse_reads(tuple(self._reads))

    def _defers_campaign(self) -> bool:
        """Count an expired election timeout, and return whether to let healthier nodes campaign first.

        The node stops deferring once the timeout has backed off: the others have had their chance, and this node
        may be the only one that can win.
        """
        state, self._deferred = self.state, self._deferred + 1
        is_second_choice = state.degraded and not state.constraints.campaigns_undeferred
        return is_second_choice and self._deferred <= DEFERRED_CAMPAIGNS and not state.backoff_exponent

    def step(self, message: Message) -> Transition | None:
        """Process a message from the leader or from a candidate."""
        match message:
            case AppendRequest() if self._accepts_leader(message.sender):
                self._append(message)
            case Heartbeat() if self._accepts_leader(message.sender):
                if not self._has_acknowledged_entries(message):
                    mark_impaired(self.state, message)
                    return Follow(None, "it lacks entries that it has acknowledged")
                self._heartbeat(message)
            case SnapshotOffer() if self._accepts_leader(message.sender):
                self._snapshot_offered(message)
            case VoteRequest():
                if answer_vote(self.state, message, leading=False):
                    self._election_deadline = self.state.election_deadline()
            case ReadIndexResponse():
                self._on_read_index_response(message)
            case NotAMember() if self.leader is None:
                self.state.learn_removal(message.committed)
            case TimeoutNow() if self._follows_timeout_now(message):
                return Campaign(f"{message.sender:016x} transfers leadership", transfer=True)
            case _:
                pass
        return None

    def delay_campaign(self) -> None:
        """Postpone campaigning until the pre-candidate has asked for votes, to avoid a split vote."""
        # In a new group the preferred voter retries so often that, if it cannot receive, it would block all others.
        if self.state.term == 0 and self.state.shares_node:
            return
        settings = self.state.settings
        campaign_duration = min(3 * settings.heartbeat, settings.election_timeout // 2)
        self._election_deadline = max(self._election_deadline, self.state.now + campaign_duration)

    def hasten_campaign(self) -> None:
        """Campaign within a heartbeat interval after the leader has been silent for an election timeout."""
        state, settings = self.state, self.state.settings
        if state.hurries and not state.degraded and state.term == state.led_term:
            self._election_deadline = max(state.now, state.votes_refused_until)
        elif self.leader is not None and self._round:
            missed_at = state.votes_refused_until - settings.vote_span + settings.election_timeout
            soon = max(state.now, missed_at) + state.random.randrange(settings.heartbeat)
            self._election_deadline = min(self._election_deadline, soon)

    def on_slot_changed(self) -> None:
        """Recompute a new group's election deadline, because the group's slot may make this node campaign first."""
        if self.state.term == 0:
            self._election_deadline = min(self._election_deadline, self.state.election_deadline())

    def on_write_done(self) -> Transition | None:
        """Acknowledge the entries that have become durable."""
        if self._owes_ack:
            self._acknowledge()
        self._heal()
        return None

    def confirmation(self) -> Confirmation | None:
        state = self.state
        # An append also sets `leader`, but only a heartbeat reveals an older copy of the data directory. Such a copy
        # may have forgotten its vote for a later leader.
        if self.leader is None or not self._round:
            return None
        if state.removed or not state.log_intact or state.log.last < state.floor:
            return None
        return Confirmation(state.group, state.node, state.term, self.leader)

    def read_index(self, id: RequestId, *, lease: bool) -> None:
        """Ask the leader for the read index, or reject the read if no leader is known."""
        if self.leader is None:
            super().read_index(id, lease=lease)
            return
        self._reads[id] = self.state.now + self.state.settings.election_timeout
        self.state.send(ReadIndexRequest(**self.state.envelope(self.leader), id=id, lease=lease))

    # -- messages from the leader

    def _accepts_leader(self, sender: NodeId) -> bool:
        """Record `sender` as this term's leader and reset the election timer. Return False if another node leads."""
        if self.leader not in (None, sender):
            self.state.outbox.events.append(
                MessageRefused(sender, f"leads term {self.state.term}, as does {self.leader:016x}")
            )
            return False
        self.leader = sender
        self._deferred = 0
        self.state.led_term, self.state.hurries_until = self.state.term, self.state.now
        self._election_deadline = self.state.election_deadline(leader=sender)
        self.state.removed = False
        return True

    def _follows_timeout_now(self, message: TimeoutNow) -> bool:
        """Return whether to obey a `TimeoutNow`: it must come from the leader, and not predate the last heartbeat."""
        is_current = 0 < self._round <= message.round
        return self.leader == message.sender and is_current and self.state.may_campaign

    def _has_acknowledged_entries(self, message: Heartbeat) -> bool:
        """Return whether the local log still has every entry that the heartbeat says this node acknowledged."""
        log, match = self.state.log, message.match
        known = match is None or match.index <= log.base.last.index or log.matches(match)
        return known and message.commit <= log.last.index

    def on_coalesced_heartbeat(self, sender: NodeId, round: int, vote_span: Micros, revocable: bool) -> bool:
        """Process a coalesced heartbeat, and return whether to acknowledge it.

        A full heartbeat from the same leader must have come first, because only that reveals lost entries.
        """
        state = self.state
        if self.leader != sender or not self._round or state.synced.term != state.term or state.unfit:
            return False
        self._election_deadline = state.election_deadline(leader=sender)
        self._promise(sender, round, vote_span, revocable)
        return True

    def _promise(self, leader: NodeId, round: int, vote_span: Micros, revocable: bool) -> None:
        """Promise the leader not to vote or campaign for `vote_span`. A lease may depend on it, unless `revocable`."""
        state = self.state
        self._round = max(self._round, round)
        span = min(vote_span, MAX_VOTE_SPAN)
        state.votes_refused_until = max(state.votes_refused_until, state.now + span)
        if not revocable:
            state.promised_until = max(state.promised_until, state.now + span)
        if self._election_deadline < state.votes_refused_until:
            self._election_deadline = state.election_deadline(leader=leader)

    def _heartbeat(self, message: Heartbeat) -> None:
        """Renew the promise, advance the commit index, compare digests, and acknowledge the heartbeat."""
        state = self.state
        self._promise(message.sender, message.round, message.vote_span, message.revocable)
        self.verified = max(self.verified, message.commit)
        state.commit_to(message.commit)
        if message.for_reads:
            envelope = state.envelope(message.sender)
            state.send(HeartbeatAck(**envelope, round=message.round, applied=0, digest=0, for_reads=True))
            return
        state.record_clock(message.sender, message.wall, asked=state.now)
        # A placed group does not promote a slow replica, and an idle group has no write that would end that state.
        if state.chosen_leader is not None:
            state.disk.probe_if_lagging(state.now)
        # After an upgrade both nodes run the same code, but may have switched at different indexes. The follower
        # then adopts the leader's state, so that digests are comparable again.
        same_code = message.origin.code == state.origin.code
        other_lineage = same_code and message.origin != state.origin and not state.restoring
        if message.verdict is not None:
            accept_verdict(state, message.verdict)
        state.fence.outdated = other_lineage or state.fence.min_snapshot_index > state.fence.restored_at
        state.fence.foreign = not may_compare(message.origin, state.origin)
        if message.origin == state.origin:
            self._compare(message)
        elif state.fence.foreign:
            state.fence.differs = None
        self._request_state(message.sender)
        state.send(build_heartbeat_ack(state, message))
        self._last_heartbeat = message
        self._heal()

    def confirm_applied(self) -> None:
        """Acknowledge the last heartbeat again, with the digests of the entries that were applied since."""
        if (heartbeat := self._last_heartbeat) is not None and heartbeat.sender == self.leader:
            self.state.send(build_heartbeat_ack(self.state, heartbeat))

    def _append(self, message: AppendRequest) -> None:
        """Handle AppendEntries (paper 5.3): check the preceding entry, store new entries, and acknowledge them."""
        state = self.state
        if problem := _malformed_reason(state, message):
            state.reject_message(message, problem)
            return
        prev, entries = _after_base(state, message)
        # The consistency check. The hint lets the leader back up by a whole term at a time.
        if not state.log.matches(prev):
            hint = state.log.last_not_after(prev)
            state.send(AppendRejected(**state.envelope(message.sender), prev=prev, hint=hint))
            return
        # Skip entries that are already in the log: a delayed or duplicated request must not truncate later entries.
        appends = prev == state.log.last
        new = entries if appends else [entry for entry in entries if not state.log.matches(entry.id)]
        if new and not self._add_entries(message, new):
            return
        # The log may extend beyond this request with entries from an old leader, so commit only up to `end`.
        end = entries[-1].index if entries else prev.index
        self.verified = max(self.verified, end)
        state.commit_to(min(message.commit, end))
        self._owes_ack = True
        if state.log.durable >= end:
            self._acknowledge()

    def _add_entries(self, message: AppendRequest, new: Sequence[Entry]) -> bool:
        """Add new entries to the log, replacing conflicting ones. Return False if the entries were dropped instead."""
        state = self.state
        if new[0].index <= state.committed:
            state.reject_message(
                message, f"entry {new[0].id} contradicts what is committed up to {state.committed}"
            )
            return False
        if state.lost_whole_log:
            return False
        # Backpressure: drop the entries silently. The leader's next probe finds them missing.
        if state.log.undurable_bytes > state.settings.max_unapplied or not state.disk.has_room(new):
            return False
        if not all(starmap(state.supports, _needed_versions(new))):
            return False
        state.splice(new)
        return True

    def _acknowledge(self) -> None:
        """Send the leader the highest index that is verified, durable and readable."""
        state = self.state
        if state.installing:
            return
        assert self.leader is not None, "entries were taken from a leader"
        match = min(self.verified, state.log.durable)
        if state.hole is not None:
            match = min(match, state.hole - 1)
        self._owes_ack = match < self.verified
        state.send(AppendAccepted(**state.envelope(self.leader), match=match))

    # -- snapshots

    def _snapshot_offered(self, message: SnapshotOffer) -> None:
        """Ask the driver to fetch an offered snapshot, or acknowledge if its entries are already committed."""
        state = self.state
        if message.last.index <= state.committed:
            self.verified = max(self.verified, state.committed)
            self._owes_ack = True
            self._acknowledge()
        elif state.fetching is None and state.supports(message.versions, message.last.index):
            state.fetching = message.last
            state.outbox.fetch = Fetch(message.sender, message.last)

    def on_snapshot_installed(self) -> None:
        """Adjust `verified` to an installed snapshot, and acknowledge the snapshot once the new base is durable.

        The log may have become shorter, if the snapshot conflicted with entries from a deposed leader.
        """
        self.verified = min(max(self.verified, self.state.committed), self.state.log.last.index)
        self._owes_ack = self.leader is not None

    # -- comparing states

    def _compare(self, message: Heartbeat) -> None:
        """Compare local running digests with those in a heartbeat, and fence or unfence this node accordingly."""
        state, fence = self.state, self.state.fence
        for agreed in message.agreed:
            if (own_digest := state.digests.at(agreed.index)) is None:
                continue
            if own_digest != agreed.digest:
                fence_state(state, *fence.divergence_range(agreed.index))
                return
            fence.agreed = max(fence.agreed, agreed.index)
            fence.end_difference(agreed.index)
            if fence.active and not fence.wants_state and agreed.index > fence.restored_at:
                unfence(state, agreed.index)
        # A difference from the leader alone replaces no state: the leader may be the one that is wrong.
        if (checkpoint := message.compare) is not None and (
            own_digest := state.digests.at(checkpoint.index)
        ) is not None:
            if own_digest == checkpoint.digest:
                fence.end_difference(checkpoint.index)
            elif fence.differs is None:
                first, last = fence.divergence_range(checkpoint.index)
                fence.differs = Difference(message.sender, first, last)
                state.outbox.events.append(StatesDiffer(fence.differs))

    def _request_state(self, leader: NodeId) -> None:
        """Ask the driver to fetch the leader's snapshot if this node needs one, at most once per election timeout."""
        state = self.state
        if state.needs_snapshot and state.fetching is None and state.now >= state.fence.ask_at:
            state.fence.ask_at = state.now + state.settings.election_timeout
            state.fetching = wanted_snapshot(state)
            state.outbox.fetch = Fetch(leader, state.fetching, only=True)

    # -- recovery of an impaired node

    def _heal(self) -> None:
        """Advance the recovery of a node that lost entries: get a read index, and `heal` once that index is durable."""
        state = self.state
        if not state.impaired or self.leader is None:
            return
        if self._healed_at_index is not None and self._healed_at_index <= min(
            state.committed, state.log.durable
        ):
            heal(state, self.leader)
        elif self._healed_at_index is None and state.now >= self._healing_until:
            self._healing = RequestId(Boot(state.random.getrandbits(64)), state.random.getrandbits(32))
            self._healing_until = state.now + state.settings.election_timeout
            state.send(ReadIndexRequest(**state.envelope(self.leader), id=self._healing))

    # -- reads

    def _on_read_index_response(self, message: ReadIndexResponse) -> None:
        """Release or reject a forwarded read, or record how far a node that lost entries must catch up."""
        if message.id == self._healing:
            self._healing, self._healed_at_index = None, message.index
            self._heal()
            return
        if self._reads.pop(message.id, None) is None:
            return
        if message.index is None:
            self.state.outbox.reads.append(ReadRefused(message.id, self.leader))
            return
        self.state.commit_to(max(self.state.committed, min(message.index, self.verified)))
        self.state.outbox.reads.append(ReadReleased(message.id, message.index))

    def _refuse_reads(self, ids: Sequence[RequestId]) -> None:
        for id in ids:
            del self._reads[id]
            self.state.outbox.reads.append(ReadRefused(id, None))


def mark_impaired(state: State, heartbeat: Heartbeat) -> None:
    """Mark this node as impaired, because a heartbeat shows that its log lacks entries that it acknowledged.

    This happens when an older copy of the data directory is put back. The node moves to the next term, whose leader
    counts none of its old acknowledgements. The copy may also lack votes. Votes in this and earlier terms no longer
    matter, and `heal` prevents a second vote in the term in which the node resumes voting.

    A group that returns to this node within one term can look the same, through a late heartbeat or acknowledgement
    for the deleted replica. The remedy is the same too, since only a new term lowers the leader's match index.
    """
    lost = heartbeat.match or EntryId(heartbeat.term, heartbeat.commit)
    event = Forgot(state.log.last, lost, group_has_moved=state.floor.index > 0)
    state.impaired = True
    state.outbox.impaired = (
        f"the log ended with {event.last}, and this node had acknowledged {lost}: {event.cause}"
    )
    state.outbox.events.append(event)
    state.adopt_term(state.term + 1)


def heal(state: State, leader: NodeId) -> None:
    """Let an impaired node vote again, once it has every entry that was committed with its acknowledgement.

    The caller has checked that the log is durable up to a read index from the leader. That is enough:

    1. The leader was elected in a term after the loss (see `State._enter_later_term`).
    2. Each such entry was also acknowledged by an intact node that voted for this leader, so the leader has the
    entry.
    3. The leader returns a read index only after committing an entry of its own, which follows all those entries.

    A heartbeat's commit index would not do: it is capped at this node's match index, which may be 0.
    """
    # The node may have forgotten a vote in this term. Spend the vote on the leader, so that no candidate gets a
    # second one.
    if state.vote is None:
        state.vote_for(leader)
    state.impaired = False
    state.outbox.healed = True
    state.outbox.events.append(Healed(state.committed))


def build_heartbeat_ack(state: State, message: Heartbeat) -> HeartbeatAck:
    """Build the response to a full heartbeat, with this node's health and the digests for the leader to compare."""
    digests, state_digest = state.digests, state.state_digest
    newest = digests.latest
    requested = None if message.compare is None else digests.checkpoint(message.compare.index)
    candidates = (None if newest is None else digests.aligned_before(newest.index), newest, requested)
    return HeartbeatAck(
        **state.envelope(message.sender),
        round=message.round,
        applied=state.applied,
        digest=state.digest,
        full=state.disk.full,
        checkpoints=tuple(dict.fromkeys(checkpoint for checkpoint in candidates if checkpoint is not None)),
        wants=wanted_snapshot(state).index if state.needs_snapshot else None,
        unfit=state.unfit,
        serving=state.serving,
        versions=state.offered_versions,
        level=state.versions.level if state.constraints.holds_level else 0,
        holds_gate=state.constraints.holds_gate,
        origin=state.origin,
        state_digest=state_digest
        if state_digest is not None and state_digest.index == message.wants_state_digest
        else None,
        passed_over=state.skipped_digest_index
        if state.skipped_digest_index == message.wants_state_digest
        else 0,
        wall=state.reported_wall,
        unreproduced=state.constraints.unreproduced,
    )


def _needed_versions(entries: Sequence[Entry]) -> Iterator[tuple[Versions, Index]]:
    """Yield the required versions and the index of each membership entry."""
    for entry in entries:
        if entry.kind is EntryKind.MEMBERSHIP:
            yield decode_membership(entry.payload).versions, entry.index


def _after_base(state: State, message: AppendRequest) -> tuple[EntryId, Sequence[Entry]]:
    """Return the request's `prev` and entries without the compacted prefix, which is committed and so must match."""
    base = state.log.base.last
    if message.prev.index >= base.index:
        return message.prev, message.entries
    return base, tuple(entry for entry in message.entries if entry.index > base.index)


def _malformed_reason(state: State, message: AppendRequest) -> str | None:
    """Return why an append request is invalid or corrupt, or None. Must be checked before any state changes."""
    expected, term = message.prev.index + 1, message.prev.term
    for entry in message.entries:
        if entry.index != expected or entry.group != state.group:
            return f"entry {entry.id} of group {entry.group} stands where {expected} of {state.group} should"
        if not term <= entry.term <= message.term:
            return f"entry {entry.id} has a term outside {term}..{message.term}"
        if entry.index == state.log.base.last.index and entry.id != state.log.base.last:
            return f"entry {entry.id} contradicts the snapshot that ends with {state.log.base.last}"
        if not entry.intact():
            return f"entry {entry.id} fails its checksum"
        if entry.kind is EntryKind.MEMBERSHIP:
            try:
                decode_membership(entry.payload)
            except ValueError as problem:
                return f"entry {entry.id} carries no membership: {problem}"
        expected, term = expected + 1, entry.term
    return None
