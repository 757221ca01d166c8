"""`Moment`: a point of a cluster's history, as people write it: a time, or before or after a command."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

import msgspec

from raftlog.core.ids import Index, Micros

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_UNITS = {
    "s": 1,
    "sec": 1,
    "second": 1,
    "m": 60,
    "min": 60,
    "minute": 60,
    "h": 3600,
    "hour": 3600,
    "d": 86400,
}
_UNITS |= {"day": 86400, "w": 604800, "week": 604800}
_SPAN = re.compile(rf"(\d{{1,9}}(?:\.\d+)?) ?({'|'.join(_UNITS)})(?:(?<=[a-z]{{3}})s)?")
_COMMAND = re.compile(r"(?:([a-z][a-z0-9_-]*):)?(\d{1,19})(?:\.(\d{1,5}))?")
_TIME = re.compile(
    r"(?:(today|yesterday|\d{4}-\d\d-\d\d)[ t]?)?(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?)? ?(z|utc|[+-]\d\d(?::?\d\d)?)?"
)
_FORMS = (
    'write "2026-05-01 14:04", "14:04:30", "yesterday 14:04", any of them with UTC or +02:00 after it, "10min ago", '
    '"latest", or "before sql:1234.0" for a command'
)


class CommandRef(NamedTuple):
    """A command of a cluster: `sql:1234.0` is the first one of entry 1234 of the machine `sql`."""

    machine: str
    """Empty: the only one, or the one in question."""
    entry: Index
    ordinal: int

    def __str__(self) -> str:
        return f"{self.machine}{':' if self.machine else ''}{self.entry}.{self.ordinal}"

    @classmethod
    def parse(cls, text: str) -> "CommandRef":
        """Raises ValueError."""
        if (found := _COMMAND.fullmatch(text.strip().lower())) is None or not int(found[2]):
            raise ValueError(
                f"{text!r} is no command: write it as `raftlog history list` does, such as sql:1234.0"
            )
        return cls(found[1] or "", int(found[2]), int(found[3] or 0))


class Moment(msgspec.Struct, frozen=True):
    """With neither a time nor a command it is the latest that the archive has."""

    time: Micros | None = None
    """Commands of this log time have happened."""
    command: CommandRef | None = None
    after: bool = False
    """The command has happened."""

    def __str__(self) -> str:
        if self.command is not None:
            return f"{'after' if self.after else 'before'} {self.command}"
        return "latest" if self.time is None else time_text(self.time)


LATEST: Final = Moment()


def moment_of(given: "Moment | datetime | str", now: datetime | None = None) -> Moment:
    """Read a moment. A time without a zone is in that of this machine.

    Raises:
        ValueError: it is none, or a time that the clocks showed twice, or never.
    """
    if isinstance(given, Moment):
        return given
    if isinstance(given, datetime):
        return Moment(micros(given))
    text, now = " ".join(given.lower().split()), now or datetime.now(UTC)
    word, _, rest = text.partition(" ")
    if text in ("latest", "now"):
        return LATEST
    if word in ("before", "after"):
        return Moment(command=CommandRef.parse(rest), after=word == "after")
    try:
        if text.endswith(" ago"):
            return Moment(micros(now - span_of(text.removesuffix(" ago")) * _MICROSECOND))
        return Moment(micros(_time_of(text, now)))
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{given!r} is no moment: {error}") from None


def span_of(text: str) -> Micros:
    """Read `90s`, `10 minutes`, `7d`. Raises ValueError."""
    if (found := _SPAN.fullmatch(text.strip().lower())) is None:
        raise ValueError("write a number with s, min, h, d or w")
    return round(float(found[1]) * _UNITS[found[2]] * 1e6)


def _time_of(text: str, now: datetime) -> datetime:
    found = _TIME.fullmatch(text)
    if found is None or not (found[1] or found[2]):
        raise ValueError(_FORMS)
    day, offset = found[1] or "today", {"utc": "Z", "z": "Z"}.get(found[3], found[3] or "")
    if not day[0].isdigit():
        zone = datetime.fromisoformat(f"2000-01-01T00:00{offset}").tzinfo
        day = (now.astimezone(zone).date() - timedelta(days=day == "yesterday")).isoformat()
    hour, _, rest = (found[2] or "0:00").partition(":")
    time = datetime.fromisoformat(f"{day}T{hour:0>2}:{rest}{offset}")
    if time.tzinfo is None and time.timestamp() != time.replace(fold=1).timestamp():
        offsets = " or ".join(f"{time.replace(fold=fold).astimezone():%z}" for fold in (0, 1))
        raise ValueError(f"the clocks were changed then, so add the offset: {offsets}")
    return time


def micros(time: datetime) -> Micros:
    """As a log time."""
    return (time.astimezone(UTC) - _EPOCH) // _MICROSECOND


def as_datetime(time: Micros) -> datetime:
    """In the zone of this machine."""
    return (_EPOCH + time * _MICROSECOND).astimezone()


def time_text(time: Micros, *, up: bool = False) -> str:
    """As `moment_of` reads it, rounded down or `up` to a millisecond."""
    return as_datetime(time + 999 * up).isoformat(" ", "milliseconds")
