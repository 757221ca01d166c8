"""A release is named after the installed package of its class."""

import sys
from importlib import import_module

import pytest

from raftlog.core.deployment import RELEASE, Code
from raftlog.machine.code.release_name import release_name


@pytest.mark.parametrize("file", ["named_shop.py", "named_shop/__init__.py", "named_shop/cart.py"])
@pytest.mark.parametrize("is_installed", [True, False])
def test_the_distribution_that_lists_the_file_names_the_release(tmp_path, monkeypatch, file, is_installed):
    files = {
        file: "class Shop: ...",
        "shop-1.2.dist-info/METADATA": "Metadata-Version: 2.1\nName: shop\nVersion: 1.2\n",
        "shop-1.2.dist-info/RECORD": f"{file},," if is_installed else f"other/{file},,",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        module = import_module("named_shop.cart" if "cart" in file else "named_shop")
        assert release_name(module.Shop) == ("shop 1.2" if is_installed else "")
    finally:
        for name in ("named_shop", "named_shop.cart"):
            sys.modules.pop(name, None)


def test_a_name_that_the_operator_gives_comes_first():
    assert Code("shop:Shop", "0a").describe("shop 1.2") == "shop:Shop (0a) of release shop 1.2"
    named = Code("shop:Shop", "0a", environment=((RELEASE, "blue"),))
    assert named.describe("shop 1.2") == "shop:Shop (0a) of release blue"
