"""Parses and formats points in time, for every flag and argument that takes one (`raftlog docs cli#values`).

The parser never guesses. Each step lists all readings of its part of the text (the date, the time zone), and a text
with several readings is rejected with them. That is why it is built on `strptime` and `zoneinfo`: general date parsers
choose a reading silently, and these times decide what is restored or deleted.
"""

import calendar
import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo, available_timezones

from raftlog.core.ids import Micros
from raftlog.util.units import parse_calendar_duration

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_DAY: Final = timedelta(days=1)
_FORMS: Final = (
    'write "2026-05-01 14:04", "yesterday 7:17 PM", either with UTC, +02:00 or Europe/Paris after it, '
    '"10min ago" or Unix time (`raftlog docs cli#values`)'
)
_RELATIVE_DAYS: Final = {"": 0, "today": 0, "yesterday": -1, "tomorrow": 1}
_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DATE_FORMATS: Final = (
    *("%Y %m %d", "%d %m %Y", "%m %d %Y"),
    *("%d %b %Y", "%b %d %Y", "%Y %b %d", "%d %B %Y", "%B %d %Y", "%Y %B %d"),
)
_ZONES_WITH_ABBREVIATIONS: Final = """
    Europe/Lisbon Europe/London Europe/Dublin Europe/Paris Europe/Athens Europe/Moscow Africa/Lagos Africa/Maputo
    Africa/Nairobi Africa/Johannesburg Asia/Jerusalem Asia/Karachi Asia/Kolkata Asia/Jakarta Asia/Shanghai
    Asia/Hong_Kong Asia/Seoul Asia/Tokyo Australia/Perth Australia/Adelaide Australia/Sydney Pacific/Auckland
    Pacific/Honolulu America/Anchorage America/Los_Angeles America/Denver America/Chicago America/New_York
    America/Halifax America/St_Johns
"""
"""The time zones whose abbreviations are known, in addition to those of the host's zone."""

_STAMP: Final = re.compile(
    r"(\d{4})(-?)(\d\d)\2(\d\d)(?:[t_-]|(?<=\d{8}))(\d\d)(?:([-_.]?)(\d\d)(?:\6(\d\d)([.,]\d+)?)?)?(?![\d:])",
    re.IGNORECASE,
)
"""A date and a time without colons, as in file names: `2026-05-01T14-04-05`, `20260501-1404`."""
_CLOCK: Final = re.compile(
    r"(?<![\d:+-])(?P<hour>\d\d?)(?=:\d\d| ?[ap]\.?m\b)"
    r"(?::(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?)?(?: ?(?P<half>[ap])\.?m\b\.?)?(?![\d:])",
    re.IGNORECASE,
)
_OFFSET: Final = re.compile(
    r"(?:(?:utc|gmt) ?[+-]|\+|(?<!\S)-)(\d\d?)(?::?([0-5]\d)(?::([0-5]\d))?)?(?![\d:])", re.IGNORECASE
)


class Day(NamedTuple):
    """A date without a time of day: its first and its last microsecond."""

    start: Micros
    end: Micros


def parse_time(text: str, now: datetime | None = None, *, zone: str | None = None) -> Micros | Day:
    """Return the microseconds since 1970 of a time, or the `Day` of a date. The default `zone` is the host's.

        >>> parse_time("2026-05-01 2:04 PM Europe/Paris") == parse_time("1777637040")
        True

    Raises:
        ValueError: the text is not a time, or has several readings, which the message lists.
    """
    words, now = " ".join(text.split()), now or datetime.now(UTC)
    try:
        if words.lower() == "now":
            parsed: Micros | Day = micros(now)
        elif words.lower().endswith(" ago"):
            parsed = _ago(words[: -len(" ago")], now)
        elif (unix := _unix_time(words)) is not None:
            parsed = unix
        else:
            parsed = _calendar_time(words, now, zone)
        # Raises if the time is outside datetime's range.
        as_datetime(parsed.end if isinstance(parsed, Day) else parsed)
    except (ValueError, OverflowError, OSError) as error:
        raise ValueError(f"{text!r} is no moment: {error}") from None
    return parsed


