"""The functions that read a clock or the local time zone, or that wait. In a scope, the local time zone is UTC."""

import calendar
import posix
import threading
import time
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import partial
from types import ModuleType
from typing import Any, Final, TypeAlias

from raftlog.machine.sandbox.scope import Outside, Source, SourceKind, hook_for

Original: TypeAlias = Callable[..., Any]

# A test tool may have replaced these names before this module was imported.
DATE: Final[Any] = next(base for base in date.__mro__ if base.__module__ == "datetime")
DATETIME: Final[Any] = next(base for base in datetime.__mro__ if base.__module__ == "datetime")
_EPOCH: Final = DATETIME(1970, 1, 1, tzinfo=UTC)
_WALL_CLOCKS: Final = {getattr(time, name, None) for name in ("CLOCK_REALTIME", "CLOCK_TAI")}


def _reading(is_wall: bool | None, is_ns: bool, outside: Outside, original: Original, *clock: int) -> Any:
    """Read a clock. With `is_wall=None`, the argument of `clock_gettime` names the clock."""
    real = original(*clock)
    now = (
        outside.wall_ns()
        if is_wall or (is_wall is None and clock[0] in _WALL_CLOCKS)
        else outside.monotonic_ns()
    )
    return real if now is None else now if is_ns else now / 1_000_000_000


def _wall_ns(outside: Outside) -> int:
    return time.time_ns() if (now := outside.wall_ns()) is None else now


def _utc_time(outside: Outside, seconds: float | None = None, zone: str = "UTC") -> time.struct_time:
    moment = _EPOCH + timedelta(
        seconds=_wall_ns(outside) // 1_000_000_000 if seconds is None else seconds // 1
    )
    return time.struct_time((*moment.utctimetuple(), zone, 0))


def _gmtime(outside: Outside, original: Original, seconds: float | None = None, /) -> Any:
    return original(_wall_ns(outside) // 1_000_000_000 if seconds is None else seconds)


def _localtime(outside: Outside, original: Original, seconds: float | None = None, /) -> Any:
    return _utc_time(outside, seconds)


def _ctime(outside: Outside, original: Original, seconds: float | None = None, /) -> Any:
    return time.asctime(_utc_time(outside, seconds))


def _asctime(outside: Outside, original: Original, *moment: Any) -> Any:
    return original(*moment or [_utc_time(outside)])


def _strftime(outside: Outside, original: Original, form: str, /, *moment: Any) -> Any:
    moment = moment or (_utc_time(outside),)
    if isinstance(fields := moment[0], tuple) and len(fields) == 9 and not getattr(fields, "tm_zone", None):
        moment = (time.struct_time((*fields, "UTC", 0)), *moment[1:])  # or else `%Z` names the host's zone
    if "%s" in str(form):  # the C library would use the host's zone
        seconds = str(calendar.timegm(moment[0]))
        form = "%%".join(part.replace("%s", seconds) for part in form.split("%%"))
    return original(form, *moment)


def _mktime(outside: Outside, original: Original, moment: Any, /) -> float:
    original(moment)  # validates the argument
    years, month = divmod(moment[1] - 1, 12)
    return float(calendar.timegm((moment[0] + years, month + 1, *moment[2:6])))


def _now(outside: Outside, original: Original, cls: Any, tz: tzinfo | None = None) -> Any:
    now = _EPOCH + timedelta(microseconds=_wall_ns(outside) // 1000)
    now = now.replace(tzinfo=None) if tz is None else now.astimezone(tz)
    return now if cls is DATETIME else cls(*now.timetuple()[:6], now.microsecond, now.tzinfo, fold=now.fold)


def _today(outside: Outside, original: Original, cls: Any) -> Any:
    if issubclass(cls, DATETIME):
        return _now(outside, original, cls)
    return cls(*_utc_time(outside)[:3])


def _date_of_timestamp(outside: Outside, original: Original, cls: Any, timestamp: float) -> Any:
    return cls(*_utc_time(outside, timestamp)[:3])


def _of_timestamp(
    outside: Outside, original: Original, cls: Any, timestamp: float, tz: tzinfo | None = None
) -> Any:
    moment = original(cls, timestamp, UTC if tz is None else tz)
    return moment.replace(tzinfo=None) if tz is None else moment


def _aware(moment: datetime) -> datetime:
    return moment.replace(tzinfo=UTC) if moment.utcoffset() is None else moment


def _timestamp(outside: Outside, original: Original, moment: datetime) -> Any:
    return original(_aware(moment))


def _astimezone(outside: Outside, original: Original, moment: datetime, tz: tzinfo | None = None) -> Any:
    return original(_aware(moment), UTC if tz is None else tz)


def _times(outside: Outside, original: Original) -> Any:
    if (now := outside.monotonic_ns()) is None:
        return original()
    return posix.times_result((now / 1_000_000_000, 0.0, 0.0, 0.0, now / 1_000_000_000))


def _wait(outside: Outside, original: Original, *args: Any, **kwargs: Any) -> Any:
    outside.before_wait()
    return original(*args, **kwargs)


def redirect_zone_constants() -> None:
    """Let `time.timezone` and the like describe UTC in a scope. Libraries derive the local zone from them."""

    def as_property(name: str, in_utc: object) -> property:
        def read(module: ModuleType) -> object:
            return vars(module)[name]

        source = Source(time, name, SourceKind.CLOCK, lambda outside, original, module: in_utc)
        return property(
            hook_for(source, read),
            lambda module, value: vars(module).update({name: value}),
            lambda module: vars(module).pop(name),
        )

    constants = {"timezone": 0, "altzone": 0, "daylight": 0, "tzname": ("UTC", "UTC")}
    members: dict[str, object] = {name: as_property(name, value) for name, value in constants.items()}
    members["__reduce__"] = lambda module: (__import__, ("time",))  # cloudpickle knows only plain modules
    time.__class__ = type("module", (ModuleType,), members)


_IS_WALL: Final = {
    "time": True, "monotonic": False, "perf_counter": False, "process_time": False, "thread_time": False,
    "clock_gettime": None,
}  # fmt: skip
_FUNCTIONS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (
    *((time, name, partial(_reading, is_wall, False)) for name, is_wall in _IS_WALL.items()),
    *((time, f"{name}_ns", partial(_reading, is_wall, True)) for name, is_wall in _IS_WALL.items()),
    (time, "gmtime", _gmtime),
    (time, "localtime", _localtime),
    (time, "ctime", _ctime),
    (time, "asctime", _asctime),
    (time, "strftime", _strftime),
    (time, "mktime", _mktime),
    (posix, "times", _times),
    (DATE, "today", _today),
    (DATE, "fromtimestamp", _date_of_timestamp),
    (DATETIME, "now", _now),
    (DATETIME, "utcnow", _now),
    (DATETIME, "fromtimestamp", _of_timestamp),
    (DATETIME, "timestamp", _timestamp),
    (DATETIME, "astimezone", _astimezone),
)
CLOCKS: Final = (
    *(Source(owner, name, SourceKind.CLOCK, inside) for owner, name, inside in _FUNCTIONS),
    Source(time, "sleep", SourceKind.WAIT, _wait),
    Source(threading.Condition, "wait", SourceKind.WAIT, _wait),
)
