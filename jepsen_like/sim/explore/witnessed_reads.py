"""The explorer's check of all witnessed reads that a path allows.

Neither a probe nor the leader's step changes a node, so they need no actions. Instead, `WitnessHistory` collects every
response that a node could have given along the path. A stale read exists exactly if a leader's index and all its
confirmations were each available at some moment after a higher index had been committed. That covers every start of a
read, and every order and delay of its steps.

In every state, the explorer probes each node, and asks each leader with every list of witnesses that is shorter than
the cluster. The lists include learners, repeated nodes and the leader.
"""

from collections.abc import Sequence
from itertools import combinations_with_replacement

import msgspec

from jepsen_like.sim.explore.nodes.node import Node
from jepsen_like.sim.explore.nodes.step import GROUP
from jepsen_like.sim.invariants import safety
from raftlog.core.ids import Index, NodeId
from raftlog.core.witnesses import Confirmation, Witnesses


class WitnessResponses(msgspec.Struct, frozen=True):
    """The responses of one node state to a probe, and to every list of witnesses."""

    confirmation: Confirmation | None
    indexes: tuple[tuple[Witnesses, Index], ...]
    """The accepted lists, each with its read index."""

    @staticmethod
    def of(node: Node, ids: Sequence[NodeId]) -> WitnessResponses:
        """Ask a node with all lists of fewer than all `ids`, which may repeat a node and may name the leader."""
        role = node.core.role
        lists = (
            Witnesses(node.term, node.id, nodes)
            for length in range(len(ids) if node.leads else 0)
            for nodes in combinations_with_replacement(ids, length)
        )
        indexes = ((named, index) for named in lists if (index := role.witnessed_index(named)) is not None)
        return WitnessResponses(role.confirmation(), tuple(indexes))


class WitnessHistory(msgspec.Struct, frozen=True, cache_hash=True):
    """The responses that clients may have collected so far."""

    confirmations: frozenset[tuple[Confirmation, Index]] = frozenset()
    """Each confirmation, with the number of committed entries at the last moment when a node gave it."""
    stale: frozenset[tuple[Witnesses, Index]] = frozenset()
    """The read indexes that a leader gave while a higher index was committed."""

    def after(self, responses: Sequence[WitnessResponses], committed: Index) -> WitnessHistory:
        """Add the responses of all nodes in a state with `committed` entries.

        Raises:
            Violation: a client can have a stale result together with all its confirmations (I14).
        """
        confirmed = dict(self.confirmations)
        confirmed.update(
            (each.confirmation, committed) for each in responses if each.confirmation is not None
        )
        stale = self.stale.union(pair for each in responses for pair in each.indexes if pair[1] < committed)
        for named, index in sorted(stale, key=lambda pair: (pair[0].term, pair[0].nodes, pair[1])):
            # The read began before its earliest step, and the leader's step came after the commit of `index + 1`.
            floors = [confirmed.get(named.confirmation_by(node, GROUP), 0) for node in named.nodes]
            safety.witnessed_read_sees_committed(named, index, min([index + 1, *floors]))
        return WitnessHistory(frozenset(confirmed.items()), stale)
