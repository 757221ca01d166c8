"""In a command, every clock gives the log's time, and the local time zone is UTC."""
# ruff: noqa: DTZ001, DTZ002, DTZ005, DTZ006, DTZ011, DTZ012, PLW0108

import dataclasses
import os
import queue
import threading
import time
from datetime import UTC, date, datetime, timedelta, timezone
from email.utils import formatdate
from random import Random
from time import time as seconds_now
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from raftlog.machine.sandbox import calls
from raftlog.machine.sandbox.calls import OutsideEffect
from tests.raftlog.machine.sandbox.support import NOW, Host

NAIVE = datetime(2023, 11, 14, 22, 13, 20, 123456)
AWARE = NAIVE.replace(tzinfo=UTC)


class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)


class Struct(msgspec.Struct):
    at: date = msgspec.field(default_factory=date.today)


@dataclasses.dataclass
class Record:
    at: float = dataclasses.field(default_factory=time.time)


class Moment(datetime):
    pass


READINGS = {
    "time": (lambda: time.time(), NOW / 1e6),
    "imported": (lambda: seconds_now(), NOW / 1e6),
    "time_ns": (lambda: time.time_ns(), NOW * 1000),
    "realtime": (lambda: time.clock_gettime_ns(time.CLOCK_REALTIME), NOW * 1000),
    "now": (lambda: datetime.now(), NAIVE),
    "now in a zone": (
        lambda: datetime.now(tz=ZoneInfo("Asia/Tokyo")).isoformat(),
        "2023-11-15T07:13:20.123456+09:00",
    ),
    "subclass": (lambda: (type(now := Moment.now(UTC)), now), (Moment, AWARE)),
    "today": (lambda: (date.today(), datetime.today()), (NAIVE.date(), NAIVE)),
    "gmtime": (lambda: time.gmtime()[:6], NAIVE.timetuple()[:6]),
    "localtime": (lambda: time.localtime()[:6], NAIVE.timetuple()[:6]),
    "texts": (lambda: {time.ctime(), time.asctime()}, {"Tue Nov 14 22:13:20 2023"}),
    "strftime": (lambda: time.strftime("%H %Z %z %s %%s"), "22 UTC +0000 1700000000 %s"),
    "os.times": (lambda: os.times().elapsed == time.monotonic(), True),
    "zone of a tuple": (lambda: time.strftime("%Z %z", NAIVE.utctimetuple()), "UTC +0000"),
    "constants": (
        lambda: (time.timezone, time.altzone, time.daylight, time.tzname),
        (0, 0, 0, ("UTC", "UTC")),
    ),
    "library": (lambda: formatdate(localtime=True), "Tue, 14 Nov 2023 22:13:20 +0000"),
    "factories": (lambda: (Model().at, Struct().at, Record().at), (NAIVE, NAIVE.date(), NOW / 1e6)),
}


@pytest.mark.parametrize("name", READINGS)
def test_a_command_reads_the_time_of_its_entry(name, set_zone):
    set_zone("America/St_Johns")
    read, expected = READINGS[name]
    assert Host().command(read) == expected


def test_clocks_for_durations_leave_out_the_time_between_leaders():
    def read():
        names = ("monotonic", "perf_counter", "process_time", "thread_time")
        in_ns = {getattr(time, f"{name}_ns")() for name in names} | {
            time.clock_gettime_ns(time.CLOCK_MONOTONIC)
        }
        return in_ns, {getattr(time, name)() for name in names}

    host = Host()
    host.applier._clock.offset = 5_000_000
    assert host.command(read) == ({(NOW - 5_000_000) * 1000}, {(NOW - 5_000_000) / 1e6})


def test_conversions_give_what_a_host_in_utc_gives(set_zone):
    def convert():
        naive, other = datetime.fromtimestamp(seconds), timezone(timedelta(hours=3))
        fields = (*naive.timetuple()[:1], naive.month + 12, naive.day + 30, 25, 61, 0, 0, 0, -1)
        return [
            naive, date.fromtimestamp(seconds), datetime.fromtimestamp(seconds, tz=other).isoformat(),
            naive.timestamp(),
            naive.astimezone().isoformat(), naive.astimezone().tzname(), naive.astimezone(other).isoformat(),
            naive.replace(tzinfo=other).astimezone().isoformat(), time.localtime(seconds),
            time.localtime(seconds).tm_zone,
            time.ctime(seconds), time.mktime(fields), time.strftime("%c %s", time.localtime(seconds)),
        ]  # fmt: skip

    random, host = Random(1), Host()
    for _ in range(50):
        seconds = random.uniform(-2e9, 4e9)
        set_zone("UTC")
        expected = convert()
        set_zone("Australia/Lord_Howe")
        assert host.command(convert) == host.query(convert) == expected != convert(), seconds


def test_a_query_sees_the_present_on_the_clocks_of_commands():
    def read():
        return time.time_ns() // 1000, time.monotonic_ns() // 1000

    host = Host()
    host.applier._clock.offset = 7
    wall, monotonic = host.command(read)
    host.applier.queries.wall_clock = lambda: NOW + 500
    assert host.query(read) == (wall + 500, monotonic + 500)
    host.applier.queries.wall_clock = lambda: NOW - 500
    assert host.query(read) == (wall, monotonic), "time must not seem to run backwards"


@pytest.mark.parametrize(
    "wait",
    [lambda: None, lambda: time.sleep(0.001), lambda: threading.Event().wait(0.001)],
    ids=["busy", "sleep", "event"],
)
def test_a_loop_that_waits_for_the_clock_fails(wait, monkeypatch):
    def spin():
        end = time.monotonic() + 0.01
        while time.monotonic() < end:
            wait()
            rounds.append(1)

    monkeypatch.setattr(calls, "MAX_CLOCK_READS", 1000)
    host, rounds = Host(), []
    error = host.command(spin)
    assert isinstance(error, OutsideEffect)
    assert "spin (test_clocks.py, line" in str(error) or "<lambda> (test_clocks.py, line" in str(error)
    assert "context.call_after" in str(error)
    assert len(rounds) == (999 if "over 1,000 times" in str(error) else 1)
    assert host.applier.machine.runs == 0


def test_the_limit_of_readings_is_for_each_command(monkeypatch):
    monkeypatch.setattr(calls, "MAX_CLOCK_READS", 10)
    assert Host().entry(*[lambda: len([time.time() for _ in range(10)])] * 3) == [10] * 3


def test_sleeps_and_timeouts_end():
    def wait():
        began = time.monotonic()
        time.sleep(0)
        time.sleep(0)
        with pytest.raises(queue.Empty):
            queue.Queue().get(timeout=0.001)
        return time.monotonic() - began

    assert Host().command(wait) == 0
