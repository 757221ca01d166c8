"""Moments as people write them."""

import time
from datetime import UTC, datetime

import pytest

from raftlog.recovery.archive.moments import LATEST, CommandRef, Moment, micros, moment_of, time_text

NOW = datetime(2026, 5, 1, 22, 30, tzinfo=UTC)
"""It is the second of May in Berlin."""


@pytest.fixture(autouse=True)
def in_berlin(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    "text, utc",
    [
        ("2026-05-01 14:04", "2026-05-01 12:04"),
        ("2026-01-01T14:04:05,25", "2026-01-01 13:04:05.25"),
        ("2026-05-01t14:04z", "2026-05-01 14:04"),
        ("  2026-05-01\u00a014:04  UTC ", "2026-05-01 14:04"),
        ("2026-10-25 02:30 +0100", "2026-10-25 01:30"),
        ("2026-05-01", "2026-04-30 22:00"),
        ("0:15", "2026-05-01 22:15"),
        ("Yesterday 9:04", "2026-05-01 07:04"),
        ("yesterday 9:04 utc", "2026-04-30 09:04"),
        ("10min ago", "2026-05-01 22:20"),
        ("1.5 Hours ago", "2026-05-01 21:00"),
    ],
)
def test_a_time_is_local_unless_it_says_otherwise(text, utc) -> None:
    moment = moment_of(text, NOW)
    assert moment == Moment(micros(datetime.fromisoformat(f"{utc}Z"))) == moment_of(time_text(moment.time))


def test_commands_and_the_latest_moment() -> None:
    assert moment_of("Before SQL:12.3") == Moment(command=CommandRef("sql", 12, 3))
    assert moment_of("after 12") == Moment(command=CommandRef("", 12, 0), after=True)
    assert moment_of("now") == LATEST


@pytest.mark.parametrize(
    "text, says",
    [
        ("2026-10-25 02:30", r"clocks were changed then, so add the offset: \+0200 or \+0100"),
        ("2026-03-29 02:30", "clocks were changed"),
        ("01/05/2026", "ambiguous"),
        ("", "write "),
        ("1404", "write "),
        ("2026-02-30", "day"),
        ("25:00", "hour"),
        ("5 ago", "write a number with"),
        ("999999999w ago", "is no moment"),
        ("before", "is not a command"),
        ("before sql:0.0", "is not a command"),
    ],
)
def test_what_is_unclear_is_refused(text, says) -> None:
    with pytest.raises(ValueError, match=says):
        moment_of(text, NOW)
