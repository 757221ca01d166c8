"""Django's SQL functions for dates and times, such as `django_date_trunc`, in deterministic versions.

`DATETIME_FUNCTIONS`, at the end, maps each SQL name to its implementation. The tz database may differ between nodes,
so a statement carries the rules of its time zone.
"""

import operator
import re
import zlib
from base64 import b64decode
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from io import BytesIO
from typing import Any
from zoneinfo import ZoneInfo

from raftlog.sql.errors import NoValue

_TIME = r"(\d{1,2}):(\d{1,2}):(\d{1,2})(?:\.(\d+))?"
_DATETIME = re.compile(rf"(\d+)-(\d+)-(\d+)(?:\s+{_TIME}(?:[-+].*)?)?", re.ASCII)
_TIME_OF_DAY = re.compile(_TIME, re.ASCII)
_ZONE = re.compile(r"(.*?)(?:([-+])(\d\d?)(?::?(\d\d))?)?", re.ASCII)
_RULES_PREFIX = "TZif:"
"""The prefix of inline time zone rules, which are an RFC 8536 file, zlib-compressed and base64-encoded."""
_MAX_RULES_BYTES = 1 << 18
_MICROSECOND = timedelta(microseconds=1)


def _parse_time_fields(groups: tuple[str | None, ...]) -> list[int]:
    """Convert regex groups to integers; the last group, a fraction of a second, to microseconds."""
    *integers, fraction = groups
    return [*(int(digits or 0) for digits in integers), int(((fraction or "") + "000000")[:6])]


def _parse_datetime(text: Any) -> datetime | date | None:
    """Parse a date or datetime, ignoring its UTC offset. Return None if the text is neither."""
    if not isinstance(text, str) or (match := _DATETIME.fullmatch(text)) is None:
        return None
    numbers = _parse_time_fields(match.groups())
    try:
        day = date(*numbers[:3])
        return day if match[4] is None else datetime.combine(day, time(*numbers[3:]))  # type: ignore[arg-type]
    except ValueError:
        return None


def _parse_time(text: Any) -> time | None:
    """Parse a time of day. Return None if the text is not one."""
    if not isinstance(text, str) or (match := _TIME_OF_DAY.fullmatch(text)) is None:
        return None
    try:
        return time(*_parse_time_fields(match.groups()))  # type: ignore[arg-type]
    except ValueError:
        return None


@lru_cache(1000)
def _parse_zone(name: str) -> tuple[tzinfo | None, timedelta]:
    """Parse a zone argument into a time zone and an offset to add before converting.

    The time zone is None for an empty name or a bare offset, which mean the connection's zone.
    """
    if name.startswith(_RULES_PREFIX):
        rules, _, rest = name.removeprefix(_RULES_PREFIX).partition(" ")
        content = zlib.decompressobj().decompress(b64decode(rules), _MAX_RULES_BYTES)
        zone: tzinfo | None = ZoneInfo.from_file(BytesIO(content))
    else:
        zone, rest = None, name
    match = _ZONE.fullmatch(rest)
    assert match is not None, "the pattern matches any string"
    if match[1] not in ("", "UTC"):
        raise NoValue(f"the rules of '{match[1]}' depend on the tz database of each node: ask in UTC")
    offset = timedelta(hours=int(match[3] or 0), minutes=int(match[4] or 0))
    return zone or (UTC if match[1] else None), -offset if match[2] == "-" else offset


def _to_zone(text: Any, name: str | None, connection_zone: str | None) -> datetime | None:
    """Parse a datetime in the connection's zone `connection_zone`, and convert it to the zone `name`."""
    moment = _parse_datetime(text)
    if moment is None:
        return None
    local = moment if isinstance(moment, datetime) else datetime.combine(moment, time())
    if connection_zone:
        local = local.replace(tzinfo=_parse_zone(connection_zone)[0])
    if name is not None and name != connection_zone:
        zone, offset = _parse_zone(name)
        local = (local + offset).astimezone(zone or _parse_zone(connection_zone or "UTC")[0])
    return local