def parse_datetime(text: str, *, zone: str | None = None) -> datetime:
    """Parse a time like the command line does. A date means its start. The default zone is `zone`, or the host's.

    These forms work: "2026-05-01 14:04", ISO 8601, "May 1, 2026 7:17 PM", "01.05.2026 14:04", "14:04" (today),
    "yesterday 7:17 PM", "6mo ago" (calendar months), and Unix time in seconds to nanoseconds. So do the output of
    `date` in English, and any time that raftlog prints, including the name of a backup file.

    Add a zone such as "UTC", "+02:00" or "Europe/Paris" to a local time that occurs twice when the clocks change.
    "01/02/2026" is ambiguous, and so is an abbreviation such as "CST", unless the host's zone uses it.

    Example:
        parse_datetime("10min ago")

    Raises:
        ValueError: the text is not a time, or is ambiguous.
    """
    parsed = parse_time(text, zone=zone)
    return as_datetime(parsed.start if isinstance(parsed, Day) else parsed)


def micros(time: datetime) -> Micros:
    """Return the microseconds since 1970. A naive `datetime` is in the host's time zone."""
    return (time.astimezone(UTC) - _EPOCH) // _MICROSECOND


def as_datetime(time: Micros) -> datetime:
    """Return microseconds since 1970 as a `datetime` in the host's time zone."""
    return (_EPOCH + time * _MICROSECOND).astimezone()


def time_text(time: Micros, *, up: bool = False) -> str:
    """Format a time with the host's UTC offset, rounded down or `up` to a millisecond."""
    try:
        return as_datetime(time + 999 * up).isoformat(" ", "milliseconds")
    except (
        OverflowError,
        ValueError,
        OSError,
    ):  # the number comes from another program, perhaps in another unit
        return f"{time} microseconds after 1970"


def time_in_words(time: Micros) -> str:
    """Format a time so that a misreading stands out: `Friday 1 May 2026 14:04:00 CEST (UTC+02:00)`."""
    local = as_datetime(time)
    fraction = f".{local.microsecond:06}".rstrip("0").rstrip(".")
    name, offset = local.tzname() or "", timezone(local.utcoffset() or timedelta()).tzname(None)
    zone = f"{name} ({offset})" if name.isalpha() and name != offset else offset
    return f"{local:%A} {local.day} {local:%B %Y %H:%M:%S}{fraction} {zone}"


def _ago(text: str, now: datetime) -> Micros:
    """Return the time that lies a duration before `now`. Months and years are counted by the calendar."""
    months, seconds = parse_calendar_duration(text)
    if months:
        local = now.astimezone().replace(tzinfo=None)
        # Go back whole months, and clamp the day to the length of the resulting month.
        year, month = divmod(local.year * 12 + local.month - 1 - months, 12)
        now = local.replace(year, month + 1, min(local.day, calendar.monthrange(year, month + 1)[1]))
    return micros(now) - round(seconds * 1_000_000)


def _unix_time(text: str) -> Micros | None:
    """Parse a Unix time, or return None. The number of digits gives the unit, for times from 2001 to 2286."""
    if (match := re.fullmatch(r"(@?)0*(\d{1,19})(?:\.(\d+))?", text)) is None:
        return None
    at_sign, whole, fraction = match[1], match[2], match[3] or ""
    if len(whole) not in (10, 13, 16, 19) and not (at_sign and len(whole) < 10):
        return None
    if re.fullmatch(r"20\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])([01]\d|2[0-3])", text):
        raise ValueError(f"it is ambiguous: write @{text} for Unix time, or {text[:8]}T{text[8:]} for a date")
    return int((whole.zfill(10) + fraction).ljust(16, "0")[:16])


