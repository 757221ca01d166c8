"""A guard that keeps simulations deterministic: using real clocks, entropy or threads raises an error.

The guard catches calls through the module (`time.time()`) and through names imported earlier (`from time import
time`), and the error names the caller. It misses functions that were stored in a data structure beforehand, and
clocks that C code reads directly, such as `datetime.now()`. The commands of state machines also run under an
`EffectDetector`, which catches those.
"""

import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType, ModuleType
from typing import Any

from raftlog.checks.detectors.side_effects import CLOCK_ADVICE, RANDOM_ADVICE, OutsideEffect
from raftlog.client import tracing

_OBSERVERS = frozenset(
    {"logging", "_pytest", "pytest", "pluggy", "coverage", "hypothesis", "pdb", "bdb", "cProfile"}
)
"""Modules whose use of clocks does not affect a simulation, such as logging, test runners and debuggers."""

_SCRATCH_FILES = frozenset(
    f"raftlog.sqlite.{name}"
    for name in ("authorizer", "database", "query_watch", "statements", "transactions")
) | {"raftlog.machine.saving.database_file"}
"""Modules that get a frozen clock and zeros as entropy, which they use only to time queries and name scratch files."""

_CLOCKS = [
    "time",
    "time_ns",
    "monotonic",
    "monotonic_ns",
    "perf_counter",
    "perf_counter_ns",
    "process_time",
    "process_time_ns",
    "thread_time",
    "thread_time_ns",
    "clock_gettime",
    "clock_gettime_ns",
    "sleep",
]
_CONVERSIONS = {"localtime": 1, "gmtime": 1, "ctime": 1, "asctime": 1, "strftime": 2}
"""Functions of `time` that read the clock if they get fewer than this many arguments."""
_RANDOM_FUNCTIONS = [
    "betavariate",
    "choice",
    "choices",
    "expovariate",
    "gauss",
    "getrandbits",
    "normalvariate",
    "randbytes",
    "randint",
    "random",
    "randrange",
    "sample",
    "seed",
    "shuffle",
    "triangular",
    "uniform",
]


_PASSED_THROUGH = frozenset({__name__, "random", "secrets", "tempfile", "uuid"})
"""Modules that are skipped on the stack when looking for the caller to blame."""


class Unsealed(OutsideEffect):
    """Code in a simulation used a real clock, entropy or threads; the message names it and what to use instead."""


class _GuardState:
    """The process-wide state of the guard.

    `depth` counts nested `sealed` blocks, and the guards are installed while it is positive. `suspended` counts
    nested `outside` blocks, and the guards allow everything while it is positive.
    """

    depth = 0
    suspended = 0
    module_count = 0
    guarded_globals: tuple[tuple[ModuleType, str, Any], ...] = ()
    """A cache of the module globals that hold guarded functions, valid while `len(sys.modules) == module_count`."""


@contextmanager
def sealed() -> Iterator[None]:
    """Make real clocks, entropy and thread starts raise `Unsealed` in this thread. Other threads are unaffected."""
    undo = list(_install_guards(threading.get_ident())) if not _GuardState.depth else []
    _GuardState.depth += 1
    try:
        with tracing.switched(is_on=False):  # spans would read the clock, and be exported
            yield
    finally:
        _GuardState.depth -= 1
        for owner, name, original in reversed(undo):
            setattr(owner, name, original)


@contextmanager
def outside() -> Iterator[None]:
    """Suspend the checks of `sealed`, for code that only observes the simulation and needs the real time."""
    _GuardState.suspended += 1
    try:
        yield
    finally:
        _GuardState.suspended -= 1


