"""`Scope`, which decides what the redirected functions do on one thread, and `find_caller`, which says for whom."""

import sys
import threading
from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import cache
from pathlib import PurePath
from random import Random
from types import FrameType
from typing import Any, Final, NamedTuple, TypeVar

R = TypeVar("R")

WRITE_FILE: Final = "change a file"


class SourceKind(Enum):
    CLOCK = auto()
    """Reads a clock or the local time zone."""
    WAIT = auto()
    RANDOMNESS = auto()
    EFFECT = auto()
    """May use the network, start a process or thread, or change a file."""
    HOST = auto()
    """Names the host or the process. The sandbox cannot make such values equal."""


class Source(NamedTuple):
    """A function through which a program reaches outside."""

    owner: Any
    """The module or class that has the function."""
    name: str
    kind: SourceKind
    inside: Callable[..., Any]
    """Replaces the function in a scope. Gets the `Outside`, the original function, and the arguments."""

    def __str__(self) -> str:
        module = {
            "posix": "os",
            "_random": "random",
            "Random": "random",
            "_io": "io",
            "_socket": "socket",
        }.get(self.owner.__name__)
        return f"{module or self.owner.__name__}.{self.name}"


class Outside:
    """What lies outside a program, as a scope presents it to one call of a `Source`. By default, the real world."""

    may_change_files = True

    def wall_ns(self) -> int | None:
        """Return the nanoseconds since the Unix epoch, or None to use the real clock."""
        return None

    def monotonic_ns(self) -> int | None:
        """Return the time of all clocks for durations, or None to use the real clocks."""
        return None

    def before_wait(self) -> None:
        """Note that the caller is about to sleep."""

    def random_bytes(self, size: int) -> bytes | None:
        """Return unpredictable bytes, or None to use the operating system's."""
        return None

    def generator(self, *, is_seeded: bool = False) -> Random | None:
        """Return the stand-in for the generator of the `random` module, or None. The caller may be about to seed it."""
        return None

    def memo(self) -> dict[str, Any] | None:
        """Return a place for what the standard library would keep in globals, or None to use the globals."""
        return None

    def rank(self) -> int:
        """Return a 22-bit number that grows from one command to the next within a millisecond."""
        return 0

    def before_effect(self, action: str) -> None:
        """Raise if the caller must not do something, such as `WRITE_FILE`."""


class Scope:
    """A part of a thread's work, in which the redirected functions may behave differently."""

    orders_sets = False
    """Whether plain copies of stored sets are built from sorted members: see `sets`."""

    def run(self, work: Callable[..., R], /, *args: Any) -> R:
        """Run work in this scope. Other threads, and other greenlets of this thread, notice nothing."""
        outer, active.scope = active.scope, self
        try:
            return work(*args)
        finally:
            active.scope = outer

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        """Return what a call from this frame sees, or None if this scope leaves the call alone."""
        return None


class _Active(threading.local):
    scope: Scope | None = None
    guard: Scope | None = None
    """Gets the calls that `scope` leaves alone. While there is a guard, `scope` is not None."""


active: Final = _Active()
_RUN: Final = Scope.run.__code__
_IMPLEMENTATION: Final = frozenset(
    f"{__package__}.{name}" for name in ("scope", "clocks", "randomness", "effects")
)
"""The modules that need the original functions to implement their replacements."""
_NODE_CLOCK: Final = "raftlog.util.clock"
"""The module with which a node times each call. Only a guard cares about its calls, so they skip the other scopes."""


def run_outside[R](work: Callable[..., R], /, *args: Any) -> R:
    """Run work that is no part of the command within which it happens to run."""
    return work(*args) if active.scope is None else Scope().run(work, *args)