def _calendar_time(text: str, now: datetime, default_zone: str | None) -> Micros | Day:
    """Parse a date, a time of day or both, with optional time zones."""
    # Bring the forms without spaces into the ordinary one. A hyphen right after a date begins the time, not an offset.
    text = re.sub(r"(?:.*/)?([^/]*)\.backup\Z", r"\1", text, count=1) if text.endswith(".backup") else text
    if stamp := _STAMP.match(text):
        year, _, month, day, hour, _, minute, second, fraction = stamp.groups("")
        text = f"{year}-{month}-{day} {hour}:{minute or '00'}:{second or '00'}{fraction}{text[stamp.end() :]}"
    text = re.sub(r"(?i)^(\d{4}-\d\d-\d\d|\d{8}|today|yesterday)[t_:-]?(?=\d\d?:)", r"\1 ", text)
    text = re.sub(r"(?i)^(\d{4}-\d\d-\d\d|today|yesterday)(?:t(?=$|[ +-])|t?(?=z|utc))", r"\1 ", text)
    text = re.sub(r"(?i)\bnoon\b", "12:00", text)

    # Take out the time of day and the zones. What remains is the date.
    clock = None
    if match := _CLOCK.search(text):
        clock, text = _time_of_day(match), f"{text[: match.start()]} {text[match.end() :]}"
    zones, words = _split_zones(text)
    if clock is None and not words:
        raise ValueError(_FORMS)
    if default_zone and not zones:
        zones = [default_zone]

    midnight = datetime.combine(_date(words, now, zones[0] if zones else ""), time())
    if clock is None:
        return Day(_day_start(midnight, zones), _day_start(midnight + _DAY, zones) - 1)
    return _instant(midnight + clock, zones)


def _time_of_day(match: re.Match[str]) -> timedelta:
    hour, minute, second = (int(match[name] or 0) for name in ("hour", "minute", "second"))
    microsecond = int((match["fraction"] or "").ljust(6, "0")[:6])
    if match["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be in 1..12")
        hour = hour % 12 + 12 * (match["half"].lower() == "p")
    if (hour, minute, second, microsecond) != (24, 0, 0, 0):
        time(hour, minute, second)  # raises if a field is out of range
    return timedelta(hours=hour, minutes=minute, seconds=second, microseconds=microsecond)


def _split_zones(text: str) -> tuple[list[str], list[str]]:
    """Return the offsets and zone names in a text, and the other words in lower case."""
    zones, words = list[str](), list[str]()
    text = re.sub(r"(?i)(?<=\d)(z|utc)\b", r" \1", text)
    text = re.sub(r"[,()\[\]]", " ", re.sub(r"(?i)\b(utc|gmt) (?=[+-]\d)", r"\1", text))
    text = re.sub(r"(?i)(\d|today|yesterday)\+", r"\1 +", text)
    for word in text.split():
        is_name = re.fullmatch(r"[A-Za-z]{1,5}|[A-Za-z]+/[A-Za-z][\w/+-]*", word) and not _is_date_word(word)
        if _OFFSET.fullmatch(word):
            zones.insert(0, word)
        elif is_name:
            zones.append(word)
        elif word.lower() not in ("at", "on", "of"):
            words.append(word.lower())
    return zones, words


def _is_date_word(word: str) -> bool:
    names = (*_WEEKDAYS, *(month.lower() for month in calendar.month_name))
    word = word.lower()
    return word in ("today", "at", "on", "of") or (len(word) > 2 and any(n.startswith(word) for n in names))


def _date(words: list[str], now: datetime, zone: str) -> date:
    """Parse the date words of a time. Raise ValueError if they are invalid, ambiguous or name the wrong weekday."""
    if (text := " ".join(words)) in _RELATIVE_DAYS:
        today = now.astimezone(_zones_at(zone, now.astimezone().replace(tzinfo=None))[0]).date()
        return today + _RELATIVE_DAYS[text] * _DAY
    weekday = next((name for name in _WEEKDAYS if len(words[0]) > 2 and name.startswith(words[0])), None)
    text = " ".join(words[weekday is not None :])
    if re.fullmatch(r"\d{4}-\d\d-\d\d|\d{8}", text):
        days = {date.fromisoformat(text)}
    else:
        fields = " ".join(re.sub(r"(?<=\d)(st|nd|rd|th)\b|[-/.]|(?<=sep)t\b", " ", text).split())
        days = set()
        # Only the day comes first in `01.05.2026`, wherever dates are written with dots.
        for form in ("%d %m %Y",) if re.fullmatch(r"\d\d?\.\d\d?\.\d{4}", text) else _DATE_FORMATS:
            with suppress(ValueError):
                days.add(datetime.strptime(fields, form).replace(tzinfo=UTC).date())
    if not days:
        raise ValueError(_FORMS)
    if len(days) > 1:
        readings = " or ".join(f"{reading} for {reading.day} {reading:%B}" for reading in sorted(days))
        raise ValueError(f"the date is ambiguous: write {readings}")
    day = days.pop()
    if weekday not in (None, _WEEKDAYS[day.weekday()]):
        raise ValueError(f"{day} is a {_WEEKDAYS[day.weekday()].title()}")
    return day


