"""An oracle that waits for a log event cannot be disabled by rewording or removing the event."""

import re

from raftlog.util.log_events import LogEvent
from tests.support import ROOT


def names_in(package: str, pattern: str) -> set[str]:
    return {name for path in (ROOT / package).rglob("*.py") for name in re.findall(pattern, path.read_text())}


def test_every_name_is_emitted_and_the_laboratory_uses_no_other() -> None:
    emitted = names_in("raftlog", r'(?:"kind": |kind=)LogEvent\.(\w+)')
    used = names_in("jepsen_like", r"LogEvent\.(\w+)")
    assert emitted == set(LogEvent.__members__)
    assert used
    assert used <= emitted
