"""Runs a state machine's code under the same interpreter settings on every thread, whatever ran there before.

`Applier` calls every command, query and snapshot method through an `Isolation`.
"""

import decimal
import os
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from copy import deepcopy
from decimal import getcontext, setcontext
from functools import partial
from typing import Any, TypeVar

import msgspec

from raftlog.machine.code.fingerprint import global_values, mentions, thread_locals
from raftlog.machine.guards.partial_updates import partial_updates_of
from raftlog.machine.guards.state_classes import state_classes, with_bases
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.values.cache_costs import CacheCosts
from raftlog.machine.values.caches import StateCaches
from raftlog.past.levels import RELEASE_0_5
lazy from raftlog.past.mistyped_fields import MistypedFields

R = TypeVar("R")
T = TypeVar("T")

_CHANGES_SETTINGS = re.compile(r"\b(getcontext|setcontext|ContextVar|seterr|threading\.local)\b")
"""Matches source code that could change interpreter settings for later calls."""


class DecimalSettings(msgspec.Struct, frozen=True):
    """The settings of a decimal context, in a form that can be sent to another process."""

    prec: int
    rounding: str
    Emin: int
    Emax: int
    capitals: int
    clamp: int
    traps: list[str]

    @staticmethod
    def current() -> DecimalSettings:
        """Return the settings of the current thread's decimal context."""
        context = getcontext()
        traps = [signal.__name__ for signal, trapped in context.traps.items() if trapped]
        return DecimalSettings(
            context.prec, context.rounding, context.Emin, context.Emax, context.capitals, context.clamp, traps
        )

    @staticmethod
    def of(module: str) -> DecimalSettings:
        """Return the settings that `importing_apart` recorded for a module, or else those of the current thread."""
        return _after_import.get(module) or DecimalSettings.current()

    def context(self) -> decimal.Context:
        """Return a new decimal context with these settings."""
        traps = [getattr(decimal, name) for name in self.traps]
        settings: dict[str, Any] = msgspec.structs.asdict(self) | {"traps": traps}
        return decimal.Context(**settings)


_after_import: dict[str, DecimalSettings] = {}
_imported_locals: dict[int, tuple[threading.local, dict[str, object]]] = {}
"""Maps the id of each thread local created under `importing_apart` to the object and its attributes at import."""


@contextmanager
def importing_apart(module: str) -> Iterator[None]:
    """Record the decimal context and the thread locals that a module sets while it is imported.

    Nodes import a cluster's state machines in different orders and threads, but must compute the same results. So
    the module's decimal context does not leak to other modules.
    """
    known = set(sys.modules)
    with decimal.localcontext(decimal.Context()):
        yield
        if module not in known:
            _after_import[module] = DecimalSettings.current()
    for name in sys.modules.copy().keys() - known:
        for value in list(getattr(sys.modules.get(name), "__dict__", {}).values()):
            if issubclass(type(value), threading.local):
                _imported_locals.setdefault(id(value), (value, dict(vars(value))))


class Isolation:
    """The environment of a state machine's code: recursion depth, context variables, decimal context, thread locals.

    Every call finds them as they were when the `Isolation` was created. Only a state machine whose source names one of
    them can change them for its next call. Its calls are isolated one by one, which takes 1 µs each; the calls of all
    other state machines share an environment. Calls are also isolated if the state has caches (`StateCaches`), and
    commands run under the checks of `PartialUpdates`.

    Python counts the frames below a call towards the recursion limit, and their number differs between a node, the
    process that makes its snapshots and a test. So the `run` methods raise the limit by that number: a command that
    recurses too far must fail at the same depth everywhere.
    """

    def __init__(self, machine: type, level: Callable[[], int], cache_costs: CacheCosts) -> None:
        """Create the environment of a class. `level` returns the feature level that is in force."""
        self._level = level
        self._caches = StateCaches(with_bases(state_classes(unwrapped_class(machine))), cache_costs) or None
        self.has_caches = self._caches is not None
        self._updates = partial_updates_of(unwrapped_class(machine))
        self.mistyped = None if self._updates is None else MistypedFields(self._updates.modules)
        """Judges the state after each command. None for a class without partial updates."""
        self.decimal_settings = DecimalSettings.of(machine.__module__)
        self._decimal_context = self.decimal_settings.context()
        self._locals = [_ThreadLocalReset(local, machine) for local in thread_locals(machine)]
        # Measuring a depth takes as long as several queries, so each kind of caller keeps its measurement.
        self._command_depth, self._query_depth, self._other_depth = (
            _StackDepth(),
            _StackDepth(),
            _StackDepth(),
        )
        self.has_exact_depth = True
        """False for a copy of a state, whose commands must not change the recursion limit under real commands."""
        self._shared = copy_context()
        self._shared.run(setcontext, self._decimal_context.copy())
        self.isolates_calls = bool(self._locals or self._caches) or mentions(machine, _CHANGES_SETTINGS)
        """Whether each call must go through `run_alone`."""

    def run_commands(self, work: Callable[..., R], *args: object) -> R:
        """Run work that applies commands, with exactly the same room for recursion on every node."""
        if self._caches is not None:
            self._caches.clear()
        if self._updates is not None and self.mistyped is not None and self._level() >= RELEASE_0_5:
            return self._updates.run(
                partial(self._run, self._shared, self._command_depth, work, args), self.mistyped, self._level
            )
        return self._run(self._shared, self._command_depth, work, args)

    def run_queries(self, work: Callable[..., R], *args: object) -> R:
        """Run queries in a copy of the `contextvars` context, which an abandoned query may never leave."""
        return self._run(self._shared.copy(), self._query_depth, work, args)

    def run(self, work: Callable[..., R], *args: object) -> R:
        """Run other work, such as a constructor or `capture`, but never concurrently with `run_commands`."""
        return self._run(self._shared, self._other_depth, work, args)

    def run_alone(self, work: Callable[..., R], *args: object, is_query: bool = False) -> R:
        """Run work in a fresh copy of the environment, on any thread. Queries share what they have cached."""
        if (caches := self._caches) is not None and self._level() >= RELEASE_0_5:
            call = partial(self._with_settings, work, *args)
            return self._shared.copy().run(lambda: caches.run(call, is_query=is_query))
        return self._shared.copy().run(self._with_settings, work, *args)

    def iterate(self, pieces: Iterable[T]) -> Iterator[T]:
        """Yield the items of `pieces`, advancing the iterator through `run_alone` for each item."""
        iterator = iter(pieces)
        while (piece := self.run_alone(next, iterator, None)) is not None:
            yield piece

    def _run(
        self, context: Context, depth: _StackDepth, work: Callable[..., R], args: tuple[object, ...]
    ) -> R:
        run = self.run_alone if self.isolates_calls else context.run
        result: R = run(self._with_recursion_headroom, depth, work, *args)
        return result

    def _with_recursion_headroom(self, depth: _StackDepth, work: Callable[..., R], *args: object) -> R:
        """Run work with the recursion limit raised by the current stack depth."""
        if not depth.is_current():
            depth.measure()
        _limit.acquire(depth.levels, is_exact=depth is self._command_depth and self.has_exact_depth)
        try:
            return work(*args)
        finally:
            _limit.release()

    def _with_settings(self, work: Callable[..., R], *args: object) -> R:
        """Run work with a fresh decimal context and freshly reset thread locals."""
        setcontext(self._decimal_context.copy())
        if not self._locals:
            return work(*args)
        previous = [local.reset() for local in self._locals]
        try:
            return work(*args)
        finally:
            for thread_local, attributes in zip(self._locals, previous, strict=True):
                thread_local.replace(attributes)


