"""`MigrationRetry`: tells a leader when the timers that have failed a migration are gone."""

from typing import Final

from raftlog.core.ids import Micros
from raftlog.machine.builtin.timer_table import Timer
from raftlog.machine.releases.call_history import timers_approved_in
from raftlog.machine.releases.pending_messages import misread_timers
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.state.replica_state import ReplicaState

_TIMERS_PER_RUN: Final = 500
"""How many timers are checked at a time, which takes a few milliseconds of the event loop."""


class MigrationRetry:
    """Goes through the pending timers, and waits at each timer that the next class would misread.

    The verdict is only advice. The leader appends a switch to the same code, at which every replica checks all timers
    again. Replicas must not retry on their own: the commands behind that entry would be checked for the old class.
    """

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        self._unchecked: list[Timer] = []
        self._has_waited = True
        """Whether the current pass has waited, so that commands may have set further timers."""
        self._next_at: Micros = 0

    def is_due(self, now: Micros) -> bool:
        """Take the next step, and return whether the migration should be tried again now."""
        applier, context = self._replica.applier, self._replica.context
        if not applier.migrations.awaits_timers or applier.seal is not None:
            self._unchecked, self._has_waited = [], True
            return False
        is_due = now >= self._next_at and self._check_next_timers(now)
        context.schedule_full_run_at(max(self._next_at, now + 1_000), now)
        return is_due

    def _check_next_timers(self, now: Micros) -> bool:
        applier, pause = self._replica.applier, self._replica.raft.state.settings.election_timeout
        if not self._unchecked:
            if not self._has_waited:
                self._has_waited, self._next_at = True, now + pause
                return True
            self._unchecked, self._has_waited = applier.timers.in_any_order(), False
        old, new = type(applier.machine), applier.class_versions.class_at(applier.versions.command_version)
        approved = [] if applier.gate.deployment is None else timers_approved_in(applier.gate.deployment)
        timers = filter(applier.timers.is_pending, self._unchecked[-_TIMERS_PER_RUN:])
        pending = (timer for timer in timers if method_name_in(timer.call) not in approved)
        if any(misread_timers(old, new, pending)):
            self._has_waited, self._next_at = True, now + pause
        else:
            del self._unchecked[-_TIMERS_PER_RUN:]
        return False
