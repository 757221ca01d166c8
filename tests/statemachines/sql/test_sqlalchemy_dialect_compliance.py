"""Every test of SQLAlchemy's dialect compliance suite that passes on an SQLite file passes on a node too.

The suite's pytest plugin takes over collection, so the suite runs in a process of its own.
"""

import os
import re
import sys
import xml.etree.ElementTree as ET
from collections import Counter
from pathlib import Path

import pytest

from statemachines.sql import dbapi
from tests.support import ROOT
from tests.support.processes import run_program

PROJECT = {
    "pytest.ini": "[pytest]\npython_classes = *Test\n",
    "test.cfg": "[sqla_testing]\nprofile_file = profiles.txt\n"
    "requirement_cls = tests.statemachines.sql.sqlalchemy_requirements:Requirements\n",
    # The suite rewrites the URL's scheme to `dialect+driver`.
    "conftest.py": "from sqlalchemy.dialects import registry\n"
    "registry.register('raftlog.raftlog', 'statemachines.sql.sqlalchemy_dialect', 'RaftlogDialect')\n"
    "from sqlalchemy.testing.plugin.pytestplugin import *\n",
    "test_suite.py": "from sqlalchemy.testing.suite import *\n",
}
MIN_PASSED = 1000
EXCLUSIONS = {
    # These tests use a second schema without requiring the feature `schemas`.
    r"ComponentReflectionTestExtra\.test_check_constraint\w+\[True.*unknown database test_schema": (
        "Temporary tables and `attach` are rejected"
    ),
    # The tables refer to a column that is not unique, which SQLite accepts only while foreign keys are off.
    r"UnicodeSchemaTest\..*foreign key mismatch": "Foreign keys are on by default",
}
"""Patterns of the expected failures, each with the sentence of `help(dbapi)` that explains the failure."""


def run_suite(folder: Path, url: str) -> dict[str, str]:
    """Return for each test of the suite `passed`, `skipped`, or its error message."""
    folder.mkdir()
    for name, text in PROJECT.items():
        (folder / name).write_text(text)
    done = run_program(
        [sys.executable, "-m", "pytest", "-q", "--tb=line", "--junitxml=report.xml", "--dburi", url],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        timeout=None,
    )
    assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), done.stdout + done.stderr
    outcomes = {}
    for case in ET.parse(folder / "report.xml").iter("testcase"):
        # The suite appends the dialect and the driver to the name of a class.
        group = case.get("classname").split(".")[1].partition("_")[0]
        problems = ["skipped" if each.tag == "skipped" else f"failed: {each.get('message')}" for each in case]
        outcomes[f"{group}.{case.get('name')}"] = problems[0] if problems else "passed"
    return outcomes


@pytest.mark.accept
@pytest.mark.real
@pytest.mark.raft_cluster(machine="sql", nodes=1)
def test_the_dialect_passes_every_test_that_sqlite_passes(raft_cluster, tmp_path, capsys):
    expected = run_suite(tmp_path / "sqlite", "sqlite:///reference.db")
    actual = run_suite(tmp_path / "raftlog", raft_cluster.url)
    with capsys.disabled():
        for name, outcomes in (("sqlite3", expected), ("raftlog", actual)):
            sys.stdout.write(
                f"\n{name}: {dict(Counter(each.partition(':')[0] for each in outcomes.values()))}"
            )
    required = [name for name, outcome in expected.items() if outcome == "passed"]
    differences = [f"{name}: {actual.get(name)}" for name in required if actual.get(name) != "passed"]
    for pattern in EXCLUSIONS:
        remaining = [each for each in differences if not re.match(pattern, each)]
        assert remaining != differences, f"this exclusion is no longer needed: {pattern}"
        differences = remaining
    assert not differences, "\n".join(differences)
    assert len(required) >= MIN_PASSED


def test_the_exclusions_are_documented():
    assert [sentence for sentence in EXCLUSIONS.values() if sentence not in dbapi.__doc__] == []
