"""The SQLAlchemy dialect for `create_async_engine`. Blocking requests run in threads, off the event loop."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any, ClassVar

from greenlet import getcurrent
from sqlalchemy import URL, pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.engine.interfaces import AdaptedConnection
from sqlalchemy.util.concurrency import await_only

from statemachines.sql import dbapi
from statemachines.sql.dbapi import Connection, Cursor
from statemachines.sql.dbapi.locking import CANCELLATION, Cancellation
from statemachines.sql.sqlalchemy_dialect import RaftlogDialect
from statemachines.sql.transactions.transaction_steps import Step, StepAnswer


def _can_await() -> bool:
    """Return whether the caller runs in a greenlet of an event loop. Early SQLAlchemy 2.0 lacks `in_greenlet`."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return getcurrent().parent is not None


def _run_in[T](thread: ThreadPoolExecutor, work: Callable[[], T]) -> T:
    """Run `work` in the thread and await it. Outside SQLAlchemy's async greenlet, run `work` directly."""
    if not _can_await():
        return work()
    cancellation, context = Cancellation(), copy_context()
    context.run(CANCELLATION.set, cancellation)
    result = asyncio.wrap_future(thread.submit(context.run, work))
    try:
        # `wait` does not cancel the work: a rollback must run even if its task is cancelled again.
        await_only(asyncio.wait([result]))
    except asyncio.CancelledError:
        result.add_done_callback(asyncio.Future.exception)  # nobody else retrieves it
        threading.Thread(target=cancellation.cancel, name="raftlog cancellation").start()
        raise
    return result.result()


class _Cursor(Cursor):
    async def _async_soft_close(self) -> None:
        """Do nothing: SQLAlchemy requires this hook, but all rows are already fetched."""


class AsyncConnection(Connection, AdaptedConnection):
    """A DB-API connection that does not block the event loop while it waits for the cluster.

    Each connection has its own thread. In a shared pool, connections that wait for the write lock could occupy all
    threads, and the lock holder could not commit.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._thread = ThreadPoolExecutor(1, "raftlog connection")
        _run_in(self._thread, partial(super().__init__, *args, **kwargs))

    @property
    def driver_connection(self) -> Connection:
        """This connection itself, because it wraps no other driver."""
        return self

    def cursor(self, factory: type[Cursor] = _Cursor) -> Cursor:
        return super().cursor(factory)

    def run(self, step: Step) -> StepAnswer:
        return _run_in(self._thread, partial(super().run, step))

    def run_script(self, script: str) -> None:
        _run_in(self._thread, partial(super().run_script, script))

    def commit(self) -> None:
        _run_in(self._thread, super().commit)

    def rollback(self) -> None:
        # The program may be handling an exception, which neither this greenlet nor the thread can see.
        _run_in(self._thread, self._rollback_quietly)

    def close(self) -> None:
        """Close the connection. Its thread ends when the connection is garbage collected."""
        _run_in(self._thread, super().close)


class _Module:
    """A stand-in for the module `dbapi` whose `connect` returns an `AsyncConnection`."""

    def __getattr__(self, name: str) -> Any:
        return getattr(dbapi, name)

    @staticmethod
    def connect(*args: Any, **kwargs: Any) -> AsyncConnection:
        return AsyncConnection(*args, **kwargs)


class _ExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        """Return an ordinary cursor for `stream()`: a response already holds all rows."""
        return self.create_default_cursor()


class AsyncRaftlogDialect(RaftlogDialect):
    """The variant of `RaftlogDialect` that uses `AsyncConnection`."""

    driver = "raftlog_async"
    supports_statement_cache = True
    supports_server_side_cursors = True
    execution_ctx_cls: Any = _ExecutionContext
    is_async: ClassVar[bool] = True  # type: ignore[misc]

    @classmethod
    def import_dbapi(cls) -> Any:
        return _Module()

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool
