"""`TimerChange`, a command's request to set or cancel a timer, and the validation of its arguments for `Context`."""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from types import MethodType
from typing import Any, Final

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.versions import REQUIRES_UNITS
from raftlog.util.units import to_seconds, unit_needed

MAX_NAME_LENGTH: Final = 256
"""The max characters of a timer name that are stored as is. Names enter the log, so a longer one is cut and hashed."""
_MAX_TIME: Final[Micros] = 1 << 58
"""The max absolute value of a timer's time: over 9,000 years."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_A_TIMEDELTA: Final = "a timedelta such as timedelta(seconds=1.5)"


class TimerChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A timer that a command has set or cancelled."""

    ordinal: int
    """Number of the command in its entry."""
    name: str | None
    """The timer's name; None for an anonymous timer, which cannot be cancelled."""
    call: bytes | None = None
    """The encoded command to run; None to cancel the timer."""
    due: Micros = 0
    """The due time on the `Context.monotonic` clock, or in log time if `trusts_clock` is set."""
    trusts_clock: bool = False
    version: int = 1
    """The `Context.version` of the command that set the timer. The timer's call runs with this version."""


class KeptTimerChange(TimerChange, frozen=True):
    """A timer change that survives a declared error below level 12. Digests cover fields, so this mark is no field."""


class LocalTimerChange(TimerChange, frozen=True):
    """A change that sets a timer which `Timer.is_local`. Digests cover fields, so this mark is no field."""


def stored_name(name: str) -> str:
    """Return the name under which a timer is stored. A long name is truncated and gets a hash as a suffix.

    Raises:
        TypeError: the name is not a string.
        UnicodeEncodeError: the name contains a lone surrogate.
    """
    if not isinstance(name, str):
        raise TypeError(f"the name of a timer is text, not {type(name).__name__}")
    encoded = name.encode()
    return (
        name if len(name) <= MAX_NAME_LENGTH else name[:MAX_NAME_LENGTH] + hashlib.sha256(encoded).hexdigest()
    )


def microseconds_of_date(date: object, level: int) -> Micros:
    """Convert a date to log time. Below `REQUIRES_UNITS`, an integer counts microseconds.

    Raises:
        TypeError: the date is not a datetime.
        ValueError: the date has no time zone, or is out of range.
    """
    if not isinstance(date, datetime):
        if level < REQUIRES_UNITS:
            return _validate_time(date, "a datetime")
        raise TypeError(
            f"call_at takes a datetime, not {type(date).__name__}: write context.now + timedelta(...), or "
            "datetime.fromtimestamp(seconds, UTC)"
        )
    if date.utcoffset() is None:
        raise ValueError(f"{date} has no time zone, and that of the nodes may differ: give it one")
    return (date - _EPOCH) // _MICROSECOND


def microseconds_of_delay(delay: object, level: int) -> Micros:
    """Convert a delay to microseconds. Below `REQUIRES_UNITS`, an integer counts microseconds.

    Raises:
        TypeError: the delay is not a timedelta, a text or 0.
        ValueError: the delay is out of range, or a text is not a duration with a unit.
    """
    if isinstance(delay, timedelta):
        return _validate_time(delay // _MICROSECOND, _A_TIMEDELTA)
    if level < REQUIRES_UNITS:
        return _validate_time(delay, _A_TIMEDELTA)
    if isinstance(delay, str):
        return _validate_time(round(to_seconds(delay) * 1_000_000), _A_TIMEDELTA)
    if not isinstance(delay, int | float):
        raise TypeError(
            f'the delay of a timer is a timedelta or a text such as "10min", not {type(delay).__name__}'
        )
    if delay:
        raise TypeError(unit_needed("the delay of a timer", delay, "microseconds"))
    return 0


def _validate_time(time: object, or_else: str) -> Micros:
    if not isinstance(time, int):
        raise TypeError(f"a timer takes whole microseconds or {or_else}, not {type(time).__name__}")
    if abs(time) > _MAX_TIME:
        raise ValueError(f"{time} microseconds are over 9,000 years: are they nanoseconds?")
    return time


def encode_timer_call(
    method: object,
    args: Sequence[object],
    level: int,
    convert_duration: Callable[[Any, str], Any] | None = None,
) -> bytes:
    """Encode the command that a timer runs. `method` is `Shop.close`, `self.close`, or an already encoded command.

    Raises:
        TypeError: `method` is not a command, or the arguments do not match it.
    """
    if isinstance(method, bytes) and not args:
        return method
    call: Any = getattr(_as_declared(method), "call", None)
    if call is None or call.is_query:
        name = getattr(method, "__qualname__", None) or f"a {type(method).__name__}"
        raise TypeError(f"a timer runs a command, and {name} is none: write @command above the method")
    if convert_duration is not None and call.durations is not None:
        args, _ = call.durations.convert(args, {}, convert_duration)
    body: bytes = call.encode_at(level, args)
    try:
        call.decode(body)
    except ValueError as error:  # fail now, in the command that made the mistake
        raise TypeError(call.explain_mismatch(None, error)) from None
    return body


def reject_ambiguous_options(method: object, passed: int, options: Mapping[str, bool]) -> None:
    """Raise TypeError if a given option of a timer could be meant for a parameter that the `passed` arguments omit."""
    call: Any = getattr(_as_declared(method), "call", None)
    for name in () if call is None else call.names[passed:]:
        if options.get(name):
            raise TypeError(
                f"{name}= is an option of the timer, but {call.where} has a parameter '{name}' too: pass that "
                "argument by position"
            )


def _as_declared(method: object) -> object:
    """Return the class attribute behind a bound method: `Shop.close` for `self.close`."""
    if isinstance(method, MethodType):
        return getattr(type(method.__self__), method.__name__, None)
    return method
