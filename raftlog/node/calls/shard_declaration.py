"""The commands with which a shard's leader logs which shard of how many its group is, so that commands can know."""

from collections.abc import Callable

from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList
from raftlog.core.ids import Term
from raftlog.core.raft import Raft
from raftlog.core.versions import CHECKS_SHARD_KEYS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from raftlog.machine.optional.protocols import KnowsItsShard
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.state_kinds import unwrapped_class


class NumbersDeclaration:
    """Records a shard's numbers in its state, unless the state has them already.

    Every shard gets its numbers, whatever its class, so a deployment or a replay may add the mark `ByKey` at any entry.

    Invariant: in the log, the numbers precede every command that runs at `CHECKS_SHARD_KEYS`. The leader reads the
    level from its newest membership, committed or not, which is the level at which its next entry will run.
    """

    def __init__(self, raft: Raft, applier: Applier, listed: Callable[[], GroupList]) -> None:
        self._raft = raft
        self._applier = applier
        self._listed = listed
        self.may_be_due = bool(raft.state.group)
        """False if this group needs no further declaration."""
        self.declared_in: Term = 0
        """The last term in which this node has proposed `due_declaration`."""

    def due_declaration(self) -> Command | None:
        """Return the command that this node must propose before any other, or None."""
        state = self._raft.state
        if self.declared_in == state.term or not self._raft.leads:
            return None
        if (
            state.membership.versions.level < CHECKS_SHARD_KEYS
            or (own := self._listed().find(state.group)) is None
        ):
            return None
        if own.shards < 2 or self._applier.tables.shard_identity.numbers == ShardNumbers(
            own.shard, own.shards
        ):
            self.may_be_due = False
            return None
        body = ShardIdentity.record.call.encode(own.shard, own.shards)
        return Command(0, 0, 0, SHARD_IDENTITY, ShardIdentity.version, body)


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
        if (own := listed.find(state.group)) is None:
            return None
        if own.shards < 2:
            self.may_be_due = False
            return None
        is_child = bool(listed.topology.ancestors(own.id))
        body = ShardIdentity.declare.call.encode(own.shard, own.shards, is_child)
        return Command(0, 0, 0, SHARD_IDENTITY, ShardIdentity.version, body)
