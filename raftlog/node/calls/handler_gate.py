"""`HandlerGate`: a leader's checks that each event reaches the user's `@handler` functions, with a bounded backlog."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftlog.core.entry import HANDLER, Command
from raftlog.core.ids import Micros, Term
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.outbox import Declaration, Outbox, outbox_command
from raftlog.machine.handler import handlers_of
from raftlog.machine.result import Result
from raftlog.machine.seal import SEALED
from raftlog.machine.state_machine import MACHINE
from raftlog.node.calls.error_replies import ErrorReplies

_RETRY_AFTER: Final[Micros] = 100_000


class HandlerGate:
    """Declares the class's handlers once per term, and rejects commands while a handler's backlog is full.

    Invariant: the declaration precedes this leader's other commands in the log. Entries of one
    term are committed in order, so the outbox queues the events of all those commands.
    """

    def __init__(
        self, raft: Raft, applier: Applier, errors: ErrorReplies, history: Callable[[], str]
    ) -> None:
        self._raft = raft
        self._applier = applier
        self._errors = errors
        self._history = history
        self.declarations = [
            Declaration(name, tuple(each.kinds), each.max_backlog)
            for name, each in handlers_of(applier.class_versions.newest).items()
        ]
        self.declared_in: Term = 0
        """The last term in which this node has proposed `due_declaration`."""
        self.is_draining = False
        """Whether the backlogs must become empty, so that a split can seal the group."""

    @property
    def may_be_due(self) -> bool:
        """Whether the class has handlers, or the state has backlogs that a declaration may have to end."""
        return bool(self.declarations or self._applier.outbox.queues)

    def due_declaration(self) -> Command | None:
        """Return the command that this node must propose before any other, or None."""
        state = self._raft.state
        if self.declared_in == state.term or not self._raft.leads:
            return None
        return outbox_command(Outbox.declare, self._history(), self.declarations)

    def rejections(self, commands: Sequence[Command]) -> Mapping[int, Result]:
        """Return an error reply for each command that could add to a full backlog, keyed by position.

        Handlers' own commands pass, because a backlog can shrink only through them.
        """
        if not self._raft.leads:
            return {}
        if name := self._applier.outbox.full:
            reason = f"the handler {name} has too many unhandled events (see `raftlog handlers list`)"
            reply = self._errors.busy(reason, _RETRY_AFTER)
        elif self.is_draining and self._applier.outbox.queues:
            reply = SEALED
        else:
            return {}
        return {
            position: reply
            for position, command in enumerate(commands)
            if command.machine == MACHINE and command.caller != HANDLER
        }
