"""Checks that moves keep a group's members on disks (G6, G8), and that a new replica does not pose as an old one (G7).

The checks read the committed log, and do not rely on `Placement.floor`. The codes name invariants in
`jepsen_like.sim.invariants.catalog`.
"""

from jepsen_like.sim.invariants.history.committed_log import CommittedLog
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.verdict import Violation, violation
from raftlog.core.ids import NOTHING, EntryId, NodeId, RequestId
from raftlog.core.message import (
    AppendAccepted,
    HeartbeatAck,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    VoteRequest,
    VoteResponse,
)
from raftlog.core.placement import Placement
from raftlog.transport.peer.port import Forward, ForwardReply

OldFrame = tuple[NodeId, NodeId, Message | ForwardReply]
"""A frame with its sender and its receiver."""


class PlacedReplicas:
    """The history of one placed group's replicas."""

    def __init__(self, log: CommittedLog, placement: Placement) -> None:
        self._log = log
        self.placement = placement
        """The newest placement that a node has applied."""
        self.stored: set[NodeId] = set()
        """The nodes that have opened a replica, and have not deleted it."""
        self.old_frames: dict[NodeId, list[OldFrame]] = {}
        """The first and last frames of each kind to and from each deleted replica."""
        self._min_replicas = placement.replicas
        """The lowest number of replicas that was configured during the current move."""
        self._membership = log.membership
        self._removals: dict[NodeId, EntryId] = {}
        """The entry that removed each node's last deleted replica."""
        self._candidates: dict[NodeId, EntryId] = {}
        """The most up-to-date log with which each node has asked for votes."""
        self._request_ids: set[tuple[type, RequestId]] = set()
        self._frames: dict[tuple[NodeId, NodeId, type, str], OldFrame] = {}

    def placement_changed(self, new: Placement) -> None:
        old, self.placement = self.placement, new
        self._min_replicas = min(self._min_replicas, new.replicas) if new.is_moving else new.replicas
        for node in sorted(self.stored):
            if new.since(node) not in (None, old.since(node)):
                raise violation("G7", node, "gets a new replica before it has deleted its old replica")
        self._check_members_are_holders()

    def check_membership(self, cluster: CommittedLog) -> None:
        """Check the newest committed membership. `cluster` is the log of group 0, whose former members may leave."""
        if self._log.membership is self._membership:
            return
        before, self._membership = self._membership.membership, self._log.membership
        after = self._membership.membership
        self._check_members_are_holders()
        # A cancelled move may take back a voter that it has added.
        counts = (len({*nodes} - cluster.removed_nodes) for nodes in (before.voters, self.placement.nodes))
        if len(after.voters) < min(self._min_replicas, *counts):
            raise Violation("G8", f"{members_text(before)} is followed by {members_text(after)}")

    def _check_members_are_holders(self) -> None:
        membership = self._log.membership.membership
        for node in membership.ids:
            if self.placement.since(node) is None:
                raise violation("G6", node, f"is told to store no replica of {members_text(membership)}")

    def deleted(self, node: NodeId) -> None:
        """Check that a node may delete its replica, and record the entry that removed the replica."""
        removal = self._log.membership
        if node in removal.membership.ids:
            raise violation("G6", node, f"deletes its replica of {members_text(removal.membership)}")
        while (earlier := self._log.membership_at(removal.index - 1)) is not None:
            if node in earlier.membership.ids:
                self._removals[node] = self._log.positions[removal.index - 1][0]
                break
            removal = earlier
        self.stored.discard(node)
        self.old_frames[node] = [frame for frame in self._frames.values() if node in frame[:2]]

    def sent(self, sender: NodeId, to: NodeId, frame: Message | Forward | ForwardReply) -> None:
        """Check that a replica supports no leader or candidate that may count it for a deleted replica."""
        if not isinstance(frame, Forward):
            self._frames.setdefault((sender, to, type(frame), "first"), (sender, to, frame))
            self._frames[sender, to, type(frame), "last"] = sender, to, frame
        removal, problem = self._removals.get(sender, NOTHING), ""
        match frame:
            case PreVoteRequest(last=last) | VoteRequest(last=last):
                self._candidates[sender] = max(last, self._candidates.get(sender, NOTHING))
                if last < removal:
                    problem = f"campaigns with a log that ends at {last}"
            case PreVoteResponse(granted=True) | VoteResponse(granted=True) if (
                self._candidates.get(to, NOTHING) < removal
            ):
                problem = f"votes for n{to}, whose log ends at {self._candidates[to]}"
            case HeartbeatAck(round=0):
                pass  # a rejection
            case AppendAccepted(term=term) | HeartbeatAck(term=term) if term < removal.term:
                problem = f"follows n{to} in term {term}"
            case Forward(id=id) | ReadIndexRequest(id=id):
                if (type(frame), id) in self._request_ids:
                    problem = f"uses the request id {id.counter} again"
                self._request_ids.add((type(frame), id))
            case _:
                pass
        if problem:
            raise violation("G7", sender, f"{problem}; its deleted replica was removed by {removal}")
