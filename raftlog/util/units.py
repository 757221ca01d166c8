"""Parses and formats durations and sizes, for all arguments, flags, settings, URLs and HTTP parameters."""

import math
import re
from contextlib import suppress
from datetime import timedelta
from typing import Final, NamedTuple, TypeAlias, overload

Duration: TypeAlias = timedelta | str | float
"""A `timedelta`, a text with a unit such as `"250ms"`, or a number of seconds."""

_SECONDS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "min": 60,
    "h": 3600,
    "d": 86_400,
    "w": 7 * 86_400,
    # The longest month and year, so that a retention rule never keeps less than the calendar says.
    "mo": 31 * 86_400,
    "y": 366 * 86_400,
}
_SPELLINGS: Final = {
    "ns": "nanosecond nanoseconds nsec",
    "us": "microsecond microseconds usec \u00b5s \u03bcs",
    "ms": "millisecond milliseconds msec msecs millis",
    "s": "second seconds sec secs",
    "min": "minute minutes m mins",
    "h": "hour hours hr hrs",
    "d": "day days",
    "w": "week weeks wk wks",
    "mo": "month months mon mons mos",
    "y": "year years yr yrs",
}
"""The other names of each unit; the first two are its singular and plural."""
_UNITS: Final = {name: unit for unit, names in _SPELLINGS.items() for name in (unit, *names.split())}

_NUMBER: Final = r"(?:\d{1,30}(?:\.\d*)?|\.\d+)"
_PART: Final = rf"({_NUMBER}) ?([^\W\d_]+)"
_ISO_UNITS: Final = ("y", "mo", "w", "d", "h", "min", "s")

_PREFIXES: Final = {"k": "kilo kibi", "m": "mega mebi", "g": "giga gibi", "t": "tera tebi", "p": "peta pebi"}


class CalendarDuration(NamedTuple):
    """A duration that keeps whole months separate from seconds, for calendar arithmetic."""

    months: int
    seconds: float


@overload
def to_seconds(duration: Duration) -> float: ...
@overload
def to_seconds(duration: Duration | None) -> float | None: ...
def to_seconds(duration: Duration | None) -> float | None:
    """Return the seconds of a duration that a Python program has passed. A number, or None, is returned as it is.

    Example:
        to_seconds(timedelta(minutes=1))  # 60.0
        to_seconds("250ms")  # 0.25

    Raises:
        ValueError: a text is not a duration with a unit.
    """
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    return parse_duration(duration, unit=None) if isinstance(duration, str) else duration


def parse_duration(text: str, *, unit: str | None = "s") -> float:
    """Return the seconds of a duration such as `90s`, `1h30m`, `1.5 hours`, `1:30:00` or `PT90M`.

    A month has 31 days, and a year 366.

    The units are `ns`, `us`, `ms`, `s`, `m` or `min`, `h`, `d`, `w`, `mo` and `y`. `6M`, `1y6m` and `1:30` are
    ambiguous, although flags that delete nothing read `6M` as minutes and warn.

    A bare number counts seconds, or the unit that a name such as `--days` says. Everywhere else, raftlog rejects it.

    Example:
        parse_duration("1h30m")  # 5400.0
        parse_duration("250", unit="ms")  # 0.25

    Args:
        unit: the unit of a bare number, or None to require a unit. A bare number may be negative or `inf`, so check
            the range of the result.

    Raises:
        ValueError: the text is not a duration, or is ambiguous like `6M`. The message says what to write.
    """
    if unit is not None:
        with suppress(ValueError):
            if not math.isnan(number := float(text)):
                return _seconds([(number, _UNITS[unit])])
    return _seconds(_duration_parts(text))


def unit_needed(name: str, number: float, former_unit: str) -> str:
    """Return the message that rejects a bare number from Python, which earlier releases read as `former_unit`."""
    return (
        f"{name} is the bare number {number}, and needs a unit: write timedelta({former_unit}={number}) for what "
        f'earlier releases made of it, or timedelta(seconds={number}) or "{number}s" if you mean seconds'
    )


def parse_calendar_duration(text: str) -> CalendarDuration:
    """Parse a duration with units like `parse_duration`, but leave the length of months and years to the calendar."""
    months, rest = 0, []
    for number, unit in _duration_parts(text):
        if unit in ("mo", "y") and (count := number * (12 if unit == "y" else 1)).is_integer():
            months += int(count)
        else:
            rest.append((number, unit))
    return CalendarDuration(months, _seconds(rest))


def format_duration(seconds: float) -> str:
    """Return a duration in words that `parse_duration` accepts, to the microsecond.

    Example:
        format_duration(5400)  # "1 hour 30 minutes"
    """
    micros, words = round(seconds * 1_000_000), []
    for unit in ("d", "h", "min", "s", "ms", "us"):
        count, micros = divmod(micros, round(_SECONDS[unit] * 1_000_000))
        if count:
            words.append(f"{count} {_SPELLINGS[unit].split()[count != 1]}")
    return " ".join(words) or "0 seconds"