_PARTS: dict[str, Callable[[datetime], int]] = {
    **{part: operator.attrgetter(part) for part in ("year", "month", "day")},
    **{part: operator.attrgetter(part) for part in ("hour", "minute", "second", "microsecond")},
    "week_day": lambda moment: moment.isoweekday() % 7 + 1,
    "iso_week_day": datetime.isoweekday,
    "week": lambda moment: moment.isocalendar().week,
    "iso_year": lambda moment: moment.isocalendar().year,
    "quarter": lambda moment: (moment.month + 2) // 3,
}
_DATE_TRUNCATIONS: dict[str, Callable[[datetime], datetime]] = {
    "year": lambda moment: moment.replace(month=1, day=1),
    "quarter": lambda moment: moment.replace(month=moment.month - (moment.month - 1) % 3, day=1),
    "month": lambda moment: moment.replace(day=1),
    "week": lambda moment: moment - timedelta(days=moment.weekday()),
    "day": lambda moment: moment,
}
_TIME_TRUNCATIONS = {"hour": "%H:00:00", "minute": "%H:%M:00", "second": "%H:%M:%S"}


def _extract_datetime(
    part: str, text: Any, name: str | None = None, connection_zone: str | None = None
) -> int | None:
    moment = _to_zone(text, name, connection_zone)
    return None if moment is None else _PARTS[part](moment)


def _extract_time(part: str, text: Any) -> int | None:
    moment = _parse_time(text)
    return None if moment is None else int(getattr(moment, part))


def _truncate_date(part: str, text: Any, name: str | None, connection_zone: str | None) -> str | None:
    moment = _to_zone(text, name, connection_zone)
    return None if moment is None else _DATE_TRUNCATIONS[part](moment).date().isoformat()


def _truncate_time(part: str, text: Any, name: str | None, connection_zone: str | None) -> str | None:
    moment = _to_zone(text, name, connection_zone) or _parse_time(text)
    return None if moment is None else moment.strftime(_TIME_TRUNCATIONS[part])


def _truncate_datetime(part: str, text: Any, name: str | None, connection_zone: str | None) -> str | None:
    moment = _to_zone(text, name, connection_zone)
    if moment is None:
        return None
    if part in _TIME_TRUNCATIONS:
        return f"{moment.date().isoformat()} {moment.strftime(_TIME_TRUNCATIONS[part])}"
    return f"{_DATE_TRUNCATIONS[part](moment).date().isoformat()} 00:00:00"


def _cast_date(text: Any, name: str | None, connection_zone: str | None) -> str | None:
    moment = _to_zone(text, name, connection_zone)
    return None if moment is None else moment.date().isoformat()


def _cast_time(text: Any, name: str | None, connection_zone: str | None) -> str | None:
    moment = _to_zone(text, name, connection_zone)
    return None if moment is None else moment.time().isoformat()


def _subtract_times(left: Any, right: Any) -> int | None:
    start, end = _parse_time(right), _parse_time(left)
    if start is None or end is None:
        return None
    return (datetime.combine(date.min, end) - datetime.combine(date.min, start)) // _MICROSECOND


def _subtract_datetimes(left: Any, right: Any) -> int | None:
    start, end = _to_zone(right, None, None), _to_zone(left, None, None)
    return None if start is None or end is None else (end - start) // _MICROSECOND


def _format_dtdelta(operator: str | None, left: Any, right: Any) -> Any:
    """Implement `django_format_dtdelta`: arithmetic on datetimes and durations, which are in microseconds."""
    if operator is None or left is None or right is None:
        return None
    match operator.strip():
        case "*":
            return left * right
        case "/":
            return left / right
        case sign:
            first, second = (
                timedelta(microseconds=operand) if isinstance(operand, int) else _parse_datetime(operand)
                for operand in (left, right)
            )
            if first is None or second is None:
                return None
            return str(first + second if sign == "+" else first - second)  # type: ignore[operator]


DATETIME_FUNCTIONS: dict[tuple[str, int], Callable[..., Any]] = {
    ("django_date_extract", 2): _extract_datetime,
    ("django_date_trunc", 4): _truncate_date,
    ("django_datetime_cast_date", 3): _cast_date,
    ("django_datetime_cast_time", 3): _cast_time,
    ("django_datetime_extract", 4): _extract_datetime,
    ("django_datetime_trunc", 4): _truncate_datetime,
    ("django_time_extract", 2): _extract_time,
    ("django_time_trunc", 4): _truncate_time,
    ("django_time_diff", 2): _subtract_times,
    ("django_timestamp_diff", 2): _subtract_datetimes,
    ("django_format_dtdelta", 3): _format_dtdelta,
}
"""Django's date and time functions, by name and number of arguments."""
