"""`EventCheck` follows the history of a group's deployments."""

import msgspec

from raftlog import Event, Machine
from raftlog.core.deployment import Deployment
from raftlog.machine.call_layout import outline_of
from raftlog.machine.event import Emitted
from raftlog.machine.releases.call_history import call_history
from raftlog.machine.values.type_tree import type_tree
from raftlog.server.services.event_check import EventCheck
from tests.raftlog.deploy.taking_over.support import NarrowerRow, Row
from tests.support.codes import code_named


def shop_with(row: type) -> type[Machine]:
    class Sold(Event):
        sold: row

    class Shop(Machine, emits=[Sold]): ...

    return Shop


def switch(machine: type[Machine], index: int, before: Deployment | None) -> Deployment:
    code = code_named(f"Shop{index}")
    return Deployment(code, index, 0, names=call_history(machine, code, before, b""))


def test_a_switch_counts_for_a_subscription_that_is_open_already() -> None:
    old, new = shop_with(Row), shop_with(NarrowerRow)
    check, first = EventCheck([outline_of(type_tree(old.emits[0]), "Sold")]), switch(old, 1, None)
    assert check.first_misread(first, []) is None
    event = Emitted(6, 0, 0, "Sold", "", msgspec.msgpack.encode([{"item": "tea"}]))
    assert check.first_misread(switch(new, 5, first), [event]) == (
        event,
        "`Sold.sold.count` would get no value",
    )
