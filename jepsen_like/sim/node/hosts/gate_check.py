"""Checks that a replica serves nothing and appends no command behind the level gate (U5)."""

from collections.abc import Sequence

from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import OLDEST_LEVEL
from raftlog.node.replica import Replica


class GateCheck:
    """Derives from one process's log, state and snapshot whether the gate must be closed, without asking the gate."""

    def __init__(self, context: NodeTierContext, name: str, replica: Replica) -> None:
        self._context = context
        self._name = name
        self._replica = replica
        self._state = state = replica.raft.state
        has_old_data = bool(context.plan.old_level) and replica.group == META_GROUP
        self._is_closed = has_old_data and self._snapshot_level < OLDEST_LEVEL <= state.versions.level

    def observe(self) -> None:
        """Check what the replica may do with its state."""
        may = self._replica.state.may
        if self._must_be_closed() and (may.query or may.serve_events or may.run_timers):
            raise Violation("U5", f"{self._name} serves, although {self._describe()}")

    def wrote(self, entries: Sequence[Entry]) -> None:
        """Check the entries that the replica adds to its log."""
        if self._replica.raft.leads and self._must_be_closed():
            for entry in entries:
                if entry.kind is EntryKind.COMMANDS and entry.term == self._state.term:
                    problem = f"{self._name} appends commands at {entry.index}, although {self._describe()}"
                    raise Violation("U5", problem)

    @property
    def _snapshot_level(self) -> int:
        return self._state.membership_at(self._state.snapshot.index).membership.versions.level

    def _must_be_closed(self) -> bool:
        if self._is_closed and self._replica.applier.versions.level >= OLDEST_LEVEL:
            if self._snapshot_level >= OLDEST_LEVEL:
                self._is_closed = False
                self._context.trace.count("event/gate-passed")
            elif self._replica.snapshot_schedule.progress.failures or not self._context.has_old_commands:
                self._is_closed = False
        return self._is_closed

    def _describe(self) -> str:
        level = self._replica.applier.versions.level
        return f"its state has feature level {level}, and its snapshot level {self._snapshot_level}"
