"""What the decorator `handler` accepts."""

import pytest

from raftlog import Delivery, Event, Machine, MachineRefused, handler
from raftlog.machine.handler import handlers_of
from statemachines.kv import Changed, KeyValue


class Sold(Event):
    item: str


class Returned(Event):
    item: str


def new_shop():
    class Shop(Machine, emits=[Sold, Returned]):
        pass

    return Shop


async def both(event: "Sold | Returned", delivery: Delivery): ...
async def sold(event: Sold): ...
async def untyped(event): ...
async def foreign(event: Changed): ...
async def with_self(self, event: Sold, delivery): ...
def blocking(event: Sold): ...


def test_a_subclass_inherits_and_replaces_handlers():
    shop = new_shop()
    assert handler(shop)(both) is both
    handler(shop, name="mail")(both)
    subclass = type("Subclass", (shop,), {"__module__": __name__})
    handler(subclass, name="mail")(sold)
    kinds = {name: list(each.kinds) for name, each in handlers_of(subclass).items()}
    assert kinds == {"both": ["Sold", "Returned"], "mail": ["Sold"]}
    assert handlers_of(shop)["mail"].function is both


@pytest.mark.parametrize(
    "define, words",
    [
        (lambda shop: handler(sold), "@handler\\(YourMachine\\)"),
        (lambda shop: handler(shop)(blocking), "async def"),
        (lambda shop: handler(shop)(untyped), "emits=: Sold . Returned"),
        (lambda shop: handler(shop)(foreign), "annotate 'event'"),
        (lambda shop: handler(shop)(with_self), "must take \\(event\\)"),
        (lambda shop: handler(shop)(handler(shop)(sold)), "twice"),
        (lambda shop: handler(shop, timeout=0), "positive"),
        (lambda shop: handler(shop, name="a b")(sold), "identifier"),
        (lambda shop: handler(KeyValue)(foreign), "define a subclass"),
    ],
)
def test_a_mistake_is_rejected_at_the_definition(define, words):
    with pytest.raises(MachineRefused, match=words):
        define(new_shop())
