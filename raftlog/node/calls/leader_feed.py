"""`LeaderFeed`: updates a state machine's `LeaderView`, through which queries see unapplied commands."""

import math
from collections.abc import Sequence

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.core.raft import Raft
from raftlog.machine.optional.leader_view import QueuedCommands
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE
from raftlog.node.calls.batches import Done
from raftlog.node.calls.command_gate import CommandGate
from raftlog.node.context import GroupContext
from raftlog.node.state.apply_queue import ApplyQueue


class LeaderFeed:
    """Reports the commands that a leader queues and answers, if the state machine has asked for them."""

    def __init__(
        self, context: GroupContext, raft: Raft, apply_queue: ApplyQueue, max_hold: Micros, max_bytes: int
    ) -> None:
        self._context = context
        self._raft = raft
        self._apply_queue = apply_queue
        self.view = apply_queue.applier.leader_view
        self.view.seconds_since_failover = self._seconds_since_failover
        self.view.feature_level = lambda: apply_queue.applier.versions.level
        self.view.size_limit = lambda: apply_queue.applier.gate.table_limit
        self.view.monotonic = lambda: context.clock.monotonic() / 1e6
        self.view.propose_now = context.schedule_run
        self.gate = CommandGate(max_hold / 1e6, max_bytes, self.notify_soon)
        self.elected_at: Micros = 0
        self.has_changes = False
        """Whether the state machine has yet to be notified."""

    def track(self, commands: Sequence[Command], done: Done) -> Done:
        """Add commands to the view, and return a replacement for `done` that marks them as answered."""
        bodies = [command.body for command in commands if command.machine == MACHINE]
        if not bodies or not self._raft.leads:
            return done
        queued = QueuedCommands(bodies)
        self.view.queued.append(queued)
        if self._apply_queue.running:
            self.has_changes = True
        elif self.view.on_change is not None:
            self.view.on_change()

        def answered(results: Sequence[Result]) -> None:
            queued.is_answered = self.has_changes = True
            done(results)

        return answered

    def notify(self) -> None:
        """Call the view's `on_change`, and admit held commands. While a command or query runs, leave that for later."""
        self.has_changes = self._apply_queue.running
        if not self.has_changes:
            if self.view.on_change is not None:
                self.view.on_change()
            self.gate.admit_due()

    def notify_soon(self) -> None:
        """Make the replica's next run call `notify`."""
        self.has_changes = True
        self._context.schedule_run()

    def _seconds_since_failover(self) -> float | None:
        term = self._raft.state.term
        if not self._raft.leads or self._apply_queue.applier.applied.term != term:
            return None
        return math.inf if term == 1 else (self._context.clock.monotonic() - self.elected_at) / 1e6
