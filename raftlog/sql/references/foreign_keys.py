"""`ForeignKeys`: decides whether a command runs with foreign keys on, deferred or suspended.

A command that runs with foreign keys off must not add broken references; `broken_references` finds them.

From feature level 10 on, a command has a *mode*, which is what its caller said about foreign keys:

- `on`: as in SQLite.
- `off`: no actions run, and a drop may leave broken references. Other statements may not.
- `unchecked`: as in SQLite with foreign keys off.
- "": nothing was said. `delete` and `update` run their actions. A drop (`table_drops`) and the conflict policy
  `replace` (`replacing_writes`) run none, and must leave no broken reference.

No mode lets the drop of a table that a rename replaces run actions.

Logs below level 12 replay with the actions of `replace` and of drops. There, a drop without a mode first looks for a
copy of its table (`raftlog.sql.past.copy_tracker`), and actions cause a warning (`raftlog.sql.past.drop_losses`).
"""

import logging
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from raftlog.core.versions import GUARDS_SQL_ROWS
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6
from raftlog.sql.activity import Trial
from raftlog.sql.authorizer import QUERY_WRITES
from raftlog.sql.connection import RuledConnection
from raftlog.sql.errors import NeedsOwnTransaction, NotReplicable
from raftlog.sql.past.copy_tracker import CopyTracker
from raftlog.sql.past.drop_losses import DropLosses
from raftlog.sql.references.broken_references import BrokenReferences, broken_references, newly_broken
from raftlog.sql.references.table_drops import DropId, TableDrops
from raftlog.sql.schema import Schema
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.scripts import ForeignKeyPragmas, foreign_key_pragmas, key_mode, key_modes
from raftlog.sql.text.tokenizer import folded

T = TypeVar("T")

_log = logging.getLogger(__name__)

_DEFAULT_MODES = {"on": "on", "off": "unchecked", "unset": ""}
"""The mode for each value of `pragma default_foreign_keys`."""
_REPLACE_ADVICE = (
    "; replacing a row of {} runs no foreign key actions unless you ask for them: write `on conflict do update`, send "
    "`pragma foreign_keys = on` to run the actions, or set `foreign_keys=off` in the driver or `pragma "
    "default_foreign_keys = off` to keep the referring rows"
)
_DROP_ADVICE = (
    "; dropping {} runs no foreign key actions unless you ask for them: before the transaction or in the same request, "
    "send `pragma foreign_keys = off` to keep the referring rows, or `pragma foreign_keys = on` to run their actions"
)
_UNRESOLVED_KEY = ("no such table: main.", "foreign key mismatch")
"""The errors with which SQLite rejects a write if it cannot find a key's parent table or columns."""


