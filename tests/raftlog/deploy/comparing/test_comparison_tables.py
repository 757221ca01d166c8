"""Upgrade checks, and the helper process, on classes with tables."""

import pytest

from raftlog import CheckFailed, Machine, Table, check_upgrade, command, encode_call
from raftlog.checks.flatten import state_leaves
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.comparing.replay import Replayer
from raftlog.deploy.old_code.helper import HelperProcess, HelperState
from raftlog.deploy.taking_over.losses import NameReplaced
from raftlog.deploy.taking_over.old_state import Setup
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.routing.key_routes import keys_in_state
from tests.support.codes import code_named


class Filling(Machine):
    def __init__(self) -> None:
        setattr(self, self._state.names[0], {})

    @command
    def fill(self, count: int) -> None:
        getattr(self, self._state.names[0]).update({("a", -n): n for n in range(count)})


class InDict(Filling):
    rows: dict[tuple[str, int], int]


class InTable(Filling):
    rows: Table[tuple[str, int], int]


class Renamed(Filling):
    name = "InTable"
    other: Table[tuple[str, int], int]


class Changed(InTable):
    @command
    def fill(self, count: int) -> None:
        super().fill(count)
        self.rows["a", 0] = 1


FILL = [encode_call(Filling.fill, 410)]


def snapshot_with(count: int) -> list[bytes]:
    (applier := Applier(InTable)).machine.fill(count)
    return list(applier.write(applier.capture()))


@pytest.mark.parametrize("old, new", [(InDict, InTable), (InTable, InDict)])
def test_the_order_of_a_dict_is_no_difference_from_a_table(old, new):
    check_upgrade(old, new, FILL)


@pytest.mark.parametrize("new, problem", [(Renamed, "other"), (Changed, r"rows\[409\]")])
def test_a_renamed_table_and_a_changed_last_row_are_found(new, problem):
    with pytest.raises(CheckFailed, match=problem):
        check_upgrade(InTable, new, FILL)


def test_a_renamed_table_is_found_in_a_snapshot_alone(tmp_path):
    same, renamed = (
        Replayer(new, versions=Versions(LEVEL, 1), folder=tmp_path) for new in (InTable, Renamed)
    )
    same.take_over(snapshot_with(3))
    with pytest.raises(NameReplaced, match=r"InTable\.rows would be lost.* has other instead"):
        renamed.take_over(snapshot_with(3))


def test_samples_read_only_the_ends_of_a_table(monkeypatch):
    (machine := InTable()).fill(1000)
    codec, read = InTable._state.tables["rows"].keys, []
    monkeypatch.setattr(codec, "unpack", lambda key, unpack=codec.unpack: read.append(key) or unpack(key))
    assert dict(state_leaves(machine))["rows[999]"] == "0"
    assert {0, -999} <= set(keys_in_state(machine, 0, 1))
    assert len(set(read)) == 400


@pytest.mark.medium
def test_a_helper_restores_several_streams_and_survives_bad_ones(tmp_path):
    pieces, process = snapshot_with(50), HelperProcess(None, f"{__name__}:InTable")
    setup = Setup(0, code_named("Old"), Versions(LEVEL), folder=str(tmp_path))

    def interrupted():
        for piece in pieces:
            yield piece
            second.restore(pieces)

    try:
        first, second = HelperState(process, setup), HelperState(process, setup)
        for bad in (pieces[1:], pieces[:-1]):
            with pytest.raises(OldCodeUnusable, match="SnapshotRefused"):
                first.restore(bad)
        first.restore(interrupted())
        assert list(first.write())[1:-1] == list(second.write())[1:-1] == pieces[1:-1]
    finally:
        process.stop()
