"""The catalogue describes every name that a node reports."""

import re

import pytest

from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.server.monitoring.catalogue import catalogue_entries
from raftlog.util.log_events import LogEvent
from tests.support import ROOT
from tests.tooling.docs_site import catalogue_page


def names_in(section: str) -> list[str]:
    return [entry.name for entry in catalogue_entries() if entry.section == section]


@pytest.mark.parametrize(
    "section, names", [("Problems", Problem), ("Notices", Notice), ("Log events", LogEvent)]
)
def test_every_condition_and_log_event_has_a_docstring(section, names):
    assert names_in(section) == list(names)


def test_the_listed_checks_are_those_that_the_source_reports():
    source = "".join(
        path.read_text()
        for package in ("raftlog", "statemachines")
        for path in (ROOT / package).rglob("*.py")
        if path.name != "skipped_checks.py"
    )
    reported = re.findall(r'(?:CheckReporter\([\w.]+, |skipped(?:_checks)?\.report\(\s*)"(\w+)"', source)
    assert len(reported) > 10
    assert set(reported) <= set(names_in("Skipped checks"))
    assert [name for name in names_in("Skipped checks") if f'"{name}"' not in source] == []


def test_the_site_has_a_line_for_each_entry_and_no_templates():
    page = catalogue_page()
    assert re.findall(r"^- \*\*`(\S+)`\*\*", page, re.MULTILINE) == [
        entry.name for entry in catalogue_entries()
    ]
    assert "{{" not in page
