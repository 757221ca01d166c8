"""`EffectWatch`: warns a developer when a class on a real node uses a clock, randomness or the outside world.

Only the nodes of local and test clusters have a watch. Unlike `EffectDetector`, the watch never blocks a call or
changes a result, so it may skip runs.
"""

import gc
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import cache
from itertools import takewhile
from pathlib import Path
from traceback import walk_stack
from types import BuiltinFunctionType, FrameType
from typing import Any, Final

from raftlog.checks.detectors.side_effects import (
    CLOCK_ADVICE,
    RANDOM_ADVICE,
    describe_effect,
    effect_of,
    is_exempt_code,
    is_user_code,
    package_of,
)
from raftlog.util.first_run import EFFECT_WARNING, current_first_run, show

_MAX_CREDIT: Final = 1_000_000
"""The number of calls and returns that may be watched in a row for one method. They add about half a second."""
_CREDIT_PER_SECOND: Final = 40_000
_COST_OF_RUN: Final = 2_000
"""The credit that each watched run costs. From Python 3.12 on, setting a hook makes all code instrument itself."""
_MAX_METHODS: Final = 256
"""The max number of methods with a credit of their own. A byte-level state machine could invent any number of names."""
_BUILDING_ADVICE: Final = (
    "every node gets another value: use a constant, and let a command set the real value"
)
_CONTEXT_HINT: Final = ". A command gets the context through a first parameter `context: Context`"
_OWN_FOLDERS: Final = tuple(
    f"{Path(__file__).parents[3] / package}{os.sep}"
    for package in ("raftlog", "statemachines", "jepsen_like")
)


@dataclass(slots=True)
class _Credit:
    events: float
    refilled_at: float


