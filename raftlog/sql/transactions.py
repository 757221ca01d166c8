"""`Transactions`: runs commands atomically and queries read-only on an `SqlMachine`'s database."""

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final, NamedTuple, TypeVar

from raftlog.core.ids import Micros
from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.state_machine import Context
from raftlog.past.levels import RELEASE_0_4
from raftlog.sql.authorizer import STEPS_PER_CHECK, UNREAD_TIME
from raftlog.sql.command_limits import UNLIMITED_PAGES
from raftlog.sql.connection import RuledConnection
from raftlog.sql.disk_space import DiskSpace
from raftlog.sql.errors import NeedsOwnTransaction, NotReplicable, WholeUndone
from raftlog.sql.query_watch import QueryWatch
from raftlog.sql.references.foreign_keys import ForeignKeys
from raftlog.sql.schema import Schema
from raftlog.sql.statements import UNCOUNTED_STEPS, Statements
from raftlog.sql.trials import Trials

T = TypeVar("T")

_MAX_SHARED_COMMANDS = 256
"""Max number of commands in one SQLite transaction."""
_MAX_SHARED_BYTES = 1 << 20
"""Max total size of the commands in one SQLite transaction, which stay in memory until the commit."""
_MAX_INLINE_TIME = 0.01
"""Seconds after which a query restarts in a background thread."""
_CLOCK_STEPS = 1000
"""VM steps between two deadline checks of a query."""
_SEED_BITS = 128


class _UncommittedCommand(NamedTuple):
    """A command of the open SQLite transaction, with the context needed to redo it."""

    work: Callable[[Context], object]
    context: Context


