"""`Activity`: the kind of work that a connection is doing, on which the rules for a statement depend."""

import sqlite3

from raftlog.sql.errors import NeedsOwnTransaction
from raftlog.sql.query_watch import QueryWatch


class Trial:
    """A handle for a dry run: statements whose changes will be rolled back."""

    __slots__ = ("__weakref__", "foreign_keys", "id_columns", "is_long")

    def __init__(self, *, foreign_keys: bool, id_columns: set[str]) -> None:
        self.foreign_keys = foreign_keys
        """Whether foreign keys are enforced during the dry run."""
        self.id_columns = id_columns
        """`StatementRules.id_columns` before the dry run, to restore after a schema change."""
        self.is_long = False
        """Whether the dry run may take as long as a command."""


class Activity:
    """The running command, dry run or query of one connection."""

    def __init__(self) -> None:
        self.in_command = False
        """Whether a command, or a statement of a dry run, is running."""
        self.in_own_transaction = False
        """Whether the running command has an SQLite transaction to itself."""
        self.is_growth_limited = False
        """Whether the running work may be stopped by the growth limit, which a commit or a redo never is."""
        self.is_migrating = False
        """Whether the running command is a migration of the state machine's class."""
        self.migration_level = 0
        """The feature level at the log position of the running migration."""
        self.trial: Trial | None = None
        """The open dry run. It is rolled back before anything else uses the database."""
        self.is_light_trial = False
        """Whether a dry run is open that has only read and changed rows, with few steps."""
        self.is_trying_command = False
        """Whether the running command is the leader's dry run, which is rolled back."""
        self.may_continue_in_thread = False
        """Whether the running query may restart in a background thread."""
        self.watch: QueryWatch | None = None
        """The watch on the running query."""

    def require_command(self) -> None:
        if not self.in_command:
            raise sqlite3.ProgrammingError("only a command has foreign keys to check")

    def require_own_transaction(self) -> None:
        """Restart the running command unless it has an SQLite transaction to itself."""
        self.require_command()
        if not self.in_own_transaction:
            raise NeedsOwnTransaction
