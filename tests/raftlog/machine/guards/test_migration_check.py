"""A migration must not forget a value."""

from dataclasses import make_dataclass
from functools import partial
from typing import Annotated
from uuid import UUID, uuid4

import pytest

from raftlog import Machine, MachineRefused, RenamedFrom, Table
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.guards.migration_check import describe_unmentioned
from raftlog.past.levels import RELEASE_0_6

OldOrder, Order = (make_dataclass("Order", [("customer", str)]) for _ in range(2))
FORMS = pytest.mark.parametrize("form", ["plain", "atomic", "table"])


def migrated(
    form: str, migrate=None, *, level: int = LEVEL, is_filled: bool = True, drops=(), **changes: tuple
) -> Machine:
    """Migrate to a class whose attributes, each an annotation and a factory, have these changes."""
    mapping = Table if form == "table" else dict

    def define(attributes: dict, body: dict, **options: object) -> type[Machine]:
        def initialise(self) -> None:
            for name, (_, make) in attributes.items():
                setattr(self, name, make())

        hints = {name: hint for name, (hint, _) in attributes.items()}
        body |= {"__annotations__": hints, "__init__": initialise}
        return type("Shop", (Machine,), body, atomic=form == "atomic", **options)

    before = {"orders": (mapping[int, OldOrder], dict), "sold": (int, int)}
    after = {name: each for name, each in (before | changes).items() if each}
    body = {"version": 2} | ({"migrate": migrate} if migrate else {})
    versions = ClassVersions(define(after, body, predecessor=define(before, {}), drops=drops))
    old = versions.new_machine(1)
    if is_filled:
        old.orders[1], old.sold = OldOrder("ann"), 5
    return versions.migrate(old, 2, level)


def orders(form: str) -> tuple:
    return (Table if form == "table" else dict)[int, Order], dict


def forget(self, old) -> None:
    [order.customer for order in old.orders.values()]


@FORMS
@pytest.mark.parametrize("migrate", [None, forget])
def test_a_forgotten_container_fails_unless_it_was_empty_or_the_log_is_older(form, migrate):
    with pytest.raises(MachineRefused, match=r"Shop\.orders would lose its content"):
        migrated(form, migrate, orders=orders(form))
    assert not migrated(form, migrate, orders=orders(form), is_filled=False).orders
    assert not migrated(form, migrate, orders=orders(form), level=RELEASE_0_6 - 1).orders


@FORMS
def test_both_ways_out_work(form):
    def fill(self, old) -> None:
        for id, order in old.orders.items():
            self.orders[id] = Order(order.customer)

    def start_afresh(self, old) -> None:
        self.orders = {}

    assert dict(migrated(form, fill, orders=orders(form)).orders) == {1: Order("ann")}
    assert not migrated(form, start_afresh, orders=orders(form)).orders


@FORMS
def test_a_forgotten_number_fails_unless_the_state_machine_itself_is_assigned(form):
    def assign_elsewhere(self, old) -> None:
        Order("bob").sold = 0

    def reset(self, old) -> None:
        self.sold = 0.0

    with pytest.raises(MachineRefused, match=r"Shop\.sold would lose"):
        migrated(form, assign_elsewhere, sold=(float, float))
    assert migrated(form, reset, sold=(float, float)).sold == 0


def nothing(self, old) -> None:
    pass


def assign_total(self, old) -> None:
    self.total = 0


def read_elsewhere(self, old) -> None:
    self.total = len([order.sold for order in ()]) + len("sold")


@FORMS
@pytest.mark.parametrize("migrate", [None, nothing, assign_total, read_elsewhere])
@pytest.mark.parametrize("total", [(int, int), (int | None, int)])
def test_a_removed_attribute_needs_approval_unless_it_is_empty(form, migrate, total):
    with pytest.raises(MachineRefused, match=r"Shop\.sold would be lost: .*drops=\['sold'\]"):
        migrated(form, migrate, sold=(), total=total)
    assert migrated(form, migrate, sold=(), total=total, drops=["sold"]).orders
    assert migrated(form, migrate, sold=(), total=total, is_filled=False).version == 2


@FORMS
def test_an_approval_covers_only_the_attributes_that_it_names(form):
    with pytest.raises(MachineRefused, match=r"^Shop\.orders would be lost"):
        migrated(form, sold=(), orders=(), total=(int, int), drops=["sold"])
    with pytest.raises(MachineRefused, match=r"^Shop\.sold would be lost"):
        migrated(form, sold=())


