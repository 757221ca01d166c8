"""The blocking client that the driver uses in virtual time, and the faults that strike inside the driver."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from jepsen_like.sim.node.blocking import wait_for
from raftlog import CallError, CallFailed, CallUnknown, MachineError, encode_call
from raftlog.client.methods import Calls
from raftlog.extend import BlockingCalls
from raftlog.machine.result import Refusal
from statemachines.sql import Sql, dbapi
from tests.statemachines.sql.differential.history import History, Transaction

T = TypeVar("T")

_DRIVER = str(Path(dbapi.__file__).parent)


class Interrupt(BaseException):
    """Stands for `KeyboardInterrupt`, which would stop pytest."""


class Link:
    """Carries the requests of one program. A share of them, `fault_rate`, is duplicated or times out."""

    def __init__(self, history: History, random: Random, tasks: asyncio.TaskGroup, fault_rate: float) -> None:
        self._history = history
        self._random = random
        self._tasks = tasks
        self._fault_rate = fault_rate
        self.transaction = Transaction("connect", "autocommit", 0)
        """The transaction on whose behalf requests are sent."""

    def note(self, event: str, detail: object = "") -> None:
        """Count an event, and add it to the transaction's report."""
        self._history.counts[event] += 1
        self.transaction.events.append(f"{asyncio.get_running_loop().time():.4f} {event} {detail}")

    async def call(self, calls: Calls, method: Any, *args: Any) -> Any:
        if method is Sql.transact and not args[1]:
            self.note("lock through a follower", args[0].purpose)
        elif method in (Sql.transact, Sql.execute, Sql.execute_each):
            self._history.senders[encode_call(method, *args)] = self.transaction
        if any(getattr(argument, "skip", 0) for argument in args):
            self.note("later page")
        if self._random.random() < self._fault_rate:
            self._inject_fault(calls, method, args)
        return await calls.call(method, *args)

    def _inject_fault(self, calls: Calls, method: Any, args: tuple[Any, ...]) -> None:
        copied = [list(each) if isinstance(each, list) else each for each in args]
        name, timeout = method.__name__, Refusal("the deadline has passed")

        async def send(delay: float) -> None:
            if delay:
                await asyncio.sleep(delay)
            with suppress(CallError, MachineError):
                await calls.call(method, *copied)

        # A session keeps its commands in order and removes duplicates, so a command can only go unanswered.
        if not method.call.is_query:
            arrives = self._random.random() < 0.7
            self.note("lost response" if arrives else "lost command", name)
            if arrives:
                self._tasks.create_task(send(0))
            raise CallUnknown(name, timeout)
        self._tasks.create_task(send(self._random.uniform(0, self._random.choice((0.002, 0.002, 0.02)))))
        if self._random.random() < 0.6:
            self.note("late request", name)
            raise CallFailed(name, timeout)
        self.note("duplicated request", name)


class FaultyClient(BlockingCalls):
    """Blocks the calling greenlet while a `Link` carries the request."""

    def __init__(self, calls: Calls, link: Link) -> None:
        super().__init__(wait_for, lambda: calls)
        self._link = link

    def options(self, **options: Any) -> "FaultyClient":
        return FaultyClient(self._calls().options(**options), self._link)

    def call(self, method: Any, /, *args: Any) -> Any:
        # All greenlets share the thread's profiler, which must not interrupt the other programs.
        profiler = sys.getprofile()
        sys.setprofile(None)
        try:
            wait_for(asyncio.sleep(0))  # an unanswered command goes first
            return wait_for(self._link.call(self._calls(), method, *args))
        finally:
            sys.setprofile(profiler)


def interrupt_at(point: int, work: Callable[[], T]) -> T:
    """Run `work`, and raise `Interrupt` at the nth point of the driver at which Python can run a signal handler."""
    points = count()

    def profile(frame: Any, event: str, _: object) -> None:
        is_inside = frame.f_code.co_filename.startswith(_DRIVER) and event in ("call", "c_return")
        is_request = frame.f_code is FaultyClient.call.__code__ and event in ("call", "return")
        # Python ignores an exception in a finalizer, and while it closes an unfinished generator.
        is_ignored = frame.f_code.co_name in ("<genexpr>", "__del__")
        if (is_inside or is_request) and not is_ignored and next(points) == point:
            raise Interrupt(f"in {frame.f_code.co_name}, line {frame.f_lineno}")

    sys.setprofile(profile)
    try:
        return work()
    finally:
        sys.setprofile(None)
