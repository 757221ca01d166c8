"""`Raft`, the entry point of the core: the Raft algorithm of one node in one group.

`Raft` applies the term rules that all roles share, passes each input to the current `Role`, carries out role
transitions, and collects the effects into a `Ready`. A node's `Replica` drives it, and so do the laboratory's
simulators.
"""

from collections import deque
from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec

from raftlog.core.digests import Origin, StateDigest
from raftlog.core.entry import Entry
from raftlog.core.ids import EntryId, GroupId, Index, Micros, NodeId, RequestId, Term
from raftlog.core.membership import Member
from raftlog.core.membership_change import Change as MembershipChange
from raftlog.core.message import (
    AppendRequest,
    Heartbeat,
    HeartbeatAck,
    Message,
    NotAMember,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotOffer,
    VoteRequest,
)
from raftlog.core.persistent_state import HardState, Recovered, SnapshotMeta
from raftlog.core.ready import (
    ChangeProposal,
    Missing,
    Proposal,
    Ready,
    RoleChanged,
    SnapshotContradicts,
    TransferAnswer,
)
from raftlog.core.roles.candidate import Candidate, PreCandidate
from raftlog.core.roles.follower import Follower
from raftlog.core.roles.leader import Leader
from raftlog.core.roles.role import Campaign, Follow, Lead, PreCampaign, Role, Transition
from raftlog.core.roles.voting import answer_pre_vote, notify_non_member, reject_stale
from raftlog.core.settings import Settings
from raftlog.core.state import State
from raftlog.core.state.snapshot_install import can_replace_state, find_conflict, install, reinstall
from raftlog.core.state.state import NO_EFFECTS
from raftlog.core.status import Status
from raftlog.core.versions import FIRST_RELEASE, OutdatedRelease, Versions

_CAMPAIGNING: Final = PreCandidate, Candidate