@FORMS
def test_an_attribute_that_is_read_needs_no_approval(form):
    def convert(self, before) -> None:
        self.total = str(sum(before.sold for _ in range(2)))

    assert migrated(form, convert, sold=(), total=(str, str)).total == "10"


@pytest.mark.parametrize("atomic", [False, True])
def test_an_attribute_whose_key_changes_is_copied_together_with_an_unchanged_attribute(atomic):
    class Old(Machine, atomic=atomic):
        name = "Shop"
        visits: int = 0
        total: Annotated[int, RenamedFrom("sold")] = 0

    class Shop(Machine, predecessor=Old, atomic=atomic):
        version = 2
        visits: int = 0
        total: int = 0

    versions = ClassVersions(Shop)
    old = versions.new_machine(1)
    old.visits, old.total = 3, 5
    new = versions.migrate(old, 2, LEVEL)
    assert (new.visits, new.total) == (3, 5)


def test_a_method_with_the_name_of_a_removed_attribute_does_not_count_as_a_read():
    class Old(Machine):
        name = "Shop"
        sold: int = 0

    class Shop(Machine, predecessor=Old):
        version = 2
        total: int = 0

        def sold(self) -> int:
            return 0

        def migrate(self, old: Old) -> None:
            self.total = self.sold()

    versions = ClassVersions(Shop)
    old = versions.new_machine(1)
    old.sold = 5
    with pytest.raises(MachineRefused, match=r"Shop\.sold would be lost"):
        versions.migrate(old, 2, LEVEL)


def test_a_later_migration_does_not_inherit_an_approval():
    class First(Machine):
        name = "Shop"
        sold: int = 0

    class Second(Machine, predecessor=First, drops=["sold"]):
        name, version = "Shop", 2

    class Third(Second, predecessor=Second):
        name, version = "Shop", 3
        sold: int = 0

    class Shop(Second, predecessor=Third):
        version = 4

    versions = ClassVersions(Shop)
    old = versions.new_machine(3)
    old.sold = 5
    with pytest.raises(MachineRefused, match=r"Shop\.sold would be lost"):
        versions.migrate(old, 4, LEVEL)


@pytest.mark.parametrize(
    "migrate, is_read",
    [
        (lambda self, old: self.count(old, 1), True),
        (lambda self, old: self.count_second(old.orders, old), True),
        (lambda self, old: self.pass_on(1, old), True),
        (lambda self, old: self.count(old.orders, old), False),
        (lambda self, old: self.count_second(old, old.orders), False),
        (lambda self, old: self.count(other=old, first=old.orders), False),
    ],
    ids=["first", "second", "nested", "a part as first", "a part as second", "keywords"],
)
def test_a_helper_reads_a_removed_attribute_only_if_it_gets_the_predecessor(migrate, is_read):
    class Old(Machine):
        name = "Shop"
        sold: int = 0

    class Helpers:
        def count(self, first, other):
            return first.sold

        def count_second(self, other, second):
            return second.sold

        def pass_on(self, other, before):
            return self.count(before, other)

    shop = type("Shop", (Helpers, Machine), {"version": 2, "migrate": migrate}, predecessor=Old)
    assert ("Shop.sold would be lost" in describe_unmentioned(shop)) is not is_read


def test_drops_needs_a_predecessor():
    with pytest.raises(MachineRefused, match="name its `predecessor`"):
        type("Shop", (Machine,), {}, drops=["sold"])


@FORMS
def test_level_11_fails_only_for_a_likely_rename(form):
    replayed = partial(migrated, form, level=RELEASE_0_6)
    for migrate in (None, forget):
        with pytest.raises(
            MachineRefused, match=r"Shop\.sold would be lost, and the class has total instead"
        ):
            replayed(migrate, sold=(), total=(int, int))
    with pytest.raises(MachineRefused, match=r"Shop\.orders would be lost, and the class has sales instead"):
        replayed(nothing, orders=(), sales=orders(form))
    assert replayed(forget, sold=(), total=(str, str)).total == ""
    assert dict(replayed(sold=()).orders) == {1: OldOrder("ann")}
    assert replayed(assign_total, sold=(), total=(int, int)).total == 0
    assert not replayed(forget, orders=(), sales=orders(form)).sales


@FORMS
def test_an_initial_value_that_varies_must_be_assigned(form):
    def assign(self, old) -> None:
        self.token = UUID(int=old.sold)

    with pytest.raises(MachineRefused, match=r"Shop\.token would get another value"):
        migrated(form, forget, token=(UUID, uuid4))
    assert migrated(form, assign, token=(UUID, uuid4)).token == UUID(int=5)
