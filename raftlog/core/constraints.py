"""`Constraints`: the driver's demands on the Raft core, for reasons that the core cannot see, such as a deployment."""

import msgspec

from raftlog.core.digests import Unreproduced
from raftlog.core.ids import EntryId, NodeId


class Constraints(msgspec.Struct, frozen=True, kw_only=True):
    """The value of the input `Raft.constrain`. No constraint is stored, and Raft's safety depends on none."""

    holds_version: bool = False
    """Whether this node keeps the group at its command version, because its class has yet to be checked."""
    holds_level: bool = False
    """Whether this node keeps the feature level from rising, so that its operator can still roll back."""
    holds_gate: bool = False
    """Whether that also keeps a majority from raising an old level. A standby may need the group to serve first."""
    holds_log: bool = False
    """Whether this node, as leader, appends only no-ops of its driver, because the state crosses to other code."""
    campaigns_undeferred: bool = False
    """Whether this node is a standby that has never known a leader: all nodes may have restarted with new code."""
    promotable_standbys: frozenset[NodeId] = frozenset()
    """On a leader, the followers that may become voters although their code is not in force."""
    heirs: frozenset[NodeId] | None = None
    """On a leader, the followers that run the code in force. If set, it leaves the voters only if one of them stays."""
    other_surroundings: frozenset[NodeId] = frozenset()
    """On a leader, the followers with other libraries or settings. They never outvote what it has acknowledged.

    This is empty until a quorum has confirmed the results of earlier terms, which another node has acknowledged.
    """
    is_state_confirmed: bool = False
    """Whether that quorum has also confirmed the leader's whole state."""
    prepared_switch: tuple[EntryId, bytes] | None = None
    """An entry, and the payload with which this node begins its term if it is elected with that last entry."""
    unreproduced: Unreproduced | None = None
    """The recorded digest that this node's replay has failed to reproduce, for the leader to compare."""
    skipped_entries: tuple[EntryId, ...] = ()
    """The entries of a placed group with commands that operators have skipped. Learners get a snapshot instead."""
    cut_off: bool = False
    """Whether this new replica of a placed group reaches no majority of its future voters, and so must not vote."""
