"""The leader role: creates, replicates and commits entries, sends heartbeats, and confirms reads.

`Leader` holds the commit rule, the heartbeat rounds and the reasons to step down. It delegates the rest to the
components in `raftlog.core.leadership`, which share its `progress` table.

Under load, the followers outside the fastest quorum are *spared*: during a short *pause* they get no messages, and
then one batch (see `ThriftyReplication`). An idle leader sends *coalesced* heartbeats, which carry only term and
round, so that many groups share one packet.
"""

from collections import deque
from collections.abc import Sequence

from raftlog.core.digests import Checkpoint, Difference, StateDigest, may_compare
from raftlog.core.entry import NEW_HISTORY, Entry, EntryKind
from raftlog.core.ids import EntryId, Index, Micros, NodeId, RequestId
from raftlog.core.leadership.digest_comparison import DigestComparison
from raftlog.core.leadership.log_clock import ClockDiscipline
from raftlog.core.leadership.progress import Mode, Progress
from raftlog.core.leadership.read_index import ReadIndex, ReadRequest
from raftlog.core.leadership.reconfiguration import Reconfiguration
from raftlog.core.leadership.replication import Replication, ThriftyReplication
from raftlog.core.leadership.state_comparison import StateComparison
from raftlog.core.leadership.transfer import LeadershipTransfer
from raftlog.core.membership import Member, Membership, encode_membership
from raftlog.core.membership_change import Change as MembershipChange
from raftlog.core.message import (
    AppendAccepted,
    AppendRejected,
    AppendRequest,
    Heartbeat,
    HeartbeatAck,
    Message,
    ReadIndexRequest,
    SnapshotOffer,
    TimeoutNow,
    VoteRequest,
)
from raftlog.core.ready import (
    STEPPED_DOWN,
    Busy,
    ChangeProposal,
    ChangeRefusal,
    ChangeRefused,
    Missing,
    NoSpace,
    NoStateRight,
    PeerFull,
    PeerImpaired,
    Proposal,
    Proposed,
    StatesDiffer,
    TransferAnswer,
)
from raftlog.core.roles.role import Campaign, Follow, Role, Transition
from raftlog.core.roles.voting import answer_vote
from raftlog.core.settings import next_aligned_heartbeat
from raftlog.core.state import State
from raftlog.core.state.disk_health import DiskLag
from raftlog.core.state.fence_transitions import fence_state
from raftlog.core.status import ClockOffset, PeerStatus, StatesCompared
from raftlog.core.versions import DIGESTS_WRITES
from raftlog.core.witnesses import Witnesses

MAX_COALESCED_HEARTBEATS = 7
"""The max number of coalesced heartbeats in a row. The full heartbeat that follows runs the leader's periodic work."""


