"""`OpenTransactions`: one node's cache of the interactive transactions that clients have open.

Nothing here is replicated, and all of it may be lost at any time. The client keeps the statements and the digests
of their results. A node that does not know a transaction asks for its statements, replays them, and raises
`Outdated` if a result differs.

Reads run on the current state, or on a snapshot connection once that state has changed or a dry run is open. Writes
run in a dry run, on top of the commits that the leader has queued (`commit_pipeline`).

Terms:

- A step (`Step`) is one SQL statement of a transaction, with its parameters and the digest of its result.
- A dry run is an SQLite transaction that is never committed. It is rolled back whenever a command needs the
  database, and replayed for the next step.

A query of a state machine cannot block, so four exceptions redirect a step:

- `NotReplicable`: the step was tried as a read, but it writes. It is repeated in the dry run.
- `NeedsThread`: the read is slow. It is moved to a snapshot connection.
- `AnswerBeside`: tells the node to finish that slow read in a background thread.
- `AnswerLater`: tells the node to repeat the query once the write lock may be free, or queued commits are applied.
"""

import sqlite3
import weakref
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import msgspec

from raftlog import Database, Kind, NotReplicable, Result
from raftlog.extend import (
    AnswerBeside,
    LeaderView,
    NeedsThread,
    QueryCaller,
    QueuedCommands,
    SqlStatement,
    TooMuchTemporaryData,
)
from statemachines.sql.errors import Outdated, StepsNeeded
from statemachines.sql.transactions.commit_pipeline import CommitPipeline, QueuedCommit
from statemachines.sql.transactions.transaction_steps import (
    GUARDED_ROWS_LEVEL,
    Failure,
    Step,
    StepAnswer,
    StepOptions,
    StepRunner,
    Transaction,
)
from statemachines.sql.transactions.write_admission import Commit, WriteAdmission, decode_call, may_conflict
from statemachines.sql.transactions.write_lock import WriteLock

T = TypeVar("T")

_MAX_OPEN = 1000
"""The maximum number of cached transactions. The least recently used transaction is evicted first."""
_MAX_SNAPSHOTS = 100
"""The maximum number of snapshot connections. The least recently used snapshot is released first.

A transaction that loses its snapshot continues on the current state if its results are unchanged.
"""
_MAX_LOG_BYTES = 1 << 30
"""The size of SQLite's write-ahead log beyond which all snapshots are released, because they keep it growing."""
_CHANGES_PER_CHECK = 1000
"""The number of commands between two checks of the write-ahead log's size."""
_MIN_WAITERS_TO_BATCH = 2


class _ActionsSeen(Exception):
    """A rebuild cannot take back foreign key actions, because the client has a result that depends on them."""

    def __init__(self, step: Step) -> None:
        super().__init__(
            f"rebuilding a table takes back foreign key actions, but the result of `{step.sql.strip():.100}` has "
            "depended on them: run that statement later, or send `pragma foreign_keys = off` before the transaction"
        )


class _OpenTransaction:
    """The cached state of one open transaction."""

    __slots__ = (
        "blocked_step",
        "db",
        "dry_run",
        "epoch",
        "first_reader",
        "has_background_query",
        "is_light",
        "is_writing",
        "replaced_drops",
        "revision",
        "runner",
        "steps",
        "transaction",
    )

    def __init__(self, transaction: Transaction, epoch: int) -> None:
        self.transaction = transaction
        self.epoch = epoch
        self.steps: list[Step] = []
        """The steps so far, with the digests of their results."""
        self.is_writing = False
        """Whether the transaction runs as a dry run on the newest state, instead of reading a snapshot."""
        self.is_light = False
        """Whether the next writer can build on the transaction's dry run (`Database.is_light_trial`)."""
        self.blocked_step: Step | None = None
        """The step that waits for the write lock."""
        self.db: Database | None = None
        """The connection that the transaction reads from, or None before its first read on this node."""
        self.revision = 0
        """The revision of the database when the transaction began to read."""
        self.first_reader: QueryCaller | None = None
        """The caller of the read that chose `db`, until the next read."""
        self.has_background_query = False
        """Whether a background thread is running a slow query on `db`."""
        self.runner: StepRunner | None = None
        self.dry_run: Any = None
        """The opaque handle of the transaction's dry run in `Database`, or None before the first write."""
        self.replaced_drops = set[tuple[str, int]]()
        """What the transaction's dry runs have found out: see `Database.watch_drops`."""


