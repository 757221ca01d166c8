"""Destructive commands say what they understood and what they removed, and `--dry-run` changes nothing."""

import json
import shutil
import time
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.processes import raftlog, succeed

DAY = "2023-11-14"
"""The sample archive has three commands of that day, from 22:13:21 to 22:13:32 UTC."""


@pytest.fixture
def place(tmp_path, monkeypatch, archived_tally):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield shutil.copytree(ROOT / "tests/raftlog/recovery/archive/format-1", tmp_path / "archive")
    time.tzset()


def sizes(folder: Path) -> dict[Path, int]:
    return {each: each.stat().st_size if each.is_file() else 0 for each in folder.rglob("*")}


def test_forget_reports_what_it_removes_and_a_dry_run_predicts_that(place) -> None:
    before, words = sizes(place), ("archive", "forget", place, "--until", f"{DAY} 11:13:31 PM")
    said = succeed(*words, "--dry-run")
    assert (
        "would forget all state machines from the beginning to Tuesday 14 November 2023 23:13:31 CET (UTC+01:00)"
        in said
    )
    predicted = json.loads(succeed(*words, "--dry-run", "--json"))["removed"]
    assert sizes(place) == before
    removed = json.loads(succeed(*words, "--yes", "--json"))["removed"]
    gone = before.keys() - sizes(place).keys()
    assert removed == predicted
    assert (removed["files"], removed["bytes"], removed["entries"]) == (6, sum(map(before.get, gone)), 4)
    assert [(each["from"], each["until"]) for each in removed["ranges"]] == [
        (f"{DAY} 23:13:21.104+01:00", f"{DAY} 23:13:32.113+01:00")
    ]


def test_forget_from_a_day_until_that_day_forgets_the_day(place) -> None:
    said = succeed("archive", "forget", place, "--from", DAY, "--until", DAY, "--yes")
    assert "23:59:59.999999 CET" in said
    assert not list(place.glob("groups/0/entries/*"))


def test_forget_until_a_day_never_removes_that_day(place) -> None:
    before = sizes(place)
    for start in ((), ("--from", "2023-11-13")):
        done = raftlog("archive", "forget", place, *start, "--until", DAY, "--yes")
        assert (done.code, "to forget the day too" in done.err) == (2, True), done
    assert sizes(place) == before
    said = succeed("archive", "forget", place, "--until", "2023-11-15", "--yes")
    assert "the day of --until is kept" in said
    assert "lost its last snapshot" in said


def test_forget_warns_of_a_range_in_the_future(place) -> None:
    assert "ends in the future" in succeed("archive", "forget", place, "--until", "2200-01-01", "--dry-run")


def test_forget_does_not_report_success_while_parts_stay(place) -> None:
    max(place.glob("groups/0/snapshots/*")).write_bytes(b"damaged")
    done = raftlog("archive", "forget", place, "--until", f"{DAY} 23:13:31", "--yes")
    assert (done.code, "Parts of the snapshots to forget stay" in done.err) == (5, True), done


def test_a_dry_run_of_keep_needs_no_cluster_and_changes_nothing(place) -> None:
    before, words = sizes(place.parent), ("archive", "127.0.0.1:1", "--dry-run", "--to")
    said = succeed(*words, place, "--keep", "6mo", "--keep", "1y/1d")
    assert "keeps every moment of the last 186 days, now since " in said
    assert "one moment every 1 day (at midnight UTC) for 366 days" in said
    assert "would remove 7 files" in said
    assert "would remove nothing" in succeed(*words, place, "--keep", "200y")
    assert "would remove nothing" in succeed(*words, place.with_name("new"), "--keep", "1d")
    assert sizes(place.parent) == before


@pytest.mark.parametrize("target", ["--dir", "--data-dir", "--to"])
def test_a_dry_run_of_restore_names_the_moment_and_changes_nothing(place, target) -> None:
    before = sizes(place.parent)
    said = succeed("restore", place, "--at", "1700000005", target, place.with_name("new"), "--dry-run")
    assert said.startswith("restores to Tuesday 14 November 2023 23:13:25 CET (UTC+01:00)\n")
    assert sizes(place.parent) == before


@pytest.mark.parametrize("start", [(), ("--from", DAY)])
def test_history_until_a_day_includes_that_day(place, start) -> None:
    done = raftlog("history", "list", "--in", place, "--no-answers", *start, "--until", DAY)
    assert len(done.out.splitlines()) == 3, done
    assert "00:00:00 CET (UTC+01:00) until Tuesday 14 November 2023 23:59:59.999999 CET" in done.err
