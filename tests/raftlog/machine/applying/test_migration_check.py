"""A migration must not forget a value."""

from dataclasses import make_dataclass
from uuid import UUID, uuid4

import pytest

from raftlog import Machine, MachineRefused, Table
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.past.levels import RELEASE_0_6

OldOrder, Order = (make_dataclass("Order", [("customer", str)]) for _ in range(2))
FORMS = pytest.mark.parametrize("form", ["plain", "atomic", "table"])


def migrated(
    form: str, migrate=None, *, level: int = LEVEL, is_filled: bool = True, **changes: tuple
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
    versions = ClassVersions(define(after, body, predecessor=define(before, {})))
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


@FORMS
def test_a_new_name_needs_a_method_if_a_value_is_dropped(form):
    with pytest.raises(MachineRefused, match=r"Shop\.sold would be lost, and the class has total instead"):
        migrated(form, sold=(), total=(int, int))
    assert migrated(form, forget, sold=(), total=(str, str)).total == ""
    assert dict(migrated(form, sold=()).orders) == {1: OldOrder("ann")}


@FORMS
def test_a_method_must_not_forget_a_renamed_attribute(form):
    def nothing(self, old) -> None:
        pass

    def drop(self, old) -> None:
        self.total = 0

    with pytest.raises(MachineRefused, match=r"Shop\.sold would be lost, and the class has total instead"):
        migrated(form, forget, sold=(), total=(int, int))
    with pytest.raises(MachineRefused, match=r"Shop\.orders would be lost, and the class has sales instead"):
        migrated(form, nothing, orders=(), sales=orders(form))
    assert migrated(form, drop, sold=(), total=(int, int)).total == 0
    assert not migrated(form, forget, orders=(), sales=orders(form)).sales


@FORMS
def test_an_initial_value_that_varies_must_be_assigned(form):
    def assign(self, old) -> None:
        self.token = UUID(int=old.sold)

    with pytest.raises(MachineRefused, match=r"Shop\.token would get another value"):
        migrated(form, forget, token=(UUID, uuid4))
    assert migrated(form, assign, token=(UUID, uuid4)).token == UUID(int=5)
