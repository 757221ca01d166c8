"""Finds a default or initial value that would differ between replicas, or between two starts of one replica.

Two equal results prove nothing, as `random.choice` shows. So the code runs in a scope of the sandbox, which sees
whether it reads the clock, randomness or the identity of its process, and which shows the second run another time.
"""

import ast
import inspect
import sys
import textwrap
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from types import FrameType
from typing import Any, Final, NamedTuple

from raftlog.machine.sandbox.scope import Outside, Scope, Source, SourceKind, find_caller
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.annotations import annotations_of

_AS_USERS: Final = frozenset((__name__,))
_SOME_TIME_NS: Final = 1_800_000_000 * 10**9
_LATER_NS: Final = (((400 * 24 + 1) * 60 + 1) * 60 + 1) * 1_001_001_000
"""How much later the second run seems to be. Every field of a date then differs."""


class Samples(NamedTuple):
    """The encoded results of running some code twice."""

    first: Any
    second: Any
    source: str
    """The varying built-in function that both runs have called, or ""."""

    @property
    def why_varies(self) -> str:
        """Why the result varies, or ""."""
        if self.source:
            return f"it calls {self.source}()"
        return "" if self.first == self.second else "two calls give different values"


def sample(make: Callable[[], Any], encode: Callable[[Any], Any] = lambda value: value) -> Samples:
    """Run `make` twice. An import or a finalizer that happens to run during one of the calls does not count."""
    early, late = _Recorder(0), _Recorder(_LATER_NS)
    first, second = early.run(early.call, make), late.run(late.call, make)
    return Samples(encode(first), encode(second), min(early.sources & late.sources, default=""))


def why_factory_varies(factory: Callable[[], Any], encode: Callable[[Any], bytes]) -> str:
    """Return why the results of a default factory vary, or ""."""
    return sample(factory, encode).why_varies


def why_class_default_varies(cls: type, name: str) -> str:
    """Return why a default that the class body computes, as in `since: float = time.time()`, varies, or ""."""
    owner = next((base for base in cls.__mro__ if name in annotations_of(base)), cls)
    with suppress(*USER_ERRORS):  # there is no source, or the expression needs names that are gone
        [definition] = ast.parse(textwrap.dedent(inspect.getsource(owner))).body
        for line in getattr(definition, "body", ()):
            if (
                isinstance(line, ast.AnnAssign)
                and ast.unparse(line.target) == name
                and line.value is not None
            ):
                code = compile(ast.Expression(line.value), "<default>", "eval")
                source = sample(partial(eval, code, vars(sys.modules[owner.__module__]))).source
                return source and f"it calls {source}() at import"
    return ""


class _Recorder(Scope, Outside):
    """Records the sources whose values a call uses, and moves its clocks."""

    _source: Source

    def __init__(self, later_ns: int) -> None:
        from raftlog.machine.sandbox.installation import install

        install()
        self._now_ns = _SOME_TIME_NS + later_ns
        self.sources = set[str]()

    def call(self, make: Callable[[], Any]) -> Any:
        """Call a function, which may be built in, from a frame that counts as the user's."""

        def on_event(frame: FrameType, event: str, function: Any) -> None:
            # The sandbox does not see the generators that a program keeps for itself.
            if event == "c_call" and isinstance(getattr(function, "__self__", None), Random):
                if (
                    function.__name__ in ("random", "getrandbits")
                    and find_caller(frame, _AS_USERS) is not None
                ):
                    self.sources.add(f"Random.{function.__name__}")

        earlier: Any = sys.getprofile()
        sys.setprofile(on_event)
        try:
            return make()
        finally:
            sys.setprofile(earlier if callable(earlier) else None)
            if hasattr(earlier, "enable"):  # cProfile
                earlier.enable()

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        if find_caller(frame, _AS_USERS, source) is None:
            return None
        self._source = source
        if source.kind is SourceKind.HOST:
            self._record()
        return self

    def _record(self) -> None:
        self.sources.add(str(self._source))

    def wall_ns(self) -> int | None:
        self._record()
        self._now_ns += 1000  # so that a loop which waits for the clock ends
        return self._now_ns

    def monotonic_ns(self) -> int | None:
        return self.wall_ns()

    def random_bytes(self, size: int) -> None:
        self._record()

    def generator(self, *, is_seeded: bool = False) -> None:
        self._record()
