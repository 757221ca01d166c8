"""The notice about a class whose code cannot be read."""

import msgspec

from raftlog.core.deployment import RELEASE
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.sources import code_of
from raftlog.node.code_protection import CodeProtection
from tests.raftlog.machine.code.releases import MACHINE


def test_a_class_without_readable_code_is_reported_until_its_release_is_named():
    exec(MACHINE, namespace := {"__name__": "notebook"})  # noqa: S102
    machine = namespace["Shop"]
    [notice] = CodeProtection(Applier(machine, code=code_of(machine))).conditions()
    assert "not protected" in notice.sentence
    assert "--release" in notice.sentence
    named = msgspec.structs.replace(code_of(machine), environment=((RELEASE, "7"),))
    assert not list(CodeProtection(Applier(machine, code=named)).conditions())