class _ThreadLocalReset:
    """Gives each call a deep copy of the initial attributes of one `threading.local`.

    A shallow copy would share a list between threads. Objects that are also globals of the user's modules keep their
    identity. An attribute that cannot be copied, such as a connection, is the one that the class's `__init__` has made
    for the calling thread, or else the original.
    """

    def __init__(self, local: threading.local, machine: type) -> None:
        self._local = local
        self._globals = {id(value): value for value in global_values(machine)}
        self._constant: dict[str, object] = {}
        self._mutable: dict[str, object] = {}
        self._uncopyable: dict[str, object] = {}
        _, initial = _imported_locals.get(id(local), (local, vars(local)))
        memo = self._globals.copy()
        for name, value in initial.items():
            try:
                copied = deepcopy(value, memo)
            except Exception:  # noqa: BLE001 - whatever the user's objects raise
                self._uncopyable[name] = value
                memo = self._globals.copy()  # the old memo holds half-made copies
            else:
                (self._constant if copied is value else self._mutable)[name] = copied

    def reset(self) -> dict[str, object]:
        """Set the calling thread's attributes to their initial values, and return the previous attributes."""
        previous = dict(vars(self._local))
        attributes = self._constant | {
            name: previous.get(name, original) for name, original in self._uncopyable.items()
        }
        if self._mutable:
            attributes |= deepcopy(self._mutable, self._globals.copy())
        self.replace(attributes)
        return previous

    def replace(self, attributes: dict[str, object]) -> None:
        """Replace all attributes of the calling thread."""
        vars(self._local).clear()
        vars(self._local).update(attributes)


class _RecursionLimit:
    """Raises the process's recursion limit while state machines run. Calls overlap on threads, and end in any order.

    All state machine threads apply commands at the same depth, so their commands agree on the limit. Other calls never
    change the limit under a running call, and no call undoes a limit that the user's code has set.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls = 0
        self._original = self._raised = 0
        os.register_at_fork(after_in_child=self._replace_lock)

    def acquire(self, levels: int, *, is_exact: bool) -> None:
        with self._lock:
            if not self._calls:
                self._original = self._raised = sys.getrecursionlimit()
            if (is_exact or not self._calls) and sys.getrecursionlimit() == self._raised:
                self._raised = self._original + levels
                sys.setrecursionlimit(self._raised)
            self._calls += 1

    def release(self) -> None:
        with self._lock:
            self._calls -= 1
            if not self._calls and sys.getrecursionlimit() == self._raised:
                sys.setrecursionlimit(self._original)

    def _replace_lock(self) -> None:
        self._lock = threading.Lock()


_limit = _RecursionLimit()


class _StackDepth:
    """A cached measurement of the stack depth at one call site."""

    __slots__ = ("_frames", "_thread", "levels")

    def __init__(self) -> None:
        self._frames = sys.maxsize >> 33
        self._thread = 0
        self.levels = 0
        """The depth as the recursion limit counts it."""

    def is_current(self) -> bool:
        """Return whether the caller has the same thread and stack depth as at the last measurement."""
        if threading.get_ident() != self._thread:
            return False
        try:
            return sys._getframe(self._frames).f_back is None
        except ValueError:
            return False

    def measure(self) -> None:
        """Measure the depth of the caller."""
        self._thread = threading.get_ident()
        frame, self._frames = sys._getframe(), 0
        while (below := frame.f_back) is not None:
            frame, self._frames = below, self._frames + 1
        # Python has no API for its recursion depth, but reports the depth when it rejects a limit that is too low.
        try:
            sys.setrecursionlimit(1)
        except RecursionError as error:  # "... at the recursion depth 17: the limit is too low"
            self.levels = int(re.findall(r"\d+", str(error))[-1])
