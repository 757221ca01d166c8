"""Finds a default or initial value that would differ between replicas, or between two starts of one replica.

Two equal results prove nothing, as `date.today` shows. So the code also runs under a profiler, which sees whether it
reads the clock, randomness or the identity of its process.
"""

import ast
import inspect
import sys
import textwrap
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.machine.serialization import USER_ERRORS
from raftlog.util.annotations import annotations_of

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
_SOURCES: Final = frozenset((
    *_CLOCKS, *(f"{clock}_ns" for clock in _CLOCKS), "localtime", "gmtime", "ctime",
    "urandom", "getrandom", "getpid", "getppid", "uname", "gethostname", "get_ident", "generate_time_safe",
    "date.today", "datetime.today", "datetime.now", "datetime.utcnow",
    "Random.random", "Random.getrandbits",
))  # fmt: skip
"""The qualified names of the built-in functions whose results vary."""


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
    (first, sources), (second, again) = _traced(make), _traced(make)
    return Samples(encode(first), encode(second), min(sources & again, default=""))


def why_factory_varies(factory: Callable[[], Any], encode: Callable[[Any], bytes]) -> str:
    """Return why the results of a default factory vary, or ""."""
    # The profiler does not see what a `partial` or the constructor of a struct calls, as both are written in C.
    if isinstance(factory, partial) and (name := _source_name(factory.func)):
        return f"it calls {name}()"
    is_struct = isinstance(factory, type) and issubclass(factory, msgspec.Struct)
    for field in msgspec.structs.fields(factory) if is_struct else ():  # type: ignore[arg-type]
        if callable(inner := field.default_factory) and (why := why_factory_varies(inner, lambda _: b"")):
            return why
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


def _traced(make: Callable[[], Any]) -> tuple[Any, set[str]]:
    """Return the result of a call, and the names of the varying functions that it has called."""
    sources, root = set[str](), sys._getframe()

    def on_event(frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and (name := _source_name(function)) and not _is_logging(frame, root):
            sources.add(name)

    earlier: Any = sys.getprofile()
    sys.setprofile(on_event)
    try:
        return make(), sources
    finally:
        sys.setprofile(earlier if callable(earlier) else None)
        if hasattr(earlier, "enable"):  # cProfile
            earlier.enable()


def _source_name(function: object) -> str:
    name = getattr(function, "__qualname__", "")
    return name if name in _SOURCES and inspect.isbuiltin(function) else ""


def _is_logging(frame: FrameType | None, root: FrameType) -> bool:
    """Return whether a call serves the log or raftlog's own measurements, and so does not reach the value."""
    if (
        frame is not root
        and frame is not None
        and str(frame.f_globals.get("__name__")).startswith("raftlog.")
    ):
        return True
    while frame is not None and frame is not root:
        if str(frame.f_globals.get("__name__")).partition(".")[0] in ("logging", "structlog", "loguru"):
            return True
        frame = frame.f_back
    return False
