"""Tables divide by their keys, with the same result on every path."""

from contextlib import closing
from datetime import date
from typing import Annotated, NamedTuple
from uuid import UUID

import pytest

from raftlog import ByKey, Machine, Table, shard_of_key
from raftlog.machine.applying.applier import Applier
from raftlog.machine.atomic import limits
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.routing.division import Owns, keep_keys, why_not_divisible
from raftlog.shards.dividing.children import Division
from raftlog.shards.dividing.workspace import Workspace
from tests.support.split_shop import Shop


class Visit(NamedTuple):
    user: int
    day: date


def keyed_by(key):
    return type("Keyed", (Machine,), {"__annotations__": {"rows": Annotated[Table[key, int], ByKey]}})


@pytest.mark.parametrize(
    "kind, make",
    [
        (str, str),
        (UUID, lambda n: UUID(int=n)),
        (tuple[bytes, int], lambda n: (b"\0\1%d\0" % n, n)),
        (Visit, lambda n: Visit(n - 30, date.min)),
    ],
)
def test_rows_follow_their_keys_without_being_decoded(kind, make, monkeypatch):
    machine, keys = keyed_by(kind)(), sorted(map(make, range(60)))
    machine.rows = dict.fromkeys(keys, 0)
    machine.capture()
    monkeypatch.setattr(machine._state.tables["rows"].values, "decode", None)
    keep_keys(machine, owns := Owns([1], range(3), 3))
    assert list(machine.rows) == [key for key in keys if owns(key[0] if isinstance(key, tuple) else key)]


@pytest.mark.parametrize(
    "kind", [date, tuple[date, str], tuple[str, ...], tuple[tuple[str, int], int]], ids=str
)
def test_a_key_must_begin_with_a_shard_key(kind):
    assert "rows is marked ByKey" in why_not_divisible(keyed_by(kind))


def test_files_and_memory_give_equal_children_and_the_hook_has_no_limit(tmp_path, monkeypatch):
    parent, division = Applier(Shop), Division({shard: shard + 1 for shard in range(6)}, 6)
    for number in range(100):
        parent.machine.order(str(number), number)
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 1)
    with closing(Workspace(Shop, tmp_path)) as workspace:
        for child in division.of_snapshot(parent, pieces := workspace.save_state(parent), workspace):
            (alone := Applier(Shop)).restore(pieces)
            division.reduce_to(alone, child.group - 1)
            assert list(alone.write(alone.capture())) == list(child.pieces)
            own = [(n, str(n)) for n in range(100) if shard_of_key(n, 6) == child.group - 1]
            assert list(alone.machine.by_number) == sorted(key[::-1] for key in alone.machine.orders) == own
        assert not list(tmp_path.rglob("*.db"))
    assert not list(tmp_path.iterdir())


def test_damage_and_cancellation_are_local_failures(tmp_path):
    with closing(Workspace(Shop, tmp_path)) as workspace:
        damaged, intact = (workspace.save_state(Applier(Shop)) for _ in range(2))
        damaged.path.write_bytes(damaged.path.read_bytes().replace(b"orders", b"orderz"))
        with pytest.raises(LocalFailure, match="damaged"):
            workspace.restore(0, damaged)
        workspace.cancel()
        with pytest.raises(LocalFailure, match="no longer needed"):
            workspace.restore(0, intact)
