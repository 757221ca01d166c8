"""The log that a server process writes: one line per event, escaped, with the right level."""

import json
import logging
from collections.abc import Iterator

import pytest
import structlog

from raftlog.server.runtime.logging_setup import configure_logging, log_event
from raftlog.transport.peer.connection_log import ERROR


@pytest.fixture(autouse=True)
def _restore_logging() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()


@pytest.mark.parametrize("as_json", [False, True], ids=["pairs", "json"])
def test_an_event_is_one_line_with_control_characters_escaped(
    as_json: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    configure_logging(as_json=as_json, name="n1")
    log_event("fails: \x1b[2J\nTraceback", {"why": "\x1b]0;title\x07"})
    (line,) = capsys.readouterr().err.splitlines()
    assert line.isprintable()
    assert "Traceback" in line
    assert "title" in line


def test_events_that_need_an_operator_are_logged_as_errors(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(as_json=True, name="n1")
    for fields in ({}, ERROR):
        log_event("something", {"index": 1, **fields})
    assert [json.loads(line)["level"] for line in capsys.readouterr().err.splitlines()] == ["info", "error"]