class ForeignKeys:
    """The handling of foreign keys in the current command. `Database` documents the methods that it exposes."""

    def __init__(self, connection: RuledConnection, schema: Schema) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self._schema: Final = schema
        self.are_suspended = False
        """Whether the current command runs with foreign keys off."""
        self._may_cascade = self._cascades = False
        """Whether the present command may fall back to foreign key actions, and whether it has (`allow_cascade`)."""
        self.copies: Final = CopyTracker(connection, schema)
        self._broken_before: BrokenReferences | None = None
        """The references that were broken before the current command; None until they are needed."""
        self.default_mode = ""
        """Replicated state: the mode of a command whose caller says nothing."""
        self._new_default: str | None = None
        self.mode = ""
        self.statement_mode: str | None = None
        """The mode of the next statement alone, where `mode` must serve a whole command. None: the inherited mode."""
        self._script_modes = dict[str, str]()
        """The `statement_mode` for each write of a script, whose pragmas are no longer in their places."""
        self.kept_parents = set[str]()
        """The tables whose rows the current command may have replaced without their actions."""
        self._may_suspend = False
        """Whether this command is a rebuild or a dump, which runs without foreign keys if SQLite requires that."""
        self._is_declared = False
        """Whether the mode was chosen up front. A class's own command sends its pragmas as it goes."""
        self._replaced = set[str]()
        """The tables that the current command has dropped or renamed in the mode `off`."""
        self._warnings = list[tuple[str, str]]()
        """At level 10, each table whose drop has cascaded in the current command without a mode, with the warning."""
        self.replaced_drops: Final = set[DropId]()
        """The drops that the current command's runs have revealed as replacements. A run that adds one is void."""
        self._drops: TableDrops | None = None
        """The drops of the current run; None until the run changes the schema."""
        self._trial_drops: Final = WeakKeyDictionary[Trial, TableDrops]()

    def watch_drops(self, trial: Trial, replaced: set[DropId], mode: str, level: int) -> None:
        self._trial_drops[trial] = TableDrops(
            self._connection, self._schema, replaced, level=level, keeps_keys_on=mode == "on"
        )

    @property
    def are_enforced(self) -> bool:
        """Whether SQLite's foreign keys are on in the running command or dry run."""
        trial = self._activity.trial
        return trial.foreign_keys if trial else not self.are_suspended

    @property
    def are_requested(self) -> bool:
        """Whether the program itself has turned foreign keys on for the next statement."""
        return (self._inherited_mode if self.statement_mode is None else self.statement_mode) == "on"

    def add_advice(self, error: sqlite3.Error, parents: Collection[str]) -> None:
        """Name the settings in the error of a foreign key, which may stem from replacing rows of `parents`."""
        if parents and getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY:
            error.args = (f"{error}{_REPLACE_ADVICE.format(' or '.join(sorted(parents)))}",)

    def add_commit_advice(self, error: sqlite3.Error) -> None:
        """Name the settings if a commit has failed on a deferred key to a table whose rows were replaced."""
        if self.kept_parents and isinstance(error, sqlite3.IntegrityError):
            check = self._connection.uncached(
                "select distinct parent from pragma_foreign_key_check order by 1"
            )
            with suppress(sqlite3.OperationalError):  # another key is malformed
                broken = {folded(parent) for (parent,) in self._connection.execute_own(check).fetchall()}
                self.add_advice(error, self.kept_parents & broken)

    def begin_command(self) -> None:
        self.are_suspended = self._may_cascade = False
        self._broken_before = None
        self.replaced_drops.clear()

    def end_command(self) -> None:
        self._cascades = False
        self.copies.end_command()

    def begin_attempt(self) -> None:
        """Forget what an earlier run of this command, or an earlier command, has recorded."""
        self._new_default = self._drops = self.statement_mode = None
        self.mode, self._is_declared, self._may_suspend = "", False, False
        self.kept_parents.clear()
        self._script_modes.clear()
        self.copies.begin_attempt()
        self._replaced.clear()
        self._warnings.clear()

    def keep_changes(self) -> None:
        """Remember the setting and fills of a successful command, and log the warnings that no caller has received."""
        if self._new_default is not None:
            self.default_mode = self._new_default
        for warning in self.pop_warnings():
            _log.warning("%s", warning)
        self.copies.keep_changes()

    def resume(self) -> None:
        """Turn suspended foreign keys on after a transaction. They stay on if the command restarts to cascade."""
        if self.are_suspended:
            self._connection.execute_anew("pragma foreign_keys = on")
            self.are_suspended = not self._cascades

    def declare(self, mode: str) -> None:
        """Run this command in a mode, from feature level 10 on. An `off` adds no check to a database without checks."""
        if self._has_modes:
            self._is_declared, self.statement_mode = True, mode
            self._set_mode(mode)

    def before_statement(self, sql: str) -> DropLosses | None:
        """Record from where a statement fills a table, or prepare for its drop. Pass a result on to `after_drop`."""
        if self._rules.is_query or self._activity.trial is not None:
            return None
        finds_copies = self.copies.is_active and not self._activity.is_migrating
        if not (finds_copies or self._has_modes):
            return None
        statement = self._connection.classifier().of(sql)
        if self._script_modes:
            self.statement_mode = self._script_modes.get(sql)
        if not self._guards_rows and statement.fill is not None:
            if finds_copies:
                self.copies.record_fill(*statement.fill)
        elif statement.new_table_name:
            if finds_copies:
                self.copies.record_rename(statement.table, statement.new_table_name)
            if self.mode == "off":
                self._replaced |= {statement.table.lower(), statement.new_table_name.lower()}
        elif statement.verb == "drop":
            try:
                for table in self._scan([sql]).dropped:
                    return self._before_drop(table, sql, finds_copies=finds_copies)
            except sqlite3.Error as error:
                raise self._connection.explained(error) from error
        elif statement.verb == "pragma" and self._has_modes:
            name, value = statement.pragma
            if name == "foreign_keys" and value:
                self.statement_mode = key_mode(value)
                if not self._is_declared:
                    self._set_mode(key_mode(value))
                    self._rules.allows_foreign_key_pragmas |= self.are_suspended
        return None

    def after_drop(self, losses: DropLosses) -> None:
        if warning := losses.warning("or `pragma foreign_keys = on` to run the actions without a warning"):
            self._warnings.append((losses.table, warning))

    @contextmanager
    def changing_schema(self, sql: str) -> Iterator[None]:
        """Surround a statement that may change the schema, to keep or report the rows that refer to a dropped table."""
        if (drops := self._table_drops()) is None:
            yield
            return
        self._rules.begin_statement(sql)
        try:
            with drops.watch(
                SqlStatement.of(sql), has_keys=self.are_enforced, is_requested=self.are_requested
            ):
                yield
        except sqlite3.Error as error:
            raise self._connection.explained(error) from error

    def retry(self, sql: str, error: sqlite3.Error, run: Callable[[], T]) -> T:
        """Repeat a statement that has failed only because a rebuild is under way, or raise `error`."""
        if self._rules.is_query or not self._activity.in_command:
            raise error
        trial = self._activity.trial
        drops = self._drops if trial is None else self._trial_drops.get(trial)
        try:
            if drops is None:
                raise error
            return drops.retry(SqlStatement.of(sql), error, run)
        except sqlite3.OperationalError as failure:
            if self._may_suspend and trial is None and str(failure).startswith(_UNRESOLVED_KEY):
                self.suspend()
            raise

    def pop_warnings(self, *, after_rollback: bool = False) -> list[str]:
        """Return the warnings about this command's drops that no caller has received yet."""
        if self._drops is not None:
            return self._drops.pop_warnings()
        if not (warnings := self._warnings):
            return []
        self._warnings = []
        restored = self._schema.table_names() if after_rollback else set()
        return [warning for table, warning in warnings if table not in restored]

    @property
    def kept_tables(self) -> list[str]:
        """The replaced tables whose referring rows this command has kept, so that it must `check_references`."""
        return [] if self._drops is None else self._drops.kept_tables()

    def run_default_pragma(self, sql: str) -> str:
        """Run `pragma default_foreign_keys`, and return a query for its result. Return other statements unchanged."""
        name, value = SqlStatement.of(sql).pragma
        if name != "default_foreign_keys" or not (self._rules.is_query or self._has_modes):
            return sql
        if not value:
            [value] = (word for word, mode in _DEFAULT_MODES.items() if mode == self.default_mode)
        elif self._rules.is_query:
            raise NotReplicable(QUERY_WRITES)
        elif self._activity.trial is not None:
            raise NotReplicable("default_foreign_keys cannot be set within a transaction: commit first")
        elif value not in _DEFAULT_MODES:
            raise NotReplicable(f"default_foreign_keys must be on, off or unset, not {value!r}")
        else:
            self._activity.require_own_transaction()  # no earlier command may be redone with the new setting
            self._new_default = _DEFAULT_MODES[value]
        return f"select '{value}' as default_foreign_keys"

    def defer(self) -> None:
        """Check the foreign keys of this command at its end only."""
        self._activity.require_own_transaction()
        self._activity.is_light_trial = False
        self._connection.execute_own("pragma defer_foreign_keys = on")

    def suspend(self) -> None:
        """Turn off foreign key checks and cascades for this command, as rebuilding a table requires."""
        if self._cascades:
            return
        self._activity.require_command()
        if not self.are_suspended:
            self.are_suspended = True
            raise NeedsOwnTransaction

    def follow_pragmas(
        self,
        statements: Iterable[str],
        *,
        keep_rows: bool = False,
        modes: Iterable[str] | None = None,
        checks_at_end: bool = False,
    ) -> None:
        """Suspend or defer foreign keys for this command if the statements that it is about to run require that.

        `modes` has the mode of each statement of a script, whose pragmas are no longer in their places.
        With `checks_at_end`, rows may precede the rows and tables that they refer to, as in any rebuild.
        """
        all_statements = list(statements)
        pragmas = self._scan(all_statements)
        if pragmas.off and len(all_statements) == 1 and self.default_mode != "unchecked":
            raise NotReplicable(
                "foreign_keys = off holds for one command: send it with the statements that need it"
            )
        writes = self._writes_with_modes(all_statements, modes) if self._has_modes else []
        self.declare(self._common_mode(writes))
        self.statement_mode, self._script_modes = None, {}
        for write, mode in writes if modes is not None else ():
            is_ambiguous = self._script_modes.get(write.sql, mode) != mode
            self._script_modes[write.sql] = "" if is_ambiguous else mode
        if self._guards_rows:
            # Deferred checks can take quadratic time, so a rebuild or a dump keeps foreign keys on only for actions.
            checks_at_end &= not (self.mode == "on" and pragmas.dropped)
            self._may_suspend = checks_at_end or (pragmas.off and not self.mode)
            suspends = self._may_suspend and not self._needs_actions(writes)
            suspends |= not self.mode and any(mode in ("off", "unchecked") for _, mode in writes)
        else:
            suspends = not self.mode and bool(
                pragmas.off
                or (keep_rows and pragmas.dropped and pragmas.dropped & self._schema.referenced_tables())
            )
        if suspends and not self._cascades:
            self.suspend()
        elif pragmas.deferred or self._may_suspend:
            self.defer()
        self._rules.allows_foreign_key_pragmas = True
        if pragmas.dropped and (drops := self._table_drops()):
            drops.announce(list(map(SqlStatement.of, all_statements)))

    def drops_parent(self, statement: str) -> bool:
        """Return whether a statement drops a table that other tables reference by foreign key."""
        dropped = self._scan([statement]).dropped
        return bool(dropped) and not dropped.isdisjoint(self._schema.referenced_tables())

    def rebuilds_parent(self, before: Sequence[str], statement: str) -> bool:
        """Return whether `statement` completes a referenced table's rebuild that the statements `before` it began."""
        pragmas = self._scan([*before, statement])
        return pragmas.off and (
            not pragmas.dropped.isdisjoint(self._schema.referenced_tables()) or self.drops_parent(statement)
        )

    def allow_cascade(self, statements: Iterable[str]) -> bool:
        """Let this command fall back to foreign key actions if its statements drop a referenced table."""
        pragmas = self._scan(
            statement
            for statement in statements
            if self._connection.classifier().of(statement).words[:2] != ("create", "table")
        )
        self._may_cascade = (
            bool(pragmas.dropped)
            and not pragmas.off
            and bool(pragmas.dropped & self._schema.referenced_tables())
        )
        self.copies.watch()
        return self._cascades

    def undo_cascades(self) -> None:
        """Restart this command with foreign keys suspended if it has dropped a table whose copy remains."""
        if copies := self.copies.remaining():
            self.copies.rebuild_advice = self.copies.advice(copies)
            self.suspend()

    def check_references(self, unchanged: set[str]) -> None:
        """Check that the command broke no reference, ignoring references between `unchanged` tables.

        Raises:
            sqlite3.IntegrityError: the command broke a reference.
            NeedsOwnTransaction: the command must run again, because it was rolled back to find the references that
                were already broken, or to retry with foreign keys on (`allow_cascade`).
        """
        if self.mode == "unchecked":
            return
        copies = self.copies.remaining()
        succeeded = self._replaced | {table for table, copy in copies.items() if copy.is_successor}
        kept = self.kept_tables
        if self._drops is not None:
            succeeded |= self._drops.awaited_tables() - self._schema.table_names()
        try:
            after = {
                reference: rows
                for reference, rows in self._broken_references(unchanged).items()
                if reference.parent.lower() not in succeeded
            }
            if self._broken_before is None and after:
                self._connection.execute_own("rollback")
                self._broken_before = self._broken_references(unchanged)
                if not self._newly_broken(after):
                    raise NeedsOwnTransaction
        except sqlite3.Error as error:
            raise self._connection.explained(error) from error
        if reason := self._newly_broken(after):
            if copies:
                reason += f"; {self.copies.advice(copies)}"
            elif self._may_cascade and self.are_suspended and not self.mode:
                self._cascades = True
                raise NeedsOwnTransaction
            elif dropped := self._dropped_without_mode(after):
                reason += _DROP_ADVICE.format(dropped)
            elif kept := [
                table for table in kept if any(table.lower() == each.parent.lower() for each in after)
            ]:
                reason += (
                    f"; the drop of {kept[0]} has kept the referring rows, because a rename replaces that table: "
                    "rename a table with all their keys after the drop, or delete those rows first"
                )
            raise sqlite3.IntegrityError(f"FOREIGN KEY constraint failed: {reason}")

    @property
    def _has_modes(self) -> bool:
        return self._activity.in_command and self._connection.agreed_level >= RELEASE_0_5

    @property
    def _guards_rows(self) -> bool:
        return self._connection.agreed_level >= GUARDS_SQL_ROWS

    @property
    def _inherited_mode(self) -> str:
        """The mode without a pragma. A migration belongs to its class, and means the same in every database."""
        return "" if self._activity.is_migrating else self.default_mode

    def _table_drops(self) -> TableDrops | None:
        """Return the drops of the running command or dry run, or None if its feature level does not watch drops."""
        if not self._activity.in_command:
            return None
        if (trial := self._activity.trial) is not None:
            return self._trial_drops.get(trial)
        if self._drops is None and self._connection.agreed_level >= RELEASE_0_6:
            keeps_keys_on = self.mode == "on" or not self._is_declared
            self._drops = TableDrops(
                self._connection,
                self._schema,
                self.replaced_drops,
                level=self._connection.agreed_level,
                keeps_keys_on=keeps_keys_on,
            )
        return self._drops

    def _set_mode(self, mode: str) -> None:
        self.mode = "unchecked" if (mode, self._inherited_mode) == ("off", "unchecked") else mode
        if mode in ("off", "unchecked"):
            self.suspend()

    def _writes_with_modes(
        self, texts: Sequence[str], modes: Iterable[str] | None
    ) -> list[tuple[SqlStatement, str]]:
        statements = list(map(SqlStatement.of, texts))
        return [
            (statement, mode or self._inherited_mode)
            for statement, mode in zip(statements, modes or key_modes(statements), strict=True)
            if statement.verb != "pragma" and not statement.is_select
        ]

    def _needs_actions(self, writes: Sequence[tuple[SqlStatement, str]]) -> bool:
        """Return whether one of the writes may run foreign key actions that the program has asked for."""
        has_triggers = self._schema.write_effects().has_triggers
        for write, mode in writes:
            has_triggers |= write.words[:2] == ("create", "trigger")
            if write.changes_rows and not write.table.startswith("sqlite_"):
                is_explicit = write.main_verb in ("delete", "update") or write.contains("do update")
                if is_explicit or has_triggers or (mode == "on" and write.replaces_rows):
                    return True
            elif mode == "on" and write.words[:2] == ("drop", "table"):
                return True
        return False

    def _common_mode(self, writes: Sequence[tuple[SqlStatement, str]]) -> str:
        """Return the mode for the writes of one command, within which SQLite cannot switch foreign keys.

        The drops of referenced tables decide. If no single mode can serve the writes, the result is "".
        """
        if self._inherited_mode == "unchecked" and len({mode == "on" for _, mode in writes}) > 1:
            # No check at the commit would notice the actions that did not run.
            raise NotReplicable(
                "foreign keys cannot be both on and off in one command: send separate requests"
            )
        drops = [(write, mode) for write, mode in writes if write.words[:2] == ("drop", "table")]
        parents = self._schema.referenced_tables() if drops else set()
        deciding = {mode for drop, mode in drops if drop.table.lower() in parents} or {
            mode for _, mode in drops or writes
        }
        if deciding == {"on"}:
            return "" if any(mode == "off" and write.changes_rows for write, mode in writes) else "on"
        return min(deciding, default="") if deciding <= {"off", "unchecked"} else ""

    def _before_drop(self, table: str, sql: str, *, finds_copies: bool) -> DropLosses | None:
        is_parent = self._has_modes and table in self._schema.referenced_tables()
        if is_parent and not (self._is_declared or self.mode):
            self._set_mode(self._inherited_mode)
        if self.mode:
            if self.mode != "on" and table in self._schema.table_names():
                self._replaced.add(table)
            return None
        drops = self._table_drops()
        if drops and drops.is_replaced(SqlStatement.of(sql)):
            return None
        if finds_copies:
            self.copies.before_drop(table, sql)
        return (
            DropLosses(self._connection, table) if is_parent and not (self.are_suspended or drops) else None
        )

    def _dropped_without_mode(self, broken: BrokenReferences) -> str:
        """Return a parent of the broken references that this command has dropped without a mode, or ""."""
        if self.mode or self._drops is None or not self._drops.guards_rows:
            return ""
        return min(
            {reference.parent.lower() for reference in broken} & self._drops.dropped_tables(), default=""
        )

    def _broken_references(self, unchanged: Collection[str]) -> BrokenReferences:
        # Below level 10, a key that is not UTF-8 has faulted its command, and a replay must reproduce that.
        binary_keys = self._has_modes or self._drops is not None
        return broken_references(self._connection.execute_anew, unchanged, binary_keys=binary_keys)

    def _newly_broken(self, after: BrokenReferences) -> str:
        before = self._broken_before or {}
        if self.mode == "off" or self._replaced:
            # The later steps of a migration inherit what its drop has broken: they copy rows whose parent is missing,
            # or create the parent again, at first without a unique key.
            missing = {(reference.parent.lower(), reference.key) for reference in before}
            mismatched = {reference.table for reference in before if reference.error}
            after = {
                reference: rows
                for reference, rows in after.items()
                if not reference.error
                and reference.table not in mismatched
                and (reference.parent.lower(), reference.key) not in missing
            }
        return newly_broken(before, after)

    def _scan(self, statements: Iterable[str]) -> ForeignKeyPragmas:
        return foreign_key_pragmas(statements, self._connection.classifier())