def hook_for(source: Source, original: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function that takes the place of a source."""

    def hook(*args: Any, **kwargs: Any) -> Any:
        if (scope := active.scope) is None or (frame := sys._getframe().f_back) is None:
            return original(*args, **kwargs)
        outside = None
        if (module := frame.f_globals.get("__name__")) not in _IMPLEMENTATION:
            guard = active.guard
            if scope is not guard and module != _NODE_CLOCK:
                outside = scope.outside_for(source, frame)
            if outside is None and guard is not None:
                outside = guard.outside_for(source, frame)
        if outside is None:
            return original(*args, **kwargs)
        return source.inside(outside, original, *args, **kwargs)

    hook.__name__, hook.__qualname__, hook.__doc__ = source.name, original.__qualname__, original.__doc__
    hook.__module__ = source.owner.__module__ if isinstance(source.owner, type) else source.owner.__name__
    return hook


# -- whose call is it?


class _Role(Enum):
    USER = auto()
    LIBRARY = auto()
    FOR_USER = auto()
    """A module of raftlog that builds the user's values, and so calls their default factories."""
    STANDARD = auto()
    """The standard library, whose calls belong to its caller."""
    OWN = auto()
    """raftlog, whose own files and clocks do not reach the state."""
    OBSERVER = auto()
    """A library whose work does not reach the state, but which may wrap the user's functions."""
    LOCAL = auto()
    """Code that may run on one replica only, together with all that it calls."""


_LOCAL: Final = frozenset((
    "importlib", "_frozen_importlib", "_frozen_importlib_external", "logging", "structlog", "weakref", "coverage",
    "bdb", "pdb", "ipdb", "pudb", "debugpy", "pydevd", "_pydevd_bundle", "_pydevd_sys_monitoring",
))  # fmt: skip
_OBSERVERS: Final = frozenset((
    # These fill a cache of the process, which must not depend on whether a command came first.
    "_strptime", "zoneinfo", "linecache", "platform", "sysconfig", "ctypes",
    "warnings", "_py_warnings", "traceback", "loguru", "opentelemetry", "sentry_sdk", "ddtrace", "prometheus_client",
    "pytest", "_pytest", "pytest_timeout", "hypothesis", "freezegun", "time_machine", "ipykernel",
))  # fmt: skip
_WRAPPERS: Final = "opentelemetry.instrumentation."
"""The prefix of an observer's modules that only pass on their callers' effects. Exports come from other modules."""
_LOCAL_FUNCTIONS: Final = frozenset(("__del__", "_get_default_tempdir", "_make_self_pipe"))
_TIMEOUTS: Final = frozenset(("threading", "queue", "selectors", "asyncio", "concurrent", "gevent"))
"""The packages that read a clock only to end a wait, which must end in real time."""
_FOR_USER: Final = (
    "raftlog.client.", "raftlog.machine.tracking.", "raftlog.machine.values.", "raftlog.machine.atomic.value_codec",
    "raftlog.machine.guards.partial_updates", "raftlog.past.mistyped_fields",
    "raftlog.machine.typed_machine", "raftlog.machine.method",  # these decode the arguments of a call
)  # fmt: skip
_OWN_FILES: Final = ("raftlog.machine.atomic.records.record_file", "raftlog.machine.saving.scratch_space")
_OWN: Final = ("raftlog", "statemachines", "jepsen_like")


def find_caller(
    frame: FrameType | None, user_modules: frozenset[str], source: Source | None = None
) -> FrameType | None:
    """Return the innermost frame outside the standard library, if the call is part of the user's work in this scope.

    `user_modules` define the class. Their packages are the user's, and so are uninstalled modules beside those.
    """
    if source and source.kind is SourceKind.CLOCK and frame is not None and package_of(frame) in _TIMEOUTS:
        return None
    caller, is_users = None, False
    is_effect = source is not None and source.kind is SourceKind.EFFECT
    while frame is not None:
        if (code := frame.f_code) is _RUN:
            return caller
        role = _role_of(frame.f_globals, user_modules)
        if is_effect and role is _Role.OBSERVER and frame.f_globals["__name__"].startswith(_WRAPPERS):
            role = _Role.STANDARD
        if role is _Role.LOCAL or code.co_name in _LOCAL_FUNCTIONS:
            return None
        if (role is _Role.OBSERVER and not is_users) or (role is _Role.OWN and caller is None):
            return None
        if caller is None and role is not _Role.STANDARD:
            caller = frame
        is_users = is_users or role is _Role.USER
        frame = frame.f_back
    return None  # another greenlet


def is_users(frame: FrameType, user_modules: frozenset[str]) -> bool:
    """Return whether a frame runs the user's own code."""
    return _role_of(frame.f_globals, user_modules) is _Role.USER


def is_bystander(frame: FrameType) -> bool:
    """Return whether a frame runs code whose own reads do not reach the state, such as an import or logging."""
    return _role_of(frame.f_globals, frozenset()) in (_Role.OWN, _Role.OBSERVER, _Role.LOCAL)


def package_of(frame: FrameType) -> str:
    """Return the top-level package of the code that runs in a frame."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _role_of(names: Mapping[str, Any], user_modules: frozenset[str]) -> _Role:
    return _classify(str(names.get("__name__")), str(names.get("__file__")), user_modules)


@cache
def _classify(module: str, file: str, user_modules: frozenset[str]) -> _Role:
    package = module.partition(".")[0]
    if module in user_modules:
        return _Role.USER
    if module in _OWN_FILES:
        return _Role.LOCAL
    if module.startswith(
        ("raftlog.node.", "raftlog.server.")
    ):  # gevent or a tracer may have patched what they call
        return _Role.OBSERVER
    if package in _OWN:
        if module in (
            __name__,
            f"{__package__}.randomness",
            f"{__package__}.model_clocks",
        ):  # for their callers
            return _Role.STANDARD
        is_for_user = module.startswith(_FOR_USER) and not module.endswith(".cache_costs")
        return _Role.FOR_USER if is_for_user else _Role.OWN
    if any(package == each.partition(".")[0] for each in user_modules):
        return _Role.USER
    if package in _LOCAL or module == "pydantic.plugin._loader":
        return _Role.LOCAL
    if package in _OBSERVERS:
        return _Role.OBSERVER
    if package in sys.stdlib_module_names:
        return _Role.STANDARD
    beside = {_import_root(each, getattr(sys.modules.get(each), "__file__", None)) for each in user_modules}
    root = _import_root(module, file)
    return (
        _Role.USER
        if root in beside and root.name not in ("site-packages", "dist-packages")
        else _Role.LIBRARY
    )


def _import_root(module: str, file: object) -> PurePath:
    """Return the folder that holds a module's top-level package."""
    parts = PurePath(str(file)).parts
    return PurePath(*parts[: -1 - module.count(".") - (parts[-1:] == ("__init__.py",))])
