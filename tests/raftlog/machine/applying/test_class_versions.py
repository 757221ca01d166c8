"""Upgrades of a machine's class: the new class takes over at one log entry, on every replica and in every replay."""

import pytest

from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command
from raftlog.machine.result import Kind
from raftlog.machine.saving.stream_format import FailedMigration, SnapshotRefused
from raftlog.machine.state_machine import MALFORMED_VERSION
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused
from statemachines.kv import KeyValue
from tests.support.logs import Log, feed, sessionless, value_of


class OldShop(Machine):
    name = "Shop"
    sold: int = 0
    stock: list[str]

    def __init__(self) -> None:
        self.stock = []

    @command
    def add(self, item: str) -> int:
        self.stock.append(item)
        return len(self.stock)


class Shop(Machine, predecessor=OldShop):
    version = 2
    sold: int = 0
    stock: dict[str, int]

    def __init__(self) -> None:
        self.stock = {}

    def migrate(self, old: OldShop) -> None:
        for item in old.stock:
            self.stock[item] = self.stock.get(item, 0) + 1

    @command
    def add(self, item: str) -> int:
        """How many there are of it."""
        self.stock[item] = self.stock.get(item, 0) + 1
        return self.stock[item]


ADD = encode_call(Shop.add, "egg")
FIRST = Versions(level=2, command_version=1)


def log_with_a_rise():
    log = Log()
    log.entry(sessionless(ADD), sessionless(ADD))
    log.rise(version=2)
    log.entry(sessionless(ADD, version=2), sessionless(encode_call(Shop.add, "jam")))
    return log


def test_the_predecessor_runs_until_the_group_has_the_new_version():
    log = log_with_a_rise()
    applier = Applier(Shop, versions=FIRST)
    before, _, after = feed(applier, log.entries)
    assert [value_of(result) for result in before] == [1, 2]
    assert [value_of(result) for result in after] == [3, 1]
    assert type(applier.machine) is Shop


@pytest.mark.parametrize("at", [1, 2])
def test_a_replica_restored_from_a_snapshot_upgrades_like_the_others(at):
    log = log_with_a_rise()
    lived, restored = Applier(Shop, versions=FIRST), Applier(Shop, versions=FIRST)
    feed(lived, log.entries[:at])
    restored.restore(lived.write(lived.capture()))
    assert feed(lived, log.entries[at:]) == feed(restored, log.entries[at:])
    assert (lived.digest, lived.machine.stock) == (restored.digest, restored.machine.stock)


def test_a_node_with_the_old_class_reaches_the_same_state():
    log = log_with_a_rise()
    old, new = Applier(OldShop, versions=FIRST), Applier(Shop, versions=FIRST)
    assert feed(old, log.entries[:1]) == feed(new, log.entries[:1])
    assert old.digest == new.digest
    old.restore(new.write(new.capture()))  # it may even take the other's state
    assert old.machine.stock == ["egg", "egg"]


def test_after_a_failed_migration_the_old_class_stays():
    class Broken(Shop, predecessor=OldShop):
        name = "Shop"

        def migrate(self, old: OldShop) -> None:
            raise KeyError(old.stock[0])

    class Corrected(Shop, predecessor=OldShop):
        name = "Shop"
        version = 3

    faults, log = [], log_with_a_rise()
    applier = Applier(Broken, versions=FIRST, on_fault=faults.append)
    _, _, after = feed(applier, log.entries)
    assert FAULT not in after
    assert applier.machine.stock == ["egg", "egg", "egg", "jam"]
    assert [(fault.method, fault.has_caller) for fault in faults] == [("Shop.migrate", False)]
    failed = FailedMigration(2, 2, "KeyError: 'egg'")
    assert applier.migrations.failed == failed

    saved = list(applier.write(applier.capture()))
    restarted, corrected = Applier(Broken), Applier(Corrected)
    for each in (restarted, corrected):
        each.restore(saved)
        assert each.migrations.failed == failed
    corrected.apply(log.rise(version=3))
    assert corrected.migrations.failed is None
    assert corrected.machine.stock == {"egg": 3, "jam": 1}


def test_a_migration_that_failed_under_an_earlier_release_is_reported():
    """Its snapshots do not say so; the class that wrote the state does."""
    applier = Applier(OldShop, versions=Versions(LEVEL, 2))
    applier.apply(Log().entry(sessionless(ADD)))
    later = Applier(Shop)
    later.restore(applier.write(applier.capture()))
    assert later.migrations.failed == FailedMigration(2)