class OpenTransactions:
    """The open transactions of one database on one node.

    A read-only transaction keeps seeing the state of its first statement. The first write waits for the write lock
    and moves the transaction to the newest state, where all its earlier results must be unchanged.
    """

    def __init__(self, db: Database, view: LeaderView | None = None) -> None:
        # The database owns this object. A cycle would keep the file of a replaced state, because nodes freeze the heap.
        db = weakref.proxy(db)
        self._db: Database = db
        self._view = view or LeaderView()
        self._pipeline = CommitPipeline(db, self._view)
        self._transactions: OrderedDict[int, _OpenTransaction] = OrderedDict()
        self._reading_current: dict[_OpenTransaction, None] = {}
        """The transactions that read the current state, and need a snapshot before the next change."""
        self._snapshot_count = 0
        self.write_lock = WriteLock(lambda: view.monotonic() if view else 0.0)
        self.admission = WriteAdmission(self.write_lock, self._view, lambda: bool(db.recent_commits))
        db.before_change = self._snapshot_for_readers
        self._view.on_change, self._view.expects_commands = self._follow_leader, self._expects_commits

    def run(
        self,
        transaction: Transaction,
        number: int,
        step: Step,
        earlier_steps: Sequence[Step] | None,
        options: StepOptions,
    ) -> tuple[StepAnswer, bool]:
        """Run a transaction's next step (SQL statement), which has the index `number`.

        Return the result, and whether the result depends on queued commits, which `options.speculative` allows.

        Raises:
            StepsNeeded: the earlier steps are neither cached nor passed in `earlier_steps`.
            Outdated: the result of an earlier statement has changed, or the client has abandoned the transaction.
            NotLeading: the step needs the write lock, and `options` ask for the leader's lock.
            Locked: the step has waited for the write lock for as long as `options` allow.
            AnswerLater: another transaction holds the write lock, or the step waits for queued commits.
            AnswerBeside: the statement is a slow read, and continues in a background thread.
        """
        txn = self._find(transaction, number, earlier_steps, options.epoch)
        if txn.steps and options.previous_digest not in (None, txn.steps[-1].digest):
            # This node's response was lost, and the client has received a different result from another node.
            txn.steps.pop()
            self._release_state(txn)
            txn = self._find(transaction, number, earlier_steps, options.epoch)
        if txn.transaction.key_mode != transaction.key_mode:
            txn.transaction, txn.dry_run = transaction, None
        if txn.transaction.foreign_keys and (
            not transaction.foreign_keys or transaction.key_mode_in(self._db) == "unchecked"
        ):
            _turn_foreign_keys_off(txn)
        self._pipeline.end_stale_dry_run()
        try:
            may_read = not (
                txn.is_writing or options.speculative or options.had_lock or step == txn.blocked_step
            )
            if may_read and (transaction.mode != "immediate" or not self._view.caller.may_write()):
                with suppress(NotReplicable):  # raised if the statement writes
                    return self._read(txn, step), False
            # The first write leaves the snapshot. `_write` replays the earlier reads on the newest state.
            if not txn.is_writing:
                self._release_state(txn)
            if transaction.mode != "concurrent":
                txn.blocked_step = step
                self.admission.acquire(transaction.id, options)
                self._pipeline.wait_for_others()
                txn.blocked_step = None
            txn.is_writing = True
            if not self._pipeline or transaction.mode == "concurrent":
                answer, is_unconfirmed = self._write(txn, step), False
            else:
                answer, is_unconfirmed = self._run_on_queued_commits(txn, step, options), options.speculative
            if answer.ended and not options.keeps_lock:
                self.end(transaction.id)
            return answer, is_unconfirmed
        except (TooMuchTemporaryData, _ActionsSeen) as error:
            self.end(transaction.id)
            return StepAnswer(None, [], -1, 0, Failure("OperationalError", str(error)), ended=True), False
        except Outdated:
            if options.had_lock and self.admission.failover_seconds_left():
                # The transaction may have built on commits whose clients have yet to send them to this leader.
                self._release_state(txn)
                self.write_lock.release(transaction.id)
                raise self.admission.retry_soon() from None
            self.end(transaction.id)
            raise
        finally:
            self.write_lock.keep_alive(transaction.id)  # a long statement is no idle time

    def on_applied(self, transaction: int) -> None:
        """Forget a transaction whose commit has run."""
        self._pipeline.remove(transaction)
        self.end(transaction)

    def end(self, transaction: int) -> None:
        """Forget a transaction that has committed or rolled back, and release its write lock."""
        if (txn := self._transactions.pop(transaction, None)) is not None:
            self._release_state(txn)
        self.admission.release(transaction)

    def abandon(self, transaction: int) -> None:
        """End a transaction that its client has abandoned, even if one of its statements is still waiting."""
        self.write_lock.abandon(transaction)
        self.end(transaction)

    def _find(
        self, transaction: Transaction, number: int, earlier_steps: Sequence[Step] | None, epoch: int
    ) -> _OpenTransaction:
        """Return the cached transaction with exactly `number` steps, rebuilding it if needed."""
        txn = self._transactions.get(transaction.id)
        if txn is not None and epoch < txn.epoch:  # the client no longer waits for this request
            raise Outdated(number)
        # The steps of an earlier epoch may include a statement that the client has reported as failed.
        if txn is None or len(txn.steps) < number or txn.epoch < epoch:
            if number and earlier_steps is None:
                raise StepsNeeded
            if txn is not None:
                self._release_state(txn)
                self.write_lock.restart_wait(transaction.id)
            elif len(self._transactions) >= _MAX_OPEN:
                self._release_state(self._transactions.popitem(last=False)[1])
            txn = self._transactions[transaction.id] = _OpenTransaction(transaction, epoch)
            txn.steps = list(earlier_steps or ())
        elif len(txn.steps) > number:  # a retried request: forget its first run
            del txn.steps[number:]
            self._release_state(txn)
        self._transactions.move_to_end(transaction.id)
        return txn

    # -- the write lock and queued commits

    def _follow_leader(self) -> None:
        """Update the pipeline with the leader's queued and answered commands. Runs no SQL."""
        self._pipeline.remove_answered()
        while self._view.queued:
            command = self._view.queued.popleft()
            calls = () if command.is_answered else map(decode_call, command.bodies)
            if any(
                may_conflict(call) and not (isinstance(call, Commit) and self._pass_lock_on(call, command))
                for call in calls
            ):
                self._pipeline.add_other(command)
        self.admission.release_disconnected()

    def _pass_lock_on(self, commit: Commit, command: QueuedCommands) -> bool:
        """Release the write lock, and return True, if `commit` is its holder's, and writers can build on it."""
        id = commit.transaction.id
        txn = self._transactions.get(id)
        if txn is None or not txn.is_light or not self.write_lock.is_held_by(id):
            return False
        if commit.parts or len(commit.steps) != len(txn.steps):
            return False
        if not self._pipeline.add(QueuedCommit(commit.transaction, commit.steps, txn.dry_run, command)):
            return False
        self.end(id)
        return True

    def _expects_commits(self) -> bool:
        return (
            self.write_lock.waiter_count >= _MIN_WAITERS_TO_BATCH
            and bool(self._pipeline)
            and not self._pipeline.is_awaited
        )

    def _run_on_queued_commits(self, txn: _OpenTransaction, step: Step, options: StepOptions) -> StepAnswer:
        """Run a step of the lock's holder while commits are queued, or make the step wait until they are applied."""
        if txn.transaction.foreign_keys:
            if options.speculative:
                return self._write(txn, step)
            # A read need not wait if the queued commits change none of the transaction's results.
            if (digest := self._digest_on_applied_state(txn, step)) is not None:
                if (answer := self._write(txn, step)).digest == digest:
                    return answer
                txn.steps.pop()
                txn.dry_run = None
        raise self._pipeline.until_empty()

    def _digest_on_applied_state(self, txn: _OpenTransaction, step: Step) -> int | None:
        """Return a step's digest without the queued commits, if all steps only read and earlier results hold there."""
        if any(Database.verb(earlier.sql) != "select" for earlier in (*txn.steps, step)):
            return None
        db = self._db.reader() or self._db
        runner = self._new_runner(db, txn, reads=True)

        def run() -> int | None:
            return (
                runner.run(len(txn.steps), step).digest if runner.first_changed(txn.steps) is None else None
            )

        try:
            return db.query(run, may_continue_in_thread=True)
        except NotReplicable, NeedsThread:
            return None
        finally:
            if db is not self._db:
                self._db.return_reader(db)

    # -- reading

    def _read(self, txn: _OpenTransaction, step: Step) -> StepAnswer:
        if txn.has_background_query:  # the client has abandoned a slow query, which still uses the connection
            self._release_state(txn)
        first_reader, txn.first_reader = txn.first_reader, None
        if first_reader is not None and first_reader.may_have_read_stale():
            self._release_state(txn)
        # Without a usable state, start from the current one and check that the earlier results still hold.
        needs_replay = txn.db is None or (txn.db is self._db and txn.revision != self._db.revision)
        if needs_replay:
            txn.db, txn.revision = self._db, self._db.revision
            txn.first_reader = self._view.caller
            txn.runner = self._new_runner(txn.db, txn, reads=True)
            self._reading_current[txn] = None
        # A query on the main connection would roll back the writers' dry run.
        if txn.db is self._db and self._db.has_trial:
            self._move_to_snapshot(txn)
        assert txn.db is not None, "the transaction has a state to read"
        if needs_replay and txn.steps:
            txn.db.query(partial(self._replay, txn))
        work = partial(self._run_step, txn, step)
        try:
            return txn.db.query(work, may_continue_in_thread=True)
        except NeedsThread:
            # The query is slow. Move it to a snapshot in a background thread, so that commands can be applied.
            txn.db.query(partial(_reject_if_write, txn.db, step))
            if txn.db is self._db:
                self._move_to_snapshot(txn)
            txn.has_background_query = True
            assert txn.runner is not None, "the transaction must have begun to read or write"
            raise AnswerBeside(
                partial(self._read_in_background, txn, txn.db, txn.runner, step, self._view.caller)
            ) from None

    def _read_in_background(
        self, txn: _OpenTransaction, db: Database, runner: StepRunner, step: Step, caller: QueryCaller
    ) -> Result:
        try:
            answer = db.query(partial(self._run_step, txn, step, runner), is_wanted=caller.is_waiting)
        finally:
            if txn.db is db:
                txn.has_background_query = False
        return Result(Kind.OK, msgspec.msgpack.encode(answer))

    def _snapshot_for_readers(self) -> None:
        """Give a snapshot to each transaction that reads the current state. Called before every change."""
        reading, self._reading_current = self._reading_current, {}
        for txn in reading:
            if txn.db is self._db and not txn.is_writing:
                self._move_to_snapshot(txn)
        # Snapshots keep SQLite from truncating its write-ahead log, so release them all once the log is too large.
        if (
            self._snapshot_count
            and not self._db.revision % _CHANGES_PER_CHECK
            and self._db.log_bytes > _MAX_LOG_BYTES
        ):
            for txn in self._transactions.values():
                self._release_state(txn)

    def _move_to_snapshot(self, txn: _OpenTransaction) -> None:
        """Move a transaction to a snapshot connection, if the database can provide one."""
        if self._snapshot_count >= _MAX_SNAPSHOTS:  # clients that died never release theirs
            self._release_state(
                next(other for other in self._transactions.values() if other.db not in (None, self._db))
            )
        if (reader := self._db.reader()) is not None:
            self._snapshot_count += 1
            assert txn.runner is not None, "the transaction must have begun to read or write"
            txn.db, txn.runner = reader, txn.runner.on_snapshot(reader)

    def _release_state(self, txn: _OpenTransaction) -> None:
        """Release a transaction's snapshot or dry run. Its next statement replays the earlier ones."""
        if txn.db is not None and txn.db is not self._db:
            self._snapshot_count -= 1
            if not txn.has_background_query:
                self._db.return_reader(txn.db)
        self._reading_current.pop(txn, None)
        txn.has_background_query = False
        txn.db = txn.runner = txn.dry_run = None
        txn.replaced_drops.clear()

    # -- writing

    def _write(self, txn: _OpenTransaction, step: Step) -> StepAnswer:
        """Run a statement in the transaction's dry run."""
        db = self._db
        # A transaction that rebuilds a referenced table is repeated without foreign keys, unless the program has turned
        # them on. From level 12 on, only `legacy_alter_table` needs that: SQLite ignores it for foreign keys that are
        # on. Below, a drop runs its actions, and a drop that fails may be part of a rebuild too: the commit decides.
        drops_parent = False
        if (
            txn.transaction.foreign_keys
            and SqlStatement.of(step.sql).changes_schema
            and not txn.transaction.key_mode_in(db)
            and (self._level < GUARDED_ROWS_LEVEL or _may_rename_without_references(txn))
        ):
            earlier_sql = [earlier.sql for earlier in txn.steps]
            drops_parent = self._in_dry_run(txn, partial(db.drops_parent, step.sql))
            if self._in_dry_run(txn, partial(db.rebuilds_parent, earlier_sql, step.sql)):
                _turn_foreign_keys_off(txn)
                self._repeat_for_rebuild(txn)
        self._resume_dry_run(txn)
        replaced = len(txn.replaced_drops)
        answer = self._in_dry_run(txn, partial(self._run_step, txn, step))
        if len(txn.replaced_drops) > replaced:
            self._repeat_for_rebuild(txn)
        if drops_parent and answer.failure is not None and txn.transaction.foreign_keys:
            txn.steps.pop()
            _turn_foreign_keys_off(txn)
            answer = self._in_dry_run(txn, partial(self._run_step, txn, step))
        txn.is_light = db.is_light_trial
        answer.changed = True
        answer.without_keys = not txn.transaction.foreign_keys
        # If the dry run is gone, the statement has rolled back the whole transaction, as `or rollback` does.
        if not db.is_on_trial(txn.dry_run):
            answer.ended = True
        return answer

    def _in_dry_run(self, txn: _OpenTransaction, work: Callable[[], T]) -> T:
        """Run `work` in a transaction's dry run. If the dry run was rolled back, replay its statements first."""
        self._resume_dry_run(txn)
        return self._db.run_trial(txn.dry_run, work, limits_files=True)

    def _resume_dry_run(self, txn: _OpenTransaction) -> None:
        db = self._db
        if db.is_on_trial(txn.dry_run):
            return
        if self._pipeline and txn.transaction.mode != "concurrent":
            txn.dry_run = self._pipeline.begin_dry_run()
        else:
            txn.dry_run = db.begin_trial(db.context, foreign_keys=txn.transaction.foreign_keys)
        db.watch_drops(txn.dry_run, txn.replaced_drops, txn.transaction.key_mode_in(db), self._level)
        txn.runner = self._new_runner(db, txn, reads=False)
        if not txn.steps:
            return
        replaced = len(txn.replaced_drops)
        changed = db.run_trial(txn.dry_run, partial(txn.runner.first_changed, txn.steps))
        if len(txn.replaced_drops) > replaced:
            txn.dry_run = None
            self._resume_dry_run(txn)
        elif changed is not None:
            raise Outdated(changed)

    def _repeat_for_rebuild(self, txn: _OpenTransaction) -> None:
        """Replay the open dry run with fewer foreign key actions. No retry could avoid a difference in a result."""
        txn.dry_run = None
        try:
            self._resume_dry_run(txn)
        except Outdated as error:
            raise _ActionsSeen(txn.steps[error.statement]) from None

    # -- shared by reads and writes

    @property
    def _level(self) -> int:
        return self._view.feature_level() or self._db.context.level

    def _new_runner(self, db: Database, txn: _OpenTransaction, *, reads: bool) -> StepRunner:
        return StepRunner(db, txn.transaction, reads=reads, level=self._level)

    def _run_step(self, txn: _OpenTransaction, step: Step, runner: StepRunner | None = None) -> StepAnswer:
        """Run an SQL statement, and add it to the transaction with the digest of its result."""
        runner = runner or txn.runner
        assert runner is not None, "the transaction must have begun to read or write"
        answer = runner.run(len(txn.steps), step)
        txn.steps.append(msgspec.structs.replace(step, digest=answer.digest))
        return answer

    def _replay(self, txn: _OpenTransaction) -> None:
        """Replay a transaction's statements, and raise `Outdated` if a result has changed."""
        assert txn.runner is not None, "the transaction must have begun to read or write"
        if (number := txn.runner.first_changed(txn.steps)) is not None:
            raise Outdated(number)


def _may_rename_without_references(txn: _OpenTransaction) -> bool:
    pragmas = (SqlStatement.of(step.sql).pragma[0] for step in txn.steps)
    return "legacy_alter_table" in (*txn.transaction.pragmas, *pragmas)


def _turn_foreign_keys_off(txn: _OpenTransaction) -> None:
    txn.transaction, txn.dry_run = msgspec.structs.replace(txn.transaction, foreign_keys=False), None


def _reject_if_write(db: Database, step: Step) -> None:
    """Raise `NotReplicable` if the statement writes.

    A write can look like a slow read, because SQLite loads the schema before it authorizes the statement.
    """
    try:
        db.execute(f"explain {step.sql}", step.rows[0] if step.rows else step.parameters)
    except NotReplicable:
        raise
    except sqlite3.Error:
        pass  # running the statement will report the error
