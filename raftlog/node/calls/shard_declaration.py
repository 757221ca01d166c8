"""`ShardDeclaration`: when a shard's leader writes the shard's numbers to the log."""

from collections.abc import Callable

from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList
from raftlog.core.ids import Term
from raftlog.core.raft import Raft
from raftlog.core.versions import DECLARES_SHARDS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from raftlog.machine.protocols import KnowsItsShard
from raftlog.machine.state_kinds import unwrapped_class


class ShardDeclaration:
    """Declares the numbers of a shard whose class `KnowsItsShard`, before the leader's other commands of each term."""

    def __init__(self, raft: Raft, applier: Applier, listed: Callable[[], GroupList]) -> None:
        self._raft = raft
        self._applier = applier
        self._listed = listed
        self.may_be_due = bool(raft.state.group) and issubclass(
            unwrapped_class(applier.class_versions.newest), KnowsItsShard
        )
        """False if this group never needs a declaration."""
        self.declared_in: Term = 0
        """The last term in which this node has proposed `due_declaration`."""

    def due_declaration(self) -> Command | None:
        """Return the command that this node must propose before any other, or None."""
        state = self._raft.state
        if self._applier.seal is not None:
            self.declared_in = 0  # the seal may have rejected the declaration, and may be lifted
            return None
        if self.declared_in == state.term or not self._raft.leads:
            return None
        listed = self._listed()
        if state.membership.versions.level < DECLARES_SHARDS or (own := listed.find(state.group)) is None:
            return None
        if own.shards < 2:
            self.may_be_due = False
            return None
        is_child = bool(listed.topology.ancestors(own.id))
        body = ShardIdentity.declare.call.encode(own.shard, own.shards, is_child)
        return Command(0, 0, 0, SHARD_IDENTITY, ShardIdentity.version, body)
