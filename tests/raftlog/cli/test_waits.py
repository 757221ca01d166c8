"""A long wait names its reason, at a terminal only."""

import logging
from types import SimpleNamespace

import pytest

from raftlog.cli import waits
from raftlog.util import waiting


@pytest.mark.parametrize("has_terminal", [True, False])
def test_only_rejections_that_go_on_are_reported(monkeypatch, capsys, has_terminal) -> None:
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(waits, "time", clock)
    monkeypatch.setattr(waiting, "time", clock)
    monkeypatch.setattr(waits, "_has_terminal", lambda: has_terminal)
    with waits.reporting_delays():
        for clock.now in (0, 1, 100, *range(200, 211)):
            logging.getLogger(waiting.DELAYS_LOGGER).debug("no leader at %d", clock.now)
    expected = ["waiting: no leader at 203", "waiting: no leader at 209"]
    assert capsys.readouterr().err.splitlines() == (expected if has_terminal else [])
