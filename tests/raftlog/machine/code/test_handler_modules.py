"""A handler in its own module runs if the class's code imports that module, and is reported otherwise."""

import importlib
import sys

import pytest

from raftlog import MachineRefused
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.code.sources import sources_of
from raftlog.machine.handler import handlers_of

ORDERS = """
from raftlog import Event, Machine

class Ordered(Event):
    number: int

class Orders(Machine, emits=[Ordered]):
    pass
"""
MAILS = """
from raftlog import handler
from {} import Ordered, Orders

@handler(Orders)
async def confirm(order: Ordered) -> None: ...
"""
FLAT = {"hm_orders": ORDERS, "hm_mails": MAILS.format("hm_orders")}
PACKAGE = {"hm_shop/__init__": "", "hm_shop/orders": ORDERS, "hm_shop/mails": MAILS.format(".orders")}


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(files, *modules):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        return [importlib.import_module(module) for module in modules][-1].Orders

    yield load
    for name in [name for name in sys.modules if name.startswith("hm_")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "files, modules",
    [
        (FLAT | {"hm_orders": ORDERS + "import hm_mails"}, ["hm_orders"]),
        (FLAT | {"hm_orders": ORDERS + "import hm_mails"}, ["hm_mails", "hm_orders"]),
        (PACKAGE | {"hm_shop/__init__": "from . import mails"}, ["hm_shop.orders"]),
    ],
)
def test_an_imported_handler_belongs_to_the_code(load, files, modules):
    orders = load(files, *modules)
    check_restorable(orders)
    module = handlers_of(orders)["confirm"].function.__module__
    assert module in [source.name for source in sources_of(orders).modules]


@pytest.mark.parametrize(
    "files, module",
    [
        (FLAT, "hm_orders"),
        (FLAT | {"hm_orders": ORDERS + "def later():\n    import hm_mails"}, "hm_orders"),
        (PACKAGE, "hm_shop.orders"),
    ],
)
def test_a_handler_that_nothing_imports_is_reported_with_its_line(load, files, module):
    with pytest.warns(
        RuntimeWarning, match=r"confirm of Orders would never run.*`import \S+mails`"
    ) as caught:
        check_restorable(load(files, module))
    assert [(each.filename[-8:], each.lineno) for each in caught] == [("mails.py", 6)]


def test_a_handler_that_only_this_process_imports_harms_no_client_but_cannot_be_served(load):
    orders = load(FLAT, "hm_mails", "hm_orders")
    with pytest.raises(MachineRefused, match="`import hm_mails` as the last line of hm_orders"):
        check_restorable(orders)


def test_the_handlers_of_a_namesake_are_not_reported(load):
    files = {
        "hm_orders": ORDERS,
        "hm_old": ORDERS,
        "hm_mails": MAILS.format("hm_old"),
        "hm_broken": "\n@handler(",
    }
    orders = load(files, "hm_orders")
    check_restorable(orders)  # a warning would fail the test
    assert not handlers_of(orders)
