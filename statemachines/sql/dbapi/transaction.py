"""The client side of SQL transactions.

`ClientTransaction` is an open transaction, and `run_autocommit` runs a single statement. A `Step` is one statement
with its parameters. The statements of a transaction that is too large for one command are uploaded ahead of the
commit in batches, called parts.
"""

import os
import sqlite3
import time
import warnings
from collections.abc import Callable
from secrets import randbits
from typing import Literal, NoReturn

import msgspec

from raftlog import BadCommand, CallError, CallFailed, Level, MachineError, Method
from raftlog.extend import BlockingCalls, SqlStatement
from statemachines.sql.dbapi.errors import Conflict, raise_failure, to_operational_error
from statemachines.sql.dbapi.locking import ClientLock
from statemachines.sql.errors import Outdated, SqlError, StepsNeeded, Writes
from statemachines.sql.machine import Sql
from statemachines.sql.transactions.transaction_steps import (
    CHANGE_VERBS,
    Savepoint,
    Savepoints,
    Step,
    StepAnswer,
    StepOptions,
    Transaction,
)

_SAVEPOINT_VERBS = frozenset(("savepoint", "release", "rollback"))
_CONFIRMATION = Step("select 1")
_ID_BITS = 47
_PART_BYTES = (1 << 20) - 4096
"""The size limit of the statements in one command, which leaves room for the command's other fields."""
_MAX_TRANSACTION_BYTES = 64 << 20
"""The size limit of all statements of a transaction, including their parameters."""
_READ_VERBS = frozenset(("select", "values", "explain", "pragma", "with"))
COUNTERS = Step("select changes(), last_insert_rowid()")
"""The query that fetches the connection's counters after a statement whose own result lacks them."""
_MAX_OVERTAKEN = 10
"""How often statements of signal handlers may overtake a statement before that statement fails."""

_Speculation = Literal["allowed", "unconfirmed", "off"]
"""`unconfirmed`: the results depend on commits that may never be applied. `off`: a statement has waited for all queued
commits, so repeating a later write would only waste time."""
_State = Literal["open", "running", "recording", "committing", "ended"]
_REJECTIONS: dict[_State, str] = {
    "recording": "interrupted while a result was being recorded: roll back, and repeat the transaction",
    "committing": "it is unknown whether the transaction was committed: its commit was sent, and has no response. "
    "Call commit() again, or rollback() to use the connection for something else",
    "ended": "interrupted: the transaction has ended meanwhile, without this statement",
}
"""The states in which a transaction accepts no statement, each with its error message."""


def new_transaction(
    *,
    foreign_keys: bool,
    key_mode: str = "",
    mode: str = "deferred",
    pragmas: tuple[str, ...] = (),
    limit_factor: int = 1,
    max_wait: float | None = None,
) -> Transaction:
    """Return a transaction with a random id and the current time."""
    mode = "immediate" if mode == "exclusive" else mode
    id, now = randbits(_ID_BITS) | 1, time.time_ns() // 1000
    return Transaction(id, now, foreign_keys, mode, pragmas, limit_factor, "commit", max_wait, key_mode)  # type: ignore[arg-type]


