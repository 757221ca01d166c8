"""`Moment`: a point in a cluster's history, given as a time or relative to a command, and its parser."""

import re
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from raftlog.core.ids import Index, Micros
from raftlog.util.timestamps import Day, parse_time, time_in_words
from raftlog.util.timestamps import as_datetime as as_datetime
from raftlog.util.timestamps import micros as micros
from raftlog.util.timestamps import time_text as time_text
from raftlog.util.units import parse_duration

_COMMAND = re.compile(r"(?:([a-z][a-z0-9_-]*(?:~\d{1,4})?(?:\.\d{1,4})?):)?(\d{1,19})(?:\.(\d{1,5}))?")


class CommandRef(NamedTuple):
    """A reference to a command in the log.

    For example, `sql:1234.0` is the first command in entry 1234 of the state machine `sql`. Each shard
    has its own log, as in `carts.3:1234.0`.
    """

    machine: str
    """The state machine's name. Empty if it follows from the context."""
    entry: Index
    ordinal: int

    def __str__(self) -> str:
        return f"{self.machine}{':' if self.machine else ''}{self.entry}.{self.ordinal}"

    @classmethod
    def parse(cls, text: str) -> CommandRef:
        """Parse a reference such as `sql:1234.0`. Raises ValueError."""
        if (match := _COMMAND.fullmatch(text.strip().lower())) is None or not int(match[2]):
            raise ValueError(
                f"{text!r} is not a command id: write it as `raftlog history list` does, such as sql:1234.0"
            )
        return cls(match[1] or "", int(match[2]), int(match[3] or 0))


class Moment(msgspec.Struct, frozen=True):
    """A point in a cluster's history: a time, just before or after a command, or (with neither) the latest point."""

    time: Micros | None = None
    """A log time. The moment includes the commands that have exactly this time."""
    command: CommandRef | None = None
    after: bool = False
    """Whether the moment is just after `command`, rather than just before it."""

    def __str__(self) -> str:
        if self.command is not None:
            return f"{'after' if self.after else 'before'} {self.command}"
        return "latest" if self.time is None else time_text(self.time)

    def in_words(self) -> str:
        """Describe the moment so that a misreading stands out, with the weekday and the time zone."""
        if self.time is not None:
            return time_in_words(self.time)
        return "the latest moment" if self.command is None else f"the moment {self}"


LATEST: Final = Moment()


def moment_of(given: Moment | Day | datetime | str, now: datetime | None = None) -> Moment:
    """Parse a moment. A date means the start of that day, and a time without a zone is in the host's zone.

    Raises:
        ValueError: the text is not a moment, or is ambiguous.
    """
    parsed = moment_or_day(given, now)
    return Moment(parsed.start) if isinstance(parsed, Day) else parsed


def moment_or_day(given: Moment | Day | datetime | str, now: datetime | None = None) -> Moment | Day:
    """Parse the end of a range like `moment_of`, but leave it to the caller which end of a day a date means."""
    if isinstance(given, Moment | Day):
        return given
    if isinstance(given, datetime):
        return Moment(micros(given))
    word, _, rest = " ".join(given.lower().split()).partition(" ")
    if word in ("latest", "now") and not rest:
        return LATEST
    if word in ("before", "after"):
        return Moment(command=CommandRef.parse(rest), after=word == "after")
    parsed = parse_time(given, now)
    return parsed if isinstance(parsed, Day) else Moment(parsed)


def parse_micros(text: str) -> Micros:
    """Parse a duration with a unit into microseconds. Raises ValueError."""
    return round(parse_duration(text, unit=None) * 1_000_000)
