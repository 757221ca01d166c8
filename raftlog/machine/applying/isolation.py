"""Runs a machine's code under the same settings of the interpreter, in whatever thread and after whatever ran there.

`Applier` calls every command, query and snapshot method by way of it.
"""

import decimal
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass, field
from decimal import getcontext, setcontext
from typing import TypeVar

import msgspec

from raftlog.machine.applying.code import mentions, thread_locals

R = TypeVar("R")
T = TypeVar("T")

_OUTLASTS_A_CALL = re.compile(r"\b(getcontext|setcontext|ContextVar|seterr|threading\.local)\b")
"""What a call may change for the next one, were they not kept apart."""


_ON_A_NODE = 3 if sys.version_info < (3, 12) else 0
"""Calls of C code below a command on a node. Earlier releases did not count them, and replicas must agree."""


class Arithmetic(msgspec.Struct, frozen=True):
    """A decimal context, as another process can be sent it."""

    prec: int
    rounding: str
    Emin: int
    Emax: int
    capitals: int
    clamp: int
    traps: list[str]

    @staticmethod
    def present() -> "Arithmetic":
        """That of the present thread."""
        now = getcontext()
        traps = [signal.__name__ for signal, trapped in now.traps.items() if trapped]
        return Arithmetic(now.prec, now.rounding, now.Emin, now.Emax, now.capitals, now.clamp, traps)

    @staticmethod
    def of(module: str) -> "Arithmetic":
        """That with which the machines of a module compute: see `importing_apart`; else that of the present thread."""
        return _after_import.get(module) or Arithmetic.present()

    def context(self) -> decimal.Context:
        """A new one of the kind."""
        traps = [getattr(decimal, name) for name in self.traps]
        return decimal.Context(**msgspec.structs.asdict(self) | {"traps": traps})


_after_import: dict[str, Arithmetic] = {}


@contextmanager
def importing_apart(module: str) -> Iterator[None]:
    """Keep the decimal context that a module sets while it is imported for its own machines, and from all others.

    Nodes import the machines of a cluster in different orders and threads, and must compute alike.
    """
    is_new = module not in sys.modules
    with decimal.localcontext(decimal.Context()):
        yield
        if is_new:
            _after_import[module] = Arithmetic.present()


@dataclass(slots=True)
class _RecursionLimit:
    """The limit of the process while no machine runs. Calls of several machines overlap, and end in any order."""

    usual: int = 0
    raised_by: int = 0
    """How many calls run. No function is called between lowering this and the limit, so nothing else runs there."""
    raised: list[int] = field(default_factory=list)
    """What each of them has set it to."""


_limit = _RecursionLimit()
_locals_in_use: dict[int, threading.local] = {}
"""Those of all machines of the process, by their ids."""


class ThreadLocals:
    """What the machines' thread locals hold now, for a call beside which others will run in the same thread."""

    def __init__(self) -> None:
        self._kept = []
        for each in tuple(_locals_in_use.values()):
            self._kept.append((vars(each), dict(vars(each))))

    def restore(self) -> None:
        """Have them hold that again."""
        for now, then in self._kept:
            now.clear()
            now.update(then)


class Isolation:
    """What a machine finds beside its state: recursion depth, context variables, decimal arithmetic, thread locals.

    They are those of the moment when this was made, in every thread. Only a machine whose source names one of them can
    change it for its next call. So its calls are run apart, which takes 1 µs each; those of all others share.
    """

    def __init__(self, machine: type) -> None:
        self.arithmetic = Arithmetic.of(machine.__module__)
        self._arithmetic = self.arithmetic.context()
        self._locals = [(each, dict(vars(each))) for each in thread_locals(machine)]
        _locals_in_use.update((id(each), each) for each, _ in self._locals)
        self._depth, self.query_depth = _Depth(), _Depth()
        self._shared = copy_context()
        self._shared.run(setcontext, self._arithmetic.copy())
        self.isolates_calls = bool(self._locals) or mentions(machine, _OUTLASTS_A_CALL)
        """Whether each call is to be run by `run_alone`."""

    def run(self, work: Callable[..., R], *args: object, at: "_Depth | None" = None) -> R:
        """Do work with room for the same recursion on every node; one thread at a time may do so.

        `at` is `query_depth` for queries: they come from another thread than commands, and to measure how deep a place
        is takes as long as several of them.

        Python counts the frames below, too, and they differ between a node, the process that makes its snapshots and a
        test: a command that recurses too far has to fail at the same depth in all of them.
        """
        run = self.run_alone if self.isolates_calls else self._shared.run
        result: R = run(self._with_room, at or self._depth, work, *args)
        return result

    def _with_room(self, depth: "_Depth", work: Callable[..., R], *args: object) -> R:
        if not depth.is_current():
            depth.measure()
        raised = _limit.raised
        if not _limit.raised_by:
            _limit.usual = sys.getrecursionlimit()
        _limit.raised_by += 1
        raised.append(limit := _limit.usual + depth.levels)
        try:
            sys.setrecursionlimit(limit)
            return work(*args)
        finally:
            raised.remove(limit)
            _limit.raised_by -= 1
            sys.setrecursionlimit(raised[-1] if raised else _limit.usual)

    def run_alone(self, work: Callable[..., R], *args: object) -> R:
        """Do work with settings of its own; also beside the thread that applies."""
        return self._shared.copy().run(self._with_settings, work, *args)

    def _with_settings(self, work: Callable[..., R], *args: object) -> R:
        setcontext(self._arithmetic.copy())
        for each, values in self._locals:
            vars(each).clear()
            vars(each).update(values)
        return work(*args)

    def each(self, pieces: Iterable[T]) -> Iterator[T]:
        """The same pieces, each made by `run_alone`."""
        left = iter(pieces)
        while (piece := self.run_alone(next, left, None)) is not None:
            yield piece


class _Depth:
    """How deep a function was called that measures it."""

    __slots__ = ("_frames", "_thread", "levels")

    def __init__(self) -> None:
        self._frames = sys.maxsize >> 33
        self._thread = 0
        self.levels = 0
        """As Python counts them: before 3.12, calls of C code are among them."""

    def is_current(self) -> bool:
        """Whether the caller is as deep as when it was measured."""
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
        try:
            sys.setrecursionlimit(1)
        except RecursionError as error:  # "... at the recursion depth 17: the limit is too low"
            self.levels = int(re.findall(r"\d+", str(error))[-1]) - _ON_A_NODE
