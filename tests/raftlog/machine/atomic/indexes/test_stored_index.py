"""Indexes through snapshots, takeovers and migrations."""

from dataclasses import dataclass, make_dataclass
from typing import Annotated
from unittest.mock import patch

import pytest

from raftlog import ByKey, ConvertedFrom, Index, Machine, Owns, RenamedFrom, Table
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.atomic.indexes import stored_index
from raftlog.machine.atomic.indexes.stored_index import StoredIndex
from raftlog.machine.atomic.table_stream import read_saved
from raftlog.machine.routing.division import keep_keys, skip_foreign_rows
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_kinds import Preparation
from tests.raftlog.deploy.taking_over.support import take_over
from tests.support.logs import Log, snapshot


def row_with(**fields):
    return make_dataclass("Row", fields.items())


Row = row_with(name=str, size=int)


def shop(rows=Table[int, Row], attribute="rows", **members):
    return type("Shop", (Machine,), {"__annotations__": {attribute: rows}, **members})


def filled(machine, count=100):
    applier = Applier(machine)
    applier.machine.rows = {id: Row(f"n{id:03}", -id) for id in range(count)}
    return applier


def keys(index):
    return [key for key, _ in index.range()]


@pytest.fixture
def computed():
    """Count the entries that builds compute."""
    with patch.object(StoredIndex, "entry_of", autospec=True, side_effect=StoredIndex.entry_of) as entry_of:
        yield entry_of


def test_the_stored_form_never_changes():
    machine = filled(shop(index=Index("rows", "name", "size", unique=True)), 1).machine
    [_, (head, entries)] = [(head, list(rows)) for head, rows in read_saved(snapshot(machine)).tables]
    assert head.name == "#rows(name, size) unique"
    assert entries == [([b"sn000\0\1i\x80\0\1i\x80"], [b""])]


def test_neither_a_restart_nor_a_rename_builds_an_index(computed):
    old = filled(first := shop(index=Index("rows", "size")))
    Applier(first).restore(snapshot(old))
    row = row_with(name=str, weight=Annotated[int, RenamedFrom("size")])
    renamed = shop(
        Annotated[Table[int, row], RenamedFrom("rows")], "items", by_weight=Index("items", "weight")
    )
    taken = take_over(old, renamed)
    assert (keys(taken.state.machine.by_weight), taken.dropped) == (list(range(99, -1, -1)), [])
    assert not computed.called


def test_the_crossing_computes_only_what_has_changed_since_the_rehearsal(computed):
    old, row = filled(shop()), make_dataclass("Row", [("name", str), ("size", int), ("added", int, 0)])
    takeover = Takeover(Applier(shop(Table[int, row], index=Index("rows", "added", "size", unique=True))))
    takeover.rehearse(snapshot(old))
    rows = old.machine.rows
    rows[1].size, rows[2].size = rows[2].size, rows[1].size
    del rows[0]
    computed.reset_mock()
    assert keys(takeover.restore(snapshot(old)).state.machine.index) == [*range(99, 2, -1), 1, 2]
    assert computed.call_count == 2 * 3


@pytest.mark.parametrize("is_filtered", [True, False])
def test_a_split_divides_an_index_and_its_last_round_computes_only_the_changes(is_filtered, computed):
    kind, owns = shop(Annotated[Table[int, Row], ByKey], index=Index("rows", "size")), Owns([0], [0, 1], 2)
    parent, preparation, kept = (
        filled(kind).machine,
        Preparation(None, lambda *_: None),
        [*filter(owns, range(100))],
    )
    for size in (-1000, 1000):
        parent.rows[kept[3]].size, child = size, kind()
        computed.reset_mock()
        if is_filtered:
            skip_foreign_rows(owns, child, preparation)
        child.restore(snapshot(parent), 1)
        keep_keys(child, owns)
    assert keys(child.index) == [*kept[:3:-1], *kept[2::-1], kept[3]]
    assert computed.call_count == (2 if is_filtered else len(kept))


def test_a_duplicate_after_the_rehearsal_stops_the_crossing():
    old, takeover = filled(shop()), Takeover(Applier(shop(index=Index("rows", "name", unique=True))))
    takeover.rehearse(snapshot(old))
    old.machine.rows[7].name = old.machine.rows[8].name = "n009"
    with pytest.raises(
        SnapshotRefused, match=r"Shop.index is unique, .* 'name': the keys 7, 8 and 9\. Correct"
    ):
        takeover.restore(snapshot(old))


def test_a_duplicate_is_found_across_two_batches_of_a_build():
    old = filled(shop(), 4)
    old.machine.rows[2].name = "n001"
    with (
        patch.object(stored_index, "_BATCH_ENTRIES", 2),
        pytest.raises(SnapshotRefused, match="the keys 1 and 2"),
    ):
        take_over(old, shop(index=Index("rows", "name", unique=True)))


