"""`Role`, the base class of follower, candidate and leader, and the transitions between roles."""

from collections.abc import Sequence
from typing import TypeAlias

import msgspec

from raftlog.core.digests import Difference, StateDigest
from raftlog.core.entry import Entry
from raftlog.core.ids import Index, Micros, NodeId, RequestId
from raftlog.core.membership import Member
from raftlog.core.membership_change import Change as MembershipChange
from raftlog.core.message import Message, PreVoteRequest
from raftlog.core.ready import (
    ChangeProposal,
    Missing,
    NotLeader,
    Proposal,
    ReadRefused,
    TransferAnswer,
)
from raftlog.core.state import State
from raftlog.core.status import ClockOffset, PeerStatus, StatesCompared, Status
from raftlog.core.witnesses import Confirmation, Witnesses


class Follow(msgspec.Struct, frozen=True):
    """A transition to follower. `leader` is None if the leader is not known yet."""

    leader: NodeId | None
    reason: str


class PreCampaign(msgspec.Struct, frozen=True):
    """A transition to pre-candidate."""

    reason: str


class Campaign(msgspec.Struct, frozen=True):
    """A transition to candidate in the next term. `transfer` means that the leader asked for the election."""

    reason: str
    transfer: bool = False


class Lead(msgspec.Struct, frozen=True):
    """A transition to leader of the current term."""

    reason: str


Transition: TypeAlias = Follow | PreCampaign | Campaign | Lead


