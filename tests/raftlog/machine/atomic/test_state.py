"""Snapshots, deployments and migrations of atomic classes. A table's rows must fare as the rows of a dict do."""

import datetime as dt
import gc
from dataclasses import dataclass, make_dataclass
from enum import Enum
from random import Random
from typing import NamedTuple
from uuid import UUID

import msgspec
import pytest

from raftlog import Machine, Table
from raftlog.core.deployment import Switch, encode_record
from raftlog.deploy.taking_over import table_takeover
from raftlog.deploy.taking_over.takeover import StateLost, Takeover
from raftlog.extend import LocalFailure
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.atomic.store import store_of
from raftlog.machine.atomic.table_stream import MAGIC
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.tracking.containers import plain_class
from raftlog.machine.values.serialization import MachineRefused
from tests.raftlog.deploy.taking_over.support import CappedRow, NarrowerRow, Row, WiderRow
from tests.support.codes import code_named
from tests.support.logs import Log, snapshot

ROWS = {f"k{n}": Row("tea", n) for n in range(100)}
Kind, MovedKind = Enum("Kind", "A B"), Enum("Kind", "B A")
Pair = NamedTuple("Pair", [("x", int), ("y", int)])  # noqa: UP014
MovedPair = NamedTuple("Pair", [("y", int), ("x", int)])  # noqa: UP014

each_change = pytest.mark.parametrize(
    "before, after",
    [
        each.split()
        for each in ("table table", "dict table", "table dict", "table atomic", "dict atomic", "atomic dict")
    ],
)


@pytest.fixture(autouse=True)
def _no_garbage_collection():
    """A node collects garbage rarely, so files must go without that."""
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


def shop(kind="table", key=str, value=Row, *, name="rows", predecessor=None, **members):
    """Return a class whose rows are in a table, in a dict, or in a dict of an atomic class."""
    body = {
        "__annotations__": {name: (Table if kind == "table" else dict)[key, value], "sold": int},
        "__init__": lambda self: setattr(self, name, {}),
        "sold": 0,
        "version": 1 if predecessor is None else predecessor.version + 1,
    }
    return type(Machine)("Shop", (Machine,), body | members, atomic=kind == "atomic", predecessor=predecessor)


def filled(machine, rows=ROWS):
    applier = Applier(machine, code=code_named("Old"))
    applier.apply(Log().no_op(encode_record(Switch(None, (), applier.gate.code, stored_names(machine)))))
    applier.machine.rows, applier.machine.sold = dict(rows), 7
    return applier


def chunks_of(machine):
    return list(machine.write(machine.capture()))


def take_over(old, machine, folder=None, *, accepts_loss=False):
    """Rehearse and cross. A node that restores the same snapshot after a restart must get the same state."""
    takeover = Takeover(applier := Applier(machine, folder=folder), accepts_loss=accepts_loss)
    takeover.rehearse(snapshot(old))
    taken = takeover.restore(snapshot(old))
    assert chunks_of(taken.state.machine) == chunks_of(applier.rebuild(snapshot(old)).machine)
    return taken


def count_files(folder):
    return len(list(folder.iterdir()))


def has_only_files_of(folder, machine):
    tables = store.tables.values() if (store := store_of(machine)) else ()
    return {*map(str, folder.iterdir())} == {
        file.path for table in tables for file in table.rows.view().index.files.values()
    }


# -- snapshots


def test_equal_rows_give_equal_chunks():
    machine = shop()
    other = filled(
        machine, dict(reversed(ROWS.items())) | {f"k{n}x": Row("jam", n) for n in range(99)}
    ).machine
    other.capture()
    other.rows = ROWS
    assert chunks_of(other) == chunks_of(filled(machine).machine)


def test_a_class_without_tables_writes_the_usual_snapshot():
    assert b"".join(chunks_of(filled(shop("atomic")).machine)) == b"".join(
        chunks_of(filled(shop("dict")).machine)
    )


@pytest.mark.parametrize("kind", ["table", "dict"])
def test_a_later_format_or_a_missing_chunk_is_rejected(kind):
    with pytest.raises(ValueError, match="upgrade raftlog"):
        shop(kind)().restore([MAGIC + msgspec.msgpack.encode([3, "anything"])], 1)
    with pytest.raises(msgspec.DecodeError):
        shop(kind)().restore(chunks_of(filled(shop()).machine)[:-1], 1)


def test_a_restore_replaces_the_initial_rows():
    machine = shop(__init__=lambda self: self.rows.update(ROWS))
    assert take_over(filled(machine, {}), machine).state.machine.rows == {}


# -- deployments


@pytest.mark.parametrize("before", ["table", "dict"])
@pytest.mark.parametrize("after", ["table", "atomic", "dict"])
def test_a_class_keeps_the_default_that_a_field_was_added_with(before, after):
    taken = take_over(filled(shop(before)), wider := shop(after, value=WiderRow))
    (second := Applier(wider)).install(taken.state)
    later = make_dataclass("WiderRow", [("item", str), ("count", int), ("note", str, "other")])
    machine = take_over(second, shop(after, value=later)).state.machine
    assert machine.rows == {key: later("tea", row.count, "none") for key, row in ROWS.items()}
    assert (machine.sold, taken.dropped) == (7, [])


