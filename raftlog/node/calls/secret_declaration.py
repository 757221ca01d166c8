"""When a leader writes a new secret to its group's log: `SecretDeclaration`."""

from typing import Final

from raftlog.core.entry import Command
from raftlog.core.ids import Term
from raftlog.core.raft import Raft
from raftlog.core.versions import LOGS_SECRETS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.secret_table import declaration_of
from raftlog.node.context import GroupContext

_SECRET_WORDS: Final = 4
"""The length of a secret in units of 64 bits."""


class SecretDeclaration:
    """Declares 32 random bytes once per term, if the group's class is a user's.

    Invariant: from `LOGS_SECRETS` on, a declaration precedes this leader's other commands in the log. The leader reads
    the level from its newest membership, committed or not, which is the level at which its next entry will run.
    """

    def __init__(self, context: GroupContext, raft: Raft, applier: Applier) -> None:
        self._context = context
        self._raft = raft
        self._applier = applier
        self.may_be_due = bool(applier.gate.code.id)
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
        if state.membership.versions.level < LOGS_SECRETS:
            return None
        entropy = self._context.clock.entropy
        return declaration_of(b"".join(entropy().to_bytes(8) for _ in range(_SECRET_WORDS)), 0)