class Raft:
    """Raft (Ongaro 2014) with pre-vote, check-quorum, leader stickiness and ReadIndex, as a function of its inputs.

    Inputs carry `now`, in microseconds of a monotonic clock that counts suspended time. After any number of inputs,
    check `has_ready`, call `ready()`, and perform the effects as `raftlog.core.ready` specifies. Equal inputs
    produce equal outputs. `state` and `role` may be read at any time; only inputs change them.

    The class is not thread-safe. No method awaits, so inputs never interleave.

    Example:
        raft.step(message, now)
        if now >= raft.deadline:
            raft.tick(now, wall)
        while raft.has_ready:
            perform(raft.ready())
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
        """Start as a follower, from the state that storage recovered.

        Args:
            versions: the versions that this node supports.
            calls: the methods that this node's state machine knows, encoded like `Membership.calls`.

        Raises:
            OutdatedRelease: the log requires versions that this node does not support.
        """
        if problem := versions.why_unsupported(recovered.versions):
            raise OutdatedRelease(problem)
        state = State(
            node=node,
            group=group,
            recovered=recovered,
            settings=settings,
            random=random,
            now=now,
            versions=versions,
            calls=calls,
        )
        self.state: Final = state
        self.role: Role = Follower(state, None)
        self.leads = False
        """Whether this node believes that it is the leader of its current term."""
        self.leadership: tuple[str, Term, NodeId | None] = self.role.name, state.term, None
        """The role name, term and leader. Replaced only on a change, so callers may compare by identity."""
        self._writes: deque[tuple[Micros, Index | None]] = deque()
        """The incomplete writes, oldest first: when each was submitted, and the index of its first entry."""
        self._installing = 0
        """The number of writes that must still complete before an installed snapshot is the durable base of the log."""

    # -- inputs

    def tick(self, now: Micros, wall: Micros) -> None:
        """Advance the clock and run expired timers. Call this no later than `deadline`.

        `wall` is the wall clock in Unix microseconds, and is used only for log time.
        """
        state = self.state
        state.now, state.wall, state.wall_at = max(now, state.now), wall, max(now, state.now)
        self._transition(self.role.tick())

    def end_pause(self, now: Micros) -> None:
        """Do the part of a `tick` that is due at `role.pause_end`. A `tick` is then due only at `role.timeout`."""
        self._advance_clock(now)
        self.role.end_pause()

    def step(self, message: Message, now: Micros, wall: Micros | None = None) -> None:
        """Process a message from another node of the group. Messages may be stale, duplicated or reordered.

        Pass `wall` with a `Heartbeat` or `VoteRequest`: the response reports the wall clock, and followers rarely
        tick.
        """
        state = self.state
        self._advance_clock(now)
        if wall is not None:
            state.wall, state.wall_at = wall, state.now
        if message.group != state.group or message.to != state.node or message.sender == state.node:
            state.reject_message(message, f"addressed to node {message.to:016x} of group {message.group}")
            return
        # `PreVoteRequest` and `NotAMember` bypass the term rules. Any other message is rejected if its term is
        # lower, and makes this node a follower if its term is higher (paper 5.1).
        if isinstance(message, PreVoteRequest):
            if answer_pre_vote(state, message, leading=isinstance(self.role, Leader)):
                if self.role.yields_to(message):
                    self._transition(Follow(None, f"lets {message.sender:016x} campaign first"))
                self.role.delay_campaign()
            elif not state.log.up_to_date(message.last):
                self.role.hasten_campaign()
        elif isinstance(message, NotAMember):
            self._transition(self.role.step(message))
        elif message.term < state.term and not isinstance(message, PreVoteResponse):
            reject_stale(state, message)
        elif message.term <= state.term or self._adopt_term(message):
            self._dispatch(message)

    def propose(self, payload: bytes, now: Micros) -> Proposal:
        """Append one entry of encoded commands to the log, if this node is the leader.

        The entry is committed when its index appears in `Ready.apply` with the same term.
        """
        self._advance_clock(now)
        return self.role.propose(payload)

    def propose_no_op(self, payload: bytes, now: Micros) -> Proposal:
        """Append a no-op with a payload of `raftlog.core.deployment`, if this node is the leader."""
        self._advance_clock(now)
        return self.role.propose_no_op(payload)

    def compare_states(self, now: Micros) -> Proposal:
        """Append an entry that makes all replicas digest their whole states, if this node is the leader.

        A driver that applies a `COMPARE` or `COMPARE_PARTS` entry digests the state at that point and calls
        `state_digested`. The driver may instead skip the digest and call `state_digest_skipped`.
        """
        self._advance_clock(now)
        return self.role.compare_states()

    def state_digested(self, digest: StateDigest, now: Micros) -> None:
        """Report the digest of the whole local state right after the entry at `digest.index`."""
        self._advance_clock(now)
        if digest.index > self.state.fence.restored_at:
            self.state.state_digest = digest
            self._transition(self.role.state_digested(digest))

    def state_digest_skipped(self, index: Index) -> None:
        """Report that the whole-state digest at `index` was skipped, and that the leader may ask for a new one."""
        self.state.skipped_digest_index = index

    def propose_membership(
        self,
        changes: Sequence[MembershipChange],
        now: Micros,
        *,
        expected: Index | None = None,
        force: bool = False,
    ) -> ChangeProposal:
        """Begin a membership change, if this node is the leader and no other change is in progress.

        On success the first entry of the change is in the log. The change is complete when
        `Status.committed_membership_index` has reached that entry and the membership is no longer joint.

        Args:
            expected: reject the change unless `Status.membership_index` has this value (compare-and-swap).
            force: skip the checks that a quorum of the new membership is reachable and that new voters have caught
                up. The change may then stay uncommitted until enough nodes are back.
        """
        self._advance_clock(now)
        return self.role.propose_membership(changes, expected, force=force)

    def transfer(self, target: NodeId | None, now: Micros, *, even_if_unfit: bool = False) -> TransferAnswer:
        """Begin to transfer leadership to the voter `target`, or to the best voter if `target` is None.

        A `RoleChanged` event with another leader shows success. Within an election timeout this node either steps
        down or accepts proposals again, and reports `TransferEnded`.
        """
        self._advance_clock(now)
        return self.role.transfer(target, even_if_unfit=even_if_unfit)

    def timeout_now_dropped(self, target: NodeId, now: Micros) -> None:
        """Report that a `TimeoutNow` could not be sent because there is no connection to `target`."""
        self._advance_clock(now)
        self.role.timeout_now_dropped(target)

    def read_index(self, id: RequestId, now: Micros, *, lease: bool = False) -> None:
        """Request the index that must be applied before a newly arrived linearizable read is answered.

        The result appears in `Ready.reads`, exactly once per id. Ids must be unique within a boot.

        With `lease`, the leader may rely on clocks instead of a heartbeat round. `now` must then be read after the
        read arrived: the lease may have been valid at an earlier time, and another leader may have committed a
        write since.
        """
        self._advance_clock(now)
        self.role.read_index(id, lease=lease)

    def non_member_connected(self, node: NodeId, now: Micros) -> None:
        """Report a connection from a node outside `contacts`, and send `NotAMember` if that node is not a member.

        A removed learner never asks for votes, so it learns of its removal this way.
        """
        self._advance_clock(now)
        notify_non_member(self.state, node)

    def peer_lost(self, node: NodeId, now: Micros) -> None:
        """Report that all connections to `node` are closed, and cannot be reopened. A false report is safe.

        If `node` leads, this node campaigns and votes without waiting for a timeout, as far as its promises allow.
        """
        self._advance_clock(now)
        # The lease of an old release's leader does not allow for an early election.
        if not self.state.has_old_level and isinstance(self.role, Follower) and self.role.leader == node:
            self.role.on_leader_lost()
            self._report_leadership(f"lost its connections to {node:016x}")

    def quorum_lost(self, now: Micros) -> None:
        """Report that this node has no connections to a quorum, and so go back to waiting for a timeout."""
        self._advance_clock(now)
        if self.state.hurries and isinstance(self.role, Follower | PreCandidate):
            self.state.hurries_until = self.state.now
            self._transition(Follow(None, "has lost the other voters too"))

    def storage_done(self, hard_state: HardState | None, last: EntryId | None, now: Micros) -> None:
        """Report that the oldest incomplete write is synced, with its hard state and its last entry."""
        state = self.state
        self._advance_clock(now)
        assert self._writes, "storage reports a write that was never handed over"
        submitted_at, _ = self._writes.popleft()
        state.disk.writing_since = self._writes[0][0] if self._writes else None
        state.disk.write_done(state.now - submitted_at)
        if self._installing:  # acknowledge nothing until the snapshot is the durable base of the log
            self._installing -= 1
            state.installing = self._installing > 0
        if hard_state is not None:
            state.synced = state.synced.later_of(hard_state)
        if last is not None:
            state.log.mark_durable(last, rewritten_from=self._rewritten_from)
        self._transition(self.role.on_write_done())

    def hard_state_done(self, hard_state: HardState, now: Micros) -> None:
        """Report that the term and vote of incomplete writes are synced ahead of their entries.

        A full disk may have space only for the hard state. `messages_after_sync` depend on nothing else, so the
        driver may then send them. The driver must still call `storage_done` for each of these writes, in order.
        """
        state = self.state
        self._advance_clock(now)
        state.synced = state.synced.later_of(hard_state)
        self._transition(self.role.on_write_done())

    def disk_room(self, room: int | None, now: Micros) -> None:
        """Report how many bytes of commands still fit on a full disk, or None if the disk is not full.

        A leader with a full disk rejects commands, and steps down once another voter has space and the whole log. A
        follower accepts only entries that fit. Entries without commands are always accepted.
        """
        self._advance_clock(now)
        self.state.disk.room = room

    def probe_disk(self, now: Micros) -> None:
        """Write the hard state again, so that a hanging disk is noticed although the group is idle."""
        self._advance_clock(now)
        self.state.disk.probe(now)

    @property
    def _rewritten_from(self) -> Index | None:
        """The lowest index that an incomplete or unsubmitted write will replace or add, if any."""
        lowest = self.state.unwritten[0].index if self.state.unwritten else None
        for _, first in self._writes:
            if first is not None and (lowest is None or first < lowest):
                lowest = first
        return lowest

    def snapshot_taken(self, at: EntryId, now: Micros) -> None:
        """Report that the driver has a durable snapshot of the state machine at the applied entry `at`."""
        self._advance_clock(now)
        self.state.snapshot_taken(at)

    def compact(self, index: Index, log_time: Micros, now: Micros) -> None:
        """Discard the log up to and including `index`, whose entry has the given log time.

        `index` must not exceed the newest snapshot. Followers may still need the entries from `Role.needed_from` on.
        """
        self._advance_clock(now)
        if index > self.state.log.base.last.index:
            self.state.compact(index, log_time)

    def snapshot_fetched(self, meta: SnapshotMeta, digest: int, now: Micros) -> None:
        """Report that the snapshot of `Ready.fetch` is verified and durable, and install it if it is useful.

        `digest` is the running digest at the snapshot. A snapshot at or below the commit index is installed only to
        replace a wrong, lost or outdated state.
        """
        state = self.state
        self._advance_clock(now)
        state.fetching = None
        if problem := find_conflict(state, meta.last):
            state.outbox.events.append(SnapshotContradicts(meta.last, problem))
            return
        if not state.supports(meta.membership.membership.versions, meta.last.index):
            return
        if meta.last.index <= state.committed:
            if can_replace_state(state, meta):
                reinstall(state, meta, digest)
            return
        # The snapshot may come from a node that is ahead of the leader that offered it. Adopt its term first, or
        # this node could win an election in an earlier term with a log that ends in a later term.
        if meta.last.term > state.term:
            state.adopt_term(meta.last.term)
            self._transition(Follow(None, f"term {meta.last.term} seen in a snapshot"))
        # A candidate must give up: its vote requests describe a log that is about to be replaced.
        if isinstance(self.role, PreCandidate | Candidate):
            self._transition(Follow(None, f"a snapshot at {meta.last} has come"))
        # A leader ignores the snapshot, because its log has everything committed in its term or before.
        if isinstance(self.role, Follower):
            install(state, meta, digest)
            self._installing = len(self._writes) + 1
            state.installing = True
            self.role.on_snapshot_installed()

    def fetch_failed(self, now: Micros) -> None:
        """Report that the snapshot of `Ready.fetch` could not be fetched. The leader will offer a snapshot again."""
        self._advance_clock(now)
        self.state.fetching = None

    def constrain(self, **changes: object) -> None:
        """Set the named fields of the core's `Constraints`, which take effect from the next input on."""
        self.state.constraints = msgspec.structs.replace(self.state.constraints, **changes)

    def request_snapshot(self, index: Index, *, at_once: bool = False) -> None:
        """Have the state replaced by a snapshot of the leader's that includes `index`, although the log is intact."""
        state, fence = self.state, self.state.fence
        # The driver has yet to see a snapshot that has just arrived, and must not get a second copy.
        if self.leads or state.outbox.install is not None:
            return
        if at_once or fence.min_snapshot_index != index:
            fence.ask_at = min(fence.ask_at, state.now)
        fence.min_snapshot_index, fence.restored_at = index, min(fence.restored_at, index - 1)

    def cancel_snapshot_request(self) -> None:
        """Ask for no snapshot any more, unless the state is wrong or lost."""
        if not (fence := self.state.fence).wants_state:
            fence.min_snapshot_index, fence.outdated = 0, False

    def state_lost(self, reason: str, now: Micros) -> None:
        """Report that the state machine cannot be rebuilt from the local disk, so the leader must supply a snapshot.

        Until the snapshot arrives this node does not lead. It still votes and acknowledges entries, because its log
        is intact.
        """
        self._advance_clock(now)
        self.state.fence.wants_state = True
        if not isinstance(self.role, Follower):
            self._transition(Follow(None, reason))

    def state_rebuilt(self) -> None:
        """Report that the driver is rebuilding the state machine from the local disk.

        The old state's digests are dropped: if they were wrong, they could fence nodes whose state is right.
        """
        self.state.digests.clear()

    def entries_loaded(
        self, peer: NodeId, first: Index, entries: tuple[Entry, ...] | Missing, now: Micros
    ) -> None:
        """Deliver the result of the `LoadEntries` request for `peer` that began at `first`."""
        self._advance_clock(now)
        self._transition(self.role.on_entries_loaded(peer, first, entries))

    def applied(self, index: Index, digest: int | None, now: Micros) -> None:
        """Report that the state machine has applied everything up to `index`, with its running digest there.

        `digest` may be None for any index; replicas are then not compared at that index.
        """
        state = self.state
        self._advance_clock(now)
        assert state.applied <= index <= state.applying, (
            f"applied {index}, outside {state.applied}..{state.applying}"
        )
        state.applied = index
        if digest is not None:
            state.digest = digest
            state.digests.record(index, digest)
        self.role.on_applied(index)

    def confirm_applied(self, now: Micros) -> None:
        """Compare the newest digest without waiting for a heartbeat, because results wait for `Fence.agreed`."""
        self._advance_clock(now)
        self.role.confirm_applied()

    def state_origin(self, origin: Origin, now: Micros) -> None:
        """Report which code produced the state machine's state. The driver must report every change of origin."""
        self._advance_clock(now)
        self.state.origin = origin

    def campaign(self, now: Micros) -> None:
        """Start an election now, as if the election timeout had expired. Meant for tests and operators."""
        self._advance_clock(now)
        if self.state.may_campaign and not isinstance(self.role, Leader):
            self._transition(PreCampaign("was told to campaign"))

    def set_leaving(self, leaving: bool) -> None:
        """Set whether this node is no longer a voter of the cluster. The group then prefers other voters as leader."""
        self.state.leaving = leaving

    def set_serving(self, serving: bool) -> None:
        """Set whether this node's front end could serve the group. A leader that cannot yields to a voter that can."""
        self.state.serving = serving

    def set_slot(self, slot: int | None, now: Micros, chosen_leader: NodeId | None = None) -> None:
        """Set the group's slot among the groups of its cluster, or None if the cluster has only this group.

        Slots spread leadership over the voters with the highest priority. If nodes briefly disagree about a slot,
        the only cost is an extra leadership transfer. A placed group prefers its `chosen_leader` instead.
        """
        self._advance_clock(now)
        self.state.slot, self.state.chosen_leader = slot, chosen_leader
        if isinstance(self.role, Follower):
            self.role.on_slot_changed()

    def begin_coalesced_heartbeat(self, now: Micros) -> int:
        """Start a coalesced heartbeat round instead of a `tick`, if this node is an idle leader.

        A coalesced heartbeat carries only term and round. The driver sends it to all `state.peers`, together with
        those of other groups. A follower that acknowledges it promises not to vote, as for a full heartbeat.

        Returns:
            The round number, or 0 if the driver must call `tick` instead.
        """
        self._advance_clock(now)
        return self.role.begin_coalesced_heartbeat() if isinstance(self.role, Leader) else 0

    @property
    def is_heartbeat_revocable(self) -> bool:
        """Whether this node leads, and no lease depends on its newest heartbeat round."""
        return isinstance(self.role, Leader) and self.role.is_round_revocable

    def coalesced_heartbeat_received(
        self,
        sender: NodeId,
        term: Term,
        round: int,
        vote_span: Micros,
        now: Micros,
        *,
        revocable: bool = False,
    ) -> bool:
        """Process a coalesced heartbeat, and return whether to acknowledge its round.

        On False nothing has changed, and the driver responds with round 0.
        """
        self._advance_clock(now)
        role = self.role
        return (
            term == self.state.term
            and isinstance(role, Follower)
            and role.on_coalesced_heartbeat(sender, round, vote_span, revocable)
        )

    def coalesced_heartbeat_acked(self, sender: NodeId, term: Term, round: int, now: Micros) -> None:
        """Process a follower's response to a coalesced heartbeat. Round 0 asks for a full heartbeat."""
        self._advance_clock(now)
        if term == self.state.term and isinstance(self.role, Leader):
            self.role.on_coalesced_heartbeat_acked(sender, round)

    def allow_leading(self, allowed: bool, reason: str, now: Micros) -> None:
        """Set whether this node may lead. A node that cannot apply entries could return no results as leader."""
        self._advance_clock(now)
        self.state.may_lead = allowed
        if not allowed and not isinstance(self.role, Follower):
            self._transition(Follow(None, reason))

    def state_restoring(self, restoring: bool, now: Micros) -> None:
        """Set whether the state machine is being restored. Other nodes should lead meanwhile."""
        self._advance_clock(now)
        self.state.restoring = restoring

    def entry_damaged(self, index: Index, now: Micros) -> None:
        """Report an unreadable entry at `index`. The node stops leading, and acknowledges only earlier entries."""
        state = self.state
        self._advance_clock(now)
        state.hole = index if state.hole is None else min(state.hole, index)
        if not isinstance(self.role, Follower):
            self._transition(Follow(None, f"its log is damaged at entry {index}"))

    def entry_readable(self, index: Index, now: Micros) -> None:
        """Report that the entry at `index`, earlier passed to `entry_damaged`, is readable after all."""
        self._advance_clock(now)
        if self.state.hole == index:
            self.state.hole = None

    # -- outputs

    @property
    def has_ready(self) -> bool:
        """Whether `ready` would return any effects."""
        state = self.state
        if state.outbox != NO_EFFECTS or state.has_write or self.role.has_effects:
            return True
        return state.committed > state.applying and state.appliable > state.applying

    def ready(self) -> Ready:
        """Remove and return all effects since the last call. The caller must perform them in order."""
        state = self.state
        # A leader builds its messages only now, so that all inputs of a batch share appends and heartbeat rounds.
        self.role.prepare()
        state.report_membership()
        hard_state, entries = state.take_write()
        outbox = state.take_outbox()
        ready = Ready(
            messages=tuple(outbox.messages),
            base=state.take_base(),
            hard_state=hard_state,
            entries=entries,
            messages_after_sync=tuple(outbox.after_sync),
            loads=tuple(outbox.loads),
            install=outbox.install,
            apply=state.take_apply(),
            reads=tuple(outbox.reads),
            fetch=outbox.fetch,
            impaired=outbox.impaired,
            healed=outbox.healed,
            fenced=outbox.fenced,
            snapshot_wanted=outbox.snapshot_wanted,
            events=tuple(outbox.events),
        )
        if ready.has_write:
            self._writes.append((state.now, entries[0].index if entries else None))
            state.disk.writing_since = self._writes[0][0]
        return ready

    # -- inspection

    @property
    def deadline(self) -> Micros:
        """The latest time at which the driver must call `tick`."""
        return self.role.deadline

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, if it is known."""
        return self.role.leader

    @property
    def contacts(self) -> tuple[Member, ...]:
        """All other nodes that this node may exchange messages with, sorted by id.

        These are the members of every membership that may be in force, plus removed members that the leader has yet
        to notify.
        """
        members = {member.id: member for member in self.role.departing_members}
        for in_force in self.state.possible_memberships:
            members.update((member.id, member) for member in in_force.membership.members)
        return tuple(members[node] for node in sorted(members) if node != self.state.node)

    def status(self) -> Status:
        """Return an immutable view of this node's Raft state."""
        return self.role.status()

    # -- terms and roles

    def _advance_clock(self, now: Micros) -> None:
        if now > self.state.now:
            self.state.now = now

    def _adopt_term(self, message: Message) -> bool:
        """Step down into the higher term of a message. Return False if the message must be ignored instead."""
        # Leader stickiness (thesis 4.2.3): ignore a vote request while leading or bound by a promise, so that no
        # node can depose a leader that is in contact with a majority. The exception is an election that the leader
        # of this very term asked for. A candidate stuck in a higher term frees itself by responding to that leader.
        is_unsolicited_vote = isinstance(message, VoteRequest) and not (
            message.transfer and message.term == self.state.term + 1
        )
        if is_unsolicited_vote and (self.state.refuses_votes or isinstance(self.role, Leader)):
            return False
        # A granted pre-vote never raises a term.
        if isinstance(message, PreVoteResponse) and message.granted:
            return False
        from_leader = isinstance(message, AppendRequest | Heartbeat | SnapshotOffer)
        next_term = message.term == self.state.term + 1
        # A follower that lost entries moves to the next term. Have another voter campaign in that term at once,
        # instead of leaving the group without a leader for an election timeout.
        if isinstance(self.role, Leader) and isinstance(message, HeartbeatAck) and next_term:
            if (transition := self.role.yield_to_next_term(message.sender)) is not None:
                self._transition(transition)
                return False
        self.state.adopt_term(message.term)
        self._transition(
            Follow(
                message.sender if from_leader else None,
                f"term {message.term} seen from {message.sender:016x}",
            )
        )
        return True

    def _dispatch(self, message: Message) -> None:
        """Pass a message of the current term to the role."""
        # A candidate that hears from the leader of its term becomes a follower first (paper 5.2).
        if isinstance(self.role, _CAMPAIGNING) and isinstance(
            message, AppendRequest | Heartbeat | SnapshotOffer
        ):
            self._transition(Follow(message.sender, f"{message.sender:016x} leads the term"))
        # Reject the request explicitly, so that the sender need not wait for a timeout.
        if isinstance(message, ReadIndexRequest) and not self.leads:
            envelope = self.state.envelope(message.sender)
            self.state.send(ReadIndexResponse(**envelope, id=message.id, index=None))
            return
        self._transition(self.role.step(message))

    def _transition(self, transition: Transition | None) -> None:
        """Carry out a role transition and any that follow from it, and report `RoleChanged` if anything changed."""
        reason = "" if transition is None else transition.reason
        while transition is not None:
            self.role.leave()
            self.role = self._become(transition)
            self.leads = isinstance(self.role, Leader)
            transition = self.role.enter()
        self._report_leadership(reason)

    def _report_leadership(self, reason: str) -> None:
        leadership = self.role.name, self.state.term, self.role.leader
        if leadership != self.leadership:
            self.leadership = leadership
            self.state.outbox.events.append(RoleChanged(*leadership, reason or "heard the leader"))

    def _become(self, transition: Transition) -> Role:
        match transition:
            case Follow():
                return Follower(self.state, transition.leader)
            case PreCampaign():
                return PreCandidate(self.state)
            case Campaign():
                return Candidate(self.state, transfer=transition.transfer)
            case Lead():
                return Leader(self.state)
