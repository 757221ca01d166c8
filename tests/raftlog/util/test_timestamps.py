"""Points in time as people and programs write them."""

import time
from datetime import UTC, datetime
from email.utils import format_datetime
from random import Random

import pytest

from raftlog.cli.output import utc_date
from raftlog.util.timestamps import Day, as_datetime, micros, parse_time, time_in_words, time_text

NOW = datetime(2026, 5, 1, 20, 30, tzinfo=UTC)
HOUR = 3_600_000_000


@pytest.fixture(autouse=True)
def set_zone(monkeypatch):
    def set_zone(name: str) -> None:
        patch.setenv("TZ", name)
        time.tzset()

    with monkeypatch.context() as patch:
        set_zone("Europe/Berlin")
        yield set_zone
    time.tzset()


def utc(text: str) -> int:
    return micros(datetime.fromisoformat(f"{text}Z"))


SPELLINGS = {
    "2026-05-01 12:04": """
        2026-05-01-14:04 | 2026-05-01_14-04 | 2026-05-01-1404 | 20260501-1404 | 202605011404 | 2026/05/01 14:04
        2026-05-0114:04 | 2026-05-01t12:04z | 14:04 | today 2:04pm | 2:04 P.M. | 14:04 CEST | 14:04 europe/paris
        1 May 2026 14:04 | May 1st, 2026 at 2:04 PM | 01.05.2026 14:04 | 01-May-2026 14:04 | 14:04 2026-05-01
        2026-05-01 08:04 EDT | 2026-05-01 08:04-04 | 2026-05-01T08:04:00-0400 | 8:04 AM America/New_York
        2026-05-01 14:04 UTC+2 | 14:04 GMT +02:00 | 2026-05-01 17:34+05:30 | 07:04 Etc/GMT+5
        2026-05-01T14:04+02:00[Europe/Paris] | 2026-05-01 14:04:00 +0200 CEST | 2026-05-01 20:04 CST +08:00
        1777637040 | @1777637040 | 1777637040000 | 00001777637040000000 | 1777637040000000000 | 1777637040.0
        Fri May  1 14:04:00 CEST 2026 | Fri May  1 12:04:00 UTC 2026 | Fri, 01 May 2026 14:04:00 +0200
        Fri 01 May 2026 02:04:00 PM CEST | Fri May  1 02:04:00 PM CEST 2026 | Fri May 1 09:04:00 -03 2026
        2026-05-01T12-04-00Z | /backups/2026-05-01T12-04-00Z.backup | 20260501T120400Z | 8h26m ago
    """,
    "2026-04-30 17:17": "yesterday 7:17 PM | 7:17pm yesterday | 30/04/2026 19:17 | 4/30/2026 19:17",
    "2026-04-30 22:00": "12 AM | 2026-04-30 24:00",
    "2026-05-01 10:00": "12pm | noon",
    "2026-01-15 13:00": "2026-01-15 14:00 CET | 2026-01-15 5:00 PST | 15 Jan 2026 8am est",
    "2026-10-25 00:30": "2026-10-25 02:30 CEST | 2026-10-24 20:30 EDT",
    "2026-10-25 01:30": "2026-10-25 02:30 CET | 2026-10-25 03:30 EET",
    "2025-11-01 21:30": "6mo ago",
    "2025-05-01 20:30": "a year ago",
}


@pytest.mark.medium
@pytest.mark.parametrize("expected", SPELLINGS)
def test_times(expected: str) -> None:
    texts = [each for line in SPELLINGS[expected].strip().splitlines() for each in line.split("|")]
    assert {text: parse_time(text, NOW) for text in texts} == dict.fromkeys(texts, utc(expected))


