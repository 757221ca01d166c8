"""`make check` runs all checks, and fails if any check fails."""

import os
import pathlib
import shutil

import pytest

from tests.support import ROOT
from tests.support.processes import run_program
from tests.tooling import check


def test_a_failed_check_is_named_and_the_others_still_run(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    planned = {"first": ["-c", "raise SystemExit('torn')"], "second": ["-c", "print('unseen')"]}
    monkeypatch.setattr(check, "checks", lambda code: planned)
    assert check.main([]) == 1
    sentences = capsys.readouterr().out
    assert "make check failed: first." in sentences
    assert "torn" in sentences
    assert "second            ok" in sentences
    assert "unseen" not in sentences


def test_check_succeeds_if_no_part_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "checks", lambda code: {"only": ["-c", "pass"]})
    assert check.main([]) == 0


def test_no_check_writes_to_the_sources() -> None:
    commands = check.checks(["raftlog"])
    assert "--check" in commands["format"]
    assert "--no-fix" in commands["lint"]
    assert not any("--write" in arguments for arguments in commands.values())


@pytest.mark.parametrize("failing, code", [("none", 0), ("check", 1), ("test-sample", 1), ("test-rest", 1)])
def test_ci_runs_every_part_and_fails_when_one_fails(tmp_path: pathlib.Path, failing: str, code: int) -> None:
    make = tmp_path / "make"
    times = '[ "$1" = test-sample ] && echo times >"$FILE_TIMES"'
    make.write_text(
        f'#!/bin/sh\nshift 4\necho "ran $*"\n{times}\n[ "$1" != {failing} ]\n'
    )  # after the options
    make.chmod(0o755)
    for program in ("micromamba", "apt-get", "id"):  # or the test would install programs
        (tmp_path / program).symlink_to(shutil.which("false"))
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    done = run_program(["bash", str(ROOT / ".ci" / "run")], env={**os.environ, "PATH": path})
    assert done.returncode == code
    parts = ["check site", "test-sample test-lowest test-spaced", "rehearse sim", "test-rest"]
    ends = [f"make {part}: exit code {int(part.split()[0] == failing)}" for part in parts]
    lines = [line.partition(" after ")[0] for line in done.stdout.splitlines()]
    assert lines == [*(f"ran {part}" for part in parts), *ends, "times"]
