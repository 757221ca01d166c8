"""Lets Python callers pass text and `timedelta`s to methods whose encoding has bytes and milliseconds."""

from collections.abc import Callable
from datetime import timedelta
from typing import Annotated, Any, Concatenate, Final, TypeAlias, TypeVar, cast

import msgspec

from raftlog import Context, Method
from raftlog.extend import to_seconds
from raftlog.past.levels import RELEASE_0_6

R = TypeVar("R")

IN_MILLISECONDS: Final = msgspec.Meta(extra={"unit": "ms"})
"""Marks an integer as a duration. The method gets milliseconds, and its callers write a `timedelta` or "10min"."""
LogTime: TypeAlias = Annotated[int, msgspec.Meta(extra={"counts": "epoch microseconds"})]
"""Microseconds since 1970, which the console shows as a time."""
Timestamp: TypeAlias = Annotated[int, msgspec.Meta(extra={"counts": "epoch milliseconds"})]
"""Milliseconds since 1970, which the console shows as a time."""
Milliseconds: TypeAlias = Annotated[int, msgspec.Meta(extra={"counts": "milliseconds"})]
"""A duration that is a plain integer to callers, and that the console shows with a unit."""


def converting[**P](
    convert: Callable[P, tuple[object, ...]],
) -> Callable[[Method[..., ..., R]], Method[Concatenate[Context, P], P, R]]:
    """Return a decorator for a command, whose callers then see the parameters of `convert`.

    `convert` has the command's parameters after the context, and returns the arguments to encode, in their order.
    Durations pass through it unchanged, because raftlog converts whatever is marked `IN_MILLISECONDS`.
    """

    def decorate(method: Method[..., ..., R]) -> Method[Concatenate[Context, P], P, R]:
        def direct(machine: object, context: Context, /, *args: Any, **kwargs: Any) -> R:
            if context.level < RELEASE_0_6:
                return method.function(machine, context, *args, **kwargs)
            args = convert(*args, **kwargs)
            # At later levels, raftlog has converted the durations, and has rejected bare numbers.
            if context.level == RELEASE_0_6 and (durations := method.call.durations):
                args, _ = durations.convert(args, {}, _as_at_level_11)
            return method.function(machine, context, *args)

        direct.__name__, direct.__doc__ = method.name, method.__doc__
        convert.__qualname__ = method.name  # for the error about a missing argument
        method.convert, method.direct = convert, direct
        return cast("Method[Concatenate[Context, P], P, R]", method)

    return decorate


def as_bytes(value: object) -> Any:
    """Encode text as UTF-8, and return any other value as it is."""
    return value.encode() if isinstance(value, str) else value


def _as_at_level_11(duration: object, name: str) -> Any:
    if isinstance(duration, timedelta | str):
        return -(-round(to_seconds(duration) * 1_000_000) // 1000)
    return duration
