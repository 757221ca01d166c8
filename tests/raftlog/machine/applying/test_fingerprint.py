"""The search for a state machine's source copes with whatever its module holds."""

from raftlog import Machine, command
from raftlog.machine.applying.applier import Applier


class Unconfigured:
    def __getattribute__(self, name):
        raise RuntimeError("settings are not configured")


class Tally(Machine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


def test_a_lazy_global_that_raises_does_not_prevent_the_start(monkeypatch):
    monkeypatch.setitem(globals(), "settings", Unconfigured())
    assert Applier(Tally).class_versions.code
