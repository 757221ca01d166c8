"""The SQL generation that differs from Django's SQLite backend: time zones, and quoting for the query log."""

import re
import sqlite3
from base64 import b64encode
from functools import cache
from importlib import resources
from pathlib import Path
from typing import Any
from zlib import compress
from zoneinfo import TZPATH, ZoneInfoNotFoundError

from django.db.backends.sqlite3.operations import DatabaseOperations

_OFFSET = re.compile(r"(.*?)([-+]\d\d?(?::?\d\d)?)?", re.ASCII)
_V1_HEADER = b"TZif2" + bytes(39)
"""The header of an empty version 1 block in a TZif file."""


class RaftlogOperations(DatabaseOperations):
    """Operations that embed time zone rules in statements, because the nodes' tz databases may differ."""

    def _convert_tznames_to_sql(self, tzname: str | None) -> tuple[str | None, str | None]:
        name, connection_zone = super()._convert_tznames_to_sql(tzname)
        return (name, connection_zone) if name is None else (zone_rules(name), zone_rules(connection_zone))

    def _quote_params_for_last_executed_query(self, params: Any) -> tuple[str, ...]:
        """Quote parameters for Django's query log locally, without a request to a node."""
        connection = sqlite3.Connection(":memory:")
        try:
            return tuple(connection.execute("select quote(?)", (param,)).fetchone()[0] for param in params)
        finally:
            connection.close()


@cache
def zone_rules(name: str) -> str:
    """Encode a time zone for the nodes' SQL functions: `UTC` or this host's compressed TZif data, plus any offset.

    Raises:
        ZoneInfoNotFoundError: this host's tz database lacks the zone.
    """
    match = _OFFSET.fullmatch(name)
    assert match is not None, "the pattern matches every string"
    zone, offset = match[1], match[2] or ""
    if zone in ("", "UTC"):
        return f"UTC{offset}"  # the nodes would add a bare offset to the connection's zone
    try:
        content, offset = _read(name), ""  # in `Etc/GMT+5` the number belongs to the name, and means west
    except ZoneInfoNotFoundError:
        content = _read(zone)
    if content[4:5] >= b"2":  # drop the version 1 block, which only duplicates the data
        counts = [int.from_bytes(content[at : at + 4], "big") for at in range(20, 44, 4)]
        utc, standard, leaps, times, types, letters = counts
        content = _V1_HEADER + content[44 + utc + standard + 8 * leaps + 5 * times + 6 * types + letters :]
    return f"TZif:{b64encode(compress(content, 9)).decode()} {offset}".rstrip()


def _read(zone: str) -> bytes:
    for folder in TZPATH:
        if (file := Path(folder, zone)).is_file():
            return file.read_bytes()
    try:
        return resources.files("tzdata").joinpath("zoneinfo", zone).read_bytes()
    except ImportError, OSError:
        raise ZoneInfoNotFoundError(f"No time zone found with key {zone}") from None
