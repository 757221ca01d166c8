"""The values of a *witnessed read*: a linearizable read for which the client confirms the leader's leadership.

The client names some followers, its *witnesses*, in the request to the leader, and probes them concurrently. The leader
skips its heartbeat round if it forms a quorum with the witnesses. The client uses the result only if every witness
confirms that leader. `raftlog.core.leadership.read_index` has the proof.
"""

import msgspec

from raftlog.core.ids import GroupId, NodeId, Term


class Confirmation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node's statement that it follows `leader` in `term`, and has seen no later term."""

    group: GroupId
    node: NodeId
    term: Term
    leader: NodeId


class Witnesses(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A leader's term, and followers that can confirm it. A leader offers all other voters; a client names some."""

    term: Term
    leader: NodeId
    nodes: tuple[NodeId, ...]

    def confirmation_by(self, node: NodeId, group: GroupId) -> Confirmation:
        """Return the only response of `node` that confirms a read in `group`."""
        return Confirmation(group, node, self.term, self.leader)
