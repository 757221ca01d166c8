"""Runs the real DB-API driver in a simulated client, with the run's clock and random numbers."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import Any, TypeVar

from jepsen_like.sim.node.blocking import run_blocking, wait_for
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.verdict import Violation
from raftlog.extend import BlockingCalls
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.transport.client.consistency import Level
from statemachines.sql import Sql
from statemachines.sql.dbapi import Conflict, Connection, transaction
from statemachines.sql.errors import Locked

T = TypeVar("T")

_DUPLICATE_SHARE = 0.1
"""The fraction of statements that are sent twice, as after a lost response."""
_REAL_GLOBALS = {name: vars(transaction)[name] for name in ("randbits", "time")}


class SqlDriver(BlockingCalls):
    """A blocking adapter around a `Caller`. Its connections share one lease for autocommit writes."""

    def __init__(self, caller: Caller) -> None:
        self.caller = caller

    async def run(self, work: Callable[[Connection], T], *, lease_reads: bool = False) -> T:
        """Run `work` in a greenlet, with a new connection in autocommit mode.

        Greenlets must not share a connection: they run in one thread, so its `RLock` would admit them all.
        """
        caller, reads = self.caller, "lease" if lease_reads else "linearizable"
        clock = SimpleNamespace(monotonic=caller.world.loop.time, time_ns=lambda: caller.nanos)

        def run() -> T:
            with _driver_globals({"randbits": caller.random.getrandbits, "time": clock}):
                return work(Connection(self, isolation_level=None, reads=reads))

        return await run_blocking(run)

    def options(self, *, level: Level | None = None, **others: object) -> SqlDriver:
        """Return an adapter with the given consistency level. The other options are ignored."""
        return self if level is None else SqlDriver(self.caller.at(level))

    def call(self, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        caller = self.caller
        with _driver_globals(_REAL_GLOBALS):
            if method is Sql.run_step and caller.random.random() < _DUPLICATE_SHARE:
                wait_for(caller.call(method, *args, **kwargs))
            result = wait_for(caller.call(method, *args, **kwargs))
        if method is Sql.run_step and result[1]:
            is_negative = result[0].failure is not None or result[0].changes == 0
            caller.world.effects.count("speculative-rejection" if is_negative else "speculative-result")
        return result

    def sleep(self, seconds: float) -> None:
        """Pause the `work` of `run` in virtual time."""
        with _driver_globals(_REAL_GLOBALS):
            wait_for(asyncio.sleep(seconds))

    def check_error(self, error: sqlite3.Error) -> None:
        """Raise `Violation` unless a conflict or a fault explains the error."""
        if not isinstance(error, Conflict) and not isinstance(
            error.__cause__, CallFailed | CallUnknown | Locked
        ):
            raise Violation("client", f"{self.caller.name}: a statement fails: {error}") from error


def commit(connection: Connection) -> bool:
    """Commit, and return False if the outcome is unknown. A second commit is tried first, which must be safe."""
    try:
        connection.commit()
    except sqlite3.Error as error:
        if not isinstance(error.__cause__, CallUnknown):
            raise
        if "unknown whether the transaction was committed" not in str(error):
            raise  # a query before the commit has failed
        with suppress(sqlite3.OperationalError):
            connection.commit()
            return True
        return False
    return True


@contextmanager
def _driver_globals(values: Mapping[str, object]) -> Iterator[None]:
    """Replace the driver's sources of ids and time. A greenlet restores the real sources whenever it waits."""
    before = {name: vars(transaction)[name] for name in values}
    vars(transaction).update(values)
    try:
        yield
    finally:
        vars(transaction).update(before)
