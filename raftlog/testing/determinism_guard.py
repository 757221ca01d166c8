"""A guard that keeps simulations deterministic: using real clocks, entropy or threads raises an error.

The guard is a scope of the sandbox, so it catches calls however they were imported, and the error names the caller.
Commands have a scope of their own within the guard. `datetime.now()` stays real elsewhere, for the defaults of models.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date
from random import Random
from types import FrameType

from raftlog.client import tracing
from raftlog.machine.sandbox.calls import OutsideEffect
from raftlog.machine.sandbox.installation import install
from raftlog.machine.sandbox.scope import Outside, Scope, Source, SourceKind, active

_OBSERVERS = frozenset(
    {
        "logging",
        "_pytest",
        "pytest",
        "pluggy",
        "coverage",
        "hypothesis",
        "pdb",
        "bdb",
        "cProfile",
        "threading",
        "queue",
    }
)
"""Modules whose use of clocks does not affect a simulation, such as logging, test runners and debuggers."""

_SCRATCH_FILES = frozenset(
    f"raftlog.sql.{name}" for name in ("authorizer", "database", "query_watch", "statements", "transactions")
) | {"raftlog.sql.database_file"}
"""Modules that get a frozen clock and zeros as entropy, which they use only to time queries and name scratch files."""

_PASSED_THROUGH = {__name__, "raftlog.machine.sandbox", "random", "secrets", "tempfile", "uuid"}
"""Modules and packages that are skipped on the stack when looking for the caller to blame."""


class Unsealed(OutsideEffect):
    """Code in a simulation used a real clock, entropy or threads; the message names it and what to use instead."""


@contextmanager
def sealed() -> Iterator[None]:
    """Make real clocks, entropy and thread starts raise `Unsealed` in this thread. Other threads are unaffected."""
    install()
    before = active.scope, active.guard
    active.scope = active.guard = _Guard()
    try:
        with tracing.switched(is_on=False):  # spans would read the clock, and be exported
            yield
    finally:
        active.scope, active.guard = before


@contextmanager
def outside() -> Iterator[None]:
    """Suspend the checks of `sealed`, for code that only observes the simulation and needs the real time."""
    _Guard.suspended += 1
    try:
        yield
    finally:
        _Guard.suspended -= 1


class _Guard(Scope, Outside):
    suspended = 0
    """The number of nested `outside` blocks."""
    _source: Source

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        owner, self._source = source.owner, source
        if source.kind is SourceKind.EFFECT:
            is_guarded = source.name == "start"
        else:
            is_guarded = not (isinstance(owner, type) and issubclass(owner, date | threading.Condition))
        return self if is_guarded and not self.suspended else None

    def wall_ns(self) -> int | None:
        return 0 if _reject_call(str(self._source), "the clock port") else None

    def monotonic_ns(self) -> int | None:
        return self.wall_ns()

    def before_wait(self) -> None:
        self.wall_ns()

    def random_bytes(self, size: int) -> bytes | None:
        if self._source.name == "seed":
            _reject_call("random.Random() without a seed", "a generator made from the run's")
            return None
        return bytes(size) if _reject_call(str(self._source), "the clock port's entropy") else None

    def generator(self, *, is_seeded: bool = False) -> Random | None:
        _reject_call(str(self._source), "a random.Random made from the seed")
        return None

    def before_effect(self, action: str) -> None:
        _reject_call("a thread", "a task of the loop")


def _reject_call(description: str, alternative: str) -> bool:
    """Raise `Unsealed` unless the caller is exempt. Return whether the caller is a module in `_SCRATCH_FILES`."""
    frame: FrameType | None = sys._getframe()
    while (
        frame is not None
        and {frame.f_globals.get("__name__"), frame.f_globals.get("__package__")} & _PASSED_THROUGH
    ):
        frame = frame.f_back
    caller = "" if frame is None else str(frame.f_globals.get("__name__", ""))
    if frame is None or caller.partition(".")[0] in _OBSERVERS or caller in _SCRATCH_FILES:
        return caller in _SCRATCH_FILES
    location = f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"
    raise Unsealed(
        f"{location} uses {description} inside a simulation: no two runs would be alike; use {alternative}"
    )
