"""`TimerChange`, a command's request to set or cancel a timer, and the validation of its arguments for `Context`."""

import hashlib
import logging
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from types import MethodType
from typing import Any, Final

import msgspec

from raftlog.core.ids import Micros

MAX_NAME_LENGTH: Final = 256
"""The max characters of a timer name that are stored as is. Names enter the log, so a longer one is cut and hashed."""
_MAX_TIME: Final[Micros] = 1 << 58
"""The max absolute value of a timer's time: over 9,000 years."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_A_TIMEDELTA: Final = "a timedelta such as timedelta(seconds=1.5)"
_SECOND: Final[Micros] = 1_000_000
_warned_lines = set[tuple[str, int]]()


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


def microseconds_of_date(date: Micros | datetime) -> Micros:
    """Convert a date to log time.

    Raises:
        TypeError: the date is neither an integer nor a datetime.
        ValueError: the date has no time zone, or is out of range.
    """
    if not isinstance(date, datetime):
        return _validate_time(date, "a datetime")
    if date.utcoffset() is None:
        raise ValueError(f"{date} has no time zone, and that of the nodes may differ: give it one")
    return (date - _EPOCH) // _MICROSECOND


def microseconds_of_delay(delay: Micros | timedelta) -> Micros:
    """Convert a delay to microseconds.

    Raises:
        TypeError: the delay is neither an integer nor a timedelta.
        ValueError: the delay is out of range.
    """
    return _validate_time(delay // _MICROSECOND if isinstance(delay, timedelta) else delay, _A_TIMEDELTA)


def warn_of_delay(delay: Micros) -> None:
    """Warn if a bare number is so small that its author probably meant seconds. Call this from `Context` only."""
    if 0 < delay < _SECOND:
        _warn_once(
            f"this timer runs after {delay / 1000:g} ms, because a bare number counts microseconds. For seconds, "
            f"write timedelta(seconds={delay}); to keep this delay, write timedelta(microseconds={delay})"
        )


def warn_of_date(date: Micros, now: Micros) -> None:
    """Warn if a bare number looks like seconds or milliseconds since 1970, or like seconds added to the log time."""
    if 0 < date < now // 100 or 0 < date - now < _SECOND:
        _warn_once(
            "this timer runs at once, because a bare number counts microseconds since 1970: pass a datetime"
        )


def _warn_once(text: str) -> None:
    # `warnings` could raise, and so change the command's result on one node.
    caller = sys._getframe(3)
    place = caller.f_code.co_filename, caller.f_lineno
    if place not in _warned_lines and not caller.f_globals.get("__name__", "").startswith("statemachines."):
        _warned_lines.add(place)
        logging.getLogger("raftlog.timers").warning("%s:%d: %s", *place, text)


def _validate_time(time: object, or_else: str) -> Micros:
    if not isinstance(time, int):
        raise TypeError(f"a timer takes whole microseconds or {or_else}, not {type(time).__name__}")
    if abs(time) > _MAX_TIME:
        raise ValueError(f"{time} microseconds are over 9,000 years: are they nanoseconds?")
    return time


def encode_timer_call(method: object, args: Sequence[object]) -> bytes:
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
    body: bytes = call.encode_for_timer(*args)
    try:
        call.decode(body)
    except ValueError as error:  # fail now, in the command that made the mistake
        raise TypeError(call.explain_mismatch(None, error)) from None
    return body


def _as_declared(method: object) -> object:
    """Return the class attribute behind a bound method: `Shop.close` for `self.close`."""
    if isinstance(method, MethodType):
        return getattr(type(method.__self__), method.__name__, None)
    return method