class EffectWatch:
    """Watches runs of users' code with a profile hook, and reports each offending line once.

    The hook makes code several times slower. So each method has a credit, which lets its first few hundred runs be
    watched, and after them a few percent of the time. A busy method never uses up the credit of a rare method.
    """

    def __init__(self, log: Callable[[str], object], clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._credits: dict[str, _Credit] = {}
        self._user_packages: set[str] = set()
        """The packages of the watched classes, which count as users' code even if they are installed."""
        self._reported: set[tuple[str, int]] = set()
        self._deferred: dict[tuple[str, int], str] = {}
        """Findings to report at the end of the run, unless their lines have other findings by then."""
        self._unshown: list[str] = []
        self._is_collecting = False
        gc.callbacks.append(self._on_collection)

    def commands(self, machine: type, methods: Iterable[str]) -> AbstractContextManager[object]:
        """Return a context manager that watches the first run of an entry, whose commands call these methods."""
        self._show_findings()
        return self._watch(machine, methods, is_building=False)

    def building(self, make: object) -> AbstractContextManager[object]:
        """Return a context manager that watches a constructor or a migration, which may read files and settings."""
        return self._watch(make, [f"{make!r}"], is_building=True)

    def _watch(
        self, make: object, methods: Iterable[str], *, is_building: bool
    ) -> AbstractContextManager[object]:
        packages = _user_packages_of(make) if isinstance(make, type) else frozenset[str]()
        if not packages or sys.getprofile() is not None:
            return nullcontext()
        self._user_packages |= packages
        credit = None
        with suppress(Exception):  # a class may name its commands itself
            credit = max(map(self._credit_of, methods), key=lambda each: each.events, default=None)
        if credit is None or credit.events < 2 * _COST_OF_RUN:
            return nullcontext()
        credit.events -= _COST_OF_RUN
        return self._hooked(credit, is_building=is_building)

    def _credit_of(self, method: str) -> _Credit:
        now = self._clock()
        if method not in self._credits and len(self._credits) >= _MAX_METHODS:
            method = ""
        credit = self._credits.setdefault(method, _Credit(_MAX_CREDIT, now))
        credit.events = min(_MAX_CREDIT, credit.events + (now - credit.refilled_at) * _CREDIT_PER_SECOND)
        credit.refilled_at = now
        return credit

    @contextmanager
    def _hooked(self, credit: _Credit, *, is_building: bool) -> Iterator[None]:
        base = sys._getframe(2)  # the frame with the `with` statement
        # The hook's own frames must not make a deep recursion fail earlier than on the other nodes.
        left, depth, max_depth = int(credit.events), 0, sys.getrecursionlimit() // 2

        def on_event(frame: FrameType, event: str, arg: Any) -> None:
            nonlocal left, depth
            left -= 1
            if event == "return":
                depth -= 1
            elif event == "call" or event == "c_call":
                depth += event == "call"
                if left <= 0 or depth > max_depth:
                    sys.setprofile(None)
                elif not _is_own(frame.f_code.co_filename):
                    with suppress(Exception):  # an exception would reach the command
                        if effect := effect_of(frame, event, arg) or _clock_in_model(frame, event):
                            on_effect(frame, *effect)

        def on_effect(frame: FrameType, call_name: str, advice: str) -> None:
            stack = list(
                takewhile(lambda caller: caller is not base, (caller for caller, _ in walk_stack(frame)))
            )
            if not is_building:
                self._on_effect(stack, call_name, advice)
            elif CLOCK_ADVICE in advice or RANDOM_ADVICE in advice:
                self._on_effect(stack, call_name, _BUILDING_ADVICE)

        sys.setprofile(on_event)
        try:
            yield
        finally:
            if sys.getprofile() is on_event:
                sys.setprofile(None)
            credit.events = left
            while self._deferred:
                self._report(*self._deferred.popitem())

    def _on_effect(self, stack: Sequence[FrameType], call_name: str, advice: str) -> None:
        """Report an effect if users' code has caused it. `stack` begins with the innermost frame."""
        if self._is_collecting:  # a finalizer of some other object
            return
        # What raftlog does for users' code, such as reading a row or showing a print, is not their effect.
        callers = takewhile(lambda caller: not _is_own(caller.f_code.co_filename), stack)
        users = [
            depth
            for depth, caller in enumerate(callers)
            if is_user_code(caller) or package_of(caller) in self._user_packages
        ]
        if not users or any(map(is_exempt_code, stack)):
            return
        # The `__init__` of every dataclass has the same file name.
        line = next((each for each in users if stack[each].f_code.co_filename != "<string>"), users[0])
        place = stack[line].f_code.co_filename, stack[line].f_lineno
        if place not in self._reported:
            text = describe_effect(stack[: users[-1] + 1], call_name, advice)
            if users[0] and advice == CLOCK_ADVICE:  # a library may only be timing a request, which says more
                self._deferred.setdefault(place, text)
            else:
                self._report(place, text)

    def _report(self, place: tuple[str, int], text: str) -> None:
        if place not in self._reported:
            self._reported.add(place)
            self._log(text)
            self._unshown.append(text + _CONTEXT_HINT * ("context." in text.rpartition(" uses ")[2]))
            self._show_findings()

    def _show_findings(self) -> None:
        """Show the new findings in a first run, so that the developer sees those of a constructor only once."""
        while self._unshown and current_first_run() is not None:
            show(f"{EFFECT_WARNING}{self._unshown.pop(0)}\n")

    def _on_collection(self, phase: str, info: object) -> None:
        self._is_collecting = phase == "start"


def _clock_in_model(frame: FrameType, event: str) -> tuple[str, str] | None:
    """Find a clock among the default factories of a pydantic model. Compiled code calls them, unseen by the hook."""
    if event != "call" or frame.f_code.co_qualname != "BaseModel.__init__":
        return None
    given = frame.f_locals["data"]
    for name, field in type(frame.f_locals["self"]).model_fields.items():
        factory = getattr(field.default_factory, "func", field.default_factory)
        if isinstance(factory, BuiltinFunctionType) and name not in given and not field.validation_alias:
            if (effect := effect_of(frame, "c_call", factory)) is not None:
                return effect[0], f"in the default_factory of `{name}`, {effect[1]}"
    return None


@cache
def _is_own(file: str) -> bool:
    return file.startswith(_OWN_FOLDERS)


@cache
def _user_packages_of(machine: type) -> frozenset[str]:
    """Return the top-level packages of a class and its bases, except raftlog's and the standard library's."""
    files = {
        base.__module__: getattr(sys.modules.get(base.__module__), "__file__", None)
        for base in machine.__mro__
    }
    packages = (module.partition(".")[0] for module, file in files.items() if not _is_own(file or ""))
    return frozenset(packages) - sys.stdlib_module_names
