"""A handler in its own module runs if the class's code imports that module, and is rejected otherwise."""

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

CONFIRM = "async def confirm(order): ..."
SPELLINGS = [
    f"import raftlog as r, hm_orders as o\n@r.handler(o.Orders, name='mail')\n{CONFIRM}",
    f"from raftlog import handler as on\nfrom hm_orders import Orders as O\n@on(machine=O)\n{CONFIRM}",
    f"from raftlog import *\nfrom hm_orders import *\nif True:\n  @handler(Orders)\n  {CONFIRM}",
    f"from raftlog import handler\nfrom hm_orders import Orders\n{CONFIRM}\nhandler(Orders)(confirm)",
]


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(files, *modules):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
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
        (PACKAGE | {"hm_shop/mails": "", "hm_mails": MAILS.format("hm_shop.orders")}, "hm_shop.orders"),
        ({"hm_orders": ORDERS, "hm_jobs/daily/mails": MAILS.format("hm_orders")}, "hm_orders"),
        (FLAT | {"hm_api": "from hm_orders import *", "hm_mails": MAILS.format("hm_api")}, "hm_orders"),
        *((FLAT | {"hm_mails": text}, "hm_orders") for text in SPELLINGS),
    ],
)
def test_a_handler_that_nothing_imports_is_rejected_with_its_line(load, files, module):
    message = r"confirm of Orders would never run.*`import \S+mails`.*mails.py, line \d"
    with pytest.raises(MachineRefused, match=message):
        check_restorable(load(files, module))


def test_a_handler_that_only_this_process_imports_harms_no_client_but_cannot_be_served(load):
    orders = load(FLAT, "hm_mails", "hm_orders")
    with pytest.raises(MachineRefused, match="`import hm_mails` as the last line of hm_orders"):
        check_restorable(orders)


def test_namesakes_tests_and_other_projects_are_ignored(load):
    files = {
        "hm_orders": ORDERS,
        "hm_old": ORDERS,
        "hm_mails": MAILS.format("hm_old"),
        "test_hm": MAILS.format("hm_orders"),
        "build/lib/hm_mails": MAILS.format("hm_orders"),
        "v1/hm_orders": ORDERS,
        "v1/hm_mails": MAILS.format("hm_orders"),
        "hm_foreign": MAILS.format("hm_orders").replace("raftlog", "elsewhere"),
        "hm_loop": MAILS.format("hm_loop"),
        "hm_broken": "\n@handler(",
    }
    orders = load(files, "hm_orders")
    check_restorable(orders)
    assert not handlers_of(orders)
