"""A new field or attribute must get the same value on every node, and at every restart."""

import logging
import os
import time
from collections import defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from functools import partial
from itertools import count
from random import Random
from uuid import UUID, uuid4

import msgspec
import pytest

from raftlog import Context, Machine, Table, command
from raftlog.deploy.taking_over.losses import NameReplaced
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.saving.stream_format import SnapshotRefused
from tests.raftlog.deploy.taking_over.support import Row, deployed, shop, take_over
from tests.support.logs import Log, sessionless, snapshot

RATE, SHARED = 3, Random(0)


class Stamp(msgspec.Struct):
    day: date = msgspec.field(default_factory=date.today)


def logged() -> int:
    logging.getLogger(__name__).error("a default")
    return RATE


VARYING = {
    "uuid4": (UUID, uuid4),
    "now": (datetime, datetime.now),
    "partial": (datetime, partial(datetime.now, UTC)),
    "today": (date, date.today),
    "time": (float, time.time),
    "days": (int, lambda: int(time.time()) // 86400),
    "counter": (int, count().__next__),
    "coin": (bool, lambda: SHARED.random() < 2),
    "process": (int, os.getpid),
}
STEADY = {
    "global": (int, lambda: RATE),
    "logged": (int, logged),
    "object": (Row, partial(Row, "tea", 1)),
    "date": (date, lambda: date(2020, 1, 2)),
    "container": (dict[str, int], lambda: defaultdict(int)),
}


def with_rows(row: type, mapping: type = dict, **more: tuple) -> type[Machine]:
    return shop(rows=(mapping[str, row], dict), **more)


def filled(mapping: type = dict) -> Applier:
    old = deployed(with_rows(Row, mapping), Log())
    old.machine.rows["a"] = Row("tea", 9)
    return old


def in_hook(hint: type, make) -> type[Machine]:
    def fill(self) -> None:
        self.extra = make() if self.extra is None else self.extra

    row = make_dataclass(
        "Row", [("extra", hint | None, None)], bases=(Row,), namespace={"__post_init__": fill}
    )
    return with_rows(row)


def in_factory(hint: type, make, mapping: type = dict) -> type[Machine]:
    return with_rows(
        make_dataclass("Row", [("extra", hint, field(default_factory=make))], bases=(Row,)), mapping
    )


PLACES = {
    "factory": in_factory,
    "table": partial(in_factory, mapping=Table),
    "hook": in_hook,
    "attribute": lambda hint, make: with_rows(Row, extra=(hint, make)),
}


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("default", VARYING)
def test_no_approval_admits_a_default_that_varies(place, default):
    with pytest.raises(SnapshotRefused, match=r"\.extra is not stored yet.*constant default"):
        take_over(filled(), PLACES[place](*VARYING[default]), accepts_loss=True)


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("default", STEADY)
def test_a_computed_default_that_does_not_vary_passes(place, default):
    assert take_over(filled(), PLACES[place](*STEADY[default])).dropped == []


def test_a_factory_may_be_a_struct_whose_own_default_varies():
    with pytest.raises(SnapshotRefused, match=r"date\.today"):
        take_over(filled(), in_factory(Stamp, Stamp))


def test_a_default_may_vary_if_no_stored_object_lacks_the_field():
    new = in_factory(UUID, uuid4)
    assert take_over(deployed(with_rows(Row), Log()), new).dropped == []
    old = deployed(new, Log())
    old.machine.rows["a"] = row = new._state.saved_types["rows"].__args__[1]("tea", 9)
    assert take_over(old, in_factory(UUID, uuid4)).state.machine.rows["a"].extra == row.extra


@dataclass
class StampedAtImport(Row):
    extra: float = time.time()


class StartedAtImport(with_rows(Row)):
    name = "Shop"
    extra: float = time.time()


@pytest.mark.parametrize(
    "new",
    [with_rows(StampedAtImport), with_rows(StampedAtImport, Table), StartedAtImport],
    ids=["dict", "table", "attribute"],
)
def test_a_default_that_is_computed_at_import_varies_too(new):
    with pytest.raises(SnapshotRefused, match=r"\.extra is not stored yet.*time\(\) at import"):
        take_over(filled(), new)


def test_a_constant_in_the_class_body_passes_whatever_else_the_constructor_does():
    class Shop(with_rows(Row)):
        extra: int = 5

        def __init__(self) -> None:
            super().__init__()
            time.time()

    assert take_over(filled(), Shop).state.machine.extra == 5


def test_a_reader_of_the_past_is_only_warned():
    takeover = Takeover(Applier(in_factory(UUID, uuid4)), accepts_loss=True, only_reads=True)
    assert takeover.restore(snapshot(filled())).dropped == ["Shop.rows[...].extra"]


@pytest.mark.parametrize(
    "fields, error",
    [
        ([("item", str), ("count", int), ("extra", UUID, field(default_factory=uuid4))], SnapshotRefused),
        ([("item", str), ("extra", int, 0)], NameReplaced),
    ],
)
def test_the_arguments_of_a_pending_timer_are_stored_values_too(fields, error):
    def seller(row: type) -> type[Machine]:
        class Shop(Machine):
            @command
            def sell(self, context: Context, order: row | None) -> None:
                context.call_after(timedelta(seconds=1000), self.sell, Row("tea", 9))

        return Shop

    old = deployed(before := seller(Row), log := Log())
    old.apply(log.entry(sessionless(encode_call(before.sell, None))))
    with pytest.raises(error, match=r"in a pending timer, Shop\.sell\.order\..*"):
        take_over(old, seller(make_dataclass("Row", fields)))
