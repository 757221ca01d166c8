"""Redirects the functions of `clocks`, `randomness` and `effects`, once for each process."""

import inspect
import os
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from types import BuiltinFunctionType, ClassMethodDescriptorType, FrameType, FunctionType, MethodType
from typing import Any, Final

from raftlog.machine.sandbox.clocks import CLOCKS, DATETIME, redirect_zone_constants
from raftlog.machine.sandbox.effects import EFFECTS, HOST_NAMES
from raftlog.machine.sandbox.randomness import RANDOMNESS, route_shared_generator
from raftlog.machine.sandbox.scope import Outside, Scope, Source, hook_for
from raftlog.util.redirect import find_referrers, is_redirected, override, redirect, with_originals

SOURCES: Final = (*CLOCKS, *RANDOMNESS, *EFFECTS, *HOST_NAMES)
"""All that the sandbox redirects. A Python may lack some of these functions."""
_lock = threading.Lock()


@cache
def install() -> None:
    """Redirect all sources for the rest of the process. Outside a scope, a call then takes about 0.15 µs longer.

    Raises:
        RuntimeError: this Python does not let its functions be redirected.
    """
    with _lock:
        if is_redirected(random.random):  # noqa: TID251
            return
        _yield_to_time_machine()
        # A redirected function has another hash.
        supported = (
            os.supports_fd,
            os.supports_dir_fd,
            os.supports_follow_symlinks,
            os.supports_effective_ids,
        )
        members = [*map(list, supported)]
        builtins = _builtins_by_name()
        for source in SOURCES:
            _redirect_source(source, builtins.get(source.name, []))
        for functions, saved in zip(supported, members, strict=True):
            functions.clear()
            functions.update(saved)
        route_shared_generator()
        redirect_zone_constants()
        _verify()


def _redirect_source(source: Source, builtins: list[Any]) -> None:
    wrap, owner = partial(hook_for, source), source.owner
    if isinstance(owner, type):
        owner = _defining_class(owner, source.name)  # gevent replaces classes by subclasses
    member = inspect.unwrap(vars(owner).get(source.name))  # a library may have wrapped it
    if type(member) is FunctionType and member.__module__ in (owner.__name__, "random"):
        redirect(member, wrap)  # also for `random.gauss`, which is a bound method
    elif isinstance(owner, type):
        hook = override(owner, source.name, wrap)
        if type(member) is ClassMethodDescriptorType:
            # Each `default_factory=datetime.now` holds a function of its own.
            for bound in builtins:
                if isinstance(cls := bound.__self__, type) and _defining_class(cls, source.name) is owner:
                    redirect(bound, _constant(MethodType(hook, cls)))
    else:
        for builtin in builtins:
            if builtin.__self__ is (random._inst if owner is random else owner):
                redirect(builtin, wrap)


def _defining_class(cls: type, name: str) -> type:
    return next((base for base in cls.__mro__ if name in vars(base)), cls)


def _constant(function: Callable[..., Any]) -> Callable[[object], Callable[..., Any]]:
    return lambda original: function


def _builtins_by_name() -> dict[str, list[Any]]:
    """Find the built-in functions on the heap. Their modules will not do, because test tools replace them there."""
    found = dict[str, list[Any]]()
    for builtin in find_referrers(random._inst, *{source.owner for source in SOURCES}):
        if type(builtin) is BuiltinFunctionType:
            found.setdefault(builtin.__name__, []).append(builtin)
    return found


def _yield_to_time_machine() -> None:
    """Let the library time-machine patch the original functions. It would crash on finding others.

    Its C module notes those functions when it is imported, so that must happen first.
    """
    with suppress(ImportError):
        patcher = __import__("_time_machine")
        for name in ("patch", "patch_if_needed", "unpatch"):
            if hasattr(patcher, name):
                redirect(getattr(patcher, name), with_originals)


class _Probe(Scope):
    """Records the sources that are called."""

    def __init__(self) -> None:
        self.names = set[str]()

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        self.names.add(source.name)
        return None


def _verify() -> None:
    probe = _Probe()
    probe.run(lambda: (DATETIME.now(), random.Random(), time.clock_gettime(0)))
    if missing := {"now", "seed", "clock_gettime"} - probe.names:
        raise RuntimeError(f"raftlog cannot redirect {min(missing)} on this Python: use a supported CPython")