def _day_start(midnight: datetime, zones: list[str]) -> Micros:
    """Return the start of a day. If the clocks change at midnight, that is the first midnight or the change itself."""
    first = zones[0] if zones else ""
    if len(candidate_zones := _zones_at(first, midnight)) > 1 or len(zones) > 1:
        return _instant(midnight, zones)
    times = sorted(
        micros(midnight.replace(tzinfo=offset)) for offset in _offsets(candidate_zones[0], midnight)
    )
    shown = (_EPOCH + times[0] * _MICROSECOND).astimezone(candidate_zones[0])
    return times[0] if shown.date() == midnight.date() else times[-1]


def _instant(wall: datetime, zones: list[str]) -> Micros:
    """Return the only time at which clocks in all these zones showed `wall`. An offset resolves an ambiguous name."""
    first, *other_names = zones or [""]
    candidate_zones = _zones_at(first, wall)
    offsets = [offset for zone in candidate_zones for offset in _offsets(zone, wall)]
    for name in other_names:
        allowed = [offset for zone in _zones_at(name, wall) for offset in _offsets(zone, wall)]
        if not (offsets := [candidate for candidate in offsets if candidate in allowed]):
            raise ValueError(f"{first} and {name} are different time zones: write one")
    if len(offsets) > 1:
        problem = f"{first} is ambiguous then" if len(candidate_zones) > 1 else "the clocks were changed then"
        readings = " or ".join(f"{wall.replace(tzinfo=offset):%z}" for offset in offsets)
        raise ValueError(f"{problem}, so add the offset: {readings}")
    return micros(wall.replace(tzinfo=offsets[0]))


def _offsets(zone: tzinfo | None, wall: datetime) -> list[timezone]:
    """Return a zone's offset at a local time, or both offsets if the clocks showed that time twice or never."""
    as_utc = wall.replace(tzinfo=UTC).timestamp()
    seconds = (round(as_utc - wall.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1))
    return [timezone(timedelta(seconds=offset)) for offset in dict.fromkeys(seconds)]


def _zones_at(name: str, wall: datetime) -> list[tzinfo | None]:
    """Return the readings of a zone's name at a local time. None stands for the host's zone."""
    if not name:
        return [None]
    if name.lower() in ("z", "ut", "utc", "gmt"):
        return [UTC]
    if match := _OFFSET.fullmatch(name):
        hours, minutes, seconds = map(int, match.groups("0"))
        offset = timedelta(hours=hours, minutes=minutes, seconds=seconds) * (-1 if "-" in name else 1)
        if not timedelta(hours=-12) <= offset <= timedelta(hours=14):
            raise ValueError(f"no time zone has the offset {name}")
        return [timezone(offset)]
    if "/" in name:
        if key := next(
            (zone_key for zone_key in available_timezones() if zone_key.lower() == name.lower()), None
        ):
            return [ZoneInfo(key)]
    elif readings := _abbreviation_offsets(name.upper(), wall):
        return [*readings]
    raise ValueError(f"{name} is not a time zone in this host's database: {_FORMS}")


def _abbreviation_offsets(name: str, wall: datetime) -> list[timezone]:
    """Return the UTC offsets that an abbreviation such as `CST` can mean. The host's own zone takes precedence."""

    def named(zone: tzinfo | None, local: datetime) -> list[timezone]:
        offsets = _offsets(zone, local)
        shown = ((offset, local.replace(tzinfo=offset).astimezone(zone)) for offset in offsets)
        return [
            offset
            for offset, local_time in shown
            if local_time.tzname() == name and local_time.utcoffset() == offset.utcoffset(None)
        ]

    if host_offsets := named(None, wall):  # as `date` prints it on this host
        return host_offsets
    readings = []
    for key in _ZONES_WITH_ABBREVIATIONS.split():
        with suppress(KeyError):  # the host has no time zone database
            zone = ZoneInfo(key)
            if in_season := named(zone, wall):
                readings += in_season
            elif literal := [
                offset for month in (1, 7) for offset in named(zone, wall.replace(month=month, day=1))
            ]:
                # `CET` in July: some mean +01:00, and others the summer time of that region.
                readings += literal + _offsets(zone, wall)
    return list(dict.fromkeys(readings))
