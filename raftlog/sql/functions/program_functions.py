"""The SQL functions that peewee and MLflow expect, and the function behind the driver's `case_sensitive_like`.

`OrmFunctions` registers them from feature level 7 on.
"""

import math
import re
from typing import Any

from raftlog.sql.errors import NoValue

_FIELD_DEFAULTS = {"year": 1900, "month": 1, "day": 1, "hour": 0, "minute": 0, "second": 0}
# Not `datetime.fromisoformat`: what it accepts depends on the version of Python.
_MOMENT = re.compile(
    r"(?:(\d{4})-(\d\d?)-(\d\d?)(?:[ T]|\Z))?(?:(\d\d?):(\d\d)(?::(\d\d)(?:\.\d+)?)?(?:Z|[+-][\d:]+)?)?",
    re.ASCII,
)
_GLOB_WILDCARDS = {"%": "*", "_": "?"}


def date_part(field: str, moment: str | None) -> int | None:
    """Return a field, such as `year`, of a date or time in ISO format. A UTC offset is ignored."""
    return _parse_moment(moment)[field] if moment else None


def date_trunc(field: str, moment: str | None) -> str | None:
    """Return the start of the year, month, day, hour, minute or second that contains a moment."""
    if not moment:
        return None
    kept = list(_parse_moment(moment).items())[: list(_FIELD_DEFAULTS).index(field) + 1]
    return "{:04}-{:02}-{:02} {:02}:{:02}:{:02}".format(*(_FIELD_DEFAULTS | dict(kept)).values())


def _parse_moment(moment: str) -> dict[str, int]:
    if (match := _MOMENT.fullmatch(moment)) is None:
        raise NoValue("expected a date or time such as 2030-12-31 23:59:59")
    fields = zip(_FIELD_DEFAULTS.items(), match.groups(), strict=True)
    return {name: int(digits or default) for (name, default), digits in fields}


def like_to_glob(pattern: str | None, escape: str | None = "\0") -> str | None:
    """Return the GLOB pattern that matches the same texts as a case-sensitive LIKE pattern."""
    if escape is not None and len(escape) != 1:
        raise NoValue("ESCAPE expression must be a single character")
    if pattern is None or escape is None:
        return None
    parts, characters = list[str](), iter(pattern.partition("\0")[0])
    for character in characters:
        if character != escape and character in _GLOB_WILDCARDS:
            parts.append(_GLOB_WILDCARDS[character])
        elif literal := next(characters, "") if character == escape else character:
            parts.append(f"[{literal}]" if literal in "*?[" else literal)
        else:
            return "["  # matches nothing, like a pattern that ends with its escape character
    return "".join(parts)


class Percentile:
    """The aggregate `percentile(value, percent)`, which interpolates linearly and ignores NULL."""

    def __init__(self) -> None:
        self._values: list[float] = []
        self._percent = 0.0

    def step(self, value: Any, percent: Any) -> None:
        """Add a row."""
        self._percent = float(percent)
        if not 0 <= self._percent <= 100:
            raise NoValue("the percentage must be between 0 and 100")
        if value is not None:
            self._values.append(float(value))

    def finalize(self) -> float | None:
        """Return the result."""
        if not self._values:
            return None
        self._values.sort()
        rank = self._percent / 100 * (len(self._values) - 1)
        below, above = self._values[math.floor(rank)], self._values[math.ceil(rank)]
        return below + rank % 1 * (above - below)
