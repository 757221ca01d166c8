"""The optional protocols of machines, also in classes that name their members as earlier releases did."""

from pathlib import Path

import pytest

from raftlog import KeepsFiles, SharesFiles, StateMachine
from raftlog.extend import ComparedInParts, ExplainsCommands, FollowsVersion, KeepsTimes
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import digest_of_state, state_parts
from raftlog.machine.result import Kind, Result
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


class Former(Plain):
    """The same class as it was written for earlier releases."""

    _captured_beside = True
    _shares_files = True
    _dropped = 7
    _use_folder, _discard = Present.use_scratch_folder, Present.remove_scratch_files
    _write_shared, _restore_shared = Present.write_shared, Present.restore_shared
    _leave_out, _reach_version, _written_as = (
        Present.shift_times, Present.reach_version, Present.snapshot_version,
    )  # fmt: skip
    calls = ()

    def _common(self):
        yield b"quick"

    def _parts(self, view, *, named):
        yield "part", [b"named" if named else b"whole"]


@pytest.mark.parametrize("machine", [Present, Former])
def test_a_node_uses_the_protocols_that_a_class_has(machine: type[StateMachine], tmp_path: Path) -> None:
    applier = Applier(machine, folder=tmp_path)
    assert applier.machine.folder == tmp_path
    assert applier.dropped_bytes == 7
    log = Log()
    applier.apply(log.entry(sessionless(b"one")))
    applier.apply(log.entry(sessionless(b"two"), term=2, step=40))
    assert applier.machine.calls == ("version 3", 40)
    restored = Applier(machine, folder=tmp_path)
    restored.restore(applier.write_shared(applier.capture()))
    assert restored.machine.state == b"two"
    parts = {
        detail: dict(state_parts(applier.machine, b"", detail)) for detail in ("quick", "whole", "named")
    }
    assert [b"".join(*part.values()) for part in parts.values()] == [b"quick", b"whole", b"named"]
    assert digest_of_state(applier.machine, 1) == digest_of_state(restored.machine, 1)


def test_an_ordinary_machine_has_no_protocol() -> None:
    assert not any(isinstance(Plain(), protocol) for protocol in PROTOCOLS)


def test_a_class_may_define_some_members_by_their_former_names_and_call_those_that_it_inherits() -> None:
    class Later(Present):
        def _use_folder(self, folder):
            super()._use_folder(folder / "later")

        def _leave_out(self, gap):
            super()._leave_out(gap * 2)

        def _common(self):
            yield from super()._common()
            yield b"more"

    class First(Plain):
        def _reach_version(self, version):
            super()._reach_version(version)

    later = Later()
    later.use_scratch_folder(Path("there"))
    later.shift_times(4)
    assert (later.folder, later.calls) == (Path("there/later"), (8,))
    assert [list(pieces) for _, pieces in state_parts(later, b"", "quick")] == [[b"quick", b"more"]]
    assert isinstance(First(), FollowsVersion)
    assert First().snapshot_version(2) == 3
