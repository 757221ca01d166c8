"""The optional protocols of machines."""

from pathlib import Path

import pytest

from raftlog import KeepsFiles, MachineRefused, SharesFiles, StateMachine
from raftlog.extend import ComparedInParts, ExplainsCommands, FollowsVersion, KeepsTimes
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import digest_of_state, state_parts
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import RETIRED_METHODS
from tests.support.logs import Log, sessionless

PROTOCOLS = (KeepsFiles, SharesFiles, ComparedInParts, ExplainsCommands, KeepsTimes, FollowsVersion)


class Plain(StateMachine):
    """Keeps the last command."""

    name = "plain"
    state = b""
    folder: Path | None = None
    version = 3

    def apply(self, command, context):
        self.state = command
        return Result(Kind.OK)

    def query(self, query):
        return Result(Kind.OK, self.state)

    def capture(self):
        return self.state

    def write(self, view):
        yield view

    def restore(self, chunks, version):
        self.state = b"".join(chunks)


class Present(Plain):
    """Has all protocols."""

    calls = ()
    dropped_bytes = 7

    def use_scratch_folder(self, folder):
        self.folder = folder

    def remove_scratch_files(self):
        self.folder = None

    def write_shared(self, view):
        yield b"shared " + view

    def restore_shared(self, chunks, version):
        self.state = b"".join(chunks).removeprefix(b"shared ")

    def state_parts(self, view, detail):
        return [("part", [detail.encode()])]

    def shift_times(self, gap):
        self.calls += (gap,)

    def reach_version(self, version):
        self.calls += (f"version {version}",)

    def snapshot_version(self, version):
        return min(version, self.version)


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