@pytest.mark.parametrize("alone", [KeyError(1), OSError(5, "a disk")])
def test_a_migration_that_fails_on_one_node_alone_makes_its_digest_differ(alone):
    """Else two classes would serve, and nobody would know until their answers differ."""

    class Unlucky(Shop, predecessor=OldShop):
        name = "Shop"

        def migrate(self, old: OldShop) -> None:
            raise alone

    log = Log()
    log.entry(sessionless(ADD))
    log.rise(version=2)
    well, unlucky = Applier(Shop, versions=FIRST), Applier(Unlucky, versions=FIRST)
    feed(well, log.entries)
    feed(unlucky, log.entries)
    assert well.digest != unlucky.digest
    assert unlucky.may_have_diverged is isinstance(alone, OSError)


@pytest.mark.parametrize(
    "version, options, why",
    [
        (0, {}, r"Page.version is .*: it counts .* so give data another name"),
        ("1.2", {}, r"Page.version is .*: it counts .* so give data another name"),
        (1, {"predecessor": OldShop}, "write `version = 2` into its body"),
    ],
)
def test_a_version_counts_from_one_and_a_predecessor_has_an_earlier_one(version, options, why):
    with pytest.raises(MachineRefused, match=why):
        type("Page", (Machine,), {"version": version}, **options)


def test_a_state_records_which_code_made_it():
    class Edited(OldShop):
        name = "Shop"

    log, one = Log(), Applier(OldShop)
    one.apply(log.entry(sessionless(ADD)))
    saved = list(one.write(one.capture()))
    same, edited, twin = Applier(OldShop), Applier(Edited), Applier(Edited)
    edited.class_versions.code = twin.class_versions.code = 7  # as if its source had changed
    for each in (same, edited, twin):
        each.restore(saved)
    assert same.gate.origin == one.gate.origin
    assert edited.gate.origin == twin.gate.origin
    assert edited.gate.origin.code == 7
    assert edited.gate.origin.lineage != one.gate.origin.lineage


def test_a_command_that_was_invalid_when_logged_is_never_applied():
    """A later class that replays the log may have a method for it; its caller was told that it failed."""
    log = Log()
    entry = log.entry(
        sessionless(ADD),
        sessionless(encode_call(Shop.add, "jam"), version=MALFORMED_VERSION),
        sessionless(ADD),
    )
    assert [result.kind for result in Applier(Shop).apply(entry)] == [Kind.OK, Kind.BAD_COMMAND, Kind.OK]


def test_data_under_the_name_of_the_version_changes_no_migration():
    class OldPage(Machine):
        name = "Page"
        version: int = 1

        @command
        def edit(self) -> int:
            self.version += 1
            return self.version

    class Page(Machine, predecessor=OldPage):
        name = "Page"
        version = 2
        edits: int = 0

        def migrate(self, old: OldPage) -> None:
            self.edits = old.version - 1

        @command
        def edit(self) -> int:
            self.edits += 1
            return self.edits

    edit, log = sessionless(encode_call(OldPage.edit)), Log()
    entries = [log.entry(edit, edit, edit), log.rise(version=2), log.entry(edit)]
    applier = Applier(Page, versions=FIRST)
    assert [value_of(each) for each in feed(applier, entries)[-1]] == [4]
    assert type(applier.machine) is Page


def test_a_changed_annotation_without_a_migration_is_named_with_the_remedy():
    class Counted(Machine):
        name = "Shop"
        stock: dict[str, int]

        def __init__(self) -> None:
            self.stock = {}

    old = Applier(OldShop)
    old.apply(Log().entry(sessionless(ADD)))
    with pytest.raises(
        SnapshotRefused, match=r"Expected `object.*; if an annotation has changed, write a `migrate`"
    ):
        Applier(Counted).restore(old.write(old.capture()))


def test_a_node_without_an_attribute_that_was_added_restores_the_others_snapshots():
    """Of a class that adds to a machine which saves itself, while it is changed node by node or taken back."""

    class Counted(KeyValue):
        name = "KeyValue"
        count: int = 0

    log, later = Log(), Applier(Counted)
    later.apply(log.entry(sessionless(encode_call(KeyValue.put, "egg", b"1"))))
    earlier = Applier(KeyValue)
    earlier.restore(later.write(later.capture()))
    assert earlier.machine.get("egg").value == b"1"


class Consuming(Shop, predecessor=OldShop):
    name = "Shop"

    def migrate(self, old: OldShop) -> None:
        old.stock.clear()
        raise ValueError("after emptying the old state")


class Unsavable(Shop, predecessor=OldShop):
    name = "Shop"

    def migrate(self, old: OldShop) -> None:
        self.stock = {"egg": object()}


@pytest.mark.parametrize("machine", [Consuming, Unsavable])
def test_a_migration_that_fails_leaves_the_old_state_whole(machine):
    log, applier = Log(), Applier(machine, versions=Versions(LEVEL, 1))
    feed(applier, [log.entry(sessionless(ADD)), log.rise(version=2)])
    assert applier.migrations.failed is not None
    assert (type(applier.machine), applier.machine.stock) == (OldShop, ["egg"])
