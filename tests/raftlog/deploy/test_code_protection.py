"""The notices about a class that can change without a deployment."""

from dataclasses import make_dataclass

import msgspec
import pytest

from raftlog.core.deployment import RELEASE, Switch, encode_record
from raftlog.core.entry import EntryKind, create_entry
from raftlog.core.ids import EntryId
from raftlog.deploy.code_protection import CodeProtection
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.sources import code_of
from raftlog.machine.code.stored_names import stored_names
from raftlog.node.reporting.conditions import Notice
from tests.raftlog.deploy.taking_over.support import shop
from tests.raftlog.machine.code.releases import MACHINE
from tests.support.codes import code_named


def test_a_class_without_readable_code_is_reported_until_its_release_is_named():
    exec(MACHINE, namespace := {"__name__": "notebook"})  # noqa: S102
    machine = namespace["Shop"]
    [notice] = CodeProtection(Applier(machine, code=code_of(machine))).conditions()
    assert "not protected" in notice.sentence
    assert "--release" in notice.sentence
    named = msgspec.structs.replace(code_of(machine), environment=((RELEASE, "7"),))
    assert not list(CodeProtection(Applier(machine, code=named)).conditions())


@pytest.mark.parametrize("token, fields", [("a", []), ("b", ["Row.token"])])
def test_a_default_that_differs_from_the_deployed_default_is_reported(token, fields):
    def with_default(token):
        row = make_dataclass("Row", [("count", int, 0), ("token", str, token)])
        return shop(rows=(dict[str, row], dict))

    switch = encode_record(Switch(None, (), code := code_named("a"), stored_names(with_default("a"))))
    applier = Applier(with_default(token), code=code)
    applier.apply(create_entry(group=0, at=EntryId(1, 1), kind=EntryKind.NO_OP, log_time=1, payload=switch))
    notices = [each for each in CodeProtection(applier).conditions() if each.name is Notice.DEFAULT_VARIES]
    assert [each.sentence.split()[3] for each in notices] == fields