@each_change
@pytest.mark.parametrize(
    "change, dropped", [({"value": NarrowerRow}, "Shop.rows[...].count"), ({"name": "other"}, "Shop.rows")]
)
def test_what_is_dropped_is_reported_and_kept(before, after, change, dropped):
    taken = take_over(old := filled(shop(before)), shop(after, **change), accepts_loss="name" in change)
    assert taken.dropped == [dropped]
    kept = msgspec.msgpack.decode(b"".join(taken.old_attributes(snapshot(old))))
    assert kept == {"rows": msgspec.to_builtins(ROWS), "sold": 7}


def test_an_intact_table_is_not_kept_with_a_dropped_attribute():
    taken = take_over(old := filled(shop()), shop(__annotations__={"rows": Table[str, Row]}))
    assert msgspec.msgpack.decode(b"".join(taken.old_attributes(snapshot(old)))) == {"sold": 7}


@each_change
def test_a_new_hook_that_changes_a_value_needs_approval(before, after):
    old, new = filled(shop(before)), shop(after, value=dataclass(type("Row", (CappedRow,), {})))
    with pytest.raises(StateLost, match=r"Shop.rows\[...\].count would change from \d+ to 5"):
        take_over(old, new)
    assert take_over(old, new, accepts_loss=True).state.machine.rows["k9"].count == 5


@each_change
@pytest.mark.parametrize("stored, moved", [(Kind.A, MovedKind), (Pair(1, 2), MovedPair)])
def test_keys_and_values_must_keep_their_names(before, after, stored, moved):
    old = filled(shop(before, kind := type(stored), kind), {stored: stored})
    for new in (
        shop(after, moved, int if kind is Kind else list[int]),
        shop(after, int if kind is Kind else tuple[int, int], moved),
    ):
        with pytest.raises(StateLost, match="would turn into"):
            take_over(old, new)


@each_change
@pytest.mark.parametrize("change", [{"key": int}, {"key": tuple[str, int]}, {"value": int}])
def test_another_type_needs_a_migration(before, after, change):
    with pytest.raises(SnapshotRefused, match=r"rows.*migrate"):
        take_over(filled(shop(before)), shop(after, **change), accepts_loss=True)


@pytest.mark.parametrize(
    "key",
    [
        *("a\0", b"\0\1", -5, True, UUID(int=7), dt.date(2020, 1, 2), Kind.B, Pair(0, 1)),
        *(dt.datetime(2020, 1, 2, tzinfo=zone) for zone in (dt.UTC, None)),
    ],
    ids=repr,
)
def test_each_type_of_key_goes_to_a_table_and_back(key):
    for hint, rows in ((type(key), {key: key}), (tuple[type(key), int], {(key, 0): key})):
        for before, after in (("dict", "table"), ("table", "dict")):
            taken = take_over(filled(shop(before, hint, type(key)), rows), shop(after, hint, type(key)))
            assert (repr(dict(taken.state.machine.rows)), taken.dropped) == (repr(rows), [])


def test_a_table_may_become_a_dict_with_wider_keys():
    assert take_over(filled(shop()), shop("dict", str | int)).state.machine.rows == ROWS


def test_keys_that_a_table_would_merge_or_cannot_hold_are_found():
    text = str(UUID(int=10))
    with pytest.raises(StateLost, match="would lose the key"):
        take_over(filled(shop("dict", str, int), {text: 1, text.upper(): 2}), shop("table", UUID, int))
    with pytest.raises(SnapshotRefused, match="the limit is 4,096"):
        take_over(filled(shop("dict"), {"k" * 5000: Row("tea", 1)}), shop())


@pytest.fixture
def converted(monkeypatch):
    """The keys of the rows that takeovers have decoded."""
    keys, convert = [], table_takeover.convert_row
    monkeypatch.setattr(table_takeover, "convert_row", lambda *row: keys.append(row[1]) or convert(*row))
    return keys


def test_rows_of_unchanged_types_are_not_decoded(converted):
    assert take_over(filled(shop()), shop()).state.machine.rows == ROWS
    assert converted == []


@pytest.mark.parametrize("before", ["dict", "table"])
@pytest.mark.parametrize("seed", range(3))
def test_a_crossing_converts_only_what_has_changed_since_the_rehearsal(converted, tmp_path, before, seed):
    old, new = filled(shop(before)), Applier(shop(value=WiderRow), folder=tmp_path)
    (takeover := Takeover(new, accepts_loss=False)).rehearse(snapshot(old))
    keys = Random(seed).sample(sorted(ROWS), 60)
    old.machine.rows.update(dict.fromkeys(["a", "k5x", "z", *keys[:5]], Row("jam", 1)))
    for key in keys[5:]:
        del old.machine.rows[key]
    converted.clear()
    assert chunks_of(takeover.restore(snapshot(old)).state.machine) == chunks_of(
        new.rebuild(snapshot(old)).machine
    )
    assert len(converted) == 8


