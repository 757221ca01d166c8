"""The optional protocols of machines."""

from pathlib import Path

import pytest

from raftlog import KeepsFiles, MachineRefused, SharesFiles
from raftlog.extend import ComparedInParts, ExplainsCommands, FollowsVersion, KeepsTimes
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import digest_of_state, state_parts
from raftlog.machine.state_machine import RETIRED_METHODS
from tests.raftlog.machine.protocol_machines import Plain, Present
from tests.support.logs import Log, sessionless

PROTOCOLS = (KeepsFiles, SharesFiles, ComparedInParts, ExplainsCommands, KeepsTimes, FollowsVersion)


def test_a_node_uses_the_protocols_that_a_class_has(tmp_path: Path) -> None:
    applier = Applier(Present, folder=tmp_path)
    assert applier.machine.folder == tmp_path
    assert applier.dropped_bytes == 7
    log = Log()
    applier.apply(log.entry(sessionless(b"one")))
    applier.apply(log.entry(sessionless(b"two"), term=2, step=40))
    assert applier.machine.calls == ("version 3", 40)
    restored = Applier(Present, folder=tmp_path)
    restored.restore(applier.write_shared(applier.capture()))
    assert restored.machine.state == b"two"
    parts = {
        detail: dict(state_parts(applier.machine, b"", detail)) for detail in ("quick", "whole", "named")
    }
    assert [b"".join(*part.values()) for part in parts.values()] == [b"quick", b"whole", b"named"]
    assert digest_of_state(applier.machine, 1) == digest_of_state(restored.machine, 1)


def test_an_ordinary_machine_has_no_protocol() -> None:
    assert not any(isinstance(Plain(), protocol) for protocol in PROTOCOLS)


@pytest.mark.parametrize("retired, successor", RETIRED_METHODS.items())
def test_a_method_that_raftlog_no_longer_calls_is_rejected(retired: str, successor: str) -> None:
    assert hasattr(Present, successor)
    with pytest.raises(MachineRefused, match=rf"Old\.{retired} has the name .* define {successor} instead"):
        type("Old", (Plain,), {retired: lambda self: None})
