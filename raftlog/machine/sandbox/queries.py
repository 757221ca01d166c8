"""`QueryScope`, in which the clocks give the present time and report that they were read, and access to that time."""

from collections.abc import Callable
from copy import copy
from functools import partial
from types import FrameType
from typing import Any

from raftlog.core.ids import Micros
from raftlog.machine.optional.protocols import LogClock
from raftlog.machine.sandbox.scope import Outside, Scope, Source, SourceKind, active, find_caller, run_outside


class QueryScope(Scope, Outside):
    """The scope of the queries of any class. All their reads of the time pass through `read_clock`."""

    def __init__(self, user_modules: frozenset[str], present: Callable[[], LogClock] | None) -> None:
        """Python's clocks are redirected for the code of `user_modules`, if any. Without `present` they are real."""
        self._user_modules = user_modules
        self._present = present
        self.orders_sets = bool(user_modules)
        self.on_clock_read: Callable[[], object] | None = None

    def read_clock(self) -> LogClock | None:
        if self._present is None:
            return None
        if self.on_clock_read is not None:
            self.on_clock_read()
        return run_outside(self._present)

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        is_covered = (
            source.kind is SourceKind.CLOCK
            and self._user_modules
            and find_caller(frame, self._user_modules, source)
        )
        return self if is_covered else None

    def wall_ns(self) -> int | None:
        return None if (now := self.read_clock()) is None else now.log_time * 1000

    def monotonic_ns(self) -> int | None:
        return None if (now := self.read_clock()) is None else now.monotonic * 1000


def query_time() -> LogClock | None:
    """Return the present time if a node runs a query on this thread, and otherwise None.

    raftlog's own code must use this function, because Python's clocks are not redirected for it. Call it only when the
    result depends on the time: a watch then reruns the query as time passes.
    """
    return scope.read_clock() if isinstance(scope := active.scope, QueryScope) else None


def report_clock_reads(on_clock_read: Callable[[], object] | None) -> None:
    """Set whom the next queries of the running batch notify when they read a clock, also from a background thread."""
    if isinstance(scope := active.scope, QueryScope):
        scope.on_clock_read = on_clock_read


def in_query_scope[R](work: Callable[[], R]) -> Callable[[], R]:
    """Return a function that continues the running query on another thread."""
    return partial(copy(scope).run, work) if isinstance(scope := active.scope, QueryScope) else work


class PresentClock(LogClock):
    """The clock that a node attaches to a `ReadsLogClock`: the present in a query, and otherwise the entry's time."""

    __slots__ = ("_applied",)

    def __init__(self, applied: LogClock) -> None:
        self._applied = applied

    @property
    def applied(self) -> LogClock:
        return self._applied

    @property
    def log_time(self) -> Micros:  # type: ignore[override]
        return (query_time() or self._applied).log_time

    @property
    def monotonic(self) -> Micros:  # type: ignore[override]
        return (query_time() or self._applied).monotonic

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LogClock)

    __hash__ = None  # type: ignore[assignment]

    def __reduce__(self) -> tuple[Any, ...]:
        return PresentClock, (self._applied,)
