"""`WriteAdmission`: decides when statements and commands get the leader's `WriteLock`.

A driver asks for the lock with a query. Every other writer just sends its command, which the leader holds back while
a transaction has the lock. A driver that reaches only a follower asks with a command too, because followers forward
commands and not queries.
"""

from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import msgspec

from raftlog.extend import AnswerLater, LeaderView, QueryCaller
from statemachines.sql.errors import LOCKED, Locked, NotLeading, Outdated
from statemachines.sql.transactions.transaction_steps import Step, StepOptions, Transaction
from statemachines.sql.transactions.write_lock import WriteLock

FAILOVER_SECONDS = 0.6
"""How long a new leader serves only the writers that its predecessor had admitted, whose clients reconnect by then."""
_FAILOVER_POLL_SECONDS = 0.01
LEVEL_PROBE: Final = Step("pragma recursive_triggers = 1")
"""The statement that a driver commits to learn the feature level, perhaps while its own transaction has the lock."""


class Commit(msgspec.Struct, array_like=True, tag="transact"):
    """A call of `Sql.transact`."""

    transaction: Transaction
    steps: list[Step]
    parts: int = 0

    @property
    def is_interactive(self) -> bool:
        """Whether the client has seen the results of the statements, unlike those of an autocommit write."""
        return self.steps[-1].digest is not None if self.steps else self.parts > 0

    @property
    def is_level_probe(self) -> bool:
        return [step.sql for step in self.steps] == [LEVEL_PROBE.sql] and (
            msgspec.msgpack.encode(self.steps[0]) == msgspec.msgpack.encode(LEVEL_PROBE)
        )

    @property
    def is_lock_request(self) -> bool:
        return self.transaction.purpose in ("lock", "share")


class _StepOutline(Step, frozen=True):
    rows: msgspec.Raw = msgspec.Raw(msgspec.msgpack.encode(None))  # type: ignore[assignment]


class _CommitOutline(Commit, tag="transact"):
    steps: list[_StepOutline]  # type: ignore[assignment]


class _Execute(msgspec.Struct, array_like=True, tag="execute"):
    statements: list[msgspec.Raw]


class _Bookkeeping(msgspec.Struct, array_like=True, tag="send"):
    """A call that changes only internal tables."""


class _Confirm(_Bookkeeping, tag="confirm"):
    pass


class _ConfirmSource(_Bookkeeping, tag="confirm_source"):
    pass


_OtherCall = _Execute | _Bookkeeping | _Confirm | _ConfirmSource
_Call = Commit | _OtherCall
_decoder: msgspec.msgpack.Decoder[_Call] = msgspec.msgpack.Decoder(_Call)
_outline_decoder: msgspec.msgpack.Decoder[_Call] = msgspec.msgpack.Decoder(_CommitOutline | _OtherCall)


def decode_call(command: bytes, *, with_rows: bool = True) -> _Call | None:
    """Decode a command if the write lock has a special rule for it, and otherwise return None.

    Without `with_rows`, each `Step.rows` stays a `msgspec.Raw`, which can only be encoded again.
    """
    try:
        return (_decoder if with_rows else _outline_decoder).decode(command)
    except ValueError, RecursionError:
        return None


def may_conflict(call: _Call | None) -> bool:
    """Return whether a command may change what a transaction has read."""
    if isinstance(call, Commit):
        return bool(call.parts or call.steps) and not call.is_level_probe
    return bool(call.statements) if isinstance(call, _Execute) else call is None


class _LockWait(NamedTuple):
    """The wait of a command for the write lock."""

    owner: WriteAdmission
    transaction: Transaction | None
    """The transaction, if the command asks for the lock on its behalf."""
    max_wait: float | None
    reason: str = LOCKED

    def request(self, caller: QueryCaller) -> bool:
        return self.owner.admit_command(self.transaction, self.max_wait, caller)