def parse_size(text: str) -> int:
    """Return the bytes of a size. `64MB` counts in powers of 1000; `64MiB`, `64Mi` and `64M` in powers of 1024.

    A bare number means bytes. The prefixes are K, M, G, T and P in either case, and fractions work.

    Example:
        parse_size("1.5kB")  # 1500
        parse_size("4KiB")  # 4096

    Raises:
        ValueError: the text is not a size. The message says what to write.
    """
    factors = dict.fromkeys(("", "b", "byte", "bytes"), 1)
    for power, (letter, names) in enumerate(_PREFIXES.items(), 1):
        decimal, binary = names.split()
        factors |= dict.fromkeys((f"{letter}b", f"{decimal}byte", f"{decimal}bytes"), 1000**power)
        factors |= dict.fromkeys(
            (letter, f"{letter}i", f"{letter}ib", f"{binary}byte", f"{binary}bytes"), 1024**power
        )
    match = re.fullmatch(rf"({_NUMBER}) ?([a-z]*)", " ".join(text.lower().split()))
    if match is not None and match[2] in factors:
        whole, _, fraction = match[1].partition(".")
        size, rest = divmod(int(whole + fraction) * factors[match[2]], 10 ** len(fraction))
        if not (rest and factors[match[2]] == 1):  # `1.5` lacks its unit
            return int(size)
    raise ValueError(f"{text!r} is not a size: write bytes, or a number with a unit, such as 64MiB or 1.5GB")


def format_size(size: int) -> str:
    """Return a size as `parse_size` accepts it, rounded to one decimal.

    Example:
        format_size(1536)  # "1.5 KiB"
    """
    power = min(max(size.bit_length() - 1, 0) // 10, len(_PREFIXES))
    if power == 0:
        return f"{size} byte{'s' * (size != 1)}"
    return f"{size / 1024**power:.1f} {list(_PREFIXES)[power - 1].upper()}iB"


def _seconds(parts: list[tuple[float, str]]) -> float:
    # Dividing gives the nearest float: 9 / 1000 is 0.009, and 9 * 0.001 is not.
    return math.fsum(
        number * _SECONDS[unit] if _SECONDS[unit] >= 1 else number / round(1 / _SECONDS[unit])
        for number, unit in parts
    )


def _duration_parts(original: str) -> list[tuple[float, str]]:
    """Split a duration into numbers and their units."""
    text = " ".join(original.split())
    # ISO 8601, such as `PT90M`.
    date, time = ("".join(f"(?:({_NUMBER}){letter})?" for letter in letters) for letters in ("YMWD", "HMS"))
    if (match := re.fullmatch(f"P{date}(?:T{time})?", text.upper().replace(",", "."))) and match.lastindex:
        return [
            (float(amount), unit) for amount, unit in zip(match.groups(), _ISO_UNITS, strict=True) if amount
        ]
    # Clock notation, such as `1:30:00`.
    if match := re.fullmatch(r"(\d{1,9}):([0-5]\d)(?::([0-5]\d(?:\.\d+)?))?", text):
        first, second, third = match.groups()
        if third is None:
            raise ValueError(f"{original!r} is ambiguous: write {first}h{second}min or {first}min{second}s")
        return [(float(first), "h"), (float(second), "min"), (float(third), "s")]

    # Numbers with units, such as `1h30m` or `an hour and 5 minutes`.
    text = re.sub(r"\ban? ", "1 ", re.sub(r",? and |, ", " ", text, flags=re.IGNORECASE), flags=re.IGNORECASE)
    parts = re.findall(_PART, text) if re.fullmatch(f"(?:{_PART} ?)+", text) else []
    units = [_UNITS.get(name.lower(), "") for _, name in parts]
    if not parts or "" in units:
        raise ValueError(
            f"{original!r} is not a duration: write a number with ms, s, min, h, d, w, mo or y, such as 90s or 1h30m"
        )
    for position, (number, name) in enumerate(parts):
        # Other backup tools write months as `6M`, or as the `m` of `1y6m` and `6m15d`.
        is_in_place_of_months = units[position - 1 : position] == ["y"] or {"w", "d"} & set(
            units[position + 1 :]
        )
        if (name == "M" and "h" not in units[:position]) or (name == "m" and is_in_place_of_months):
            raise ValueError(
                f"{original!r} is ambiguous: write {number}mo for {number} months, or {number}min for {number} minutes"
            )
    return [(float(number), unit) for (number, _), unit in zip(parts, units, strict=True)]