class Transactions:
    """Runs the commands and queries of one connection.

    For speed, consecutive commands share an SQLite transaction, each in a savepoint. An interrupted statement, or
    one with `or rollback`, rolls back the whole transaction. The earlier commands are then redone, and the current
    command restarts in its own transaction.

    Invariant: `_uncommitted` holds the commands whose effects are not committed, in order.
    """

    def __init__(
        self,
        connection: RuledConnection,
        schema: Schema,
        statements: Statements,
        foreign_keys: ForeignKeys,
        trials: Trials,
        space: DiskSpace,
        *,
        random: Random,
        after_commit: Callable[[], object],
    ) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self._schema: Final = schema
        self._statements: Final = statements
        self._foreign_keys: Final = foreign_keys
        self._trials: Final = trials
        self._space: Final = space
        self._after_commit: Final = after_commit
        self._random: Final = random
        """Seeds the random numbers of queries."""
        self.time: Micros = 0
        """The log time of the last command that was not rolled back."""
        self._uncommitted: list[_UncommittedCommand] = []
        self._uncommitted_bytes = 0
        self._recounting = False
        """Whether the current command is running again so that its steps are counted exactly."""

    def command(
        self, work: Callable[[Context], T], context: Context, fails: Callable[[T], bool], *, size: int
    ) -> T:
        """Run `work` as an atomic command, and return its result."""
        # Start from exactly the state that the earlier commands left, under the rules of this command's level.
        self.redo_after_disk_error()
        if context.level != self._connection.level:
            self.commit()
            self._statements.set_level(context.level)
            if context.level >= RELEASE_0_4:  # earlier commands may have changed views
                self._connection.execute_anew("pragma writable_schema = reset")
            self.prepare_for_commands()
        self._activity.in_command = True
        self._foreign_keys.begin_command()
        # Try the shared transaction first, with a low step limit. `NeedsOwnTransaction` restarts the command alone.
        alone = False
        self._recounting = False
        self._rules.begin(context, min(self._connection.max_steps // 2, UNCOUNTED_STEPS))
        try:
            while True:
                try:
                    value = (
                        self._run_in_own_transaction(work, fails)
                        if alone
                        else self._run_shared(work, fails, size)
                    )
                except NeedsOwnTransaction:
                    context.begin_again()
                    alone = True
                    continue
                if not fails(value):
                    self._foreign_keys.keep_changes()
                return value
        except BaseException:
            context.begin_again()  # its events go with its changes
            raise
        finally:
            self._activity.in_command = False
            self._foreign_keys.end_command()

    def try_command(
        self,
        command: bytes,
        work: Callable[[Context], bool],
        context: Context,
        new_watch: Callable[[], QueryWatch],
    ) -> None:
        """Run `work` exactly as a command, and roll it back. `work` returns whether the command would be committed.

        Raises:
            TooMuchTemporaryData: the watch has stopped the command, or its commit would not fit on the disk.
        """

        def watched(context: Context) -> None:
            tables = self._schema.table_names() if self._foreign_keys.are_suspended else set()
            watch = activity.watch = new_watch()
            try:
                watch.begin()
                succeeds = work(context)
            finally:
                activity.watch = None
                watch.end()
                self._statements.close_cursors()
                if stop := watch.error():  # `work` may have caught the error
                    activity.require_own_transaction()  # where the limits are exact
                    raise stop
            if succeeds and self._connection.raw.in_transaction:
                if self._foreign_keys.are_suspended:  # the check may restart the command with cascades
                    self._foreign_keys.check_references(tables - self._rules.touched_names)
                self._space.require_space(command)

        assert not self._uncommitted, "the rollback would lose earlier commands"
        activity, id_columns = self._activity, set(self._rules.id_columns)
        is_interrupted = False
        try:
            activity.is_trying_command = True
            self._space.begin_dry_run()
            self.command(watched, context, lambda _: True, size=0)
        except CallInterrupted:  # may have hit the command's own cleanup
            is_interrupted = True
            raise
        finally:
            if self._connection.raw.in_transaction:
                self._connection.execute_own("rollback")
            if is_interrupted:
                activity.in_command = False
                self._end_own_transaction()
                self._foreign_keys.end_command()
            self._rules.id_columns = id_columns
            self._space.end_dry_run()
            activity.is_trying_command = False

    def query(self, work: Callable[[], T], watch: QueryWatch | None, *, may_continue_in_thread: bool) -> T:
        """Run `work` as a read-only query, and return its result."""
        self._trials.end()
        self.redo_after_disk_error()
        self._activity.may_continue_in_thread = may_continue_in_thread and self._connection.file is not None
        self._rules.begin(
            Context(log_time=UNREAD_TIME, index=self._random.getrandbits(_SEED_BITS)),
            self._connection.max_steps,
        )
        self._rules.is_query = True
        if self._activity.may_continue_in_thread:
            self._rules.deadline = time.monotonic() + _MAX_INLINE_TIME
            self._connection.raw.set_progress_handler(self._rules.check_time, _CLOCK_STEPS)
        try:
            self._activity.watch = watch
            if watch is not None:
                watch.begin()
            return work()
        finally:
            self._activity.watch = None
            if watch is not None:
                watch.end()
            self._statements.close_cursors()
            self._rules.is_query = False
            if self._activity.may_continue_in_thread:
                self._connection.raw.set_progress_handler(self._rules.count_steps, STEPS_PER_CHECK)

    @contextmanager
    def part(self) -> Iterator[None]:
        """Run a block in a savepoint: if it raises, only its changes are rolled back, and the command may go on."""
        self._connection.stay_in_transaction()
        self._connection.execute_own("savepoint part")
        must_fail = self._rules.fatal_error
        try:
            yield
        except Exception as error:
            self._statements.close_cursors()
            if self._rules.exceeded_limit or not self._connection.raw.in_transaction:
                raise (
                    WholeUndone(str(error)) if self._activity.in_own_transaction else NeedsOwnTransaction()
                ) from error
            self._connection.execute_own("rollback to part")
            self._connection.execute_own("release part")
            self._schema.reload()
            self._rules.fatal_error = must_fail
            raise
        self._statements.close_cursors()
        self._connection.execute_own("release part")

    def commit(self) -> None:
        """Commit the shared transaction, which makes all commands so far visible to other connections."""
        self._trials.end()
        if self._connection.raw.in_transaction:
            self._connection.execute_own("commit")
        self._uncommitted.clear()
        self._uncommitted_bytes = 0
        self._after_commit()
        self._space.after_commit()

    def redo_after_disk_error(self) -> None:
        """Redo the uncommitted commands if SQLite rolled them back after a disk error, which even a query can cause.

        Raises:
            LocalFailure: the disk still fails.
        """
        if self._uncommitted and not self._connection.raw.in_transaction:
            self._activity.in_command = True
            try:
                self._redo_uncommitted()
            finally:
                self._activity.in_command = False

    def prepare_for_commands(self) -> None:
        """Set up the temporary objects and the limits of a new connection, or of another feature level."""
        self._schema.create_date_triggers()
        self._trials.prepare()
        self._connection.reset_limits()

    def forget(self) -> None:
        """Forget the uncommitted commands of a connection that is being closed."""
        self._uncommitted.clear()

    def _run_shared(self, work: Callable[[Context], T], fails: Callable[[T], bool], size: int) -> T:
        """Run a command in a savepoint of the shared transaction."""
        self._begin_command()
        try:
            value = self._run_work(work)
            if not fails(value):
                self._raise_fatal_error()
            if self._rules.changes_schema or not self._connection.raw.in_transaction:
                raise NeedsOwnTransaction
            if (
                self._connection.execute_own("pragma page_count").fetchone()[0]
                > self._connection.limits.max_shared_pages
            ):
                raise NeedsOwnTransaction
        except BaseException as error:
            if self._connection.raw.in_transaction:
                self._undo_command()
                raise
            # SQLite rolled back the whole transaction, including the earlier commands in it.
            self._redo_uncommitted()
            if isinstance(error, Exception):
                raise NeedsOwnTransaction from error
            raise
        if fails(value):
            self._undo_command()
            return value
        self._connection.execute_own("release command")
        if "sqlite_master" in self._rules.touched_names:  # a view or a trigger may have changed
            self._schema.forget_types()
            self._schema.note_triggers()
        if self._schema.has_deferred_keys:
            self._commit_with_deferred_keys()
            return value
        self.time = self._rules.context.log_time
        self._uncommitted.append(_UncommittedCommand(work, _copy_context(self._rules.context)))
        self._uncommitted_bytes += size
        if len(self._uncommitted) >= _MAX_SHARED_COMMANDS or self._uncommitted_bytes >= _MAX_SHARED_BYTES:
            self.commit()
        return value

    def _commit_with_deferred_keys(self) -> None:
        """Commit a single command, because only a commit checks deferred keys. A failed command restarts alone."""
        try:
            self.commit()
        except sqlite3.Error as error:
            if self._connection.raw.in_transaction:
                self._connection.execute_own("rollback")
            raise NeedsOwnTransaction from error
        self.time = self._rules.context.log_time

    def _run_in_own_transaction(self, work: Callable[[Context], T], fails: Callable[[T], bool]) -> T:
        """Run a command in its own transaction, with exact step counts and deferred constraints checked at commit."""
        self.commit()
        if self._foreign_keys.are_suspended:
            self._connection.execute_anew("pragma foreign_keys = off")  # which a transaction would ignore
        if self._recounting:
            # Make virtual tables prepare their statements anew.
            self._connection.execute_anew("pragma writable_schema = reset")
        self._connection.execute_own("begin")
        self._connection.reset_last_rowid()
        tables = self._schema.table_names() if self._foreign_keys.are_suspended else set()
        self._activity.in_own_transaction = True
        self._rules.begin(self._rules.context, self._connection.max_steps)
        try:
            self._connection.reset_limits()
            if self._foreign_keys.are_suspended:
                self._connection.raise_limits(migration=True)
            replaced = len(self._foreign_keys.replaced_drops)
            try:
                value = self._run_work(work)
            except Exception:
                self._restart_if_count_inexact()
                self._restart_if_more_replaced(replaced)
                raise
            self._restart_if_count_inexact()
            self._restart_if_more_replaced(replaced)
            if fails(value):
                return value
            self._raise_fatal_error()
            if self._connection.raw.in_transaction:
                if self._foreign_keys.are_suspended:
                    self._foreign_keys.check_references(tables - self._rules.touched_names)
                elif self._foreign_keys.kept_tables:
                    self._foreign_keys.check_references(
                        self._schema.table_names() - self._rules.touched_names
                    )
                self._commit_own_transaction()
            self.time = self._rules.context.log_time
            return value
        finally:
            self._end_own_transaction()

    def _end_own_transaction(self) -> None:
        if self._connection.raw.in_transaction:
            self._connection.execute_own("rollback")
        self._activity.in_own_transaction = False
        self._foreign_keys.resume()
        self._schema.reload()
        self._schema.refresh()
        self._connection.reset_limits()

    def _run_work(self, work: Callable[[Context], T], *, is_redo: bool = False) -> T:
        """Call `work`, and then close the cursors that it left open."""
        self._activity.is_growth_limited = not is_redo
        self._foreign_keys.begin_attempt()
        try:
            return work(self._rules.context)
        finally:
            self._activity.is_growth_limited = False
            self._statements.close_cursors()

    def _restart_if_count_inexact(self) -> None:
        """Restart the command once if it came near the step limit and its step count may differ between nodes.

        Virtual tables keep prepared statements, whose step counters carry over from earlier commands.
        """
        if (
            self._rules.shadow_tables
            and self._rules.steps > self._connection.max_steps // 2
            and not self._recounting
        ):
            self._recounting = True
            raise NeedsOwnTransaction

    def _restart_if_more_replaced(self, known: int) -> None:
        """Restart the command if it has replaced a table whose drop ran foreign key actions."""
        if len(self._foreign_keys.replaced_drops) > known:
            raise NeedsOwnTransaction

    def _raise_fatal_error(self) -> None:
        """Raise `NotReplicable` if the command caught an error that must roll it back."""
        if self._rules.fatal_error and self._connection.same_on_all_builds:
            raise NotReplicable(self._rules.fatal_error)

    def _begin_command(self) -> None:
        if not self._connection.raw.in_transaction:
            self._connection.execute_own("begin")
        self._connection.execute_own("savepoint command")
        self._connection.reset_last_rowid()

    def _undo_command(self) -> None:
        if self._rules.changes_schema:  # a created and rolled-back virtual table would fail the commit
            self._connection.execute_own("rollback")
            self._redo_uncommitted()
        else:
            self._connection.execute_own("rollback to command")
            self._connection.execute_own("release command")

    def _commit_own_transaction(self) -> None:
        self._rules.rejection = ""  # may be left over from an error that the command caught
        self._connection.set_max_pages(UNLIMITED_PAGES)  # virtual tables write at the commit
        try:
            self._connection.execute_own("commit")
        except sqlite3.Error as error:
            self._foreign_keys.add_commit_advice(error)
            raise self._connection.explained(error) from error

    def _redo_uncommitted(self) -> None:
        """Redo and commit the commands of a rolled-back transaction. Being deterministic, they repeat their effects."""
        self._schema.reload()
        context = self._rules.context
        try:
            for command in self._uncommitted:
                command.context.begin_again()  # an earlier redo may have advanced its random generator
                self._rules.begin(command.context, sys.maxsize)  # they took few enough the first time
                self._begin_command()
                self._run_work(command.work, is_redo=True)
                self._connection.execute_own("release command")
        except BaseException:
            if self._connection.raw.in_transaction:
                self._connection.execute_own("rollback")
            raise
        self._rules.context = context
        self._foreign_keys.begin_attempt()
        self.commit()


def _copy_context(context: Context) -> Context:
    """Copy a context, because the original object is reused for the next command."""
    return Context(
        group=context.group,
        index=context.index,
        ordinal=context.ordinal,
        log_time=context.log_time,
        version=context.version,
        session=context._session,
        level=context.level,
        left_out=context.left_out,
        bind=context._bind,
    )