class Role:
    """The base class of all roles. By default, inputs are ignored and requests are rejected with `NotLeader`.

    A role never replaces itself: it returns a `Transition`, which `Raft` carries out. `step` receives only messages
    of the node's current term, except for `PreVoteResponse` and `NotAMember`.
    """

    name = "role"

    def __init__(self, state: State, leader: NodeId | None = None) -> None:
        self.state = state
        self.leader = leader
        """The leader of the current term, if it is known."""

    @property
    def deadline(self) -> Micros:
        """The time at which `tick` is due."""
        raise NotImplementedError

    @property
    def timeout(self) -> Micros:
        """The `deadline` without `pause_end`."""
        return self.deadline

    @property
    def pause_end(self) -> Micros | None:
        """The time at which `end_pause` is due, if this node leads and withholds messages from followers."""
        return None

    def end_pause(self) -> None:
        """Let the followers outside the fastest quorum get their batch, if it is due."""

    def enter(self) -> Transition | None:
        """Start the role. Called once, before any input."""
        return None

    def leave(self) -> None:
        """End the role, and reject pending requests that only this role could complete. Called once."""

    def tick(self) -> Transition | None:
        """Run the role's expired timers."""
        return None

    def step(self, message: Message) -> Transition | None:
        """Process a message of the current term."""
        return None

    def hasten_campaign(self) -> None:
        """Campaign sooner, because a voter that asked for a pre-vote has a shorter log and cannot win."""

    def delay_campaign(self) -> None:
        """Campaign later, because this node has just granted a pre-vote to another node."""

    def yields_to(self, rival: PreVoteRequest) -> bool:
        """Return whether to give up this role, because this node has just granted a pre-vote to a better rival."""
        return False

    def on_write_done(self) -> Transition | None:
        """React to the completion of a storage write."""
        return None

    def propose(self, payload: bytes) -> Proposal:
        """Append an entry of commands, or return why the proposal is rejected."""
        return NotLeader(self.leader)

    def propose_no_op(self, payload: bytes) -> Proposal:
        """Append an entry without commands, or return why the proposal is rejected."""
        return NotLeader(self.leader)

    def compare_states(self) -> Proposal:
        """Start a comparison of all replicas' whole states, or return why the request is rejected."""
        return NotLeader(self.leader)

    def state_digested(self, digest: StateDigest) -> Transition | None:
        """React to a new digest of the whole local state."""
        return None

    def propose_membership(
        self, changes: Sequence[MembershipChange], expected: Index | None, *, force: bool
    ) -> ChangeProposal:
        """Begin a membership change, or return why the change is rejected."""
        return NotLeader(self.leader)

    def transfer(self, target: NodeId | None, *, even_if_unfit: bool = False) -> TransferAnswer:
        """Begin a leadership transfer, or return why the transfer is rejected."""
        return NotLeader(self.leader)

    def timeout_now_dropped(self, target: NodeId) -> None:
        """React to a `TimeoutNow` that could not be sent for lack of a connection."""

    def read_index(self, id: RequestId, *, lease: bool) -> None:
        """Obtain the read index for a linearizable read, or reject the read. The result goes to the outbox."""
        self.state.outbox.reads.append(ReadRefused(id, self.leader))

    def offer_witnesses(self) -> Witnesses | None:
        """Return the voters from which a client may choose its witnesses; None unless this node leads."""
        return None

    def witnessed_index(self, witnesses: Witnesses) -> Index | None:
        """Return the index for a newly arrived read whose client probes `witnesses`, or None to use `read_index`."""
        return None

    def confirmation(self) -> Confirmation | None:
        """Return this node's response to a client's probe, or None if the node cannot be a witness now."""
        return None

    def on_entries_loaded(
        self, peer: NodeId, first: Index, entries: tuple[Entry, ...] | Missing
    ) -> Transition | None:
        """React to the result of a `LoadEntries` request."""
        return None

    def on_applied(self, index: Index) -> None:
        """React to the state machine having applied everything up to `index`."""

    def confirm_applied(self) -> None:
        """Send what helps a quorum to agree on the newest running digest."""

    @property
    def imposes_state(self) -> bool:
        """Whether this node leads, and the followers must copy its state because no quorum agrees on any."""
        return False

    @property
    def log_time(self) -> Micros | None:
        """The log time that a new entry would get now; None unless this node is the leader."""
        return None

    def log_time_at(self, now: Micros) -> Micros | None:
        """Return the log time at monotonic time `now`, which may be after the last input; None unless leader."""
        return None

    @property
    def clock_offsets(self) -> tuple[ClockOffset, ...]:
        """The offsets between log time and the members' wall clocks; empty unless this node is the leader."""
        return ()

    @property
    def departing_members(self) -> tuple[Member, ...]:
        """Removed members that have yet to learn of their removal."""
        return ()

    @property
    def transfer_target(self) -> NodeId | None:
        """The target of the leadership transfer in progress, if any."""
        return None

    @property
    def needed_from(self) -> Index:
        """The first index that a reachable node may still need. Compaction should keep entries from this index on."""
        return self.state.committed + 1

    @property
    def peers(self) -> tuple[PeerStatus, ...]:
        """The followers as their leader sees them; empty unless this node leads."""
        return ()

    @property
    def differs(self) -> tuple[Difference, ...]:
        """The nodes known to have a different state: any followers for a leader, only the leader for a follower."""
        differs = self.state.fence.differs
        return () if differs is None else (differs,)

    @property
    def states_compared(self) -> StatesCompared | None:
        """The progress of the whole-state comparison; None unless this node is the leader."""
        return None

    def status(self) -> Status:
        """Return an immutable view of this node's Raft state."""
        state = self.state
        return Status(
            node=state.node,
            group=state.group,
            role=self.name,
            term=state.term,
            vote=state.vote,
            leader=self.leader,
            first=state.log.first,
            last=state.log.last.index,
            committed=state.committed,
            applied=state.applied,
            durable=state.log.durable,
            snapshot=state.snapshot.index,
            impaired=state.impaired,
            full=state.disk.full,
            slow=state.slow,
            fenced=state.fence.reason,
            differs=self.differs,
            findings=state.fence.findings,
            digest=state.digest,
            origin=state.origin,
            runs=state.log.runs,
            membership=state.membership,
            membership_index=state.memberships[-1].index,
            committed_membership_index=state.membership_at(state.committed).index,
            is_member=state.is_member,
            preferred=None if state.slot is None else state.preferred_voter,
            transferring=self.transfer_target,
            versions=state.versions,
            lacks=state.unsupported_reason,
            peers=self.peers,
            clock_offsets=self.clock_offsets,
        )

    # -- effects

    def prepare(self) -> None:
        """Put deferred messages into the outbox, just before a `Ready` is built."""

    @property
    def has_effects(self) -> bool:
        """Whether `prepare` has something to do."""
        return False
