"""`make` installs what a target needs, once, and says what the host lacks."""

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.tooling import environment


def test_an_old_python_is_refused_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "version_info", (3, 9, 2, "final", 0))
    with pytest.raises(SystemExit, match=r"needs Python 3\.15 or newer, but .* is Python 3\.9\.2; .*PYTHON="):
        environment.check_python()


def test_a_missing_ensurepip_names_the_debian_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "ensurepip", None)
    with pytest.raises(SystemExit, match=r"ensurepip module is missing; .*apt-get install python3-venv"):
        environment.check_python()


def test_a_long_installation_shows_its_seconds_and_its_failure(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(environment, "LOG_SECONDS", 0.001)
    with pytest.raises(subprocess.CalledProcessError, match="exit status 3"):
        environment.run_with_clock(
            [sys.executable, "-c", "import time; time.sleep(0.2); exit(3)"], time.monotonic()
        )
    assert re.match(r"  still installing, \d+ s\n", capsys.readouterr().out)


class Checkout:
    """Stands in for pip and for the project's metadata, and records what would be installed."""

    def __init__(self):
        self.digest = "first"
        self.pip_fails = False
        self._installed = []

    def pip(self, command, started):
        if self.pip_fails:
            raise subprocess.CalledProcessError(1, command)
        self._installed.append(command[-1])

    def update(self, *, with_tools):
        self._installed = []
        environment.update(with_tools=with_tools)
        return self._installed


@pytest.fixture
def checkout(monkeypatch, tmp_path):
    checkout = Checkout()
    monkeypatch.setattr(environment, "FULL_STAMP", tmp_path / ".stamp")
    monkeypatch.setattr(environment, "RUNTIME_STAMP", tmp_path / ".stamp-runtime")
    monkeypatch.setattr(environment, "wanted", lambda: checkout.digest)
    monkeypatch.setattr(environment, "works", lambda: True)
    monkeypatch.setattr(environment, "run_with_clock", checkout.pip)
    return checkout


def test_the_demo_installs_no_tools_and_the_tests_add_them_once(checkout):
    installed = [checkout.update(with_tools=tools) for tools in (False, False, True, False, True)]
    assert installed == [["."], [], [".[dev]"], [], []]


def test_the_full_stamp_alone_satisfies_the_demo(checkout):
    environment.FULL_STAMP.write_text(f"first\n{environment.ROOT}\n")
    assert [checkout.update(with_tools=False), checkout.update(with_tools=True)] == [[], []]


def test_an_installation_for_other_metadata_invalidates_the_tools(checkout):
    checkout.update(with_tools=True)
    checkout.digest = "second"
    assert checkout.update(with_tools=False) == ["."]
    checkout.digest = "first"
    assert checkout.update(with_tools=True) == [".[dev]"]


def test_a_failed_installation_is_repeated(checkout):
    checkout.update(with_tools=False)
    checkout.pip_fails = True
    with pytest.raises(subprocess.CalledProcessError):
        checkout.update(with_tools=True)
    checkout.pip_fails = False
    assert checkout.update(with_tools=False) == ["."]


@pytest.mark.skipif(not shutil.which("make"), reason="make is not installed")
@pytest.mark.parametrize(
    "goals, options",
    [("run", " --runtime"), ("test", ""), ("venv", ""), ("check site sim", ""), ("run test", "")],
)
def test_make_runs_one_installation_for_all_its_goals(tmp_path, goals, options):
    copy_build_files(tmp_path)
    assert installations(tmp_path, goals) == [options]


@pytest.mark.skipif(not shutil.which("make"), reason="make is not installed")
def test_an_environment_below_an_unusual_path_is_kept_until_it_moves(tmp_path, monkeypatch, checkout):
    root = tmp_path / "My Projects (josé's, 2)"
    copy_build_files(root)
    (root / ".venv").mkdir()
    monkeypatch.setattr(environment, "ROOT", str(root))
    monkeypatch.setattr(environment, "RUNTIME_STAMP", root / ".venv/.stamp-runtime")
    assert [checkout.update(with_tools=False), checkout.update(with_tools=False)] == [["."], []]
    assert installations(root, "run") == []
    assert installations(root.rename(tmp_path / "moved"), "run") == [" --runtime"]


@pytest.mark.parametrize("script", ["#!{}\n", "#!/bin/sh\n'''exec' \"{}\" \"$0\"\n"])
@pytest.mark.parametrize("prefix", ["", "/moved"])
def test_pips_script_shows_whether_the_environment_has_moved(tmp_path, monkeypatch, script, prefix):
    (tmp_path / "pip").write_text(script.format(prefix + shutil.which("true")))
    monkeypatch.setattr(environment, "PIP", tmp_path / "pip")
    monkeypatch.setattr(environment, "PYTHON", shutil.which("true"))
    assert environment.works() == (not prefix)


def copy_build_files(root):
    for name in ("Makefile", "pyproject.toml", "raftlog/util/version.py", "tests/tooling/environment.py"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(Path(environment.ROOT, name), root / name)


def installations(root, goals):
    """Return the options of each installation that `make` would run."""
    own_flags = {**os.environ, "MAKEFLAGS": ""}  # not those of an outer `make test`
    dry_run = subprocess.check_output(
        ["make", "--dry-run", "-j", *goals.split()], cwd=root, env=own_flags, text=True
    )
    return re.findall(r"environment\.py(.*?) *$", dry_run, re.MULTILINE)
