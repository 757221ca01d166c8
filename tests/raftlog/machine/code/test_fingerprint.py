"""The search for a state machine's source copes with whatever its module holds."""

import importlib.util
import string

import pytest

from raftlog import Machine, command
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.fingerprint import modules_used_by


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


@pytest.mark.parametrize(
    "source",
    [
        "from string import (\n    digits,\n)\nclass After: ...",
        "class Before: ...\nfrom string import digits\ndef after(): ...",
        'from string import digits\nTEXT = """\nclass InText: ...\n"""',
        "from string import digits\n@staticmethod  # import\ndef after(): ...",
    ],
)
def test_the_module_of_an_imported_constant_is_found(tmp_path, source):
    (tmp_path / "user.py").write_text(source)
    spec = importlib.util.spec_from_file_location("user", tmp_path / "user.py")
    spec.loader.exec_module(module := importlib.util.module_from_spec(spec))
    assert string in modules_used_by(module)
