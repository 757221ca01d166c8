"""Parses the versions and times that people give to the command line, the HTTP routes and the console."""

import re
from datetime import UTC, datetime, timedelta

import raftlog

_VERSION = re.compile(r'\s*"?(?:v|version )?([0-9]{1,18})"?\s*', re.IGNORECASE)
_CLOCK_ERROR = timedelta(minutes=1)


def parse_moment(text: str, zone: str | None = None) -> int | datetime:
    """Parse a version, or a past time such as `10min ago`. Unix time needs an `@`. Raises ValueError."""
    if version := _VERSION.fullmatch(text):
        return int(version[1])
    if (time := raftlog.parse_datetime(text, zone=zone)) > datetime.now(UTC) + _CLOCK_ERROR:
        raise ValueError(f"{time:%Y-%m-%d %H:%M:%S %Z} is in the future: check the date and the time zone")
    return time
