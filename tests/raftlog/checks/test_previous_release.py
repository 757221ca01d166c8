"""`check_upgrade` compares every module of a release, and not only that of the class."""

import sys
from importlib import import_module

import pytest

from raftlog import CheckFailed, check_upgrade
from raftlog.checks.upgrade import UpgradeWarning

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


def test_a_copy_of_one_file_is_told_what_it_cannot_find(releases):
    new = releases(MODELS)
    with pytest.warns(UpgradeWarning, match=r"both classes import the current stall\.models, so"):
        check_upgrade(import_module("stall.old_shop").Shop, new)


def test_a_folder_without_the_class_is_rejected(releases):
    with pytest.raises(LookupError, match=r"previous/stall has no stall\.shop:Shop"):
        check_upgrade("previous/stall", releases(MODELS))