def run_autocommit(
    client: BlockingCalls,
    step: Step,
    verb: str,
    *,
    foreign_keys: bool,
    key_mode: str = "",
    pragmas: tuple[str, ...] = (),
    limit_factor: int = 1,
    max_wait: float | None = None,
    lessee: BlockingCalls,
    on_counters: Callable[[StepAnswer], None] | None = None,
) -> StepAnswer:
    """Run one statement outside of a transaction. A statement that writes waits for the write lock.

    Connections with the same `lessee`, their shared client, share a lease on the write lock. If the statement
    writes, `on_counters` gets the answer of `COUNTERS` from the same command.
    """
    transaction = new_transaction(
        foreign_keys=foreign_keys,
        key_mode=key_mode,
        pragmas=pragmas,
        limit_factor=limit_factor,
        max_wait=max_wait,
    )
    try:
        if verb in _READ_VERBS:
            try:
                return _raise_if_failed(client.call(Sql.ask, transaction, step))
            except Writes:
                pass
        lock = ClientLock(client, transaction, time.monotonic)
        try:
            lock.share(lessee)
            steps = [step] if on_counters is None else [step, COUNTERS]
            answers = client.call(Sql.transact, transaction, steps)
        except BaseException:
            lock.release()
            raise
        if on_counters is not None and answers[1].failure is None:
            on_counters(answers[1])
        _warn(answers)
        return _raise_if_failed(answers[0])
    except SqlError as error:
        if error.statement >= 0:  # the leader's dry run has failed, and not a check at the commit
            raise sqlite3.OperationalError(error.reason) from None
        advice = (
            ""
            if foreign_keys
            else "; every commit checks references: run related statements in one transaction"
        )
        raise sqlite3.IntegrityError(error.reason + advice) from None
    except (CallError, MachineError) as error:
        raise to_operational_error(error) from error