def test_a_damaged_file_of_the_rehearsal_changes_no_row(tmp_path):
    old, new = filled(shop()), Applier(shop(value=WiderRow), folder=tmp_path)
    (takeover := Takeover(new, accepts_loss=False)).rehearse(snapshot(old))
    for path in tmp_path.iterdir():
        path.write_bytes(path.read_bytes().replace(b"tea", b"tee"))
    with pytest.raises(LocalFailure):
        list(takeover.restore(snapshot(old)).state.machine.rows.values())


def test_rows_reach_the_file_while_they_arrive_and_unused_states_lose_it(tmp_path):
    old = filled(shop(), {f"k{n:03}": Row("tea", 1) for n in range(800)})
    takeover, files = Takeover(Applier(shop(value=CappedRow), folder=tmp_path), accepts_loss=False), []
    rehearsed = takeover.rehearse(files.append(count_files(tmp_path)) or piece for piece in snapshot(old))
    assert files[-10] > 0
    assert rehearsed.dropped == []
    old.machine.rows["z"] = Row("jam", 9)
    with pytest.raises(StateLost) as kept_frames:
        takeover.restore(snapshot(old))
    assert count_files(tmp_path) == 0, kept_frames


# -- migrations


def first_of(newest, folder, rows=ROWS):
    versions = ClassVersions(newest, folder)
    machine = versions.new_machine(1)
    machine.rows, machine.sold = dict(rows), 7
    machine.capture()
    return versions, machine


def rename(self, old):
    self.orders = old.rows


@each_change
def test_a_migration_copies_or_renames_rows(tmp_path, before, after):
    for name, members in (("rows", {}), ("orders", {"migrate": rename})):
        versions, machine = first_of(shop(after, name=name, predecessor=shop(before), **members), tmp_path)
        machine = versions.migrate(machine, 2)
        rows = getattr(machine, name)
        assert (rows, machine.sold, plain_class(rows) is dict) == (ROWS, 7, after != "table")
        assert has_only_files_of(tmp_path, machine)


def test_a_chain_of_migrations_holds_few_rows_and_leaves_only_its_own_files(tmp_path):
    held = []

    def widen(self, old):
        for key, row in old.orders.items():
            self.rows[key] = WiderRow(row.item, row.count + 1)
            held.extend(
                len(table.slots)
                for each in (self, old)
                for table in store_of(each).transaction._tables.values()
            )

    renamed = shop(name="orders", predecessor=shop(predecessor=shop("dict")), migrate=rename)
    versions, machine = first_of(shop(value=WiderRow, predecessor=renamed, migrate=widen), tmp_path)
    for steps in ([4], [2, 3, 4]):
        migrated = machine
        for version in steps:
            migrated = versions.migrate(migrated, version)
        assert migrated.rows == {key: WiderRow("tea", row.count + 1) for key, row in ROWS.items()}
    del machine
    assert has_only_files_of(tmp_path, migrated)
    assert max(held) < 20


@each_change
@pytest.mark.parametrize(
    "fail", [lambda self: 1 / 0, lambda self: self.orders.update(z=object())], ids=["raises", "no row"]
)
def test_a_failed_migration_leaves_the_old_state_and_no_new_file(tmp_path, before, after, fail):
    def migrate(self, old):
        old.sold += 1
        old.rows["k1"].count = -1
        for key in list(old.rows)[2:]:
            self.orders[key] = old.rows.pop(key)
        fail(self)

    versions, machine = first_of(
        shop(after, name="orders", predecessor=shop(before), migrate=migrate), tmp_path
    )
    chunks = chunks_of(machine)
    with pytest.raises((ZeroDivisionError, TypeError, MachineRefused)) as kept_frames:
        versions.migrate(machine, 2)
    assert chunks_of(machine) == chunks
    assert has_only_files_of(tmp_path, machine), kept_frames


def test_a_migration_fails_if_no_snapshot_could_hold_its_result(tmp_path):
    unset = shop(predecessor=shop(), __annotations__={"rows": Table[str, Row], "sold": int, "total": int})
    versions, machine = first_of(unset, tmp_path)
    with pytest.raises(MachineRefused, match="total is annotated but never set"):
        versions.migrate(machine, 2)


@each_change
@pytest.mark.parametrize("text", ["9999-12-31T23:59:59-05:00", "0001-01-01T00:00:00+05:00"])
def test_a_key_that_utc_cannot_express_survives_a_deployment(before, after, text):
    rows = {dt.datetime.fromisoformat(text): Row("tea", 1)}
    taken = take_over(filled(shop(before, dt.datetime), rows), shop(after, dt.datetime, WiderRow))
    assert (list(taken.state.machine.rows), taken.dropped) == (list(rows), [])
