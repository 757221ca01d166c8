"""Lets Python callers pass text and `timedelta`s to methods whose encoding has bytes and milliseconds."""

import logging
import sys
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Concatenate, Final, TypeVar, cast

import msgspec

from raftlog import Context, Method, to_seconds

R = TypeVar("R")

IN_MILLISECONDS: Final = msgspec.Meta(extra={"unit": "ms"})
"""Marks an integer as a duration, for which JSON and the shell also accept text such as `"60s"`."""
_CONVERTS_DIRECT_CALLS: Final = 11
"""The first feature level that converts what a subclass passes to an inherited method. Replays keep their results."""
_OWN_PACKAGES: Final = ("raftlog", "statemachines", "jepsen_like")

_has_warned = False


def converting[**P](
    convert: Callable[P, tuple[object, ...]],
) -> Callable[[Method[..., ..., R]], Method[Concatenate[Context, P], P, R]]:
    """Return a decorator for a command, whose callers then see the parameters of `convert`.

    `convert` has the command's parameters after the context, and returns the arguments to encode, in their order.
    """

    def decorate(method: Method[..., ..., R]) -> Method[Concatenate[Context, P], P, R]:
        def direct(machine: object, context: Context, *args: Any, **kwargs: Any) -> R:
            if context.level < _CONVERTS_DIRECT_CALLS:
                return method.function(machine, context, *args, **kwargs)
            return method.function(machine, context, *convert(*args, **kwargs))

        direct.__name__, direct.__doc__ = method.name, method.__doc__
        convert.__qualname__ = method.name  # for the error about a missing argument
        method.convert, method.direct = convert, direct
        return cast("Method[Concatenate[Context, P], P, R]", method)

    return decorate


def as_bytes(value: object) -> Any:
    """Encode text as UTF-8, and return any other value as it is."""
    return value.encode() if isinstance(value, str) else value


def as_milliseconds(duration: object) -> Any:
    """Convert a `timedelta` or a text such as `"60s"`, rounding up, and return any other value as it is."""
    if isinstance(duration, timedelta | str):
        return -(-round(to_seconds(duration) * 1_000_000) // 1000)
    if type(duration) is int and 0 < duration < 1000 and not _has_warned:
        _warn_of_bare_number(duration)
    return duration


def _warn_of_bare_number(number: int) -> None:
    """Log one warning per process if an application has passed a number that probably means seconds."""
    global _has_warned  # noqa: PLW0603
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "") in (
        __name__,
        "statemachines.kv.arguments",
    ):
        if frame.f_code.co_name == "direct":  # within a command, on every node
            return
        frame = frame.f_back
    # Skip the client's frames. The ready-made front ends and the laboratory know the unit.
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("raftlog."):
        frame = frame.f_back
    if frame.f_globals.get("__name__", "").partition(".")[0] not in _OWN_PACKAGES:
        _has_warned = True
        logging.getLogger("raftlog").warning(
            "%s, line %d: the duration %d counts milliseconds. For seconds, write timedelta(seconds=%d); to keep this "
            "duration, write timedelta(milliseconds=%d)",
            *(frame.f_code.co_filename, frame.f_lineno, number, number, number),
        )
