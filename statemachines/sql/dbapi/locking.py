"""`ClientLock`: how the driver asks for the leader's write lock, and gives up the wait."""

import math
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Literal, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from raftlog import CallError, CallForbidden, Level
from raftlog.extend import BlockingCalls
from statemachines.sql.errors import LOCKED, NotLeading
from statemachines.sql.machine import Sql
from statemachines.sql.transactions.transaction_steps import StepOptions, Transaction
from statemachines.sql.transactions.write_lock import LEASE_SECONDS

T = TypeVar("T")

_LEADER_ATTEMPTS = 3
"""How often a request for the write lock insists on the leader, which some clients cannot reach."""
_RENEWAL_SECONDS = 1.0
"""How often a transaction at a follower shows the leader that it is not idle."""
_ADMISSIONS = WeakKeyDictionary[BlockingCalls, tuple[float, bool]]()
"""For each shared client: when it last asked for the write lock, and whether it got a lease."""


class Cancellation:
    """Lets another thread cancel the statements of a call, which may be waiting for the write lock.

    The calling thread finds the object in `CANCELLATION`. A commit that was sent is never cancelled.
    """

    def __init__(self) -> None:
        self._is_cancelled = False
        self._leave: Callable[[], object] | None = None

    def cancel(self) -> None:
        """Make the current statement and all later ones fail. Blocks for up to a second."""
        self._is_cancelled = True
        if (leave := self._leave) is not None:
            leave()

    @contextmanager
    def watch(self, leave: Callable[[], object]) -> Iterator[None]:
        """Wrap a cancellable request. `cancel` calls `leave` to make the request return early."""
        self._leave = leave
        try:
            self.check()
            yield
        finally:
            self._leave = None
        self.check()

    def check(self) -> None:
        """Raise if the call was cancelled."""
        if self._is_cancelled:
            raise sqlite3.OperationalError("interrupted")


CANCELLATION = ContextVar[Cancellation | None]("cancellation", default=None)


class ClientLock:
    """One transaction's use of the write lock. The states are:

    - `unused`: no node knows the transaction.
    - `direct`: queries ask the leader for the lock.
    - `forwarding`: the leader is out of reach, and a follower has been asked to forward the request.
    - `forwarded`: that request has succeeded, so statements run on the follower.
    """

    def __init__(self, client: BlockingCalls, transaction: Transaction, clock: Callable[[], float]) -> None:
        self.client = client
        self.transaction = transaction
        self._clock = clock
        self._state: Literal["unused", "direct", "forwarding", "forwarded"] = "unused"
        self._forwarded_at = -math.inf

    def acquire(self) -> None:
        """Acquire the lock without running a statement."""
        self._ask(shared=False, wants_lease=False)

    def share(self, lessee: BlockingCalls) -> None:
        """Acquire a share of the lock for an autocommit write, or use the lease of the shared client `lessee`."""
        now = self._clock()
        asked_at, has_lease = _ADMISSIONS.get(lessee, (-math.inf, False))
        if not (has_lease and now < asked_at + LEASE_SECONDS):
            # A lease delays the next transaction, so only a client that writes in quick succession asks for one.
            _ADMISSIONS[lessee] = now, self._ask(shared=True, wants_lease=now < asked_at + 2 * LEASE_SECONDS)
        elif (cancellation := CANCELLATION.get()) is not None:
            cancellation.check()

    def request(self, send: Callable[[bool], T], *, shared: bool = False) -> T:
        """Run a cancellable query that may wait for the lock. `send` gets whether to insist on the leader."""
        if self._state == "unused":
            self._state = "direct"
        try:
            if (cancellation := CANCELLATION.get()) is None:
                return self._at_leader(send, shared)
            with cancellation.watch(self.release):
                return self._at_leader(send, shared)
        except CallError as error:
            if not error.timed_out:
                raise
            raise sqlite3.OperationalError(
                f"{LOCKED}, or did not respond within the timeout: {error}"
            ) from error

    def release(self) -> None:
        """Release the lock for good, and let the node forget the transaction. A node that misses this does so later."""
        if self._state == "unused":
            return
        client = self.client.options(deadline=1.0, level=Level.LOCAL)
        with suppress(CallError):
            client.call(Sql.leave, self.transaction.id)
            if self._state != "direct":
                client.call(Sql.transact, Transaction(self.transaction.id, 0, purpose="release"), [])

    def _ask(self, *, shared: bool, wants_lease: bool) -> bool:
        # A client may be allowed to write but not to read.
        with suppress(CallForbidden):
            return self.request(partial(self._send_query, shared, wants_lease), shared=shared)
        return False

    def _send_query(self, shared: bool, wants_lease: bool, needs_leader: bool) -> bool:
        client, id = self.client.options(level=Level.LOCAL), self.transaction.id
        options = StepOptions(
            needs_leader=needs_leader, max_wait=self.transaction.max_wait, has_leader_lock=not needs_leader
        )
        return client.call(Sql.acquire_write_lock, id, options, shared, wants_lease)

    def _at_leader(self, send: Callable[[bool], T], shared: bool) -> T:
        if self._state != "forwarded":
            for _ in range(_LEADER_ATTEMPTS):
                try:
                    return send(True)
                except NotLeading:
                    # This query waits until there is a leader, and its response moves the client there.
                    self.client.options(level=Level.LINEARIZABLE).call(Sql.leave, 0)
            self._state = "forwarding"
        if self._clock() >= self._forwarded_at + _RENEWAL_SECONDS:
            # The command follows the earlier holders' commits in the log, so the next statement sees those commits.
            request = msgspec.structs.replace(self.transaction, purpose="share" if shared else "lock")
            with suppress(CallForbidden):
                self.client.call(Sql.transact, request, [])
            self._state, self._forwarded_at = "forwarded", self._clock()
        return send(False)