class WriteAdmission:
    """The rules around one node's `WriteLock`: only the leader's lock counts, and a new leader prefers old holders."""

    def __init__(self, lock: WriteLock, view: LeaderView, has_transactions: Callable[[], bool]) -> None:
        """Without `has_transactions()`, commands need not wait for earlier holders after a failover."""
        self._has_transactions = has_transactions
        self._lock = lock
        self._view = view
        self._command_ids = WeakKeyDictionary[QueryCaller, int]()
        self._unused_ids = count(1 << 64)  # beyond the ids that a client can send
        self._remote_holder: tuple[int, QueryCaller] | None = None
        """On a follower, the transaction of its own client that holds the leader's lock."""
        view.admission_of = self._admission_of

    def acquire(self, transaction: int, options: StepOptions, *, shared: bool = False) -> None:
        """Acquire the lock for the running query.

        Raises:
            NotLeading: `options` ask for the leader's lock, and this node does not lead.
            AnswerLater, Locked, Outdated: see `WriteLock.acquire`.
        """
        if not self._view.caller.may_write():  # its commit will be rejected, so nobody should wait for it
            return
        seconds_left = self.failover_seconds_left()
        if seconds_left is None and options.has_leader_lock:
            self._remote_holder = transaction, self._view.caller
            return
        if seconds_left is None and options.needs_leader:
            self._lock.release(transaction)
            raise NotLeading
        if seconds_left and not options.had_lock:
            # A new writer would invalidate the results that the previous leader has returned.
            self._lock.release(transaction)
            raise self.retry_soon(seconds_left)
        self._lock.acquire(transaction, self._view.caller, shared=shared, max_wait=options.max_wait)

    def release(self, transaction: int) -> None:
        """Release the lock of a transaction that has ended."""
        if self._remote_holder is not None and self._remote_holder[0] == transaction:
            self._remote_holder = None
        self._lock.release(transaction)

    def release_disconnected(self) -> None:
        """Release the lock, here or at the leader, if its holder's connection has closed."""
        self._lock.release_disconnected()
        if self._remote_holder is not None and not self._remote_holder[1].is_connected():
            (transaction, _), self._remote_holder = self._remote_holder, None
            self._view.submit(
                msgspec.msgpack.encode(Commit(Transaction(transaction, 0, purpose="release"), []))
            )

    def failover_seconds_left(self) -> float | None:
        """Return how long new writers still have to wait at this leader, or None if this node does not lead."""
        seconds = self._view.seconds_since_failover()
        return None if seconds is None else max(FAILOVER_SECONDS - seconds, 0.0)

    @staticmethod
    def retry_soon(seconds: float = 0.0) -> AnswerLater:
        """Return the exception that makes the node repeat a request during a failover."""
        return AnswerLater(lambda wake: None, max(seconds, _FAILOVER_POLL_SECONDS), lambda: None)

    def _admission_of(self, command: bytes) -> _LockWait | None:
        """Return what a command must wait for. Another thread may be using the lock, so nothing is changed here."""
        call, holder, max_wait = decode_call(command, with_rows=False), self._lock.holder, None
        if isinstance(call, Commit):
            if call.transaction.id == holder:
                return None
            max_wait = call.transaction.max_wait
            if call.is_lock_request:
                return _LockWait(self, call.transaction, max_wait)
        if self.failover_seconds_left() == 0 or not self._has_transactions():
            must_wait = holder is not None
        else:  # the commits that were lost with the previous leader go first
            must_wait = not (isinstance(call, Commit) and call.is_interactive)
        return _LockWait(self, None, max_wait) if must_wait and may_conflict(call) else None

    def admit_command(
        self, transaction: Transaction | None, max_wait: float | None, caller: QueryCaller
    ) -> bool:
        """Acquire the lock for `transaction`, or else a share of it until the caller's commands are queued.

        Return False if the wait has exceeded `max_wait`. Raises `AnswerLater` like `WriteLock.acquire`.
        """
        if (seconds_left := self.failover_seconds_left()) != 0:
            raise self.retry_soon(seconds_left or 0.0)
        try:
            if transaction is not None:
                self._lock.acquire(transaction.id, shared=transaction.purpose == "share", max_wait=max_wait)
            else:
                id = self._command_ids.setdefault(caller, next(self._unused_ids))
                self._lock.acquire(id, caller, shared=True, max_wait=max_wait)
        except Locked, Outdated:
            return False
        return True