def test_many_duplicates_and_a_long_value_are_described():
    old = filled(shop())
    for id, row in old.machine.rows.items():
        row.name = str(id % 10)
    with pytest.raises(SnapshotRefused, match=r"keys 0, 10, 20, 30, 40 and more; 1, .* for 10 values in all"):
        take_over(old, shop(index=Index("rows", "name", unique=True)))
    old.machine.rows[3].name = "x" * 5000
    with pytest.raises(SnapshotRefused, match="cannot hold the row with the key 3"):
        take_over(old, shop(index=Index("rows", "name")))


def negated(size: int) -> float:
    return -size


@dataclass
class Positive:
    name: str
    size: int

    def __post_init__(self):
        self.size = abs(self.size)


@pytest.mark.parametrize("row", [row_with(name=str, size=Annotated[float, ConvertedFrom(negated)]), Positive])
def test_converted_rows_get_new_entries(row):
    old, new = filled(shop(index=Index("rows", "size"))), shop(Table[int, row], index=Index("rows", "size"))
    (restored := new()).restore(snapshot(old.machine), 1)
    for machine in (take_over(old, new, accepts_loss=True).state.machine, restored):
        assert keys(machine.index) == list(range(100))


def limited_to(max_size):
    """Return a class whose hook limits the sizes. All such classes have the same types."""

    def limit(self):
        self.size = min(self.size, max_size)

    row = make_dataclass("Row", [("name", str), ("size", int)], namespace={"__post_init__": limit})
    return shop(Table[int, row], index=Index("rows", "size"))


def test_a_changed_hook_gives_new_entries_although_the_types_and_the_size_stay():
    old, new = filled(limited_to(0)), limited_to(-2)
    (restored := new()).restore(snapshot(old.machine), 1)
    for machine in (take_over(old, new, accepts_loss=True).state.machine, restored):
        assert [key for key, _ in machine.index.find(-2)] == [0, 1, 2]


def test_a_kept_index_is_not_built_in_the_crossing_when_a_late_row_is_converted(computed):
    old, takeover = filled(limited_to(9)), Takeover(Applier(limited_to(5)), accepts_loss=True)
    takeover.rehearse(snapshot(old))
    old.machine.rows[1].size = 7
    assert [key for key, _ in takeover.restore(snapshot(old)).state.machine.index.find(5)] == [1]
    assert computed.call_count == 2


@pytest.mark.parametrize("between", [Table[int, Row], dict[int, Row]])
def test_a_release_without_the_index_leaves_no_stale_entries(between):
    indexed, plain = (
        shop(index=Index("rows", "size")),
        shop(between, __init__=lambda self: setattr(self, "rows", {})),
    )
    taken = take_over(filled(indexed), plain)
    (back := Applier(plain)).install(taken.state)
    back.machine.rows[0].size = -1000
    assert not taken.dropped
    assert keys(take_over(back, indexed).state.machine.index) == [0, *range(99, 0, -1)]


def migrated(old_class, migrate, prepare=lambda rows: None):
    class New(Machine, predecessor=old_class):
        name, version = "Shop", 2
        rows: Table[int, Row]
        by_size = Index("rows", "size")
        by_name = Index("rows", "name", unique=True)

    if migrate is not None:
        New.migrate = migrate
    applier = Applier(New)
    applier.restore(snapshot(filled(old_class)))
    prepare(applier.machine.rows)
    applier.apply(Log().rise(version=2))
    return applier


def duplicate(rows):
    rows[1].name = rows[2].name


def test_a_migration_keeps_and_builds_indexes_and_may_remove_duplicates(computed):
    def migrate(self, old):
        assert (self.by_name.count("n002"), old.index.count_range()) == (2, 100)
        for id, row in self.by_size.range():
            row.name, row.size = f"n{100 - id:03}", row.size + 200

    applier = migrated(shop(index=Index("rows", "size")), migrate, duplicate)
    assert applier.migrations.failed is None
    assert keys(applier.machine.by_name) == keys(applier.machine.by_size) == list(range(99, -1, -1))
    assert (applier.machine.rows[99].size, computed.call_count) == (101, 100)


def duplicate_early(self, old):
    duplicate(self.rows)
    for row in self.rows.values():
        row.size += 1


@pytest.mark.parametrize(
    "migrate, prepare",
    [
        (None, duplicate),
        (lambda self, old: None, duplicate),
        (lambda self, old: duplicate(self.rows), len),
        (duplicate_early, len),
    ],
)
def test_a_migration_that_leaves_duplicates_fails(migrate, prepare):
    applier = migrated(shop(), migrate, prepare)
    assert (applier.machine.version, "the keys 1 and 2" in applier.migrations.failed.error) == (1, True)
