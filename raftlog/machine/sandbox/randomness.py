"""The functions that return random values. `secrets`, `uuid4` and `SystemRandom` all call `os.urandom`."""

import _random
import posix
import random
import uuid
from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any, Final, TypeAlias

from raftlog.machine.sandbox.scope import Outside, Source, SourceKind

Original: TypeAlias = Callable[..., Any]

_SHARED: Final[Any] = random._inst
"""The generator behind the functions of the `random` module."""
_UUID_GLOBALS: Final = {
    "_last_timestamp": None, "_last_timestamp_v6": None, "_last_timestamp_v7": None, "_generate_time_safe": None,
    "getnode": uuid._random_getnode,  # type: ignore[attr-defined]
}  # fmt: skip
"""What `uuid` must not take from the process: the last times that it has used, and the host's address."""


def _urandom(outside: Outside, original: Original, size: int, *flags: int, **named: int) -> Any:
    drawn = outside.random_bytes(size) if size > 0 else None
    return original(size, *flags, **named) if drawn is None else drawn


def _of_shared(outside: Outside, original: Original, *args: Any) -> Any:
    generator = outside.generator()
    return original(*args) if generator is None else getattr(generator, original.__name__)(*args)


def _with_state(outside: Outside, original: Original, generator: Any, *args: Any) -> Any:
    """Run `seed`, `getstate` or `setstate` of any generator."""
    if original.__name__ == "seed" and args in ((), (None,)) and (drawn := outside.random_bytes(32)):
        args = (int.from_bytes(drawn),)
    if generator is _SHARED:
        generator = outside.generator(is_seeded=original.__name__ != "getstate") or generator
        if original.__name__ == "seed":
            generator.gauss_next = None  # `Random.seed` does this only for `_SHARED`
    return original(generator, *args)


def _gauss(outside: Outside, original: Original, generator: Any, *args: Any, **kwargs: Any) -> Any:
    """Run `gauss`, which keeps every second value in its generator."""
    return original((generator is _SHARED and outside.generator()) or generator, *args, **kwargs)


def _uuid_by_time(outside: Outside, original: Any, *args: Any, **kwargs: Any) -> Any:
    if (memo := outside.memo()) is None:
        return original(*args, **kwargs)
    names = memo.get("uuid") or memo.setdefault("uuid", vars(uuid) | _UUID_GLOBALS)
    names["_uuid7_get_counter_and_tail"] = partial(_first_counter, outside.rank())
    return FunctionType(original.__code__, names, None, original.__defaults__)(*args, **kwargs)


def _first_counter(rank: int) -> tuple[int, int]:
    """Return the counter and the tail of a command's first `uuid7`, so that ids sort in the order of the commands."""
    counter, tail = uuid._uuid7_get_counter_and_tail()  # type: ignore[attr-defined]
    return rank << 20 | counter >> 22, tail


def route_shared_generator() -> None:
    """Let `choice`, `shuffle` and the others draw from the redirected functions, and not from their generator."""
    _SHARED.random, _SHARED.getrandbits = random.random, random.getrandbits  # noqa: TID251


_FUNCTIONS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (
    *((posix, name, _urandom) for name in ("urandom", "getrandom")),
    *((random, name, _of_shared) for name in ("random", "getrandbits")),
    *((_random.Random, name, _with_state) for name in ("seed", "getstate", "setstate")),
    (random.Random, "gauss", _gauss),
    *((uuid, name, _uuid_by_time) for name in ("uuid1", "uuid6", "uuid7")),
)
RANDOMNESS: Final = tuple(
    Source(owner, name, SourceKind.RANDOMNESS, inside) for owner, name, inside in _FUNCTIONS
)