def _install_guards(thread: int) -> Iterator[tuple[Any, str, Any]]:
    """Replace the nondeterministic functions with guards, yielding (owner, name, original) for each replacement."""
    guards: dict[int, Callable[..., Any]] = {}
    originals = [
        *((time, name, "the clock port") for name in (*_CLOCKS, *_CONVERSIONS) if hasattr(time, name)),
        *((random, name, "a random.Random made from the seed") for name in _RANDOM_FUNCTIONS),
        (os, "urandom", "the clock port's entropy"),
        (random, "_urandom", "a random.Random made from the seed"),
    ]
    for module, name, alternative in originals:
        original = getattr(module, name)
        stub = bytes if original is os.urandom else lambda *_: 0
        min_args = _CONVERSIONS.get(name, _ANY_NUMBER) if module is time else _ANY_NUMBER
        guards[id(original)] = _guard(
            original, f"{module.__name__}.{name}", alternative, thread, stub, min_args
        )
    yield from _replace_names(guards)
    # Starting a thread and seeding a generator from the OS are methods, so they are patched on their classes.
    yield threading.Thread, "start", threading.Thread.start
    _put(threading.Thread, "start", _guard(threading.Thread.start, "a thread", "a task of the loop", thread))
    yield random.Random, "seed", random.Random.seed
    _put(random.Random, "seed", _guard_seed(random.Random.seed, thread))


def _replace_names(guards: dict[int, Callable[..., Any]]) -> Iterator[tuple[Any, str, Any]]:
    if _GuardState.module_count != len(sys.modules):  # scanning all modules takes milliseconds
        _GuardState.module_count = len(sys.modules)
        _GuardState.guarded_globals = tuple(
            (module, name, value)
            for module in _modules()
            for name, value in list(vars(module).items())
            if id(value) in guards
        )
    for module, name, value in _GuardState.guarded_globals:
        if getattr(module, name, None) is value:
            yield module, name, value
            setattr(module, name, guards[id(value)])


def _modules() -> Iterator[ModuleType]:
    """Yield `time`, `os`, `random`, and every loaded module outside the standard library and `_OBSERVERS`."""
    for name, module in list(sys.modules.items()):
        top = name.partition(".")[0]
        is_application = top not in sys.stdlib_module_names and top not in _OBSERVERS
        if (is_application or name in ("time", "os", "random")) and hasattr(module, "__dict__"):
            yield module


def _put(owner: Any, name: str, value: Any) -> None:
    setattr(owner, name, value)


_ANY_NUMBER = sys.maxsize


def _is_sealed(thread: int) -> bool:
    # A module that is first imported in a simulation may keep a guard beyond that simulation.
    return bool(_GuardState.depth) and not _GuardState.suspended and threading.get_ident() == thread


def _guard(
    original: Callable[..., Any],
    description: str,
    alternative: str,
    thread: int,
    stub: Callable[..., Any] | None = None,
    allowed_from: int = _ANY_NUMBER,
) -> Callable[..., Any]:
    """Wrap a function so that calls with fewer than `allowed_from` arguments raise `Unsealed` in `thread`.

    The modules in `_SCRATCH_FILES` get the result of `stub` instead.
    """

    def refuse(*args: Any, **kwargs: Any) -> Any:
        if len(args) < allowed_from and _is_sealed(thread):
            if _reject_call(description, alternative) and stub is not None:
                return stub(*args)
        return original(*args, **kwargs)

    return refuse


def _guard_seed(original: Callable[..., Any], thread: int) -> Callable[..., Any]:
    def seed(self: random.Random, a: Any = None, *rest: Any, **options: Any) -> Any:
        if a is None and _is_sealed(thread):
            _reject_call("random.Random() without a seed", "a generator made from the run's")
        return original(self, a, *rest, **options)

    return seed


def _reject_call(description: str, alternative: str) -> bool:
    """Raise `Unsealed` unless the caller is exempt. Return whether the caller is a module in `_SCRATCH_FILES`."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__") in _PASSED_THROUGH:
        frame = frame.f_back
    caller = "" if frame is None else str(frame.f_globals.get("__name__", ""))
    if frame is None or caller.partition(".")[0] in _OBSERVERS or caller in _SCRATCH_FILES:
        return caller in _SCRATCH_FILES
    location = f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"
    error = Unsealed(
        f"{location} uses {description} inside a simulation: no two runs would be alike; use {alternative}"
    )
    advice = CLOCK_ADVICE if description.startswith("time.") else RANDOM_ADVICE
    short_location = (
        f"{frame.f_code.co_qualname} ({os.path.basename(frame.f_code.co_filename)}, line {frame.f_lineno})"
    )
    error.in_command = f"{short_location} uses {description}: {advice}"
    raise error
