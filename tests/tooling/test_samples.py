"""The sample and the rest are the whole slow suite, and only a deadline skips a test."""

import shutil
import subprocess
import sys
import time

import pytest

from tests.support import ROOT
from tests.tooling import samples

TESTS = """
import pytest
@pytest.mark.parametrize("case", range(4))
def test_repeated(case): pass
def test_costly(): pass
def test_new(): pass
"""


def test_the_sample_has_cheap_functions_and_few_repetitions():
    seconds = {f"a::repeated[{case}]": 2 for case in range(10)}
    seconds |= {"a::cheap": 1, "a::costly": 10, f"{samples.ALWAYS[0]}test": 1}
    assert samples.sample_sizes(seconds) == {"a::repeated": 4, "a::costly": 0}


def test_the_files_that_are_always_sampled_exist():
    assert all((ROOT / prefix.removesuffix("::")).is_file() for prefix in samples.ALWAYS)


@pytest.mark.slow
def test_the_two_parts_divide_the_tests_and_a_deadline_skips(tmp_path):
    def run(*options):
        command = [sys.executable, "-m", "pytest", "-rps", "--disable-plugin-autoload", "--only", *options]
        return subprocess.check_output([*command, "-o", f"pythonpath='{ROOT}'"], cwd=tmp_path, text=True)

    def passed(*options):
        lines = run(*options).splitlines()
        return {line.partition("::test_")[2] for line in lines if line.startswith("PASSED")}

    shutil.copy(samples.__file__, tmp_path / "conftest.py")
    (tmp_path / "samples.txt").write_text("#\ntest_a.py::test_repeated 2\ntest_a.py::test_costly 0\n")
    (tmp_path / "test_a.py").write_text(TESTS)
    now = int(time.time())
    assert passed("sample") == {"repeated[0]", "repeated[2]", "new"}
    assert passed("rest", f"--deadline={now + 3600}") == {"repeated[1]", "repeated[3]", "costly"}
    assert "= 3 skipped, 3 deselected" in run("rest", f"--deadline={now - 1}")
