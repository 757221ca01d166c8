"""Each test is in exactly one suite, and the quick suite covers every package."""

import shutil
import subprocess
import sys

import pytest

from tests.support import ROOT
from tests.tooling import suites

SAMPLE = """
import pytest, time
def test_cheap(): pass
@pytest.mark.slow
def test_marked(): pass
def test_costly():
    began = time.process_time()
    while time.process_time() < began + 0.2: pass
"""


def test_the_cheapest_tests_and_one_test_of_each_package_are_quick():
    seconds = {
        "a/x::cheap": [1, 1],
        "a/x::costly": [30],
        "a/y::only": [30],
        "b/z::first": [40],
        "b/z::next": [41],
    }
    files = {"a/x", "a/y", "a/marked", "b/z"}
    assert suites.not_quick(seconds, files) == ["a/marked", "a/x::costly", "a/y", "b/z::next"]


def test_the_quick_suite_has_the_failover_and_every_package():
    listed = {ROOT / name for name in suites.LIST.read_text(encoding="utf-8").splitlines()}
    file, function = suites.FAILOVER.split("::")
    assert ROOT / file not in listed
    assert f"def {function}(" in (ROOT / file).read_text(encoding="utf-8")
    for top in ("raftlog", "statemachines", "jepsen_like"):
        for package in (ROOT / "tests" / top).glob("*/__init__.py"):
            assert set(package.parent.rglob("test_*.py")) - listed, package.parent


@pytest.mark.slow
def test_the_two_suites_divide_the_measured_tests_and_a_new_test(tmp_path):
    def passed(*options):
        command = [sys.executable, "-m", "pytest", "-rp", "--disable-plugin-autoload", "--suite", *options]
        lines = subprocess.check_output(command, cwd=tmp_path, text=True).splitlines()
        return {line.partition("::test_")[2] for line in lines if line.startswith("PASSED")}

    (tmp_path / "tests").mkdir()
    shutil.copy(suites.__file__, tmp_path / "conftest.py")
    (tmp_path / "tests/test_a.py").write_text(SAMPLE)
    assert passed("measure", "-p", "xdist.plugin", "-n", "1") == {"cheap", "costly"}
    (tmp_path / "tests/test_b.py").write_text("def test_new(): pass")
    assert (passed("quick"), passed("slow")) == ({"cheap", "new"}, {"marked", "costly"})
