"""The members of a group: voters and learners, with their names and addresses.

The newest membership in a node's log is in force, committed or not. If its entry is overwritten, the previous
membership is in force again (thesis 4.1). Nodes can therefore disagree about who is a member, and these rules keep
the group available meanwhile:

- A removed leader leads until its removal is committed, without counting its own disk, and then transfers
  leadership. Stepping down earlier would cost an election before the change commits.
- A node outside its newest membership may campaign until it knows that this membership is committed. It may be the
  only node that has the entry (thesis 4.2.2).
- A removed node still votes when asked, because an entry that it lacks may have added it again. Pre-vote and
  stickiness keep the node from disturbing the leader.
- A node accepts an unknown node of its own cluster when that node reconnects, because an entry that it lacks may
  have added the unknown node. Wiped nodes and nodes of other clusters are rejected.
- A node learns of its removal from the leader, or from members that it asks for votes. Members also send it the list
  of groups, in case it has missed a new group. The node stops after ten election timeouts without a leader, unless
  another group still has it as a voter.
"""

from collections.abc import Sequence

import msgspec

from raftlog.core.ids import Index, NodeId
from raftlog.core.quorum import Quorum
from raftlog.core.versions import Versions

REPLACES_LOG = -1
"""The `Membership.restored_at` of a log that began empty, under a name that another state machine may have had."""


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A node of a group. Only `id` identifies the node; all other fields may change."""

    id: NodeId
    name: str
    """The node's human-readable name, such as `n1`."""
    peer_address: str
    """The `host:port` that other nodes connect to."""
    client_address: str
    """The `host:port` that clients connect to; may equal the peer address."""
    promote_when_ready: bool = False
    """Whether the leader promotes this learner to voter as soon as the learner has caught up."""
    replaces: NodeId | None = None
    """The member to remove in the same change that promotes this learner."""
    priority: int = 0
    """The node's leadership priority. Leadership moves to a healthy voter with the highest priority."""


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """The voters and learners of a group (Raft's "configuration").

    While `outgoing` is not empty the membership is joint: decisions need a majority of both `voters` and
    `outgoing`. `raftlog.core.membership_change` computes the steps from one membership to the next.

    Invariants: every tuple is sorted and has no duplicates; every id has a `Member`; no node is both voter and
    learner; `demoted` nodes are in `outgoing` and not in `voters`.

    Do not add a field. The group list contains memberships and is hashed, so all releases must encode the same
    bytes.
    """

    voters: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()
    """The old voters during joint consensus; otherwise empty."""
    learners: tuple[NodeId, ...] = ()
    members: tuple[Member, ...] = ()
    demoted: tuple[NodeId, ...] = ()
    """Nodes of `outgoing` that become learners when the joint membership is left."""
    versions: Versions = Versions()
    """The versions that all members support. The next membership inherits them; they never decrease along a log."""
    calls: bytes = b""
    """The state machine methods that all members know, encoded by `raftlog.machine`; empty if not recorded."""
    restored_at: Index = 0
    """The last index of the backup that the log was restored from, or `REPLACES_LOG`, or 0. Never changes."""

    def __post_init__(self) -> None:
        ids = tuple(member.id for member in self.members)
        for group in (self.voters, self.outgoing, self.learners, self.demoted, ids):
            if list(group) != sorted(set(group)):
                raise ValueError(f"membership ids are not sorted and unique: {group}")
        if missing := set(self.voters + self.outgoing + self.learners) - set(ids):
            raise ValueError(f"nodes without a name and address in the membership: {sorted(missing)}")
        if overlap := set(self.learners) & set(self.voters + self.outgoing):
            raise ValueError(f"nodes that are voter and learner at once: {sorted(overlap)}")
        if misplaced := set(self.demoted) - (set(self.outgoing) - set(self.voters)):
            raise ValueError(f"demoted in the membership, but not outgoing-only voters: {sorted(misplaced)}")

    @classmethod
    def of_voters(cls, members: Sequence[Member]) -> Membership:
        """Return a membership in which all these members vote. They must be sorted by id."""
        voters = (
            msgspec.structs.replace(member, promote_when_ready=False, replaces=None) for member in members
        )
        return cls(voters=tuple(member.id for member in members), members=tuple(voters))

    @property
    def quorum(self) -> Quorum:
        """The quorum that commits entries and elects leaders under this membership."""
        return Quorum.of(self.voters, self.outgoing)

    @property
    def joint(self) -> bool:
        """Whether the membership is in joint consensus, so that old and new voters decide together."""
        return bool(self.outgoing)

    @property
    def new_history_at(self) -> Index:
        """The index of the first new entry if this log replaces a log that clients may have seen; otherwise 0."""
        return max(self.restored_at, 0) + 1 if self.restored_at else 0

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of all members, sorted."""
        return tuple(member.id for member in self.members)

    def may_vote(self, node: NodeId) -> bool:
        """Return whether the node is an incoming or outgoing voter."""
        return node in self.voters or node in self.outgoing

    def priority(self, node: NodeId) -> int:
        """Return the node's leadership priority, or 0 for a non-member."""
        return next((member.priority for member in self.members if member.id == node), 0)

    def preferred_voter(self, slot: int, chosen: NodeId | None = None) -> NodeId | None:
        """Return the voter that should lead the group with this slot, or None without voters.

        Slots are assigned round-robin to the voters with the highest priority, in order of name. If the placer
        has `chosen` one of these voters, the slot is ignored.
        """
        highest = max(map(self.priority, self.voters), default=0)
        candidates = sorted(
            (member.name, member.id)
            for member in self.members
            if member.id in self.voters and member.priority == highest
        )
        if any(node == chosen for _, node in candidates):
            return chosen
        return candidates[slot % len(candidates)][1] if candidates else None

    def member(self, node: NodeId) -> Member | None:
        """Return the `Member` with this id, or None for a non-member."""
        return next((member for member in self.members if member.id == node), None)


class MembershipAt(msgspec.Struct, frozen=True, array_like=True):
    """A membership and the index of the entry that set it (0: the bootstrap record)."""

    index: Index
    membership: Membership


def encode_membership(membership: Membership) -> bytes:
    """Encode a membership as an entry payload. Equal memberships have equal bytes, because tuples are sorted."""
    return msgspec.msgpack.encode(membership)


def decode_membership(payload: bytes) -> Membership:
    """Decode the payload of a membership entry.

    Raises:
        ValueError: the payload is not a valid membership (msgspec's errors are ValueErrors).
    """
    return msgspec.msgpack.decode(payload, type=Membership)
