"""`check_upgrade` compares every module of a release, and not only that of the class."""

import runpy
import sys
from decimal import Decimal
from importlib import import_module
from textwrap import dedent

import pytest

from raftlog import CheckFailed, Event, Machine, MachineError, check_upgrade, command
from raftlog.deploy.checks.previous_release import shared_definitions
from raftlog.deploy.checks.upgrade import UpgradeWarning
from tests.raftlog.deploy.support import Till

MODELS = """
from dataclasses import dataclass

@dataclass
class Item:
    price: int = 0

def fee():
    return 1
"""
SHOP = """
from raftlog import Machine, command
{imports}

class Shop(Machine):
    items: "list[models.Item]"

    def __init__(self):
        self.items = []

    @command
    def add(self) -> int:
        from stall.models import fee

        self.items.append(models.Item(5))
        return fee()
"""


@pytest.fixture(params=["from stall import models", "from . import models", "import stall.models as models"])
def releases(request, tmp_path, monkeypatch):
    """Return a function that writes two releases with other models, and imports the class of the second."""

    def write(models: str) -> type:
        shop = SHOP.format(imports=request.param)
        for release, text in (("previous", MODELS), ("current", models)):
            (package := tmp_path / release / "stall").mkdir(parents=True)
            for name, content in {"__init__": "", "models": text, "shop": shop, "old_shop": shop}.items():
                (package / f"{name}.py").write_text(content)
        monkeypatch.syspath_prepend(tmp_path / "current")
        return import_module("stall.shop").Shop

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "meta_path", sys.meta_path.copy())
    yield write
    for name in [name for name in sys.modules if name.startswith(("stall", "_previous_release_"))]:
        del sys.modules[name]


def test_an_added_field_passes(releases):
    check_upgrade("previous", releases(MODELS.replace("= 0", "= 0\n    tax: int = 0")))


@pytest.mark.parametrize("old, new, text", [("price", "cost", "price"), ("return 1", "return 2", "add")])
def test_a_change_in_another_module_is_found(releases, old, new, text):
    with pytest.raises(CheckFailed, match=text):
        check_upgrade("previous", releases(MODELS.replace(old, new)))


def test_the_reproduction_can_be_pasted(releases, tmp_path):
    new = releases(MODELS.replace("return 1", "return 2"))
    with pytest.raises(CheckFailed) as failed:
        check_upgrade("previous", new)
    message, _, source = str(failed.value).partition("\n  the fewest calls that show it:\n")
    (pasted := tmp_path / "pasted.py").write_text(dedent(source))
    with pytest.raises(CheckFailed) as again:
        runpy.run_path(str(pasted), {"check_upgrade": check_upgrade, "Shop": new})
    assert str(again.value) == message


def test_a_copy_of_one_file_fails_if_it_shares_its_types(releases):
    new = releases(MODELS)
    with pytest.raises(CheckFailed, match=r'stall\.models\.Item would be compared with itself.*"FOLDER"'):
        check_upgrade(import_module("stall.old_shop").Shop, new)


@pytest.mark.parametrize("place", ["state", "parameter", "result", "error", "event", "base", "nowhere"])
def test_shared_definitions_are_found_in_each_place(place):
    def item(where: str) -> type:
        return list[Decimal] if where == place else int

    class Refused(MachineError):
        value: item("error")

    class Sold(Event):
        value: item("event")

    class Shop(Till if place == "base" else Machine, emits=[Sold]):
        value: item("state") | None = None

        @command(errors=[Refused])
        def sell(self, value: item("parameter")) -> item("result"): ...

    found = shared_definitions(Shop, [Till.__module__, "decimal"])
    assert bool(found) == (place != "nowhere")


def test_a_copy_of_one_file_is_told_what_it_cannot_find(releases):
    new = releases("def fee():\n    return 1\n\nItem = int\n")
    with pytest.warns(UpgradeWarning, match=r"both classes import the current stall\.models, so"):
        check_upgrade(import_module("stall.old_shop").Shop, new)


def test_a_folder_without_the_class_is_rejected(releases):
    with pytest.raises(LookupError, match=r"previous/stall has no stall\.shop:Shop"):
        check_upgrade("previous/stall", releases(MODELS))
