"""`Trials`: dry runs of statements, which are always rolled back.

With dry runs, a node returns results for the statements of a transaction that its client has not committed yet.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from raftlog.machine.state_machine import Context
from raftlog.past.levels import RELEASE_0_3
from raftlog.sql.activity import Trial
from raftlog.sql.connection import RuledConnection
from raftlog.sql.deferred_keys import DeferredKeyProbe
from raftlog.sql.disk_space import DiskSpace
from raftlog.sql.errors import TooMuchTemporaryData
from raftlog.sql.query_watch import QueryWatch
from raftlog.sql.schema import Schema
from raftlog.sql.statements import Statements

T = TypeVar("T")


class Trials:
    """Begins, runs and rolls back the dry runs of one connection."""

    def __init__(
        self, connection: RuledConnection, schema: Schema, statements: Statements, space: DiskSpace
    ) -> None:
        self._space: Final = space
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self._schema: Final = schema
        self._statements: Final = statements
        self._key_probe = DeferredKeyProbe()

    def forget(self) -> None:
        """Forget the dry run and the temporary objects of a connection that is being closed."""
        self._activity.trial, self._activity.is_light_trial = None, False
        self._key_probe = DeferredKeyProbe()

    def prepare(self) -> None:
        """Set up the temporary objects of a new connection, or of another feature level."""
        self._key_probe.set_installed(
            self._connection.raw,
            self._connection.execute_own,
            installed=self._connection.level >= RELEASE_0_3,
        )

    def begin(self, context: Context, *, foreign_keys: bool = True) -> Trial:
        """Begin a dry run. All earlier commands must be committed."""
        self._space.begin_dry_run()
        if not foreign_keys:
            self._connection.execute_anew("pragma foreign_keys = off")
        self._connection.execute_own("begin")
        self._connection.reset_last_rowid()
        self._rules.begin(context, self._connection.max_steps)
        self._activity.trial = Trial(foreign_keys=foreign_keys, id_columns=set(self._rules.id_columns))
        self._activity.is_light_trial = foreign_keys
        if not foreign_keys:
            self._connection.raise_limits(migration=True)
        return self._activity.trial

    def begin_next(self) -> Trial | None:
        """Begin a dry run on top of the open dry run, as if that had been committed. Both are rolled back together."""
        if self._activity.trial is None or not self._activity.is_light_trial:
            return None
        self._activity.trial = Trial(foreign_keys=True, id_columns=self._activity.trial.id_columns)
        if self._rules.fatal_error or self._rules.changes_schema:
            return None
        if self._schema.has_deferred_keys and self._key_probe.may_be_broken(self._connection.execute_own):
            return None
        self._connection.reset_last_rowid()
        self._rules.begin(self._rules.context, self._connection.max_steps)
        return self._activity.trial

    def run(self, trial: Trial, work: Callable[[], T], watch: QueryWatch | None = None) -> T:
        """Run `work` as part of an open dry run, and return its result.

        With a `watch`, the dry run ends if the watch stops it, or if its commit would not fit on the disk.
        """
        assert self.is_open(trial), "the dry run has already ended"
        self._activity.in_command = self._activity.in_own_transaction = self._activity.is_growth_limited = (
            True
        )
        changes = self._connection.raw.total_changes
        try:
            if watch is not None:
                self._activity.watch = watch
                watch.begin()
            value = work()
        finally:
            self._activity.watch = None
            if watch is not None:
                watch.end()
            self._statements.close_cursors()
            self._activity.in_command = self._activity.in_own_transaction = (
                self._activity.is_growth_limited
            ) = False
            # The stop depends on this node, so no commit could reproduce what `work` has made of the interrupt.
            if watch is not None and (stop := watch.error()):
                self.end()
                raise stop
            if not self._connection.raw.in_transaction:  # a statement has undone all
                self.end()
        has_written = self._connection.raw.total_changes != changes or self._connection.limits.is_migration
        if watch is not None and has_written and self.is_open(trial):
            try:
                self._space.require_space()
            except TooMuchTemporaryData:
                self.end()
                raise
        return value

    def is_open(self, trial: Trial | None) -> bool:
        """Return whether a dry run is still open, with all of its changes in place."""
        return trial is not None and trial is self._activity.trial

    def end(self) -> None:
        """Roll back the open dry run, if there is one."""
        if (trial := self._activity.trial) is None:
            return
        self._activity.is_light_trial = False
        if self._connection.raw.in_transaction:
            self._connection.execute_own("rollback")
        self._activity.trial = None
        if self._connection.limits.step_factor > 1:
            self._connection.reset_limits()
        if not trial.foreign_keys:
            self._connection.execute_anew("pragma foreign_keys = on")
        if self._rules.changes_schema:
            self._schema.reload()
            self._schema.refresh()
            self._rules.id_columns = trial.id_columns
        self._space.end_dry_run()
