"""Durations and sizes as people write them, and the rule that every flag uses these parsers."""

import re
from collections.abc import Iterator
from random import Random

import click
import pytest
from sqlalchemy import make_url

from jepsen_like.cli import app as laboratory
from raftlog import Level, parse_duration, parse_size
from raftlog.cli.app import app
from raftlog.cli.parameters import SizeType, WholeDuration
from raftlog.extend import Seconds
from raftlog.util.units import format_duration, format_size
from statemachines.sql.sqlalchemy_dialect import RaftlogDialect
from tests.support import ROOT

DAY = 86_400


@pytest.mark.parametrize(
    "seconds, texts",
    [
        (0.009, ["9ms", "9000us", "9000µs", "9000000ns", ".009", "9e-3", "9 MS"]),
        (90, ["90", "90s", " 90\u00a0Seconds ", "1.5min", "1m30s", "0:01:30", "PT1M30S", "pt1,5m"]),
        (360, ["6m", "6min", "6MIN", "6 mins", "PT6M"]),
        (3600, ["an hour", "1H", "1hr"]),
        (5400, ["1h30m", "1H30M", "1 hour 30 minutes", "1 hour, 30 minutes", "1 hour and 30 min", "1.5h"]),
        (14 * DAY, ["2w", "14d", "P2W", "P13DT24H", "2 weeks"]),
        (186 * DAY, ["6mo", "6 months", "P6M"]),
        (366 * DAY, ["1y", "a year", "P1Y"]),
    ],
)
def test_durations(seconds: float, texts: list[str]) -> None:
    assert {text: parse_duration(text) for text in texts} == dict.fromkeys(texts, seconds)


@pytest.mark.parametrize(
    "says, texts",
    [
        ("6mo for 6 months, or 6min for 6 minutes", ["6M", "6 M", "1y6m", "6m15d", "1y6M"]),
        ("1h30min or 1min30s", ["1:30"]),
        (
            "not a duration",
            ["", "nan", "h", "1h30", "1,5h", "-1h", "1h-5m", "6x", "P", "PT", "9" * 400 + "s"],
        ),
    ],
)
def test_unclear_durations_are_rejected(says: str, texts: list[str]) -> None:
    for text in texts:
        with pytest.raises(ValueError, match=says):
            parse_duration(text)


@pytest.mark.parametrize(
    "size, texts",
    [
        (512, ["512", "512B", "512 bytes", "0.5K"]),
        (64_000_000, ["64MB", "64 mb", "64 megabytes", "0.064GB"]),
        (64 << 20, ["64MiB", "64M", "64m", "64Mi", "64 mib", "65536K"]),
        ((1 << 60) + 1, [str((1 << 60) + 1)]),
    ],
)
def test_sizes(size: int, texts: list[str]) -> None:
    assert {text: parse_size(text) for text in texts} == dict.fromkeys(texts, size)


@pytest.mark.parametrize("text", ["", "MB", "-1", "1.5", "1,5GB", "3ZiB", "64Mbit", "inf"])
def test_unclear_sizes_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="not a size"):
        parse_size(text)


def test_what_we_print_parses_back() -> None:
    random = Random(1)
    for _ in range(300):
        number = random.randrange(10 ** random.randint(1, 15))
        assert round(parse_duration(format_duration(number / 1e6)) * 1e6) == number
        assert parse_size(format_size(number)) == pytest.approx(number, rel=0.05)


def test_a_bare_number_keeps_the_unit_of_its_flag_unless_that_is_milliseconds() -> None:
    milliseconds, days = WholeDuration("milliseconds", 1), WholeDuration("days", 1)
    assert [milliseconds(each) for each in ("250ms", "0.25s")] == [250] * 2
    for bare in ("250", 250):
        with pytest.raises(click.BadParameter, match="write 250ms"):
            milliseconds(bare)
    assert [days(each) for each in ("14", "2w")] == [14, 14]
    for text in ("36h", "inf", "0"):
        with pytest.raises(click.BadParameter):
            days(text)


def test_levels_and_urls_take_durations() -> None:
    assert Level.parse("bounded:500ms") == Level.parse("bounded:0.5")
    url = make_url("raftlog://127.0.0.1:1?timeout=1m30s")
    assert RaftlogDialect().create_connect_args(url)[1] == {"timeout": 90}


def parameters(command: click.Command) -> Iterator[tuple[str, click.Parameter]]:
    yield from ((f"{command.name} {each.opts[-1]}", each) for each in command.params)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from parameters(command.get_command(context, name))


def test_a_capital_m_is_rejected_only_where_minutes_for_months_would_lose_something(capsys) -> None:
    assert Seconds()("5M") == 300
    assert "write 5min, or 5mo for months" in capsys.readouterr().err
    flags = [each for _, each in parameters(app) if each.opts[-1] in ("--ttl", "--keep", "--every")]
    flags = [each for each in flags if not each.is_flag]
    assert len(flags) >= 5
    for flag in flags:
        with pytest.raises(click.BadParameter, match="6mo for 6 months, or 6min"):
            flag.type("6M")


def test_no_flag_bypasses_the_parsers() -> None:
    """A flag's name or help gives a duration or a size away; so does the type float, unless it is a rate."""
    names = r"\b(timeout|ttl|wait|every|interval|age|delay|grace|patience|days|hours|seconds|ms|bytes|size|until)$"
    helps = r"(?i)\b((milli)?seconds|minutes|hours|days|bytes|[kmg]ib|how long|so long)\b"
    plain = (click.types.IntParamType, click.types.FloatParamType, click.types.StringParamType)
    bypassing = {
        name
        for name, each in (*parameters(app), *parameters(laboratory))
        if isinstance(each.type, plain) and not isinstance(each.type, Seconds | WholeDuration | SizeType)
        if isinstance(each.type, click.types.FloatParamType)
        or re.search(names, name)
        or re.search(helps, getattr(each, "help", None) or "")
    }
    assert bypassing == {
        "serve --initial-size",
        "real --rate",
        "against --rate",
        "drift --rate",
        "squall --loss",
        "lose_request --share",
        "lose_response --share",
    }  # counts, rates and shares


def test_no_http_parameter_or_variable_bypasses_the_parsers() -> None:
    bypass = re.compile(r"float\((request\.query|request\.headers|os\.environ|os\.getenv)")
    files = [
        file for each in ("raftlog", "statemachines", "jepsen_like") for file in (ROOT / each).rglob("*.py")
    ]
    assert [file for file in files if bypass.search(file.read_text(encoding="utf-8"))] == []