class Leader(Role):
    """The leader of one term.

    Invariants:

    - the leader's log has every committed entry;
    - the leader commits only by counting replicas of an entry from its own term (paper figure 8);
    - the leader's own match index is its durable index;
    - the leader appends nothing during a leadership transfer.
    """

    name = "leader"

    def __init__(self, state: State) -> None:
        super().__init__(state, leader=state.node)
        assert state.vote == state.node, f"leads a term in which it voted for {state.vote}"
        assert state.vote_is_durable, f"leads without a durable vote: {state.synced}"
        self.progress: dict[NodeId, Progress] = {}
        """The progress of every other member, and of removed members that have yet to learn of their removal."""
        self._reconfiguration = Reconfiguration(state, self.progress, self._in_contact)
        self._thrift = ThriftyReplication(state, self.progress)
        self._replication = Replication(
            state, self.progress, self._thrift, self._last_round, self._first_of_term
        )
        self._transfer = LeadershipTransfer(state, self.progress, self._in_contact, self._send_timeout_now)
        self.comparison = DigestComparison(state.node)
        self.states = StateComparison(state, self.progress, self._in_contact, self._create)
        self._wanted_after: EntryId | None = None
        """The snapshot that was newest when the driver was last asked for a new one. Prevents repeated requests."""
        self._heartbeat_due: Micros = state.now
        self._round = 0
        self._idle = False
        """Whether the group was idle at the last heartbeat, and no entry has been created since."""
        self._coalesced_heartbeats_left = 0
        """The number of coalesced heartbeats that may follow before the next full heartbeat."""
        self._read_index = ReadIndex(state, self.progress, self._term_committed)
        self._discipline = ClockDiscipline(state)
        self._unapplied: deque[tuple[Index, int]] = deque()
        """The index and size of each entry that this leader created and has not applied yet."""
        self._unapplied_bytes = 0
        self._announced: Index = 0
        """The index of a no-op whose commit some follower has yet to learn of, or 0."""
        self._unconfirmed: Index = 0
        """The index at which the driver waits for a quorum to share the leader's digest, or 0."""
        self._disk_lag = DiskLag()
        state.fence.outdated, state.fence.differs = False, None  # followers adopt the leader's state
        self.term_start: Index = 0
        """The index of the no-op that began this term."""

    @property
    def deadline(self) -> Micros:
        """The earliest of the next heartbeat, the transfer deadline, and the next batch for slower followers."""
        return self.timeout if (pause_end := self.pause_end) is None else min(self.timeout, pause_end)

    @property
    def timeout(self) -> Micros:
        pending = self._transfer.pending
        return self._heartbeat_due if pending is None else min(self._heartbeat_due, pending.deadline)

    @property
    def pause_end(self) -> Micros | None:
        spared_are_behind = self.state.log.last.index > self._thrift.sent_to_all or self._owes_round
        return self._thrift.until if spared_are_behind else None

    def enter(self) -> Transition | None:
        """Append a no-op and send the first heartbeat."""
        state = self.state
        state.led_term = state.term
        payload = NEW_HISTORY if state.log.last.index + 1 == state.membership.new_history_at else b""
        if (
            state.constraints.prepared_switch is not None
            and state.constraints.prepared_switch[0] == state.log.last
        ):
            payload += state.constraints.prepared_switch[1]
            self._announced = state.log.last.index + 1
        self.term_start = self._create(EntryKind.NO_OP, payload).index
        self._heartbeat()
        return None

    def _term_committed(self) -> bool:
        """Return whether an entry of this term is committed. Until then the leader's commit index may be stale."""
        return self.state.committed >= self.term_start

    @property
    def _is_log_frozen(self) -> bool:
        return self._transfer.pending is not None or self.state.constraints.holds_log

    def _first_of_term(self) -> Index:
        return self.term_start

    def _last_round(self) -> int:
        return self._round

    def leave(self) -> None:
        """Reject pending reads and end any leadership transfer."""
        self._read_index.reject_all()
        self._transfer.end(STEPPED_DOWN)

    # -- time

    def tick(self) -> Transition | None:
        """Step down if this node should no longer lead; otherwise send a due heartbeat and run periodic work."""
        state = self.state
        # Check-quorum (thesis 6.2): a partitioned leader steps down, so that its clients look elsewhere.
        if not state.membership.quorum.agrees(self._in_contact):
            return Follow(None, "heard no quorum for an election timeout")
        # A slow or full disk is a reason to step down only if other voters are doing better.
        if state.slow and self._durable_without_self() > state.log.durable:
            return self._yield_to_faster_disk(
                "has not completed a write for an election timeout, others have"
            )
        if (target := self._transfer.target_with_space()) is not None:
            self._send_timeout_now(target)
            return Follow(None, f"its disk is full, and node {target:016x} has space")
        # Log time can jump forward only between terms, so the leader has itself re-elected.
        if (lag := self._discipline.adjust(state)) and self._may_begin_next_term():
            # Voters may ignore their promises: the only lease that depends on them ends with this role.
            state.clocks.stepped_at = state.now
            return Campaign(f"log time is {lag / 1e6:.1f} s behind the clocks of a quorum", transfer=True)
        self._transfer.tick()
        self.end_pause()
        if state.now >= self._heartbeat_due:
            self._reconfiguration.forget_removed()
            self._heartbeat()
            self._continue_change()
            if not self._is_log_frozen:
                self.states.proceed()
            self._transfer.start_by_priority(term_committed=self._term_committed())
        return None

    def _may_begin_next_term(self) -> bool:
        """Return whether this leader can expect to be re-elected at once, without interrupting a transfer or change."""
        state = self.state
        is_settled = state.committed >= max(self.term_start, state.memberships[-1].index)
        return is_settled and not self._is_log_frozen and state.may_campaign and not state.unfit

    def _yield_to_faster_disk(self, reason: str) -> Transition:
        """Mark the local disk as slow, and step down in favour of the best voter."""
        self.state.disk.lagging = True
        return self._step_down_and_hand_over(f"its disk {reason}")

    def _step_down_and_hand_over(self, reason: str) -> Transition:
        """Step down, and tell the best voter to campaign at once. If that fails, a normal election follows."""
        if (target := self._transfer.best_target()) is not None:
            self._send_timeout_now(target)
        return Follow(None, reason)

    def yield_to_next_term(self, follower: NodeId) -> Transition | None:
        """Step down in favour of another voter, because `follower` lost entries and moved to the next term.

        Return None if no other voter can take over at once.
        """
        if follower in self.progress:
            self.progress[follower].unfit = True
        target = self._transfer.best_target()
        return (
            None
            if target in (None, follower)
            else self._step_down_and_hand_over(f"{follower:016x} has gone to the next term")
        )

    def _durable_without_self(self) -> Index:
        """Return the highest index that is durable on a quorum without the leader, or 0 if no such quorum exists."""
        me = self.state.node
        return self.state.membership.quorum.committed(lambda node: 0 if node == me else self._match(node))

    def _in_contact(self, node: NodeId) -> bool:
        """Return whether `node` is the leader itself, or has been heard from within an election timeout."""
        if node == self.state.node:
            return True
        return self.state.now - self.progress[node].heard_at < self.state.settings.election_timeout

    def _heartbeat(self) -> None:
        """Start a heartbeat round, and send a full heartbeat to every follower."""
        state = self.state
        self._round += 1
        # Coalesce only after two idle heartbeats in a row.
        was_idle, self._idle = self._idle, self._is_idle()
        self._coalesced_heartbeats_left = MAX_COALESCED_HEARTBEATS if was_idle and self._idle else 0
        settings = state.settings
        # Placed groups have different peers, so their heartbeats share few packets. Under load, appends carry the
        # commit index instead.
        is_slow = self._idle or (state.chosen_leader is not None and self._is_replicating())
        self._heartbeat_due = self._next_heartbeat_time(
            settings.idle_heartbeat if is_slow else settings.heartbeat
        )
        self._read_index.begin_round(self._round)
        # Forget removed members, then choose the digests that followers should compare.
        self.comparison.retain_peers(self.progress)
        self.states.tally.retain_peers(self.progress)
        self._repair_without_quorum()
        compare = self.comparison.reference(state.digests)
        agreed = self._advance_agreed()
        quorum = state.membership.quorum
        state.fence.foreign = quorum.agrees(self._in_contact) and not quorum.agrees(self._may_compare)
        for peer, progress in self.progress.items():
            # Beyond its match index a follower may hold entries from an old leader, which it must not commit.
            commit = min(progress.match_index, state.committed)
            heartbeat = Heartbeat(
                **state.envelope(peer),
                round=self._round,
                commit=commit,
                vote_span=state.settings.vote_span,
                compare=compare,
                agreed=agreed,
                origin=state.origin,
                wants_state_digest=self.states.tally.awaited_index(peer),
                verdict=self.states.tally.verdict(peer) or self.comparison.verdict(peer),
                match=self._last_acknowledged(progress),
                wall=state.reported_wall,
                applied=state.applied,
                revocable=self.is_round_revocable,
            )
            state.send(heartbeat)
        self._transfer.proceed()
        self._read_index.release_confirmed()

    def _advance_agreed(self) -> tuple[Checkpoint, ...]:
        """Update `Fence.agreed` from the followers' reports, and return the checkpoints that a quorum shares."""
        state = self.state
        agreed = self.comparison.agreed_checkpoints(
            state.membership.quorum, state.digests, state.constraints.other_surroundings
        )
        state.fence.agreed = max((state.fence.agreed, *(checkpoint.index for checkpoint in agreed)))
        return agreed

    def confirm_applied(self) -> None:
        """Send the commit index and the newest digest at once. A follower responds again when it has applied."""
        self._extra_heartbeat()
        self._unconfirmed = self.state.applied if self.state.applied > self.state.fence.agreed else 0

    def _continue_confirmation(self) -> None:
        """Count a follower's digests at once. When all is confirmed, tell the followers, whose queries wait too."""
        self._advance_agreed()
        if self._unconfirmed <= self.state.fence.agreed:
            self._unconfirmed = 0
            self._extra_heartbeat()

    def _extra_heartbeat(self) -> None:
        """Send a heartbeat without postponing the next regular one, which the periodic work in `tick` waits for."""
        due = self._heartbeat_due
        self._heartbeat()
        self._heartbeat_due = min(due, self._heartbeat_due)

    def _confirm_reads(self) -> None:
        """Start a heartbeat round just for reads: without digests, and only to the fastest quorum."""
        state = self.state
        self._round += 1
        self._read_index.begin_round(self._round)
        self._thrift.missed_round = True
        for peer, progress in self.progress.items():
            if peer not in self._thrift.spared:
                heartbeat = Heartbeat(
                    **state.envelope(peer),
                    round=self._round,
                    commit=min(progress.match_index, state.committed),
                    vote_span=state.settings.vote_span,
                    origin=state.origin,
                    for_reads=True,
                    revocable=self.is_round_revocable,
                )
                state.send(heartbeat)
        if len(self._thrift.spared) == len(self.progress):  # the leader alone is a quorum
            self._read_index.release_confirmed()

    @property
    def _owes_round(self) -> bool:
        """Whether reads are pending, and a heartbeat round that could confirm them skipped the slower followers."""
        return self._thrift.missed_round and self._read_index.has_reads

    def end_pause(self) -> None:
        """End an expired batching delay, and ask the followers that it skipped to confirm any pending reads."""
        if self._thrift.end_pause() and self._owes_round:
            self._heartbeat()

    def _next_heartbeat_time(self, interval: Micros) -> Micros:
        now = self.state.now
        return now + interval if self.state.slot is None else next_aligned_heartbeat(now, interval)

    def _is_replicating(self) -> bool:
        """Return whether no probe, snapshot offer, transfer or read needs heartbeats for its retries."""
        return not (self._transfer.pending or self._read_index.has_reads) and all(
            progress.mode is Mode.REPLICATE for progress in self.progress.values()
        )

    def _is_idle(self) -> bool:
        """Return whether heartbeats only maintain leadership, and so may be coalesced."""
        state, last = self.state, self.state.log.last.index
        if (
            not state.shares_node
            or state.applied < last
            or self._transfer.pending
            or self._read_index.has_reads
        ):
            return False
        if self.differs or self.states.result.unfinished or state.unfit:
            return False
        if self._transfer.has_better_server:  # a transfer must not rest on an outdated report
            return False
        reachable = (progress for peer, progress in self.progress.items() if self._in_contact(peer))
        return all(
            follower.match_index == follower.applied == last and not follower.unfit for follower in reachable
        )

    def begin_coalesced_heartbeat(self) -> int:
        """Start a coalesced heartbeat round and return its number, or return 0 if a full `tick` is needed."""
        state = self.state
        if not self._coalesced_heartbeats_left or self._transfer.pending or self._read_index.has_reads:
            return 0
        if not state.membership.quorum.agrees(self._in_contact):
            return 0
        self._coalesced_heartbeats_left -= 1
        self._round += 1
        self._heartbeat_due = self._next_heartbeat_time(state.settings.idle_heartbeat)
        self._read_index.begin_round(self._round)
        return self._round

    def on_coalesced_heartbeat_acked(self, sender: NodeId, round: int) -> None:
        """Record a response to a coalesced heartbeat. Round 0 or an unknown round forces a full heartbeat next."""
        if not 0 < round <= self._round:
            self._coalesced_heartbeats_left = 0
        elif (progress := self.progress.get(sender)) is not None:
            progress.heard_at = self.state.now
            self._read_index.record_round(round, progress)

    def _last_acknowledged(self, progress: Progress) -> EntryId | None:
        """Return the id of the follower's last acknowledged entry, or None if there is none or it is compacted."""
        index = progress.match_index
        term = self.state.log.term_at(index) if index else None
        return None if term is None else EntryId(term, index)

    def _may_compare(self, node: NodeId) -> bool:
        state = self.state
        return node == state.node or (
            self._in_contact(node) and may_compare(self.progress[node].origin, state.origin)
        )

    # -- inspection

    @property
    def peers(self) -> tuple[PeerStatus, ...]:
        return self._reconfiguration.peers

    @property
    def clock_offsets(self) -> tuple[ClockOffset, ...]:
        state = self.state
        known = {
            peer: offset
            for peer, offset in state.clocks.offsets.items()
            if peer in self.progress and self._in_contact(peer)
        }
        known[state.node] = state.wall_offset
        return tuple(ClockOffset(node, self.log_time - state.now - known[node]) for node in sorted(known))

    @property
    def differs(self) -> tuple[Difference, ...]:
        """The followers whose state differs from the leader's."""
        return (*self.comparison.differences, *self.states.tally.differences)

    @property
    def imposes_state(self) -> bool:
        return self.comparison.has_verdicts

    @property
    def states_compared(self) -> StatesCompared:
        return self.states.result

    # -- messages

    def step(self, message: Message) -> Transition | None:
        """Process a follower's response or request. Any message counts as contact for check-quorum."""
        progress = self.progress.get(message.sender)
        if progress is not None:
            progress.heard_at = self.state.now
        match message:
            case AppendAccepted() if progress is not None:
                self._on_append_accepted(message, progress)
            case AppendRejected() if progress is not None:
                possible_match = self.state.log.last_not_after(message.hint).index
                progress.record_rejected(message.prev.index, possible_match)
            case HeartbeatAck() if progress is not None and message.for_reads:
                self._read_index.record_round(message.round, progress)
            case HeartbeatAck() if progress is not None:
                self._heartbeat_acked(message, progress)
                if (transition := self._compare(message)) is not None:
                    return transition
                if self._unconfirmed:
                    self._continue_confirmation()
            case ReadIndexRequest():
                self._read_index.add(ReadRequest(message.sender, message.id), lease=message.lease)
                if progress is not None and progress.next_index <= self.state.committed:
                    self._thrift.expire_pause()
            case VoteRequest():
                answer_vote(self.state, message, leading=True)
            case AppendRequest() | Heartbeat() | SnapshotOffer() | TimeoutNow():
                self.state.reject_message(
                    message, f"claims to lead term {self.state.term}, which this node leads"
                )
            case _:
                pass
        if message.sender in self._thrift.spared:
            self._thrift.choose_spared()  # this follower may now be faster than one in the quorum
        return self._step_down_if_removed()

    def _on_append_accepted(self, message: AppendAccepted, progress: Progress) -> None:
        """Record a follower's new match index, and advance whatever waits for it: commit, promotion or transfer."""
        last = self.state.log.last
        if message.match > last.index:
            self.state.reject_message(
                message, f"acknowledges {message.match}, but this leader's log ends with {last}"
            )
            return
        advanced = progress.record_accepted(message.match, self.state.now)
        if self._reconfiguration.record_match(message.sender, message.match):
            self._continue_change()
        if progress.mode is Mode.SNAPSHOT:
            self._replication.snapshot_progress(message.sender, progress, advanced)
        if advanced and message.match > self.state.committed:
            self._advance_commit()
        # If a quorum is ahead of the local disk, measure how long that disk takes to catch up.
        if advanced and message.match > self.state.log.durable and not self._disk_lag.sampling:
            if (quorum_index := self._durable_without_self()) > self.state.log.durable:
                self._disk_lag.begin(quorum_index, self.state.now)
        if advanced:
            self._announce_commit()
        pending = self._transfer.pending
        if advanced and pending is not None and pending.target == message.sender:
            self._transfer.proceed()

    def _announce_commit(self) -> None:
        """Send a heartbeat without delay while followers wait for the commit of the driver's last no-op."""
        if 0 < self._announced <= self.state.committed:
            self._heartbeat()
            have_all = all(progress.match_index >= self._announced for progress in self.progress.values())
            if have_all or self.state.log.last.index > self._announced:
                self._announced = 0

    def _heartbeat_acked(self, message: HeartbeatAck, progress: Progress) -> None:
        """Record the status in a follower's heartbeat response, and retry a lost snapshot offer or append."""
        release = message.versions, message.origin
        is_late = message.round < progress.acked_round  # a late response may predate an upgrade
        if not is_late:
            progress.level, progress.holds_gate = message.level or message.versions.level, message.holds_gate
        if not is_late and (progress.versions, progress.origin) != release:
            progress.versions, progress.origin = release
            self._continue_change()
        if not is_late and (sent := self._read_index.sent_at(message.round)) is not None:
            self.state.record_clock(message.sender, message.wall, asked=sent)
        self._read_index.record_round(message.round, progress)
        progress.applied, progress.digest, progress.unfit = message.applied, message.digest, message.unfit
        progress.serving = message.serving
        if progress.set_full(message.full):
            self.state.outbox.events.append(PeerFull(message.sender, message.full))
        if progress.mode is Mode.SNAPSHOT and message.round > progress.offered_round:
            self._replication.offer_snapshot(message.sender, progress)
        if progress.check_stalled(self.state.now, self.state.settings.heartbeat):
            self._replication.probe(message.sender, progress)

    def _compare(self, message: HeartbeatAck) -> Transition | None:
        """Compare a follower's digests with the leader's, and step down if a quorum has a different state."""
        state, comparison = self.state, self.comparison
        # The follower needs a newer snapshot than the leader has. Ask the driver for one, but only once.
        if message.wants is not None and state.snapshot.index < max(message.wants, 1):
            state.outbox.snapshot_wanted |= self._wanted_after != state.snapshot
            self._wanted_after = state.snapshot
        if self.states.record_ack(message):
            return self._step_down_and_hand_over(state.fence.reason)
        if message.origin != state.origin:
            comparison.forget(message.sender)
            return None
        state.disputed = message.unreproduced or state.disputed
        if (difference := comparison.add(message.sender, message.checkpoints, state.digests)) is not None:
            state.outbox.events.append(StatesDiffer(difference))
        if not comparison.is_overruled(
            state.membership.quorum, state.digests, state.constraints.other_surroundings
        ):
            return None
        assert comparison.disputed is not None, "no index is disputed"
        fence_state(state, *state.fence.divergence_range(comparison.disputed))
        return Follow(None, state.fence.reason)

    def _repair_without_quorum(self) -> None:
        """Let the followers adopt the leader's state, if no quorum of all voters shares a running digest."""
        state, comparison = self.state, self.comparison
        if comparison.disputed is None or state.membership.versions.level < DIGESTS_WRITES:
            return
        if comparison.issue_verdicts(
            state.membership.quorum, state.digests, state.now, is_repairing=self.states.is_repairing
        ):
            state.outbox.events.append(NoStateRight(comparison.disputed))
            for peer in self.progress:
                if (verdict := comparison.verdict(peer)) is not None:
                    state.fence.record(verdict.to_finding(peer))

    # -- comparing whole states

    def compare_states(self) -> Proposal:
        """Start a comparison of all replicas' whole states, unless a leadership transfer is in progress."""
        return Busy(self.state.settings.heartbeat) if self._is_log_frozen else self.states.request()

    def state_digested(self, digest: StateDigest) -> Transition | None:
        """Add the leader's own whole-state digest to the comparison, and step down if a quorum differs."""
        return (
            self._step_down_and_hand_over(self.state.fence.reason)
            if self.states.record_own_digest(digest)
            else None
        )

    # -- commit

    def on_write_done(self) -> Transition | None:
        """Advance the commit index after a local write, and step down if the local disk is persistently slow."""
        state = self.state
        if state.log.durable > state.committed:
            self._advance_commit()
            self._announce_commit()
        if self._disk_lag.too_slow(state.log.durable, state.now, state.settings.election_timeout):
            return self._yield_to_faster_disk("is far slower than those of the others")
        return self._step_down_if_removed()

    def _advance_commit(self) -> None:
        """Commit up to the highest index that is durable on a quorum, if that entry is from the current term.

        An entry from an earlier term can be overwritten even after a majority has stored it (paper figure 8), so
        such entries commit only together with an entry from this term.
        """
        state = self.state
        index = state.membership.quorum.committed(self._match)
        if index > state.committed and state.log.term_at(index) == state.term:
            # The next membership step waits for both the term's no-op and the newest membership to commit.
            change_is_due = state.committed < max(self.term_start, state.memberships[-1].index) <= index
            state.commit_to(index)
            if change_is_due:
                self._continue_change()

    def _match(self, node: NodeId) -> Index:
        return self.state.log.durable if node == self.state.node else self.progress[node].match_index

    # -- proposals

    def propose(self, payload: bytes) -> Proposal:
        """Append an entry, unless too much is unapplied, a transfer is pending, or too few disks have space."""
        if full := self._full_nodes():
            return NoSpace(full, self.state.settings.election_timeout)
        if self._is_log_frozen:
            return Busy(self.state.settings.heartbeat)
        if self._unapplied_bytes + len(payload) > self.state.settings.max_unapplied:
            return Busy(self.state.settings.heartbeat)
        return Proposed(self._create(EntryKind.COMMANDS, payload).id)

    def propose_no_op(self, payload: bytes) -> Proposal:
        """Append a no-op, unless a transfer is pending. Followers learn of its commit at once."""
        if self._transfer.pending is not None:
            return Busy(self.state.settings.heartbeat)
        self._thrift.expire_pause()
        entry = self._create(EntryKind.NO_OP, payload)
        self._announced = entry.index
        return Proposed(entry.id)

    def _full_nodes(self) -> tuple[NodeId, ...]:
        """Return the nodes with full disks if they block new commands, or an empty tuple.

        Commands are blocked if the leader's disk is full or no quorum has space. The leader's disk counts even
        while its own removal is being committed, because the leader returns results only for entries on its own
        disk.
        """
        state = self.state
        if not state.disk.full and not any(progress.full for progress in self.progress.values()):
            return ()
        quorum = state.membership.quorum
        full = tuple(node for node in sorted({*quorum.voters, state.node}) if self._is_full(node))
        return full if state.disk.full or not quorum.agrees(lambda node: node not in full) else ()

    def _is_full(self, node: NodeId) -> bool:
        return self.state.disk.full if node == self.state.node else self.progress[node].full

    @property
    def log_time(self) -> Micros:
        return self._discipline.clock.at(self.state.now)

    def log_time_at(self, now: Micros) -> Micros:
        return self._discipline.clock.at(now)

    def _create(self, kind: EntryKind, payload: bytes) -> Entry:
        """Append a new entry, count it against `max_unapplied`, and leave idle mode."""
        entry = self.state.create(kind, payload, self.log_time)
        self._unapplied.append((entry.index, entry.size))
        self._unapplied_bytes += entry.size
        if self._idle:  # followers learn of a commit by heartbeats
            self._idle, self._coalesced_heartbeats_left = False, 0
            self._heartbeat_due = min(
                self._heartbeat_due, self._next_heartbeat_time(self.state.settings.heartbeat)
            )
        return entry

    def on_applied(self, index: Index) -> None:
        """Release applied entries from the `max_unapplied` budget."""
        while self._unapplied and self._unapplied[0][0] <= index:
            self._unapplied_bytes -= self._unapplied.popleft()[1]

    # -- membership

    @property
    def departing_members(self) -> tuple[Member, ...]:
        return self._reconfiguration.departing_members

    def propose_membership(
        self, changes: Sequence[MembershipChange], expected: Index | None, *, force: bool
    ) -> ChangeProposal:
        """Append the first entry of a membership change, or return why the change is rejected.

        Until a leader has committed an entry of its own term, it cannot know which membership is committed (thesis
        4.1).
        """
        if self._is_log_frozen or not self._term_committed():
            reason = "is handing over" if self._is_log_frozen else "has committed nothing in its term yet"
            return ChangeRefused(ChangeRefusal.TOO_EARLY, f"the leader {reason}: try again")
        outcome = self._reconfiguration.begin(changes, expected, force=force)
        return (
            outcome if isinstance(outcome, ChangeRefused) else Proposed(self._append_membership(outcome).id)
        )

    def _append_membership(self, membership: Membership) -> Entry:
        entry = self._create(EntryKind.MEMBERSHIP, encode_membership(membership))
        self._reconfiguration.adopt_membership(entry.index)
        return entry

    def _continue_change(self) -> None:
        """Propose the next step of a membership change, if one is due."""
        if not self._term_committed() or self._is_log_frozen:
            return
        next_membership = self._reconfiguration.next_change()
        if next_membership is not None:
            self._append_membership(next_membership)

    def _step_down_if_removed(self) -> Transition | None:
        """Step down once a membership in which this node has no vote is committed.

        Until then the node must keep leading in order to commit that membership (thesis 4.2.2).
        """
        state = self.state
        newest = state.memberships[-1]
        if newest.index > state.committed or newest.membership.may_vote(state.node):
            return None
        self._heartbeat()
        return self._step_down_and_hand_over(f"has no vote in the membership of entry {newest.index}")

    # -- leadership transfer

    @property
    def transfer_target(self) -> NodeId | None:
        return self._transfer.target

    def transfer(self, target: NodeId | None, *, even_if_unfit: bool = False) -> TransferAnswer:
        """Stop accepting proposals, and send `TimeoutNow` to the target once the target has the whole log."""
        self._thrift.expire_pause()
        return self._transfer.start(target, even_if_unfit=even_if_unfit)

    def timeout_now_dropped(self, target: NodeId) -> None:
        """Abort the transfer, because there is no connection to the target."""
        self._transfer.timeout_now_dropped(target)

    def _send_timeout_now(self, node: NodeId) -> None:
        self._read_index.end_lease()
        self.state.send(TimeoutNow(**self.state.envelope(node), round=self._round))

    # -- replication

    @property
    def has_effects(self) -> bool:
        """Whether a follower can be sent entries, or a read needs a heartbeat round."""
        return self._read_index.needs_round or self._replication.can_send

    def prepare(self) -> None:
        """Send followers the entries that they lack, and start a heartbeat round for waiting reads."""
        thrift, has_round = self._thrift, self._read_index.needs_round
        self.end_pause()
        self._replication.send()
        if self._read_index.needs_round:
            if thrift.until is None:
                self._heartbeat()
            else:
                self._confirm_reads()
        # All followers were just served, so those outside the fastest quorum can be spared for a while.
        if thrift.until is None and (has_round or self.state.log.last.index > thrift.sent_to_all):
            thrift.begin_pause()

    def on_entries_loaded(
        self, peer: NodeId, first: Index, entries: tuple[Entry, ...] | Missing
    ) -> Transition | None:
        """Send entries read from storage if the follower still needs them. Step down if the entries are damaged."""
        progress = self.progress.get(peer)
        if progress is None or not progress.loading:
            return None
        progress.loading = False
        if entries is Missing.DAMAGED:
            return self._step_down_for_damage(peer, progress, first)
        self._replication.send_loaded(peer, progress, first, entries)
        return None

    def _step_down_for_damage(self, peer: NodeId, progress: Progress, first: Index) -> Transition:
        progress.impaired = True
        self.state.hole = min(self.state.hole or first, first)
        self.state.outbox.events.append(PeerImpaired(peer, f"entry {first} cannot be read here"))
        return Follow(None, f"its log is damaged at entry {first}")

    @property
    def needed_from(self) -> Index:
        reachable = (progress for peer, progress in self.progress.items() if self._in_contact(peer))
        return min((progress.needed_from for progress in reachable), default=self.state.log.last.index + 1)

    # -- reads

    def read_index(self, id: RequestId, *, lease: bool) -> None:
        """Release a local read at once under the lease if `lease` allows that, otherwise after a heartbeat round."""
        self._read_index.add(ReadRequest(self.state.node, id), lease=lease)

    def offer_witnesses(self) -> Witnesses | None:
        return self._read_index.offer_witnesses()

    def witnessed_index(self, witnesses: Witnesses) -> Index | None:
        return self._read_index.witnessed_index(witnesses)

    @property
    def is_round_revocable(self) -> bool:
        """Whether no lease will depend on the newest heartbeat round."""
        return self._read_index.is_revocable(self._round)

    @property
    def has_lease(self) -> bool:
        """Whether the leader's lease is valid at the time of the latest input."""
        return self._read_index.has_lease