class ClientTransaction:
    """An open transaction, whose statements and result digests the client keeps until the commit.

    The nodes only cache the transaction, so it survives a leader change.

    A write that reveals no stored values is *speculative*: it needs no read index, and may run on top of commits that
    are not applied yet. If such a write fails or changes no row, it is repeated without speculation before the caller
    learns of that. So the caller can see only row counts and new ids early, and `commit` and `roll_back` check them.

    A signal handler may raise, or use the transaction, at any point. So each state is entered before its work begins,
    and needs no cleanup after an exception:

    - `open`: between statements.
    - `running`: a statement has no result yet. If the next statement finds this state, it begins a new epoch, in which
      the nodes ignore the unfinished statement.
    - `recording`: a result is being added to the transaction.
    - `committing`: the commit may have been applied, so only a repetition that the nodes recognize may follow.
    - `ended`: committed or rolled back.
    """

    def __init__(self, client: BlockingCalls, transaction: Transaction) -> None:
        self._transaction = transaction
        self._lock = ClientLock(client, transaction, time.monotonic)
        self.set_timeouts(client, transaction.max_wait)
        self._process = os.getpid()
        self._steps: list[Step] = []
        """The statements that have not been uploaded to the cluster with `Sql.send`."""
        self._sizes: list[int] = []
        self._bytes = 0
        """The total size of all statements, including the uploaded ones."""
        self._parts = self._sent = 0
        """The number of batches (parts) uploaded with `Sql.send`, and the number of statements in them."""
        self._has_writes = False
        self._is_current = False
        """Whether a linearizable statement has run, so that the results include all earlier commits."""
        self._speculation: _Speculation = "off" if transaction.mode == "concurrent" else "allowed"
        self._state: _State = "open"
        self._epoch = 0
        self.savepoints = Savepoints()

    @property
    def ended(self) -> bool:
        """Whether the transaction was committed or rolled back, which a statement can do too."""
        return self._state == "ended"

    @property
    def is_in_doubt(self) -> bool:
        """Whether a commit was sent, and its outcome is unknown."""
        return self._state == "committing"

    @property
    def is_empty(self) -> bool:
        """Whether the transaction has run no statement yet."""
        return not self._bytes

    @property
    def has_writes(self) -> bool:
        """Whether the transaction may have written."""
        return self._has_writes

    def set_timeouts(self, client: BlockingCalls, max_wait: float | None) -> None:
        """Use the deadline of `client` from now on, and wait up to `max_wait` seconds for the write lock."""
        self._client = self._lock.client = client
        self._own_writes_client = client.options(level=Level.OWN_WRITES)
        self._transaction = self._lock.transaction = msgspec.structs.replace(
            self._transaction, max_wait=max_wait
        )

    def acquire_lock(self) -> None:
        """Acquire the write lock ahead of the first statement. Raises like `run`."""
        try:
            self._lock.acquire()
        except (CallError, MachineError) as error:
            self._raise(error)

    def run(self, step: Step) -> StepAnswer:
        """Run the next statement of the transaction, and return the first page of its result.

        Raises:
            Conflict: the transaction must be retried from the start.
            sqlite3.Error: the statement failed. The transaction stays open unless `ended` is set.
        """
        self._check_process()
        size = len(msgspec.msgpack.encode(step)) + 16
        if size > _PART_BYTES:
            raise sqlite3.OperationalError(
                f"a statement is limited to {_PART_BYTES:,} bytes with its parameters, but this one has {size:,}"
            )
        if self._bytes + size > _MAX_TRANSACTION_BYTES:
            raise sqlite3.OperationalError(
                f"a transaction is limited to {_MAX_TRANSACTION_BYTES:,} bytes of "
                "statements and parameters: commit earlier"
            )
        for _ in range(_MAX_OVERTAKEN):
            epoch = self._enter("running")
            try:
                answer = self._fetch_result(step, epoch)
            except Conflict:
                if self._epoch == epoch:
                    raise
            else:
                if self._epoch == epoch and self._state == "running":
                    self._state = "recording"
                    break
        else:
            raise sqlite3.OperationalError(
                "interrupted: signal handlers keep running statements on this connection"
            )
        # Keep failed statements too: the caller has seen the error, so the commit must reproduce it.
        self._steps.append(msgspec.structs.replace(step, digest=answer.digest, typed=False))
        self._sizes.append(size)
        self._bytes += size
        self._has_writes |= answer.changed
        if answer.without_keys:
            self.suspend_foreign_keys()
        if answer.failure is None and (savepoint := Savepoint.parse(step.sql)) is not None:
            self.savepoints.apply(savepoint)
        if self._state != "recording":
            raise sqlite3.OperationalError(_REJECTIONS["ended"])
        self._state = "ended" if answer.ended else "open"
        if answer.ended:
            self._lock.release()
        if answer.ended and answer.failure is not None and answer.failure.kind == "OperationalError":
            reason = f"{answer.failure.reason}; the whole transaction was undone, begin it again"
            answer.failure = msgspec.structs.replace(answer.failure, reason=reason)
        return _raise_if_failed(answer)

    def suspend_foreign_keys(self) -> None:
        """Run no foreign key actions in the whole transaction. The commit still checks the references."""
        self._transaction = msgspec.structs.replace(self._transaction, foreign_keys=False)

    def set_key_mode(self, mode: str) -> None:
        """Change the foreign key mode of the whole transaction, whose statements so far must not depend on it."""
        self._transaction = msgspec.structs.replace(
            self._transaction, foreign_keys=mode in ("", "on"), key_mode=mode
        )

    def run_paged(self, step: Step) -> StepAnswer:
        """Run a statement at the present time, and fetch all pages of its result."""
        step = msgspec.structs.replace(step, time=time.time_ns() // 1000)
        answer = page = self.run(step)
        while page.more:
            page = self.run(msgspec.structs.replace(step, skip=len(answer.rows)))
            answer.rows += page.rows
        return answer

    def fetch_counters(self) -> StepAnswer:
        """Run `COUNTERS` as a part of the previous statement, which is taken back if the request fails."""
        last = self._steps[-1:]
        try:
            return self.run(COUNTERS)
        except sqlite3.Error:
            # In this state, the next request begins a new epoch, for which the node forgets both statements.
            if self._state == "running" and last and self._steps[-1] is last[0]:
                self._steps, self._sizes = self._steps[:-1], self._sizes[:-1]
            elif self._state == "open":  # rejected before it was sent, or overtaken by a signal handler
                self._state = "recording"
            raise

    def _enter(self, state: _State) -> int:
        """Begin a statement or a commit, and return the epoch of its requests."""
        # Python runs no signal handler between these lines, because they contain no call.
        if self._state in _REJECTIONS:
            raise sqlite3.OperationalError(_REJECTIONS[self._state])
        self._epoch += self._state == "running"
        self._state = state
        return self._epoch

    def _fetch_result(self, step: Step, epoch: int) -> StepAnswer:
        """Send a statement, and repeat it without speculation if the caller must not see its speculative result."""
        speculative = self._speculation != "off" and self._reveals_no_values(step.sql)
        answer = self._send_step(step, epoch, speculative=speculative)
        is_negative = answer.failure is not None or answer.changes == 0
        if speculative and is_negative and (self._speculation == "unconfirmed" or not self._is_current):
            answer, self._speculation = self._send_step(step, epoch), "off"
        return answer

    def _reveals_no_values(self, sql: str) -> bool:
        """Return whether a statement needs the write lock, and returns nothing but a row count and its own new rows."""
        statement = SqlStatement.of(sql)
        if statement.verb in _SAVEPOINT_VERBS:
            return self._has_writes
        returns_stored = statement.has_returning and statement.contains("select", "update", "delete", "in")
        return statement.verb in CHANGE_VERBS and not returns_stored

    def _send_step(self, step: Step, epoch: int, *, speculative: bool = False) -> StepAnswer:
        """Send a statement to a node, with the earlier statements if the node does not know them."""
        client = self._own_writes_client if speculative or self._is_current else self._client
        statement = self._transaction, self._sent + len(self._steps), step
        previous_digest = self._steps[-1].digest if self._steps else None

        def send(needs_leader: bool) -> tuple[StepAnswer, bool]:
            max_wait = self._transaction.max_wait
            options = StepOptions(
                speculative,
                needs_leader,
                self._has_writes,
                previous_digest,
                epoch,
                max_wait,
                has_leader_lock=not needs_leader,
                keeps_lock=True,
            )
            try:
                return _call_with_steps(client, Sql.run_step, *statement, options)
            except StepsNeeded:
                self._upload_parts()
                return _call_with_steps(client, Sql.run_step, *statement, options, self._steps, self._parts)

        # After an error or a cancellation, the rollback confirms nothing: it would wait again, and hide that error.
        self._pop_unconfirmed()
        try:
            answer, is_unconfirmed = self._lock.request(send)
        except (CallError, MachineError) as error:
            self._raise(error)
        if is_unconfirmed:
            self._speculation = "unconfirmed"
        self._is_current |= not speculative
        return answer

    def _pop_unconfirmed(self) -> bool:
        """Return whether the results are unconfirmed, and leave their confirmation to the caller."""
        if was_unconfirmed := self._speculation == "unconfirmed":
            self._speculation = "allowed"
        return was_unconfirmed

    def commit(self) -> None:
        """Commit the transaction.

        Raises:
            sqlite3.IntegrityError: a deferred constraint is violated. The transaction stays open.
            Conflict: a result has changed, and nothing was committed.
            sqlite3.OperationalError: the request failed, or its outcome is unknown.
        """
        self._check_process()
        if self._state == "committing":
            self._repeat_commit()
        else:
            self._commit_first()

    def _commit_first(self) -> None:
        self._enter("open")
        if not self._has_writes:
            self._state = "ended"  # before any call, in which a signal handler could add a write
            self.abandon()
            return
        was_unconfirmed = self._pop_unconfirmed()
        try:
            try:
                self._send_commit()
            except Outdated:
                if not was_unconfirmed:
                    raise
                # After a leader change, the commit may have overtaken the commits that it was built on.
                self._send_step(_CONFIRMATION, self._enter("running"))
                self._send_commit()
        except SqlError as error:
            raise sqlite3.IntegrityError(error.reason) from None
        except (CallError, MachineError) as error:
            if self._state == "committing":
                raise _unknown_outcome(error) from error
            self._raise(error)

    def _send_commit(self) -> None:
        self._upload_parts()
        epoch = self._enter("committing")
        try:
            answers = _call_with_steps(
                self._client, Sql.transact, self._transaction, self._steps, self._parts
            )
        except (CallFailed, MachineError) as error:  # only these errors prove that this request had no effect
            if self._epoch != epoch:  # a signal handler has repeated the commit
                raise _unknown_outcome(error) from error
            if self._state == "committing":
                self._state = "open"
            raise
        self._state, self._steps = "ended", []
        _warn(answers)

    def _repeat_commit(self) -> None:
        """Commit again after an unknown outcome. A failure proves nothing, because the first request may yet arrive."""
        steps = self._steps
        # Only results from feature level 9 on have negative digests. Below that level, nodes would apply both commits.
        if (steps or self._parts) and not any((step.digest or 0) < 0 for step in steps):
            raise _unknown_outcome("repeating a commit needs feature level 9; call rollback()")
        self._epoch += 1
        try:
            answers = _call_with_steps(
                self._client,
                Sql.transact,
                msgspec.structs.replace(self._transaction, purpose="repeat"),
                steps,
                self._parts,
            )
        except Outdated as error:
            raise _unknown_outcome("its repetition has a conflict; roll back, and read the data") from error
        except (CallError, MachineError) as error:
            raise _unknown_outcome(error) from error
        self._state, self._steps = "ended", []
        _warn(answers)

    def _upload_parts(self) -> None:
        """Upload the oldest statements in batches, until the remaining statements fit into one command."""
        while True:
            part, steps, sizes = self._parts, self._steps, self._sizes
            if sum(sizes) <= _PART_BYTES:
                return
            size = count = 0
            while size + sizes[count] <= _PART_BYTES:
                size += sizes[count]
                count += 1
            _call_with_steps(self._client, Sql.send, self._transaction.id, part, steps[:count])
            if self._parts == part:  # otherwise a signal handler has uploaded the same part
                # One assignment, so that an interrupt loses no statements.
                rest = part + 1, self._sent + count, steps[count:], sizes[count:]
                self._parts, self._sent, self._steps, self._sizes = rest

    def roll_back(self) -> None:
        """End the transaction without its changes. The transaction has ended even if this method raises.

        Raises:
            Conflict: a row count or a new id came from a commit that has not taken place.
            sqlite3.OperationalError: no node could confirm those results.
        """
        self._state = "ended"
        try:
            if self._speculation == "unconfirmed" and os.getpid() == self._process:
                self._send_step(_CONFIRMATION, self._epoch)
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Tell a node to forget the transaction. A node that misses the request evicts the transaction later."""
        self._state = "ended"
        if os.getpid() == self._process:
            self._lock.release()

    def _check_process(self) -> None:
        """Reject use after a fork. If parent and child both committed, the transaction would be applied twice."""
        if os.getpid() != self._process:
            raise sqlite3.ProgrammingError(
                f"the transaction belongs to process {self._process}, from which this one was forked: roll back, and "
                "begin another"
            )

    def _raise(self, error: Exception) -> NoReturn:
        if isinstance(error, Outdated):
            raise Conflict(
                "database is locked: another transaction has changed what this one has read; repeat it from its "
                "beginning"
            ) from None
        raise to_operational_error(error) from error


def _warn(answers: list[StepAnswer]) -> None:
    for warning in answers[-1].warnings if answers else ():
        # Without a registry, Python also shows a second loss that has the same text.
        warnings.warn_explicit(warning, RuntimeWarning, "<sql>", 1, module=__name__)


def _unknown_outcome(cause: object) -> sqlite3.OperationalError:
    return sqlite3.OperationalError(f"it is unknown whether the transaction was committed: {cause}")


def _call_with_steps[T](client: BlockingCalls, method: Method[..., ..., T], *arguments: object) -> T:
    """Call a method that takes steps, and repeat the call without `Step.time` if a node rejects it.

    A node of the previous release lacks that field. Its cluster is at a feature level that ignores the field.
    """
    try:
        return client.call(method, *arguments)
    except BadCommand:
        if (untimed := tuple(map(_without_times, arguments))) == arguments:
            raise
    return client.call(method, *untimed)


def _without_times(argument: object) -> object:
    if isinstance(argument, list):
        return list(map(_without_times, argument))
    return msgspec.structs.replace(argument, time=0) if isinstance(argument, Step) else argument


def _raise_if_failed(answer: StepAnswer) -> StepAnswer:
    if answer.failure is not None:
        raise_failure(answer.failure)
    return answer