@pytest.mark.parametrize(
    "text, start, hours",
    [
        ("2026-05-01", "2026-04-30 22:00", 24),
        ("20260501", "2026-04-30 22:00", 24),
        ("Sept 3, 2026", "2026-09-02 22:00", 24),
        ("yesterday utc", "2026-04-30 00:00", 24),
        ("yesterdayZ", "2026-04-30 00:00", 24),
        ("2026-05-01T-05:00", "2026-05-01 05:00", 24),
        ("2026-05-01Z", "2026-05-01 00:00", 24),
        ("2026-05-01+02:00", "2026-04-30 22:00", 24),
        ("2026-05-01 -05:00", "2026-05-01 05:00", 24),
        ("2026-03-29", "2026-03-28 23:00", 23),
        ("2026-10-25", "2026-10-24 22:00", 25),
        ("2026-03-08 America/Havana", "2026-03-08 05:00", 23),  # no midnight
        ("2026-11-01 America/Havana", "2026-11-01 04:00", 25),  # two midnights
    ],
)
def test_a_date_is_a_whole_day(text: str, start: str, hours: int) -> None:
    assert parse_time(text, NOW) == Day(utc(start), utc(start) + hours * HOUR - 1)


@pytest.mark.parametrize(
    "text, says",
    [
        ("01/02/2026", "2026-01-02 for 2 January or 2026-02-01 for 1 February"),
        ("2026-01-15 14:00 CST", r"CST is ambiguous.*\+0800 or -0600"),
        ("2026-01-15 14:00 IST", r"\+0200 or \+0530"),
        ("2026-07-15 14:00 CET", r"\+0100 or \+0200"),
        ("2026-10-25 02:30", r"clocks were changed.*\+0200 or \+0100"),
        ("2026-03-29 02:30", r"clocks were changed.*\+0100 or \+0200"),
        ("2026-11-01 01:30 America/New_York", "-0400 or -0500"),
        ("2026050114", "@2026050114 for Unix time, or 20260501T14"),
        ("6M ago", "6 months"),
        ("Mon May 1 14:04:00 2026", "is a Friday"),
        ("14:04 +0200 UTC", "different time zones"),
        ("14:00-14:10", "no time zone has the offset"),
        ("14:04 Europe/Nowhere", "not a time zone"),
        ("14:04 XYZ", "not a time zone"),
        ("13:00 PM", "1..12"),
        *(
            (text, "no moment")
            for text in ("", "UTC", "monday", "May 1", "1/2/26", "1404", "10:00 11:00", "24:01")
        ),
    ],
)
def test_unclear_times_are_rejected(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        parse_time(text, NOW)


@pytest.mark.medium
@pytest.mark.parametrize(
    "zone",
    [
        "UTC",
        "Europe/Dublin",
        "Asia/Kolkata",
        "America/Chicago",
        "America/Sao_Paulo",
        "Asia/Kathmandu",
        "XXX-2",
    ],
)
def test_what_we_and_date_print_parses_back(zone: str, set_zone) -> None:
    set_zone(zone)
    random = Random(zone)
    for _ in range(40):
        at = random.randrange(10**15, 4 * 10**15)
        local = as_datetime(at)
        assert parse_time(time_in_words(at)) == at
        assert parse_time(time_text(at)) == at - at % 1000
        for text in (utc_date(at), format_datetime(local), f"{local:%a %b %e %H:%M:%S %Z %Y}"):
            assert parse_time(text) == at - at % 1_000_000, text


@pytest.mark.medium
def test_garbled_text_is_parsed_or_rejected() -> None:
    random, words = Random(1), " ".join(SPELLINGS.values()).replace("/", " ").split()
    for _ in range(500):
        text = random.choice(" -+:").join(random.sample(words, random.randint(1, 3)))
        try:
            assert isinstance(parse_time(text, NOW), int | Day)
        except ValueError as error:
            assert "is no moment" in str(error)  # noqa: PT017


def test_a_number_beyond_the_calendar_is_shown_as_it_is() -> None:
    assert time_text(2**62) == f"{2**62} microseconds after 1970"
